//! The disaster-recovery drill: an operator's procedure and a second event under load, then the
//! remedies that status names, then the checks. All of it runs in one task.
//!
//! A drill has two or three regions of one node each, with clients that try to write in all of
//! them. It destroys at most one copy of the data before all is healthy again. `incidents` lists
//! what can happen, and `mixed` has the drill that composes it. The invariants:
//! * `one_writer`: regions do not take turns acknowledging writes to a slot. A region is exempt
//!   while no peer can tell it of the home, and for 10 s after that or after it lost its state. No
//!   two surviving writes got the same counter value, and `SET balance 0 NX` never replaces the
//!   preloaded 500.
//! * `last_copy_survives`: every region ends with the preloaded keys and the writes that `WAITDC`
//!   confirmed for all peers. Other writes may be in a cut-off file instead, or gone if the drill
//!   destroyed them at their origin. A file also suffices if the drill destroyed a confirming copy.
//! * `success_is_whole`: when an undisturbed command exits with 0, its target has the preloaded
//!   keys and accepts writes in the moved namespaces. After `recover`, every region has the keys.
//! * `advice_works`: at most 12 remedies, none with `--force`, reach a healthy state within 120 s.
//!   Then `verify` finds the regions equal, and each namespace has one writer. `top` and `report`
//!   reach every process, and `events` lists an automatic takeover.
//! * `equals_model`, once the cut-off files are applied: see `equals_model`.
//! * `forwarding_is_exact`, for the clients on the forwarding ports: see `forwarding`.
//! * `connection_order`, with `--wait-regions 1`: see `pipelines`.
//!
//! To check the drill itself, set `FLOTILLA_FLAW` for a binary from `make build-checked`. It takes
//! one protection out, and the seed must then fail: `LostStateTrusted` for seed 1,
//! `FailbackDeletesFirst` for 2, `FailoverUnchecked` for 3, and `PeerHomesIgnored` for 4. With
//! `--mixed`, that is `RemovedExpiryRejoins` for seed 214, `WatermarkOfAnyIncarnation` for 13264,
//! and `CollectedRemovalsUnsaved` for 12908.

mod automatic;
mod check;
mod clients;
mod commands;
mod damaged;
mod equals_model;
mod faults;
mod forwarding;
mod incidents;
mod inquiry;
mod mixed;
mod names;
mod pipelines;
mod plan;
mod remedies;
mod repairs;
mod splits;
mod step;
#[cfg(test)]
mod tests;
mod tools;

pub use incidents::DrillSelection;
pub use mixed::DrillCoverage;
pub use plan::DrillPlan;

use super::accident::retry;
use super::report::FORWARDED;
use super::{LinkView, Member, Report, SERVES, World};
use crate::checkers::Violation;
use crate::workload::Counts;
use anyhow::{Context, Result, ensure};
use check::{ADVICE_WORKS, History, LAST_COPY_SURVIVES, ONE_WRITER, SUCCESS_IS_WHOLE};
use flotilla_topology::api::LinkState;
use flotilla_topology::ids::Role;
use futures::future::join_all;
use names::{EAST, HOMELESS, Name};
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::future::pending;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use step::Step;
use tokio::sync::watch;
use tokio::time::sleep;

/// How long the load runs before the first step.
const WARM_UP: Duration = Duration::from_secs(2);
/// The longest wait for a condition that a step needs.
const WAIT_MAX: Duration = Duration::from_secs(20);
/// How often a planned command is tried while it is refused.
const ATTEMPTS_MAX: usize = 3;
const ATTEMPT_PAUSE: Duration = Duration::from_secs(1);
/// The preloaded keys, or the ballast, take over 20 s at this rate.
const THROTTLED_BITS_PER_SECOND: u64 = 256_000;

