//! Applies batches of saved keys in the home of one namespace.
//!
//! Only rows show whether a key has changed, so keys are read through the RPC port, and written as
//! a Redis client. A small new key is created by one pipelined command that checks its absence.
//! Every other key is watched, read again, and written by a transaction. A merge that overwrites
//! nothing ends its watch first, since a busy key would abort it every time. A new value that is too
//! large for a transaction is `staged` instead.

use super::connections::{Login, broken, read_result};
use super::edits::{Command, word};
use super::journal::{Entry, Journal, Kind, State, Write};
use super::links::Links;
use super::merge::Merge;
use super::nodes::Nodes;
use super::plan::{Decision, Reason, SavedKey};
use super::report::Report;
use super::written::{Logged, SinceSave};
use anyhow::{Context, bail};
use flotilla_base::clock::wall_ms;
use flotilla_base::text::printable;
use flotilla_client::blocking::Connection;
use flotilla_client::resp::{self, Pipeline};
use flotilla_eval::{RdbParts, UploadCommit, UploadFailure};
use flotilla_protocol::resp::Reply;
use flotilla_topology::features::Feature;
use flotilla_topology::policy::NamespaceOptions;
use flotilla_topology::slot::Slot;
use std::collections::VecDeque;
use std::path::PathBuf;

/// Aborted transactions on one key. A change of leader aborts one although the key is unchanged.
const ABORTS_MAX: usize = 5;
/// A refused transaction is repeated with this many times fewer commands, down to one.
const SHRINK_FACTOR: usize = 8;
/// The arguments of all commands that one call of [`CREATE`] runs.
const SCRIPT_ARGUMENTS_MAX: usize = 4096;
/// Runs commands unless the key exists. Each is its name, a count and that many arguments.
const CREATE: &str = "if redis.call('EXISTS', KEYS[1]) == 1 then return false end \
    local at = 1 while at <= #ARGV do local last = at + 1 + ARGV[at + 1] \
    local reply = redis.pcall(ARGV[at], KEYS[1], unpack(ARGV, at + 2, last)) \
    if type(reply) == 'table' and reply.err then return at == 1 and reply or {reply} end \
    at = last + 1 end return 1";
/// Errors that concern one key. Any other ends the run.
const KEY_ERRORS: [&[u8]; 5] = [b"ERR ", b"LOADING ", b"NOPERM ", b"WRONGTYPE ", b"EXECABORT "];

/// How to apply a file.
pub struct Options {
    /// The login for the homes' Redis ports.
    pub login: Login,
    /// Where to record the applied keys.
    pub journal: PathBuf,
    /// Print the result as JSON.
    pub json: bool,
    /// Change nothing.
    pub dry_run: bool,
    /// Also create the missing counters, lists and streams that a killed run may have applied.
    pub retry_uncertain: bool,
    /// Add the saved elements to keys that have changed since.
    pub merge: bool,
    /// Also merge into a hash, set or sorted set that is gone.
    pub recreate: bool,
    /// Also apply the keys that are linked to a skipped one.
    pub independent: bool,
    /// Delete the keys and hash fields whose saved expiry has passed.
    pub delete_expired: bool,
}

/// What to do with a batch.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Pass {
    /// Add the keys to the links.
    Link,
    /// Tell the links which keys have changed since then.
    Check,
    Apply,
}

/// A key that is not finished.
pub(super) struct Task {
    pub(super) saved: SavedKey,
    /// Its number in the file.
    number: usize,
    slot: Slot,
    pub(super) last: Option<Entry>,
    /// Whether the home has some of its transactions.
    is_partial: bool,
    aborts: usize,
    /// The index of its connection.
    connection: usize,
    /// The commit that is being sent, if its write is a large one.
    commit: Option<UploadCommit>,
    /// The kind of a large write of this run whose reply was lost.
    unconfirmed: Option<Kind>,
    /// Whether it adds a value that the home may have deleted, which no log can show any more.
    is_unchecked: bool,
}

/// What follows a transaction.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Next {
    Finish,
    Continue,
    /// With the node's error.
    Fail(Vec<u8>),
}

impl Task {
    pub(super) fn new(number: usize, saved: SavedKey, slot: Slot, journal: &Journal) -> Task {
        let last = journal.earlier(saved.id);
        Task {
            saved,
            number,
            slot,
            last,
            is_partial: false,
            aborts: 0,
            connection: 0,
            commit: None,
            unconfirmed: None,
            is_unchecked: false,
        }
    }

