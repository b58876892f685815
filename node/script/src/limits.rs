//! The limits of a call, and the budget that enforces its time limit.

use crate::control::{CallKind, Control};
use flotilla_base::threads::{LongWork, cpu_time};
use flotilla_protocol::resp::{COMMAND_REPLY_BYTES_MAX, Reply};
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU8, AtomicU64, AtomicUsize};
use std::time::{Duration, Instant};

/// How long compiling a script, or compiling and executing a library, may take.
pub(crate) const LOAD_TIME_MAX: Duration = Duration::from_millis(500);
/// The size of a Lua heap, including garbage and compiled scripts.
pub(crate) const MEMORY_BYTES_MAX: usize = 128 << 20;
/// The size of a buffer that a library function builds outside the Lua heap.
pub(crate) const BUFFER_BYTES_MAX: usize = MEMORY_BYTES_MAX / 2;
/// The nesting of a script's reply. Nodes exchange 17 levels: a transaction uses two, a claim one.
pub(crate) const REPLY_DEPTH_MAX: usize = 14;

/// How often a call reads its CPU time, which takes a system call.
const POLL_INTERVAL: Duration = Duration::from_millis(10);
/// A call can be killed once it has run for this long, so that a kill spares ordinary scripts.
const KILLABLE_AFTER: Duration = Duration::from_millis(100);

/// A call with a shorter time limit reads its CPU time at its start. Any other does so at its first
/// poll, and counts the time until then as computed.
const EXACT_TIME_MAX: Duration = POLL_INTERVAL.saturating_mul(10);
/// In place of a CPU time that was not read.
const UNREAD: u64 = u64::MAX;

/// Library functions read the clock after this much work. One unit is about one byte or one step.
const WORK_PER_CHECK: usize = 16 << 10;
/// The work of converting one value, apart from its bytes.
pub(crate) const VALUE_WORK: usize = 64;

/// Why a call was ended. Its effects must be discarded.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stop {
    /// The call ran for too long.
    Time = 1,
    /// The call allocated too much.
    Memory,
    /// Function calls were nested too deeply.
    Recursion,
    /// The reply is too large.
    ReplySize,
    /// The reply is nested too deeply.
    ReplyDepth,
    /// The host ended the call, and knows why.
    Host,
    /// SCRIPT KILL or FUNCTION KILL.
    Killed,
    /// Other calls held the node's memory for scripts for too long.
    MemoryWait,
}

impl Stop {
    const ALL: [Stop; 8] = [
        Stop::Time,
        Stop::Memory,
        Stop::Recursion,
        Stop::ReplySize,
        Stop::ReplyDepth,
        Stop::Host,
        Stop::Killed,
        Stop::MemoryWait,
    ];

    /// The error for the client, under this time limit.
    pub fn reply(self, time_max: Duration) -> Reply {
        let reason = self.reason(time_max);
        Reply::error(match self {
            Stop::Killed => format!("ERR {reason}"),
            Stop::Time => format!("ERR script stopped without effect: {reason} (lua-time-limit)"),
            Stop::MemoryWait => format!("TRYAGAIN script stopped without effect: {reason}"),
            _ => format!("ERR script stopped without effect: {reason}"),
        })
    }

    pub(crate) fn reason(self, time_max: Duration) -> String {
        match self {
            Stop::Time => format!("it exceeded the time limit of {} ms", time_max.as_millis()),
            Stop::Memory => {
                format!("it exceeded the memory limit of {} MiB", MEMORY_BYTES_MAX >> 20)
            }
            Stop::Recursion => "stack overflow: it exceeded the limit of 16000 nested calls, or \
                                200 through pcall, metamethods and coroutines"
                .to_owned(),
            Stop::ReplySize => {
                format!("its reply is larger than {} MiB", COMMAND_REPLY_BYTES_MAX >> 20)
            }
            Stop::ReplyDepth => format!("its reply is nested more than {REPLY_DEPTH_MAX} deep"),
            Stop::Killed => "Script killed by user with SCRIPT KILL...".to_owned(),
            Stop::MemoryWait => "it waited too long for memory that other scripts on its node \
                                 hold (lua-time-limit)"
                .to_owned(),
            Stop::Host => "one of its commands could not be executed".to_owned(),
        }
    }
}

/// The deadline of the current call, and the limit that it broke, if any.
///
/// Only one thread uses a budget. The fields are atomic because Lua's callbacks must be `Send`, and
/// a finalizer may run one of them in the middle of another.
pub(crate) struct Budget {
    epoch: Instant,
    /// When to call [`Budget::poll`], in nanoseconds since `epoch`.
    poll_ns: AtomicU64,
    /// When the call began, in nanoseconds of its thread's CPU time, or [`UNREAD`].
    began_ns: AtomicU64,
    /// How long it may compute, and how long its slowest command took, in nanoseconds.
    time_max_ns: AtomicU64,
    slowest_ns: AtomicU64,
    /// How long the call may wait for memory in all, and how long it has, in nanoseconds.
    wait_max_ns: AtomicU64,
    waited_ns: AtomicU64,
    work: AtomicUsize,
    stop: AtomicU8,
    supervised: Mutex<Option<Supervised>>,
}

/// A call of a script or a function, which unlike loading one can take long.
struct Supervised {
    control: Arc<Control>,
    kind: CallKind,
    began: Instant,
    thread: LongWork,
}

impl Budget {
    /// A budget that ends when this thread has computed for `time`.
    pub(crate) fn new(time: Duration) -> Budget {
        let budget = Budget {
            epoch: Instant::now(),
            poll_ns: 0.into(),
            began_ns: 0.into(),
            time_max_ns: 0.into(),
            slowest_ns: 0.into(),
            wait_max_ns: 0.into(),
            waited_ns: 0.into(),
            work: 0.into(),
            stop: 0.into(),
            supervised: Mutex::default(),
        };
        budget.restart(time);
        budget
    }

