//! `--wait-regions` for function libraries, indexes and users. A change is applied first. Its reply
//! then waits for a [`Receipt`] from the leader of the first group of each home that it concerns.

mod awaited;
mod leader;

pub(super) use awaited::Awaited;

use crate::router::{Router, Target};
use crate::server::{Deadline, unknown_outcome};
use flotilla_definitions::messages::{Kind, NodeQuery, Scope, Subject, decode, encode};
use flotilla_definitions::receipt::Receipt;
use flotilla_net::transport::{Class, kinds};
use flotilla_protocol::resp::Reply;
use flotilla_topology::api::ClusterMap;
use flotilla_topology::ids::{GroupId, NamespaceId, Role};
use futures::future::try_join_all;
use std::time::{Duration, Instant};
use tokio::time::{sleep, timeout_at};

/// The longest that a reply is held. It covers giving up on a standby.
const HOLD_MAX: Duration = Duration::from_secs(5);
/// The pause before a pending receipt is asked for again.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

const NO_LEADER: &str = "the namespace's first group has no leader";

impl Router {
    /// See [`Backend::confirm_users`](crate::server::Backend::confirm_users).
    pub(super) async fn await_users(&self, names: Vec<String>) -> Result<(), Reply> {
        let Some(map) = self.routes.map() else { return Ok(()) };
        let subject = Subject { scope: Scope::Users, names };
        let mut waits = Vec::new();
        for home in &map.homes {
            if let Some((_, group)) = self.routes.awaited_home(&map, home.namespace) {
                waits.push(self.await_receipt(group, &subject, self.deadline()));
            }
        }
        try_join_all(waits).await.map(drop)
    }

    /// Waits until a takeover would keep one library or index of a namespace, or all.
    pub(super) async fn await_definition(
        &self,
        map: &ClusterMap,
        namespace: NamespaceId,
        (kind, name): (Kind, Option<String>),
        deadline: Option<Deadline>,
    ) -> Result<(), Reply> {
        let Some((namespace, group)) = self.routes.awaited_home(map, namespace) else {
            return Ok(());
        };
        let scope = Scope::Namespace(namespace.to_owned(), kind);
        let subject = Subject { scope, names: Vec::from_iter(name) };
        Box::pin(self.await_receipt(group, &subject, deadline)).await
    }

    async fn await_receipt(
        &self,
        group: GroupId,
        subject: &Subject,
        deadline: Option<Deadline>,
    ) -> Result<(), Reply> {
        let end = Instant::now() + HOLD_MAX;
        let end = deadline.map_or(end, |it| it.end.min(end));
        let (mut reason, mut turn) = ("no answer in time".to_owned(), 0);
        while Instant::now() < end {
            match timeout_at(end.into(), self.ask_for_receipt(group, subject, turn)).await {
                Ok(Ok(Receipt::Kept | Receipt::NotAwaited)) => return Ok(()),
                Ok(Ok(Receipt::Rejected(why))) => return Err(unconfirmed(&why)),
                Ok(Ok(Receipt::Pending(why)) | Err(why)) => reason = why,
                Err(_) => break,
            }
            turn += 1;
            sleep(RETRY_PAUSE.min(end.saturating_duration_since(Instant::now()))).await;
        }
        Err(unconfirmed(&reason))
    }

    async fn ask_for_receipt(
        &self,
        group: GroupId,
        subject: &Subject,
        turn: usize,
    ) -> Result<Receipt, String> {
        let map = self.routes.map().ok_or(NO_LEADER)?;
        // A node without a replica tries each, since the map's leader is outdated while PD is down.
        let guesses = turn > 0 && self.routes.group(group).is_none();
        let info = map.group(group).filter(|_| guesses);
        let guess = info.and_then(|it| it.replicas.iter().cycle().nth(turn));
        let node = match self.routes.leader(&map, group, guess.map(|it| it.node.as_str())) {
            Target::Local(_) => return Ok(self.routes.leader_receipt(group, subject).await),
            Target::Node(node) => node,
            Target::Unknown => return Err(NO_LEADER.to_owned()),
        };
        let client = self.routes.client(Role::Node, &node).ok_or(NO_LEADER)?;
        let query = encode(&NodeQuery::Confirm(group, subject.clone()));
        let answer = client.call(Class::Wait, kinds::NODE_DEFINITIONS, query, HOLD_MAX).await;
        decode(&answer.map_err(|error| format!("node `{node}`: {error}"))?)
    }
}

fn unconfirmed(reason: &str) -> Reply {
    unknown_outcome(format!(
        "UNKNOWN outcome: the change was applied in this region, but no other region has confirmed \
         it, so a takeover may lose it: {}",
        reason.replace(char::is_control, " ")
    ))
}
