//! Dials every address of a host name, of either family, and keeps the first that answers.
//!
//! At most 16 addresses of a name are dialed.

use super::{LinkError, transport};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use quinn::Endpoint;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

/// Each address gets this head start on the next, so that usually only the first is dialed.
const STAGGER: Duration = Duration::from_millis(250);

/// The port from which a dial leaves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Source {
    /// The listening port, if that has the peer's address family.
    Listening,
    /// A port that the system picks, on the listening address.
    NewPort,
}

pub(super) fn endpoint_for(
    listening: &Endpoint,
    source: Source,
    to: SocketAddr,
) -> Result<Endpoint, LinkError> {
    let own = listening.local_addr().ok().filter(|own| own.is_ipv4() == to.is_ipv4());
    let mut from = match own {
        Some(_) if source == Source::Listening => return Ok(listening.clone()),
        Some(own) => own,
        None if to.is_ipv4() => (Ipv4Addr::UNSPECIFIED, 0).into(),
        None => (Ipv6Addr::UNSPECIFIED, 0).into(),
    };
    from.set_port(0);
    transport::dialing_endpoint(from)
}

/// The first attempt that succeeds. If none does, a refusal says more than an unreachable address.
pub(super) async fn first_to_answer<A, T, F: Future<Output = Result<T, LinkError>>>(
    addresses: Vec<A>,
    attempt: impl Fn(A) -> F,
) -> Result<T, LinkError> {
    let mut attempts = FuturesUnordered::new();
    for (address, turn) in addresses.into_iter().zip(0..) {
        let attempt = attempt(address);
        attempts.push(async move {
            tokio::time::sleep(STAGGER * turn).await;
            attempt.await
        });
    }
    let mut failure = None;
    while let Some(result) = attempts.next().await {
        match result {
            Ok(connected) => return Ok(connected),
            Err(error @ LinkError::Lost(_)) => failure = failure.or(Some(error)),
            Err(error) => failure = Some(error),
        }
    }
    Err(failure.unwrap_or_else(|| LinkError::Lost("the name has no address".into())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_silent_and_a_failing_address_do_not_hide_a_working_one() {
        let addresses = |ports: &[u16]| ports.iter().map(|p| ([127, 0, 0, 1], *p).into()).collect();
        let attempt = |address: SocketAddr| async move {
            match address.port() {
                1 => std::future::pending().await,
                2 => Err(LinkError::Lost("unreachable".into())),
                3 => Err(LinkError::Identity("fenced".into())),
                port => Ok(port),
            }
        };
        assert_eq!(first_to_answer(addresses(&[1, 2, 4]), attempt).await.unwrap(), 4);
        let error = first_to_answer(addresses(&[2, 3]), attempt).await.unwrap_err();
        assert_eq!(error.to_string(), "fenced");
        assert!(first_to_answer(Vec::new(), attempt).await.is_err());
    }
}
