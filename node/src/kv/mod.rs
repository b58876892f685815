//! A typed key-value interface to a running node, for the HTTP API and for programs that embed one.
//!
//! Keys and values are Redis strings. Each call becomes the commands that a Redis client would send
//! and takes the same path, so the same rights, limits and guarantees apply:
//!
//! | call | commands |
//! |---|---|
//! | `get`, `set`, `delete`, `getset` | `GET`, `SET`, `DEL`, `GETSET` |
//! | `batch_write` | `MULTI`, `SET` and `DEL`, `EXEC` |
//! | `txn` | `TXN`, which the group's leader evaluates in one step |
//! | `scan_prefix` | `FLOTILLA RANGE`, in every group if the prefix does not fix one |
//!
//! A call runs on the node's own threads. Dropping its future does not interrupt a write, whose
//! outcome is then unknown.

mod error;
mod members;
mod scan;
mod status;
#[cfg(test)]
mod tests;
mod txn;
mod types;

pub use error::{Error, Reason};
pub(crate) use status::GroupStatus;
pub use types::{
    Compare, Condition, Member, MemberChange, MemberState, Page, Scan, Txn, TxnResult, Write,
};

use crate::router::{Router, RoutingTable};
use crate::server::direct::{Call, Caller, Credentials, Direct};
use bytes::Bytes;
use flotilla_net::http::Health;
use flotilla_net::pd_client::PdClient;
use flotilla_protocol::resp::Reply;
use std::sync::{Arc, Weak};
use tokio::sync::{Semaphore, oneshot};
use tokio_util::sync::CancellationToken;
use types::copy;

/// Calls in flight on one node, including those whose futures were dropped. More wait.
const CALLS_MAX: usize = 4096;
/// The address under which the node's own program appears in `CLIENT LIST` and the logs.
const OWN_ADDRESS: &str = "embedded";

/// The parts of a node that calls use.
pub(crate) struct Parts {
    direct: Direct,
    router: Arc<Router>,
    routes: Arc<RoutingTable>,
    /// `None` on a standalone node.
    pd: Option<PdClient>,
    /// The answer of `/ready`.
    readiness: Box<dyn Fn() -> Health + Send + Sync>,
    scans: Semaphore,
    member_changes: Semaphore,
}

impl Parts {
    pub(crate) fn new(
        direct: Direct,
        router: Arc<Router>,
        routes: Arc<RoutingTable>,
        pd: Option<PdClient>,
        readiness: Box<dyn Fn() -> Health + Send + Sync>,
    ) -> Parts {
        let scans = Semaphore::new(scan::SCANS_MAX);
        let member_changes = Semaphore::new(members::CHANGES_MAX);
        Parts { direct, router, routes, pd, readiness, scans, member_changes }
    }
}

/// Keeps the handles of a node working until it is dropped.
pub(crate) struct Service {
    _parts: Arc<Parts>,
    link: Arc<Link>,
}

/// The state shared by all handles. It keeps no store open.
struct Link {
    parts: Weak<Parts>,
    calls: Arc<Semaphore>,
    /// The node is gone, and its threads will finish no further call.
    ended: CancellationToken,
}

impl Service {
    pub(crate) fn new(parts: Parts) -> Service {
        let parts = Arc::new(parts);
        let link = Link {
            parts: Arc::downgrade(&parts),
            calls: Arc::new(Semaphore::new(CALLS_MAX)),
            ended: CancellationToken::new(),
        };
        Service { _parts: parts, link: Arc::new(link) }
    }

    /// The handle of the program that started the node.
    pub(crate) fn owner(&self) -> Kv {
        let (peer, local) = (OWN_ADDRESS.to_owned(), OWN_ADDRESS.to_owned());
        let caller = Caller { credentials: Credentials::Owner, namespace: None, peer, local };
        Kv { link: self.link.clone(), caller }
    }
}

impl Drop for Service {
    fn drop(&mut self) {
        self.link.ended.cancel();
        self.link.calls.close();
    }
}

/// A handle on one namespace of a node, with the rights of one user. It is cheap to clone, and
/// works on any runtime. Once the node stops, every call fails with [`Reason::Unavailable`].
#[derive(Clone)]
pub struct Kv {
    link: Arc<Link>,
    caller: Caller,
}

impl std::fmt::Debug for Kv {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("Kv").field("namespace", &self.caller.namespace).finish_non_exhaustive()
    }
}

impl Kv {
    /// A handle on another namespace or numbered database. Its calls fail with
    /// [`Reason::NotFound`] while that does not exist.
    #[must_use]
    pub fn in_namespace(&self, name: &str) -> Kv {
        let mut kv = self.clone();
        kv.caller.namespace = Some(copy(name));
        kv
    }

