//! The full-mesh check. A cluster ships only the writes that originated in it, so every pair of
//! clusters must be linked: a cluster that does not know another one misses its writes, and
//! garbage-collects tombstones that the other has not seen.
//!
//! Every ping reply lists the clusters that its sender knows. A new cluster is admitted only once
//! it and all unfenced peers know each other, as far as they have reported. An admitted cluster
//! keeps replicating if a link is removed later, because stopping it would lose more.
//!
//! The sender of a cluster's first full sync checks more strictly: see [`waits_for_mesh`].

use crate::local::leaders::Leaders;
use flotilla_group::messages::sync::CursorsRequest;
use flotilla_group::sync::full::import_request::SourceWatermark;
use flotilla_group::sync::rollback_detection::{History, HistoryRequest};
use flotilla_net::transport::kinds;
use flotilla_topology::api::View;
use flotilla_topology::ids::{ClusterId, GroupId, Incarnation, LogId, Origin};
use flotilla_topology::policy::FormatLevel;
use flotilla_topology::slot::SlotRange;
use std::sync::Arc;
use std::time::Duration;

/// The deadline of one request to a leader.
const ASK_DEADLINE: Duration = Duration::from_secs(2);

/// A remote group and its slots.
type Source = (Origin, GroupId, SlotRange);

/// A peer, and its view of the mesh.
pub struct MeshPeer {
    pub id: ClusterId,
    pub name: String,
    /// False if this cluster has fenced the peer.
    pub counts: bool,
    /// The peer's own peers, once it has answered a ping.
    pub knows: Option<Vec<(ClusterId, View)>>,
    /// The peer's incarnation, known after the handshake.
    pub incarnation: Incarnation,
    /// The version of `knows`; 0 if the peer reports none.
    pub mesh: u64,
    /// Whether all its synced groups have applied what it knows. Assumed of a peer whose release
    /// does not report that.
    pub applied: bool,
    /// Whether it was added to a running cluster, or has had a full sync requested since.
    pub added: bool,
    /// Its format level; valid once `knows` is set.
    pub level: FormatLevel,
}

/// Why the first stream of a cluster is refused, if it is. The clusters of a new mesh may start in
/// any order, but one that is added later must be counted everywhere before its data is accepted:
/// its keys could be deleted here, and the tombstones collected elsewhere before the keys arrive.
pub fn refusal(seen: &[MeshPeer], cluster: ClusterId) -> Option<String> {
    let added = seen.iter().any(|peer| peer.id == cluster && peer.added);
    gap(seen, cluster).or_else(|| waits_for_mesh(seen, cluster).filter(|_| added))
}

/// Why a cluster that is joining or rejoining must not be sent a sync snapshot yet, if it must not.
///
/// A snapshot may be taken only after every live cluster counts the newcomer. Otherwise another
/// cluster could delete a key that is in the snapshot and collect the tombstone, and neither its
/// own snapshot nor its log would bring the delete to the newcomer. Likewise the newcomer must know
/// every live cluster, or it could collect a tombstone from this snapshot before a lagging cluster
/// sends it the deleted value. A cluster that has not been heard from proves neither.
pub fn waits_for_mesh(seen: &[MeshPeer], newcomer: ClusterId) -> Option<String> {
    let new = seen.iter().find(|peer| peer.id == newcomer)?;
    let mut others = seen.iter().filter(|peer| peer.counts && peer.id != newcomer);
    others.find_map(|other| lacks(other, new, true).or_else(|| lacks(new, other, false)))
}

/// Why the groups of `by` may be collecting tombstones without regard to `of`, if they may.
fn lacks(by: &MeshPeer, of: &MeshPeer, must_count: bool) -> Option<String> {
    let (name, other) = (&by.name, &of.name);
    let Some(knows) = &by.knows else {
        return Some(format!(
            "waiting for `{name}` to confirm that it knows `{other}`: it has not answered. If it is \
             lost, run `flotilla link fence {name}`"
        ));
    };
    match knows.iter().find(|(known, _)| *known == of.id) {
        None => Some(partial(by, of)),
        Some((_, View::Fenced)) if must_count => {
            Some(format!("`{name}` has fenced `{other}`: run `flotilla link return {other}` there"))
        }
        Some(_) if !by.applied => {
            Some(format!("waiting for the groups of `{name}` to count `{other}`"))
        }
        Some(_) => None,
    }
}

