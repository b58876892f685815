//! `flotilla member`: lists the nodes, syncers and PDs of clusters, checks whether one may be
//! stopped, drains a node, and replaces or removes lost ones.
//!
//! `list` and `ok-to-stop` use the read-only HTTP ports. The other subcommands call a PD's RPC port
//! with a client certificate. Exit code 1 when PD refuses, 3 when no PD responds.

mod force_recover;
mod ok_to_stop;

use crate::admin::find::Selection;
use crate::admin::operations::{Submission, submit};
use crate::admin::pds::{self, Operator};
use crate::admin::table::columns;
use crate::exit::Exit;
use crate::serve;
use clap::{Args, Subcommand, ValueEnum};
use flotilla_topology::api::{ClusterStatus, MemberHealth, PdRequest, ScheduleRequest};
use flotilla_topology::ids::Role;
use ok_to_stop::OkToStopArgs;
use std::process::ExitCode;

/// What `flotilla member` takes.
#[derive(Debug, Args)]
pub struct MemberArgs {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// List the nodes, syncers and PDs of every cluster, with their numbers of groups.
    List(ListArgs),
    /// Check whether a node, syncer, PD or witness can be stopped now without interrupting service
    /// in any region. Exit code 0 means yes, and 1 means no.
    OkToStop(OkToStopArgs),
    /// Move all replicas off a node and place no more on it, so that it can be stopped and
    /// removed. Returns when the node is empty.
    Drain(DrainArgs),
    /// Rebuild the replicas of a permanently lost node on other nodes. Refused while the node is
    /// alive, and for groups that have lost their quorum.
    Replace(ReplaceArgs),
    /// Remove a node, syncer or PD from the cluster. Refused while it is alive, or while a node
    /// still hosts replicas.
    Remove(RemoveArgs),
    /// Bring back the groups that have lost their majority for good, from their most advanced
    /// survivors. Can lose acknowledged writes. Without --yes, only prints what would be lost, and
    /// what the other clusters have.
    ForceRecover(force_recover::ForceRecoverArgs),
}

#[derive(Debug, Args)]
struct ListArgs {
    #[command(flatten)]
    place: Selection,
    /// Print as JSON.
    #[arg(long)]
    json: bool,
}

#[derive(Debug, Args)]
struct DrainArgs {
    /// Name of the node.
    name: String,
    /// Cancel the drain, or let a drained node have replicas again.
    #[arg(long)]
    cancel: bool,
    #[command(flatten)]
    submission: Submission,
}

#[derive(Debug, Args)]
struct ReplaceArgs {
    /// Name of the lost node.
    name: String,
    /// Print as JSON.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    operator: Operator,
}

#[derive(Debug, Args)]
struct RemoveArgs {
    /// Name of the node, syncer or PD.
    name: String,
    /// Role of the member. Required if members of different roles share the name.
    #[arg(long)]
    role: Option<Member>,
    /// Print as JSON.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    operator: Operator,
}

/// The values of `--role`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Member {
    Node,
    Syncer,
    Pd,
}

/// Runs `flotilla member`.
pub fn run(args: MemberArgs) -> anyhow::Result<ExitCode> {
    match args.command {
        Command::List(args) => list(&args),
        Command::OkToStop(args) => ok_to_stop::run(&args),
        Command::Drain(DrainArgs { name: node, cancel, submission }) => match cancel {
            true => submit(&submission, ScheduleRequest::Undrain { node }),
            false => submit(&submission, ScheduleRequest::Drain { node }),
        },
        Command::Replace(args) => replace(&args),
        Command::Remove(args) => remove(args),
        Command::ForceRecover(args) => force_recover::run(&args),
    }
}

fn replace(args: &ReplaceArgs) -> anyhow::Result<ExitCode> {
    let dry_run = args.operator.dry_run;
    let (pds, hints) = args.operator.find(None)?;
    let (changed, lines) = serve::block_on(async {
        let status = pds.status().await?;
        let mut all = Vec::new();
        loop {
            let request = PdRequest::ReplaceNode { name: args.name.clone(), dry_run };
            // PD does as much at a time as it can store at once.
            let (lines, done) = pds.operate(request).await?;
            let lines = hints.complete_all(&lines);
            if !args.json {
                pds::print_plan(&lines, !dry_run);
            }
            all.extend(lines);
            if done || dry_run {
                let mut replicas = status.map.groups.iter().flat_map(|group| &group.replicas);
                return anyhow::Ok((replicas.any(|replica| replica.node == args.name), all));
            }
        }
    })
    .map_err(|error| hints.complete_error(error))?;
    if args.json {
        print_json(changed, dry_run, &lines)?;
    }
    Ok(ExitCode::SUCCESS)
}

