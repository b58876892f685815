//! `flotilla chaos --scenario split`: runs each seed in a fresh cluster, because every round
//! multiplies the groups.

use super::ending::Verdict;
use super::{ChaosArgs, one};
use crate::exit::Exit;
use crate::lab::world::DemoWorld;
use crate::serve::Stop;
use anyhow::Result;
use flotilla_chaos::scenario::{self, Settings, SplitFault};
use std::collections::BTreeSet;
use std::path::Path;
use std::time::Instant;

/// Runs consecutive seeds for `--minutes`, or else for `--rounds`, until one fails.
pub(super) async fn run(
    args: &ChaosArgs,
    mut seed: u64,
    dir: &Path,
    stop: &mut Stop,
) -> Result<Verdict> {
    if args.rounds == 0 {
        return Err(Exit::usage("--rounds must be at least 1"));
    }
    let settings = Settings { pause: one::PAUSE, ..args.settings() };
    let mut rounds_left = if args.minutes.is_some() { usize::MAX } else { args.rounds };
    let (began, mut covered) = (Instant::now(), BTreeSet::<SplitFault>::new());
    loop {
        let dir = dir.join(format!("seed-{seed}"));
        if dir.exists() {
            return Err(Exit::usage(format!("{} exists: choose another --dir", dir.display())));
        }
        let mut faults = SplitFault::of_seed(seed);
        faults.truncate(rounds_left);
        rounds_left -= faults.len();
        println!("split seed {seed}: {}", list(&faults));
        let world = DemoWorld::start(args.spec(), args.rtt, &dir).await?;
        let log = world.fleet.log_file("namespace-split");
        let verdict = tokio::select! {
            (report, hit) = scenario::split(&world, seed, &faults, &log, &settings) => {
                covered.extend(hit);
                let is_brief = report.passed() && args.minutes.is_some();
                println!("{}", if is_brief { report.summary() } else { report.to_string() });
                Verdict::of(report.passed())
            }
            _ = stop.asked() => Verdict::interrupted(&settings.broken),
        };
        world.fleet.stop().await;
        let is_time_up = args.minutes.is_some_and(|limit| began.elapsed().as_secs() / 60 >= limit);
        if verdict != Verdict::Passed || is_time_up || rounds_left == 0 {
            print_coverage(&covered);
            return Ok(verdict);
        }
        std::fs::remove_dir_all(&dir)?;
        seed = seed.wrapping_add(1);
    }
}

fn print_coverage(covered: &BTreeSet<SplitFault>) {
    let all = BTreeSet::from_iter(SplitFault::all());
    println!("covered {} of {} kills: {}", covered.len(), all.len(), list(covered));
    if covered.len() < all.len() {
        println!("not reached: {}", list(all.difference(covered)));
    }
}

fn list<'a>(faults: impl IntoIterator<Item = &'a SplitFault>) -> String {
    Vec::from_iter(faults.into_iter().map(SplitFault::to_string)).join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parsed;

    #[test]
    fn the_default_rounds_reach_every_fault() {
        let args: ChaosArgs = parsed("--scenario split").unwrap();
        assert_eq!(args.rounds, SplitFault::all().len());
    }
}
