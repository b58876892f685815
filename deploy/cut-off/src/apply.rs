//! Applies batches of saved keys in the home of one namespace.
//!
//! Only rows show whether a key has changed, so keys are read through the RPC port, and written as
//! a Redis client. A small new key is created by one pipelined command that checks its absence.
//! Every other key is watched, read again, and written by a transaction.

use super::edits::{Command, word};
use super::journal::{Entry, Journal, State};
use super::nodes::Nodes;
use super::plan::{Decision, Reason, SavedKey, Write};
use super::report::Report;
use anyhow::{Context, bail};
use flotilla_base::clock::wall_ms;
use flotilla_client::blocking::Connection;
use flotilla_client::resp::{self, Pipeline};
use flotilla_protocol::resp::Reply;
use flotilla_topology::routing::Routing;
use flotilla_topology::slot::Slot;
use std::collections::VecDeque;

/// Aborted transactions on one key. A change of leader aborts one although the key is unchanged.
const ABORTS_MAX: usize = 5;
/// The arguments of all commands that one call of [`CREATE`] runs.
const SCRIPT_ARGUMENTS_MAX: usize = 4096;
/// Runs commands unless the key exists. Each is its name, a count and that many arguments.
const CREATE: &str = "if redis.call('EXISTS', KEYS[1]) == 1 then return false end \
    local at = 1 while at <= #ARGV do local last = at + 1 + ARGV[at + 1] \
    local reply = redis.pcall(ARGV[at], KEYS[1], unpack(ARGV, at + 2, last)) \
    if type(reply) == 'table' and reply.err then return at == 1 and reply or {reply} end \
    at = last + 1 end return 1";
/// Errors that concern one key. Any other ends the run.
const KEY_ERRORS: [&[u8]; 4] = [b"ERR ", b"NOPERM ", b"WRONGTYPE ", b"EXECABORT "];

/// A key that is not finished.
struct Task {
    saved: SavedKey,
    slot: Slot,
    last: Option<Entry>,
    aborts: usize,
    /// The index of its connection.
    connection: usize,
}

pub(super) struct Applier<'a> {
    pub(super) namespace: &'a str,
    pub(super) routing: Routing,
    pub(super) nodes: &'a Nodes<'a>,
    /// At least one.
    pub(super) connections: Vec<Connection>,
    pub(super) journal: &'a mut Journal,
    pub(super) report: &'a mut Report,
    pub(super) retry_uncertain: bool,
}

