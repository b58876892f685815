//! The steps of one episode of a mixed drill: its incidents, and the returns that end it.

use super::setup::{Mode, Setup};
use crate::scenario::drill::commands::RECOVER;
use crate::scenario::drill::incidents::{DrillSelection, Incident, ROLES};
use crate::scenario::drill::names::{EAST, HOMELESS, Name, WITNESS};
use crate::scenario::drill::plan::{self, NOTICE, command_delay, pick};
use crate::scenario::drill::step::{Damage, Step};
use crate::scenario::drill::{repairs, splits, tools};
use Step::{Advise, Collect, Kill, Run, SetClock, Start, WaitMs, Wipe};
use flotilla_topology::ids::Role;
use rand::RngExt;
use rand::rngs::SmallRng;
use rand::seq::{IndexedRandom, SliceRandom};

/// Status has 10 s to notice a damaged member.
const NOTICE_DAMAGE: Step = WaitMs(8000);
/// Both steps are too large to be followed unless a peer confirms them.
const WRONG_JUMP_MS: i64 = 3_600_000;
const SLOW_CLOCK_MS: i64 = 30_000;

/// What happens between two incidents.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Transition {
    /// The regions become healthy.
    Repair,
    /// The faults stay.
    Overlap,
    /// The faults end, and the next incident meets the regions as they return.
    Return,
}

/// A site with a fault, and the step that ends it.
#[derive(Debug, Clone)]
struct Absence {
    site: Name,
    end: Step,
    is_dead: bool,
}

#[derive(Debug, Clone)]
pub(super) struct EpisodePlan {
    setup: Setup,
    /// Whether a dead region may return empty.
    wipes: bool,
    pub steps: Vec<Step>,
    /// It has several faults or incidents.
    pub is_compound: bool,
    /// The region that starts from old disks.
    pub restored: Option<Name>,
    /// Where the home probably is. This only guides the choice of victims.
    home: Name,
    absent: Vec<Absence>,
    has_destroyed: bool,
    /// Its incident brings its own second event and its own end.
    is_closed: bool,
    /// The regions of earlier episodes that have used up their snapshot.
    restored_before: Vec<Name>,
    /// The region whose first node is gone, so that its old disks would not fit.
    replaced: Option<Name>,
}

impl EpisodePlan {
    pub fn new(setup: Setup, selection: Option<DrillSelection>) -> EpisodePlan {
        EpisodePlan {
            setup,
            wipes: selection.is_none_or(|it| it.includes(Incident::Wipe)),
            steps: Vec::new(),
            is_compound: false,
            restored: None,
            home: EAST,
            absent: Vec::new(),
            has_destroyed: false,
            is_closed: false,
            restored_before: Vec::new(),
            replaced: None,
        }
    }

    /// Whether an incident may begin before those of this episode are repaired.
    pub fn admits(&self, incident: Incident) -> bool {
        use Incident as I;
        let fits = match incident {
            I::Wipe | I::Restore => !self.has_destroyed,
            // To fence a region that may have the best copy would be the operator's fault.
            I::Fence | I::Failover => false,
            I::Recreate | I::NodeRepair | I::ForcedRecovery => false,
            I::ApprovedStops | I::Tool | I::Split => false,
            I::LoseTwo | I::SecondLoss | I::CutLink | I::LoseDatagrams => self.present().len() > 1,
            _ => !self.present().is_empty(),
        };
        fits && !self.is_closed
    }

    /// Adds the steps between two incidents of this episode.
    pub fn go_on(&mut self, transition: Transition, rng: &mut SmallRng) {
        self.is_compound = true;
        self.settle(rng);
        if transition == Transition::Return {
            self.end_faults();
            // A return takes a few seconds.
            self.steps.push(WaitMs(rng.random_range(500..6000)));
        }
    }

