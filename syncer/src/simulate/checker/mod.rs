//! An independent reference model: replays the simulator's histories with a naive implementation of
//! the CRDT rules.
//!
//! The simulator's oracle joins with the node's own code, so a wrong rule is wrong in both. This
//! checker shares no code with the node's `model` and `eval`. It has its own timestamps, registers,
//! counter totals, key tombstones, type registers and expiries (`plain`, `yielding`), its own definition of
//! what each command must write (`local`), and a state per group that is never garbage-collected
//! (`history`). Only `border` knows the node's types, and only to convert them.
//!
//! It checks, as the invariant `plain_rules`:
//! * A command saw its key as the rules show it there, so garbage collection is unobservable.
//! * Its reply and its entry match the rules (`judge`). A script or FLUSHDB is judged as the
//!   sequence of its commands (`history::compound`).
//! * Its timestamp is above all that were known where it ran; an expiry that it observed is
//!   recorded in an entry; an entry without a command writes no keys.
//! * A reply is valid only if the entries that it depends on took effect, and vice versa.
//! * A full sync carries nothing that its source did not know.
//! * At the end, every cluster shows for every key what the rules derive from all writes.
//!
//! It does not check that garbage is collected, nor cursors, losing writes or intermediate counts.

mod amounts;

mod border;

mod field_expiry;

mod fields;

mod history;

mod judge;

mod local;
mod ordered;

mod plain;

mod streams;

mod yielding;

#[cfg(test)]
mod tests;

use super::commands::{self, KEYS, Seen};
use super::group::SimGroup;
use super::world::{Broken, Step, World};
use bytes::Bytes;
use flotilla_group::leader::Work;
use flotilla_group::messages::exec::Outcome;
use flotilla_group::sync::full::import_request::StateStep;
use flotilla_model::entry::{Entry, SequenceGuard};
use flotilla_raft::Body;
use flotilla_topology::ids::GroupId;
use flotilla_topology::policy::FormatLevel;
use flotilla_topology::slot::Slot;
use history::{At, CheckResult, Command, GroupSpec, History};
use local::{Answer, Level};
use std::collections::BTreeMap;
use tokio::sync::oneshot;

/// The channel on which a client receives its reply.
type Reply = oneshot::Receiver<Vec<Outcome>>;

/// A request to a leader.
enum Request {
    Command(Command, Option<Reply>),
    Rows(Vec<Bytes>),
}

/// Work that a leader has evaluated.
pub struct EvaluatedWork {
    what: Request,
    /// The length of the log at the time of evaluation.
    log: usize,
    /// The entry that contains the work's writes, or else the in-flight entry that its reply waits
    /// for.
    entry: Option<Bytes>,
    /// The work wrote nothing.
    wrote_nothing: bool,
}

impl EvaluatedWork {
    /// Records work that is about to be evaluated at group time `now`, if the checker judges its
    /// kind.
    pub fn of(work: &Work, now: u64, log: usize) -> Option<EvaluatedWork> {
        let what = match work {
            Work::Exec { commands, .. } => {
                let words = border::command(commands.first()?);
                Request::Command(Command { words, now, before: None }, None)
            }
            Work::State { request, .. } => match &request.step {
                StateStep::Chunk { effects, .. } => Request::Rows(effects.clone()),
                _ => return None,
            },
            _ => return None,
        };
        Some(EvaluatedWork { what, log, entry: None, wrote_nothing: true })
    }

    /// Sets the newest in-flight entry, and whether it contains this work.
    pub fn goes_into(mut self, entry: Option<Bytes>, is_in_it: bool) -> EvaluatedWork {
        self.entry = entry;
        self.wrote_nothing = !is_in_it;
        self
    }

    /// Sets the key as the client saw it before its command, and the reply channel.
    pub fn with(&mut self, seen: Seen, receiver: Reply) {
        if let Request::Command(command, reply) = &mut self.what {
            command.before = Some(seen);
            *reply = Some(receiver);
        }
    }

