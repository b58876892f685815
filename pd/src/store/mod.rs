//! The storage interface for PD's records, including leader election.
//!
//! One PD at a time writes a store, during its leadership term ([`Reign`]): from winning
//! [`Store::campaign`] until the term's token is cancelled or a commit reports that it has ended.
//! Every commit is one transaction, which the store rejects once the term has ended, so a deposed
//! leader that has not noticed yet changes nothing.

use crate::state::durable::{Change, Records};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::AtomicI64;
use std::time::Instant;
use tokio_util::sync::{CancellationToken, DropGuard};

pub mod embedded;

pub mod etcd;

/// Store errors, classified by how the caller recovers.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// Nothing was written, another PD leads: campaign again.
    #[error("another PD is the leader")]
    Deposed,
    /// The outcome is unknown or the store cannot be reached: end the term, campaign and load.
    #[error("the store is unavailable: {0}")]
    Unavailable(String),
    /// The disk failed or the store cannot be used at all: stop the process.
    #[error("{0}")]
    Broken(String),
}

/// PD leadership: the right to write to the store. Dropping it stops its renewal.
#[derive(Debug)]
pub struct Reign {
    /// The fencing token that identifies this term to the store.
    token: i64,
    /// The lease that keeps the term alive.
    lease: i64,
    /// The number of commits in this term, for a store that retries them.
    commits: AtomicI64,
    /// When the term expires unless it is renewed, for a store that other PDs share.
    expires: Arc<Mutex<Option<Instant>>>,
    /// Cancelled when the term has ended or may have.
    pub ended: CancellationToken,
    _guard: DropGuard,
}

impl Reign {
    fn new(token: i64, lease: i64) -> Reign {
        let ended = CancellationToken::new();
        Reign {
            token,
            lease,
            commits: AtomicI64::new(0),
            expires: Arc::default(),
            _guard: ended.clone().drop_guard(),
            ended,
        }
    }

    /// Whether another PD may lead by now. After a pause this is true before `ended` is cancelled.
    pub fn may_have_expired(&self) -> bool {
        self.expires.lock().is_some_and(|expires| Instant::now() >= expires)
    }
}

/// Transactional record storage with a single elected writer.
pub trait Store: Send + Sync + 'static {
    /// Waits until this PD may write.
    fn campaign(&self) -> BoxFuture<'_, Result<Reign, StoreError>>;

    /// Reads all records at a point within the term.
    fn load<'a>(&'a self, reign: &'a Reign) -> BoxFuture<'a, Result<Records, StoreError>>;

    /// Writes all changes or none. They are durable when this returns.
    fn commit<'a>(
        &'a self,
        reign: &'a Reign,
        changes: Vec<Change>,
    ) -> BoxFuture<'a, Result<(), StoreError>>;

    /// Ends the term, so that another PD need not wait for it to expire.
    fn resign(&self, reign: Reign) -> BoxFuture<'_, ()>;

    /// RPC address of the PD that leads, as far as is known.
    fn leader(&self) -> Option<String>;
}
