//! Read leases that this node holds for groups led elsewhere: barriers that also cover later reads.
//!
//! A lease is timed from before it was requested, so it expires here before it does at the leader.

use flotilla_group::messages::exec::Barrier;
use flotilla_raft::Moment;
use flotilla_topology::ids::GroupId;
use std::collections::HashMap;
use std::time::Duration;

/// The last `1 / DRIFT_PARTS` of a lease is unused, in case the leader's clock runs faster.
const DRIFT_PARTS: u32 = 10;

struct Lease {
    barrier: Barrier,
    leader: String,
    until: Moment,
    /// Whether its group was read since the last renewal.
    used: bool,
}

/// At most one lease per group.
#[derive(Default)]
pub(super) struct Leases(HashMap<GroupId, Lease>);

impl Leases {
    /// Stores a lease of this `length` that was requested at `asked`.
    pub(super) fn keep(
        &mut self,
        group: GroupId,
        leader: &str,
        mut barrier: Barrier,
        asked: Moment,
        length: Duration,
    ) {
        barrier.clock_ms = barrier.clock_ms.saturating_add(length.as_millis() as u64);
        let until = asked.after(length - length / DRIFT_PARTS);
        self.0.insert(group, Lease { barrier, leader: leader.to_owned(), until, used: false });
    }

    /// The barrier for a read that began before `now`. It carries the leader's clock at the end of
    /// the lease: a key that expires later is still live, and for one that expires earlier the
    /// leader must be asked.
    pub(super) fn barrier(&mut self, group: GroupId, now: Moment) -> Option<Barrier> {
        let lease = self.0.get_mut(&group).filter(|lease| now < lease.until)?;
        lease.used = true;
        Some(lease.barrier)
    }

    /// Drops expired leases, and returns the group and leader of each one to renew. `None` if no
    /// lease is left.
    pub(super) fn renewals(&mut self, now: Moment) -> Option<Vec<(GroupId, String)>> {
        self.0.retain(|_, lease| now < lease.until);
        let used = self.0.iter_mut().filter_map(|(group, lease)| {
            std::mem::take(&mut lease.used).then(|| (*group, lease.leader.clone()))
        });
        let used = used.collect();
        (!self.is_empty()).then_some(used)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_topology::ids::LogId;

    #[test]
    fn a_lease_expires_early_reads_at_its_expiry_time_and_is_renewed_if_used() {
        let (mut leases, asked) = (Leases::default(), Moment::now());
        let at = |ms| asked.after(Duration::from_millis(ms));
        let barrier = Barrier { log_id: LogId { term: 1, index: 7 }, clock_ms: 500, leased: true };
        for group in [1, 2].map(GroupId) {
            leases.keep(group, "n2", barrier, asked, Duration::from_millis(10));
        }
        assert_eq!(leases.barrier(GroupId(1), at(8)), Some(Barrier { clock_ms: 510, ..barrier }));
        assert_eq!(leases.barrier(GroupId(3), at(8)), None);
        assert_eq!(leases.renewals(at(8)), Some(vec![(GroupId(1), "n2".to_owned())]));
        assert_eq!(leases.renewals(at(8)), Some(Vec::new()));
        assert_eq!(leases.barrier(GroupId(1), at(9)), None);
        assert_eq!(leases.renewals(at(9)), None);
    }
}