fn partial(by: &MeshPeer, of: &MeshPeer) -> String {
    format!(
        "partial mesh: `{}` does not know `{}` (cluster {}): run `flotilla link add {}` there",
        by.name, of.name, of.id, of.name
    )
}

/// Describes a missing link between `cluster` and any other unfenced peer, in one line.
pub fn gap(seen: &[MeshPeer], cluster: ClusterId) -> Option<String> {
    let new = seen.iter().find(|peer| peer.id == cluster)?;
    let lacks = |who: &MeshPeer, whom: &MeshPeer| {
        who.knows.as_ref().is_some_and(|knows| knows.iter().all(|(known, _)| *known != whom.id))
    };
    let others = || seen.iter().filter(|peer| peer.counts && peer.id != cluster);
    let there = others().map(|other| (other, new));
    let back = others().map(|other| (new, other));
    there.chain(back).find(|(who, whom)| lacks(who, whom)).map(|(who, whom)| partial(who, whom))
}

/// Looks up the missing mesh link of a cluster.
#[derive(Clone)]
pub struct Mesh(Arc<dyn Fn(ClusterId) -> Option<String> + Send + Sync>);

impl Mesh {
    /// Wraps a function that reports a cluster's missing link, if any.
    pub fn new(gap: impl Fn(ClusterId) -> Option<String> + Send + Sync + 'static) -> Mesh {
        Mesh(Arc::new(gap))
    }

    /// Why a remote group is refused, if its mesh is incomplete and no target has received from it
    /// or from its parent yet.
    pub async fn refuses(
        &self,
        leaders: &Leaders,
        (origin, source, slots): Source,
        targets: &[(GroupId, SlotRange)],
    ) -> Option<String> {
        let reason = self.0(origin.cluster)?;
        for (group, _) in targets {
            let asked = CursorsRequest { group: *group, origin, source_groups: vec![source] };
            let payload = asked.encode();
            let cursors: Result<Vec<LogId>, String> =
                leaders.ask_until_answered(*group, kinds::CURSORS, payload, ASK_DEADLINE).await;
            match cursors {
                Ok(cursors) if cursors.iter().all(|cursor| *cursor == LogId::default()) => {}
                Ok(_) => return None,
                Err(reason) => return Some(reason),
            }
            if has_heard_parent(leaders, *group, (origin, source, slots)).await {
                return None;
            }
        }
        Some(reason)
    }
}

/// Whether a local group has received from a group that `source` may have been split from.
async fn has_heard_parent(leaders: &Leaders, group: GroupId, source: Source) -> bool {
    let (origin, _, slots) = source;
    if slots == SlotRange::ALL {
        return false;
    }
    let payload = HistoryRequest { group, peer: Some(origin.cluster) }.encode();
    let history: Result<History, String> =
        leaders.ask_until_answered(group, kinds::LINK_HISTORY, payload, ASK_DEADLINE).await;
    history.is_ok_and(|it| it.heard.iter().any(|heard| may_be_parent(heard, source)))
}

fn may_be_parent(heard: &SourceWatermark, (origin, group, slots): Source) -> bool {
    let covers = heard.slots.contains(slots.first) && heard.slots.contains(slots.last);
    heard.origin == origin && heard.group < group && covers && heard.slots != slots
}

#[cfg(test)]
mod tests {
    use super::*;

    fn seen(id: u8, counts: bool, knows: Option<&[u8]>) -> MeshPeer {
        let knows = knows.map(|ids| ids.iter().map(|id| (ClusterId(*id), View::Counts)).collect());
        let (id, name, incarnation) = (ClusterId(id), format!("c{id}"), Incarnation(1));
        MeshPeer {
            id,
            name,
            counts,
            knows,
            incarnation,
            mesh: 1,
            applied: true,
            added: false,
            level: FormatLevel::CURRENT,
        }
    }

