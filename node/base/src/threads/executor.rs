//! A cooperative executor that runs Raft and commands on one thread while that thread keeps up.
//!
//! On each node, a write passes several times between a connection, an evaluator and Raft. With one
//! or two cores, waking another thread for each handoff costs more than the work itself. But a
//! command must never delay a heartbeat. So command tasks run outside the Tokio runtime, which
//! another thread can drive while a command is running:
//!
//! ```text
//! main thread   the runtime: sockets, timers, Raft -> commands, for a SLICE -> the runtime -> ...
//! stand-in      drives the runtime while a long command occupies the main thread
//! helpers       execute commands meanwhile, and whenever commands have been queued for too long
//! ```
//!
//! However slow or numerous the commands are, the runtime is polled within two [`CHECK_INTERVAL`]
//! intervals. The runtime's own tasks must not block, because no other thread can take over for
//! them.

use super::RaftThreads;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use std::cell::RefCell;
use std::collections::VecDeque;
use std::future::poll_fn;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::Ordering::SeqCst;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::sync::{Arc, OnceLock, Weak};
use std::task::{Context, Poll, Wake, Waker};
use std::thread::Thread;
use std::time::{Duration, Instant};
use tokio::runtime::{Builder, Handle, Runtime};
use tokio_util::sync::CancellationToken;

/// After running commands for this long, the main thread returns to the runtime, and starts a
/// helper for the commands that are still queued.
const SLICE: Duration = Duration::from_micros(300);
/// How often the stand-in checks that the main thread has returned to the runtime.
const CHECK_INTERVAL: Duration = Duration::from_millis(10);
/// Helpers while the main thread is stuck in a command. They keep further long commands from
/// delaying short ones.
const HELPERS_MAX: usize = 4;
/// Additional helpers that replace [`Occupied`] threads: half of Tokio's blocking pool.
const BLOCKED_MAX: usize = 256;
/// Tasks that the runtime polls before it checks its sockets and resumes yielded tasks. It exceeds
/// the usual number of ready tasks, so that their messages are sent together.
const EVENT_INTERVAL: u32 = 512;

/// The cooperative executor.
pub(super) struct Executor {
    pub(super) handle: Handle,
    /// Kept alive by any thread that polls a task, because timers panic once the runtime is gone.
    runtime: Weak<Running>,
    /// Threads that execute commands under load, including the main thread.
    threads: usize,
    queue: Mutex<Queue>,
    /// Incremented when the main thread leaves the runtime and when it returns: odd while it runs
    /// commands.
    moves: AtomicU64,
    stand_in: OnceLock<Thread>,
    stand_in_sleeps: AtomicBool,
    closed: AtomicBool,
    /// Cancelled once the runtime and its tasks are dropped.
    pub(super) ended: CancellationToken,
}

/// The runtime, for as long as a thread needs it.
struct Running {
    runtime: RaftThreads,
    executor: Arc<Executor>,
}

impl Drop for Running {
    /// Dropping the runtime wakes the tasks that wait on it. They are dropped too, as are any that
    /// they wake.
    fn drop(&mut self) {
        self.runtime = RaftThreads(None);
        self.executor.set_stuck(false);
        let next = || self.executor.queue.lock().ready.pop_front();
        while let Some(task) = next() {
            drop(task.future.lock().take());
        }
        self.executor.ended.cancel();
    }
}

/// The run queue. It holds each task at most once.
#[derive(Default)]
struct Queue {
    ready: VecDeque<Arc<Task>>,
    /// Tasks that become ready after the runtime has been polled.
    yielded: Vec<Arc<Task>>,
    /// The main thread's waker, while it waits for a task.
    main: Option<Waker>,
    helpers: usize,
    /// Threads that are [`Occupied`].
    blocked: usize,
    /// Whether a long command occupies the main thread.
    stuck: bool,
}

struct Task {
    executor: Arc<Executor>,
    future: Mutex<Option<BoxFuture<'static, ()>>>,
    /// Wake-ups that no completed poll has handled. Above 0, the task is queued, running or
    /// finished.
    wakes: AtomicUsize,
}

