//! `flotilla backup`: takes a backup, writes a continuous archive, or inspects either.

pub mod access;
mod before_rewind;

use crate::admin::period::parse_period;
use crate::exit::Exit;
use crate::serve::{self, Stop};
use access::{Bars, Common, Pace, S3Args, exit};
use clap::{ArgGroup, Args};
use flotilla_backup::archive::{self, Options};
use flotilla_backup::cluster::{self, Cluster, LEADER_TIMEOUT};
use flotilla_backup::inspect::{self, Summary};
use flotilla_backup::point::Source;
use flotilla_backup::store::Store;
use flotilla_backup::{Error, base, format_time, log, snapshots};
use flotilla_topology::database::join_names;
use serde_json::json;
use std::process::ExitCode;
use std::time::Duration;

/// Arguments of `flotilla backup`.
#[derive(Debug, Args)]
#[command(group(ArgGroup::new("what").required(true).multiple(true)))]
pub struct BackupArgs {
    /// Where to write: a directory, or s3://BUCKET/PREFIX. Each backup needs a location of its own.
    #[arg(long, value_name = "DIR", group = "what", value_parser = access::location)]
    out: Option<String>,
    /// Back up only this namespace; repeat for several. Default: all.
    #[arg(long, value_name = "NAME", requires = "out", value_parser = access::namespace)]
    namespace: Vec<String>,
    /// Succeed without a new backup if --out already holds one of this cluster.
    #[arg(long, requires = "out", conflicts_with = "follow")]
    if_missing: bool,
    /// Back up a namespace, with a warning, although it has lost or never received a peer's data.
    #[arg(long, requires = "out", conflicts_with = "follow")]
    allow_incomplete: bool,
    /// Back up what the cluster had before this rewind, whose number `flotilla status` shows.
    #[arg(long, value_name = "NUMBER", requires = "out",
        conflicts_with_all = ["follow", "if_missing", "node", "list", "release"])]
    before_rewind: Option<u32>,
    /// Groups that are copied at once. Default: one for each node, within 4 to 32.
    #[arg(long, value_name = "GROUPS", requires = "out", value_parser = access::parallel())]
    parallel: Option<usize>,
    /// Read every file and check it: of the backup that --out writes, or of the one at DIR.
    #[arg(long, value_name = "DIR", num_args = 0..=1, group = "what",
        value_parser = access::location)]
    verify: Option<Option<String>>,
    /// Show what the backup or archive at DIR holds, and which times can be restored.
    #[arg(long, value_name = "DIR", group = "what", conflicts_with_all = ["out", "verify"],
        value_parser = access::location)]
    list: Option<String>,
    /// Keep running, and write a continuous archive from which any time can be restored.
    #[arg(long, requires = "out", conflicts_with = "verify")]
    pub follow: bool,
    #[command(flatten)]
    pace: Pace,
    /// How often an archive takes a new base. A restore replays the log since the last one.
    #[arg(long, default_value = "24h", value_parser = parse_period, requires = "follow")]
    base_every: Duration,
    /// Delete what is needed only to restore times older than this. Default: delete nothing.
    #[arg(long, value_parser = parse_period, requires = "follow")]
    keep: Option<Duration>,
    /// Stop retaining logs for the archive with this id, after its writer has stopped for good.
    #[arg(long, value_name = "ID", group = "what", value_parser = access::follower_id,
        conflicts_with_all = ["out", "verify", "list"])]
    release: Option<u64>,
    #[command(flatten)]
    s3: S3Args,
    #[command(flatten)]
    common: Common,
}

impl BackupArgs {
    async fn open(&self) -> anyhow::Result<Cluster> {
        Ok(self.common.open(false).await?.copying_at_once(self.parallel))
    }
}

/// Runs `flotilla backup`.
pub fn run(args: BackupArgs) -> anyhow::Result<ExitCode> {
    serve::block_on(async {
        match (&args.out, args.verify.as_ref(), &args.list, args.release) {
            (Some(_), Some(Some(_)), ..) => Err(Exit::usage("with --out, --verify takes no DIR")),
            (Some(out), ..) if args.follow => follow(&args, out).await,
            (Some(out), ..) => access::interruptible(back_up(&args, out), "").await,
            (None, Some(Some(location)), ..) | (None, None, Some(location), _) => {
                show(&args, &args.s3.open(location, false)?, &Outcome::default()).await
            }
            (None, None, None, Some(archive)) => release(&args, archive).await,
            _ => Err(Exit::usage("pass --verify DIR, or --out DIR --verify")),
        }
    })?;
    Ok(ExitCode::SUCCESS)
}

/// What a run has written.
#[derive(Default)]
struct Outcome {
    changed: bool,
    /// Why namespaces or groups are missing from the backup.
    left_out: Vec<Error>,
    /// Which namespaces are stale.
    warnings: Vec<String>,
}

