//! The process's threads: their scheduling, and how blocking work is kept from stalling a runtime.

mod executor;

use executor::Turns;
use parking_lot::{Mutex, MutexGuard};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::{Builder, Handle, Runtime, RuntimeFlavor};

/// With so many threads for commands, or fewer, these take turns with Raft on one of them.
pub const TURNS_THREADS_MAX: usize = 2;
/// Threads of Raft's own otherwise: more threads than work wake each other in vain.
const RAFT_THREADS_MAX: usize = 2;
/// How long threads that are told to end are waited for: a command may be under way.
const STOP_WAIT: Duration = Duration::from_secs(1);

/// Where a node's Raft and its commands run. The threads end with this.
pub struct NodeThreads(Layout);

enum Layout {
    Turns(Arc<Turns>),
    /// Commands run on the runtime that started the node.
    Apart(RaftThreads, Handle),
    /// The runtimes for Raft and for commands belong to the caller.
    Borrowed(Handle, Handle),
}

impl NodeThreads {
    /// For a node with so many threads for commands.
    pub fn start(threads: usize) -> io::Result<NodeThreads> {
        Ok(NodeThreads(match threads {
            ..=TURNS_THREADS_MAX => Layout::Turns(Turns::start(threads.max(1))?),
            _ => Layout::Apart(
                RaftThreads::start((threads / 2).min(RAFT_THREADS_MAX))?,
                Handle::current(),
            ),
        }))
    }

    /// Starts no threads: Raft runs on `raft`, and commands on the current runtime. Every task of
    /// the node then ends with these two runtimes.
    pub fn borrowed(raft: Handle) -> NodeThreads {
        NodeThreads(Layout::Borrowed(raft, Handle::current()))
    }

    /// For Raft. What runs there must not block.
    pub fn raft(&self) -> Handle {
        match &self.0 {
            Layout::Turns(turns) => turns.handle.clone(),
            Layout::Apart(raft, _) => raft.handle(),
            Layout::Borrowed(raft, _) => raft.clone(),
        }
    }

    /// Ends the threads, and waits a moment until their tasks have let go of what they hold: the stores are not to be
    /// closed while the process exits.
    pub async fn stop(&self) {
        if let Layout::Turns(turns) = &self.0 {
            turns.close();
            let _ = tokio::time::timeout(STOP_WAIT, turns.ended.cancelled()).await;
        }
    }

    /// The workers that execute commands.
    pub fn workers(&self) -> Workers {
        match &self.0 {
            Layout::Turns(turns) => {
                Workers { runtime: turns.handle.clone(), turns: Some(turns.clone()) }
            }
            Layout::Apart(_, runtime) | Layout::Borrowed(_, runtime) => {
                Workers { runtime: runtime.clone(), turns: None }
            }
        }
    }
}

impl Drop for NodeThreads {
    fn drop(&mut self) {
        if let Layout::Turns(turns) = &self.0 {
            turns.close();
        }
    }
}

/// Runs the tasks that carry out commands: however long they take, they delay no heartbeat. What they give to
/// `tokio::spawn` may run beside Raft, and must not block.
#[derive(Clone)]
pub struct Workers {
    runtime: Handle,
    turns: Option<Arc<Turns>>,
}

impl Workers {
    /// The threads of the caller's runtime.
    ///
    /// # Panics
    /// Outside of a Tokio runtime.
    pub fn current() -> Workers {
        Workers { runtime: Handle::current(), turns: None }
    }

    /// Where their sockets belong.
    pub fn runtime(&self) -> &Handle {
        &self.runtime
    }

    /// Runs a task.
    pub fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        match &self.turns {
            Some(turns) => turns.spawn(Box::pin(task)),
            None => drop(self.runtime.spawn(task)),
        }
    }
}

/// Threads of their own for Raft. They end with this; tokio's `Runtime` would wait for them, and panic where
/// waiting is not allowed, as in a process that fails to start.
pub struct RaftThreads(Option<Runtime>);

impl RaftThreads {
    /// Starts the given number of threads.
    pub fn start(threads: usize) -> io::Result<RaftThreads> {
        let mut builder = Builder::new_multi_thread();
        let runtime = builder.worker_threads(threads).thread_name("flotilla-raft").enable_all();
        Ok(RaftThreads(Some(runtime.build()?)))
    }

    /// To run something on them.
    pub fn handle(&self) -> Handle {
        self.runtime().handle().clone()
    }

    fn runtime(&self) -> &Runtime {
        self.0.as_ref().expect("it is taken by drop only")
    }
}

impl Drop for RaftThreads {
    fn drop(&mut self) {
        if let Some(runtime) = self.0.take() {
            runtime.shutdown_background();
        }
    }
}

/// Bytes of rows that are written on the spot. More of them take so long that it
/// is worth giving the thread to others.
pub const INLINE_BYTES_MAX: usize = 64 << 10;

/// Does what may block, for milliseconds or more: gives this thread's other tasks to another one first.
/// That costs two switches of threads, so it is not for what usually takes less.
pub fn may_block<T>(what: impl FnOnce() -> T) -> T {
    match Handle::try_current().map(|handle| handle.runtime_flavor()) {
        Ok(RuntimeFlavor::MultiThread) => tokio::task::block_in_place(what),
        _ => executor::blocking(what),
    }
}

/// Takes a lock that is held for microseconds as a rule, and now and then by who waits for the disk.
pub fn lock_patiently<T>(lock: &Mutex<T>) -> MutexGuard<'_, T> {
    const USUALLY: Duration = Duration::from_micros(200);
    lock.try_lock_for(USUALLY).unwrap_or_else(|| may_block(|| lock.lock()))
}

/// Has the kernel schedule this thread, and those that it starts from now on, as batch work: see
/// `scheduling = "batch"`. False if it does not; nothing else changes then. What an operator
/// chose, other than the usual policy, stays.
#[cfg(target_os = "linux")]
#[allow(unsafe_code)]
pub fn schedule_as_batch() -> bool {
    // SAFETY: both take integers and a pointer to an initialised struct that outlives the call; "thread 0"
    // is the calling one.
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

/// Sets how nice the calling thread is, and those that it starts from now on: 19 asks for least, -20 for most
/// of a processor that others want, too. Refusal is normal for less than now (it takes a privilege), and
/// changes nothing.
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
    let (_, behind_the_name) = stat.rsplit_once(") ").unwrap();
    behind_the_name.split(' ').nth(number - 3).unwrap()
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::stat_field;

    #[test]
    fn threads_started_later_are_batch_too() {
        let policy = || std::fs::read_to_string("/proc/thread-self/stat").unwrap();
        let told = |stat: String| stat_field(&stat, 41).to_owned();
        std::thread::spawn(move || {
            assert!(super::schedule_as_batch());
            let child = std::thread::spawn(move || told(policy())).join().unwrap();
            assert_eq!((told(policy()), child), ("3".into(), "3".into()));
        })
        .join()
        .unwrap();
    }
}
