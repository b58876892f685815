//! Causal stability: what every live cluster is known to have, and so what may be
//! garbage-collected.
//!
//! An element tombstone, key tombstone or counter reset with timestamp s from cluster O may be
//! collected at cluster R once R has all of O's writes up to s, and every other live cluster has
//! reported *in its own stream* that it has them too. A peer's watermark passing s is not enough.
//! It only shows that no older write from that peer is in flight, and a cluster that has not seen s
//! may still write on top of what s deleted.

use flotilla_base::flaws::{self, Flaw};
use flotilla_topology::ids::ClusterId;
use flotilla_topology::stamp::{Hlc, Stamp};
use std::collections::BTreeMap;

/// A version vector: the watermark of each cluster. Nothing was received from a missing cluster.
pub type VersionVector = BTreeMap<ClusterId, Stamp>;

/// What one group knows of all live clusters, for its own slots.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Stability {
    /// This cluster.
    pub own: ClusterId,
    /// This group's version vector: it has all writes of each cluster up to that watermark.
    pub heard: VersionVector,
    /// The version vector that each other live cluster has reported.
    pub told: BTreeMap<ClusterId, VersionVector>,
}

fn watermark(vector: &VersionVector, cluster: ClusterId) -> Stamp {
    vector.get(&cluster).copied().unwrap_or(Stamp::ZERO)
}

impl Stability {
    /// Whether every live cluster has all writes of `stamp`'s cluster up to `stamp`.
    pub fn stable(&self, stamp: Stamp) -> bool {
        let origin = stamp.cluster;
        if flaws::has(Flaw::GcClosed) {
            return self.told.keys().all(|live| watermark(&self.heard, *live).hlc >= stamp.hlc);
        }
        let here = origin == self.own || watermark(&self.heard, origin) >= stamp;
        here && self.peers_have(origin, stamp.hlc)
    }

    /// Whether every other live cluster has reported that it has the writes of `origin` up to `time`.
    pub fn peers_have(&self, origin: ClusterId, time: Hlc) -> bool {
        let mut others = self.told.iter().filter(|(live, _)| **live != origin);
        others.all(|(_, vector)| watermark(vector, origin).hlc >= time)
    }

    /// Whether every live cluster has all writes from before `ms`. No such write can still arrive,
    /// and any cluster that sets an expiry knows the writes that an expiry at `ms` hides.
    pub fn passed(&self, ms: u64) -> bool {
        let end = crate::expiry_stamp(ms);
        if flaws::has(Flaw::ExpiryUnpassed) {
            return true;
        }
        let here = self.told.keys().all(|live| watermark(&self.heard, *live) >= end);
        here && (flaws::has(Flaw::ExpiryUntold) || self.horizon(end.hlc) >= end.hlc)
    }

    /// The time up to which the timestamps of all live clusters are stable; `now` if there is no
    /// other cluster. The garbage collector need not scan beyond it.
    pub fn horizon(&self, now: Hlc) -> Hlc {
        let origins = || self.told.keys().copied().chain([self.own]);
        let here = self.told.keys().map(|live| watermark(&self.heard, *live).hlc);
        let there = self.told.iter().flat_map(|(live, vector)| {
            origins()
                .filter(move |origin| origin != live)
                .map(|origin| watermark(vector, origin).hlc)
        });
        here.chain(there).min().unwrap_or(now)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: ClusterId = ClusterId(1);

    fn stamp(hlc: u64, cluster: u8) -> Stamp {
        Stamp { hlc: Hlc(hlc), cluster: ClusterId(cluster) }
    }

    fn vector(each: &[(u64, u8)]) -> VersionVector {
        each.iter().map(|(hlc, cluster)| (ClusterId(*cluster), stamp(*hlc, *cluster))).collect()
    }

    #[test]
    fn timestamp_is_stable_once_every_live_cluster_has_confirmed_it() {
        let told = BTreeMap::from([
            (ClusterId(2), vector(&[(50, 1), (30, 3)])),
            (ClusterId(3), vector(&[(40, 1), (60, 2)])),
        ]);
        let know = Stability { own: OWN, heard: vector(&[(70, 2), (35, 3)]), told };
        assert!(know.stable(stamp(40, 1)) && !know.stable(stamp(41, 1)), "3 has 40 of 1");
        assert!(know.stable(stamp(60, 2)) && !know.stable(stamp(61, 2)), "3 has 60 of 2");
        assert!(know.stable(stamp(30, 3)) && !know.stable(stamp(31, 3)), "2 has 30 of 3");
        assert_eq!(know.horizon(Hlc(99)), Hlc(30));
        assert!(!know.stable(stamp(1, 9)), "an unknown cluster");
        let ms = Hlc::from_ms(5).0;
        let heard = vector(&[(ms, 2), (ms + 1, 3)]);
        let later = Stability { heard, ..know };
        assert!(!later.passed(5), "the peers still lack writes");
        let all = [(ms, 1), (ms, 2), (ms, 3)];
        let told = BTreeMap::from([(ClusterId(2), vector(&all)), (ClusterId(3), vector(&all))]);
        let later = Stability { told, ..later };
        assert!(later.passed(5) && !later.passed(6));
    }

    #[test]
    fn own_writes_are_stable_without_peers() {
        let alone = Stability { own: OWN, heard: VersionVector::new(), told: BTreeMap::new() };
        assert!(alone.stable(stamp(9, 1)) && alone.passed(9));
        assert_eq!(alone.horizon(Hlc(7)), Hlc(7));
    }
}
