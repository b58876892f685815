//! Over a world of fakes: two clusters that share one fake Redis, and so are always equal.

use super::accident::tests::write_node_files;
use super::*;
use crate::checkers::Violation;
use crate::checkers::converge::Verified;
use crate::checkers::status_is_true::Health;
use crate::fake::FakeRedis;
use crate::wan::Path;
use crate::workload::StatusSource;
use anyhow::Result;
use flotilla_topology::api::{LinkOp, LinkState, PeerCluster};
use flotilla_topology::slot::{Slot, SlotRange};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};

pub(super) struct FakeWorld {
    redis: BTreeMap<String, FakeRedis>,
    members: Vec<Member>,
    pub(super) log: Mutex<Vec<String>>,
    paths: Mutex<BTreeMap<(String, String), Path>>,
    pub(super) states: Mutex<BTreeMap<(String, String), LinkState>>,
    garbage: AtomicU64,
    /// What wrongly happens while the WAN is cut.
    cut_stops_writes: AtomicBool,
    cut_merges: AtomicBool,
    /// Holds the nodes' directories. Only a world with it has machines and a status.
    pub(super) dir: Option<tempfile::TempDir>,
    pub(super) health: Arc<Mutex<Health>>,
    pub(super) deaths: Mutex<Vec<String>>,
    pub(super) restart_crashes: AtomicBool,
    pub(super) ignores_wipe: AtomicBool,
}

impl FakeWorld {
    pub(super) async fn new(equal: bool) -> FakeWorld {
        FakeWorld::with_syncers(equal, 1).await
    }

    async fn with_syncers(equal: bool, syncers: usize) -> FakeWorld {
        let (mut redis, mut members) = (BTreeMap::new(), vec![]);
        let one = FakeRedis::default();
        for cluster in ["east", "west"] {
            let server = if equal { one.clone() } else { FakeRedis::default() };
            let mut add = |role: Role, n: usize, resp| {
                let name = format!("{cluster}-{}{n}", role.as_str());
                let (cluster, datacenter) = (cluster.to_owned(), cluster.to_owned());
                members.push(Member { name, role, cluster, datacenter, resp });
            };
            for n in 0..3 {
                add(Role::Node, n, Some(server.listen().await));
            }
            for n in 0..syncers {
                add(Role::Syncer, n, None);
            }
            add(Role::Pd, 0, None);
            redis.insert(cluster.to_owned(), server);
        }
        FakeWorld {
            redis,
            members,
            log: Mutex::default(),
            paths: Mutex::default(),
            states: Mutex::default(),
            garbage: AtomicU64::new(0),
            cut_stops_writes: AtomicBool::new(false),
            cut_merges: AtomicBool::new(false),
            dir: None,
            health: Arc::new(Mutex::new(Health::Healthy)),
            deaths: Mutex::default(),
            restart_crashes: AtomicBool::new(false),
            ignores_wipe: AtomicBool::new(false),
        }
    }

    fn stop(&self, how: &str, name: &str) -> Result<()> {
        if self.dir.is_some() {
            write_node_files(&self.data_dir(name), &self.redis["east"].key_names());
        }
        self.note(format!("{how} {name}"))
    }

    pub(super) fn note(&self, what: String) -> Result<()> {
        self.log.lock().push(what);
        Ok(())
    }
}

fn done<T: Send + 'static>(value: T) -> BoxFuture<'static, T> {
    Box::pin(std::future::ready(value))
}

