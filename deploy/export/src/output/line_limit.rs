//! An upper bound on the length of an export's JSON lines, for `view.sql`. DuckDB allocates twice
//! that much in each thread, so the bound rises only when a line needs it.
//!
//! The bound is `maximum_object_size`, and is raised before a longer line is published. A session
//! that was open before then may report that it is exceeded, and must read `view.sql` again.

use crate::directory::failed;
use flotilla_backup::Result;
use std::path::{Path, PathBuf};

/// DuckDB's default.
const LINE_BYTES_MIN: u64 = 16 << 20;
/// The longest possible line. A command writes at most 20 MiB, and a stream entry's quotes are
/// escaped twice.
const LINE_BYTES_MAX: u64 = 96 << 20;

pub(super) struct LineLimit {
    pub(super) bytes: u64,
    file: PathBuf,
}

impl LineLimit {
    /// Reads the bound from the work directory. Release 0.2.0 stored none, but no line is longer
    /// than the largest data file.
    pub(super) fn open(work: &Path, largest_file: u64) -> Result<LineLimit> {
        let file = work.join("line_bytes");
        let stored = std::fs::read_to_string(&file).ok().and_then(|text| text.parse().ok());
        let mut limit = LineLimit { bytes: 0, file };
        limit.raise(stored.unwrap_or(LINE_BYTES_MAX).min(largest_file).max(LINE_BYTES_MIN))?;
        Ok(limit)
    }

    /// Makes room for a line, durably. Returns whether the bound has changed.
    pub(super) fn raise(&mut self, line_bytes: u64) -> Result<bool> {
        if line_bytes <= self.bytes {
            return Ok(false);
        }
        self.bytes = line_bytes.next_multiple_of(LINE_BYTES_MIN);
        flotilla_base::files::replace(&self.file, self.bytes.to_string().as_bytes())
            .map_err(failed(&self.file))?;
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bound_follows_the_longest_line_across_restarts() {
        let dir = tempfile::tempdir().unwrap();
        let open = |largest_file| LineLimit::open(dir.path(), largest_file).unwrap();
        assert_eq!(open(1 << 30).bytes, LINE_BYTES_MAX, "nothing is known of older files");
        assert_eq!(open(100).bytes, LINE_BYTES_MIN);
        assert!(!open(1 << 30).raise(LINE_BYTES_MIN).unwrap());
        assert!(open(1 << 30).raise(LINE_BYTES_MIN + 1).unwrap());
        assert_eq!(open(1 << 30).bytes, 2 * LINE_BYTES_MIN);
    }
}
