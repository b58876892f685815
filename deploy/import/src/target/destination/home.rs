//! Finds the target's home, and notices when it moves.
//!
//! All connections go to one cluster. When its history changes, the work ends with [`Error::Moved`].

use super::Import;
use crate::client::{Client, TARGET};
use crate::progress::history::{Histories, History, cluster_of, epochs};
use crate::server::Info;
use flotilla_client::blocking::{Connection, Endpoint, Error, Result, SilenceCheck, shown};
use std::collections::BTreeSet;
use std::sync::Arc;

/// What one node says about the import's namespaces.
struct Probe {
    histories: Histories,
    is_writable: bool,
    /// A node of the home, if that is elsewhere and known.
    home: Option<Endpoint>,
}

/// Gives up after a second of silence, because the node's region may be frozen.
fn probe(endpoint: &Endpoint, namespaces: &[(u32, String)]) -> Result<Probe> {
    let no_wait: SilenceCheck = Arc::new(|| Err(Error::Unavailable("no answer".to_owned())));
    let impatient = Endpoint { silence_check: Some(no_wait), ..endpoint.clone() };
    let mut node = Connection::open(TARGET, &impatient)?;
    let mut found = Probe { histories: Histories::new(), is_writable: true, home: None };
    for (db, namespace) in namespaces {
        node.select(namespace)?;
        let info = Info::of_target(&mut node)?;
        found.histories.extend(History::of(&info).map(|history| (*db, history)));
        found.is_writable &= !info.is("role", "slave");
        let port = info.field("master_port").and_then(|port| port.parse::<u16>().ok());
        if let (Some(host), Some(port @ 1..)) = (info.field("master_host"), port) {
            found.home = Some(Endpoint { host, port, ..endpoint.clone() });
        }
    }
    Ok(found)
}

fn distinct<'e>(all: impl Iterator<Item = &'e Endpoint>) -> Vec<Endpoint> {
    let mut seen = BTreeSet::new();
    all.filter(|it| seen.insert(it.to_string())).cloned().collect()
}

impl Import<'_> {
    fn namespaces(&self, databases: impl IntoIterator<Item = u32>) -> Vec<(u32, String)> {
        databases.into_iter().map(|db| (db, self.namespace(db))).collect()
    }

    fn known_nodes(&self) -> Vec<Endpoint> {
        distinct(self.options.targets.iter().chain(&self.nodes))
    }

    pub(crate) fn has_home(&self) -> bool {
        self.state.histories.values().any(|it| it.home_epoch.is_some())
    }

    /// A check that ends the wait for a node once another node knows that the home has left.
    fn departure_check(&self, silent: Option<&Endpoint>) -> Option<SilenceCheck> {
        let (own, mut nodes) = (self.state.histories.clone(), self.known_nodes());
        nodes.retain(|node| silent.is_none_or(|it| it.to_string() != node.to_string()));
        let namespaces = self.namespaces(own.keys().copied());
        let check: SilenceCheck = Arc::new(move || {
            let shows_move = |it: Probe| {
                epochs(&it.histories) > epochs(&own) || it.histories == own && !it.is_writable
            };
            match nodes.iter().any(|node| probe(node, &namespaces).is_ok_and(shows_move)) {
                true => Err(Error::Moved("the target is no longer the home".to_owned())),
                false => Ok(()),
            }
        });
        self.has_home().then_some(check)
    }

    /// Gives each worker a new client for those of `nodes` that belong to this cluster.
    pub(crate) fn reconnect_target(&mut self, cluster: Option<String>) {
        let watched = |node: &Endpoint| Endpoint {
            silence_check: self.departure_check(Some(node)),
            ..node.clone()
        };
        let nodes: Vec<_> = self.nodes.iter().map(watched).collect();
        let (check, timeout) = (self.departure_check(None), self.options.timeout);
        for (number, worker) in self.workers.iter_mut().enumerate() {
            let client = Client::new(TARGET, nodes.clone(), timeout, &self.state.client_name);
            let cluster = cluster.clone();
            worker.target = client.starting_at(number);
            worker.target.outage_check.clone_from(&check);
            worker.target.guard = Box::new(move |node: &mut Connection| {
                match (Info::of_target(node)?.field("cluster_id"), &cluster) {
                    (Some(found), Some(wanted)) if found != *wanted => {
                        Err(Error::Unavailable(format!("{} is in another cluster", node.peer)))
                    }
                    _ => Ok(()),
                }
            });
        }
    }
}

