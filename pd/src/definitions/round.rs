//! One round with one peer: lists both sides, takes what is newer there, and tells what is left.

use super::Definitions;
use crate::driver::View;
use bytes::Bytes;
use flotilla_base::clock;
use flotilla_definitions::merge::{self, Action};
use flotilla_definitions::messages::{
    Applied, Bodies, Kind, Listed, PdQuery, Scope, decode, encode,
};
use flotilla_definitions::report::{Cause, Comparison, Difference};
use flotilla_definitions::{Change, Ledger, fingerprint};
use flotilla_net::transport::{Class, Client, Expect, kinds};
use flotilla_topology::api::PeerCluster;
use flotilla_topology::features::Feature;
use flotilla_topology::ids::Role;
use futures::future::select_ok;
use futures::{FutureExt, StreamExt, stream};
use std::collections::BTreeMap;
use std::slice::from_ref;
use std::time::{Duration, Instant};

/// The time for a peer to list its ledgers, which includes its own wait for nodes.
const LIST_DEADLINE: Duration = Duration::from_secs(5);
/// The time for a peer to send the bodies of one scope: up to 4 MiB, perhaps over a thin link.
const FETCH_DEADLINE: Duration = Duration::from_secs(60);
/// The pause before changes that were refused are fetched again, unless there are new ones.
const REFUSED_PAUSE: Duration = Duration::from_secs(10);
/// Scopes that are changed at the same time.
const SCOPES_AT_ONCE: usize = 8;

/// What rounds with one peer remember. Losing it costs only a transfer.
#[derive(Default)]
pub(super) struct Exchange {
    pds: Vec<Client>,
    /// The peer's last list, and the fingerprint of its bytes.
    listed: Vec<Listed>,
    known: Option<u64>,
    refused: BTreeMap<Scope, Attempt>,
}

impl Exchange {
    /// The peer's `notify-keyspace-events` in a namespace, if its last list has that namespace.
    pub(super) fn events(&self, namespace: &str) -> Option<String> {
        let scope = Scope::Namespace(namespace.to_owned(), Kind::Library);
        let listed = self.listed.iter().find(|it| it.scope == scope && it.ledger.is_some())?;
        Some(listed.events.clone().unwrap_or_default())
    }

    /// Why the peer's version of a definition could not be stored in the last round.
    pub(super) fn refusal(&self, scope: &Scope, name: &str) -> Option<String> {
        let attempt = self.refused.get(scope)?;
        match attempt.changes.iter().zip(&attempt.outcomes).find(|(it, _)| it.name == name)? {
            (_, Applied::Refused(reason)) => Some(reason.clone()),
            _ => None,
        }
    }
}

/// Changes, and what became of each.
#[derive(Clone)]
struct Attempt {
    at: Instant,
    changes: Vec<Change>,
    outcomes: Vec<Applied>,
}

/// A scope that both clusters have listed.
struct Pair<'a> {
    scope: &'a Scope,
    own: &'a Ledger,
    peer: &'a Ledger,
    /// `None` unless both replicate it.
    since_ms: Option<u64>,
}

/// The two clusters of a round.
#[derive(Clone, Copy)]
struct Sides<'a> {
    view: &'a View,
    peer: &'a PeerCluster,
    pds: &'a [Client],
}

/// Also returns why a scope is left out, if one is. That a namespace is missing in one cluster is
/// for the links to report.
fn pairs<'a>(own: &'a [Listed], peer: &'a [Listed]) -> (Vec<Pair<'a>>, Option<String>) {
    let fenced = "the peer has fenced this cluster, and sends only its users";
    let mut incomplete = peer.iter().any(|it| it.fenced).then(|| fenced.to_owned());
    let peer: BTreeMap<&Scope, &Listed> = peer.iter().map(|it| (&it.scope, it)).collect();
    let mut pairs = Vec::new();
    for (ours, theirs) in own.iter().filter_map(|ours| Some((ours, *peer.get(&ours.scope)?))) {
        let since_ms = ours.since_ms.zip(theirs.since_ms).map(|(ours, theirs)| ours.max(theirs));
        match (&ours.ledger, &theirs.ledger, &ours.scope) {
            (Some(own), Some(peer), scope) => pairs.push(Pair { scope, own, peer, since_ms }),
            (_, _, Scope::Users) => incomplete = Some("a PD has lost its users".to_owned()),
            (_, _, Scope::Namespace(name, _)) => {
                incomplete = Some(format!("a PD reaches no node with namespace `{name}`"));
            }
        }
    }
    (pairs, incomplete)
}

