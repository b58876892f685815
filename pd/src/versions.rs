//! The version of each member, from its heartbeats. No decision depends on it, so it is kept beside
//! the state machine and added to the status on the way out.

use flotilla_topology::api::{ClusterStatus, MemberVersion, PdRequest, VERSION};
use flotilla_topology::ids::{Identity, Role};
use parking_lot::Mutex;
use serde::Deserialize;
use std::collections::BTreeMap;

/// More than a cluster can have. A standby prunes nothing, so it needs a limit.
const MEMBERS_MAX: usize = 512;
/// Longer versions are cut off.
const VERSION_CHARS_MAX: usize = 64;

/// What `Versioned` adds to a call.
#[derive(Deserialize)]
struct Caller {
    release: Option<String>,
}

/// The versions that members have reported to this PD.
#[derive(Default)]
pub(crate) struct Versions(Mutex<BTreeMap<(Role, String), String>>);

impl Versions {
    /// Notes the version in the `payload` of an authorized request, if that is a heartbeat.
    pub(crate) fn note(&self, member: &Identity, request: &PdRequest, payload: &[u8]) {
        use PdRequest::{NodeHeartbeat, PdHeartbeat, SyncerHeartbeat};
        if !matches!(request, NodeHeartbeat { .. } | SyncerHeartbeat { .. } | PdHeartbeat { .. }) {
            return;
        }
        let version = serde_json::from_slice::<Caller>(payload).ok().and_then(|it| it.release);
        let (mut known, key) = (self.0.lock(), (member.role, member.name.clone()));
        known.remove(&key);
        if let Some(version) = version.filter(|_| known.len() < MEMBERS_MAX) {
            known.insert(key, version.chars().take(VERSION_CHARS_MAX).collect());
        }
    }

    /// Fills in `health.versions` of this PD's own status, and forgets former members.
    pub(crate) fn add_to(&self, status: &mut ClusterStatus) {
        let Some(health) = &mut status.health else { return };
        let mut known = self.0.lock();
        let mut before = std::mem::take(&mut *known);
        for member in &health.members {
            let (role, name) = (member.role, member.name.clone());
            let own = member.leads.then(|| VERSION.to_owned());
            let Some(version) = own.or(before.remove(&(role, name.clone()))) else { continue };
            known.insert((role, name.clone()), version.clone());
            health.versions.push(MemberVersion { role, name, version });
        }
    }
}
