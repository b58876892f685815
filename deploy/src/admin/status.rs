//! `flotilla status`: prints a summary, and the status of each cluster. Exit code 1 when PD reports
//! a problem, or 5 when `--wait` has timed out.

mod disks;
mod groups;
pub mod homes;
mod option_differences;
pub mod safe_time;
mod transfers;

use crate::admin::find::{self, Answers, ClusterArgs, ClusterReport, Known};
use crate::admin::regions::link_summary;
use crate::admin::status::option_differences::Difference;
use crate::admin::{fresh, namespace};
use crate::{exit, serve};
use clap::Args;
use flotilla_failover::status::FailoverStatus;
use flotilla_topology::api::{ClusterStatus, NodeInfo, Status};
use flotilla_topology::ids::Role;
use flotilla_topology::regions::{Crisis, Regions, Summary};
use flotilla_topology::units::{counted, parse_duration};
use futures::future::join_all;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write;
use std::process::ExitCode;
use std::time::Duration;

/// What `flotilla status` takes.
#[derive(Debug, Args)]
pub struct StatusArgs {
    #[command(flatten)]
    place: ClusterArgs,
    /// Show only this cluster, by name or id. The summary and any crisis still cover all clusters.
    #[arg(long, value_name = "CLUSTER")]
    cluster: Option<String>,
    /// Print the full status reported by each PD, as JSON.
    #[arg(long)]
    json: bool,
    /// List the size and load of every group, not only of the largest and the busiest.
    #[arg(long)]
    groups: bool,
    /// Wait until all clusters are healthy, as confirmed by new heartbeats of every member.
    #[arg(long)]
    wait: bool,
    /// How long --wait waits before it prints the problems and exits with code 5.
    #[arg(long, default_value = "600s", value_parser = parse_duration, requires = "wait")]
    timeout: Duration,
}

/// Runs `flotilla status`.
pub fn run(args: StatusArgs) -> anyhow::Result<ExitCode> {
    let known = args.place.clusters()?;
    let only = args.cluster.as_deref();
    let is_final = |all: &Answers| is_healthy(all, only) || all.check_cluster(only).is_err();
    let (answers, overall, failover, transfers) = serve::block_on(async {
        let mut answers = match args.wait {
            true => fresh::wait_until(&known, args.timeout, is_final).await,
            false => find::ask_all(known.clone()).await,
        };
        answers.check_cluster(only)?;
        join_all(answers.reports.iter_mut().map(ClusterReport::add_key_names)).await;
        let overall = Overall::of(&answers, &known, only);
        answers.keep_only(only);
        let failover = join_all(answers.reports.iter().map(homes::status_of)).await;
        let transfers =
            join_all(answers.reports.iter().map(|one| transfers::of(&one.status))).await;
        anyhow::Ok((answers, overall, failover, transfers))
    })?;
    let (reports, healthy) = (&answers.reports, overall.healthy);
    if args.json {
        let clusters: Vec<&Status> = reports.iter().map(|one| &one.status).collect();
        let (crises, silent) = (&overall.crises, &answers.silent);
        let names = reports.iter().map(|one| &one.status.map.name);
        let by_name = || names.clone().zip(&transfers);
        let outrun: BTreeMap<_, _> = by_name().map(|(name, it)| (name, &it.outrun)).collect();
        let transfers: BTreeMap<_, _> = by_name().map(|(name, it)| (name, &it.running)).collect();
        let failover: BTreeMap<_, _> = names.zip(&failover).collect();
        let value = json!({
            "healthy": healthy, "crises": crises, "clusters": clusters, "silent": silent,
            "failover": failover, "transfers": transfers, "outrun": outrun,
            "option_differences": differences(reports), "summary": overall.summary,
        });
        println!("{}", serde_json::to_string_pretty(&value)?);
    } else {
        print!("{}", text(&overall, reports, &failover, &transfers, args.groups)?);
    }
    if args.wait && !healthy && answers.silent.is_empty() {
        eprintln!("flotilla: not healthy after {:?}", args.timeout);
        return Ok(ExitCode::from(exit::TIMED_OUT));
    }
    Ok(answers.code(healthy))
}

/// What follows from the answers of all clusters, also of those that `--cluster` hides.
struct Overall {
    healthy: bool,
    /// `None` if no PD has answered.
    summary: Option<Summary>,
    crises: Vec<Crisis>,
}

impl Overall {
    fn of(answers: &Answers, known: &[Known], only: Option<&str>) -> Overall {
        let silent = known.iter().filter(|it| answers.is_silent(it)).map(|it| it.name.clone());
        let (silent, regions) = (Vec::from_iter(silent), regions(answers));
        let summary = (!answers.reports.is_empty()).then(|| regions.summary(&silent));
        Overall { healthy: is_healthy(answers, only), summary, crises: regions.crises() }
    }
}

fn is_healthy(answers: &Answers, only: Option<&str>) -> bool {
    let shown = Vec::from_iter(answers.reports.iter().filter(|one| one.is_shown(only)));
    let is_complete = if only.is_some() { !shown.is_empty() } else { answers.silent.is_empty() };
    is_complete
        && shown.iter().all(|one| one.status.problems.is_empty())
        && regions(answers).crises().is_empty()
}

fn regions(answers: &Answers) -> Regions<'_> {
    Regions::of(answers.reports.iter().map(|one| &one.status))
}