impl Pair<'_> {
    /// The differences before any change. Those that the merge resolves are pending.
    fn differences(&self, sides: Sides<'_>) -> Vec<Difference> {
        let difference = |name: &String| {
            let values =
                (merge::version(self.own, name).value, merge::version(self.peer, name).value);
            let only_in = match values {
                (ours, theirs) if ours == theirs => return None,
                (_, None) => Some(sides.view.map.name.clone()),
                (None, _) => Some(sides.peer.name.clone()),
                _ => None,
            };
            let cause = match self.since_ms.map(|ms| merge::decide(name, self.own, self.peer, ms)) {
                None => Cause::NotReplicated,
                Some(Action::Conflict) => Cause::Conflict,
                Some(_) if sides.peer.paused => Cause::NotReplicated,
                Some(_) => Cause::Pending,
            };
            Some(Difference { scope: self.scope.clone(), name: name.clone(), only_in, cause })
        };
        merge::names(self.own, self.peer).into_iter().filter_map(difference).collect()
    }
}

/// Asks all PDs of a cluster at once, so that a dead one does not hide the leader.
pub(super) async fn ask(
    pds: &[Client],
    query: &PdQuery,
    deadline: Duration,
) -> Result<Bytes, String> {
    let mut calls = Vec::new();
    for pd in pds {
        let payload = encode(query);
        let call = async move {
            let answer = pd.call(Class::Bulk, kinds::PD_DEFINITIONS, payload, deadline).await;
            let addr = pd.addr();
            answer.map_err(|error| format!("the PD at {addr}: {}", error.without_address(addr)))
        };
        calls.push(call.boxed());
    }
    if calls.is_empty() {
        return Err("add the peer's `pd` addresses to the topology file, and restart PD".to_owned());
    }
    select_ok(calls).await.map(|(answer, _)| answer)
}

impl Definitions {
    pub(super) async fn round(&self, peer: &PeerCluster, exchange: &mut Exchange) -> Comparison {
        let mut comparison = Comparison { peer: peer.name.clone(), ..Comparison::default() };
        if let Err(reason) = self.merge(peer, exchange, &mut comparison).await {
            comparison.incomplete = Some(reason);
        }
        comparison
    }

    async fn merge(
        &self,
        peer: &PeerCluster,
        exchange: &mut Exchange,
        comparison: &mut Comparison,
    ) -> Result<(), String> {
        let view = self.view()?;
        comparison.cluster.clone_from(&view.map.name);
        let own = self.local.list(&view, peer.id).await;
        // This must not depend on the peer, which may have died right after its change.
        for Listed { scope, ledger, .. } in &own {
            if ledger.as_ref().is_some_and(|ledger| ledger.unfinished.is_some()) {
                let outcome = self.local.apply(&view.map, scope, Vec::new(), Vec::new()).await;
                tracing::info!(?scope, ?outcome, "repeated a copy to all groups");
            }
        }
        // After a takeover, the last list of the old home still shows what the new one lacks.
        comparison.compare_events(&own, &exchange.listed);
        if !peer.counts() {
            return Ok(());
        }
        self.list_peer(&view, peer, exchange).await?;
        comparison.compare_events(&own, &exchange.listed);
        // The peer may have been fenced while it was asked.
        let view = self.view()?;
        if !view.map.peer(peer.id).is_some_and(|now| now.counts()) {
            return Ok(());
        }
        let sides = Sides { view: &view, peer, pds: &exchange.pds };
        let (pairs, incomplete) = pairs(&own, &exchange.listed);
        comparison.incomplete = incomplete;
        let (mut refused, mut attempts) = (std::mem::take(&mut exchange.refused), Vec::new());
        for pair in &pairs {
            attempts.push(self.attempt(sides, pair, refused.remove(pair.scope)));
        }
        let attempts: Vec<Attempt> =
            stream::iter(attempts).buffered(SCOPES_AT_ONCE).collect().await;
        for (pair, attempt) in pairs.iter().zip(attempts) {
            let names = attempt.changes.iter().map(|change| &change.name);
            let outcomes: BTreeMap<_, _> = names.zip(&attempt.outcomes).collect();
            for mut difference in pair.differences(sides) {
                match outcomes.get(&difference.name) {
                    Some(Applied::Done) => {
                        tracing::info!(peer = peer.name, "took the peer's change: {difference}");
                        continue;
                    }
                    Some(Applied::Refused(reason) | Applied::Unavailable(reason)) => {
                        difference.cause = Cause::Failed(reason.clone());
                    }
                    Some(Applied::Outdated) | None => {}
                }
                comparison.differences.push(difference);
            }
            if attempt.outcomes.iter().all(|outcome| matches!(outcome, Applied::Refused(_))) {
                exchange.refused.insert(pair.scope.clone(), attempt);
            }
        }
        Ok(())
    }

    /// The connections to a peer's PDs.
    pub(super) fn pds_of(&self, peer: &PeerCluster) -> Vec<Client> {
        let known = self.peer(peer.id);
        let addresses = self.configured.get(&peer.id).filter(|it| !it.is_empty()).cloned();
        let heard = Vec::from_iter(known.address.lock().clone());
        let (addresses, mut pds) = (addresses.unwrap_or(heard), known.pds.lock());
        if !pds.iter().map(Client::addr).eq(addresses.iter().map(String::as_str)) {
            let expect = Expect { cluster: peer.id, role: Role::Pd, name: None };
            let dial = |address: String| Client::new(address, &self.tls, expect.clone());
            *pds = addresses.into_iter().map(dial).collect();
        }
        pds.clone()
    }

