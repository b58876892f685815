//! Fuzz targets for the home row and the shipped statement.

use crate::fuzz::sample;
use crate::sync::full::import_request::{OpenFullSync, SyncSnapshotMeta};
use crate::sync::home::{HomeRow, Statement};
use flotilla_base::fuzz::Target;
use flotilla_topology::api::Home;
use flotilla_topology::ids::{ClusterId, Incarnation};

pub(super) fn targets() -> Vec<Target> {
    let home = Home { epoch: 300, cluster: ClusterId(2) };
    let statement = Statement { home, name: "west".to_owned() };
    let mut row = HomeRow::new(statement.clone(), Incarnation(2));
    (row.open_in, row.discarded_by) = (Some(Incarnation(2)), sample::stamp(8, 2));
    row.cut_off.insert(ClusterId(4), 900);
    row.judged.insert(ClusterId(4));
    let merge = OpenFullSync {
        id: 99,
        cut: SyncSnapshotMeta { home: Some(Box::new(row.clone())), ..sample::cut() },
    };
    vec![
        Target::new("home statement", vec![statement], |b| Statement::decode(b), Statement::encode),
        Target::new("home row", vec![row], |b| HomeRow::decode(b), HomeRow::encode).sealed(),
        Target::new(
            "open merge with home",
            vec![merge],
            |b| OpenFullSync::decode(b),
            OpenFullSync::encode,
        )
        .sealed(),
    ]
}
