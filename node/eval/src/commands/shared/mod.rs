//! Code that several command families share: argument parsing, collection helpers, random sampling,
//! floating-point arithmetic and set algebra.

pub(crate) mod args;
pub(crate) mod blocking;
pub(crate) mod collection;
pub(crate) mod doubles;
pub(crate) mod long_double;
pub(crate) mod randfield;
pub(crate) mod random;
pub(crate) mod sample;
pub(crate) mod set_algebra;
pub(crate) mod sorter;
pub(crate) mod stepwise;
