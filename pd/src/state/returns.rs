//! What this PD allows a peer that an automatic failover has fenced, so that the peer can rejoin
//! as a standby without an operator. See `crate::standby` for the other side.
//!
//! The permission is stored with the fence. It ends when the peer is live again, or when an operator
//! fences the peer. None of the allowed requests moves a home or fences a cluster.
//!
//! A peer that is not fenced has the same permission while its copy of an automatic namespace has
//! gone back, so that an incomplete standby can refill itself.

use super::{Done, Refusal, State, refuse};
use flotilla_topology::api::{
    ClusterHealth, Facts, LinkOp, LinkReason, PdRequest, PeerCluster, Standing,
};
use flotilla_topology::ids::ClusterId;
use flotilla_topology::regions::expected_return_notice;
use std::collections::BTreeMap;
use std::sync::Arc;

/// A PD repeats its notices every second. They are dropped after this long.
const NOTICES_KEPT_MS: u64 = 5_000;
/// PDs whose notices are kept.
const REPORTERS_MAX: usize = 16;
/// Notices of one PD that are kept.
const NOTICES_MAX: usize = 16;
/// Longer notices are cut off.
const NOTICE_CHARS_MAX: usize = 2_000;

/// What each PD of this cluster has reported about the cluster's own return.
pub(super) type Notices = BTreeMap<String, Arc<ReturnReport>>;

#[derive(Debug)]
pub(super) struct ReturnReport {
    at_ms: u64,
    lines: Vec<String>,
    stage: ReturnStage,
}

/// How far a PD is in its cluster's automatic return. Unless it is idle, its first notice says so.
/// The others are about its cut-off files.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReturnStage {
    /// No peer expects the cluster, or this PD does not lead.
    Idle,
    /// It is rejoining the cluster, and needs no operator so far.
    Rejoining,
    /// It needs an operator.
    Blocked,
}

impl State {
    /// Fences a peer for an automatic failover. A fence that an operator has set stays theirs.
    pub(super) fn fence_until_return(&mut self, peer: ClusterId) {
        if self.durable.counting_peers().any(|it| it.id == peer) {
            self.fence(peer);
            self.record_mut(peer).may_return = true;
            self.spare(peer);
        }
    }

    pub(super) fn expected_peers(&self) -> impl Iterator<Item = &PeerCluster> {
        let allowed = self.durable.peers.values().filter(|it| it.may_return && it.gone.is_none());
        allowed.map(|record| &record.peer).filter(|peer| peer.standing != Standing::Live)
    }

    /// Handles a request of the PD of another cluster.
    pub(super) fn request_of_peer(
        &mut self,
        from: ClusterId,
        request: PdRequest,
    ) -> Result<Done, Refusal> {
        let own = &self.settings.name;
        let rolled_back = self.rolled_back_peer(from);
        let peer = self.expected_peers().find(|it| it.id == from).or(rolled_back);
        let Some(name) = peer.map(|it| &it.name) else {
            refuse!("`{own}` has not fenced cluster {from} in an automatic failover");
        };
        let is_allowed = match &request {
            PdRequest::Link { peer, op: LinkOp::Return, .. } => {
                self.find(peer).is_ok_and(|record| record.peer.id == from)
            }
            // The survivors exchange what each has received from it.
            PdRequest::Link { op: LinkOp::Merge, .. } => true,
            // A home stays here, above an assignment that only the peer has heard of.
            PdRequest::SetHome { name, home, failed_over_from } => {
                let known = self.map.home_named(name).map(|known| known.home.cluster);
                let stays = known == Some(home.cluster) && home.cluster == self.settings.cluster;
                stays && *failed_over_from == Some(from)
            }
            _ => false,
        };
        if !is_allowed {
            refuse!("`{name}` may ask `{own}` only for what its own rejoin needs");
        }
        if rolled_back.is_some()
            && matches!(request, PdRequest::Link { op: LinkOp::Return, dry_run: true, .. })
        {
            // The peer only checks its permission: there is no fence to lift.
            return Ok(Done::Plan { lines: Vec::new(), done: false });
        }
        match request {
            PdRequest::Link { peer, op: LinkOp::Merge, dry_run: false }
                if self.behind().is_none() =>
            {
                self.merge_changes(&peer)
            }
            request => self.request(0, request),
        }
    }

    /// A live peer to which the link of an automatic namespace has stopped, because it lost state.
    fn rolled_back_peer(&self, id: ClusterId) -> Option<&PeerCluster> {
        let is_automatic = |group| {
            let namespace = self.durable.groups.get(&group).map(|it| it.namespace);
            namespace
                .is_some_and(|id| self.is_automatic(&self.durable.namespaces[&id].info.spec.name))
        };
        let is_stopped = self.links().iter().any(|it| {
            it.peer == id
                && it.is_stopped_by(LinkReason::ReceiverRolledBack)
                && is_automatic(it.group)
        });
        self.durable.counting_peers().find(|peer| peer.id == id && is_stopped)
    }

    pub(super) fn take_return_notices(
        &mut self,
        pd: String,
        lines: &[String],
        stage: ReturnStage,
    ) -> Done {
        let (now_ms, known) = (self.live.now_ms, &mut self.live.return_notices);
        known.retain(|name, it| *name != pd && now_ms - it.at_ms < NOTICES_KEPT_MS);
        if known.len() < REPORTERS_MAX {
            let cut = |line: &String| line.chars().take(NOTICE_CHARS_MAX).collect();
            let lines = lines.iter().take(NOTICES_MAX).map(cut).collect();
            known.insert(pd, Arc::new(ReturnReport { at_ms: now_ms, lines, stage }));
        }
        Done::Plain
    }

    pub(super) fn return_notices(&self, lines: &mut Vec<String>) {
        lines.extend(self.expected_peers().map(|peer| expected_return_notice(&peer.name)));
        lines.extend(self.expected_peers().filter_map(|peer| {
            Some(format!(
                "tombstones and expired keys of `{}` are kept for `{}`; if that cluster is lost for \
                 good, see \"Remove a region\" in the manual",
                self.spared_names(peer.id)?,
                peer.name
            ))
        }));
        lines.extend(self.return_reports().flat_map(|report| report.lines.clone()));
    }

    pub(super) fn is_rejoining(&self) -> bool {
        self.return_reports().any(|it| it.stage == ReturnStage::Rejoining)
    }

    pub(super) fn note_return(&self, facts: &mut Facts) {
        facts.rejoining = self.is_rejoining();
        facts.may_rejoin = self.return_reports().all(|it| it.stage != ReturnStage::Blocked);
        facts.settling = self.live.settling.lasts(self.live.now_ms);
        facts.reconnecting = self.live.settling.reconnecting(self.live.now_ms);
        facts.cut_off_files = self
            .return_reports()
            .any(|it| it.lines.len() > usize::from(it.stage != ReturnStage::Idle));
    }

    /// For a cluster without problems. A rejoin reports its last step until it has seen live links
    /// for some seconds.
    pub(super) fn omit_rejoin_progress(&self, health: &mut ClusterHealth) {
        for report in self.return_reports().filter(|it| it.stage == ReturnStage::Rejoining) {
            health.notices.retain(|notice| report.lines.first() != Some(notice));
        }
    }

    fn return_reports(&self) -> impl Iterator<Item = &Arc<ReturnReport>> {
        self.live.return_notices.values().filter(|it| self.live.now_ms - it.at_ms < NOTICES_KEPT_MS)
    }
}
