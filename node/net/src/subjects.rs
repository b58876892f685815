//! Leaves out the series of groups, peers, members and namespaces that no longer exist.
//!
//! The recorder cannot remove a series, so each scrape filters its text by the current maps.

use flotilla_topology::api::ClusterMap;
use flotilla_topology::ids::{GroupId, Identity, Role};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::sync::{Arc, Weak};

/// What a server has series for.
#[derive(Default)]
pub struct Subjects {
    /// Without one, it has none.
    pub map: Option<Arc<ClusterMap>>,
    /// The groups that it serves.
    pub groups: BTreeSet<GroupId>,
}

type Source = dyn Fn() -> Subjects + Send + Sync;

/// Several servers can share a process.
static SOURCES: Mutex<Vec<Weak<Source>>> = Mutex::new(Vec::new());

/// Exports only the series of the `current` subjects, for as long as it is polled.
pub async fn follow(current: impl Fn() -> Subjects + Send + Sync + 'static) {
    let current: Arc<Source> = Arc::new(current);
    SOURCES.lock().retain(|source| source.strong_count() > 0);
    SOURCES.lock().push(Arc::downgrade(&current));
    std::future::pending().await
}

impl Subjects {
    fn has(&self, label: &str, value: &str) -> bool {
        let map = self.map.as_deref();
        match (label, value.parse::<Identity>()) {
            ("group", _) => value.parse().is_ok_and(|id| self.groups.contains(&GroupId(id))),
            ("namespace", _) => map.is_some_and(|map| map.namespace_named(value).is_some()),
            (_, Ok(member)) => map.is_none_or(|map| match member.role {
                _ if member.cluster != map.cluster || member.name == "*" => true,
                Role::Node => map.node(&member.name).is_some(),
                Role::Syncer => map.syncers.iter().any(|it| it.name == member.name),
                _ => true,
            }),
            _ if value.ends_with("/*") => true,
            _ => map.is_some_and(|map| map.peers.iter().any(|peer| peer.name == value)),
        }
    }
}

/// The lines of a scrape whose subjects exist.
pub(crate) fn retain(text: String) -> String {
    let sources = Vec::from_iter(SOURCES.lock().iter().filter_map(Weak::upgrade));
    let all = Vec::from_iter(sources.iter().map(|current| current()));
    if all.is_empty() { text } else { retain_for(&all, &text) }
}

fn retain_for(all: &[Subjects], text: &str) -> String {
    let exists = |line: &str, label: &str| {
        let value = ['{', ','].into_iter().find_map(|before| {
            line.split_once(&format!("{before}{label}=\""))?.1.split('"').next()
        });
        value.is_none_or(|value| all.iter().any(|subjects| subjects.has(label, value)))
    };
    let is_kept = |line: &&str| {
        ["group", "peer", "namespace"].iter().all(|it| !line.contains(it) || exists(line, it))
    };
    text.split_inclusive('\n').filter(is_kept).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_topology::api::PeerCluster;
    use flotilla_topology::ids::ClusterId;

    #[test]
    fn a_series_stays_only_while_all_its_subjects_exist() {
        let mut map = ClusterMap::new(ClusterId(1), "east");
        map.peers.push(PeerCluster { name: "west".into(), ..PeerCluster::default() });
        let subjects = Subjects { map: Some(map.into()), groups: [GroupId(1)].into() };
        let kept = [
            "# HELP a The lag of a group to a peer.\n",
            "a{peer=\"west\",group=\"1\"} 1\n",
            "b{subgroup=\"2\"} 1\n",
            "c{peer=\"flotilla://1/pd/*\"} 1\n",
        ];
        let gone = [
            "a{peer=\"west\",group=\"2\"} 1\n",
            "a{peer=\"north\",group=\"1\"} 1\n",
            "c{peer=\"flotilla://1/node/n4\"} 1\n",
            "d{namespace=\"jobs\"} 0\n",
        ];
        assert_eq!(retain_for(&[subjects], &[gone, kept].concat().concat()), kept.concat());
    }
}
