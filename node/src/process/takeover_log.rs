//! The part of a log that a takeover or a return needs in order to compare only the changed keys.
//! Without it they compare all rows, so it is kept only within the backlog budget.

use crate::process::backlog::{Backlog, KEPT_ENTRIES};
use crate::process::groups::GroupKeeper;
use flotilla_group::replica::Group;
use flotilla_group::sync::cursor::{self, Cursors};
use flotilla_topology::api::{BacklogBudget, ClusterMap};
use flotilla_topology::ids::ClusterId;
use flotilla_topology::slot::SlotRange;
use std::io;
use std::time::Instant;

/// A healthy standby's watermark is at most this old, and the usual tail of the log covers that.
const USUAL_LAG_SECONDS: u64 = 3;
/// A full sync looks for changed keys from somewhat before a peer's acknowledged position.
const MARGIN_ENTRIES: u64 = KEPT_ENTRIES / 2;
/// The margin while the log gives back files, as it does after a split.
const MARGIN_ENTRIES_MIN: u64 = 64;

/// The index after which the entries are wanted for a peer at this position.
pub(super) fn with_margin(acknowledged: u64) -> u64 {
    acknowledged.saturating_sub(MARGIN_ENTRIES)
}

/// The same while the log gives back files. Only a group with a home keeps a margin then: its
/// ticks move that out of the old files within a minute.
pub(super) fn with_least_margin(keeper: &GroupKeeper, group: &Group, acknowledged: u64) -> u64 {
    match keeper.routes.map().and_then(|map| home_of(&map, group)) {
        Some(_) => acknowledged.saturating_sub(MARGIN_ENTRIES_MIN),
        None => u64::MAX,
    }
}

fn home_of(map: &ClusterMap, group: &Group) -> Option<ClusterId> {
    Some(map.home_of(map.group(group.context.group)?.namespace)?.home.cluster)
}

/// The index after which the entries are wanted, if any are. After a read error, all are.
pub(super) fn wanted_after(keeper: &GroupKeeper, group: &Group, backlog: &Backlog) -> Option<u64> {
    read_wanted_after(keeper, group, backlog).unwrap_or_else(|error| {
        tracing::error!(
            group = %group.context.group, %error,
            "cannot read the peers' positions: keeping the log up to the backlog budget"
        );
        Some(0)
    })
}

fn read_wanted_after(
    keeper: &GroupKeeper,
    group: &Group,
    backlog: &Backlog,
) -> io::Result<Option<u64>> {
    let Some(map) = keeper.routes.map().filter(|_| keeper.routes.is_syncing(group)) else {
        return Ok(None);
    };
    let (applied, purged) = (group.applied(), group.raft.purged().index);
    let awaited = map.peers.iter().filter(|peer| keeper.fence_scope.lock().awaits(&map, peer));
    // Once the log has lost a part of the peer's absence, the rest is of no use.
    if group.acknowledged(awaited)?.iter().any(|(_, index)| *index > purged) {
        return Ok(Some(purged));
    }
    let Some(home) = home_of(&map, group) else { return Ok(None) };
    let cursors = cursor::read_all(&group.rows())?;
    let Some(received_ms) = least_received_ms(&map, home, &cursors, group.context.slots) else {
        return Ok(None);
    };
    let lag_seconds = applied.clock.ms().saturating_sub(received_ms) / 1000;
    let age = BacklogBudget { bytes: u64::MAX, age_seconds: lag_seconds + USUAL_LAG_SECONDS };
    Ok((lag_seconds >= USUAL_LAG_SECONDS)
        .then(|| backlog.beyond(Instant::now(), applied.bytes, age)))
}

/// The time up to which all other standbys have reported the home's writes as received.
fn least_received_ms(
    map: &ClusterMap,
    home: ClusterId,
    cursors: &Cursors,
    slots: SlotRange,
) -> Option<u64> {
    let standbys = map.peers.iter().filter(|peer| peer.counts() && peer.id != home);
    let sources = standbys.filter_map(|peer| {
        let (newest, _) = cursors.keys().rfind(|(origin, _)| origin.cluster == peer.id)?;
        cursor::sources_of(cursors, *newest, slots)
    });
    let reported = sources.flatten().flat_map(|cursor| &cursor.vector);
    reported.filter(|(cluster, _)| *cluster == home).map(|(_, stamp)| stamp.hlc.ms()).min()
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_group::sync::cursor::Cursor;
    use flotilla_topology::api::{PeerCluster, Standing};
    use flotilla_topology::ids::{GroupId, Incarnation, Origin};
    use flotilla_topology::stamp::{Hlc, Stamp};

    #[test]
    fn only_the_current_incarnations_of_unfenced_standbys_count() {
        let (home, slots) = (ClusterId(1), SlotRange::ALL);
        let mut map = ClusterMap::new(ClusterId(2), "west");
        map.peers.extend([1, 3, 4].map(|id| PeerCluster { id: ClusterId(id), ..<_>::default() }));
        let cursors = [(1, 1, 5), (3, 1, 10), (3, 2, 90), (4, 1, 70)].map(|(id, number, ms)| {
            let origin = Origin { cluster: ClusterId(id), incarnation: Incarnation(number) };
            let vector = vec![(home, Stamp { hlc: Hlc::from_ms(ms), cluster: home })];
            let cursor = Cursor { position: <_>::default(), closed: Stamp::ZERO, slots, vector };
            ((origin, GroupId(1)), cursor)
        });
        let cursors = Cursors::from(cursors);
        assert_eq!(least_received_ms(&map, home, &cursors, slots), Some(70));
        map.peers[2].standing = Standing::Fenced;
        assert_eq!(least_received_ms(&map, home, &cursors, slots), Some(90));
    }
}