impl World for FakeWorld {
    fn has_all_commands(&self) -> bool {
        false
    }
    fn members(&self) -> Vec<Member> {
        self.members.clone()
    }
    fn leader(&self, cluster: &str) -> BoxFuture<'_, Result<String>> {
        done(Ok(format!("{cluster}-node0")))
    }
    fn groups(&self, cluster: &str) -> BoxFuture<'_, Result<Vec<GroupView>>> {
        let half = |n: u16| GroupView {
            name: n.to_string(),
            slots: SlotRange { first: Slot(n * 8192), last: Slot(n * 8192 + 8191) },
            leader: Some(format!("{cluster}-node{n}")),
            preferred: format!("{cluster}-node{n}"),
        };
        done(Ok([0, 1].map(half).into()))
    }
    fn settled(&self) -> BoxFuture<'_, Result<()>> {
        done(Ok(()))
    }
    fn kill(&self, name: &str) -> BoxFuture<'_, Result<()>> {
        done(self.stop("kill", name))
    }
    fn terminate(&self, name: &str) -> BoxFuture<'_, Result<()>> {
        done(self.stop("terminate", name))
    }
    fn restart(&self, name: &str) -> BoxFuture<'_, Result<()>> {
        if self.restart_crashes.load(Relaxed) {
            self.deaths.lock().push(format!("{name} (pid 7) died"));
        }
        done(self.note(format!("restart {name}")))
    }
    fn pause(&self, name: &str) -> Result<()> {
        self.note(format!("pause {name}"))
    }
    fn resume(&self, name: &str) -> Result<()> {
        self.note(format!("resume {name}"))
    }
    fn cut(&self, from: &str, to: &str) -> Result<()> {
        let stops = self.cut_stops_writes.load(Relaxed);
        self.redis[from].refuse_writes.store(stops, Relaxed);
        if self.cut_merges.load(Relaxed) {
            let link = (from.to_owned(), to.to_owned());
            self.states.lock().insert(link, LinkState::Merging);
        }
        self.note(format!("cut {from} {to}"))
    }
    fn heal(&self) -> Result<()> {
        self.redis.values().for_each(|redis| redis.refuse_writes.store(false, Relaxed));
        self.states.lock().retain(|_, state| *state == LinkState::Refused);
        self.note("heal".into())
    }
    fn path(&self, from: &str, to: &str) -> Path {
        self.paths.lock().get(&(from.to_owned(), to.to_owned())).copied().unwrap_or_default()
    }
    fn set_path(&self, from: &str, to: &str, path: Path) -> Result<()> {
        self.paths.lock().insert((from.to_owned(), to.to_owned()), path);
        self.note(format!("path {from} {to}"))
    }
    fn shift_clock(&self, name: &str, ms: i64) -> Result<()> {
        self.note(format!("clock {name} {ms:+}"))
    }
    fn carried(&self, _: &str) -> BoxFuture<'_, Result<usize>> {
        done(Ok(2))
    }
    fn links(&self) -> BoxFuture<'_, Vec<LinkView>> {
        let view = |(from, to): (&str, &str)| {
            let state = self.states.lock().get(&(from.to_owned(), to.to_owned())).copied();
            let states = vec![state.unwrap_or(LinkState::Live)];
            LinkView { from: from.into(), to: to.into(), states, wanted: 1, backlog: 0 }
        };
        done([("east", "west"), ("west", "east")].into_iter().map(view).collect())
    }
    fn operate(&self, cluster: &str, peer: &str, op: LinkOp) -> BoxFuture<'_, Result<Vec<String>>> {
        let state = match op {
            LinkOp::Pause => LinkState::Paused,
            LinkOp::Fence => LinkState::Fenced,
            _ => LinkState::Live,
        };
        self.states.lock().insert((cluster.to_owned(), peer.to_owned()), state);
        done(self.note(format!("{op:?} {cluster} {peer}")).map(|()| vec![]))
    }
    fn as_seen(&self, _: &str, cluster: &str) -> Result<PeerCluster> {
        Ok(PeerCluster { name: cluster.to_owned(), ..PeerCluster::default() })
    }
    fn begin_life(&self, cluster: &str, empty: bool) -> Result<()> {
        self.note(format!("{} {cluster}", if empty { "anew" } else { "again" }))
    }
    fn rows(&self) -> BoxFuture<'_, Result<Vec<Rows>>> {
        let nodes = self.members.iter().filter(|member| member.role == Role::Node);
        let rows = nodes.map(|node| Rows {
            cluster: node.cluster.clone(),
            node: node.name.clone(),
            keys: self.redis[&node.cluster].keys(),
            elements: 0,
            garbage: self.garbage.load(Relaxed),
            told: "rows".into(),
        });
        done(Ok(rows.collect()))
    }
    fn cut_power(&self, node: &str) -> Result<()> {
        self.note(format!("off {node}"))
    }
    fn power_on(&self, node: &str) -> Result<()> {
        self.note(format!("on {node}"))
    }
    fn verify(&self) -> BoxFuture<'_, Result<Verified>> {
        done(Ok(Verified::Equal))
    }
    fn unexpected_deaths(&self) -> Vec<String> {
        std::mem::take(&mut *self.deaths.lock())
    }
    fn status_source(&self) -> Option<StatusSource> {
        let health = self.health.clone();
        self.dir.as_ref().map(|_| Arc::new(move |_: &str| done(health.lock().clone())) as _)
    }
    fn machines(&self) -> Option<&dyn Machines> {
        self.dir.as_ref().map(|_| self as _)
    }
}

