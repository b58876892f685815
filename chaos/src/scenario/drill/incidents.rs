//! The one list of accidents and operator steps, and the selections that the drill's options make.

use super::names::Name;
use super::plan::{DrillPlan, pick};
use super::step::Step;
use Incident::{ApprovedStops, Cut, CutLink, CutOneWay, EarlyFailover, Failover, Fence};
use Incident::{ForcedRecovery, Freeze, FreezeProcess, HangDisk, Interrupt, Kill, KillProcess};
use Incident::{LoseDatagrams, LoseTwo, NodeRepair, Recreate, Repeat, Restore, SecondLoss, Split};
use Incident::{StepClock, Switchover, Throttle, Tool, TwoOperators, UnwritableWitness, Wipe};
use flotilla_topology::ids::Role;
use rand::rngs::SmallRng;

pub(super) const ROLES: [Role; 3] = [Role::Node, Role::Pd, Role::Syncer];

/// An accident or an operator's step. A plan chooses its victim and its variant.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Incident {
    Kill,
    KillProcess,
    Freeze,
    FreezeProcess,
    /// Two regions die at once.
    LoseTwo,
    /// The home dies, and so does its successor before the first is back.
    SecondLoss,
    /// A region loses all its links.
    Cut,
    CutOneWay,
    /// The link between two sites fails, in one or both directions.
    CutLink,
    LoseDatagrams,
    Throttle,
    HangDisk,
    UnwritableWitness,
    /// The clocks of a region jump ahead by mistake, or are corrected after a start.
    StepClock,
    Wipe,
    /// A region starts from old disks.
    Restore,
    /// `node repair` drops the keys of a damaged file.
    NodeRepair,
    /// `member force-recover --recreate-empty` replaces a lost node.
    ForcedRecovery,
    Switchover,
    /// The operator fails over from a home that is dead, or that is cut off and still writes.
    Failover,
    /// The operator fails over, although status does not advise it.
    EarlyFailover,
    /// The operator fences a standby.
    Fence,
    /// A namespace is dropped in one region, and created again.
    Recreate,
    /// A command is killed.
    Interrupt,
    /// A command runs twice.
    Repeat,
    TwoOperators,
    /// The operator stops whatever `member ok-to-stop` approves.
    ApprovedStops,
    /// A data tool runs across a takeover.
    Tool,
    /// A split in all clusters meets a second event.
    Split,
}

/// Every incident, with its weight in a mixed drill. Those that take a copy away weigh the most.
pub(super) const INCIDENTS: [(Incident, u32); 29] = [
    (Kill, 4),
    (KillProcess, 2),
    (Freeze, 2),
    (FreezeProcess, 1),
    (LoseTwo, 4),
    (SecondLoss, 4),
    (Cut, 2),
    (CutOneWay, 1),
    (CutLink, 2),
    (LoseDatagrams, 1),
    (Throttle, 1),
    (HangDisk, 1),
    (UnwritableWitness, 1),
    (StepClock, 2),
    (Wipe, 3),
    (Restore, 3),
    (NodeRepair, 1),
    (ForcedRecovery, 1),
    (Switchover, 2),
    (Failover, 2),
    (EarlyFailover, 1),
    (Fence, 4),
    (Recreate, 2),
    (Interrupt, 1),
    (Repeat, 1),
    (TwoOperators, 1),
    (ApprovedStops, 1),
    (Tool, 2),
    (Split, 1),
];

impl Incident {
    /// The incident in a region, if it takes just one step.
    pub fn strike(self, region: Name, rng: &mut SmallRng) -> Option<Step> {
        Some(match self {
            Kill => Step::Kill(region),
            KillProcess => Step::KillProcess(region, pick(&ROLES, rng)),
            Freeze => Step::Freeze(region),
            Cut => Step::Cut(region),
            Wipe => Step::Wipe(region),
            Restore => Step::Restore(region),
            _ => return None,
        })
    }

    /// Whether a region's copy loses data.
    pub fn destroys(self) -> bool {
        matches!(self, Wipe | Restore | Recreate | NodeRepair | ForcedRecovery)
    }
}

/// The incidents that an option of the drill selects.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum DrillSelection {
    /// No option.
    Procedures,
    /// `--auto`
    Automatic,
    /// `--damage`
    Damage,
    /// `--repairs`
    Repairs,
    /// `--tools`
    Tools,
    /// `--splits`
    Splits,
}

/// The procedures, and the second events that disturb them. Their order fixes the seeds.
pub(super) const PROCEDURES: [Incident; 6] = [Switchover, Failover, Fence, Wipe, Restore, Recreate];
pub(super) const SECOND_EVENTS: [Incident; 9] =
    [Kill, KillProcess, Cut, Wipe, Restore, Interrupt, Repeat, TwoOperators, EarlyFailover];

impl DrillSelection {
    /// The drill that takes the selection's cases in turn, one for each seed.
    pub fn plan(self, seed: u64) -> DrillPlan {
        match self {
            DrillSelection::Procedures => DrillPlan::of(seed),
            DrillSelection::Automatic => DrillPlan::automatic(seed),
            DrillSelection::Damage => DrillPlan::damaged(seed),
            DrillSelection::Repairs => DrillPlan::repairs(seed),
            DrillSelection::Tools => DrillPlan::tools(seed),
            DrillSelection::Splits => DrillPlan::splits(seed),
        }
    }

    pub(super) fn includes(self, incident: Incident) -> bool {
        let own: &[Incident] = match self {
            DrillSelection::Procedures => &[&PROCEDURES[..], &SECOND_EVENTS].concat(),
            DrillSelection::Automatic => {
                &[Kill, KillProcess, Freeze, Cut, CutOneWay, Wipe, Restore, TwoOperators]
            }
            DrillSelection::Damage => &[
                Kill,
                KillProcess,
                Freeze,
                FreezeProcess,
                LoseTwo,
                Cut,
                CutLink,
                LoseDatagrams,
                HangDisk,
                UnwritableWitness,
                Restore,
            ],
            DrillSelection::Repairs => &[Kill, Freeze, NodeRepair, ForcedRecovery, ApprovedStops],
            DrillSelection::Tools => &[Kill, Cut, Tool],
            DrillSelection::Splits => {
                &[Kill, KillProcess, Cut, CutOneWay, Restore, Switchover, Failover, Split]
            }
        };
        own.contains(&incident)
    }

    /// The option with a space before it, or nothing.
    pub(super) fn flag(self) -> &'static str {
        match self {
            DrillSelection::Procedures => "",
            DrillSelection::Automatic => " --auto",
            DrillSelection::Damage => " --damage",
            DrillSelection::Repairs => " --repairs",
            DrillSelection::Tools => " --tools",
            DrillSelection::Splits => " --splits",
        }
    }
}
