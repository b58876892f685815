//! How the element of a string holds the [`Layers`] of a HyperLogLog. Needs format level 4.
//!
//! The register has the encoded layers, under the timestamp of the last addition. A reset of the
//! origin [`LAYERS`] marks that, so no value of a client can pass for layers. The mark comes and
//! goes with the register, and is never garbage.
//!
//! A plain register replaces the layers that started before it. If a later layer remains, that is
//! the value, and the plain register becomes a layer too if it holds a sketch. Counter totals are
//! ignored while a layer is visible, as with any value that is not a number.

use super::reserved::{LAYERS, Part};
use super::{Element, Register};
use crate::floor::Floor;
use crate::hyperloglog::{Layers, Sketch};
use flotilla_topology::stamp::Stamp;

/// A longer sketch may be stored in chunks.
const INLINE_BYTES: usize = 32 << 10;
/// The register then holds a summary of this size...
const SUMMARY_BYTES: usize = 44;
/// ...which has the highest byte of the string's length, 0 or 1, at this offset.
const SUMMARY_LENGTH_AT: usize = 32;

/// The sketch in a plain register. One cluster may hold a large string whole and another its
/// summary, and both must join alike, so neither counts.
fn sketch_in(register: &Register) -> Option<Sketch> {
    let value = register.value.as_ref()?;
    let may_be_summary = value.len() == SUMMARY_BYTES && value[SUMMARY_LENGTH_AT] <= 1;
    if may_be_summary || value.len() > INLINE_BYTES { None } else { Sketch::read(value) }
}

impl Element {
    /// Whether the register holds the layers of a HyperLogLog, visible or not. Its bytes are then
    /// not the value: use [`Element::value`].
    #[inline]
    pub fn has_layers(&self) -> bool {
        self.resets.iter().any(|reset| reset.slot == LAYERS)
    }

    /// The layers that are visible under the key tombstone `floor`, if there are any.
    #[inline]
    pub fn layers(&self, floor: Floor) -> Option<Layers> {
        let mut layers = self.stored_layers().filter(|_| self.permanent_removal().is_none())?;
        layers.trim(floor);
        layers.last_addition().is_some().then_some(layers)
    }

    /// The timestamps of the first and the last write of each layer, or of the plain register.
    pub fn spans(&self) -> Vec<(Stamp, Stamp)> {
        match self.stored_layers() {
            Some(layers) => layers.spans().collect(),
            None => self.register.iter().map(|it| (it.stamp, it.stamp)).collect(),
        }
    }

    /// Adds to a HyperLogLog, and overwrites all counter totals. A visible plain value becomes the
    /// layer that starts at its timestamp, in every cluster alike; `members` must include its own.
    pub fn add_to_layers(&mut self, stamp: Stamp, members: Sketch, floor: Floor) {
        let mut layers = match (self.stored_layers(), &self.register) {
            (Some(layers), _) => layers,
            (None, Some(plain)) => Layers::of_string(plain.stamp, Some(&Sketch::empty())),
            (None, None) => Layers::default(),
        };
        layers.add(stamp, &members, floor);
        self.write(stamp, None);
        self.put_layers(&layers);
    }

    /// Whether the layers, if it has any, can be read and agree with the register and the mark.
    #[inline]
    pub(crate) fn has_valid_layers(&self) -> bool {
        let Some(found) = self.resets.iter().find(|it| it.slot == LAYERS) else { return true };
        *found == Part::Layers(found.stamp).to_reset()
            && self
                .register
                .as_ref()
                .is_some_and(|it| it.stamp == found.stamp && it.expires_ms == 0)
            && self.stored_layers().and_then(|it| it.last_addition()) == Some(found.stamp)
    }

    /// Reduces the layers to the only one that a command changes.
    pub(crate) fn keep_written_layer(&mut self) {
        self.change_layers(|layers| {
            layers.keep_newest(1);
            // Other clusters got the registers of the base row from the entries that raised them.
            layers.restore(&Layers::default());
        });
    }

