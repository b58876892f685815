//! The only module that derives facts from English text, as older peers send it.
//!
//! PDs up to release 0.3.0 report no [`Facts`], and read the notices below, so their wording must
//! stay. Refusals are text in every released protocol.
//!
//! Lost leases, stalls and restores cannot be derived, and stay unknown.

use crate::api::{
    ClusterStatus, Facts, HOME_PROBLEM_PREFIX, LinkStatus, Problem, RESTORE_PROBLEM_PREFIX, Topic,
};
use crate::ids::ClusterId;
use crate::refusal::RefusalKind::{self, *};

/// How the notice begins with which a cluster says that it is rejoining its peers by itself.
pub const REJOINING_NOTICE_PREFIX: &str = "rejoining as a standby: ";

/// The notice of a cluster that lets the peer with this name rejoin without an operator.
pub fn expected_return_notice(peer: &str) -> String {
    format!("`{peer}` was fenced by an automatic failover, and may rejoin as a standby by itself")
}

impl Facts {
    pub(crate) fn from_words(status: &ClusterStatus) -> Facts {
        let (peers, problems) = (status.map.peers.iter(), status.problems.iter());
        let notices = status.health.as_ref().map_or(&[][..], |health| &health.notices);
        let expected =
            peers.clone().filter(|it| notices.contains(&expected_return_notice(&it.name)));
        let is_local = |line: &String| {
            ![HOME_PROBLEM_PREFIX, RESTORE_PROBLEM_PREFIX].iter().any(|it| line.starts_with(it))
                && peers.clone().all(|it| it.counts() || !line.contains(&format!("`{}`", it.name)))
        };
        Facts {
            store_lost: match &status.health {
                Some(health) => health.store_lost,
                None => problems.clone().any(|line| line.contains(" has seen map epoch ")),
            },
            expected_returns: expected.map(|peer| peer.id).collect(),
            rejoining: announces_rejoin(notices),
            first_local_problem: problems.clone().position(is_local),
            ..Facts::default()
        }
    }

    /// A problem of a PD up to release 0.5.0, which reports only lists of indexes, or a line that a
    /// tool has added.
    pub(crate) fn problem_by_indexes(&self, index: usize) -> Problem {
        let is_in = |indexes: &[usize]| indexes.contains(&index);
        let may_block = self.first_local_problem.is_some_and(|first| first <= index);
        let topic = match may_block {
            _ if is_in(&self.staging_problems) => Topic::Staging,
            _ if is_in(&self.forwarding_problems) => Topic::Forwarding,
            _ if is_in(&self.member_problems) => Topic::Members,
            true if is_in(&self.region_problems) => Topic::Links,
            false if is_in(&self.region_problems) => Topic::Regions,
            true => Topic::Local,
            false => Topic::Data,
        };
        Problem { topic, ..Problem::default() }
    }
}

/// Whether these notices say that their cluster is rejoining by itself.
pub fn announces_rejoin(notices: &[String]) -> bool {
    notices.iter().any(|notice| notice.starts_with(REJOINING_NOTICE_PREFIX))
}

impl ClusterStatus {
    /// The predecessor of [`Facts::expected_returns`].
    pub fn expects_return(&self, peer: ClusterId) -> bool {
        Facts::from_words(self).expected_returns.contains(&peer)
    }

    /// The predecessor of [`Facts::rejoining`].
    pub fn is_rejoining_by_itself(&self) -> bool {
        Facts::from_words(self).rejoining
    }
}

impl LinkStatus {
    /// The kind of the peer's last refusal.
    pub fn refusal(&self) -> Option<RefusalKind> {
        (!self.state.is_served()).then(|| RefusalKind::of(&self.detail))?
    }
}

impl RefusalKind {
    /// The kind of a refusal; `None` if it needs no special handling.
    pub fn of(reason: &str) -> Option<RefusalKind> {
        let all = [
            PdTooOld,
            NodeTooOld,
            NoNamespace,
            NotSynced,
            Fenced,
            MissingPatchBase,
            Busy,
            NeedsFullSync,
            CutOff,
            Unfinished,
            PeerTooOld,
            ObsoleteMap,
        ];
        all.into_iter().find(|kind| match kind {
            PdTooOld => reason.starts_with(kind.marker()),
            NodeTooOld => reason == kind.marker(),
            Busy => reason.ends_with(kind.marker()),
            Unfinished | PeerTooOld | ObsoleteMap => reason.contains(kind.marker()),
            // These cross a link, and gain context on the way.
            NoNamespace | NotSynced | Fenced | MissingPatchBase | NeedsFullSync | CutOff => {
                reason.contains(kind.marker())
            }
        })
    }
}