/// One drill. It needs a fresh world.
pub struct Drill<'a> {
    world: &'a dyn World,
    plan: &'a DrillPlan,
    program: &'a Path,
    dir: &'a Path,
    began: Instant,
    /// The clients pause, so that garbage collection can finish.
    is_quiet: watch::Sender<bool>,
    faults: RefCell<faults::Faults>,
    history: RefCell<History>,
    attempts: RefCell<forwarding::Attempts>,
    pipelined: RefCell<Vec<pipelines::Sent>>,
    model: equals_model::State,
    taken: RefCell<Vec<tools::Taken>>,
    events: RefCell<Vec<(Duration, String)>>,
    violations: RefCell<Vec<Violation>>,
}

impl<'a> Drill<'a> {
    /// Commands run `program` in `dir`, which must hold the world's `state.json`.
    pub fn new(
        world: &'a dyn World,
        plan: &'a DrillPlan,
        program: &'a Path,
        dir: &'a Path,
    ) -> Self {
        let (faults, history, taken, events, violations) = Default::default();
        let began = Instant::now();
        Drill {
            world,
            plan,
            program,
            dir,
            began,
            is_quiet: watch::Sender::new(false),
            faults,
            history,
            attempts: RefCell::default(),
            pipelined: RefCell::default(),
            model: equals_model::State::default(),
            taken,
            events,
            violations,
        }
    }

    /// Runs the drill. If it fails, the event log ends with the status.
    pub async fn run(&self) {
        if self.check(SERVES, self.prepare().await) && self.operate_under_load().await {
            if self.plan.runs_tools() {
                self.check(SUCCESS_IS_WHOLE, self.undo_a_delete().await);
            }
            self.check(ADVICE_WORKS, self.must_run("verify").await);
            self.check(ADVICE_WORKS, self.check_data().await);
            self.check(ADVICE_WORKS, Box::pin(self.all_answer_inquiries()).await);
            if self.plan.has_repairs() {
                Box::pin(self.check_repairs()).await;
            }
            self.check_model().await;
        }
        self.check(SERVES, self.check_processes());
        if !self.report().passed() {
            self.check(SERVES, self.undisturbed("status").await.map(drop));
        }
    }

    /// What has happened so far.
    pub fn report(&self) -> Report {
        let history = self.history.borrow();
        let writes = &history.writes;
        let gap = writes.windows(2).map(|pair| pair[1].at - pair[0].at).max();
        let counts = Counts { writes: writes.len() as u64, ..Counts::default() };
        let mut counts =
            vec![("acknowledged in any region".to_owned(), counts, gap.unwrap_or_default())];
        let attempts = self.attempts.borrow();
        let (forwarded, gap) = attempts.counts();
        counts.push((FORWARDED.to_owned(), forwarded, gap));
        let is_monotonic =
            self.plan.automatic.is_some() && (self.plan.has_damage() || self.plan.has_split());
        let went_back = is_monotonic.then(|| history.went_back()).flatten();
        Report {
            scenario: self.plan.scenario(),
            seed: self.plan.seed,
            story: self.events.borrow().clone(),
            violations: [
                history.interleaved(),
                history.overlapping(),
                Vec::from_iter(went_back),
                attempts.inexact(),
                self.violations.borrow().clone(),
            ]
            .concat(),
            undecided: vec![],
            counts,
            took: self.now(),
        }
    }

    /// Makes east the home, and gives every region the preloaded data.
    async fn prepare(&self) -> Result<()> {
        if self.plan.namespaces.contains(&"default") {
            self.must_run("namespace home default east --timeout 20s").await?;
        }
        for (region, namespace) in self.copies().filter(|(_, it)| *it != "default") {
            self.must_run(&plan::create(namespace, region, namespace != HOMELESS)).await?;
        }
        for namespace in self.plan.namespaces {
            eventually(async || self.accepts_writes(EAST, namespace).await).await?;
            self.send(EAST, namespace, &[["SET", "balance", "500"]]).await?;
            self.fill(EAST, namespace, clients::PRELOADED).await?;
        }
        for (region, namespace) in self.copies() {
            eventually(async || self.has_preloaded(region, namespace).await).await?;
        }
        Box::pin(self.prepare_model()).await?;
        self.await_healthy().await?;
        if let Some(waits) = self.plan.automatic {
            self.make_automatic(waits).await?;
        }
        if self.plan.runs_tools() { self.prepare_tools().await } else { Ok(()) }
    }

