//! The gates that keep clients' writes out of a namespace, and how the status sees them.
//!
//! Three places match on [`Gate`] without a wildcard, so a new gate compiles only once each has an
//! answer for it:
//! * `leader/admission.rs` in `node/group` decides what a client gets.
//! * `router/gates.rs` in `node` observes the gates for `/available` and for the heartbeat.
//! * [`Regions::note_gates`] observes them for `writes:` in the status.

use super::{Condition, Defect, Regions};
use crate::api::{ClusterStatus, NamespaceInfo, SplitRole};

/// Declares [`Gate`], so that its list and its names cannot miss a variant.
macro_rules! gates {
    ($($(#[$doc:meta])* $gate:ident = $name:literal,)*) => {
        /// A mechanism that refuses or holds the writes of clients.
        #[doc(hidden)]
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum Gate {
            $($(#[$doc])* $gate,)*
        }

        impl Gate {
            /// In the order in which they are asked: the first closed one answers.
            pub const ALL: &[Gate] = &[$(Gate::$gate),*];

            /// Its name in heartbeats and in the status. Readers ignore names that they lack.
            pub fn name(self) -> &'static str {
                match self {
                    $(Gate::$gate => $name,)*
                }
            }
        }
    };
}

gates! {
    /// A split has frozen the old groups, or has not opened the new ones.
    Split = "split",
    /// A new group of a split has lost rows, and waits until the command has copied it again.
    Refill = "refill",
    /// A restore into an empty namespace has not finished.
    Restore = "restore",
    /// Peers are filling a new copy.
    Loading = "loading",
    /// Another cluster is the home, or this one has not opened yet.
    Home = "home",
    /// An automatic home lacks its lease.
    Lease = "lease",
    /// No other region confirms the writes of a strict home.
    Confirmation = "confirmation",
    /// The disks of a group's voters, or that of the client's node, are below their reserve.
    Disk = "disk",
    /// The namespace has exceeded its size limit.
    SizeLimit = "size-limit",
}

impl Regions<'_> {
    /// The live nodes of a cluster that report a gate of a namespace as closed.
    pub(super) fn closed_at(&self, own: &ClusterStatus, namespace: &str, gate: Gate) -> &[String] {
        let of_namespace = self.facts[&own.map.cluster].closed_gates.get(namespace);
        of_namespace.and_then(|gates| gates.get(gate.name())).map_or(&[], Vec::as_slice)
    }

    /// Notes the closed gates that any namespace can have, whether or not it is synced.
    pub(super) fn note_gates(&self, it: &mut Condition, own: &ClusterStatus, info: &NamespaceInfo) {
        for &gate in Gate::ALL {
            let is_reported = !self.closed_at(own, &info.spec.name, gate).is_empty();
            match gate {
                Gate::Split => {
                    let pauses = matches!(own.map.split_order(info.id).role, SplitRole::Pausing(_));
                    it.note(Defect::SplitPaused, pauses || is_reported);
                }
                Gate::Refill => it.note(Defect::Unfilled, is_reported),
                Gate::Restore => it.note(Defect::RestoreLocked, is_reported),
                Gate::Loading => it.note(Defect::Loading, info.options.from_peers),
                // Only a namespace with a home has them, and `note_own_view` notes them.
                Gate::Home | Gate::Lease | Gate::Confirmation => {}
                Gate::Disk => it.note(Defect::NoSpace, is_reported),
                Gate::SizeLimit => it.note(Defect::OverLimit, own.map.is_over_size_limit(info.id)),
            }
        }
    }
}
