//! `flotilla cut-off apply`: checks the file, the homes and the login, and then applies batches.

use super::apply::Applier;
use super::file::{Index, RecordFile};
use super::journal::Journal;
use super::nodes::Nodes;
use super::plan::SavedKey;
use super::redis::Login;
use super::report::Report;
use crate::admin::home::clusters::{Clusters, Snapshot};
use crate::admin::login::LoginArgs;
use crate::exit::{self, Exit};
use crate::progress::Progress;
use crate::serve::{self, Stop};
use anyhow::{Context, bail};
use clap::{Args, Subcommand};
use flotilla_topology::api::HomeState;
use flotilla_topology::ids::ClusterId;
use futures::FutureExt;
use std::path::PathBuf;
use std::process::ExitCode;

/// The keys of one batch, which are all that a crash can leave uncertain.
const BATCH_KEYS_MAX: usize = 1024;
/// A batch ends once its records have this many bytes.
const BATCH_BYTES_MAX: u64 = 8 << 20;
/// Connections to the home. Each can watch one key at a time.
const CONNECTIONS_MAX: u64 = 32;
/// All files of a directory share it, so that a filtered copy repeats nothing either.
const JOURNAL_NAME: &str = "applied-cut-off.journal";

/// Arguments of `flotilla cut-off`.
#[derive(Debug, Args)]
pub struct CutOffArgs {
    #[command(subcommand)]
    action: Action,
}

#[derive(Debug, Subcommand)]
enum Action {
    /// Apply saved writes in the current homes. Keys that changed since are skipped and listed, and
    /// the exit code is then 8.
    Apply(ApplyArgs),
}

#[derive(Debug, Args)]
struct ApplyArgs {
    /// The file that `flotilla failback` saved, or some of its lines.
    file: PathBuf,
    /// Print what would happen without changing anything.
    #[arg(long)]
    dry_run: bool,
    /// Print the result as JSON.
    #[arg(long)]
    json: bool,
    /// State file that lists the PDs and certificates of all clusters. Defaults to FLOTILLA_STATE.
    #[arg(long, value_name = "FILE")]
    state: Option<PathBuf>,
    /// Where to record the applied keys. Default: applied-cut-off.journal beside the file.
    #[arg(long, value_name = "FILE")]
    journal: Option<PathBuf>,
    /// Also create the missing counters, lists and streams that a killed run may have applied.
    #[arg(long)]
    retry_uncertain: bool,
    #[command(flatten)]
    login: LoginArgs,
}

/// Runs `flotilla cut-off`.
pub fn run(args: &CutOffArgs) -> anyhow::Result<ExitCode> {
    let Action::Apply(args) = &args.action;
    let unusable = || format!("cannot apply {}", args.file.display());
    let (file, indexes) =
        RecordFile::open(&args.file).with_context(unusable).map_err(Exit::usage_chain)?;
    let (clusters, login) = (Clusters::load(args.state.as_ref())?, Login::load(&args.login)?);
    serve::block_on(async {
        let all = clusters.ask(clusters.listed.iter().map(|cluster| cluster.id)).await;
        let mut targets = Vec::new();
        for (namespace, index) in indexes {
            let nodes = Nodes::of(&clusters, &all, open_home(&all, &namespace, index.first_line)?)?;
            login.connect(nodes.map, &namespace, 1)?;
            targets.push(Target { namespace, nodes, index });
        }
        let path = args.journal.clone().unwrap_or_else(|| args.file.with_file_name(JOURNAL_NAME));
        let journal = Journal::open(&path, !args.dry_run && !targets.is_empty())
            .with_context(|| format!("cannot use the journal {}", path.display()))?;
        let report = Report::start(args.json, args.dry_run);
        let mut run = Run { file, login, journal, report, retry_uncertain: args.retry_uncertain };
        let result = run.apply(targets).await;
        run.report.finish(result.is_ok());
        result.map_err(|error| {
            let line = format!("{}; run the command again to continue", exit::in_a_line(&error));
            Exit::error(exit::number_of(&error), line)
        })?;
        Ok(if run.report.skipped == 0 { ExitCode::SUCCESS } else { exit::SKIPPED.into() })
    })
}

/// The cluster that accepts the writes of a namespace, which the file first names in `line`.
fn open_home(all: &Snapshot, namespace: &str, line: u64) -> anyhow::Result<ClusterId> {
    let home = all.home(namespace).map(|it| it.home.cluster);
    if let Some(why) = home.map_or(all.silent.values().next(), |id| all.silent.get(&id)) {
        let message = format!("cannot reach the home of `{namespace}`: {why}");
        return Err(Exit::error(exit::CANNOT_CONNECT, message));
    }
    let Some(id) = home else {
        bail!("line {line}: there is no namespace `{namespace}` with a home")
    };
    let unlisted = || Exit::usage(format!("add cluster {id} to the state file"));
    let status = all.statuses.get(&id).ok_or_else(unlisted)?;
    if status.home(namespace).is_none_or(|home| home.state != HomeState::Open) {
        let name = &status.map.name;
        bail!("refused: `{name}`, the home of `{namespace}`, is not open: see `flotilla status`");
    }
    Ok(id)
}

struct Target<'a> {
    namespace: String,
    nodes: Nodes<'a>,
    index: Index,
}

struct Run {
    file: RecordFile,
    login: Login,
    journal: Journal,
    report: Report,
    retry_uncertain: bool,
}

impl Run {
    /// A signal ends it between two batches, when the outcome of every write is known.
    async fn apply(&mut self, targets: Vec<Target<'_>>) -> anyhow::Result<()> {
        let total = targets.iter().map(|target| target.index.keys).sum();
        let label = if self.report.dry_run { "checking" } else { "applying" };
        let (progress, mut stop) = (Progress::start(label, "keys"), Stop::listen()?);
        for Target { namespace, nodes, mut index } in targets {
            let count = index.keys.min(CONNECTIONS_MAX) as usize;
            let mut applier = Applier {
                namespace: &namespace,
                routing: nodes
                    .namespace(&namespace)
                    .context("the namespace is gone")?
                    .options
                    .routing,
                nodes: &nodes,
                connections: self.login.connect(nodes.map, &namespace, count)?,
                journal: &mut self.journal,
                report: &mut self.report,
                retry_uncertain: self.retry_uncertain,
            };
            while let Some(batch) = next_batch(&mut self.file, &mut index)? {
                if stop.asked().now_or_never().is_some() {
                    return Err(Exit::error(exit::INTERRUPTED, "interrupted"));
                }
                applier.apply(batch).await?;
                progress.update(applier.report.keys(), Some(total), &namespace);
            }
        }
        Ok(())
    }
}

fn next_batch(file: &mut RecordFile, index: &mut Index) -> anyhow::Result<Option<Vec<SavedKey>>> {
    let (mut batch, mut bytes) = (Vec::new(), 0);
    while batch.len() < BATCH_KEYS_MAX && bytes < BATCH_BYTES_MAX {
        let Some((key, size)) = file.next_key(index)? else { break };
        batch.push(key);
        bytes += size;
    }
    Ok(Some(batch).filter(|batch| !batch.is_empty()))
}
