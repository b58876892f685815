//! Per-connection session state: protocol version, authentication, client name and namespace.
//!
//! Pure state, with no I/O. RESET reinitializes the session.

use super::backend::{ClientPort, SessionView};
use super::batch::SubBatchSize;
use super::clients::ClientRecord;
use super::discovery::{Conduct, Persona};
use super::forwarding::Forwarded;
use super::listener::Shared;
use super::login::Login;
use super::presence::Presence;
use super::push::{Pushes, Space};
use super::releases::Unreleased;
use super::samples::Sample;
use super::transaction::Pending;
use super::written::Written;
use flotilla_protocol::command::{Command, Id};
use flotilla_protocol::resp::{Protocol, Reply};
use flotilla_topology::ids::NamespaceId;
use flotilla_topology::routing::Routing;
use std::sync::Arc;
use std::time::Instant;

/// The namespace of a connection that has not selected one.
pub(super) const DEFAULT_NAMESPACE: &str = "default";

/// Reply suppression, as set by CLIENT REPLY.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Silence {
    /// No reply is suppressed (CLIENT REPLY ON).
    Off,
    /// All replies are suppressed (CLIENT REPLY OFF).
    On,
    /// The reply to the next command is suppressed (CLIENT REPLY SKIP).
    Next,
    /// Only the reply to the current command is suppressed.
    This,
}

/// One connection's state.
pub(super) struct Session {
    pub(super) shared: Arc<Shared>,
    pub(super) record: Arc<ClientRecord>,
    pub(super) client_port: ClientPort,
    pub(super) persona: Persona,
    pub(super) conduct: Conduct,
    pub(super) protocol: Protocol,
    pub(super) authenticated: bool,
    pub(super) login: Login,
    pub(super) readonly: bool,
    pub(super) namespace: String,
    /// Namespaces that were selected before. WAIT covers them too.
    pub(super) earlier_namespaces: std::collections::BTreeSet<String>,
    pub(super) written: Written,
    pub(super) presence: Arc<Presence>,
    /// Where and when a large `DEL` or `UNLINK` was last noted as a bulk delete.
    pub(super) noted_delete: Option<(NamespaceId, Instant)>,
    pub(super) silence: Silence,
    pub(super) transaction: Pending,
    pub(super) forwarded: Forwarded,
    /// The client has sent a request while a write was unanswered, as those do that share a
    /// connection. Its batches overlap from then on.
    pub(super) overlaps: bool,
    pub(super) unreleased: Unreleased,
    /// Whether to close the connection once the pending replies are written.
    pub(super) closing: bool,
    /// How many of its commands are executed at a time.
    pub(super) sub_batch_size: SubBatchSize,
    /// Its subscriptions, tracking and MONITOR, while it has any.
    pub(super) pushes: Option<Box<Pushes>>,
}

#[cold]
fn routed_by_prefix(name: &str) -> Reply {
    Reply::error(format!(
        "ERR namespace '{name}' is routed by prefix, so cluster clients would compute wrong slots: \
         use the plain port"
    ))
}

impl Session {
    pub(super) fn new(shared: Arc<Shared>, record: Arc<ClientRecord>) -> Session {
        let (client_port, login) = (record.client_port, Login::new(&shared.users));
        let mut session = Session {
            shared,
            record,
            client_port,
            persona: Persona::Node,
            conduct: Conduct::default(),
            protocol: Protocol::Resp2,
            authenticated: false,
            login,
            readonly: false,
            namespace: DEFAULT_NAMESPACE.to_owned(),
            earlier_namespaces: Default::default(),
            written: Written::default(),
            presence: Arc::default(),
            noted_delete: None,
            silence: Silence::Off,
            transaction: Pending::default(),
            forwarded: Forwarded::default(),
            overlaps: false,
            unreleased: Unreleased::default(),
            closing: false,
            sub_batch_size: SubBatchSize::default(),
            pushes: None,
        };
        session.log_out();
        session
    }

    /// Whether it is a connection to the Sentinel port.
    #[inline]
    pub(super) fn is_sentinel(&self) -> bool {
        self.persona == Persona::Sentinel
    }

    /// Whether it is a connection to the forwarding port.
    #[inline]
    pub(super) fn is_forwarding(&self) -> bool {
        self.persona == Persona::Forwarding
    }

