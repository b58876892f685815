//! `flotilla pd`: runs a placement driver (PD), or rebuilds its store from a node's map.

use crate::exit::Exit;
use crate::serve::reload::Reloader;
use crate::serve::{self, Stop, report};
use anyhow::Context;
use clap::Args;
use flotilla_net::pd_client::read_map;
use flotilla_pd::{Pd, Settings, StartError};
use std::path::PathBuf;
use std::process::ExitCode;

/// What `flotilla pd` takes.
#[derive(Debug, Args)]
pub struct PdArgs {
    /// Path of the TOML configuration file.
    #[arg(long)]
    config: PathBuf,
    /// Rebuild a lost PD store from a node's `map.json`, then exit. Use the map with the highest
    /// epoch among all nodes. The store must be empty.
    #[arg(long, value_name = "MAP")]
    recover_from: Option<PathBuf>,
}

/// Serves until a signal or a fatal error.
pub fn run(args: PdArgs) -> anyhow::Result<ExitCode> {
    let settings = Settings::load(&args.config).map_err(Exit::usage)?;
    serve::keep_files_private();
    serve::metric_help::install();
    let reloader = Reloader::new(Some(&args.config))?;
    report::pd(&settings).log(Some(&args.config));
    let runtime = serve::runtime(None)?;
    if let Some(file) = args.recover_from {
        let map = read_map(&file).with_context(|| format!("cannot read {}", file.display()))?;
        for line in
            runtime.block_on(flotilla_pd::recover(&settings.config, &map)).map_err(explain)?
        {
            println!("{line}");
        }
        println!("start PD now, without --recover-from");
        return Ok(ExitCode::SUCCESS);
    }
    runtime.block_on(async {
        let mut stop = Stop::listen()?;
        reloader.spawn()?;
        let mut pd = Pd::start_from(settings).await.map_err(explain)?;
        tokio::select! {
            signal = stop.asked() => tracing::info!(signal, "stopping"),
            reason = pd.failed() => anyhow::bail!("PD cannot continue: {reason}"),
        }
        stop.leave(pd.shutdown()).await;
        Ok(ExitCode::SUCCESS)
    })
}

fn explain(error: StartError) -> anyhow::Error {
    match error {
        StartError::Store(_) => error.into(),
        error => Exit::usage_chain(error.into()),
    }
}
