//! Peer clusters: their status (live, fenced or returning), and the operator commands on links.
//!
//! A peer comes from the topology file, which is read at startup, or is added at runtime (`add`).
//! Invariants:
//! * A peer listed in the file has the file's name and addresses. Operator decisions (pauses,
//!   status, removals) are stored separately and survive restarts.
//! * Omitting a peer from the file does not remove it: one of several PDs may have an old copy, and
//!   a leader change must not drop a live cluster. Only operators remove peers.
//! * A peer's record is never deleted. A removed peer that is added again starts fenced, because
//!   rows may have been garbage-collected without it, and its epochs never decrease.
//! * The mesh version increases with every change to the set of (peer id, status), and to what
//!   a fence spares.
//! * Every operation is safe to repeat. A dry run returns the same output and changes nothing.

mod add;
mod record;
mod rejoin;

pub use record::{Gone, PeerRecord, merged, mesh_version};

use super::{Done, Refusal, State, refuse};
use flotilla_topology::api::{LinkOp, LinkState, LinkStatus, PeerCluster, Standing, View};
use flotilla_topology::ids::ClusterId;
use flotilla_topology::refusal::RefusalKind;
use flotilla_topology::regions::Action;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

impl State {
    /// An operator does something with a link, or asks what it would do.
    pub(super) fn link(&mut self, peer: &str, op: LinkOp, dry_run: bool) -> Result<Done, Refusal> {
        let before = Arc::clone(&self.durable);
        let lines = match op {
            LinkOp::Add { peer: new } => self.add_peer(peer, new)?,
            LinkOp::Remove => self.remove_peer(peer)?,
            LinkOp::Pause => self.pause(peer)?,
            LinkOp::Resume => self.resume(peer)?,
            LinkOp::Rewind => self.rewind(peer)?,
            LinkOp::Merge => self.merge(peer)?,
            LinkOp::Fence => self.fence_on_request(peer)?,
            LinkOp::Return => self.take_back(peer)?,
            LinkOp::Rejoin { incarnation } => self.rejoin(peer, incarnation, dry_run)?,
        };
        if dry_run {
            self.durable = before;
        }
        Ok(Done::Plan { lines, done: !dry_run })
    }

    /// Links as operators see them. A full sync is shown from its request on, so an operator who
    /// requests one and then waits for `live` has waited for its end.
    pub(super) fn links_shown(&self) -> Vec<LinkStatus> {
        let mut links = self.links();
        for link in &mut links {
            link.peer_incarnation = self.durable.peers.get(&link.peer).map(|record| record.life);
        }
        for link in links.iter_mut().filter(|link| link.state.is_served()) {
            let asked = self.durable.peers.get(&link.peer).map(|record| record.peer.merge_epoch);
            if asked.is_some_and(|asked| !link.has_merged(asked)) {
                link.state = LinkState::Merging;
                link.detail = "a full sync was requested and is about to start".to_owned();
            }
        }
        links
    }

    /// A returning peer is live once it has merged this cluster's data, and is served from the logs.
    /// A namespace that it lacks does not count, since a strict home would refuse writes until an
    /// operator has created that. An automatic return creates its namespaces before it lifts a fence.
    pub(super) fn notice_returned(&mut self) {
        if !self.durable.present_peers().any(|peer| peer.standing == Standing::Returning) {
            return;
        }
        let (links, durable) = (self.links(), &self.durable);
        let namespace_of =
            |link: &LinkStatus| durable.groups.get(&link.group).map(|it| it.namespace);
        let is_back = |peer: &&PeerCluster| {
            let own = || links.iter().filter(|link| link.peer == peer.id);
            // One group stands for its namespace, since a group shows no refusal while it retries.
            let refused =
                own().filter(|it| it.refusal().is_some_and(RefusalKind::is_not_replicated));
            let lacking = BTreeSet::from_iter(refused.filter_map(namespace_of));
            let is_merged =
                |it: &&LinkStatus| it.state.is_served() && it.has_merged(peer.merge_epoch);
            let (merged, others): (Vec<_>, Vec<_>) = own().partition(is_merged);
            let left_out =
                others.into_iter().filter_map(namespace_of).filter(|id| lacking.contains(id));
            !merged.is_empty() && merged.len() + left_out.count() >= self.synced_groups()
        };
        let returning = durable.present_peers().filter(|p| p.standing == Standing::Returning);
        let back = Vec::from_iter(returning.filter(is_back).map(|peer| peer.id));
        for id in back {
            self.peer_mut(id).standing = Standing::Live;
        }
    }

