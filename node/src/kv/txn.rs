//! Turns a typed transaction into `TXN`, or into `MULTI` and `EXEC` if it has no conditions.

use super::{Compare, Condition, Error, Kv, Reason, Txn, TxnResult, Write, value_of, word};
use crate::server::direct::Call;
use bytes::Bytes;
use flotilla_group::messages::transaction::{CONDITIONS_MAX, Transaction, too_large};
use flotilla_protocol::command::Command;
use flotilla_protocol::resp::Reply;

impl Kv {
    /// Tests the conditions and applies one branch, in one atomic and linearizable step. Concurrent
    /// writes never make it fail. The keys of the conditions and of both branches must be kept
    /// together, as for [`Kv::batch_write`].
    pub async fn txn(&self, txn: Txn) -> Result<TxnResult, Error> {
        check_counts(&txn)?;
        let writes = !txn.if_then.is_empty() || !txn.else_then.is_empty();
        self.run(writes, |call, _| execute(call, txn, writes)).await
    }
}

/// Refuses a transaction with too many conditions or writes, before its commands are built.
fn check_counts(txn: &Txn) -> Result<(), Error> {
    if txn.conditions.len() > CONDITIONS_MAX {
        let message = format!("a transaction may have at most {CONDITIONS_MAX} conditions");
        return Err(Error::not_applied(Reason::TooLarge, message));
    }
    let commands = (txn.if_then.len() + txn.else_then.len()) * commands_per_write(txn);
    too_large(commands, 0).map_or(Ok(()), |reply| Err(Error::of(reply)))
}

/// With `return_previous`, a `GET` precedes each write.
fn commands_per_write(txn: &Txn) -> usize {
    1 + usize::from(txn.return_previous)
}

async fn execute(mut call: Call, txn: Txn, writes: bool) -> Result<TxnResult, Error> {
    let (is_conditional, step) = (!txn.conditions.is_empty(), commands_per_write(&txn));
    let prepare = if is_conditional { conditional } else { unconditional };
    let (commands, transaction) = prepare(&mut call, txn).map_err(Error::of)?;
    let reply = call.transact(&commands, transaction).await.map_err(Error::of)?;
    let (branch, replies) = branch_of(reply, is_conditional).ok_or(Error::unexpected(writes))?;
    result_of(branch, replies, step)
}

fn conditional(call: &mut Call, txn: Txn) -> Result<(Vec<Command>, Transaction), Reply> {
    let mut words = vec![word("TXN")];
    for Condition { key, compare } in txn.conditions {
        let (name, value) = match compare {
            Compare::Exists => ("EXISTS", None),
            Compare::NotExists => ("NOTEXISTS", None),
            Compare::Equal(value) => ("EQ", Some(value)),
            Compare::NotEqual(value) => ("NE", Some(value)),
            Compare::Greater(value) => ("GT", Some(value)),
            Compare::Less(value) => ("LT", Some(value)),
            Compare::GreaterEqual(value) => ("GE", Some(value)),
            Compare::LessEqual(value) => ("LE", Some(value)),
        };
        words.extend([word("IF"), key, word(name)].into_iter().chain(value));
    }
    for (name, branch) in [("THEN", txn.if_then), ("ELSE", txn.else_then)] {
        words.push(word(name));
        for command in commands_of(branch, txn.return_previous) {
            words.push(command.len().to_string().into());
            words.extend(command);
        }
    }
    let command = call.authorize(words)?;
    let transaction = Transaction::parse(&command.args)?;
    Ok((vec![command], transaction))
}

fn unconditional(call: &mut Call, txn: Txn) -> Result<(Vec<Command>, Transaction), Reply> {
    let multi = call.authorize(vec![word("MULTI")])?;
    let queued = commands_of(txn.if_then, txn.return_previous).map(|words| call.authorize(words));
    let then = queued.collect::<Result<Vec<_>, _>>()?;
    if let Some(reply) = too_large(then.len(), then.iter().map(Command::size).sum()) {
        return Err(reply);
    }
    let exec = call.authorize(vec![word("EXEC")])?;
    let commands = [multi].into_iter().chain(then.iter().cloned()).chain([exec]).collect();
    Ok((commands, Transaction { then, ..Transaction::default() }))
}

fn commands_of(writes: Vec<Write>, with_reads: bool) -> impl Iterator<Item = Vec<Bytes>> {
    writes.into_iter().flat_map(move |write| {
        let read = with_reads.then(|| vec![word("GET"), write.key().clone()]);
        read.into_iter().chain([words_of(write)])
    })
}

pub(super) fn words_of(write: Write) -> Vec<Bytes> {
    match write {
        Write::Set { key, value } => vec![word("SET"), key, value],
        Write::Delete { key } => vec![word("DEL"), key],
    }
}

/// Whether the conditions held, and the replies of the branch that ran.
fn branch_of(reply: Reply, is_conditional: bool) -> Option<(bool, Vec<Reply>)> {
    let Reply::Array(parts) = reply else { return None };
    if !is_conditional {
        return Some((true, parts));
    }
    match <[Reply; 2]>::try_from(parts).ok()? {
        [Reply::Int(met), Reply::Array(replies)] => Some((met == 1, replies)),
        _ => None,
    }
}

/// `step` replies belong to each write, and the last of them is the write's own.
fn result_of(branch: bool, replies: Vec<Reply>, step: usize) -> Result<TxnResult, Error> {
    let mut previous = Vec::new();
    for (index, reply) in replies.into_iter().enumerate() {
        let is_read = (index + 1) % step != 0;
        match reply {
            Reply::Error(line) if is_read && line.starts_with(b"WRONGTYPE ") => previous.push(None),
            // The router has admitted every write, so this happens only if the leader has other
            // limits. As in Redis, the other commands have been applied.
            Reply::Error(line) => {
                let why = format!("one command of the transaction failed: {}", line.escape_ascii());
                return Err(Error::lost(&why, true));
            }
            reply if is_read => previous.push(value_of(reply, true)?),
            _ => {}
        }
    }
    Ok(TxnResult { branch, previous })
}
