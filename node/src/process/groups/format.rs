//! Keeps the format of the data directory at the cluster's format level.

use super::GroupKeeper;
use crate::process::identity;
use flotilla_topology::policy::FormatLevel;
use std::path::PathBuf;

/// A data directory and the level that its identity file records.
pub(super) struct DirectoryFormat {
    dir: PathBuf,
    level: FormatLevel,
}

impl GroupKeeper {
    /// Starts maintaining the format of the node's directory, whose identity file records `level`.
    pub async fn keep_format(&self, dir: PathBuf, level: FormatLevel) {
        self.routes.raise_level(level);
        *self.format.lock().await = Some(DirectoryFormat { dir, level });
    }

    /// Raises the directory's format if the map or an applied entry has a higher level. Entries
    /// show the level to a node that cannot reach PD. A failure is retried by the next call.
    pub(super) async fn follow_level(&self) {
        let mut format = self.format.lock().await;
        let Some(format) = format.as_mut().filter(|it| it.level < FormatLevel::CURRENT) else {
            return;
        };
        let applied = self.routes.groups().iter().map(|group| group.applied().level).max();
        if let Some(applied) = applied.filter(|applied| *applied > self.routes.level()) {
            self.routes.raise_level(applied);
        }
        let (dir, level) = (format.dir.clone(), self.routes.level());
        if level <= format.level {
            return;
        }
        let raised = tokio::task::spawn_blocking(move || identity::raise_format(&dir, level)).await;
        match raised.unwrap_or_else(|error| Err(std::io::Error::other(error))) {
            Ok(()) => {
                format.level = level;
                tracing::info!("format level {level}: earlier releases refuse this directory now");
            }
            Err(error) => tracing::error!(%error, "cannot raise the format in identity.json"),
        }
    }
}
