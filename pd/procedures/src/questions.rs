//! What each procedure asks of the copy that the clusters depend on afterwards.

use flotilla_topology::regions::Question;

/// Asked of the new home.
pub const FAILOVER: Question = Question::Failover;
/// Asked of the new home.
pub const SWITCHOVER: Question = Question::Switchover;
/// Asked of the copy to which another is rewound.
pub const REWIND: Question = Question::Survive;