    /// Brings everything back, and returns the next episode.
    pub fn finish(&mut self, rng: &mut SmallRng) -> EpisodePlan {
        self.settle(rng);
        self.wipe_a_dead_region(rng);
        self.absent.shuffle(rng);
        let in_turn = rng.random_ratio(2, 3);
        while let Some(Absence { end, .. }) = self.absent.pop() {
            self.steps.push(end);
            if in_turn && !self.absent.is_empty() {
                self.steps.extend([Advise, Collect]);
            }
        }
        self.steps.push(Step::EndEpisode);
        let restored_before = self.restored_before.iter().copied().chain(self.restored).collect();
        let (wipes, replaced) = (self.wipes, self.replaced);
        EpisodePlan { wipes, restored_before, replaced, ..EpisodePlan::new(self.setup, None) }
    }

    /// Adds an incident, unless it has no victim. `is_last` says that no other one will overlap it.
    pub fn add(&mut self, incident: Incident, is_last: bool, rng: &mut SmallRng) -> Option<()> {
        use Incident as I;
        match incident {
            I::Kill | I::Freeze | I::Cut | I::CutOneWay => self.lose(incident, is_last, rng)?,
            I::LoseTwo => {
                let first = self.victim(rng)?;
                self.kill(&[first, self.peer_of(first, rng)?], rng);
                self.is_compound = true;
            }
            I::SecondLoss => {
                let first = self.present_home().or_else(|| self.victim(rng))?;
                self.kill(&[first], rng);
                self.steps.extend([Advise, Collect]);
                self.kill(&[self.present_home()?], rng);
                self.is_compound = true;
            }
            I::KillProcess => {
                let site = self.site(rng)?;
                let role = if site == WITNESS { Role::Pd } else { pick(&ROLES, rng) };
                self.take_away(site, Step::KillProcess(site, role));
            }
            I::CutLink => {
                let from = self.site(rng)?;
                let (to, both_ways) = (self.peer_of(from, rng)?, rng.random_ratio(2, 3));
                self.take_away(from, Step::CutLink { from, to, both_ways });
            }
            I::FreezeProcess | I::HangDisk | I::UnwritableWitness | I::LoseDatagrams => {
                self.damage(incident, rng)?;
            }
            I::Throttle => {
                self.steps.push(Step::Throttle);
                self.absent.push(Absence { site: "", end: Step::Unthrottle, is_dead: false });
            }
            I::StepClock => self.step_clock(rng)?,
            I::Wipe | I::Restore => self.replace_disks(incident, rng)?,
            I::Fence => self.fence(rng)?,
            I::Failover => {
                let to = self.peer_of(EAST, rng)?;
                self.take_away(EAST, Step::Cut(EAST));
                self.steps
                    .extend([NOTICE, Run(format!("failover --to {to} --force --fence east"))]);
                self.home = to;
            }
            I::Switchover | I::EarlyFailover | I::Interrupt | I::Repeat | I::TwoOperators => {
                self.operate(incident, rng)?;
            }
            I::Recreate | I::NodeRepair | I::ForcedRecovery => self.close_with(incident, rng),
            I::ApprovedStops | I::Tool | I::Split => self.close_with(incident, rng),
        }
        Some(())
    }

    /// The regions without a fault.
    fn present(&self) -> Vec<Name> {
        self.setup.regions.iter().copied().filter(|it| self.is_present(it)).collect()
    }

    fn is_present(&self, site: Name) -> bool {
        self.absent.iter().all(|it| it.site != site)
    }

    /// The home, or its likely successor.
    fn present_home(&self) -> Option<Name> {
        Some(self.home).filter(|it| self.is_present(it)).or(self.present().first().copied())
    }

    /// A region without a fault, and most often the home.
    fn victim(&self, rng: &mut SmallRng) -> Option<Name> {
        if rng.random() { self.present_home() } else { self.present().choose(rng).copied() }
    }

    /// The same, or sometimes the witness.
    fn site(&self, rng: &mut SmallRng) -> Option<Name> {
        let has_witness = self.setup.has_witness() && self.is_present(WITNESS);
        if has_witness && rng.random_ratio(1, 4) { Some(WITNESS) } else { self.victim(rng) }
    }

    fn peer_of(&self, site: Name, rng: &mut SmallRng) -> Option<Name> {
        let peers = Vec::from_iter(self.present().into_iter().filter(|it| *it != site));
        peers.choose(rng).copied()
    }