    /// Starts the next call, on this thread.
    pub(crate) fn restart(&self, time: Duration) {
        let began_ns = if time < EXACT_TIME_MAX { cpu_time().as_nanos() as u64 } else { UNREAD };
        self.began_ns.store(began_ns, Relaxed);
        self.time_max_ns.store(time.as_nanos() as u64, Relaxed);
        self.slowest_ns.store(0, Relaxed);
        self.poll_within(time);
        self.limit_wait(time);
        self.waited_ns.store(0, Relaxed);
        self.stop.store(0, Relaxed);
    }

    /// Sets how long the call may wait for memory. By default, as long as it may compute.
    pub(crate) fn limit_wait(&self, time: Duration) {
        self.wait_max_ns.store(time.as_nanos() as u64, Relaxed);
    }

    /// How long the call has waited for memory.
    pub(crate) fn waited(&self) -> Duration {
        Duration::from_nanos(self.waited_ns.load(Relaxed))
    }

    /// Repeats `attempt`, which may block for the time that it is given, until it succeeds or the
    /// call is stopped. The thread's other tasks go on meanwhile.
    pub(crate) fn wait_for_memory(
        &self,
        mut attempt: impl FnMut(Duration) -> bool,
    ) -> Result<(), Stop> {
        let (began, before, mut thread) = (Instant::now(), self.waited(), LongWork::default());
        loop {
            // `poll` does this for a supervised call.
            if self.supervised.lock().is_none() {
                thread.hand_over_tasks();
            }
            self.poll();
            self.stopped().map_or(Ok(()), Err)?;
            let has_memory = attempt(POLL_INTERVAL);
            let waited_ns = (before + began.elapsed()).as_nanos() as u64;
            self.waited_ns.store(waited_ns, Relaxed);
            if has_memory {
                return Ok(());
            }
            if waited_ns >= self.wait_max_ns.load(Relaxed) {
                return Err(self.stop(Stop::MemoryWait));
            }
        }
    }

    /// From now on, the call can be killed, and does not hold up its thread's other tasks.
    pub(crate) fn supervise(&self, control: Arc<Control>, kind: CallKind) {
        let (began, thread) = (Instant::now(), LongWork::default());
        *self.supervised.lock() = Some(Supervised { control, kind, began, thread });
    }

    /// Ends [`Budget::supervise`]. A kill since the last poll still stops the call.
    pub(crate) fn end_supervision(&self) {
        if self.supervised.lock().take().is_some_and(|call| call.control.end()) {
            self.stop(Stop::Killed);
        }
    }

    fn poll_within(&self, time: Duration) {
        let next = self.epoch.elapsed() + time.min(POLL_INTERVAL);
        self.poll_ns.store(next.as_nanos() as u64, Relaxed);
    }

    /// Stops the call if it was killed or its time is up.
    #[cold]
    fn poll(&self) {
        if let Some(call) = &mut *self.supervised.lock() {
            call.thread.hand_over_tasks();
            if call.began.elapsed() >= KILLABLE_AFTER
                && call.control.allow_kill(call.kind, call.began)
            {
                self.stop(Stop::Killed);
            }
        }
        let (now_ns, slowest_ns) = (cpu_time().as_nanos() as u64, self.slowest_ns.load(Relaxed));
        if self.began_ns.load(Relaxed) == UNREAD {
            let passed_ns = POLL_INTERVAL.as_nanos() as u64 + slowest_ns;
            self.began_ns.store(now_ns.saturating_sub(passed_ns), Relaxed);
        }
        let used_ns = now_ns.saturating_sub(self.began_ns.load(Relaxed)).saturating_sub(slowest_ns);
        match self.time_max_ns.load(Relaxed).checked_sub(used_ns) {
            Some(left_ns) => self.poll_within(Duration::from_nanos(left_ns)),
            None => _ = self.stop(Stop::Time),
        }
    }

    /// Runs a command of the call. The slowest one does not count, because it would take as long
    /// outside a script.
    pub(crate) fn command<T>(&self, run: impl FnOnce() -> T) -> T {
        let began = Instant::now();
        let result = run();
        self.slowest_ns.fetch_max(began.elapsed().as_nanos() as u64, Relaxed);
        result
    }

    /// Ends the call, and returns the first reason that was given for it.
    pub(crate) fn stop(&self, stop: Stop) -> Stop {
        let first = self.stopped().unwrap_or(stop);
        self.stop.store(first as u8, Relaxed);
        first
    }

    /// Why the call was ended.
    pub(crate) fn stopped(&self) -> Option<Stop> {
        let number = self.stop.load(Relaxed);
        Stop::ALL.get(usize::from(number).checked_sub(1)?).copied()
    }

    /// Fails if the call was ended or its time is up.
    pub(crate) fn check(&self) -> Result<(), Stop> {
        let is_due = self.epoch.elapsed().as_nanos() as u64 > self.poll_ns.load(Relaxed);
        if is_due && self.stopped().is_none() {
            self.poll();
        }
        self.stopped().map_or(Ok(()), Err)
    }

    /// Counts work that Lua's instruction hook does not see, and checks the time now and then.
    pub(crate) fn spend(&self, work: usize) -> Result<(), Stop> {
        let work = self.work.load(Relaxed).saturating_add(work);
        if work < WORK_PER_CHECK {
            self.work.store(work, Relaxed);
            return Ok(());
        }
        self.work.store(0, Relaxed);
        self.check()
    }
}
