//! A replica's part of the `local` expiration policy: decides when the compaction filter may drop
//! the strings up to a tablet's horizon, and estimates how much garbage they are.
//!
//! The filter gets a horizon only when both of these hold, so no grace period is needed:
//! * Every open RocksDB snapshot contains that horizon. A backup, a Raft snapshot or a digest
//!   therefore loses only rows that had already expired in the state that it reads.
//! * The horizon is flushed. A crash therefore cannot take the replica back to a state in which a
//!   dropped string was still visible.
//!
//! The estimate has a ledger of its own. In the ledger of deletes, inserts cancel garbage, because
//! they make RocksDB compact the tombstones down. Expired strings have no tombstones, and can stay
//! in cold files for ever. This ledger is not stored: after a restart the index is counted again.
//!
//! On an idle node, a compaction starts about 10 s after the expiry. Less than 256 KiB in fewer
//! than 1,024 keys may stay. A group without a leader drops nothing new.

use crate::garbage::{Entry, Garbage, Ledger};
use crate::rocks::{Engine, EngineError};
use crate::tablet::TabletId;
use crate::write_behind::Kinds;
use bytes::Bytes;
use flotilla_model::keys;
use flotilla_model::local_expiry::{HORIZON, Horizon, INDEX, decode_index_row, index_after};
use rocksdb::{ReadOptions, ReadTier};
use std::collections::BTreeMap;

/// Index rows that one step counts at most: more than a node writes in a second.
const COUNTED_ROWS_MAX: u64 = 200_000;
/// A count reads the sizes of this many strings, and then samples one in this many.
const SAMPLE_STRIDE: u64 = 128;

/// The expired strings of all tablets that expire locally.
#[derive(Default)]
pub(super) struct Expired {
    tablets: BTreeMap<TabletId, Tablet>,
    /// Garbage up to the released horizons.
    pub(super) ledger: Ledger,
}

struct Tablet {
    /// The horizon when the tablet was first seen. Strings up to it are not counted as new.
    initial_ms: u64,
    /// The latest horizon that all open snapshots contain and whose garbage is in the ledger.
    released_ms: u64,
    pending: Option<Pending>,
}

/// A horizon that waits for older snapshots to close, and then for its strings to be counted.
struct Pending {
    ms: u64,
    /// Snapshots from this sequence number on contain the horizon.
    sequence: u64,
    /// The first index row that is not counted yet.
    next: Bytes,
    strings: Garbage,
    index_bytes: u64,
    /// Strings that expired after [`Tablet::initial_ms`].
    new: u64,
}

/// The entries of two ledgers as those of one.
pub(super) fn merged(one: &[Entry], other: &[Entry]) -> Vec<Entry> {
    let mut all: BTreeMap<Vec<u8>, Garbage> = BTreeMap::new();
    for (prefix, garbage) in one.iter().chain(other) {
        let sum = all.entry(prefix.clone()).or_default();
        *sum = sum.plus(*garbage);
    }
    all.into_iter().collect()
}

impl Engine {
    /// Names all tablets whose expired strings [`Engine::reclaim`] is to drop. Returns how many
    /// strings have expired in each of them since the previous call.
    pub fn expire_locally(&self, tablets: &[TabletId]) -> Vec<u64> {
        let wanted = tablets.iter().map(|tablet| (*tablet, 0)).collect();
        let counts = std::mem::replace(&mut *self.reclaimer.local_tablets.lock(), wanted);
        tablets.iter().map(|tablet| counts.get(tablet).copied().unwrap_or(0)).collect()
    }

    /// The expiry time up to which compactions drop the strings of a tablet.
    pub fn drops_expired_until(&self, tablet: TabletId) -> u64 {
        self.horizons.get(tablet)
    }