    /// Journals the outcome of a write, whose records had the states `before`.
    pub(super) fn settle(
        &mut self,
        journal: &mut Journal,
        (write, before): (&Write, &[State]),
        reply: &Reply,
    ) -> Next {
        let replies = resp::items(reply);
        let failed = replies.iter().find(|it| matches!(it, Reply::Error(_)));
        let state = match reply {
            _ if is_unknown(reply) => State::Sent,
            Reply::Error(_) | Reply::Null | Reply::NullArray => State::NotApplied,
            _ if failed.is_none() => State::Applied,
            // `CREATE` returns only the error, even after other commands.
            _ if write.is_new_key => State::Sent,
            _ if replies.iter().all(|it| matches!(it, Reply::Error(_))) => State::NotApplied,
            _ => State::Sent,
        };
        journal.settle(write, before, state);
        if write.kind != Kind::Merge {
            // An earlier run's write stays in doubt if this one had no effect.
            let earlier = self.last.filter(|_| state == State::NotApplied);
            let entry = earlier.unwrap_or(Entry { state, ..write.entry });
            journal.add(self.saved.id, entry);
            self.last = Some(entry);
        }
        self.is_partial |= state != State::NotApplied;
        // The limits on a transaction's time and size have no error code of their own.
        let is_refused = matches!(reply, Reply::Error(line) if line.starts_with(b"ERR "));
        let commands = self.saved.commands_max.min(write.commands.len());
        if is_refused && commands > 1 {
            self.saved.commands_max = commands.div_ceil(SHRINK_FACTOR);
            return Next::Continue;
        }
        self.aborts += usize::from(state == State::NotApplied);
        match failed.unwrap_or(reply) {
            Reply::Error(line) => Next::Fail(line.to_vec()),
            _ if state == State::Applied && write.entry.is_last => Next::Finish,
            _ => Next::Continue,
        }
    }

    /// Follows a commit whose reply is lost for good. The journal has it as sent, and the next
    /// decision finds out from the key whether it was applied.
    pub(super) fn doubt(&mut self, write: &Write) -> Next {
        (self.last, self.unconfirmed) = (Some(write.entry), Some(write.kind));
        self.aborts += 1;
        Next::Continue
    }

    /// The reason to skip the key after an error.
    pub(super) fn failure(&self, error: String) -> Reason {
        let may_be_written = self.is_partial || self.unconfirmed.is_some();
        if may_be_written { Reason::Unfinished(error) } else { Reason::Refused(error) }
    }
}

pub(super) struct Applier<'a> {
    pub(super) namespace: &'a str,
    pub(super) settings: NamespaceOptions,
    pub(super) nodes: &'a Nodes<'a>,
    /// At least one.
    pub(super) connections: Vec<Connection>,
    pub(super) journal: &'a mut Journal,
    pub(super) report: &'a mut Report,
    pub(super) options: &'a Options,
    pub(super) links: Links,
    pub(super) since_save: SinceSave,
}

