//! `flotilla restore`: loads a backup or an archive into empty namespaces or into live ones, rebuilds
//! clusters from it, or undoes a restore that has not finished.

mod rebuild;
pub(super) mod sync_guard;

use crate::admin::backup::access::{self, Bars, Common, S3Args, exit};
use crate::admin::pds::{self, print_plan};
use crate::admin::questions;
use crate::admin::regions::home;
use crate::admin::regions::outlook::Outlook;
use clap::Args;
use flotilla_backup::cluster::Cluster;
use flotilla_backup::restore::in_place::{self, Counts};
use flotilla_backup::restore::{self, Action, Request, RestoredNamespace};
use flotilla_base::time::parse_time;
use flotilla_procedures::clusters::Clusters;
use flotilla_topology::database::{DEFAULT_NAMESPACE, expand_name};
use flotilla_topology::ids::ClusterId;
use flotilla_topology::regions::Change;
use serde_json::json;
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::PathBuf;
use std::process::ExitCode;

const RESUME: &str = ": repeat the command to resume";
const ADVICE: &str =
    ": repeat the command to resume, or undo it with `flotilla restore --rollback`";

/// Arguments of `flotilla restore`.
#[derive(Debug, Args)]
#[command(group(clap::ArgGroup::new("live").conflicts_with_all(["rollback", "partitions"])))]
pub struct RestoreArgs {
    /// The backup or archive: a directory, or s3://BUCKET/PREFIX.
    #[arg(long, value_name = "DIR", required_unless_present = "rollback",
        value_parser = access::location)]
    from: Option<String>,
    /// Restore only this namespace of the backup; repeat for several. Default: all, or with
    /// --in-place `default`. --in-place and --rollback also take a range of databases, as in 0-15.
    #[arg(long, value_name = "NAME", value_parser = access::namespace)]
    namespace: Vec<String>,
    /// Restore one namespace under this name: the one given by --namespace, or else `default`.
    #[arg(long, value_name = "NAMESPACE", value_parser = access::namespace)]
    into: Option<String>,
    /// The time to restore from an archive, such as 2026-03-01T14:05:00Z, or in seconds (10 digits)
    /// or milliseconds since 1970. Default: the latest.
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    at: Option<u64>,
    /// Write the keys into a live namespace as new writes, which linked clusters follow. Keys that
    /// the backup lacks stay.
    #[arg(long, group = "live", conflicts_with = "users")]
    in_place: bool,
    /// With --in-place: only keys that start with this text. It is not a pattern.
    #[arg(long, value_name = "TEXT", requires = "in_place", conflicts_with_all = ["rebuild", "users", "rollback", "partitions"])]
    prefix: Option<OsString>,
    /// With --in-place: keep every key that exists.
    #[arg(long, requires = "in_place", conflicts_with_all = ["rebuild", "users", "rollback", "partitions"])]
    only_missing: bool,
    /// After the loss of all clusters: give the new ones in the state file the users, namespaces,
    /// settings, homes and keys of the backup.
    #[arg(long, group = "live", conflicts_with_all = ["into", "node", "pd_rpc", "cluster"])]
    rebuild: bool,
    /// With --rebuild: create an unused namespace again if it has fewer partitions than in the
    /// backup.
    #[arg(long, requires = "rebuild", conflicts_with = "in_place")]
    recreate: bool,
    /// Also add the ACL users that the target lacks.
    #[arg(long, conflicts_with = "rollback")]
    users: bool,
    /// With --in-place: accept another deployment's backup or an abandoned time, abandon an
    /// unfinished restore, and do not wait for linked clusters. With --rebuild: accept namespaces
    /// that have keys, and disks that seem too small.
    #[arg(long, requires = "live")]
    force: bool,
    /// Partitions of each namespace that has to be created. Default: as in the backup.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=1024))]
    partitions: Option<u32>,
    /// Groups that are rebuilt and loaded at once. Default: four for each node, at most 128.
    #[arg(long, value_name = "GROUPS", conflicts_with = "rollback",
        value_parser = access::parallel())]
    parallel: Option<usize>,
    /// Directory for a temporary copy of those groups. Default: the system's.
    #[arg(long, value_name = "DIR")]
    scratch: Option<PathBuf>,
    /// Delete what an unfinished restore has loaded, and serve clients again: in the namespaces
    /// given by --into or --namespace, or in all. One with --in-place or --rebuild only ends.
    #[arg(long, conflicts_with_all = ["at", "partitions"])]
    rollback: bool,
    #[command(flatten)]
    s3: S3Args,
    #[command(flatten)]
    common: Common,
}

