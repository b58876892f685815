//! The demo's clients: one per datacenter, which reads and writes through that datacenter's nodes.
//!
//! The load is light and bounded. It uses only keys that start with `demo:`, and all of them expire.

use super::layout::Layout;
use flotilla_chaos::resp::{Client, RespError, Value};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::MissedTickBehavior;

/// Interval between two batches of a client: with four commands each, 200 operations per second.
const PERIOD: Duration = Duration::from_millis(20);
/// Number of string keys that each client overwrites in turn.
const KEYS: u64 = 1000;
/// TTL of every key, so that a kept demo directory does not hold them for good.
const TTL_SECONDS: &str = "600";
/// A node that takes longer to reply is left for the next one, as after `pause`.
const TIMEOUT: Duration = Duration::from_secs(5);
/// Wait before a client tries the next node of its datacenter.
const RECONNECT_PAUSE: Duration = Duration::from_millis(250);

/// The clients of all datacenters.
pub struct Load {
    on: watch::Sender<bool>,
    /// By datacenter: commands that succeeded since the last [`Load::take_line`].
    done: Vec<(String, Arc<AtomicU64>)>,
}

impl Load {
    /// Spawns the clients. They send nothing, and do not connect, while the load is off.
    pub fn start(layout: &Layout, on: bool) -> Load {
        let on = watch::Sender::new(on);
        let mut done = Vec::new();
        for datacenter in &layout.datacenters {
            let nodes = layout.clusters.iter().flat_map(|cluster| &cluster.nodes);
            let local = nodes.filter(|node| node.datacenter == *datacenter);
            let worker = Worker {
                datacenter: datacenter.clone(),
                on: on.subscribe(),
                done: Arc::default(),
                batches: 0,
            };
            done.push((datacenter.clone(), Arc::clone(&worker.done)));
            tokio::spawn(worker.run(local.map(|node| node.at.resp.clone()).collect()));
        }
        Load { on, done }
    }

    /// Starts or stops the load. Batches in flight still finish.
    pub fn set(&self, on: bool) {
        self.on.send_replace(on);
    }

    /// Throughput by datacenter since the last call, which was `elapsed` ago. `None` while off.
    pub fn take_line(&self, elapsed: Duration) -> Option<String> {
        let rate = |(datacenter, done): &(String, Arc<AtomicU64>)| {
            let done = done.swap(0, Ordering::Relaxed) as f64;
            format!("{datacenter} {:.0}", done / elapsed.as_secs_f64())
        };
        let rates: Vec<String> = self.done.iter().map(rate).collect();
        self.on.borrow().then(|| format!("ops/s: {}", rates.join(", ")))
    }
}

/// The client of one datacenter.
struct Worker {
    datacenter: String,
    on: watch::Receiver<bool>,
    done: Arc<AtomicU64>,
    batches: u64,
}

impl Worker {
    /// Runs until the demo exits. Faults are the point of the demo, so a failed node is no error.
    async fn run(mut self, nodes: Vec<String>) {
        for node in nodes.iter().cycle() {
            if self.on.wait_for(|on| *on).await.is_err() {
                return;
            }
            if let Err(error) = self.use_node(node).await {
                tracing::debug!(node, %error, "the demo's client moves to the next node");
                tokio::time::sleep(RECONNECT_PAUSE).await;
            }
        }
    }

    /// Sends batches until the load is turned off or the connection fails.
    async fn use_node(&mut self, node: &str) -> Result<(), RespError> {
        let mut client = Client::connect(node, TIMEOUT).await?;
        let mut tick = tokio::time::interval(PERIOD);
        tick.set_missed_tick_behavior(MissedTickBehavior::Skip);
        let visits = format!("demo:{}:visits", self.datacenter);
        while *self.on.borrow() {
            let key = format!("demo:{}:{}", self.datacenter, self.batches % KEYS);
            let value = self.batches.to_string();
            let batch: [&[&str]; 4] = [
                &["SET", &key, &value, "EX", TTL_SECONDS],
                &["INCR", &visits],
                &["EXPIRE", &visits, TTL_SECONDS],
                &["GET", &key],
            ];
            let replies = client.pipeline(&batch).await?;
            let done = replies.iter().filter(|reply| !matches!(reply, Value::Error(_))).count();
            self.done.fetch_add(done as u64, Ordering::Relaxed);
            self.batches += 1;
            tick.tick().await;
        }
        Ok(())
    }
}
