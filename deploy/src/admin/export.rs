//! `flotilla export`: writes a namespace and its changes to files, or ends an export.

mod rdb;

use crate::admin::backup::access::{self, Bars, Common, Pace, exit};
use crate::admin::pds::print_plan;
use crate::admin::period::parse_period;
use crate::exit::Exit;
use crate::serve::Stop;
use clap::Args;
use flotilla_backup::cluster::Cluster;
use flotilla_backup::log;
use flotilla_export::rdb::StreamEncoding;
use flotilla_export::{Export, Format, Options, Request, Summary};
use serde_json::json;
use std::process::ExitCode;
use std::time::Duration;

/// The shortest `--compact-every`. Each compaction copies the whole namespace.
const COMPACT_EVERY_MIN: Duration = Duration::from_secs(1);

/// Arguments of `flotilla export`.
#[derive(Debug, Args)]
pub struct ExportArgs {
    /// The directory to write to: a new or empty one, or that of the export to continue. With
    /// --format rdb, a new file.
    #[arg(long, value_name = "DIR", required_unless_present = "release",
        value_parser = access::location)]
    out: Option<String>,
    /// `jsonl`, `parquet`, or `rdb` for a file that Redis loads. Default: that of DIR, or else
    /// `parquet`.
    #[arg(long, value_parser = output_format)]
    format: Option<OutputFormat>,
    /// With --format rdb: write hash fields without their expiries, which need Redis 7.4.
    #[arg(long)]
    drop_field_expiry: bool,
    /// With --format rdb, if the export asks for it: `old` for Redis 7.0, `new` for Redis 8.8 and
    /// Valkey 9.1.
    #[arg(long, value_name = "old|new", value_parser = stream_encoding)]
    stream_encoding: Option<StreamEncoding>,
    /// The namespace to export. Default: that of DIR, or else `default`; with --format rdb, all
    /// numbered databases.
    #[arg(long, value_name = "NAME", value_parser = access::namespace)]
    namespace: Option<String>,
    /// Keep running, and write every change. The cluster retains its log between runs.
    #[arg(long)]
    pub follow: bool,
    #[command(flatten)]
    pace: Pace,
    /// Merge small files whenever this many have been written.
    #[arg(long, value_name = "FILES", default_value_t = 1000,
        value_parser = clap::value_parser!(u32).range(2..))]
    merge_after: u32,
    /// First replace all files by a new snapshot. This deletes the history of changes.
    #[arg(long)]
    compact: bool,
    /// Do that whenever the last time is this long ago. Default: never.
    #[arg(long, value_name = "DURATION", value_parser = parse_period)]
    compact_every: Option<Duration>,
    /// Stop retaining logs for the export in --out, or for the one with this id. Its files stay.
    #[arg(long, value_name = "ID", num_args = 0..=1, value_parser = access::follower_id,
        conflicts_with_all = ["follow", "compact", "compact_every"])]
    release: Option<Option<u64>>,
    #[command(flatten)]
    common: Common,
}

#[derive(Debug, Clone, Copy)]
enum OutputFormat {
    Records(Format),
    Rdb,
}

fn output_format(name: &str) -> Result<OutputFormat, &'static str> {
    match name {
        "rdb" => Ok(OutputFormat::Rdb),
        _ => name.parse().map(OutputFormat::Records).map_err(|_| "expected jsonl, parquet or rdb"),
    }
}

fn stream_encoding(name: &str) -> Result<StreamEncoding, &'static str> {
    match name {
        "old" => Ok(StreamEncoding::Old),
        "new" => Ok(StreamEncoding::New),
        _ => Err("expected old or new"),
    }
}

