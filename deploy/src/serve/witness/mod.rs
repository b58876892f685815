//! `flotilla witness`: runs a voter for automatic failover that holds no data.

mod config;

pub use config::WitnessConfig;

use crate::exit::Exit;
use crate::serve::reload::Reloader;
use crate::serve::{self, Stop, report};
use clap::Args;
use flotilla_failover::witness::Witness;
use flotilla_net::http::{Health, Http, ready_route};
use flotilla_net::tls::Tls;
use parking_lot::Mutex;
use serde_json::json;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::Arc;
use tokio::net::TcpListener;

/// A witness answers a few small requests per node and second.
const THREADS: usize = 2;

/// Arguments of `flotilla witness`.
#[derive(Debug, Args)]
pub struct WitnessArgs {
    /// Path of the TOML configuration file.
    #[arg(long)]
    config: PathBuf,
}

/// Serves until a signal stops it.
pub fn run(args: WitnessArgs) -> anyhow::Result<ExitCode> {
    let config = WitnessConfig::load(&args.config).map_err(Exit::usage)?;
    serve::keep_files_private();
    serve::metric_help::install();
    let reloader = Reloader::new(Some(&args.config))?;
    report::witness(&config).log(Some(&args.config));
    serve::runtime(Some(THREADS))?.block_on(async {
        let mut stop = Stop::listen()?;
        reloader.spawn()?;
        let witness = start(&config).await?;
        let rpc = witness.local_addr();
        // The HTTP port reads it until the shutdown takes it.
        let shared = Arc::new(Mutex::new(Some(witness)));
        let http = open_http(&config, Arc::clone(&shared)).await?;
        tracing::info!(name = config.name, %rpc, http = %http.local_addr(), "witness is up");
        let signal = stop.asked().await;
        tracing::info!(signal, "stopping");
        let witness = shared.lock().take();
        stop.leave(async {
            if let Some(witness) = witness {
                witness.shutdown().await;
            }
            http.shutdown().await;
        })
        .await;
        Ok(ExitCode::SUCCESS)
    })
}

async fn start(config: &WitnessConfig) -> anyhow::Result<Witness> {
    let tls = Tls::load(&config.tls).map_err(|error| Exit::usage_chain(error.into()))?;
    let (found, wanted) = (tls.identity(), config.identity());
    if *found != wanted {
        return Err(Exit::usage(format!(
            "the certificate is for {found}, but the configuration is for {wanted}: they must match"
        )));
    }
    let address = &config.listen.rpc;
    let listener = TcpListener::bind(address).await;
    let listener = listener.map_err(|error| cannot_listen("listen.rpc", address, &error))?;
    Ok(Witness::start(&config.dir, listener, &tls).await?)
}

async fn open_http(
    config: &WitnessConfig,
    witness: Arc<Mutex<Option<Witness>>>,
) -> anyhow::Result<Http> {
    let identity = json!({ "name": config.name, "id": config.id });
    let alive = Health::new(true, identity.clone());
    let ready = move || {
        let readiness = witness.lock().as_ref().map(Witness::readiness);
        let reason = readiness.unwrap_or_else(|| Err("the witness is stopping".to_owned())).err();
        let mut details = identity.clone();
        details["reasons"] = json!(reason.as_slice());
        Health::new(reason.is_none(), details)
    };
    let address = &config.listen.http;
    let http = Http::bind(address, move || alive.clone(), ready_route(ready)).await;
    http.map_err(|error| cannot_listen("listen.http", address, &error))
}

fn cannot_listen(key: &str, address: &str, error: &std::io::Error) -> anyhow::Error {
    Exit::usage(format!(
        "cannot listen on {address} ({key}): {error}; use another address or stop the process that \
         holds it"
    ))
}
