//! The limits of a call, and the budget that enforces its time limit.

use flotilla_protocol::resp::{COMMAND_REPLY_BYTES_MAX, Reply};
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU8, AtomicU64, AtomicUsize};
use std::time::{Duration, Instant};

/// How long a script may run. Its group serves no other write meanwhile.
pub const TIME_MAX: Duration = Duration::from_secs(1);
/// How long compiling a script, or compiling and executing a library, may take.
pub(crate) const LOAD_TIME_MAX: Duration = Duration::from_millis(500);
/// The size of a Lua heap, including garbage and compiled scripts.
pub(crate) const MEMORY_BYTES_MAX: usize = 128 << 20;
/// The size of a buffer that a library function builds outside the Lua heap.
pub(crate) const BUFFER_BYTES_MAX: usize = MEMORY_BYTES_MAX / 2;
/// The nesting of a script's reply. Nodes exchange 16 levels, of which a transaction uses two.
pub(crate) const REPLY_DEPTH_MAX: usize = 14;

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
}

impl Stop {
    const ALL: [Stop; 6] =
        [Stop::Time, Stop::Memory, Stop::Recursion, Stop::ReplySize, Stop::ReplyDepth, Stop::Host];

    /// The error for the client.
    pub fn reply(self) -> Reply {
        Reply::error(format!("ERR script stopped without effect: {}", self.reason(TIME_MAX)))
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
    /// Nanoseconds since `epoch`.
    deadline_ns: AtomicU64,
    work: AtomicUsize,
    stop: AtomicU8,
}

impl Budget {
    /// A budget that ends after `time`.
    pub(crate) fn new(time: Duration) -> Budget {
        let deadline_ns = AtomicU64::new(time.as_nanos() as u64);
        Budget { epoch: Instant::now(), deadline_ns, work: 0.into(), stop: 0.into() }
    }

    /// Starts the next call.
    pub(crate) fn restart(&self, time: Duration) {
        self.deadline_ns.store((self.epoch.elapsed() + time).as_nanos() as u64, Relaxed);
        self.stop.store(0, Relaxed);
    }

    /// Moves the deadline.
    pub(crate) fn extend(&self, time: Duration) {
        self.deadline_ns.fetch_add(time.as_nanos() as u64, Relaxed);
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
        if self.epoch.elapsed().as_nanos() as u64 > self.deadline_ns.load(Relaxed) {
            return Err(self.stop(Stop::Time));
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

/// Appends to a buffer outside the Lua heap, within [`BUFFER_BYTES_MAX`].
pub(crate) fn append(buffer: &mut Vec<u8>, bytes: &[u8]) -> Result<(), Stop> {
    if buffer.len() + bytes.len() > BUFFER_BYTES_MAX {
        return Err(Stop::Memory);
    }
    buffer.extend_from_slice(bytes);
    Ok(())
}
