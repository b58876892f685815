//! `flotilla member`: lists the nodes and syncers of clusters, and replaces or removes lost ones.
//!
//! `list` uses the read-only HTTP ports. The other subcommands call a PD's RPC port with a client
//! certificate. Exit code 1 when PD refuses, 3 when no PD responds.

use crate::admin::find::{self, Where};
use crate::admin::lag::columns;
use crate::admin::link::{self, Operator};
use crate::exit::Exit;
use crate::serve;
use clap::{Args, Subcommand, ValueEnum};
use flotilla_topology::api::{ClusterMap, PdRequest};
use std::process::ExitCode;

/// What `flotilla member` takes.
#[derive(Debug, Args)]
pub struct MemberArgs {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// List the nodes and syncers of every cluster.
    List(ListArgs),
    /// Rebuild the replicas of a permanently lost node on other nodes. Refused while the node is
    /// alive, and for groups that have lost their quorum.
    Replace(ReplaceArgs),
    /// Remove a node or syncer from the cluster. Refused while it is alive, or while a node still
    /// hosts replicas.
    Remove(RemoveArgs),
}

#[derive(Debug, Args)]
struct ListArgs {
    #[command(flatten)]
    place: Where,
    /// Print as JSON.
    #[arg(long)]
    json: bool,
}

#[derive(Debug, Args)]
struct ReplaceArgs {
    /// Name of the lost node.
    name: String,
    #[command(flatten)]
    operator: Operator,
}

