//! Reconciliation after a fence. The surviving clusters full-sync with each other, so each of the
//! fenced cluster's last writes ends up in all of them or in none (the node's side is
//! `sync::reconcile` in the group crate).
//!
//! Operators fence one cluster at a time, and a group that has not applied the fence yet may
//! discard its record of such a sync. So each peer gets another full sync when it reports that it
//! has fenced the cluster too.
//!
//! When a peer lifts a fence, its groups discard their record of those syncs, and it may fence
//! again before we learn of either change. So it gets another full sync for every new version of
//! its mesh, as long as both sides have fenced the same cluster.
//!
//! PD leaves out namespaces that the survivor does not sync, and keeps the fenced cluster's record
//! until all survivors have merged this cluster's state.

use crate::state::links::PeerRecord;
use crate::state::problems::{Problems, count_groups};
use crate::state::{Refusal, State, refuse};
use flotilla_topology::api::{LinkState, LinkStatus, PeerCluster, Standing, View};
use flotilla_topology::ids::ClusterId;
use flotilla_topology::refusal::RefusalKind;
use std::collections::{BTreeMap, BTreeSet};

/// A peer's groups apply a fence shortly after its syncers report it.
const SETTLE_MS: u64 = 5_000;

/// Why a peer may hold a different part of a fenced cluster's last writes than this cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Apart {
    /// The peer still accepts the fenced cluster's writes.
    Counts,
    /// The peer does not know the fenced cluster, and was never sent our copy.
    Stranger,
    /// The peer's view of the fenced cluster is unknown, and it was not sent our copy.
    Unheard,
    /// Our copy is being sent.
    Sent,
    /// Some syncers have just started, and have not reported whether our copy was sent.
    Untold,
}

impl State {
    /// Requests a full sync to each peer that has fenced the same cluster, once per fence.
    pub(in crate::state) fn level_peers(&mut self) {
        let fenced = self.fenced_peers();
        if fenced.is_empty() && self.live.agree_since.is_empty() {
            return;
        }
        let (now_ms, known) = (self.live.now_ms, std::mem::take(&mut self.live.agree_since));
        let mut agree = BTreeMap::new();
        self.forget_levels(&fenced);
        for by in self.durable.counting_peers().map(|peer| peer.id) {
            let (levelled, mesh) = (&self.durable.peers[&by].levelled, self.mesh_of(by));
            let news = fenced
                .iter()
                .filter(|of| !levelled.contains(of) && self.view(by, **of) == Some(View::Fenced));
            agree.extend(news.map(|of| {
                let fence = (by, *of, mesh);
                (fence, known.get(&fence).copied().unwrap_or(now_ms))
            }));
        }
        let due: BTreeSet<(ClusterId, ClusterId, u64)> = agree
            .extract_if(.., |_, since| now_ms - *since >= SETTLE_MS)
            .map(|(fence, _)| fence)
            .collect();
        self.live.agree_since = agree;
        for (by, of, mesh) in &due {
            let record = self.record_mut(*by);
            record.levelled.insert(*of);
            record.levelled_mesh = *mesh;
        }
        for by in due.into_iter().map(|(by, ..)| by).collect::<BTreeSet<_>>() {
            self.peer_mut(by).merge_epoch += 1;
        }
    }

    /// Requests a full sync to each peer with a new incarnation: it needs our whole state to drop
    /// the rows that were deleted while it was fenced. For a peer that reports for the first time,
    /// the previous incarnation is unknown, so any after the first counts as new.
    pub(in crate::state) fn notice_lives(&mut self) {
        let later = |record: &PeerRecord| {
            let incarnation = self.incarnation_of(record.peer.id);
            (incarnation > record.life).then_some((record.peer.id, incarnation))
        };
        let news: Vec<_> = self.durable.peers.values().filter_map(later).collect();
        for (id, incarnation) in news {
            let record = self.record_mut(id);
            record.peer.merge_epoch += u64::from(incarnation.0 > 1);
            record.life = incarnation;
        }
    }

    /// A peer that lifts a fence discards its record of the reconciliation, so ours goes too.
    fn forget_levels(&mut self, fenced: &[ClusterId]) {
        let mut over = Vec::new();
        for record in self.durable.peers.values() {
            let by = record.peer.id;
            let anew = self.mesh_of(by) > record.levelled_mesh;
            let is_over = |of: &&ClusterId| match self.view(by, **of) {
                Some(View::Counts | View::Overdue) => true,
                Some(View::Fenced) => anew,
                // The peer is unreachable or has removed the cluster, and keeps our copy.
                None => false,
            };
            let levelled = record.levelled.iter().filter(|of| fenced.contains(of));
            over.extend(levelled.filter(is_over).map(|of| (by, *of)));
        }
        for (by, of) in over {
            self.record_mut(by).levelled.remove(&of);
        }
    }

