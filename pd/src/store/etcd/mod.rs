//! The store of replicated PDs: etcd. The PDs keep no local state; the leader is the one that holds
//! a key attached to an etcd lease.
//!
//! Invariants:
//! * A leadership term (`Reign`) is identified by the revision that created its leader key. Every
//!   commit compares that revision in the same transaction (a fencing token), so no PD writes after
//!   another has taken over.
//! * A call that fails is repeated at another member. Every commit also compares and raises the
//!   version of the leader key, so it takes effect once, and a delayed attempt cannot overwrite a
//!   later commit.
//! * A term ends as soon as the lease may have expired by this process's monotonic clock, measured
//!   from before the last renewal was sent. If no member gives the outcome of a commit, the PD
//!   resigns: a transaction that is still in flight then finds a different leader key, or none.

pub mod access;
mod members;

use super::{Reign, Store, StoreError};
use crate::state::durable::{Change, Records, TRANSACTION_MAX};
use access::EtcdAccess;
use etcd_client::{
    Compare, CompareOp, GetOptions, KeyValue, PutOptions, Txn, TxnOp, TxnOpResponse, TxnResponse,
};
use flotilla_topology::ids::ClusterId;
use futures::FutureExt;
use futures::future::BoxFuture;
use members::{CALL_DEADLINE, Members};
use parking_lot::Mutex;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};
use tokio_util::sync::CancellationToken;

/// How long a PD tries to revoke its lease, which otherwise expires by itself.
const REVOKE_DEADLINE: Duration = Duration::from_secs(2);

/// Between two warnings that etcd is unavailable.
const WARN_INTERVAL: Duration = Duration::from_secs(60);

/// etcd's default limit of operations in a transaction. One of them is on the leader key.
const OPERATIONS_MAX: usize = 128;
const _: () = assert!(TRANSACTION_MAX < OPERATIONS_MAX);

/// The pause between polls of the leader key, and after an error.
const CAMPAIGN_PAUSE: Duration = Duration::from_millis(300);

/// Renewals per TTL of the lease. The rest of the TTL is for an election in etcd.
const RENEWALS_PER_LEASE: u32 = 5;

/// The largest accepted response: many times the records of the largest cluster.
const ANSWER_BYTES_MAX: usize = 64 << 20;

/// A store in etcd, with lease-based leader election.
pub struct EtcdStore {
    members: Arc<Members>,
    lease_seconds: i64,
    /// All our keys begin with this.
    prefix: String,
    /// RPC address that is written into the leader key.
    me: String,
    leader: Mutex<Option<String>>,
}

impl EtcdStore {
    /// A store of `cluster` in the etcd at `endpoints`. `me` is the RPC address
    /// that others are pointed to while this PD leads. Nothing is connected yet.
    pub fn new(
        (endpoints, access): (Vec<String>, EtcdAccess),
        cluster: ClusterId,
        me: String,
        lease_seconds: u16,
    ) -> EtcdStore {
        EtcdStore {
            members: Arc::new(Members::new(endpoints, access)),
            lease_seconds: i64::from(lease_seconds),
            prefix: format!("/flotilla/{cluster}/"),
            me,
            leader: Mutex::new(None),
        }
    }

    fn leader_key(&self) -> String {
        format!("{}leader", self.prefix)
    }

    fn data_prefix(&self) -> String {
        format!("{}data/", self.prefix)
    }

    fn is_mine(&self, reign: &Reign) -> Compare {
        Compare::create_revision(self.leader_key(), CompareOp::Equal, reign.token)
    }

    fn get_leader(&self) -> TxnOp {
        TxnOp::get(self.leader_key(), None)
    }

    /// Runs a transaction that is safe to repeat.
    async fn txn(&self, txn: &Txn) -> Result<TxnResponse, StoreError> {
        let run = |client: etcd_client::Client| async move {
            client.kv_client().max_decoding_message_size(ANSWER_BYTES_MAX).txn(txn.clone()).await
        };
        self.members.call(CALL_DEADLINE, run).await
    }

    async fn revoke(&self, lease: i64) {
        let revoke = |mut client: etcd_client::Client| async move {
            // Revoking a lease that has expired is an error, which would be retried in vain.
            if client.lease_time_to_live(lease, None).await?.ttl() >= 0 {
                client.lease_revoke(lease).await?;
            }
            Ok(())
        };
        // If this fails the lease expires by itself.
        let _ = self.members.call(REVOKE_DEADLINE, revoke).await;
    }

    /// Reads the leader key, and takes it if it is free.
    async fn try_to_lead(&self) -> Result<Option<Reign>, StoreError> {
        let held = self.txn(&Txn::new().and_then([self.get_leader()])).await?;
        if let Some(holder) = rows(&held).first() {
            *self.leader.lock() = Some(String::from_utf8_lossy(holder.value()).into_owned());
            return Ok(None);
        }
        *self.leader.lock() = None;
        let grant = |mut client: etcd_client::Client| async move {
            Ok((Instant::now(), client.lease_grant(self.lease_seconds, None).await?))
        };
        let (asked, lease) = self.members.call(CALL_DEADLINE, grant).await?;
        let put = PutOptions::new().with_lease(lease.id());
        let free = Compare::create_revision(self.leader_key(), CompareOp::Equal, 0);
        let take = [TxnOp::put(self.leader_key(), self.me.clone(), Some(put)), self.get_leader()];
        let race = Txn::new().when([free]).and_then(take).or_else([self.get_leader()]);
        // The key's lease identifies the winner, even if an earlier attempt created the key.
        let holder = rows(&self.txn(&race).await?).pop();
        let Some(mine) = holder.filter(|holder| holder.lease() == lease.id()) else {
            self.revoke(lease.id()).await;
            return Ok(None);
        };
        let reign = Reign::new(mine.create_revision(), lease.id());
        *self.leader.lock() = Some(self.me.clone());
        let ttl = Duration::from_secs(lease.ttl().unsigned_abs());
        *reign.expires.lock() = Some(asked + ttl);
        let of_reign = (reign.ended.clone(), reign.expires.clone());
        let renew = keep_alive(self.members.clone(), lease.id(), ttl, asked, of_reign);
        tokio::spawn(reign.ended.clone().run_until_cancelled_owned(renew));
        Ok(Some(reign))
    }

