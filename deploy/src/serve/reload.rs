//! What a server takes over without a restart: certificates and log levels.

use crate::exit::Exit;
use crate::logging;
use anyhow::Context;
use flotilla_base::config::{Source, absolute};
use flotilla_net::tls::reload_certificates;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tokio::signal::unix::{SignalKind, signal};

/// How often the files are read.
const INTERVAL: Duration = Duration::from_secs(2);

/// Follows the files of one server.
pub struct Reloader {
    /// The configuration file; a standalone node has none.
    file: Option<PathBuf>,
    /// The log levels that the file had last, or why it could not be used.
    seen: Result<Option<String>, String>,
}

impl Reloader {
    /// Applies the log levels of the configuration file.
    pub fn new(file: Option<&Path>) -> anyhow::Result<Reloader> {
        let reloader = Reloader { file: file.map(absolute), seen: Ok(None) };
        let levels = reloader.read_levels().map_err(Exit::usage)?;
        logging::set_configured(levels.as_deref()).map_err(Exit::usage)?;
        Ok(Reloader { seen: Ok(levels), ..reloader })
    }

    /// Checks the files from now on, periodically and on SIGUSR1. Needs a runtime.
    pub fn spawn(mut self) -> anyhow::Result<()> {
        let mut asked = signal(SignalKind::user_defined1()).context("cannot listen for signals")?;
        tokio::spawn(async move {
            loop {
                let _ = tokio::time::timeout(INTERVAL, asked.recv()).await;
                let checked = tokio::task::spawn_blocking(move || {
                    reload_certificates();
                    self.follow_levels();
                    self
                });
                // It fails only when the runtime shuts down.
                let Ok(reloader) = checked.await else { return };
                self = reloader;
            }
        });
        Ok(())
    }

    fn read_levels(&self) -> Result<Option<String>, String> {
        // A pipe, such as `<(...)`, cannot be read twice.
        let Some(file) = self.file.as_ref().filter(|file| !file.exists() || file.is_file()) else {
            return Ok(None);
        };
        Source::read(file).and_then(|source| source.log_levels()).map_err(|e| e.to_string())
    }

    fn follow_levels(&mut self) {
        let levels = self.read_levels();
        if levels == self.seen {
            return;
        }
        self.seen = levels.clone();
        match levels.and_then(|levels| logging::set_configured(levels.as_deref())) {
            Ok(Some(levels)) => tracing::info!(levels, "reloaded the log levels"),
            Ok(None) => tracing::info!("the log levels stay those of --log"),
            Err(cause) => tracing::error!("the previous log levels stay in use: {cause}"),
        }
    }
}