    /// A returning peer has merged.
    pub(super) fn peer_live(&mut self, id: ClusterId) -> Result<Done, Refusal> {
        let name = id.to_string();
        let peer = self.find(&name)?.peer.clone();
        match peer.standing {
            Standing::Live => {}
            Standing::Returning => self.peer_mut(id).standing = Standing::Live,
            Standing::Fenced => {
                refuse!("cluster `{}` is fenced: {}", peer.name, self.how_to_return(&peer.name))
            }
        }
        Ok(Done::Plain)
    }

    /// Clusters that the topology file lists although an operator removed them.
    pub(super) fn removed_and_listed(&self) -> impl Iterator<Item = &PeerCluster> {
        let removed = |record: &&PeerRecord| record.gone == Some(Gone::Removed);
        let records = self.durable.peers.values().filter(removed).map(|record| &record.peer);
        records.filter(move |peer| self.is_listed(peer.id))
    }

    /// Peers that came from a topology file, and not from that of this PD.
    pub(super) fn present_and_unlisted(&self) -> impl Iterator<Item = &PeerCluster> {
        let present = |record: &&PeerRecord| record.gone.is_none() && !record.added;
        let records = self.durable.peers.values().filter(present).map(|record| &record.peer);
        records.filter(move |peer| !self.is_listed(peer.id))
    }

    fn is_listed(&self, id: ClusterId) -> bool {
        self.settings.peers.iter().any(|peer| peer.id == id)
    }

    fn pause(&mut self, peer: &str) -> Result<Vec<String>, Refusal> {
        let PeerCluster { id, name, paused, .. } = self.find(peer)?.peer.clone();
        if paused {
            return Ok(unchanged(&name, "is already paused"));
        }
        self.peer_mut(id).paused = true;
        Ok(vec![
            format!("replication to `{name}` is paused until `flotilla link resume {name}`"),
            self.waiting(id),
            format!(
                "logs are retained for it, up to {} per group; beyond that it needs a full sync",
                bytes(self.settings.backlog_budget_bytes)
            ),
            format!("writes from `{name}` are still accepted"),
        ])
    }

    fn resume(&mut self, peer: &str) -> Result<Vec<String>, Refusal> {
        let PeerCluster { id, name, paused, .. } = self.find(peer)?.peer.clone();
        if !paused {
            return Ok(unchanged(&name, "is not paused"));
        }
        self.peer_mut(id).paused = false;
        Ok(vec![
            format!("replication to `{name}` resumes from its last position"),
            self.waiting(id),
        ])
    }

    fn rewind(&mut self, peer: &str) -> Result<Vec<String>, Refusal> {
        let PeerCluster { id, name, .. } = self.not_fenced(peer)?.clone();
        self.peer_mut(id).rewind_epoch += 1;
        Ok(vec![
            format!("all streams to `{name}` are reopened, each at its receiver's position"),
            self.waiting(id),
            "entries that were in flight are resent, and the peer skips duplicates".to_owned(),
        ])
    }

    pub(super) fn operator_merges(&self) -> BTreeMap<String, u64> {
        let peers = self.durable.peers.values().filter(|record| record.gone.is_none());
        peers.filter_map(|it| Some((it.peer.name.clone(), it.operator_merge?))).collect()
    }

    /// Requests a full sync that may compare only the changed keys.
    pub(super) fn merge_changes(&mut self, peer: &str) -> Result<Done, Refusal> {
        let PeerCluster { id, name, .. } = self.not_fenced(peer)?.clone();
        self.peer_mut(id).merge_epoch += 1;
        Ok(Done::Plan {
            lines: vec![format!("`{name}` is sent the writes that it lacks")],
            done: true,
        })
    }

    fn merge(&mut self, peer: &str) -> Result<Vec<String>, Refusal> {
        let PeerCluster { id, name, paused, .. } = self.not_fenced(peer)?.clone();
        let record = self.record_mut(id);
        record.peer.merge_epoch += 1;
        record.operator_merge = Some(record.peer.merge_epoch);
        let mut lines = vec![
            format!(
                "all rows of {} are compared with those of `{name}`, and missing rows are sent",
                groups(self.synced_groups())
            ),
            self.waiting(id),
            "both clusters keep serving reads and writes meanwhile".to_owned(),
        ];
        let links = self.links();
        let diverged =
            |link: &&LinkStatus| link.state == LinkState::Refused && link.reason.is_some();
        if let Some(link) = links.iter().filter(|link| link.peer == id).find(diverged) {
            lines.push(format!("the link is stopped and sends nothing: {}", link.detail));
        }
        if paused {
            lines.push(format!(
                "the link is paused: the full sync starts after `flotilla link resume {name}`"
            ));
        }
        Ok(lines)
    }

