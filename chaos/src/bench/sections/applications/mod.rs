//! What applications send: job queues, scripts and transactions on one standalone node, beside
//! Kvrocks that syncs each write and three Valkey nodes. Each measurement gets a new server.
//!
//! | workload | load, with the default `--keys` |
//! |---|---|
//! | `bullmq`, `sidekiq` | 4,000 empty jobs, added while a worker runs them |
//! | `limiter` | a script that increments a key and sets its expiry; 50 connections at P16 |
//! | `transactions` | pipelines of 200 `MULTI; INCR; INCR; EXEC` on one connection, one hash tag |
//! | `transactions-random` | the same, with a random tag in each transaction |
//! | `transactions-spread` | the same again, in four groups |
//! | `del-recent` | `DEL` of hashes of 10 fields that were just written and read |
//! | `expiry` | 200 SET and 200 GET a second, while a million keys expire in four groups |
//! | `shared-connection` | see `shared`; it needs two clusters |
//!
//! CPU time counts until the last reply, and for Valkey it is the primary's. Valkey gets `WAITAOF`
//! after each pipeline, except from the job queues, which never send it. Without other writers a
//! `WAITAOF` takes about half a second on average, which limits Valkey's rates for transactions
//! and `DEL`.
//!
//! A *ceiling* is one second divided by the CPU time of the busiest serial task. It is computed,
//! not measured: it omits contention, disks, and the smaller batches of idle cores. A node reports
//! the sum over its groups, so only workloads with one group have a ceiling.

mod jobs;
mod loads;
mod server;
mod shared;

pub use jobs::JobPrograms;
pub use shared::shared_connection;

use super::store::NO_KVROCKS;
use super::{Bound, Figure, Method, Store, turns, valkey};
use crate::bench::steps::Template;
use crate::bench::{STANDALONE_GROUPS, usage};
use anyhow::{Context, Result};
use jobs::Queue;
use loads::{Cost, Expiry, ONE_TAG, RANDOM_TAGS};
use server::{Product, Server, TASKS};

/// The workload that [`shared_connection`] measures.
#[doc(hidden)]
pub const SHARED_CONNECTION: &str = "shared-connection";
/// The longest reason that a table shows for a control that does not run.
const REASON_CHARS_MAX: usize = 160;

#[derive(Clone, Copy)]
enum Load {
    Jobs(Queue),
    Limiter,
    Transactions(Template),
    Del,
    Expiry,
}

/// Name, load, and the groups of the Flotilla node.
const WORKLOADS: [(&str, Load, u32); 8] = [
    ("bullmq", Load::Jobs(Queue::BullMq), 1),
    ("sidekiq", Load::Jobs(Queue::Sidekiq), 1),
    ("limiter", Load::Limiter, 1),
    ("transactions", Load::Transactions(ONE_TAG), 1),
    ("transactions-random", Load::Transactions(RANDOM_TAGS), 1),
    ("transactions-spread", Load::Transactions(RANDOM_TAGS), STANDALONE_GROUPS),
    ("del-recent", Load::Del, 1),
    ("expiry", Load::Expiry, STANDALONE_GROUPS),
];

/// The workloads of [`applications`], and [`SHARED_CONNECTION`].
#[doc(hidden)]
pub fn application_names() -> impl Iterator<Item = &'static str> {
    WORKLOADS.iter().map(|(name, ..)| *name).chain([SHARED_CONNECTION])
}

/// Measures the workloads on one node that `is_chosen` accepts.
#[doc(hidden)]
pub async fn applications(
    method: &Method,
    programs: &JobPrograms,
    is_chosen: impl Fn(&str) -> bool,
) -> Result<Vec<Figure>> {
    let mut figures = Vec::new();
    for (name, load, groups) in WORKLOADS.into_iter().filter(|(name, ..)| is_chosen(name)) {
        if let Load::Jobs(queue) = load
            && !programs.is_installed(queue).await
        {
            let note = format!("{name} is not installed: run `make setup-test`");
            figures.push(Figure::beside(name, name, &[], (&note, &[])));
            continue;
        }
        let workload = Workload { method, name, load, groups };
        figures.extend(Box::pin(workload.figures(programs)).await?);
    }
    Ok(figures)
}

struct Workload<'a> {
    method: &'a Method,
    name: &'static str,
    load: Load,
    groups: u32,
}

/// The rounds of one server, and its name or the reason why there are none.
struct Column<T> {
    label: String,
    rounds: Vec<T>,
}

