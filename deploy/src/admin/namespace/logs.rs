//! `flotilla namespace snapshot` and `purge-log`: what nodes otherwise do by themselves, now.

use crate::admin::nodes;
use crate::admin::pds::{self, Operator};
use crate::admin::table::columns;
use crate::exit::{self, Exit};
use crate::serve;
use clap::Args;
use flotilla_net::tls::Tls;
use flotilla_net::transport::kinds;
use flotilla_topology::api::{ClusterMap, GroupInfo, LogAction, LogOutcome, LogRequest, NodeInfo};
use flotilla_topology::database::expand_name;
use flotilla_topology::features::Feature;
use flotilla_topology::ids::GroupId;
use futures::future::join_all;
use serde::Serialize;
use std::process::ExitCode;

/// Arguments of both subcommands.
#[derive(Debug, Args)]
pub struct LogArgs {
    /// Name of the namespace, or databases such as `0` or `0-15`.
    #[arg(required_unless_present = "group", conflicts_with = "group")]
    name: Option<String>,
    /// Id of a single group, in place of a namespace.
    #[arg(long, value_name = "ID")]
    group: Option<u32>,
    /// Print the result as JSON.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    operator: Operator,
}

#[derive(Default, Serialize)]
struct Outcomes {
    changed: bool,
    dry_run: bool,
    replicas: Vec<Replica>,
    /// One line for each node that has not done all that it was asked.
    failures: Vec<String>,
}

#[derive(Serialize)]
struct Replica {
    node: String,
    #[serde(flatten)]
    outcome: LogOutcome,
}

/// Runs one of the two. Exit code 6 if a replica could not be reached.
pub fn run(args: &LogArgs, action: LogAction) -> anyhow::Result<ExitCode> {
    let (pds, _) = args.operator.find(None)?;
    let (tls, dry_run) = (pds.tls()?, args.operator.dry_run);
    let outcomes = serve::block_on(async {
        let map = pds.status().await?.cluster.map;
        if !map.allows(Feature::CommandsOf020) {
            anyhow::bail!("this needs format level 2: finish the upgrade of the cluster first");
        }
        let groups = select(args, &map)?;
        let asked = map.nodes.iter().map(|node| {
            let hosted = groups.iter().filter(|it| it.replicas.iter().any(|r| r.node == node.name));
            let groups = hosted.map(|group| group.id).collect();
            ask(&tls, (&map, node), LogRequest { action, groups, dry_run })
        });
        let mut all = Outcomes { dry_run, ..Outcomes::default() };
        for (replicas, failure) in join_all(asked).await {
            all.replicas.extend(replicas);
            all.failures.extend(failure);
        }
        all.replicas.sort_by_key(|replica| replica.outcome.group);
        all.changed = all.replicas.iter().any(|it| it.outcome.after > it.outcome.before);
        Ok(all)
    })?;
    if args.json {
        println!("{}", serde_json::to_string_pretty(&outcomes)?);
    } else {
        print!("{}", table(action, &outcomes.replicas));
        pds::print_plan(&[], !dry_run);
    }
    outcomes.failures.iter().for_each(|line| eprintln!("flotilla: {line}"));
    Ok(if outcomes.failures.is_empty() { ExitCode::SUCCESS } else { exit::MOVING.into() })
}

fn select<'a>(args: &LogArgs, map: &'a ClusterMap) -> anyhow::Result<Vec<&'a GroupInfo>> {
    let exists = |name: &str| map.namespace_named(name).is_some();
    let names = args.name.iter().flat_map(|word| expand_name(word, exists));
    let namespaces = Vec::from_iter(names.filter_map(|name| Some(map.namespace_named(&name)?.id)));
    let chosen = |group: &&GroupInfo| {
        args.group.map(GroupId) == Some(group.id) || namespaces.contains(&group.namespace)
    };
    let groups: Vec<&GroupInfo> = map.groups.iter().filter(chosen).collect();
    if groups.is_empty() {
        let what = match &args.name {
            Some(name) => format!("namespace `{name}`"),
            None => format!("group {}", args.group.unwrap_or_default()),
        };
        return Err(Exit::error(exit::FAILED, format!("cluster `{}` has no {what}", map.name)));
    }
    Ok(groups)
}

async fn ask(
    tls: &Tls,
    (map, node): (&ClusterMap, &NodeInfo),
    request: LogRequest,
) -> (Vec<Replica>, Option<String>) {
    let (name, wanted) = (&node.name, request.groups.len());
    if wanted == 0 || !node.alive {
        return (Vec::new(), (wanted > 0).then(|| format!("node `{name}` is down")));
    }
    match nodes::call::<Vec<LogOutcome>>(tls, (map, node), kinds::LOG_ACTION, &request).await {
        Ok(outcomes) => {
            let missing = wanted.saturating_sub(outcomes.len());
            let failure = format!("node `{name}` does not run {missing} of the replicas");
            let replica = |outcome| Replica { node: name.clone(), outcome };
            (outcomes.into_iter().map(replica).collect(), (missing > 0).then_some(failure))
        }
        Err(error) => (Vec::new(), Some(exit::in_a_line(&error))),
    }
}

fn table(action: LogAction, replicas: &[Replica]) -> String {
    let head = match action {
        LogAction::Snapshot => ["group", "node", "snapshot was at", "now at", ""],
        LogAction::Purge => ["group", "node", "was purged to", "now to", "the rest is kept for"],
    };
    let row = |Replica { node, outcome }: &Replica| {
        let LogOutcome { group, before, after, held_by } = outcome;
        let held_by = held_by.clone().unwrap_or_default();
        [group.to_string(), node.clone(), before.to_string(), after.to_string(), held_by]
    };
    columns(
        &[head.map(str::to_owned)].into_iter().chain(replicas.iter().map(row)).collect::<Vec<_>>(),
    )
}
