//! Scenarios on a single three-node cluster: how node loss, disk faults and abusive clients affect
//! the other clients.

use super::ChaosArgs;
use crate::demo::layout::{ClusterOptions, DemoSpec};
use crate::lab::world::DemoWorld;
use flotilla_chaos::scenario::{self, Flood, Leave, Report, Settings, Steady};
use std::time::Duration;

/// Groups of the cluster: each node leads some.
const PARTITIONS: u32 = 12;
/// Pause of each client of the usual load: these scenarios measure times, and the machine is shared.
pub(super) const PAUSE: Duration = Duration::from_millis(5);

/// How long `steady` holds its load by default.
const STEADY_MINUTES: u64 = 30;
/// Memory of a node in `steady`: caches smaller than the data, logs as large as those of a server.
const STEADY_MEMORY: u64 = 512 << 20;
/// Each node's disk size in `disk-full` (which fills part of it) and `power-cut`, and the node's
/// reserve. The reserve covers compaction output and the seconds until low space is noticed.
const DISK: u64 = 896 << 20;
const DISK_RESERVE: u64 = 128 << 20;
/// The clusters of `disk-full --auto`, and the command that makes the first one the home.
const REGIONS: [&str; 2] = ["east", "west"];
pub(super) const MAKE_HOME: [&str; 7] =
    ["namespace", "home", "default", REGIONS[0], "--auto", "--wait-regions", "1"];
/// Memory of a node in `flood` for caches, buffers and logs; clients have a limit of their own.
const FLOOD_MEMORY: u64 = 128 << 20;
/// How long clients flood: longer than a node waits for one that takes nothing of a reply (60 s).
const FLOOD: Duration = Duration::from_secs(75);

/// A single-cluster scenario.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum One {
    /// Nodes are killed: how long their groups take no writes.
    Failover,
    /// The same for graceful shutdowns.
    Drain,
    /// A load is held for minutes, during compactions, log purges and node restarts.
    Steady,
    /// Disks are filled up to their reserve, and to the last block.
    DiskFull,
    /// The power of all nodes is cut at once.
    PowerCut,
    /// Clients flood one node.
    Flood,
}

impl One {
    pub(super) const ALL: [One; 6] =
        [One::Failover, One::Drain, One::Steady, One::DiskFull, One::PowerCut, One::Flood];

    /// The word on the command line.
    pub(super) fn name(self) -> &'static str {
        match self {
            One::Failover => Leave::Killed.name(),
            One::Drain => Leave::Told.name(),
            One::Steady => "steady",
            One::DiskFull => "disk-full",
            One::PowerCut => "power-cut",
            One::Flood => "flood",
        }
    }

    pub(super) fn of(name: &str) -> Option<One> {
        One::ALL.into_iter().find(|one| one.name() == name)
    }

    /// The cluster that the scenario needs. `--datacenters` and `--mode` are ignored.
    pub(super) fn spec(self, args: &ChaosArgs) -> DemoSpec {
        let usual = ClusterOptions { partitions: Some(PARTITIONS), ..ClusterOptions::default() };
        let options = match self {
            One::Failover | One::Drain => usual,
            One::Steady => ClusterOptions { memory: Some(STEADY_MEMORY), ..usual },
            One::DiskFull | One::PowerCut => {
                ClusterOptions { disk: Some(DISK), disk_reserve: Some(DISK_RESERVE), ..usual }
            }
            One::Flood => ClusterOptions { memory: Some(FLOOD_MEMORY), ..usual },
        };
        let (program, overrides) = (args.program.clone(), args.overrides.clone());
        let names = if args.auto { &REGIONS[..] } else { &["one"] };
        let datacenters = names.iter().map(|name| (*name).to_owned()).collect();
        DemoSpec {
            datacenters,
            witness: args.auto,
            options,
            program,
            overrides,
            ..DemoSpec::default()
        }
    }

    pub(super) async fn run(
        self,
        args: &ChaosArgs,
        world: &DemoWorld,
        seed: u64,
        settings: &Settings,
    ) -> Report {
        let leave = |how| scenario::leave(world, seed, how, args.rounds, settings);
        match self {
            One::Failover => leave(Leave::Killed).await,
            One::Drain => leave(Leave::Told).await,
            One::Steady => {
                let minutes = args.minutes.unwrap_or(STEADY_MINUTES);
                let size = Steady { duration: Duration::from_secs(minutes * 60) };
                scenario::steady(world, seed, &size, settings).await
            }
            One::DiskFull => scenario::disk_full(world, seed, settings).await,
            One::PowerCut => scenario::power_cut(world, seed, args.rounds, settings).await,
            One::Flood => {
                let size = Flood { duration: FLOOD, memory: FLOOD_MEMORY };
                scenario::flood(world, seed, &size, settings).await
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::demo::layout::Layout;
    use crate::parsed;

    #[test]
    fn each_has_a_name_and_a_cluster_of_three_nodes() {
        for one in One::ALL {
            assert_eq!(One::of(one.name()), Some(one));
            let line = format!("--scenario {} --program /other/flotilla", one.name());
            let args: ChaosArgs = parsed(&line).unwrap();
            let layout = Layout::new(&args.spec()).unwrap();
            assert_eq!((layout.clusters.len(), layout.clusters[0].nodes.len()), (1, 3));
            assert_eq!(layout.program, args.program);
            let own_disks = [One::DiskFull, One::PowerCut].contains(&one);
            assert_eq!(layout.options.disk.is_some(), own_disks);
            assert_eq!(args.settings().pause, PAUSE);
        }
        assert_eq!(One::of("large"), None);
    }
}
