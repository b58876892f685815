//! Runs a node inside another program. Such a node changes nothing that belongs to the whole
//! process, reports fatal errors instead of exiting, and can be stopped without leaving anything
//! open.

use super::groups::GroupKeeper;
use super::integrity::Integrity;
use super::{Node, StartError};
use crate::config::{Config, Settings};
use crate::router::RoutingTable;
use flotilla_base::threads::NodeThreads;
use flotilla_engine::rocks::Engine;
use flotilla_raft::RaftGroups;
use flotilla_raft::log::LogStore;
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};
use tokio::runtime::Handle;
use tokio::sync::watch;

/// The exit code after a fatal error.
const EXIT_FATAL: i32 = 1;
/// How often [`Embedding::release`] checks whether the stores are closed.
const RELEASE_POLL: Duration = Duration::from_millis(5);

/// Holds the first fatal error of an embedded node.
type Failure = watch::Sender<Option<String>>;

fn report(failure: &Failure, reason: String) {
    failure.send_modify(|first| _ = first.get_or_insert(reason));
}

/// How a node terminates after a fatal error.
#[derive(Default)]
pub(super) struct Exit(OnceLock<Failure>);

impl Exit {
    /// Exits the process, or has the embedding program stop the node. Never returns.
    pub(super) async fn now(&self, reason: String) {
        let Some(failure) = self.0.get() else { std::process::exit(EXIT_FATAL) };
        report(failure, reason);
        std::future::pending().await
    }
}

/// The host environment of one node that runs inside another program. Most programs use the crate
/// `flotilla-embedded`, which is built on this.
///
/// The program gives the node two multi-threaded runtimes of its own. It drops them after
/// [`Node::shutdown`], or at once when the node has [`failed`](Embedding::failed), and then calls
/// [`release`](Embedding::release).
pub struct Embedding {
    raft: Handle,
    failure: Failure,
    parts: OnceLock<Parts>,
}

/// Handles to the node's components. None keeps a store open once the groups are removed.
struct Parts {
    raft: RaftGroups,
    routes: Weak<RoutingTable>,
    keeper: Weak<GroupKeeper>,
    integrity: Weak<Integrity>,
    engine: Weak<Engine>,
    logs: Weak<LogStore>,
}

impl Embedding {
    /// Creates the environment for a node whose Raft groups run on `raft`.
    pub fn new(raft: Handle) -> Embedding {
        Embedding { raft, failure: Failure::new(None), parts: OnceLock::new() }
    }

    /// Like [`Node::start`], but commands run on the current runtime. A client or HTTP port whose
    /// address is empty stays closed. Call it once.
    pub async fn start(&self, config: Config, standalone: bool) -> Result<Node, StartError> {
        self.start_from(config.into(), standalone).await
    }

    /// As [`Embedding::start`], with the keys that [`Config`] lacks. The program sizes the runtime
    /// for Raft itself: see [`Settings::raft_threads`].
    pub async fn start_from(
        &self,
        settings: Settings,
        standalone: bool,
    ) -> Result<Node, StartError> {
        Node::start_in(settings, standalone, Some(self)).await
    }

    /// Returns the reason once the node has met an error at which a node process would exit.
    pub async fn failed(&self) -> String {
        let mut failure = self.failure.subscribe();
        // The wait cannot fail, because `self` holds the sender.
        let reason = failure.wait_for(Option::is_some).await.ok().and_then(|it| it.clone());
        reason.unwrap_or_default()
    }

    /// Why the node cannot serve every key now, as in `/ready`; empty if it can.
    pub fn reasons_not_ready(&self) -> Vec<String> {
        match self.parts.get().and_then(|parts| parts.keeper.upgrade()) {
            Some(keeper) => keeper.reasons_not_ready(),
            None => vec!["the node is not running".to_owned()],
        }
    }

    /// Closes the stores and unlocks the directory, after both runtimes have been shut down.
    /// Blocks, and returns false if something still uses them after `limit`.
    pub fn release(&self, limit: Duration) -> bool {
        let Some(parts) = self.parts.get() else { return true };
        // Groups refer back to the routing state, which refers to them.
        if let Some(routes) = parts.routes.upgrade() {
            for group in routes.groups() {
                routes.remove_group(group.context.group);
            }
        }
        for group in parts.raft.all() {
            parts.raft.remove(group.group());
        }
        // A blocking task may still be waiting for a compaction.
        if let Some(engine) = parts.engine.upgrade() {
            engine.finish();
        }
        let deadline = Instant::now() + limit;
        let users = || {
            parts.integrity.strong_count() + parts.engine.strong_count() + parts.logs.strong_count()
        };
        while users() > 0 && Instant::now() < deadline {
            std::thread::sleep(RELEASE_POLL);
        }
        users() == 0
    }

    pub(super) fn threads(&self) -> NodeThreads {
        NodeThreads::borrowed(self.raft.clone())
    }

    /// Redirects the node's fatal errors to this embedding. Call it before the first group starts.
    pub(super) fn attach(&self, keeper: &Arc<GroupKeeper>, integrity: &Arc<Integrity>) {
        keeper.exit.0.get_or_init(|| self.failure.clone());
        let failure = self.failure.clone();
        keeper.logs.on_failure(move |reason| report(&failure, reason.to_owned()));
        self.parts.get_or_init(|| Parts {
            raft: keeper.raft.clone(),
            routes: Arc::downgrade(&keeper.routes),
            keeper: Arc::downgrade(keeper),
            integrity: Arc::downgrade(integrity),
            engine: Arc::downgrade(&keeper.engine),
            logs: Arc::downgrade(&keeper.logs),
        });
    }
}
