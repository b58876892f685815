//! Finds in a group's log which keys were written or deleted since some time. Rows cannot show
//! that once their tombstones are collected.

use super::nodes::GroupSnapshot;
use bytes::Bytes;
use flotilla_group::sync::full::changes::Query;
use flotilla_group::sync::full::import_request::SourceWatermark;
use flotilla_group::sync::rollback_detection::Gap;
use flotilla_topology::ids::{GroupId, Origin};
use flotilla_topology::slot::Slot;
use flotilla_topology::stamp::{Hlc, Stamp};
use std::collections::BTreeMap;

/// The memory for the keys of one log, or of all logs of a home: about a million short keys.
const MEMORY_BYTES_MAX: usize = 96 << 20;
/// What a key takes in memory besides its name.
const KEY_OVERHEAD_BYTES: usize = 96;

/// What a log says of one key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Logged {
    /// It was not read, because the rows show every write that matters.
    Unread,
    /// It does not reach back far enough, or has too many keys.
    Unknown,
    /// The key's last write or delete, if it had one.
    Latest(Option<Stamp>),
}

impl Logged {
    pub(super) fn stamp(self) -> Option<Stamp> {
        match self {
            Logged::Latest(stamp) => stamp,
            Logged::Unread | Logged::Unknown => None,
        }
    }
}

/// What one cluster knows of a key besides its rows.
#[derive(Debug, Clone, Copy)]
pub(super) struct Past {
    pub(super) logged: Logged,
    /// Up to when it has collected expiries that the other cluster may have replaced in time.
    pub(super) horizon_ms: u64,
}

impl Past {
    pub(super) fn may_have_expired(self, written: Stamp) -> bool {
        self.horizon_ms > written.hlc.ms()
    }
}

/// The keys in a part of one group's log.
#[derive(Default)]
pub(super) struct WrittenKeys {
    /// Where to go on reading; `None` if the log cannot name all keys.
    next: Option<Query>,
    keys: BTreeMap<(Slot, Bytes), Stamp>,
    bytes: usize,
}

impl WrittenKeys {
    pub(super) fn new(query: Option<Query>) -> WrittenKeys {
        WrittenKeys { next: query, ..WrittenKeys::default() }
    }

    /// Reads the log up to a snapshot. It leaves out the group's own writes that were `undone`.
    /// `waiting` is the other cluster's snapshot.
    pub(super) async fn catch_up(
        &mut self,
        snapshot: &GroupSnapshot<'_>,
        undone: &[Gap],
        waiting: Option<&GroupSnapshot<'_>>,
    ) -> anyhow::Result<()> {
        let (upto, own) = (snapshot.meta.position.index, snapshot.meta.origin.cluster);
        let is_undone =
            |it: Stamp| it.cluster == own && undone.iter().any(|gap| gap.contains(it.hlc));
        while let Some(query) = self.next.take_if(|it| it.after < Some(upto)) {
            let Some((page, stamps)) = snapshot.writes(Query { upto, ..query }).await? else {
                break;
            };
            for ((slot, key), stamp) in page.keys.iter().zip(stamps).filter(|it| !is_undone(it.1)) {
                // A copy, because the key would keep the whole answer in memory.
                let latest =
                    self.keys.entry((*slot, Bytes::copy_from_slice(key))).or_insert_with(|| {
                        self.bytes += key.len() + KEY_OVERHEAD_BYTES;
                        stamp
                    });
                *latest = stamp.max(*latest);
            }
            if let Some(waiting) = waiting {
                waiting.keep().await?;
            }
            let left = query.bytes_left.checked_sub(page.read_bytes.max(1));
            let left = left.filter(|_| self.bytes <= MEMORY_BYTES_MAX);
            self.next =
                left.map(|bytes_left| Query { after: Some(page.last), bytes_left, ..query });
        }
        if !self.is_known() {
            *self = WrittenKeys::default();
        }
        Ok(())
    }

    pub(super) fn is_known(&self) -> bool {
        self.next.is_some()
    }

    pub(super) fn get(&self, slot: Slot, key: &Bytes) -> Logged {
        match self.is_known() {
            true => Logged::Latest(self.keys.get(&(slot, key.clone())).copied()),
            false => Logged::Unknown,
        }
    }

