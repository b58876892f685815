//! Breaks and repairs regions, and records what that excuses in the history.

use super::Drill;
use super::check::Period;
use super::names::{HOMELESS, Name, WITNESS};
use super::step::Damage;
use crate::damage::copy_dir;
use crate::model::cut_off;
use crate::scenario::{Machines, world};
use crate::wan::Path;
use anyhow::{Context, Result};
use flotilla_topology::ids::Role;
use std::collections::{BTreeMap, BTreeSet};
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
    /// The directions that are cut, by the site whose start repairs them.
    cut: BTreeMap<Name, Vec<(Name, Name)>>,
    frozen: BTreeSet<Name>,
    pub injected: Option<Injected>,
    /// When each region's directories were copied.
    snapshots: BTreeMap<Name, Duration>,
    /// The wiped regions in which `HOMELESS` has yet to be created again.
    pub lack_homeless: BTreeSet<Name>,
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

    /// Whether all its processes work, whatever its links do.
    pub(super) fn is_intact(&self, region: Name) -> bool {
        let is_damaged =
            self.faults.borrow().injected.as_ref().is_some_and(|it| it.damage.ends_with(region));
        self.can_commit(region) && !is_damaged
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
        if self.faults.borrow_mut().cut.remove(region).is_some() {
            self.world.heal()?;
            let faults = self.faults.borrow();
            faults.cut.values().flatten().try_for_each(|(from, to)| self.world.cut(from, to))?;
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
        let sites =
            self.plan.regions.iter().copied().chain(self.plan.has_witness().then_some(WITNESS));
        sites.filter(|other| *other != region).try_for_each(|other| match outgoing {
            true => self.cut_direction(region, region, other),
            false => self.cut_direction(region, other, region),
        })
    }

    pub(super) fn cut_link(&self, from: Name, to: Name, both_ways: bool) -> Result<()> {
        self.cut_direction(from, from, to)?;
        if both_ways { self.cut_direction(from, to, from) } else { Ok(()) }
    }

    fn cut_direction(&self, site: Name, from: Name, to: Name) -> Result<()> {
        self.faults.borrow_mut().cut.entry(site).or_default().push((from, to));
        self.record_isolation();
        self.world.cut(from, to)
    }

    pub(super) fn freeze(&self, region: Name) -> Result<()> {
        self.faults.borrow_mut().frozen.insert(region);
        self.record_isolation();
        self.members(region).iter().try_for_each(|member| self.world.pause(&member.name))
    }

    pub(super) fn set_clock(&self, region: Name, ahead_ms: i64) -> Result<()> {
        self.members(region).iter().try_for_each(|it| self.world.shift_clock(&it.name, ahead_ms))
    }

    pub(super) fn set_rate(&self, rate: Option<u64>) -> Result<()> {
        world::directions(&self.world.members()).iter().try_for_each(|(from, to)| {
            self.world.set_path(from, to, Path { rate, ..self.world.path(from, to) })
        })
    }

    pub(super) async fn snapshot(&self, region: Name) -> Result<()> {
        self.kill(region, None).await?;
        self.fetch_cut_off_files(region)?;
        self.faults.borrow_mut().snapshots.insert(region, self.now());
        for member in self.members(region) {
            let dir = self.machines()?.data_dir(&member.name);
            if dir.exists() {
                copy_dir(&dir, &dir.with_extension("copy"))?;
            }
        }
        self.restart(region).await?;
        self.await_healthy().await
    }

    /// Restarts a region from its snapshot, or empty.
    pub(super) async fn replace_disks(&self, region: Name, restores: bool) -> Result<()> {
        self.kill(region, None).await?;
        self.fetch_cut_off_files(region)?;
        self.machines()?.wipe(region)?;
        let mut from = Duration::ZERO;
        if restores {
            from = self.faults.borrow_mut().snapshots.remove(region).context("no snapshot")?;
            for member in self.members(region) {
                let dir = self.machines()?.data_dir(&member.name);
                if dir.with_extension("copy").exists() {
                    std::fs::rename(dir.with_extension("copy"), dir)?;
                }
            }
        } else if self.plan.namespaces.contains(&HOMELESS) {
            self.faults.borrow_mut().lack_homeless.insert(region);
        }
        let destroyed = Period { region, namespace: None, from, until: self.now() };
        self.history.borrow_mut().destroyed.push(destroyed);
        self.note_lost_writes(destroyed);
        self.restart(region).await
    }

    /// Moves the files of a region's automatic returns off its disk. Status has named them.
    fn fetch_cut_off_files(&self, region: Name) -> Result<()> {
        let folder = self.machines()?.data_dir(&self.process(region, Role::Pd)?).join("cut-off");
        for file in cut_off::files(&[folder])? {
            let number = cut_off::files(&[self.dir])?.len();
            std::fs::rename(file, self.dir.join(format!("cut-off-{region}-pd-{number}.jsonl")))?;
        }
        Ok(())
    }

    pub(super) fn machines(&self) -> Result<&dyn Machines> {
        self.world.machines().context("this world has no access to its machines")
    }

    /// Opens or closes each region's period of isolation, according to the present faults.
    pub(super) fn record_isolation(&self) {
        let mut working = self.plan.regions.to_vec();
        let faults = self.faults.borrow();
        working.retain(|it| self.is_running(it) && !faults.cut.contains_key(it));
        // Only a mixed drill moves a manual home away from a frozen or damaged region.
        if self.plan.is_mixed() {
            let is_damaged =
                |site| faults.injected.as_ref().is_some_and(|it| it.damage.affects(site));
            working.retain(|it| !faults.frozen.contains(it) && !is_damaged(*it));
        }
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
