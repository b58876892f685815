//! Records the timelines for `checkers::status_is_true`.
//!
//! Each group has one counter. Twice a second it is incremented through every node of its cluster
//! and read in every other cluster, and each cluster's status is sampled. A counter is used because
//! an increment with an unknown outcome can only raise it, however late it takes effect.

use super::door::{Door, Doorway, Oddities, words};
use super::gate::Gate;
use super::pulse::tag_in;
use crate::checkers::status_is_true::{Arrivals, Attempt, Health, Sample, Span, Timelines, Writes};
use crate::resp::{Client, RespError, Value};
use flotilla_topology::slot::SlotRange;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

/// Pause of each task between two rounds.
const PERIOD: Duration = Duration::from_millis(500);
/// Rounds after which a task stops, which bounds the timelines: a day.
const ROUNDS_MAX: usize = 172_800;
/// Longer than a node takes to give up on a write, so that only a hung node times out.
const WRITE_TIMEOUT: Duration = Duration::from_secs(9);

/// Returns the status of the cluster with the given name.
pub type StatusSource = Arc<dyn Fn(&str) -> BoxFuture<'static, Health> + Send + Sync>;

/// A cluster to probe.
#[derive(Debug, Clone)]
pub struct ProbedCluster {
    /// Its name.
    pub name: String,
    /// The name and client address of each node.
    pub nodes: Vec<(String, String)>,
    /// The name and slots of each group.
    pub groups: Vec<(String, SlotRange)>,
    /// Holds the probe's writes and reads back while it is shut.
    pub gate: Gate,
}

/// The running tasks.
pub struct StatusProbe {
    shared: Arc<Shared>,
    tasks: JoinSet<()>,
}

struct Shared {
    epoch: Instant,
    stop: CancellationToken,
    timelines: Mutex<Timelines>,
}

/// A group, and the key of its counter.
type Counter = (String, String);

impl StatusProbe {
    /// Starts the tasks; times are measured from `epoch`. Must be called inside a tokio runtime.
    pub fn start(
        clusters: &[ProbedCluster],
        source: &StatusSource,
        prefix: &str,
        epoch: Instant,
    ) -> StatusProbe {
        let (stop, timelines) = (CancellationToken::new(), Mutex::default());
        let shared = Arc::new(Shared { epoch, stop, timelines });
        let mut tasks = JoinSet::new();
        for cluster in clusters {
            let prefix = format!("{prefix}:{}", cluster.name);
            let counters = cluster.groups.iter();
            let counters = counters.map(|(group, slots)| (group.clone(), tag_in(slots, &prefix)));
            let counters: Vec<Counter> = counters.collect();
            // Readers register their timelines first, so that no acknowledgement is missed.
            for peer in clusters.iter().filter(|peer| peer.name != cluster.name) {
                tasks.spawn(reader(shared.clone(), &cluster.name, peer, &counters));
            }
            for node in &cluster.nodes {
                tasks.spawn(writer(shared.clone(), cluster, node, &counters));
            }
            tasks.spawn(sampler(shared.clone(), cluster.name.clone(), source.clone()));
        }
        StatusProbe { shared, tasks }
    }

    /// What was recorded so far.
    pub fn timelines(&self) -> Timelines {
        self.shared.timelines.lock().clone()
    }

    /// Lets every task finish its round, and returns what was recorded.
    pub async fn stop(mut self) -> Timelines {
        self.shared.stop.cancel();
        while let Some(task) = self.tasks.join_next().await {
            task.expect("a probe does not panic");
        }
        self.timelines()
    }
}

impl Shared {
    /// Waits until the next round is due; false if there is none.
    async fn pause(&self) -> bool {
        self.stop.run_until_cancelled(tokio::time::sleep(PERIOD)).await.is_some()
    }
}

async fn sampler(shared: Arc<Shared>, cluster: String, source: StatusSource) {
    for _ in 0..ROUNDS_MAX {
        let from = shared.epoch.elapsed();
        let health = source(&cluster).await;
        let sample = Sample { span: Span { from, to: shared.epoch.elapsed() }, health };
        shared.timelines.lock().status.entry(cluster.clone()).or_default().push(sample);
        if !shared.pause().await {
            return;
        }
    }
}

/// Registers the timelines of one node, and returns the task that fills them.
fn writer(
    shared: Arc<Shared>,
    cluster: &ProbedCluster,
    (node, address): &(String, String),
    counters: &[Counter],
) -> impl Future<Output = ()> + use<> {
    let first = {
        let writes = &mut shared.timelines.lock().writes;
        writes.extend(counters.iter().map(|(group, _)| Writes {
            cluster: cluster.name.clone(),
            node: node.clone(),
            group: group.clone(),
            attempts: vec![],
        }));
        writes.len() - counters.len()
    };
    let commands: Vec<_> = counters.iter().map(|(_, key)| words(&["INCR", key])).collect();
    let (address, gate) = (address.clone(), cluster.gate.clone());
    async move {
        let mut connection = None;
        for _ in 0..ROUNDS_MAX {
            let pass = gate.pass().await;
            let from = shared.epoch.elapsed();
            let replies = exchange(&mut connection, &address, &commands).await;
            let span = Span { from, to: shared.epoch.elapsed() };
            drop(pass);
            for index in 0..commands.len() {
                let result = match replies.as_ref().map(|replies| &replies[index]) {
                    Ok(Value::Int(value)) => Ok(value.unsigned_abs()),
                    Ok(other) => Err(other.text().unwrap_or_else(|| format!("{other:?}"))),
                    Err(error) => Err(error.to_string()),
                };
                record_write(&mut shared.timelines.lock(), first + index, span, result);
            }
            if !shared.pause().await {
                return;
            }
        }
    }
}

