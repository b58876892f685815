//! Transaction messages for a group's leader: watched keys, conditions and commands, both as the
//! arguments of TXN and as RPC kind 23.
//!
//! A transaction is one entry in its group's log, and so is atomic. The caller must ensure that all
//! its keys belong to that group.

use super::backup::{DeletionNote, Step};
use super::events;
use bytes::Bytes;
use flotilla_base::codec::{DecodeError, Decoder, Encoder, WireValue};
use flotilla_eval::colocation::uses_all_keys;
use flotilla_eval::{Comparison, Condition};
use flotilla_protocol::command::{Command, CommandError, Place};
use flotilla_protocol::resp::Reply;
use flotilla_topology::features::Feature;
use flotilla_topology::ids::GroupId;
use flotilla_topology::policy::{FormatLevel, KeyspaceEvents, TransferStep};

const VERSION: u8 = 1;
/// No more commands fit into [`TRANSACTION_BYTES_MAX`], however short they are.
pub const TRANSACTION_COMMANDS_MAX: usize =
    TRANSACTION_BYTES_MAX / (size_of::<Command>() + size_of::<Bytes>());
/// Nodes below format level 4 decode no more commands.
const LEVEL_3_COMMANDS_MAX: usize = 8192;
/// Approximate limit on the total size of a transaction's commands.
pub const TRANSACTION_BYTES_MAX: usize = 16 << 20;
/// Maximum number of keys that a connection watches.
pub const WATCHES_MAX: usize = 1024;
/// Maximum number of conditions in a TXN.
pub const CONDITIONS_MAX: usize = 1024;
/// Bytes of a watched key or a condition's value on the wire: more than any client may send.
const WORD_BYTES_MAX: usize = TRANSACTION_BYTES_MAX;

/// The point at which a watch began. Only the proposer that issued it can interpret it, and any
/// other proposer treats the key as changed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct WatchStart {
    /// The term that the leader evaluated in.
    pub term: u64,
    /// The leader's proposer number.
    pub run: u64,
    /// The number of changes to watched keys that the proposer had seen.
    pub change: u64,
    /// When the key expires, in milliseconds since 1970, or 0 if it is missing or has no expiry.
    pub end_ms: u64,
}

/// A watched key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Watch {
    /// The group whose leader watches it.
    pub group: GroupId,
    /// The key's name.
    pub key: Bytes,
    /// When the watch began.
    pub since: WatchStart,
}

/// Commands that execute atomically, and their preconditions.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Transaction {
    /// The watched keys. If one has changed, nothing is executed and the reply is a null array.
    pub watches: Vec<Watch>,
    /// The conditions of a TXN. If there are any, the reply names the executed branch before its
    /// replies: 1 for `then`, 0 for `otherwise`.
    pub conditions: Vec<Condition>,
    /// The commands to execute if all conditions are met.
    pub then: Vec<Command>,
    /// The commands to execute otherwise.
    pub otherwise: Vec<Command>,
}

/// A request to a group's leader other than plain commands. It has a single outcome.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Ask {
    /// Watch these keys: answered by [`watch_reply`].
    Watch(Vec<Bytes>),
    /// Executes a transaction.
    Transact(Transaction),
    /// Executes a write and watches its key. Answered by [`watch_reply`] if it wrote, and else by
    /// its own reply. Needs format level 2.
    WriteAndWatch(Command),
    /// Changes the group's `notify-keyspace-events`, if a value is given. Answered by its flags.
    /// Needs format level 2.
    Events(Option<KeyspaceEvents>),
    /// Another request, whose keyspace events get the name of this step. Needs format level 2.
    Transfer(TransferStep, Box<Ask>),
    /// A step of an archive or a restore, from the leader's own node. Needs format level 2.
    Backup(Box<Step>),
    /// Announces a flush or a clean to the archives of the group. Needs format level 3.
    Deletion(Box<DeletionNote>),
}

impl Ask {
    /// Whether it may change data.
    pub fn writes(&self) -> bool {
        matches!(self, Ask::WriteAndWatch(_) | Ask::Events(Some(_)) | Ask::Transfer(..))
            || matches!(self, Ask::Transact(all) if all.commands().any(|one| one.spec.is_write()))
    }
}

