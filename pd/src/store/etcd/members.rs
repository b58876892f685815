//! Chooses the etcd member for each call, and retries a call that fails at the next one.
//!
//! `etcd-client` spreads calls over all its endpoints, dead ones included. So each member has a
//! client of its own here, and calls stay with one member until it fails. A client
//! whose call failed is replaced, which logs in again: etcd's tokens expire, and do not survive its
//! restart or a change of its users.

use super::access::EtcdAccess;
use crate::store::StoreError;
use etcd_client::{Client, Error};
use parking_lot::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

/// One call with all its attempts. Longer than an election in etcd, which is therefore sat out.
pub(super) const CALL_DEADLINE: Duration = Duration::from_secs(6);

/// The first attempt. Each timeout doubles it, so that an etcd that is only slow still answers.
const FIRST_ATTEMPT: Duration = Duration::from_millis(500);

/// Between two attempts.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// The same after a refused login: etcd hashes every password that it is sent.
const LOGIN_PAUSE: Duration = Duration::from_secs(1);

/// How often an open connection is probed.
const PING_INTERVAL: Duration = Duration::from_secs(1);

/// The members of an etcd cluster.
pub(super) struct Members {
    endpoints: Vec<String>,
    access: EtcdAccess,
    clients: Mutex<Vec<Option<Client>>>,
    /// Counts the moves to another member; the current member is this modulo their number.
    moves: AtomicUsize,
}

impl Members {
    /// Nothing is connected before the first call.
    pub(super) fn new(endpoints: Vec<String>, access: EtcdAccess) -> Members {
        let clients = Mutex::new(vec![None; endpoints.len()]);
        Members { endpoints, access, clients, moves: AtomicUsize::new(0) }
    }

    /// Runs `work` at one member after another until it succeeds or `deadline` has passed. A failed
    /// attempt may still take effect, even after a later one, so `work` must be safe to repeat.
    pub(super) async fn call<T, F>(
        &self,
        deadline: Duration,
        work: impl Fn(Client) -> F,
    ) -> Result<T, StoreError>
    where
        F: Future<Output = Result<T, Error>>,
    {
        let (end, mut timeout) = (Instant::now() + deadline, FIRST_ATTEMPT);
        loop {
            let moves = self.moves.load(Ordering::Relaxed);
            let Some(member) = moves.checked_rem(self.endpoints.len()) else {
                return Err(StoreError::Unavailable("no etcd endpoint is configured".into()));
            };
            let limit = timeout.min(end.saturating_duration_since(Instant::now()));
            let attempt = async { work(self.client(member).await?).await };
            let cause = match tokio::time::timeout(limit, attempt).await {
                Ok(Ok(value)) => return Ok(value),
                Ok(Err(error)) => {
                    self.clients.lock()[member] = None;
                    describe(&error)
                }
                Err(_) => {
                    timeout *= 2;
                    "no response in time".to_owned()
                }
            };
            // Concurrent calls that fail at the same member move on only once.
            self.moves.fetch_max(moves + 1, Ordering::Relaxed);
            let endpoint = &self.endpoints[member];
            tracing::debug!(endpoint, cause, "a call to etcd failed");
            let is_login = cause.contains("authentication failed");
            let pause = if is_login { LOGIN_PAUSE } else { RETRY_PAUSE };
            if Instant::now() + pause >= end {
                return Err(StoreError::Unavailable(format!("etcd at {endpoint}: {cause}")));
            }
            tokio::time::sleep(pause).await;
        }
    }

    async fn client(&self, member: usize) -> Result<Client, Error> {
        if let Some(client) = &self.clients.lock()[member] {
            return Ok(client.clone());
        }
        let options = (self.access.options().map_err(Error::InvalidArgs)?)
            .with_connect_timeout(CALL_DEADLINE)
            .with_keep_alive(PING_INTERVAL, CALL_DEADLINE)
            .with_require_leader(true);
        let client = Client::connect([&self.endpoints[member]], Some(options)).await?;
        self.clients.lock()[member] = Some(client.clone());
        Ok(client)
    }
}

/// An error with its innermost cause, which alone tells why a TLS handshake failed.
fn describe(error: &Error) -> String {
    let (message, inner): (String, &dyn std::error::Error) = match error {
        Error::GRpcStatus(status) => (status.message().to_owned(), status),
        Error::TransportError(inner) => (inner.to_string(), inner),
        other => return other.to_string(),
    };
    let cause = std::iter::successors(inner.source(), |cause| cause.source()).last();
    match cause.map(ToString::to_string).filter(|cause| !message.contains(cause)) {
        Some(cause) => format!("{message}: {cause}"),
        None => message,
    }
}
