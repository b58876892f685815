//! The fuzz target for the ledger rows of function libraries and indexes.

use flotilla_base::fuzz::Target;
use flotilla_definitions::Ledger;

pub(super) fn target() -> Target {
    let versions = [("a".into(), (5, 4, Some(9)).into()), ("b".into(), (6, 0, None).into())];
    let ledger = Ledger { versions: versions.into(), forgotten_ms: 3, unfinished: Some(7) };
    Target::new("ledger of definitions", vec![ledger], |b| Ledger::decode(b), Ledger::encode)
}
