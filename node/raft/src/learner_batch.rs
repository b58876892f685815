//! Batches the appends to a syncer's learner.
//!
//! A syncer can use an entry only once it is committed, and every append costs it, the link and the
//! receiving cluster about as much as tens of writes. So entries are held until the leader
//! [announces](Announced::raise) a committed entry that peers wait for, and then leave in one
//! append with their commit index. Other entries, such as those merged from peers, wait up to
//! [`UNANNOUNCED_WAIT`].
//!
//! An announced entry is sent as soon as the previous append is acknowledged. Appends thus stay
//! small while the processes have time to spare, and grow by themselves under load.
//!
//! Delaying and concatenating appends is safe: the result is an append that the leader could have
//! sent, and no commit waits for a learner.

use crate::config::C;
use crate::convert;
use openraft::raft::AppendEntriesRequest;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio::sync::Notify;
use tokio::sync::futures::Notified;

/// The longest wait of an append.
const UNANNOUNCED_WAIT: Duration = Duration::from_millis(50);
/// An append with this many bytes of entries gains nothing by growing.
const BYTES_MAX: usize = 256 << 10;
/// Nor does an append with this many entries.
const ENTRIES_MAX: usize = 1024;
/// An announced entry waits for an acknowledgement until this long after the previous append. The
/// syncer may be in another datacenter.
const ACK_WAIT_MAX: Duration = Duration::from_millis(16);

type Request = AppendEntriesRequest<C>;

/// The last committed entry of a leader that peers wait for.
#[derive(Default)]
pub(crate) struct Announced {
    index: AtomicU64,
    raised: Notify,
}

impl Announced {
    /// The entry at `index` is committed.
    pub(crate) fn raise(&self, index: u64) {
        self.index.fetch_max(index, Ordering::AcqRel);
        self.raised.notify_waiters();
    }

    /// Completes at the next announcement.
    pub(crate) fn next(&self) -> Notified<'_> {
        self.raised.notified()
    }
}

/// The held append of one stream to a learner.
#[derive(Default)]
pub(crate) struct LearnerBatch {
    held: Option<Held>,
    /// Up to which index the learner can apply, once the stream has carried an append.
    delivered: Option<u64>,
    /// The announced index, as of the last call of [`LearnerBatch::release`].
    announced: u64,
    /// When the last append was sent.
    sent_at: Option<Instant>,
}

struct Held {
    request: Request,
    bytes: usize,
    since: Instant,
}

/// Up to which index the receiver of an append can apply.
fn applicable(request: &Request) -> u64 {
    let end = request.entries.last().map(|entry| entry.log_id).or(request.prev_log_id);
    convert::log_id(end.min(request.leader_commit).as_ref()).index
}

impl LearnerBatch {
    /// Takes the stream's next append, and returns those that must be sent now, in order.
    pub(crate) fn push(&mut self, mut request: Request, now: Instant) -> [Option<Request>; 2] {
        let bytes: usize = request.entries.iter().map(convert::entry_bytes).sum();
        let fits = |held_bytes: usize, held_entries: usize| {
            held_bytes + bytes < BYTES_MAX && held_entries + request.entries.len() < ENTRIES_MAX
        };
        let (fits_alone, held) = (fits(0, 0), self.held.as_mut());
        if let Some(held) = held.filter(|held| fits(held.bytes, held.request.entries.len())) {
            held.request.entries.append(&mut request.entries);
            held.request.leader_commit = request.leader_commit;
            held.bytes += bytes;
            return [None, None];
        }
        let before = self.flush(now);
        // The answer to the first append shows whether the learner's log matches.
        let waits = fits_alone && self.delivered.is_some();
        self.held = Some(Held { request, bytes, since: now });
        [before, if waits { None } else { self.flush(now) }]
    }

    /// The held append, if it is due. `is_idle` means that all earlier ones are acknowledged.
    pub(crate) fn release(
        &mut self,
        announced: &Announced,
        is_idle: bool,
        now: Instant,
    ) -> Option<Request> {
        self.announced = announced.index.load(Ordering::Acquire);
        let is_due = (is_idle && self.is_urgent()) || self.due()? <= now;
        if is_due { self.flush(now) } else { None }
    }

    /// Whether the held append lets the learner advance towards an announced entry. An announcement
    /// can overtake the append that carries its commit index.
    fn is_urgent(&self) -> bool {
        let reach = |held: &Held| applicable(&held.request).min(self.announced);
        self.held.as_ref().map(reach) > self.delivered
    }

    /// When the held append is due at the latest.
    pub(crate) fn due(&self) -> Option<Instant> {
        let since = self.held.as_ref()?.since;
        let urgent = self.sent_at.filter(|_| self.is_urgent());
        Some(urgent.map_or(since + UNANNOUNCED_WAIT, |sent_at| sent_at + ACK_WAIT_MAX))
    }

    /// Whether an announcement could make the held append due earlier.
    pub(crate) fn awaits_announcement(&self) -> bool {
        self.held.is_some() && !self.is_urgent()
    }

