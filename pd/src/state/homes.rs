//! Home namespaces: the assignment in the map, and its state as the groups report it.
//!
//! PD decides nothing about safety here. It publishes what an operator asks for, and follows the
//! groups when they have learned of a greater assignment from another cluster.

use super::durable::NamespaceRecord;
use super::namespaces::check_may_sync;
use super::{Done, Refusal, State, refuse};
use crate::state::problems::Problems;
use flotilla_topology::api::{
    CutOff, Discard, GroupHome, HOME_PROBLEM_PREFIX, Home, HomeState, HomeStatus, LinkReason,
    NamespaceHome, NamespaceInfo, NamespaceSpec, Standing,
};
use flotilla_topology::database::join_names;
use flotilla_topology::features::Feature;
use flotilla_topology::ids::{ClusterId, GroupId, Incarnation, NamespaceId};
use flotilla_topology::policy::NamespaceOptions;
use std::collections::{BTreeMap, BTreeSet};

/// A home that has been opening or closing for this long is a problem.
const STUCK_MS: u64 = 5_000;
/// Leaves room to raise any epoch, and keeps it exact in JavaScript.
const EPOCH_MAX: u64 = 1 << 52;

/// The most recent report of each group, by namespace.
type Reported<'a> = BTreeMap<NamespaceId, BTreeMap<GroupId, &'a GroupHome>>;

impl State {
    /// Creates a namespace that no other cluster ever writes to.
    pub(super) fn create_home_namespace(
        &mut self,
        spec: NamespaceSpec,
        options: NamespaceOptions,
        home: &str,
    ) -> Result<NamespaceInfo, Refusal> {
        let clusters = self.clusters();
        let named = clusters.iter().find(|(_, name)| *name == home);
        let Some((&cluster, _)) = named.or(clusters.iter().find(|(id, _)| id.to_string() == home))
        else {
            let names: Vec<&str> = clusters.values().map(String::as_str).collect();
            refuse!("there is no cluster `{home:.80}`; known clusters: {}", names.join(", "));
        };
        let existed = self.find_namespace(&spec.name).is_ok();
        let info = self.create_namespace(NamespaceSpec { synced: true, ..spec }, Some(options))?;
        let name = &info.spec.name;
        if !existed {
            self.set_home(name, Home { epoch: 1, cluster }, None)?;
        } else if self.home_of(info.id).is_none_or(|known| known.home.cluster != cluster) {
            refuse!(
                "namespace `{name}` exists, and its home is not `{home}`: change that with \
                 `flotilla namespace home {name} {home}`"
            );
        }
        Ok(info)
    }

    pub(super) fn set_home(
        &mut self,
        namespace: &str,
        home: Home,
        failed_over_from: Option<ClusterId>,
    ) -> Result<Done, Refusal> {
        let info = self.find_namespace(namespace)?;
        check_may_sync(namespace, info.options)?;
        if !info.spec.synced {
            refuse!(
                "namespace `{namespace}` is not synced, so it needs no home: run `flotilla \
                 namespace sync {namespace}` first"
            );
        }
        let level = self.map.lowest_peer_level().unwrap_or(self.map.level).min(self.map.level);
        if !level.has(Feature::Homes) {
            refuse!(
                "a home needs format level 2: upgrade every member of this cluster and of the \
                 linked ones first (see `flotilla status`)"
            );
        }
        let Some(name) = self.clusters().remove(&home.cluster) else {
            refuse!("cluster {} is not a peer of `{}`", home.cluster, self.settings.name);
        };
        if self.is_fenced(home.cluster) {
            refuse!("cluster `{name}` is fenced here, so it cannot become a home");
        }
        if !(1..=EPOCH_MAX).contains(&home.epoch) {
            refuse!("the epoch of a home must be between 1 and {EPOCH_MAX}");
        }
        let known = self.home_of(info.id);
        if let Some(later) = known.filter(|known| known.home > home) {
            refuse!(
                "another switchover has made `{}` the home of namespace `{namespace}` meanwhile",
                later.name
            );
        }
        let same = known.filter(|known| known.home == home);
        let failed_over_from = failed_over_from.or(same.and_then(|same| same.failed_over_from));
        // A failover to this cluster cancels a rewind that has not begun.
        let is_promoted = same.is_none() && home.cluster == self.settings.cluster;
        let stays = |it: &&NamespaceHome| !is_promoted || it.is_loading(self.map.incarnation);
        let discard = known.filter(stays).and_then(|known| known.discard);
        self.put_home(NamespaceHome { namespace: info.id, home, name, failed_over_from, discard });
        Ok(Done::Plain)
    }