/// An [`Ask`], addressed to a group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AskRequest {
    /// The group that owns the slots of all keys.
    pub group: GroupId,
    /// The watch or transaction request.
    pub ask: Ask,
}

/// Why a command cannot be part of a transaction, whatever its keys and its namespace.
pub fn refusal(command: &Command) -> Option<Reply> {
    let name = command.spec.name;
    let remedy = match command.spec.place {
        Place::Group => return None,
        Place::EveryGroup if uses_all_keys(command) => return None,
        Place::Connection => "works on the connection, not on keys: call it outside",
        Place::EveryGroup if command.spec.keys.has_keys() => {
            "works beyond one group: call it outside"
        }
        Place::EveryGroup => "works on every group of the namespace: call it outside",
        Place::Transaction => "is a transaction or controls one: they do not nest",
    };
    let line = format!("ERR '{name}' cannot be part of a transaction: it {remedy}");
    Some(Reply::error(line))
}

/// An error if a transaction with this many commands and bytes exceeds the limits.
pub fn too_large(commands: usize, bytes: usize) -> Option<Reply> {
    let fits = commands <= TRANSACTION_COMMANDS_MAX && bytes <= TRANSACTION_BYTES_MAX;
    (!fits).then(|| {
        let line = format!(
            "ERR a transaction may hold at most {TRANSACTION_BYTES_MAX} bytes: use several"
        );
        Reply::error(line)
    })
}

impl Transaction {
    /// The commands of both branches.
    pub fn commands(&self) -> impl Iterator<Item = &Command> + Clone {
        self.then.iter().chain(&self.otherwise)
    }

    /// All keys that it names.
    pub fn keys(&self) -> impl Iterator<Item = &Bytes> {
        let watched = self.watches.iter().map(|watch| &watch.key);
        let conditions = self.conditions.iter().map(|condition| &condition.key);
        watched.chain(conditions).chain(self.commands().flat_map(Command::keys))
    }

    /// Refuses a transaction that a leader at this format level may be unable to decode.
    pub fn check_level(&self, level: FormatLevel) -> Result<(), Reply> {
        if level.has(Feature::LargeTransactions) {
            return Ok(());
        }
        let limit = if self.then.len() + self.otherwise.len() > LEVEL_3_COMMANDS_MAX {
            format!("a transaction may hold at most {LEVEL_3_COMMANDS_MAX} commands")
        } else if let Some(command) = self.commands().find(|command| uses_all_keys(command)) {
            format!("'{}' cannot be part of a transaction", command.spec.name)
        } else {
            return Ok(());
        };
        Err(Reply::error(format!(
            "ERR {limit} below format level 4: upgrade every member of this cluster first (see \
             flotilla status)"
        )))
    }

    /// Parses the arguments of TXN. The error is the reply to the client.
    pub fn parse(args: &[Bytes]) -> Result<Transaction, Reply> {
        let mut words = Words(&args[1..]);
        let mut transaction = Transaction::default();
        while words.take_word("IF") {
            transaction.conditions.push(words.condition()?);
        }
        let known = !transaction.conditions.is_empty() && words.take_word("THEN");
        if !known || transaction.conditions.len() > CONDITIONS_MAX {
            return Err(syntax());
        }
        transaction.then = words.commands()?;
        if words.take_word("ELSE") {
            transaction.otherwise = words.commands()?;
        }
        if !words.0.is_empty() {
            return Err(syntax());
        }
        let bytes = transaction.commands().map(Command::size).sum();
        match too_large(transaction.commands().count(), bytes) {
            Some(reply) => Err(reply),
            None => Ok(transaction),
        }
    }
}

fn syntax() -> Reply {
    Reply::error(
        "ERR syntax error: TXN IF key EXISTS|NOTEXISTS|<EQ|NE|GT|GE|LT|LE value> [IF ...] \
         THEN [n command ...] [ELSE [n command ...]]",
    )
}

/// The remaining arguments of TXN.
struct Words<'a>(&'a [Bytes]);