    /// Sets where the client gets its reply, for a command on several keys.
    pub fn with_reply(&mut self, receiver: Reply) {
        if let Request::Command(_, reply) = &mut self.what {
            *reply = Some(receiver);
        }
    }
}

/// A pending reply and its expected value.
struct Awaited {
    line: String,
    reply: Reply,
    /// The expected reply; `None` if the entries that it depends on never took effect.
    want: Option<Answer>,
    /// The command is in the log.
    wrote: bool,
}

/// Replays a history against the reference model.
#[derive(Default)]
pub struct Checker {
    history: History,
    places: BTreeMap<GroupId, At>,
    /// For each log: the number of entries read, and the sequence guard after them.
    read: BTreeMap<At, (usize, SequenceGuard)>,
    /// The in-flight work of each group, in order.
    in_flight: BTreeMap<At, Vec<EvaluatedWork>>,
    awaited: Vec<Awaited>,
    found: Option<String>,
}

fn broken(what: &str) -> Step {
    Err(Broken { invariant: "plain_rules", what: what.to_owned() })
}

impl Checker {
    pub fn new(clusters: &[Vec<SimGroup>]) -> Checker {
        let mut checker = Checker::default();
        let mut all = clusters.iter().flatten();
        checker.history.colocated = all.all(|group| group.leader.policy.options.colocated);
        for (cluster, groups) in clusters.iter().enumerate() {
            for (group, is) in groups.iter().map(|group| &group.context).enumerate() {
                let slots = (is.slots.first.0, is.slots.last.0);
                let counter = border::counter(is.origin);
                checker.history.add((cluster, group), GroupSpec { counter, slots });
                checker.places.insert(is.group, (cluster, group));
            }
        }
        checker
    }

    /// Follows the swap of a split. All entries of the parents must have been read.
    pub fn swap(&mut self, cluster: usize, parents: &[SimGroup], children: &[SimGroup]) {
        // After all serving groups, so that a search by slot finds those first.
        let retired = |parent: &SimGroup| (cluster, usize::MAX - parent.context.group.0 as usize);
        for (index, parent) in parents.iter().enumerate() {
            let lost = self.in_flight.remove(&(cluster, index)).unwrap_or_default();
            self.lost(lost);
            self.history.retire((cluster, index), retired(parent));
            self.places.insert(parent.context.group, retired(parent));
        }
        for (index, child) in children.iter().enumerate() {
            let (at, parent) = ((cluster, index), &parents[index * parents.len() / children.len()]);
            let slots = (child.context.slots.first.0, child.context.slots.last.0);
            self.history.add_child(at, retired(parent), slots, |key| Slot::of(key).0);
            self.places.insert(child.context.group, at);
            self.read.insert(at, (child.log.len(), child.state.meta.fence));
        }
    }

    /// Judges a group's further work by the rules of a format level.
    pub fn set_level(&mut self, at: At, level: FormatLevel) {
        let level = match level {
            FormatLevel::THREE => Level::Three,
            FormatLevel::FOUR => Level::Four,
            FormatLevel::FIVE => Level::Five,
            _ => Level::Six,
        };
        self.history.set_level(at, level);
    }

    /// Reads a group's new log entries, and judges the work that its leaders have evaluated.
    pub fn witness(&mut self, at: At, group: &mut SimGroup) {
        for observed in std::mem::take(&mut group.observed) {
            self.read(at, group, observed.log);
            if observed.entry.is_some() {
                self.in_flight.entry(at).or_default().push(observed);
            } else if let Request::Command(command, reply) = observed.what {
                let expected = self.history.idle(at, &command);
                self.judged(&command, reply, expected.map(Some), false);
            }
        }
        self.read(at, group, group.log.len());
        self.check_replies();
    }

    /// The first mismatch between the reference rules and the real code.
    pub fn found(&self) -> Step {
        self.found.as_deref().map_or(Ok(()), broken)
    }

