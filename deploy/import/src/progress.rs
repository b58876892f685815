//! What the import directory stores of a run, so that it can resume.

pub(crate) mod history;
pub(crate) mod journal;
pub(crate) mod state;
