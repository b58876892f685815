//! Key counts for `INFO keyspace` and the availability check.
//!
//! No counter is stored, because expiries and merges change the number of keys without a command.
//! So INFO has one background thread visit the keys of each local replica that has changed since
//! its last count, and asks other nodes for the other groups. That needs no leader and wakes no
//! group.
//!
//! Small groups are counted for every INFO. A large one is counted again only after a cooldown,
//! which bounds the cost of monitoring; until then INFO shows its previous count.

use crate::router::{Router, RoutingTable};
use bytes::Bytes;
use flotilla_base::clock;
use flotilla_base::threads::may_block;
use flotilla_eval::KeyTally;
use flotilla_group::messages::exec::{
    Outcome, decode_outcomes, encode_barriers_request, encode_outcomes,
};
use flotilla_group::replica::Group;
use flotilla_net::transport::{Class, kinds};
use flotilla_protocol::resp::Reply;
use flotilla_topology::api::{ClusterMap, GroupInfo};
use flotilla_topology::database::database_number;
use flotilla_topology::features::Feature;
use flotilla_topology::ids::{GroupId, NamespaceId, Role};
use parking_lot::{Condvar, Mutex};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long INFO waits for counts. It does not wait again for a group that took longer.
const WAIT_MAX: Duration = Duration::from_millis(800);
/// The cooldown after a count of several steps, as a multiple of that count's duration.
const COOLDOWN_FACTOR: u32 = 50;
/// Another node has this long to answer, which includes its own wait.
const REMOTE_DEADLINE: Duration = WAIT_MAX.saturating_mul(2);
/// The cooldown after querying another node.
const REMOTE_COOLDOWN: Duration = Duration::from_secs(1);
/// Groups in one request to another node.
const REMOTE_GROUPS_MAX: usize = 256;

/// The latest key counts of groups.
#[derive(Default)]
pub(crate) struct KeyCounts {
    state: Mutex<State>,
    finished: Condvar,
}

#[derive(Default)]
struct State {
    groups: BTreeMap<GroupId, Count>,
    /// At most one walk per group. They take turns, so a large group does not delay small ones.
    walks: VecDeque<Walk>,
    has_thread: bool,
}

#[derive(Default)]
struct Count {
    /// The latest complete count, or the partial result of the first one.
    tally: KeyTally,
    /// The applied index at which the latest complete count of a local replica began.
    index: Option<u64>,
    cooldown_until: Option<Instant>,
    in_progress: bool,
    is_slow: bool,
}

impl Count {
    /// Marks the count as in progress. Returns false if it already is, or is cooling down.
    fn begin(&mut self) -> bool {
        let is_cooling_down = self.cooldown_until.is_some_and(|until| Instant::now() < until);
        !is_cooling_down && !std::mem::replace(&mut self.in_progress, true)
    }

    fn end(&mut self, took: Duration, cooldown: Duration) {
        (self.in_progress, self.is_slow) = (false, took >= WAIT_MAX);
        self.cooldown_until = Some(Instant::now() + cooldown);
    }
}

/// A count of a local replica in progress.
struct Walk {
    group: Arc<Group>,
    index: u64,
    from: Bytes,
    tally: KeyTally,
    took: Duration,
}

impl KeyCounts {
    /// Starts counting a local replica, unless its count is current or cooling down.
    fn start_local(self: &Arc<Self>, group: Arc<Group>) {
        let index = group.applied().log_id.index;
        let mut state = self.state.lock();
        let count = state.groups.entry(group.context.group).or_default();
        let has_expired = count.tally.earliest_expiry_ms.is_some_and(|at| at <= clock::wall_ms());
        if (count.index == Some(index) && !has_expired) || !count.begin() {
            return;
        }
        let (from, tally, took) = Default::default();
        state.walks.push_back(Walk { group, index, from, tally, took });
        if !std::mem::replace(&mut state.has_thread, true) {
            let counts = self.clone();
            tokio::task::spawn_blocking(move || {
                while let Some(walk) = counts.next_walk() {
                    counts.step(walk);
                }
            });
        }
    }

    fn next_walk(&self) -> Option<Walk> {
        let mut state = self.state.lock();
        let walk = state.walks.pop_front();
        state.has_thread = walk.is_some();
        walk
    }

