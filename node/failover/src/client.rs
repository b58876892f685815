//! Calls a voter, which may be one of several PDs.

use crate::messages::{Reply, Request, encode};
use bytes::Bytes;
use flotilla_net::tls::Tls;
use flotilla_net::transport::{Class, Client, Expect, RpcError, RpcRefused, kinds};
use flotilla_topology::ids::{ClusterId, Role};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::Duration;

/// The most addresses of one voter that are dialed.
const ADDRESSES_MAX: usize = 8;

/// Why a call has failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// The voter has refused the request.
    #[error("{0}")]
    Refused(String),
    /// No leader has answered.
    #[error("{0}")]
    Unavailable(String),
}

/// A client of one voter. Clones share the connections.
#[derive(Clone)]
pub struct VoterClient(Arc<Shared>);

struct Shared {
    id: ClusterId,
    tls: Tls,
    listed: Vec<Client>,
    /// The leader that a PD of the caller's own cluster has named, if it is not listed.
    named: Mutex<Option<Client>>,
}

fn dial(id: ClusterId, address: &str, tls: &Tls) -> Client {
    Client::new(address.to_owned(), tls, Expect { cluster: id, role: Role::Pd, name: None })
}

impl VoterClient {
    /// Connects when it is first used.
    ///
    /// # Panics
    /// Outside of a Tokio runtime.
    pub fn new(id: ClusterId, addresses: &[String], tls: &Tls) -> VoterClient {
        let listed = addresses.iter().take(ADDRESSES_MAX).map(|it| dial(id, it, tls)).collect();
        VoterClient(Arc::new(Shared { id, tls: tls.clone(), listed, named: Mutex::default() }))
    }

    /// Asks all addresses at once, so that a dead PD does not hide the leader.
    pub async fn call(&self, request: &Request, deadline: Duration) -> Result<Reply, CallError> {
        let (payload, named) = (encode(request), self.0.named.lock().clone());
        let clients = self.0.listed.iter().chain(&named);
        let mut calls: FuturesUnordered<_> =
            clients.map(|client| ask(client, payload.clone(), deadline)).collect();
        let mut failure = "no address is known".to_owned();
        while let Some(answer) = calls.next().await {
            match answer {
                Ok(Reply::NotLeader(leader)) => {
                    failure = "no PD leads".to_owned();
                    leader.into_iter().for_each(|address| self.follow(&address));
                }
                Ok(Reply::Refused(reason)) => return Err(CallError::Refused(reason)),
                Ok(reply) => return Ok(reply),
                Err(why) => failure = why,
            }
        }
        Err(CallError::Unavailable(failure))
    }

    /// A PD advertises the address at which its own cluster reaches it.
    fn follow(&self, address: &str) {
        let (Shared { id, tls, listed, .. }, mut named) = (&*self.0, self.0.named.lock());
        let is_known = listed.iter().chain(&*named).any(|client| client.addr() == address);
        if *id == tls.identity().cluster && !is_known {
            *named = Some(dial(*id, address, tls));
        }
    }
}

async fn ask(client: &Client, payload: Bytes, deadline: Duration) -> Result<Reply, String> {
    let failed = |why: &dyn std::fmt::Display| format!("{}: {why}", client.addr());
    let answer = client.call(Class::Control, kinds::FAILOVER, payload, deadline).await;
    if matches!(&answer, Err(RpcError::Refused(it)) if it.code == RpcRefused::UNKNOWN_KIND) {
        return Err(failed(&"it runs a release without automatic failover"));
    }
    let answer = answer.map_err(|why| failed(&why.without_address(client.addr())))?;
    serde_json::from_slice(&answer).map_err(|why| failed(&why))
}
