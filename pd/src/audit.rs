//! Describes the administrative calls to PD as events. No I/O.
//!
//! Dry runs, reads and the reports of members are none. Nodes record the calls that they pass on,
//! because only they know the client.

use flotilla_base::clock::wall_ms;
use flotilla_failover::messages::Change;
use flotilla_topology::api::{
    Call, ClusterMap, CopyStep, Event, EventCaller, EventKind, LinkOp, MaxSize, PdRequest,
    ScheduleRequest, SplitRequest,
};
use flotilla_topology::ids::{ClusterId, Identity, Role};
use flotilla_topology::units::format_size;

/// Who has sent a request.
pub(crate) struct Sender {
    pub identity: Identity,
    pub address: String,
}

impl Sender {
    /// The event of an action of this sender. `detail` is for operators only.
    pub fn event(&self, action: String, detail: String) -> Event {
        let mut caller = EventCaller::new(&self.identity.name, self.address.clone());
        caller.detail = detail;
        Event::of_call(EventKind::Operator, wall_ms(), action + ".", caller)
    }

    /// The event of a call, if that is an operator's change.
    pub fn event_of(&self, call: &Call, map: &ClusterMap) -> Option<Event> {
        if self.identity.role != Role::Client {
            return None;
        }
        let users = match &call.base.request {
            PdRequest::ChangeUsers { changes } => changes.iter().map(|it| &*it.name).collect(),
            _ => Vec::new(),
        };
        Some(self.event(action(call, map)?, users.join(" ")))
    }
}

/// The name of this cluster or a peer, or else its id.
pub(crate) fn cluster_name(map: &ClusterMap, id: ClusterId) -> String {
    match map.peer(id) {
        Some(peer) => peer.name.clone(),
        None if id == map.cluster => map.name.clone(),
        None => id.to_string(),
    }
}

fn action(call: &Call, map: &ClusterMap) -> Option<String> {
    use PdRequest::*;
    Some(match &call.base.request {
        Link { dry_run: true, .. }
        | ConfigureNamespace { dry_run: true, .. }
        | SyncNamespace { dry_run: true, .. }
        | ReplaceNode { dry_run: true, .. }
        | Schedule { dry_run: true, .. } => return None,
        ForceRecover { recovery } if recovery.dry_run => return None,
        CreateNamespace { spec }
        | CreateNamespaceWithOptions { spec, .. }
        | CreateHomeNamespace { spec, .. } => format!("Create namespace `{}`", spec.name),
        DropNamespace { name } => format!("Drop namespace `{name}`"),
        SyncNamespace { name, .. } => format!("Sync namespace `{name}`"),
        ConfigureNamespace { name, colocated, publish, .. } => {
            let options = [
                colocated.map(|on| format!("colocation {}", if on { "on" } else { "off" })),
                publish.map(|scope| format!("publish {}", serde_json::json!(scope))),
            ];
            match joined(options) {
                Some(options) => format!("Alter namespace `{name}`: {options}"),
                None => carried_action(name, call)?,
            }
        }
        SetHome { name, home, failed_over_from } => {
            let home = cluster_name(map, home.cluster);
            match failed_over_from.map(|old| cluster_name(map, old)) {
                Some(old) => format!("Fail `{name}` over from `{old}` to `{home}`"),
                None => format!("Make `{home}` the home of `{name}`"),
            }
        }
        DiscardCutOff { name, .. } => format!("Rewind namespace `{name}` at the next rejoin"),
        Link { peer, op, .. } => {
            let by_id = map.peers.iter().find(|it| it.id.to_string() == *peer);
            let known = map.peers.iter().find(|it| it.name == *peer).or(by_id);
            link_action(known.map_or(peer, |it| &it.name), op)
        }
        PeerLive { peer } => format!("Count peer `{}` as live", cluster_name(map, *peer)),
        Schedule { request, .. } => schedule_action(request),
        ReplaceNode { name, .. } => format!("Replace node `{name}`"),
        RemoveNode { name } => format!("Remove node `{name}`"),
        RemoveSyncer { name } => format!("Remove syncer `{name}`"),
        RemovePd { name } => format!("Remove PD `{name}`"),
        ForceRecover { recovery } => {
            format!("Force a recovery without `{}`", recovery.lost.join("`, `"))
        }
        ChangeUsers { changes } if changes.iter().all(|it| it.to.is_none()) => {
            "Delete users".to_owned()
        }
        ChangeUsers { .. } => "Set users".to_owned(),
        RestoreUsers { .. } => "Restore all users".to_owned(),
        ResetUsers => "Reset all users".to_owned(),
        RegisterNode { .. }
        | RegisterSyncer { .. }
        | NodeHeartbeat { .. }
        | PdHeartbeat { .. }
        | SyncerHeartbeat { .. }
        | NodeLeaves { .. }
        | NodeStorage { .. }
        | WatchMap { .. }
        | WatchAssignments { .. }
        | LearnerReady { .. }
        | RenewTenure { .. }
        | GetUsers
        | Status => return None,
    })
}

