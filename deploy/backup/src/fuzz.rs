//! Fuzz targets for the files of backups.

use crate::archive::{Catalog, Part, Segment};
use crate::file;
use crate::lineage::Child;
use crate::manifest::{self, Manifest, Namespace, RowFile, Snapshot};
use bytes::Bytes;
use flotilla_base::checked_json;
use flotilla_base::codec::DecodeError;
use flotilla_base::fuzz::Target;
use flotilla_group::messages::backup::Position;
use flotilla_topology::api::ClusterMap;
use flotilla_topology::ids::{ClusterId, GroupId, Incarnation, NamespaceId};
use flotilla_topology::routing::{PrefixRule, Routing};
use flotilla_topology::slot::SlotRange;
use serde::Serialize;

const REFUSED: DecodeError = DecodeError { expected: "a valid file", offset: 0 };

/// All formats of this crate.
pub fn targets() -> Vec<Target> {
    let rows = vec![("key".into(), "value".into())];
    let parts = vec![Part { chain: 1, end: Position::default(), entries: Vec::new() }];
    let segment = Segment { archive: 1, number: 300, complete_ms: 1 << 40, parts };
    let mut catalog = Catalog::new(1, &ClusterMap::new(ClusterId(1), "east"));
    catalog.start_chain(GroupId(1), "default", Position::default());
    let mut split = catalog.clone();
    let child = |index: u32| Child {
        group: GroupId(2 + index),
        slots: SlotRange::partition(index, 2),
        start: Position::default(),
    };
    split.split_chain(1, &[0, 1].map(child));
    vec![
        Target::new("backup-rows", vec![rows], manifest::decode_rows, |it| {
            manifest::encode_rows(it)
        })
        .sealed(),
        Target::new("backup-segment", vec![segment], Segment::decode_body, Segment::encode_body),
        json("backup-manifest", sample_manifest(), Manifest::decode),
        json("backup-catalog", catalog, Catalog::decode),
        json("backup-catalog-split", split, Catalog::decode),
    ]
}

/// Mutates the JSON, and gives it a valid checksum.
pub fn json<T: Serialize + PartialEq + 'static>(
    name: &'static str,
    sample: T,
    decode: fn(&[u8]) -> Result<T, String>,
) -> Target {
    let read = move |json: &Bytes| {
        let file = json.starts_with(b"{\n").then(|| checked_json::add(json));
        file.and_then(|file| decode(&file).ok()).ok_or(REFUSED)
    };
    let write = |value: &T| serde_json::to_vec_pretty(value).expect("all keys are strings").into();
    Target::new(name, vec![sample], read, write)
}

fn sample_manifest() -> Manifest {
    let files = vec![RowFile { name: "rows/a.rows".into(), bytes: 30, sha256: "00".into() }];
    let (group, slots, position) = (GroupId(1), SlotRange::ALL, Default::default());
    let namespace = Namespace {
        id: NamespaceId(1),
        name: "default".into(),
        replicas: 3,
        synced: false,
        colocated: true,
        publish: Default::default(),
        routing: PrefixRule::new(b':', 2).map_or(Routing::Key, Routing::Prefix),
        expiration: flotilla_topology::policy::Expiration::Local,
        home: Some("west".into()),
        failover: Some(Default::default()),
        history: None,
        stale_since_ms: Some(3),
        defects: vec!["has an unfinished restore".into()],
        before_rewind: Some(crate::manifest::BeforeRewind {
            incarnation: Incarnation(2),
            missing_groups: vec![GroupId(1)],
        }),
        placement: None,
        max_bytes: Some(1 << 30),
        groups: vec![Snapshot { group, slots, position, time_ms: 5, rows: 1, files }],
        split_into: Vec::new(),
    };
    Manifest {
        directories: Default::default(),
        format: file::VERSION,
        id: 7,
        cluster: ClusterId(1),
        cluster_name: "east".into(),
        standalone: Some(1 << 50),
        incarnation: Incarnation(1),
        namespaces: vec![namespace],
        left_out: vec!["cache".into()],
        users: Some(Default::default()),
    }
}
