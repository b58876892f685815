//! `flotilla recover`: follows the remedies of `flotilla status` until the regions are healthy.
//!
//! It keeps no state, so it can be interrupted and run again. `plan` makes the decisions.

pub(super) mod fence;
mod plan;
mod step;
#[cfg(test)]
mod tests;

use crate::admin::find::{ClusterArgs, Known};
use crate::admin::regions::home;
use crate::admin::{fresh, pds};
use crate::exit::{self, Exit};
use crate::serve;
use anyhow::{bail, ensure};
use clap::Args;
use flotilla_procedures::clusters::{Clusters, timed_out};
use flotilla_procedures::course::{Course, Waited};
use flotilla_procedures::report::{Acknowledged, Report};
use flotilla_topology::api::Status;
use flotilla_topology::regions::{Action, Regions};
use flotilla_topology::units::parse_duration;
use plan::{Advice, Obstacle, is_futile};
use std::collections::BTreeSet;
use std::io::{self, IsTerminal};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};
use step::Step;

/// Arguments of `flotilla recover`.
#[derive(Debug, Args)]
pub struct RecoverArgs {
    /// Print the next step without changing anything. Later steps depend on its result.
    #[arg(long)]
    dry_run: bool,
    /// Take each step without asking. Needed if there is no terminal.
    #[arg(long)]
    yes: bool,
    /// File for the writes that were cut off. An existing file is kept, and the new one gets a
    /// number. Default: cut-off-CLUSTER.jsonl.
    #[arg(long, value_name = "FILE")]
    out: Option<PathBuf>,
    /// Print the result as JSON, and the steps on standard error.
    #[arg(long)]
    json: bool,
    /// Stop waiting after this long, with exit code 5. Run the command again to resume.
    #[arg(long, value_parser = parse_duration, default_value = "600s")]
    timeout: Duration,
    /// State file that lists the PDs and certificates of all clusters. Defaults to FLOTILLA_STATE.
    #[arg(long, value_name = "FILE")]
    state: Option<PathBuf>,
}

/// Runs `flotilla recover`.
pub fn run(args: &RecoverArgs) -> anyhow::Result<ExitCode> {
    let clusters = pds::clusters(args.state.as_ref())?;
    let known = ClusterArgs::of_state(args.state.clone()).clusters()?;
    let procedure = async |report: &mut Report| recover(args, &clusters, &known, report).await;
    serve::block_on(home::reported(args.json, args.dry_run, procedure))
}

async fn recover(
    args: &RecoverArgs,
    clusters: &Clusters,
    known: &[Known],
    report: &mut Report,
) -> anyhow::Result<()> {
    let (mut course, mut taken) = (Course::until(Instant::now() + args.timeout), Vec::new());
    let mut approved: Option<Step> = None;
    loop {
        let (statuses, silent) = read(clusters, known).await?;
        let (advice, why) = Box::pin(advise(clusters, &statuses, &silent)).await;
        let now = Instant::now();
        let delay = match (&advice, args.dry_run) {
            (_, false) => advice.delay(&taken),
            (Advice::Wait | Advice::Stop(Obstacle::NoTakeover), true) => None,
            (_, true) => Some(Duration::ZERO),
        };
        let (is_due, is_late) = (course.is_due(advice.clone(), delay, now), now >= course.deadline);
        match advice {
            Advice::Healthy => {
                report.say("all regions are healthy");
                conclude(&statuses, report);
                return Ok(());
            }
            Advice::Stop(obstacle) if is_due || (is_late && obstacle != Obstacle::NoTakeover) => {
                if obstacle == Obstacle::Split {
                    // The regions have recovered, and a later run would not know the saved files.
                    conclude(&statuses, report);
                }
                return Err(obstacle.error(&why));
            }
            Advice::Take(step) if is_due && is_futile(&step, &taken) => {
                bail!("stopped, because {step} has not changed the status: {why}")
            }
            _ if is_late && !args.dry_run => return Err(timed_out(why.trim_end_matches('.'))),
            Advice::Take(step) if is_due => {
                if approved.take().as_ref() != Some(&step) {
                    report.say(format!("crisis: {why}"));
                    report.say(format!("step {}: {step}", taken.len() + 1));
                    if !args.yes && !args.dry_run {
                        confirm()?;
                        // The answer may have taken long, so the status is read again.
                        course.deadline += now.elapsed();
                        approved = Some(step);
                        continue;
                    }
                }
                Box::pin(step.run(clusters, args.out.as_deref(), course.deadline, report)).await?;
                if args.dry_run {
                    return Ok(());
                }
                course.restart();
                taken.push(step);
            }
            _ => match course.wait(&advice.awaited(&statuses, &why), report).await {
                // The next round gives the reason.
                Waited::Again | Waited::Late => {}
                Waited::DryRun => return Ok(()),
            },
        }
    }
}

