//! The store's compaction filter. It drops the expired strings of namespaces with the `local`
//! expiration policy, and paces all compactions (`compaction_pacing`).
//!
//! RocksDB turns a dropped row into a tombstone, so no older version of it reappears. It ignores
//! snapshots while it filters; `rocks::reclaim::expired` sets only horizons that are safe for them.

use crate::compaction_pacing::{Pacing, PacingFilter};
use crate::tablet::TabletId;
use flotilla_model::local_expiry::is_disposable;
use parking_lot::{Condvar, Mutex};
use rocksdb::CompactionDecision;
use rocksdb::compaction_filter::CompactionFilter;
use rocksdb::compaction_filter_factory::{CompactionFilterContext, CompactionFilterFactory};
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::CStr;
use std::sync::Arc;
use std::time::Duration;

/// The settings from which each compaction gets its filter.
#[derive(Clone, Default)]
pub(crate) struct Filters {
    pub(crate) pacing: Pacing,
    pub(crate) horizons: Horizons,
}

/// For each tablet, the expiry time up to which strings are dropped.
#[derive(Clone, Default)]
pub(crate) struct Horizons(Arc<Shared>);

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    filter_ended: Condvar,
}

#[derive(Default)]
struct State {
    horizons: BTreeMap<TabletId, u64>,
    /// Filters are numbered in the order of their creation.
    next_filter: u64,
    running: BTreeSet<u64>,
}

impl Horizons {
    /// 0 if nothing is dropped.
    pub(crate) fn get(&self, tablet: TabletId) -> u64 {
        self.0.state.lock().horizons.get(&tablet).copied().unwrap_or(0)
    }

    /// Applies to the compactions that start from now on.
    pub(crate) fn set(&self, tablet: TabletId, ms: u64) {
        self.0.state.lock().horizons.insert(tablet, ms);
    }

    pub(crate) fn remove(&self, tablet: TabletId) {
        self.0.state.lock().horizons.remove(&tablet);
    }

    /// Blocks until every running compaction has at least the current horizons, or `is_stopped`.
    pub(crate) fn wait_for_older_compactions(&self, is_stopped: impl Fn() -> bool) {
        const STOP_CHECK: Duration = Duration::from_millis(50);
        let mut state = self.0.state.lock();
        let newer = state.next_filter;
        while state.running.first().is_some_and(|oldest| *oldest < newer) && !is_stopped() {
            self.0.filter_ended.wait_for(&mut state, STOP_CHECK);
        }
    }

    fn take(&self) -> Taken {
        let mut state = self.0.state.lock();
        let number = state.next_filter;
        state.next_filter += 1;
        state.running.insert(number);
        Taken { horizons: state.horizons.clone(), number, from: self.clone() }
    }
}

/// The horizons with which a running compaction started.
struct Taken {
    horizons: BTreeMap<TabletId, u64>,
    number: u64,
    from: Horizons,
}

impl Drop for Taken {
    fn drop(&mut self) {
        self.from.0.state.lock().running.remove(&self.number);
        self.from.0.filter_ended.notify_all();
    }
}

impl CompactionFilterFactory for Filters {
    type Filter = Filter;

    fn create(&mut self, context: CompactionFilterContext) -> Filter {
        Filter { pacing: self.pacing.create(context), taken: self.horizons.take() }
    }

    fn name(&self) -> &CStr {
        self.pacing.name()
    }
}

/// The filter of one compaction.
pub(crate) struct Filter {
    pacing: PacingFilter,
    taken: Taken,
}

impl CompactionFilter for Filter {
    fn filter(&mut self, level: u32, key: &[u8], value: &[u8]) -> CompactionDecision {
        let keep = self.pacing.filter(level, key, value);
        let Some((tablet, row)) = key.split_first_chunk() else { return keep };
        match self.taken.horizons.get(&TabletId(u32::from_be_bytes(*tablet))) {
            Some(ms) if is_disposable(row, value, *ms) => CompactionDecision::Remove,
            _ => keep,
        }
    }

    fn name(&self) -> &CStr {
        self.pacing.name()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::RefCell;

    #[test]
    fn only_compactions_that_started_earlier_are_waited_for() {
        let horizons = Horizons::default();
        let (older, newer) = (RefCell::new(Some(horizons.take())), RefCell::new(None));
        std::thread::scope(|scope| {
            let ending = RefCell::new(None);
            horizons.wait_for_older_compactions(|| {
                if let Some(older) = older.take() {
                    let horizons = &horizons;
                    *ending.borrow_mut() = Some(scope.spawn(move || (horizons.take(), older).0));
                }
                false
            });
            *newer.borrow_mut() = ending.take().map(|thread| thread.join().unwrap());
        });
        assert_eq!(horizons.0.state.lock().running, BTreeSet::from([1]));
        horizons.wait_for_older_compactions(|| true);
    }
}
