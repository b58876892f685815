//! Fuzz targets for what an exporter reads from its directory.

use crate::directory::{Export, VERSION};
use crate::files::Name;
use crate::format::Format;
use crate::output::{Cursor, State};
use bytes::Bytes;
use flotilla_backup::from_json_of;
use flotilla_backup::fuzz::json;
use flotilla_base::codec::DecodeError;
use flotilla_base::fuzz::Target;
use flotilla_topology::ids::{ClusterId, GroupId, NamespaceId};
use flotilla_topology::slot::SlotRange;

/// All formats that this crate parses.
pub fn targets() -> Vec<Target> {
    let export = Export {
        format: VERSION,
        id: 7,
        files: Format::Jsonl,
        cluster: ClusterId(1),
        cluster_name: "east".into(),
        directories: [3, 1 << 50].into(),
        namespace: NamespaceId(1),
        namespace_name: "default".into(),
        groups: [GroupId(2)].into(),
    };
    let groups = [(GroupId(2), Cursor::new(SlotRange::ALL, Default::default(), 5))].into();
    let state = State { format: VERSION, last_seq: 900, groups, ..State::default() };
    let name = Name { first: 1, last: 900, snapshot: true, format: Format::Parquet };
    let parse = |text: &Bytes| {
        let name = std::str::from_utf8(text).ok().and_then(Name::parse);
        name.ok_or(DecodeError { expected: "the name of a data file", offset: 0 })
    };
    vec![
        json("export-json", export, |file| from_json_of(VERSION, file)),
        json("export-state", state, |file| from_json_of(VERSION, file)),
        Target::new("export-name", vec![name], parse, |name| name.to_string().into()),
    ]
}
