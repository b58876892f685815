//! `flotilla namespace split --all-clusters`: takes the steps that `plan` chooses.

use super::plan::{Copies, Step};
use super::{SplitArgs, copy, summary};
use crate::admin::backup::access;
use crate::admin::hints::Hints;
use crate::admin::pds;
use crate::admin::regions::home::{Terminal, switch};
use crate::exit::{self, Exit};
use crate::serve::{self, Stop};
use anyhow::bail;
use flotilla_backup::cluster::Cluster;
use flotilla_procedures::clusters::{Clusters, timed_out};
use flotilla_procedures::course::{Course, Waited};
use flotilla_procedures::report::Report;
use flotilla_procedures::switchover::Checks;
use flotilla_split::{Event, Splitter, stop_at};
use flotilla_topology::api::{PdRequest, SchedulePlan, SplitRequest};
use flotilla_topology::database::join_names;
use flotilla_topology::ids::ClusterId;
use std::collections::BTreeSet;
use std::process::ExitCode;
use std::time::{Duration, Instant};

const REPEAT: &str = "; repeat this command to resume";
/// The defaults of `flotilla switchover`.
const SWITCHOVER: Checks = Checks { max_lag: Duration::from_secs(5), force: false };
/// A run needs about six steps for each cluster, unless another command undoes them.
const STEPS_PER_CLUSTER_MAX: usize = 24;

/// One run of the command.
struct Run<'a> {
    args: &'a SplitArgs,
    clusters: Clusters,
    report: Report,
    stop: Stop,
    /// Its deadline moves on with each step.
    course: Course,
}

pub fn run(args: &SplitArgs) -> anyhow::Result<ExitCode> {
    let clusters = pds::clusters(args.operator.state())?;
    let dry_run = args.operator.dry_run || !(args.yes || args.cancel);
    if dry_run && !args.json {
        crate::dry_run::announce();
    }
    serve::block_on(async {
        let (report, stop) = (Report::new(Terminal { json: args.json }, dry_run), Stop::listen()?);
        let course = Course::until(Instant::now() + args.timeout);
        let mut run = Run { args, clusters, report, stop, course };
        let next = match args.partitions.filter(|_| !args.cancel) {
            Some(partitions) => run.split_all(partitions).await?,
            None => run.cancel().await.map(|()| None)?,
        };
        if dry_run {
            let advice = if args.operator.dry_run { "" } else { "; pass --yes to split it" };
            run.report.say(format!("dry run: nothing was done{advice}"));
        }
        if args.json {
            let mut result = serde_json::to_value(&run.report)?;
            result["next"] = next.map(|id| run.clusters.name(id)).into();
            println!("{result:#}");
        }
        Ok(next.map_or(ExitCode::SUCCESS, |_| ExitCode::from(exit::MOVING)))
    })
}