    /// Whether it has layers whose other registers are in a [base row](crate::chunks::base_row).
    #[inline]
    pub fn needs_base_row(&self) -> bool {
        self.base_row_bytes().is_some()
    }

    /// The size of the registers in that base row.
    #[inline]
    pub fn base_row_bytes(&self) -> Option<usize> {
        Layers::base_bytes(self.register.as_ref().filter(|_| self.has_layers())?.value.as_deref()?)
    }

    /// The start of the oldest visible layer, and the last addition to any visible one.
    #[inline]
    pub(super) fn visible_span(&self, floor: Floor) -> Option<(Stamp, Stamp)> {
        let layers = self.layers(floor)?;
        let (start, _) = layers.spans().next()?;
        Some((start, layers.last_addition()?))
    }

    #[inline]
    pub(crate) fn stored_layers(&self) -> Option<Layers> {
        if !self.has_layers() {
            return None;
        }
        Layers::decode(self.register.as_ref()?.value.as_ref()?)
    }

    /// Removes the register, with its mark.
    #[inline]
    pub(super) fn clear_register(&mut self) {
        self.drop_reset(LAYERS);
        self.register = None;
    }

    /// Replaces the register. None is left if there is no layer.
    pub(crate) fn put_layers(&mut self, layers: &Layers) {
        self.clear_register();
        if let Some(stamp) = layers.last_addition() {
            self.register = Some(Register::new(stamp, Some(layers.encode())));
            self.put_part(Part::Layers(stamp));
        }
    }

    /// Changes the layers, if it has any.
    #[inline]
    pub(crate) fn change_layers(&mut self, change: impl FnOnce(&mut Layers)) {
        let Some(before) = self.stored_layers() else { return };
        let mut after = before.clone();
        change(&mut after);
        if after != before {
            self.put_layers(&after);
        }
    }

    /// Takes the register out, as layers. A plain one stays if it replaces all layers of `other`.
    fn take_for_join(&mut self, other: &[(Stamp, Stamp)]) -> Option<Layers> {
        let layers = match (self.stored_layers(), &self.register) {
            (Some(layers), _) => layers,
            (None, Some(plain)) if !self.has_layers() => {
                if other.iter().all(|(start, _)| *start < plain.stamp) {
                    return None;
                }
                Layers::of_string(plain.stamp, sketch_in(plain).as_ref())
            }
            (None, _) => Layers::default(),
        };
        self.clear_register();
        Some(layers)
    }

    /// [`Element::join`], if either side has layers.
    #[cold]
    pub(super) fn join_layered(mut self, mut other: Element) -> Element {
        let (our_spans, their_spans) = (self.spans(), other.spans());
        let both = self.take_for_join(&their_spans).zip(other.take_for_join(&our_spans));
        let mut joined = self.join(other);
        if let Some((ours, theirs)) = both {
            joined.put_layers(&ours.join(theirs));
        }
        joined
    }

    /// [`Element::next_to`], if either side has layers. A layer is tested like a counter total. So
    /// is a plain register, since it would become a layer rather than lose to a later one.
    #[cold]
    pub(super) fn next_to_layered(&self, theirs: &Element, had: &dyn Fn(Stamp) -> bool) -> Element {
        let spans = theirs.spans();
        let stays = |start: Stamp, last: Stamp| match spans.iter().find(|it| it.0 == start) {
            Some((_, known)) => last <= *known || !had(last),
            None => !had(start),
        };
        let [our_totals, their_totals] = [self, theirs].map(|element| {
            let mut totals = element.clone();
            totals.clear_register();
            totals
        });
        let mut kept = our_totals.next_to(&their_totals, had);
        match self.stored_layers() {
            Some(mut layers) => {
                layers.retain(stays);
                kept.put_layers(&layers);
            }
            None => kept.register = self.register.clone().filter(|it| stays(it.stamp, it.stamp)),
        }
        if kept == *self { kept } else { kept.join(theirs.without_key_parts()) }
    }
}

#[cfg(test)]
mod tests;