impl Applier<'_> {
    /// Takes keys with their numbers in the file.
    pub(super) async fn run(
        &mut self,
        pass: Pass,
        keys: Vec<(usize, SavedKey)>,
    ) -> anyhow::Result<()> {
        let keys = keys.into_iter().zip((0..self.connections.len()).cycle());
        let tasks = keys.map(|((number, mut saved), connection)| {
            saved.may_stage = self.nodes.map.allows(Feature::Uploads);
            saved.deletes_expired = self.options.delete_expired;
            let slot = self.settings.routing.slot(&saved.key);
            Task { connection, ..Task::new(number, saved, slot, self.journal) }
        });
        let tasks = tasks.collect();
        let (mut creations, mut queue) = (Vec::new(), VecDeque::new());
        for (task, write) in self.decide(pass, tasks).await? {
            match creation(&write) {
                Some(command) => creations.push((task, write, vec![command])),
                None => queue.push_back(task),
            }
        }
        queue.extend(self.send(creations)?);
        while !queue.is_empty() {
            let count = queue.len().min(self.connections.len());
            let watched = self.watch(queue.drain(..count).collect())?;
            let mut writes = Vec::new();
            for (task, write) in self.decide(pass, watched).await? {
                writes.extend(self.prepare(task, write, &mut queue)?);
            }
            queue.extend(self.send(writes)?);
        }
        Ok(())
    }

    /// Reads the keys, and returns those to write.
    async fn decide(
        &mut self,
        pass: Pass,
        mut tasks: Vec<Task>,
    ) -> anyhow::Result<Vec<(Task, Write)>> {
        let (nodes, mut decided) = (self.nodes, Vec::new());
        let Options { merge: is_allowed, recreate, retry_uncertain, .. } = *self.options;
        let groups = nodes.groups(self.namespace);
        while let Some(slot) = tasks.first().map(|task| task.slot) {
            let group = groups.iter().find(|group| group.slots.contains(slot));
            let group = group.with_context(|| format!("no group has slot {slot}"))?;
            let own: Vec<Task> = tasks.extract_if(.., |it| group.slots.contains(it.slot)).collect();
            let snapshot = nodes.current(group).await?;
            let mut reader = snapshot.keys(own.iter().map(|task| (task.slot, &task.saved.key)));
            let since_save = self.since_save.of(&snapshot).await?;
            for mut task in own {
                let mut home = reader.next_key().await?;
                let first = &task.saved.records[0];
                let log = since_save.zip(first.saved);
                let logged =
                    log.map_or(Logged::Unread, |(it, _)| it.written.get(task.slot, &first.key));
                let is_comparable = log
                    .zip(first.survivor)
                    .is_none_or(|((it, saved), survivor)| it.continues(task.slot, survivor, saved));
                let later = logged.stamp().map(|it| it.hlc).filter(|it| Some(*it) > first.saved);
                home.logged = later.unwrap_or_default();
                task.is_unchecked |=
                    (first.unchecked || logged == Logged::Unknown) && task.saved.creates(&home);
                let home = &home;
                let (saved, journal, now_ms) = (&task.saved, &*self.journal, wall_ms());
                let merge =
                    Merge { saved, home, journal, is_allowed, recreate, retry_uncertain, now_ms };
                let has_begun = task.last.is_some_and(Entry::has_begun);
                let decision = match merge.decide(task.last) {
                    Decision::Write(_) if !is_comparable && !has_begun && saved.creates(home) => {
                        Decision::Skip(Reason::OtherHistory)
                    }
                    decision => decision,
                };
                // The log shows that a merged key has changed, but not whether by a delete.
                task.is_unchecked |= saved.creates(home)
                    && matches!(decision, Decision::Write(Write { kind: Kind::Merge, .. }));
                if pass == Pass::Link {
                    let slot = (!self.settings.colocated).then_some(task.slot);
                    self.links.add((task.number, slot), (saved, home), &decision, now_ms)?;
                } else if decision.leaves_records() {
                    self.links.skip(task.number);
                }
                if pass == Pass::Apply {
                    decided.push((task, decision));
                }
            }
            snapshot.release().await;
        }
        Ok(decided.into_iter().filter_map(|(task, it)| self.admit(task, it)).collect())
    }

    /// Reports a key that gets no write, and returns any other.
    fn admit(&mut self, mut task: Task, decision: Decision) -> Option<(Task, Write)> {
        match decision {
            Decision::Present(confirmed) => {
                match task.unconfirmed {
                    Some(kind) => self.report.apply(kind),
                    None => self.report.already_applied += 1,
                }
                if let Some(entry) = confirmed {
                    self.journal.add(task.saved.id, entry);
                }
            }
            Decision::Superseded => {
                self.report.already_applied += 1;
                self.report.superseded += 1;
            }
            Decision::Skip(reason) => self.skip(&task, &reason),
            Decision::Write(write) => {
                task.is_partial |= write.entry.before != 0;
                match self.links.held_by(task.number).filter(|_| !task.is_partial) {
                    Some(key) => self.skip(&task, &Reason::Linked(key)),
                    None if task.aborts >= ABORTS_MAX => {
                        let why = format!("{ABORTS_MAX} transactions were aborted");
                        self.skip(&task, &task.failure(why));
                    }
                    None if self.report.dry_run => self.finish(&task, &write),
                    // The key shows that a commit whose reply was lost is not applied.
                    None => return Some((Task { unconfirmed: None, ..task }, write)),
                }
            }
        }
        None
    }

    fn skip(&mut self, task: &Task, reason: &Reason) {
        self.links.skip(task.number);
        self.report.skip(self.namespace, &task.saved, reason);
    }

    fn finish(&mut self, task: &Task, write: &Write) {
        self.report.unchecked += u64::from(task.is_unchecked);
        match write.left {
            0 => self.report.apply(write.kind),
            left => self.skip(task, &Reason::Unmerged(left)),
        }
    }

    /// Watches each key on a connection of its own.
    fn watch(&mut self, tasks: Vec<Task>) -> anyhow::Result<Vec<Task>> {
        for (task, connection) in tasks.iter().zip(&mut self.connections) {
            // The empty transaction ends the previous watch. It also shows that the user may use
            // MULTI, without which the pipelined commands would run unchecked.
            let mut pipeline = Pipeline::of(&[b"MULTI"]);
            pipeline.push(&[b"DISCARD"]);
            pipeline.push(&[b"WATCH", &task.saved.key]);
            connection.send(&pipeline).map_err(broken)?;
        }
        let mut watched = Vec::new();
        for (connection, task) in tasks.into_iter().enumerate() {
            match read_result(&mut self.connections[connection], 3)? {
                Reply::Error(line) => self.refused(&task, &line)?,
                _ => watched.push(Task { connection, ..task }),
            }
        }
        Ok(watched)
    }

    /// Returns the commands of a write, after staging a large one. A key whose staging is to be
    /// repeated or given up goes to the `queue`.
    fn prepare(
        &mut self,
        mut task: Task,
        write: Write,
        queue: &mut VecDeque<Task>,
    ) -> anyhow::Result<Option<(Task, Write, Vec<Command>)>> {
        let Some(replacement) = &write.replacement else {
            let commands = transaction(&write);
            return Ok(Some((task, write, commands)));
        };
        let home = &mut self.connections[task.connection];
        match replacement.stage(&task.saved.key, home).map_err(broken)? {
            Ok(commit) => {
                let commands = vec![task.commit.insert(commit).command.clone()];
                return Ok(Some((task, write, commands)));
            }
            Err(UploadFailure::Unsupported) => {
                self.stop_staging(&mut task)?;
                queue.push_back(task);
            }
            Err(UploadFailure::Refused(line)) => self.refused(&task, &line)?,
            Err(UploadFailure::Lost) => {
                task.aborts += 1;
                queue.push_back(task);
            }
        }
        Ok(None)
    }

    /// Makes a key take several transactions. A node closes the connection after a payload above
    /// its limit on values.
    fn stop_staging(&mut self, task: &mut Task) -> anyhow::Result<()> {
        task.saved.may_stage = false;
        let mut opened = self.options.login.connect(self.nodes.map, self.namespace, 1)?;
        self.connections[task.connection] = opened.remove(0);
        Ok(())
    }

    /// Journals and sends the writes, and returns the keys that need another transaction.
    fn send(&mut self, writes: Vec<(Task, Write, Vec<Command>)>) -> anyhow::Result<Vec<Task>> {
        let mut pipelines: Vec<_> = self.connections.iter().map(|_| Pipeline::default()).collect();
        let mut states = Vec::new();
        for (task, write, commands) in &writes {
            states.push(self.journal.announce(task.saved.id, write)?);
            commands.iter().for_each(|command| pipelines[task.connection].push_with(&[], command));
        }
        self.journal.sync()?;
        let each = self.connections.iter_mut().zip(&pipelines);
        let mut health: Vec<_> =
            each.map(|(connection, pipeline)| connection.send(pipeline).map_err(broken)).collect();
        // After a failure the other replies are still read, so that few keys stay uncertain.
        let (mut unfinished, mut result) = (Vec::new(), Ok(()));
        let mut replies = Vec::new();
        for (task, _, commands) in &writes {
            let health = &mut health[task.connection];
            let connection = &mut self.connections[task.connection];
            let reply = health.is_ok().then(|| read_result(connection, commands.len()));
            replies.push(reply.and_then(|reply| reply.map_err(|error| *health = Err(error)).ok()));
        }
        for (((mut task, write, _), before), reply) in writes.into_iter().zip(states).zip(replies) {
            let Some(first) = reply else { continue };
            let home = &mut self.connections[task.connection];
            let settled = match task.commit.take() {
                Some(commit) => commit.settle(first, home).map_err(broken),
                None => Ok(Some(first)),
            };
            let next = match settled {
                Ok(Some(reply)) => task.settle(self.journal, (&write, &before[..]), &reply),
                Ok(None) => task.doubt(&write),
                Err(error) => {
                    health[task.connection] = Err(error);
                    continue;
                }
            };
            match next {
                Next::Finish => self.finish(&task, &write),
                Next::Fail(line)
                    if write.replacement.is_some() && RdbParts::is_unsupported(&line) =>
                {
                    result = result.and(self.stop_staging(&mut task));
                    unfinished.push(task);
                }
                Next::Fail(line) => result = result.and(self.refused(&task, &line)),
                Next::Continue => unfinished.push(task),
            }
        }
        self.journal.sync()?;
        health.into_iter().collect::<anyhow::Result<()>>()?;
        result.map(|()| unfinished)
    }

    fn refused(&mut self, task: &Task, line: &[u8]) -> anyhow::Result<()> {
        let error = printable(line);
        if !KEY_ERRORS.iter().any(|prefix| line.starts_with(prefix)) {
            bail!("`{}` answered {error}", self.nodes.map.name);
        }
        self.skip(task, &task.failure(error));
        Ok(())
    }
}

fn is_unknown(reply: &Reply) -> bool {
    matches!(reply, Reply::Error(line) if line.starts_with(b"UNKNOWN"))
}

fn transaction(write: &Write) -> Vec<Command> {
    let start: &[&str] = if write.is_blind { &["MULTI", "DISCARD", "MULTI"] } else { &["MULTI"] };
    let start = start.iter().map(|name| vec![word(name)]);
    start.chain(write.commands.iter().cloned()).chain([vec![word("EXEC")]]).collect()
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
