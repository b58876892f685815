//! The proposer: an unbroken sequence of entries that a leader proposes in one term, and the jobs
//! that wait for them. Sans-I/O: the `driver` supplies work, time and proposal results, and submits
//! the proposals.
//!
//! Invariants:
//! * Entries are numbered 1, 2, 3... within the term, continuing from applied state, and are
//!   proposed in that order. After any rejection nothing more is evaluated: everything in flight
//!   finishes, the overlay is discarded, and a new proposer starts from applied state.
//! * A job is answered only after the last entry of its log prefix has taken effect, even if it
//!   wrote nothing, so that what it read from the overlay is committed.
//! * Every job is answered exactly once: done, not applied, or unknown.
//!
//! Replies that wait in this way include failed conditions, empty replies, and replies to a syncer
//! such as "this batch is a duplicate". If nothing is in flight, the leader confirms its leadership
//! instead.

pub(crate) mod gc_horizon;
pub mod jobs;
pub(crate) mod number;
#[cfg(test)]
mod tests;

use bytes::Bytes;
use flotilla_base::flaws::{self, Flaw};
use flotilla_model::Synced;
use flotilla_model::entry::{Entry, Evaluation, Header, RowOp, SequenceGuard};
use flotilla_model::keys::HOME;
use flotilla_model::view::{Batch, Overlay, RangeCacheBudget, Rows, View};
use flotilla_protocol::resp::Reply;
use flotilla_topology::ids::{GroupId, LogId, Origin};
use flotilla_topology::policy::Policy;
use flotilla_topology::slot::{Slot, SlotRange};
use flotilla_topology::stamp::{Hlc, Stamp};
use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Instant;

/// An entry is closed when it holds this many commands...
pub const ENTRY_COMMANDS_MAX: usize = 512;
/// ...or this many bytes, whichever comes first. The last command may exceed the limit.
pub const ENTRY_BYTES_SOFT_MAX: usize = 1 << 20;
/// Maximum number of entries that are proposed but not applied. A low limit batches more commands
/// into each entry, which raises throughput. A limit above one hides the latency of fsync.
pub const ENTRIES_IN_FLIGHT_MAX: usize = 8;
/// No further job is evaluated while replies of this many bytes wait for their entries.
pub const PENDING_REPLY_BYTES_MAX: usize = 16 << 20;

/// The range cache of a proposer that no node has given its budget, as in the simulator.
const OWN_RANGE_CACHE_BYTES: usize = 16 << 10;

/// Numbers the proposers of this process. Term and number identify a proposer, because a term has
/// one leader and a restarted process can lead only in a later term.
static NEXT_PROPOSER: AtomicU64 = AtomicU64::new(1);

/// The outcome of a proposed entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EntryOutcome {
    /// The entry took effect at this log position.
    Applied(LogId),
    /// The entry has not taken effect, and never will.
    NotApplied,
    /// The outcome is unknown.
    Unknown,
}

/// A request that waits for entries. It is notified once for each of its entries, in order.
pub trait Job: Send {
    /// Stores the reply to command `index`. The reply is valid only once its entry has taken
    /// effect.
    fn record(&mut self, index: usize, reply: Reply);
    /// Records that command `index` was not evaluated, and has to wait for a large command.
    fn postpone(&mut self, _index: usize) {}
    /// Records the outcome of the entry that carried commands `from..to` of this job.
    fn settle(&mut self, from: usize, to: usize, verdict: EntryOutcome);
    /// Sends the answer, after all entries of the job have completed or the job has timed out.
    fn finish(self: Box<Self>);
}

/// A monotonic clock for the time that passes during a call: it limits scripts and transactions,
/// and tells when an entry was closed. A simulator supplies one that stands still.
pub type Timer = fn() -> Instant;

/// Identifies a job within its proposer.
pub type JobId = u64;

struct PendingJob {
    id: JobId,
    job: Box<dyn Job>,
    /// The number of its entries that have not completed, plus one while the job is being
    /// evaluated.
    entries: usize,
    since: Instant,
    reply_bytes: usize,
}

