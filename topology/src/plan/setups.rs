//! Compares the ways to run a namespace over the datacenters of a topology: what a write costs,
//! and what the loss of a datacenter costs. Like the other estimates, this is a model.

use super::latency::{Damage, Distances, Range, SHIP_MS, estimate};
use super::survival::{Fate, Loss, Outcome, outcome};
use super::{Topology, select};
use crate::election::Timing;
use crate::file::witness::Witness;
use crate::file::{CLUSTER_DATACENTERS_MAX, Cluster, Mode};
use crate::placement::majority;
use serde::Serialize;

/// From the loss of a home until its successor opens, apart from round trips: the lease must expire.
const TAKEOVER: Range = Range { min_ms: 4000.0, max_ms: 5000.0 };
/// Round trips of a takeover: the trial vote, the vote and the first renewal.
const TAKEOVER_ROUND_TRIPS: f64 = 3.0;
/// Round trips of a Raft election: the pre-vote and the vote.
const ELECTION_ROUND_TRIPS: f64 = 2.0;

/// A way to run a namespace.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum SetupKind {
    /// Linked clusters, and a home that an operator moves.
    Async,
    /// Linked clusters, and a home with `--auto`.
    Automatic,
    /// The same with `--wait-regions 1`.
    AutomaticWaiting,
    /// One cluster over all datacenters, including those of witnesses.
    Stretched,
}

/// The costs of one way.
#[derive(Debug, Clone, PartialEq, Serialize)]
#[non_exhaustive]
pub struct Setup {
    /// Which way.
    pub setup: SetupKind,
    /// Latency of a write while nothing has failed.
    pub write: Option<Range>,
    /// The longest span of acknowledged writes that is lost with a datacenter while links keep up.
    /// `None`: the data is out of reach until the datacenter is back.
    pub rpo_ms: Option<f64>,
    /// Time until writes resume by themselves after the loss of any one datacenter. `None`: they
    /// do not.
    pub recovery: Option<Range>,
    /// What the setup needs beyond the file, or why writes do not resume.
    pub note: String,
}

impl Topology {
    /// The comparison; empty with fewer than two datacenters.
    pub fn setups(&self, witnesses: &[Witness]) -> Vec<Setup> {
        if self.file.datacenters.len() < 2 {
            return Vec::new();
        }
        let mut setups = self.linked_setups(witnesses).to_vec();
        if self.file.datacenters.len() <= CLUSTER_DATACENTERS_MAX {
            setups.push(self.stretched_setup(witnesses));
        }
        setups
    }

    fn linked_setups(&self, witnesses: &[Witness]) -> [Setup; 3] {
        let clusters = match self.clusters.len() {
            1 => select::clusters(&self.file, Mode::Async),
            _ => self.clusters.clone(),
        };
        let losses = self.datacenter_losses(&clusters);
        let rpo_ms = worst_rpo_ms(&losses);
        let writes = clusters.iter().map(|cluster| self.write(cluster));
        let plain = Setup {
            setup: SetupKind::Async,
            write: writes.fold(None, Range::cover),
            rpo_ms,
            recovery: None,
            note: "a home moves when an operator runs `flotilla failover`".to_owned(),
        };
        let obstacle = obstacle(&losses, clusters.len(), witnesses);
        let automatic = Setup {
            setup: SetupKind::Automatic,
            recovery: obstacle.is_none().then(|| self.plus_trips(TAKEOVER, TAKEOVER_ROUND_TRIPS)),
            note: obstacle.unwrap_or_default(),
            ..plain.clone()
        };
        let writes = clusters.iter().map(|home| self.waiting_write(home, &clusters));
        let waiting = Setup {
            setup: SetupKind::AutomaticWaiting,
            write: writes.fold(None, Range::cover),
            rpo_ms: rpo_ms.map(|_| 0.0),
            ..automatic.clone()
        };
        [plain, automatic, waiting]
    }

