//! The refusals that the receiving process acts on.
//!
//! A refusal is sent as a line for the operator, and every release recognises its kind by a marker
//! in that line. The markers are therefore part of the wire format. This module writes these
//! lines, `older_peers` parses them, and other code matches on [`RefusalKind`].

use crate::ids::{ClusterId, GroupId};
use crate::policy::FormatLevel;

/// Why a request was refused.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum RefusalKind {
    /// PD runs a release that does not know the request.
    PdTooOld,
    /// A node runs a release that does not know the request.
    NodeTooOld,
    /// The receiving cluster has no such namespace.
    NoNamespace,
    /// The receiving cluster does not sync the namespace.
    NotSynced,
    /// The receiving cluster has fenced the sender.
    Fenced,
    /// The receiver cannot apply a patch to a large string, and needs a full sync.
    MissingPatchBase,
    /// The node is busy, and the same request can succeed later.
    Busy,
    /// The receiver takes no log from this group before a full sync.
    NeedsFullSync,
    /// One side may hold writes that the namespace's home must not get.
    CutOff,
    /// A group has only a part of its data, and must not be copied yet.
    Unfinished,
    /// The sender has values that the receiving cluster's release cannot read.
    PeerTooOld,
    /// A syncer's map is from before its cluster was restored or created again.
    ObsoleteMap,
}

use RefusalKind::{
    Busy, CutOff, Fenced, MissingPatchBase, NeedsFullSync, NoNamespace, NodeTooOld, NotSynced,
    ObsoleteMap, PdTooOld, PeerTooOld, Unfinished,
};

impl RefusalKind {
    /// Whether the receiving cluster takes no part in replicating the namespace.
    pub fn is_not_replicated(self) -> bool {
        matches!(self, NoNamespace | NotSynced)
    }

    /// The text by which every release recognises this kind.
    pub const fn marker(self) -> &'static str {
        match self {
            PdTooOld => "PD cannot read the request",
            NodeTooOld => "the node runs an earlier release",
            NoNamespace => " here: create it first",
            NotSynced => " is not synced here",
            Fenced => "this cluster has fenced yours",
            MissingPatchBase => "lacks the value that a patch changes",
            Busy => "ask again later",
            NeedsFullSync => "the receiver needs a full sync before the log",
            CutOff => "may hold writes that were cut off",
            Unfinished => " has not finished: ",
            PeerTooOld => " has values that need format level ",
            ObsoleteMap => " must discard its map",
        }
    }
}

/// The line for [`RefusalKind::PdTooOld`], with PD's decoding error.
pub fn pd_too_old(error: &str) -> String {
    format!("{}: {error}", PdTooOld.marker())
}

/// The line for [`RefusalKind::NodeTooOld`].
pub fn node_too_old() -> String {
    NodeTooOld.marker().to_owned()
}

/// The line for [`RefusalKind::PeerTooOld`].
pub fn peer_too_old(
    namespace: &str,
    needed: FormatLevel,
    peer: &str,
    level: FormatLevel,
) -> String {
    format!(
        "namespace `{namespace}`{}{needed}, but cluster `{peer}` is at level {level}: upgrade \
         every member of that cluster",
        PeerTooOld.marker()
    )
}

/// The line for [`RefusalKind::ObsoleteMap`]. A syncer before release 0.6.0 does not act on it.
#[doc(hidden)]
pub fn obsolete_map(syncer: &str) -> String {
    format!(
        "syncer `{syncer}`{}, which is from before the cluster was restored or recreated: if this \
         lasts, stop the syncer, delete map.json in its `dir`, and start it again",
        ObsoleteMap.marker()
    )
}

/// The line for [`RefusalKind::NoNamespace`].
pub fn no_namespace(name: &str) -> String {
    format!("no namespace `{name}`{}", NoNamespace.marker())
}

/// A syncer's line for [`RefusalKind::NotSynced`].
pub fn namespace_not_synced(name: &str) -> String {
    format!(
        "namespace `{name}`{}: run `flotilla namespace sync {name}` on the receiving cluster",
        NotSynced.marker()
    )
}

/// A group leader's line for [`RefusalKind::NotSynced`].
pub fn group_not_synced(group: GroupId) -> String {
    format!(
        "group {group}{}: enable sync with `flotilla namespace sync`; if you already have, the \
         group's leader will apply it shortly",
        NotSynced.marker()
    )
}

/// The line for [`RefusalKind::Fenced`].
pub fn fenced() -> String {
    format!("{}: yours must rejoin", Fenced.marker())
}

/// The line for [`RefusalKind::MissingPatchBase`].
pub fn missing_patch_base() -> String {
    format!("the receiver {}: it needs a full sync", MissingPatchBase.marker())
}

