//! Work that usually takes microseconds, but can take seconds, such as a script.

use super::executor::Occupied;
use rustix::time::{ClockId, clock_gettime};
use std::time::Duration;
use tokio::runtime::{Handle, RuntimeFlavor};

/// How long another thread is given to take over a Tokio worker.
const HANDOVER_WAIT: Duration = Duration::from_micros(200);

/// The CPU time that this thread has used.
pub fn cpu_time() -> Duration {
    Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap_or_default()
}

/// Like [`may_block`](super::may_block), but it costs nothing until the work turns out to be long.
/// It must be dropped when the work ends.
#[derive(Default)]
pub struct LongWork(Option<Occupied>);

impl LongWork {
    /// Lets another thread take this one's other tasks. Call it every few milliseconds, because one
    /// attempt can fail.
    pub fn hand_over_tasks(&mut self) {
        match Handle::try_current().map(|handle| handle.runtime_flavor()) {
            // A thread that takes the worker during the wait keeps it afterwards.
            Ok(RuntimeFlavor::MultiThread) => {
                tokio::task::block_in_place(|| std::thread::sleep(HANDOVER_WAIT));
            }
            _ => self.0 = self.0.take().or_else(Occupied::begin),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::threads::{NodeThreads, RaftThreads, Workers};
    use std::sync::mpsc::{self, RecvTimeoutError};

    /// Starts more long tasks than there are threads, each while all earlier ones still run.
    fn assert_all_begin(workers: &Workers) {
        let start = |_| {
            let ((hold, held), (sender, begun)) = (mpsc::channel::<()>(), mpsc::channel());
            workers.spawn(async move {
                let mut work = LongWork::default();
                sender.send(()).unwrap();
                while held.recv_timeout(Duration::from_millis(5)) == Err(RecvTimeoutError::Timeout)
                {
                    work.hand_over_tasks();
                }
            });
            begun.recv_timeout(Duration::from_secs(30)).expect("a thread for it");
            hold
        };
        let _running: Vec<_> = (0..10).map(start).collect();
    }

    #[test]
    fn long_work_holds_up_no_other_task() {
        let cooperative = NodeThreads::start(1).unwrap();
        assert_all_begin(&cooperative.workers());
        let pool = RaftThreads::start(1).unwrap();
        assert_all_begin(&pool.handle().block_on(async { Workers::current() }));
    }
}
