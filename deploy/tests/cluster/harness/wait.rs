//! Waits for conditions.

use super::tools::COMMANDS_RUN;
use std::time::{Duration, Instant, SystemTime};

/// The timeout of every wait, long enough for a busy machine.
pub const TIMEOUT: Duration = Duration::from_secs(90);

/// How often a condition is checked.
const PERIOD: Duration = Duration::from_millis(25);
/// The longest pause after a check that has run a command.
const PERIOD_MAX: Duration = Duration::from_millis(250);

/// Waits until `check` succeeds. Panics with `what` and the last error after [`TIMEOUT`].
///
/// Running `flotilla` takes CPU time from the servers. After a check that did, the pause therefore
/// grows to a fifth of the time waited so far.
pub fn eventually<T>(what: &str, mut check: impl FnMut() -> Result<T, String>) -> T {
    let began = Instant::now();
    loop {
        let commands_before = COMMANDS_RUN.get();
        match check() {
            Ok(value) => return value,
            Err(why) if began.elapsed() > TIMEOUT => panic!("{what}: {why}"),
            Err(_) if COMMANDS_RUN.get() == commands_before => std::thread::sleep(PERIOD),
            Err(_) => std::thread::sleep((began.elapsed() / 5).clamp(PERIOD, PERIOD_MAX)),
        }
    }
}

/// The result of a check for [`eventually`], which shows `seen` if it times out.
pub fn ensure(holds: bool, seen: impl std::fmt::Debug) -> Result<(), String> {
    if holds { Ok(()) } else { Err(format!("{seen:?}")) }
}

/// A time after every write that was acknowledged so far, and before any later one.
pub fn moment() -> u64 {
    let now_ms = || SystemTime::UNIX_EPOCH.elapsed().unwrap().as_millis() as u64;
    let moment = now_ms();
    eventually("the millisecond has passed", || {
        (now_ms() > moment).then_some(moment).ok_or("".into())
    })
}
