//! What a scenario breaks, and how it is repaired.
//!
//! * `kill-leader`, `kill-follower`, `kill-pd`, `kill-syncer`: `kill -9` of the node that leads the
//!   most groups, of another node, of a PD, or of a syncer.
//! * `kill-cluster`, `kill-datacenter`: `kill -9` of a whole cluster, or of one datacenter of a
//!   cluster that spans three or more.
//! * `pause-leader`, `pause-syncer`: SIGSTOP, so that the process wakes as a stale leader, or after
//!   another syncer has taken over its groups.
//! * `cut-one-way`: a partition between two datacenters in one direction, then the other, for at
//!   least 7 s each, to outlast the links' 5 s timeout.
//! * `long-cut`: one datacenter is isolated.
//! * `bad-wan`: jitter, loss, reordering, duplication and corruption on all routes.
//! * `clock-jump`: the wall clock of a node or a cluster jumps 3 s forward or back, and later
//!   returns.
//! * `storm`: one kill after another until `--kills` and `--writes` are reached, with occasional
//!   network and clock faults.
//!
//! The invariant `serves` requires that a cluster with a majority acknowledges writes, that another
//! syncer takes over from a dead one, and that no process dies by itself.

use super::Scenario;
use super::crossing;
use super::trial::Trial;
use super::world;
use crate::wan::Path;
use flotilla_topology::ids::Role;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use std::time::{Duration, Instant};

/// How far clocks jump, forth or back.
const JUMP_MS: i64 = 3000;

/// Everything at once that a WAN does to datagrams, besides its usual delay.
fn bad(usual: Path) -> Path {
    Path {
        jitter: Duration::from_millis(10),
        loss: 0.02,
        reorder: 0.02,
        duplicate: 0.02,
        corrupt: 0.005,
        ..usual
    }
}

