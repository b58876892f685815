//! The syncer's view of its own cluster: calls to group leaders, and the state of the peers.

pub(crate) mod executors;
pub(crate) mod leaders;
pub(crate) mod mesh;
pub(crate) mod splits;

use std::time::Duration;

/// The first backoff pause after a leader could not be reached.
pub const RETRY_FIRST: Duration = Duration::from_millis(20);

/// The longest backoff pause after a leader could not be reached. An election takes about a second.
pub const RETRY_LAST: Duration = Duration::from_millis(320);

/// For this long, retries to a group that a split is about to open or thaw do not back off. A
/// home's writes wait for them, and by default go on alone after this time.
pub const PROMPT_RETRIES_FOR: Duration = Duration::from_secs(2);

/// Why a request to a leader failed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Failure {
    /// No leader, or no answer. The outcome is unknown, and resending is harmless.
    Again,
    /// The request was refused for this reason, and retrying will not help.
    Refused(String),
}