impl Wake for Task {
    fn wake(self: Arc<Task>) {
        self.wake_by_ref();
    }

    fn wake_by_ref(self: &Arc<Task>) {
        if self.wakes.fetch_add(1, SeqCst) == 0 {
            self.executor.push(self.clone(), false);
        }
    }
}

impl Task {
    /// Polls the task. A wake-up during the poll counts as a yield. A panic ends the task, as in
    /// Tokio.
    fn poll(self: Arc<Task>) {
        let (wakes, waker) = (self.wakes.load(SeqCst), Waker::from(self.clone()));
        let Some(mut future) = self.future.lock().take() else { return };
        let poll = || future.as_mut().poll(&mut Context::from_waker(&waker));
        if let Ok(Poll::Pending) = catch_unwind(AssertUnwindSafe(poll)) {
            *self.future.lock() = Some(future);
            if self.wakes.fetch_sub(wakes, SeqCst) > wakes {
                self.executor.push(self.clone(), true);
            }
        }
    }
}

thread_local! {
    /// The executor whose commands this thread runs, or ran last.
    static CURRENT: RefCell<Weak<Executor>> = const { RefCell::new(Weak::new()) };
}

/// Runs work that may wait for the disk. One more helper is allowed meanwhile, so that other
/// commands continue.
pub(super) fn blocking<T>(what: impl FnOnce() -> T) -> T {
    let _occupied = Occupied::begin();
    what()
}

/// Allows one more helper for as long as it exists.
pub(super) struct Occupied(Arc<Executor>);

impl Occupied {
    /// `None` if this thread belongs to no executor.
    pub(super) fn begin() -> Option<Occupied> {
        let executor = CURRENT.with_borrow(Weak::upgrade)?;
        executor.queue.lock().blocked += 1;
        Some(Occupied(executor))
    }
}

impl Drop for Occupied {
    fn drop(&mut self) {
        self.0.queue.lock().blocked -= 1;
    }
}

impl Executor {
    /// Starts the main thread and its stand-in, which run until [`Executor::close`].
    pub(super) fn start(threads: usize) -> io::Result<Arc<Executor>> {
        let mut builder = Builder::new_current_thread();
        builder.event_interval(EVENT_INTERVAL).thread_name("flotilla-help").enable_all();
        let runtime = RaftThreads(Some(builder.build()?));
        let running = Arc::new_cyclic(|running| {
            let executor = Arc::new(Executor {
                handle: runtime.handle(),
                runtime: running.clone(),
                threads,
                queue: Mutex::default(),
                moves: AtomicU64::new(0),
                stand_in: OnceLock::new(),
                stand_in_sleeps: AtomicBool::new(false),
                closed: AtomicBool::new(false),
                ended: CancellationToken::new(),
            });
            Running { runtime, executor }
        });
        let executor = running.executor.clone();
        let start = |name: &str, body: fn(&Arc<Executor>, &Runtime)| {
            let (executor, running) = (executor.clone(), running.clone());
            std::thread::Builder::new()
                .name(name.to_owned())
                .spawn(move || body(&executor, running.runtime.runtime()))
        };
        let stand_in = start("flotilla-stand", Executor::stand_by)?;
        executor.stand_in.get_or_init(|| stand_in.thread().clone());
        start("flotilla-home", Executor::run_main).inspect_err(|_| executor.close())?;
        Ok(executor)
    }

    /// Spawns a task that executes commands.
    pub(super) fn spawn(self: &Arc<Executor>, future: BoxFuture<'static, ()>) {
        let (future, wakes) = (Mutex::new(Some(future)), AtomicUsize::new(1));
        self.push(Arc::new(Task { executor: self.clone(), future, wakes }), false);
    }

    /// Makes the threads exit after their current commands. The last one drops the runtime.
    pub(super) fn close(&self) {
        self.closed.store(true, SeqCst);
        let main = self.queue.lock().main.take();
        main.into_iter().for_each(Waker::wake);
        self.wake_stand_in();
    }