    fn take_away(&mut self, site: Name, fault: Step) {
        let end = if matches!(fault, Step::Inject(_)) { Step::Repair } else { Start(site) };
        self.absent.push(Absence { site, end, is_dead: fault == Kill(site) });
        self.steps.push(fault);
    }

    /// Kills regions. Half of the time, the first has lost its link to a survivor before.
    fn kill(&mut self, regions: &[Name], rng: &mut SmallRng) {
        let survivors =
            Vec::from_iter(self.present().into_iter().filter(|it| !regions.contains(it)));
        if let Some(&to) = survivors.choose(rng).filter(|_| rng.random()) {
            self.steps.extend([Step::CutLink { from: regions[0], to, both_ways: true }, NOTICE]);
            self.is_compound = true;
        }
        regions.iter().for_each(|region| self.take_away(region, Kill(region)));
    }

    fn lose(&mut self, incident: Incident, is_last: bool, rng: &mut SmallRng) -> Option<()> {
        let region = self.victim(rng)?;
        let one_way = Step::CutOneWay { region, outgoing: rng.random() };
        let fault = incident.strike(region, rng).unwrap_or(one_way);
        let Setup { mode, namespaces, .. } = self.setup;
        let takes_over = self.setup.automatic().is_some() && mode != Mode::Strict;
        let is_only_fault = is_last && self.steps.is_empty();
        if takes_over && is_only_fault && region == EAST && !namespaces.contains(&HOMELESS) {
            // The takeover and the return must then need no operator.
            self.steps.push(Step::LoseHome);
            self.take_away(EAST, fault);
            self.steps.extend([Step::AwaitTakeover, NOTICE, Collect]);
            self.wipe_a_dead_region(rng);
            self.end_faults();
            self.steps.push(Step::AwaitStandby);
        } else if incident == Incident::Kill {
            self.kill(&[region], rng);
        } else {
            self.take_away(region, fault);
        }
        Some(())
    }

    fn damage(&mut self, incident: Incident, rng: &mut SmallRng) -> Option<()> {
        let site = match incident {
            Incident::UnwritableWitness => Some(WITNESS).filter(|it| self.is_present(it))?,
            Incident::LoseDatagrams => self.victim(rng)?,
            _ => self.site(rng)?,
        };
        let role = |roles: &[Role], rng| if site == WITNESS { Role::Pd } else { pick(roles, rng) };
        let damage = match incident {
            Incident::UnwritableWitness => Damage::UnwritableWitness,
            Incident::LoseDatagrams => Damage::NoDatagrams(site, self.peer_of(site, rng)?),
            Incident::FreezeProcess => Damage::Frozen(site, role(&ROLES, rng)),
            _ if self.replaced == Some(site) => Damage::HungDisk(site, Role::Pd),
            _ => Damage::HungDisk(site, role(&[Role::Node, Role::Pd], rng)),
        };
        // The drill injects one damage at a time.
        if let Some(at) = self.absent.iter().position(|it| it.end == Step::Repair) {
            self.steps.push(self.absent.remove(at).end);
        }
        self.take_away(site, Step::Inject(damage));
        self.steps.push(NOTICE_DAMAGE);
        Some(())
    }

    /// A region starts with slow clocks, which are then corrected, or its clocks jump and return.
    fn step_clock(&mut self, rng: &mut SmallRng) -> Option<()> {
        let region = self.victim(rng)?;
        // A process that restarts during a jump takes the wrong time, as those of a return may.
        if self.steps.is_empty() && rng.random() {
            self.steps.push(SetClock(region, WRONG_JUMP_MS));
        } else {
            self.steps.extend([Kill(region), SetClock(region, -SLOW_CLOCK_MS), Start(region)]);
        }
        self.steps.extend([WaitMs(rng.random_range(1000..5000)), SetClock(region, 0)]);
        // No peer may be there to confirm the correction, and status then advises a restart.
        if !self.absent.is_empty() {
            self.steps.extend([NOTICE, Kill(region), Start(region)]);
        }
        Some(())
    }