impl Applier<'_> {
    pub(super) async fn apply(&mut self, keys: Vec<SavedKey>) -> anyhow::Result<()> {
        let tasks =
            keys.into_iter().zip((0..self.connections.len()).cycle()).map(|(saved, connection)| {
                let (slot, last) = (self.routing.slot(&saved.key), self.journal.earlier(saved.id));
                Task { saved, slot, last, aborts: 0, connection }
            });
        let tasks = tasks.collect();
        let (mut creations, mut queue) = (Vec::new(), VecDeque::new());
        for (task, write) in self.decide(tasks).await? {
            match creation(&write) {
                Some(command) => creations.push((task, write.entry, vec![command])),
                None => queue.push_back(task),
            }
        }
        queue.extend(self.send(creations)?);
        while !queue.is_empty() {
            let count = queue.len().min(self.connections.len());
            let watched = self.watch(queue.drain(..count).collect())?;
            let transactions = self.decide(watched).await?.into_iter().map(|(task, mut write)| {
                write.commands.insert(0, vec![word("MULTI")]);
                write.commands.push(vec![word("EXEC")]);
                (task, write.entry, write.commands)
            });
            queue.extend(self.send(transactions.collect())?);
        }
        Ok(())
    }

    /// Reads the keys, reports those that need no write, and returns the others.
    async fn decide(&mut self, mut tasks: Vec<Task>) -> anyhow::Result<Vec<(Task, Write)>> {
        let (nodes, mut writes) = (self.nodes, Vec::new());
        let groups = nodes.groups(self.namespace);
        while let Some(slot) = tasks.first().map(|task| task.slot) {
            let group = groups.iter().find(|group| group.slots.contains(slot));
            let group = group.with_context(|| format!("no group has slot {slot}"))?;
            let own: Vec<Task> = tasks.extract_if(.., |it| group.slots.contains(it.slot)).collect();
            let snapshot = nodes.current(group).await?;
            let mut reader = snapshot.keys(own.iter().map(|task| (task.slot, &task.saved.key)));
            for task in own {
                let rows = reader.next_key().await?;
                match task.saved.decide(&rows, task.last, self.retry_uncertain, wall_ms()) {
                    Decision::Present(confirmed) => {
                        self.report.already_applied += 1;
                        if let Some(entry) = confirmed {
                            self.journal.add(task.saved.id, entry);
                        }
                    }
                    Decision::Superseded => {
                        self.report.already_applied += 1;
                        self.report.superseded += 1;
                    }
                    Decision::Skip(reason) => {
                        self.report.skip(self.namespace, &task.saved, &reason)
                    }
                    Decision::Write(_) if self.report.dry_run => self.report.applied += 1,
                    Decision::Write(write) => writes.push((task, write)),
                }
            }
            snapshot.release().await;
        }
        Ok(writes)
    }

    /// Watches each key on a connection of its own.
    fn watch(&mut self, tasks: Vec<Task>) -> anyhow::Result<Vec<Task>> {
        for (task, connection) in tasks.iter().zip(&mut self.connections) {
            // The empty transaction ends the previous watch. It also shows that the user may use
            // MULTI, without which the pipelined commands would run unchecked.
            let mut pipeline = Pipeline::of(&[b"MULTI"]);
            pipeline.push(&[b"DISCARD"]);
            pipeline.push(&[b"WATCH", &task.saved.key]);
            connection.send(&pipeline)?;
        }
        let mut watched = Vec::new();
        for (connection, task) in tasks.into_iter().enumerate() {
            match self.connections[connection].result(3)? {
                Reply::Error(line) => self.refused(&task, &line)?,
                _ => watched.push(Task { connection, ..task }),
            }
        }
        Ok(watched)
    }

    /// Journals and sends the writes, and returns the keys that need another transaction.
    fn send(&mut self, writes: Vec<(Task, Entry, Vec<Command>)>) -> anyhow::Result<Vec<Task>> {
        let mut pipelines: Vec<_> = self.connections.iter().map(|_| Pipeline::default()).collect();
        for (task, entry, commands) in &writes {
            self.journal.add(task.saved.id, *entry);
            commands.iter().for_each(|command| pipelines[task.connection].push_with(&[], command));
        }
        self.journal.sync()?;
        let each = self.connections.iter_mut().zip(&pipelines);
        let mut health: Vec<_> =
            each.map(|(connection, pipeline)| connection.send(pipeline)).collect();
        // After a failure the other replies are still read, so that few keys stay uncertain.
        let (mut unfinished, mut result) = (Vec::new(), Ok(()));
        for (task, entry, commands) in writes {
            if health[task.connection].is_err() {
                continue;
            }
            match self.connections[task.connection].result(commands.len()) {
                Ok(reply) => {
                    let settled = self.settle(task, entry, &reply);
                    result = result.and(settled.map(|task| unfinished.extend(task)));
                }
                Err(error) => health[task.connection] = Err(error),
            }
        }
        self.journal.sync()?;
        health.into_iter().collect::<anyhow::Result<()>>()?;
        result.map(|()| unfinished)
    }

    /// Journals and reports the outcome of a write, and returns the key unless it is finished.
    fn settle(
        &mut self,
        mut task: Task,
        entry: Entry,
        reply: &Reply,
    ) -> anyhow::Result<Option<Task>> {
        let failed = resp::items(reply).iter().find(|it| matches!(it, Reply::Error(_)));
        let state = match reply {
            Reply::Error(line) if line.starts_with(b"UNKNOWN") => State::Sent,
            Reply::Error(_) | Reply::Null | Reply::NullArray => State::NotApplied,
            _ if failed.is_some() => State::Sent,
            _ => State::Applied,
        };
        // An earlier run's write stays in doubt if this one had no effect.
        let earlier = task.last.filter(|_| state == State::NotApplied);
        let entry = earlier.unwrap_or(Entry { state, ..entry });
        self.journal.add(task.saved.id, entry);
        task.last = Some(entry);
        task.aborts += usize::from(state == State::NotApplied);
        match failed.unwrap_or(reply) {
            Reply::Error(line) => self.refused(&task, line)?,
            _ if state == State::Applied && entry.is_last => self.report.applied += 1,
            _ if task.aborts < ABORTS_MAX => return Ok(Some(task)),
            _ => {
                let reason = Reason::Refused(format!("{ABORTS_MAX} transactions were aborted"));
                self.report.skip(self.namespace, &task.saved, &reason);
            }
        }
        Ok(None)
    }

    fn refused(&mut self, task: &Task, line: &[u8]) -> anyhow::Result<()> {
        let error = line.escape_ascii().to_string();
        if !KEY_ERRORS.iter().any(|prefix| line.starts_with(prefix)) {
            bail!("`{}` answered {error}", self.nodes.map.name);
        }
        self.report.skip(self.namespace, &task.saved, &Reason::Refused(error));
        Ok(())
    }
}

/// The one command that creates a small key, or answers null if the key exists.
fn creation(write: &Write) -> Option<Command> {
    let arguments: usize = write.commands.iter().map(Vec::len).sum();
    let first =
        write.commands.first().filter(|_| write.is_new_key && arguments <= SCRIPT_ARGUMENTS_MAX)?;
    if first[0] == "SET" {
        return Some([&first[..], &[word("NX")]].concat());
    }
    let mut call = vec![word("EVAL"), CREATE.into(), word(1), first[1].clone()];
    for command in &write.commands {
        call.extend([command[0].clone(), word(command.len() - 2)]);
        call.extend_from_slice(&command[2..]);
    }
    Some(call)
}