impl Trial<'_> {
    /// Breaks something, waits for writes where a quorum is left, repairs it, and waits for writes
    /// everywhere.
    pub async fn strike(&mut self, scenario: Scenario, rng: &mut rand_09::rngs::SmallRng) {
        let mut rng = SmallRng::seed_from_u64(rand_09::RngCore::next_u64(rng));
        self.inject(scenario, &mut rng).await;
    }

    /// [`Trial::strike`], whose released signature names the generator of rand 0.9.
    pub(super) async fn inject(&mut self, scenario: Scenario, rng: &mut SmallRng) {
        let members = self.world.members();
        let pick = |names: Vec<String>, rng: &mut SmallRng| names.choose(rng).cloned();
        let of_role = |role: Role| -> Vec<String> {
            let found = members.iter().filter(|member| member.role == role);
            found.map(|member| member.name.clone()).collect()
        };
        match scenario {
            Scenario::KillLeader | Scenario::KillFollower | Scenario::PauseLeader => {
                let cluster = pick(world::clusters_with_quorum(&members), rng);
                self.strike_node(scenario, cluster, rng).await;
            }
            Scenario::KillSyncer => {
                if let Some(name) = pick(of_role(Role::Syncer), rng) {
                    self.strike_syncer(&name).await;
                }
            }
            Scenario::PauseSyncer => {
                if let Some(name) = pick(of_role(Role::Syncer), rng) {
                    self.pause_syncer(&name).await;
                }
            }
            Scenario::KillPd => {
                if let Some(name) = pick(of_role(Role::Pd), rng) {
                    self.kill_and_restart(&[name]).await;
                }
            }
            Scenario::KillCluster | Scenario::KillDatacenter => {
                let victims = self.whole_victims(scenario, rng);
                self.kill_and_restart(&victims).await;
            }
            _ => self.strike_links(scenario, rng).await,
        }
    }

    /// All processes of a cluster, or of a cluster in one of its datacenters.
    fn whole_victims(&self, scenario: Scenario, rng: &mut SmallRng) -> Vec<String> {
        let members = self.world.members();
        let clusters = match scenario {
            Scenario::KillDatacenter => world::spanning_clusters(&members),
            _ => self.clusters(),
        };
        let cluster = clusters.choose(rng);
        let inside = members.iter().filter(|one| Some(&one.cluster) == cluster);
        let mut victims: Vec<_> = inside.cloned().collect();
        if scenario == Scenario::KillDatacenter {
            let datacenter = world::datacenters(&victims).choose(rng).cloned();
            victims.retain(|one| Some(&one.datacenter) == datacenter.as_ref());
        }
        victims.into_iter().map(|one| one.name).collect()
    }

    /// Injects a fault into the links or clocks.
    async fn strike_links(&mut self, scenario: Scenario, rng: &mut SmallRng) {
        let members = self.world.members();
        match scenario {
            Scenario::CutOneWay => {
                if let Some((from, to)) = world::directions(&members).choose(rng) {
                    let duration = self.settings.fault.max(self.settings.one_way);
                    self.cut_and_heal(&[(from.clone(), to.clone())], duration).await;
                    self.cut_and_heal(&[(to.clone(), from.clone())], duration).await;
                }
            }
            Scenario::LongCut => {
                if let Some(one) = world::datacenters(&members).choose(rng) {
                    let around = world::directions(&members).into_iter();
                    let around: Vec<_> =
                        around.filter(|(from, to)| from == one || to == one).collect();
                    self.cut_and_heal(&around, self.settings.long_cut).await;
                    self.settle_and_tell().await;
                }
            }
            Scenario::BadWan => self.bad_wan().await,
            Scenario::LinkOps => self.operate_link(rng).await,
            Scenario::Overrun => {
                let overrun = self.settings.overrun;
                self.strike_overrun(&overrun, rng).await;
            }
            Scenario::FenceReturn => {
                if let Some(cluster) = self.clusters().choose(rng).cloned() {
                    self.fence_and_return(&cluster).await;
                }
            }
            Scenario::ClockJump => {
                let cluster = self.clusters().choose(rng).cloned();
                self.jump_clocks(cluster, rng).await;
            }
            // Process faults are handled by the caller.
            _ => {}
        }
    }

    async fn strike_node(
        &mut self,
        scenario: Scenario,
        cluster: Option<String>,
        rng: &mut SmallRng,
    ) {
        let Some(cluster) = cluster else {
            return self.tell("no cluster can lose a node and keep its quorum");
        };
        let leader = match self.world.leader(&cluster).await {
            Ok(leader) => leader,
            Err(error) => return self.violated(format!("{cluster} has no leader: {error:#}")),
        };
        match scenario {
            Scenario::KillLeader => self.kill_and_restart(&[leader]).await,
            Scenario::PauseLeader => self.pause_and_resume(&leader).await,
            _ => {
                let members = self.world.members();
                let others = members.iter().filter(|one| {
                    one.cluster == cluster && one.role == Role::Node && one.name != leader
                });
                let others: Vec<String> = others.map(|one| one.name.clone()).collect();
                let victim = others.choose(rng).cloned();
                self.kill_and_restart(victim.as_slice()).await;
            }
        }
    }

    async fn pause_and_resume(&mut self, name: &str) {
        self.tell(format!("pause {name}"));
        self.done(self.world.pause(name));
        self.hold(&self.clusters()).await;
        self.tell(format!("resume {name}"));
        self.done(self.world.resume(name));
        self.more_writes(&self.clusters(), self.settings.writes).await;
    }

    /// Kills processes, waits for writes where a quorum is left, starts them again, and waits for
    /// writes everywhere.
    pub async fn kill_and_restart(&mut self, victims: &[String]) {
        self.tell(format!("kill -9 {}", victims.join(" ")));
        let kills = victims.iter().map(|name| self.world.kill(name));
        for result in futures::future::join_all(kills).await {
            self.done(result);
        }
        self.hold(&self.serving_without(victims)).await;
        self.tell(format!("restart {}", victims.join(" ")));
        let starts = victims.iter().map(|name| self.world.restart(name));
        for result in futures::future::join_all(starts).await {
            self.done(result);
        }
        self.more_writes(&self.clusters(), self.settings.writes).await;
    }

    pub(super) async fn cut_and_heal(
        &mut self,
        directions: &[(String, String)],
        duration: Duration,
    ) {
        let pairs = directions.iter().map(|(from, to)| format!("{from} {to}"));
        self.tell(format!("cut {}", pairs.collect::<Vec<_>>().join(", ")));
        for (from, to) in directions {
            self.done(self.world.cut(from, to));
        }
        self.hold_for(&self.clusters(), duration).await;
        self.tell("heal");
        self.done(self.world.heal());
        self.more_writes(&self.clusters(), self.settings.writes).await;
    }

    /// Waits for the clusters to settle, and logs how long that took.
    async fn settle_and_tell(&mut self) {
        let began = Instant::now();
        self.settle().await;
        self.tell(format!("settled {:.1?} later", began.elapsed()));
    }

    /// All directions are bad at once, for as long as the fault lasts.
    async fn bad_wan(&mut self) {
        let directions = world::directions(&self.world.members());
        let usual = directions.iter().map(|(from, to)| self.world.path(from, to));
        let usual: Vec<Path> = usual.collect();
        if let Some(path) = usual.first() {
            self.tell(format!("degrade all WAN paths: {}", bad(*path)));
        }
        for ((from, to), usual) in directions.iter().zip(&usual) {
            self.done(self.world.set_path(from, to, bad(*usual)));
        }
        self.hold(&self.clusters()).await;
        self.tell("restore all WAN paths");
        for ((from, to), usual) in directions.iter().zip(&usual) {
            self.done(self.world.set_path(from, to, *usual));
        }
        self.more_writes(&self.clusters(), self.settings.writes).await;
    }

    /// The clock of one node, or those of all nodes of a cluster, jump and later jump back. Links
    /// may be parked meanwhile; they must be live again in the end.
    async fn jump_clocks(&mut self, cluster: Option<String>, rng: &mut SmallRng) {
        let members = self.world.members();
        let nodes = members
            .iter()
            .filter(|one| one.role == Role::Node && Some(&one.cluster) == cluster.as_ref());
        let nodes: Vec<String> = nodes.map(|one| one.name.clone()).collect();
        let one = nodes.choose(rng).cloned();
        let victims = if rng.random_bool(0.5) { nodes } else { one.into_iter().collect() };
        let ms = if rng.random_bool(0.5) { JUMP_MS } else { -JUMP_MS };
        for ms in [ms, 0] {
            self.set_clock_offset(&victims, ms);
            self.hold(&self.clusters()).await;
        }
        self.settle_and_tell().await;
    }

    pub(super) fn set_clock_offset(&mut self, names: &[String], ms: i64) {
        self.tell(format!("set the clock offset to {ms:+} ms on {}", names.join(" ")));
        for name in names {
            self.done(self.world.shift_clock(name, ms));
        }
    }

    /// The cluster of a syncer, if it has another one.
    fn doubled(&self, syncer: &str) -> Option<String> {
        let mut all = world::syncers(&self.world.members()).into_iter();
        let found =
            all.find(|(_, syncers)| syncers.len() > 1 && syncers.iter().any(|one| one == syncer));
        found.map(|(cluster, _)| cluster)
    }

    /// Kills a syncer. Where its cluster has another one, its links must move again before it is
    /// back, and the event log records when.
    async fn strike_syncer(&mut self, name: &str) {
        let Some(cluster) = self.doubled(name) else {
            return self.kill_and_restart(&[name.to_owned()]).await;
        };
        self.take_over(&cluster, name).await;
        self.hold(&self.clusters()).await;
        self.restart(name).await;
        self.more_writes(&self.clusters(), self.settings.writes).await;
    }

    /// Pauses a syncer. Where its cluster has another one, it stays so until that one has taken
    /// over: it wakes up with assignments that have ended.
    async fn pause_syncer(&mut self, name: &str) {
        let Some(cluster) = self.doubled(name) else { return self.pause_and_resume(name).await };
        self.tell(format!("pause {name}"));
        let paused = Instant::now();
        self.done(self.world.pause(name));
        self.cross_without(&cluster, name, paused).await;
        self.hold(&self.clusters()).await;
        self.tell(format!("resume {name}"));
        self.done(self.world.resume(name));
        self.more_writes(&self.clusters(), self.settings.writes).await;
    }

    /// Kills a syncer and waits until writes cross to and from its cluster without it. Returns how
    /// long each took since the kill.
    pub(super) async fn take_over(
        &mut self,
        cluster: &str,
        name: &str,
    ) -> Option<(Duration, Duration)> {
        let groups = self.world.carried(name).await;
        let groups = groups.map_or("unknown".to_owned(), |groups| groups.to_string());
        self.tell(format!("kill -9 {name}, which is assigned {groups} groups"));
        let killed = Instant::now();
        self.done(self.world.kill(name).await);
        self.cross_without(cluster, name, killed).await
    }

    /// Waits until writes cross to and from a cluster without one of its syncers. Returns how long each
    /// took since that was gone.
    async fn cross_without(
        &mut self,
        cluster: &str,
        name: &str,
        gone: Instant,
    ) -> Option<(Duration, Duration)> {
        let prefix = format!("crossing:{}:{}", self.mark, self.began.elapsed().as_micros());
        let crossed =
            crossing::both_ways(&self.addresses, cluster, &prefix, self.settings.patience).await;
        match crossed {
            Ok((out, back)) => {
                let (out, back) = (out - gone, back - gone);
                self.tell(format!(
                    "without {name}, writes from {cluster} reach the other clusters after \
                     {out:.2?}, and theirs reach it after {back:.2?}"
                ));
                Some((out, back))
            }
            Err(why) => {
                self.violated(format!("without {name}, although there is another syncer: {why}"));
                None
            }
        }
    }

    pub(super) async fn restart(&mut self, name: &str) {
        self.tell(format!("restart {name}"));
        let restarted = self.world.restart(name).await;
        self.done(restarted);
    }

    /// Lets a fault last, and waits for writes in the clusters that must serve meanwhile.
    pub(super) async fn hold(&mut self, serving: &[String]) {
        self.hold_for(serving, self.settings.fault).await;
    }

    pub(super) async fn hold_for(&mut self, serving: &[String], duration: Duration) {
        let until = Instant::now() + duration;
        self.more_writes(serving, self.settings.writes).await;
        tokio::time::sleep(until.saturating_duration_since(Instant::now())).await;
    }

    /// Clusters that have a majority of their nodes without the victims.
    fn serving_without(&self, victims: &[String]) -> Vec<String> {
        let members = self.world.members();
        let serving = self.addresses.iter().filter(|(cluster, nodes)| {
            let left = members.iter().filter(|one| {
                one.cluster == **cluster && one.role == Role::Node && !victims.contains(&one.name)
            });
            left.count() > nodes.len() / 2
        });
        serving.map(|(cluster, _)| cluster.clone()).collect()
    }
}
