//! The model of a site: its voter, and in a cluster the map, the nodes and the groups.

use super::history::Writes;
use crate::confirmation::Confirmation;
use crate::lease::Holder;
use crate::messages::Terms;
use crate::policy::{Clusters, Guard};
use crate::progress::{Positions, Progress};
use crate::record::Records;
use crate::timing::COLD_START_HOLD_MS;
use crate::voter::Voter;
use flotilla_topology::api::Home;
use flotilla_topology::ids::ClusterId;
use flotilla_topology::stamp::Hlc;
use std::collections::BTreeMap;
use std::ops::Range;

pub(super) const NAMESPACE: &str = "default";
pub(super) const NODES: usize = 2;

pub(super) fn id(site: usize) -> ClusterId {
    ClusterId(site as u8 + 1)
}

pub(super) fn site(id: ClusterId) -> usize {
    usize::from(id.0) - 1
}

/// What a process of a site is doing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RunState {
    Running,
    /// It keeps its memory, and its messages wait.
    Paused,
    Dead,
}

/// A PD or a witness.
pub(super) struct VoterProcess {
    pub state: RunState,
    pub voter: Voter,
    /// The positions in its store, and when it wrote them.
    pub stored: (Positions, u64),
    /// The time for which it has run, and when that was last updated.
    listened: (u64, u64),
    /// The speed of its clock, in thousandths.
    rate: u64,
}

impl VoterProcess {
    pub(super) fn start(
        id: ClusterId,
        stored: (Records, Positions),
        now_ms: u64,
        rate: u64,
    ) -> VoterProcess {
        let voter = Voter::new(id, now_ms, stored.clone(), 0);
        VoterProcess {
            state: RunState::Running,
            voter,
            stored: (stored.1, now_ms),
            listened: (0, now_ms),
            rate,
        }
    }

    /// What it has stored.
    pub(super) fn disk(&self) -> (Records, Positions) {
        (self.voter.records().clone(), self.stored.0.clone())
    }

    pub(super) fn clock(&mut self, now_ms: u64) -> u64 {
        self.listened = (self.listened.0 + (now_ms - self.listened.1).min(250), now_ms);
        self.listened.0 * self.rate / 1000
    }
}

pub(super) struct Node {
    pub state: RunState,
    /// When the process started. Replies to an earlier one are dropped.
    pub started_ms: u64,
    pub holder: Holder,
    pub claimed_ms: u64,
    /// The ids of the groups in its map, while that lacks the last swap.
    pub old_ids: Option<Range<u32>>,
    rate: u64,
}

impl Node {
    pub(super) fn start(now_ms: u64, rate: u64) -> Node {
        let holder = Holder::default();
        Node {
            state: RunState::Running,
            started_ms: now_ms,
            holder,
            claimed_ms: 0,
            old_ids: None,
            rate,
        }
    }

    pub(super) fn clock(&self, now_ms: u64) -> u64 {
        now_ms * self.rate / 1000
    }
}

/// A write that has been committed, and waits for its reply.
#[derive(Debug, Clone)]
pub(super) struct Pending {
    pub number: usize,
    pub node: usize,
    pub written: Hlc,
    pub guard: Guard,
    pub terms: Terms,
    /// A slow disk delays the reply until then.
    pub ready_ms: u64,
}

/// A cluster's copy of a group.
#[derive(Clone)]
pub(super) struct Group {
    /// The ids under which it is claimed. The children of a split share their parent's model.
    pub ids: Range<u32>,
    /// It is frozen, or its children have not opened.
    pub is_closed_by_split: bool,
    pub progress: Progress,
    /// All its replicas have been down since its last entry.
    pub is_cold: bool,
    /// It holds writes until then, after a cold start.
    pub held_until_ms: u64,
    /// It has started from an older copy, so its links refuse to carry anything.
    pub is_restored: bool,
    /// It has learned that from a voter.
    pub is_cut_off: bool,
    pub terms: Terms,
    pub guard: Guard,
    pub open: bool,
    pub has: Writes,
    pub written: Hlc,
    /// The node that leads, unless the group has lost its quorum.
    pub leader: Option<usize>,
    pub term: u64,
    /// Its leader answers, but commits nothing.
    pub blocked: bool,
    pub confirmation: Option<Confirmation>,
    pub delivered: Option<Hlc>,
    pub pending: Vec<Pending>,
    /// The last shipment of each peer: its terms, and when it was sent.
    pub received: BTreeMap<ClusterId, (Terms, u64)>,
}