impl RestoreArgs {
    /// The cluster's namespaces that --into or --namespace names.
    fn targets(&self, cluster: &Cluster) -> Vec<String> {
        let names = if self.into.is_some() { self.into.as_slice() } else { &self.namespace };
        let map = cluster.map();
        let exists = |name: &str| map.namespace_named(name).is_some();
        names.iter().flat_map(|word| expand_name(word, exists)).collect()
    }

    fn request(&self) -> Request {
        Request {
            namespaces: self.namespace.clone(),
            into: self.into.clone(),
            at_ms: self.at,
            partitions: self.partitions,
            scratch: self.scratch.clone().unwrap_or_else(std::env::temp_dir),
            parallel: self.parallel,
            users: self.users,
            dry_run: self.common.dry_run(),
        }
    }
}

/// Runs `flotilla restore`.
pub fn run(args: RestoreArgs) -> anyhow::Result<ExitCode> {
    access::run_with_rows(async {
        match args.from.as_ref().filter(|_| !args.rollback) {
            Some(from) if args.in_place => {
                access::interruptible(write_in_place(&args, from), RESUME).await
            }
            Some(from) if args.rebuild => access::interruptible(rebuild(&args, from), RESUME).await,
            Some(from) => access::interruptible(load(&args, from), ADVICE).await,
            None => roll_back(&args).await,
        }
    })
}

/// Connects to a cluster of the state file, after checking that its PD is that cluster's.
async fn connect_to(listed: &Clusters, id: ClusterId) -> anyhow::Result<Cluster> {
    listed.status(id).await?;
    access::connect(&listed.pds(id)?).await
}

async fn load(args: &RestoreArgs, from: &str) -> anyhow::Result<()> {
    let store = args.s3.open(from, false)?;
    let cluster = args.common.open(true).await?;
    let (dry_run, request) = (args.common.dry_run(), args.request());
    let bars = Bars::default();
    let report = |phase, done, total| bars.update(phase, done, total);
    let restored = restore::restore(&cluster, &store, &request, &report).await.map_err(exit)?;
    drop(bars);
    let changed = restored.namespaces.iter().any(|namespace| namespace.action.loads())
        || !restored.users.is_empty();
    restored.warnings.iter().for_each(|line| eprintln!("warning: {line}"));
    if args.common.json {
        return print_json(&restored, changed, dry_run);
    }
    let mut lines: Vec<String> = restored.namespaces.iter().map(|it| line(it, dry_run)).collect();
    lines.extend(restored.users.iter().map(|name| format!("adding the user {name:?}")));
    lines.push(match (changed, dry_run) {
        (false, _) => format!("the state at {} needs no change", restored.at),
        (true, true) => format!("the files for the state at {} are intact", restored.at),
        (true, false) => format!("restored the state at {}", restored.at),
    });
    print_plan(&lines, !dry_run);
    Ok(())
}

fn line(namespace: &RestoredNamespace, dry_run: bool) -> String {
    let RestoredNamespace { from, into, action, keys } = namespace;
    let outcome = match (action, dry_run) {
        (Action::AlreadyRestored, _) => "restored already".to_owned(),
        (Action::SkipEmpty, _) => "empty in the backup, skipped".to_owned(),
        (Action::Create, true) => "would be created and loaded".to_owned(),
        (Action::Load, true) => "would be loaded".to_owned(),
        (Action::Resume, true) => "would be resumed".to_owned(),
        (Action::Create, false) => format!("created, {keys} keys"),
        (Action::Load, false) => format!("{keys} keys"),
        (Action::Resume, false) => format!("resumed, {keys} keys"),
    };
    let source =
        if from == into { String::new() } else { format!(" from {}", from.escape_debug()) };
    format!("namespace {}{source}: {outcome}", into.escape_debug())
}

fn print_json(result: &impl serde::Serialize, changed: bool, dry_run: bool) -> anyhow::Result<()> {
    let mut all = serde_json::to_value(result)?;
    (all["changed"], all["dry_run"]) = (changed.into(), dry_run.into());
    println!("{all:#}");
    Ok(())
}

