//! `flotilla simulate`: deterministic simulation. Runs seeded multi-cluster histories in one
//! process and checks that the clusters converge. Exits with code 1 if a history fails.

use crate::exit;
use clap::Args;
use flotilla_base::flaws::Flaw;
use flotilla_failover::simulate as failover;
use flotilla_syncer::simulate::{self, calibrate, homes};
use std::process::ExitCode;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// The interval between progress lines.
const TELL_INTERVAL: Duration = Duration::from_secs(10);

/// Arguments of `flotilla simulate`.
#[derive(Debug, Args)]
pub struct SimulateArgs {
    /// Number of histories to simulate, one per seed.
    #[arg(long, default_value_t = 10_000)]
    seeds: u64,
    /// The first seed.
    #[arg(long, default_value_t = 1)]
    first: u64,
    /// Inject this bug (mutation testing) and search for a history that exposes it. See --calibrate
    /// for the names.
    #[arg(long)]
    flaw: Option<String>,
    /// Simulate a home namespace in three clusters: switchovers, failovers and failbacks.
    #[arg(long, conflicts_with = "calibrate")]
    home: bool,
    /// Simulate automatic failover: voters, leases and --wait-regions, with faults in time.
    #[arg(long, conflicts_with_all = ["home", "only"])]
    auto: bool,
    /// Inject each bug in turn, and print how many histories it took to detect it.
    #[arg(long)]
    calibrate: bool,
    /// Check only this invariant, and ignore violations of the others.
    #[arg(long)]
    only: Option<String>,
    /// Print the event log of the first seed's history.
    #[arg(long)]
    trace: bool,
}

/// Runs `flotilla simulate`.
pub fn run(args: SimulateArgs) -> anyhow::Result<ExitCode> {
    let flaw = args.flaw.as_deref().map(|name| flaw_named(name, flaws(&args))).transpose()?;
    if args.trace && args.auto {
        let (log, end) = failover::run(args.first, flaw);
        println!("{}\n{end:?}", log.join("\n"));
        return Ok(code(end.is_ok()));
    }
    if args.trace {
        let (story, end) = if args.home {
            homes::trace(args.first, flaw)
        } else {
            simulate::trace(args.first, flaw)
        };
        println!("{}", story.join("\n"));
        println!("{end:?}");
        return Ok(code(end.is_ok()));
    }
    if args.calibrate {
        return Ok(calibrated(&args));
    }
    let (done, broken) = search(&args, flaw);
    println!("{done} histories from seed {}", args.first);
    let Some((seed, broken)) = broken else { return Ok(ExitCode::SUCCESS) };
    println!("seed {seed}: {}: {}", broken.invariant, broken.what);
    let home = if args.home {
        " --home"
    } else if args.auto {
        " --auto"
    } else {
        ""
    };
    println!("for the event log, run: flotilla simulate{home} --trace --first {seed}");
    Ok(ExitCode::from(exit::FAILED))
}

fn code(passed: bool) -> ExitCode {
    if passed { ExitCode::SUCCESS } else { ExitCode::from(exit::FAILED) }
}

fn flaws(args: &SimulateArgs) -> &'static [Flaw] {
    if args.auto { failover::FLAWS } else { calibrate::FLAWS }
}

fn flaw_named(name: &str, flaws: &[Flaw]) -> anyhow::Result<Flaw> {
    let found = flaws.iter().find(|flaw| format!("{flaw:?}") == name);
    found.copied().ok_or_else(|| {
        let names: Vec<String> = flaws.iter().map(|flaw| format!("{flaw:?}")).collect();
        exit::Exit::usage(format!("unknown --flaw `{name}`; valid names: {}", names.join(", ")))
    })
}

/// Runs the histories on all cores; how many ran, and the first that went wrong.
fn search(args: &SimulateArgs, flaw: Option<Flaw>) -> (u64, Option<(u64, simulate::Broken)>) {
    let (began, lines) = (Instant::now(), AtomicU64::new(0));
    simulate::first_broken(args.first, args.seeds, |seed| {
        let due = began.elapsed().as_secs() / TELL_INTERVAL.as_secs();
        if lines.fetch_max(due, Ordering::Relaxed) < due {
            eprintln!("{} histories in {:.0?}", seed - args.first, began.elapsed());
        }
        if args.auto {
            let broken =
                |failover::Violation { invariant, what }| simulate::Broken { invariant, what };
            return failover::run(seed, flaw).1.map(drop).map_err(broken);
        }
        if args.home {
            return homes::run(seed, flaw, args.only.as_deref()).map(drop);
        }
        simulate::run_only(seed, flaw, args.only.as_deref())
    })
}

/// Prints the calibration table. Succeeds if every injected bug was found.
fn calibrated(args: &SimulateArgs) -> ExitCode {
    let mut all = true;
    println!("{:<20} {:>10} {:>12}  invariant", "injected bug", "histories", "seed");
    for flaw in flaws(args) {
        let (done, broken) = search(args, Some(*flaw));
        let name = format!("{flaw:?}");
        match broken {
            Some((seed, broken)) => {
                println!("{name:<20} {done:>10} {seed:>12}  {}", broken.invariant);
            }
            None => {
                all = false;
                println!("{name:<20} {done:>10}  NOT FOUND");
            }
        }
    }
    code(all)
}