    /// The held append, whether it is due or not.
    pub(crate) fn flush(&mut self, now: Instant) -> Option<Request> {
        let request = self.held.take()?.request;
        self.delivered = self.delivered.max(Some(applicable(&request)));
        self.sent_at = Some(now);
        Some(request)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Vote;
    use crate::log::{Record, RecordKind};
    use flotilla_topology::ids::LogId;
    use std::ops::Range;

    const MS: Duration = Duration::from_millis(1);

    fn append(entries: Range<u64>, committed: u64, bytes: usize) -> Request {
        let id = |index| LogId { term: 1, index };
        let record = |index| Record {
            id: id(index),
            kind: RecordKind::Normal,
            payload: vec![0; bytes].into(),
        };
        Request {
            vote: Vote::new_committed(1, 1),
            prev_log_id: convert::raft_log_id(id(entries.start - 1)),
            leader_commit: convert::raft_log_id(id(committed)),
            entries: entries.map(|index| convert::entry(record(index)).unwrap()).collect(),
        }
    }

    /// The entries and the commit index.
    fn shape(request: Request) -> (Range<u64>, u64) {
        let first = convert::log_id(request.prev_log_id.as_ref()).index + 1;
        let ids = request.entries.iter().map(|entry| convert::log_id(Some(&entry.log_id)));
        let indexes: Vec<u64> = ids.map(|id| id.index).collect();
        let entries = first..first + indexes.len() as u64;
        assert_eq!(indexes, entries.clone().collect::<Vec<_>>());
        (entries, convert::log_id(request.leader_commit.as_ref()).index)
    }

    struct Stream {
        batch: LearnerBatch,
        announced: Announced,
        start: Instant,
    }

    impl Stream {
        /// The learner has entry 1.
        fn open() -> Stream {
            let (batch, announced) = Default::default();
            let mut stream = Stream { batch, announced, start: Instant::now() };
            assert_eq!(stream.push(0, append(1..2, 1, 0)), [(1..2, 1)]);
            stream
        }

        fn push(&mut self, ms: u32, request: Request) -> Vec<(Range<u64>, u64)> {
            self.batch
                .push(request, self.start + MS * ms)
                .into_iter()
                .flatten()
                .map(shape)
                .collect()
        }

        fn release(&mut self, ms: u32) -> Option<(Range<u64>, u64)> {
            self.batch.release(&self.announced, true, self.start + MS * ms).map(shape)
        }

        fn release_unacknowledged(&mut self, ms: u32) -> Option<(Range<u64>, u64)> {
            self.batch.release(&self.announced, false, self.start + MS * ms).map(shape)
        }

        fn commit(&mut self, ms: u32, index: u64) {
            assert_eq!(self.push(ms, append(index..index + 1, index, 9)), []);
            self.announced.raise(index);
        }
    }

    #[test]
    fn a_write_on_an_idle_group_leaves_once_with_its_commit_index() {
        let mut stream = Stream::open();
        assert_eq!(stream.push(1, append(2..3, 1, 9)), []);
        stream.announced.raise(2);
        assert_eq!(stream.release(1), None, "the commit index has not arrived yet");
        assert_eq!(stream.push(1, append(3..3, 2, 0)), []);
        assert_eq!(stream.release(1), Some((2..3, 2)));
        assert_eq!(stream.batch.due(), None);
    }

    #[test]
    fn commits_share_an_append_until_the_previous_one_is_acknowledged() {
        let mut stream = Stream::open();
        stream.commit(1, 2);
        assert_eq!(stream.release(1), Some((2..3, 2)));
        for index in [3, 4] {
            stream.commit(1, index);
            assert_eq!(stream.release_unacknowledged(1), None);
        }
        assert!(!stream.batch.awaits_announcement());
        assert_eq!(stream.release(1), Some((3..5, 4)), "no time has to pass");
    }

    #[test]
    fn a_distant_syncer_is_not_waited_for() {
        let mut stream = Stream::open();
        stream.commit(5, 2);
        assert_eq!(stream.release_unacknowledged(15), None);
        assert_eq!(stream.batch.due(), Some(stream.start + ACK_WAIT_MAX));
        assert_eq!(stream.release_unacknowledged(16), Some((2..3, 2)));
    }

    #[test]
    fn entries_that_nobody_waits_for_leave_late() {
        let mut stream = Stream::open();
        assert_eq!(stream.push(0, append(2..3, 1, 9)), []);
        assert_eq!(stream.push(30, append(3..5, 4, 9)), []);
        assert!(stream.release(49).is_none() && stream.batch.awaits_announcement());
        assert_eq!(stream.release(50), Some((2..5, 4)));
    }

    #[test]
    fn a_batch_is_bounded_and_a_large_append_goes_alone() {
        let mut stream = Stream::open();
        assert_eq!(stream.push(0, append(2..3, 1, BYTES_MAX / 2)), []);
        assert_eq!(stream.push(0, append(3..4, 1, BYTES_MAX / 2)), [(2..3, 1)]);
        assert_eq!(stream.push(0, append(4..5, 3, BYTES_MAX)), [(3..4, 1), (4..5, 3)]);
        let end = 5 + ENTRIES_MAX as u64;
        assert_eq!(stream.push(0, append(5..end, 4, 0)), [(5..end, 4)]);
        assert_eq!(stream.push(0, append(end..end, 9, 0)), []);
        assert_eq!(stream.batch.flush(stream.start).map(shape), Some((end..end, 9)));
    }
}
