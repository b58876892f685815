//! `flotilla chaos --scenario drill`: runs each seed in a fresh world and directory.

use super::ChaosArgs;
use super::ending::Verdict;
use crate::demo::fleet;
use crate::demo::layout::{ClusterOptions, DemoSpec, Mode};
use crate::exit::Exit;
use crate::lab::machines::save_state;
use crate::lab::world::{DemoWorld, has_forwarding_port};
use crate::serve::Stop;
use anyhow::Result;
use flotilla_chaos::model::Comparison;
use flotilla_chaos::scenario::{Drill, DrillCoverage, DrillPlan, DrillSelection};
use std::path::Path;
use std::time::Instant;

/// Groups of `default`. The drill's clients write to both.
const PARTITIONS: u32 = 2;

/// Runs one seed, or consecutive seeds for `--minutes`, until one fails.
pub(super) async fn run(
    args: &ChaosArgs,
    mut seed: u64,
    dir: &Path,
    stop: &mut Stop,
) -> Result<Verdict> {
    if args.datacenters.is_some() || args.syncers.is_some() || args.mode != Mode::Async {
        return Err(Exit::usage(
            "a drill's seed chooses its topology: omit --datacenters, --syncers and --mode",
        ));
    }
    let (began, selection) = (Instant::now(), selection(args));
    let mut coverage = DrillCoverage::new(selection);
    let mut compared = Comparison::default();
    loop {
        let dir = dir.join(format!("seed-{seed}"));
        if dir.exists() {
            return Err(Exit::usage(format!("{} exists: choose another --dir", dir.display())));
        }
        let plan = match args.mixed {
            true => DrillPlan::mixed(seed, selection),
            false => selection.unwrap_or(DrillSelection::Procedures).plan(seed),
        };
        let verdict = run_plan(args, (&plan, seed), &dir, stop, &mut compared).await?;
        if verdict == Verdict::Passed {
            coverage.add(&plan);
        }
        let is_time_up = began.elapsed().as_secs() / 60 >= args.minutes.unwrap_or(0);
        if verdict != Verdict::Passed || is_time_up {
            if args.mixed {
                println!("{coverage}");
            }
            println!("{compared}");
            return Ok(verdict);
        }
        std::fs::remove_dir_all(&dir)?;
        seed = seed.wrapping_add(1);
    }
}

fn selection(args: &ChaosArgs) -> Option<DrillSelection> {
    let options = [
        (args.tools, DrillSelection::Tools),
        (args.repairs, DrillSelection::Repairs),
        (args.splits, DrillSelection::Splits),
        (args.damage, DrillSelection::Damage),
        (args.auto, DrillSelection::Automatic),
    ];
    options.into_iter().find_map(|(is_set, selection)| is_set.then_some(selection))
}

async fn run_plan(
    args: &ChaosArgs,
    (plan, seed): (&DrillPlan, u64),
    dir: &Path,
    stop: &mut Stop,
    compared: &mut Comparison,
) -> Result<Verdict> {
    println!("{plan}");
    let spec = DemoSpec {
        datacenters: plan.regions.iter().map(|name| (*name).to_owned()).collect(),
        nodes: Some(1),
        witness: plan.has_witness(),
        options: ClusterOptions {
            partitions: Some(PARTITIONS),
            forwarding: has_forwarding_port(args.program.as_deref()),
            forwarding_options: args.program.is_none() && seed % 2 == 1,
            ..ClusterOptions::default()
        },
        // Commands run in the drill's directory.
        program: args.program.as_ref().map(std::path::absolute).transpose()?,
        overrides: args.overrides.clone(),
        ..DemoSpec::default()
    };
    let world = DemoWorld::start(spec, args.rtt, dir).await?;
    save_state(&world.fleet)?;
    let program = fleet::program(&world.fleet.layout)?;
    let drill = Drill::new(&world, plan, &program, dir);
    let finished = tokio::select! {
        () = drill.run() => true,
        _ = stop.asked() => false,
    };
    let report = drill.report();
    compared.add(drill.comparison());
    // Releases a hung disk, whose process could not stop otherwise.
    drop(drill);
    let verdict = if finished || !report.passed() {
        Verdict::of(report.passed())
    } else {
        Verdict::Interrupted
    };
    match verdict {
        Verdict::Interrupted => {
            report.story.iter().for_each(|(at, event)| println!("  {at:>10.3?}  {event}"));
            println!("drill seed {}: interrupted", report.seed);
        }
        Verdict::Passed if args.minutes.is_some() => println!("{}", report.summary()),
        _ => println!("{report}"),
    }
    world.fleet.stop().await;
    Ok(verdict)
}