    /// Returns whether the regions became healthy again.
    async fn operate_under_load(&self) -> bool {
        let clients = self.copies().map(|(region, namespace)| self.keep_writing(region, namespace));
        let forwarders = self.forwarding_clients().map(|client| self.keep_forwarding(client));
        let pipeliners = self.copies().map(|(region, it)| self.keep_pipelining(region, it));
        let operator = async {
            sleep(WARM_UP).await;
            self.check(SERVES, self.take_steps(&self.plan.steps, false).await)
                && self.check(ADVICE_WORKS, self.follow_remedies().await)
        };
        tokio::select! {
            recovered = operator => recovered,
            _ = join_all(clients) => unreachable!("clients write until they are dropped"),
            () = Box::pin(self.keep_changing_keys()) => {
                unreachable!("clients write until they are dropped")
            }
            _ = join_all(forwarders), if self.has_forwarding() => {
                unreachable!("clients write until they are dropped")
            }
            _ = join_all(pipeliners), if self.plan.automatic == Some(true) => {
                unreachable!("clients write until they are dropped")
            }
            () = Box::pin(self.keep_running_tools()), if self.plan.runs_tools() => {
                unreachable!("archivers run until they are dropped")
            }
            () = self.watch_manual_home(), if self.plan.has_damage() => {
                unreachable!("the manual home is watched until the future is dropped")
            }
        }
    }

    async fn take_steps(&self, steps: &[Step], during_command: bool) -> Result<()> {
        for step in steps {
            self.log(format!("step {step:?}"));
            Box::pin(self.take_step(step, during_command)).await?;
            self.end_phase();
            self.check_processes()?;
        }
        Ok(())
    }

    async fn take_step(&self, step: &Step, during_command: bool) -> Result<()> {
        match step {
            Step::Run(line) if during_command => {
                self.command(line, pending::<()>()).await.map(drop)
            }
            Step::Run(line) => {
                for _ in 0..ATTEMPTS_MAX {
                    if self.undisturbed(line).await? != commands::REFUSED {
                        break;
                    }
                    sleep(ATTEMPT_PAUSE).await;
                }
                Ok(())
            }
            Step::MustRun(line) => self.must_run(line).await,
            Step::During(line, steps) | Step::Interrupted(line, steps) => {
                let interrupt = tokio::sync::Notify::new();
                let meanwhile = async {
                    let taken = self.take_steps(steps, true).await;
                    if matches!(step, Step::Interrupted(..)) {
                        interrupt.notify_one();
                    }
                    taken
                };
                let (ran, taken) =
                    tokio::join!(self.command(line, interrupt.notified()), meanwhile);
                ran.and(taken)
            }
            Step::WaitMs(ms) => {
                sleep(Duration::from_millis(*ms)).await;
                Ok(())
            }
            Step::Kill(region) => self.kill(region, None).await,
            Step::KillProcess(region, role) => self.kill(region, Some(*role)).await,
            Step::Cut(region) => self.cut(region),
            Step::CutOneWay { region, outgoing } => self.cut_one_way(region, *outgoing),
            Step::CutLink { from, to, both_ways } => self.cut_link(from, to, *both_ways),
            Step::Freeze(region) => self.freeze(region),
            Step::SetClock(region, ahead_ms) => self.set_clock(region, *ahead_ms),
            Step::LoseHome => self.begin_loss().await,
            Step::AwaitTakeover => self.await_takeover().await,
            Step::AwaitStandby => self.await_standby().await,
            Step::Inject(damage) => self.damage(*damage).await,
            Step::Repair => self.repair().await,
            Step::AwaitWrites => self.await_writes().await,
            Step::TestFailover { freeze } => self.test_failover(*freeze).await,
            Step::FollowProblems => self.follow_problems().await,
            Step::FollowCrisis => self.follow_crisis().await,
            Step::Across(case, loss) => self.run_across(*case, loss).await,
            Step::AwaitToolWrite => self.await_tool_write().await,
            Step::Repairs(step) => Box::pin(self.take_repair_step(*step)).await,
            Step::Split(run) => Box::pin(self.split_all_clusters(run)).await,
            Step::Start(region) => self.start(region).await,
            Step::Snapshot(region) => self.snapshot(region).await,
            Step::Wipe(region) => self.replace_disks(region, false).await,
            Step::Restore(region) => self.replace_disks(region, true).await,
            Step::BeginEpisode { is_compound } => {
                self.begin_episode(*is_compound);
                Ok(())
            }
            Step::EndEpisode => {
                let recovered = Box::pin(self.end_episode()).await;
                ensure!(self.check(ADVICE_WORKS, recovered), "the drill cannot go on");
                Ok(())
            }
            Step::Advise => Box::pin(self.follow_remedies_in_outage()).await,
            Step::Collect => {
                Box::pin(self.await_collection()).await;
                Ok(())
            }
            Step::Throttle => self.set_rate(Some(THROTTLED_BITS_PER_SECOND)),
            Step::Unthrottle => self.set_rate(None),
            Step::Ballast(region) => self.fill(region, "default", "ballast").await,
            Step::AwaitFullSync(region) => eventually(async || self.is_syncing(region).await).await,
        }
    }