impl Outcome {
    /// Fails if some of these `parts` were left out.
    fn check_whole(&self, parts: &str) -> anyhow::Result<()> {
        let Some((last, others)) = self.left_out.split_last() else { return Ok(()) };
        eprintln!("warning: the backup lacks the following {parts}, and holds all others");
        others.iter().for_each(|error| eprintln!("error: {error}"));
        Err(exit(last.clone()))
    }
}

/// Backs up those of these namespaces, or of all, that are whole.
async fn take(cluster: &Cluster, store: &Store, namespaces: &[String]) -> Result<Outcome, Error> {
    let (map, bars) = (cluster.map(), Bars::default());
    let chosen = cluster::select(&map, namespaces)?;
    let (whole, left_out) = snapshots::available(cluster, &chosen, LEADER_TIMEOUT).await?;
    if whole.is_empty() {
        let none = || Error::Refused(format!("`{}` has no namespace to back up", map.name));
        return Err(left_out.into_iter().next().unwrap_or_else(none));
    }
    let warnings = whole.iter().flat_map(|it| snapshots::warnings(cluster, it)).collect();
    let report = |phase, done, total| bars.update(phase, done, total);
    base::take(cluster, (&map, &whole), (store, rand::random()), &report).await?;
    Ok(Outcome { changed: true, left_out, warnings })
}

/// Whether the location holds a backup that `--if-missing` accepts. Anything else is refused.
async fn exists(args: &BackupArgs, cluster: &Cluster, store: &Store) -> anyhow::Result<bool> {
    let map = cluster.map();
    let chosen = cluster::select(&map, &args.namespace).map_err(exit)?;
    let holds = match Source::find(store).await.map_err(exit)? {
        None => return Ok(false),
        Some(Source::Archive(_)) => "an archive, which --follow continues",
        Some(Source::Backup(it)) if (it.cluster, &it.cluster_name) != (map.cluster, &map.name) => {
            "a backup of another cluster"
        }
        Some(Source::Backup(it)) if it.standalone != cluster.standalone_directory() => {
            "a backup of another node"
        }
        Some(Source::Backup(it)) if it.directories.continue_in(&map) == Some(false) => {
            "a backup of an earlier cluster of this name, with another history"
        }
        Some(Source::Backup(manifest)) => {
            if chosen.iter().all(|wanted| manifest.namespaces.iter().any(|it| it.id == wanted.id)) {
                anyhow::ensure!(
                    args.if_missing,
                    "no new backup was taken, because {} holds one from {}: choose another \
                     location, or accept that one with --if-missing",
                    store.location(),
                    format_time(manifest.times_ms().1)
                );
                return Ok(true);
            }
            "a backup of other namespaces"
        }
    };
    anyhow::bail!("{} holds {holds}: choose another location", store.location())
}

async fn back_up(args: &BackupArgs, out: &str) -> anyhow::Result<()> {
    if let Some(rewind) = args.before_rewind {
        return before_rewind::back_up(args, out, rewind).await;
    }
    let cluster = args.open().await?.allowing_incomplete(args.allow_incomplete);
    if args.common.dry_run() {
        return dry_run(args, &cluster, out).await;
    }
    cluster::select(&cluster.map(), &args.namespace).map_err(exit)?;
    let store = args.s3.open(out, true)?;
    if exists(args, &cluster, &store).await? {
        eprintln!("warning: no new backup was taken, because {out} holds one already");
        return show(args, &store, &Outcome::default()).await;
    }
    let outcome = take(&cluster, &store, &args.namespace).await.map_err(exit)?;
    show(args, &store, &outcome).await?;
    outcome.check_whole("namespaces")
}

fn may_exist(location: &str) -> bool {
    location.contains("://") || std::path::Path::new(location).exists()
}

async fn dry_run(args: &BackupArgs, cluster: &Cluster, out: &str) -> anyhow::Result<()> {
    let map = cluster.map();
    let chosen = cluster::select(&map, &args.namespace).map_err(exit)?;
    let mut changed = true;
    if may_exist(out) {
        let store = args.s3.open(out, false)?;
        if args.follow {
            archive::plan(&store, cluster).await.map_err(exit)?;
        } else {
            changed = !exists(args, cluster, &store).await?;
        }
    }
    let names: Vec<&str> = chosen.iter().map(|it| it.spec.name.as_str()).collect();
    print_plan(args, (&map.name, names), out, changed);
    Ok(())
}

fn print_plan(args: &BackupArgs, (cluster, names): (&str, Vec<&str>), out: &str, changed: bool) {
    if args.common.json {
        let plan =
            json!({ "changed": changed, "dry_run": true, "location": out, "namespaces": names });
        println!("{plan:#}");
    } else if changed {
        println!("would write namespaces {} of `{cluster}` to {out}", join_names(names));
        crate::dry_run::conclude();
    } else {
        println!("{out} holds this backup already: nothing changes");
    }
}