impl Words<'_> {
    fn next(&mut self) -> Result<Bytes, Reply> {
        let (first, rest) = self.0.split_first().ok_or_else(syntax)?;
        self.0 = rest;
        Ok(first.clone())
    }

    /// Takes the next argument if it is this word.
    fn take_word(&mut self, word: &str) -> bool {
        let found = self.0.first().is_some_and(|next| next.eq_ignore_ascii_case(word.as_bytes()));
        if found {
            self.0 = &self.0[1..];
        }
        found
    }

    fn condition(&mut self) -> Result<Condition, Reply> {
        let key = self.next()?;
        let comparison = Comparison::of(&self.next()?).ok_or_else(syntax)?;
        let value = if comparison.takes_value() { self.next()? } else { Bytes::new() };
        Ok(Condition { key, comparison, value })
    }

    /// Parses commands, each preceded by its number of arguments.
    fn commands(&mut self) -> Result<Vec<Command>, Reply> {
        let mut commands = Vec::new();
        while let Some(count) = self.0.first().and_then(|word| number(word)) {
            self.0 = &self.0[1..];
            if count == 0 || count > self.0.len() {
                return Err(syntax());
            }
            let (args, rest) = self.0.split_at(count);
            self.0 = rest;
            let command = Command::parse(args.to_vec()).map_err(|e: CommandError| e.reply())?;
            if let Some(reply) = refusal(&command) {
                return Err(reply);
            }
            commands.push(command);
        }
        Ok(commands)
    }
}

fn number(word: &[u8]) -> Option<usize> {
    std::str::from_utf8(word).ok()?.parse().ok()
}

/// Encodes the reply to [`Ask::Watch`]: the start of the watch, and the expiry of each key.
pub fn watch_reply(since: WatchStart, ends_ms: impl IntoIterator<Item = u64>) -> Reply {
    let head = [since.term, since.run, since.change].into_iter();
    Reply::Array(head.chain(ends_ms).map(|number| Reply::Int(number as i64)).collect())
}

/// Decodes a reply from [`watch_reply`] into watches of `keys`. Returns `None` for any other reply.
pub fn watched(group: GroupId, keys: Vec<Bytes>, reply: &Reply) -> Option<Vec<Watch>> {
    let Reply::Array(numbers) = reply else { return None };
    let number = |reply: &Reply| if let Reply::Int(n) = reply { Some(*n as u64) } else { None };
    let numbers: Vec<u64> = numbers.iter().map(number).collect::<Option<_>>()?;
    let [term, run, change, ends @ ..] = &numbers[..] else { return None };
    let (term, run, change) = (*term, *run, *change);
    let since = |end_ms: &u64| WatchStart { term, run, change, end_ms: *end_ms };
    let watch = |(key, end_ms)| Watch { group, key, since: since(end_ms) };
    (ends.len() == keys.len()).then(|| keys.into_iter().zip(ends).map(watch).collect())
}

const WATCH: u8 = 0;
const TRANSACT: u8 = 1;
const WRITE_AND_WATCH: u8 = 60;

impl AskRequest {
    /// The payload of an RPC of kind 23. The answer is that of an exec with one command.
    pub fn encode(&self) -> Bytes {
        let mut out = Encoder::new();
        out.put_u8(VERSION);
        out.put_group(self.group);
        let mut ask = &self.ask;
        while let Ask::Transfer(step, inner) = ask {
            out.put_raw(&[events::TRANSFER, *step as u8]);
            ask = inner;
        }
        match ask {
            Ask::Transfer(..) => unreachable!("its steps were encoded above"),
            Ask::Events(setting) => events::put_events(&mut out, *setting),
            Ask::Deletion(note) => {
                out.put_u8(DeletionNote::ASK_TAG);
                out.put_bytes(&note.encode());
            }
            Ask::Backup(step) => {
                out.put_u8(Step::ASK_TAG);
                step.put(&mut out);
            }
            Ask::Watch(keys) => {
                out.put_u8(WATCH);
                out.put_varint(keys.len() as u64);
                keys.iter().for_each(|key| out.put_bytes(key));
            }
            Ask::WriteAndWatch(command) => {
                out.put_u8(WRITE_AND_WATCH);
                command.to_wire(&mut out);
            }
            Ask::Transact(transaction) => {
                out.put_u8(TRANSACT);
                put_transaction(&mut out, transaction);
            }
        }
        out.into_bytes()
    }

