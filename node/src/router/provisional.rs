//! Gets provisional replies for a connection that has more to execute, in a home that waits for a
//! peer cluster. Such writes are not batched with those of other clients.

use crate::router::{Router, Target};
use crate::server::{BatchLimits, GroupKeys, Releases, SessionView};
use flotilla_group::messages::exec::Outcome;
use flotilla_protocol::command::Command;
use flotilla_topology::api::ClusterMap;
use flotilla_topology::features::Feature;
use flotilla_topology::ids::GroupId;

impl Router {
    /// Where the releases of a batch go, if its writes at this leader get provisional replies.
    #[inline]
    pub(super) fn releases_for<'l>(
        &self,
        map: &ClusterMap,
        session: SessionView,
        leader: &Target,
        limits: &'l BatchLimits,
    ) -> Option<&'l Releases> {
        limits.releases.as_deref().filter(|releases| {
            map.home_of(session.namespace).is_some()
                && releases.is_open()
                && (matches!(leader, Target::Local(_)) || self.routes.level().has(Feature::Series))
                && self.routes.forwarding.waiting_homes.lock().contains_key(&session.namespace)
        })
    }

    /// Makes one attempt at commands with a write among them.
    pub(super) async fn exec_provisionally(
        &self,
        map: &ClusterMap,
        (group, leader): (GroupId, &Target),
        commands: &[Command],
        releases: &Releases,
    ) -> Vec<Outcome> {
        let Some(keys) = GroupKeys::of(map, group) else { return Vec::new() };
        let (outcomes, release) = match leader {
            Target::Local(leader) => leader.exec_provisionally(commands.to_vec()).await,
            Target::Node(node) => self.leaders.forward_provisionally(group, node, commands).await,
            Target::Unknown => (Vec::new(), None),
        };
        if let Some(release) = release {
            releases.push(keys, release);
        }
        outcomes
    }
}