impl PendingJob {
    fn count_down(&mut self) {
        assert!(self.entries > 0, "a job ends once, and each of its entries completes once");
        self.entries -= 1;
    }
}

/// The commands of one job that an entry carries.
struct Ticket {
    job: JobId,
    from: usize,
    to: usize,
}

struct InFlightEntry {
    seq: u64,
    tickets: Vec<Ticket>,
    since: Instant,
    bytes: usize,
    /// Whether a syncer may have to ship the entry.
    ships: bool,
}

/// The entry that is being built.
#[derive(Default)]
struct OpenEntry {
    tickets: Vec<Ticket>,
    commands: usize,
    first: Stamp,
    last: Stamp,
    /// The entry must be proposed even if it writes nothing, as for a tick.
    forced: bool,
    origin: Option<Origin>,
}

/// An entry to propose.
#[derive(Debug, PartialEq, Eq)]
pub struct Proposal {
    /// The sequence number within the term. Raft returns it as the tag of the completion.
    pub seq: u64,
    /// Encoded entry.
    pub bytes: Bytes,
}

/// The proposer: an unbroken sequence of entries in one term.
pub struct Proposer {
    /// The term it evaluates in.
    pub term: u64,
    /// Distinguishes this proposer from the others of the same term.
    pub number: u64,
    /// The writes of proposed entries that are not in storage yet.
    pub overlay: Overlay,
    next_seq: u64,
    clock: Hlc,
    pub(crate) timer: Timer,
    /// The origin of local entries and of their counter totals. Changed only between entries.
    pub(crate) home: Origin,
    open: OpenEntry,
    flights: VecDeque<InFlightEntry>,
    jobs: VecDeque<PendingJob>,
    next_job: JobId,
    /// Bytes of the replies that `jobs` hold.
    reply_bytes: usize,
    /// The number of pending leadership confirmations, see [`Proposer::take_unproposed`].
    unconfirmed: usize,
    /// Rows in the entries that were closed since the leader's last step of maintenance.
    pub(crate) rows_written: usize,
    /// An entry in flight has timed out, and no entry has completed since.
    timed_out: bool,
    stopped: bool,
    /// The lowest sequence number of an entry that was rejected.
    first_rejected: Option<u64>,
    forgotten_ms: Option<u64>,
    /// The cached result of [`Proposer::synced`].
    pub(crate) synced: Option<Synced>,
    /// Source groups with a cursor that are known not to be superseded, with their slots. Finding
    /// that out scans the cursor rows, which flushes the write-behind buffer and is too slow for
    /// every batch. Whatever may add a cursor row clears this.
    pub(crate) current_sources: BTreeMap<(Origin, GroupId), SlotRange>,
    /// A copy of the leader's policy. Its level is the version of the entries.
    pub(crate) policy: Policy,
}

impl Proposer {
    /// Like [`Proposer::start_with_timer`], with the system's monotonic clock.
    pub fn start(term: u64, fence: SequenceGuard, clock: Hlc, home: Origin) -> Proposer {
        Proposer::start_with_timer(term, fence, clock, home, Instant::now)
    }

    /// Starts from applied state. No entry of an earlier proposer may still be in flight.
    pub fn start_with_timer(
        term: u64,
        fence: SequenceGuard,
        clock: Hlc,
        home: Origin,
        timer: Timer,
    ) -> Proposer {
        assert_eq!(fence.term, term, "a proposer starts after its term's blank entry");
        let mut overlay = Overlay::new();
        overlay.cache_ranges(RangeCacheBudget::new(OWN_RANGE_CACHE_BYTES));
        overlay.begin(fence.next_seq);
        Proposer {
            term,
            number: NEXT_PROPOSER.fetch_add(1, Ordering::Relaxed),
            overlay,
            next_seq: fence.next_seq,
            clock,
            timer,
            home,
            open: OpenEntry::default(),
            flights: VecDeque::new(),
            jobs: VecDeque::new(),
            next_job: 1,
            reply_bytes: 0,
            unconfirmed: 0,
            rows_written: 0,
            timed_out: false,
            stopped: false,
            first_rejected: None,
            forgotten_ms: None,
            synced: None,
            current_sources: BTreeMap::new(),
            policy: Policy::UNRESTRICTED,
        }
    }

