//! Reads and changes this cluster's definitions: the users in PD's state, and the function libraries
//! and indexes through a node of each synced namespace's first group.

use crate::driver::{DriverHandle, View};
use crate::state::Input;
use crate::state::definitions::DefinitionsInput;
use flotilla_definitions::messages::{
    Applied, Bodies, Body, GroupLedgers, Kind, Listed, NodeQuery, Scope, Wanted, decode, encode,
};
use flotilla_definitions::users::user_contents;
use flotilla_definitions::{Change, Update};
use flotilla_net::tls::Tls;
use flotilla_net::transport::{Class, Client, Expect, kinds};
use flotilla_topology::api::{ClusterMap, GroupInfo, NamespaceInfo, NodeInfo, PdResponse};
use flotilla_topology::ids::{ClusterId, GroupId, NamespaceId, Role};
use futures::future::join_all;
use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use std::time::Duration;

/// The time for a node to list its ledgers. A node that hangs delays a round by this much.
const LIST_DEADLINE: Duration = Duration::from_secs(2);
/// The time for a node to read bodies or to change all groups of a namespace.
const CHANGE_DEADLINE: Duration = Duration::from_secs(30);
/// The user that exists, with all rights, even where it was never set.
const DEFAULT_USER: &str = "default";

pub(super) struct Local {
    driver: DriverHandle,
    tls: Tls,
    /// By name.
    nodes: Mutex<BTreeMap<String, Client>>,
}

/// The first group of a namespace, and its leader or else another live node with a replica.
fn first_group(map: &ClusterMap, namespace: NamespaceId) -> Option<(&GroupInfo, &NodeInfo)> {
    let group = map.groups_of(namespace).next()?;
    let leader = group.leader.iter().map(|leader| &leader.node);
    let mut names = leader.chain(group.replicas.iter().map(|replica| &replica.node));
    let node = names.find_map(|name| map.node(name).filter(|it| it.alive))?;
    Some((group, node))
}

fn locate<'a>(map: &'a ClusterMap, name: &str) -> Result<(&'a GroupInfo, &'a NodeInfo), String> {
    let info = map.namespace_named(name).filter(|info| info.spec.synced);
    let found = info.and_then(|info| first_group(map, info.id));
    found.ok_or_else(|| format!("no live node of `{}` has a synced `{name:.64}`", map.name))
}

/// The users, with the start of their replication with `peer`.
pub(super) fn list_users(view: &View, peer: ClusterId) -> Listed {
    let users = view.users.as_ref().map(|table| {
        let mut ledger = view.definitions.users.of(&user_contents(table));
        // Its initial rules are a version like any other, which no older one may replace.
        if !view.definitions.began_following {
            ledger.versions.entry(DEFAULT_USER.to_owned()).or_default();
        }
        ledger
    });
    let since_ms = view.definitions.since.get(&peer).map(|since| since.users_ms);
    Listed { scope: Scope::Users, ledger: users, since_ms, fenced: false, events: None }
}

/// The same for the scopes of a namespace.
pub(super) fn list_namespace(
    view: &View,
    peer: ClusterId,
    info: &NamespaceInfo,
    read: Option<GroupLedgers>,
) -> [Listed; 2] {
    let since = view.definitions.since.get(&peer);
    let since_ms = since.and_then(|since| since.namespaces_ms.get(&info.id).copied());
    let events = read.as_ref().and_then(|it| it.events.clone());
    let (libraries, indexes) = read.map(|it| (it.libraries, it.indexes)).unzip();
    [(Kind::Library, libraries, events), (Kind::Index, indexes, None)].map(
        |(kind, ledger, events)| {
            let scope = Scope::Namespace(info.spec.name.clone(), kind);
            Listed { scope, ledger, since_ms, fenced: false, events }
        },
    )
}

impl Local {
    pub(super) fn new(driver: DriverHandle, tls: Tls) -> Local {
        Local { driver, tls, nodes: Mutex::default() }
    }

    fn client(&self, map: &ClusterMap, node: &NodeInfo) -> Client {
        let mut clients = self.nodes.lock();
        clients.retain(|name, client| {
            map.node(name).is_some_and(|it| it.addresses.rpc == client.addr())
        });
        let expect =
            Expect { cluster: map.cluster, role: Role::Node, name: Some(node.name.clone()) };
        let dial = || Client::new(node.addresses.rpc.clone(), &self.tls, expect);
        clients.entry(node.name.clone()).or_insert_with(dial).clone()
    }