    /// Whether this data port lacks a command. StackExchange.Redis 2.8 takes a server that answers
    /// `SENTINEL` for a Sentinel, unless it may read `INFO`.
    #[inline]
    pub(super) fn hides(&self, id: Id) -> bool {
        id == Id::Sentinel && (self.is_forwarding() || self.shared.following().hides_command)
    }

    /// RESET: restores the initial state, except for the client library's name and version.
    pub(super) fn reset(&mut self) {
        self.protocol = Protocol::Resp2;
        self.log_out();
        self.readonly = false;
        self.silence = Silence::Off;
        self.transaction = Pending::default();
        self.record.update(|state| {
            state.name.clear();
            state.protocol = Protocol::Resp2;
            state.readonly = false;
            state.no_touch = false;
        });
    }

    /// The state that the backend needs for data commands, or an error if the namespace is
    /// unusable.
    pub(super) fn view(&self) -> Result<SessionView, Reply> {
        match self.shared.backend.routed_namespace(&self.namespace) {
            None => Err(self.no_namespace(&self.namespace)),
            Some((_, Routing::Prefix(_))) if self.client_port == ClientPort::Cluster => {
                Err(routed_by_prefix(&self.namespace))
            }
            Some((namespace, _)) => Ok(self.view_of(namespace)),
        }
    }

    /// Refuses a namespace that is routed by prefix on the cluster port, whose clients compute the
    /// slots of keys themselves.
    pub(super) fn check_routing(&self, name: &str) -> Result<(), Reply> {
        match (self.client_port, self.shared.backend.routed_namespace(name)) {
            (ClientPort::Cluster, Some((_, Routing::Prefix(_)))) => Err(routed_by_prefix(name)),
            _ => Ok(()),
        }
    }

    fn view_of(&self, namespace: NamespaceId) -> SessionView {
        SessionView {
            client: self.record.id,
            namespace,
            door: self.client_port,
            // A stale read could follow the invalidation of its key.
            readonly: self.readonly && self.pushes.is_none(),
            protocol: self.protocol,
            reply_bytes_max: self.shared.config.output_bytes_max / 2,
        }
    }

    /// The channel space of its namespace, or that of the Sentinel port.
    pub(super) fn space(&self) -> Result<Arc<Space>, Reply> {
        if self.is_sentinel() {
            return Ok(self.shared.sentinel.space.clone());
        }
        self.shared.backend.space(self.view()?.namespace)
    }

    /// Its push state, which is created if need be.
    pub(super) fn pushes(&mut self) -> &mut Pushes {
        let new = || Box::new(Pushes::new(self.shared.clone(), self.record.clone()));
        self.pushes.get_or_insert_with(new)
    }

    /// Drops the push state if nothing is left of it.
    pub(super) fn release_pushes(&mut self) {
        self.pushes.take_if(|pushes| pushes.release_if_unused());
    }

    /// Counts a command of this name for `flotilla top`.
    #[inline]
    pub(super) fn sample(&self, name: &'static str, command: &Command) {
        self.shared.samples.offer(|| {
            let (key, user) = (command.first_key().map(|key| &key[..]), &self.login.account().name);
            Sample::new(
                (name, key),
                &self.namespace,
                user,
                (&self.record.peer, &self.record.name()),
            )
        });
    }

    pub(super) fn show_to_monitors(&self, command: &Command) {
        if !self.is_sentinel() {
            self.shared.monitors.show(&self.namespace, &self.record.peer, command);
        }
    }

    /// Whether the node has no map, or one from before PD has created the first namespace.
    pub(super) fn awaits_namespaces(&self) -> bool {
        self.shared.backend.map().is_none_or(|map| map.groups.is_empty() && map.next_group.0 <= 1)
    }

    /// Why a namespace cannot be used.
    pub(super) fn no_namespace(&self, name: &str) -> Reply {
        if self.shared.backend.map().is_none() {
            // Redis uses this prefix while it starts, so clients retry.
            return Reply::error(
                "LOADING this node has not received its cluster's map yet, try again",
            );
        } else if self.awaits_namespaces() {
            return Reply::error(
                "LOADING this cluster has not created its databases yet: see `flotilla status`",
            );
        }
        Reply::error(format!(
            "ERR there is no namespace '{name}'; create it (flotilla namespace create) or SELECT \
             another one"
        ))
    }
}
