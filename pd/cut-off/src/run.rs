//! One run of `cut-off apply`: checks the file and the login, links the keys, applies them in
//! batches, and waits for the standbys.
//!
//! A run fails if a failover may have cut its writes off, or if the standbys confirm nothing for 20
//! s. If all other regions are fenced, it only warns. If the home moves before the standbys have
//! confirmed a run, the next run checks its keys again, and writes them or lists them as
//! `uncertain`. SIGINT and SIGTERM end a run after the current batch, and leave no key uncertain.
//!
//! A run needs about 200 bytes of memory for each key in the file, 50 for each record, and 100 for
//! each key, list or stream entry and merged element in the journal.

use crate::apply::{Applier, Options, Pass};
use crate::file::{Index, RecordFile};
use crate::journal::Journal;
use crate::key::digest;
use crate::links::Links;
use crate::nodes::Nodes;
use crate::plan::SavedKey;
use crate::report::Report;
use crate::written::SinceSave;
use crate::{Acknowledged, Progress};
use anyhow::{Context, bail};
use flotilla_client::exit::{self, Exit};
use flotilla_client::survival::await_survival;
use flotilla_topology::api::Status;
use flotilla_topology::ids::ClusterId;
use flotilla_topology::regions::{AtRisk, History};
use futures::future::join_all;
use std::collections::BTreeMap;
use std::path::Path;

/// The keys of one batch, which are all that a crash can leave uncertain.
const BATCH_KEYS_MAX: usize = 1024;
/// A batch ends once its records have this many bytes.
const BATCH_BYTES_MAX: u64 = 8 << 20;
/// Connections to the home. Each can watch one key at a time.
const CONNECTIONS_MAX: u64 = 32;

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

    /// Whether the file has no records.
    pub fn is_empty(&self) -> bool {
        self.indexes.is_empty()
    }

    /// Warns of the records that were not acknowledged, and returns their number.
    fn warn_of_unacknowledged(&self) -> u64 {
        let records: u64 = self.indexes.values().map(|it| it.records).sum();
        let count: u64 = self.indexes.values().map(|it| it.unacknowledged).sum();
        let finding = match Acknowledged::of(count, records) {
            Acknowledged::None => "no saved write was acknowledged".to_owned(),
            Acknowledged::Unknown if count == 0 => return 0,
            Acknowledged::Unknown => format!(
                "{count} of {records} saved writes were not acknowledged (to leave them out, \
                 filter with `jq -c 'select(.acknowledged != false)'`)"
            ),
        };
        eprintln!(
            "warning: {finding}: applying such a write can repeat what its client has retried, or \
             remove an element that nobody received"
        );
        count
    }

    /// Applies the file, prints the result, and returns the number of skipped keys. `home_of` gets
    /// each namespace and the line that first names it. `is_stopped` is asked between two batches,
    /// when the outcome of every write is known. `status_of` asks a cluster's PD.
    pub async fn apply<'a>(
        mut self,
        options: &Options,
        home_of: impl Fn(&str, u64) -> anyhow::Result<Nodes<'a>>,
        status_of: impl AsyncFn(ClusterId) -> Option<Status>,
        (progress, mut is_stopped): (Box<Progress>, impl FnMut() -> bool),
    ) -> anyhow::Result<u64> {
        let Options { ref login, journal: ref path, json, dry_run, .. } = *options;
        let unacknowledged = self.warn_of_unacknowledged();
        let (total, mut targets) = (self.indexes.values().map(|it| it.keys).sum(), Vec::new());
        for (namespace, index) in self.indexes {
            let nodes = home_of(&namespace, index.first_line)?;
            login.connect(nodes.map, &namespace, 1)?;
            targets.push((namespace, nodes, index));
        }
        let journal = &mut Journal::open(path, !dry_run && !targets.is_empty())
            .with_context(|| format!("cannot use the journal {}", path.display()))?;
        let report = &mut Report::start(json, dry_run);
        report.unacknowledged = unacknowledged;
        let file = &mut self.file;
        let mut run = async |applier: &mut Applier<'_>,
                             pass: Pass,
                             index: &Index,
                             numbers: &[usize]| {
            let (mut index, mut numbers) = (index.select(numbers), numbers.iter().copied());
            while let Some(batch) = next_batch(file, &mut index)? {
                if is_stopped() {
                    return Err(Exit::error(exit::INTERRUPTED, "interrupted"));
                }
                applier.run(pass, numbers.by_ref().take(batch.len()).zip(batch).collect()).await?;
                let mut detail = applier.namespace.to_owned();
                if pass != Pass::Apply {
                    detail += &format!(", {} keys left to check for links", numbers.len());
                }
                progress(applier.report.keys(), Some(total), &detail);
            }
            anyhow::Ok(())
        };
        let applied = async {
            for (namespace, nodes, index) in &targets {
                let settings = nodes.namespace(namespace).context("the namespace is gone")?.options;
                let history = serde_json::to_vec(&History::of(nodes.map, namespace))?;
                journal.begin(namespace, digest([&history[..]]) as u64);
                let count = index.keys.min(CONNECTIONS_MAX) as usize;
                let connections = login.connect(nodes.map, namespace, count)?;
                let (links, keys) = (Links::new(index.has_collected), index.keys as usize);
                let mut applier = Applier {
                    namespace,
                    settings,
                    nodes,
                    connections,
                    journal,
                    report,
                    options,
                    links,
                    since_save: SinceSave::new(index.saved),
                };
                if !options.independent {
                    run(&mut applier, Pass::Link, index, &Vec::from_iter(0..keys)).await?;
                }
                let mut rounds = applier.links.rounds(keys);
                let unordered = rounds.pop().unwrap_or_default();
                for round in rounds {
                    run(&mut applier, Pass::Apply, index, &round).await?;
                }
                run(&mut applier, Pass::Check, index, &unordered).await?;
                run(&mut applier, Pass::Apply, index, &unordered).await?;
            }
            if !dry_run && report.keys() > 0 {
                report.replicated = confirm(&targets, journal, &status_of).await?;
            }
            anyhow::Ok(())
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

/// Waits until the writes would survive a takeover, and returns whether each namespace has a standby.
async fn confirm(
    targets: &[(String, Nodes<'_>, Index)],
    journal: &mut Journal,
    status_of: &impl AsyncFn(ClusterId) -> Option<Status>,
) -> anyhow::Result<bool> {
    let waits = targets.iter().map(|(namespace, nodes, _)| {
        let (history, cluster) = (History::of(nodes.map, namespace), nodes.map.cluster);
        await_survival(namespace, history, async move || status_of(cluster).await)
    });
    let mut is_replicated = true;
    for ((namespace, ..), result) in targets.iter().zip(join_all(waits).await) {
        match result {
            Ok(()) => journal.confirm(namespace)?,
            Err(risk @ AtRisk::NoStandby) => {
                eprintln!("warning: `{namespace}`: {risk}: keep the file until then");
                is_replicated = false;
            }
            Err(risk) => bail!("`{namespace}`: {risk}: keep the file, and see `flotilla status`"),
        }
    }
    Ok(is_replicated)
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
