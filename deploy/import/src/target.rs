//! Writes to the target, and checks that it is still the one that was written to.

pub(crate) mod checkpoint;
pub(crate) mod destination;
pub(crate) mod moves;
pub(crate) mod spot_check;
pub(crate) mod staged;
pub(crate) mod write;