    /// The victim is most often a region that is already lost.
    fn replace_disks(&mut self, incident: Incident, rng: &mut SmallRng) -> Option<()> {
        let is_restore = incident == Incident::Restore;
        let mut regions = self.setup.regions.to_vec();
        regions.retain(|it| self.replaced != Some(it));
        regions.retain(|it| !is_restore || !self.restored_before.contains(it));
        let region =
            *regions.choose_weighted(rng, |it| 3 - 2 * u32::from(self.is_present(it))).ok()?;
        self.steps.extend([incident.strike(region, rng)?, NOTICE]);
        self.absent.iter_mut().filter(|it| it.site == region).for_each(|it| it.is_dead = false);
        (self.has_destroyed, self.restored) = (true, is_restore.then_some(region));
        Some(())
    }

    /// One time in three, the region that died first returns empty.
    fn wipe_a_dead_region(&mut self, rng: &mut SmallRng) {
        let dead = self.absent.iter_mut().find(|it| it.is_dead && self.replaced != Some(it.site));
        if let Some(dead) =
            dead.filter(|_| self.wipes && !self.has_destroyed && rng.random_ratio(1, 3))
        {
            (dead.end, self.has_destroyed) = (Wipe(dead.site), true);
        }
    }

    /// Fences a standby at all other regions. It is most often cut off first.
    fn fence(&mut self, rng: &mut SmallRng) -> Option<()> {
        let standby = self.peer_of(EAST, rng)?;
        if rng.random_ratio(2, 3) {
            self.take_away(standby, Step::Cut(standby));
        }
        self.steps.extend(plan::fences(standby, self.setup.regions));
        self.steps.extend([NOTICE, Collect]);
        Some(())
    }

    /// A command that moves the home, or the operator's mistake with one.
    fn operate(&mut self, incident: Incident, rng: &mut SmallRng) -> Option<()> {
        let to = self.peer_of(self.home, rng).or(self.present_home())?;
        let switchover = format!("switchover --to {to}");
        let steps = match incident {
            Incident::EarlyFailover => vec![Run(format!("failover --to {to}"))],
            Incident::Interrupt if !self.absent.is_empty() => {
                self.end_faults();
                vec![
                    NOTICE,
                    Step::Interrupted(RECOVER.into(), vec![WaitMs(2000), command_delay(rng)]),
                ]
            }
            Incident::Interrupt => vec![Step::Interrupted(switchover, vec![command_delay(rng)])],
            Incident::Repeat => vec![Run(switchover.clone()), Run(switchover)],
            Incident::TwoOperators => {
                let other = format!("switchover --to {}", pick(self.setup.regions, rng));
                vec![Step::During(switchover, vec![Run(other)])]
            }
            _ => vec![Run(switchover)],
        };
        if self.absent.is_empty() && incident != Incident::EarlyFailover {
            self.home = to;
        }
        self.steps.extend(steps);
        Some(())
    }

    /// Adds a case of another drill, which starts from healthy regions.
    fn close_with(&mut self, incident: Incident, rng: &mut SmallRng) {
        let (setup, is_strict) = (self.setup, self.setup.mode >= Mode::Strict);
        let waits = setup.automatic() == Some(true);
        self.steps = match incident {
            Incident::Recreate => plan::recreate(pick(setup.regions, rng), NOTICE, rng),
            Incident::Tool => vec![tools::plan::any_case(waits, rng)],
            Incident::Split => {
                self.is_compound = true;
                vec![splits::plan::any_run(setup.has_home(), rng)]
            }
            Incident::ApprovedStops => repairs::plan::any_stops(setup.regions, is_strict, rng),
            _ if waits && setup.is_plain_pair() => repairs::plan::any_case(incident, rng),
            _ => repairs::plan::only_repair(incident, pick(setup.regions, rng), rng),
        };
        self.replaced = self.replaced.or(repairs::plan::replaced_region(&self.steps));
        self.is_closed = true;
    }

    /// While a fault lasts, the operator mostly acts on it, and the survivors collect garbage.
    fn settle(&mut self, rng: &mut SmallRng) {
        if !self.absent.is_empty() && self.steps.last() != Some(&Collect) {
            self.steps.extend([if rng.random_ratio(5, 6) { Advise } else { NOTICE }, Collect]);
            self.home = self.present_home().unwrap_or(self.home);
        }
    }

    fn end_faults(&mut self) {
        self.steps.extend(self.absent.drain(..).map(|it| it.end));
    }
}
