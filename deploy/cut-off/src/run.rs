//! One run of `cut-off apply`: checks the file and the login, and then applies batches.

use crate::Progress;
use crate::apply::Applier;
use crate::file::{Index, RecordFile};
use crate::journal::Journal;
use crate::nodes::Nodes;
use crate::plan::SavedKey;
use crate::report::Report;
use anyhow::Context;
use flotilla_client::blocking::Login;
use flotilla_client::exit::{self, Exit};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

/// The keys of one batch, which are all that a crash can leave uncertain.
const BATCH_KEYS_MAX: usize = 1024;
/// A batch ends once its records have this many bytes.
const BATCH_BYTES_MAX: u64 = 8 << 20;
/// Connections to the home. Each can watch one key at a time.
const CONNECTIONS_MAX: u64 = 32;

/// How to apply a file.
pub struct Options {
    /// The login for the homes' Redis ports.
    pub login: Login,
    /// Where to record the applied keys.
    pub journal: PathBuf,
    /// Print the result as JSON.
    pub json: bool,
    /// Change nothing.
    pub dry_run: bool,
    /// Also create the missing counters, lists and streams that a killed run may have applied.
    pub retry_uncertain: bool,
}

/// A file whose records are all valid.
pub struct Input {
    file: RecordFile,
    indexes: BTreeMap<String, Index>,
}

impl Input {
    /// Reads and checks the whole file.
    pub fn open(path: &Path) -> anyhow::Result<Input> {
        let (file, indexes) = RecordFile::open(path)?;
        Ok(Input { file, indexes })
    }

    /// Applies the file, prints the result, and returns the number of skipped keys. `home_of` gets
    /// each namespace and the line that first names it. `is_stopped` is asked between two batches,
    /// when the outcome of every write is known.
    pub async fn apply<'a>(
        mut self,
        options: &Options,
        home_of: impl Fn(&str, u64) -> anyhow::Result<Nodes<'a>>,
        (progress, mut is_stopped): (Box<Progress>, impl FnMut() -> bool),
    ) -> anyhow::Result<u64> {
        let Options { ref login, journal: ref path, json, dry_run, retry_uncertain } = *options;
        let (total, mut targets) = (self.indexes.values().map(|it| it.keys).sum(), Vec::new());
        for (namespace, index) in self.indexes {
            let nodes = home_of(&namespace, index.first_line)?;
            login.connect(nodes.map, &namespace, 1)?;
            targets.push((namespace, nodes, index));
        }
        let journal = &mut Journal::open(path, !dry_run && !targets.is_empty())
            .with_context(|| format!("cannot use the journal {}", path.display()))?;
        let report = &mut Report::start(json, dry_run);
        let applied = async {
            for (namespace, nodes, index) in &mut targets {
                let info = nodes.namespace(namespace).context("the namespace is gone")?;
                let (routing, count) = (info.options.routing, index.keys.min(CONNECTIONS_MAX));
                let connections = login.connect(nodes.map, namespace, count as usize)?;
                let mut applier = Applier {
                    namespace,
                    routing,
                    nodes,
                    connections,
                    journal,
                    report,
                    retry_uncertain,
                };
                while let Some(batch) = next_batch(&mut self.file, index)? {
                    if is_stopped() {
                        return Err(Exit::error(exit::INTERRUPTED, "interrupted"));
                    }
                    applier.apply(batch).await?;
                    progress(applier.report.keys(), Some(total), namespace);
                }
            }
            Ok(())
        };
        let result = applied.await;
        drop(progress);
        report.finish(result.is_ok());
        result.map(|()| report.skipped).map_err(|error| {
            let line = format!("{}; run the command again to continue", exit::in_a_line(&error));
            Exit::error(exit::number_of(&error), line)
        })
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
