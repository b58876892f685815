//! `flotilla fuzz`: seeded mutation fuzzing of every decoder of incoming data. Exits with code 1 if
//! a decoder fails on an input.

use crate::exit::{self, Exit};
use clap::Args;
use flotilla_base::codec::DecodeError;
use flotilla_base::fuzz::Target;
use flotilla_base::time::parse_time;
use flotilla_syncer::fuzz::{self, Finding, Fuzzer, Report};
use flotilla_topology::duration::Period;
use flotilla_topology::ids::ClusterId;
use flotilla_topology::refusal::{self, RefusalKind};
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// Iterations that a thread takes at once.
const STEP: u64 = 10_000;

/// Arguments of `flotilla fuzz`.
#[derive(Debug, Args)]
pub struct FuzzArgs {
    /// How long to run, in seconds.
    #[arg(long, default_value_t = 60)]
    seconds: u64,
    /// Run this many inputs instead of for a fixed time.
    #[arg(long, conflicts_with = "seconds")]
    iterations: Option<u64>,
    /// Random seed.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// First iteration to run; with --iterations 1, reproduces that iteration.
    #[arg(long, default_value_t = 0)]
    first: u64,
    /// Run only this input, given as hex, against the named format.
    #[arg(long, value_name = "TARGET=HEX")]
    replay: Option<String>,
}

/// A fuzzer for the formats of all crates.
fn fuzzer() -> Result<Fuzzer, Finding> {
    let mut targets = flotilla_import::fuzz::targets();
    targets.extend(flotilla_node::api::fuzz::targets());
    targets.extend(flotilla_export::fuzz::targets());
    targets.extend(flotilla_backup::fuzz::targets());
    targets.extend(flotilla_client::fuzz::targets());
    targets.push(flotilla_cut_off::fuzz_target());
    targets.push(flotilla_node::router::fuzz_target());
    targets.extend([text_target(), relayed_read_target()]);
    fuzz::fuzzer_with(targets)
}

/// The reads that one PD asks another to pass on.
fn relayed_read_target() -> flotilla_base::fuzz::Target {
    use flotilla_net::transport::kinds::{FULL_STATE, LINK_HISTORY};
    use flotilla_pd::standby::RelayedRead;
    let reads = [FULL_STATE, LINK_HISTORY].map(|kind| RelayedRead::new("n1", kind, "read".into()));
    let (decode, encode) = (RelayedRead::decode, RelayedRead::encode);
    flotilla_base::fuzz::Target::new("relayed-read", reads.into(), decode, encode)
}

/// The parsers of times, periods and refusals.
fn text_target() -> Target {
    let (fenced, rejoining) = (refusal::fenced(), refusal::rejoining([1, 22].map(ClusterId)));
    let samples = ["2026-03-01T15:05:00.250+01:00", "1772373900.5", "5M 1.5h", &fenced, &rejoining]
        .map(|text| text.to_owned().into());
    Target::of_bytes("time-period-refusal", samples.into(), |bytes| {
        let text = String::from_utf8_lossy(bytes);
        let is_known = parse_time(&text).is_ok()
            || text.parse::<Period>().is_ok()
            || RefusalKind::of(&text).is_some()
            || refusal::is_rejoin_waiting_for(&text, ClusterId(22));
        let unknown = DecodeError { expected: "a time, a period or a refusal", offset: 0 };
        if is_known { Ok(bytes.clone()) } else { Err(unknown) }
    })
}

/// Runs `flotilla fuzz`.
pub fn run(args: FuzzArgs) -> anyhow::Result<ExitCode> {
    let fuzzer = match fuzzer() {
        Ok(fuzzer) => fuzzer,
        Err(finding) => return Ok(report_finding(&finding)),
    };
    if let Some(given) = &args.replay {
        return replayed(&fuzzer, given);
    }
    let began = Instant::now();
    let (report, finding) = search(&fuzzer, &args);
    print(&report, began.elapsed());
    Ok(finding.map_or(ExitCode::SUCCESS, |finding| report_finding(&finding)))
}

