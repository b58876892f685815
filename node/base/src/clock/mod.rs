//! The only reader of the wall clock, so that tests can skew the clock per process.
//!
//! Wall time is used for the HLC timestamps of writes and for expiry. Leases and timeouts use
//! monotonic time (`std::time::Instant`) and never go through this module. A sudden jump ahead is
//! ignored for some minutes, unless a peer confirms it; see `jump`.
//!
//! Both environment variables are test hooks: no configuration sets them.

mod jump;

pub use jump::{JUMP_FOLLOWED_MAX_MS, JUMP_HOLD_MS};

use flotilla_topology::api::ClockJump;
use jump::JumpFilter;
use parking_lot::Mutex;
use rustix::time::{ClockId, clock_gettime};
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

/// Environment variable: milliseconds (also negative) added to the wall clock of this process.
pub const SHIFT_VARIABLE: &str = "FLOTILLA_CLOCK_SHIFT_MS";
/// Environment variable: a file with a further offset in milliseconds; a missing file means 0. It
/// is polled, so that a test can make the clock jump. Replace it atomically, since a partly written
/// number is another number.
pub const OFFSET_FILE_VARIABLE: &str = "FLOTILLA_CLOCK_OFFSET_FILE";
/// How often that file is read.
const OFFSET_FILE_PERIOD: Duration = Duration::from_millis(200);

/// Readings up to this long after one that passed the jump filter skip it, which keeps the
/// monotonic clock and the lock off the path of commands.
const UNFILTERED_MS: i64 = 1_000;

static FILTER: Mutex<Option<JumpFilter>> = Mutex::new(None);
/// The last reading that passed the filter; `i64::MAX` if the last one did not.
static PASSED_MS: AtomicI64 = AtomicI64::new(i64::MAX);
static SHIFT_MS: OnceLock<AtomicI64> = OnceLock::new();
/// The last offset read from the file. It stays 0 without the variable.
static OFFSET_MS: AtomicI64 = AtomicI64::new(0);

fn shift() -> &'static AtomicI64 {
    SHIFT_MS.get_or_init(|| {
        if let Some(path) = std::env::var_os(OFFSET_FILE_VARIABLE) {
            follow(PathBuf::from(path));
        }
        let text = std::env::var(SHIFT_VARIABLE).unwrap_or_default();
        AtomicI64::new(parse_shift(&text))
    })
}

/// Reads the file now, and starts a thread that polls it.
fn follow(path: PathBuf) {
    OFFSET_MS.store(read_offset(&path), Ordering::Relaxed);
    let run = move || loop {
        std::thread::sleep(OFFSET_FILE_PERIOD);
        let offset_ms = read_offset(&path);
        let before_ms = OFFSET_MS.swap(offset_ms, Ordering::Relaxed);
        if before_ms != offset_ms {
            tracing::warn!(
                "the clock jumps by {} ms, as requested by a test",
                offset_ms.saturating_sub(before_ms)
            );
        }
    };
    if let Err(error) = std::thread::Builder::new().name("clock-offset".into()).spawn(run) {
        tracing::warn!(%error, "cannot watch the file in {OFFSET_FILE_VARIABLE}");
    }
}

fn read_offset(path: &Path) -> i64 {
    let text = std::fs::read_to_string(path).unwrap_or_default();
    text.trim().parse().unwrap_or(0)
}

/// A value that is not a number counts as no shift, with a warning: a clock must always answer.
fn parse_shift(text: &str) -> i64 {
    if text.is_empty() {
        return 0;
    }
    text.trim().parse().unwrap_or_else(|_| {
        tracing::warn!("{SHIFT_VARIABLE}={text} ignored: give whole milliseconds, such as -1500");
        0
    })
}

/// Milliseconds since 1970, shifted, and without a jump ahead that is being ignored. Never
/// negative.
pub fn wall_ms() -> u64 {
    // First, because the first call reads the offset file.
    let shift_ms = shift().load(Ordering::Relaxed);
    let (system_ms, passed_ms) = (system_ms(), PASSED_MS.load(Ordering::Relaxed));
    let recent = (0..UNFILTERED_MS).contains(&system_ms.saturating_sub(passed_ms));
    shifted(if recent { system_ms } else { filtered(None).now_ms }, shift_ms)
}

/// The jump of the system's clock that [`wall_ms`] is ignoring, if any.
pub fn ignored_jump() -> Option<ClockJump> {
    shift();
    filtered(None).ignored
}

/// What a process tells its peers about its clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Reading {
    /// Its [`wall_ms`].
    pub wall_ms: u64,
    /// For how long that time has been in use; see `jump`.
    pub age_ms: u64,
}

/// The reading of this process.
pub fn reading() -> Reading {
    let shift_ms = shift().load(Ordering::Relaxed);
    let Filtered { now_ms, age_ms, .. } = filtered(None);
    Reading { wall_ms: shifted(now_ms, shift_ms), age_ms: age_ms.unsigned_abs() }
}

