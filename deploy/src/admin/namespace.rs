//! `flotilla namespace`: lists, creates and drops namespaces, and changes their sync and options.
//!
//! `list` uses the read-only HTTP ports. The other subcommands change state: they call a PD's RPC
//! port with a client certificate. Exit code 1 when PD refuses, 3 when no PD responds.

mod apply;
mod everywhere;
pub mod loading;
pub mod logs;
pub mod size;
mod split;

use crate::admin::find::Selection;
use crate::admin::namespace::apply::PARTITIONS_DEFAULT;
use crate::admin::namespace::everywhere::{Everywhere, namespaces};
use crate::admin::operations::{Submission, Submitted};
use crate::admin::pds::{self, Operator};
use crate::admin::questions;
use crate::admin::regions::home;
use crate::admin::regions::outlook::Outlook;
use crate::admin::restore::sync_guard;
use crate::admin::table::columns;
use crate::dry_run;
use crate::exit::Exit;
use crate::serve;
use clap::{Args, Subcommand, ValueEnum};
use flotilla_topology::api::{
    ClusterMap, LogAction, MaxSize, NamespaceInfo, NamespaceSpec, PdRequest, PdResponse, Placement,
    ScheduleRequest, Status,
};
use flotilla_topology::database::{database_number, join_names};
use flotilla_topology::policy::{Expiration, NamespaceOptions, PublishScope};
use flotilla_topology::regions::Change;
use flotilla_topology::routing::{PrefixRule, Routing};
use flotilla_topology::units::{counted, format_size};
use std::process::ExitCode;

/// What `flotilla namespace` takes.
#[derive(Debug, Args)]
pub struct NamespaceArgs {
    #[command(subcommand)]
    command: Command,
}

/// PD cannot see a namespace's keys, so `sync` always prints this.
const GROUPS_WARNING: &str = "without a home (`flotilla namespace home`), consumer groups of streams \
                          need format level 4 in every linked cluster, and consumers in two \
                          clusters may get the same entry";