    fn wake_stand_in(&self) {
        self.stand_in.get().into_iter().for_each(Thread::unpark);
    }

    fn push(self: &Arc<Executor>, task: Arc<Task>, yielded: bool) {
        let mut queue = self.queue.lock();
        let (main, stuck) = (queue.main.take(), queue.stuck);
        match yielded && !stuck {
            true => queue.yielded.push(task),
            false => queue.ready.push_back(task),
        }
        drop(queue);
        match main {
            Some(main) => main.wake(),
            None if stuck => self.call_helper(),
            None => {}
        }
    }

    /// The main thread's loop.
    fn run_main(self: &Arc<Executor>, runtime: &Runtime) {
        let _inside = self.handle.enter();
        CURRENT.set(Arc::downgrade(self));
        while !self.closed.load(SeqCst) {
            runtime.block_on(async {
                // The first yield runs the tasks that commands have woken. The second runs those
                // that then yielded, which send messages and wake the log writer.
                tokio::task::yield_now().await;
                tokio::task::yield_now().await;
                poll_fn(|cx| self.poll_ready(cx)).await;
            });
            self.moves.fetch_add(1, SeqCst);
            if self.stand_in_sleeps.load(SeqCst) {
                self.wake_stand_in();
            }
            self.run_slice();
            self.moves.fetch_add(1, SeqCst);
        }
    }

    fn poll_ready(&self, cx: &Context<'_>) -> Poll<()> {
        let queue = &mut *self.queue.lock();
        queue.ready.extend(queue.yielded.drain(..));
        if queue.ready.is_empty() && !self.closed.load(SeqCst) {
            queue.main = Some(cx.waker().clone());
            return Poll::Pending;
        }
        Poll::Ready(())
    }

    fn run_slice(self: &Arc<Executor>) {
        let end = Instant::now() + SLICE;
        while Instant::now() < end {
            let Some(task) = self.queue.lock().ready.pop_front() else { return };
            task.poll();
        }
        self.call_helper();
    }

    fn helpers_max(&self, queue: &Queue) -> usize {
        match queue.stuck {
            _ if self.closed.load(SeqCst) => 0,
            true => HELPERS_MAX + queue.blocked.min(BLOCKED_MAX),
            false => self.threads - 1,
        }
    }

    /// Starts a helper if the limit allows. It runs until no task is ready or the limit drops.
    fn call_helper(self: &Arc<Executor>) {
        let mut queue = self.queue.lock();
        if queue.helpers >= self.helpers_max(&queue) || queue.ready.is_empty() {
            return;
        }
        queue.helpers += 1;
        drop(queue);
        let executor = self.clone();
        self.handle.spawn_blocking(move || {
            let Some(_runtime) = executor.runtime.upgrade() else { return };
            CURRENT.set(Arc::downgrade(&executor));
            while let Some(task) = executor.next_for_helper() {
                task.poll();
            }
        });
    }

    fn next_for_helper(&self) -> Option<Arc<Task>> {
        let mut queue = self.queue.lock();
        let stays = queue.helpers <= self.helpers_max(&queue);
        let next = queue.ready.pop_front_if(|_| stays);
        queue.helpers -= usize::from(next.is_none());
        next
    }

    /// The stand-in thread's loop. It sleeps while there are no commands.
    fn stand_by(self: &Arc<Executor>, runtime: &Runtime) {
        while !self.closed.load(SeqCst) {
            let seen = self.moves.load(SeqCst);
            let stays = || self.moves.load(SeqCst) == seen && !self.closed.load(SeqCst);
            std::thread::sleep(CHECK_INTERVAL);
            if seen.is_multiple_of(2) {
                self.stand_in_sleeps.store(true, SeqCst);
                while stays() {
                    std::thread::park();
                }
                self.stand_in_sleeps.store(false, SeqCst);
            } else if stays() {
                self.set_stuck(true);
                runtime.block_on(async {
                    while stays() {
                        self.call_helper();
                        tokio::time::sleep(SLICE).await;
                    }
                });
                self.set_stuck(false);
            }
        }
    }

