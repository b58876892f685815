//! The thread that owns a node: it starts the node and its PD on runtimes of their own, and stops
//! them when it is asked to or when the node fails.
//!
//! Separate runtimes keep the program's tasks from delaying a heartbeat. They also make a stop
//! complete, because every task of the node ends with them.

use crate::config::Config;
use crate::error::{StartError, StopError};
use crate::{certificates, placement};
use flotilla_node::kv::Kv;
use flotilla_node::{Embedding, Node};
use flotilla_pd::Pd;
use flotilla_topology::api::NodeAddresses;
use std::io;
use std::net::SocketAddr;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::runtime::{Builder, Runtime};
use tokio::sync::{oneshot, watch};

/// How long a stop waits for the blocking tasks of each runtime.
const TASKS_WAIT: Duration = Duration::from_secs(5);
/// How long it then waits for the stores to close.
const STORES_WAIT: Duration = Duration::from_secs(30);
/// How often certificate files are checked for changes, as in a node process.
const HOUSEKEEPING_INTERVAL: Duration = Duration::from_secs(2);

/// What the program wants of the node. It only ever moves down this list.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Order {
    Run,
    Shutdown,
    Abort,
}

/// A node that has started. Nothing here keeps a store or a port open.
pub(crate) struct Started {
    pub kv: Kv,
    pub embedding: Weak<Embedding>,
    pub node: NodeAddresses,
    pub api: Option<SocketAddr>,
    pub pd: Option<SocketAddr>,
}

type Ending = Result<(), StopError>;
type StartedSender = oneshot::Sender<Result<Started, StartError>>;

/// The program's end of the thread. Dropping it orders a shutdown.
pub(crate) struct Supervisor {
    order: watch::Sender<Order>,
    ending: watch::Receiver<Option<Ending>>,
}

impl Supervisor {
    pub async fn start(config: Config) -> Result<(Supervisor, Started), StartError> {
        config.validate()?;
        let ((order, orders), (end, ending)) = (watch::channel(Order::Run), watch::channel(None));
        let (start, started) = oneshot::channel();
        let thread = std::thread::Builder::new().name("flotilla-node".to_owned());
        let body = move || _ = end.send(Some(run(&config, &orders, start)));
        thread.spawn(body).map_err(StartError::Threads)?;
        let supervisor = Supervisor { order, ending };
        match started.await {
            Ok(started) => Ok((supervisor, started?)),
            Err(_) => Err(supervisor.stopped().await.err().unwrap_or_else(panicked).into()),
        }
    }

    pub fn order(&self, order: Order) {
        self.order.send_modify(|current| *current = order.max(*current));
    }

    pub fn is_stopped(&self) -> bool {
        self.ending.borrow().is_some()
    }

    pub async fn stopped(&self) -> Ending {
        let mut ending = self.ending.clone();
        let ended = ending.wait_for(Option::is_some).await.ok().and_then(|it| it.clone());
        ended.unwrap_or_else(|| Err(panicked()))
    }
}

impl Drop for Supervisor {
    fn drop(&mut self) {
        self.order(Order::Shutdown);
    }
}

fn panicked() -> StopError {
    StopError::Failed("its main thread panicked".to_owned())
}

fn runtime(name: &str, threads: usize) -> io::Result<Runtime> {
    Builder::new_multi_thread().worker_threads(threads).thread_name(name).enable_all().build()
}

