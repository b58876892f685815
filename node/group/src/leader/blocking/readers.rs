//! The clients that wait for one stream, ordered so that a write finds those it concerns without
//! visiting the others.

use super::wait_queue::{Began, WaiterId};
use bytes::Bytes;
use flotilla_eval::StreamWait;
use std::collections::{BTreeMap, BTreeSet};

#[derive(Default)]
pub(super) struct Readers {
    /// The clients of XREAD, by the ID that they wait after.
    after: BTreeSet<([u8; 16], WaiterId)>,
    /// The clients of XREADGROUP, by group, the longest waiting first. No set is empty.
    groups: BTreeMap<Bytes, BTreeSet<(Began, WaiterId)>>,
}

impl Readers {
    pub(super) fn is_empty(&self) -> bool {
        self.after.is_empty() && self.groups.is_empty()
    }

    pub(super) fn insert(&mut self, condition: &StreamWait, began: Began, id: WaiterId) {
        match condition {
            StreamWait::After(entry) => self.after.insert((*entry, id)),
            StreamWait::Undelivered(group) => {
                self.groups.entry(group.clone()).or_default().insert((began, id))
            }
        };
    }

    pub(super) fn remove(&mut self, condition: &StreamWait, began: Began, id: WaiterId) {
        match condition {
            StreamWait::After(entry) => {
                self.after.remove(&(*entry, id));
            }
            StreamWait::Undelivered(group) => {
                let Some(consumers) = self.groups.get_mut(group) else { return };
                consumers.remove(&(began, id));
                if consumers.is_empty() {
                    self.groups.remove(group);
                }
            }
        }
    }

    /// The clients of XREAD that have not read up to this entry.
    pub(super) fn behind(&self, entry: [u8; 16]) -> Vec<WaiterId> {
        self.after.range(..(entry, 0)).map(|(_, id)| *id).collect()
    }

    pub(super) fn groups(&self) -> Vec<Bytes> {
        self.groups.keys().cloned().collect()
    }

    /// The client of a group that has waited longest.
    pub(super) fn next(&self, group: &Bytes) -> Option<WaiterId> {
        self.groups.get(group)?.first().map(|(_, id)| *id)
    }
}