    /// Reads the caller's [`Timer`].
    pub(crate) fn now(&self) -> Instant {
        (self.timer)()
    }

    /// Whether another command may be evaluated now.
    pub fn can_take(&self) -> bool {
        !self.stopped
            && self.flights.len() < ENTRIES_IN_FLIGHT_MAX
            && !self.overlay.is_full()
            && self.reply_bytes < PENDING_REPLY_BYTES_MAX
    }

    /// Whether at least half of the allowed entries are in flight.
    pub(crate) fn is_half_full(&self) -> bool {
        self.flights.len() >= ENTRIES_IN_FLIGHT_MAX / 2
    }

    /// When the oldest entry in flight was closed, and the bytes of all entries in flight.
    pub(crate) fn in_flight(&self) -> Option<(Instant, usize)> {
        Some((self.flights.front()?.since, self.flights.iter().map(|flight| flight.bytes).sum()))
    }

    /// The sequence number of the open entry.
    pub(crate) fn open_seq(&self) -> u64 {
        self.next_seq
    }

    /// The sequence number of the first entry that is not known to be applied.
    pub(crate) fn first_pending_seq(&self) -> u64 {
        self.flights.front().map_or(self.next_seq, |flight| flight.seq)
    }

    /// Whether the entry `seq` is in flight and peer clusters may wait for it.
    pub(crate) fn ships(&self, seq: u64) -> bool {
        self.flights.iter().any(|flight| flight.seq == seq && flight.ships)
    }

    /// Whether the pipeline is full and its oldest entry has timed out. New work should then be
    /// refused rather than queued, because without a quorum no entry will complete.
    pub fn is_stuck(&self) -> bool {
        self.timed_out && !self.can_take()
    }

    /// Whether the open entry has reached its limit of commands or bytes.
    pub fn is_entry_full(&self) -> bool {
        self.open.commands >= ENTRY_COMMANDS_MAX
            || self.overlay.entry_bytes() >= ENTRY_BYTES_SOFT_MAX
    }

    /// Whether nothing was evaluated into the open entry.
    pub fn entry_is_empty(&self) -> bool {
        self.open.commands == 0 && self.overlay.entry_is_empty()
    }

    /// Whether a failed proposal or [`Proposer::stop`] has stopped the proposer.
    pub fn is_stopped(&self) -> bool {
        self.stopped
    }

    /// Since when the oldest entry is in flight.
    pub(crate) fn in_flight_since(&self) -> Option<Instant> {
        self.flights.front().map(|flight| flight.since)
    }

    /// Whether no entry is in flight and no leadership confirmation is pending. The next proposer
    /// must not start earlier, because it reuses the job ids.
    pub fn is_drained(&self) -> bool {
        self.flights.is_empty() && self.unconfirmed == 0
    }

    /// The group's clock as a command sees it now.
    pub fn clock_at(&self, wall_ms: u64) -> Hlc {
        self.clock.max(Hlc::from_ms(wall_ms))
    }

    /// The timestamp of the next command: above all earlier ones, and not behind the wall clock.
    pub fn next_stamp(&mut self, wall_ms: u64) -> Stamp {
        self.clock = self.clock.next().max(Hlc::from_ms(wall_ms));
        Stamp { hlc: self.clock, cluster: self.home.cluster }
    }

    /// Advances the group's clock, so that later local writes win against this timestamp.
    pub fn observe(&mut self, stamp: Stamp) {
        self.clock = self.clock.max(stamp.hlc);
    }

