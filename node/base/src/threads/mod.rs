//! The process's threads: their scheduling, and how blocking work is kept from stalling a runtime.
//!
//! Threads batch their work in two ways:
//!
//! * Yielding before I/O. A task lets other ready tasks run before it evaluates, sends or syncs.
//!   Commands of several connections then share an entry, and several groups share a message or a
//!   sync.
//! * Few wake-ups. One log sync wakes Raft once for all groups. An apply stays on its thread unless
//!   it is large, deletes ranges or finds the write-behind buffer full. Status watchers are woken
//!   only by changes of leader or membership.

mod executor;
mod long_work;
mod per_thread;
mod task_cpu;
mod turns;

pub use long_work::{LongWork, cpu_time};
pub use per_thread::PerThread;
pub use task_cpu::TaskCpu;
pub use turns::Turns;

use executor::Executor;
use parking_lot::{Mutex, MutexGuard};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::{Builder, Handle, Runtime, RuntimeFlavor};

/// With up to this many command threads, commands and Raft share the cooperative executor.
pub const COOPERATIVE_THREADS_MAX: usize = 2;
/// Otherwise Raft gets a thread for this many command threads by default, since it does about a
/// third of a cluster's work for a write. Surplus threads only wake each other in vain.
const COMMAND_THREADS_PER_RAFT_THREAD: usize = 2;
/// How long a stop waits for the threads, which may be in the middle of a command.
const STOP_WAIT: Duration = Duration::from_secs(1);

/// The default number of dedicated Raft threads beside `threads` command threads. With 0, Raft
/// shares the cooperative executor.
pub fn default_raft_threads(threads: usize) -> usize {
    match threads {
        ..=COOPERATIVE_THREADS_MAX => 0,
        _ => threads / COMMAND_THREADS_PER_RAFT_THREAD,
    }
}

/// The threads that run a node's Raft and commands. They exit when this is dropped.
pub struct NodeThreads(Layout, Arc<Turns>);

enum Layout {
    Executor(Arc<Executor>),
    /// Commands run on the runtime that started the node.
    Apart(RaftThreads, Handle),
    /// The runtimes for Raft and for commands belong to the caller.
    Borrowed(Handle, Handle),
}

impl NodeThreads {
    /// Starts the threads of a node that has `threads` command threads.
    pub fn start(threads: usize) -> io::Result<NodeThreads> {
        NodeThreads::start_with_raft(threads, default_raft_threads(threads))
    }

    /// As [`NodeThreads::start`], with this many dedicated Raft threads.
    pub fn start_with_raft(threads: usize, raft_threads: usize) -> io::Result<NodeThreads> {
        let layout = match raft_threads {
            0 => Layout::Executor(Executor::start(threads.max(1))?),
            _ => Layout::Apart(RaftThreads::start(raft_threads)?, Handle::current()),
        };
        Ok(NodeThreads(layout, Arc::new(Turns::new(threads))))
    }

    /// Starts no threads: Raft runs on `raft`, and commands on the current runtime. Every task of
    /// the node then ends with these two runtimes.
    pub fn borrowed(raft: Handle) -> NodeThreads {
        let Workers { runtime, turns, .. } = Workers::current();
        NodeThreads(Layout::Borrowed(raft, runtime), turns)
    }

    /// The runtime for Raft. Its tasks must not block.
    pub fn raft(&self) -> Handle {
        match &self.0 {
            Layout::Executor(executor) => executor.handle.clone(),
            Layout::Apart(raft, _) => raft.handle(),
            Layout::Borrowed(raft, _) => raft.clone(),
        }
    }

    /// Stops the threads, and waits briefly for their tasks to be dropped, so that the stores are
    /// not being closed while the process exits.
    pub async fn stop(&self) {
        if let Layout::Executor(executor) = &self.0 {
            executor.close();
            let _ = tokio::time::timeout(STOP_WAIT, executor.ended.cancelled()).await;
        }
    }

    /// The workers that execute commands.
    pub fn workers(&self) -> Workers {
        let (runtime, executor) = match &self.0 {
            Layout::Executor(executor) => (&executor.handle, Some(executor.clone())),
            Layout::Apart(_, runtime) | Layout::Borrowed(_, runtime) => (runtime, None),
        };
        Workers { runtime: runtime.clone(), executor, turns: self.1.clone() }
    }
}

impl Drop for NodeThreads {
    fn drop(&mut self) {
        if let Layout::Executor(executor) = &self.0 {
            executor.close();
        }
    }
}

/// Runs the tasks that execute commands. However long they take, they delay no heartbeat. Anything
/// that they pass to `tokio::spawn` may run on Raft's thread, and must not block.
#[derive(Clone)]
pub struct Workers {
    runtime: Handle,
    executor: Option<Arc<Executor>>,
    turns: Arc<Turns>,
}

impl Workers {
    /// The threads of the caller's runtime.
    ///
    /// # Panics
    /// Outside of a Tokio runtime.
    pub fn current() -> Workers {
        let runtime = Handle::current();
        let turns = Arc::new(Turns::new(runtime.metrics().num_workers()));
        Workers { runtime, executor: None, turns }
    }