#[derive(Debug, Subcommand)]
enum Command {
    /// List the namespaces of every cluster, with their options, sizes and limits.
    List(ListArgs),
    /// Create a namespace. Safe to repeat with the same settings.
    #[command(mut_arg("dry_run", |arg| arg.help("Not supported: `namespace drop` undoes this")))]
    Create(CreateArgs),
    /// Create the namespaces of a topology file where they are missing, and report what differs.
    /// Never drops one or moves a home. Exits with 6 if something is blocked.
    Apply(apply::ApplyArgs),
    /// Let a copy that was created with --from-peers serve before it is whole, because its peers
    /// are lost. Without --yes, only prints what that means.
    EndLoading(loading::EndLoadingArgs),
    /// Change the replica count, the placement or the size limit of a namespace. Returns when its
    /// groups match.
    Alter(AlterArgs),
    /// Give a namespace more partitions while it serves. Cannot be undone. Without --yes, only
    /// prints the plan.
    ///
    /// It copies the data to new groups, pauses the namespace's clients for about a second, and
    /// returns when the new groups serve. Repeat it to resume.
    Split(split::SplitArgs),
    /// Start replicating a namespace, including its existing data, with the other clusters. Cannot
    /// be undone.
    Sync(SyncArgs),
    /// Let only one cluster accept writes to a synced namespace. If it has a home already, this is
    /// a switchover.
    Home(home::AssignArgs),
    /// Let commands, transactions and scripts use any keys of a one-partition namespace together,
    /// even if it is synced.
    ///
    /// A peer with several partitions refuses the link until --off. Transactions that are still in
    /// the log may then arrive there in parts.
    Colocate(ColocateArgs),
    /// Choose whether published messages also reach subscribers in linked clusters.
    Publish(PublishArgs),
    /// Delete a namespace and all its data in one cluster. Cannot be undone. Without --yes, only
    /// prints what would be deleted.
    ///
    /// Writes that were not yet sent to peers are lost. The command first says what the other
    /// clusters have, and whether this is the last whole copy.
    Drop(DropArgs),
    /// Have every replica of a namespace or group flush its applied state now, so that a restart
    /// replays no log. This is not a backup.
    ///
    /// It prints each replica's position before and after, and exits with 6 if a replica cannot be
    /// reached.
    Snapshot(logs::LogArgs),
    /// Take a snapshot, and delete the log entries that no replica, linked cluster, archive or
    /// export needs.
    ///
    /// It prints each replica's position before and after, and exits with 6 if a replica cannot be
    /// reached. A replica that lacks deleted entries after a change of leader is sent the whole
    /// state.
    PurgeLog(logs::LogArgs),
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
struct CreateArgs {
    /// Name of the namespace: 1 to 64 characters of `a-z A-Z 0-9 . _ -`, but not `0`.
    name: String,
    /// Number of Raft groups that its slots are split across, 1 to 1024.
    #[arg(long, default_value_t = PARTITIONS_DEFAULT, default_value_if("colocated", "true", "1"))]
    partitions: u32,
    /// Give it one partition, and let commands, transactions and scripts use any keys together.
    #[arg(long)]
    colocated: bool,
    /// Where published messages are delivered.
    #[arg(long, default_value = "local")]
    publish: Scope,
    /// Hash only the part of a key before this delimiter, so that keys with one prefix stay
    /// together and in order. Cannot be changed later.
    #[arg(long, value_name = "DELIMITER")]
    route_prefix: Option<String>,
    /// Number of delimited parts in the routing prefix, 1 to 16.
    #[arg(long, value_name = "N", default_value_t = 1, requires = "route_prefix")]
    route_parts: u8,
    /// How expired keys are removed. Cannot be changed later. `local` excludes sync.
    #[arg(long, value_name = "POLICY", default_value = "consistent")]
    expiration: ExpirationPolicy,
    /// Replicas of each group: 1, 3 or 5.
    #[arg(long, default_value_t = 3)]
    replicas: u8,
    /// Refuse commands that add data while the namespace is larger than this, such as 50GiB.
    #[arg(long, value_name = "SIZE", value_parser = MaxSize::parse, allow_hyphen_values = true)]
    max_size: Option<MaxSize>,
    /// Replicate the namespace with the other clusters from the start.
    #[arg(long)]
    synced: bool,
    /// Answer -LOADING until the linked clusters have filled this copy, and take their
    /// notify-keyspace-events. Implies --synced.
    #[arg(long, conflicts_with = "all_clusters")]
    from_peers: bool,
    /// As --from-peers, with the partitions, options and home that the linked clusters have.
    #[arg(long, conflicts_with_all = [
        "partitions", "colocated", "publish", "route_prefix", "expiration", "replicas", "max_size",
        "home", "all_clusters", "pd_rpc",
    ])]
    like_peers: bool,
    /// Let only this cluster accept writes. Implies --synced. Create the namespace like this in
    /// every cluster, or pass --all-clusters.
    #[arg(long, value_name = "CLUSTER")]
    home: Option<String>,
    #[command(flatten)]
    everywhere: Everywhere,
    #[command(flatten)]
    operator: Operator,
}

#[derive(Debug, Args)]
#[command(group = clap::ArgGroup::new("setting").required(true).multiple(true))]
struct AlterArgs {
    /// Name of the namespace, or databases such as `0` or `0-15`.
    name: String,
    /// Replicas of each group: 1, 3 or 5.
    #[arg(long, group = "setting")]
    replicas: Option<u8>,
    /// The only datacenters that may hold replicas, separated by commas.
    #[arg(long, group = "setting", value_delimiter = ',', value_name = "NAMES")]
    #[arg(conflicts_with = "all_clusters")]
    datacenters: Option<Vec<String>>,
    /// Allow replicas in all datacenters.
    #[arg(long, group = "setting", conflicts_with = "datacenters")]
    all_datacenters: bool,
    /// The datacenter that should hold the leaders.
    #[arg(long, group = "setting", value_name = "NAME", conflicts_with = "all_clusters")]
    leader_datacenter: Option<String>,
    /// Spread the leaders over all datacenters.
    #[arg(long, group = "setting", conflicts_with = "leader_datacenter")]
    any_leader_datacenter: bool,
    /// Refuse commands that add data while the namespace is larger than this in this cluster, such
    /// as 50GiB. The minimum is 1MiB, and `none` removes the limit. Cannot be combined with the
    /// other settings.
    #[arg(long, group = "setting", value_name = "SIZE", value_parser = MaxSize::parse)]
    #[arg(allow_hyphen_values = true, conflicts_with_all = [
        "replicas", "datacenters", "all_datacenters", "leader_datacenter", "any_leader_datacenter",
    ])]
    max_size: Option<MaxSize>,
    /// Accepted only so that the error can name `namespace split`.
    #[arg(long, group = "setting", hide = true)]
    partitions: Option<u32>,
    #[command(flatten)]
    everywhere: Everywhere,
    #[command(flatten)]
    submission: Submission,
}