    async fn is_syncing(&self, region: Name) -> Result<()> {
        let links = self.world.links().await;
        let syncs =
            |link: &LinkView| link.to == region && link.states.contains(&LinkState::Merging);
        ensure!(links.iter().any(syncs), "no full sync to {region} has begun: {links:?}");
        Ok(())
    }

    async fn must_run(&self, line: &str) -> Result<()> {
        let began = Instant::now();
        loop {
            match self.undisturbed(line).await? {
                0 => return Ok(()),
                commands::REFUSED if began.elapsed() < WAIT_MAX => sleep(ATTEMPT_PAUSE).await,
                code => anyhow::bail!("`{line}` exited with {code}"),
            }
        }
    }

    async fn await_healthy(&self) -> Result<()> {
        let output = self.execute("status --wait --timeout 40s", pending::<()>()).await?;
        ensure!(output.status.success(), "the regions are not healthy before the procedure");
        Ok(())
    }

    /// Checks what the healthy regions hold in the end, and that each home is the only writer.
    async fn check_data(&self) -> Result<()> {
        let history = self.history.borrow().clone();
        let mut kept: BTreeSet<String> = history.writes.iter().map(|it| it.key.clone()).collect();
        let mut open = Vec::new();
        for (region, namespace) in self.copies() {
            self.check(LAST_COPY_SURVIVES, self.has_preloaded(region, namespace).await);
            self.check(ONE_WRITER, self.has_balance(region, namespace).await);
            let writes = history.writes.iter().filter(|it| it.namespace == namespace);
            let keys = writes.map(|it| it.key.clone()).collect();
            for key in self.missing(region, namespace, keys).await? {
                kept.remove(&key);
            }
            open.extend(self.accepts_writes(region, namespace).await.map(|()| namespace));
        }
        let saved = cut_off_keys(&self.cut_off_files()?)?;
        let confirmed = history.writes.iter().filter(|it| it.confirmed).count();
        self.log(format!(
            "{} writes kept, {confirmed} confirmed, {} keys in cut-off files",
            kept.len(),
            saved.len()
        ));
        self.violations.borrow_mut().extend(history.forked(&kept));
        self.violations.borrow_mut().extend(history.lost(&kept, &saved));
        self.violations.borrow_mut().extend(history.cut_off_needlessly(&kept));
        if self.plan.automatic == Some(true) {
            self.violations.borrow_mut().extend(history.lost_despite_waiting(&kept));
            Box::pin(self.check_pipelines()).await?;
        }
        if self.plan.runs_tools() {
            self.check_tool_results(&kept).await;
        }
        self.check_renewal().await;
        if self.has_forwarding() {
            Box::pin(self.check_forwarding(&saved)).await?;
        }
        for namespace in self.plan.namespaces {
            let expected = if *namespace == HOMELESS { self.plan.regions.len() } else { 1 };
            let writers = open.iter().filter(|it| *it == namespace).count();
            ensure!(
                writers == expected,
                "healthy, but {writers} regions accept writes in `{namespace}`"
            );
        }
        Ok(())
    }