fn report_finding(finding: &Finding) -> ExitCode {
    println!("{finding}");
    if let Some((seed, iteration)) = finding.at {
        println!(
            "to reproduce, run: flotilla fuzz --seed {seed} --first {iteration} --iterations 1"
        );
    }
    ExitCode::from(exit::FAILED)
}

fn replayed(fuzzer: &Fuzzer, given: &str) -> anyhow::Result<ExitCode> {
    let shape = || Exit::usage("--replay takes TARGET=HEX, as printed in a finding");
    let (target, hex) = given.split_once('=').ok_or_else(shape)?;
    let input = bytes_of(hex).ok_or_else(shape)?;
    match fuzzer.replay(target, input.into()) {
        None => {
            let names = fuzzer.names().join(", ");
            Err(Exit::usage(format!("unknown format `{target}`; valid formats: {names}")))
        }
        Some(Ok(())) => {
            println!("{target} handles this input correctly");
            Ok(ExitCode::SUCCESS)
        }
        Some(Err(finding)) => Ok(report_finding(&finding)),
    }
}

fn bytes_of(hex: &str) -> Option<Vec<u8>> {
    let digits: Option<Vec<u8>> =
        hex.chars().map(|digit| digit.to_digit(16).and_then(|d| u8::try_from(d).ok())).collect();
    let digits = digits.filter(|digits| digits.len() % 2 == 0)?;
    Some(digits.chunks(2).map(|pair| pair[0] << 4 | pair[1]).collect())
}

/// Runs on all cores; what came of all inputs but those of a step with a finding, and the first
/// finding.
fn search(fuzzer: &Fuzzer, args: &FuzzArgs) -> (Report, Option<Finding>) {
    let (next, stop) = (AtomicU64::new(0), AtomicBool::new(false));
    let until = Instant::now() + Duration::from_secs(args.seconds);
    let total = args.iterations.unwrap_or(u64::MAX - args.first);
    let worker = || {
        let mut report = Report::default();
        while !stop.load(Ordering::Relaxed) {
            let start = next.fetch_add(STEP, Ordering::Relaxed);
            let late = args.iterations.is_none() && Instant::now() >= until;
            if late || start >= total {
                break;
            }
            let end = total.min(start.saturating_add(STEP));
            match fuzzer.run(args.seed, args.first + start..args.first + end) {
                Ok(step) => report.add(&step),
                Err(finding) => {
                    stop.store(true, Ordering::Relaxed);
                    return (report, Some(finding));
                }
            }
        }
        (report, None)
    };
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    std::thread::scope(|scope| {
        let workers: Vec<_> = (0..threads).map(|_| scope.spawn(worker)).collect();
        let (mut report, mut findings) = (Report::default(), Vec::new());
        for (part, finding) in workers.into_iter().filter_map(|worker| worker.join().ok()) {
            report.add(&part);
            findings.extend(finding);
        }
        (report, findings.into_iter().min_by_key(|finding| finding.at))
    })
}

fn print(report: &Report, took: Duration) {
    println!(
        "{:<20} {:>10} {:>10} {:>10} {:>10}",
        "format", "inputs", "decoded", "non-canon.", "slowest"
    );
    for tally in &report.tallies {
        let slowest = format!("{:.1?}", tally.slowest);
        println!(
            "{:<20} {:>10} {:>10} {:>10} {slowest:>10}",
            tally.target, tally.inputs, tally.read, tally.respelled
        );
    }
    println!("{} inputs in {took:.1?}", report.inputs());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hex_is_read_as_it_is_printed() {
        assert_eq!(bytes_of("00ff7A"), Some(vec![0, 0xFF, 0x7A]));
        assert_eq!(bytes_of(""), Some(Vec::new()));
        assert_eq!((bytes_of("0"), bytes_of("0g")), (None, None));
    }

    #[test]
    fn as_many_inputs_are_run_as_were_asked_for() {
        let args =
            FuzzArgs { seconds: 0, iterations: Some(25_001), seed: 3, first: 7, replay: None };
        let fuzzer = fuzzer().unwrap_or_else(|finding| panic!("{finding}"));
        let (report, finding) = search(&fuzzer, &args);
        assert_eq!((report.inputs(), finding), (25_001, None));
    }
}
