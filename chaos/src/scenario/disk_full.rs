//! `disk-full`: disks of unequal sizes fill up, first with writes and then with another program's
//! file. No node may exit, no read may fail, and no acknowledged write may be lost. Following the
//! status must lead back to health, although no disk ever gets space back.
//!
//! The seed chooses the sizes, the order of the nodes that are written through, and the disks that
//! the other program fills. With an odd seed, one node is down while the writes fill the disks.
//! With two clusters, the namespace has an automatic home, and the writes follow it.
//!
//! A node whose disk the other program has filled is also killed and restarted. No refused write
//! may be stored. Reads may fail only in a region that is being rewound.

mod values;

use super::Report;
use super::trial::{Settings, Trial};
use super::world::World;
use crate::checkers::Violation;
use crate::checkers::status_is_true::Health;
use crate::resp::Client;
use flotilla_topology::api::LinkOp;
use rand::rngs::SmallRng;
use rand::seq::{IndexedRandom, SliceRandom};
use rand::{RngExt, SeedableRng};
use std::time::{Duration, Instant};
use values::{Filler, Readers, SMALL_KEYS, TIMEOUT, WriteOutcome};

const INVARIANT: &str = "disk_full";
/// The space above the reserve of a cluster's three disks, in MiB, and what a seed may add.
const ROOM_MIB: [u64; 3] = [150, 240, 300];
const ROOM_JITTER_MIB: u64 = 40;
/// What the second cluster's disks have more. It goes on writing after the first is full.
const SECOND_CLUSTER_MIB: u64 = 130;
/// Connections that write through one node.
const WRITERS: usize = 16;
/// The disks are full once no node has accepted a write for this long, which outlasts a takeover.
const REFUSED_MIN: Duration = Duration::from_secs(15);
/// How long the status must stay healthy.
const HEALTHY_MIN: Duration = Duration::from_secs(8);
/// How long filling the disks, or recovering from it, may take.
const PHASE_MAX: Duration = Duration::from_secs(600);
/// What is stored when the other program takes the rest: enough to win back the reserve.
const STORED_BYTES_MIN: u64 = 110 << 20;
/// The operator deletes in this many rounds, and waits this long after each for a healthy status.
const DELETE_ROUNDS: usize = 3;
const DELETE_WAIT: Duration = Duration::from_secs(20);
/// Keys in one `DEL`.
const DELETE_KEYS: usize = 64;
/// The polling interval.
const PERIOD: Duration = Duration::from_millis(250);

/// Fills disks from inside and from outside.
pub async fn disk_full(world: &dyn World, seed: u64, settings: &Settings) -> Report {
    let has_home = super::world::clusters(&world.members()).len() > 1;
    let name = if has_home { "disk-full --auto" } else { "disk-full" };
    let mut trial = Trial::idle(world, name, seed, settings).await;
    // The recorded clients write to every cluster, which a home does not allow.
    if !has_home {
        trial.start_loads().await;
    }
    if let Err(what) = Filling::run(&mut trial).await {
        trial.violation(Violation { invariant: INVARIANT, what });
    }
    trial.finish().await
}

#[derive(Clone)]
struct Node {
    name: String,
    address: String,
}

impl Node {
    async fn connect(&self) -> Result<Client, String> {
        let connected = Client::connect(&self.address, TIMEOUT).await;
        connected.map_err(|error| format!("{}: {error}", self.name))
    }
}

struct Filling<'t, 'w> {
    trial: &'t mut Trial<'w>,
    rng: SmallRng,
    /// The nodes of each cluster, from the smallest disk to the largest. The home is first.
    clusters: Vec<(String, Vec<Node>)>,
    down: Option<Node>,
    filler: Filler,
    small_prefix: String,
    readers: Readers,
}

impl Filling<'_, '_> {
    async fn run(trial: &mut Trial<'_>) -> Result<(), String> {
        let mut rng = SmallRng::seed_from_u64(trial.report.seed);
        let mut clusters = Vec::new();
        for cluster in trial.clusters() {
            let nodes = trial.nodes_of(&cluster).into_iter();
            let mut nodes: Vec<_> = nodes.map(|(name, address)| Node { name, address }).collect();
            nodes.shuffle(&mut rng);
            clusters.push((cluster, nodes));
        }
        let (home, small_prefix) = (trial.clusters()[0].clone(), format!("small:{}", trial.mark));
        let set =
            |number| vec!["SET".to_owned(), format!("{small_prefix}:{number}"), "v".to_owned()];
        trial.bulk(&home).write(0..SMALL_KEYS, set).await?;
        let addresses: Vec<_> = trial.addresses.values().flatten().cloned().collect();
        for (address, number) in
            addresses.iter().flat_map(|it| (0..SMALL_KEYS).map(move |n| (it, n)))
        {
            await_read(address, &small_prefix, number).await?;
        }
        let readers = Readers::start(&addresses, &small_prefix);
        let filler = Filler::new(format!("fill:{}", trial.mark));
        let mut filling =
            Filling { trial, rng, clusters, down: None, filler, small_prefix, readers };
        let outcome = filling.phases().await;
        let (served, failed) = filling.readers.results();
        filling.log(format!("{served} reads were served meanwhile"));
        for what in failed {
            filling.trial.violation(Violation { invariant: INVARIANT, what });
        }
        outcome
    }

