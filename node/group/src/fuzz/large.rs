//! Fuzz targets for the rows of large writes.

use flotilla_base::fuzz::Target;
use flotilla_model::Type;
use flotilla_model::staged::{Change, Install, Staged, decode_piece, encode_piece};
use flotilla_topology::slot::Slot;
use flotilla_topology::stamp::Stamp;

pub(super) fn staged() -> Staged {
    Staged { pieces: 300, count: 70_000, ..Staged::new(Slot(5), Stamp::ZERO, Type::Hash) }
}

pub(super) fn targets() -> Vec<Target> {
    let removal = Change::removal("g".into(), Vec::new());
    let piece = vec![Change::write("f".into(), "v".into(), 1 << 40), removal];
    let install = Install { key: "k".into(), staged: staged(), stamp: Stamp::ZERO, next: 200 };
    vec![
        Target::new("large-piece", vec![piece], decode_piece, |it| encode_piece(it)),
        Target::new("large-install", vec![install], Install::decode, Install::encode),
    ]
}
