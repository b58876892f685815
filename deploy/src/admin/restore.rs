//! `flotilla restore`: loads a backup or an archive into empty namespaces, or undoes a restore that
//! has not finished.

use crate::admin::backup::access::{self, Bars, Common, S3Args, exit};
use crate::admin::link::print_plan;
use clap::Args;
use flotilla_backup::restore::{self, Action, Request, RestoredNamespace};
use flotilla_base::time::parse_time;
use serde_json::json;
use std::path::PathBuf;
use std::process::ExitCode;

const ADVICE: &str =
    ": repeat the command to resume, or undo it with `flotilla restore --rollback`";

/// Arguments of `flotilla restore`.
#[derive(Debug, Args)]
pub struct RestoreArgs {
    /// The backup or archive: a directory, or s3://BUCKET/PREFIX.
    #[arg(long, value_name = "DIR", required_unless_present = "rollback",
        value_parser = access::location)]
    from: Option<String>,
    /// Restore only this namespace of the backup; repeat for several. Default: all.
    #[arg(long, value_name = "NAME", value_parser = access::namespace)]
    namespace: Vec<String>,
    /// Restore one namespace under this name: the one given by --namespace, or else `default`.
    #[arg(long, value_name = "NAMESPACE", value_parser = access::namespace)]
    into: Option<String>,
    /// The time to restore from an archive, such as 2026-03-01T14:05:00Z, or in seconds (10 digits)
    /// or milliseconds since 1970. Default: the latest.
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    at: Option<u64>,
    /// Partitions of each namespace that has to be created. Default: as in the backup.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=1024))]
    partitions: Option<u32>,
    /// Directory for a temporary copy of the restored data. Default: the system's.
    #[arg(long, value_name = "DIR")]
    scratch: Option<PathBuf>,
    /// Delete what an unfinished restore has loaded, and serve clients again: in the namespaces
    /// given by --into or --namespace, or in all.
    #[arg(long, conflicts_with_all = ["at", "partitions"])]
    rollback: bool,
    #[command(flatten)]
    s3: S3Args,
    #[command(flatten)]
    common: Common,
}

/// Runs `flotilla restore`.
pub fn run(args: RestoreArgs) -> anyhow::Result<ExitCode> {
    access::run_with_rows(async {
        match args.from.as_ref().filter(|_| !args.rollback) {
            Some(from) => access::interruptible(load(&args, from), ADVICE).await,
            None => roll_back(&args).await,
        }
    })
}

async fn load(args: &RestoreArgs, from: &str) -> anyhow::Result<()> {
    let store = args.s3.open(from, false)?;
    let cluster = args.common.open(true).await?;
    let dry_run = args.common.dry_run();
    let request = Request {
        namespaces: args.namespace.clone(),
        into: args.into.clone(),
        at_ms: args.at,
        partitions: args.partitions,
        scratch: args.scratch.clone().unwrap_or_else(std::env::temp_dir),
        dry_run,
    };
    let bars = Bars::default();
    let report = |phase, done, total| bars.update(phase, done, total);
    let restored = restore::restore(&cluster, &store, &request, &report).await.map_err(exit)?;
    drop(bars);
    let changed = restored.namespaces.iter().any(|namespace| namespace.action.loads());
    restored.warnings.iter().for_each(|line| eprintln!("warning: {line}"));
    if args.common.json {
        let mut all = serde_json::to_value(&restored)?;
        (all["changed"], all["dry_run"]) = (changed.into(), dry_run.into());
        println!("{all:#}");
        return Ok(());
    }
    let mut lines: Vec<String> = restored.namespaces.iter().map(|it| line(it, dry_run)).collect();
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

async fn roll_back(args: &RestoreArgs) -> anyhow::Result<()> {
    let cluster = args.common.open(true).await?;
    let names = if args.into.is_some() { args.into.as_slice() } else { &args.namespace };
    let dry_run = args.common.dry_run();
    let undone = restore::roll_back(&cluster, names, dry_run).await.map_err(exit)?;
    for it in undone.iter().filter(|it| it.finished_groups > 0) {
        eprintln!(
            "warning: {} groups of `{}` had finished and keep their keys: FLUSHDB deletes them",
            it.finished_groups, it.namespace
        );
    }
    if args.common.json {
        let changed = !undone.is_empty();
        println!("{:#}", json!({ "changed": changed, "dry_run": dry_run, "namespaces": undone }));
    } else if undone.is_empty() {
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
        for bad in ["--state s.json", "--from d --at 14:05", "--rollback --at 5"] {
            assert!(!parses::<RestoreArgs>(bad), "{bad}");
        }
    }
}