fn remove(args: RemoveArgs) -> anyhow::Result<ExitCode> {
    let RemoveArgs { name, role, json, operator } = args;
    let (pds, hints) = operator.find(None)?;
    let (changed, line) = serve::block_on(async {
        let status = pds.status().await?;
        let cluster = &status.map.name;
        let Some(request) = removal(&status, &name, role)? else {
            let line = format!("`{name}` is not a member of cluster `{cluster}`: nothing changes");
            return Ok((false, line));
        };
        if operator.dry_run {
            check_removable(&status, &request)?;
            return Ok((true, format!("`{name}` can be removed from cluster `{cluster}`")));
        }
        pds.call(request).await?;
        anyhow::Ok((true, format!("removed `{name}` from cluster `{cluster}`")))
    })
    .map_err(|error| hints.complete_error(error))?;
    match json {
        true => print_json(changed, operator.dry_run, &[line])?,
        false => pds::print_plan(&[line], !operator.dry_run),
    }
    Ok(ExitCode::SUCCESS)
}

fn print_json(changed: bool, dry_run: bool, lines: &[String]) -> anyhow::Result<()> {
    let report = serde_json::json!({ "changed": changed, "dry_run": dry_run, "plan": lines });
    println!("{}", serde_json::to_string_pretty(&report)?);
    Ok(())
}

/// Refuses as PD would. The request has no dry run, because release 0.1.0 would ignore the flag.
fn check_removable(status: &ClusterStatus, request: &PdRequest) -> anyhow::Result<()> {
    let map = &status.map;
    let (name, is_alive) = match request {
        PdRequest::RemoveNode { name } => {
            let all = map.groups.iter().flat_map(|it| it.replicas.iter().chain(&it.former));
            let count = all.filter(|replica| replica.node == *name).count();
            anyhow::ensure!(
                count == 0,
                "node `{name}` hosts {count} replicas: empty it with `flotilla member drain {name}`"
            );
            (name, map.node(name).is_some_and(|node| node.alive))
        }
        PdRequest::RemoveSyncer { name } => {
            (name, map.syncers.iter().any(|syncer| syncer.name == *name && syncer.alive))
        }
        PdRequest::RemovePd { name } => (name, pds(status).any(|pd| pd.name == *name && pd.alive)),
        _ => return Ok(()),
    };
    anyhow::ensure!(!is_alive, "`{name}` is alive: stop it first");
    Ok(())
}

/// The request that removes a member; `None` if there is none of that name.
fn removal(
    status: &ClusterStatus,
    name: &str,
    role: Option<Member>,
) -> anyhow::Result<Option<PdRequest>> {
    let (map, may_be) = (&status.map, |member| role.is_none_or(|role| role == member));
    let node = may_be(Member::Node) && map.node(name).is_some();
    let syncer = may_be(Member::Syncer) && map.syncers.iter().any(|syncer| syncer.name == name);
    let pd = may_be(Member::Pd) && pds(status).any(|pd| pd.name == name);
    let name = name.to_owned();
    match (node, syncer) {
        (true, true) => Err(Exit::usage(format!(
            "both a node and a syncer are named `{name}`: choose one with --role"
        ))),
        (true, false) => Ok(Some(PdRequest::RemoveNode { name })),
        (false, true) => Ok(Some(PdRequest::RemoveSyncer { name })),
        // Last, so that a command that named a node or syncer before PDs were members still does.
        (false, false) => Ok(pd.then_some(PdRequest::RemovePd { name })),
    }
}

fn pds(status: &ClusterStatus) -> impl Iterator<Item = &MemberHealth> {
    let members = status.health.iter().flat_map(|health| &health.members);
    members.filter(|member| member.role == Role::Pd)
}

fn list(args: &ListArgs) -> anyhow::Result<ExitCode> {
    let answers = args.place.answers()?;
    let all: Vec<&ClusterStatus> = answers.reports.iter().map(|one| &one.status.cluster).collect();
    if args.json {
        let of = |status: &&ClusterStatus| {
            let (map, pds) = (&status.map, pds(status).collect::<Vec<_>>());
            serde_json::json!({
                "cluster": map.name, "nodes": map.nodes, "syncers": map.syncers, "pds": pds,
                "drained": map.placement.drained,
            })
        };
        let all: Vec<serde_json::Value> = all.iter().map(of).collect();
        println!("{}", serde_json::to_string_pretty(&all)?);
    } else if !all.is_empty() {
        print!("{}", table(&all));
    }
    Ok(answers.code(true))
}

