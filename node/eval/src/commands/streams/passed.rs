//! Which entries consumer groups have passed, so that a removal can spare the others.
//!
//! In Redis a group has passed every entry up to its last delivered ID, and workers trim up to that
//! ID. Here an entry below it may be *late*: it has arrived from another cluster, or a copy of the
//! stream has carried it, and the group has yet to deliver it.

use super::carried;
use super::id::StreamId;
use super::positions::Positions;
use super::rows::{self, Group};
use super::runs::Runs;
use super::stream::Stream;
use crate::txn::{Key, Txn, corrupt};
use flotilla_model::Type;
use flotilla_topology::ids::ClusterId;
use std::io;

/// After this many late entries, a trim goes on behind their group's last delivered ID. Otherwise a
/// worker that trims after each read would step over its whole backlog every time.
const STEPPED_MAX: usize = if cfg!(test) { 8 } else { 1000 };

/// The entries that one group has delivered or skipped.
#[derive(Clone)]
pub(super) struct Passed {
    runs: Runs,
    is_shared: bool,
    is_carried: bool,
    /// The last delivered ID that clients see.
    pub(super) last: StreamId,
}

impl Passed {
    /// `state` must be as loading the `positions` has left it.
    pub(super) fn of(
        txn: &Txn<'_>,
        stream: &Stream,
        (group, state): (&[u8], &Group),
        positions: Option<&Positions>,
    ) -> io::Result<Passed> {
        let last = state.last_delivered;
        if let Some(positions) = positions {
            return Ok(Passed {
                runs: positions.passed(),
                is_shared: true,
                is_carried: false,
                last,
            });
        }
        let progress = carried::load(txn, stream, group, state)?;
        Ok(Passed {
            runs: carried::passed(progress.as_ref(), state, carried::ANY),
            is_shared: false,
            is_carried: progress.is_some(),
            last: progress.map_or(last, |it| it.last_delivered.max(last)),
        })
    }

    /// Whether it has the entry that this cluster wrote.
    pub(super) fn has(&self, (id, cluster): (StreamId, ClusterId)) -> bool {
        self.runs.contains(if self.is_shared { cluster } else { carried::ANY }, id)
    }
}

/// The groups of a stream that may have late entries.
#[derive(Clone, Default)]
pub(super) struct LateEntries {
    groups: Vec<Passed>,
    /// The last delivered IDs of all groups whose lag follows from the stream's counters.
    counting: Vec<StreamId>,
}

impl LateEntries {
    pub(super) fn of(txn: &Txn<'_>, stream: &Stream) -> io::Result<LateEntries> {
        let (mut groups, mut counting) = (Vec::new(), Vec::new());
        for group in stream.named::<Group>(txn, rows::GROUPS) {
            let (name, mut state) = group?;
            let positions = Positions::load(txn, stream, &name, &mut state)?;
            let passed = Passed::of(txn, stream, (&name, &state), positions.as_ref())?;
            if !passed.is_carried && positions.is_none_or(|it| !it.has_several_producers()) {
                counting.push(passed.last);
            }
            groups.extend((passed.is_shared || passed.is_carried).then_some(passed));
        }
        Ok(LateEntries { groups, counting })
    }

    pub(super) fn are_possible(&self) -> bool {
        !self.groups.is_empty()
    }

    /// Call it before a trim of entries up to `last`. If a late entry stays below a group's
    /// position and entries above that go, the group's lag must not count them.
    pub(super) fn record_hole(
        &self,
        txn: &mut Txn<'_>,
        stream: &mut Stream,
        last: StreamId,
    ) -> io::Result<()> {
        let position = self.counting.iter().filter(|position| **position < last).max();
        match position.filter(|_| self.are_possible()) {
            Some(position) if has_late_entry_up_to(txn, stream, *position)? => {
                stream.record_deletion(txn, last)
            }
            _ => Ok(()),
        }
    }

    /// The lowest last delivered ID of the groups in which an entry is late.
    fn position_above(&self, entry: (StreamId, ClusterId)) -> Option<StreamId> {
        let waiting = self.groups.iter().filter(|group| entry.0 <= group.last && !group.has(entry));
        waiting.map(|group| group.last).min()
    }

    /// Whether the entry with this element name is late.
    pub(super) fn has(&self, txn: &Txn<'_>, key: &Key, name: &[u8]) -> io::Result<bool> {
        let id = rows::id_in(name).map_err(corrupt)?;
        if self.groups.iter().all(|group| group.last < id) {
            return Ok(false);
        }
        let written = txn.element(key, Type::Stream, name)?.visible_stamp(key.floor);
        Ok(written.is_some_and(|stamp| self.position_above((id, stamp.cluster)).is_some()))
    }

    /// Up to `most` of the oldest entries below an ID that are not late.
    pub(super) fn others(
        &self,
        txn: &Txn<'_>,
        stream: &Stream,
        end: StreamId,
        most: usize,
    ) -> io::Result<Vec<StreamId>> {
        let (mut ids, mut from) = (Vec::new(), Some(StreamId::ZERO));
        while let Some(range) = from.take().zip(end.previous()).filter(|(first, _)| *first < end) {
            let mut stepped = 0;
            for entry in stream.origins(txn, None, range) {
                let entry = entry?;
                match self.position_above(entry) {
                    _ if ids.len() == most => break,
                    None => ids.push(entry.0),
                    Some(_) if stepped < STEPPED_MAX => stepped += 1,
                    Some(position) => {
                        from = position.next();
                        break;
                    }
                }
            }
        }
        Ok(ids)
    }
}

fn has_late_entry_up_to(txn: &Txn<'_>, stream: &Stream, end: StreamId) -> io::Result<bool> {
    for group in stream.named::<Group>(txn, rows::GROUPS) {
        let (name, mut state) = group?;
        let (next, last) = if let Some(it) = Positions::load(txn, stream, &name, &mut state)? {
            (it.undelivered(txn, stream, 1)?.entries.pop().map(|(id, _)| id), state.last_delivered)
        } else if let Some(it) = carried::load(txn, stream, &name, &state)? {
            (carried::undelivered(txn, stream, (&it, &state), 1)?.pop(), it.last_delivered)
        } else {
            continue;
        };
        if next.is_some_and(|id| id <= last.min(end)) {
            return Ok(true);
        }
    }
    Ok(false)
}
