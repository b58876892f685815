//! `flotilla simulate`: deterministic simulation. Runs seeded multi-cluster histories in one
//! process and checks that the clusters equal an oracle. Exits with code 1 if a history fails.

use crate::exit;
use clap::Args;
use flotilla_base::flaws::{self, Flaw, LaterFlaw};
use flotilla_failover::simulate as failover;
use flotilla_syncer::simulate::{self, calibrate, exemptions, homes, splits};
use std::process::ExitCode;
use std::sync::Mutex;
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
    /// Also split the groups of clusters, and print how many swaps, successions and fallback full
    /// syncs occurred.
    #[arg(long)]
    split: bool,
    /// Simulate automatic failover: voters, leases and --wait-regions, with faults in time.
    #[arg(long, conflicts_with_all = ["home", "only", "split"])]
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

/// A bug that `--flaw` can inject.
#[derive(Clone, Copy)]
enum Bug {
    Flaw(Flaw),
    Later(LaterFlaw),
}

impl Bug {
    fn name(self) -> String {
        match self {
            Bug::Flaw(flaw) => format!("{flaw:?}"),
            Bug::Later(flaw) => format!("{flaw:?}"),
        }
    }
}

/// Runs a history with a bug. The history itself injects the flaw that it is given.
fn with_bug<T>(bug: Option<Bug>, history: impl FnOnce(Option<Flaw>) -> T) -> T {
    match bug {
        None => history(None),
        Some(Bug::Flaw(flaw)) => history(Some(flaw)),
        Some(Bug::Later(flaw)) => flaws::with_later(flaw, || history(None)),
    }
}

/// Whether the histories have a home: on request, or because only those expose the bug.
fn has_home(args: &SimulateArgs, bug: Option<Bug>) -> bool {
    args.home || matches!(bug, Some(Bug::Later(flaw)) if homes::exposes_later(flaw))
}

/// Runs `flotilla simulate`.
pub fn run(args: SimulateArgs) -> anyhow::Result<ExitCode> {
    let bug = args.flaw.as_deref().map(|name| bug_named(name, &bugs(&args))).transpose()?;
    if args.trace && args.auto {
        let (log, end) = with_bug(bug, |flaw| failover::run(args.first, flaw));
        println!("{}\n{end:?}", log.join("\n"));
        return Ok(code(end.is_ok()));
    }
    if args.trace {
        let (story, end) = with_bug(bug, |flaw| match (args.split, has_home(&args, bug)) {
            (true, _) => splits::trace(args.first, args.home),
            (false, true) => homes::trace(args.first, flaw),
            (false, false) => simulate::trace(args.first, flaw),
        });
        println!("{}", story.join("\n"));
        println!("{end:?}");
        return Ok(code(end.is_ok()));
    }
    if args.calibrate {
        return Ok(calibrated(&args));
    }
    let (done, broken, tally) = search(&args, bug);
    println!("{done} histories from seed {}", args.first);
    if args.split {
        println!("{tally}");
    }
    if !args.auto {
        println!("{}", exemptions::report());
    }
    let Some((seed, broken)) = broken else { return Ok(ExitCode::SUCCESS) };
    println!("seed {seed}: {}: {}", broken.invariant, broken.what);
    let home = if has_home(&args, bug) {
        " --home"
    } else if args.auto {
        " --auto"
    } else {
        ""
    };
    let split = if args.split { " --split" } else { "" };
    let flaw = bug.map_or(String::new(), |bug| format!(" --flaw {}", bug.name()));
    println!("for the event log, run: flotilla simulate{home}{split}{flaw} --trace --first {seed}");
    Ok(ExitCode::from(exit::FAILED))
}

fn code(passed: bool) -> ExitCode {
    if passed { ExitCode::SUCCESS } else { ExitCode::from(exit::FAILED) }
}

fn bugs(args: &SimulateArgs) -> Vec<Bug> {
    if args.split {
        return vec![Bug::Later(LaterFlaw::SuccessionsTrusted)];
    }
    if args.auto {
        return failover::FLAWS.iter().copied().map(Bug::Flaw).collect();
    }
    let later = calibrate::LATER_FLAWS.iter().copied().map(Bug::Later);
    calibrate::FLAWS.iter().copied().map(Bug::Flaw).chain(later).collect()
}

fn bug_named(name: &str, bugs: &[Bug]) -> anyhow::Result<Bug> {
    bugs.iter().copied().find(|bug| bug.name() == name).ok_or_else(|| {
        let names: Vec<String> = bugs.iter().map(|bug| bug.name()).collect();
        exit::Exit::usage(format!("unknown --flaw `{name}`; valid names: {}", names.join(", ")))
    })
}

/// Runs the histories on all cores; how many ran, the first that went wrong, and their splits.
fn search(
    args: &SimulateArgs,
    bug: Option<Bug>,
) -> (u64, Option<(u64, simulate::Broken)>, splits::Tally) {
    let (began, lines) = (Instant::now(), AtomicU64::new(0));
    let total = Mutex::new(splits::Tally::default());
    let history = |seed: u64, flaw: Option<Flaw>| {
        let due = began.elapsed().as_secs() / TELL_INTERVAL.as_secs();
        if lines.fetch_max(due, Ordering::Relaxed) < due {
            eprintln!("{} histories in {:.0?}", seed - args.first, began.elapsed());
        }
        if args.auto {
            let broken =
                |failover::Violation { invariant, what }| simulate::Broken { invariant, what };
            return failover::run(seed, flaw).1.map(drop).map_err(broken);
        }
        if args.split {
            let tally = splits::run(seed, args.home, args.only.as_deref());
            return tally.map(|tally| *total.lock().expect("adding does not panic") += tally);
        }
        if has_home(args, bug) {
            return homes::run(seed, flaw, args.only.as_deref()).map(drop);
        }
        simulate::run_only(seed, flaw, args.only.as_deref())
    };
    let (done, broken) = simulate::first_broken(args.first, args.seeds, |seed| {
        with_bug(bug, |flaw| history(seed, flaw))
    });
    (done, broken, total.into_inner().expect("adding does not panic"))
}

/// Prints the calibration table. Succeeds if every injected bug was found.
fn calibrated(args: &SimulateArgs) -> ExitCode {
    let mut all = true;
    println!("{:<24} {:>10} {:>12}  invariant", "injected bug", "histories", "seed");
    for bug in bugs(args) {
        let (done, broken, _) = search(args, Some(bug));
        let name = bug.name();
        match broken {
            Some((seed, broken)) => {
                println!("{name:<24} {done:>10} {seed:>12}  {}", broken.invariant);
            }
            None => {
                all = false;
                println!("{name:<24} {done:>10}  NOT FOUND");
            }
        }
    }
    code(all)
}
