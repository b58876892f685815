//! Connects this cluster's voter to the network: serves RPC kind 141, and exchanges gossip with the
//! other voters.

use crate::audit::{Sender, policy_action};
use crate::driver::DriverHandle;
use crate::state::Input;
use bytes::Bytes;
use flotilla_failover::client::{CallError, VoterClient};
use flotilla_failover::messages::{Directory, Reply, Request, decode_request, encode};
use flotilla_failover::timing::RECENT_MS;
use flotilla_net::tls::Tls;
use flotilla_net::transport::RpcRefused;
use flotilla_topology::ids::{ClusterId, Identity, Role};
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// Answers a request to the voter of the cluster `own`. `None` if PD is overloaded.
pub(crate) async fn serve(
    own: ClusterId,
    sender: &Sender,
    payload: &[u8],
    driver: &DriverHandle,
) -> Result<Option<Bytes>, RpcRefused> {
    let (request, peer) = (decode_request(payload)?, &sender.identity);
    let action = if let Request::Change(change) = &request { policy_action(change) } else { None };
    let event = action.map(|action| sender.event(action, String::new()));
    let reply = match is_allowed(own, peer, &request) {
        true => driver.ask_voter_with(peer.cluster, request, event).await,
        false => Some(Reply::Refused(format!("{peer} may not send this request to a voter"))),
    };
    Ok(reply.as_ref().map(encode))
}

fn is_allowed(own: ClusterId, peer: &Identity, request: &Request) -> bool {
    match request {
        Request::Claims(_) => peer.role == Role::Node,
        Request::Gossip(_) => peer.role == Role::Pd && peer.cluster != own,
        Request::Change(_) => peer.role == Role::Client && peer.cluster == own,
        Request::Status => peer.cluster == own || peer.role == Role::Pd,
    }
}

/// Sends the driver's gossip to each other voter, and passes the replies back, until `stop`.
pub(crate) fn start_gossip(
    voters: &Directory,
    driver: &DriverHandle,
    tls: &Tls,
    stop: &CancellationToken,
) {
    for (id, addresses) in voters {
        let exchange = exchange(*id, VoterClient::new(*id, addresses, tls), driver.clone());
        tokio::spawn(stop.clone().run_until_cancelled_owned(exchange));
    }
}

async fn exchange(id: ClusterId, voter: VoterClient, mut driver: DriverHandle) {
    let mut failing = false;
    while driver.outbox.changed().await.is_ok() {
        let Some(gossip) = driver.outbox.borrow_and_update().get(&id).cloned() else { continue };
        // A cluster that has never voted may have peers of an earlier release.
        let matters = !gossip.entries.is_empty();
        let reply = voter.call(&Request::Gossip(gossip), Duration::from_millis(RECENT_MS)).await;
        match (std::mem::replace(&mut failing, reply.is_err() && matters), &reply) {
            (false, Err(why)) if matters => {
                tracing::warn!(voter = %id, %why, "a voter does not answer")
            }
            (true, Ok(_)) => tracing::info!(voter = %id, "a voter answers again"),
            _ => {}
        }
        // If PD is overloaded, the next exchange says the same.
        match reply {
            Ok(Reply::Gossip(gossip)) => drop(driver.ask_voter(id, Request::Gossip(gossip)).await),
            Err(CallError::Refused(reason)) => {
                drop(driver.call(Input::VoterRefusal(id, reason)).await)
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_failover::messages::Change;

    #[test]
    fn only_nodes_claim_only_other_pds_gossip_and_only_the_own_operator_changes_a_policy() {
        let allowed = |request: Request| {
            let peers = ["1/node", "2/node", "1/pd", "2/pd", "1/client", "2/client", "1/syncer"];
            let peer = |text: &str| format!("flotilla://{text}/a").parse::<Identity>().unwrap();
            Vec::from_iter(
                peers.into_iter().filter(|it| is_allowed(ClusterId(1), &peer(it), &request)),
            )
        };
        let change = Change {
            namespace: String::new(),
            automatic: false,
            waits: false,
            strict: None,
            alone_after_ms: None,
            set: None,
            max_loss_ms: 0,
            forced: true,
            dry_run: false,
        };
        assert_eq!(allowed(Request::Claims(Default::default())), ["1/node", "2/node"]);
        assert_eq!(allowed(Request::Gossip(Default::default())), ["2/pd"]);
        assert_eq!(allowed(Request::Change(change)), ["1/client"]);
    }
}
