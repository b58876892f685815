//! Decides whether the child of a split continues its parent's link, or starts with a full sync.

use super::{LinkStart, Outbound};
use crate::wire::SUCCESSION_VERSION;
use flotilla_group::sync::succession::Succession;
use flotilla_topology::features::Feature;
use flotilla_topology::ids::{LogId, Origin};

impl LinkStart {
    /// The succession, if the peer may still lack it. Cursors are kept per incarnation, so it means
    /// nothing in a later one. A full sync that has begun must finish.
    pub(super) fn succession_for(&self, own: Origin) -> Option<Succession> {
        let had = self.had.as_ref().filter(|_| self.lacks_since.is_none())?;
        self.succession.filter(|it| it.origin == own && it.start == had.id)
    }
}

impl Outbound {
    /// Whether a peer that has reported `cursor` is sent the succession; `None` while that depends
    /// on a format level that it has not reported.
    pub(super) fn sends_succession(&self, cursor: LogId) -> Option<bool> {
        if cursor.index > 0 || !self.shipper.offers_succession() || self.is_returning() {
            return Some(false);
        }
        let link = self.up.as_ref()?;
        Some(link.version >= SUCCESSION_VERSION && link.known_level()?.has(Feature::LinkedSplits))
    }
}
