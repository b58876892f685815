//! Drills of automatic homes: east is lost and comes back, and no command repairs anything.
//!
//! East has a witness or a third region beside it. The drill kills it, freezes it, or cuts it off
//! in one or both directions, and waits until clients write elsewhere. Then it brings east back,
//! and waits until that is a standby. Only then does it run `failback`. The return may be
//! disturbed: east is wiped, restored, killed or cut off again, one process of any region is
//! killed, or an operator runs `failback --keep-homes`. Even seeds use `--wait-regions 1`. The data
//! tools do not run.
//!
//! `check` applies `one_writer` without a grace period and, with `--wait-regions 1`,
//! `acked_survives`. Both exempt what east accepts between a wipe or restore and its rejoin. Such
//! writes must be in a cut-off file. The event log has the time from the loss until another region
//! accepted a write.

use super::Drill;
use super::check::Loss;
use super::incidents::{DrillSelection, ROLES};
use super::names::{EAST, HOMELESS, MANUAL, NAMESPACES, Name, REGIONS};
use super::plan::{DrillPlan, NOTICE, pick};
use super::step::Step;
use Step::{AwaitStandby, AwaitTakeover, Cut, CutOneWay, Freeze, Kill, KillProcess, LoseHome};
use Step::{MustRun, Restore, Snapshot, Start, WaitMs, Wipe};
use anyhow::{Context, Result, ensure};
use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};
use std::future::pending;
use std::time::Duration;

pub(super) const FAILBACK: &str = "failback --to east";
/// Writes that east acknowledges in each namespace just before it is lost.
const WRITES_MIN: usize = 4;
const LOSSES: [(&str, Step); 5] = [
    ("kill", Kill(EAST)),
    ("cut", Cut(EAST)),
    ("freeze", Freeze(EAST)),
    ("outgoing cut", CutOneWay { region: EAST, outgoing: true }),
    ("incoming cut", CutOneWay { region: EAST, outgoing: false }),
];

/// What happens to the return. Their number has no factor in common with that of the losses.
#[derive(Debug, Clone, Copy)]
enum Event {
    Nothing,
    KillProcess,
    Wipe,
    CutAgain,
    Operator,
    Restore,
    KillAgain,
}

const EVENTS: [Event; 7] = {
    use Event as E;
    [E::Nothing, E::KillProcess, E::Wipe, E::CutAgain, E::Operator, E::Restore, E::KillAgain]
};

impl DrillPlan {
    /// A drill of automatic homes. Any 70 consecutive seeds cover every kind of loss with every
    /// event, with and without `--wait-regions 1`.
    pub fn automatic(seed: u64) -> DrillPlan {
        let rng = &mut SmallRng::seed_from_u64(seed);
        let (name, loss) = LOSSES[(seed % LOSSES.len() as u64) as usize].clone();
        let event = EVENTS[(seed % EVENTS.len() as u64) as usize];
        let waits = seed.is_multiple_of(2);
        let regions = &REGIONS[..if rng.random_ratio(1, 3) { 3 } else { 2 }];
        let namespaces = &NAMESPACES[..rng.random_range(1..=2)];
        let mut steps = match event {
            Event::Restore => vec![Snapshot(EAST), MustRun("switchover --to east".into())],
            _ => Vec::new(),
        };
        steps.extend([LoseHome, loss, AwaitTakeover, WaitMs(rng.random_range(0..3000))]);
        steps.extend(return_with(event, regions, rng));
        steps.extend([AwaitStandby, MustRun(FAILBACK.into()), WaitMs(1000)]);
        let title = format!("{name} + {event:?}{}", if waits { ", --wait-regions 1" } else { "" });
        let plan = DrillPlan::case(DrillSelection::Automatic, seed, title, steps);
        DrillPlan { regions, namespaces, automatic: Some(waits), ..plan }
    }

    /// Whether its world must have a witness, as the third voter.
    pub fn has_witness(&self) -> bool {
        self.automatic.is_some() && self.regions.len() < 3
    }
}

fn return_with(event: Event, regions: &[Name], rng: &mut SmallRng) -> Vec<Step> {
    // A return takes a few seconds.
    let delay = WaitMs(rng.random_range(500..6000));
    match event {
        Event::Nothing => vec![Start(EAST)],
        Event::Wipe => vec![Wipe(EAST), Start(EAST)],
        Event::Restore => vec![Restore(EAST), Start(EAST)],
        Event::CutAgain => vec![Start(EAST), delay, Cut(EAST), NOTICE, Start(EAST)],
        Event::KillAgain => vec![Start(EAST), delay, Kill(EAST), Start(EAST)],
        Event::Operator => vec![Start(EAST), delay, Step::Run(format!("{FAILBACK} --keep-homes"))],
        Event::KillProcess => {
            let (region, role) = (pick(regions, rng), pick(&ROLES, rng));
            vec![Start(EAST), delay, KillProcess(region, role), Start(region)]
        }
    }
}

impl Drill<'_> {
    pub(super) async fn make_automatic(&self, waits: bool) -> Result<()> {
        let option = if waits { " --wait-regions 1" } else { "" };
        for namespace in self.plan.namespaces.iter().filter(|it| !matches!(**it, MANUAL | HOMELESS))
        {
            self.must_run(&format!("namespace home {namespace} east --auto{option}")).await?;
        }
        self.await_healthy().await
    }

    /// First waits until east acknowledges writes, or the checks would have nothing to find.
    pub(super) async fn begin_loss(&self) -> Result<()> {
        let earlier = self.history.borrow().writes.len();
        for namespace in self.plan.namespaces {
            let is_busy = async || {
                let writes = &self.history.borrow().writes[earlier..];
                let own =
                    writes.iter().filter(|it| it.region == EAST && it.namespace == *namespace);
                ensure!(own.count() >= WRITES_MIN, "east hardly accepts writes in `{namespace}`");
                Ok(())
            };
            super::eventually(is_busy).await?;
        }
        self.history.borrow_mut().losses.push(Loss { from: self.now(), until: Duration::MAX });
        Ok(())
    }

    /// Waits until clients write to each namespace in another region than east.
    pub(super) async fn await_takeover(&self) -> Result<()> {
        let from = self.history.borrow().losses.last().context("no region was lost")?.from;
        for namespace in self.plan.namespaces {
            let first = || self.history.borrow().first_after_loss(namespace).cloned();
            super::eventually(async || first().map(drop).context("no region took over")).await?;
            if let Some(write) = first() {
                let (region, pause) = (write.region, write.at - from);
                self.log(format!("{region} accepts writes in `{namespace}` after {pause:.1?}"));
            }
        }
        Ok(())
    }

    pub(super) async fn await_standby(&self) -> Result<()> {
        let output = self.execute("status --wait --timeout 50s", pending::<()>()).await?;
        ensure!(output.status.success(), "east has not become a standby by itself");
        self.log("all regions are healthy");
        for namespace in self.plan.namespaces {
            self.has_preloaded(EAST, namespace).await?;
            let is_standby = self.accepts_writes(EAST, namespace).await.is_err();
            ensure!(is_standby, "the home of `{namespace}` has moved back without a command");
        }
        if let Some(loss) = self.history.borrow_mut().losses.last_mut() {
            loss.until = self.now();
        }
        super::eventually(async || self.lists_takeover().await).await
    }
}
