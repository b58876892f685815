//! Remembers the slots of the cluster port's unfinished scans.
//!
//! A split spreads a master's slots over nodes that a scanning client does not ask. A scan that
//! began before the split therefore still visits its former slots. A cursor has no room for that.

use bytes::Bytes;
use flotilla_topology::ids::NamespaceId;
use flotilla_topology::slot::SlotRange;
use parking_lot::Mutex;
use std::collections::VecDeque;

/// The most scans that a node remembers. The one that has been idle longest is forgotten first.
const SCANS_MAX: usize = 1024;

/// One step of a scan.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct ShardScan {
    pub(super) namespace: NamespaceId,
    pub(super) client: u64,
    pub(super) cursor: Bytes,
    /// The namespace's partition count when the scan began.
    pub(super) partitions: usize,
    /// The slots that the scan visits, sorted. The ranges may overlap.
    pub(super) slots: Vec<SlotRange>,
}

/// The next step of each unfinished scan.
#[derive(Default)]
pub(super) struct ShardScans(Mutex<VecDeque<ShardScan>>);

impl ShardScans {
    /// Adds the former slots to a step, if its scan began before a split.
    pub(super) fn resume(&self, step: &mut ShardScan) {
        let scans = self.0.lock();
        let known = position(&scans, step).map(|at| &scans[at]);
        if let Some(known) = known.filter(|known| known.partitions < step.partitions) {
            step.partitions = known.partitions;
            step.slots.extend_from_slice(&known.slots);
            step.slots.sort_unstable();
            step.slots.dedup();
        }
    }

    /// Records the cursor that a step has returned.
    pub(super) fn advance(&self, step: ShardScan, next: &[u8]) {
        let mut scans = self.0.lock();
        if let Some(at) = position(&scans, &step) {
            scans.remove(at);
        }
        if next != b"0" {
            scans.truncate(SCANS_MAX - 1);
            scans.push_front(ShardScan { cursor: Bytes::copy_from_slice(next), ..step });
        }
    }
}

/// A pool may continue a scan on another connection. In doubt the oldest layout counts, because
/// SCAN may return a key twice but must not miss one.
fn position(scans: &VecDeque<ShardScan>, step: &ShardScan) -> Option<usize> {
    let all = scans.iter().enumerate();
    let same = all.filter(|(_, it)| it.namespace == step.namespace && it.cursor == step.cursor);
    same.min_by_key(|(_, it)| (it.client != step.client, it.partitions)).map(|(at, _)| at)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Takes a step on the master of the first partition. True if it visits all slots.
    fn visits_all(scans: &ShardScans, client: u64, count: u32, from: &str, to: &str) -> bool {
        let mut step = ShardScan {
            namespace: NamespaceId(1),
            client,
            cursor: Bytes::copy_from_slice(from.as_bytes()),
            partitions: count as usize,
            slots: vec![SlotRange::partition(0, count)],
        };
        scans.resume(&mut step);
        let has_all = step.slots.contains(&SlotRange::ALL);
        scans.advance(step, to.as_bytes());
        has_all
    }

    #[test]
    fn only_a_scan_from_before_a_split_keeps_its_former_slots() {
        let scans = ShardScans::default();
        assert!(visits_all(&scans, 1, 1, "0", "7"));
        assert!(!visits_all(&scans, 2, 4, "0", "7"));
        assert!(!visits_all(&scans, 2, 4, "7", "0"));
        assert!(visits_all(&scans, 3, 4, "7", "9"), "another connection of a pool");
        assert!(visits_all(&scans, 1, 12, "9", "0"));
        assert!(scans.0.lock().is_empty());
    }

    #[test]
    fn abandoned_scans_are_forgotten() {
        let scans = ShardScans::default();
        for cursor in 1..=SCANS_MAX + 1 {
            visits_all(&scans, 1, 1, "0", &cursor.to_string());
        }
        assert!(!visits_all(&scans, 1, 4, "1", "0") && visits_all(&scans, 1, 4, "2", "0"));
    }
}