    #[test]
    fn a_silent_cluster_delays_only_a_cluster_that_was_added() {
        let of = |added| {
            let new = MeshPeer { added, ..seen(3, true, Some(&[1, 2])) };
            refusal(&[seen(2, true, None), new], ClusterId(3))
        };
        assert_eq!(of(false), None);
        assert!(of(true).is_some_and(|reason| reason.contains("waiting for `c2`")));
    }

    #[test]
    fn a_newcomer_gets_no_snapshot_before_every_live_cluster_counts_it() {
        let waits = |other: MeshPeer, new: MeshPeer| waits_for_mesh(&[other, new], ClusterId(3));
        let (other, new) = (|| seen(2, true, Some(&[1, 3])), || seen(3, true, Some(&[1, 2])));
        assert_eq!(waits(other(), new()), None);
        assert_eq!(waits_for_mesh(&[seen(3, true, None)], ClusterId(3)), None, "two clusters");
        assert_eq!(waits(seen(2, false, None), seen(3, true, None)), None, "the other is fenced");

        let fencing = |cluster| Some(vec![(ClusterId(cluster), View::Fenced)]);
        assert_eq!(waits(other(), MeshPeer { knows: fencing(2), ..new() }), None);
        for (other, new, reason) in [
            (seen(2, true, None), new(), "waiting for `c2` to confirm"),
            (other(), seen(3, true, None), "waiting for `c3` to confirm"),
            (seen(2, true, Some(&[1])), new(), "`c2` does not know `c3`"),
            (other(), seen(3, true, Some(&[1])), "`c3` does not know `c2`"),
            (MeshPeer { knows: fencing(3), ..other() }, new(), "flotilla link return c3"),
            (MeshPeer { applied: false, ..other() }, new(), "the groups of `c2`"),
            (other(), MeshPeer { applied: false, ..new() }, "the groups of `c3`"),
        ] {
            let found = waits(other, new).unwrap_or_default();
            assert!(found.contains(reason), "{reason}: {found}");
        }
    }

    #[test]
    fn a_missing_link_is_reported_in_either_direction() {
        let of = |seen: &[MeshPeer], id: u8| gap(seen, ClusterId(id)).unwrap_or_default();
        let whole = [seen(2, true, Some(&[1, 3])), seen(3, true, Some(&[1, 2]))];
        assert_eq!((of(&whole, 2), of(&whole, 3), of(&whole, 9)), Default::default());

        let old = [seen(2, true, Some(&[1])), seen(3, true, Some(&[1, 2]))];
        assert!(of(&old, 3).contains("`c2` does not know `c3`"), "{}", of(&old, 3));
        let new = [seen(2, true, Some(&[1, 3])), seen(3, true, Some(&[1]))];
        assert!(of(&new, 3).contains("`c3` does not know `c2`"), "{}", of(&new, 3));

        let silent = [seen(2, true, None), seen(3, true, None)];
        assert_eq!(of(&silent, 3), "", "a peer that has not answered shows no gap");
        let fenced = [seen(2, false, Some(&[1])), seen(3, true, Some(&[1]))];
        assert_eq!(of(&fenced, 3), "", "a fenced peer does not count");
    }

    #[test]
    fn only_an_earlier_and_wider_group_of_the_same_incarnation_admits_a_child() {
        let origin = |number| Origin { cluster: ClusterId(2), incarnation: Incarnation(number) };
        let (slots, closed) = (SlotRange::partition(0, 2), Default::default());
        let heard = SourceWatermark { origin: origin(1), group: GroupId(5), slots, closed };
        let admits = |incarnation, group, part, of| {
            let slots = SlotRange::partition(part, of);
            may_be_parent(&heard, (origin(incarnation), GroupId(group), slots))
        };
        assert!(admits(1, 9, 1, 4));
        assert!(!admits(2, 9, 1, 4) && !admits(1, 3, 1, 4));
        assert!(!admits(1, 9, 2, 4) && !admits(1, 9, 0, 2));
    }
}