    /// The GC horizon: the time up to which the group may have garbage-collected expiries.
    pub fn forgotten_ms(&mut self, rows: &dyn Rows) -> io::Result<u64> {
        if let Some(known) = self.forgotten_ms {
            return Ok(known);
        }
        let known = gc_horizon::read(&View::new(rows, &mut self.overlay))?;
        self.forgotten_ms = Some(known);
        Ok(known)
    }

    /// Reads the rows of the group's state again, after they were written as raw rows.
    pub(crate) fn drop_cached_rows(&mut self) {
        (self.forgotten_ms, self.synced) = (None, None);
        self.current_sources.clear();
    }

    /// Raises the GC horizon to at least `ms`, in the open entry.
    pub fn forget(&mut self, rows: &dyn Rows, ms: u64) -> io::Result<()> {
        if ms > self.forgotten_ms(rows)? {
            gc_horizon::write(&mut View::new(rows, &mut self.overlay), ms);
            self.forgotten_ms = Some(ms);
        }
        Ok(())
    }

    /// Registers a job whose commands are evaluated next.
    pub fn begin_job(&mut self, job: Box<dyn Job>, now: Instant) -> JobId {
        let id = self.next_job;
        self.next_job += 1;
        self.jobs.push_back(PendingJob { id, job, entries: 1, since: now, reply_bytes: 0 });
        id
    }

    /// Keeps the reply to command `index` of `job`.
    pub fn record(&mut self, job: JobId, index: usize, reply: Reply) {
        let bytes = reply.size();
        self.reply_bytes += bytes;
        let waiting = self.waiting(job);
        waiting.reply_bytes += bytes;
        waiting.job.record(index, reply);
    }

    /// Leaves command `index` of `job` not applied, because it has to wait for a large command.
    pub(crate) fn postpone(&mut self, job: JobId, index: usize) {
        self.waiting(job).job.postpone(index);
    }

    /// Adds the evaluated command `index` of `job` to the open entry. `stamp` is its timestamp if
    /// it has effects. With `forced`, the entry is proposed even if it writes nothing.
    pub fn add(&mut self, job: JobId, index: usize, stamp: Option<Stamp>, forced: bool) {
        let open = &mut self.open;
        open.commands += 1;
        open.forced |= forced;
        if let Some(stamp) = stamp {
            if open.first.is_zero() {
                open.first = stamp;
            }
            open.last = open.last.max(stamp);
        }
        match open.tickets.last_mut() {
            Some(ticket) if ticket.job == job => {
                assert!(index + 1 >= ticket.to, "the commands of a job are evaluated in order");
                ticket.to = index + 1;
            }
            _ => {
                open.tickets.push(Ticket { job, from: index, to: index + 1 });
                self.waiting(job).entries += 1;
            }
        }
    }

    /// Attributes the open entry to another cluster. The entry must hold no other writes. Earlier
    /// commands that wrote nothing may be in it, and are answered with it.
    pub fn set_origin(&mut self, origin: Origin, first: Stamp, last: Stamp) {
        let open = &self.open;
        let holds_nothing = open.last.is_zero() && !open.forced && open.origin.is_none();
        assert!(holds_nothing, "an entry has one origin");
        self.open.origin = Some(origin);
        self.open.first = first;
        self.open.last = last;
    }

    /// Records that all commands of the job have been evaluated.
    pub fn end_job(&mut self, job: JobId) {
        self.waiting(job).count_down();
        self.answer_completed();
    }

    fn waiting(&mut self, job: JobId) -> &mut PendingJob {
        let index = self.jobs.partition_point(|waiting| waiting.id < job);
        let waiting = self.jobs.get_mut(index).filter(|waiting| waiting.id == job);
        waiting.expect("a job is known until its last entry completes")
    }

    fn must_propose(&self) -> bool {
        self.open.forced || !self.overlay.entry_is_empty()
    }

