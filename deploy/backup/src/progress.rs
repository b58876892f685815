//! How long operations report their progress.

/// A phase of an operation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Phase {
    /// Rows are copied from the nodes. Their total is unknown.
    Copying,
    /// Files are read and checked.
    Reading,
    /// Keys are written to the target. Their total is unknown.
    Loading,
    /// Records are written to an export. Their total is unknown.
    Exporting,
}

/// Receives the phase, the amount that is done in it, and the total if that is known.
pub type Report<'a> = &'a dyn Fn(Phase, u64, Option<u64>);