#[derive(Debug, Args)]
struct SyncArgs {
    /// Names of the namespaces, or databases such as `0-15`.
    #[arg(required = true, value_name = "NAME")]
    names: Vec<String>,
    /// Merge a restored copy with another cluster's keys.
    #[arg(long)]
    force: bool,
    #[command(flatten)]
    everywhere: Everywhere,
    #[command(flatten)]
    operator: Operator,
}

#[derive(Debug, Args)]
struct ColocateArgs {
    /// Name of the namespace, or databases such as `0` or `0-15`.
    name: String,
    /// End the colocation.
    #[arg(long)]
    off: bool,
    #[command(flatten)]
    everywhere: Everywhere,
    #[command(flatten)]
    operator: Operator,
}

#[derive(Debug, Args)]
struct PublishArgs {
    /// Name of the namespace, or databases such as `0` or `0-15`.
    name: String,
    /// Where published messages are delivered.
    scope: Scope,
    #[command(flatten)]
    everywhere: Everywhere,
    #[command(flatten)]
    operator: Operator,
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Scope {
    /// To the subscribers of this cluster.
    Local,
    /// Also to the subscribers of linked clusters, at most once.
    Mesh,
}

impl From<Scope> for PublishScope {
    fn from(scope: Scope) -> PublishScope {
        match scope {
            Scope::Local => PublishScope::Local,
            Scope::Mesh => PublishScope::Mesh,
        }
    }
}

#[derive(Debug, Clone, Copy, ValueEnum)]
enum ExpirationPolicy {
    /// The leader deletes expired keys through the Raft log.
    Consistent,
    /// Each replica drops expired strings by itself. The namespace cannot be synced.
    Local,
}

#[derive(Debug, Args)]
struct DropArgs {
    /// Name of the namespace.
    name: String,
    /// Confirm the deletion.
    #[arg(long, conflicts_with = "dry_run")]
    yes: bool,
    #[command(flatten)]
    operator: Operator,
}

/// Runs `flotilla namespace`.
pub fn run(args: NamespaceArgs) -> anyhow::Result<ExitCode> {
    match args.command {
        Command::List(args) => list(&args),
        Command::Create(args) => create(args),
        Command::Apply(args) => apply::run(&args),
        Command::EndLoading(args) => loading::end(&args),
        Command::Alter(args) => alter(args),
        Command::Split(args) => split::run(&args),
        Command::Drop(args) => drop_it(args),
        Command::Snapshot(args) => logs::run(&args, LogAction::Snapshot),
        Command::PurgeLog(args) => logs::run(&args, LogAction::Purge),
        Command::Home(args) => home::assign(args),
        Command::Sync(args) => sync(&args),
        Command::Colocate(ColocateArgs { name, off, everywhere, operator }) => {
            configure((&operator, &everywhere), name, (Some(!off), None))
        }
        Command::Publish(PublishArgs { name, scope, everywhere, operator }) => {
            configure((&operator, &everywhere), name, (None, Some(scope.into())))
        }
    }
}

/// Sends the requests for each cluster, which PD answers with plans, and prints the plans.
fn change(
    (operator, everywhere): (&Operator, &Everywhere),
    requests: impl Fn(&Operator) -> anyhow::Result<Vec<PdRequest>>,
) -> anyhow::Result<ExitCode> {
    everywhere.for_each(operator, "changed", |operator, prefix| {
        let (pds, hints) = operator.find(None)?;
        for request in requests(operator)? {
            let asked = serve::block_on(pds.operate(request));
            let (lines, _) = asked.map_err(|error| hints.complete_error(error))?;
            hints.complete_all(&lines).iter().for_each(|line| println!("{prefix}{line}"));
        }
        Ok(())
    })?;
    if operator.dry_run {
        dry_run::conclude();
    }
    Ok(ExitCode::SUCCESS)
}

fn sync(args: &SyncArgs) -> anyhow::Result<ExitCode> {
    let code = change((&args.operator, &args.everywhere), |operator| {
        let (names, dry_run) = (namespaces(operator, &args.names)?, operator.dry_run);
        for name in names.iter().filter(|_| !args.force) {
            serve::block_on(sync_guard::check(operator, name))?;
        }
        Ok(names.into_iter().map(|name| PdRequest::SyncNamespace { name, dry_run }).collect())
    })?;
    eprintln!("warning: {GROUPS_WARNING}");
    Ok(code)
}

fn configure(
    clusters: (&Operator, &Everywhere),
    word: String,
    (colocated, publish): (Option<bool>, Option<PublishScope>),
) -> anyhow::Result<ExitCode> {
    let (words, dry_run) = ([word], clusters.0.dry_run);
    let request = |name| PdRequest::ConfigureNamespace { name, colocated, publish, dry_run };
    change(clusters, |operator| {
        Ok(namespaces(operator, &words)?.into_iter().map(request).collect())
    })
}

fn alter(args: AlterArgs) -> anyhow::Result<ExitCode> {
    if let Some(partitions) = args.partitions {
        return Err(Exit::usage(format!(
            "`namespace alter` does not change the partition count: run `flotilla namespace split \
             {} --partitions {partitions}` (see docs/operate/growing.md)",
            args.name
        )));
    }
    let datacenters = args.datacenters.or(args.all_datacenters.then(Vec::new));
    let leader_datacenter = args.leader_datacenter.or(args.any_leader_datacenter.then(String::new));
    let request = |namespace| ScheduleRequest::Alter {
        namespace,
        replicas: args.replicas,
        datacenters: datacenters.clone().map(|names| names.into_iter().collect()),
        leader_datacenter: leader_datacenter.clone(),
    };
    let (words, mut submitted) = ([args.name], Submitted::new(&args.submission));
    let result = args.everywhere.for_each(&args.submission.operator, "altered", |at, prefix| {
        let names = namespaces(at, &words)?;
        match args.max_size {
            Some(max_size) => size::alter(&mut submitted, (at, prefix), &names, max_size),
            None => submitted.schedule((at, prefix), names.into_iter().map(request)),
        }
    });
    submitted.finish(result)
}

/// A namespace's placement in words; empty if it has none.
fn placement_in_words(map: &ClusterMap, name: &str) -> Vec<String> {
    let Some(Placement { datacenters, leader_datacenter }) = map.placement.namespaces.get(name)
    else {
        return Vec::new();
    };
    let names: Vec<&str> = datacenters.iter().map(String::as_str).collect();
    let only = (!names.is_empty()).then(|| format!("only in {}", names.join("+")));
    only.into_iter().chain(leader_datacenter.iter().map(|it| format!("leaders in {it}"))).collect()
}

impl CreateArgs {
    fn options(&self) -> anyhow::Result<NamespaceOptions> {
        let mut options = NamespaceOptions::default();
        (options.colocated, options.publish) = (self.colocated, self.publish.into());
        if let Some(delimiter) = &self.route_prefix {
            let rule = PrefixRule::parse(delimiter, self.route_parts).map_err(Exit::usage)?;
            options.routing = Routing::Prefix(rule);
        }
        options.expiration = match self.expiration {
            ExpirationPolicy::Consistent => Expiration::Consistent,
            ExpirationPolicy::Local => Expiration::Local,
        };
        options.size_limit = self.max_size.map_or(Ok(None), MaxSize::limit).map_err(Exit::usage)?;
        options.from_peers = self.from_peers;
        Ok(options)
    }
}

fn create(args: CreateArgs) -> anyhow::Result<ExitCode> {
    let options = args.options()?;
    let CreateArgs { name, partitions, replicas, home, everywhere, operator, .. } = args;
    if operator.dry_run {
        return Err(Exit::usage(format!(
            "`namespace create` has no dry run: undo it with `flotilla namespace drop {name}`"
        )));
    }
    let synced = args.synced || options.from_peers;
    let (spec, options, home) = match args.like_peers {
        true => serve::block_on(loading::like_peers(&operator, &name))?,
        false => (NamespaceSpec { name, partitions, replicas, synced }, options, home),
    };
    let next = match options.from_peers {
        true => Some(serve::block_on(loading::check_sources(&operator, &spec.name))?),
        false => None,
    };
    let request = apply::creation(spec, options, home.clone());
    everywhere.for_each(&operator, "created", |operator, prefix| {
        let (pds, hints) = operator.find(None)?;
        let answer = serve::block_on(pds.call(request.clone()));
        println!("{prefix}{}", created(answer.map_err(|it| hints.complete_error(it))?, options)?);
        if let Some(next) = next {
            println!("{}", hints.complete(next));
        } else if let Some(home) = home.as_ref().filter(|_| !everywhere.all_clusters) {
            println!("`{home}` accepts writes once every linked cluster has the namespace");
        }
        Ok(())
    })?;
    Ok(ExitCode::SUCCESS)
}

/// Checks PD's answer to a creation with these options, and describes the namespace.
fn created(answer: PdResponse, options: NamespaceOptions) -> anyhow::Result<String> {
    let PdResponse::Namespace { namespace } = answer else {
        anyhow::bail!("unexpected response from PD: check that it runs the same version");
    };
    // A request without options accepts whichever an existing namespace has.
    let has = namespace.options;
    if (has.routing, has.expiration) != (options.routing, options.expiration) {
        anyhow::bail!(
            "the namespace exists with another routing or expiration policy, which are fixed at \
             creation: {}",
            line(&namespace)
        );
    }
    Ok(line(&namespace))
}

fn drop_it(args: DropArgs) -> anyhow::Result<ExitCode> {
    let DropArgs { name, yes, operator } = args;
    let (pds, _) = operator.find(None)?;
    let status = serve::block_on(pds.status())?;
    let Some(mut lines) = what_goes(&status.map, &name) else {
        // A number deletes nothing, unlike in the other subcommands.
        let hint = if name == "0" { "; database 0 is called `default`" } else { "" };
        println!("there is no namespace `{name}`: nothing changes{hint}");
        return Ok(ExitCode::SUCCESS);
    };
    let listed = status.synced(&name).and_then(|_| operator.listed());
    let outlook = serve::block_on(async { Ok(Outlook::ask(&status, listed).await) })?;
    lines.extend(outlook.after(Change::Drop(std::slice::from_ref(&name)), questions::DROP));
    pds::print_plan(&lines, yes);
    if yes {
        serve::block_on(pds.call(PdRequest::DropNamespace { name }))?;
    } else {
        println!("pass --yes to delete it");
    }
    Ok(ExitCode::SUCCESS)
}

/// What dropping a namespace means, in lines; `None` when there is none of that name.
fn what_goes(map: &ClusterMap, name: &str) -> Option<Vec<String>> {
    let namespace = map.namespace_named(name)?;
    let mut lines = vec![format!(
        "deleting from cluster `{}`, with all its data: {}; this cannot be undone",
        map.name,
        line(namespace)
    )];
    let peers: Vec<String> = map.peers.iter().map(|peer| format!("`{}`", peer.name)).collect();
    if namespace.spec.synced && !peers.is_empty() {
        lines.push(format!(
            "no other cluster is changed: to delete it everywhere, drop it at {} too",
            peers.join(", ")
        ));
    }
    if name == "default" {
        lines.push(
            "clients that select no namespace use this one; it is not recreated automatically"
                .to_owned(),
        );
    }
    Some(lines)
}

fn list(args: &ListArgs) -> anyhow::Result<ExitCode> {
    let answers = args.place.answers()?;
    let all: Vec<&Status> = answers.reports.iter().map(|one| &one.status).collect();
    if args.json {
        let of = |status: &&Status| {
            let (map, homes) = (&status.map, status.homes());
            let mut placement = map.placement.namespaces.clone();
            placement.retain(|name, _| map.namespace_named(name).is_none_or(|it| !it.is_staging()));
            serde_json::json!({
                "cluster": map.name,
                "namespaces": Vec::from_iter(map.served_namespaces()),
                "placement": placement,
                "homes": homes,
                "sizes": size::of(status),
            })
        };
        let all: Vec<serde_json::Value> = all.iter().map(of).collect();
        println!("{}", serde_json::to_string_pretty(&all)?);
    } else if !all.is_empty() {
        print!("{}", table(&all));
    }
    Ok(answers.code(true))
}

fn table(all: &[&Status]) -> String {
    let head = ["cluster", "namespace", "groups", "replicas", "sync", "size", "limit", "options"];
    let mut rows = vec![head.map(str::to_owned)];
    for status in all {
        for (namespace, size) in status.map.served_namespaces().zip(size::of(status)) {
            let NamespaceSpec { name, partitions, replicas, .. } = &namespace.spec;
            let (groups, replicas) = (partitions.to_string(), replicas.to_string());
            let sync = sync_in_words(namespace).to_owned();
            let options = options_in_words(namespace).into_iter();
            let home = status.map.home_of(namespace.id).map(|home| format!("home {}", home.name));
            let options = options.chain(home).chain(placement_in_words(&status.map, name));
            let options = options.chain(split::in_words(&status.map, namespace));
            let options = Vec::from_iter(options).join(", ");
            let (cluster, [size, limit]) = (status.map.name.clone(), size::cells(&size));
            rows.push([cluster, name.clone(), groups, replicas, sync, size, limit, options]);
        }
    }
    columns(&rows)
}

fn line(namespace: &NamespaceInfo) -> String {
    let NamespaceSpec { name, partitions, replicas, .. } = &namespace.spec;
    let mut words =
        [vec![sync_in_words(namespace).to_owned()], options_in_words(namespace)].concat();
    let limit = namespace.options.size_limit;
    words.extend(limit.map(|it| format!("size limit {}", format_size(it.max_bytes.get()))));
    let groups = counted(*partitions as usize, "group");
    let replicas = counted(*replicas as usize, "replica");
    format!("{name}, {groups}, {replicas}, {}", words.join(", "))
}

/// The lines of `flotilla status` on namespaces. Neighbours with equal settings share a line if they
/// are numbered databases.
pub fn status_lines(map: &ClusterMap) -> Vec<String> {
    let settings = |info: &NamespaceInfo| {
        let NamespaceSpec { partitions, replicas, synced, .. } = info.spec;
        let synced = if synced { "synced" } else { "not synced" };
        let split = Vec::from_iter(split::in_words(map, info));
        let words = [vec![synced.to_owned()], options_in_words(info), split].concat().join(", ");
        let groups = counted(partitions as usize, "group");
        format!("{groups} of {}, {words}", counted(replicas as usize, "replica"))
    };
    let is_numbered =
        |info: &NamespaceInfo| database_number(&info.spec.name).is_some_and(|n| n > 0);
    let alike = |a: &_, b: &_| is_numbered(a) && is_numbered(b) && settings(a) == settings(b);
    let line = |run: &[NamespaceInfo]| {
        let names = join_names(run.iter().map(|info| info.spec.name.as_str()));
        let noun = if run.len() == 1 { "namespace" } else { "namespaces" };
        format!("{noun} {names}: {}", settings(&run[0]))
    };
    let served = Vec::from_iter(map.served_namespaces().cloned());
    served.chunk_by(alike).map(line).collect()
}

fn options_in_words(namespace: &NamespaceInfo) -> Vec<String> {
    let colocated = namespace.options.colocated.then_some("colocated");
    let mesh = (namespace.options.publish == PublishScope::Mesh).then_some("publish mesh");
    let NamespaceOptions { routing, expiration, .. } = namespace.options;
    let routed = (!routing.is_key()).then(|| format!("routed by {routing}"));
    let local = (!expiration.is_consistent()).then(|| format!("{expiration} expiration"));
    let loading = namespace.options.from_peers.then_some("loading from peers");
    colocated
        .into_iter()
        .chain(mesh)
        .chain(loading)
        .map(str::to_owned)
        .chain(routed)
        .chain(local)
        .collect()
}

fn sync_in_words(namespace: &NamespaceInfo) -> &'static str {
    match (namespace.spec.synced, namespace.switched) {
        (false, _) => "not synced",
        (true, false) => "synced",
        (true, true) => "synced, enabled after creation",
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parses;
    use flotilla_topology::api::PeerCluster;

    #[test]
    fn it_must_be_clear_which_namespace_and_whom_to_ask() {
        for good in [
            "list --state s.json",
            "list --pd h:1 --json",
            "create jobs --partitions 4 --replicas 1 --synced --state s.json --cluster east",
            "sync jobs --state s.json --cluster east --dry-run",
            "sync jobs --pd-rpc h:1 --ca a --cert b --key c",
            "sync default 1 2 --state s.json",
            "create jobs --colocated --publish mesh --state s.json",
            "create ts --route-prefix : --route-parts 2 --expiration local --state s.json",
            "colocate jobs --off --dry-run --state s.json",
            "publish jobs mesh --state s.json",
            "alter jobs --replicas 5 --datacenters a,b,c --leader-datacenter a --state s.json",
            "create jobs --home east --state s.json --cluster west",
            "create jobs --from-peers --home east --cluster west",
            "end-loading default 1 --yes --cluster west",
            "create jobs --max-size 50GiB --state s.json",
            "alter jobs --max-size 1.5tb --dry-run --json --state s.json",
            "alter jobs --max-size none --state s.json",
            "home jobs west --dry-run --json --state s.json",
            "split jobs --partitions 4 --yes --force --json --state s.json --cluster east",
            "split jobs --cancel --dry-run",
            "alter jobs --partitions 4",
            "alter 0-15 --replicas 3 --all-clusters",
            "drop jobs --state s.json",
            "drop jobs --yes --state s.json --cluster east",
        ] {
            assert!(parses::<NamespaceArgs>(good), "{good}");
        }
        for bad in [
            "sync",
            "sync jobs --pd-rpc h:1",
            "create jobs --all-clusters --from-peers",
            "create jobs --all-clusters --cluster east",
            "sync --state s.json",
            "publish jobs everywhere --state s.json",
            "create ts --route-parts 2 --state s.json",
            "create ts --expiration lazy --state s.json",
            "split jobs --yes",
            "split jobs --partitions 4 --yes --dry-run",
            "unsync jobs --state s.json",
            "alter jobs --state s.json",
            "alter jobs --datacenters a,b,c --all-clusters",
            "alter jobs --max-size 50 --state s.json",
            "alter jobs --max-size 50GiB --replicas 5 --state s.json",
            "create jobs --max-size -1GiB --state s.json",
            "drop jobs --yes --dry-run --state s.json",
        ] {
            assert!(!parses::<NamespaceArgs>(bad), "{bad}");
        }
    }

    #[test]
    fn who_drops_a_namespace_is_told_what_goes_and_what_stays() {
        let mut map = ClusterMap::new(flotilla_topology::ids::ClusterId(1), "east");
        assert_eq!(what_goes(&map, "jobs"), None);
        let spec = NamespaceSpec { name: "jobs".into(), partitions: 4, replicas: 3, synced: true };
        let id = flotilla_topology::ids::NamespaceId(1);
        map.namespaces.push(NamespaceInfo {
            id,
            spec,
            switched: false,
            options: Default::default(),
        });
        let alone = what_goes(&map, "jobs").unwrap();
        assert!(alone.len() == 1 && alone[0].contains("jobs, 4 groups"), "{alone:?}");
        map.peers.push(PeerCluster { name: "west".into(), ..PeerCluster::default() });
        assert!(what_goes(&map, "jobs").unwrap()[1].contains("drop it at `west` too"));
    }

    #[test]
    fn equal_databases_share_one_status_line() {
        let mut map = ClusterMap::new(flotilla_topology::ids::ClusterId(1), "east");
        for (id, name) in (1..).zip(["default", "1", "2", "3", "4", "jobs"]) {
            let spec =
                NamespaceSpec { name: name.into(), partitions: 1, replicas: 3, synced: id != 5 };
            let (id, options) =
                (flotilla_topology::ids::NamespaceId(id), NamespaceOptions::COLOCATED);
            map.namespaces.push(NamespaceInfo { id, spec, switched: false, options });
        }
        let expected = [
            "namespace default: 1 group of 3 replicas, synced, colocated",
            "namespaces 1-3: 1 group of 3 replicas, synced, colocated",
            "namespace 4: 1 group of 3 replicas, not synced, colocated",
            "namespace jobs: 1 group of 3 replicas, synced, colocated",
        ];
        assert_eq!(status_lines(&map), expected);
    }

    #[test]
    fn a_namespace_says_how_it_came_to_be_synced() {
        let spec =
            |synced| NamespaceSpec { name: "jobs".into(), partitions: 4, replicas: 3, synced };
        let description = |synced, switched| {
            let id = flotilla_topology::ids::NamespaceId(1);
            line(&NamespaceInfo { id, spec: spec(synced), switched, options: Default::default() })
        };
        assert_eq!(description(false, false), "jobs, 4 groups, 3 replicas, not synced");
        assert_eq!(description(true, false), "jobs, 4 groups, 3 replicas, synced");
        assert!(description(true, true).ends_with("synced, enabled after creation"));
    }
}
