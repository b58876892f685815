//! Accidents in the world of fakes: the order of their steps, and how they report a failure.

use super::Accident;
use crate::checkers::status_is_true::Health;
use crate::scenario::mix::Mix;
use crate::scenario::tests::{FakeWorld, quick};
use crate::scenario::{Machines, Report, Separable, Settings, mix_names};
use anyhow::Result;
use flotilla_topology::api::LinkState;
use futures::future::BoxFuture;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

impl Machines for FakeWorld {
    fn data_dir(&self, name: &str) -> PathBuf {
        self.dir.as_ref().unwrap().path().join(name)
    }
    fn last_log_line(&self, _: &str) -> String {
        "the log is damaged".to_owned()
    }
    fn missing(&self) -> BoxFuture<'_, Vec<String>> {
        Box::pin(std::future::ready(vec![]))
    }
    fn separable(&self) -> Vec<Separable> {
        vec![Separable { cluster: "east".into(), a: "east".into(), b: "west".into() }]
    }
    fn wipe(&self, cluster: &str) -> Result<()> {
        if !self.ignores_wipe.load(Relaxed) {
            let peer = if cluster == "east" { "west" } else { "east" };
            self.states.lock().insert((cluster.to_owned(), peer.to_owned()), LinkState::Refused);
            *self.health.lock() = Health::Problem("refused".to_owned());
        }
        self.note(format!("wipe {cluster}"))
    }
    fn rejoin<'a>(&'a self, cluster: &'a str) -> BoxFuture<'a, Result<()>> {
        self.states.lock().clear();
        *self.health.lock() = Health::Healthy;
        self.deaths.lock().push(format!("{cluster}-node1 (pid 7) died"));
        Box::pin(std::future::ready(self.note(format!("rejoin {cluster}"))))
    }
}

/// Writes what a stopped node leaves behind: the names of all keys, as its log and as its rows.
pub(in crate::scenario) fn write_node_files(dir: &Path, keys: &str) {
    for (folder, file) in [("log", "1.raftlog"), ("data", "1.sst")] {
        std::fs::create_dir_all(dir.join(folder)).unwrap();
        std::fs::write(dir.join(folder).join(file), keys).unwrap();
    }
}

async fn world() -> FakeWorld {
    let mut world = FakeWorld::new(true).await;
    world.dir = Some(tempfile::tempdir().unwrap());
    world
}

fn light() -> Settings {
    Settings { writes: 10, pause: Duration::from_millis(5), ..quick() }
}

/// The first word of each operation on the world.
fn steps(world: &FakeWorld) -> String {
    let log = std::mem::take(&mut *world.log.lock());
    log.iter().filter_map(|line| line.split(' ').next()).collect::<Vec<_>>().join(" ")
}

fn first_violation(report: &Report) -> &str {
    &report.violations.first().unwrap_or_else(|| panic!("{report}")).what
}

#[tokio::test]
async fn each_accident_takes_its_steps_and_passes_in_a_world_that_recovers() {
    let wipe = format!("cut {}wipe heal {}rejoin restart", "kill ".repeat(5), "restart ".repeat(5));
    // The fakes never read their files, so a flipped bit stays latent and costs another restart.
    let cases = [
        (Accident::LogFlip, "kill restart kill restart kill restart"),
        (Accident::LogTruncate, "kill restart kill restart"),
        (Accident::SstFlip, "terminate restart kill restart kill restart"),
        (Accident::SstTruncate, "terminate restart kill restart"),
        (Accident::RestoreNode, "restart kill restart kill restart"),
        (Accident::WipeCluster, &wipe),
        (Accident::ThinLink, "path path path path"),
        (Accident::PartialPartition, "cut cut heal"),
        (Accident::ClockSpike, "clock clock"),
    ];
    assert_eq!(cases.map(|(accident, _)| accident), Accident::ALL);
    let trials = cases.map(|(accident, expected)| async move {
        let world = world().await;
        let report = accident.run(&world, 3, &light()).await;
        assert!(report.passed(), "{report}");
        assert!(report.to_string().contains("status_is_true: "), "{report}");
        let steps = steps(&world);
        assert!(steps.ends_with(expected), "{accident:?}: {steps}");
        assert_eq!(Accident::named(accident.name()), Some(accident));
    });
    futures::future::join_all(trials).await;
}

#[tokio::test]
async fn no_accident_starts_before_status_is_healthy() {
    let world = world().await;
    *world.health.lock() = Health::Problem("a replica is being rebuilt".to_owned());
    let settings = Settings { settle: Duration::from_millis(300), ..light() };
    let report = Accident::LogFlip.run(&world, 3, &settings).await;
    assert!(first_violation(&report).contains("east: a replica is being rebuilt"), "{report}");
    assert_eq!(steps(&world), "");
}

#[tokio::test]
async fn a_node_in_a_crash_loop_fails_the_trial_with_its_last_log_line() {
    let world = world().await;
    world.restart_crashes.store(true, Relaxed);
    let settings = Settings { fault: Duration::from_secs(1), ..light() };
    let report = Accident::SstTruncate.run(&world, 3, &settings).await;
    assert!(first_violation(&report).contains("has exited 4 times"), "{report}");
    assert!(report.to_string().contains("ends with: the log is damaged"), "{report}");
}

#[tokio::test]
async fn a_wipe_that_status_does_not_report_fails_the_trial() {
    let world = world().await;
    world.ignores_wipe.store(true, Relaxed);
    let settings = Settings { patience: Duration::from_secs(3), ..light() };
    let report = Accident::WipeCluster.run(&world, 3, &settings).await;
    assert!(first_violation(&report).contains("status reports no refused link"), "{report}");
    assert!(!steps(&world).contains("rejoin"));
}

#[tokio::test]
async fn a_world_without_machines_has_no_accidents() {
    let world = FakeWorld::new(true).await;
    assert!(Accident::ALL.iter().all(|accident| !accident.applies(&world)));
    let report = Accident::ClockSpike.run(&world, 3, &light()).await;
    assert!(first_violation(&report).contains("does not apply"), "{report}");
}

#[tokio::test]
async fn each_round_of_the_random_mix_has_every_fault_in_an_order_that_the_seed_decides() {
    let world = world().await;
    let all = mix_names(&world);
    let names = |seed| Mix::new(&world, seed).take(2 * all.len()).map(|(fault, _)| fault.name());
    assert!(Accident::ALL.iter().all(|accident| all.contains(&accident.name())));
    let drawn: Vec<&str> = names(5).collect();
    for round in drawn.chunks(all.len()) {
        assert_eq!(BTreeSet::from_iter(round), BTreeSet::from_iter(&all));
    }
    assert!(names(5).eq(drawn.iter().copied()) && !names(6).eq(drawn.iter().copied()));
}