    pub(super) fn order_discard(&mut self, name: &str, cut_off_ms: u64) -> Result<Done, Refusal> {
        let Some(known) = self.home_of(self.find_namespace(name)?.id).cloned() else {
            refuse!("namespace `{name}` has no home, so none of its writes were cut off");
        };
        if !self.durable.present_peers().any(|peer| peer.counts()) {
            refuse!("this cluster has no live peer that could refill namespace `{name}`");
        }
        if known.discard.is_none_or(|ordered| ordered.cut_off_ms < cut_off_ms) {
            let incarnation = Incarnation(self.durable.meta.incarnation.0.saturating_add(1));
            let discard = Some(Discard { incarnation, cut_off_ms });
            self.put_home(NamespaceHome { discard, ..known });
        }
        Ok(Done::Plain)
    }

    /// Adopts what the groups have learned from other clusters, and ends finished rewinds.
    pub(super) fn follow_homes(&mut self) {
        let reported = self.reported_homes();
        let (mut changed, mut moving) = (Vec::new(), BTreeMap::new());
        for (id, record) in &self.durable.namespaces {
            let groups = reported.get(id);
            // A rewind that has not begun needs a peer, or its order would stay for ever.
            let is_void = |home: &&NamespaceHome| {
                home.discard.is_some_and(|it| it.incarnation > self.durable.meta.incarnation)
                    && !self.durable.present_peers().any(|peer| peer.counts())
            };
            let void = record.home.as_ref().filter(is_void);
            let withdrawn = void.map(|home| NamespaceHome { discard: None, ..home.clone() });
            changed.extend(followed(record, groups).or(withdrawn));
            let state = self.home_status(record, groups).map(|status| status.state);
            if matches!(state, Some(HomeState::Opening | HomeState::Closing)) {
                let since_ms = self.live.homes_moving.get(id).copied();
                moving.insert(*id, since_ms.unwrap_or(self.live.now_ms));
            }
        }
        self.live.homes_moving = moving;
        changed.into_iter().for_each(|home| self.put_home(home));
    }

    pub(super) fn home_statuses(&self) -> Vec<HomeStatus> {
        let reported = self.reported_homes();
        let records = self.durable.namespaces.iter();
        records.filter_map(|(id, record)| self.home_status(record, reported.get(id))).collect()
    }

    fn has_lost_history(&self) -> bool {
        self.links().iter().any(|link| link.is_stopped_by(LinkReason::SenderRolledBack))
    }

    pub(super) fn home_problems(&self, lines: &mut Problems) {
        let (reported, clusters) = (self.reported_homes(), self.clusters());
        // The remedy depends on the other clusters' status: see `regions` in the topology crate.
        let mut namespaces: BTreeMap<String, Vec<&str>> = BTreeMap::new();
        for (id, record) in &self.durable.namespaces {
            let Some(status) = self.home_status(record, reported.get(id)) else { continue };
            let home = &status.name;
            let mut problem =
                |what| namespaces.entry(what).or_default().push(&record.info.spec.name);
            let since_ms = self.live.homes_moving.get(id).copied().unwrap_or(self.live.now_ms);
            let waited_ms = self.live.now_ms.saturating_sub(since_ms);
            let (is_stuck, seconds) = (waited_ms >= STUCK_MS, waited_ms / 1000);
            let awaited = status.waits_for.iter().filter_map(|id| clusters.get(id));
            let awaited = awaited.map(String::as_str).collect::<Vec<_>>().join("`, `");
            let (own, peers): (Vec<&CutOff>, Vec<_>) =
                status.cut_off.iter().partition(|it| it.cluster == self.settings.cluster);
            match status.state {
                HomeState::Loading => problem(
                    "answers LOADING: it keeps its copy, and fetches what differs from a peer"
                        .to_owned(),
                ),
                _ if !own.is_empty() => problem(
                    "accepts no writes here: this copy may hold writes that were cut off"
                        .to_owned(),
                ),
                HomeState::Opening if is_stuck && self.has_lost_history() => {
                    problem("accepts no writes: this cluster was wiped or restored".to_owned());
                }
                HomeState::Opening if is_stuck && !awaited.is_empty() => problem(format!(
                    "accepts no writes: this cluster has waited {seconds} s for `{awaited}` to \
                     confirm it as the home; check that the namespace exists there and that the \
                     links are live"
                )),
                HomeState::Opening | HomeState::Closing if is_stuck => problem(format!(
                    "has not moved to its home `{home}` for {seconds} s: some of its groups here \
                     have no leader, or wait for a full sync"
                )),
                _ if self.is_fenced(status.home.cluster) => {
                    problem(format!("accepts no writes here: its home `{home}` is fenced"));
                }
                _ => {}
            }
            for (id, name) in peers.iter().filter_map(|it| clusters.get_key_value(&it.cluster)) {
                let what = match self.was_lossless(*id, &status.namespace) {
                    true => "has yet to rejoin",
                    false => "may hold writes that were cut off",
                };
                problem(format!("has moved without `{name}`: that cluster {what}"));
            }
        }
        let line = |(what, names)| format!("{HOME_PROBLEM_PREFIX}`{}` {what}", join_names(names));
        lines.extend(namespaces.into_iter().map(line));
    }