    /// The schedule of the background work on these threads.
    pub fn turns(&self) -> &Arc<Turns> {
        &self.turns
    }

    /// The runtime for the workers' sockets.
    pub fn runtime(&self) -> &Handle {
        &self.runtime
    }

    /// Runs a task.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        match &self.executor {
            Some(executor) => executor.spawn(Box::pin(task)),
            None => drop(self.runtime.spawn(task)),
        }
    }
}

/// Dedicated Raft threads, which shut down in the background on drop. Tokio's `Runtime` would wait
/// for them, and panic where blocking is not allowed, as in a process that fails to start.
pub struct RaftThreads(Option<Runtime>);

impl RaftThreads {
    /// Starts the given number of threads.
    pub fn start(threads: usize) -> io::Result<RaftThreads> {
        let mut builder = Builder::new_multi_thread();
        let runtime = builder.worker_threads(threads).thread_name("flotilla-raft").enable_all();
        Ok(RaftThreads(Some(runtime.build()?)))
    }

    /// The handle of the threads' runtime.
    pub fn handle(&self) -> Handle {
        self.runtime().handle().clone()
    }

    fn runtime(&self) -> &Runtime {
        self.0.as_ref().expect("only drop takes the runtime")
    }
}

impl Drop for RaftThreads {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

/// Bytes of rows that are written inline. A larger write takes long enough to justify
/// [`may_block`].
pub const INLINE_BYTES_MAX: usize = 64 << 10;

/// Runs work that may block for milliseconds or more, and lets another thread take this one's other
/// tasks. That costs two thread switches, so it does not suit work that is usually shorter.
pub fn may_block<T>(what: impl FnOnce() -> T) -> T {
    match Handle::try_current().map(|handle| handle.runtime_flavor()) {
        Ok(RuntimeFlavor::MultiThread) => tokio::task::block_in_place(what),
        _ => executor::blocking(what),
    }
}

/// Takes a lock that is usually held for microseconds, but sometimes across a wait for the disk.
pub fn lock_blocking<T>(lock: &Mutex<T>) -> MutexGuard<'_, T> {
    const USUALLY: Duration = Duration::from_micros(200);
    lock.try_lock_for(USUALLY).unwrap_or_else(|| may_block(|| lock.lock()))
}

/// Sets `SCHED_BATCH` for this thread and those that it starts later: see `scheduling = "batch"`. A
/// non-default policy that the operator has set stays. Returns false if nothing changed.
#[cfg(target_os = "linux")]
#[allow(unsafe_code)]
pub fn schedule_as_batch() -> bool {
    // SAFETY: both take integers and a pointer to an initialised struct that outlives the call;
    // "thread 0" is the calling one.
    unsafe {
        let usual = libc::sched_getscheduler(0) == libc::SCHED_OTHER;
        let parameters = libc::sched_param { sched_priority: 0 };
        usual && libc::sched_setscheduler(0, libc::SCHED_BATCH, &raw const parameters) == 0
    }
}

/// Not supported on this platform.
#[cfg(not(target_os = "linux"))]
pub fn schedule_as_batch() -> bool {
    false
}

/// Sets the nice value of this thread and those that it starts later, from 19 (lowest priority) to
/// -20. Returns false if that is refused, which is normal: raising the priority takes a privilege.
#[cfg(target_os = "linux")]
#[allow(unsafe_code)]
pub fn set_nice(nice: i32) -> bool {
    // SAFETY: setpriority takes three integers and touches no memory of ours. On Linux, "process 0"
    // means the calling thread only, which is what we want.
    unsafe { libc::setpriority(libc::PRIO_PROCESS, 0, nice) == 0 }
}

/// Not supported on this platform.
#[cfg(not(target_os = "linux"))]
pub(crate) fn set_nice(_nice: i32) -> bool {
    false
}

/// A field of a thread's `stat`, from the third on, by its number in proc_pid_stat(5).
#[cfg(all(any(test, feature = "testing"), target_os = "linux"))]
pub fn stat_field(stat: &str, number: usize) -> &str {
    let (_, after_name) = stat.rsplit_once(") ").unwrap();
    after_name.split(' ').nth(number - 3).unwrap()
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::stat_field;

    #[test]
    fn raft_threads_follow_the_command_threads() {
        let threads = [1, 2, 3, 4, 8, 12, 32].map(super::default_raft_threads);
        assert_eq!(threads, [0, 0, 1, 2, 4, 6, 16]);
    }

    #[test]
    fn threads_started_later_are_batch_too() {
        let policy = || std::fs::read_to_string("/proc/thread-self/stat").unwrap();
        let policy_of = |stat: String| stat_field(&stat, 41).to_owned();
        std::thread::spawn(move || {
            assert!(super::schedule_as_batch());
            let child = std::thread::spawn(move || policy_of(policy())).join().unwrap();
            assert_eq!((policy_of(policy()), child), ("3".into(), "3".into()));
        })
        .join()
        .unwrap();
    }
}
