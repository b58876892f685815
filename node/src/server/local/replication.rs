//! ROLE, the arguments and replies of WAIT and WAITAOF, and the commands about saving.
//!
//! An acknowledged write is already in the synced Raft log of a majority. So there is never
//! anything left to save, and a replica that has a write has it on disk.

use super::super::backend::ClientPort;
use super::super::discovery::Persona;
use super::super::session::Session;
use super::cluster::{Master, split_address};
use super::{NOT_AN_INTEGER, cluster, integer, syntax_error, timeout};
use bytes::Bytes;
use flotilla_protocol::command::{Command, Id};
use flotilla_protocol::resp::Reply;
use std::time::Duration;

/// A parsed WAIT or WAITAOF.
#[derive(Debug, Clone, Copy)]
pub(in crate::server) struct Wait {
    replicas: i64,
    /// Zero is no timeout.
    timeout: Duration,
    aof: bool,
}

impl Wait {
    pub(in crate::server) fn parse(command: &Command) -> Result<Wait, Reply> {
        let (args, aof) = (&command.args, command.spec.id == Id::WaitAof);
        let first = integer(&args[1]).ok_or_else(|| Reply::error(NOT_AN_INTEGER))?;
        let replicas = match (aof, first) {
            (false, replicas) => replicas,
            (true, 0 | 1) => integer(&args[2])
                .filter(|replicas| *replicas >= 0)
                .ok_or_else(|| Reply::error("ERR value is out of range, must be positive"))?,
            (true, _) => {
                return Err(Reply::error("ERR value is out of range, value must between 0 and 1"));
            }
        };
        Ok(Wait { replicas, timeout: timeout(&args[args.len() - 1])?, aof })
    }

    pub(in crate::server) fn is_met(self, reached: usize) -> bool {
        reached as i64 >= self.replicas
    }

    pub(in crate::server) async fn timeout(self) {
        match self.timeout {
            Duration::ZERO => std::future::pending().await,
            timeout => tokio::time::sleep(timeout).await,
        }
    }

    pub(in crate::server) fn reply(self, reached: usize) -> Reply {
        let replicas = Reply::Int(reached as i64);
        if self.aof { Reply::Array(vec![Reply::Int(1), replicas]) } else { replicas }
    }
}

/// The master whose replica this node is to a connection. On the plain port that is a node of the
/// selected namespace's home, if the home is elsewhere or the port always presents a replica.
pub(super) fn master_of(session: &Session) -> Option<Master> {
    if session.client_port == ClientPort::Cluster {
        return cluster::master_of(session);
    }
    let (backend, map) = (&session.shared.backend, session.shared.backend.map()?);
    let selected = map.namespace_named(&session.namespace)?;
    let is_standby = !session.is_forwarding() && backend.writability(&map, selected).is_replica();
    (is_standby || session.persona == Persona::Replica).then(|| {
        let master = backend.directory(&map, selected).master;
        let (host, port) = master.as_ref().map_or(("?", 0), |it| split_address(&it.address));
        let alive =
            master.is_some() && (!is_standby || backend.is_readable(&map, selected, map.cluster));
        Master { host: host.to_owned(), port, alive }
    })
}

/// Whether [`master_of`] names a master. This is cheaper, and every `HELLO` needs it.
pub(super) fn is_replica(session: &Session) -> bool {
    if session.client_port == ClientPort::Cluster {
        return cluster::master_of(session).is_some();
    }
    let (backend, Some(map)) = (&session.shared.backend, session.shared.backend.map()) else {
        return false;
    };
    let selected = map.namespace_named(&session.namespace);
    selected.is_some_and(|info| match session.persona {
        Persona::Replica => true,
        Persona::Forwarding => false,
        Persona::Node | Persona::Sentinel => backend.writability(&map, info).is_replica(),
    })
}

pub(super) fn role(session: &Session) -> Reply {
    let info = session.shared.backend.info("replication");
    let offset = info.iter().find(|(field, _)| field == "master_repl_offset");
    let offset = Reply::Int(offset.and_then(|(_, value)| value.parse().ok()).unwrap_or(0));
    Reply::Array(match master_of(session) {
        None => vec![Reply::bulk("master"), offset, Reply::Array(Vec::new())],
        Some(master) => {
            let state = Reply::bulk(if master.alive { "connected" } else { "connect" });
            let (host, port) = (Reply::bulk(master.host), Reply::Int(master.port));
            vec![Reply::bulk("slave"), host, port, state, offset]
        }
    })
}

/// The Unix time up to which acknowledged writes are on disk: now.
pub(super) fn last_save() -> u64 {
    flotilla_base::clock::wall_ms() / 1000
}

pub(super) fn background_save(args: &[Bytes]) -> Reply {
    match &args[1..] {
        [] => {}
        [option] if option.eq_ignore_ascii_case(b"schedule") => {}
        _ => return syntax_error(),
    }
    Reply::status("Background saving started")
}
