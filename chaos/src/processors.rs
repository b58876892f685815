//! What the machine's processors did: how much of their time nobody wanted, and how much of it a virtual
//! machine was not given. Without the second a slow minute of the host looks like one of ours.

use std::fmt;

/// Fields of /proc/stat's first line that make up all time; those behind them are parts of the first two
/// (proc_stat(5)).
const FIELDS: usize = 8;
/// User, nice, system, idle, waiting for the disk, interrupts, soft interrupts, stolen.
type Ticks = [u64; FIELDS];

/// All processors, followed from look to look.
#[derive(Debug)]
pub struct Processors {
    last: Option<Ticks>,
}

/// Parts of the processors' time, from 0 to 1.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Shares {
    /// Nobody wanted it, or all waited for the disk.
    pub idle: f64,
    /// Somebody wanted it, and the hypervisor gave it to others.
    pub stolen: f64,
}

impl Processors {
    /// Looks for the first time.
    pub fn new() -> Processors {
        Processors { last: ticks() }
    }

    /// What they did since the last look; `None` where the system does not tell, and for less than a tick.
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
        let told = shares(before, after).unwrap();
        assert_eq!(told, Shares { idle: 0.4, stolen: 0.2 });
        assert_eq!(told.to_string(), "CPU idle 40 %, steal 20 %");
        assert_eq!(shares(after, after), None);
        assert_eq!(parse("cpu  1 2 3"), None);
    }
}
