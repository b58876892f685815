//! Blocking commands on the leader: the long-poll request (RPC kinds 24 and 29), and how the leader
//! wakes blocked clients.
//!
//! A poll waits for any of a set of keys to exist with a given type, or for any of a set of streams
//! to have something to read. The leader responds when that happens,
//! or when the poll's short timeout expires; the poll is then repeated against the current
//! leader. A poll pops nothing. A woken client executes its command as if it had just arrived, so a
//! disconnected client loses nothing and a lost poll is harmless.
//!
//! No wake-up is lost: registering and checking the keys are one evaluator step, and every write
//! goes through the proposer's overlay, which reports the keys that were touched (`view::waited`).
//! A woken client's command is evaluated after the write that woke it. The wait queue (`WaitQueue`)
//! decides which client is woken.
//!
//! The next client is woken when a pop leaves elements, or after 20 ms, in case the woken client is
//! gone. Keys serve their clients in the order in which they became ready, as in Redis.
//! Only the ready key is tried, so another key of the wrong type does not fail a blocked client.

mod readers;
#[cfg(test)]
mod tests;
mod wait_queue;

pub(crate) use wait_queue::WaitQueue;
pub use wait_queue::{NEXT_AFTER, WAIT_QUEUE_BYTES_MAX, WAITERS_MAX};

use crate::leader::{Leader, LeaderClock, Work};
use crate::messages::exec::NAME_BYTES_MAX;
use crate::proposer::{EntryOutcome, Job};
use bytes::Bytes;
use flotilla_base::codec::{DecodeError, Decoder, Encoder, wire};
use flotilla_eval::{StreamTail, StreamWait, Txn};
use flotilla_model::Type;
use flotilla_model::view::{Rows, View};
use flotilla_protocol::resp::Reply;
use flotilla_topology::ids::GroupId;
use std::io;
use std::time::{Duration, Instant};
use tokio::sync::oneshot;

const VERSION: u8 = 1;
/// The longest timeout of one poll. It bounds how long a client waits at a deposed leader.
pub const WAIT_MAX: Duration = Duration::from_secs(1);
/// Maximum number of keys in one poll.
pub const WAIT_KEYS_MAX: usize = 1024;

/// One long poll of a blocked client.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Wait {
    /// The keys to wait for, without duplicates. The first one that exists is reported. For
    /// streams, the keys are followed by one encoded [`StreamWait`] each.
    pub keys: Vec<Bytes>,
    /// The type that the key must have.
    pub ty: Type,
    /// How long the client has been blocked, with microsecond precision. The client that has waited
    /// longest is woken first.
    pub waited: Duration,
    /// The timeout of this poll, with millisecond precision. At most [`WAIT_MAX`].
    pub max: Duration,
}

impl Wait {
    /// The keys, and what is awaited in each if they are streams. None if the poll is malformed.
    fn split(&self) -> Option<(&[Bytes], Vec<StreamWait>)> {
        if self.ty != Type::Stream {
            return Some((&self.keys[..], Vec::new()));
        }
        let (keys, conditions) = self.keys.split_at(self.keys.len() / 2);
        let conditions: Vec<_> =
            conditions.iter().map(StreamWait::decode).collect::<Option<_>>()?;
        (keys.len() == conditions.len()).then_some((keys, conditions))
    }
}

/// A poll of one group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct WaitRequest {
    /// The group that owns the slots of all keys.
    pub group: GroupId,
    /// The poll.
    pub wait: Wait,
}

/// The result of a poll.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WaitResult {
    /// This key exists, so the client should retry its command now.
    Ready(Bytes),
    /// The poll timed out.
    Nothing,
    /// The poll must be repeated at the leader.
    NotLeader {
        /// The node that leads, as far as the answering node knows.
        leader: Option<String>,
    },
    /// The group's wait queue is full.
    Full,
}

impl WaitRequest {
    /// The payload of an RPC of kind 24 or 29.
    pub fn encode(&self) -> Bytes {
        let Wait { keys, ty, waited, max } = &self.wait;
        let mut out = Encoder::new();
        out.put_u8(VERSION);
        out.put_group(self.group);
        out.put_varint(keys.len() as u64);
        keys.iter().for_each(|key| out.put_bytes(key));
        out.put_u8(ty.number());
        out.put_varint(u64::try_from(waited.as_micros()).unwrap_or(u64::MAX));
        out.put_varint(u64::try_from(max.as_millis()).unwrap_or(u64::MAX));
        out.into_bytes()
    }

    pub fn decode(payload: &Bytes) -> Result<WaitRequest, DecodeError> {
        let mut input = Decoder::shared(payload);
        input.version(VERSION)?;
        let group = input.group()?;
        let none = input.error("keys to wait for");
        let count = input.count(2 * WAIT_KEYS_MAX, 1)?;
        if count == 0 {
            return Err(none);
        }
        let keys = (0..count).map(|_| input.bytes(usize::MAX)).collect::<Result<_, _>>()?;
        let unknown = input.error("a type number");
        let ty = Type::from_number(input.u8()?).ok_or(unknown)?;
        let waited = Duration::from_micros(input.varint()?);
        let long = input.error("a timeout within the limit of one poll");
        let max = Duration::from_millis(input.varint()?);
        if max > WAIT_MAX {
            return Err(long);
        }
        let malformed = input.error("keys within the limit, and a condition for each stream");
        input.finish()?;
        let wait = Wait { keys, ty, waited, max };
        let fits = wait.split().is_some_and(|(keys, _)| keys.len() <= WAIT_KEYS_MAX);
        if fits { Ok(WaitRequest { group, wait }) } else { Err(malformed) }
    }
}

