//! Sample values that the fuzz targets of several crates share.

use flotilla_topology::ids::{GroupId, LogId};

/// A group whose number takes two bytes.
pub const GROUP: GroupId = GroupId(300);

/// A log position.
pub const AT: LogId = LogId { term: 3, index: 70_000 };