/// A hint if the name in `--out` promises something that the export is not.
fn name_hint(out: &str, format: Option<OutputFormat>) -> Option<&'static str> {
    let out = out.to_ascii_lowercase();
    let endings = [".gz", ".zst", ".xz", ".bz2", ".lz4", ".zip"];
    let unpacked = endings.iter().find_map(|ending| out.strip_suffix(*ending));
    match format {
        Some(OutputFormat::Rdb) => {
            unpacked.and(Some("will not be compressed: name it *.rdb, and compress it afterwards"))
        }
        _ => unpacked.unwrap_or(&out).ends_with(".rdb").then_some(
            "names a directory of records: for a file that Redis loads, pass --format rdb",
        ),
    }
}

/// Runs `flotilla export`.
pub fn run(mut args: ExportArgs) -> anyhow::Result<ExitCode> {
    if let Some(out) = &args.out
        && let Some(hint) = name_hint(out, args.format)
    {
        eprintln!("warning: {out} {hint}");
    }
    let format = match args.format {
        Some(OutputFormat::Rdb) => return run_rdb(args),
        _ if args.drop_field_expiry => {
            return Err(Exit::usage("--drop-field-expiry needs --format rdb"));
        }
        _ if args.stream_encoding.is_some() => {
            return Err(Exit::usage("--stream-encoding needs --format rdb"));
        }
        Some(OutputFormat::Records(format)) => Some(format),
        None => None,
    };
    args.pace.check()?;
    if args.compact_every.is_some_and(|every| every < COMPACT_EVERY_MIN) {
        return Err(Exit::usage("--compact-every must be at least 1s"));
    }
    let dir = match (&args.out, args.release) {
        (Some(out), None | Some(None)) if out.contains("://") || out.is_empty() => {
            return Err(Exit::usage("--out must be a directory on this machine"));
        }
        (Some(out), None | Some(None)) => out.into(),
        (None, Some(Some(id))) => {
            args.common.operator.prefer(None);
            return access::run_with_rows(release_id(&args.common, id));
        }
        _ => return Err(Exit::usage("pass --release ID, or --out DIR --release")),
    };
    let request = Request { dir, format, namespace: args.namespace.clone() };
    let known = Export::find(&request.dir).map_err(exit)?;
    args.common.operator.prefer(known.as_ref().map(|export| &*export.cluster_name));
    access::run_with_rows(async {
        let (cluster, dry_run) = (args.common.open(false).await?, args.common.dry_run());
        if args.release.is_some() {
            let released = flotilla_export::release(&cluster, &request.dir, dry_run).await;
            let (id, groups) = released.map_err(exit)?;
            args.common.print_release("export", id, groups);
            Ok(())
        } else if dry_run {
            plan(&args, &cluster, &request)
        } else {
            export(&args, &cluster, &request).await
        }
    })
}

fn run_rdb(args: ExportArgs) -> anyhow::Result<ExitCode> {
    if args.follow || args.compact || args.compact_every.is_some() || args.release.is_some() {
        return Err(Exit::usage(
            "--format rdb writes one snapshot: omit --follow, --compact, --compact-every and \
             --release",
        ));
    }
    let ExportArgs { out, namespace, drop_field_expiry, stream_encoding, mut common, .. } = args;
    let Some(out) = out.filter(|out| !out.contains("://") && !["", "-"].contains(&&**out)) else {
        return Err(Exit::usage("--out must be a file on this machine"));
    };
    let request = flotilla_export::rdb::Request {
        file: out.into(),
        namespace,
        drop_field_expiry,
        stream_encoding,
    };
    common.operator.prefer(None);
    access::run_with_rows(access::interruptible(rdb::run(&common, &request), ""))
}

async fn release_id(common: &Common, id: u64) -> anyhow::Result<()> {
    let cluster = common.open(false).await?;
    let groups = log::release(&cluster, id, common.dry_run()).await.map_err(exit)?;
    common.print_release("export", id, groups);
    Ok(())
}