    fn fence_on_request(&mut self, peer: &str) -> Result<Vec<String>, Refusal> {
        let PeerCluster { id, name, standing, .. } = self.find(peer)?.peer.clone();
        if standing == Standing::Fenced && self.find(peer)?.may_return {
            self.record_mut(id).may_return = false;
            let mut lines = vec![format!(
                "`{name}` stays fenced, and no longer rejoins by itself: {}",
                self.how_to_return(&name)
            )];
            if let Some(spared) = self.spared_names(id) {
                self.fence(id);
                lines.push(format!("deletes in `{spared}` are now garbage-collected without it"));
            }
            return Ok(lines);
        }
        if standing == Standing::Fenced {
            return Ok(unchanged(&name, "is already fenced"));
        }
        let others = self.fence(id);
        let mut lines = vec![
            format!("`{name}` is fenced: logs are no longer retained for it"),
            "its streams are refused here, and nothing is replicated to it".to_owned(),
            self.waiting(id),
        ];
        if others > 0 {
            lines.push(
                "the other clusters get a full sync from this one: tombstone collection is paused \
                 until all of them have fenced it and done the same"
                    .to_owned(),
            );
        }
        lines.push(format!(
            "later deletes are garbage-collected without it, so it must rejoin with a higher \
             `incarnation`: {}",
            self.how_to_return(&name)
        ));
        let has_fenced = |peer: &PeerCluster| self.view(peer.id, id) == Some(View::Fenced);
        lines.push(self.elsewhere_unless(id, "fence it", has_fenced));
        Ok(lines)
    }

    /// How a fenced peer comes back. With homes, that depends on the other clusters' status.
    pub(super) fn how_to_return(&self, peer: &str) -> String {
        match self.map.homes.is_empty() {
            true => format!("run {} once it has recovered", Action::Rejoin(peer.to_owned())),
            false => "the crisis in `flotilla status` says how to bring it back".to_owned(),
        }
    }

    /// Fences a peer in all namespaces, and returns how many others get a full sync.
    pub(super) fn fence(&mut self, peer: ClusterId) -> usize {
        self.forget_lossless_at_fence(peer);
        let record = self.record_mut(peer);
        (record.peer.standing, record.may_return, record.spared) = (Standing::Fenced, false, None);
        self.start_reconciliation(peer)
    }

    /// Requests a full sync to each survivor, since each may hold another part of a fenced peer's
    /// last writes. Returns their number.
    pub(super) fn start_reconciliation(&mut self, peer: ClusterId) -> usize {
        for record in self.durable_mut().peers.values_mut() {
            record.levelled.remove(&peer);
        }
        let others: Vec<ClusterId> = self.durable.counting_peers().map(|peer| peer.id).collect();
        for other in &others {
            self.peer_mut(*other).merge_epoch += 1;
        }
        others.len()
    }

    fn take_back(&mut self, peer: &str) -> Result<Vec<String>, Refusal> {
        let PeerCluster { id, name, standing, .. } = self.find(peer)?.peer.clone();
        match standing {
            Standing::Live => return Ok(unchanged(&name, "is live")),
            Standing::Returning => return Ok(unchanged(&name, "is already returning")),
            Standing::Fenced => {}
        }
        let record = self.peer_mut(id);
        record.standing = Standing::Returning;
        record.merge_epoch += 1;
        Ok(vec![
            format!(
                "`{name}` is returning: log truncation and tombstone collection wait for it again"
            ),
            format!(
                "it must rejoin with a higher `incarnation`, empty or with its data; its previous \
                 incarnation is refused. It gets a full sync of {}, drops what was deleted here \
                 meanwhile, sends its own writes, and is live once that full sync is complete",
                groups(self.synced_groups())
            ),
            self.elsewhere(id, "let it return"),
        ])
    }

    fn remove_peer(&mut self, peer: &str) -> Result<Vec<String>, Refusal> {
        if let Some(gone) = self.lookup(peer).filter(|record| record.gone.is_some()) {
            return Ok(vec![format!("`{}` is no longer a peer: nothing changes", gone.peer.name)]);
        }
        let PeerCluster { id, name, standing, paused, .. } = self.find(peer)?.peer.clone();
        if standing != Standing::Fenced && !paused {
            refuse!(
                "cluster `{name}` is {} and not paused: run `flotilla link pause {name}` or \
                 `flotilla link fence {name}` first, check that everything works without it, then \
                 remove it",
                standing.word()
            );
        }
        if standing == Standing::Fenced {
            let has_survivor = self.durable.counting_peers().next().is_some();
            if let Some(spared) = self.spared_names(id).filter(|_| has_survivor) {
                refuse!(
                    "`{spared}` still counts `{name}`: run {} in every other cluster first, so that \
                     they exchange its last writes",
                    Action::Fence(name.clone())
                );
            }
            self.is_levelled(id)?;
        }
        let waiting = self.waiting(id);
        let others = if standing == Standing::Fenced { 0 } else { self.fence(id) };
        self.record_mut(id).gone = Some(Gone::Removed);
        let mut lines = vec![
            format!(
                "`{name}` is no longer a peer: nothing is retained for it, and its links are \
                 refused"
            ),
            waiting,
            self.elsewhere(id, "remove it"),
        ];
        if others > 0 {
            lines.push(format!("the other clusters receive our copy of the writes of `{name}`"));
        }
        if self.is_listed(id) {
            lines.push("take it out of the topology file too".to_owned());
        }
        Ok(lines)
    }

