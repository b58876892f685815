//! Flotilla's performance targets, as ratios and latencies.
//!
//! All apply to `flotilla-one`: one node receives the load, while the group leaders are spread over
//! all nodes. Ratios are computed within each round, and the median of the rounds is reported.
//!
//! On two processors, no single function dominates these cases. They are limited as follows:
//! * SET P1: by phases that hardly overlap. One node replies, reads and evaluates, and only then do
//!   the other nodes and the disks work. Starting the next batch sooner makes batches smaller, and
//!   is slower.
//! * SET P16: by CPU, because three nodes each copy, find and store every row.
//! * GET P1: by sending replies, and by read barriers from other nodes. Cluster clients and
//!   follower read leases avoid the barrier.
//! * GET P16: by misses of the processor's cache in the row cache, and by the split of each
//!   pipeline by group.
//! * Latency at half load: by queueing. A write waits for the preceding batch and then for its own.
//!   Entries are smaller and more numerous than at full load, so little CPU is left for background
//!   work.
//!
//! The bytes written to disk come from three logs, a 4 KiB block per sync, and the zeros in new log
//! files.

use super::case::{Case, Command};
use super::kind::Kind;
use super::open_table::OpenRow;
use super::sample::{Sample, Samples, shown};
use super::table::NONE;
use serde::{Deserialize, Serialize};
use std::fmt::Write;

/// The endpoint that the targets apply to.
const DOOR: Kind = Kind::FlotillaOne;
/// The number of connections for every target.
const CONNECTIONS: usize = 50;

/// The result of checking a target.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum GateResult {
    /// Meets both the requirement and the aim.
    AimMet,
    /// Meets the requirement.
    Passed,
    /// Worse than required.
    Missed,
    /// The measurement is missing or had errors.
    NotMeasured,
}

impl GateResult {
    /// How tables show it.
    pub(super) fn word(self) -> &'static str {
        match self {
            GateResult::AimMet => "passed, aim met",
            GateResult::Passed => "passed",
            GateResult::Missed => "MISSED",
            GateResult::NotMeasured => "NOT MEASURED",
        }
    }
}

/// A performance target and its result.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Gate {
    /// What is measured.
    pub name: String,
    /// Whether higher values are better.
    pub at_least: bool,
    /// The number that passes.
    pub needed: f64,
    /// A goal that is stricter than the requirement, if there is one.
    pub aim: Option<f64>,
    /// The median, minimum and maximum of the rounds.
    pub measured: Option<[f64; 3]>,
    /// Whether the target was met.
    pub result: GateResult,
}

impl Gate {
    fn new(
        name: String,
        at_least: bool,
        (needed, aim): (f64, Option<f64>),
        measured: Option<[f64; 3]>,
    ) -> Gate {
        let reaches = |[median, ..]: [f64; 3], bound: f64| {
            if at_least { median >= bound } else { median <= bound }
        };
        let result = match measured {
            None => GateResult::NotMeasured,
            Some(numbers) if !reaches(numbers, needed) => GateResult::Missed,
            Some(numbers) if aim.is_some_and(|aim| reaches(numbers, aim)) => GateResult::AimMet,
            Some(_) => GateResult::Passed,
        };
        Gate { name, at_least, needed, aim, measured, result }
    }

    /// Whether it holds.
    pub fn holds(&self) -> bool {
        matches!(self.result, GateResult::AimMet | GateResult::Passed)
    }

    /// Evaluates all targets from the closed-loop and open-loop results.
    pub fn all(closed: &Samples, open: &[OpenRow]) -> Vec<Gate> {
        let mut gates = throughput(closed);
        gates.push(tail_latency(open));
        gates.extend(cpu(closed));
        gates
    }

    /// The servers and closed-loop cases that the targets need.
    pub fn needs() -> ([Kind; 4], Vec<Case>) {
        let commands = [Command::Set, Command::Get];
        let cases = commands.into_iter().flat_map(|command| [case(command, 1), case(command, 16)]);
        ([Kind::Redis, DOOR, Kind::Etcd, Kind::Standalone], cases.collect())
    }
}

fn case(command: Command, pipeline: usize) -> Case {
    Case { command, connections: CONNECTIONS, pipeline }
}

/// A ratio, unless one of its measurements failed.
fn ratio(
    samples: &Samples,
    case: Case,
    to: Kind,
    number: fn(&Sample) -> Option<f64>,
) -> Option<[f64; 3]> {
    let mut of_it = samples.0.iter().filter(|one| one.case == case);
    let failed = of_it.any(|one| [DOOR, to].contains(&one.kind) && one.failed());
    if failed { None } else { samples.ratios(("", case), DOOR, to, number) }
}

fn throughput(closed: &Samples) -> Vec<Gate> {
    let bounds = [
        (Kind::Redis, Command::Set, 16, (0.3, Some(0.5))),
        (Kind::Redis, Command::Get, 1, (0.8, Some(0.9))),
        (Kind::Redis, Command::Get, 16, (0.7, None)),
        (Kind::Etcd, Command::Set, 1, (5.0, None)),
        (Kind::Etcd, Command::Set, 16, (8.0, None)),
        (Kind::Etcd, Command::Get, 1, (6.0, None)),
        (Kind::Etcd, Command::Get, 16, (6.0, None)),
    ];
    let gate = |(to, command, pipeline, bounds)| {
        let case = case(command, pipeline);
        let measured = ratio(closed, case, to, |one| Some(one.per_second));
        Gate::new(format!("{case}: ops/s as a multiple of {to}"), true, bounds, measured)
    };
    bounds.into_iter().map(gate).collect()
}

