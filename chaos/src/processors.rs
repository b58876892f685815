//! The machine's CPU idle time and steal time. Without the latter, a slow minute on the host would
//! look like a slowdown of Flotilla.
//!
//! When steal time is high, compare throughput only within a round, and do not compare latencies.

use std::fmt;

/// Fields of /proc/stat's first line that make up all time; those after them are parts of the first
/// two (proc_stat(5)).
const FIELDS: usize = 8;
/// User, nice, system, idle, waiting for the disk, interrupts, soft interrupts, stolen.
type Ticks = [u64; FIELDS];

/// Tracks the time of all CPUs between samples.
#[derive(Debug)]
pub struct Processors {
    last: Option<Ticks>,
}

/// Parts of the processors' time, from 0 to 1.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Shares {
    /// Idle or waiting for I/O.
    pub idle: f64,
    /// Steal time: the hypervisor ran other guests instead.
    pub stolen: f64,
}

impl Processors {
    /// Takes the first sample.
    pub fn new() -> Processors {
        Processors { last: ticks() }
    }

    /// The shares since the last sample; `None` if the OS reports none or less than a tick has
    /// passed.
    pub fn look(&mut self) -> Option<Shares> {
        let now = ticks();
        let last = std::mem::replace(&mut self.last, now);
        shares(last?, now?)
    }
}

impl Default for Processors {
    fn default() -> Processors {
        Processors::new()
    }
}

impl fmt::Display for Shares {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [idle, stolen] = [self.idle, self.stolen].map(|share| share * 100.0);
        write!(f, "CPU idle {idle:.0} %, steal {stolen:.0} %")
    }
}

fn shares(before: Ticks, after: Ticks) -> Option<Shares> {
    // Idle time may go back a little (proc_stat(5)).
    let spent: [u64; FIELDS] = std::array::from_fn(|i| after[i].saturating_sub(before[i]));
    let all: u64 = spent.iter().sum();
    let part = |ticks: u64| ticks as f64 / all as f64;
    (all > 0).then(|| Shares { idle: part(spent[3] + spent[4]), stolen: part(spent[7]) })
}

fn ticks() -> Option<Ticks> {
    parse(&std::fs::read_to_string("/proc/stat").ok()?)
}

fn parse(stat: &str) -> Option<Ticks> {
    let mut fields = stat.strip_prefix("cpu ")?.split_ascii_whitespace();
    let mut ticks = [0; FIELDS];
    for tick in &mut ticks {
        *tick = fields.next()?.parse().ok()?;
    }
    Some(ticks)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shares_are_of_the_time_between_two_looks() {
        let before = parse("cpu  100 0 50 1000 20 0 5 7 9 0\ncpu0 1 2 3").unwrap();
        assert_eq!(before, [100, 0, 50, 1000, 20, 0, 5, 7]);
        let after = [130, 0, 60, 1030, 30, 0, 5, 27];
        let measured = shares(before, after).unwrap();
        assert_eq!(measured, Shares { idle: 0.4, stolen: 0.2 });
        assert_eq!(measured.to_string(), "CPU idle 40 %, steal 20 %");
        assert_eq!(shares(after, after), None);
        assert_eq!(parse("cpu  1 2 3"), None);
    }
}
