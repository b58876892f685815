//! `equals_model` in a drill: the clients of [`crate::model`] write on every port of every region.
//! Each step is a phase. In the end the drill applies all cut-off files, and compares.

use super::check::{ADVICE_WORKS, Period};
use super::names::{EAST, HOMELESS, Name};
use super::{Drill, eventually};
use crate::model::cut_off::{self, Skipped};
use crate::model::{Comparison, EQUALS_MODEL, Mode, Port, Workload};
use anyhow::{Result, ensure};
use flotilla_topology::api::LinkState;
use flotilla_topology::ids::Role;
use futures::future::{join_all, try_join_all};
use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeSet;
use std::future::pending;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The keys of each namespace before the first step.
const KEYS: usize = 600;
/// The connections that create them.
const CREATORS: usize = 20;
const FENCE_POLL_PERIOD: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct State {
    /// One for each namespace.
    workloads: OnceCell<Vec<Workload>>,
    is_paused: Cell<bool>,
    comparison: RefCell<Comparison>,
}

impl Drill<'_> {
    /// How many keys were compared with the model, and how many were exempt.
    #[doc(hidden)]
    pub fn comparison(&self) -> Comparison {
        self.model.comparison.borrow().clone()
    }

    fn workloads(&self) -> impl Iterator<Item = &Workload> {
        self.model.workloads.get().into_iter().flatten()
    }

    /// Creates the model's keys, and waits until every region has them.
    pub(super) async fn prepare_model(&self) -> Result<()> {
        let workload = |(number, namespace): (u64, &Name)| {
            let mode = if *namespace == HOMELESS { Mode::NoHome } else { Mode::Home };
            let seed = self.plan.seed.rotate_left(8) ^ number;
            Workload::new(seed, namespace, "model", self.plan.regions, mode)
        };
        self.model
            .workloads
            .get_or_init(|| (0..).zip(self.plan.namespaces).map(workload).collect());
        self.log("the model's times count from here");
        let east = self.address(EAST)?;
        let creators = self.workloads().flat_map(|it| [it; CREATORS]);
        try_join_all(creators.map(|it| it.create_keys(EAST, &east, KEYS / CREATORS))).await?;
        for workload in self.workloads() {
            workload.end_phase();
            for region in self.plan.regions {
                eventually(async || {
                    let missing = workload.survey(region, &self.address(region)?).await?;
                    ensure!(missing == 0, "{region} lacks {missing} of the model's first keys");
                    Ok(())
                })
                .await?;
            }
        }
        Ok(())
    }

    /// Runs the model's clients until the future is dropped.
    pub(super) async fn keep_changing_keys(&self) {
        let copies =
            self.workloads().flat_map(|it| self.plan.regions.iter().map(move |at| (it, *at)));
        let clients = copies.map(|(workload, region)| async move {
            let plain = || self.address(region).ok();
            let forwarding = || self.forwarding_address(region);
            let may_write = |_: &String| !self.model.is_paused.get() && !*self.is_quiet.borrow();
            tokio::join!(
                workload.keep_writing(region, Port::Plain, || plain().filter(may_write)),
                workload.keep_writing(region, Port::Forwarding, || forwarding().filter(may_write)),
                workload.keep_surveying(region, plain),
            )
        });
        tokio::join!(join_all(clients), self.watch_fences());
    }

    /// Tells the model of regions that have fenced each other. A fence lasts until the link is live
    /// again, although a region that is down does not report it.
    async fn watch_fences(&self) {
        let Some(homeless) = self.workloads().find(|it| it.namespace() == HOMELESS) else {
            return pending().await;
        };
        let mut fences = BTreeSet::new();
        loop {
            for link in self.world.links().await {
                if link.states.contains(&LinkState::Fenced) {
                    fences.insert((link.from, link.to));
                } else if link.states.contains(&LinkState::Live) {
                    fences.remove(&(link.from, link.to));
                }
            }
            for (from, to) in &fences {
                if fences.contains(&(to.clone(), from.clone())) {
                    homeless.note_mutual_fence(from);
                }
            }
            tokio::time::sleep(FENCE_POLL_PERIOD).await;
        }
    }

    /// Tells the model of the fence with which the rejoin of an older copy releases a peer that it
    /// had fenced. That fence lasts too briefly for [`Drill::watch_fences`].
    pub(super) fn note_release(&self, line: &str, output: &str) {
        if let Some(region) = line.strip_prefix("link rejoin ").and_then(|it| it.split(' ').next())
            && output.contains(&format!("`{region}` is fenced: logs"))
        {
            self.workloads().for_each(|it| it.note_mutual_fence(region));
        }
    }

    /// Retires some keys, and wakes others up. It takes no time, so the steps keep their timing.
    pub(super) fn end_phase(&self) {
        self.workloads().for_each(Workload::end_phase);
    }

    /// Runs steps that write old values on purpose, while the model's clients rest.
    pub(super) async fn with_model_paused<T>(&self, steps: impl Future<Output = T>) -> T {
        self.model.is_paused.set(true);
        let result = steps.await;
        self.model.is_paused.set(false);
        result
    }

    /// The drill has destroyed what a region stored in this period.
    pub(super) fn note_lost_writes(&self, period: Period) {
        let Period { region, namespace, from, until } = period;
        for workload in self.workloads() {
            if namespace.is_none_or(|only| only == workload.namespace()) {
                workload.note_loss(region, self.began + from..=self.began + until);
            }
        }
    }

    /// All regions are healthy.
    pub(super) fn note_recovery(&self) {
        self.workloads().for_each(Workload::note_recovery);
    }

    /// Any key that a region has stored so far may be gone there.
    pub(super) fn note_harmed_copy(&self, region: Name) {
        let (from, until) = (Duration::ZERO, self.now());
        self.note_lost_writes(Period { region, namespace: None, from, until });
    }

    /// The finished files of the commands and of the PDs, oldest first.
    pub(super) fn cut_off_files(&self) -> Result<Vec<PathBuf>> {
        let mut dirs = vec![self.dir.to_owned()];
        for pd in self.world.members().iter().filter(|member| member.role == Role::Pd) {
            dirs.push(self.machines()?.data_dir(&pd.name).join("cut-off"));
        }
        cut_off::files(&dirs)
    }

    /// Needs healthy regions and no load.
    pub(super) async fn check_model(&self) {
        let mut skipped = Skipped::default();
        if self.check(ADVICE_WORKS, Box::pin(self.apply_cut_off_files(&mut skipped)).await) {
            self.check(EQUALS_MODEL, Box::pin(self.compare_with_model(&skipped)).await);
        }
    }

    async fn apply_cut_off_files(&self, skipped: &mut Skipped) -> Result<()> {
        let folder = Path::new("to-apply");
        for copy in cut_off::gather(&self.cut_off_files()?, &self.dir.join(folder))? {
            let file = folder.join(copy.file_name().unwrap_or_default());
            let line = format!("cut-off apply {} --json", file.display());
            self.log(format!("$ flotilla {line}"));
            let mut output = self.execute(&line, pending::<()>()).await?;
            if let Some(option) = cut_off::advised_option(&output) {
                self.log(format!("$ flotilla {line} {option}"));
                output = self.execute(&format!("{line} {option}"), pending::<()>()).await?;
            }
            std::fs::write(copy.with_extension("report"), &output.stdout)?;
            self.log(skipped.add(&output)?);
        }
        Ok(())
    }

    async fn compare_with_model(&self, skipped: &Skipped) -> Result<()> {
        let addresses: Result<Vec<_>> =
            self.plan.regions.iter().map(|it| self.address(it)).collect();
        let (addresses, mut total) = (addresses?, Comparison::default());
        for workload in self.workloads() {
            total.add(workload.compare(&addresses, &skipped.of(workload.namespace())).await?);
        }
        self.log(total.to_string());
        self.violations.borrow_mut().extend(total.violations.clone());
        self.model.comparison.replace(total);
        Ok(())
    }
}