/// Groups are those whose replica a node carries, or whose learner a syncer holds.
fn table(all: &[&ClusterStatus]) -> String {
    let head = ["cluster", "role", "name", "datacenter", "state", "groups"];
    let mut rows = vec![head.map(str::to_owned)];
    let up = |alive| if alive { "up" } else { "DOWN" };
    for status in all {
        let map = &status.map;
        let mut row = |role: &str, name: &str, datacenter: &str, state: &str, groups: usize| {
            let groups = groups.to_string();
            let cells = [map.name.as_str(), role, name, datacenter, state, &groups];
            rows.push(cells.map(str::to_owned));
        };
        for node in &map.nodes {
            let replicas = map.groups.iter().flat_map(|group| &group.replicas);
            let carried = replicas.filter(|replica| replica.node == node.name).count();
            let drain = match map.placement.drained.contains(&node.name) {
                true if carried > 0 => ", draining",
                true => ", drained",
                false => "",
            };
            let state = format!("{}{drain}", up(node.alive));
            row("node", &node.name, &node.datacenter, &state, carried);
        }
        for syncer in &map.syncers {
            let learners = map.groups.iter().flat_map(|group| &group.learners);
            let held = learners.filter(|learner| learner.syncer == syncer.name).count();
            row("syncer", &syncer.name, &syncer.datacenter, up(syncer.alive), held);
        }
        for pd in pds(status) {
            row("pd", &pd.name, "-", up(pd.alive), 0);
        }
    }
    columns(&rows)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parses;
    use flotilla_topology::api::{ClusterMap, NodeAddresses, NodeInfo, SyncerInfo};
    use flotilla_topology::ids::ClusterId;

    #[test]
    fn it_must_be_clear_which_member_and_whom_to_ask() {
        for good in [
            "list --state s.json",
            "list --pd h:1 --json",
            "ok-to-stop n1 --pd h:1",
            "ok-to-stop p --role pd --cluster east --wait --timeout 30s --json",
            "remove n1 --state s.json --cluster east",
            "replace n1 --state s.json --dry-run",
            "drain n1 --state s.json --cancel --json",
            "remove s1 --role syncer --pd-rpc h:1 --ca a --cert b --key c",
        ] {
            assert!(parses::<MemberArgs>(good), "{good}");
        }
        for bad in [
            "remove",
            "replace",
            "remove n1 --pd-rpc h:1",
            "remove n1 --role client --state s.json",
            "ok-to-stop",
            "ok-to-stop n1 --timeout 5s",
        ] {
            assert!(!parses::<MemberArgs>(bad), "{bad}");
        }
    }

    #[test]
    fn a_name_that_two_have_is_not_guessed() {
        let mut map = ClusterMap::new(ClusterId(1), "east");
        for name in ["a", "b"] {
            map.nodes.push(NodeInfo {
                name: name.into(),
                datacenter: "e1".into(),
                addresses: NodeAddresses::default(),
                advertise: Default::default(),
                alive: false,
            });
        }
        for name in ["b", "c"] {
            let [rpc, link, http] = Default::default();
            let (name, datacenter) = (name.into(), "e1".into());
            map.syncers.push(SyncerInfo { name, datacenter, rpc, link, http, alive: true });
        }
        let status =
            ClusterStatus { map, replicas: vec![], links: vec![], problems: vec![], health: None };
        let asks = |name: &str, role| removal(&status, name, role).ok();
        let node = |name: &str| Some(Some(PdRequest::RemoveNode { name: name.into() }));
        let syncer = |name: &str| Some(Some(PdRequest::RemoveSyncer { name: name.into() }));
        assert_eq!((asks("a", None), asks("c", None)), (node("a"), syncer("c")));
        assert_eq!(asks("b", None), None, "it is asked which");
        assert_eq!(asks("b", Some(Member::Node)), node("b"));
        assert_eq!(asks("b", Some(Member::Syncer)), syncer("b"));
        assert_eq!((asks("d", None), asks("a", Some(Member::Syncer))), (Some(None), Some(None)));
        assert_eq!(table(&[&status]).lines().count(), 5);
    }
}
