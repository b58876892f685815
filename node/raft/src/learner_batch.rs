//! Batches the appends to a syncer's learner.
//!
//! A syncer can use an entry only once it is committed, and every append costs it, the link and the
//! receiving cluster about as much as tens of writes. So entries are held until the leader
//! [announces](Announced::raise) a committed entry that peers wait for, and then leave in one
//! append with their commit index. Other entries, such as those merged from peers, wait up to
//! [`UNANNOUNCED_WAIT`].
//!
//! An announcement on an idle group is sent at once. A busy group sends once per *interval*, at
//! multiples of it on the wall clock. All groups of a cluster thus send at the same moments, and
//! share packets and the receivers' log syncs. The interval follows the time that a commit takes,
//! so it is short while the nodes have time to spare.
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
/// The interval is at least this many commit times, rounded up to a power of two milliseconds, so
/// that the moments of a longer interval are also those of a shorter one.
const INTERVAL_COMMITS: u64 = 3;
/// The shortest and the longest interval.
const INTERVAL_MS: (u64, u64) = (2, 16);
/// A new commit time has this fraction of the weight in the mean.
const MEAN_WEIGHT: u64 = 8;

type Request = AppendEntriesRequest<C>;

/// The last committed entry of a leader that peers wait for, and the mean commit time.
#[derive(Default)]
pub(crate) struct Announced {
    index: AtomicU64,
    raised: Notify,
    commit_us: AtomicU64,
}

impl Announced {
    /// The entry at `index` is committed, `took` after it was proposed. Only one task calls this.
    pub(crate) fn raise(&self, index: u64, took: Duration) {
        // One stalled sync must not lengthen the interval for long.
        let took_us = took.min(Duration::from_millis(INTERVAL_MS.1)).as_micros() as u64;
        let mean = self.commit_us.load(Ordering::Relaxed);
        self.commit_us.store((mean * (MEAN_WEIGHT - 1) + took_us) / MEAN_WEIGHT, Ordering::Relaxed);
        self.index.fetch_max(index, Ordering::AcqRel);
        self.raised.notify_waiters();
    }

    /// Completes at the next announcement.
    pub(crate) fn next(&self) -> Notified<'_> {
        self.raised.notified()
    }

    fn interval_ms(&self) -> u64 {
        let least_ms = (self.commit_us.load(Ordering::Relaxed) * INTERVAL_COMMITS).div_ceil(1000);
        least_ms.next_power_of_two().clamp(INTERVAL_MS.0, INTERVAL_MS.1)
    }
}

/// The held append of one stream to a learner.
#[derive(Default)]
pub(crate) struct LearnerBatch {
    held: Option<Held>,
    /// Up to which index the learner can apply, once the stream has carried an append.
    delivered: Option<u64>,
    /// An announced index above `delivered`, and when it is to be sent.
    urgent: Option<(u64, Instant)>,
    /// When the last announced entry was sent.
    urgent_sent: Option<Instant>,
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
        let before = self.flush();
        // The answer to the first append shows whether the learner's log matches.
        let waits = fits_alone && self.delivered.is_some();
        self.held = Some(Held { request, bytes, since: now });
        [before, if waits { None } else { self.flush() }]
    }

    /// The held append, if it is due. `wall` gives the time since 1970.
    pub(crate) fn release(
        &mut self,
        announced: &Announced,
        now: Instant,
        wall: impl FnOnce() -> Duration,
    ) -> Option<Request> {
        self.held.as_ref()?;
        let index = announced.index.load(Ordering::Acquire);
        if self.urgent.is_none() && Some(index) > self.delivered {
            let interval = Duration::from_millis(announced.interval_ms());
            let busy = self.urgent_sent.is_some_and(|sent| now < sent + 2 * interval);
            let wait = busy.then(|| {
                interval - Duration::from_micros((wall().as_micros() % interval.as_micros()) as u64)
            });
            self.urgent = Some((index, now + wait.unwrap_or_default()));
        }
        if self.due()? > now {
            return None;
        }
        if self.urgent.is_some() {
            self.urgent_sent = Some(now);
        }
        self.flush()
    }

    /// When the held append is due, unless an announcement or another append changes that.
    pub(crate) fn due(&self) -> Option<Instant> {
        let held = self.held.as_ref()?;
        // An announcement can overtake the append that carries its commit index.
        let urgent = self.urgent.filter(|(index, _)| applicable(&held.request) >= *index);
        Some(urgent.map_or(held.since + UNANNOUNCED_WAIT, |(_, due)| due))
    }

    /// Whether an announcement could make the held append due earlier.
    pub(crate) fn awaits_announcement(&self) -> bool {
        self.held.is_some() && self.urgent.is_none()
    }

    /// The held append, whether it is due or not.
    pub(crate) fn flush(&mut self) -> Option<Request> {
        let request = self.held.take()?.request;
        self.delivered = self.delivered.max(Some(applicable(&request)));
        self.urgent = self.urgent.filter(|(index, _)| Some(*index) > self.delivered);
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
            self.batch.release(&self.announced, self.start + MS * ms, || MS * ms).map(shape)
        }
    }

    #[test]
    fn a_write_on_an_idle_group_leaves_once_with_its_commit_index() {
        let mut stream = Stream::open();
        assert_eq!(stream.push(1, append(2..3, 1, 9)), []);
        stream.announced.raise(2, MS);
        assert_eq!(stream.release(1), None, "the commit index has not arrived yet");
        assert_eq!(stream.push(1, append(3..3, 2, 0)), []);
        assert_eq!(stream.release(1), Some((2..3, 2)));
        assert_eq!(stream.batch.due(), None);
    }

    #[test]
    fn a_busy_group_sends_at_multiples_of_an_interval_that_follows_its_commit_time() {
        for (commit, interval) in [(MS / 4, 2), (MS * 2, 8), (MS * 900, 16)] {
            let (mut stream, mut sent, mut next) = (Stream::open(), Vec::new(), 2);
            (0..100).for_each(|_| stream.announced.raise(1, commit));
            for ms in 1..=64 {
                let index = u64::from(ms) + 1;
                assert_eq!(stream.push(ms, append(index..index + 1, index, 9)), []);
                stream.announced.raise(index, commit);
                if let Some((entries, committed)) = stream.release(ms) {
                    assert_eq!((entries, committed), (next..index + 1, index));
                    next = index + 1;
                    sent.push(ms);
                }
            }
            assert_eq!(sent[0], 1);
            assert!(sent[1..].iter().all(|ms| ms % interval == 0), "{sent:?}");
            assert!(sent.len() as u32 >= 64 / interval, "{sent:?}");
        }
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
        assert_eq!(stream.batch.flush().map(shape), Some((end..end, 9)));
    }
}