    pub fn decode(payload: &Bytes) -> Result<AskRequest, DecodeError> {
        let mut input = Decoder::shared(payload);
        input.version(VERSION)?;
        let group = input.group()?;
        let unknown = input.error("keys to watch (0) or a transaction (1)");
        let (step, tag) = match input.u8()? {
            events::TRANSFER => (Some(events::take_step(&mut input)?), input.u8()?),
            tag => (None, tag),
        };
        let ask = match tag {
            events::EVENTS => events::take_events(&mut input)?,
            WATCH => {
                let count = input.count(WATCHES_MAX, 1)?;
                Ask::Watch(
                    (0..count).map(|_| input.bytes(WORD_BYTES_MAX)).collect::<Result<_, _>>()?,
                )
            }
            DeletionNote::ASK_TAG => {
                Ask::Deletion(Box::new(DeletionNote::decode(&input.bytes(WORD_BYTES_MAX)?)?))
            }
            WRITE_AND_WATCH => Ask::WriteAndWatch(Command::from_wire(&mut input)?),
            TRANSACT => Ask::Transact(take_transaction(&mut input, group)?),
            _ => return Err(unknown),
        };
        input.finish()?;
        let ask = match step {
            Some(step) => Ask::Transfer(step, Box::new(ask)),
            None => ask,
        };
        Ok(AskRequest { group, ask })
    }
}

pub(super) fn put_transaction(out: &mut Encoder, transaction: &Transaction) {
    out.put_varint(transaction.watches.len() as u64);
    for Watch { key, since, .. } in &transaction.watches {
        out.put_bytes(key);
        for number in [since.term, since.run, since.change, since.end_ms] {
            out.put_varint(number);
        }
    }
    out.put_varint(transaction.conditions.len() as u64);
    for Condition { key, comparison, value } in &transaction.conditions {
        out.put_bytes(key);
        out.put_u8(*comparison as u8);
        out.put_bytes(value);
    }
    for commands in [&transaction.then, &transaction.otherwise] {
        out.put_varint(commands.len() as u64);
        commands.iter().for_each(|command| command.to_wire(out));
    }
}

pub(super) fn take_transaction(
    input: &mut Decoder<'_>,
    group: GroupId,
) -> Result<Transaction, DecodeError> {
    let mut transaction = Transaction::default();
    for _ in 0..input.count(WATCHES_MAX, 5)? {
        let key = input.bytes(WORD_BYTES_MAX)?;
        let (term, run) = (input.varint()?, input.varint()?);
        let since = WatchStart { term, run, change: input.varint()?, end_ms: input.varint()? };
        transaction.watches.push(Watch { group, key, since });
    }
    for _ in 0..input.count(CONDITIONS_MAX, 3)? {
        let key = input.bytes(WORD_BYTES_MAX)?;
        let unknown = input.error("a comparison (0 to 7)");
        let (_, comparison) = *Comparison::ALL.get(usize::from(input.u8()?)).ok_or(unknown)?;
        transaction.conditions.push(Condition {
            key,
            comparison,
            value: input.bytes(WORD_BYTES_MAX)?,
        });
    }
    transaction.then = take_commands(input)?;
    transaction.otherwise = take_commands(input)?;
    Ok(transaction)
}