/// [`Advice::of`], unless it is a rejoin that can lose writes. Only the nodes can tell that.
async fn advise(clusters: &Clusters, statuses: &[Status], silent: &[String]) -> (Advice, String) {
    let (advice, why) = Advice::of(statuses, silent);
    let Advice::Take(Step::Failback(name) | Step::Rejoin(name)) = advice.clone() else {
        return (advice, why);
    };
    match fence::at_risk(clusters, statuses, &name).await {
        Ok(names) if names.is_empty() => (advice, why),
        Ok(names) => (Advice::Stop(Obstacle::Choice), format!("{}. {why}", fence::risk(names))),
        Err(error) => (Advice::Stop(Obstacle::Down), format!("{error:#}")),
    }
}

/// The statuses, and a line for each silent cluster. This waits for new heartbeats.
async fn read(clusters: &Clusters, known: &[Known]) -> anyhow::Result<(Vec<Status>, Vec<String>)> {
    let answers = fresh::ask_all(known).await;
    if answers.reports.is_empty() {
        return Err(Exit::error(exit::CANNOT_CONNECT, answers.silent.join("; ")));
    }
    let statuses = Vec::from_iter(answers.reports.into_iter().map(|one| one.status));
    // A cluster that nobody has asked must not pass as healthy, or as lost.
    for peer in statuses.iter().flat_map(|status| &status.map.peers) {
        if !clusters.listed.iter().any(|it| it.id == peer.id) {
            return Err(Exit::usage(format!("add cluster `{}` to the state file", peer.name)));
        }
    }
    Ok((statuses, answers.silent))
}

fn confirm() -> anyhow::Result<()> {
    let is_attended = io::stdin().is_terminal() && io::stderr().is_terminal();
    ensure!(is_attended, "nothing was changed: pass --yes to take this step and the later ones");
    eprint!("Take this step? [y/N] ");
    let mut answer = String::new();
    io::stdin().read_line(&mut answer)?;
    let is_yes = matches!(answer.trim().to_lowercase().as_str(), "y" | "yes");
    ensure!(is_yes, "not confirmed: the step was not taken");
    Ok(())
}

/// Ends with what is left to the operator. The notes name the files of an automatic return.
fn conclude(statuses: &[Status], report: &mut Report) {
    let mut lines = Vec::new();
    for status in statuses {
        let notices = status.health.iter().flat_map(|health| &health.notices);
        lines.extend(notices.map(|notice| format!("note from `{}`: {notice}", status.map.name)));
    }
    let regions = Regions::of(statuses);
    let homes = statuses.iter().flat_map(|status| status.homes());
    let former = homes.filter_map(|it| regions.home(&it.namespace)?.failed_over_from);
    for id in BTreeSet::from_iter(former) {
        if let Some(status) = statuses.iter().find(|it| it.map.cluster == id) {
            let failback = Action::Failback(status.map.name.clone());
            lines.push(format!("the homes stay where they are: {failback} moves them back"));
        }
    }
    for saved in &report.saved {
        lines.extend(saved.warnings.iter().map(|it| format!("warning: {}: {it}", saved.file)));
        if saved.records > 0 && saved.acknowledged != Acknowledged::None {
            let advice = saved.acknowledged.advice(&saved.file);
            lines.push(format!("warning: {} has writes that were cut off; {advice}", saved.file));
        }
    }
    lines.into_iter().for_each(|line| report.say(line));
}