async fn exchange(
    connection: &mut Option<Client>,
    address: &str,
    commands: &[Vec<String>],
) -> Result<Vec<Value>, RespError> {
    let mut client = match connection.take() {
        Some(client) => client,
        None => Client::connect(address, WRITE_TIMEOUT).await?,
    };
    let replies = client.pipeline(commands).await?;
    *connection = Some(client);
    Ok(replies)
}

fn record_write(timelines: &mut Timelines, index: usize, span: Span, result: Result<u64, String>) {
    let writes = &mut timelines.writes[index];
    if let Ok(value) = result {
        let is_its = |one: &&mut Arrivals| one.from == writes.cluster && one.group == writes.group;
        for arrivals in timelines.arrivals.iter_mut().filter(is_its) {
            arrivals.acks.push((span.to, value));
        }
    }
    writes.attempts.push(Attempt { span, error: result.err() });
}

/// Registers the timelines of one link, and returns the task that reads at its receiving end.
fn reader(
    shared: Arc<Shared>,
    origin: &str,
    peer: &ProbedCluster,
    counters: &[Counter],
) -> impl Future<Output = ()> + use<> {
    let first = {
        let arrivals = &mut shared.timelines.lock().arrivals;
        arrivals.extend(counters.iter().map(|(group, _)| Arrivals {
            from: origin.to_owned(),
            to: peer.name.clone(),
            group: group.clone(),
            acks: vec![],
            reads: vec![],
        }));
        arrivals.len() - counters.len()
    };
    let commands: Vec<_> = counters.iter().map(|(_, key)| words(&["GET", key])).collect();
    let addresses = peer.nodes.iter().map(|(_, address)| address.clone()).collect();
    let way = Doorway { addresses, gate: peer.gate.clone() };
    let mut door = Door::new(&way, first as u64, &Oddities::default());
    async move {
        for _ in 0..ROUNDS_MAX {
            let pass = door.gate.pass().await;
            let sent = shared.epoch.elapsed();
            let replies = door.pipeline(&commands).await.unwrap_or_default();
            drop(pass);
            for (index, reply) in replies.iter().enumerate() {
                let value: Option<u64> = match reply {
                    Value::Nil => Some(0),
                    Value::Bulk(_) => reply.text().and_then(|text| text.parse().ok()),
                    _ => None,
                };
                let read = value.map(|value| (sent, value));
                shared.timelines.lock().arrivals[first + index].reads.extend(read);
            }
            if !shared.pause().await {
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fake::FakeRedis;
    use std::sync::atomic::Ordering::Relaxed;

    async fn cluster(name: &str, redis: &FakeRedis) -> ProbedCluster {
        ProbedCluster {
            name: name.to_owned(),
            nodes: vec![(format!("{name}-n1"), redis.listen().await)],
            groups: (0..2).map(|n| (n.to_string(), SlotRange::partition(n, 2))).collect(),
            gate: Gate::default(),
        }
    }

    #[tokio::test]
    async fn records_failures_missing_writes_arrivals_and_status() {
        // `a` and `b` share their data, while `c` receives nothing and refuses writes.
        let (linked, broken) = (FakeRedis::default(), FakeRedis::default());
        broken.refuse_writes.store(true, Relaxed);
        let clusters =
            [cluster("a", &linked).await, cluster("b", &linked).await, cluster("c", &broken).await];
        let source: StatusSource = Arc::new(|_| Box::pin(std::future::ready(Health::Healthy)));
        let probe = StatusProbe::start(&clusters, &source, "p", Instant::now());
        let has_arrived = |one: &Arrivals| one.reads.iter().any(|(_, value)| *value > 0);
        let arrived = || probe.timelines().arrivals.into_iter().filter(has_arrived).count();
        let wait = async {
            while arrived() < 4 {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
        };
        tokio::time::timeout(Duration::from_secs(30), wait).await.unwrap();
        let timelines = probe.stop().await;
        assert_eq!((timelines.status.len(), timelines.writes.len()), (3, 6));
        for writes in &timelines.writes {
            let expected = (writes.cluster == "c").then_some("TRYAGAIN no leader");
            assert_eq!(writes.attempts[0].error.as_deref(), expected, "{writes:?}");
        }
        assert_eq!(timelines.arrivals.len(), 12);
        for one in &timelines.arrivals {
            assert_eq!(one.acks.is_empty(), one.from == "c", "{one:?}");
            assert_eq!(has_arrived(one), one.from != "c" && one.to != "c", "{one:?}");
            assert!(!one.reads.is_empty(), "{one:?}");
        }
    }
}