    /// A handle with the rights of an ACL user. Each call checks the password again.
    pub fn login(&self, user: impl AsRef<[u8]>, password: impl AsRef<[u8]>) -> Result<Kv, Error> {
        let credentials = Credentials::Password { user: copy(user), password: copy(password) };
        self.for_caller(Caller { credentials, ..self.caller.clone() })
    }

    /// A handle for a caller who can log in now.
    pub(crate) fn for_caller(&self, caller: Caller) -> Result<Kv, Error> {
        let kv = Kv { link: self.link.clone(), caller };
        kv.open()?;
        Ok(kv)
    }

    /// The value of a key. The read is linearizable.
    pub async fn get(&self, key: impl AsRef<[u8]>) -> Result<Option<Bytes>, Error> {
        value_of(self.execute(vec![word("GET"), copy(key)], false).await?, false)
    }

    /// Stores a value without an expiry, whatever the key held.
    pub async fn set(&self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Result<(), Error> {
        self.write(Write::set(key, value)).await
    }

    /// Deletes a key of any type, and returns whether it existed.
    pub async fn delete(&self, key: impl AsRef<[u8]>) -> Result<bool, Error> {
        match self.execute(txn::words_of(Write::delete(key)), true).await? {
            Reply::Int(count) => Ok(count > 0),
            _ => Err(Error::unexpected(true)),
        }
    }

    /// Stores a value and returns the one that it replaces, in one atomic step.
    pub async fn getset(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
    ) -> Result<Option<Bytes>, Error> {
        self.getset_bytes(copy(key), copy(value)).await
    }

    /// [`Kv::getset`] without a copy of the value.
    pub(crate) async fn getset_bytes(
        &self,
        key: Bytes,
        value: Bytes,
    ) -> Result<Option<Bytes>, Error> {
        value_of(self.execute(vec![word("GETSET"), key, value], true).await?, true)
    }

    /// Applies one write.
    pub async fn write(&self, write: Write) -> Result<(), Error> {
        self.execute(txn::words_of(write), true).await.map(drop)
    }

    /// Applies all writes in order, or none. Fails with [`Reason::NotAtomic`] if the namespace is
    /// partitioned and the keys are not kept together.
    pub async fn batch_write(&self, writes: Vec<Write>) -> Result<(), Error> {
        self.txn(Txn { if_then: writes, ..Txn::default() }).await.map(drop)
    }

    async fn execute(&self, words: Vec<Bytes>, writes: bool) -> Result<Reply, Error> {
        self.run(writes, |mut call, _| async move {
            let command = call.authorize(words).map_err(Error::of)?;
            call.execute(command).await.map_err(Error::of)
        })
        .await
    }

    fn parts(&self) -> Result<Arc<Parts>, Error> {
        self.link.parts.upgrade().ok_or_else(stopped)
    }

    fn open(&self) -> Result<(Call, Arc<Parts>), Error> {
        let parts = self.parts()?;
        Ok((parts.direct.open(&self.caller).map_err(Error::of)?, parts))
    }

    /// Runs `work` to completion on the node's threads, even if this future is dropped.
    async fn run<T, F>(
        &self,
        writes: bool,
        work: impl FnOnce(Call, Arc<Parts>) -> F,
    ) -> Result<T, Error>
    where
        T: Send + 'static,
        F: Future<Output = Result<T, Error>> + Send + 'static,
    {
        let slot = self.link.calls.clone().acquire_owned().await.map_err(|_| stopped())?;
        let (send, mut result) = oneshot::channel();
        // The block drops the references to the node, so that an unpolled future cannot keep it
        // open.
        let _abandon = {
            let (call, parts) = self.open()?;
            let (cancellation, memory) = (call.cancellation(), call.reply_memory());
            let work = work(call, parts.clone());
            parts.direct.workers().spawn(async move {
                // The reply stays charged until the caller has it.
                let _ = send.send((work.await, memory));
                drop(slot);
            });
            cancellation.drop_guard()
        };
        let received = tokio::select! {
            biased;
            received = &mut result => received.ok(),
            () = self.link.ended.cancelled() => None,
        };
        let lost = || Err(Error::lost("the node stopped before the call ended", writes));
        received.map_or_else(lost, |(result, _memory)| result)
    }
}

fn stopped() -> Error {
    Error::not_applied(Reason::Unavailable, "this node has stopped")
}

fn word(text: &'static str) -> Bytes {
    Bytes::from_static(text.as_bytes())
}

fn value_of(reply: Reply, writes: bool) -> Result<Option<Bytes>, Error> {
    match reply {
        Reply::Bulk(value) => Ok(Some(value)),
        Reply::Null => Ok(None),
        _ => Err(Error::unexpected(writes)),
    }
}