pub(super) fn quick() -> Settings {
    let (fault, one_way, long_cut) = (Duration::ZERO, Duration::ZERO, Duration::ZERO);
    Settings { writes: 50, fault, one_way, long_cut, clients: 2, ..Settings::default() }
}

#[tokio::test]
async fn every_scenario_breaks_what_it_says_and_repairs_it() {
    let world = FakeWorld::new(true).await;
    let cases: &[(Scenario, &[&str])] = &[
        (Scenario::KillLeader, &["kill *-node0", "restart *-node0"]),
        (Scenario::KillFollower, &["kill *-node", "restart *-node"]),
        (Scenario::KillSyncer, &["kill *-syncer0", "restart *-syncer0"]),
        (Scenario::KillPd, &["kill *-pd0", "restart *-pd0"]),
        (Scenario::PauseLeader, &["pause *-node0", "resume *-node0"]),
        (Scenario::CutOneWay, &["cut ", "heal", "cut ", "heal"]),
        (Scenario::LongCut, &["cut east west", "cut west east", "heal"]),
        (
            Scenario::BadWan,
            &["path east west", "path west east", "path east west", "path west east"],
        ),
    ];
    for (scenario, expected) in cases {
        assert!(scenario.applies(&world), "{scenario}");
        let report = run(&world, *scenario, 3, &quick()).await;
        assert!(report.passed(), "{report}");
        let log: Vec<String> = std::mem::take(&mut *world.log.lock());
        assert_eq!(log.len(), expected.len(), "{scenario}: {log:?}");
        for (line, expected) in log.iter().zip(*expected) {
            let line = line.replace("east-", "*-").replace("west-", "*-");
            assert!(line.starts_with(expected), "{scenario}: {log:?}");
        }
        assert_eq!(scenario.name().parse::<Scenario>().unwrap(), *scenario);
    }
    let usual = Path::default();
    assert!(world.paths.lock().values().all(|path| *path == usual), "the WAN is as it was");
    let report = run(&world, Scenario::KillCluster, 3, &quick()).await;
    assert!(report.passed(), "{report}");
    assert_eq!(world.log.lock().len(), 10, "five processes are killed and restarted");
    assert!(!Scenario::KillDatacenter.applies(&world));
    assert!("nonsense".parse::<Scenario>().unwrap_err().to_string().contains("kill-leader"));
}

