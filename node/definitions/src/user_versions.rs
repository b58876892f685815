//! The changes that a user's rules reflect, as version vectors. They tell a change that was made
//! after another from one that was concurrent with it. Format level 4.
//!
//! A history has version vectors for the user's deletions, `on`/`off`, passwords and rights, and
//! 16-bit tags of its last 8 revoked passwords. Where both versions have one, a part whose vector
//! covers the other's wins, and concurrent parts are merged.

use crate::fingerprint;
use flotilla_topology::ids::ClusterId;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Revocations of one user that are told apart. An older one counts against every password.
const REVOKED_MAX: usize = 8;
/// The tag that stands for every password.
const ANY_PASSWORD: u16 = 0;

/// The time of each cluster's latest change.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct Vector(BTreeMap<u8, u64>);

impl Vector {
    pub(crate) fn of(cluster: ClusterId, changed_ms: u64) -> Vector {
        Vector([(cluster.0, changed_ms)].into())
    }

    pub(crate) fn covers(&self, other: &Vector) -> bool {
        other.0.iter().all(|(cluster, ms)| self.0.get(cluster) >= Some(ms))
    }

    pub(crate) fn join(&mut self, other: &Vector) {
        for (cluster, ms) in &other.0 {
            let known = self.0.entry(*cluster).or_default();
            *known = (*known).max(*ms);
        }
    }

    fn latest_ms(&self) -> u64 {
        self.0.values().copied().max().unwrap_or(0)
    }
}

/// Too short to confirm a guessed password. A collision revokes a password that was added
/// concurrently.
fn tag(password: &str) -> u16 {
    ((fingerprint(password.as_bytes()) >> 32) as u16).max(ANY_PASSWORD + 1)
}

/// The history of one user, which may be deleted.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct History {
    /// The time of the version without a history on which this one began.
    pub(crate) base_ms: u64,
    /// The time of the latest change that was merged with a concurrent one.
    pub(crate) merged_ms: u64,
    pub(crate) deleted: Vector,
    pub(crate) enabled: Vector,
    pub(crate) passwords: Vector,
    pub(crate) rights: Vector,
    /// The changes that removed a password, by its tag.
    pub(crate) revoked: BTreeMap<u16, Vector>,
}

impl History {
    fn vectors(&self) -> [&Vector; 4] {
        [&self.deleted, &self.enabled, &self.passwords, &self.rights]
    }

    pub(crate) fn latest_ms(&self) -> u64 {
        self.vectors().into_iter().map(Vector::latest_ms).max().unwrap_or(0)
    }

    /// The time of the user's last change, if that was merged with a concurrent one.
    pub fn concurrent_ms(&self) -> Option<u64> {
        (self.merged_ms >= self.latest_ms()).then_some(self.merged_ms)
    }

    /// Whether it has every change of `other`.
    pub(crate) fn covers(&self, other: &History) -> bool {
        self.vectors().into_iter().zip(other.vectors()).all(|(ours, theirs)| ours.covers(theirs))
    }

    /// The changes of both.
    pub(crate) fn joined(&self, other: &History) -> History {
        let mut all = self.clone();
        all.base_ms = all.base_ms.max(other.base_ms);
        all.merged_ms = all.merged_ms.max(other.merged_ms);
        all.deleted.join(&other.deleted);
        all.enabled.join(&other.enabled);
        all.passwords.join(&other.passwords);
        all.rights.join(&other.rights);
        for (tag, changes) in &other.revoked {
            all.revoked.entry(*tag).or_default().join(changes);
        }
        all.trim();
        all
    }

    /// Records that a change removed this password, or all.
    pub(crate) fn revoke(&mut self, password: Option<&str>, change: &Vector) {
        self.revoked.entry(password.map_or(ANY_PASSWORD, tag)).or_default().join(change);
        self.trim();
    }

    /// Whether a change that `other` lacks has removed this password.
    pub(crate) fn revokes(&self, password: &str, other: &History) -> bool {
        let tags = [ANY_PASSWORD, tag(password)];
        tags.iter().filter_map(|it| self.revoked.get(it)).any(|it| !other.passwords.covers(it))
    }

    /// The time of the latest removal of a password that `other` lacks.
    pub(crate) fn replaced_ms(&self, other: &History) -> Option<u64> {
        self.revoked.values().filter(|it| !other.passwords.covers(it)).map(Vector::latest_ms).max()
    }

    fn trim(&mut self) {
        let mut any = self.revoked.remove(&ANY_PASSWORD).unwrap_or_default();
        loop {
            self.revoked.retain(|_, changes| !any.covers(changes));
            match self.revoked.values().min_by_key(|it| it.latest_ms()) {
                Some(oldest) if self.revoked.len() > REVOKED_MAX => any.join(oldest),
                _ => break,
            }
        }
        if !any.0.is_empty() {
            self.revoked.insert(ANY_PASSWORD, any);
        }
    }
}
