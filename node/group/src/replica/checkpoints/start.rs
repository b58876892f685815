//! Recognises the log entry with which a rewind starts.

use crate::sync::home::{HomeRow, LocalRow};
use crate::sync::incarnation::IncarnationState;
use flotilla_model::entry::RowOp;
use flotilla_model::keys;
use flotilla_model::view::{Overlay, Rows, View};
use flotilla_topology::ids::Incarnation;

/// The rewind that an entry starts, if any. Only `rewind::begin` writes the home row and sets the
/// applied incarnation back. It does so in every release, so the leader's release does not matter.
#[inline]
pub(crate) fn rewind_started_by(ops: &[RowOp]) -> Option<Incarnation> {
    let applied = IncarnationState::decode(written(ops, keys::LIFE)?).ok()?;
    let home = HomeRow::decode(written(ops, keys::HOME)?).ok()?;
    (applied.life < home.incarnation).then_some(home.incarnation)
}

/// The new value of the only row of a kind. An entry's rows are sorted, and those of keys come first.
fn written(ops: &[RowOp], kind: u8) -> Option<&[u8]> {
    for op in ops.iter().rev() {
        match op {
            RowOp::Put { key, value, .. } if key[..] == [kind] => return Some(&value[..]),
            RowOp::Put { key, .. } | RowOp::Delete { key } if key.first() < Some(&kind) => break,
            _ => {}
        }
    }
    None
}

/// Whether the next entries may start a rewind. This only selects the thread that applies them.
pub(crate) fn expects_rewind(rows: &dyn Rows, incarnation: Incarnation) -> bool {
    let mut overlay = Overlay::new();
    let view = View::new(rows, &mut overlay);
    LocalRow::read(&view).is_ok_and(|local| local.is_cut_off())
        || matches!(IncarnationState::read(&view), Ok(Some(applied)) if applied.life < incarnation)
}
