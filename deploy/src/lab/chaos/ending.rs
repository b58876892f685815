//! The verdict and exit code of a chaos run, and the creation of its working directory.

use crate::exit;
use anyhow::Context;
use flotilla_chaos::scenario::Broken;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// Directories of one process number that are tried.
const FRESH_MAX: usize = 1000;

/// What a run has shown.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    /// All promises were kept.
    Passed,
    /// An invariant was violated.
    Failed,
    /// It was told to end before there was a verdict, and nothing had been found broken.
    Interrupted,
}

impl Verdict {
    pub(super) fn of(passed: bool) -> Verdict {
        if passed { Verdict::Passed } else { Verdict::Failed }
    }

    /// After a signal: what was found broken until then stays so, and is told here, since no report will.
    pub(super) fn interrupted(broken: &Broken) -> Verdict {
        let told = broken.told();
        told.iter().for_each(|line| println!("  {line}"));
        if told.is_empty() { Verdict::Interrupted } else { Verdict::Failed }
    }

    pub(super) fn code(self) -> ExitCode {
        match self {
            Verdict::Passed => ExitCode::SUCCESS,
            Verdict::Failed => ExitCode::from(exit::FAILED),
            Verdict::Interrupted => ExitCode::from(exit::INTERRUPTED),
        }
    }
}

/// Makes a directory that nobody has used: one of the same name may be left by a run that failed and had our
/// process number.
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
