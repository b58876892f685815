//! Sample values that the fuzz targets of several crates share.

use flotilla_topology::ids::{GroupId, LogId};

/// A group, of a number that takes two bytes.
pub const GROUP: GroupId = GroupId(300);

/// A position.
pub const AT: LogId = LogId { term: 3, index: 70_000 };