fn tail_latency(open: &[OpenRow]) -> Gate {
    let case = case(Command::Set, 1);
    let row = open.iter().find(|row| row.server == DOOR && row.case == case);
    let row = row.filter(|row| row.errors == 0 && row.unsent == 0);
    let measured = row.map(|row| row.us[2].map(|us| us / 1e3));
    Gate::new(format!("{case}, open loop: p99.9 in ms"), false, (50.0, None), measured)
}

fn cpu(closed: &Samples) -> Vec<Gate> {
    let gate = |pipeline| {
        let case = case(Command::Set, pipeline);
        let measured = ratio(closed, case, Kind::Standalone, Sample::cpu_per_1000);
        let name = format!("{case}: CPU of three replicas as a multiple of standalone");
        Gate::new(name, false, (3.5, None), measured)
    };
    [1, 16].map(gate).into()
}

/// The table as Markdown.
pub(super) fn markdown(gates: &[Gate]) -> String {
    let mut text = "### Performance targets for `flotilla-one`\n\n\
         | target | required | aim | measured | result |\n\
         |---|---|---|---|---|\n"
        .to_owned();
    for gate in gates {
        let sign = if gate.at_least { ">=" } else { "<=" };
        let aim = gate.aim.map_or(NONE.into(), |aim| format!("{sign} {aim}"));
        let measured = gate.measured.map_or(NONE.into(), |measured| shown(measured, 2));
        let result = gate.result.word();
        // Writing to a string cannot fail.
        let Gate { name, needed, .. } = gate;
        let _ = writeln!(text, "| {name} | {sign} {needed} | {aim} | {measured} | {result} |");
    }
    let held = gates.iter().filter(|gate| gate.holds()).count();
    let _ = writeln!(text, "\n{held} of {} targets met.", gates.len());
    text
}

#[cfg(test)]
mod tests {
    use super::super::sample::tests::sample;
    use super::*;

    fn gate(at_least: bool, needed: f64, aim: Option<f64>, measured: f64) -> GateResult {
        Gate::new(String::new(), at_least, (needed, aim), Some([measured, 0.0, 99.0])).result
    }

    #[test]
    fn the_median_decides_and_a_bound_belongs_to_what_passes() {
        assert_eq!(gate(true, 0.65, Some(0.8), 0.649), GateResult::Missed);
        assert_eq!(gate(true, 0.65, Some(0.8), 0.65), GateResult::Passed);
        assert_eq!(gate(true, 0.65, Some(0.8), 0.8), GateResult::AimMet);
        assert_eq!(gate(true, 5.0, None, 50.0), GateResult::Passed);
        assert_eq!(gate(false, 3.5, None, 3.5), GateResult::Passed);
        assert_eq!(gate(false, 3.5, None, 3.51), GateResult::Missed);
        let none = Gate::new(String::new(), true, (1.0, None), None);
        assert_eq!((none.result, none.holds()), (GateResult::NotMeasured, false));
    }

    fn find<'a>(gates: &'a [Gate], name: &str) -> &'a Gate {
        gates.iter().find(|gate| gate.name == name).unwrap_or_else(|| panic!("{name}: {gates:?}"))
    }

    #[test]
    fn ratios_come_from_their_servers_and_errors_make_them_void() {
        let cpu =
            |kind, seconds| Sample { cpu: vec![("x".into(), seconds)], ..sample(kind, 0, 100.0) };
        let mut closed = Samples(vec![
            sample(Kind::Redis, 0, 200.0),
            Sample { per_second: 140.0, ..cpu(DOOR, 0.9) },
            sample(Kind::Etcd, 0, 35.0),
            cpu(Kind::Standalone, 0.3),
        ]);
        let gates = Gate::all(&closed, &[]);
        assert_eq!(gates.len(), 10);
        let etcd = find(&gates, "SET c50 P1: ops/s as a multiple of etcd");
        assert_eq!((etcd.measured, etcd.result), (Some([4.0; 3]), GateResult::Missed));
        let cpu = find(&gates, "SET c50 P1: CPU of three replicas as a multiple of standalone");
        assert_eq!(cpu.result, GateResult::Passed);
        assert!((cpu.measured.unwrap()[0] - 3.0).abs() < 1e-9);
        closed.0[2].errors = 1;
        let gates = Gate::all(&closed, &[]);
        let etcd = find(&gates, "SET c50 P1: ops/s as a multiple of etcd");
        assert_eq!((etcd.measured, etcd.result), (None, GateResult::NotMeasured));
        let text = markdown(&gates);
        assert!(text.contains("| <= 3.5 | - | 3.00 (3.00 to 3.00) | passed |"), "{text}");
        assert!(text.ends_with("1 of 10 targets met.\n"), "{text}");
    }

    #[test]
    fn times_are_of_the_open_loop_and_only_if_it_kept_up() {
        let row = OpenRow {
            case: case(Command::Set, 1),
            server: DOOR,
            rate: 100.0,
            per_second: [100.0; 3],
            us: [[900.0; 3], [3000.0; 3], [50_001.0; 3]],
            canaries: [[7.9; 3], [40.0; 3], [400.0; 3]],
            unsent: 0,
            errors: 0,
        };
        let result = |row: OpenRow| tail_latency(&[row]).result;
        assert_eq!(result(row.clone()), GateResult::Missed);
        assert_eq!(result(OpenRow { us: [[50_000.0; 3]; 3], ..row.clone() }), GateResult::Passed);
        assert_eq!(result(OpenRow { unsent: 1, ..row.clone() }), GateResult::NotMeasured);
        assert_eq!(result(OpenRow { server: Kind::Flotilla, ..row }), GateResult::NotMeasured);
    }
}