    /// The keys in the order of their rows.
    pub(super) fn iter(&self) -> impl Iterator<Item = (&(Slot, Bytes), Stamp)> {
        self.keys.iter().map(|(key, stamp)| (key, *stamp))
    }
}

/// What the groups of a home have written between a save and the run that applies it.
pub(super) struct SinceSave {
    /// `None` for a file that does not say when it was saved.
    saved: Option<Hlc>,
    groups: BTreeMap<GroupId, HomeGroup>,
}

/// What one group of the home knows besides its rows.
pub(super) struct HomeGroup {
    pub(super) written: WrittenKeys,
    origin: Origin,
    heard: Vec<SourceWatermark>,
    /// Its own writes that rewinds have undone; `None` if it cannot tell.
    undone: Option<Vec<Gap>>,
}

impl HomeGroup {
    /// Whether the group continues the copy with which a save compared a key. If that copy was cut
    /// off itself, the saved writes may have reached this group, and clients may have deleted them.
    pub(super) fn continues(&self, slot: Slot, survivor: Origin, saved: Hlc) -> bool {
        if survivor.cluster != self.origin.cluster {
            let mut heard = self.heard.iter().filter(|it| it.origin == survivor);
            return heard.any(|it| it.slots.contains(slot) && it.closed.hlc >= saved);
        }
        let has_kept = |undone: &Vec<Gap>| !undone.iter().any(|gap| gap.contains(saved));
        survivor == self.origin || self.undone.as_ref().is_some_and(has_kept)
    }
}

impl SinceSave {
    pub(super) fn new(saved: Option<Hlc>) -> SinceSave {
        SinceSave { saved, groups: BTreeMap::new() }
    }

    /// Reads a group's log, once.
    pub(super) async fn of(
        &mut self,
        snapshot: &GroupSnapshot<'_>,
    ) -> anyhow::Result<Option<&HomeGroup>> {
        let (Some(saved), group) = (self.saved, snapshot.meta.group) else { return Ok(None) };
        if !self.groups.contains_key(&group) {
            let basis = snapshot.basis().await?;
            let mut written = WrittenKeys::new(basis.as_ref().map(|it| it.since(saved)));
            written.bytes = self.groups.values().map(|it| it.written.bytes).max().unwrap_or(0);
            let undone = basis.map(|it| it.undone().to_vec());
            written.catch_up(snapshot, undone.as_deref().unwrap_or_default(), None).await?;
            let (origin, heard) = (snapshot.meta.origin, snapshot.meta.heard.clone());
            self.groups.insert(group, HomeGroup { written, origin, heard, undone });
        }
        Ok(self.groups.get(&group))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_topology::ids::{ClusterId, Incarnation};
    use flotilla_topology::slot::SlotRange;

    fn origin(cluster: u8, incarnation: u32) -> Origin {
        Origin { cluster: ClusterId(cluster), incarnation: Incarnation(incarnation) }
    }

    #[test]
    fn a_home_continues_a_survivor_only_if_it_kept_the_time_of_the_save() {
        let heard = [(origin(2, 1), 50), (origin(2, 2), 90)].map(|(origin, time)| {
            let closed = Stamp { hlc: Hlc(time), cluster: origin.cluster };
            SourceWatermark { origin, group: GroupId(1), slots: SlotRange::partition(0, 2), closed }
        });
        let mut home = HomeGroup {
            written: WrittenKeys::default(),
            origin: origin(1, 2),
            heard: heard.into(),
            undone: Some(vec![Gap { after: Hlc(30), before: Hlc(60) }]),
        };
        for (case, survivor, saved, expected) in [
            ("followed beyond the save", origin(2, 1), 50, true),
            ("only a later incarnation was followed", origin(2, 1), 51, false),
            ("never heard", origin(3, 1), 10, false),
            ("itself", origin(1, 2), 70, true),
            ("itself, cut off after the save", origin(1, 1), 20, true),
            ("itself, cut off before the save", origin(1, 1), 40, false),
        ] {
            assert_eq!(home.continues(Slot(0), survivor, Hlc(saved)), expected, "{case}");
        }
        assert!(!home.continues(Slot(9000), origin(2, 1), Hlc(50)), "another group's slot");
        home.undone = None;
        assert!(!home.continues(Slot(0), origin(1, 1), Hlc(20)), "it cannot tell");
    }
}
