//! The syncer's listeners and its startup errors.

use crate::learner::backpressure::AppendThrottle;
use crate::link::{LinkError, transport};
use crate::process::config::Config;
use bytes::Bytes;
use flotilla_net::tls::{Tls, TlsError};
use flotilla_net::transport::{ReplyTo, RpcRefused, Server, Service, kinds};
use flotilla_raft::{RaftGroups, group_of};
use flotilla_topology::ids::{GroupId, Identity, Role};
use parking_lot::Mutex;
use quinn::Endpoint;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;

/// The append throttles of all learners of a process.
pub type AppendThrottles = Arc<Mutex<BTreeMap<GroupId, Arc<AppendThrottle>>>>;

/// Why a syncer cannot start. Each message is one line that says what to do.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The TLS setup failed.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The certificate belongs to another identity.
    #[error("the certificate is for {found}, but the configuration is for {expected}: fix one")]
    Identity {
        /// What the certificate says.
        found: Identity,
        /// What the configuration says.
        expected: Identity,
    },
    /// A listener could not be bound.
    #[error("cannot listen on {addr}: {source} (set {key}, or stop the process using it)")]
    Listen {
        /// The configuration key.
        key: &'static str,
        /// Its value.
        addr: String,
        source: std::io::Error,
    },
    /// The link endpoint could not be set up.
    #[error(transparent)]
    Link(#[from] LinkError),
    /// Any other I/O error.
    #[error("cannot start: {0}")]
    Io(#[from] std::io::Error),
}

/// Checks that the certificate matches the configuration. Otherwise every connection would be
/// refused later, one by one.
pub fn check_identity(config: &Config, found: &Identity) -> Result<(), StartError> {
    let (cluster, name) = (config.cluster, config.name.clone());
    let expected = Identity { cluster, role: Role::Syncer, name };
    if *found == expected {
        return Ok(());
    }
    Err(StartError::Identity { found: found.clone(), expected })
}

/// Opens the UDP port of links, for a syncer with the default `memory`.
pub async fn bind_link(addr: &str, tls: &Tls) -> Result<Endpoint, StartError> {
    bind_link_within(addr, tls, super::config::MEMORY_DEFAULT).await
}

/// Opens the UDP port of links, with stream windows that fit into `memory` bytes.
pub async fn bind_link_within(addr: &str, tls: &Tls, memory: u64) -> Result<Endpoint, StartError> {
    let failed = |source| StartError::Listen { key: "listen.link", addr: addr.to_owned(), source };
    let mut found = tokio::net::lookup_host(addr).await.map_err(failed)?;
    let none = || failed(std::io::Error::other("the host name resolves to no address"));
    Ok(transport::endpoint(found.next().ok_or_else(none)?, tls, memory)?)
}

/// Opens the port for the leaders of this cluster.
pub async fn bind_rpc(
    addr: &str,
    tls: &Tls,
    allow: impl Fn(&Identity) -> bool + Send + Sync + 'static,
    service: Arc<dyn Service>,
    raft: &tokio::runtime::Handle,
) -> Result<Server, StartError> {
    let failed = |source| StartError::Listen { key: "listen.rpc", addr: addr.to_owned(), source };
    // Bind on Raft's runtime, because a server spawns its tasks on the runtime that created it.
    let (address, tls) = (addr.to_owned(), tls.clone());
    let bound = raft.spawn(async move { Server::bind(address, &tls, allow, service).await });
    bound.await.map_err(std::io::Error::other)?.map_err(failed)
}

/// Replaces port 0 in an advertised address with the port that the system assigned.
pub fn with_port(advertised: &str, bound: SocketAddr) -> String {
    match advertised.rsplit_once(':') {
        Some((host, "0")) => format!("{host}:{}", bound.port()),
        _ => advertised.to_owned(),
    }
}

/// Dispatches the Raft messages of this cluster's leaders to the learners.
pub struct RaftService {
    /// The learners.
    pub groups: RaftGroups,
    /// The learners' backpressure handles.
    pub doors: AppendThrottles,
}

impl Service for RaftService {
    fn call(&self, _peer: &Identity, kind: u16, payload: Bytes, reply: ReplyTo) {
        if !(kinds::RAFT_APPEND..=kinds::RAFT_PARKED).contains(&kind) {
            let code = RpcRefused::UNKNOWN_KIND;
            return reply.send(Err(RpcRefused::new(code, "a syncer accepts only Raft messages")));
        }
        let throttle = (kind == kinds::RAFT_APPEND)
            .then(|| group_of(&payload).ok())
            .flatten()
            .and_then(|group| self.doors.lock().get(&group).cloned());
        match throttle {
            Some(throttle) => throttle.append(kind, payload, reply),
            None => self.groups.handle(kind, &payload, reply),
        }
    }
}
