//! The store's compaction filter. It drops the expired strings of namespaces with the `local`
//! expiration policy, and paces all compactions (`compaction_pacing`).
//!
//! RocksDB turns a dropped row into a tombstone, so no older version of it reappears. It ignores
//! snapshots while it filters; `rocks::reclaim::expired` sets only horizons that are safe for them.

use crate::compaction_pacing::{Pacing, PacingFilter};
use crate::tablet::TabletId;
use flotilla_model::local_expiry::is_disposable;
use parking_lot::Mutex;
use rocksdb::CompactionDecision;
use rocksdb::compaction_filter::CompactionFilter;
use rocksdb::compaction_filter_factory::{CompactionFilterContext, CompactionFilterFactory};
use std::collections::BTreeMap;
use std::ffi::CStr;
use std::sync::Arc;

/// The settings from which each compaction gets its filter.
#[derive(Clone, Default)]
pub(crate) struct Filters {
    pub(crate) pacing: Pacing,
    pub(crate) horizons: Horizons,
}

/// For each tablet, the expiry time up to which strings are dropped.
#[derive(Clone, Default)]
pub(crate) struct Horizons(Arc<Mutex<BTreeMap<TabletId, u64>>>);

impl Horizons {
    /// 0 if nothing is dropped.
    pub(crate) fn get(&self, tablet: TabletId) -> u64 {
        self.0.lock().get(&tablet).copied().unwrap_or(0)
    }

    /// Applies to the compactions that start from now on.
    pub(crate) fn set(&self, tablet: TabletId, ms: u64) {
        self.0.lock().insert(tablet, ms);
    }

    pub(crate) fn remove(&self, tablet: TabletId) {
        self.0.lock().remove(&tablet);
    }
}

impl CompactionFilterFactory for Filters {
    type Filter = Filter;

    fn create(&mut self, context: CompactionFilterContext) -> Filter {
        Filter { pacing: self.pacing.create(context), horizons: self.horizons.0.lock().clone() }
    }

    fn name(&self) -> &CStr {
        self.pacing.name()
    }
}

/// The filter of one compaction.
pub(crate) struct Filter {
    pacing: PacingFilter,
    horizons: BTreeMap<TabletId, u64>,
}

impl CompactionFilter for Filter {
    fn filter(&mut self, level: u32, key: &[u8], value: &[u8]) -> CompactionDecision {
        let keep = self.pacing.filter(level, key, value);
        let Some((tablet, row)) = key.split_first_chunk() else { return keep };
        match self.horizons.get(&TabletId(u32::from_be_bytes(*tablet))) {
            Some(ms) if is_disposable(row, value, *ms) => CompactionDecision::Remove,
            _ => keep,
        }
    }

    fn name(&self) -> &CStr {
        self.pacing.name()
    }
}