#[derive(Debug, Args)]
struct RemoveArgs {
    /// Name of the node or syncer.
    name: String,
    /// Role of the member. Required if a node and a syncer share the name.
    #[arg(long)]
    role: Option<Member>,
    #[command(flatten)]
    operator: Operator,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Member {
    Node,
    Syncer,
}

/// Runs `flotilla member`.
pub fn run(args: MemberArgs) -> anyhow::Result<ExitCode> {
    match args.command {
        Command::List(args) => list(&args),
        Command::Replace(args) => replace(&args),
        Command::Remove(args) => remove(args),
    }
}

fn replace(args: &ReplaceArgs) -> anyhow::Result<ExitCode> {
    let dry_run = args.operator.dry_run;
    let (addresses, files) = args.operator.find(None)?;
    serve::block_on(async {
        loop {
            let request = PdRequest::ReplaceNode { name: args.name.clone(), dry_run };
            // PD does as much at a time as it can store at once.
            let (lines, done) = link::ask(addresses.clone(), files.clone(), request).await?;
            link::print_plan(&lines, !dry_run);
            if done || dry_run {
                return anyhow::Ok(());
            }
        }
    })?;
    Ok(ExitCode::SUCCESS)
}

fn remove(args: RemoveArgs) -> anyhow::Result<ExitCode> {
    let RemoveArgs { name, role, operator } = args;
    if operator.dry_run {
        return Err(Exit::usage(
            "`member remove` has no dry run: a removed member registers again when it is restarted",
        ));
    }
    let (addresses, files) = operator.find(None)?;
    let line = serve::block_on(async {
        let status = link::status(addresses.clone(), files.clone()).await?;
        let cluster = &status.map.name;
        let Some(request) = removal(&status.map, &name, role)? else {
            return Ok(format!("`{name}` is not a member of cluster `{cluster}`: nothing changes"));
        };
        link::call(addresses, files, request).await?;
        anyhow::Ok(format!("removed `{name}` from cluster `{cluster}`"))
    })?;
    println!("{line}");
    Ok(ExitCode::SUCCESS)
}

/// What to ask PD for; `None` when nobody has that name.
fn removal(
    map: &ClusterMap,
    name: &str,
    role: Option<Member>,
) -> anyhow::Result<Option<PdRequest>> {
    let may_be = |member| role.is_none_or(|role| role == member);
    let node = may_be(Member::Node) && map.nodes.iter().any(|node| node.name == name);
    let syncer = may_be(Member::Syncer) && map.syncers.iter().any(|syncer| syncer.name == name);
    let name = name.to_owned();
    match (node, syncer) {
        (true, true) => Err(Exit::usage(format!(
            "both a node and a syncer are named `{name}`: choose one with --role"
        ))),
        (true, false) => Ok(Some(PdRequest::RemoveNode { name })),
        (false, true) => Ok(Some(PdRequest::RemoveSyncer { name })),
        (false, false) => Ok(None),
    }
}

fn list(args: &ListArgs) -> anyhow::Result<ExitCode> {
    let known = args.place.clusters()?;
    let answers = serve::block_on(async { Ok(find::ask_all(known).await) })?;
    let all: Vec<&ClusterMap> = answers.told.iter().map(|one| &one.status.map).collect();
    if args.json {
        let of = |map: &&ClusterMap| serde_json::json!({ "cluster": map.name, "nodes": map.nodes, "syncers": map.syncers });
        let all: Vec<serde_json::Value> = all.iter().map(of).collect();
        println!("{}", serde_json::to_string_pretty(&all)?);
    } else if !all.is_empty() {
        print!("{}", table(&all));
    }
    Ok(answers.code(true))
}

/// Groups are those whose replica a node carries, or whose learner a syncer holds.
fn table(all: &[&ClusterMap]) -> String {
    let head = ["cluster", "role", "name", "datacenter", "state", "groups"];
    let mut rows = vec![head.map(str::to_owned)];
    let up = |alive| if alive { "up" } else { "DOWN" };
    for map in all {
        let mut row = |role: &str, name: &str, datacenter: &str, alive, groups: usize| {
            let groups = groups.to_string();
            let cells = [map.name.as_str(), role, name, datacenter, up(alive), &groups];
            rows.push(cells.map(str::to_owned));
        };
        for node in &map.nodes {
            let replicas = map.groups.iter().flat_map(|group| &group.replicas);
            let carried = replicas.filter(|replica| replica.node == node.name).count();
            row("node", &node.name, &node.datacenter, node.alive, carried);
        }
        for syncer in &map.syncers {
            let learners = map.groups.iter().flat_map(|group| &group.learners);
            let held = learners.filter(|learner| learner.syncer == syncer.name).count();
            row("syncer", &syncer.name, &syncer.datacenter, syncer.alive, held);
        }
    }
    columns(&rows)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parses;
    use flotilla_topology::api::{NodeAddresses, NodeInfo, SyncerInfo};
    use flotilla_topology::ids::ClusterId;

    #[test]
    fn it_must_be_clear_which_member_and_whom_to_ask() {
        for good in [
            "list --state s.json",
            "list --pd h:1 --json",
            "remove n1 --state s.json --cluster east",
            "replace n1 --state s.json --dry-run",
            "remove s1 --role syncer --pd-rpc h:1 --ca a --cert b --key c",
        ] {
            assert!(parses::<MemberArgs>(good), "{good}");
        }
        for bad in
            ["remove", "replace", "remove n1 --pd-rpc h:1", "remove n1 --role pd --state s.json"]
        {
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
        let asks = |name: &str, role| removal(&map, name, role).ok();
        let node = |name: &str| Some(Some(PdRequest::RemoveNode { name: name.into() }));
        let syncer = |name: &str| Some(Some(PdRequest::RemoveSyncer { name: name.into() }));
        assert_eq!((asks("a", None), asks("c", None)), (node("a"), syncer("c")));
        assert_eq!(asks("b", None), None, "it is asked which");
        assert_eq!(asks("b", Some(Member::Node)), node("b"));
        assert_eq!(asks("b", Some(Member::Syncer)), syncer("b"));
        assert_eq!((asks("d", None), asks("a", Some(Member::Syncer))), (Some(None), Some(None)));
        assert_eq!(table(&[&map]).lines().count(), 5);
    }
}
