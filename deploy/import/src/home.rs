//! Knows which history of the target the import writes to, and follows the home when it moves.
//!
//! All connections go to one cluster. When its history changes, the work ends with
//! [`Error::Moved`], and starts again in the new home from the last checkpoint.

use crate::checkpoint;
use crate::client::{Client, Connection};
use crate::endpoint::{Endpoint, SilenceCheck};
use crate::error::{Error, Result, shown};
use crate::server::Info;
use crate::target::Import;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How often one run starts again because the target has refused it or changed.
const MOVES_MAX: usize = 1024;
/// How often it does so in a row without any progress.
const IDLE_MOVES_MAX: usize = 5;
const SEARCH_PAUSE: Duration = Duration::from_secs(1);

/// The history of a namespace in one cluster, as INFO shows it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct History {
    cluster: String,
    incarnation: String,
    /// Absent without a home, and at nodes before 0.4.0.
    pub(crate) home_epoch: Option<u64>,
}

impl History {
    /// `None` if the user may not run INFO, or the node has no map yet.
    fn of(info: &Info) -> Option<History> {
        Some(History {
            cluster: info.field("cluster_id")?,
            incarnation: info.field("incarnation").filter(|it| it != "0")?,
            home_epoch: info.field("flotilla_home_epoch").and_then(|it| it.parse().ok()),
        })
    }

    fn is_same_copy(&self, other: &History) -> bool {
        (&self.cluster, &self.incarnation) == (&other.cluster, &other.incarnation)
    }

    /// Whether this copy is the home, by a node's INFO. A copy loses writes only when it rejoins.
    pub(crate) fn is_home(&self, info: &Info) -> bool {
        info.is("role", "master") && History::of(info).is_some_and(|now| now.is_same_copy(self))
    }

    /// Whether it has every write that was acknowledged in `old`.
    fn continues(&self, old: &History) -> bool {
        self.is_same_copy(old)
            && self.home_epoch.zip(old.home_epoch).is_none_or(|(new, old)| new == old)
    }
}

/// By source database.
pub(crate) type Histories = BTreeMap<u32, History>;

/// Rises whenever one of the homes moves.
fn epochs(all: &Histories) -> u64 {
    all.values().filter_map(|it| it.home_epoch).fold(0, u64::saturating_add)
}

fn cluster_of(all: &Histories) -> Option<String> {
    all.values().next().map(|it| it.cluster.clone())
}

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
    let mut node = Connection::open("target", &impatient)?;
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
            let client = Client::new("target", nodes.clone(), timeout, &self.state.client_name);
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
fn search(import: &mut Import<'_>, databases: Vec<u32>) -> Result<Option<Histories>> {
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

/// Connects to the current home, and goes back to the checkpoint if that has another history.
/// Returns whether a home has moved.
pub(crate) fn relocate(import: &mut Import<'_>, timeout: Duration) -> Result<bool> {
    let (old, started) = (import.state.histories.clone(), Instant::now());
    if old.is_empty() {
        return Ok(false);
    }
    let new = loop {
        if let Some(found) = search(import, old.keys().copied().collect())? {
            break found;
        } else if started.elapsed() >= timeout {
            return Err(Error::Unavailable(
                "no node in reach is the home of all databases of this import: see `flotilla \
                 status`, and repeat the command with a node of their home in --to"
                    .to_owned(),
            ));
        }
        std::thread::sleep(SEARCH_PAUSE);
    };
    let changed: Vec<u32> = old.keys().copied().filter(|db| !new[db].continues(&old[db])).collect();
    // Nothing is saved before the rewind has succeeded, so a failure here meets the next run too.
    import.state.histories.extend(changed.iter().map(|db| (*db, new[db].clone())));
    import.reconnect_target(cluster_of(&new));
    import.state.targets.extend(import.nodes.iter().map(ToString::to_string));
    import.state.target_urls = import.nodes.iter().map(Endpoint::url).collect();
    if !changed.is_empty() {
        checkpoint::rewind(import, &changed, &old)?;
        import.note(&format!(
            "the target's home has changed; continuing at {} from the last checkpoint. Do not \
             apply this import's keys from a cut-off file: they are copied again",
            import.nodes[0]
        ));
    }
    Ok(epochs(&new) > epochs(&old))
}

/// Does resumable work, and resumes it whenever the home moves.
pub(crate) fn follow<'a>(
    import: &mut Import<'a>,
    mut work: impl FnMut(&mut Import<'a>) -> Result<()>,
) -> Result<()> {
    let (mut moves, mut idle_moves, mut reached) = (0, 0, None);
    loop {
        let why = match work(import) {
            Err(Error::Moved(why)) if !import.state.histories.is_empty() => why,
            outcome => return outcome,
        };
        let state = &import.state;
        let now = Some((state.phase.clone(), state.streams(), state.histories.clone()));
        idle_moves = if now == reached { idle_moves + 1 } else { 0 };
        (moves, reached) = (moves + 1, now);
        if moves > MOVES_MAX || idle_moves >= IDLE_MOVES_MAX {
            return Err(Error::Moved(why));
        }
        import.note(&format!("{why}; looking for the home"));
        std::thread::sleep(SEARCH_PAUSE);
        let timeout = import.options.timeout;
        relocate(import, timeout)?;
        import.save()?;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn another_cluster_incarnation_or_epoch_is_another_history() {
        let of = |cluster: &str, incarnation: &str, home_epoch| History {
            cluster: cluster.to_owned(),
            incarnation: incarnation.to_owned(),
            home_epoch,
        };
        let old = of("1", "1", Some(1));
        for new in [of("2", "1", Some(1)), of("1", "2", None), of("1", "1", Some(3))] {
            assert!(!new.continues(&old), "{new:?}");
        }
        let without_epoch = of("1", "1", None);
        assert!(old.continues(&without_epoch) && without_epoch.continues(&old));
    }
}
