//! Batches the commit-index updates for replicas on nodes; `learner_batch` serves syncers.
//!
//! OpenRaft notifies every member of every commit, with the next entries or, if there are none,
//! with an empty append; under load those are half of all appends. A voter needs the commit index
//! promptly only to serve a read, and such a read first asks the leader for a read index
//! ([`CommitNotifier::want`]). So updates are delayed: for [`UPDATE_DELAY`] or
//! [`DELAYED_BYTES_MAX`], appends repeat the previous commit index, and the next append then
//! carries the new one. Everything committed in between is applied in one batch, whereas applying
//! each entry separately costs two task wake-ups and a write batch. An update gets its own append
//! only if no entries are sent for [`EMPTY_UPDATE_DELAY`].
//!
//! Dropping an empty append is safe, because a response acknowledges everything up to where the
//! member's log matches. Sending a lower commit index is safe too: Raft only requires that an
//! uncommitted entry is never reported as committed.

use crate::config::{C, RaftLogId};
use crate::convert;
use crate::learner_batch::Announced;
use openraft::raft::AppendEntriesRequest;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};
use tokio::sync::Notify;
use tokio::sync::futures::Notified;

/// How long an update is delayed before an append with entries carries it.
const UPDATE_DELAY: Duration = Duration::from_millis(10);
/// How long an update waits for such an append. With [`UPDATE_DELAY`] here, the timer would always
/// fire first, and each written group would send each voter a hundred more appends a second.
const EMPTY_UPDATE_DELAY: Duration = Duration::from_millis(50);

/// Bytes of entries after which an update is no longer delayed. The member applies them in one
/// batch, which occupies its Raft thread.
const DELAYED_BYTES_MAX: usize = 32 << 10;

type Request = AppendEntriesRequest<C>;

fn committed(request: &Request) -> u64 {
    convert::log_id(request.leader_commit.as_ref()).index
}

/// The commit index that this replica has advertised as leader, and the one that each member is
/// waiting for.
#[derive(Clone, Default)]
pub(crate) struct CommitNotifier(Arc<Shared>);

#[derive(Default)]
struct Shared {
    advertised: AtomicU64,
    /// Keyed by the name of the member.
    wanted: Mutex<BTreeMap<String, Weak<Wanted>>>,
    /// See [`CommitNotifier::note_round`].
    rounds_alone: AtomicU32,
    announced: Announced,
}

impl CommitNotifier {
    /// The highest advertised commit index; 0 for none. It is recorded before a message is sent, so
    /// no member knows a higher one.
    pub(crate) fn index(&self) -> u64 {
        self.0.advertised.load(Ordering::Acquire)
    }

    /// The committed entries that syncers must be sent soon.
    pub(crate) fn announced(&self) -> &Announced {
        &self.0.announced
    }

    pub(crate) fn note(&self, request: &Request) {
        self.0.advertised.fetch_max(committed(request), Ordering::AcqRel);
    }

    /// Records, once per round, whether this replica leads without a response from a majority for
    /// one lease period.
    pub(crate) fn note_round(&self, alone: bool) {
        match alone {
            true => self.0.rounds_alone.fetch_add(1, Ordering::Relaxed),
            false => self.0.rounds_alone.swap(0, Ordering::Relaxed),
        };
    }

    /// Whether this leader may have been replaced without knowing it. One round without a majority
    /// is not enough: the leader may just have been elected or woken.
    pub(crate) fn is_alone(&self) -> bool {
        self.0.rounds_alone.load(Ordering::Relaxed) > 1
    }

    /// Records that a member is waiting for commit index `index`, so that its update is sent
    /// without delay. Other members are not affected.
    pub(crate) fn want(&self, member: &str, index: u64) {
        let wanted = self.0.wanted.lock().get(member).and_then(Weak::upgrade);
        wanted.inspect(|wanted| wanted.raise(index));
    }

    /// Subscribes to [`CommitNotifier::want`] for one member, until the result is dropped.
    pub(crate) fn wanted_by(&self, member: &str) -> Arc<Wanted> {
        let mut all = self.0.wanted.lock();
        all.retain(|_, wanted| wanted.strong_count() > 0);
        let wanted = all.get(member).and_then(Weak::upgrade).unwrap_or_default();
        all.insert(member.to_owned(), Arc::downgrade(&wanted));
        wanted
    }
}

/// The commit index that one member is waiting for.
#[derive(Default)]
pub(crate) struct Wanted {
    index: AtomicU64,
    raised: Notify,
}