    fn find(&mut self, verdict: CheckResult) {
        if let (None, Err(what)) = (&self.found, verdict) {
            self.found = Some(what);
        }
    }

    fn read(&mut self, at: At, group: &SimGroup, until: usize) {
        let (mut read, mut fence) = self.read.get(&at).copied().unwrap_or_default();
        while read < until {
            let logged = &group.log[read];
            read += 1;
            match &logged.body {
                Body::Blank => {
                    fence.blank(logged.log_id.term);
                    let lost = std::mem::take(self.in_flight.entry(at).or_default());
                    self.lost(lost);
                }
                Body::Membership(_) => {}
                Body::Normal(bytes) => {
                    let entry = Entry::decode(bytes).expect("entries are readable");
                    let observed = self.take_work_of(at, bytes);
                    if fence.admit(logged.log_id.term, entry.header.evaluation) {
                        let own = entry.header.origin.cluster == group.context.origin.cluster;
                        let verdict = match own {
                            true => self.own(at, read as u64, &entry, observed),
                            false => self.foreign(at, read as u64, &entry, observed),
                        };
                        let locate = |what| format!("group {at:?}, entry {read}: {what}");
                        self.find(verdict.map_err(locate));
                    } else {
                        self.lost(observed);
                    }
                }
            }
        }
        self.read.insert(at, (read, fence));
    }

    /// Takes the work that belongs to an entry. Earlier work whose entry never appeared was
    /// refused.
    fn take_work_of(&mut self, at: At, bytes: &Bytes) -> Vec<EvaluatedWork> {
        let in_flight = self.in_flight.entry(at).or_default();
        // Compare by address: a refused tick and the next one may have identical bytes.
        let is_here = |observed: &EvaluatedWork| {
            observed.entry.as_ref().is_some_and(|e| e.as_ptr() == bytes.as_ptr())
        };
        let Some(first) = in_flight.iter().position(is_here) else { return Vec::new() };
        let here = in_flight[first..].iter().take_while(|observed| is_here(observed)).count();
        let rest = in_flight.split_off(first + here);
        let observed = in_flight.split_off(first);
        let lost = std::mem::replace(in_flight, rest);
        self.lost(lost);
        observed
    }

    fn lost(&mut self, observed: Vec<EvaluatedWork>) {
        for observed in observed {
            if let Request::Command(command, reply) = observed.what {
                self.judged(&command, reply, Ok(None), false);
            }
        }
    }

    fn judged(
        &mut self,
        command: &Command,
        reply: Option<Reply>,
        expected: CheckResult<Option<Answer>>,
        wrote: bool,
    ) {
        match (expected, reply) {
            (Ok(want), Some(reply)) => {
                self.awaited.push(Awaited { line: command.line(), reply, want, wrote });
            }
            (Ok(_), None) => {}
            (Err(what), _) => self.find(Err(what)),
        }
    }

    /// Checks the replies that clients have received so far.
    fn check_replies(&mut self) {
        for mut awaited in std::mem::take(&mut self.awaited) {
            let outcome = match awaited.reply.try_recv() {
                Ok(outcomes) => outcomes.into_iter().next(),
                Err(oneshot::error::TryRecvError::Empty) => {
                    self.awaited.push(awaited);
                    continue;
                }
                Err(oneshot::error::TryRecvError::Closed) => continue,
            };
            let Awaited { line, want, wrote, .. } = awaited;
            self.find(match (outcome, want) {
                (Some(Outcome::Done(reply)), None) => {
                    Err(format!("{line} answered {reply:?}, and never took effect"))
                }
                (Some(Outcome::Done(reply)), Some(want)) if border::answer(&reply) != want => {
                    Err(format!("{line} answered {reply:?}, the rules answer {want:?}"))
                }
                (Some(Outcome::NotApplied { .. }), Some(_)) if wrote => {
                    Err(format!("{line} took effect, and was answered as not applied"))
                }
                _ => Ok(()),
            });
        }
    }