/// The line for [`RefusalKind::NeedsFullSync`].
pub fn needs_full_sync() -> String {
    NeedsFullSync.marker().to_owned()
}

/// The line for [`RefusalKind::CutOff`]. `side` is "sending" or "receiving".
pub fn cut_off(side: &str) -> String {
    format!("the {side} cluster {} from the home", CutOff.marker())
}

/// The line for a rewind whose source may lack rows. It has no kind.
pub fn incomplete_source() -> String {
    "the receiver keeps its copy, because the sender's may be incomplete".to_owned()
}

const REJOINING: &str = "the group is rejoining: it needs a full sync from clusters ";

/// The line from a group that gives no sync snapshot until it has the state of these clusters.
#[doc(hidden)]
pub fn rejoining(owed: impl IntoIterator<Item = ClusterId>) -> String {
    let owed = Vec::from_iter(owed.into_iter().map(|id| id.to_string()));
    format!("{REJOINING}{} first", owed.join(", "))
}

/// Whether a line has that refusal, and it names this cluster.
#[doc(hidden)]
pub fn is_rejoin_waiting_for(line: &str, cluster: ClusterId) -> bool {
    let owed = line.split_once(REJOINING).and_then(|(_, rest)| rest.split_once(" first"));
    owed.is_some_and(|(ids, _)| ids.split(", ").any(|id| id == cluster.to_string()))
}

/// The line for [`RefusalKind::Busy`] from a group that another cluster is rewinding.
pub fn rewinding_to(source: ClusterId) -> String {
    format!("the receiver is being rewound to cluster {source}: {}", Busy.marker())
}

/// The line for [`RefusalKind::Busy`] from a node that has reached its limit of sync snapshots.
pub fn too_many_snapshots(limit: usize) -> String {
    format!("{limit} sync snapshots are already being read here: {}", Busy.marker())
}

/// The line for [`RefusalKind::Busy`] from a group that has applied only a part of a large command.
pub fn installing() -> String {
    format!("the group is finishing a large command: {}", Busy.marker())
}

/// The line for writes of another cluster that do not fit. It has no kind.
pub fn disk_full() -> String {
    "the receiver's disks are nearly full: free space there. If you delete keys in the sending \
     cluster, `flotilla link merge` there sends the deletes ahead of this backlog"
        .to_owned()
}

/// The line for [`RefusalKind::Unfinished`]. `what` names the work that is filling the group.
pub fn unfinished(what: &str, remedy: &str) -> String {
    format!("{what}{}{remedy}", Unfinished.marker())
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    #[test]
    fn refusals_keep_the_markers_that_released_peers_match() {
        for (line, kind, released) in [
            (pd_too_old("x"), PdTooOld, "PD cannot read the request: x"),
            (node_too_old(), NodeTooOld, "the node runs an earlier release"),
            (no_namespace("a"), NoNamespace, "no namespace `a` here: create it first"),
            (namespace_not_synced("a"), NotSynced, "namespace `a` is not synced here"),
            (group_not_synced(GroupId(1)), NotSynced, " is not synced here"),
            (
                peer_too_old("a", FormatLevel::FOUR, "west", FormatLevel::THREE),
                PeerTooOld,
                "`a` has values that need format level 4",
            ),
            (fenced(), Fenced, "this cluster has fenced yours"),
            (missing_patch_base(), MissingPatchBase, "lacks the value that a patch changes"),
            (too_many_snapshots(16), Busy, "ask again later"),
            (unfinished("a restore into it", "repeat"), Unfinished, "it has not finished: repeat"),
        ] {
            assert!(line.contains(released), "{line}");
            assert_eq!([RefusalKind::of(&line), RefusalKind::of(released)], [Some(kind); 2]);
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(7), ..Default::default() })]

        #[test]
        fn a_rejoin_waits_for_exactly_the_clusters_that_it_names(
            owed in prop::collection::vec(any::<u8>(), 0..5),
            context in "\\PC{0,12}",
        ) {
            let line = format!("{context}: {} {context}", rejoining(owed.iter().map(|id| ClusterId(*id))));
            for id in 0..=u8::MAX {
                prop_assert_eq!(is_rejoin_waiting_for(&line, ClusterId(id)), owed.contains(&id));
                prop_assert!(!is_rejoin_waiting_for(&context, ClusterId(id)));
            }
        }

        #[test]
        fn added_context_keeps_the_kind(name in "[a-z0-9_-]{1,20}", context in "\\PC{0,12}") {
            prop_assert_eq!(RefusalKind::of(&context), None);
            for line in [no_namespace(&name), namespace_not_synced(&name), fenced()] {
                let wrapped = format!("{context}: {line} ({context})");
                prop_assert_eq!(RefusalKind::of(&wrapped), RefusalKind::of(&line));
            }
        }
    }
}
