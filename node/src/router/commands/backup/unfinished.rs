//! The states in which a group's rows are only a part of its data, and must not be copied.

use flotilla_group::messages::backup::{InPlaceRun, Progress};
use flotilla_group::replica::Group;
use flotilla_group::sync::cursor;
use flotilla_group::sync::home::{HomeRow, LocalRow};
use flotilla_group::sync::incarnation::IncarnationState;
use flotilla_group::sync::live_set::LiveSet;
use flotilla_model::keys::{self, RowKey};
use flotilla_model::view::{Overlay, Rows, View};
use flotilla_topology::refusal;
use flotilla_topology::slot::SlotRange;
use std::io;

/// The refusal during a restore or a rebuild.
pub(super) fn restore() -> String {
    let remedy = "repeat `flotilla restore`, or undo it with `flotilla restore --rollback`";
    refusal::unfinished("a restore into it", remedy)
}

/// Why these rows of a group are incomplete, if they are.
pub(super) fn reason(group: &Group, rows: &dyn Rows) -> io::Result<Option<String>> {
    if Progress::read(rows)?.is_some_and(|progress| progress.loading)
        || InPlaceRun::read(rows)?.is_rebuilding()
    {
        return Ok(Some(restore()));
    }
    let mut overlay = Overlay::new();
    let view = View::new(rows, &mut overlay);
    let incarnation = group.context.origin.incarnation;
    let what = if LocalRow::read(&view)?.rewinding {
        "its rewind to a peer's copy"
    } else if group.policy.get().loading {
        "its first sync or its rewind to a peer's copy"
    } else if IncarnationState::read(&view)?
        .is_some_and(|it| it.life < incarnation || !it.is_whole())
    {
        "its rejoin"
    } else if HomeRow::read(&view)?.is_none() && is_in_first_sync(&view, group.context.slots)? {
        // With a home only that cluster's data counts, which the caller checks by the safe time.
        "its first full sync"
    } else {
        return Ok(None);
    };
    let remedy = "wait, or copy the peer instead; if the peer is lost, follow the advice of \
                  `flotilla status` first";
    Ok(Some(refusal::unfinished(what, remedy)))
}

/// Whether a full sync is open from a live cluster whose data the group has never had whole.
fn is_in_first_sync(view: &View<'_>, slots: SlotRange) -> io::Result<bool> {
    let (peers, cursors) = (LiveSet::read(view)?.unwrap_or_default(), cursor::read_view(view)?);
    for row in view.scan(keys::of_kind(keys::MERGE), false) {
        let (key, _) = row?;
        let Ok(RowKey::Merge { origin, .. }) = keys::decode(&key) else { continue };
        let had_all = cursors.keys().any(|(known, _)| {
            known.cluster == origin.cluster && cursor::sources_of(&cursors, *known, slots).is_some()
        });
        if !had_all && peers.live.contains(&origin.cluster) {
            return Ok(true);
        }
    }
    Ok(false)
}