    async fn phases(&mut self) -> Result<(), String> {
        self.size_disks().await?;
        if self.trial.report.seed % 2 == 1 {
            let node = self.clusters[0].1.choose(&mut self.rng).cloned().ok_or("no node")?;
            self.kill(node).await?;
        }
        self.fill(u64::MAX).await?;
        self.follow_status().await?;

        self.fill(STORED_BYTES_MIN).await?;
        let (mut victims, count) = (self.clusters[0].1.clone(), self.rng.random_range(1..=3));
        victims.shuffle(&mut self.rng);
        victims.truncate(count);
        for node in &victims {
            self.trial.world.squeeze_disk(&node.name, Some(0)).map_err(|it| format!("{it:#}"))?;
            self.log(format!("another program fills the disk of {}", node.name));
        }
        self.fill(self.filler.stored_bytes() + (16 << 20)).await?;
        self.kill(victims[0].clone()).await?;
        self.trial.world.squeeze_disk(&victims[0].name, Some(0)).map_err(|it| format!("{it:#}"))?;
        self.follow_status().await
    }

    /// Adds a line to the event log, with the space that no file takes on each disk.
    fn log(&mut self, what: String) {
        let nodes = self.clusters.iter().flat_map(|(_, nodes)| nodes);
        let free = nodes.map(|node| {
            format!("{} {}", node.name, self.trial.world.disk_free(&node.name).unwrap_or(0) >> 20)
        });
        let free = free.collect::<Vec<_>>().join(", ");
        self.trial.tell(format!("{what} (MiB unallocated: {free})"));
    }

    fn running(&self) -> Vec<Node> {
        let nodes = self.clusters.iter().flat_map(|(_, nodes)| nodes);
        let is_up = |node: &&Node| self.down.as_ref().is_none_or(|down| down.name != node.name);
        nodes.filter(is_up).cloned().collect()
    }

    fn check_no_exit(&self) -> Result<(), String> {
        let deaths = self.trial.world.unexpected_deaths();
        if deaths.is_empty() { Ok(()) } else { Err(deaths.join("; ")) }
    }

    async fn size_disks(&mut self) -> Result<(), String> {
        for (extra, (_, nodes)) in [0, SECOND_CLUSTER_MIB].into_iter().zip(&self.clusters) {
            for (room, node) in ROOM_MIB.into_iter().zip(nodes) {
                // A node's ballast holds about half of its reserve.
                let reserve = node.connect().await?.setting("disk-reserve").await;
                let room = room + extra + self.rng.random_range(0..ROOM_JITTER_MIB);
                let leave = reserve.map_err(|it| it.to_string())? / 2 + (room << 20);
                let sized = self.trial.world.squeeze_disk(&node.name, Some(leave));
                sized.map_err(|error| format!("{error:#}"))?;
            }
        }
        self.log("small disks".to_owned());
        Ok(())
    }

    async fn kill(&mut self, node: Node) -> Result<(), String> {
        self.readers.expect_up(&node.address, false);
        self.trial.world.kill(&node.name).await.map_err(|error| format!("{error:#}"))?;
        self.log(format!("kill -9 {}", node.name));
        self.down = Some(node);
        Ok(())
    }

    /// Starts the node that is down, and waits until it serves reads.
    async fn restart(&mut self) -> Result<(), String> {
        let Some(node) = self.down.take() else { return Ok(()) };
        self.trial.world.restart(&node.name).await.map_err(|error| format!("{error:#}"))?;
        await_read(&node.address, &self.small_prefix, 0).await?;
        self.readers.expect_up(&node.address, true);
        self.log(format!("{} has started, and serves reads", node.name));
        Ok(())
    }

    /// Writes through one node after the other, each until it refuses, until `bytes` are stored or
    /// all nodes keep refusing.
    async fn fill(&mut self, bytes: u64) -> Result<(), String> {
        let (began, mut accepted) = (Instant::now(), Instant::now());
        let mut refusal = String::new();
        while self.filler.stored_bytes() < bytes && accepted.elapsed() < REFUSED_MIN {
            let (before, mut nodes) = (self.filler.stored_bytes(), self.running());
            nodes.shuffle(&mut self.rng);
            for node in &nodes {
                let writers = (0..WRITERS).map(|_| write_until_refused(&self.filler, node, bytes));
                for outcome in futures::future::join_all(writers).await {
                    if let WriteOutcome::Full(line) = outcome? {
                        refusal = line;
                    }
                }
                self.check_no_exit()?;
            }
            if self.filler.stored_bytes() > before {
                accepted = Instant::now();
            }
            if began.elapsed() > PHASE_MAX {
                return Err(format!("writes are still accepted after {PHASE_MAX:?}"));
            }
            tokio::time::sleep(PERIOD).await;
        }
        self.log(format!("{} MiB are stored; {refusal}", self.filler.stored_bytes() >> 20));
        if self.filler.stored_bytes() < bytes && refusal.is_empty() {
            return Err("writes stopped without an error that names a disk".to_owned());
        }
        Ok(())
    }

