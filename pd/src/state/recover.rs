//! Rebuilds a lost PD store from a cluster map; every node keeps the latest map in `map.json`.
//!
//! A map does not contain all of PD's state. The rest is filled in so that no new id can be
//! mistaken for an old one: counters resume far above the values in the map, and whatever cannot be
//! derived must be reported again. The exception is the next group id, which the map records
//! exactly, because nodes use it to decide which groups to drop.

use super::durable::{Counters, Durable, GroupRecord, Meta, NamespaceRecord, NodeRecord};
use super::durable::{LoadError, SyncerRecord};
use super::links::{Gone, PeerRecord};
use super::schedule::operations::Schedule;
use super::users::UsersRecord;
use super::{REVISIONS_PER_LIFE, Settings};
use flotilla_topology::api::{ClusterMap, GroupInfo, NodeInfo, PeerCluster, SyncerInfo};
use flotilla_topology::ids::{ClusterId, Epoch, GroupId, NamespaceId};
use flotilla_topology::policy::SplitPhase;
use std::collections::BTreeMap;

/// How many ids are skipped, because they may have been allocated after the map was written.
const MARGIN: u64 = 1 << 20;
/// The same for namespaces, whose ids are smaller.
const NAMESPACES_MARGIN: u32 = 1 << 10;

/// The rebuilt state, and notes about it for the operator.
pub fn recovered(
    map: &ClusterMap,
    settings: &Settings,
) -> Result<(Durable, Vec<String>), LoadError> {
    if map.cluster != settings.cluster {
        return Err(LoadError::OtherCluster {
            found: map.cluster,
            found_name: map.name.clone(),
            configured: settings.cluster,
        });
    }
    map.check_level().map_err(LoadError::Map)?;
    if map.next_group == GroupId(0) {
        let why = "it was written by an older release, which did not record the next group id";
        return Err(LoadError::Map(why.to_owned()));
    }
    let durable = Durable {
        positions: Default::default(),
        meta: Meta {
            format: u32::from(map.level.0),
            cluster: map.cluster,
            name: map.name.clone(),
            incarnation: map.incarnation,
            rejoined: map.incarnation > settings.incarnation,
            pds: Vec::new(),
        },
        counters: counters(map),
        nodes: map.nodes.iter().map(|info| node(info, map)).collect(),
        schedule: Schedule::recovered(map, next_epoch(map)),
        syncers: map.syncers.iter().map(syncer).collect(),
        namespaces: namespaces(map)?,
        groups: map.groups.iter().map(|info| (info.id, group(info, map))).collect(),
        peers: peers(map, settings),
        users: UsersRecord { lost_version: map.users_version, ..UsersRecord::default() },
        votes: Default::default(),
        definitions: Default::default(),
    };
    durable.check().map_err(|error| LoadError::Map(error.to_string()))?;
    let lines = vec![
        format!(
            "recovered from map epoch {}: {} nodes, {} syncers, {} namespaces with {} groups, {} \
             linked clusters",
            map.epoch,
            map.nodes.len(),
            map.syncers.len(),
            map.namespaces.len(),
            map.groups.len(),
            map.peers.len()
        ),
        "a map does not record syncer assignments: all groups are reassigned, and links resume \
         within seconds"
            .to_owned(),
        "a map does not record removed clusters: re-add any that are in the topology file but not \
         in the map with `flotilla link add NAME`; they start fenced"
            .to_owned(),
        "if PD then reports that a node hosts a replica it never allocated, that node's map.json \
         is newer: recover again from that file, with an empty store"
            .to_owned(),
    ];
    Ok((durable, lines))
}

fn counters(map: &ClusterMap) -> Counters {
    let voters = map
        .groups
        .iter()
        .flat_map(|group| group.replicas.iter().chain(&group.birth).chain(&group.former));
    let learners = map.groups.iter().flat_map(|group| &group.learners);
    let replica = voters.map(|r| r.id.0).chain(learners.map(|l| l.id.0)).max().unwrap_or(0);
    let namespace = map.namespaces.iter().map(|ns| ns.id.0).max().unwrap_or(0);
    Counters {
        namespace: namespace.saturating_add(NAMESPACES_MARGIN),
        group: map.next_group.0,
        replica: replica + MARGIN,
        syncer_life: 1,
        epoch: next_epoch(map),
        life: map.revision / REVISIONS_PER_LIFE,
        bootstrapped: true,
        mesh: map.mesh_version + MARGIN,
    }
}