async fn write_in_place(args: &RestoreArgs, from: &str) -> anyhow::Result<()> {
    if args.prefix.as_ref().is_some_and(|prefix| prefix.is_empty()) {
        return Err(crate::exit::Exit::usage(
            "--prefix is empty: leave it out to restore all keys",
        ));
    }
    let (store, request) = (args.s3.open(from, false)?, args.request());
    let cluster = args.common.open(true).await?;
    if let Some(status) = cluster.recent_status().filter(|_| !args.only_missing) {
        let mut names = args.targets(&cluster);
        if names.is_empty() {
            names.push(DEFAULT_NAMESPACE.to_owned());
        }
        for line in Outlook::local(&status).after(Change::Overwrite(&names), questions::RESTORE) {
            eprintln!("note: {line}");
        }
    }
    let prefix = args.prefix.clone().unwrap_or_default().into_vec().into();
    let options = in_place::Options {
        prefix,
        only_missing: args.only_missing,
        force: args.force,
        rebuilds: false,
    };
    let bars = Bars::default();
    let report = |phase, done, total| bars.update(phase, done, total);
    let restored = in_place::restore(&cluster, &store, (&request, &options), &report).await;
    drop(bars);
    let (restored, dry_run) = (restored.map_err(exit)?, request.dry_run);
    restored.warnings.iter().for_each(|line| eprintln!("warning: {line}"));
    if args.common.json {
        let changed = restored.namespaces.iter().any(|it| it.created + it.replaced > 0);
        return print_json(&restored, changed, dry_run);
    }
    let line = |it: &Counts| {
        format!("namespace {} as at {}: {}", it.into, restored.at, counts_in_words(it, dry_run))
    };
    print_plan(&Vec::from_iter(restored.namespaces.iter().map(line)), !dry_run);
    Ok(())
}

fn counts_in_words(counts: &Counts, dry_run: bool) -> String {
    let are = if dry_run { "would be" } else { "were" };
    let mut parts = vec![format!("{} missing keys {are} written", counts.created)];
    let others = [
        (counts.replaced, format!("existing keys {are} replaced")),
        (counts.kept, format!("existing keys {are} kept")),
        (counts.gone, "keys of the interrupted run have been deleted since".to_owned()),
    ];
    parts
        .extend(others.iter().filter(|it| it.0 > 0).map(|(count, what)| format!("{count} {what}")));
    parts.join(", ")
}

async fn rebuild(args: &RestoreArgs, from: &str) -> anyhow::Result<()> {
    let (store, request) = (args.s3.open(from, false)?, args.request());
    let listed = pds::clusters(args.common.operator.state())?;
    let rebuilt = home::reported(args.common.json, request.dry_run, async |steps| {
        let bars = Bars::default();
        let report = |phase, done, total| bars.update(phase, done, total);
        rebuild::run(&listed, &store, (&request, args.force, args.recreate), (steps, &report)).await
    });
    rebuilt.await.map(drop)
}

async fn roll_back(args: &RestoreArgs) -> anyhow::Result<()> {
    let cluster = args.common.open(true).await?;
    let names = &args.targets(&cluster);
    let dry_run = args.common.dry_run();
    let undone = restore::roll_back(&cluster, names, dry_run).await.map_err(exit)?;
    let abandoned = in_place::abandon(&cluster, names, dry_run).await.map_err(exit)?;
    for name in &abandoned {
        eprintln!("warning: abandoning the restore into `{name}`, which keeps its whole keys");
    }
    let changed = !undone.is_empty() || !abandoned.is_empty();
    for it in undone.iter().filter(|it| it.finished_groups > 0) {
        eprintln!(
            "warning: {} groups of `{}` had finished and keep their keys: FLUSHDB deletes them",
            it.finished_groups, it.namespace
        );
    }
    if args.common.json {
        println!("{:#}", json!({ "changed": changed, "dry_run": dry_run, "namespaces": undone }));
    } else if !changed {
        println!("no restore is unfinished: nothing changes");
    } else {
        let line = |name| format!("namespace {name}: deleting the keys of the unfinished restore");
        print_plan(&undone.iter().map(|it| line(&it.namespace)).collect::<Vec<_>>(), !dry_run);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parses;

    #[test]
    fn it_must_be_clear_what_to_restore() {
        for good in [
            "--from d --state s.json --into old --at 2026-03-01T14:05:00Z --partitions 4",
            "--from s3://b/p --node h:1 --namespace jobs --into 0 --dry-run --json",
            "--rollback --into old --state s.json",
        ] {
            assert!(parses::<RestoreArgs>(good), "{good}");
        }
        for bad in [
            "--state s.json",
            "--from d --at 14:05",
            "--rollback --at 5",
            "--from d --only-missing",
            "--from d --recreate",
            "--from d --in-place --recreate",
            "--from d --prefix p --users",
            "--from d --in-place --rebuild",
            "--from d --in-place --rollback",
        ] {
            assert!(!parses::<RestoreArgs>(bad), "{bad}");
        }
    }
}
