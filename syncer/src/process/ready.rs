//! The syncer's readiness: it follows every group that is assigned to it, and every link that
//! should move does. A standby without groups is ready.

use super::Shared;
use crate::learner::following::Follows;
use flotilla_net::http::Health;
use flotilla_topology::api::LinkState;
use std::time::Instant;

/// Reasons that one answer lists: a thousand groups usually fail for the same one.
const REASONS_MAX: usize = 16;

impl Shared {
    pub(super) fn readiness(&self) -> Health {
        let mut reasons = self.reasons();
        let more = reasons.len().saturating_sub(REASONS_MAX);
        reasons.truncate(REASONS_MAX);
        reasons.extend((more > 0).then(|| format!("and {more} more")));
        let details = serde_json::json!({ "name": self.info.name, "reasons": reasons });
        Health::new(reasons.is_empty(), details)
    }

    fn reasons(&self) -> Vec<String> {
        let Some(map) = self.map.borrow().clone() else {
            return vec!["no map yet: PD has not answered".into()];
        };
        let (now, mut reasons) = (Instant::now(), Vec::new());
        for (group, kept) in self.assignments.lock().iter() {
            let follows = kept.link_views.lock().first().map(|view| view.following.state(now));
            if kept.task.is_finished() || follows.is_none_or(|state| state == Follows::Nothing) {
                reasons.push(format!("group {group} is assigned here but not followed"));
            }
        }
        for link in self.links() {
            if link.state.moves() || matches!(link.state, LinkState::Paused | LinkState::Fenced) {
                continue;
            }
            let peer = map.peer(link.peer);
            let peer = peer.map_or_else(|| link.peer.to_string(), |peer| peer.name.clone());
            let (group, state, detail) = (link.group, link.state.word(), link.detail);
            reasons.push(format!("the link of group {group} to `{peer}` is {state}: {detail}"));
        }
        reasons
    }
}