    /// By name, else by id; those that are gone come last.
    fn lookup(&self, peer: &str) -> Option<&PeerRecord> {
        let all = || self.durable.peers.values();
        let present = || all().filter(|record| record.gone.is_none());
        let named = |record: &&PeerRecord| record.peer.name == peer;
        let numbered = |record: &&PeerRecord| record.peer.id.to_string() == peer;
        let here = present().find(named).or_else(|| present().find(numbered));
        here.or_else(|| all().find(named)).or_else(|| all().find(numbered))
    }

    pub(super) fn find(&self, peer: &str) -> Result<&PeerRecord, Refusal> {
        match self.lookup(peer) {
            Some(record) if record.gone.is_none() => Ok(record),
            Some(record) => refuse!(
                "cluster `{0}` is no longer a peer: re-add it with `flotilla link add {0}`",
                record.peer.name
            ),
            None => {
                let known: Vec<&str> =
                    self.durable.present_peers().map(|peer| peer.name.as_str()).collect();
                match known.is_empty() {
                    true => refuse!("no peer `{peer:.80}`: this cluster has no links"),
                    false => refuse!("no peer `{peer:.80}`; known peers: {}", known.join(", ")),
                }
            }
        }
    }

    fn not_fenced(&self, peer: &str) -> Result<&PeerCluster, Refusal> {
        let peer = &self.find(peer)?.peer;
        if peer.standing == Standing::Fenced {
            refuse!(
                "cluster `{}` is fenced and receives no writes: {}",
                peer.name,
                self.how_to_return(&peer.name)
            );
        }
        Ok(peer)
    }

    pub(super) fn peer_mut(&mut self, id: ClusterId) -> &mut PeerCluster {
        &mut self.record_mut(id).peer
    }

    pub(super) fn record_mut(&mut self, id: ClusterId) -> &mut PeerRecord {
        self.durable_mut().peers.get_mut(&id).expect("it was found just above")
    }

    pub(super) fn synced_groups(&self) -> usize {
        self.durable.groups.values().filter(|group| self.is_synced(group)).count()
    }

    /// What waits for a peer, in a line.
    fn waiting(&self, id: ClusterId) -> String {
        let all = groups(self.synced_groups());
        let links: Vec<_> = self.links().into_iter().filter(|link| link.peer == id).collect();
        if links.is_empty() {
            return format!("{all} affected; no syncer has reported a backlog");
        }
        let entries: u64 = links.iter().map(|link| link.backlog_entries).sum();
        let size: u64 = links.iter().map(|link| link.backlog_bytes).sum();
        format!("{all} affected; last reported backlog: {entries} entries ({})", bytes(size))
    }

    /// The mesh is full, and PD sees its own cluster only.
    fn elsewhere(&self, id: ClusterId, what: &str) -> String {
        self.elsewhere_unless(id, what, |_| false)
    }

    /// The same without the clusters that have done it already.
    fn elsewhere_unless(
        &self,
        id: ClusterId,
        what: &str,
        has_done: impl Fn(&PeerCluster) -> bool,
    ) -> String {
        let others = Vec::from_iter(self.durable.present_peers().filter(|peer| peer.id != id));
        let due = others.iter().filter(|peer| !has_done(peer));
        let due = Vec::from_iter(due.map(|peer| format!("`{}`", peer.name)));
        if others.is_empty() {
            "no other cluster is linked with this one".to_owned()
        } else if due.is_empty() {
            "every other cluster has done the same already".to_owned()
        } else {
            format!("{what} at {} too: a PD manages only its own cluster", due.join(", "))
        }
    }
}

fn unchanged(name: &str, is: &str) -> Vec<String> {
    vec![format!("`{name}` {is}: nothing changes")]
}

fn groups(count: usize) -> String {
    if count == 1 { "1 group".to_owned() } else { format!("{count} groups") }
}

/// Formats a byte count for display.
fn bytes(count: u64) -> String {
    const UNITS: [&str; 5] = ["bytes", "KiB", "MiB", "GiB", "TiB"];
    let mut unit = 0;
    let mut value = count as f64;
    while value >= 1024.0 && unit + 1 < UNITS.len() {
        value /= 1024.0;
        unit += 1;
    }
    if unit == 0 { format!("{count} bytes") } else { format!("{value:.1} {}", UNITS[unit]) }
}