    fn set_stuck(&self, stuck: bool) {
        let queue = &mut *self.queue.lock();
        queue.stuck = stuck;
        queue.ready.extend(queue.yielded.drain(..));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::threads::NodeThreads;
    use std::sync::mpsc;

    const TIMEOUT: Duration = Duration::from_secs(30);

    /// Spawns a command that blocks its thread until the sender is dropped. The receiver signals
    /// its start.
    fn long_command(threads: &NodeThreads) -> (mpsc::Sender<()>, mpsc::Receiver<()>) {
        let ((hold, held), (sender, begun)) = (mpsc::channel(), mpsc::channel());
        threads.workers().spawn(async move {
            let _ = (sender.send(()), held.recv());
        });
        (hold, begun)
    }

    fn assert_raft_runs(threads: &NodeThreads) {
        let (sender, receiver) = mpsc::channel();
        threads.raft().spawn(async move {
            tokio::time::sleep(3 * CHECK_INTERVAL).await;
            sender.send(())
        });
        receiver.recv_timeout(TIMEOUT).expect("a timer of the runtime");
    }

    #[test]
    fn long_commands_hold_up_neither_raft_nor_the_next_command() {
        let threads = NodeThreads::start(1).unwrap();
        for _ in 0..3 {
            assert_raft_runs(&threads); // and the stand-in falls asleep
            let mut held = Vec::new();
            for _ in 0..=HELPERS_MAX {
                let (hold, begun) = long_command(&threads);
                begun.recv_timeout(TIMEOUT).expect("a thread for it");
                held.push(hold);
            }
            let (_hold, begun) = long_command(&threads);
            assert_raft_runs(&threads);
            assert!(begun.try_recv().is_err(), "helpers are limited");
            drop(held);
            begun.recv_timeout(TIMEOUT).unwrap();
        }
    }

    #[test]
    fn many_commands_that_wait_for_the_disk_hold_up_no_other() {
        let (threads, disk) = (NodeThreads::start(1).unwrap(), Arc::new(Mutex::new(())));
        let _stalled = disk.lock();
        for disk in vec![disk.clone(); 5 * HELPERS_MAX] {
            threads.workers().spawn(async move { drop(crate::threads::lock_blocking(&disk)) });
        }
        long_command(&threads).1.recv_timeout(TIMEOUT).expect("a thread for it");
    }

    #[test]
    fn busy_commands_neither_starve_raft_nor_lose_wake_ups() {
        let threads = NodeThreads::start(2).unwrap();
        let (stop, (sender, receiver)) = (Arc::new(AtomicBool::new(false)), mpsc::channel());
        let shared = Arc::new(tokio::sync::Semaphore::new(10));
        for _ in 0..100 {
            let (stop, sender, shared) = (stop.clone(), sender.clone(), shared.clone());
            threads.workers().spawn(async move {
                while !stop.load(SeqCst) {
                    let _permit = shared.acquire().await;
                    std::thread::sleep(SLICE / 5);
                    tokio::task::yield_now().await;
                }
                sender.send(()).unwrap();
            });
        }
        (0..10).for_each(|_| assert_raft_runs(&threads));
        stop.store(true, SeqCst);
        (0..100).for_each(|_| receiver.recv_timeout(TIMEOUT).unwrap());
    }

    #[test]
    fn a_panic_ends_its_task_and_the_owner_ends_all() {
        let threads = NodeThreads::start(1).unwrap();
        threads.workers().spawn(async { panic!("on purpose") });
        long_command(&threads).1.recv_timeout(TIMEOUT).unwrap();
        let (held, dropped) = mpsc::channel::<()>();
        let endless = threads.raft().spawn(std::future::pending::<()>());
        threads.workers().spawn(async move {
            let _held = held;
            let _ = endless.await;
        });
        drop(threads);
        assert_eq!(dropped.recv_timeout(TIMEOUT), Err(mpsc::RecvTimeoutError::Disconnected));
    }
}