impl Wanted {
    fn raise(&self, index: u64) {
        if self.index.fetch_max(index, Ordering::AcqRel) < index {
            self.raised.notify_waiters();
        }
    }

    /// Completes when the index is raised after this call.
    pub(crate) fn more(&self) -> Notified<'_> {
        self.raised.notified()
    }
}

/// Delays the commit-index updates of one append stream.
#[derive(Default)]
pub(crate) struct CommitUpdates {
    /// The commit index that the stream has advertised; `None` until it has carried entries.
    advertised: Option<Option<RaftLogId>>,
    /// Bytes of entries sent since then.
    bytes: usize,
    /// The empty append with the delayed update, and when the delay began.
    held: Option<(Request, Instant)>,
}

impl CommitUpdates {
    /// Takes OpenRaft's next append, and returns the one to send now, if any.
    pub(crate) fn pass(
        &mut self,
        mut request: Request,
        wanted: &Wanted,
        now: Instant,
    ) -> Option<Request> {
        self.bytes += request.entries.iter().map(convert::entry_bytes).sum::<usize>();
        let since = self.held.take().map_or(now, |(_, since)| since);
        let wait = if request.entries.is_empty() { EMPTY_UPDATE_DELAY } else { UPDATE_DELAY };
        let may_wait = now < since + wait && self.bytes <= DELAYED_BYTES_MAX;
        let Some(previous) =
            self.advertised.filter(|previous| may_wait && *previous < request.leader_commit)
        else {
            return Some(self.sent(request));
        };
        if self.is_wanted(wanted) {
            return Some(self.sent(request));
        }
        let end = request.entries.last().map(|entry| entry.log_id).or(request.prev_log_id);
        let (vote, leader_commit) = (request.vote, request.leader_commit);
        let updates = Request { vote, prev_log_id: end, leader_commit, entries: Vec::new() };
        self.held = Some((updates, since));
        request.leader_commit = previous;
        (!request.entries.is_empty()).then_some(request)
    }

    /// The delayed update, if it is due or the member is waiting for it.
    pub(crate) fn release(&mut self, wanted: &Wanted, now: Instant) -> Option<Request> {
        if self.due()? <= now || self.is_wanted(wanted) { self.end() } else { None }
    }

    /// The delayed update, whether it is due or not.
    pub(crate) fn end(&mut self) -> Option<Request> {
        let (request, _) = self.held.take()?;
        Some(self.sent(request))
    }

    /// When the delayed update is due.
    pub(crate) fn due(&self) -> Option<Instant> {
        self.held.as_ref().map(|(_, since)| *since + EMPTY_UPDATE_DELAY)
    }

    fn is_wanted(&self, wanted: &Wanted) -> bool {
        let wanted = wanted.index.load(Ordering::Acquire);
        self.advertised.is_some_and(|previous| convert::log_id(previous.as_ref()).index < wanted)
    }