    fn own(
        &mut self,
        at: At,
        index: u64,
        entry: &Entry,
        observed: Vec<EvaluatedWork>,
    ) -> CheckResult {
        let plain = border::entry(index, &entry.header);
        let mut writes = border::writes(entry);
        let mut observed = observed.into_iter().peekable();
        let carried = observed.next_if(|observed| !observed.wrote_nothing && is_command(observed));
        if let Some(EvaluatedWork { what: Request::Command(command, reply), .. }) = carried {
            let expected =
                self.history.own(at, &plain, std::mem::take(&mut writes), Some(&command));
            self.judged(&command, reply, expected, true);
        } else {
            self.history.own(at, &plain, writes, None)?;
        }
        self.judge_no_ops(at, observed);
        Ok(())
    }

    /// Judges commands that wrote nothing. They saw everything up to the entry that they waited
    /// for.
    fn judge_no_ops(&mut self, at: At, observed: impl Iterator<Item = EvaluatedWork>) {
        for observed in observed {
            if let Request::Command(command, reply) = observed.what {
                let expected = self.history.idle(at, &command);
                self.judged(&command, reply, expected.map(Some), false);
            }
        }
    }

    fn foreign(
        &mut self,
        at: At,
        index: u64,
        entry: &Entry,
        observed: Vec<EvaluatedWork>,
    ) -> CheckResult {
        let plain = border::entry(index, &entry.header);
        let rows = observed.iter().find_map(|observed| match &observed.what {
            Request::Rows(rows) if !observed.wrote_nothing => Some(border::rows(rows)),
            _ => None,
        });
        let from = usize::from(entry.header.origin.cluster.0) - 1;
        match (rows, border::cursor(entry)) {
            (Some(rows), _) => self.history.rows_arrive(at, &plain, from, &rows)?,
            (None, Some((source, position))) => {
                let source = self.places[&source];
                self.history.arrives(at, &plain, source, position);
            }
            (None, None) if border::touches_keys(entry) => {
                return Err(format!("rows of cluster {from} came without a cursor"));
            }
            (None, None) => self.history.nothing(at, &plain),
        }
        self.judge_no_ops(at, observed.into_iter());
        Ok(())
    }
}

fn is_command(observed: &EvaluatedWork) -> bool {
    matches!(observed.what, Request::Command(..))
}

impl World {
    /// The first mismatch between the reference rules and the real code. The rules do not model the
    /// rows that a rejoining cluster drops, so a history is judged only up to its first fence.
    pub(super) fn check_found(&self) -> Step {
        if self.mesh.fences > 0 { Ok(()) } else { self.checker.found() }
    }

    /// Checks that every cluster shows what the rules derive from all writes, now and at later
    /// times.
    pub fn check_rules(&mut self) -> Step {
        self.check_found()?;
        if self.mesh.fences > 0 || !self.has_reference_rules() {
            return Ok(());
        }
        let clocks = self.clusters.iter().flatten().map(|group| group.state.meta.clock.ms());
        let now = clocks.max().unwrap_or(0).max(self.now_ms);
        for key in KEYS {
            let slot = Slot::of(key.as_bytes());
            for ms in [now, now + 1, now + 3, now + 100] {
                let want = self.checker.history.shows(key.as_bytes(), ms);
                for place in 0..self.clusters.len() {
                    let at = self.group_of(place, slot);
                    let shown = commands::inspect_key(&mut self.clusters[place][at], key, ms);
                    let came = self.checker.history.shows_at((place, at), key.as_bytes(), ms);
                    if came != want {
                        return broken(&format!(
                            "cluster {place} has received {came:?} for {key} at {ms}, not {want:?}"
                        ));
                    }
                    if shown != want {
                        let delta = self.checker.history.all_of(key.as_bytes());
                        return broken(&format!(
                            "cluster {place} shows {shown:?} of {key} at {ms}, \
                             the rules show {want:?} of {delta:?}"
                        ));
                    }
                }
            }
        }
        Ok(())
    }
}
