//! `flotilla status`: prints the status of each cluster. Exit code 1 when PD reports a problem,
//! or 5 when `--wait` has timed out.

use crate::admin::disk_status;
use crate::admin::find::{self, Answers, ClusterArgs, ClusterReport};
use crate::admin::home_status;
use crate::admin::option_differences::{self, Difference};
use crate::admin::{fresh, group_status, link_summary, namespace, safe_time, transfers};
use crate::{exit, serve};
use clap::Args;
use flotilla_failover::status::FailoverStatus;
use flotilla_topology::api::{ClusterStatus, NodeInfo, Status};
use flotilla_topology::ids::Role;
use flotilla_topology::regions::{Crisis, Regions};
use flotilla_topology::units::parse_duration;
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
    let (answers, failover, transfers) = serve::block_on(async {
        let mut answers = match args.wait {
            true => fresh::wait_until(&known, args.timeout, is_healthy).await,
            false => find::ask_all(known).await,
        };
        join_all(answers.reports.iter_mut().map(ClusterReport::add_key_names)).await;
        let failover = join_all(answers.reports.iter().map(home_status::status_of)).await;
        let transfers =
            join_all(answers.reports.iter().map(|one| transfers::of(&one.status))).await;
        Ok((answers, failover, transfers))
    })?;
    let (reports, healthy) = (&answers.reports, is_healthy(&answers));
    if args.json {
        let clusters: Vec<&Status> = reports.iter().map(|one| &one.status).collect();
        let (crises, silent) = (crises(reports), &answers.silent);
        let names = reports.iter().map(|one| &one.status.map.name);
        let by_name = || names.clone().zip(&transfers);
        let outrun: BTreeMap<_, _> = by_name().map(|(name, it)| (name, &it.outrun)).collect();
        let transfers: BTreeMap<_, _> = by_name().map(|(name, it)| (name, &it.running)).collect();
        let failover: BTreeMap<_, _> = names.zip(&failover).collect();
        let value = json!({
            "healthy": healthy, "crises": crises, "clusters": clusters, "silent": silent,
            "failover": failover, "transfers": transfers, "outrun": outrun,
            "option_differences": differences(reports),
        });
        println!("{}", serde_json::to_string_pretty(&value)?);
    } else {
        print!("{}", text(reports, &failover, &transfers, args.groups)?);
    }
    if args.wait && !healthy && answers.silent.is_empty() {
        eprintln!("flotilla: not healthy after {:?}", args.timeout);
        return Ok(ExitCode::from(exit::TIMED_OUT));
    }
    Ok(answers.code(healthy))
}

fn is_healthy(answers: &Answers) -> bool {
    answers.silent.is_empty()
        && answers.reports.iter().all(|one| one.status.problems.is_empty())
        && crises(&answers.reports).is_empty()
}

fn crises(reports: &[ClusterReport]) -> Vec<Crisis> {
    Regions::of(reports.iter().map(|one| &one.status)).crises()
}

fn differences(reports: &[ClusterReport]) -> Vec<Difference<'_>> {
    option_differences::among(&Vec::from_iter(reports.iter().map(|one| &one.status.cluster)))
}

fn text(
    reports: &[ClusterReport],
    failover: &[Option<FailoverStatus>],
    transfers: &[transfers::Transfers],
    all_groups: bool,
) -> Result<String, std::fmt::Error> {
    let mut out = String::new();
    for ((one, failover), transfers) in reports.iter().zip(failover).zip(transfers) {
        let groups = group_status::lines(&one.status, all_groups);
        let groups = [super::namespace_size::status_lines(&one.status), groups].concat();
        let groups = [disk_status::lines(&one.status), groups].concat();
        cluster(&mut out, &one.status, failover.as_ref(), &groups)?;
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
    for crisis in crises(reports) {
        writeln!(out, "crisis: {}", crisis.text)?;
    }
    Ok(out)
}

/// One cluster, for people.
pub fn cluster(
    out: &mut String,
    status: &ClusterStatus,
    failover: Option<&FailoverStatus>,
    group_lines: &[String],
) -> std::fmt::Result {
    let map = &status.map;
    writeln!(
        out,
        "cluster {} (id {}): {} nodes, {} groups, map epoch {}, format level {}",
        map.name,
        map.cluster,
        map.nodes.len(),
        map.groups.len(),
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
    for line in
        [namespace::status_lines(map), group_lines.to_vec(), home_status::homes(status)].concat()
    {
        writeln!(out, "  {line}")?;
    }
    for line in failover.into_iter().flat_map(home_status::automatic) {
        writeln!(out, "  {line}")?;
    }
    for link in link_summary::outgoing(status) {
        writeln!(
            out,
            "  link to {}: {}, lag {} (last minute p50 {} p99 {}), backlog {} entries, {}",
            link.to,
            link.state_word(),
            link.lag_shown(),
            link_summary::shown_or_dash(link.lag_p50_seconds),
            link_summary::shown_or_dash(link.lag_p99_seconds),
            link.backlog_shown(),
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
    for problem in &status.problems {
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
        "node {} in {}: {}, leads {led} groups, clients at {} (cluster port {})",
        node.name,
        node.datacenter,
        up(node.alive),
        node.addresses.resp,
        node.addresses.cluster_resp
    )
}

fn up(alive: bool) -> &'static str {
    if alive { "up" } else { "DOWN" }
}