/// Finds the cluster that accepts writes to all these databases, and keeps only its nodes. An
/// import that has begun also asks the home that a standby names.
pub(crate) fn search(import: &mut Import<'_>, databases: Vec<u32>) -> Result<Option<Histories>> {
    let (old, namespaces) = (&import.state.histories, import.namespaces(databases));
    let mut nodes = import.known_nodes();
    let mut probes: Vec<_> = nodes.iter().map(|node| probe(node, &namespaces)).collect();
    if !old.is_empty() {
        let named = probes.iter().flatten().filter_map(|it| it.home.as_ref());
        nodes = distinct(nodes.iter().chain(named));
        let asked = probes.len();
        probes.extend(nodes[asked..].iter().map(|node| probe(node, &namespaces)));
    }
    let writable = probes.iter().flatten().filter(|it| it.is_writable).map(|it| &it.histories);
    let best = writable
        .filter(|new| old.is_empty() || new.len() == old.len())
        .filter(|new| {
            old.is_empty() || cluster_of(new) == cluster_of(old) || epochs(new) > epochs(old)
        })
        .min_by_key(|new| std::cmp::Reverse(epochs(new)));
    let Some(best) = best.cloned() else {
        let mut errors = probes.into_iter().filter_map(Result::err);
        return errors.find(|it| !matches!(it, Error::Unavailable(_))).map_or(Ok(None), Err);
    };
    // After a move, a silent node is probably in the region that was lost.
    let keeps_silent = old.is_empty() || cluster_of(old) == cluster_of(&best);
    let kept = nodes.into_iter().zip(probes).filter(|(_, probe)| {
        probe.as_ref().map_or(keeps_silent, |it| cluster_of(&it.histories) == cluster_of(&best))
    });
    import.nodes = kept.map(|(node, _)| node).collect();
    Ok(Some(best))
}

/// Starts in the home if `--to` names several clusters. Otherwise it stays with `first`, where
/// later checks say what is wrong.
pub(crate) fn choose(import: &mut Import<'_>, first: Option<String>) {
    let databases = import.function_databases([]);
    let found = if import.nodes.len() > 1 { search(import, databases) } else { Ok(None) };
    import.reconnect_target(found.ok().flatten().as_ref().and_then(cluster_of).or(first));
}

/// Fails if a database is no longer written in its recorded history. Records one if there is none.
pub(crate) fn check_database(import: &mut Import<'_>, db: u32) -> Result<()> {
    let info = import.at_target(db, Info::of_target)?;
    let Some(new) = History::of(&info) else { return Ok(()) };
    let old = import.state.histories.get(&db);
    if info.is("role", "slave") || old.is_some_and(|old| !new.continues(old)) {
        return Err(Error::Moved(format!(
            "database {} of the target has lost or changed its home, or its cluster has rejoined",
            shown(import.namespace(db).as_bytes())
        )));
    }
    if old.is_none_or(|old| old.home_epoch < new.home_epoch) {
        let cluster = new.cluster.clone();
        import.state.histories.insert(db, new);
        import.reconnect_target(Some(cluster));
    }
    Ok(())
}

/// The same for all databases that the import writes.
pub(crate) fn check(import: &mut Import<'_>) -> Result<()> {
    import.state.adopted.clone().into_iter().try_for_each(|db| check_database(import, db))
}