    /// Follows the horizons of the tablets that expire locally.
    pub(super) fn follow_horizons(&self, expired: &mut Expired) -> Result<(), EngineError> {
        let Expired { tablets, ledger } = expired;
        let wanted: Vec<TabletId> = self.reclaimer.local_tablets.lock().keys().copied().collect();
        tablets.retain(|tablet, _| {
            let is_wanted = wanted.binary_search(tablet).is_ok();
            if !is_wanted {
                ledger.forget(&tablet.key(&[]));
                self.horizons.remove(*tablet);
            }
            is_wanted
        });
        let mut budget = COUNTED_ROWS_MAX;
        for tablet in wanted {
            let applied_ms = horizon_ms(self.get(&tablet.key(&Horizon::ROW))?.as_deref());
            let new = Tablet { initial_ms: applied_ms, released_ms: 0, pending: None };
            let state = tablets.entry(tablet).or_insert(new);
            self.release(tablet, state, ledger, &mut budget)?;
            if state.pending.is_none() && applied_ms > state.released_ms {
                self.settle(tablet, Kinds::within(&keys::of_kind(HORIZON)))?;
                state.pending = Some(Pending {
                    ms: applied_ms,
                    sequence: self.db.latest_sequence_number(),
                    next: index_after(state.released_ms),
                    strings: Garbage::default(),
                    index_bytes: 0,
                    new: 0,
                });
            }
            self.pass_to_filter(tablet, state)?;
        }
        Ok(())
    }

    /// Flushes if that lets the filter drop more of the garbage in the ledger.
    pub(super) fn flush_horizons(&self, expired: &Expired) -> Result<(), EngineError> {
        let mut tablets = expired.tablets.iter();
        if tablets.clone().any(|(tablet, state)| self.horizons.get(*tablet) < state.released_ms) {
            self.flush()?;
        }
        tablets.try_for_each(|(tablet, state)| self.pass_to_filter(*tablet, state))
    }

    /// Lets the filter drop up to the released horizon, as far as that is flushed.
    fn pass_to_filter(&self, tablet: TabletId, state: &Tablet) -> Result<(), EngineError> {
        if self.horizons.get(tablet) < state.released_ms {
            let mut options = ReadOptions::default();
            options.set_read_tier(ReadTier::Persisted);
            let flushed = self.db.get_cf_opt(self.data(), tablet.key(&Horizon::ROW), &options)?;
            self.horizons.set(tablet, state.released_ms.min(horizon_ms(flushed.as_deref())));
        }
        Ok(())
    }

    /// Counts more strings of the pending horizon, and releases it after the last one.
    fn release(
        &self,
        tablet: TabletId,
        state: &mut Tablet,
        ledger: &mut Ledger,
        budget: &mut u64,
    ) -> Result<(), EngineError> {
        let Some(pending) = &mut state.pending else { return Ok(()) };
        // The property is 0 if there is no snapshot.
        if (1..pending.sequence).contains(&self.property("rocksdb.oldest-snapshot-sequence")) {
            return Ok(());
        }
        let (from, to) = (tablet.key(&pending.next), tablet.key(&index_after(pending.ms)));
        for row in self.iterate(&self.db, (&from, &to), false) {
            let row = Bytes::from(row?.0).slice(TabletId::BYTES..);
            if *budget == 0 {
                pending.next = row;
                return Ok(());
            }
            *budget -= 1;
            let Ok((at_ms, slot, key)) = decode_index_row(&row) else { continue };
            let weight = match pending.strings.tombstones {
                counted if counted < SAMPLE_STRIDE => 1,
                counted if counted.is_multiple_of(SAMPLE_STRIDE) => SAMPLE_STRIDE,
                _ => 0,
            };
            if weight > 0 {
                let bytes = self.stored_bytes(&tablet.key(&keys::head(slot, &key)));
                pending.strings.bytes += weight * bytes as u64;
            }
            // Scans step over an expired string as they do over a tombstone.
            pending.strings.tombstones += 1;
            pending.index_bytes += (TabletId::BYTES + row.len()) as u64;
            pending.new += u64::from(at_ms > state.initial_ms);
        }
        let Garbage { bytes, tombstones } = pending.strings;
        ledger.add(&tablet.key(&[keys::HEAD]), bytes as i64, tombstones);
        ledger.add(&tablet.key(&[INDEX]), pending.index_bytes as i64, tombstones);
        if let Some(count) = self.reclaimer.local_tablets.lock().get_mut(&tablet) {
            *count += pending.new;
        }
        state.released_ms = pending.ms;
        state.pending = None;
        Ok(())
    }
}

/// A row that cannot be decoded lets nothing be dropped. The group's leader reports it.
fn horizon_ms(row: Option<&[u8]>) -> u64 {
    row.and_then(|row| Horizon::decode(row).ok()).map_or(0, |horizon| horizon.ms())
}
