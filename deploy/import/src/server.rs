//! Finds out what kind of server a connection has reached, and whether its data is current.
//!
//! Each connection to the target first checks that it has reached Flotilla, so a wrong `--to`
//! cannot flush a Redis. Several `--to` that reach unlinked clusters or different standalone nodes
//! are refused. The source is checked at the start, after the snapshots or a scan, every second
//! while following, and at the cut-over.

use flotilla_client::blocking::{Connection, Error, Result};
use flotilla_client::resp;
use flotilla_protocol::resp::Reply;

/// A server's reply to INFO.
pub(crate) struct Info(Reply);

impl Info {
    /// Fails if the server holds no data, a part of its data, or old data.
    pub(crate) fn of_source(source: &mut Connection) -> Result<Info> {
        let (info, peer) = (Info(source.call(&[b"INFO"])?), &source.peer);
        info.check_plain_port(peer)?;
        if info.is("redis_mode", "sentinel") || info.is("server_mode", "sentinel") {
            return Err(Error::Usage(format!(
                "{peer} is a Sentinel, which holds no data: import from the address that \
                 `SENTINEL GET-MASTER-ADDR-BY-NAME` returns"
            )));
        }
        let why = if info.is("loading", "1") {
            "is still loading its data: run the command again when it has finished"
        } else if info.is("master_link_status", "down") {
            "is a replica that is not in sync with its master, so its data may be partial or \
             stale: wait for master_link_status:up, or promote it if the master is lost"
        } else {
            return Ok(info);
        };
        Err(Error::Unavailable(format!("{peer} {why}")))
    }

    /// Fails unless the server is the plain port of a Flotilla node.
    pub(crate) fn of_target(target: &mut Connection) -> Result<Info> {
        let info = Info(target.ask(&[b"INFO", b"server", b"flotilla", b"replication"])?);
        let is_flotilla = match &info.0 {
            Reply::Error(line) if line.starts_with(b"NOAUTH") => {
                return Err(target.refusal("INFO", line));
            }
            // Redis reports an unknown command before it checks the user's rights.
            Reply::Error(_) => match target.ask(&[b"FLOTILLA", b"HELP"])? {
                Reply::Error(line) => line.starts_with(b"NOPERM"),
                _ => true,
            },
            _ => info.is_flotilla(),
        };
        if !is_flotilla {
            return Err(Error::Usage(format!(
                "{} is not a Flotilla node, and may be the source: check the host and the port in \
                 --to (`flotilla export --format rdb` copies data to Redis)",
                target.peer
            )));
        }
        info.check_plain_port(&target.peer).map(|()| info)
    }

    fn check_plain_port(&self, peer: &str) -> Result<()> {
        if self.is_flotilla() && self.is("redis_mode", "cluster") {
            return Err(Error::Usage(format!(
                "{peer} is a cluster port: use the node's plain port"
            )));
        }
        Ok(())
    }

    pub(crate) fn field(&self, name: &str) -> Option<String> {
        resp::info_field(&self.0, name)
    }

    pub(crate) fn is(&self, name: &str, value: &str) -> bool {
        self.field(name).as_deref() == Some(value)
    }

    pub(crate) fn is_flotilla(&self) -> bool {
        self.field("flotilla_version").is_some()
    }

    /// Whether two nodes of Flotilla certainly hold different data. Standalone nodes all have the
    /// same cluster and the same name.
    pub(crate) fn is_unrelated_to(&self, other: &Info) -> bool {
        let is_same = |name| {
            let [own, theirs] = [self, other].map(|it| it.field(name).filter(|it| !it.is_empty()));
            Some(own? == theirs?)
        };
        is_same("cluster_id") == Some(false)
            || is_same("flotilla_cluster") == Some(false)
            || is_same("flotilla_node") == Some(true) && is_same("run_id") == Some(false)
    }

    /// Whether the other node's cluster is a peer of this node's.
    pub(crate) fn is_linked_to(&self, other: &Info) -> bool {
        let peers = self.field("flotilla_peers").unwrap_or_default();
        peers.split_terminator(',').any(|name| other.is("flotilla_cluster", name))
    }

    /// Texts that each change with every write, so one that is unchanged proves that there was
    /// none. There are two because saving also changes the first, and pings to replicas the second.
    pub(crate) fn write_marks(&self) -> Vec<String> {
        let joined = |names: &[&str]| {
            let values: Option<Vec<_>> = names.iter().map(|name| self.field(name)).collect();
            Some(values?.join(":"))
        };
        // A full sync replaces a replica's data without counting changes.
        let changes = joined(&["run_id", "rdb_last_save_time", "rdb_changes_since_last_save"])
            .map(|mark| format!("{mark}:{}", self.field("rdb_saves").unwrap_or_default()))
            .filter(|_| self.is("role", "master") && !self.is_flotilla());
        let offset = joined(&["master_replid", "master_repl_offset"])
            .filter(|_| self.is("repl_backlog_active", "1"));
        changes.into_iter().chain(offset).collect()
    }
}
