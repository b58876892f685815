//! `flotilla cut-off apply`.

use crate::admin::login::LoginArgs;
use crate::admin::{pds, questions};
use crate::exit::{self, Exit};
use crate::progress::Progress;
use crate::serve::{self, Stop};
use anyhow::{Context, bail};
use clap::{Args, Subcommand};
use flotilla_cut_off::{Input, Options};
use flotilla_procedures::clusters::Snapshot;
use flotilla_topology::ids::ClusterId;
use futures::FutureExt;
use std::path::PathBuf;
use std::process::ExitCode;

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
    /// With --merge, also append the elements that it may have appended.
    #[arg(long)]
    retry_uncertain: bool,
    /// In keys that changed since, append the saved list and stream entries, and set the fields and
    /// members that the home has not touched.
    #[arg(long)]
    merge: bool,
    /// With --merge, also create a hash, set or sorted set that clients have emptied or deleted.
    #[arg(long, requires = "merge")]
    recreate: bool,
    /// Also apply keys that one write may have changed together with a skipped key. Half of a move
    /// can lose or duplicate its value.
    #[arg(long)]
    independent: bool,
    /// Delete the keys and hash fields whose saved expiry has passed, unless they changed since.
    #[arg(long)]
    delete_expired: bool,
    #[command(flatten)]
    login: LoginArgs,
}

/// Runs `flotilla cut-off`.
pub fn run(args: &CutOffArgs) -> anyhow::Result<ExitCode> {
    let Action::Apply(args) = &args.action;
    let unusable = || format!("cannot apply {}", args.file.display());
    let input = Input::open(&args.file).with_context(unusable).map_err(Exit::usage_chain)?;
    if input.is_empty() {
        let file = args.file.display();
        eprintln!("warning: {file} is empty: nothing was cut off, or a copy or filter has failed");
    }
    let (clusters, login) = (pds::clusters(args.state.as_ref())?, args.login.load()?);
    let journal = args.journal.clone().unwrap_or_else(|| args.file.with_file_name(JOURNAL_NAME));
    let ApplyArgs { json, dry_run, retry_uncertain, merge, independent, delete_expired, .. } =
        *args;
    let options = Options {
        login,
        journal,
        json,
        dry_run,
        retry_uncertain,
        recreate: args.recreate,
        merge,
        independent,
        delete_expired,
    };
    let skipped = serve::block_on(async {
        let (all, mut stop) = (clusters.ask_all().await, Stop::listen()?);
        let home_of = |name: &str, line| clusters.nodes(&all, open_home(&all, name, line)?);
        let progress = Progress::start(if dry_run { "checking" } else { "applying" }, "keys");
        let is_stopped = || stop.asked().now_or_never().is_some();
        let status_of = async |id: ClusterId| clusters.status(id).await.ok();
        input.apply(&options, home_of, status_of, (progress.into_callback(), is_stopped)).await
    })?;
    Ok(if skipped == 0 { ExitCode::SUCCESS } else { exit::SKIPPED.into() })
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
    if let Some(defect) = all.regions().condition(id, namespace).obstacle(questions::APPLY_CUT_OFF)
    {
        let name = &status.map.name;
        bail!("refused: `{name}`, the home of `{namespace}`, {defect}: see `flotilla status`");
    }
    Ok(id)
}