    fn step(&self, mut walk: Walk) {
        let began = Instant::now();
        // A failed read keeps the previous count. Client reads report such failures.
        let stepped = (!walk.group.is_stopped())
            .then(|| walk.group.count_keys(&walk.from, clock::wall_ms()).ok())
            .flatten();
        walk.took += began.elapsed();
        let mut state = self.state.lock();
        let count = state.groups.entry(walk.group.context.group).or_default();
        if let Some((tally, next)) = stepped {
            walk.tally.add(tally);
            if next.is_none() || count.index.is_none() {
                count.tally = walk.tally;
            }
            match next {
                Some(from) => return state.walks.push_back(Walk { from, ..walk }),
                None => count.index = Some(walk.index),
            }
        }
        let is_small = walk.from.is_empty();
        count.end(walk.took, if is_small { Duration::ZERO } else { walk.took * COOLDOWN_FACTOR });
        self.finished.notify_all();
    }

    /// Asks another node for the counts of its groups, except for those that are cooling down.
    fn start_remote(self: &Arc<Self>, routes: &RoutingTable, node: &str, groups: &[GroupId]) {
        let Some(client) = routes.client(Role::Node, node) else { return };
        let mut groups = groups.to_vec();
        let mut state = self.state.lock();
        groups.retain(|group| state.groups.entry(*group).or_default().begin());
        drop(state);
        if groups.is_empty() {
            return;
        }
        let counts = self.clone();
        routes.workers.spawn(async move {
            let (began, request) = (Instant::now(), encode_barriers_request(&groups));
            let answer = client.call(Class::Forward, kinds::KEY_COUNTS, request, REMOTE_DEADLINE);
            let outcomes = answer.await.ok().and_then(|answer| decode_outcomes(&answer).ok());
            let outcomes = outcomes.unwrap_or_default();
            let mut state = counts.state.lock();
            for (at, group) in groups.into_iter().enumerate() {
                let count = state.groups.entry(group).or_default();
                count.tally = outcomes.get(at).and_then(tally_of).unwrap_or(count.tally);
                count.index = None;
                count.end(began.elapsed(), REMOTE_COOLDOWN);
            }
            counts.finished.notify_all();
        });
    }

    /// The counts of these groups, after a wait for those that will be known soon.
    fn wait_for(&self, groups: &[GroupId]) -> Vec<KeyTally> {
        let is_awaited = |state: &mut State| {
            let mut counts = groups.iter().filter_map(|group| state.groups.get(group));
            counts.any(|count| count.in_progress && !count.is_slow)
        };
        if is_awaited(&mut self.state.lock()) {
            may_block(|| {
                self.finished.wait_while_for(&mut self.state.lock(), is_awaited, WAIT_MAX);
            });
        }
        let mut state = self.state.lock();
        let tally = |group: &GroupId| match state.groups.get_mut(group) {
            Some(count) => {
                count.is_slow |= count.in_progress;
                count.tally
            }
            None => KeyTally::default(),
        };
        groups.iter().map(tally).collect()
    }

    /// Removes the counts of groups that are no longer in the map.
    fn remove_dropped(&self, map: &ClusterMap) {
        let is_listed = |id: &GroupId| map.groups.binary_search_by_key(id, |info| info.id).is_ok();
        self.state.lock().groups.retain(|id, _| is_listed(id));
    }
}

impl RoutingTable {
    /// The latest key counts of the wanted namespaces. May block.
    pub(crate) fn count_keys(
        &self,
        map: &ClusterMap,
        is_wanted: impl Fn(NamespaceId) -> bool,
    ) -> BTreeMap<NamespaceId, KeyTally> {
        let counts = &self.key_counts;
        counts.remove_dropped(map);
        let (mut namespaces, mut groups) = (Vec::new(), Vec::new());
        let mut remote: BTreeMap<&str, Vec<GroupId>> = BTreeMap::new();
        for info in map.groups.iter().filter(|info| is_wanted(info.namespace)) {
            namespaces.push(info.namespace);
            groups.push(info.id);
            if let Some(group) = self.group(info.id) {
                counts.start_local(group);
            } else if let Some(node) =
                host_of(map, info).filter(|_| map.allows(Feature::CommandsOf020))
            {
                remote.entry(node).or_default().push(info.id);
            }
        }
        for (node, groups) in remote {
            for some in groups.chunks(REMOTE_GROUPS_MAX) {
                counts.start_remote(self, node, some);
            }
        }
        let mut totals: BTreeMap<NamespaceId, KeyTally> = BTreeMap::new();
        for (namespace, tally) in namespaces.into_iter().zip(counts.wait_for(&groups)) {
            totals.entry(namespace).or_default().add(tally);
        }
        totals
    }