    async fn ask<T: DeserializeOwned>(
        &self,
        map: &ClusterMap,
        node: &NodeInfo,
        query: NodeQuery,
    ) -> Result<T, String> {
        let is_list = matches!(query, NodeQuery::List(_));
        let (client, deadline) =
            (self.client(map, node), if is_list { LIST_DEADLINE } else { CHANGE_DEADLINE });
        let answer = client.call(Class::Bulk, kinds::NODE_DEFINITIONS, encode(&query), deadline);
        decode(&answer.await.map_err(|error| format!("node `{}`: {error}", node.name))?)
    }

    /// Every scope of this cluster, with the start of its replication with `peer`.
    pub(super) async fn list(&self, view: &View, peer: ClusterId) -> Vec<Listed> {
        let map = &*view.map;
        let synced = Vec::from_iter(map.namespaces.iter().filter(|info| info.spec.synced));
        let mut by_node: BTreeMap<&str, (&NodeInfo, Vec<GroupId>)> = BTreeMap::new();
        let mut namespaces = BTreeMap::new();
        for (group, node) in synced.iter().filter_map(|info| first_group(map, info.id)) {
            by_node.entry(&node.name).or_insert((node, Vec::new())).1.push(group.id);
            namespaces.insert(group.id, group.namespace);
        }
        let mut calls = Vec::new();
        for (node, groups) in by_node.into_values() {
            calls.push(self.ask::<Vec<GroupLedgers>>(map, node, NodeQuery::List(groups)));
        }
        let answers = join_all(calls).await.into_iter().flatten().flatten();
        let mut read: BTreeMap<NamespaceId, GroupLedgers> =
            answers.filter_map(|it| Some((*namespaces.get(&it.group)?, it))).collect();

        let mut listed = vec![list_users(view, peer)];
        for info in synced {
            listed.extend(list_namespace(view, peer, info, read.remove(&info.id)));
        }
        listed
    }

    pub(super) async fn fetch(
        &self,
        view: &View,
        scope: &Scope,
        wanted: Wanted,
    ) -> Result<Bodies, String> {
        if let Scope::Namespace(name, kind) = scope {
            let (group, node) = locate(&view.map, name)?;
            return self.ask(&view.map, node, NodeQuery::Fetch(group.id, *kind, wanted)).await;
        }
        let Some(table) = &view.users else { return Ok(None) };
        let contents = user_contents(table);
        let body = |(name, value): &(String, u64)| {
            let rules = table.rules(name).filter(|_| contents.get(name) == Some(value))?;
            Some(Body::new(&encode(rules)))
        };
        Ok(wanted.iter().map(body).collect())
    }

    /// Sets `notify-keyspace-events` in one namespace.
    pub(super) async fn set_events(
        &self,
        map: &ClusterMap,
        name: &str,
        events: String,
    ) -> Result<(), String> {
        let (group, node) = locate(map, name)?;
        self.ask(map, node, NodeQuery::SetEvents(group.namespace, events)).await
    }

    /// Applies all changes or none.
    pub(super) async fn apply(
        &self,
        map: &ClusterMap,
        scope: &Scope,
        changes: Vec<Change>,
        bodies: Vec<Body>,
    ) -> Result<Applied, String> {
        if let Scope::Namespace(name, kind) = scope {
            let (group, node) = locate(map, name)?;
            let query = NodeQuery::Apply(group.namespace, *kind, changes, bodies);
            return self.ask(map, node, query).await;
        }
        let rules = bodies.iter().map(|body| decode(&body.bytes())).collect::<Result<_, _>>()?;
        let update = Update { changes, ..Update::default() };
        let input = Input::Definitions(DefinitionsInput::Users { update, rules });
        Ok(match self.driver.call(input).await.map(|it| it.answer) {
            Some(PdResponse::Users { applied: true, .. }) => Applied::Done,
            Some(PdResponse::Refused { reason }) => Applied::Refused(reason),
            _ => Applied::Outdated,
        })
    }
}
