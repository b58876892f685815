//! What a group's rows say about writes that no peer has confirmed under `--wait-regions`.
//!
//! A home that closes may hold such writes, and a takeover undoes them. It records when it closed,
//! so that later leaders know this too, until a peer has acknowledged its log up to that time.

use super::{HomeRow, LocalRow, Moment};
use crate::messages::sync::AckedPosition;
use flotilla_model::keys;
use flotilla_model::view::View;
use flotilla_topology::features::Feature;
use flotilla_topology::ids::ClusterId;
use flotilla_topology::stamp::Hlc;
use std::io;

impl LocalRow {
    /// Call it when an open home closes.
    pub(super) fn note_closing(&mut self, moment: Moment) {
        if self.guard.waits && moment.allows(Feature::UnconfirmedMarks) {
            self.closed_at = moment.now;
        }
    }
}

impl AckedPosition {
    /// Up to when the peer has the writes of this cluster, `own`.
    pub(crate) fn delivered(&self, own: ClusterId) -> Hlc {
        // A full sync pins a position that the peer lacks, and notes what it really has.
        let pinned = self.vector.iter().find(|(cluster, _)| *cluster == own);
        pinned.map_or(self.closed, |(_, stamp)| *stamp).hlc
    }
}

/// Up to when some peer has the group's writes, by the stored positions.
pub(crate) fn confirmed_until(view: &View<'_>, own: ClusterId) -> io::Result<Hlc> {
    let mut latest = Hlc::ZERO;
    for row in view.scan(keys::of_kind(keys::LINK_FLOOR), false) {
        let position = AckedPosition::decode(&row?.1).map_err(io::Error::other)?;
        latest = latest.max(position.delivered(own));
    }
    Ok(latest)
}

/// Whether the group is an open home, or was one and no peer has confirmed its last entries.
pub(crate) fn may_exist(view: &View<'_>, own: ClusterId) -> io::Result<bool> {
    Ok(HomeRow::read(view)?.is_some_and(|row| row.open_in.is_some())
        || LocalRow::read(view)?.closed_at > confirmed_until(view, own)?)
}