    /// Why peer `by` may hold a different part of the last writes of fenced cluster `of`.
    fn apart(&self, by: &PeerCluster, of: ClusterId, links: &[LinkStatus]) -> Option<Apart> {
        let levelled = self.durable.peers[&by.id].levelled.contains(&of);
        match self.view(by.id, of) {
            Some(View::Counts | View::Overdue) => Some(Apart::Counts),
            None if !levelled && self.is_heard(by.id) => Some(Apart::Stranger),
            None if !levelled => Some(Apart::Unheard),
            _ if !levelled || self.unmerged(by, links).next().is_some() => Some(Apart::Sent),
            _ if links.iter().filter(|link| link.peer == by.id).count() < self.synced_groups() => {
                Some(Apart::Untold)
            }
            _ => None,
        }
    }

    /// The links to a peer whose latest requested full sync is unfinished. Namespaces that the peer
    /// lacks or does not sync are left out: it holds none of the fenced cluster's writes to them.
    fn unmerged<'a>(
        &self,
        by: &'a PeerCluster,
        links: &'a [LinkStatus],
    ) -> impl Iterator<Item = &'a LinkStatus> {
        let lacks = |link: &LinkStatus| {
            link.state == LinkState::Refused
                && link.refusal().is_some_and(RefusalKind::is_not_replicated)
        };
        links.iter().filter(move |link| {
            link.peer == by.id && !link.has_merged(by.merge_epoch) && !lacks(link)
        })
    }

    /// Refuses while a fenced peer cannot be removed, because reconciliation is unfinished.
    pub(in crate::state) fn is_levelled(&self, id: ClusterId) -> Result<(), Refusal> {
        let links = self.links();
        for other in self.durable.counting_peers().filter(|peer| peer.id != id) {
            let name = &other.name;
            match self.apart(other, id, &links) {
                Some(Apart::Counts) => refuse!(
                    "cluster `{name}` has not fenced it: fence it there first, or the two clusters \
                     may keep different parts of its last writes"
                ),
                Some(Apart::Unheard) => refuse!(
                    "cluster `{name}` is unreachable and may hold a different part of the fenced \
                     cluster's last writes: try again when the link to `{name}` is up, or fence \
                     that cluster too"
                ),
                Some(Apart::Sent) => refuse!(
                    "cluster `{name}` is receiving our copy of the fenced cluster's writes{}: try \
                     again when `flotilla link list` shows no link merging on either side",
                    self.waiting_groups(other, &links)
                ),
                Some(Apart::Untold) => refuse!(
                    "syncers have not reported yet whether cluster `{name}` has our copy of the \
                     fenced cluster's writes: try again in a few seconds"
                ),
                Some(Apart::Stranger) | None => {}
            }
        }
        Ok(())
    }

    /// Lists the groups whose full sync to a peer is unfinished, with the last one's detail.
    fn waiting_groups(&self, by: &PeerCluster, links: &[LinkStatus]) -> String {
        let groups: Vec<_> = self.unmerged(by, links).map(|link| link.group).collect();
        let detail = self.unmerged(by, links).map(|link| link.detail.as_str()).last();
        match detail {
            None => String::new(),
            Some("") => format!(", {} not merged yet", count_groups(&groups)),
            Some(detail) => format!(", {} not merged yet ({detail:.200})", count_groups(&groups)),
        }
    }

    /// Reports unfinished reconciliations, during which tombstones accumulate.
    pub(in crate::state) fn level_problems(&self, lines: &mut Problems) {
        let links = self.links();
        for of in self.fenced_peers() {
            let Some(fenced) = self.durable.peers.get(&of).map(|record| &record.peer.name) else {
                continue;
            };
            for by in self.durable.counting_peers() {
                let (Some(apart), name) = (self.apart(by, of, &links), &by.name) else { continue };
                let what = match apart {
                    Apart::Counts => format!(
                        "has not fenced `{fenced}`, but this cluster has: tombstone collection is \
                         paused until you run `flotilla link fence {fenced}` there or \
                         `flotilla link return {fenced}` here"
                    ),
                    Apart::Stranger => format!(
                        "does not know `{fenced}`, which is fenced: tombstone collection is paused \
                         until you run `flotilla link remove {fenced}` on every cluster that knows \
                         it"
                    ),
                    // It may hold writes that a lost home has acknowledged, which a fence would drop.
                    Apart::Unheard if !self.map.homes.is_empty() => format!(
                        "is unreachable since `{fenced}` was fenced: tombstone collection is \
                         paused until the link to it is up"
                    ),
                    Apart::Unheard => format!(
                        "is unreachable since `{fenced}` was fenced: tombstone collection is \
                         paused until the link to it is up, or you run \
                         `flotilla link fence {name}`"
                    ),
                    Apart::Untold => continue,
                    Apart::Sent => format!(
                        "is receiving our copy of the writes of fenced cluster `{fenced}`: \
                         tombstone collection is paused until that finishes; if it takes long, \
                         check `flotilla link list`"
                    ),
                };
                lines.push(format!("cluster `{name}` {what}"));
            }
        }
    }

    fn fenced_peers(&self) -> Vec<ClusterId> {
        let fenced = self.durable.present_peers().filter(|peer| peer.standing == Standing::Fenced);
        fenced.map(|peer| peer.id).collect()
    }
}
