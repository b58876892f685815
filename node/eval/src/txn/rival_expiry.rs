//! Remembers that another cluster may see more of a hash as expired than this one does.
//!
//! A *rival* is an expiry of the key that loses a merge here. It lives on where the winner has not
//! arrived: each expiry written there inherits what it hid, and may win in turn. That voids the
//! older expiries of fields, so what those hide cannot be collected yet. The note is a row of the
//! garbage index, and goes once every live cluster has the key's present expiry.
//!
//! For example, at format level 4, a hash expires at time 150 and its field `f` at 200:
//!
//! | time | east | west |
//! |---|---|---|
//! | 140 | renews the key | |
//! | 160 | adds 5 to `f` | has seen the key expire |
//! | 210 | | writes the key again, with an expiry that hides all writes before 150 |
//! | 220 | renews the key again | |
//! | 230 | merges the expiry of 210, which loses, and notes 150 | merges the writes up to 160 |
//! | 240 | | renews the key, which still hides all writes before 150 |
//!
//! The expiry of 240 wins in both regions. It hides the field's expiry but not the increment, so
//! `f` is 5. Without the note, east could have collected `f` as expired at 230, and would differ.

use super::{Key, Txn, corrupt};
use bytes::Bytes;
use flotilla_base::codec::{Decoder, Encoder};
use flotilla_model::{Expiry, Floor, Parts, Type, expiry_stamp, keys};
use flotilla_topology::features::Feature;
use flotilla_topology::stamp::Hlc;
use std::io;

/// A string has no element rows, so this is no element's index row.
fn row(key: &Key) -> Bytes {
    keys::garbage(Hlc::ZERO, key.slot, &key.name, Some((Type::String, &b""[..])))
}

impl Txn<'_> {
    /// The highest key tombstone that a losing expiry may still bring about.
    pub(crate) fn rival_floor(&self, key: &Key) -> io::Result<Floor> {
        let Some(value) = self.view.get(&row(key))? else { return Ok(Floor::NONE) };
        Decoder::shared(&value).stamp().map(Floor::below).map_err(corrupt)
    }

    /// Notes the loser of the key's expiry and an incoming one, if it hides more than the winner.
    pub(super) fn note_rival(&mut self, key: &Key, theirs: Option<Expiry>) -> io::Result<()> {
        let (Some(ours), Some(theirs)) = (key.head.expiry, theirs) else { return Ok(()) };
        let (lost, won) = (ours.min(theirs), ours.max(theirs));
        let hidden = lost.low.max(if lost.at <= won.stamp.hlc.ms() { lost.at } else { 0 });
        let floor = Floor::below(expiry_stamp(hidden));
        if lost.ty == Type::Hash
            && lost != won
            && hidden > won.low
            && self.policy.level.has(Feature::MergeRulesOf040)
            && floor > self.rival_floor(key)?
        {
            let mut value = Encoder::with_capacity(16);
            value.put_stamp(floor.stamp);
            self.put_row(row(key), value.into_bytes(), Parts::NONE);
        }
        Ok(())
    }
}