#[tokio::test]
async fn clocks_jump_and_come_back() {
    let world = FakeWorld::new(true).await;
    let mut jumped = BTreeMap::new();
    for seed in 0..8 {
        let report = run(&world, Scenario::ClockJump, seed, &quick()).await;
        assert!(report.passed(), "{report}");
        let log = std::mem::take(&mut *world.log.lock());
        let (there, back) = log.split_at(log.len() / 2);
        assert_eq!(there.len(), back.len());
        for (there, back) in there.iter().zip(back) {
            let (name, ms) = there.rsplit_once(' ').unwrap();
            assert!(ms == "+3000" || ms == "-3000", "{there}");
            assert_eq!(back, &format!("{name} +0"));
            *jumped.entry((ms.to_owned(), log.len() / 2)).or_insert(0) += 1;
        }
    }
    let ways: Vec<_> = jumped.keys().map(|(ms, nodes)| (ms.as_str(), *nodes)).collect();
    assert_eq!(ways, [("+3000", 1), ("+3000", 3), ("-3000", 1), ("-3000", 3)]);
}

#[tokio::test]
async fn a_syncer_is_taken_over_by_another_and_the_times_are_told() {
    let world = FakeWorld::with_syncers(true, 2).await;
    let report = syncer_takeover(&world, 3, 5, &quick()).await;
    assert!(report.passed(), "{report}");
    let log = std::mem::take(&mut *world.log.lock());
    assert_eq!(log.len(), 10, "{log:?}");
    assert!(log.iter().all(|line| line.contains("-syncer")), "{log:?}");
    let text = report.to_string();
    assert!(text.contains("takeover to others: median") && text.contains("of 5 rounds"), "{text}");
    let report = run(&world, Scenario::KillSyncer, 3, &quick()).await;
    assert!(
        report.passed() && report.to_string().contains("reach the other clusters after"),
        "{report}"
    );

    let apart = FakeWorld::with_syncers(false, 2).await;
    let settings = Settings { patience: Duration::from_secs(2), ..quick() };
    let report = syncer_takeover(&apart, 3, 5, &settings).await;
    let text = report.to_string();
    assert!(text.contains("although there is another syncer: writes from"), "{text}");
    let alone = FakeWorld::new(true).await;
    let report = syncer_takeover(&alone, 3, 5, &quick()).await;
    assert!(report.to_string().contains("give --syncers 2"), "{report}");
}

#[tokio::test]
async fn nodes_leave_and_come_back_and_silences_are_told() {
    let world = FakeWorld::new(true).await;
    for (how, word) in [(Leave::Killed, "kill"), (Leave::Told, "terminate")] {
        let report = leave(&world, 3, how, 2, &quick()).await;
        let text = report.to_string();
        // The fakes share the machine with other tests: only what is promised of 1.5 s is certain.
        assert!(how == Leave::Told || report.passed(), "{report}");
        let log = std::mem::take(&mut *world.log.lock());
        let words: Vec<&str> = log.iter().filter_map(|line| line.split(' ').next()).collect();
        assert_eq!(words, [word, "restart"].repeat(2), "{log:?}");
        assert!(text.contains("led 1 of 2 groups"), "{text}");
        assert!(text.contains("longest write gap per round: median"), "{text}");
    }
    world.redis["east"].forget_every.store(50, Relaxed);
    let report = leave(&world, 3, Leave::Killed, 1, &quick()).await;
    let lost = report.violations.iter().any(|one| one.invariant == "acked_survives");
    assert!(lost, "{report}");
}

#[tokio::test]
async fn operators_do_what_they_say() {
    let world = FakeWorld::new(true).await;
    let report = run(&world, Scenario::LinkOps, 3, &quick()).await;
    assert!(report.passed(), "{report}");
    let log: Vec<String> = std::mem::take(&mut *world.log.lock());
    let words: Vec<&str> = log.iter().filter_map(|line| line.split(' ').next()).collect();
    assert_eq!(words, ["Pause", "Resume", "Rewind", "Merge"]);
    let report = run(&world, Scenario::FenceReturn, 3, &quick()).await;
    assert!(report.passed(), "{report}");
    let log: Vec<String> = std::mem::take(&mut *world.log.lock());
    let words: Vec<&str> = log.iter().filter_map(|line| line.split(' ').next()).collect();
    let steps = [&["kill"; 5][..], &["Fence", "Return", "anew"], &["restart"; 5]].concat();
    assert_eq!(words, steps, "{log:?}");
}

