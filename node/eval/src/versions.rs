//! The rows with the ledgers of a namespace's function libraries and indexes, by which PD
//! replicates those between clusters.
//!
//! Only the first group of a synced namespace has them, from format level 3. They do not depend on
//! PD's option, and are neither shipped nor restored from a backup.

use crate::EvalContext;
use crate::txn::corrupt;
use bytes::Bytes;
use flotilla_definitions::messages::Kind;
use flotilla_definitions::{Contents, Ledger, fingerprint};
use flotilla_model::Parts;
use flotilla_model::index::{Catalog, Definition};
use flotilla_model::view::{Rows, View};
use flotilla_topology::features::Feature;
use flotilla_topology::policy::Policy;
use std::io;

/// Kind 0x71 (definitions), subkind 5.
fn row(kind: Kind) -> &'static [u8] {
    match kind {
        Kind::Library => &[0x71, 5, 0],
        Kind::Index => &[0x71, 5, 1],
    }
}

/// Whether this group has ledgers.
pub fn are_kept(policy: &Policy, at: &EvalContext) -> bool {
    policy.level.has(Feature::Definitions) && at.synced.is_on() && at.slots.first.0 == 0
}

/// The stored ledger, or an empty one.
pub fn read(rows: &dyn Rows, kind: Kind) -> io::Result<Ledger> {
    let ledger = rows.get(row(kind))?.map(|row| Ledger::decode(&row)).transpose();
    Ok(ledger.map_err(corrupt)?.unwrap_or_default())
}

/// Replaces the ledger in the current entry.
pub fn write(view: &mut View<'_>, kind: Kind, ledger: &Ledger) {
    view.put(Bytes::from_static(row(kind)), ledger.encode(), Parts::NONE);
}

/// The name of an index in a ledger. No two indexes have the same.
pub fn index_name(definition: &Definition) -> String {
    definition.name.escape_ascii().to_string()
}

/// The fingerprints of a catalog's indexes.
pub fn index_contents(catalog: &Catalog) -> Contents {
    let definitions = catalog.indexes.iter().map(|index| &index.definition);
    definitions.map(|it| (index_name(it), fingerprint(&it.to_wire()))).collect()
}