    async fn load_all(&self, reign: &Reign) -> Result<Records, StoreError> {
        let prefix = self.data_prefix();
        let all = TxnOp::get(prefix.clone(), Some(GetOptions::new().with_prefix()));
        let answer = self.txn(&Txn::new().when([self.is_mine(reign)]).and_then([all])).await?;
        if !answer.succeeded() {
            return Err(StoreError::Deposed);
        }
        let record = |row: &KeyValue| {
            let key = String::from_utf8_lossy(row.key());
            (key.strip_prefix(&prefix).unwrap_or(&key).to_owned(), row.value().to_vec())
        };
        Ok(rows(&answer).iter().map(record).collect())
    }

    async fn write(&self, reign: &Reign, changes: Vec<Change>) -> Result<(), StoreError> {
        assert!(changes.len() <= TRANSACTION_MAX, "a step must fit one transaction");
        let prefix = self.data_prefix();
        let mut ops: Vec<TxnOp> = changes
            .into_iter()
            .map(|change| {
                let key = format!("{prefix}{}", change.key);
                match change.value {
                    Some(value) => TxnOp::put(key, value, None),
                    None => TxnOp::delete(key, None),
                }
            })
            .collect();
        let put = PutOptions::new().with_lease(reign.lease);
        ops.push(TxnOp::put(self.leader_key(), self.me.clone(), Some(put)));
        // A key is created with version 1.
        let version = reign.commits.fetch_add(1, Ordering::Relaxed) + 1;
        let is_next = Compare::version(self.leader_key(), CompareOp::Equal, version);
        let commit = Txn::new().when([self.is_mine(reign), is_next]);
        let answer = self.txn(&commit.and_then(ops).or_else([self.get_leader()])).await?;
        let by_earlier_attempt =
            |key: &KeyValue| (key.create_revision(), key.version()) == (reign.token, version + 1);
        if answer.succeeded() || rows(&answer).iter().any(by_earlier_attempt) {
            Ok(())
        } else {
            Err(StoreError::Deposed)
        }
    }
}

impl Store for EtcdStore {
    fn campaign(&self) -> BoxFuture<'_, Result<Reign, StoreError>> {
        async {
            let mut warned: Option<Instant> = None;
            loop {
                match self.try_to_lead().await {
                    Ok(Some(reign)) => return Ok(reign),
                    Ok(None) => {}
                    Err(error) => {
                        *self.leader.lock() = None;
                        if warned.is_none_or(|at| at.elapsed() >= WARN_INTERVAL) {
                            tracing::warn!("this PD cannot campaign: {error}");
                            warned = Some(Instant::now());
                        }
                    }
                }
                tokio::time::sleep(CAMPAIGN_PAUSE).await;
            }
        }
        .boxed()
    }

    fn load<'a>(&'a self, reign: &'a Reign) -> BoxFuture<'a, Result<Records, StoreError>> {
        self.load_all(reign).boxed()
    }

    fn commit<'a>(
        &'a self,
        reign: &'a Reign,
        changes: Vec<Change>,
    ) -> BoxFuture<'a, Result<(), StoreError>> {
        self.write(reign, changes).boxed()
    }

    fn resign(&self, reign: Reign) -> BoxFuture<'_, ()> {
        async move {
            *self.leader.lock() = None;
            self.revoke(reign.lease).await;
        }
        .boxed()
    }

    fn leader(&self) -> Option<String> {
        self.leader.lock().clone()
    }
}

/// The rows that the reads of a transaction returned.
fn rows(answer: &TxnResponse) -> Vec<KeyValue> {
    let read = |response| match response {
        TxnOpResponse::Get(mut rows) => rows.take_kvs(),
        _ => Vec::new(),
    };
    answer.op_responses().into_iter().flat_map(read).collect()
}

/// Renews a lease that was requested at `renewed`, and ends the term once it may have expired.
async fn keep_alive(
    members: Arc<Members>,
    lease: i64,
    ttl: Duration,
    mut renewed: Instant,
    (ended, expires): (CancellationToken, Arc<Mutex<Option<Instant>>>),
) {
    // Opening the stream is one renewal with its response.
    let renew = |mut client: etcd_client::Client| async move {
        let sent = Instant::now();
        client.lease_keep_alive(lease).await.map(|_| sent)
    };
    loop {
        tokio::time::sleep_until((renewed + ttl / RENEWALS_PER_LEASE).into()).await;
        match members.call(ttl.saturating_sub(renewed.elapsed()), renew).await {
            Ok(sent) => (renewed, *expires.lock()) = (sent, Some(sent + ttl)),
            Err(error) => {
                tracing::warn!(%error, "cannot renew the etcd lease: this PD is no longer the leader");
                return ended.cancel();
            }
        }
    }
}
