//! The event log of a history, for debugging: each action, and which rows changed in which group
//! since the previous line.

use super::group::SimGroup;
use super::oracle::dump_rows;
use std::collections::{BTreeMap, BTreeSet};

/// The event log of one history.
#[derive(Default)]
pub struct EventLog {
    lines: Vec<String>,
    /// The rows of each group as of the last line, by cluster and group index.
    rows: BTreeMap<(usize, usize), BTreeSet<String>>,
}

impl EventLog {
    /// Logs the row changes since the last line, and then the new line.
    pub(super) fn log(&mut self, clusters: &[Vec<SimGroup>], what: String) {
        self.inspect(clusters);
        self.lines.push(what);
    }

    /// Returns the complete log.
    pub(super) fn end(mut self, clusters: &[Vec<SimGroup>]) -> Vec<String> {
        self.inspect(clusters);
        self.lines
    }

    fn inspect(&mut self, clusters: &[Vec<SimGroup>]) {
        for (cluster, groups) in clusters.iter().enumerate() {
            for (place, group) in groups.iter().enumerate() {
                let now: BTreeSet<String> = dump_rows(&group.state.rows).into_iter().collect();
                let before = self.rows.entry((cluster, place)).or_default();
                let at = (cluster, place);
                let gone = before.difference(&now).map(|row| format!("    {at:?} - {row}"));
                let new = now.difference(before).map(|row| format!("    {at:?} + {row}"));
                self.lines.extend(gone.chain(new));
                *before = now;
            }
        }
    }
}
