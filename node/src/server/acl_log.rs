//! The node's recent denied commands and failed logins, for `ACL LOG`.

use bytes::Bytes;
use flotilla_protocol::resp::Reply;
use parking_lot::Mutex;
use std::collections::VecDeque;
use std::time::{Duration, Instant};

/// Entries that are kept, as by default in Redis.
const ENTRIES_MAX: usize = 128;
/// A denial is counted in an equal entry among this many of the newest.
const GROUPED_ENTRIES_MAX: usize = 10;
/// An entry older than this counts no further denials.
const GROUPED_AGE_MAX: Duration = Duration::from_secs(60);
/// Bytes that are kept of a key, channel or user name. Unauthenticated clients choose the latter.
const NAME_BYTES_MAX: usize = 1024;

/// Whether a denied command was inside MULTI.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Context {
    TopLevel,
    Multi,
}

/// A denied access and its user.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Denial {
    reason: &'static str,
    context: Context,
    object: Bytes,
    user: Bytes,
}

impl Denial {
    pub(super) fn new(reason: &'static str, context: Context, object: &[u8], user: &[u8]) -> Self {
        let kept = |name: &[u8]| Bytes::copy_from_slice(&name[..name.len().min(NAME_BYTES_MAX)]);
        Denial { reason, context, object: kept(object), user: kept(user) }
    }
}

struct Entry {
    denial: Denial,
    count: i64,
    last: Instant,
    /// The latest client's line of CLIENT LIST.
    client: Bytes,
}

/// The entries, newest first.
#[derive(Default)]
pub(super) struct AclLog(Mutex<VecDeque<Entry>>);

impl AclLog {
    pub(super) fn add(&self, denial: Denial, client: Vec<u8>, now: Instant) {
        let mut entries = self.0.lock();
        let is_same = |entry: &Entry| {
            entry.denial == denial && now.saturating_duration_since(entry.last) <= GROUPED_AGE_MAX
        };
        let same = entries.iter().take(GROUPED_ENTRIES_MAX).position(is_same);
        let count = same.and_then(|index| entries.remove(index)).map_or(0, |entry| entry.count) + 1;
        entries.push_front(Entry { denial, count, last: now, client: client.into() });
        entries.truncate(ENTRIES_MAX);
    }

    pub(super) fn clear(&self) {
        self.0.lock().clear();
    }

    /// The reply of `ACL LOG count`.
    pub(super) fn newest(&self, count: usize) -> Reply {
        Reply::Array(self.0.lock().iter().take(count).map(Entry::reply).collect())
    }
}

impl Entry {
    fn reply(&self) -> Reply {
        let Denial { reason, context, object, user } = &self.denial;
        let context = match context {
            Context::TopLevel => "toplevel",
            Context::Multi => "multi",
        };
        let fields = [
            ("count", Reply::Int(self.count)),
            ("reason", Reply::bulk(*reason)),
            ("context", Reply::bulk(context)),
            ("object", Reply::Bulk(object.clone())),
            ("username", Reply::Bulk(user.clone())),
            ("age-seconds", Reply::Double(self.last.elapsed().as_millis() as f64 / 1000.0)),
            ("client-info", Reply::Bulk(self.client.clone())),
        ];
        Reply::Map(fields.into_iter().map(|(name, value)| (Reply::bulk(name), value)).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_recent_denials_are_counted_and_the_log_is_bounded() {
        let (log, start) = (AclLog::default(), Instant::now());
        let add = |key: &[u8], seconds| {
            let denial = Denial::new("key", Context::TopLevel, key, b"app");
            log.add(denial, Vec::new(), start + Duration::from_secs(seconds));
        };
        [(b"a", 0), (b"b", 1), (b"a", 2), (b"b", 62)]
            .into_iter()
            .for_each(|(key, at)| add(key, at));
        assert_eq!(log.0.lock().iter().map(|entry| entry.count).collect::<Vec<_>>(), [1, 2, 1]);
        (0..=255).for_each(|byte| add(&[byte; 5000], 63));
        let entries = log.0.lock();
        assert_eq!((entries.len(), entries[0].denial.object.len()), (ENTRIES_MAX, NAME_BYTES_MAX));
    }
}