    fn home_status(
        &self,
        record: &NamespaceRecord,
        groups: Option<&BTreeMap<GroupId, &GroupHome>>,
    ) -> Option<HomeStatus> {
        let known = record.home.as_ref()?;
        let groups: Vec<&GroupHome> =
            groups.into_iter().flat_map(|all| all.values().copied()).collect();
        let is_complete = groups.len() == record.info.spec.partitions as usize;
        let adopted = is_complete && groups.iter().all(|group| group.home == known.home);
        let state = match known.home.cluster == self.settings.cluster {
            _ if known.is_loading(self.durable.meta.incarnation) => HomeState::Loading,
            true if adopted && groups.iter().all(|group| group.open) => HomeState::Open,
            true => HomeState::Opening,
            false if adopted => HomeState::ReadOnly,
            false => HomeState::Closing,
        };
        let waits_for: BTreeSet<ClusterId> =
            groups.iter().flat_map(|group| &group.waits_for).copied().collect();
        let mut cut_off: BTreeMap<ClusterId, u64> = BTreeMap::new();
        for CutOff { cluster, at_ms } in groups.iter().flat_map(|group| &group.cut_off) {
            let latest = cut_off.entry(*cluster).or_default();
            *latest = (*latest).max(*at_ms);
        }
        let discarded = groups.iter().map(|group| group.discarded_ms).min();
        Some(HomeStatus {
            namespace: record.info.spec.name.clone(),
            home: known.home,
            name: known.name.clone(),
            state,
            waits_for: waits_for.into_iter().collect(),
            cut_off: cut_off
                .into_iter()
                .map(|(cluster, at_ms)| CutOff { cluster, at_ms })
                .collect(),
            discarded_ms: discarded.filter(|_| is_complete).unwrap_or(0),
        })
    }

    /// Of each group, the report of the replica that has applied the most.
    fn reported_homes(&self) -> Reported<'_> {
        let reports = self.durable.nodes.keys().filter_map(|node| self.report_of(node));
        let mut reported = Reported::new();
        for home in reports.flat_map(|report| &report.homes) {
            let is_current = home.incarnation == self.durable.meta.incarnation;
            // The retired parents of a split keep their home rows.
            let group = self.durable.groups.get(&home.group);
            let Some(group) = group.filter(|it| is_current && !self.is_in_staging(it.id)) else {
                continue;
            };
            let best = reported.entry(group.namespace).or_default().entry(group.id).or_insert(home);
            if home.applied > best.applied {
                *best = home;
            }
        }
        reported
    }

    pub(super) fn home_of(&self, namespace: NamespaceId) -> Option<&NamespaceHome> {
        self.durable.namespaces.get(&namespace)?.home.as_ref()
    }

    fn put_home(&mut self, home: NamespaceHome) {
        if let Some(record) = self.durable_mut().namespaces.get_mut(&home.namespace) {
            let moves = record.home.as_ref().is_none_or(|known| known.home != home.home);
            record.home = Some(home);
            if moves {
                let name = record.info.spec.name.clone();
                self.forget_past_lossless(&name);
            }
        }
    }

    /// The names of this cluster and its peers.
    pub(super) fn clusters(&self) -> BTreeMap<ClusterId, String> {
        let peers = self.durable.present_peers().map(|peer| (peer.id, peer.name.clone()));
        peers.chain([(self.settings.cluster, self.settings.name.clone())]).collect()
    }

    pub(super) fn is_fenced(&self, cluster: ClusterId) -> bool {
        let mut peers = self.durable.present_peers();
        peers.any(|peer| peer.id == cluster && peer.standing == Standing::Fenced)
    }
}

/// What the map should say after these reports, if that is a change.
fn followed(
    record: &NamespaceRecord,
    groups: Option<&BTreeMap<GroupId, &GroupHome>>,
) -> Option<NamespaceHome> {
    let (known, groups) = (record.home.as_ref(), groups?);
    let discard = known.and_then(|known| known.discard);
    let greatest = groups.values().max_by_key(|group| group.home)?;
    if known.is_none_or(|known| known.home < greatest.home) {
        let (namespace, home, name) = (record.info.id, greatest.home, greatest.name.clone());
        return Some(NamespaceHome { namespace, home, name, failed_over_from: None, discard });
    }
    let Discard { incarnation, cut_off_ms } = discard?;
    let refilled = groups.values().filter(|group| {
        group.incarnation >= incarnation && group.discarded_ms >= cut_off_ms && !group.rejoining
    });
    let is_done = refilled.count() == record.info.spec.partitions as usize;
    known.filter(|_| is_done).map(|known| NamespaceHome { discard: None, ..known.clone() })
}
