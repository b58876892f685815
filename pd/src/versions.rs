//! The version of each member, whether it lacks a password, its locked keys, its checkpoints and
//! the bandwidth caps that it has reached, from its heartbeats. No decision depends on these, so
//! they are kept beside the state machine and added to the status on the way out.

use crate::checkpoints;
use flotilla_topology::api::{
    Call, ClusterMap, ClusterStatus, Facts, LockedKey, MemberVersion, NodeCheckpoint, PdRequest,
    RESTORE_PROBLEM_PREFIX, RewindCheckpoint, VERSION,
};
use flotilla_topology::ids::{Identity, Role};
use flotilla_topology::regions::cap_notices;
use parking_lot::Mutex;
use std::collections::BTreeMap;

/// More than a cluster can have. A standby prunes nothing, so it needs a limit.
const MEMBERS_MAX: usize = 512;
/// The most peers that a cluster can have. Further caps are dropped.
const CAPS_MAX: usize = 254;
/// Longer versions are cut off.
const VERSION_CHARS_MAX: usize = 64;

/// What a member adds to a call.
#[derive(Default)]
struct Caller {
    release: String,
    unprotected: bool,
    locked_keys: Vec<LockedKey>,
    checkpoints: Vec<NodeCheckpoint>,
    reached_caps: Vec<(String, u64)>,
}

fn locked_key_problem(map: &ClusterMap, key: &LockedKey, reader: Role) -> Option<String> {
    let group = map.group(key.group)?;
    let namespace = map.namespace(group.namespace)?;
    // The dashboard has no login, and shows what any PD has read.
    let shown = match reader {
        Role::Client => format!("the key \"{}\"", key.name),
        _ => "a key (named to operators with a client certificate)".to_owned(),
    };
    Some(format!(
        "{RESTORE_PROBLEM_PREFIX}`{}` has written only a part of {shown}, which answers \
         LOADING: if `flotilla restore` has stopped, repeat it in a cluster that accepts writes, \
         or delete the key",
        namespace.spec.name
    ))
}

/// The versions that members have reported to this PD.
#[derive(Default)]
pub(crate) struct Versions(Mutex<BTreeMap<(Role, String), Caller>>);

impl Versions {
    /// Notes the version in an authorized call, if that is a heartbeat.
    pub(crate) fn note(&self, member: &Identity, call: &Call) {
        use PdRequest::{NodeHeartbeat, PdHeartbeat, SyncerHeartbeat};
        if !matches!(
            call.base.request,
            NodeHeartbeat { .. } | SyncerHeartbeat { .. } | PdHeartbeat { .. }
        ) {
            return;
        }
        let (mut known, key) = (self.0.lock(), (member.role, member.name.clone()));
        known.remove(&key);
        if let Some(release) = call.release.as_ref().filter(|_| known.len() < MEMBERS_MAX) {
            let release = release.chars().take(VERSION_CHARS_MAX).collect();
            let locked_keys =
                call.locked_keys.iter().take(LockedKey::REPORTED_MAX).cloned().collect();
            let checkpoints =
                call.checkpoints.iter().take(NodeCheckpoint::REWINDS_MAX).cloned().collect();
            let unprotected = call.unprotected;
            let caps = call.reached_caps.iter().take(CAPS_MAX);
            let reached_caps = caps.map(|(peer, cap)| (peer.clone(), *cap)).collect();
            let caller = Caller { release, unprotected, locked_keys, checkpoints, reached_caps };
            known.insert(key, caller);
        }
    }

    /// Adds what the members have reported to this PD's own status, and forgets former members.
    pub(crate) fn add_to(&self, status: &mut ClusterStatus) {
        self.add_for(Role::Pd, status);
    }

    /// Adds what the nodes have kept from before rewinds, as facts and as notices.
    pub(crate) fn add_checkpoints(&self, status: &mut ClusterStatus, facts: &mut Facts) {
        let (known, mut parts) = (self.0.lock(), Vec::new());
        for ((_, name), caller) in known.iter().filter(|((role, _), _)| *role == Role::Node) {
            parts.extend(caller.checkpoints.iter().map(|part| (name.as_str(), part)));
        }
        facts.rewind_checkpoints =
            RewindCheckpoint::combine_across_splits(&status.map, &facts.former_groups, &parts);
        if let Some(health) = &mut status.health {
            let all = facts.rewind_checkpoints.iter();
            health.notices.extend(all.map(|it| checkpoints::notice(&status.map.name, it)));
        }
    }

    /// Adds the bandwidth caps that live syncers have reached, and a notice if a home is alone.
    pub(crate) fn add_caps(&self, status: &mut ClusterStatus, facts: &mut Facts) {
        let members = status.health.iter().flat_map(|health| &health.members);
        for syncer in members.filter(|it| it.alive && it.role == Role::Syncer) {
            if let Some(caller) = self.0.lock().get(&(Role::Syncer, syncer.name.clone())) {
                facts.reached_caps.extend(caller.reached_caps.iter().cloned());
            }
        }
        let notices = cap_notices(status, facts);
        if let Some(health) = &mut status.health {
            health.notices.extend(notices);
        }
    }

    /// As [`Versions::add_to`], for another process. Only an operator gets the names of keys.
    pub(crate) fn add_for(&self, reader: Role, status: &mut ClusterStatus) {
        let Some(health) = &mut status.health else { return };
        let mut known = self.0.lock();
        let mut before = std::mem::take(&mut *known);
        for member in &health.members {
            let (role, name) = (member.role, member.name.clone());
            let own =
                member.leads.then(|| Caller { release: VERSION.to_owned(), ..Caller::default() });
            let Some(caller) = own.or(before.remove(&(role, name.clone()))) else { continue };
            if member.alive {
                let keys = caller.locked_keys.iter();
                status
                    .problems
                    .extend(keys.filter_map(|key| locked_key_problem(&status.map, key, reader)));
            }
            let version = caller.release.clone();
            known.insert((role, name.clone()), caller);
            health.versions.push(MemberVersion { role, name, version });
        }
        let unprotected = known.iter().filter(|(_, caller)| caller.unprotected);
        let names: Vec<&str> = unprotected.map(|((_, name), _)| name.as_str()).collect();
        if !names.is_empty() {
            health.notices.push(format!(
                "remote clients need no password at {}: set requirepass_file or protected_mode",
                names.join(", ")
            ));
        }
    }
}