#[tokio::test]
async fn what_is_never_collected_is_told() {
    let world = FakeWorld::new(true).await;
    let size = Collect { keys: 600, patience: Duration::ZERO };
    let report = collect(&world, 3, &size, &quick()).await;
    assert!(report.passed(), "{report}");
    world.garbage.store(1, Relaxed);
    let report = collect(&world, 3, &size, &quick()).await;
    assert_eq!(report.violations.len(), 6, "each node: {report}");
    world.garbage.store(0, Relaxed);
    world.redis["east"].forget_every.store(7, Relaxed);
    // A key that is waited for may be among those forgotten.
    let impatient = Settings { settle: Duration::from_secs(3), ..quick() };
    let report = collect(&world, 3, &size, &impatient).await;
    assert!(report.to_string().contains("keys should be left"), "{report}");
}

#[tokio::test]
async fn what_comes_back_is_found_in_any_trial() {
    let world = FakeWorld::new(true).await;
    let mut trial = Trial::begin(&world, "by-hand", 3, &quick()).await;
    let buried = |trial: &Trial<'_>| trial.probes.as_ref().unwrap().buried();
    while buried(&trial) < 5 {
        trial.more_writes(&trial.clusters(), 10).await;
    }
    world.redis["east"].revive();
    let report = trial.finish().await;
    let found = report.violations.iter().any(|one| one.invariant == "no_resurrection");
    assert!(found, "{report}");
}

#[tokio::test]
async fn a_loss_is_reported_with_the_seed_and_ends_the_hunt() {
    let world = FakeWorld::new(true).await;
    world.redis["east"].forget_every.store(50, Relaxed);
    let mut reports = 0;
    let report = hunt(&world, Duration::from_secs(60), 5, &quick(), |_| reports += 1).await;
    let report = report.expect("the loss is found");
    assert_eq!(reports, 1);
    let text = report.to_string();
    // A lost write that is overwritten later shows only in the reads before that.
    let of_loss = ["acked_survives", "linearizable", "origin_order"];
    assert!(of_loss.iter().any(|name| text.contains(&format!("{name} violated"))), "{text}");
    assert!(text.contains(&format!("--scenario {} --seed {}", report.scenario, report.seed)));
}

#[tokio::test]
async fn clusters_that_stay_apart_are_reported() {
    let world = FakeWorld::new(false).await;
    let settings = Settings { settle: Duration::from_secs(1), ..quick() };
    let report = run(&world, Scenario::KillPd, 3, &settings).await;
    let known = ["converge", "origin_order", "acked_survives"];
    assert!(report.violations.iter().all(|one| known.contains(&one.invariant)), "{report}");
    let is_violated = |invariant| report.violations.iter().any(|one| one.invariant == invariant);
    assert!(is_violated("origin_order"), "{report}");
    assert!(!report.passed());
}

#[tokio::test]
async fn a_storm_kills_and_writes_as_much_as_asked() {
    let world = FakeWorld::new(true).await;
    let report = storm(&world, 9, 12, 2000, &quick()).await;
    assert!(report.passed(), "{report}");
    let kills = world.log.lock().iter().filter(|line| line.starts_with("kill")).count();
    assert_eq!(kills, 12);
    let writes: u64 = report.counts.iter().map(|(_, counts, _)| counts.writes).sum();
    assert!(writes >= 2000, "{report}");
}

