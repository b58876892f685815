//! Raises the process's limit on open files.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Linux refuses more unless `fs.nr_open` was raised, and no server needs more.
const OPEN_FILES_MAX: u64 = 1 << 20;

/// Raises the soft limit to the hard one. The usual soft limit of 1,024 exists for programs that
/// use `select`, which this one does not.
pub(crate) fn raise_limit() {
    let Rlimit { current, maximum } = getrlimit(Resource::Nofile);
    let wanted = maximum.map_or(OPEN_FILES_MAX, |hard| hard.min(OPEN_FILES_MAX));
    if current.is_some_and(|soft| soft < wanted)
        && let Err(error) = setrlimit(Resource::Nofile, Rlimit { current: Some(wanted), maximum })
    {
        tracing::warn!(%error, current, wanted, "cannot raise the limit on open files");
    }
}