impl Run<'_> {
    /// Returns the cluster before whose copy `--no-copy` has stopped.
    async fn split_all(&mut self, partitions: u32) -> anyhow::Result<Option<ClusterId>> {
        if !self.report.dry_run {
            self.prepare(partitions).await?;
        }
        self.check(partitions).await?;
        if self.report.dry_run {
            return Ok(None);
        }
        let (name, mut serving) = (self.args.name.clone(), BTreeSet::new());
        let mut steps_left = STEPS_PER_CLUSTER_MAX * self.clusters.listed.len();
        while steps_left > 0 {
            let copies = self.copies().await?;
            let mut obstacle = None;
            match copies.next_step(partitions, &serving) {
                Step::Wait(reason) => obstacle = Some(reason),
                Step::EndColocation(id) => self.end_colocation(id).await?,
                Step::Record(id, to) => drop(self.ask(id, SplitRequest::ReturnHome { to }).await?),
                Step::Split(id) if self.args.no_copy => {
                    let at = self.clusters.name(id);
                    self.report.say(format!(
                        "next, run `flotilla namespace split {name} --partitions {partitions} \
                         --cluster {at} --yes` in that region, and then repeat this command"
                    ));
                    return Ok(Some(id));
                }
                Step::Split(id) | Step::Confirm(id) => {
                    if self.split_one(id, partitions, &copies).await? {
                        serving.insert(id);
                    }
                }
                Step::SwitchTo(id) => obstacle = self.switch_to(id, partitions, &copies).await?,
                Step::Done => {
                    self.report
                        .say(format!("`{name}` has {partitions} partitions in every cluster"));
                    return Ok(None);
                }
            }
            if let Some(reason) = obstacle {
                self.wait(reason).await?;
            } else {
                steps_left -= 1;
                self.renew_deadline();
            }
        }
        bail!("something else keeps changing `{name}` or its home: see `flotilla status`")
    }

    /// Takes each splitter's first wait early, since `check` would be refused during it.
    async fn prepare(&mut self, partitions: u32) -> anyhow::Result<()> {
        let copies = self.copies().await?;
        for (id, _) in copies.by_cluster.iter().filter(|(_, it)| it.has_old_groups) {
            let ((cluster, _), at) = (self.connect(*id).await?, self.clusters.name(*id));
            let splitter = Splitter::new(&cluster, &self.args.name, partitions, self.args.force);
            let report = &self.report;
            let notify = |event: Event<'_>| {
                if let Event::Delayed(why) = event {
                    report.print(&format!("{at}: {why}"));
                }
            };
            let waited = tokio::select! {
                waited = splitter.await_earlier_split(&notify) => waited,
                _ = self.stop.asked() => return Err(access::interrupted(REPEAT)),
            };
            waited.map_err(|it| access::exit(it).context(at.clone()))?;
            self.renew_deadline();
        }
        Ok(())
    }

    /// The command that moves the namespace and its set to a cluster.
    fn switchover_command(&self, to: ClusterId, copies: &Copies) -> anyhow::Result<String> {
        let (at, set) = (self.clusters.name(to), copies.set.join(" --namespace "));
        let (_, hints) = self.args.operator.find_in_file(Some(&at), None)?;
        Ok(hints.complete(&format!("`flotilla switchover --to {at} --namespace {set}`")))
    }

    /// Prints the plan, or fails if any cluster would refuse its part.
    async fn check(&mut self, partitions: u32) -> anyhow::Result<()> {
        let (copies, SplitArgs { name, force, no_copy, .. }) = (self.copies().await?, self.args);
        let unsplit = copies.by_cluster.iter().filter(|(_, it)| it.partitions != partitions);
        let (unsplit, mut lines) = (Vec::from_iter(unsplit.map(|(id, _)| *id)), Vec::new());
        for id in &unsplit {
            lines.extend(
                self.ask(*id, SplitRequest::Check { partitions, force: *force }).await?.lines,
            );
        }
        let mut needs_refill = false;
        for (id, copy) in &copies.by_cluster {
            if copy.partitions == partitions && copy.has_old_groups {
                let plan = self.ask(*id, SplitRequest::Check { partitions, force: *force }).await?;
                if plan.changed {
                    needs_refill = true;
                    lines.extend(plan.lines);
                }
            }
        }
        let (set, is_alone) = (copies.set.join("`, `"), copies.by_cluster.len() == 1);
        if let Some(home) = copies.home.filter(|it| unsplit.contains(it) && !is_alone) {
            if copies.is_scattered && copies.first_home().is_none() {
                bail!(
                    "`{set}` move together, but have different homes: first run {}",
                    self.switchover_command(home, &copies)?
                );
            }
            let at = self.clusters.name(home);
            lines.push(format!("the home of `{set}` moves to a standby while `{at}` is split"));
            lines.push(format!(
                "for all of that copy, the plain port of `{at}` refuses writes to them: clients \
                 need Sentinel or the forwarding port"
            ));
            if !copies.left_behind.is_empty() {
                lines.push(format!(
                    "warning: `{}` stay in `{at}`, where Sentinel clients that connect through \
                     `{name}` cannot write to them meanwhile: --with-databases moves them too",
                    join_names(copies.left_behind.iter().map(String::as_str))
                ));
            }
        }
        if let Some(home) = copies.first_home().or(copies.home) {
            lines.push(format!("in the end, `{}` is the home", self.clusters.name(home)));
        }
        if !unsplit.is_empty() && !no_copy && !is_alone {
            lines.push(format!(
                "each cluster's copy of `{name}` passes through this machine: pass --no-copy to \
                 keep it in its region"
            ));
        }
        lines.into_iter().for_each(|line| self.report.say(line));
        self.report.changed = needs_refill || !unsplit.is_empty() || copies.first_home().is_some();
        Ok(())
    }

    /// Deletes the unfinished copies in the clusters that answer, and leaves the home where it is.
    async fn cancel(&mut self) -> anyhow::Result<()> {
        let all = self.clusters.ask_all().await;
        let copies = Copies::of(&all, &self.args.name, self.args.with_databases);
        for (id, copy) in &copies.by_cluster {
            let cancel = (!copy.has_old_groups).then_some(SplitRequest::Cancel);
            let forget = copy.returns_to.map(|_| SplitRequest::ReturnHome { to: None });
            for request in cancel.into_iter().chain(forget) {
                let plan = self.ask(*id, request).await?;
                self.report.changed |= plan.changed;
                plan.lines.into_iter().for_each(|line| self.report.say(line));
            }
        }
        if let Some(first) = copies.first_home().filter(|it| Some(*it) != copies.home) {
            let at = self.clusters.name(first);
            let command = self.switchover_command(first, &copies)?;
            self.report.say(format!("the home has left `{at}`: {command} returns it"));
        }
        if let Some((id, why)) = all.silent.iter().next() {
            let line = format!("nothing is cancelled in `{}`: {why}", self.clusters.name(*id));
            return Err(Exit::error(exit::CANNOT_CONNECT, line));
        }
        self.check_exists(&copies)?;
        self.report_colocation(&copies)
    }

    /// Says where colocation stays off after a cancellation. `copies` must be of all clusters.
    fn report_colocation(&mut self, copies: &Copies) -> anyhow::Result<()> {
        let name = &self.args.name;
        let split = copies.find(|_, it| it.partitions > 1).map(|id| self.clusters.name(id));
        for id in copies.without_colocation() {
            let at = self.clusters.name(id);
            let (_, hints) = self.args.operator.find_in_file(Some(&at), None)?;
            let advice = match &split {
                Some(other) => format!("it has several partitions in `{other}`"),
                None => hints.complete(&format!(
                    "if it was on before, run `flotilla namespace colocate {name} --cluster {at}`"
                )),
            };
            self.report.say(format!("{at}: colocation of `{name}` stays off: {advice}"));
        }
        Ok(())
    }

    fn check_exists(&self, copies: &Copies) -> anyhow::Result<()> {
        if copies.by_cluster.is_empty() {
            bail!("no cluster has a namespace `{}`", self.args.name);
        }
        Ok(())
    }

    /// The state of all clusters, once they answer.
    async fn copies(&mut self) -> anyhow::Result<Copies> {
        loop {
            let all = self.clusters.ask_all().await;
            let peers = all.statuses.values().flat_map(|it| &it.map.peers).map(|it| it.id);
            peers
                .chain(all.silent.keys().copied())
                .try_for_each(|id| self.clusters.check_listed(id))?;
            let Some((id, why)) = all.silent.iter().next() else {
                let copies = Copies::of(&all, &self.args.name, self.args.with_databases);
                return self.check_exists(&copies).map(|()| copies);
            };
            let reason = format!("`{}` is unreachable: {why}", self.clusters.name(*id));
            if self.report.dry_run {
                return Err(Exit::error(exit::CANNOT_CONNECT, reason));
            }
            self.wait(reason).await?;
        }
    }

    fn renew_deadline(&mut self) {
        self.course = Course::until(Instant::now() + self.args.timeout);
    }

    async fn wait(&mut self, reason: String) -> anyhow::Result<()> {
        tokio::select! {
            waited = self.course.wait_for(&reason, &mut self.report) => match waited {
                Waited::Again => Ok(()),
                Waited::DryRun | Waited::Late => Err(timed_out(&reason)),
            },
            _ = self.stop.asked() => Err(access::interrupted(REPEAT)),
        }
    }

    async fn connect(&self, id: ClusterId) -> anyhow::Result<(Cluster, Hints)> {
        let (pds, hints) = self.args.operator.find_in_file(Some(&self.clusters.name(id)), None)?;
        Ok((access::connect(&pds).await?, hints))
    }

    /// Asks one cluster's PD. The plan and a refusal name that cluster.
    async fn ask(&self, id: ClusterId, request: SplitRequest) -> anyhow::Result<SchedulePlan> {
        let ((cluster, hints), at) = (self.connect(id).await?, self.clusters.name(id));
        let asked = cluster.plan_split(&self.args.name, request, self.report.dry_run).await;
        let mut plan =
            asked.map_err(|it| hints.complete_error(access::exit(it).context(at.clone())))?;
        plan.lines.iter_mut().for_each(|line| *line = format!("{at}: {}", hints.complete(line)));
        Ok(plan)
    }

    async fn end_colocation(&mut self, id: ClusterId) -> anyhow::Result<()> {
        let (name, colocated) = (self.args.name.clone(), Some(false));
        let line = format!("{}: `{name}` is no longer colocated", self.clusters.name(id));
        let request =
            PdRequest::ConfigureNamespace { name, colocated, publish: None, dry_run: false };
        self.clusters.call(id, request).await?;
        self.report.say(line);
        Ok(())
    }

    /// Returns false if the cluster has become the home meanwhile.
    async fn split_one(
        &mut self,
        id: ClusterId,
        partitions: u32,
        before: &Copies,
    ) -> anyhow::Result<bool> {
        let ((cluster, hints), at) = (self.connect(id).await?, self.clusters.name(id));
        let (name, began) = (&self.args.name, Instant::now());
        self.report.print(&format!("{at}: splitting `{name}`"));
        let error = match copy(self.args, &cluster, partitions, &hints, &mut self.stop).await {
            Ok(finished) => {
                self.report.changed |= finished.changed;
                let line = summary(name, partitions, &finished, began.elapsed());
                self.report.say(format!("{at}: {line}"));
                return Ok(true);
            }
            Err(error) => error,
        };
        if exit::number_of(&error) != exit::INTERRUPTED
            && before.home != Some(id)
            && Copies::of(&self.clusters.ask([id]).await, name, false).home == Some(id)
        {
            self.report.say(format!("{at}: it has become the home, so its split continues later"));
            return Ok(false);
        }
        Err(hints.complete_error(error.context(at)))
    }

    /// Returns why the home has not moved, if it has not.
    async fn switch_to(
        &mut self,
        id: ClusterId,
        partitions: u32,
        copies: &Copies,
    ) -> anyhow::Result<Option<String>> {
        let is_last = copies.by_cluster.values().all(|it| it.partitions == partitions);
        let at = self.clusters.name(id);
        stop_at(&at, if is_last { "all-split" } else { "standbys-split" }).await;
        let how = (id, SWITCHOVER, self.course.deadline);
        let switched = tokio::select! {
            it = switch(&self.clusters, how, |_| Ok(copies.set.clone()), &mut self.report) => it,
            _ = self.stop.asked() => return Err(access::interrupted(REPEAT)),
        };
        match switched {
            Ok(()) => stop_at(&at, "switched").await,
            Err(error) if exit::number_of(&error) == exit::TIMED_OUT => return Err(error),
            Err(error) => {
                // Any flag that the error advises belongs to that command.
                let command = self.switchover_command(id, copies)?;
                return Ok(Some(format!("{command} fails: {}", exit::in_a_line(&error))));
            }
        }
        Ok(None)
    }
}
