//! Damages or loses a region's only node, and applies the manual's last resort.

use super::groups::key_beside_stream;
use crate::damage::damage_value;
use crate::scenario::drill::names::{AUTOMATIC, Name};
use crate::scenario::drill::{Drill, eventually};
use anyhow::{Context, Result, ensure};
use flotilla_topology::ids::Role;
use std::future::pending;

impl Drill<'_> {
    pub(super) async fn damage_table(&self, region: Name) -> Result<()> {
        let (node, key) = (self.process(region, Role::Node)?, key_beside_stream(self.plan.seed));
        let value = self.send(region, AUTOMATIC, &[["GET", key.as_str()]]).await?[0].text();
        let value = value.with_context(|| format!("{region} lacks `{key}`"))?;
        // A clean shutdown writes all rows to table files.
        self.terminate(&node).await?;
        for path in damage_value(&self.machines()?.data_dir(&node), value.as_bytes())? {
            self.log(format!("flip a bit of `{key}` in {}", path.display()));
        }
        Ok(())
    }

    pub(super) async fn detect_damage(&self, region: Name) -> Result<()> {
        self.start(region).await?;
        self.await_advice("flotilla node repair").await?;
        self.terminate(&self.process(region, Role::Node)?).await
    }

    pub(super) async fn repair_node(&self, region: Name) -> Result<()> {
        let config = self.machines()?.config_file(&self.process(region, Role::Node)?)?;
        let config = config.strip_prefix(self.dir).unwrap_or(&config);
        let line = format!("node repair --config {} --yes", config.display());
        let output = self.command(&line, pending::<()>()).await?;
        ensure!(output.status.success(), "`{line}` ended with {}", output.status);
        let drops_keys = String::from_utf8_lossy(&output.stdout).contains("drops all keys in");
        ensure!(drops_keys, "the repair dropped no keys, so the drill would prove nothing");
        self.note_harmed_copy(region);
        self.start(region).await
    }

    pub(super) async fn lose_node(&self, region: Name) -> Result<()> {
        let node = self.process(region, Role::Node)?;
        self.world.kill(&node).await?;
        self.note_harmed_copy(region);
        self.machines()?.add_node(region).await?;
        self.faults.borrow_mut().lost_node = Some(node);
        Ok(())
    }

    pub(super) async fn recreate_empty(&self, region: Name) -> Result<()> {
        let node = self.faults.borrow().lost_node.clone().context("no node was lost")?;
        let member = format!("{node} --cluster {region}");
        self.await_advice("flotilla member force-recover").await?;
        // It refuses until the node has been silent for 10 s.
        self.must_run(&format!("member force-recover {member} --recreate-empty --yes")).await?;
        self.must_run(&format!("member remove {member}")).await
    }

    async fn await_advice(&self, command: &str) -> Result<()> {
        eventually(async || {
            let status = self.status().await?.to_string();
            ensure!(status.contains(command), "status does not advise `{command}`");
            Ok(())
        })
        .await
    }
}
