//! Batches from real files: how many are in flight, and what the scratch directory holds.

use super::*;
use crate::manifest::{RowFile, Snapshot};
use crate::point::Point;
use crate::store::{Access, Store};
use flotilla_group::messages::backup::SAVED_KINDS;
use flotilla_group::testing::{GROUP, Solo};
use flotilla_model::keys;
use flotilla_model::view::Rows;
use flotilla_topology::api::ClusterMap;
use flotilla_topology::ids::{ClusterId, LogId};
use flotilla_topology::routing::PrefixRule;
use serde_json::json;
use std::cell::RefCell;
use std::time::Duration;
use tempfile::TempDir;
use tokio::sync::Barrier;

/// Each key fills a batch.
const KEYS_PER_GROUP: usize = 3;

fn partitions(count: u32) -> Vec<(GroupId, SlotRange)> {
    (0..count).map(|it| (GroupId(100 + it), SlotRange::partition(it, count))).collect()
}

struct Backup {
    point: Point,
    scratch: TempDir,
    _files: TempDir,
}

impl Backup {
    async fn of(groups: u32) -> Backup {
        let (files, scratch) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        let (mut solo, groups) = (Solo::new(false), partitions(groups));
        for (_, slots) in &groups {
            let names = (0..).map(|it| format!("{it}:key"));
            let own = names.filter(|name| slots.contains(Routing::Key.slot(name.as_bytes())));
            for name in own.take(KEYS_PER_GROUP) {
                solo.line(&format!("SET {name} {}", "x".repeat(WEIGHT_MAX * 2 / 3)));
            }
        }
        let all = Replay::new(scratch.path()).unwrap();
        all.apply(GROUP, solo.log.iter().flat_map(|entry| entry.ops.clone())).unwrap();
        all.copy_to_children(GROUP, &groups).unwrap();
        let access = Access { create: true, cloud_role: false };
        let base = Store::open(files.path().to_str().unwrap(), access).unwrap();
        let settings = json!({
            "id": 1, "name": "default", "replicas": 1, "synced": false, "colocated": false,
            "publish": "local", "groups": [],
        });
        let mut namespace: Namespace = serde_json::from_value(settings).unwrap();
        for (group, slots) in groups {
            let source = all.rows(group);
            let rows = SAVED_KINDS.iter().flat_map(|kind| source.scan(keys::of_kind(*kind), false));
            let rows = rows.map(io::Result::unwrap).collect();
            let files = vec![RowFile::write(&base, format!("{group}"), rows).await.unwrap()];
            let position = LogId::default();
            namespace.groups.push(Snapshot { group, slots, position, time_ms: 0, rows: 0, files });
        }
        let (at_ms, namespaces, (stale, warnings)) =
            (solo.wall_ms, vec![namespace], Default::default());
        let point = Point {
            id: 1,
            at_ms,
            current_ms: at_ms,
            stale,
            namespaces,
            base,
            log: None,
            is_partial: false,
            warnings,
        };
        Backup { point, scratch, _files: files }
    }

    async fn waves(&self, parallel: usize) -> Result<Waves> {
        let map = Arc::new(ClusterMap::new(ClusterId(1), "east"));
        Waves::open(&self.point, self.scratch.path(), (map, Some(parallel)), &|_, _, _| {}).await
    }

    fn batches(&self, groups: u32, routing: Routing) -> Batches {
        let (source, at_ms) = (self.point.namespaces[0].clone(), self.point.at_ms);
        let (prefix, groups) = (Bytes::new(), partitions(groups));
        Batches { source, at_ms, prefix, expired_ms: 0, groups, routing }
    }
}

fn by_prefix() -> Routing {
    Routing::Prefix(PrefixRule::new(b':', 1).unwrap())
}

#[tokio::test]
async fn four_times_the_groups_take_no_more_round_trips() {
    for groups in [4, 16] {
        let backup = Backup::of(groups).await;
        let waves = backup.waves(groups as usize).await.unwrap();
        // A round trip ends only when every group has a batch in flight.
        let (barrier, round_trips) = (Barrier::new(groups as usize), Cell::new(0));
        let send = async |_| {
            let is_counted = barrier.wait().await.is_leader();
            round_trips.set(round_trips.get() + usize::from(is_counted));
            Ok(())
        };
        let batches = backup.batches(groups, Routing::Key);
        let sent = tokio::time::timeout(Duration::from_secs(60), batches.each(&waves, send)).await;
        sent.expect("all groups load at once").unwrap();
        assert_eq!(round_trips.get(), KEYS_PER_GROUP);
    }
}

#[tokio::test]
async fn every_target_gets_the_same_batches_from_any_waves_and_several_at_once() {
    let backup = Backup::of(6).await;
    for (groups, routing) in
        [(1, Routing::Key), (4, Routing::Key), (12, Routing::Key), (5, by_prefix())]
    {
        let mut runs = Vec::new();
        for parallel in [6, 2, 1] {
            let waves = backup.waves(parallel).await.unwrap();
            assert_eq!(waves.of(&backup.point.namespaces[0]).len() > 1, parallel < 6);
            let (sent, busy) = (RefCell::new(Vec::new()), RefCell::new(BTreeSet::new()));
            let most = Cell::new(0);
            let send = async |batch: Batch| {
                assert!(busy.borrow_mut().insert(batch.group), "one batch at a time");
                most.set(most.get().max(busy.borrow().len()));
                assert_eq!(std::fs::read_dir(backup.scratch.path()).unwrap().count(), 1);
                tokio::time::sleep(Duration::from_millis(if parallel == 6 { 100 } else { 0 }))
                    .await;
                busy.borrow_mut().remove(&batch.group);
                let slots = partitions(groups)[batch.index].1;
                assert!(batch.keys().all(|key| slots.contains(routing.slot(key))));
                sent.borrow_mut().push((batch.group, batch.number, batch.checksum));
                Ok(())
            };
            let counts = backup.batches(groups, routing).each(&waves, send).await.unwrap();
            assert_eq!(counts.iter().sum::<u64>(), 6 * KEYS_PER_GROUP as u64);
            assert!(most.get() <= parallel && (most.get() > 1 || groups == 1 || parallel < 6));
            let mut sent = sent.take();
            sent.sort_by_key(|(group, ..)| *group);
            runs.push(sent);
        }
        assert!(runs.iter().all(|run| *run == runs[0]), "{runs:?}");
    }
}

#[tokio::test]
async fn a_wave_has_only_its_own_rows_and_a_later_file_is_checked_before_the_first() {
    let backup = Backup::of(4).await;
    let waves = backup.waves(1).await.unwrap();
    for (wanted, _) in partitions(4) {
        let replay = waves.with(wanted).await.unwrap();
        for (group, _) in partitions(4) {
            let keys = replay.rows(group).scan(keys::of_kind(keys::HEAD), false).count();
            assert_eq!(keys, if group == wanted { KEYS_PER_GROUP } else { 0 });
        }
    }
    backup.point.base.write("103", "damaged".into()).await.unwrap();
    let error = backup.waves(1).await.err().unwrap().to_string();
    assert!(error.contains("103"), "{error}");
}