#[tokio::test]
async fn waiting_is_compared_while_the_wan_is_whole_and_cut() {
    let world = FakeWorld::new(true).await;
    let duration = Duration::from_millis(100);
    let silence_max = Duration::from_secs(20);
    let cuts = Cuts { rounds: 3, duration, ratio_max: 1e6, writes_min: 0.0, silence_max };
    let report = local_never_waits(&world, 3, &cuts, &quick()).await;
    assert!(report.passed(), "{report}");
    let log = std::mem::take(&mut *world.log.lock());
    assert_eq!(log, ["cut east west", "cut west east", "heal"].repeat(3));
    let report = local_never_waits(&world, 3, &Cuts { ratio_max: 0.0, ..cuts }, &quick()).await;
    assert_eq!(report.violations.len(), 2, "{report}");
    assert_eq!(report.violations[0].invariant, "local_never_waits");
    // Reads are as fast as ever, and refusals too.
    world.cut_stops_writes.store(true, Relaxed);
    let cuts = Cuts { writes_min: 0.5, silence_max: duration / 2, ..cuts };
    let report = local_never_waits(&world, 3, &cuts, &quick()).await;
    let text = report.to_string();
    assert!(
        text.contains("east acknowledges 0.") && text.contains("of the usual writes"),
        "{text}"
    );
    assert!(text.contains("west acknowledged no write for"), "{text}");
}

#[tokio::test]
async fn who_merges_only_while_the_wan_is_cut_is_told() {
    let world = FakeWorld::new(true).await;
    let cut = Duration::from_millis(300);
    let report = outage(&world, 3, cut, &quick()).await;
    assert!(report.passed(), "{report}");
    world.cut_merges.store(true, Relaxed);
    let report = outage(&world, 3, cut, &quick()).await;
    assert!(report.to_string().contains("within the budget, "), "{report}");
}

#[tokio::test]
async fn increments_that_merging_loses_are_told_although_all_clusters_are_equal() {
    let world = FakeWorld::new(true).await;
    world.redis["east"].lose_shared.store(true, Relaxed);
    let report = run(&world, Scenario::KillPd, 3, &quick()).await;
    let lost = |one: &Violation| {
        one.invariant == "acked_survives" && one.what.contains("written by several clusters")
    };
    assert!(!report.violations.is_empty() && report.violations.iter().all(lost), "{report}");
}

#[tokio::test]
async fn a_scenario_that_breaks_nothing_has_not_passed() {
    let world = FakeWorld::new(true).await;
    let report = run(&world, Scenario::KillDatacenter, 3, &quick()).await;
    assert!(
        report.to_string().contains("kill-datacenter does not apply to this topology"),
        "{report}"
    );
}

#[tokio::test]
async fn what_was_found_broken_is_known_when_a_trial_is_dropped() {
    let world = FakeWorld::new(true).await;
    let settings = quick();
    drop(Trial::begin(&world, "by-hand", 3, &settings).await);
    assert_eq!(settings.broken.told(), Vec::<String>::new());
    let mut trial = Trial::begin(&world, "by-hand", 3, &settings).await;
    trial.violated("something".to_owned());
    drop(trial);
    assert_eq!(settings.broken.told(), ["by-hand seed 3: serves violated: something"]);
}

#[tokio::test]
async fn the_power_of_all_nodes_is_cut_before_any_is_killed() {
    let world = FakeWorld::new(true).await;
    let report = power_cut(&world, 3, 2, &quick()).await;
    assert!(report.passed(), "{report}");
    let log = std::mem::take(&mut *world.log.lock());
    let words: Vec<&str> = log.iter().filter_map(|line| line.split(' ').next()).collect();
    let round = ["pause", "off", "kill", "on", "restart"].map(|word| [word; 3]).concat();
    assert_eq!(words, round.repeat(2), "{log:?}");
}

#[tokio::test]
async fn a_trial_strikes_with_the_generator_of_earlier_releases() {
    let (world, settings) = (FakeWorld::new(true).await, quick());
    let mut trial = Trial::begin(&world, "released", 1, &settings).await;
    let mut rng = <rand_09::rngs::SmallRng as rand_09::SeedableRng>::seed_from_u64(1);
    trial.strike(Scenario::KillPd, &mut rng).await;
    let report = trial.finish().await;
    assert!(report.passed(), "{report}");
    let log = world.log.lock();
    assert!(log[0].starts_with("kill ") && log[1].starts_with("restart "), "{log:?}");
}