    fn stretched_setup(&self, witnesses: &[Witness]) -> Setup {
        let clusters = match self.clusters.len() {
            1 => self.clusters.clone(),
            _ => select::clusters(&self.file, Mode::Stretched),
        };
        let losses = self.datacenter_losses(&clusters);
        let fatal = losses.iter().find(|outcome| !outcome.survived);
        let Timing { election_min_ms, election_max_ms, .. } = Timing::for_rtt(self.widest_ms());
        let election = Range {
            min_ms: (election_max_ms + election_min_ms) as f64,
            max_ms: (2 * election_max_ms) as f64,
        };
        let sites: Vec<&str> = witnesses.iter().map(|it| it.datacenter.as_str()).collect();
        Setup {
            setup: SetupKind::Stretched,
            write: self.write(&clusters[0]),
            rpo_ms: worst_rpo_ms(&losses),
            recovery: fatal.is_none().then(|| self.plus_trips(election, ELECTION_ROUND_TRIPS)),
            note: match fatal {
                Some(outcome) => format!("no quorum after the loss of {}", outcome.loss),
                None if sites.is_empty() => String::new(),
                None => format!("needs nodes with data in {}", sites.join(", ")),
            },
        }
    }

    fn datacenter_losses(&self, clusters: &[Cluster]) -> Vec<Outcome> {
        let losses = self.file.datacenters.iter().map(|it| Loss::Datacenter(it.name.clone()));
        losses.map(|loss| outcome(loss, &self.file, clusters, &self.distances)).collect()
    }

    fn write(&self, cluster: &Cluster) -> Option<Range> {
        estimate(cluster, &self.distances, &Damage::default()).write
    }

    /// A write at `home` whose reply waits until the fastest other cluster has committed it.
    fn waiting_write(&self, home: &Cluster, clusters: &[Cluster]) -> Option<Range> {
        let here = self.write(home)?;
        let through = |peer: &Cluster| {
            self.write(peer)
                .map(|there| confirmed_write((home, here), (peer, there), &self.distances))
        };
        let peers = clusters.iter().filter(|peer| peer.id != home.id);
        peers.filter_map(through).min_by(|a, b| a.max_ms.total_cmp(&b.max_ms))
    }

    /// The longest round trip of the file.
    fn widest_ms(&self) -> f64 {
        self.file.rtts.iter().map(|pair| pair.rtt.ms()).fold(0.0, f64::max)
    }

    fn plus_trips(&self, wait: Range, round_trips: f64) -> Range {
        Range { max_ms: wait.max_ms + round_trips * self.widest_ms(), ..wait }
    }
}

/// A write that is committed at its home and then at a peer, given the latency in each.
pub(super) fn confirmed_write(
    (home, here): (&Cluster, Range),
    (peer, there): (&Cluster, Range),
    distances: &Distances,
) -> Range {
    let (from, to) = (&home.datacenters, &peer.datacenters);
    Range {
        min_ms: here.min_ms + SHIP_MS + distances.nearest(from, to) + there.min_ms,
        max_ms: here.max_ms + SHIP_MS + distances.farthest(from, to) + there.max_ms,
    }
}

fn worst_rpo_ms(losses: &[Outcome]) -> Option<f64> {
    losses.iter().try_fold(0.0, |worst, outcome| Some(outcome.rpo_ms?.max(worst)))
}

/// Why the voters could not replace a home after the loss of some datacenter.
fn obstacle(losses: &[Outcome], clusters: usize, witnesses: &[Witness]) -> Option<String> {
    let voters = clusters + witnesses.len();
    if voters < 3 {
        return Some("needs a [[witness]] in a third datacenter".to_owned());
    }
    let fails = |outcome: &&Outcome| {
        let serving = outcome.clusters.iter().filter(|it| it.fate == Fate::Serves).count();
        let is_left = |it: &&Witness| outcome.loss != Loss::Datacenter(it.datacenter.clone());
        serving == 0 || serving + witnesses.iter().filter(is_left).count() < majority(voters)
    };
    losses.iter().find(fails).map(|it| format!("too few voters after the loss of {}", it.loss))
}
