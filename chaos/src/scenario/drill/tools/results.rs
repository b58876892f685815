//! Reads back what the data tools have written, once the regions are healthy again.

use super::{DEFAULT, archive_of};
use crate::scenario::drill::check::{LAST_COPY_SURVIVES, SUCCESS_IS_WHOLE};
use crate::scenario::drill::clients::{PRELOADED, numbered};
use crate::scenario::drill::plan::{EAST, Name};
use crate::scenario::drill::{Drill, SERVES, eventually};
use anyhow::{Context, Result, ensure};
use serde_json::Value as Json;
use std::collections::BTreeSet;
use std::path::Path;
use std::time::Duration;

/// A tool that copies a namespace and exits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Tool {
    Backup,
    JsonLines,
    Rdb,
}

impl Tool {
    pub(super) const ALL: [Tool; 3] = [Tool::Backup, Tool::JsonLines, Tool::Rdb];

    pub(super) fn command(self) -> &'static str {
        match self {
            Tool::Backup => "backup --verify",
            Tool::JsonLines => "export --format jsonl",
            Tool::Rdb => "export --format rdb",
        }
    }
}

/// A backup or an export that exited with 0.
#[derive(Debug)]
pub(crate) struct Taken {
    pub(super) tool: Tool,
    pub(super) region: Name,
    pub(super) namespace: Name,
    pub(super) out: String,
    pub(super) began: Duration,
    pub(super) ended: Duration,
    /// The rows of a backup.
    pub(super) rows: Option<u64>,
}

impl Drill<'_> {
    /// Checks every export and archive, and the smallest backup of each namespace and region.
    /// `kept` has the keys of the writes that survived the drill.
    pub(crate) async fn check_tool_results(&self, kept: &BTreeSet<String>) {
        let mut taken = self.taken.take();
        taken.retain(|it| {
            !self.history.borrow().is_unaware_of_loss(it.region, it.namespace, it.began..it.ended)
        });
        if taken.is_empty() {
            self.violated(SERVES, "no backup or export succeeded".into());
        }
        taken.sort_by_key(|it| it.rows);
        let mut restored = BTreeSet::new();
        taken.retain(|it| it.tool != Tool::Backup || restored.insert((it.region, it.namespace)));
        for taken in &taken {
            let whole = self.is_whole(taken, kept).await;
            self.check(SUCCESS_IS_WHOLE, whole.with_context(|| format!("{taken:?}")));
        }
        for region in self.plan.regions {
            let restored = async {
                let archive = archive_of(region);
                self.restore_aside(&archive, DEFAULT).await?;
                self.has_preloaded(EAST, &archive).await
            };
            self.check(LAST_COPY_SURVIVES, restored.await);
        }
        self.log(format!("{} backups and exports were read back", taken.len()));
    }

    async fn is_whole(&self, taken: &Taken, kept: &BTreeSet<String>) -> Result<()> {
        let Taken { tool, region, namespace, out, began, .. } = taken;
        let own = self.history.borrow().written_before(region, namespace, *began);
        let mut expected = &own & kept;
        expected.extend(numbered(PRELOADED));
        let missing = match tool {
            Tool::Backup => {
                self.restore_aside(out, namespace).await?;
                self.missing(EAST, out, Vec::from_iter(expected)).await?.into_iter().collect()
            }
            Tool::JsonLines => &expected - &keys_in_json_lines(&self.dir.join(out))?,
            Tool::Rdb => &expected - &names_in_rdb(&std::fs::read(self.dir.join(out))?),
        };
        ensure!(missing.is_empty(), "it lacks {} keys, first {:?}", missing.len(), missing.first());
        Ok(())
    }

    /// Restores a namespace into a new one in east, which is named after the backup.
    async fn restore_aside(&self, from: &str, namespace: Name) -> Result<()> {
        let target = format!("--into {from} --partitions 1 --cluster {EAST}");
        self.must_run(&format!("restore --from {from} --namespace {namespace} {target}")).await?;
        eventually(async || self.send(EAST, from, &[["DBSIZE"]]).await.map(drop)).await
    }
}

/// The keys of an export that consists of one snapshot.
fn keys_in_json_lines(dir: &Path) -> Result<BTreeSet<String>> {
    let mut keys = BTreeSet::new();
    for file in std::fs::read_dir(dir.join("data"))? {
        for line in std::fs::read_to_string(file?.path())?.lines() {
            keys.extend(serde_json::from_str::<Json>(line)?["key"].as_str().map(str::to_owned));
        }
    }
    Ok(keys)
}

/// Every text that follows the type byte of a string and a one-byte length. The drill's values have
/// no zero byte, so they cannot imitate a key.
fn names_in_rdb(file: &[u8]) -> BTreeSet<String> {
    let name = |part: &[u8]| {
        let (length, rest) = part.split_first()?;
        String::from_utf8(rest.get(..usize::from(*length))?.to_vec()).ok()
    };
    file.split(|byte| *byte == 0).filter_map(name).collect()
}