    /// The problems of each cluster that has any.
    async fn problems(&self) -> Result<Vec<(String, String)>, String> {
        let status = self.trial.world.status_source().ok_or("this world has no status")?;
        let mut problems = Vec::new();
        for (cluster, _) in &self.clusters {
            if let Health::Problem(text) = status(cluster).await {
                problems.push((cluster.clone(), text));
            }
        }
        Ok(problems)
    }

    /// Does what the status says until it is healthy, and checks all values.
    async fn follow_status(&mut self) -> Result<(), String> {
        let (began, mut stored) = (Instant::now(), self.filler.stored());
        stored.shuffle(&mut self.rng);
        let mut rounds = stored.chunks(stored.len().div_ceil(DELETE_ROUNDS).max(1));
        // A delete must work before the node that is down returns.
        if self.trial.report.seed % 2 == 1 {
            self.delete(&stored[..stored.len().min(DELETE_KEYS)]).await?;
        }
        self.restart().await?;
        // The former home is rewound as soon as the deletes have made room for that.
        self.readers.allow_loading(self.clusters.len() > 1);
        let (mut due, mut healthy_since) = (Instant::now(), None);
        // A node that has just started may yet run out of space while it catches up.
        while healthy_since.is_none_or(|since: Instant| since.elapsed() < HEALTHY_MIN) {
            self.check_no_exit()?;
            let problems = self.problems().await?;
            healthy_since = problems.is_empty().then(|| healthy_since.unwrap_or_else(Instant::now));
            if problems.iter().any(|(_, text)| text.contains("force-recover")) {
                return Err(format!("the status offers a forced recovery: {problems:?}"));
            }
            if began.elapsed() > PHASE_MAX {
                return Err(format!("the status is not healthy after {PHASE_MAX:?}: {problems:?}"));
            }
            if Instant::now() >= due && problems.iter().any(|(_, text)| text.contains("disk")) {
                self.log(format!("status: {problems:?}"));
                if let Some(numbers) = rounds.next() {
                    self.delete(numbers).await?;
                }
                for (cluster, _) in problems.iter().filter(|it| it.1.contains("link merge")) {
                    let peers = self.clusters.iter().filter(|(peer, _)| peer != cluster);
                    for peer in peers.map(|(peer, _)| peer.clone()).collect::<Vec<_>>() {
                        self.trial.operate(cluster, &peer, LinkOp::Merge).await;
                    }
                }
                due = Instant::now() + DELETE_WAIT;
            }
            tokio::time::sleep(PERIOD).await;
        }
        self.readers.allow_loading(false);
        self.log(format!("healthy with {} MiB stored", self.filler.stored_bytes() >> 20));
        for (cluster, _) in self.clusters.clone() {
            for what in self.filler.check(&self.trial.addresses[&cluster]).await? {
                let what = format!("{cluster}: {what}");
                self.trial.violation(Violation { invariant: INVARIANT, what });
            }
        }
        self.trial.more_writes(&self.trial.clusters(), self.trial.settings.writes).await;
        Ok(())
    }

    /// Deletes values through any node of the home.
    async fn delete(&mut self, numbers: &[u64]) -> Result<(), String> {
        let mut nodes = self.running();
        nodes.shuffle(&mut self.rng);
        let (mut through, deadline) = (0, Instant::now() + self.trial.settings.patience);
        for some in numbers.chunks(DELETE_KEYS) {
            loop {
                let node = &nodes[through % nodes.len()];
                match self.filler.delete(&mut node.connect().await?, some).await {
                    WriteOutcome::Done => break,
                    failed
                        if Instant::now() > deadline || matches!(failed, WriteOutcome::Full(_)) =>
                    {
                        return Err(format!("{} does not delete: {failed:?}", node.name));
                    }
                    _ => through += 1,
                }
                tokio::time::sleep(PERIOD).await;
            }
        }
        self.log(format!("deleted {} MiB", (numbers.len() * values::VALUE_BYTES) >> 20));
        Ok(())
    }
}

/// Waits until a node has a small value.
async fn await_read(address: &str, prefix: &str, number: u64) -> Result<(), String> {
    let deadline = Instant::now() + 2 * TIMEOUT;
    while let Err(why) = values::read(address, prefix, number).await {
        if Instant::now() > deadline {
            return Err(format!("{address} serves no reads: {why}"));
        }
        tokio::time::sleep(PERIOD).await;
    }
    Ok(())
}

/// Writes through a node until a write fails or `bytes` are stored. Returns the last outcome.
async fn write_until_refused(
    filler: &Filler,
    node: &Node,
    bytes: u64,
) -> Result<WriteOutcome, String> {
    let mut client = node.connect().await?;
    loop {
        let outcome = filler.write(&mut client).await;
        if outcome != WriteOutcome::Done || filler.stored_bytes() >= bytes {
            return Ok(outcome);
        }
    }
}
