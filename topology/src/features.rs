//! What each format level adds, by name. Code asks for a [`Feature`], and only codecs name levels.
//!
//! A row decides once whether linked clusters must have the level too. [`Policy::allows`] and
//! [`ClusterMap::allows`] follow it. [`FormatLevel::has`] is for the level of one member or peer,
//! and for the part of a linked feature that stays within a cluster.

use crate::api::ClusterMap;
use crate::policy::{FormatLevel, Policy};
use std::fmt;

/// Who must have the level of a feature.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    /// Every member of this cluster.
    Cluster,
    /// Also every linked cluster, if the namespace is synced.
    Linked,
}

/// Declares [`Feature`]. The text of a row is its name in the manual's table of levels.
macro_rules! features {
    ($($feature:ident: $level:ident, $scope:ident, $name:literal;)*) => {
        /// Something that earlier releases cannot read or do.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        #[non_exhaustive]
        pub enum Feature {
            $(#[doc = $name] $feature,)*
        }

        impl Feature {
            /// By level and scope.
            pub const ALL: &[Feature] = &[$(Feature::$feature),*];

            #[inline]
            const fn row(self) -> (FormatLevel, Scope, &'static str) {
                match self {
                    $(Feature::$feature => (FormatLevel::$level, Scope::$scope, $name),)*
                }
            }
        }
    };
}

features! {
    CommandsOf020:      TWO,   Cluster, "most commands of 0.2.0, `FLUSHDB`, `FLUSHALL`, `MOVE`";
    NamespaceOptions:   TWO,   Cluster, "namespace options";
    Users:              TWO,   Cluster, "users";
    Archives:           TWO,   Cluster, "archives and restores";
    Operations:         TWO,   Cluster, "moving replicas and changing members";
    Recovery:           TWO,   Cluster, "recovering lost or emptied nodes";
    ShippedCommands:    TWO,   Linked,  "streams and field expiry";
    Homes:              TWO,   Linked,  "homes";
    MeshMessages:       TWO,   Linked,  "messages across clusters";
    ChunkedStrings:     TWO,   Linked,  "chunked strings";
    Colocation:         TWO,   Linked,  "colocation and prefix routing";

    RestoresInPlace:    THREE, Cluster, "restores in place";
    DeletionNotes:      THREE, Cluster, "notes of flushes in archives";
    AutomaticFailover:  THREE, Linked,  "automatic failover";
    Definitions:        THREE, Linked,  "`follow_definitions`";
    Rewinds:            THREE, Linked,  "a failback that replaces only what differs";
    LostState:          THREE, Linked,  "closing an old or wiped home";
    OrderedMoves:       THREE, Linked,  "the order of a `MOVE`'s parts";

    CommandsOf040:      FOUR,  Cluster, "`MSETEX`, `XDELEX`, `XACKDEL`";
    LargeTransactions:  FOUR,  Cluster, "transactions on all keys or over 8,192 commands";
    LoadBalancing:      FOUR,  Cluster, "balancing by size and load";
    ScriptControl:      FOUR,  Cluster, "`SCRIPT KILL` and `lua-time-limit` on other nodes";
    RebuildMarks:       FOUR,  Cluster, "marks of rebuilds";
    AuditCheckpoints:   FOUR,  Cluster, "anti-entropy checkpoints";
    StrictHomes:        FOUR,  Linked,  "`--strict`";
    DatabaseSets:       FOUR,  Linked,  "sets of databases";
    SparedNamespaces:   FOUR,  Linked,  "spared namespaces";
    OlderCopies:        FOUR,  Linked,  "detecting older copies";
    LargeCommands:      FOUR,  Linked,  "large commands";
    SharedGroups:       FOUR,  Linked,  "consumer groups without a home";
    MergedUsers:        FOUR,  Linked,  "merging users";
    AwaitedDefinitions: FOUR,  Linked,  "waiting for definitions";
    MergeRulesOf040:    FOUR,  Linked,  "the merge rules of 0.4.0";

    Splits:             FIVE,  Cluster, "splits";
    NewCopies:          FIVE,  Cluster, "`--from-peers`";
    SizeLimits:         FIVE,  Cluster, "size limits";
    FreeSpaceMoves:     FIVE,  Cluster, "moves off full nodes";
    UnconfirmedMarks:   FIVE,  Cluster, "marks of unacknowledged cut-off writes";
    DeferredWatermarks: FIVE,  Cluster, "deferred watermarks";
    CompactSketches:    FIVE,  Cluster, "compact HyperLogLogs";
    FastTrims:          FIVE,  Cluster, "fast unsynced trims, and ranks";
    Uploads:            FIVE,  Cluster, "`RESTORE` in parts";
    Claims:             FIVE,  Cluster, "old values and resends of large commands";
    LinkedSplits:       FIVE,  Linked,  "splits of synced namespaces";
    Forwarding:         FIVE,  Linked,  "write forwarding";
    AloneAfter:         FIVE,  Linked,  "`--alone-after`";
    LosslessTakeovers:  FIVE,  Linked,  "proof of a lossless takeover";
    IncompleteCopies:   FIVE,  Linked,  "marks of incomplete copies";
    ChangedKeys:        FIVE,  Linked,  "comparing only changed keys";
    RemoteOldValues:    FIVE,  Linked,  "old values in other regions";
    EarlierExpiries:    FIVE,  Linked,  "collecting a collection that keeps expiring";
    MergeRulesOf050:    FIVE,  Linked,  "the merge rules of 0.5.0";

    WaitingClaims:      SIX,   Cluster, "transactions and scripts that wait for a large command";
    GateReports:        SIX,   Cluster, "every node knowing why writes are refused";
    LostHistories:      SIX,   Cluster, "rejoins after a rebuild";
    ReplacedCopies:     SIX,   Cluster, "giving an unused copy other partitions";
    StoredComparisons:  SIX,   Cluster, "resuming a forced rejoin";
    Series:             SIX,   Cluster, "pipelined transactions and overlapping batches through other nodes";
    StoredEvents:       SIX,   Cluster, "events in PD's store";
    CollectedDeletes:   SIX,   Linked,  "collected deletes in cut-off files";
    RefillTombstones:   SIX,   Linked,  "deletes in refills";
    CounterExpiry:      SIX,   Linked,  "the expiry of a surviving hash counter";
    ForwardFrames:      SIX,   Linked,  "shared frames and reads at the home on the forwarding port";
}

/// A feature is refused until some members have been upgraded. It is displayed as what the feature
/// needs. The alternate form has no backticks, as in replies to Redis clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct MissingLevel {
    level: FormatLevel,
    /// [`Scope::Linked`] if this cluster has the level.
    lacking: Scope,
}

