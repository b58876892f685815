//! The rows that wait to be prefetched, by the work that needs them.

use super::{KeyReads, PREFETCH_ROWS_MAX};
use crate::tablet::TabletId;
use std::collections::BTreeMap;

/// Rows of one key, which one reader loads. Their names share the buffers of the waiting work.
pub(super) struct Job {
    pub(super) tablet: TabletId,
    pub(super) reads: KeyReads,
}

impl Job {
    fn rows(&self) -> usize {
        1 + self.reads.elements.len()
    }
}

/// Readers take the newest job and evaluators need the oldest, so they do not race for the same
/// rows.
#[derive(Default)]
pub(super) struct Queue {
    /// The jobs of each piece of work, by its number. No list is empty.
    jobs: BTreeMap<u64, Vec<Job>>,
    last_number: u64,
    rows: usize,
    pub(super) readers: usize,
}

impl Queue {
    pub(super) fn rows(&self) -> usize {
        self.rows
    }

    /// Adds the jobs of one piece of work, and returns its number. The oldest work makes room.
    pub(super) fn push(&mut self, jobs: Vec<Job>) -> u64 {
        self.rows += jobs.iter().map(Job::rows).sum::<usize>();
        while self.rows > PREFETCH_ROWS_MAX
            && let Some(&oldest) = self.jobs.keys().next()
        {
            self.withdraw(oldest);
        }
        self.last_number += 1;
        self.jobs.insert(self.last_number, jobs);
        self.last_number
    }

    /// Removes the jobs of this work that no reader has taken.
    pub(super) fn withdraw(&mut self, number: u64) -> Vec<Job> {
        let jobs = self.jobs.remove(&number).unwrap_or_default();
        self.rows -= jobs.iter().map(Job::rows).sum::<usize>();
        jobs
    }

    /// The next job for a reader, with the number of its work. After `None` that reader must stop.
    pub(super) fn next(&mut self) -> Option<(u64, Job)> {
        let Some(mut newest) = self.jobs.last_entry() else {
            self.readers -= 1;
            return None;
        };
        let (number, job) = (*newest.key(), newest.get_mut().pop().expect("no list is empty"));
        if newest.get().is_empty() {
            newest.remove();
        }
        self.rows -= job.rows();
        Some((number, job))
    }
}
