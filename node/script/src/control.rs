//! What other threads can do to the calls of one sandbox: set their time limit, and kill them.

use crate::Digest;
use parking_lot::Mutex;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

/// The setting `lua-time-limit`, in milliseconds of CPU time.
pub struct TimeLimit(AtomicU64);

impl TimeLimit {
    /// The same as in Redis.
    pub const DEFAULT: Duration = Duration::from_secs(5);
    /// What 0 and all higher values stand for.
    const MAX: Duration = Duration::from_secs(3600);

    /// The value as it was set.
    pub fn ms(&self) -> u64 {
        self.0.load(Relaxed)
    }

    /// Changes the limit of the calls that start from now on.
    pub fn set_ms(&self, ms: u64) {
        self.0.store(ms, Relaxed);
    }

    /// The limit in effect.
    pub fn duration(&self) -> Duration {
        match self.ms() {
            0 => TimeLimit::MAX,
            ms => Duration::from_millis(ms).min(TimeLimit::MAX),
        }
    }
}

impl Default for TimeLimit {
    fn default() -> TimeLimit {
        TimeLimit(AtomicU64::new(TimeLimit::DEFAULT.as_millis() as u64))
    }
}

/// Which command kills a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CallKind {
    /// SCRIPT KILL.
    Script,
    /// FUNCTION KILL.
    Function,
}

/// Shared by a sandbox and its node.
#[derive(Default)]
pub struct Control {
    /// The host derives each call's own limit from it.
    pub time_limit: TimeLimit,
    /// The call that can be killed, whether it has been, and when it began.
    running: Mutex<Option<(CallKind, bool, Instant)>>,
    /// The script of the last call, and the name of its function or nothing.
    named: Mutex<(Option<Digest>, String)>,
}

impl Control {
    /// Kills a long call of this kind. If it returns true, that call has no effect.
    pub fn kill(&self, kind: CallKind) -> bool {
        match &mut *self.running.lock() {
            Some((running, is_killed, _)) if *running == kind => {
                *is_killed = true;
                true
            }
            _ => false,
        }
    }

    /// The call that can be killed, and how long it has run.
    pub fn long_call(&self) -> Option<(CallKind, Duration)> {
        let (kind, _, began) = (*self.running.lock())?;
        Some((kind, began.elapsed()))
    }

    /// Notes which script, or which function of a library, is about to run.
    #[doc(hidden)]
    pub fn name_call(&self, digest: Digest, function: Option<&str>) {
        let (script, name) = &mut *self.named.lock();
        *script = Some(digest);
        name.clear();
        name.push_str(function.unwrap_or_default());
    }

    /// The name of the last call's function, or else the digest of its script.
    #[doc(hidden)]
    pub fn call_name(&self) -> String {
        match &*self.named.lock() {
            (Some(digest), name) if name.is_empty() => digest.to_string(),
            (_, name) => name.clone(),
        }
    }

    /// Allows the current call to be killed, and returns whether it has been.
    pub(crate) fn allow_kill(&self, kind: CallKind, began: Instant) -> bool {
        self.running.lock().get_or_insert((kind, false, began)).1
    }

    /// Ends the current call, and returns whether it was killed.
    pub(crate) fn end(&self) -> bool {
        self.running.lock().take().is_some_and(|(_, is_killed, _)| is_killed)
    }
}