wire! { enum WaitResult, "ready (0), nothing (1), not the leader (2) or full (3)" {
    0 => Ready(key: bytes(usize::MAX)),
    1 => Nothing,
    2 => NotLeader { leader: option(text(NAME_BYTES_MAX)) },
    3 => Full,
}}
wire! { payload WaitResult, VERSION, shared }

/// Wakes readers of a stream once the write that they waited for is applied. XREAD reads applied
/// state, so an earlier wake-up would find nothing and poll again at once.
struct WakeJob {
    key: Bytes,
    readers: Vec<oneshot::Sender<WaitResult>>,
}

impl Job for WakeJob {
    fn record(&mut self, _: usize, _: Reply) {}

    // If the write was not applied, the readers find nothing and poll again.
    fn settle(&mut self, _: usize, _: usize, _: EntryOutcome) {}

    fn finish(self: Box<Self>) {
        for reader in self.readers {
            let _ = reader.send(WaitResult::Ready(self.key.clone())); // it may have disconnected
        }
    }
}

impl Leader {
    /// Queues a blocked client, which may be woken at once if one of its keys exists.
    pub(crate) fn wait(
        &mut self,
        rows: &dyn Rows,
        clock: LeaderClock,
        wait: Wait,
        answer: oneshot::Sender<WaitResult>,
    ) -> io::Result<()> {
        if let Some(result) = self.refuse_wait(&wait) {
            let _ = answer.send(result); // the client may have disconnected
            return Ok(());
        }
        self.queue_wait(rows, clock, wait, answer)
    }

    /// Evaluates a poll even if the group accepts no writes, for a client that pops at the home.
    pub(crate) fn wait_anywhere(
        &mut self,
        rows: &dyn Rows,
        clock: LeaderClock,
        wait: Wait,
        answer: oneshot::Sender<WaitResult>,
    ) -> io::Result<()> {
        if self.gate.is_closed() && !self.split.is_closed() {
            self.queue_wait(rows, clock, wait, answer)
        } else {
            self.evaluate(rows, clock, Work::Wait { wait, answer })
        }
    }

    fn queue_wait(
        &mut self,
        rows: &dyn Rows,
        clock: LeaderClock,
        wait: Wait,
        answer: oneshot::Sender<WaitResult>,
    ) -> io::Result<()> {
        let waited = &mut self.run.overlay.waited;
        let Some((id, names)) = self.wait_queue.enter(wait, answer, clock.now, waited) else {
            return Ok(());
        };
        for name in names {
            self.check_key(rows, clock, &name, false)?;
            if !self.wait_queue.has(id) {
                break;
            }
        }
        Ok(())
    }

    /// Checks the keys that were written since the last call, and wakes the clients blocked on
    /// them. `popped` is true if the write was a blocking command.
    pub(crate) fn wake(
        &mut self,
        rows: &dyn Rows,
        clock: LeaderClock,
        popped: bool,
    ) -> io::Result<()> {
        if !self.run.overlay.waited.is_touched() {
            return Ok(());
        }
        for name in self.run.overlay.waited.take_touched() {
            self.check_key(rows, clock, &name, popped)?;
        }
        Ok(())
    }

    /// When [`Leader::rouse_due`] must be called next, or `None` if no poll waits.
    pub fn wait_due(&self) -> Option<Instant> {
        self.wait_queue.due().into_iter().chain(self.lock_polls.due()).min()
    }

    /// Answers the polls that have timed out, and wakes the next client of each key whose woken
    /// client has not executed its command in time.
    pub fn rouse_due(&mut self, rows: &dyn Rows, clock: LeaderClock) -> io::Result<()> {
        for name in self.wait_queue.time_out(clock.now, &mut self.run.overlay.waited) {
            self.check_key(rows, clock, &name, false)?;
        }
        self.review_lock_polls(rows, clock)
    }

    /// Drops all polls without an answer, for a leader that is stepping down.
    pub fn end_waits(&mut self) {
        self.wait_queue = WaitQueue::default();
        self.lock_polls = Default::default();
    }

    /// Reads an awaited key through the overlay, and passes its state to the wait queue.
    fn check_key(
        &mut self,
        rows: &dyn Rows,
        clock: LeaderClock,
        name: &Bytes,
        popped: bool,
    ) -> io::Result<()> {
        // A pinned key is checked when it is unlocked.
        let key = self.wait_queue.key(name).filter(|key| !self.large.old.is_pinned(key));
        let Some(key) = key else { return Ok(()) };
        let at = self.next_context(rows, clock, false)?;
        let txn = Txn::new(View::new(rows, &mut self.run.overlay), at).with_policy(&self.policy);
        // An expired key needs no tick here, because the woken client's command reads it again.
        let mut key_type = flotilla_eval::type_of_key(&txn, &key)?;
        let mut readable = None;
        if key_type.is_some() && flotilla_eval::load::is_partial(&txn, &key)? {
            // Its clients wait on for the last piece.
            key_type = None;
        } else if let Some(groups) = self.wait_queue.awaited_groups(name) {
            let tail = StreamTail::of(&txn, &key)?;
            let mut served = Vec::new();
            for group in groups {
                if tail.serves(&txn, &group)? {
                    served.push(group);
                }
            }
            readable = Some((tail.last_entry(), served));
        }
        let waited = &mut self.run.overlay.waited;
        let Some((last_entry, served)) = readable else {
            self.wait_queue.update_key(name, key_type, popped, clock.now, waited);
            return Ok(());
        };
        let readers = self.wait_queue.take_readers(name, last_entry, waited);
        self.wait_queue.update_key_with_groups(
            name,
            (key_type, &served),
            popped,
            clock.now,
            waited,
        );
        if !readers.is_empty() {
            self.job(clock, WakeJob { key, readers }, false);
        }
        Ok(())
    }
}
