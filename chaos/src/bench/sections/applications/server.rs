//! The servers of the section, and the CPU time that they use for a load.

use super::super::{Method, REPLY_TIMEOUT, Store, case, checked, plain, valkey};
use crate::bench::load::{Bulk, Door, Measured, Target};
use crate::bench::steps::Steps;
use crate::bench::{Case, Command, generator, peers, usage};
use crate::process::Runner;
use crate::vitals::samples;
use anyhow::{Result, ensure};
use flotilla_net::http_client;
use std::net::SocketAddr;

const TASK_METRIC: &str = "flotilla_task_cpu_seconds";
/// A node's serial tasks, by their labels.
pub(super) const TASKS: [&str; 3] = ["evaluator", "apply", "log"];
/// How far a standalone node's metrics port is above its plain port.
const METRICS_PORT_OFFSET: u16 = 2;
const VALUE_BYTES: usize = 32;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Product {
    Flotilla,
    Kvrocks,
    Valkey,
}

impl Product {
    pub(super) const ALL: [Product; 3] = [Product::Flotilla, Product::Kvrocks, Product::Valkey];

    /// Starts an empty server, or returns `None` if it is not installed.
    pub(super) async fn start(self, method: &Method, groups: u32) -> Result<Option<Store>> {
        Ok(Some(match (self, &method.valkey) {
            (Product::Flotilla, _) => Store::standalone(method, groups).await?,
            (Product::Kvrocks, _) if method.config.kvrocks.is_some() => {
                Store::kvrocks(method, peers::KVROCKS_SYNC).await?
            }
            (Product::Valkey, Some(program)) => {
                let ((runner, _deaths), dir) = (Runner::new(), method.config.dir.join("valkey"));
                let primary = valkey::start(program, &runner, &dir).await?;
                Store::running(runner, valkey::name(0), primary.address, dir)
            }
            _ => return Ok(None),
        }))
    }
}

/// CPU time in microseconds.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub(super) struct Cpu {
    pub(super) process: f64,
    /// Of each of [`TASKS`] that the server reports.
    pub(super) tasks: [Option<f64>; 3],
}

impl Cpu {
    /// Adds what was used between two readings.
    fn add(&mut self, before: Cpu, after: Cpu) {
        self.process += after.process - before.process;
        for ((sum, before), after) in self.tasks.iter_mut().zip(before.tasks).zip(after.tasks) {
            *sum = after.map(|after| sum.unwrap_or(0.0) + after - before.unwrap_or(0.0));
        }
    }
}

fn task_times(metrics: &str) -> [Option<f64>; 3] {
    TASKS.map(|task| {
        let label = format!("task=\"{task}\"");
        let series = samples(metrics, TASK_METRIC).filter(|(labels, _)| labels.contains(&label));
        series.map(|(_, seconds)| seconds * 1e6).reduce(|sum, time| sum + time)
    })
}

pub(super) struct Server<'a> {
    pub(super) product: Product,
    pub(super) store: &'a Store,
}

impl Server<'_> {
    pub(super) fn target(&self) -> Target {
        let door = if self.product == Product::Valkey { Door::WaitAof } else { Door::Resp };
        Target { door, ..plain(self.store.address()) }
    }

    async fn cpu(&self) -> Result<Cpu> {
        let mut tasks = [None; 3];
        if self.product == Product::Flotilla {
            let mut address: SocketAddr = self.store.address().parse()?;
            address.set_port(address.port() + METRICS_PORT_OFFSET);
            let answer = http_client::get(&address.to_string(), "/metrics", REPLY_TIMEOUT).await?;
            tasks = task_times(&String::from_utf8_lossy(&answer.body));
        }
        Ok(Cpu { process: usage::seconds_of(self.store.pid()?)? * 1e6, tasks })
    }

    /// Runs a load, and adds the server's CPU time meanwhile to `used`.
    pub(super) async fn metered<T>(
        &self,
        used: &mut Cpu,
        load: impl Future<Output = Result<T>>,
    ) -> Result<T> {
        let before = self.cpu().await?;
        let result = load.await?;
        used.add(before, self.cpu().await?);
        Ok(result)
    }

    /// Sends commands, and fails unless their replies have `values` strings and integers, none 0.
    pub(super) async fn send(
        &self,
        (connections, pipeline): (usize, usize),
        steps: Steps,
        values: u32,
    ) -> Result<Measured> {
        let (target, case) =
            (self.target(), Case { connections, ..case(Command::Mixed, pipeline) });
        let load = generator::bulk(&target, case, VALUE_BYTES, Bulk::Steps(steps));
        let measured = checked(load.await?)?;
        // Each batch's WAITAOF replies with two numbers.
        let waits = if target.door == Door::WaitAof { measured.latency.len() } else { 0 };
        let (found, expected) = (measured.values, u64::from(values) + 2 * waits);
        ensure!(found == expected, "the replies have {found} values instead of {expected}");
        ensure!(measured.zeros == 0, "{} commands replied 0", measured.zeros);
        Ok(measured)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn task_times_add_up_between_readings_and_an_unreported_task_has_none() {
        let reading = |process, evaluator: u32| {
            let metrics = format!("{TASK_METRIC}{{task=\"evaluator\"}} {evaluator}\n");
            Cpu { process, tasks: task_times(&metrics) }
        };
        let mut used = Cpu::default();
        used.add(reading(100.0, 10), reading(150.0, 30));
        used.add(reading(900.0, 500), reading(910.0, 505));
        assert_eq!(used, Cpu { process: 60.0, tasks: [Some(25e6), None, None] });
    }
}
