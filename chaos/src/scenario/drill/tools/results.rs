//! Reads back what the data tools have written, once the regions are healthy again.

use super::{DEFAULT, archive_of};
use crate::resp::Value;
use crate::scenario::drill::check::{LAST_COPY_SURVIVES, SUCCESS_IS_WHOLE};
use crate::scenario::drill::clients::{PRELOADED, numbered};
use crate::scenario::drill::names::{EAST, Name};
use crate::scenario::drill::{Drill, SERVES, eventually};
use anyhow::{Context, Result, bail, ensure};
use serde::Deserialize;
use std::collections::{BTreeMap, BTreeSet};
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
                self.restore_aside(&archive, DEFAULT, &archive).await?;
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
        let missing = &expected - &self.read_back(*tool, out, namespace).await?;
        ensure!(missing.is_empty(), "it lacks {} keys, first {:?}", missing.len(), missing.first());
        Ok(())
    }

    /// The keys in a tool's output.
    pub(super) async fn read_back(
        &self,
        tool: Tool,
        out: &str,
        namespace: Name,
    ) -> Result<BTreeSet<String>> {
        match tool {
            Tool::Backup => self.restore_aside(out, namespace, out).await,
            Tool::JsonLines => keys_in_json_lines(&self.dir.join(out)),
            Tool::Rdb => Ok(names_in_rdb(&std::fs::read(self.dir.join(out))?)),
        }
    }

    /// Restores a namespace into a new one in east, and returns its keys. `from` may end in options.
    pub(super) async fn restore_aside(
        &self,
        from: &str,
        namespace: Name,
        into: &str,
    ) -> Result<BTreeSet<String>> {
        let target = format!("--into {into} --partitions 1 --cluster {EAST}");
        self.must_run(&format!("restore --from {from} --namespace {namespace} {target}")).await?;
        eventually(async || self.send(EAST, into, &[["DBSIZE"]]).await.map(drop)).await?;
        let replies = self.send(EAST, into, &[["KEYS", "*"]]).await?;
        let [Value::Array(keys)] = &replies[..] else { bail!("KEYS answered {replies:?}") };
        Ok(keys.iter().filter_map(Value::text).collect())
    }
}

/// The keys that an export of strings has after its last record.
fn keys_in_json_lines(dir: &Path) -> Result<BTreeSet<String>> {
    #[derive(Deserialize)]
    struct Record {
        seq: u64,
        group_id: u64,
        op: String,
        key: Option<String>,
    }
    let mut records = BTreeMap::new();
    for file in std::fs::read_dir(dir.join("data"))? {
        for line in std::fs::read_to_string(file?.path())?.lines() {
            let record: Record = serde_json::from_str(line)?;
            records.insert(record.seq, record);
        }
    }
    let mut groups: BTreeMap<u64, BTreeSet<String>> = BTreeMap::new();
    for Record { group_id, op, key, .. } in records.into_values() {
        let keys = groups.entry(group_id).or_default();
        match (op.as_str(), key) {
            ("clear", _) => keys.clear(),
            ("delete", Some(key)) => {
                keys.remove(&key);
            }
            (_, key) => keys.extend(key),
        }
    }
    Ok(groups.into_values().flatten().collect())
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
