//! The verdict and exit code of a chaos run, and the creation of its working directory.

use crate::exit;
use anyhow::Context;
use flotilla_chaos::scenario::Broken;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// The most directory names to try for one PID.
const FRESH_MAX: usize = 1000;

/// What a run has shown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    /// All invariants held.
    Passed,
    /// An invariant was violated.
    Failed,
    /// A signal stopped the run before a verdict, with no violation so far.
    Interrupted,
}

impl Verdict {
    pub(super) fn of(passed: bool) -> Verdict {
        if passed { Verdict::Passed } else { Verdict::Failed }
    }

    /// The verdict after a signal. Earlier violations still count, and are printed here because
    /// there will be no report.
    pub(super) fn interrupted(broken: &Broken) -> Verdict {
        let lines = broken.told();
        lines.iter().for_each(|line| println!("  {line}"));
        if lines.is_empty() { Verdict::Interrupted } else { Verdict::Failed }
    }

    pub(super) fn code(self) -> ExitCode {
        match self {
            Verdict::Passed => ExitCode::SUCCESS,
            Verdict::Failed => ExitCode::from(exit::FAILED),
            Verdict::Interrupted => ExitCode::from(exit::INTERRUPTED),
        }
    }
}

/// Creates a new directory. A failed run with the same PID may have left one of the same name.
pub(super) fn fresh_dir(parent: &Path) -> anyhow::Result<PathBuf> {
    let name = format!("flotilla-chaos-{}", std::process::id());
    for number in 0..FRESH_MAX {
        let name = if number == 0 { name.clone() } else { format!("{name}-{number}") };
        let dir = parent.join(name);
        match std::fs::create_dir(&dir) {
            Ok(()) => return Ok(dir),
            Err(error) if error.kind() == std::io::ErrorKind::AlreadyExists => {}
            Err(error) => {
                return Err(error).with_context(|| format!("cannot create {}", dir.display()));
            }
        }
    }
    anyhow::bail!(
        "{} has too many {name} directories: remove those no longer needed",
        parent.display()
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_that_was_left_is_not_used_again() {
        let parent = tempfile::tempdir().unwrap();
        let left = fresh_dir(parent.path()).unwrap();
        std::fs::write(left.join("evidence"), "x").unwrap();
        let fresh = fresh_dir(parent.path()).unwrap();
        assert_ne!(fresh, left);
        assert_eq!(std::fs::read_dir(fresh).unwrap().count(), 0);
    }
}