fn joined(parts: impl IntoIterator<Item = Option<String>>) -> Option<String> {
    parts.into_iter().flatten().reduce(|all, next| format!("{all}, {next}"))
}

/// What travels beside a `ConfigureNamespace`. The inner steps of a command are no actions.
fn carried_action(name: &str, call: &Call) -> Option<String> {
    Some(match (call.max_size, call.split, call.copy_step) {
        (Some(MaxSize::Bytes(bytes)), ..) => {
            format!("Limit namespace `{name}` to {}", format_size(bytes))
        }
        (Some(_), ..) => format!("Remove the size limit of namespace `{name}`"),
        (_, Some(SplitRequest::Start { partitions, .. }), _) => {
            format!("Split namespace `{name}` into {partitions} partitions")
        }
        (_, Some(SplitRequest::Cancel), _) => format!("Cancel the split of namespace `{name}`"),
        (.., Some(CopyStep::Adopt { .. })) => format!("Give `{name}` the options of its peers"),
        (.., Some(CopyStep::Replace { .. })) => format!("Replace the unused copy of `{name}`"),
        _ if call.end_loading => format!("End the loading of namespace `{name}`"),
        _ => return None,
    })
}

fn link_action(peer: &str, op: &LinkOp) -> String {
    match op {
        LinkOp::Pause => format!("Pause the link to `{peer}`"),
        LinkOp::Resume => format!("Resume the link to `{peer}`"),
        LinkOp::Rewind => format!("Rewind the link to `{peer}`"),
        LinkOp::Merge => format!("Run a full sync to `{peer}`"),
        LinkOp::Remove => format!("Remove the link to `{peer}`"),
        LinkOp::Add { peer } => format!("Add a link to `{}`", peer.name),
        LinkOp::Fence => format!("Fence `{peer}`"),
        LinkOp::Return => format!("Let `{peer}` return"),
        LinkOp::Rejoin { incarnation } => format!("Rejoin the peers at incarnation {incarnation}"),
    }
}

fn schedule_action(request: &ScheduleRequest) -> String {
    match request {
        ScheduleRequest::Drain { node } => format!("Drain node `{node}`"),
        ScheduleRequest::Undrain { node } => format!("Undrain node `{node}`"),
        ScheduleRequest::Alter { namespace, replicas, datacenters, leader_datacenter } => {
            let changes = [
                replicas.map(|count| format!("replicas {count}")),
                datacenters.as_ref().map(|all| format!("datacenters {}", serde_json::json!(all))),
                leader_datacenter.as_ref().map(|name| format!("leader datacenter {name:?}")),
            ];
            format!("Alter namespace `{namespace}`: {}", joined(changes).unwrap_or_default())
        }
        ScheduleRequest::TransferLeader { group, node: Some(node) } => {
            format!("Let `{node}` lead group {group}")
        }
        ScheduleRequest::TransferLeader { group, node: None } => {
            format!("Let PD choose the leader of group {group}")
        }
        ScheduleRequest::SetPaused { paused: true } => "Pause automatic moves".to_owned(),
        ScheduleRequest::SetPaused { paused: false } => "Resume automatic moves".to_owned(),
        ScheduleRequest::Cancel { operation } => format!("Cancel operation {operation}"),
    }
}

/// A change of a failover policy, with the flags of `flotilla namespace home`.
pub(crate) fn policy_action(change: &Change) -> Option<String> {
    let flags = match change.automatic {
        _ if change.dry_run => return None,
        false => format!("--manual{}", if change.forced { " --force" } else { "" }),
        true => format!(
            "--auto --max-loss {}ms --wait-regions {}{}{}",
            change.max_loss_ms,
            u8::from(change.waits),
            change.strict.map_or("", |strict| if strict { " --strict" } else { " --no-strict" }),
            change.alone_after_ms.map(|ms| format!(" --alone-after {ms}ms")).unwrap_or_default()
        ),
    };
    Some(format!("Set the failover of `{}` to `{flags}`", change.namespace))
}
