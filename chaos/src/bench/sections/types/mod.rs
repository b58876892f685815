//! The common commands of every type on one node: beside Kvrocks, and synced beside unsynced.
//!
//! Every server gets the same commands, and each dataset gets new servers. The CPU time of a write
//! counts until the peer has it, the memtables are flushed and the server has settled.
//!
//! Three servers run one after the other, with 50 connections at P16, or at P1 with large values:
//! * A cluster of one node, with the memory of a standalone node.
//! * The same with a synced namespace and a peer. Only the written node's CPU time counts, but the
//!   syncers and the peer share the processors and so lower its rate.
//! * Kvrocks with its defaults, which do not sync.
//!
//! The data is flushed before the first read. Later compactions are not counted. Garbage collection
//! counts only if it starts before the server has settled, so the synced figure of `del` is
//! unreliable. An error, a nil, a reply of the wrong length, or a 0 where something had to be found
//! or added fails the section.
//!
//! Each workload has two targets: `--cpu-target` for Kvrocks' CPU time divided by Flotilla's, and
//! at most 1.5 for the synced CPU time divided by the unsynced.

mod table;
mod workloads;

pub(super) use table::table;

use super::super::generator;
use super::super::load::{Bulk, Measured};
use super::super::steps::{Steps, Template};
use super::super::{Command, Node, usage};
use super::clusters::all_ok;
use super::store::PIPELINE;
use super::{
    Figure, Linked, Method, REPLY_TIMEOUT, Store, case, checked, per_second, plain, settle, turns,
};
use crate::resp::Client;
use anyhow::{Context, Result, ensure};
use workloads::{DATASETS, Dataset, Effect, Reply, Workload};

/// The section's name.
pub(super) const NAME: &str = "types";
/// The scale is a multiple of this, so that every dataset has what its workloads read.
const SCALE_STEP: u32 = 10_000;
const SCALE_MAX: u32 = 1_000_000;
/// Values above this size are not pipelined.
const PIPELINED_BYTES_MAX: usize = 1024;

/// A running cluster of one node.
pub trait Deployment {
    /// The node that takes the load.
    fn node(&self) -> &Node;
    /// The cluster and its peer, if its namespace is synced.
    fn linked(&self) -> Option<&Linked>;
    /// Has the node write its memtables to files.
    fn flush(&self) -> impl Future<Output = Result<()>>;
    /// Ends all processes.
    fn stop(self) -> impl Future<Output = ()>;
}

/// What [`types`] measures.
#[derive(Debug, Clone, Copy)]
pub struct Selection<'a> {
    /// Some of [`workload_names`]; all if it is empty.
    pub workloads: &'a [String],
    /// The target for Kvrocks' CPU time divided by Flotilla's.
    pub cpu_target: f64,
}

/// The workloads of [`types`], in the order in which they run.
pub fn workload_names() -> impl Iterator<Item = &'static str> {
    DATASETS.iter().flat_map(|dataset| dataset.workloads).map(|workload| workload.name)
}

/// One measurement.
struct Cost {
    per_second: f64,
    cpu_us: f64,
}

