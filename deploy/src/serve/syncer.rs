//! `flotilla syncer`: runs a syncer, which replicates writes to and from other clusters.

use crate::exit::Exit;
use crate::serve::reload::Reloader;
use crate::serve::{self, Stop, report};
use clap::Args;
use flotilla_syncer::{Settings, StartError, Syncer};
use std::path::PathBuf;
use std::process::ExitCode;

/// What `flotilla syncer` takes.
#[derive(Debug, Args)]
pub struct SyncerArgs {
    /// Path of the TOML configuration file.
    #[arg(long)]
    config: PathBuf,
}

/// Serves until it is told to end.
pub fn run(args: SyncerArgs) -> anyhow::Result<ExitCode> {
    let settings = Settings::load(&args.config).map_err(Exit::usage)?;
    serve::keep_files_private();
    serve::metric_help::install();
    let reloader = Reloader::new(Some(&args.config))?;
    report::syncer(&settings).log(Some(&args.config));
    let runtime = serve::runtime(None)?;
    runtime.block_on(async {
        let mut stop = Stop::listen()?;
        reloader.spawn()?;
        let syncer = Syncer::start_with(settings).await.map_err(explain)?;
        let signal = stop.asked().await;
        tracing::info!(signal, "stopping");
        stop.leave(syncer.shutdown()).await;
        Ok(ExitCode::SUCCESS)
    })
}

fn explain(error: StartError) -> anyhow::Error {
    match error {
        StartError::Io(_) => error.into(),
        error => Exit::usage_chain(error.into()),
    }
}
