//! The history row of a group: its gaps, and the ids under which it stores counter totals.
//!
//! Of two totals with the same id the later one wins, which is right only if it continues the
//! earlier one. A group that was created again, wiped or restored does not continue the totals that
//! its peers hold, so the cluster's incarnation is not enough as an id:
//! * A group picks its own id when it is first synced, and again in each incarnation.
//! * After a cold start it may have been restored. It counts under a *provisional* id until every
//!   live peer has acknowledged an entry from after the start, which shows that nothing was lost.
//!   Without a live peer nothing shows that: the copy may be older than the first link.
//!
//! An id takes the place of the incarnation in a total and in the header of a local entry. No
//! release compares it with a real incarnation there. Earlier releases also ignore this row.
//!
//! A counter grows by about 30 bytes for each id under which it is incremented, until it is
//! overwritten or deleted. The first 256 cold starts of a group get a new provisional id each, and
//! later ones share 256 more. From then on, a restore has a 1 in 256 chance of reusing an id of the
//! lost history, which loses what that history added to a counter before its peers had acknowledged
//! its cold start.

use super::{GAPS_MAX, Gap, put_gaps, take_gaps};
use crate::messages::sync::AckedPosition;
use crate::sync::live_set::LiveSet;
use bytes::Bytes;
use flotilla_base::codec::{DecodeError, Decoder, Encoder, unseal};
use flotilla_model::view::View;
use flotilla_model::{Parts, keys};
use flotilla_topology::ids::Incarnation;
use flotilla_topology::stamp::Hlc;
use std::io;

const RECORD_VERSION: u8 = 1;
/// Marks an id that was taken from the clock, above every real incarnation.
const UNIQUE: u32 = 1 << 31;
/// Marks one of the [`PROVISIONAL_IDS`] ids that are reused.
const REUSED: u32 = 1 << 30;
/// This many cold starts of a group get a unique id, and later ones share a pool of the same size.
/// Each id adds a total to the counters that are incremented under it, and a row holds at most
/// 4096.
const PROVISIONAL_IDS: u32 = 256;

/// The value of the row.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Record {
    /// The cluster incarnation in which `id` was picked.
    pub incarnation: Incarnation,
    /// The usual id of the group's counter totals.
    pub id: Incarnation,
    /// The id to use until the peers have passed the last gap.
    pub provisional: Option<Incarnation>,
    /// How many provisional ids were picked.
    pub cold_starts: u32,
    /// Oldest first.
    pub gaps: Vec<Gap>,
}

fn unique_id(now: Hlc) -> Incarnation {
    Incarnation(UNIQUE | now.ms() as u32)
}

impl Record {
    /// The record of a group that starts to count in this incarnation.
    pub fn renewed(known: Option<Record>, incarnation: Incarnation, now: Hlc) -> Record {
        let (cold_starts, gaps) = known.map_or((0, Vec::new()), |r| (r.cold_starts, r.gaps));
        Record { incarnation, id: unique_id(now), provisional: None, cold_starts, gaps }
    }

    /// Picks a provisional id after a cold start.
    pub fn distrust(&mut self, now: Hlc) {
        let reused = |offset| REUSED | ((now.ms() / 1000 + offset) as u32 % PROVISIONAL_IDS);
        self.provisional = Some(match self.cold_starts < PROVISIONAL_IDS {
            true => unique_id(now),
            false if self.provisional == Some(Incarnation(reused(0))) => Incarnation(reused(1)),
            false => Incarnation(reused(0)),
        });
        self.cold_starts = self.cold_starts.saturating_add(1);
    }

    /// Adds a gap. A full list first loses a gap that all live peers have `passed`, or else its
    /// shortest one, which is the least likely to hide a lost history.
    pub fn add(&mut self, gap: Gap, passed: Hlc) {
        if self.gaps.len() == GAPS_MAX {
            let value = |gap: &Gap| (gap.before > passed, gap.before.0.saturating_sub(gap.after.0));
            let least = (0..GAPS_MAX).min_by_key(|at| value(&self.gaps[*at]));
            self.gaps.remove(least.unwrap_or(0));
        }
        self.gaps.push(gap);
    }

    /// The timestamp of the last cold start, or zero.
    pub fn history_id(&self) -> Hlc {
        self.gaps.last().map_or(Hlc::ZERO, |gap| gap.before)
    }

    /// The provisional id, while some live peer has not `passed` the last cold start.
    pub fn unconfirmed(&self, passed: Hlc) -> Option<Incarnation> {
        self.provisional.filter(|_| self.gaps.last().is_some_and(|gap| passed < gap.before))
    }

    pub fn encode(&self) -> Bytes {
        let mut out = Encoder::new();
        out.put_u8(RECORD_VERSION);
        out.put_u32(self.incarnation.0);
        out.put_u32(self.id.0);
        out.put_option(self.provisional, |out, id| out.put_u32(id.0));
        out.put_u32(self.cold_starts);
        put_gaps(&mut out, &self.gaps);
        out.seal(0);
        out.into_bytes()
    }

    pub fn decode(value: &[u8]) -> Result<Record, DecodeError> {
        let mut from = Decoder::new(unseal(value)?);
        from.version(RECORD_VERSION)?;
        let record = Record {
            incarnation: Incarnation(from.u32()?),
            id: Incarnation(from.u32()?),
            provisional: from.option(Decoder::u32)?.map(Incarnation),
            cold_starts: from.u32()?,
            gaps: take_gaps(&mut from)?,
        };
        from.finish()?;
        Ok(record)
    }

    /// The group's record; none if only earlier releases have led it.
    pub fn read(view: &View<'_>) -> io::Result<Option<Record>> {
        let row = view.get(&keys::single(keys::HISTORY))?;
        row.map(|value| Record::decode(&value)).transpose().map_err(io::Error::other)
    }

    pub fn write(&self, view: &mut View<'_>) {
        view.put(keys::single(keys::HISTORY), self.encode(), Parts::NONE);
    }
}

/// The timestamp up to which every live peer has acknowledged this group's entries; none if there
/// is no live peer.
pub(crate) fn passed(view: &View<'_>) -> io::Result<Option<Hlc>> {
    let mut passed: Option<Hlc> = None;
    for peer in LiveSet::read(view)?.unwrap_or_default().live {
        let floor = view.get(&keys::link_floor(peer))?.map(|value| AckedPosition::decode(&value));
        let floor = floor.transpose().map_err(io::Error::other)?;
        let closed = floor.map_or(Hlc::ZERO, |floor| floor.closed.hlc);
        passed = Some(passed.map_or(closed, |passed| passed.min(closed)));
    }
    Ok(passed)
}