impl Group {
    pub(super) fn new(id: u32, home: Home) -> Group {
        Group {
            ids: id..id + 1,
            is_closed_by_split: false,
            progress: Progress::default(),
            is_cold: false,
            held_until_ms: 0,
            is_restored: false,
            is_cut_off: false,
            terms: Terms { home, without: Clusters::new() },
            guard: Guard::default(),
            open: false,
            has: Writes::default(),
            written: Hlc::ZERO,
            leader: Some(0),
            term: 1,
            blocked: false,
            confirmation: None,
            delivered: None,
            pending: Vec::new(),
            received: BTreeMap::new(),
        }
    }

    pub(super) fn commits(&self) -> bool {
        !self.blocked && !self.is_closed_by_split
    }

    /// Adopts a greater assignment, which closes the group.
    pub(super) fn adopt(&mut self, home: Home) {
        if home > self.terms.home {
            (self.terms.home, self.open, self.confirmation) = (home, false, None);
        }
    }

    /// Opens once every peer that counts has stated the assignment and made the same fences.
    pub(super) fn try_open(&mut self, own: ClusterId, peers: impl Iterator<Item = ClusterId>) {
        let has_stated = |peer| {
            let stated = self.received.get(&peer);
            stated.is_some_and(|(theirs, _)| theirs.covers(&self.terms))
        };
        let mut counting = peers.filter(|peer| *peer != own && !self.terms.without.contains(peer));
        self.open |= self.terms.home.cluster == own && !self.is_cut_off && counting.all(has_stated);
    }

    /// The time before which it has every write of the home, or of all peers while it is opening.
    pub(super) fn safe_ms(
        &self,
        own: ClusterId,
        all: impl Iterator<Item = ClusterId>,
    ) -> Option<u64> {
        let with = |peer: ClusterId| self.received.get(&peer).map(|(_, sent_ms)| *sent_ms);
        match self.terms.home.cluster {
            home if home != own => with(home),
            _ if self.open => None,
            _ => all.filter(|it| *it != own && !self.terms.without.contains(it)).map(with).min()?,
        }
    }

    /// Commits an entry, which records a cold start if it is the first after one.
    pub(super) fn tick(&mut self, now_ms: u64) {
        let now = Hlc::from_ms(now_ms);
        if std::mem::take(&mut self.is_cold) {
            self.progress.gaps.push((self.progress.clock, now));
            // Only a peer's confirmation ends the hold sooner, which a restored group never gets.
            self.held_until_ms = if self.is_restored { now_ms + COLD_START_HOLD_MS } else { 0 };
        }
        self.progress.clock = now;
    }

    pub(super) fn elect(&mut self, leader: Option<usize>) {
        (self.leader, self.term, self.confirmation) = (leader, self.term + 1, None);
    }
}

/// What a cluster has beside its voter.
pub(super) struct Cluster {
    /// The assignment and the fences in PD's map.
    pub map: Terms,
    pub nodes: Vec<Node>,
    pub groups: Vec<Group>,
    /// Until then each commit takes seconds.
    pub slow_until_ms: u64,
}

impl Cluster {
    /// The ids of all its groups.
    pub(super) fn ids(&self) -> Range<u32> {
        self.groups[0].ids.start..self.groups[self.groups.len() - 1].ids.end
    }
}
