//! The version of each member, and whether it lacks a password, from its heartbeats. No decision
//! depends on these, so they are kept beside the state machine and added to the status on the way
//! out.

use flotilla_topology::api::{Call, ClusterStatus, MemberVersion, PdRequest, VERSION};
use flotilla_topology::ids::{Identity, Role};
use parking_lot::Mutex;
use std::collections::BTreeMap;

/// More than a cluster can have. A standby prunes nothing, so it needs a limit.
const MEMBERS_MAX: usize = 512;
/// Longer versions are cut off.
const VERSION_CHARS_MAX: usize = 64;

/// What a member adds to a call.
struct Caller {
    release: String,
    unprotected: bool,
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
            known.insert(key, Caller { release, unprotected: call.unprotected });
        }
    }

    /// Adds what the members have reported to this PD's own status, and forgets former members.
    pub(crate) fn add_to(&self, status: &mut ClusterStatus) {
        let Some(health) = &mut status.health else { return };
        let mut known = self.0.lock();
        let mut before = std::mem::take(&mut *known);
        for member in &health.members {
            let (role, name) = (member.role, member.name.clone());
            let own =
                member.leads.then(|| Caller { release: VERSION.to_owned(), unprotected: false });
            let Some(caller) = own.or(before.remove(&(role, name.clone()))) else { continue };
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
