//! CPU calibration: measures the CPU time of a fixed piece of work, second by second.
//!
//! A virtual machine shares cores and caches, and may run at half speed for a minute. A load at
//! half the maximum rate then saturates it. The work resembles a server's: waking, sending and
//! receiving. Its cost also depends on the local load, so only seconds under similar load compare.

use rustix::time::{ClockId, clock_gettime};
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::sync::mpsc::{self, Receiver, TrySendError};
use std::time::Duration;

/// Repetitions of the work per second.
const ROUNDS: u32 = 50;
/// The most unread samples that are buffered.
const SECONDS_MAX: usize = 3600;

/// Measures until it is dropped.
pub(super) struct Yardstick(Receiver<Duration>);

impl Yardstick {
    pub(super) fn start() -> io::Result<Yardstick> {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
        let (from, (to, _)) = (TcpStream::connect(listener.local_addr()?)?, listener.accept()?);
        from.set_nodelay(true)?;
        let (sender, receiver) = mpsc::sync_channel(SECONDS_MAX);
        std::thread::Builder::new().name("yardstick".to_owned()).spawn(move || {
            while let Ok(cost) = one_second(&from, &to) {
                if let Err(TrySendError::Disconnected(_)) = sender.try_send(cost) {
                    return;
                }
            }
        })?;
        Ok(Yardstick(receiver))
    }

    /// The median and the slowest second since this was last asked, for the end of a line.
    pub(super) fn look(&mut self) -> String {
        let mut costs: Vec<u128> = self.0.try_iter().map(|cost| cost.as_micros()).collect();
        costs.sort_unstable();
        let Some(slowest) = costs.last() else { return String::new() };
        format!("; CPU calibration: median {} us, max {slowest} us", costs[costs.len() / 2])
    }
}

/// The mean CPU time of a round.
fn one_second(mut from: &TcpStream, mut to: &TcpStream) -> io::Result<Duration> {
    let used = || Duration::try_from(clock_gettime(ClockId::ThreadCPUTime)).unwrap_or_default();
    let (before, mut message) = (used(), [0; 128]);
    for _ in 0..ROUNDS {
        std::thread::sleep(Duration::from_secs(1) / ROUNDS);
        from.write_all(&message)?;
        to.read_exact(&mut message)?;
    }
    Ok(used().saturating_sub(before) / ROUNDS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_counts_work_and_not_sleep() {
        let cost = Yardstick::start().unwrap().0.recv().unwrap();
        assert!(!cost.is_zero() && cost < Duration::from_secs(1) / ROUNDS, "{cost:?}");
    }

    #[test]
    fn each_second_is_told_once() {
        let (sender, receiver) = mpsc::channel();
        let mut yardstick = Yardstick(receiver);
        for micros in [90, 30, 40] {
            sender.send(Duration::from_micros(micros)).unwrap();
        }
        assert_eq!(yardstick.look(), "; CPU calibration: median 40 us, max 90 us");
        assert_eq!(yardstick.look(), "");
    }
}