fn differences(reports: &[ClusterReport]) -> Vec<Difference<'_>> {
    option_differences::among(&Vec::from_iter(reports.iter().map(|one| &one.status.cluster)))
}

fn text(
    overall: &Overall,
    reports: &[ClusterReport],
    failover: &[Option<FailoverStatus>],
    transfers: &[transfers::Transfers],
    all_groups: bool,
) -> Result<String, std::fmt::Error> {
    let mut out = String::new();
    let Some(summary) = &overall.summary else { return Ok(out) };
    writeln!(out, "writes: {}", summary.writes.text)?;
    writeln!(out, "loss:   {}", summary.loss.text)?;
    writeln!(out, "next:   {}", summary.next.text)?;
    writeln!(out)?;
    for ((one, failover), transfers) in reports.iter().zip(failover).zip(transfers) {
        let groups = groups::lines(&one.status, all_groups);
        let groups = [super::namespace::size::status_lines(&one.status), groups].concat();
        let groups = [disks::lines(&one.status), groups].concat();
        let consequences = summary.consequences.get(&one.status.map.name);
        let consequences = consequences.map(Vec::as_slice).unwrap_or_default();
        cluster(&mut out, &one.status, failover.as_ref(), &groups, consequences)?;
        for transfer in transfers.unlisted(&one.status) {
            writeln!(out, "  {transfer}")?;
        }
        for outrun in &transfers.outrun {
            writeln!(out, "  warning: {outrun}")?;
        }
    }
    for difference in differences(reports) {
        writeln!(out, "warning: {difference}")?;
    }
    for crisis in &overall.crises {
        writeln!(out, "crisis: {}", crisis.text)?;
    }
    Ok(out)
}

/// One cluster, for people. `consequences` are the indexes of the problems to list last.
pub fn cluster(
    out: &mut String,
    status: &ClusterStatus,
    failover: Option<&FailoverStatus>,
    group_lines: &[String],
    consequences: &[usize],
) -> std::fmt::Result {
    let map = &status.map;
    writeln!(
        out,
        "cluster {} (id {}): {}, {}, map epoch {}, format level {}",
        map.name,
        map.cluster,
        counted(map.nodes.len(), "node"),
        counted(map.groups.len(), "group"),
        map.epoch,
        map.level
    )?;
    for node in &map.nodes {
        writeln!(out, "  {}", node_line(status, node))?;
    }
    for syncer in &map.syncers {
        let (name, datacenter) = (&syncer.name, &syncer.datacenter);
        writeln!(out, "  syncer {name} in {datacenter}: {}", up(syncer.alive))?;
    }
    let members = status.health.iter().flat_map(|health| &health.members);
    for pd in members.filter(|member| member.role == Role::Pd) {
        let role = if pd.leads { "leader" } else { "standby" };
        writeln!(out, "  pd {}: {}, {role}", pd.name, up(pd.alive))?;
    }
    for line in [namespace::status_lines(map), group_lines.to_vec(), homes::homes(status)].concat()
    {
        writeln!(out, "  {line}")?;
    }
    for line in failover.into_iter().flat_map(|it| homes::automatic(it, map.cluster)) {
        writeln!(out, "  {line}")?;
    }
    for link in link_summary::outgoing(status) {
        let backlog = link.backlog_in_words();
        writeln!(
            out,
            "  link to {}: {}, lag {} (last minute p50 {} p99 {}), backlog {backlog}, {}",
            link.to,
            link.state_word(),
            link.lag_shown(),
            link_summary::shown_or_dash(link.lag_p50_seconds),
            link_summary::shown_or_dash(link.lag_p99_seconds),
            link.compared()
        )?;
    }
    for line in safe_time::status_lines(status) {
        writeln!(out, "  {line}")?;
    }
    for notice in status.health.iter().flat_map(|health| &health.notices) {
        writeln!(out, "  note: {notice}")?;
    }
    if status.health.is_none() {
        writeln!(out, "  note: PD runs release 0.1.0, which holds the format level at 1")?;
    }
    if status.problems.is_empty() {
        writeln!(out, "  healthy")?;
    }
    for (index, problem) in status.problems.iter().enumerate() {
        if !consequences.contains(&index) {
            writeln!(out, "  problem: {problem}")?;
        }
    }
    if !consequences.is_empty() {
        writeln!(out, "  consequences, which need no step of their own:")?;
    }
    for problem in consequences.iter().filter_map(|index| status.problems.get(*index)) {
        writeln!(out, "  problem: {problem}")?;
    }
    Ok(())
}

fn node_line(status: &ClusterStatus, node: &NodeInfo) -> String {
    // The map's leader hints outlive a lost quorum.
    let replicas = status.map.groups.iter().flat_map(|it| it.replicas.iter().chain(&it.former));
    let here: BTreeSet<_> = replicas.filter(|it| it.node == node.name).map(|it| it.id).collect();
    let led = status.replicas.iter().filter(|it| it.leads && here.contains(&it.replica)).count();
    format!(
        "node {} in {}: {}, leads {}, clients at {} (cluster port {})",
        node.name,
        node.datacenter,
        up(node.alive),
        counted(led, "group"),
        node.addresses.resp,
        node.addresses.cluster_resp
    )
}

fn up(alive: bool) -> &'static str {
    if alive { "up" } else { "DOWN" }
}
