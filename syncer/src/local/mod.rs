//! The syncer's view of its own cluster: calls to group leaders, and the state of the peers.

pub(crate) mod leaders;
pub(crate) mod mesh;

use std::time::Duration;

/// First wait after a leader could not be reached; it doubles.
pub const RETRY_FIRST: Duration = Duration::from_millis(20);

/// Longest wait after a leader could not be reached: elections take about a second.
pub const RETRY_LAST: Duration = Duration::from_millis(320);

/// The reason of a [`Failure::Refused`] from a node that does not know the kind of request.
pub const UNSUPPORTED: &str = "the node runs an earlier release";

/// Why a leader did not take something.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Failure {
    /// No leader, or no answer: whether it was taken is not known, and sending again is harmless.
    Again,
    /// It will never be taken, for this reason.
    Refused(String),
}
