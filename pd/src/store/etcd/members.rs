//! Chooses the etcd member for each call, and repeats a failed or slow call at the next one.
//!
//! `etcd-client` spreads calls over all its endpoints, dead ones included. So each member has a
//! client of its own here, and calls stay with one member until it fails. A client
//! whose call failed is replaced, which logs in again: etcd's tokens expire, and do not survive its
//! restart or a change of its users.

use super::access::EtcdAccess;
use crate::store::StoreError;
use etcd_client::{Client, Error};
use futures::FutureExt;
use futures::stream::{FuturesUnordered, StreamExt};
use parking_lot::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::time::{Instant, sleep_until, timeout};

/// The deadline of one call with all its attempts. It outlasts an election in etcd.
pub(super) const CALL_DEADLINE: Duration = Duration::from_secs(6);

/// How long an attempt may stay unanswered before the next member is asked as well.
const HEDGE_DELAY: Duration = Duration::from_millis(500);

/// The unanswered attempts of one call. Further ones wait until one of them fails or times out.
const ATTEMPTS_OPEN_MAX: usize = 12;

const NO_RESPONSE: &str = "no response in time";

/// Between a failed attempt and the next one.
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
    /// The member that answered last.
    current: AtomicUsize,
}

impl Members {
    /// Nothing is connected before the first call.
    pub(super) fn new(endpoints: Vec<String>, access: EtcdAccess) -> Members {
        let clients = Mutex::new(vec![None; endpoints.len()]);
        Members { endpoints, access, clients, current: AtomicUsize::new(0) }
    }

    /// Runs `work` at one member after another until it succeeds or `deadline` has passed. Attempts
    /// overlap, and a failed one may still take effect, so `work` must be safe to repeat.
    pub(super) async fn call<T, F>(
        &self,
        deadline: Duration,
        work: impl Fn(Client) -> F,
    ) -> Result<T, StoreError>
    where
        F: Future<Output = Result<T, Error>>,
    {
        if self.endpoints.is_empty() {
            return Err(StoreError::Unavailable("no etcd endpoint is configured".into()));
        }
        let work = &work;
        let attempt = |member: usize| async move {
            let answer = async { work(self.client(member).await?).await }.await;
            answer.map_err(|error| {
                self.clients.lock()[member] = None;
                let (endpoint, cause) = (&self.endpoints[member], describe(&error));
                tracing::debug!(endpoint, cause, "a call to etcd failed");
                cause
            })
        };
        let first = self.current.load(Ordering::Relaxed);
        match hedge(self.endpoints.len(), first, deadline, attempt).await {
            (member, Ok(value)) => {
                self.current.store(member, Ordering::Relaxed);
                Ok(value)
            }
            (member, Err(cause)) => {
                Err(StoreError::Unavailable(format!("etcd at {}: {cause}", self.endpoints[member])))
            }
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

/// Tries `members` in turn, from `first`, and returns the first success with its member. At the
/// deadline it returns the last error instead.
///
/// A silent member is not waited for, but its attempt stays open. So a frozen member, or a request
/// that was forwarded to a frozen leader, costs only [`HEDGE_DELAY`], and a slow etcd still answers.
async fn hedge<T, F>(
    members: usize,
    first: usize,
    deadline: Duration,
    attempt: impl Fn(usize) -> F,
) -> (usize, Result<T, String>)
where
    F: Future<Output = Result<T, String>>,
{
    let (end, mut next_at) = (Instant::now() + deadline, Instant::now() + HEDGE_DELAY);
    let (mut last, mut failure) = (first, (first, NO_RESPONSE.to_owned()));
    let start = |member| timeout(CALL_DEADLINE, attempt(member)).map(move |it| (member, it));
    let mut open = FuturesUnordered::from_iter([start(first)]);
    loop {
        tokio::select! {
            biased;
            Some((member, answer)) = open.next() => match answer {
                Ok(Ok(value)) => return (member, Ok(value)),
                Ok(Err(cause)) => {
                    let is_login = cause.contains("authentication failed");
                    next_at = Instant::now() + if is_login { LOGIN_PAUSE } else { RETRY_PAUSE };
                    failure = (member, cause);
                }
                Err(_) => failure = (member, NO_RESPONSE.to_owned()),
            },
            () = sleep_until(end) => return (failure.0, Err(failure.1)),
            () = sleep_until(next_at), if open.len() < ATTEMPTS_OPEN_MAX => {
                (last, next_at) = ((last + 1) % members, Instant::now() + HEDGE_DELAY);
                open.push(start(last));
            }
        }
    }
}

/// An error with its innermost cause, which alone explains why a TLS handshake failed.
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

#[cfg(test)]
mod tests {
    use super::*;
    use futures::future::pending;

    /// Member 0 led and is frozen. The others forward their first request to it, and lose it.
    #[tokio::test]
    async fn a_frozen_leader_does_not_use_up_the_deadline() {
        let attempts = AtomicUsize::new(0);
        let attempt = |member| {
            let is_lost = attempts.fetch_add(1, Ordering::Relaxed) < 3 || member == 0;
            async move { if is_lost { pending().await } else { Ok(()) } }
        };
        assert_eq!(hedge(3, 0, CALL_DEADLINE, attempt).await, (1, Ok(())));
    }

    #[tokio::test]
    async fn a_slow_member_is_still_heard() {
        let slow = |_| async {
            tokio::time::sleep(3 * HEDGE_DELAY).await;
            Ok(())
        };
        assert_eq!(hedge(1, 0, CALL_DEADLINE, slow).await, (0, Ok(())));
    }

    #[tokio::test]
    async fn an_error_says_more_than_the_silence_of_another_member() {
        let attempt = |member| async move {
            if member == 1 { Err::<(), _>("refused".to_owned()) } else { pending().await }
        };
        assert_eq!(hedge(2, 1, HEDGE_DELAY, attempt).await, (1, Err("refused".to_owned())));
    }
}
