//! Time series that share their timestamps.

use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;

/// Series of one cluster; more are not recorded. A peer takes up to 12.
pub(super) const SERIES_MAX: usize = 512;
/// Series with longer keys are not recorded.
const KEY_BYTES_MAX: usize = 128;

/// The known values at one time. A key is a series' name, or `name@label`.
pub(crate) type Row = BTreeMap<String, f32>;

/// Rows in ascending order of time, stored by column.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub(super) struct Table {
    /// Seconds since 1970.
    pub times: VecDeque<u64>,
    /// One value for each time; `None` where it is unknown.
    pub columns: BTreeMap<String, VecDeque<Option<f32>>>,
}

impl Table {
    /// Appends a row unless there is a later one, and drops the oldest beyond `rows_max`.
    pub fn push(&mut self, at: u64, row: &Row, rows_max: usize) {
        if self.times.back().is_some_and(|last| *last >= at) {
            return;
        }
        for key in row.keys().filter(|key| key.len() <= KEY_BYTES_MAX) {
            if !self.columns.contains_key(key) && self.columns.len() < SERIES_MAX {
                self.columns.insert(key.clone(), vec![None; self.times.len()].into());
            }
        }
        let is_full = self.times.len() >= rows_max;
        if is_full {
            self.times.pop_front();
        }
        self.times.push_back(at);
        for (key, column) in &mut self.columns {
            if is_full {
                column.pop_front();
            }
            column.push_back(row.get(key).copied().filter(|value| value.is_finite()));
        }
    }

    /// The index of the first row at or after `at`.
    pub fn index_of(&self, at: u64) -> usize {
        self.times.partition_point(|time| *time < at)
    }

    /// One row. A table that was received may have columns that are too short.
    pub fn row(&self, index: usize) -> Row {
        let columns = self.columns.iter();
        columns.filter_map(|(key, column)| Some((key.clone(), (*column.get(index)?)?))).collect()
    }

    /// A copy of some rows, without the series that have no value in them.
    pub fn slice(&self, rows: Range<usize>) -> Table {
        let columns = self.columns.iter().filter_map(|(key, column)| {
            let values = column.range(rows.clone());
            values.clone().any(Option::is_some).then(|| (key.clone(), values.copied().collect()))
        });
        Table { columns: columns.collect(), times: self.times.range(rows).copied().collect() }
    }

    /// One row that stands for several; see [`combine`].
    pub fn fold(&self, rows: Range<usize>) -> Row {
        let columns = self.columns.iter().filter_map(|(key, column)| {
            let values: Vec<f32> = column.range(rows.clone()).flatten().copied().collect();
            Some((key.clone(), combine(key, &values)?))
        });
        columns.collect()
    }

    /// Drops the rows at or after `at`.
    pub fn truncate(&mut self, at: u64) {
        let rows = self.index_of(at);
        self.times.truncate(rows);
        self.columns.values_mut().for_each(|column| column.truncate(rows));
    }

    /// Drops the series that have no value left, such as those of a removed peer.
    pub fn drop_empty_series(&mut self) {
        self.columns.retain(|_, column| column.iter().rev().any(Option::is_some));
    }
}

/// The name and the label in a key.
pub(super) fn split_key(key: &str) -> (&str, Option<&str>) {
    key.split_once('@').map_or((key, None), |(name, label)| (name, Some(label)))
}

/// The value of a minute. Counts add up and rates are averaged. Everything else keeps its worst
/// second, so that a short outage still shows in the chart of a day.
fn combine(key: &str, values: &[f32]) -> Option<f32> {
    let (name, _) = split_key(key);
    let values = values.iter().copied();
    let sum = values.clone().reduce(|a, b| a + b)?;
    match name {
        "conflicts" => Some(sum),
        "disk_free_bytes" | "backlog_limit_seconds" => values.reduce(f32::min),
        _ if name.ends_with("_per_second") || name.starts_with("stage_") => {
            Some(sum / values.len() as f32)
        }
        _ => values.reduce(f32::max),
    }
}