impl fmt::Display for MissingLevel {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let who = match self.lacking {
            Scope::Cluster => "every member of this cluster",
            Scope::Linked => "every linked cluster",
        };
        let quote = if out.alternate() { "" } else { "`" };
        let level = self.level;
        write!(out, "format level {level}: upgrade {who} first (see {quote}flotilla status{quote})")
    }
}

impl Feature {
    /// The level that has added it.
    #[inline]
    pub const fn level(self) -> FormatLevel {
        self.row().0
    }

    /// Who must have that level.
    pub const fn scope(self) -> Scope {
        self.row().1
    }

    /// Its name in the manual.
    pub const fn name(self) -> &'static str {
        self.row().2
    }

    /// Checks it against the level of a cluster, and the lowest one among its peers.
    #[inline]
    pub fn check(self, own: FormatLevel, peers: FormatLevel) -> Result<(), MissingLevel> {
        let lacking = match self.row() {
            (level, ..) if own < level => Scope::Cluster,
            (level, Scope::Linked, _) if peers < level => Scope::Linked,
            _ => return Ok(()),
        };
        Err(MissingLevel { level: self.level(), lacking })
    }
}

impl FormatLevel {
    /// Whether a member or a cluster at this level knows a feature.
    #[doc(hidden)]
    #[inline]
    pub fn has(self, feature: Feature) -> bool {
        self >= feature.level()
    }

    /// The same for a cluster, with the reason if it does not.
    #[doc(hidden)]
    pub fn require(self, feature: Feature) -> Result<(), MissingLevel> {
        feature.check(self, self)
    }
}

impl Policy {
    /// Whether the namespace may use a feature.
    #[doc(hidden)]
    #[inline]
    pub fn allows(&self, feature: Feature) -> bool {
        self.require(feature).is_ok()
    }

    /// The same, with the reason if it may not.
    #[doc(hidden)]
    #[inline]
    pub fn require(&self, feature: Feature) -> Result<(), MissingLevel> {
        feature.check(self.level, self.shipped_level)
    }
}

impl ClusterMap {
    /// Whether every namespace may use a feature. A peer that was never heard does not count.
    #[doc(hidden)]
    #[inline]
    pub fn allows(&self, feature: Feature) -> bool {
        self.require(feature).is_ok()
    }

    /// The same, with the reason if they may not.
    #[doc(hidden)]
    #[inline]
    pub fn require(&self, feature: Feature) -> Result<(), MissingLevel> {
        let peers = (feature.scope() == Scope::Linked).then(|| self.lowest_peer_level()).flatten();
        feature.check(self.level, peers.unwrap_or(self.level))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::PeerCluster;
    use crate::ids::ClusterId;

    #[test]
    fn only_a_linked_feature_waits_for_peers_and_the_error_names_who_must_upgrade() {
        let mut map = ClusterMap::new(ClusterId(1), "east");
        map.peers.push(PeerCluster { id: ClusterId(2), ..PeerCluster::default() });
        map.peer_levels.insert(ClusterId(2), FormatLevel::FOUR);
        map.level = FormatLevel::FIVE;
        assert!(map.allows(Feature::SizeLimits) && map.allows(Feature::StrictHomes));
        assert_eq!(
            format!("{:#}", map.require(Feature::Forwarding).unwrap_err()),
            "format level 5: upgrade every linked cluster first (see flotilla status)"
        );
        assert_eq!(
            map.require(Feature::CollectedDeletes).unwrap_err().to_string(),
            "format level 6: upgrade every member of this cluster first (see `flotilla status`)"
        );
    }
}