    /// Brings [`Exchange::listed`] up to date.
    async fn list_peer(
        &self,
        view: &View,
        peer: &PeerCluster,
        exchange: &mut Exchange,
    ) -> Result<(), String> {
        if view.map.peer_levels.get(&peer.id).is_some_and(|level| !level.has(Feature::Definitions))
        {
            return Err(format!("`{}` is below format level 3", peer.name));
        }
        exchange.pds = self.pds_of(peer);
        let query = PdQuery::List { known: exchange.known, address: self.address.clone() };
        let answer = ask(&exchange.pds, &query, LIST_DEADLINE).await?;
        if !answer.is_empty() {
            (exchange.listed, exchange.known) = (decode(&answer)?, Some(fingerprint(&answer)));
        }
        if !view.map.level.has(Feature::MergedUsers) {
            // This cluster may not store histories yet, and must get them again once it may.
            for ledger in exchange.listed.iter_mut().filter_map(|it| it.ledger.as_mut()) {
                if !std::mem::take(&mut ledger.histories).is_empty() {
                    exchange.known = None;
                }
            }
        }
        Ok(())
    }

    /// Takes a scope's changes together, or one by one if that is refused, so that one invalid
    /// definition holds back no other. Users are taken only together, because one may replace
    /// another.
    async fn attempt(&self, sides: Sides<'_>, pair: &Pair<'_>, last: Option<Attempt>) -> Attempt {
        let changes = pair.since_ms.map(|since_ms| merge::changes(pair.own, pair.peer, since_ms));
        let changes = changes.unwrap_or_default();
        if let Some(last) =
            last.filter(|it| it.changes == changes && it.at.elapsed() < REFUSED_PAUSE)
        {
            return last;
        }
        let outcome = self.take(sides, pair.scope, &changes).await;
        let splits = matches!(outcome, Applied::Refused(_)) && *pair.scope != Scope::Users;
        let mut outcomes = vec![outcome; changes.len()];
        if splits && changes.len() > 1 {
            for (change, outcome) in changes.iter().zip(&mut outcomes) {
                *outcome = self.take(sides, pair.scope, from_ref(change)).await;
            }
        }
        Attempt { at: Instant::now(), changes, outcomes }
    }

    /// Fetches the bodies of these changes, and applies all or none.
    async fn take(&self, sides: Sides<'_>, scope: &Scope, changes: &[Change]) -> Applied {
        if changes.is_empty() {
            return Applied::Done;
        }
        let wanted = changes.iter().filter_map(|it| Some((it.name.clone(), it.body()?)));
        let wanted = Vec::from_iter(wanted);
        let taken = async {
            let bodies: Bodies = if wanted.is_empty() {
                Some(Vec::new())
            } else {
                let query = PdQuery::Fetch(scope.clone(), wanted);
                decode(&ask(sides.pds, &query, FETCH_DEADLINE).await?)?
            };
            let Some(bodies) = bodies else { return Ok(Applied::Outdated) };
            self.local.apply(&sides.view.map, scope, changes.to_vec(), bodies).await
        };
        taken.await.unwrap_or_else(Applied::Unavailable)
    }

    /// See [`PdQuery::Copy`].
    pub(super) async fn copy(
        &self,
        peer: &PeerCluster,
        exchange: &mut Exchange,
        names: &[String],
        dry_run: bool,
    ) -> Result<Vec<Difference>, String> {
        let view = self.view()?;
        let own = self.local.list(&view, peer.id).await;
        self.list_peer(&view, peer, exchange).await?;
        let sides = Sides { view: &view, peer, pds: &exchange.pds };
        let (pairs, incomplete) = pairs(&own, &exchange.listed);
        incomplete.map_or(Ok(()), Err)?;
        let mut copied = Vec::new();
        for pair in &pairs {
            let since_ms = pair.since_ms.ok_or_else(|| Cause::NotReplicated.to_string())?;
            let mut chosen = pair.differences(sides);
            chosen.retain(|it| {
                it.cause == Cause::Conflict && (names.is_empty() || names.contains(&it.name))
            });
            let (now_ms, mut changes) = (clock::wall_ms(), Vec::new());
            for difference in chosen.iter().filter(|_| !dry_run) {
                changes.push(merge::resolve(
                    &difference.name,
                    pair.own,
                    pair.peer,
                    now_ms,
                    since_ms,
                ));
                tracing::info!(peer = peer.name, "an operator chose the peer's {difference}");
            }
            match self.take(sides, pair.scope, &changes).await {
                Applied::Done => copied.extend(chosen),
                Applied::Outdated => return Err("a definition has just changed: try again".into()),
                Applied::Refused(reason) | Applied::Unavailable(reason) => return Err(reason),
            }
        }
        Ok(copied)
    }
}
