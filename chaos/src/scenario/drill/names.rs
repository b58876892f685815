//! The names of a drill's sites and namespaces.

/// The name of a region or a namespace.
pub(super) type Name = &'static str;

/// The first home of every namespace.
pub(super) const EAST: Name = "east";
pub(super) const WEST: Name = "west";
pub(super) const NORTH: Name = "north";
pub(super) const REGIONS: [Name; 3] = [EAST, WEST, NORTH];
/// The site of the witness, which is no member of a cluster.
pub(super) const WITNESS: &str = "witness";

/// The namespace that is dropped and created.
pub(super) const JOBS: Name = "jobs";
pub(super) const NAMESPACES: [Name; 2] = ["default", JOBS];
/// With damage: the namespace whose home is automatic, with `--wait-regions 1`.
pub(super) const AUTOMATIC: Name = "default";
/// With damage: the namespace whose home moves only on command.
pub(super) const MANUAL: Name = "manual";
/// With damage or a split: the namespace that every region writes.
pub(super) const HOMELESS: Name = "homeless";
