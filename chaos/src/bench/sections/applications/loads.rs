//! The loads on one server. Their sizes follow `--keys`, and are given for its default of 100,000.

use super::super::store::PIPELINE;
use super::super::{CONNECTIONS, Method, REPLY_TIMEOUT, case, clusters::all_ok};
use super::jobs::{JobPrograms, Queue};
use super::server::{Cpu, Product, Server};
use crate::bench::case::SCRIPT;
use crate::bench::keys::SCATTER;
use crate::bench::load::Pace;
use crate::bench::open::Schedule;
use crate::bench::steps::{Step, Steps, Template};
use crate::bench::{Command, Config};
use crate::resp::Client;
use anyhow::{Result, bail, ensure};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// 4,000 jobs.
const KEYS_PER_JOB: u32 = 25;
/// The transactions of one pipeline, and the pipelines between two looks at the clock.
const TRANSACTIONS: u32 = 200;
const PIPELINES: u32 = 5;
/// Eight batches of 5,000 hashes.
const HASH_BATCHES: u32 = 8;
const KEYS_PER_HASH: u32 = 20;
const FIELDS: u32 = 10;
/// A million expiring keys, and the connections and pipeline depth that write them.
const EXPIRING_PER_KEY: u32 = 10;
const FILL_CONNECTIONS: usize = 8;
const FILL_PIPELINE: u32 = 500;
const FILL_ATTEMPTS: usize = 3;
/// The load beside them: its keys, its rate of SET and of GET, and its length in `--seconds`.
const OTHER_KEYS: u32 = 1000;
const OTHER_RATE: f64 = 200.0;
const OTHER_DURATIONS: u32 = 5;

/// What some operations took.
#[derive(Default)]
pub(super) struct Cost {
    pub(super) operations: u64,
    pub(super) took: Duration,
    pub(super) cpu: Cpu,
}

/// What happened while keys expired.
pub(super) struct Expiry {
    pub(super) set_p99_ms: f64,
    pub(super) get_p99_ms: f64,
    /// None if the server does not count them.
    pub(super) removed_percent: Option<f64>,
}

/// One command of `MULTI; INCR; INCR; EXEC`.
fn transaction(step: &Step<'_>, tag: u64) -> String {
    match step.number % 4 {
        0 => "MULTI".to_owned(),
        3 => "EXEC".to_owned(),
        key => format!("INCR {{{tag}}}:{key}"),
    }
}

pub(super) const ONE_TAG: Template = |step| transaction(step, 0);
/// Here `scale` is the number of the load's first transaction.
pub(super) const RANDOM_TAGS: Template =
    |step| transaction(step, u64::from(step.scale + step.number / 4) * SCATTER % 100_000);

