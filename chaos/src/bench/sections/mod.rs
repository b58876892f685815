//! Benchmarks in which every figure has a control from the same run: replication between clusters,
//! stretched clusters, and one cluster beside peers that give the same durability.
//!
//! | module | measures | control |
//! |---|---|---|
//! | `peers` | SET and GET in one cluster | three Valkey nodes with `WAITAOF`; one Redis |
//! | `types` | the common commands of every type on one node | Kvrocks; the same, unsynced |
//! | `applications` | job queues, scripts, transactions, expiry | Kvrocks; three Valkey nodes |
//! | `large_commands` | renames and trims of large collections | Kvrocks |
//! | `ingest`, `ycsb` | a bulk load and YCSB's mixes on one `store` | Kvrocks |
//! | `growth` | CPU and restart times of a large `store` | the same when it was small |
//! | `idle` | CPU without clients | none |
//! | `control_plane` | PD with 50 simulated nodes and 2,000 groups | none |
//! | `linked` | SET throughput, and CPU per SET by role | a cluster alone |
//! | `lag`, `stages` | lag seen by clients, and its stages | an `echo` through the relay |
//! | `link_bytes` | link bytes for JSON written one key at a time | the same, pipelined |
//! | `catch_up` | the rate at which a backlog arrives | a cluster alone that takes the data |
//! | `stretched` | write latency | an `echo` to the nearest majority |
//! | `wait_regions` | writes that wait for a peer | an `echo` to it; writes that do not wait |
//! | `forwarding` | the forwarding port of a standby | an `echo` to the home; the plain ports |
//!
//! Apart from `stages` and `link_bytes`, which read the syncers' metrics, and the serial tasks of
//! `applications`, they use only client commands, so they can compare any two builds. A load that
//! gets an error fails its section.

mod applications;
mod catch_up;
mod clusters;
mod control_plane;
mod echo;
mod figure;
mod forwarding;
mod growth;
mod idle;
mod ingest;
mod lag;
mod large_commands;
mod link_bytes;
mod linked;
mod peers;
mod section;
mod settle;
mod stages;
mod store;
mod stretched;
mod types;
mod valkey;
mod wait_regions;
mod ycsb;

pub use applications::{
    JobPrograms, SHARED_CONNECTION, application_names, applications, shared_connection,
};
pub use catch_up::{catch_up, catch_up_from_log};
pub use clusters::{Linked, Region, Syncer};
pub use control_plane::{ClusterSize, control_plane};
pub use figure::{Bound, Figure};
pub use forwarding::{forwarding, forwarding_by_partitions};
pub use growth::growth;
pub use idle::idle;
pub use ingest::ingest;
pub use lag::lag;
pub use large_commands::large_commands;
pub use link_bytes::link_bytes;
pub use linked::linked;
pub use peers::peers;
pub use section::Section;
pub use store::Store;
pub use stretched::{Leading, stretched};
pub use types::{Deployment, Selection, types, workload_names};
pub use wait_regions::wait_regions;
pub use ycsb::ycsb;

use super::Config;
use super::case::{Case, Command};
use super::generator;
use super::keys::Keys;
use super::load::{Door, Load, Measured, Pace, Target};
use anyhow::{Result, bail};
use settle::settle;
use std::path::PathBuf;
use std::time::Duration;

/// Connections of every load that has many.
const CONNECTIONS: usize = 50;
/// The pipeline depths that are compared.
const PIPELINES: [usize; 2] = [1, 16];
/// How long a single request may take.
const REPLY_TIMEOUT: Duration = Duration::from_secs(30);

/// How the sections measure.
#[derive(Debug, Clone)]
pub struct Method {
    /// Rounds, their duration, and the keys.
    pub config: Config,
    /// The backlog of one round of [`catch_up()`].
    pub catch_up_bytes: u64,
    /// The valkey-server executable, if there is one.
    pub valkey: Option<PathBuf>,
    /// Gets a line for each measurement.
    pub progress: fn(&str),
}

impl Method {
    /// Runs one load on all keys. Any error or missing key makes it fail.
    async fn run(&self, target: &Target, case: Case, pace: Pace) -> Result<Measured> {
        let Config { keys, value_bytes, .. } = self.config;
        let load = Load { case, keys: Keys::Below(keys), value_bytes, timeline: None };
        checked(generator::run(std::slice::from_ref(target), &load, pace, 0).await?)
    }

    /// Runs a closed loop for the duration of a round.
    async fn closed(&self, target: &Target, case: Case) -> Result<Measured> {
        self.run(target, case, Pace::Closed(self.config.duration)).await
    }

    /// Writes every key once.
    async fn fill(&self, name: &str, target: &Target) -> Result<()> {
        let Config { keys, value_bytes, .. } = self.config;
        (self.progress)(&format!("{name}: writing {keys} keys of {value_bytes} bytes"));
        checked(generator::load(std::slice::from_ref(target), keys, value_bytes).await?).map(drop)
    }
}

fn checked(measured: Measured) -> Result<Measured> {
    match &measured {
        Measured { first_error: Some(first), errors, .. } => {
            bail!("{errors} requests failed, the first with: {first}")
        }
        Measured { nothing: missing @ 1.., .. } => bail!("{missing} reads found no value"),
        Measured { operations: 0, .. } => bail!("no request was answered"),
        _ => Ok(measured),
    }
}

fn per_second(measured: &Measured) -> f64 {
    measured.operations as f64 / measured.took.as_secs_f64()
}

fn plain(address: &str) -> Target {
    Target { door: Door::Resp, address: address.to_owned(), keys: None }
}

fn case(command: Command, pipeline: usize) -> Case {
    Case { command, connections: CONNECTIONS, pipeline }
}

/// The order of `count` contestants in a round: each goes first in turn.
fn turns(round: usize, count: usize) -> impl Iterator<Item = usize> {
    (0..count).map(move |place| (place + round) % count)
}

fn ms(time: Duration) -> f64 {
    time.as_secs_f64() * 1e3
}

/// The smallest value that `share` of the values do not exceed.
fn quantile(values: &[f64], share: f64) -> Option<f64> {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    let rank = (sorted.len() as f64 * share).ceil() as usize;
    sorted.get(rank.saturating_sub(1)).copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantiles_are_by_nearest_rank() {
        let values: Vec<f64> = (1..=200).rev().map(f64::from).collect();
        assert_eq!([0.5, 0.99].map(|share| quantile(&values, share)), [Some(100.0), Some(198.0)]);
        assert_eq!(quantile(&[], 0.5), None);
    }

    #[test]
    fn a_load_with_errors_misses_or_no_replies_fails() {
        let good = || Measured { operations: 5, ..Measured::nothing().unwrap() };
        let error = |measured| checked(measured).err().map(|error| error.to_string());
        assert_eq!(error(good()), None);
        let refused = Measured { errors: 2, first_error: Some("-TRYAGAIN".into()), ..good() };
        assert_eq!(error(refused).unwrap(), "2 requests failed, the first with: -TRYAGAIN");
        assert_eq!(error(Measured { nothing: 3, ..good() }).unwrap(), "3 reads found no value");
        assert!(error(Measured { operations: 0, ..good() }).is_some());
    }
}