/// A workload, with its rounds unsynced, synced and in Kvrocks.
type Row = (&'static Workload, [Vec<Cost>; 3]);

/// Measures the workloads. `start` starts an empty cluster: with a peer if it is given `true`.
pub async fn types<D: Deployment>(
    method: &Method,
    selection: Selection<'_>,
    start: impl AsyncFn(bool) -> Result<D>,
) -> Result<Vec<Figure>> {
    let Selection { workloads: names, cpu_target } = selection;
    let is_chosen = |one: &&Workload| names.is_empty() || names.iter().any(|name| name == one.name);
    let mut figures = Vec::new();
    for dataset in &DATASETS {
        let chosen = dataset.workloads.iter().filter(is_chosen);
        let mut rows: Vec<Row> = chosen.map(|workload| (workload, Default::default())).collect();
        if rows.is_empty() {
            continue;
        }
        for round in 0..method.config.rounds {
            // One after the other, so that they cannot choose the same ports.
            let (unsynced, synced) = (start(false).await?, start(true).await?);
            let clusters = [&unsynced, &synced];
            let mut measure = async |kvrocks: Option<&Store>| {
                let clusters = clusters.into_iter().map(Server::Flotilla);
                let servers: Vec<_> = clusters.chain(kvrocks.map(Server::Kvrocks)).collect();
                one_round(method, dataset, &servers, round, &mut rows).await
            };
            let result = async {
                if method.config.kvrocks.is_none() {
                    return measure(None).await;
                }
                let kvrocks = Store::kvrocks(method, "").await?;
                kvrocks.consume(async |kvrocks| measure(Some(kvrocks)).await).await
            };
            let result = Box::pin(result).await;
            tokio::join!(unsynced.stop(), synced.stop());
            result?;
        }
        for (workload, costs) in &rows {
            figures.extend(table::figures(workload.name, costs, cpu_target));
        }
    }
    Ok(figures)
}

async fn one_round<D: Deployment>(
    method: &Method,
    dataset: &Dataset,
    servers: &[Server<'_, D>],
    round: usize,
    rows: &mut [Row],
) -> Result<()> {
    let sizes = Sizes::new(method.config.keys, dataset);
    let mut pids = Vec::new();
    for server in servers {
        sizes.fill(server.address(), dataset).await.context(server.name())?;
        server.flush().await?;
        pids.push(server.pid()?);
    }
    settle(&pids).await?;
    for (workload, costs) in rows {
        for place in turns(round, servers.len()) {
            let (server, name) = (&servers[place], workload.name);
            let cost = server.measure(sizes, workload).await;
            let cost = cost.with_context(|| format!("{name} on {}", server.name()))?;
            (method.progress)(&format!(
                "round {} {name} {}: {:.0}/s, {:.1} CPU us each",
                round + 1,
                server.name(),
                cost.per_second,
                cost.cpu_us
            ));
            costs[place].push(cost);
        }
    }
    Ok(())
}

/// What the loads of a dataset have in common.
#[derive(Clone, Copy)]
struct Sizes {
    scale: u32,
    value_bytes: usize,
}

impl Sizes {
    fn new(keys: u32, dataset: &Dataset) -> Sizes {
        let scale = keys.min(SCALE_MAX).next_multiple_of(SCALE_STEP);
        Sizes { scale, value_bytes: dataset.value_bytes }
    }

    async fn fill(self, address: &str, dataset: &Dataset) -> Result<()> {
        for load in dataset.loads {
            self.send(address, *load, 0).await?;
        }
        Ok(())
    }

    /// Runs a workload, and fails unless its replies show that it did its work.
    async fn run(self, address: &str, workload: &Workload) -> Result<Measured> {
        // Two workloads with one seed would choose the same keys.
        let seed = workload_names().take_while(|name| *name != workload.name).count() as u64 + 1;
        let measured = self.send(address, (workload.per_mille, workload.template), seed).await?;
        let Measured { operations, values, zeros, .. } = measured;
        let (expected, may_be_zero) = match workload.reply {
            Reply::Values(each) => (operations * each, true),
            Reply::Count => (operations, false),
            Reply::PerPair(each) => (operations / 2 * each, false),
        };
        ensure!(values == expected, "the replies have {values} values instead of {expected}");
        ensure!(may_be_zero || zeros == 0, "{zeros} commands replied 0");
        Ok(measured)
    }

    async fn send(self, address: &str, load: (u32, Template), seed: u64) -> Result<Measured> {
        let (Sizes { scale, value_bytes }, (per_mille, template)) = (self, load);
        let steps = Bulk::Steps(Steps { count: scale / 1000 * per_mille, scale, template, seed });
        let pipeline = if value_bytes > PIPELINED_BYTES_MAX { 1 } else { PIPELINE };
        let case = case(Command::Mixed, pipeline);
        checked(generator::bulk(&plain(address), case, value_bytes, steps).await?)
    }
}

enum Server<'a, D> {
    Flotilla(&'a D),
    Kvrocks(&'a Store),
}

impl<D: Deployment> Server<'_, D> {
    fn name(&self) -> &'static str {
        match self {
            Server::Flotilla(cluster) if cluster.linked().is_some() => "flotilla, synced",
            Server::Flotilla(_) => "flotilla",
            Server::Kvrocks(_) => "kvrocks",
        }
    }

    fn address(&self) -> &str {
        match self {
            Server::Flotilla(cluster) => &cluster.node().resp,
            Server::Kvrocks(store) => store.address(),
        }
    }

    fn pid(&self) -> Result<u32> {
        match self {
            Server::Flotilla(cluster) => Ok(cluster.node().pid),
            Server::Kvrocks(store) => store.pid(),
        }
    }

    /// Waits until the peer has all writes, and until they are in RocksDB's files.
    async fn flush(&self) -> Result<()> {
        match self {
            Server::Flotilla(cluster) => {
                if let Some(linked) = cluster.linked() {
                    linked.drain().await?;
                }
                cluster.flush().await
            }
            Server::Kvrocks(store) => {
                let mut client = Client::connect(store.address(), REPLY_TIMEOUT).await?;
                all_ok(&[client.call(&["FLUSHMEMTABLE"]).await?])
            }
        }
    }

    async fn measure(&self, sizes: Sizes, workload: &Workload) -> Result<Cost> {
        let pid = self.pid()?;
        let before = usage::seconds_of(pid)?;
        let measured = sizes.run(self.address(), workload).await?;
        if workload.effect == Effect::Write {
            self.flush().await?;
            settle(&[pid]).await?;
        }
        // A tiny load can end within one tick of the clock.
        let seconds = (usage::seconds_of(pid)? - before).max(1.0 / usage::TICKS_PER_SECOND);
        let cpu_us = seconds * 1e6 / measured.operations as f64;
        Ok(Cost { per_second: per_second(&measured), cpu_us })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bench::{Config, Kind, peers};
    use crate::process::Runner;
    use std::time::Duration;

    /// Needs redis-server, which `make setup` installs.
    #[tokio::test]
    async fn every_workload_does_its_work_in_redis_and_no_read_passes_without_its_data() {
        let dir = tempfile::tempdir().unwrap();
        let (runner, _deaths) = Runner::new();
        let config = Config::new(dir.path().to_owned());
        let redis = peers::start(Kind::RedisUnsynced, &runner, &config).await.unwrap();
        let address = &redis.targets[0].address;
        let mut client = Client::connect(address, REPLY_TIMEOUT).await.unwrap();
        for dataset in &DATASETS {
            let sizes = Sizes::new(1, dataset);
            client.call(&["FLUSHALL"]).await.unwrap();
            for read in dataset.workloads.iter().filter(|one| one.effect == Effect::Read) {
                assert!(sizes.run(address, read).await.is_err(), "{}", read.name);
            }
            sizes.fill(address, dataset).await.unwrap();
            for workload in dataset.workloads {
                sizes.run(address, workload).await.context(workload.name).unwrap();
            }
        }
        runner.stop_all(Duration::from_secs(10)).await;
    }
}
