//! One row for each RPC kind of [`NodeService`]: who may send it, and what serves it.
//!
//! A rolling upgrade mixes releases, so a row keeps every role that any release sends it from.

use super::{NodeService, Pending, REFUSED_ROLE};
use bytes::Bytes;
use flotilla_net::transport::{ReplyTo, RpcRefused, Service, kinds};
use flotilla_topology::ids::{Identity, Role};

#[derive(Clone, Copy)]
struct Request<'a> {
    peer: &'a Identity,
    kind: u16,
    payload: &'a Bytes,
}

/// Who may send a kind.
#[derive(Clone, Copy)]
enum Senders {
    Only(&'static [Role]),
    /// These roles, and PD for a namespace with a home: after an automatic failover it takes the
    /// same steps as `flotilla failback`.
    AndPdForHomes(&'static [Role]),
}

/// How a kind is served. Every handler is called in the order of arrival, and must not block.
enum Handler {
    /// Returns the answer.
    Inline(fn(&NodeService, Request<'_>) -> Result<Bytes, RpcRefused>),
    /// Returns the rest of its work, which may wait.
    Spawned(fn(&NodeService, Request<'_>) -> Result<Pending, RpcRefused>),
    /// Sends the answer itself, from a thread of its choice.
    Replying(fn(&NodeService, Request<'_>, ReplyTo)),
}

fn route(kind: u16) -> Option<(Senders, Handler)> {
    use Handler::{Inline, Replying, Spawned};
    use Role::{Client, Node, Pd, Syncer};
    use Senders::{AndPdForHomes, Only};
    Some(match kind {
        kinds::RAFT_APPEND..=kinds::RAFT_PARKED => (
            Only(&[Node]),
            Replying(|node, it, reply| node.raft.handle(it.kind, it.payload, reply)),
        ),
        kinds::EXEC => {
            (Only(&[Node]), Replying(|node, it, reply| node.exec(&it.peer.name, it.payload, reply)))
        }
        kinds::READ_INDEX | kinds::TICK => {
            (Only(&[Node]), Spawned(|node, it| node.barrier(it.peer.name.clone(), it.payload)))
        }
        kinds::READ_INDEXES | kinds::READ_LEASES => {
            (Only(&[Node]), Inline(|node, it| node.barriers(&it.peer.name, it.kind, it.payload)))
        }
        kinds::ASK => (Only(&[Node]), Spawned(|node, it| node.ask(it.payload))),
        kinds::ASK_PROVISIONALLY => {
            (Only(&[Node]), Spawned(|node, it| node.ask_provisionally(it.payload)))
        }
        kinds::EXEC_PROVISIONALLY => {
            (Only(&[Node]), Spawned(|node, it| node.exec_provisionally(it.payload)))
        }
        kinds::ASK_RECORDED => (Only(&[Node]), Spawned(|node, it| node.ask_recorded(it.payload))),
        kinds::RECORDED_REPLY => {
            (Only(&[Node]), Spawned(|node, it| node.recorded_reply(it.payload)))
        }
        kinds::RELEASE => (Only(&[Node]), Spawned(|node, it| node.release(it.payload))),
        kinds::WAIT | kinds::WAIT_ANYWHERE => {
            (Only(&[Node]), Spawned(|node, it| node.wait(it.kind, it.payload)))
        }
        kinds::LOCK_POLL => (Only(&[Node]), Spawned(|node, it| node.poll_lock(it.payload))),
        kinds::APPLIED => (Only(&[Node]), Inline(|node, it| node.applied(it.payload))),
        kinds::FEED_POLL => (
            Only(&[Node]),
            Replying(|node, it, reply| node.poll_feeds(&it.peer.name, it.payload, reply)),
        ),
        kinds::SCRIPTS => (Only(&[Node]), Inline(|node, it| node.scripts(it.payload))),
        kinds::KEY_COUNTS => (Only(&[Node]), Spawned(|node, it| node.key_counts(it.payload))),
        kinds::REPLICATED => (Only(&[Node]), Inline(|node, it| node.replicated(it.payload))),
        kinds::REPLICA_PORT => (Only(&[Node]), Inline(|node, _| Ok(node.replica_port()))),
        kinds::CLUSTER_PORT_KEYS => (Only(&[Node]), Inline(|node, _| Ok(node.cluster_port_keys()))),
        kinds::PENALTY => (Only(&[Node]), Inline(|node, _| Ok(node.routes.probe_answer()))),
        kinds::MARK => {
            (Only(&[Node, Syncer]), Spawned(|node, it| node.mark(it.peer.role, it.payload)))
        }
        kinds::MARKS => (Only(&[Node]), Spawned(|node, it| node.marks(it.payload))),
        kinds::IS_FILLED => (Only(&[Node]), Spawned(|node, it| node.is_filled(it.payload))),
        kinds::DETOUR => (Only(&[Node]), Spawned(|node, it| node.detour(it.payload))),
        kinds::ARRIVAL => (Only(&[Node, Syncer]), Spawned(|node, it| node.arrival(it.payload))),
        kinds::EARLIER_WRITES => {
            (Only(&[Node]), Spawned(|node, it| node.earlier_writes(it.payload)))
        }
        kinds::REMOTE_BATCH => (Only(&[Syncer]), Spawned(|node, it| node.remote(it.payload))),
        kinds::CURSORS => (Only(&[Syncer]), Spawned(|node, it| node.cursors(it.payload))),
        kinds::LINK_FLOOR => (Only(&[Syncer]), Spawned(|node, it| node.floor(it.payload))),
        kinds::LINK_SEED => (Only(&[Syncer]), Spawned(|node, it| node.seed(it.payload))),
        kinds::LINK_SUCCESSION => {
            (Only(&[Syncer]), Spawned(|node, it| node.succession(it.payload)))
        }
        kinds::AUDIT_CHECKPOINTS => {
            (Only(&[Syncer]), Spawned(|node, it| node.audit_checkpoints(it.payload)))
        }
        kinds::MERGE_STEP => (Only(&[Syncer]), Spawned(|node, it| node.merge_step(it.payload))),
        // `flotilla failback` reads the writes that it is about to undo.
        kinds::FULL_STATE => {
            (AndPdForHomes(&[Syncer, Client]), Spawned(|node, it| node.full_state(it.payload)))
        }
        kinds::CHANGES => {
            (AndPdForHomes(&[Syncer, Client]), Spawned(|node, it| node.changes(it.payload)))
        }
        kinds::LINK_HISTORY => (
            AndPdForHomes(&[Syncer, Client]),
            Spawned(|node, it| node.history(it.peer.role, it.payload)),
        ),
        kinds::NOTICE => {
            (AndPdForHomes(&[Node, Syncer, Client]), Spawned(|node, it| node.notice(it.payload)))
        }
        kinds::DIGEST => (Only(&[Syncer, Pd, Client]), Spawned(|node, it| node.digest(it.payload))),
        kinds::CENSUS => (Only(&[Syncer, Pd, Client]), Spawned(|node, it| node.census(it.payload))),
        kinds::COPY_USE => (Only(&[Pd, Client]), Spawned(|node, it| node.copy_use(it.payload))),
        kinds::CHILD_SIZES => (Only(&[Client]), Spawned(|node, it| node.child_sizes(it.payload))),
        kinds::BACKUP => (Only(&[Client]), Spawned(|node, it| node.backup(it.payload))),
        _ => return None,
    })
}

/// The handler of a request, if its kind has a row that allows its sender.
fn admit(
    peer: &Identity,
    kind: u16,
    concerns_a_home: impl FnOnce() -> bool,
) -> Result<Handler, RpcRefused> {
    let Some((senders, handler)) = route(kind) else {
        let line = format!("this node does not support requests of kind {kind}: upgrade it");
        return Err(RpcRefused::new(RpcRefused::UNKNOWN_KIND, line));
    };
    let is_allowed = match senders {
        Senders::AndPdForHomes(_) if peer.role == Role::Pd => concerns_a_home(),
        Senders::Only(roles) | Senders::AndPdForHomes(roles) => roles.contains(&peer.role),
    };
    if !is_allowed {
        let line = format!("{peer} may not send requests of kind {kind}");
        return Err(RpcRefused::new(REFUSED_ROLE, line));
    }
    Ok(handler)
}

impl Service for NodeService {
    fn call(&self, peer: &Identity, kind: u16, payload: Bytes, reply: ReplyTo) {
        let request = Request { peer, kind, payload: &payload };
        match admit(peer, kind, || self.concerns_a_home(kind, &payload)) {
            Ok(Handler::Inline(answer)) => reply.send(answer(self, request)),
            Ok(Handler::Spawned(accept)) => self.spawn(accept(self, request), reply),
            Ok(Handler::Replying(serve)) => serve(self, request, reply),
            Err(refused) => reply.send(Err(refused)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_topology::ids::ClusterId;

    /// The code with which a request is refused.
    fn refusal(role: Role, kind: u16, concerns_a_home: bool) -> Option<u16> {
        let peer = Identity { cluster: ClusterId(1), role, name: "a".into() };
        admit(&peer, kind, || concerns_a_home).err().map(|refused| refused.code)
    }

    #[test]
    fn an_unlisted_kind_is_refused_as_unknown_for_every_role() {
        for role in [Role::Node, Role::Syncer, Role::Pd, Role::Client] {
            for kind in [0, 9, 38, kinds::PD_CALL, kinds::DELIVERY, u16::MAX] {
                assert_eq!(refusal(role, kind, true), Some(RpcRefused::UNKNOWN_KIND), "{kind}");
            }
        }
    }

    #[test]
    fn each_role_may_send_exactly_these_kinds() {
        let allowed = |role, home| {
            Vec::from_iter((0..=u16::MAX).filter(|kind| refusal(role, *kind, home).is_none()))
        };
        let node = (1..=8).chain(20..=29).chain([
            40, 41, 50, 55, 60, 65, 66, 67, 68, 135, 136, 162, 163, 164, 165, 167, 168, 169, 170,
        ]);
        let syncer = (30..=37).chain([39, 41, 44, 45, 46, 135, 136]);
        assert_eq!(allowed(Role::Node, false), Vec::from_iter(node));
        assert_eq!(allowed(Role::Syncer, false), Vec::from_iter(syncer));
        assert_eq!(allowed(Role::Client, false), [34, 36, 37, 39, 41, 45, 47, 48, 120]);
        assert_eq!(allowed(Role::Pd, false), [34, 37, 47]);
        assert_eq!(allowed(Role::Pd, true), [34, 36, 37, 39, 41, 45, 47]);
        assert_eq!(refusal(Role::Node, kinds::FULL_STATE, true), Some(REFUSED_ROLE));
    }
}
