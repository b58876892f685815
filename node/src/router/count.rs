//! Estimates the key count for INFO. DBSIZE scans all keys, which is too expensive for monitoring.
//!
//! Keys are counted in the local replicas for at most [`COUNT_MAX`]: a small store completely, a
//! large one for as many slots as time allows. Keys are spread evenly over slots, so the rest is
//! extrapolated. INFO triggers the count, which runs in the background and needs no leader.

use crate::router::Router;
use bytes::Bytes;
use flotilla_base::threads::may_block;
use flotilla_eval::ScanCursor;
use flotilla_group::replica::Group;
use flotilla_protocol::command::Command;
use flotilla_protocol::resp::Reply;
use flotilla_topology::ids::NamespaceId;
use flotilla_topology::slot::{SLOT_COUNT, SlotRange};
use parking_lot::{Condvar, Mutex};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// For how long keys are counted at most.
const COUNT_MAX: Duration = Duration::from_millis(200);
/// The next time is so many times as long away as it took, and [`REST_MIN`] at least.
const REST_TIMES: u32 = 50;
const REST_MIN: Duration = Duration::from_secs(1);
/// Who asks before anything is known waits for so long.
const FIRST_WAIT: Duration = Duration::from_millis(100);
/// Keys that are looked at between two looks at the time.
const STEP_KEYS: &str = "1000";

/// What was counted last.
#[derive(Default)]
pub(super) struct KeyCount {
    state: Mutex<State>,
    done: Condvar,
}

#[derive(Default)]
struct State {
    keys: Option<u64>,
    /// When it is counted again, if somebody asks.
    next: Option<Instant>,
    under_way: bool,
}

impl Router {
    /// How many keys a namespace has, about; none if that is not known yet. Ask for one namespace only.
    pub(super) fn key_count(&self, namespace: NamespaceId) -> Option<u64> {
        let mut state = self.keys.state.lock();
        let due = state.next.is_none_or(|next| next <= Instant::now());
        if due && !state.under_way {
            state.under_way = true;
            let (places, keys) = (self.places.clone(), self.keys.clone());
            tokio::task::spawn_blocking(move || {
                let map = places.map();
                let infos = map.iter().flat_map(|map| &map.groups);
                let infos = infos.filter(|info| info.namespace == namespace);
                let groups: Vec<_> = infos.filter_map(|info| places.group(info.id)).collect();
                let began = Instant::now();
                let counted = count(&groups);
                let rest = (began.elapsed() * REST_TIMES).max(REST_MIN);
                let next = Some(Instant::now() + rest);
                *keys.state.lock() = State { keys: counted, next, under_way: false };
                keys.done.notify_all();
            });
        }
        if state.keys.is_none() && state.under_way {
            may_block(|| self.keys.done.wait_for(&mut state, FIRST_WAIT));
        }
        state.keys
    }
}

/// The keys of all slots, by those of some groups.
fn count(groups: &[Arc<Group>]) -> Option<u64> {
    let end = Instant::now() + COUNT_MAX;
    let (mut keys, mut slots) = (0.0, 0.0);
    for (index, group) in groups.iter().enumerate() {
        let left = end.saturating_duration_since(Instant::now());
        let until = Instant::now() + left / (groups.len() - index) as u32;
        // One that cannot be read now is taken for the same as the others.
        let Some((found, seen)) = count_group(group, until) else { continue };
        let all = number(group.context.slots);
        keys += found as f64 * all / seen;
        slots += all;
    }
    (slots > 0.0).then(|| (keys * f64::from(SLOT_COUNT) / slots).round() as u64)
}

/// The keys of a group's first slots, and how many slots these are.
fn count_group(group: &Group, until: Instant) -> Option<(usize, f64)> {
    let slots = group.context.slots;
    let mut at = ScanCursor { slot: slots.first, position: 0 };
    let mut keys = 0;
    loop {
        let cursor = at.to_integer().to_string();
        let words = ["SCAN", &cursor, "COUNT", STEP_KEYS];
        let words = words.map(|word| Bytes::copy_from_slice(word.as_bytes()));
        let scan = Command::parse(words.to_vec()).ok()?;
        let Reply::Array(page) = group.read_stale(&[scan]).ok()?.pop()? else { return None };
        let [Reply::Bulk(next), Reply::Array(found)] = &page[..] else { return None };
        keys += found.len();
        at = ScanCursor::from_integer(std::str::from_utf8(next).ok()?.parse().ok()?)?;
        if at == ScanCursor::START || !slots.contains(at.slot) {
            return Some((keys, number(slots)));
        }
        if Instant::now() >= until {
            let seen = SlotRange { first: slots.first, last: at.slot };
            return Some((keys, (number(seen) - 1.0).max(1.0)));
        }
    }
}

fn number(slots: SlotRange) -> f64 {
    f64::from(slots.last.0 - slots.first.0) + 1.0
}