fn take_commands(input: &mut Decoder<'_>) -> Result<Vec<Command>, DecodeError> {
    let count = input.count(TRANSACTION_COMMANDS_MAX, 2)?;
    let mut commands = Vec::with_capacity(count);
    for _ in 0..count {
        let refused = input.error("a command that can be part of a transaction");
        let command = Command::from_wire(input)?;
        if refusal(&command).is_some() {
            return Err(refused);
        }
        commands.push(command);
    }
    Ok(commands)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<Transaction, String> {
        let words: Vec<Bytes> =
            line.split(' ').map(|w| Bytes::copy_from_slice(w.as_bytes())).collect();
        Transaction::parse(&words).map_err(|reply| match reply {
            Reply::Error(line) => String::from_utf8_lossy(&line).into_owned(),
            other => panic!("not an error: {other:?}"),
        })
    }

    #[test]
    fn txn_takes_conditions_and_two_lists_of_commands() {
        let line = "TXN IF a EQ THEN if b notexists THEN 3 SET a ELSE 2 GET b ELSE 2 DEL IF";
        let transaction = parse(line).unwrap();
        let keys: Vec<&[u8]> = transaction.keys().map(|key| &key[..]).collect();
        assert_eq!(keys, [&b"a"[..], b"b", b"a", b"b", b"IF"], "{transaction:?}");
        let [first, second] = &transaction.conditions[..] else { panic!("two") };
        assert_eq!((first.comparison, &first.value[..]), (Comparison::Eq, &b"THEN"[..]));
        assert_eq!((second.comparison, &second.value[..]), (Comparison::NotExists, &b""[..]));
        assert_eq!((transaction.then.len(), transaction.otherwise.len()), (2, 1));
        assert_eq!(&transaction.then[0].args[2][..], b"ELSE");
        for (word, comparison) in Comparison::ALL {
            let value = if comparison.takes_value() { " v" } else { "" };
            let found = parse(&format!("TXN IF k {word}{value} THEN")).unwrap();
            assert_eq!(found.conditions[0].comparison, comparison);
            assert!(found.commands().next().is_none());
        }
    }

    #[test]
    fn an_invalid_txn_is_refused_with_a_reason() {
        for line in [
            "TXN",
            "TXN THEN 2 GET a",
            "TXN IF a",
            "TXN IF a IS b THEN",
            "TXN IF a EXISTS",
            "TXN IF a EXISTS THEN 3 GET a",
            "TXN IF a EXISTS THEN 0",
            "TXN IF a EXISTS THEN GET a",
            "TXN IF a EXISTS THEN 2 GET a ELSE ELSE",
            "TXN IF a EXISTS THEN -1 GET a",
        ] {
            let error = parse(line).unwrap_err();
            assert!(error.starts_with("ERR syntax error: TXN IF"), "{line}: {error}");
        }
        let error =
            |commands: &str| parse(&format!("TXN IF a EXISTS THEN {commands}")).unwrap_err();
        assert_eq!(error("1 GET"), "ERR wrong number of arguments for 'get' command");
        assert_eq!(error("1 FOO"), "ERR unknown command 'FOO', with args beginning with: ");
        for (command, why) in
            [("2 SELECT x", "connection"), ("1 FLUSHALL", "every"), ("1 EXEC", "nest")]
        {
            let error = error(command);
            assert!(error.contains("cannot be part of a transaction") && error.contains(why));
        }
        let many = "2 GET a ".repeat(TRANSACTION_COMMANDS_MAX);
        assert!(error(many.trim_end()).contains("may hold at most 16777216 bytes"));
    }

    #[test]
    fn long_and_keyless_transactions_are_forwarded_from_level_4() {
        let gets = |count| " 2 GET a".repeat(count);
        for (commands, is_old) in
            [(gets(8192), true), (gets(8193), false), (" 1 DBSIZE".to_owned(), false)]
        {
            let transaction = parse(&format!("TXN IF a EXISTS THEN{commands}")).unwrap();
            assert_eq!(transaction.check_level(FormatLevel::THREE).is_ok(), is_old);
            assert_eq!(transaction.check_level(FormatLevel::FOUR), Ok(()));
            let request = AskRequest { group: GroupId(1), ask: Ask::Transact(transaction) };
            assert_eq!(AskRequest::decode(&request.encode()), Ok(request));
        }
    }

    #[test]
    fn a_watch_reply_round_trips() {
        let since = WatchStart { term: 3, run: u64::MAX, change: 7, end_ms: 0 };
        let keys = vec![Bytes::from_static(b"a"), Bytes::from_static(b"b")];
        let reply = watch_reply(since, [0, 90]);
        let watches = watched(GroupId(4), keys.clone(), &reply).unwrap();
        assert_eq!(watches[0], Watch { group: GroupId(4), key: keys[0].clone(), since });
        assert_eq!(watches[1].since, WatchStart { end_ms: 90, ..since });
        assert_eq!(watched(GroupId(4), keys.clone(), &watch_reply(since, [0])), None);
        assert_eq!(watched(GroupId(4), keys, &Reply::Ok), None);
    }
}
