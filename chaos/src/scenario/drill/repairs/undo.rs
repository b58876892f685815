//! Follows the manual's steps to undo a rewind that has destroyed data.

use crate::scenario::drill::names::{AUTOMATIC, Name};
use crate::scenario::drill::plan::AWAIT_HEALTHY;
use crate::scenario::drill::{Drill, eventually};
use anyhow::{Context, Result, bail, ensure};

const BACKUP_DIR: &str = "before-rewind";

impl Drill<'_> {
    /// Restores the first checkpoint that status names, and checks that nothing is missing then.
    pub(super) async fn undo_rewind(&self) -> Result<()> {
        let status = self.status().await?.to_string();
        let mut commands = status.split('`').filter_map(|it| it.strip_prefix("flotilla "));
        let backup = commands.find(|it| it.contains("--before-rewind"));
        let (backup, _) =
            backup.and_then(|it| it.split_once(" --out")).context("status names no checkpoint")?;
        self.must_run(&format!("{backup} --out {BACKUP_DIR} --verify")).await?;
        self.must_run(AWAIT_HEALTHY).await?;
        let home = self.home().await?;
        let restore =
            format!("restore --cluster {home} --from {BACKUP_DIR} --in-place --scratch .");
        self.must_run(&format!("{restore} --only-missing")).await?;
        // The clients create this key again if it is lost.
        if self.has_balance(home, AUTOMATIC).await.is_err() {
            self.must_run(&format!("{restore} --prefix balance")).await?;
        }
        self.must_run("verify").await?;
        for region in self.plan.regions {
            eventually(async || self.has_everything(region).await).await?;
        }
        self.log("the checkpoint has brought back every key and consumer group");
        Ok(())
    }

    async fn home(&self) -> Result<Name> {
        for &region in self.plan.regions {
            if self.is_home(region, AUTOMATIC).await.is_ok() {
                return Ok(region);
            }
        }
        bail!("no region accepts writes")
    }

    async fn has_everything(&self, region: Name) -> Result<()> {
        let keys = self.history.borrow().recoverable().map(|it| it.key.clone()).collect();
        let missing = self.missing(region, AUTOMATIC, keys).await?;
        ensure!(
            missing.is_empty(),
            "{region} lacks {} writes, first {}",
            missing.len(),
            missing[0]
        );
        self.has_preloaded(region, AUTOMATIC).await?;
        self.has_balance(region, AUTOMATIC).await?;
        self.has_groups(region).await
    }
}
