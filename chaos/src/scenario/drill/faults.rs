//! Breaks and repairs regions, and records what that excuses in the history.

use super::Drill;
use super::check::Period;
use super::names::{Name, WITNESS};
use super::step::Damage;
use crate::damage::copy_dir;
use crate::scenario::{Machines, world};
use crate::wan::Path;
use anyhow::{Context, Result};
use flotilla_topology::ids::Role;
use std::collections::BTreeSet;
use std::time::Duration;
use tokio::process::Child;

/// Damage that is in effect.
#[derive(Debug)]
pub(super) struct Injected {
    pub damage: Damage,
    /// The `strace` that holds up syncs. It is killed when dropped.
    pub tracer: Option<Child>,
}

/// What is broken now.
#[derive(Debug, Default)]
pub(super) struct Faults {
    /// Process names.
    pub dead: BTreeSet<String>,
    /// The node that never returns. It does not count as dead.
    pub lost_node: Option<String>,
    cut: BTreeSet<Name>,
    frozen: BTreeSet<Name>,
    pub injected: Option<Injected>,
}

impl Faults {
    /// Whether no process is dead or frozen, and no region cut off. Plans repair their own damage.
    pub fn is_empty(&self) -> bool {
        self.dead.is_empty() && self.cut.is_empty() && self.frozen.is_empty()
    }
}

impl Drill<'_> {
    pub(super) fn is_running(&self, region: &str) -> bool {
        self.members(region).iter().all(|it| !self.faults.borrow().dead.contains(&it.name))
    }

    pub(super) fn can_commit(&self, region: Name) -> bool {
        let faults = self.faults.borrow();
        let is_stopped = faults.injected.as_ref().is_some_and(|it| it.damage.stops(region));
        self.is_running(region) && !faults.frozen.contains(region) && !is_stopped
    }

    /// Kills the region's process of one role, or all of them.
    pub(super) async fn kill(&self, region: Name, role: Option<Role>) -> Result<()> {
        self.faults.borrow_mut().frozen.remove(region);
        self.faults
            .borrow_mut()
            .injected
            .take_if(|it| role.is_none() && it.damage.ends_with(region));
        for member in self.members(region) {
            let is_meant = role.is_none_or(|role| role == member.role);
            if is_meant && self.faults.borrow_mut().dead.insert(member.name.clone()) {
                self.record_isolation();
                self.world.kill(&member.name).await?;
            }
        }
        Ok(())
    }

    /// Stops a process with SIGTERM.
    pub(super) async fn terminate(&self, name: &str) -> Result<()> {
        self.faults.borrow_mut().dead.insert(name.to_owned());
        self.record_isolation();
        self.world.terminate(name).await
    }

    async fn restart(&self, region: Name) -> Result<()> {
        for member in self.members(region) {
            if self.faults.borrow_mut().dead.remove(&member.name) {
                self.world.restart(&member.name).await?;
            }
        }
        self.record_isolation();
        Ok(())
    }

    pub(super) async fn start(&self, region: Name) -> Result<()> {
        if self.faults.borrow_mut().frozen.remove(region) {
            self.members(region).iter().try_for_each(|member| self.world.resume(&member.name))?;
        }
        if self.faults.borrow_mut().cut.remove(region) {
            self.world.heal()?;
            let others = self.faults.borrow().cut.clone();
            others.into_iter().try_for_each(|other| self.cut(other))?;
        }
        self.restart(region).await
    }

    /// Starts a region's processes, or if they all run, repairs its links. Status cannot tell at
    /// which end a link is cut. The witness counts as a region.
    pub(super) async fn bring_back(&self, region: Name) -> Result<()> {
        if self.is_running(region) {
            self.faults.borrow_mut().cut.clear();
            self.world.heal()?;
        }
        self.repair_at(region).await?;
        self.start(region).await
    }

    pub(super) fn cut(&self, region: Name) -> Result<()> {
        self.cut_one_way(region, true)?;
        self.cut_one_way(region, false)
    }

    pub(super) fn cut_one_way(&self, region: Name, outgoing: bool) -> Result<()> {
        self.faults.borrow_mut().cut.insert(region);
        self.record_isolation();
        let sites =
            self.plan.regions.iter().copied().chain(self.plan.has_witness().then_some(WITNESS));
        sites.filter(|other| *other != region).try_for_each(|other| match outgoing {
            true => self.world.cut(region, other),
            false => self.world.cut(other, region),
        })
    }

    pub(super) fn freeze(&self, region: Name) -> Result<()> {
        self.faults.borrow_mut().frozen.insert(region);
        self.members(region).iter().try_for_each(|member| self.world.pause(&member.name))
    }

    pub(super) fn set_rate(&self, rate: Option<u64>) -> Result<()> {
        world::directions(&self.world.members()).iter().try_for_each(|(from, to)| {
            self.world.set_path(from, to, Path { rate, ..self.world.path(from, to) })
        })
    }

    pub(super) async fn snapshot(&self, region: Name) -> Result<()> {
        self.kill(region, None).await?;
        self.snapshot_at.set(self.now());
        for member in self.members(region) {
            let dir = self.machines()?.data_dir(&member.name);
            if dir.exists() {
                copy_dir(&dir, &dir.with_extension("copy"))?;
            }
        }
        self.restart(region).await?;
        self.await_healthy().await
    }

    /// Restarts a region from its snapshot, or empty if it has none.
    pub(super) async fn replace_disks(&self, region: Name) -> Result<()> {
        self.kill(region, None).await?;
        self.machines()?.wipe(region)?;
        for member in self.members(region) {
            let dir = self.machines()?.data_dir(&member.name);
            if dir.with_extension("copy").exists() {
                std::fs::rename(dir.with_extension("copy"), dir)?;
            }
        }
        let (from, until) = (self.snapshot_at.get(), self.now());
        self.history.borrow_mut().destroyed = Some(Period { region, namespace: None, from, until });
        self.restart(region).await
    }

    pub(super) fn machines(&self) -> Result<&dyn Machines> {
        self.world.machines().context("this world has no access to its machines")
    }

    /// Opens or closes each region's period of isolation, according to the present faults.
    fn record_isolation(&self) {
        let mut working = self.plan.regions.to_vec();
        working.retain(|it| self.is_running(it) && !self.faults.borrow().cut.contains(it));
        let (periods, now, open) =
            (&mut self.history.borrow_mut().isolated, self.now(), Duration::MAX);
        periods.iter_mut().filter(|it| it.until == open).for_each(|it| it.until = now);
        for &region in self.plan.regions {
            if !working.contains(&region) || working.len() == 1 {
                periods.push(Period { region, namespace: None, from: now, until: open });
            }
        }
    }
}
