//! Makes one member or link useless, and repairs it.
//!
//! A hung disk needs `strace`, and permission to attach it to a process.

use crate::scenario::drill::faults::Injected;
use crate::scenario::drill::names::{Name, WITNESS};
use crate::scenario::drill::step::Damage;
use crate::scenario::drill::{Drill, eventually};
use crate::wan::Path;
use anyhow::{Context, Result, ensure};
use flotilla_topology::ids::Role;
use std::path::PathBuf;
use std::process::Stdio;
use tokio::process::{Child, Command};

/// The system calls that wait for the disk.
const SYNCS: &str = "fsync,fdatasync,pwrite64";

impl Drill<'_> {
    pub(super) async fn inject(&self, damage: Damage) -> Result<()> {
        let mut tracer = None;
        match damage {
            Damage::Dead(region, role) => self.kill(region, Some(role)).await?,
            Damage::Frozen(site, role) => self.world.pause(&self.process(site, role)?)?,
            Damage::HungDisk(site, role) => tracer = Some(self.hang_disk(site, role).await?),
            Damage::UnwritableWitness => {
                // The name is taken while the witness writes.
                let path = self.next_votes_file()?;
                eventually(async || std::fs::create_dir(&path).context("cannot block the file"))
                    .await?;
            }
            Damage::Isolated(region) => self.cut(region)?,
            Damage::OneWayCut(from, to) => self.world.cut(from, to)?,
            Damage::NoDatagrams(a, b) => self.set_loss(a, b, 1.0)?,
        }
        self.faults.borrow_mut().injected = Some(Injected { damage, tracer });
        self.record_isolation();
        Ok(())
    }

    /// Ends the damage, if there is any.
    pub(crate) async fn repair(&self) -> Result<()> {
        let injected = self.faults.borrow_mut().injected.take();
        let Some(Injected { damage, tracer }) = injected else { return Ok(()) };
        match damage {
            Damage::Dead(region, _) | Damage::Isolated(region) => self.start(region).await?,
            Damage::Frozen(site, role) => self.world.resume(&self.process(site, role)?)?,
            Damage::HungDisk(..) => tracer.context("strace does not run")?.kill().await?,
            Damage::UnwritableWitness => std::fs::remove_dir(self.next_votes_file()?)?,
            Damage::OneWayCut(..) => self.world.heal()?,
            Damage::NoDatagrams(a, b) => self.set_loss(a, b, 0.0)?,
        }
        self.record_isolation();
        Ok(())
    }

    /// Ends the damage if it is at this site or on one of its links.
    pub(crate) async fn repair_at(&self, site: &str) -> Result<()> {
        let damage = self.faults.borrow().injected.as_ref().map(|it| it.damage);
        if damage.is_some_and(|it| it.affects(site)) { self.repair().await } else { Ok(()) }
    }

    fn next_votes_file(&self) -> Result<PathBuf> {
        Ok(self.machines()?.data_dir(WITNESS).join("votes.json.new"))
    }

    fn set_loss(&self, a: Name, b: Name, loss: f64) -> Result<()> {
        self.world.set_path(a, b, Path { loss, ..self.world.path(a, b) })?;
        self.world.set_path(b, a, Path { loss, ..self.world.path(b, a) })
    }

    async fn hang_disk(&self, site: Name, role: Role) -> Result<Child> {
        let (name, census) = (self.process(site, role)?, self.world.census());
        let process = census().into_iter().find(|it| it.name == name);
        let pid = process.with_context(|| format!("{name} does not run"))?.pid;
        let options = format!("-f -p {pid} -e trace={SYNCS} -e inject={SYNCS}:delay_enter=600s");
        let mut command = Command::new("strace");
        command.args(options.split(' ')).kill_on_drop(true);
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        let tracer = command.spawn().context("cannot run strace, which a hung disk needs")?;
        eventually(async || is_traced(pid)).await?;
        Ok(tracer)
    }
}

fn is_traced(pid: u32) -> Result<()> {
    for task in std::fs::read_dir(format!("/proc/{pid}/task"))? {
        let status = std::fs::read_to_string(task?.path().join("status"))?;
        ensure!(!status.contains("TracerPid:\t0\n"), "strace cannot attach to process {pid}");
    }
    Ok(())
}
