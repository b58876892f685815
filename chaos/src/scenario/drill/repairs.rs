//! Drills of the commands that drop data or approve a stop, beside an automatic home.
//!
//! East is that home, with `--wait-regions 1`, and with `--strict` for even seeds. Where the crisis
//! says that no copy has everything, the drill combines the copies as the manual says. The
//! additional checks:
//! * `last_copy_survives`: a standby that takes over has the preloaded keys. Every region ends with
//!   12 consumer groups, and with every acknowledged write except those that only the harmed copy
//!   had.
//! * `advice_works`: after each approved stop, a wait for a write takes at most 25 s. If data was
//!   lost, a restore of the checkpoint that status names brings all of it back.
//!
//! With `FLOTILLA_FLAW=IncompleteUnmarked`, seed 2 must lose data, and get it back that way. In
//! seed 1 east keeps what west lacks, because its return compares only changed keys.

mod groups;
mod nodes;
pub(super) mod plan;
mod stops;
mod undo;

use super::check::{ADVICE_WORKS, LAST_COPY_SURVIVES, Period};
use super::names::AUTOMATIC;
use super::step::RepairStep;
use super::{Drill, eventually};
use anyhow::{Context, Result, ensure};
use std::future::pending;
use std::time::Duration;

impl Drill<'_> {
    pub(super) async fn take_repair_step(&self, step: RepairStep) -> Result<()> {
        match step {
            RepairStep::CreateGroups => self.create_groups().await?,
            RepairStep::DamageTable(region) => self.damage_table(region).await?,
            RepairStep::DetectDamage(region) => self.detect_damage(region).await?,
            RepairStep::RepairNode(region) => self.repair_node(region).await?,
            RepairStep::LoseNode(region) => self.lose_node(region).await?,
            RepairStep::RecreateEmpty(region) => self.recreate_empty(region).await?,
            RepairStep::ExcuseWrites(region) => {
                let (from, until) = (Duration::ZERO, self.now());
                let period = Period { region, namespace: None, from, until };
                self.history.borrow_mut().unreplicated = Some(period);
            }
            RepairStep::AwaitHome(region) => {
                let opened = eventually(async || self.is_home(region, AUTOMATIC).await).await;
                opened.with_context(|| format!("{region} has not become the home"))?;
            }
            RepairStep::CheckTakeover(region) => {
                if self.is_home(region, AUTOMATIC).await.is_ok() {
                    let whole = self.has_preloaded(region, AUTOMATIC).await;
                    self.check(LAST_COPY_SURVIVES, whole.context("an incomplete copy took over"));
                }
            }
            RepairStep::FollowRemedies => self.follow_remedies().await?,
            RepairStep::StopApproved => self.stop_approved().await?,
        }
        Ok(())
    }

    /// The manual's steps for an incomplete copy beside an older one.
    pub(super) async fn combine_copies(&self) -> Result<()> {
        let harmed = self.plan.harmed_region().context("no copy is whole, but none was harmed")?;
        let (older, from) = (plan::other(harmed), self.now());
        self.must_run(&format!("backup --cluster {older} --out older --allow-incomplete")).await?;
        // Keys are missing until the restore, so the usual check of a failover does not apply.
        let line = format!("failover --to {harmed} --force");
        let status = self.command(&line, pending::<()>()).await?.status;
        ensure!(status.success(), "`{line}` ended with {status}");
        let restore = "restore --from older --in-place --only-missing --scratch .";
        self.must_run(&format!("{restore} --cluster {harmed}")).await?;
        // The restore has also undone the deletes that the backup lacks, in both regions.
        self.note_harmed_copy(harmed);
        self.note_lost_writes(Period { region: older, namespace: None, from, until: self.now() });
        Ok(())
    }

    /// Checks the consumer groups. If any data is lost, also checks that the loss can be undone.
    pub(super) async fn check_repairs(&self) {
        for region in self.plan.regions {
            self.check(LAST_COPY_SURVIVES, self.has_groups(region).await);
        }
        let is_lost = self.violations.borrow().iter().any(|it| it.invariant == LAST_COPY_SURVIVES);
        if is_lost {
            self.check(ADVICE_WORKS, self.undo_rewind().await.context("cannot undo the loss"));
        }
    }
}