/// Takes the reading that has just arrived from an authenticated peer.
pub fn hear(peer: Reading) {
    let shift_ms = shift().load(Ordering::Relaxed);
    if let (Ok(wall_ms), Ok(age_ms)) = (i64::try_from(peer.wall_ms), i64::try_from(peer.age_ms)) {
        filtered(Some((wall_ms.saturating_sub(shift_ms), age_ms)));
    }
}

/// Whether the kernel takes its clock for synchronised, as NTP and PTP daemons tell it.
#[allow(unsafe_code)]
pub fn is_synchronised() -> std::io::Result<bool> {
    // SAFETY: the structure holds only integers, and with `modes` at 0 the call only fills it in.
    let state = unsafe { libc::adjtimex(&mut std::mem::zeroed()) };
    if state < 0 { Err(std::io::Error::last_os_error()) } else { Ok(state != libc::TIME_ERROR) }
}

/// The system's wall clock, with the jumps that a test asks for.
fn system_ms() -> i64 {
    let real = match SystemTime::now().duration_since(UNIX_EPOCH) {
        Ok(since) => i64::try_from(since.as_millis()).unwrap_or(i64::MAX),
        Err(_) => 0, // a machine that believes in a time before 1970
    };
    real.saturating_add(OFFSET_MS.load(Ordering::Relaxed))
}

/// What the jump filter makes of the system's clock.
struct Filtered {
    now_ms: i64,
    age_ms: i64,
    ignored: Option<ClockJump>,
}

/// `peer` is the time of a peer, and its age.
#[cold]
fn filtered(peer: Option<(i64, i64)>) -> Filtered {
    let mut guard = FILTER.lock();
    // In this order, a pause between the two readings cannot look like a jump ahead. `Boottime`
    // keeps running while the machine is suspended, so waking up is no jump either.
    let system_ms = system_ms();
    let boot = clock_gettime(ClockId::Boottime);
    let monotonic_ms = boot.tv_sec * 1_000 + boot.tv_nsec / 1_000_000;
    let filter = guard.get_or_insert_with(|| JumpFilter::new(system_ms, monotonic_ms));
    let was_ignoring = filter.ignores_for_ms(monotonic_ms).is_some();
    let mut now_ms = filter.read(system_ms, monotonic_ms);
    if let Some(peer) = peer {
        filter.hear(peer, system_ms, monotonic_ms);
        now_ms = filter.read(system_ms, monotonic_ms);
    }
    let ignored = filter
        .ignores_for_ms(monotonic_ms)
        .map(|left_ms| ClockJump::new(system_ms.abs_diff(now_ms), left_ms.unsigned_abs()));
    let age_ms = filter.age_ms(monotonic_ms);
    PASSED_MS.store(if ignored.is_some() { i64::MAX } else { system_ms }, Ordering::Relaxed);
    drop(guard);
    match (was_ignoring, ignored) {
        (false, Some(jump)) => tracing::warn!("the system clock {jump}"),
        (true, None) => tracing::info!("following the system clock again"),
        _ => {}
    }
    Filtered { now_ms, age_ms, ignored }
}

fn shifted(real_ms: i64, shift_ms: i64) -> u64 {
    real_ms.saturating_add(shift_ms).max(0).unsigned_abs()
}

/// Milliseconds that are added to the wall clock now.
pub fn shift_ms() -> i64 {
    shift().load(Ordering::Relaxed).saturating_add(OFFSET_MS.load(Ordering::Relaxed))
}

/// Shifts the clock of this process from now on. For tests of skew; a running cluster sets it by
/// environment at its start.
pub fn set_shift_ms(shift_ms: i64) {
    shift().store(shift_ms, Ordering::Relaxed);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shift_is_a_whole_number_of_milliseconds() {
        assert_eq!(parse_shift(""), 0);
        assert_eq!(parse_shift(" -1500 "), -1500);
        assert_eq!(parse_shift("1.5"), 0);
    }

    #[test]
    fn an_offset_file_is_a_number_or_nothing() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("offset");
        assert_eq!(read_offset(&path), 0, "no file is no offset");
        for (text, offset) in [("-3000\n", -3000), ("250", 250), ("", 0), ("soon", 0)] {
            std::fs::write(&path, text).unwrap();
            assert_eq!(read_offset(&path), offset, "{text}");
        }
    }

    #[test]
    fn shifting_saturates() {
        assert_eq!(shifted(1000, -400), 600);
        assert_eq!(shifted(1000, -4000), 0);
        assert_eq!(shifted(1000, i64::MAX), i64::MAX as u64);
    }

    #[test]
    fn the_clock_runs() {
        assert!(wall_ms() > 1_700_000_000_000, "the test machine's clock is set");
    }
}