    fn check_processes(&self) -> Result<()> {
        let deaths = self.world.unexpected_deaths();
        ensure!(deaths.is_empty(), "unexpected process exit: {}", deaths.join("; "));
        Ok(())
    }

    /// Every region with every namespace.
    fn copies(&self) -> impl Iterator<Item = (Name, Name)> {
        let DrillPlan { regions, namespaces, .. } = *self.plan;
        regions.iter().flat_map(move |region| namespaces.iter().map(move |it| (*region, *it)))
    }

    fn region(&self, name: &str) -> Result<Name> {
        let region = self.plan.regions.iter().copied().find(|region| *region == name);
        region.with_context(|| format!("there is no region `{name}`"))
    }

    /// The processes of a site, except a node that is lost for good. The witness counts as a PD.
    fn members(&self, site: &str) -> Vec<Member> {
        if site == names::WITNESS {
            let [name, cluster, datacenter] = [site; 3].map(str::to_owned);
            return vec![Member { name, role: Role::Pd, cluster, datacenter, resp: None }];
        }
        let (mut members, faults) = (self.world.members(), self.faults.borrow());
        members.retain(|it| it.cluster == site && faults.lost_node.as_ref() != Some(&it.name));
        members
    }

    fn process(&self, site: Name, role: Role) -> Result<String> {
        let member = self.members(site).into_iter().find(|it| it.role == role);
        member.map(|it| it.name).with_context(|| format!("{site} has no {role:?}"))
    }

    fn now(&self) -> Duration {
        self.began.elapsed()
    }

    fn log(&self, event: impl Into<String>) {
        self.events.borrow_mut().push((self.now(), event.into()));
    }

    /// Records an error as a violation, and returns whether there was none.
    fn check(&self, invariant: &'static str, result: Result<()>) -> bool {
        result.map_err(|error| self.violated(invariant, format!("{error:#}"))).is_ok()
    }

    fn violated(&self, invariant: &'static str, what: String) {
        self.log(format!("{invariant} is violated: {what}"));
        self.violations.borrow_mut().push(Violation { invariant, what });
    }
}

async fn eventually(condition: impl AsyncFn() -> Result<()>) -> Result<()> {
    let attempt = async || condition().await.map_err(|error| format!("{error:#}"));
    retry(WAIT_MAX, attempt).await.map_err(anyhow::Error::msg)
}

/// The keys whose values are in these cut-off files, in records that the manual says to apply.
fn cut_off_keys(files: &[PathBuf]) -> Result<BTreeSet<String>> {
    let mut keys = BTreeSet::new();
    for file in files {
        for line in std::fs::read_to_string(file)?.lines() {
            let record: serde_json::Value =
                serde_json::from_str(line).with_context(|| file.display().to_string())?;
            let has_value = record["op"] == "put" || record["op"] == "increment";
            if has_value && record["acknowledged"] != false {
                keys.extend(record["key"].as_str().map(str::to_owned));
            }
        }
    }
    Ok(keys)
}