async fn follow(args: &BackupArgs, out: &str) -> anyhow::Result<()> {
    args.pace.check()?;
    let stop = Stop::listen()?;
    let cluster = args.open().await?;
    if args.common.dry_run() {
        return dry_run(args, &cluster, out).await;
    }
    cluster::select(&cluster.map(), &args.namespace).map_err(exit)?;
    let store = args.s3.open(out, true)?;
    let options = Options {
        namespaces: args.namespace.clone(),
        interval: args.pace.interval,
        base_every: args.base_every,
        keep: args.keep,
        lag_max: args.pace.max_lag,
    };
    tracing::info!(cluster = cluster.map().name, location = store.location(), "archiving");
    access::until_signalled(stop, async |stopped| {
        archive::follow(&cluster, &store, &options, async { drop(stopped.await) }).await
    })
    .await?;
    show(args, &store, &Outcome { changed: true, ..Outcome::default() }).await
}

async fn release(args: &BackupArgs, archive: u64) -> anyhow::Result<()> {
    let cluster = args.common.open(false).await?;
    let groups = log::release(&cluster, archive, args.common.dry_run()).await.map_err(exit)?;
    args.common.print_release("archive", archive, groups);
    Ok(())
}

/// Prints what a location holds, after verifying it if that was asked for.
async fn show(args: &BackupArgs, store: &Store, outcome: &Outcome) -> anyhow::Result<()> {
    let inspected = async {
        let source = Source::read(store).await?;
        let (bars, mut verified) = (Bars::default(), None);
        if args.verify.is_some() {
            let report = |phase, done, total| bars.update(phase, done, total);
            verified = Some(inspect::verify(store, &source, &report).await?);
        }
        Ok::<_, Error>((inspect::describe(store, &source).await?, verified))
    };
    let (summary, verified) = inspected.await.map_err(exit)?;
    if args.common.json {
        let mut all = serde_json::to_value(&summary)?;
        (all["changed"], all["location"]) = (outcome.changed.into(), store.location().into());
        all["left_out"] = outcome.left_out.iter().map(ToString::to_string).collect();
        all["warnings"] = json!(outcome.warnings);
        all["verified"] = verified.is_some().into();
        println!("{all:#}");
        return Ok(());
    }
    lines(&summary, store.location()).iter().for_each(|line| println!("{line}"));
    if let Some(files) = verified {
        println!("verified: all {files} files are intact");
    }
    Ok(())
}

fn lines(summary: &Summary, location: &str) -> Vec<String> {
    let Summary { kind, id, cluster, .. } = summary;
    let mut lines = vec![format!("{kind} {id} of {cluster:?} at {location}")];
    for base in &summary.bases {
        let times = match &base.restorable_until {
            Some(until) => format!("restorable from {} to {until}", base.last_snapshot),
            None => format!("snapshots from {} to {}", base.first_snapshot, base.last_snapshot),
        };
        let names = join_names(base.namespaces.iter().map(String::as_str));
        lines.push(format!(
            "  {times}: namespaces {}; {} rows in {} files, {} bytes",
            names.escape_debug(),
            base.rows,
            base.files,
            base.bytes
        ));
        lines.extend(base.stale.iter().map(|line| format!("    {line}")));
        let ends = base.namespaces_until.iter();
        lines.extend(ends.map(|(name, until)| format!("    `{}` to {until}", name.escape_debug())));
    }
    if summary.bases.is_empty() {
        lines.push("  no base is complete, so nothing can be restored yet".to_owned());
    }
    lines.extend(summary.deletions.iter().map(|deletion| format!("  {}", deletion.line())));
    lines.extend(summary.stale.iter().map(|period| format!("  {}", period.text)));
    for gap in &summary.gaps {
        let to = gap.restorable_from.as_deref().unwrap_or("the next base");
        let (namespace, group) = (gap.namespace.escape_debug(), gap.group);
        lines.push(format!("  gap in group {group} of `{namespace}`: {} to {to}", gap.from));
    }
    lines
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parses;

    #[test]
    fn it_must_be_clear_what_to_do() {
        for good in [
            "--out d --state s.json --cluster east --namespace a --namespace 0 --verify --json",
            "--out s3://b/p --node h:1 --user u --password-file f --follow --keep 7d",
            "--out d --before-rewind 2 --namespace a --allow-incomplete --verify",
            "--verify d",
            "--list d --json",
            "--release 00ff --pd-rpc h:1 --ca a --cert b --key c --dry-run",
        ] {
            assert!(parses::<BackupArgs>(good), "{good}");
        }
        for bad in [
            "--state s.json",
            "--out d --keep 1h",
            "--out d --follow --verify",
            "--out d --node h:1 --state s.json",
            "--out d --user u",
            "--release xyz",
            "--out d --before-rewind 2 --follow",
            "--out d --before-rewind 2 --node h:1",
            "--list d --before-rewind 2",
            "--list d --out e",
        ] {
            assert!(!parses::<BackupArgs>(bad), "{bad}");
        }
    }
}