fn plan(args: &ExportArgs, cluster: &Cluster, request: &Request) -> anyhow::Result<()> {
    let (export, exists) = Export::plan(request, &cluster.map()).map_err(exit)?;
    let Export { files: format, cluster_name: cluster, namespace_name: namespace, .. } = export;
    let (action, location) = match (exists, args.compact) {
        (false, _) => ("start", request.dir.display()),
        (true, false) => ("update", request.dir.display()),
        (true, true) => ("compact", request.dir.display()),
    };
    if args.common.json {
        let plan = json!({
            "changed": true, "dry_run": true, "action": action, "location": location.to_string(),
            "format": format, "cluster": cluster, "namespace": namespace,
        });
        println!("{plan:#}");
    } else {
        let export = format!("the {format} export of {namespace:?} of {cluster:?} in {location}");
        print_plan(&[format!("would {action} {export}")], false);
    }
    Ok(())
}

async fn export(args: &ExportArgs, cluster: &Cluster, request: &Request) -> anyhow::Result<()> {
    let options = Options {
        follow: args.follow,
        interval: args.pace.interval,
        lag_max: args.pace.max_lag,
        merge_after: args.merge_after as usize,
        compact: args.compact,
        compact_every: args.compact_every,
    };
    if args.follow {
        let location = request.dir.display();
        tracing::info!(cluster = cluster.map().name, %location, "exporting");
        let summary = access::until_signalled(Stop::listen()?, async |stopped| {
            let stop = async { drop(stopped.await) };
            flotilla_export::export(cluster, (request, &options), &|_, _, _| {}, stop).await
        });
        return show(args, &summary.await?);
    }
    let once = async {
        let (bars, never) = (Bars::default(), std::future::pending());
        let report = |phase, done, total| bars.update(phase, done, total);
        let summary = flotilla_export::export(cluster, (request, &options), &report, never).await;
        drop(bars);
        show(args, &summary.map_err(exit)?)
    };
    access::interruptible(once, ": repeat the command to finish the export").await
}

fn show(args: &ExportArgs, summary: &Summary) -> anyhow::Result<()> {
    let Summary { id, location, format, cluster, namespace, records, gaps, .. } = summary;
    if args.common.json {
        let mut all = serde_json::to_value(summary)?;
        (all["changed"], all["dry_run"]) = ((*records > 0).into(), false.into());
        println!("{all:#}");
        return Ok(());
    }
    println!("export {id} of {namespace:?} of {cluster:?} at {location}, as {format}");
    match &summary.complete_until {
        Some(time) => println!("  {records} new records, complete until {time}; gaps: {gaps}"),
        None => println!("  a snapshot is unfinished: repeat the command to finish it"),
    }
    if summary.follows {
        println!("  the cluster retains its log for the next run, until --release");
    }
    println!("  to query it, run `duckdb -init view.sql` in that directory");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parses;

    #[test]
    fn a_misleading_name_gets_a_hint() {
        let rdb = Some(OutputFormat::Rdb);
        for name in ["dump.rdb", "DUMP.RDB.gz"] {
            assert!(name_hint(name, None).unwrap().contains("--format rdb"));
        }
        assert!(name_hint("dump.rdb.gz", rdb).unwrap().contains("not be compressed"));
        assert_eq!((name_hint("dump.rdb", rdb), name_hint("out", None)), (None, None));
    }

    #[test]
    fn it_must_be_clear_what_to_export() {
        for good in [
            "--out d --format jsonl --state s.json --cluster east --namespace 0 --dry-run --json",
            "--out d --node h:1 --follow --interval 10s --merge-after 60 --compact-every 1d",
            "--out d --release",
            "--out dump.rdb --format rdb --drop-field-expiry",
            "--release 00ff --state s.json",
        ] {
            assert!(parses::<ExportArgs>(good), "{good}");
        }
        for bad in [
            "--format jsonl",
            "--out d --format csv",
            "--out d --namespace a --namespace b",
            "--out d --interval 1s",
            "--out d --merge-after 1",
            "--out d --release --follow",
        ] {
            assert!(!parses::<ExportArgs>(bad), "{bad}");
        }
    }
}