impl Workload<'_> {
    async fn figures(&self, programs: &JobPrograms) -> Result<Vec<Figure>> {
        let method = self.method;
        let costs = match self.load {
            Load::Jobs(queue) => {
                self.compare(async |at| at.jobs(method, programs, queue).await).await
            }
            Load::Limiter => self.compare(async |at| at.limiter(method).await).await,
            Load::Transactions(keys) => {
                self.compare(async |at| at.transactions(method, keys).await).await
            }
            Load::Del => self.compare(async |at| at.del(method).await).await,
            Load::Expiry => {
                let runs = self.compare(async |at| at.expiry(method).await).await?;
                return Ok(self.expiry_figures(&runs));
            }
        };
        Ok(self.cost_figures(&costs?))
    }

    /// Runs all rounds on each of [`Product::ALL`].
    async fn compare<T>(
        &self,
        measure: impl AsyncFn(&Server<'_>) -> Result<T>,
    ) -> Result<[Column<T>; 3]> {
        let Workload { method, name, load, groups } = *self;
        let is_queue = matches!(load, Load::Jobs(_));
        let valkey = if is_queue { "Valkey, syncing the primary" } else { "Valkey with WAITAOF" };
        let mut columns = ["Flotilla", "Kvrocks, syncing", valkey]
            .map(|label| Column { label: label.to_owned(), rounds: Vec::new() });
        let mut is_out = [false; 3];
        for round in 0..method.config.rounds {
            for place in turns(round, columns.len()) {
                let (product, column) = (Product::ALL[place], &mut columns[place]);
                if is_out[place] {
                    continue;
                }
                let Some(store) = product.start(method, groups).await? else {
                    let is_kvrocks = product == Product::Kvrocks;
                    column.label = if is_kvrocks { NO_KVROCKS } else { valkey::MISSING }.to_owned();
                    continue;
                };
                (method.progress)(&format!("round {} {name}: {}", round + 1, column.label));
                let work = async |store: &Store| measure(&Server { product, store }).await;
                match Box::pin(store.consume(work)).await {
                    // Kvrocks 2.14 refuses the `XADD ... MAXLEN ~` of BullMQ.
                    Err(error) if is_queue && product == Product::Kvrocks && round == 0 => {
                        (method.progress)(&format!("Kvrocks does not run {name}: {error:#}"));
                        let words = error.to_string().replace(['\n', '|'], " ");
                        let first = words.split("; ").next().unwrap_or_default();
                        let reason: String = first.chars().take(REASON_CHARS_MAX).collect();
                        column.label = format!("Kvrocks does not run it ({reason})");
                        is_out[place] = true;
                    }
                    result => {
                        column
                            .rounds
                            .push(result.with_context(|| format!("{name} on {product:?}"))?);
                    }
                }
            }
        }
        Ok(columns)
    }

    fn id(&self, suffix: &str) -> String {
        format!("{}_{suffix}", self.name.replace('-', "_"))
    }

    /// One figure beside Kvrocks, and the same beside Valkey.
    fn pair<T>(
        &self,
        [own, kvrocks, valkey]: &[Column<T>; 3],
        (suffix, unit): (&str, &str),
        value: impl Fn(&T) -> Option<f64>,
    ) -> [Figure; 2] {
        let values = |column: &Column<T>| Vec::from_iter(column.rounds.iter().filter_map(&value));
        [("kvrocks", kvrocks), ("valkey", valkey)].map(|(peer, control)| {
            let (id, name) =
                (self.id(&format!("{suffix}_{peer}")), format!("{}: {unit}", self.name));
            Figure::beside(id, name, &values(own), (&control.label, &values(control)))
        })
    }

    fn cost_figures(&self, costs: &[Column<Cost>; 3]) -> Vec<Figure> {
        let [mut rate, valkey_rate] = self.pair(costs, ("rate", "per second"), |cost| {
            Some(cost.operations as f64 / cost.took.as_secs_f64())
        });
        let [mut cpu, valkey_cpu] = self.pair(costs, ("cpu", "CPU us each"), |cost| {
            // A tiny load can end within one tick of the clock.
            Some(cost.cpu.process.max(1e6 / usage::TICKS_PER_SECOND) / cost.operations as f64)
        });
        match self.load {
            Load::Transactions(_) => rate = rate.with_target(Bound::RatioAtLeast(1.0)),
            Load::Jobs(Queue::BullMq) if cpu.control.is_some() => {
                cpu = cpu.with_target(Bound::RatioAtMost(1.0));
            }
            _ => {}
        }
        let mut figures = vec![rate, valkey_rate, cpu, valkey_cpu];
        if self.groups == 1 {
            figures.extend(self.serial_figures(&costs[0].rounds));
        }
        figures
    }

    /// Each serial task's CPU time and the ceiling. They are empty for a build without the metric.
    fn serial_figures(&self, rounds: &[Cost]) -> Vec<Figure> {
        let each = |cost: &Cost, task: usize| Some(cost.cpu.tasks[task]? / cost.operations as f64);
        let figure = |suffix: &str, unit: &str, value: &dyn Fn(&Cost) -> Option<f64>| {
            let values = Vec::from_iter(rounds.iter().filter_map(value));
            Figure::new(self.id(suffix), format!("{}: {unit}", self.name), &values)
        };
        let tasks = TASKS.iter().enumerate().map(|(task, name)| {
            figure(name, &format!("serial CPU us each, {name}"), &|cost| each(cost, task))
        });
        let ceiling = figure("ceiling", "ceiling per second (computed)", &|cost| {
            let busiest = (0..TASKS.len()).filter_map(|task| each(cost, task)).reduce(f64::max);
            busiest.filter(|us| *us > 0.0).map(|us| 1e6 / us)
        });
        tasks.chain([ceiling]).collect()
    }

    fn expiry_figures(&self, runs: &[Column<Expiry>; 3]) -> Vec<Figure> {
        let set = self.pair(runs, ("set_p99", "SET ms, p99"), |run| Some(run.set_p99_ms));
        let get = self.pair(runs, ("get_p99", "GET ms, p99"), |run| Some(run.get_p99_ms));
        // Kvrocks leaves expired keys to its compactions.
        let [_, removed] = self
            .pair(runs, ("removed", "% of the keys removed meanwhile"), |run| run.removed_percent);
        set.into_iter().chain(get).chain([removed]).collect()
    }
}