    /// Answers another node's request for the key counts of local replicas. May block.
    pub(crate) fn answer_key_counts(&self, groups: &[GroupId]) -> Bytes {
        let local: Vec<_> = groups.iter().map(|group| self.group(*group)).collect();
        local.iter().flatten().for_each(|group| self.key_counts.start_local(group.clone()));
        let tallies = self.key_counts.wait_for(groups).into_iter().zip(local);
        let outcomes = tallies.map(|(tally, group)| match group {
            Some(_) => outcome_of(tally),
            None => Outcome::NotApplied { leader: None },
        });
        encode_outcomes(&outcomes.collect::<Vec<_>>())
    }
}

fn outcome_of(tally: KeyTally) -> Outcome {
    let numbers = [tally.keys, tally.expires, tally.mean_expiry_ms()];
    Outcome::Done(Reply::Array(numbers.map(|number| Reply::Int(number as i64)).into()))
}

fn tally_of(outcome: &Outcome) -> Option<KeyTally> {
    let Outcome::Done(Reply::Array(numbers)) = outcome else { return None };
    let [Reply::Int(keys), Reply::Int(expires), Reply::Int(mean)] = numbers[..] else {
        return None;
    };
    let (keys, expires) = (keys as u64, expires as u64);
    let expiry_sum_ms = u128::from(mean as u64) * u128::from(expires);
    Some(KeyTally { keys, expires, expiry_sum_ms, earliest_expiry_ms: None })
}

/// A live node with a replica of the group, the leader if possible.
fn host_of<'m>(map: &ClusterMap, group: &'m GroupInfo) -> Option<&'m str> {
    let leader = group.leader.iter().map(|leader| leader.node.as_str());
    let mut nodes = leader.chain(group.replicas.iter().map(|replica| replica.node.as_str()));
    nodes.find(|name| map.node(name).is_some_and(|node| node.alive))
}

impl Router {
    /// The fields of `INFO keyspace`: one for each database that has keys.
    pub(in crate::router) fn keyspace_info(&self) -> Vec<(String, String)> {
        let Some(map) = self.routes.map() else { return Vec::new() };
        let databases: BTreeMap<_, _> =
            map.databases().map(|(number, info)| (info.id, number)).collect();
        let totals = self.routes.count_keys(&map, |id| databases.contains_key(&id));
        let totals: BTreeMap<u8, KeyTally> =
            totals.into_iter().map(|(id, tally)| (databases[&id], tally)).collect();
        let field = |(number, tally): (u8, KeyTally)| {
            let KeyTally { keys, expires, .. } = tally;
            let ttl = tally.mean_expiry_ms().saturating_sub(clock::wall_ms());
            (format!("db{number}"), format!("keys={keys},expires={expires},avg_ttl={ttl}"))
        };
        totals.into_iter().filter(|(_, tally)| tally.keys > 0).map(field).collect()
    }

    /// The value of the setting `databases`: one more than the highest database that exists.
    pub(in crate::router) fn databases_setting(&self) -> (String, String) {
        let map = self.routes.map();
        let names = map.iter().flat_map(|map| &map.namespaces).map(|info| &info.spec.name);
        let highest = names.filter_map(|name| database_number(name)).max().unwrap_or(0);
        ("databases".to_owned(), (highest + 1).to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_count_from_another_node_keeps_its_mean_expiry() {
        let tally =
            KeyTally { keys: 7, expires: 2, expiry_sum_ms: 3000, earliest_expiry_ms: Some(1000) };
        let sent = decode_outcomes(&encode_outcomes(&[outcome_of(tally)])).unwrap();
        assert_eq!(tally_of(&sent[0]), Some(KeyTally { earliest_expiry_ms: None, ..tally }));
        assert_eq!(tally_of(&Outcome::NotApplied { leader: None }), None);
    }
}