    /// Closes the open entry. Returns `None` if there is nothing to propose. Its commands then wait
    /// for the last entry in flight or, if there is none, for [`Proposer::take_unproposed`].
    pub fn close(&mut self) -> Option<Proposal> {
        if !self.must_propose() {
            if let Some(last) = self.flights.back_mut() {
                last.tickets.append(&mut self.open.tickets);
                self.open = OpenEntry::default();
            }
            return None;
        }
        assert!(!self.stopped, "a stopped proposer proposes nothing");
        let seq = self.next_seq;
        let is_in_order = self.flights.back().is_none_or(|last| last.seq < seq);
        assert!(is_in_order, "entries are proposed in the order of their sequence numbers");
        self.next_seq += 1;
        let open = std::mem::take(&mut self.open);
        let batch = self.overlay.finish();
        self.rows_written += batch.rows.len();
        self.overlay.begin(self.next_seq);
        let evaluation = Evaluation { term: self.term, seq };
        let header = Header {
            evaluation,
            origin: open.origin.unwrap_or(self.home),
            first: open.first,
            last: open.last,
            clock: self.clock,
            slots: slots_of(&batch),
        };
        // An entry from another cluster is shipped only if it changes this group's home statement.
        let ships = open.origin.is_none() || batch.rows.iter().any(|row| row.key[..] == [HOME]);
        let bytes = Entry { header, ops: ops_of(batch) }.encode_at(self.policy.level);
        let (since, tickets) = (self.now(), open.tickets);
        self.flights.push_back(InFlightEntry { seq, tickets, since, bytes: bytes.len(), ships });
        Some(Proposal { seq, bytes })
    }

    /// Whether [`Proposer::take_unproposed`] has commands to return.
    pub fn has_unproposed(&self) -> bool {
        !self.open.tickets.is_empty() && self.flights.is_empty() && !self.must_propose()
    }

    /// Takes the commands that wrote nothing and have no entry in flight to wait for. The caller
    /// must confirm its leadership, and pass the result to [`Proposer::settle_unproposed`] even on
    /// failure.
    pub fn take_unproposed(&mut self) -> Unproposed {
        assert!(
            !self.must_propose() && self.flights.is_empty(),
            "a command that may have read pending writes waits for their entry"
        );
        self.unconfirmed += 1;
        Unproposed { tickets: std::mem::take(&mut self.open).tickets }
    }

    /// Completes the commands from [`Proposer::take_unproposed`] with the result of the leadership
    /// check.
    pub fn settle_unproposed(&mut self, unproposed: Unproposed, verdict: EntryOutcome) {
        assert!(self.unconfirmed > 0, "a leadership check completes in the proposer that began it");
        self.unconfirmed -= 1;
        self.settle(unproposed.tickets, verdict);
    }

    /// Records the outcome of entry `seq`. Any outcome other than applied stops the proposer.
    pub fn complete(&mut self, seq: u64, verdict: EntryOutcome) {
        self.timed_out = false;
        match verdict {
            EntryOutcome::Applied(_) => self.overlay.retire(seq),
            EntryOutcome::NotApplied | EntryOutcome::Unknown => self.stopped = true,
        }
        let Ok(index) = self.flights.binary_search_by_key(&seq, |flight| flight.seq) else {
            return;
        };
        let is_after_rejection = self.first_rejected.is_some_and(|rejected| rejected < seq);
        match verdict {
            // Not checked in release builds, because it relies on what OpenRaft reports.
            EntryOutcome::Applied(_) => debug_assert!(
                !is_after_rejection || flaws::has(Flaw::FenceByTerm),
                "no entry takes effect after an earlier one was rejected"
            ),
            EntryOutcome::NotApplied if !is_after_rejection => self.first_rejected = Some(seq),
            EntryOutcome::NotApplied | EntryOutcome::Unknown => {}
        }
        if let Some(flight) = self.flights.remove(index) {
            self.settle(flight.tickets, verdict);
        }
    }

    /// Stops evaluating. The commands in the open entry are reported as not applied.
    pub fn stop(&mut self) {
        self.stopped = true;
        let open = std::mem::take(&mut self.open);
        self.settle(open.tickets, EntryOutcome::NotApplied);
    }