fn next_epoch(map: &ClusterMap) -> Epoch {
    Epoch(map.epoch.0 + MARGIN)
}

/// Keeps the node's directory id: a node that has lost its directory must not vote as its old
/// replicas.
fn node(info: &NodeInfo, map: &ClusterMap) -> (String, NodeRecord) {
    let directory = map.directories.get(&info.name).copied().unwrap_or_default();
    let info = NodeInfo { alive: false, ..info.clone() };
    (info.name.clone(), NodeRecord { info, directory, witnessed: None, disk_full: false })
}

fn syncer(info: &SyncerInfo) -> (String, SyncerRecord) {
    (info.name.clone(), SyncerRecord { info: SyncerInfo { alive: false, ..info.clone() }, life: 0 })
}

fn namespaces(map: &ClusterMap) -> Result<BTreeMap<NamespaceId, NamespaceRecord>, LoadError> {
    let mut all = BTreeMap::new();
    for info in &map.namespaces {
        let ours = map.groups_of(info.id);
        let Some(first_group) = ours.clone().map(|group| group.id).min() else {
            return Err(LoadError::Map(format!("namespace `{}` has no groups", info.spec.name)));
        };
        if ours.count() != info.spec.partitions as usize {
            let why = format!("namespace `{}` lacks some of its groups", info.spec.name);
            return Err(LoadError::Map(why));
        }
        let home = map.home_of(info.id).cloned();
        let mut info = info.clone();
        // A later map may have swapped the groups. A pause with the old attempt thaws no parent
        // that was frozen since, and PD ends it according to what the nodes report.
        if let Some(split) = &mut info.options.split
            && split.phase == SplitPhase::Copying
        {
            split.phase = SplitPhase::Pausing;
        }
        all.insert(
            info.id,
            NamespaceRecord {
                info,
                first_group,
                home,
                forced_policy: None,
                split_home: None,
                former_groups: Vec::new(),
            },
        );
    }
    Ok(all)
}

fn group(info: &GroupInfo, map: &ClusterMap) -> GroupRecord {
    GroupRecord {
        id: info.id,
        namespace: info.namespace,
        slots: info.slots,
        birth: info.birth.clone(),
        replicas: info.replicas.clone(),
        former: info.former.clone(),
        preferred_leader: info.preferred_leader.clone(),
        forced: map.recoveries.iter().find(|order| order.group == info.id).copied(),
        tenure: None,
        // Higher than any earlier assignment epoch, even after a second recovery.
        tenures: next_epoch(map).0 * 1024,
    }
}

/// The map's peers. Those listed only in the topology file are recorded as removed, because rows
/// may have been garbage-collected without waiting for them.
fn peers(map: &ClusterMap, settings: &Settings) -> BTreeMap<ClusterId, PeerRecord> {
    let listed = |id| settings.peers.iter().any(|peer| peer.id == id);
    let known = |id| map.peer(id).is_some();
    let present = map.peers.iter().map(|peer| PeerRecord {
        peer: PeerCluster { overdue: false, ..peer.clone() },
        added: !listed(peer.id),
        // The map does not say who has requested the last full sync.
        operator_merge: Some(peer.merge_epoch).filter(|epoch| *epoch > 0),
        level: map.peer_levels.get(&peer.id).copied(),
        ..PeerRecord::default()
    });
    let removed = settings.peers.iter().filter(|peer| !known(peer.id)).map(|peer| PeerRecord {
        peer: peer.clone(),
        gone: Some(Gone::Removed),
        ..PeerRecord::default()
    });
    present.chain(removed).map(|record| (record.peer.id, record)).collect()
}
