//! The steps that the plan of a drill is made of.

use super::names::{Name, WITNESS};
use flotilla_topology::ids::Role;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Step {
    /// Runs `flotilla` with these arguments. It may refuse or time out.
    Run(String),
    /// The same, but it must succeed.
    MustRun(String),
    /// Takes the steps while the command runs.
    During(String, Vec<Step>),
    /// The same, and then kills the command.
    Interrupted(String, Vec<Step>),
    WaitMs(u64),
    Kill(Name),
    KillProcess(Name, Role),
    /// Cuts a region off from its peers. Clients and the operator still reach it.
    Cut(Name),
    /// The same for only what it sends, or only what it receives.
    CutOneWay {
        region: Name,
        outgoing: bool,
    },
    /// Cuts one link, until `from` is started.
    CutLink {
        from: Name,
        to: Name,
        both_ways: bool,
    },
    /// Sends SIGSTOP to a region's processes.
    Freeze(Name),
    /// Sets the clocks of a region so many milliseconds ahead of the true time.
    SetClock(Name, i64),
    /// Brings a region's processes and network back.
    Start(Name),
    /// Copies a region's directories, for `Restore`.
    Snapshot(Name),
    Restore(Name),
    Wipe(Name),
    /// Limits the bandwidth of all links.
    Throttle,
    Unthrottle,
    /// Writes enough data to make the next throttled full sync slow.
    Ballast(Name),
    /// Waits until a full sync to the region is running.
    AwaitFullSync(Name),
    /// The next step takes the automatic home away.
    LoseHome,
    /// Waits until another region accepts writes.
    AwaitTakeover,
    /// Waits until all is healthy, and the former home a standby.
    AwaitStandby,
    Inject(Damage),
    /// Ends the injected damage.
    Repair,
    /// Waits until any region accepts writes in `AUTOMATIC`.
    AwaitWrites,
    /// Kills or freezes east, and checks what status said about a failover.
    TestFailover {
        freeze: bool,
    },
    /// Runs the commands that the problems in status name.
    FollowProblems,
    /// Follows the remedy of the first crisis, once.
    FollowCrisis,
    /// Runs a data tool across these steps, which take the home away, and across east's return.
    Across(Case, Vec<Step>),
    /// Waits until east has one of the keys that the tool writes.
    AwaitToolWrite,
    Repairs(RepairStep),
    /// Disturbs a split in all clusters, and repeats it until it succeeds.
    Split(SplitRun),
    /// The regions are healthy, and the next steps change that. With several faults it is compound.
    BeginEpisode {
        is_compound: bool,
    },
    /// Follows the remedies until all is healthy.
    EndEpisode,
    /// Follows the remedies that need no lost site.
    Advise,
    /// Waits for garbage collection, in the regions that no peer holds back.
    Collect,
}

/// A run of `namespace split --all-clusters` with a second event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct SplitRun {
    pub namespace: Name,
    pub partitions: u32,
    /// The state in which the command waits for the first step.
    pub stop_at: &'static str,
    /// If set, the command does not wait, and the first step comes this long after the state.
    pub delay_ms: Option<u64>,
    /// Without any, the command is killed instead.
    pub steps: Vec<Step>,
    /// East must end as the home. It need not if the steps may come after the command's end.
    pub returns_home: bool,
}

/// A process is given by its site and role. The witness has the role of a PD.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Damage {
    /// The region runs without this process.
    Dead(Name, Role),
    /// SIGSTOP: its connections stay open.
    Frozen(Name, Role),
    /// It answers, but no sync returns.
    HungDisk(Name, Role),
    /// The witness cannot create its file.
    UnwritableWitness,
    /// Only clients and the operator reach the region.
    Isolated(Name),
    /// Nothing passes from the first site to the second.
    OneWayCut(Name, Name),
    /// Datagrams are lost, so the PDs of two regions reach each other but their syncers do not.
    NoDatagrams(Name, Name),
}

impl Damage {
    /// Whether the region can commit nothing.
    pub(super) fn stops(self, region: Name) -> bool {
        self == Damage::HungDisk(region, Role::Node)
    }

    /// Whether it ends with the region's processes.
    pub(super) fn ends_with(self, region: Name) -> bool {
        matches!(self, Damage::Frozen(site, _) | Damage::HungDisk(site, _) if site == region)
    }

    pub(super) fn affects(self, site: &str) -> bool {
        match self {
            Damage::Dead(at, _) | Damage::Frozen(at, _) | Damage::HungDisk(at, _) => at == site,
            Damage::UnwritableWitness => site == WITNESS,
            Damage::OneWayCut(a, b) | Damage::NoDatagrams(a, b) => a == site || b == site,
            Damage::Isolated(_) => true,
        }
    }
}

/// The tool that runs across the failover.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Case {
    Backup,
    Archive,
    Export,
    ExportFollow,
    Import,
    ImportFollow,
    InPlace,
    CutOff,
    Rebuild,
}

/// The steps that only the drills of repairs take. A name is that of a region.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RepairStep {
    /// Creates streams with consumer groups.
    CreateGroups,
    /// Stops the node, and damages a block of a table file that the log cannot replace.
    DamageTable(Name),
    /// Runs the node until status reports the damage.
    DetectDamage(Name),
    /// Runs `node repair`, and starts the node.
    RepairNode(Name),
    /// Kills the node for good, and adds an empty one.
    LoseNode(Name),
    /// Runs `member force-recover --recreate-empty`, and removes the lost node.
    RecreateEmpty(Name),
    /// No other region has the writes that this one has acknowledged so far.
    ExcuseWrites(Name),
    AwaitHome(Name),
    /// If the region has taken over, it must have all data.
    CheckTakeover(Name),
    FollowRemedies,
    /// Stops each member that `member ok-to-stop` approves.
    StopApproved,
}