    fn sent(&mut self, request: Request) -> Request {
        if self.advertised.is_some() || !request.entries.is_empty() {
            self.advertised = Some(self.advertised.flatten().max(request.leader_commit));
            self.bytes = 0;
        }
        request
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::Vote;
    use crate::log::{Record, RecordKind};
    use flotilla_topology::ids::LogId;

    /// An append with this commit index, and with one entry at index `entry` or none.
    fn append(entry: Option<u64>, committed: u64) -> Request {
        append_of(entry, committed, 0)
    }

    fn append_of(entry: Option<u64>, committed: u64, bytes: usize) -> Request {
        let at = |index| convert::raft_log_id(LogId { term: 1, index });
        let kind = RecordKind::Normal;
        let record =
            |index| Record { id: LogId { term: 1, index }, kind, payload: vec![0; bytes].into() };
        let entry = entry.map(record);
        Request {
            vote: Vote::new_committed(1, 1),
            prev_log_id: at(1),
            leader_commit: at(committed),
            entries: entry.into_iter().map(|record| convert::entry(record).unwrap()).collect(),
        }
    }

    fn index(request: Option<Request>) -> Option<u64> {
        request.as_ref().map(committed)
    }

    /// A stream that has advertised commit index 3.
    fn open(wanted: &Wanted, now: Instant) -> CommitUpdates {
        let mut updates = CommitUpdates::default();
        assert_eq!(
            index(updates.pass(append(None, 2), wanted, now)),
            Some(2),
            "no delay before the first entries"
        );
        assert_eq!(index(updates.pass(append(Some(4), 3), wanted, now)), Some(3));
        updates
    }

    #[test]
    fn an_update_is_delayed_until_entries_carry_it() {
        let (wanted, now) = (Wanted::default(), Instant::now());
        let mut updates = open(&wanted, now);
        assert_eq!(index(updates.pass(append(None, 4), &wanted, now)), None);
        assert_eq!(updates.due(), Some(now + EMPTY_UPDATE_DELAY));
        let later = now + UPDATE_DELAY / 2;
        let passed = updates.pass(append(Some(5), 4), &wanted, later);
        assert_eq!(index(passed), Some(3), "entries repeat the previous commit index");
        assert_eq!(index(updates.pass(append(Some(6), 5), &wanted, later)), Some(3));
        assert_eq!(updates.due(), Some(now + EMPTY_UPDATE_DELAY), "the update is still delayed");
        assert_eq!(index(updates.pass(append(None, 6), &wanted, now + UPDATE_DELAY)), None);
        assert_eq!(
            index(updates.release(&wanted, now + UPDATE_DELAY)),
            None,
            "not due without entries"
        );
        assert_eq!(index(updates.pass(append(Some(7), 6), &wanted, now + UPDATE_DELAY)), Some(6));
        assert_eq!(
            (updates.due(), index(updates.end())),
            (None, None),
            "the entries carried the update"
        );
    }

    #[test]
    fn a_delayed_update_follows_the_last_sent_entry() {
        let (wanted, now) = (Wanted::default(), Instant::now());
        let mut updates = open(&wanted, now);
        assert_eq!(index(updates.pass(append(Some(5), 4), &wanted, now)), Some(3));
        let updates = updates.release(&wanted, now + EMPTY_UPDATE_DELAY).unwrap();
        assert_eq!((committed(&updates), updates.entries.len()), (4, 0));
        assert_eq!(convert::log_id(updates.prev_log_id.as_ref()).index, 5);
    }

    #[test]
    fn the_byte_limit_ends_the_delay() {
        let (wanted, now) = (Wanted::default(), Instant::now());
        let mut updates = open(&wanted, now);
        let half = || append_of(Some(5), 4, DELAYED_BYTES_MAX / 2);
        for previous in [3, 4, 4] {
            assert_eq!(index(updates.pass(half(), &wanted, now)), Some(previous));
        }
        assert_eq!(index(updates.pass(append(Some(6), 5), &wanted, now)), Some(4));
    }

    #[test]
    fn an_update_is_sent_when_due_or_when_the_stream_ends() {
        let (wanted, now) = (Wanted::default(), Instant::now());
        let mut updates = open(&wanted, now);
        assert_eq!(index(updates.pass(append(None, 4), &wanted, now)), None);
        let later = now + UPDATE_DELAY / 2;
        assert_eq!(index(updates.pass(append(None, 5), &wanted, later)), None);
        assert_eq!(
            updates.due(),
            Some(now + EMPTY_UPDATE_DELAY),
            "a newer update keeps the deadline"
        );
        assert_eq!(index(updates.release(&wanted, later)), None);
        assert_eq!(index(updates.release(&wanted, now + EMPTY_UPDATE_DELAY)), Some(5));
        assert_eq!(index(updates.pass(append(None, 6), &wanted, later)), None);
        assert_eq!(index(updates.end()), Some(6));
    }

    #[test]
    fn an_awaited_update_is_sent_at_once() {
        let (wanted, now) = (Wanted::default(), Instant::now());
        let mut updates = open(&wanted, now);
        wanted.raise(3);
        assert_eq!(index(updates.pass(append(None, 4), &wanted, now)), None, "3 is known");
        wanted.raise(4);
        assert_eq!(index(updates.release(&wanted, now)), Some(4));
        wanted.raise(5);
        assert_eq!(index(updates.pass(append(None, 5), &wanted, now)), Some(5));
        assert_eq!(index(updates.pass(append(None, 6), &wanted, now)), None);
    }

    #[tokio::test]
    async fn a_stream_is_woken_only_by_its_own_member() {
        let advertised = CommitNotifier::default();
        let (wanted, other) = (advertised.wanted_by("n2"), advertised.wanted_by("n3"));
        drop(advertised.wanted_by("n2")); // the member's other links share it
        advertised.want("n2", 4);
        let mut more = std::pin::pin!(wanted.more());
        advertised.want("n2", 4);
        advertised.want("n3", 5);
        assert!(futures::poll!(&mut more).is_pending(), "4 was wanted before");
        advertised.want("n2", 5);
        assert!(futures::poll!(&mut more).is_ready());
        drop(other);
        advertised.wanted_by("n2");
        assert_eq!(advertised.0.wanted.lock().len(), 1, "former members are forgotten");
    }
}