    /// Times out the jobs that began before `deadline`, with an unknown outcome. Their entries stay
    /// in flight, since only Raft can complete them.
    pub fn give_up(&mut self, deadline: Instant) {
        self.timed_out |= self.flights.front().is_some_and(|flight| flight.since < deadline);
        let late = self.jobs.partition_point(|waiting| waiting.since < deadline);
        for mut waiting in self.jobs.drain(..late) {
            for flight in self.flights.iter_mut() {
                for ticket in flight.tickets.iter().filter(|t| t.job == waiting.id) {
                    waiting.job.settle(ticket.from, ticket.to, EntryOutcome::Unknown);
                }
                flight.tickets.retain(|ticket| ticket.job != waiting.id);
            }
            self.reply_bytes -= waiting.reply_bytes;
            waiting.job.finish();
        }
    }

    fn settle(&mut self, tickets: Vec<Ticket>, verdict: EntryOutcome) {
        for ticket in tickets {
            let index = self.jobs.partition_point(|waiting| waiting.id < ticket.job);
            if let Some(waiting) = self.jobs.get_mut(index).filter(|w| w.id == ticket.job) {
                waiting.job.settle(ticket.from, ticket.to, verdict);
                waiting.count_down();
            }
        }
        self.answer_completed();
    }

    /// Answers the oldest jobs, up to the first one that still waits for an entry.
    fn answer_completed(&mut self) {
        let count = self.jobs.iter().take_while(|waiting| waiting.entries == 0).count();
        debug_assert!(
            count == 0 || !self.has_tickets_of(self.jobs[0].id..=self.jobs[count - 1].id),
            "a job is answered only after all its entries have completed"
        );
        for waiting in self.jobs.drain(..count) {
            self.reply_bytes -= waiting.reply_bytes;
            waiting.job.finish();
        }
        assert!(!self.jobs.is_empty() || self.reply_bytes == 0, "only waiting jobs hold replies");
    }

    /// Whether the open entry or an entry in flight carries a command of these jobs.
    fn has_tickets_of(&self, jobs: RangeInclusive<JobId>) -> bool {
        let in_flight = self.flights.iter().flat_map(|flight| &flight.tickets);
        in_flight.chain(&self.open.tickets).any(|ticket| jobs.contains(&ticket.job))
    }
}

/// Commands that wrote nothing, and whose replies wait for a confirmation of leadership.
pub struct Unproposed {
    tickets: Vec<Ticket>,
}

fn ops_of(batch: Batch) -> Vec<RowOp> {
    let mut ops = Vec::with_capacity(batch.range_deletes.len() + batch.rows.len());
    ops.extend(
        batch.range_deletes.into_iter().map(|r| RowOp::DeleteRange { from: r.start, to: r.end }),
    );
    ops.extend(batch.rows.into_iter().map(|row| match row.value {
        Some(value) => RowOp::Put { key: row.key, value, parts: row.parts.0 },
        None => RowOp::Delete { key: row.key },
    }));
    if !batch.messages.is_empty() {
        ops.extend(batch.messages.into_iter().map(RowOp::Message));
    }
    ops
}

/// The lowest and highest slot of the key metadata rows and element rows that a batch writes.
fn slots_of(batch: &Batch) -> Option<SlotRange> {
    use flotilla_model::keys::{ELEMENT, HEAD};
    let slot = |key: &Bytes| match key[..] {
        [HEAD | ELEMENT, high, low, ..] => Some(Slot(u16::from_be_bytes([high, low]))),
        _ => None,
    };
    let rows = batch.rows.iter().map(|row| &row.key);
    let ranges = batch.range_deletes.iter().map(|range| &range.start);
    let mut slots = rows.chain(ranges).filter_map(slot);
    let first = slots.next()?;
    let range = SlotRange { first, last: first };
    Some(slots.fold(range, |range, slot| SlotRange {
        first: range.first.min(slot),
        last: range.last.max(slot),
    }))
}