impl Server<'_> {
    async fn connect(&self) -> Result<Client> {
        Ok(Client::connect(self.store.address(), REPLY_TIMEOUT).await?)
    }

    pub(super) async fn jobs(
        &self,
        method: &Method,
        programs: &JobPrograms,
        queue: Queue,
    ) -> Result<Cost> {
        let (jobs, mut cpu) = (method.config.keys.div_ceil(KEYS_PER_JOB), Cpu::default());
        let run = programs.run(queue, self.store.dir(), self.store.address(), jobs);
        let took = self.metered(&mut cpu, run).await?;
        Ok(Cost { operations: jobs.into(), took, cpu })
    }

    pub(super) async fn limiter(&self, method: &Method) -> Result<Cost> {
        all_ok(&[self.connect().await?.call(&["SCRIPT", "LOAD", SCRIPT]).await?])?;
        let (target, mut cpu) = (self.target(), Cpu::default());
        let load = method.closed(&target, case(Command::EvalSha, PIPELINE));
        let measured = self.metered(&mut cpu, load).await?;
        Ok(Cost { operations: measured.operations, took: measured.took, cpu })
    }

    pub(super) async fn transactions(&self, method: &Method, template: Template) -> Result<Cost> {
        let (count, mut cpu) = (TRANSACTIONS * PIPELINES, Cpu::default());
        let load = async {
            let (mut done, mut took) = (0, Duration::ZERO);
            while took < method.config.duration {
                let steps = Steps { count: 4 * count, scale: done, template, seed: 0 };
                // OK, QUEUED twice, and two numbers.
                took += self.send((1, 4 * TRANSACTIONS as usize), steps, 5 * count).await?.took;
                done += count;
            }
            Ok((done, took))
        };
        let (done, took) = self.metered(&mut cpu, load).await?;
        Ok(Cost { operations: done.into(), took, cpu })
    }

    /// Writes, reads and deletes batches of hashes. Only the deletes count.
    pub(super) async fn del(&self, method: &Method) -> Result<Cost> {
        let (count, mut cost) = (method.config.keys.div_ceil(KEYS_PER_HASH), Cost::default());
        let write: Template = |step| {
            let fields: String = (0..FIELDS).map(|field| format!(" f{field} ?")).collect();
            format!("HSET h:{}:{}{fields}", step.scale, step.number)
        };
        let read: Template = |step| format!("HGETALL h:{}:{}", step.scale, step.number);
        let delete: Template = |step| format!("DEL h:{}:{}", step.scale, step.number);
        for batch in 0..HASH_BATCHES {
            let send = |template, values_each| {
                let steps = Steps { count, scale: batch, template, seed: batch.into() };
                self.send((CONNECTIONS, PIPELINE), steps, count * values_each)
            };
            send(write, 1).await?;
            send(read, 2 * FIELDS).await?;
            cost.took += self.metered(&mut cost.cpu, send(delete, 1)).await?.took;
            cost.operations += u64::from(count);
        }
        Ok(cost)
    }

    /// Measures an open loop of SET and GET, from the moment at which all other keys expire.
    pub(super) async fn expiry(&self, method: &Method) -> Result<Expiry> {
        let count = method.config.keys.saturating_mul(EXPIRING_PER_KEY);
        let config = Config { keys: OTHER_KEYS, ..method.config.clone() };
        let (method, target) = (Method { config, ..method.clone() }, self.target());
        method.fill("other clients", &target).await?;
        let expires = self.write_expiring(count).await?;
        let before = self.expired_keys().await?;
        tokio::time::sleep(expires.duration_since(SystemTime::now()).unwrap_or_default()).await;
        let duration = method.config.duration * OTHER_DURATIONS;
        let p99_ms = async |command| {
            let pace = Pace::Open(Schedule { rate: OTHER_RATE, duration });
            let measured = method.run(&target, case(command, 1), pace).await?;
            ensure!(measured.unsent == 0, "{} requests were never sent", measured.unsent);
            Ok(measured.latency.value_at_quantile(0.99) as f64 / 1e3)
        };
        let (set_p99_ms, get_p99_ms) =
            tokio::try_join!(p99_ms(Command::Set), p99_ms(Command::Get))?;
        let removed = self.expired_keys().await?.zip(before).map(|(after, before)| after - before);
        let removed_percent = removed.map(|keys| keys * 100.0 / f64::from(count));
        Ok(Expiry { set_p99_ms, get_p99_ms, removed_percent })
    }

    /// Writes keys that all expire at the returned time, which is after the last write. A sample
    /// gives the first estimate of how long that takes.
    async fn write_expiring(&self, count: u32) -> Result<SystemTime> {
        let sample = count.div_ceil(20);
        let far = SystemTime::now() + Duration::from_secs(86_400);
        let mut estimate = self.write("sample", sample, far).await? * (count / sample);
        for _ in 0..FILL_ATTEMPTS {
            let expires = SystemTime::now() + estimate * 3 / 2 + Duration::from_secs(1);
            estimate = self.write("expiring", count, expires).await?;
            if SystemTime::now() < expires {
                return Ok(expires);
            }
        }
        bail!("the keys expired before all were written, in {FILL_ATTEMPTS} attempts")
    }

    /// Writes strings with one expiry, and returns how long that took.
    async fn write(&self, prefix: &str, count: u32, expires: SystemTime) -> Result<Duration> {
        let (began, at) = (Instant::now(), expires.duration_since(UNIX_EPOCH)?.as_millis());
        let at = &at.to_string();
        let writers = (0..FILL_CONNECTIONS).map(async |connection| {
            let mut client = self.connect().await?;
            let starts = (0..count).step_by(FILL_PIPELINE as usize);
            for first in starts.skip(connection).step_by(FILL_CONNECTIONS) {
                let numbers = first..count.min(first + FILL_PIPELINE);
                let keys = Vec::from_iter(numbers.map(|number| format!("{prefix}:{number}")));
                let mut commands =
                    Vec::from_iter(keys.iter().map(|key| vec!["SET", key, "value", "PXAT", at]));
                // Otherwise it would sync once for each key, and take minutes.
                if self.product == Product::Kvrocks {
                    commands.insert(0, vec!["MULTI"]);
                    commands.push(vec!["EXEC"]);
                }
                all_ok(&client.pipeline(&commands).await?)?;
            }
            anyhow::Ok(())
        });
        futures::future::try_join_all(writers).await?;
        Ok(began.elapsed())
    }

    async fn expired_keys(&self) -> Result<Option<f64>> {
        let info = self.connect().await?.call(&["INFO", "stats"]).await?.text().unwrap_or_default();
        Ok(info.lines().find_map(|line| line.strip_prefix("expired_keys:")?.parse().ok()))
    }
}