/// The body of the thread. An error at the start is sent only after everything is released, so that
/// the program can try again at once.
fn run(config: &Config, orders: &watch::Receiver<Order>, start: StartedSender) -> Ending {
    let runtimes = runtime("flotilla-raft", config.for_node(None).raft_threads().max(1))
        .and_then(|raft| Ok((raft, runtime("flotilla-work", config.threads)?)));
    let (raft, workers) = match runtimes {
        Ok(runtimes) => runtimes,
        Err(error) => {
            let _ = start.send(Err(StartError::Threads(error)));
            return Ok(());
        }
    };
    let (embedding, mut start) = (Arc::new(Embedding::new(raft.handle().clone())), Some(start));
    let supervise = async {
        tokio::select! {
            biased;
            reason = embedding.failed() => Ok(Err(StopError::Failed(reason))),
            () = ordered(orders, Order::Abort) => Ok(Ok(())),
            served = serve(config, &embedding, orders, &mut start) => served,
        }
    };
    let served = catch_unwind(AssertUnwindSafe(|| workers.block_on(supervise)));
    let served = served.unwrap_or_else(|_| Ok(Err(panicked())));
    if let Ok(Err(error)) = &served {
        tracing::error!("{error}");
    }
    raft.shutdown_timeout(TASKS_WAIT);
    workers.shutdown_timeout(TASKS_WAIT);
    // Closing a log whose disk has failed may panic, and still releases its files.
    let released = catch_unwind(AssertUnwindSafe(|| embedding.release(STORES_WAIT)));
    let ending = served.unwrap_or_else(|error| {
        if let Some(start) = start {
            let _ = start.send(Err(error));
        }
        Ok(())
    });
    ending.and(match released {
        Ok(true) => Ok(()),
        Ok(false) => Err(StopError::DirectoryInUse),
        Err(_) => Err(panicked()),
    })
}

async fn ordered(orders: &watch::Receiver<Order>, order: Order) {
    if orders.clone().wait_for(|current| *current >= order).await.is_err() {
        // The handle was dropped after ordering a shutdown, which may take its time.
        std::future::pending().await
    }
}

/// Starts the node and its PD, and stops them gracefully when asked to or after damage.
async fn serve(
    config: &Config,
    embedding: &Arc<Embedding>,
    orders: &watch::Receiver<Order>,
    start: &mut Option<StartedSender>,
) -> Result<Ending, StartError> {
    let (node, mut pd) = tokio::select! {
        started = start_both(config, embedding) => started?,
        () = ordered(orders, Order::Shutdown) => return Ok(Ok(())),
    };
    let started = Started {
        kv: node.kv(),
        embedding: Arc::downgrade(embedding),
        node: node.addresses().clone(),
        api: node.api_address(),
        pd: pd.as_ref().map(Pd::rpc_addr),
    };
    if let Some(start) = start.take() {
        let _ = start.send(Ok(started));
    }
    tokio::spawn(housekeeping());
    tokio::spawn(certificates::warn_of_expiry(config.clone()));
    let ending = loop {
        tokio::select! {
            () = ordered(orders, Order::Shutdown) => break Ok(()),
            damage = node.damaged() => break Err(StopError::Damaged(match damage {
                flotilla_node::StartError::Damaged { cause, .. } => cause,
                other => other.to_string(),
            })),
            Some(reason) = async { Some(pd.as_mut()?.failed().await) } => {
                // Reads and writes need no PD, so they go on.
                tracing::error!("PD has stopped until this node is started again: {reason}");
                pd = None;
            }
        }
    };
    // The node first: it tells PD that it is leaving.
    node.shutdown().await;
    if let Some(pd) = pd {
        pd.shutdown().await;
    }
    Ok(ending)
}

async fn start_both(
    config: &Config,
    embedding: &Embedding,
) -> Result<(Node, Option<Pd>), StartError> {
    certificates::check_present(config)?;
    let pd = placement::start(config).await?;
    let node = config.for_node(pd.as_ref().map(placement::local_address));
    Ok((embedding.start_from(node, config.raft.is_none()).await?, pd))
}

/// What a node process does beside its node.
async fn housekeeping() {
    loop {
        tokio::time::sleep(HOUSEKEEPING_INTERVAL).await;
        let round = || {
            flotilla_net::tls::reload_certificates();
            flotilla_net::http::drain_histograms();
        };
        // It fails only when the runtime shuts down.
        if tokio::task::spawn_blocking(round).await.is_err() {
            return;
        }
    }
}
