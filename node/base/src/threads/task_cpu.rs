//! The CPU time of a task that can use only one core, and so limits what more cores gain.
//!
//! Tasks move between threads, so the times of threads do not show it.

use super::cpu_time;
use std::future::poll_fn;
use std::pin::pin;

/// Reading the CPU time is a system call, so only one run in this many is measured. It is a prime,
/// so that a task's short cycle of runs is sampled evenly.
const MEASURED_ONE_IN: u32 = 13;

/// Adds an estimate of a task's CPU time to `flotilla_task_cpu_seconds`.
pub struct TaskCpu {
    /// A gauge, because counters are integers.
    seconds: metrics::Gauge,
    runs: u32,
}

impl TaskCpu {
    /// For one of the tasks with this label.
    pub fn new(task: &'static str) -> TaskCpu {
        TaskCpu { seconds: metrics::gauge!("flotilla_task_cpu_seconds", "task" => task), runs: 0 }
    }

    /// Runs a piece of the task's work.
    pub fn run<T>(&mut self, work: impl FnOnce() -> T) -> T {
        self.runs = (self.runs + 1) % MEASURED_ONE_IN;
        let began = (self.runs == 0).then(cpu_time);
        let result = work();
        if let Some(began) = began {
            self.seconds.increment(cpu_time().saturating_sub(began) * MEASURED_ONE_IN);
        }
        result
    }

    /// Runs the whole task.
    pub async fn drive<T>(mut self, task: impl Future<Output = T>) -> T {
        let mut task = pin!(task);
        poll_fn(|cx| self.run(|| task.as_mut().poll(cx))).await
    }
}
