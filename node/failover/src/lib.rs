//! Automatic failover of home namespaces. See `docs/internals/automatic-failover.md`.
//!
//! The *voters* are the PD leaders of the linked clusters, and any witnesses. The rules:
//!
//! 1. Every node *claims* its cluster's part in a namespace at all voters. A group of the home
//!    admits and acknowledges writes only while a majority has granted a recent claim: the *lease*.
//! 2. A voter grants nothing below the greatest assignment that it knows or has promised.
//! 3. A voter grants a home that has fenced a cluster only once its last grant to that cluster has
//!    expired. Two majorities share a voter, so the old home has stopped before the new one begins.
//! 4. A standby takes over with the promises of a majority. A voter promises only if the home is
//!    lost, is known to obey rule 1, and has acknowledged nothing that the standby must not lack.
//!    The standby must also be able to commit, and to exchange data with every other survivor.
//! 5. Under `--wait-regions`, a group acknowledges a write that no peer has only after a majority
//!    has recorded that the group is *alone*. A strict group refuses writes instead.
//! 6. A group changes its policy only once a majority of both the old and the new voters hold the
//!    new one. Until then it obeys the old one.
//! 7. A voter without a record does not vote until it has learned the records of enough others.
//! 8. A voter neither grants nor promises to a cluster that has lost entries which it had reported.
//!    That includes a copy from before a split, or from before the namespace was created again.
//! 9. The namespaces of a set are taken over together, or not at all.
//!
//! A policy may name a *set*. Among the namespaces that share that name and their home, a voter
//! counts the home as lost for all if it is lost for one, and refuses all if one has an obstacle. A
//! bid that has won stays open until the others of its set have, and PD stores them in one
//! transaction.
//!
//! Policies have versions, and spread by gossip. A group adopts one only when a majority of the old
//! voters and of the new ones hold it and still grant the group's assignment. Voters promise only
//! under the version that they hold, and only against a home that they have seen obey it. So
//! turning the policy off, or changing its voters, cannot race with a takeover. `--force` skips the
//! majority.
//!
//! A voter without a record may have lost promises. It waits 3 s, so that its grants have expired
//! and no bid can still count them, and then merges the records of enough voters to intersect every
//! majority that it was part of. A PD whose store is older than a node's map does not vote at all.
//!
//! Everything but `client`, `clock` and `witness` decides without I/O, and takes the time as
//! milliseconds of a monotonic clock.

pub mod client;
pub mod clock;
pub mod confirmation;
pub mod lease;
pub mod messages;
pub mod pacing;
pub mod policy;
pub mod progress;
pub mod record;
#[cfg(feature = "lab")]
pub mod simulate;
pub mod status;
pub mod timing;
pub mod voter;
pub mod witness;
