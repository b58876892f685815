//! Shared consumer groups in a backup or an export. A copy does not say which cluster wrote an
//! entry, so it gets each group with one position and what it carries (see `carried`).

use super::image::GroupImage;
use super::rows::{self, Group, Value};
use super::stream::Stream;
use crate::txn::{EvalContext, Txn};
use bytes::Bytes;
use flotilla_model::keys::order::Span;
use flotilla_model::types::stream::is_of_shared_group;
use flotilla_model::view::{Overlay, Rows, View};
use flotilla_model::{Head, Synced, Type, synced};
use flotilla_topology::ids::{ClusterId, Incarnation, Origin};
use flotilla_topology::policy::Policy;
use flotilla_topology::slot::{Slot, SlotRange};
use flotilla_topology::stamp::Stamp;
use std::collections::BTreeMap;
use std::io;

/// The names and values that replace all elements of a stream but its entries in a copy. `None` if
/// the stored ones can be copied as they are.
pub(crate) fn portable_stream_elements(
    stored: &dyn Rows,
    (slot, name, head): (Slot, &Bytes, &Head),
    at_ms: u64,
) -> io::Result<Option<BTreeMap<Bytes, Bytes>>> {
    let since = synced::unstamped(stored)?;
    let context = EvalContext {
        origin: Origin { cluster: ClusterId(0), incarnation: Incarnation(0) },
        slots: SlotRange::ALL,
        synced: Synced::Since(since),
        stamp: Stamp::ZERO,
        now_ms: at_ms,
        applied_clock_ms: at_ms,
        forgotten_ms: 0,
        chance: 0,
    };
    let (mut with_home, mut overlay) = (Policy::UNRESTRICTED, Overlay::new());
    // The rows do not say whether there is a home, whose groups must keep their position.
    with_home.has_home = true;
    let txn = Txn::new(View::new(stored, &mut overlay), context).with_policy(&with_home);
    let stream = Stream { key: txn.open(name.clone(), slot, Some(head.clone()))? };
    if stream.key.ty != Some(Type::Stream) {
        return Ok(None);
    }
    let (mut elements, mut groups, mut differs) = (BTreeMap::new(), Vec::new(), false);
    for element in stream.raw(&txn, Span::before(Bytes::from_static(rows::ENTRIES)), false) {
        let (name, value) = element?;
        differs |= is_of_shared_group(&name);
        if name.starts_with(rows::SHARES) {
            elements.insert(name, value);
        }
    }
    for group in stream.named::<Group>(&txn, rows::GROUPS) {
        let (name, state) = group?;
        let written = stream.written(&txn, &rows::name(rows::GROUPS, &name))?;
        differs |= !since.is_zero() && written == since;
        groups.push((name, state));
    }
    if !differs {
        return Ok(None);
    }
    if elements.is_empty() {
        // Only a share keeps an empty stream without groups in existence.
        elements.insert(rows::share_name(context.origin), rows::CounterShare::default().encode());
    }
    for (name, state) in groups {
        let unlimited = &mut |_: usize| io::Result::Ok(());
        let image = GroupImage::read(&txn, &stream, (&name[..], state), unlimited)?;
        elements.extend(image.elements(&name));
    }
    Ok(Some(elements))
}
