//! Format levels: raises the cluster's level once every member has reached it, refuses members
//! below it, and records the levels of peer clusters.
//!
//! Invariants:
//! * The cluster's level is the format of the store, so a PD of an earlier release refuses the
//!   store from the commit that raises the level. It never falls. A new store starts at the level
//!   of this release.
//! * A member's level is not stored. An earlier PD would keep such a record although the member
//!   was downgraded under it. Nor does the report of a member that is down count: it may have been
//!   stopped for a downgrade.
//! * A peer's level falls only when the peer begins a new incarnation.

use super::durable::{Durable, FORMAT};
use super::links::PeerRecord;
use super::{Done, Refusal, State};
use crate::state::problems::Problems;
use flotilla_topology::api::{LinkStatus, PdRequest, PeerCluster, Standing};
use flotilla_topology::features::Feature;
use flotilla_topology::ids::{ClusterId, Role};
use flotilla_topology::policy::FormatLevel;
use flotilla_topology::refusal::RefusalKind;
use std::collections::BTreeMap;

/// Members that a notice names at most.
const NAMED_MAX: usize = 16;

/// The level that each member reported last. Empty once the cluster is at this release's level.
pub(super) type Reported = BTreeMap<(Role, String), FormatLevel>;

impl Durable {
    /// The format level that all members have reached.
    pub fn level(&self) -> FormatLevel {
        // Loading has refused any format above this release's.
        u8::try_from(self.meta.format).map_or(FormatLevel::CURRENT, FormatLevel)
    }

    /// The levels of the peers that have one.
    pub(super) fn peer_levels(&self) -> BTreeMap<ClusterId, FormatLevel> {
        let present = self.peers.values().filter(|record| record.gone.is_none());
        present.filter_map(|record| Some((record.peer.id, record.level?))).collect()
    }
}

/// The peers of a level-1 store may run the first release and be unreachable now, so they count
/// as level 1 until they report more.
pub(super) fn assume_old_peers(durable: &mut Durable) {
    if durable.level() == FormatLevel::ONE {
        for record in durable.peers.values_mut() {
            record.level.get_or_insert(FormatLevel::ONE);
        }
    }
}

/// The member that a registration or a heartbeat comes from.
fn member_of(request: &PdRequest) -> Option<(Role, &String)> {
    match request {
        PdRequest::RegisterNode { node, .. } => Some((Role::Node, &node.name)),
        PdRequest::NodeHeartbeat { name, .. } => Some((Role::Node, name)),
        PdRequest::RegisterSyncer { syncer } => Some((Role::Syncer, &syncer.name)),
        PdRequest::SyncerHeartbeat { name, .. } => Some((Role::Syncer, name)),
        PdRequest::PdHeartbeat { name } => Some((Role::Pd, name)),
        _ => None,
    }
}

impl State {
    /// Handles a request from a process whose release has this `level`.
    pub(super) fn request_at_level(
        &mut self,
        process: u64,
        level: FormatLevel,
        request: PdRequest,
    ) -> Result<Done, Refusal> {
        let cluster = self.durable.level();
        let member = member_of(&request).filter(|_| self.behind().is_none());
        if let Some((role, name)) = member.filter(|_| level < cluster) {
            let reason = format!(
                "{} `{name:.80}` runs a release of format level {level}, but cluster `{}` is at \
                 level {cluster} and cannot go back: start it with a newer flotilla",
                role.as_str(),
                self.settings.name
            );
            if role == Role::Syncer {
                self.note_refused_syncer(name, &reason);
            }
            return Ok(Done::Refused(reason));
        }
        let member = member.filter(|_| cluster < FormatLevel::CURRENT);
        let member = member.map(|(role, name)| (role, name.clone()));
        let done = self.request(process, request)?;
        // Any other outcome may mean that the caller does not own the member's name.
        if let (Some(member), Done::Plain | Done::Registered) = (member, &done) {
            self.live.levels.insert(member, level);
        }
        Ok(done)
    }

    /// The members that are not known to run this release's level, each with a remark for operators.
    fn members_below_current(&self) -> Vec<(Role, &String, &'static str)> {
        let (durable, shown) = (&self.durable, &self.live.shown);
        let remark = |role, name: &String| {
            let is_alive = match role {
                Role::Node => shown.nodes.contains(name),
                Role::Syncer => shown.syncers.contains(name),
                _ => self.is_pd_alive(name),
            };
            match self.live.levels.get(&(role, name.clone())) {
                _ if !is_alive => Some(" (down)"),
                None => Some(" (not heard from yet)"),
                Some(level) => (*level < FormatLevel::CURRENT).then_some(""),
            }
        };
        let nodes = durable.nodes.keys().map(|name| (Role::Node, name));
        let syncers = durable.syncers.keys().map(|name| (Role::Syncer, name));
        let standbys = durable.meta.pds.iter().filter(|name| !self.is_this_pd(name));
        (standbys.map(|name| (Role::Pd, name)).chain(nodes).chain(syncers))
            .filter_map(|(role, name)| Some((role, name, remark(role, name)?)))
            .collect()
    }

    pub(super) fn raise_level(&mut self) {
        if self.durable.level() < FormatLevel::CURRENT && self.members_below_current().is_empty() {
            // Release 0.1.0 never moved a replica by itself, so a spare node stayed empty.
            if self.durable.level() == FormatLevel::ONE && !self.settings.schedule.configured {
                let schedule = &mut self.durable_mut().schedule;
                (schedule.rules.paused, schedule.paused_by_upgrade) = (true, true);
            }
            self.durable_mut().meta.format = FORMAT;
            self.live.levels.clear();
            self.live.level_raised_ms = Some(self.live.now_ms);
            self.durable_mut().schedule.level_has_risen = true;
        }
        self.forget_level_rise();
    }

    /// Records the levels that peers have reported to the syncers. Must run before their new
    /// incarnations are recorded.
    pub(super) fn follow_peer_levels(&mut self) {
        let changed = |record: &PeerRecord| {
            let id = record.peer.id;
            // The syncers of a peer see its new level at different times.
            let (incarnation, heard) = self.views(id).map(|view| (view.life, view.level)).max()?;
            let first_heard = record.life.0 == 0;
            let level = match record.level {
                _ if incarnation < record.life => return None,
                Some(known) if incarnation == record.life || first_heard => known.max(heard),
                _ => heard,
            };
            (record.level != Some(level)).then_some((id, level))
        };
        let changes: Vec<_> = self.durable.peers.values().filter_map(changed).collect();
        for (id, level) in changes {
            self.record_mut(id).level = Some(level);
        }
    }

    /// Names what keeps the cluster from using this release's formats. These are notices rather
    /// than problems, so that `flotilla status --wait` can pace a rolling upgrade.
    pub(super) fn level_notices(&self, lines: &mut Vec<String>) {
        let (level, current) = (self.durable.level(), FormatLevel::CURRENT);
        if level < current {
            let members = self.members_below_current();
            let named = members
                .iter()
                .take(NAMED_MAX)
                .map(|(role, name, remark)| format!("{} `{name}`{remark}", role.as_str()));
            let more = members.get(NAMED_MAX..).filter(|more| !more.is_empty());
            let named: Vec<String> =
                named.chain(more.map(|more| format!("{} more", more.len()))).collect();
            lines.push(format!(
                "format level {current} is held back by {}: upgrade or remove each of them; until \
                 then commands and options of that level are refused",
                named.join(", ")
            ));
        }
        for (PeerCluster { name, standing, .. }, theirs) in self.older_peers() {
            match standing {
                Standing::Live => lines.push(format!(
                    "cluster `{name}` is at format level {theirs}: upgrade it; until then synced \
                     namespaces refuse writes that it could not read"
                )),
                Standing::Fenced => lines.push(format!(
                    "cluster `{name}` was last seen at format level {theirs}: upgrade it before it \
                     returns, or it may be unable to read what is written meanwhile"
                )),
                Standing::Returning => {}
            }
        }
        for (id, name) in &self.settings.voters.witnesses {
            if let Some(theirs) = self.voter.level_of(*id).filter(|theirs| *theirs < level) {
                let limits = match theirs.has(Feature::LinkedSplits) {
                    true => "",
                    false => {
                        "; until then automatic homes refuse splits and the options of later levels"
                    }
                };
                lines.push(format!(
                    "witness `{name}` is at format level {theirs}: upgrade it{limits}"
                ));
            }
        }
    }

    /// A fenced peer does not limit the formats that are written. The link's own problem does not
    /// suffice: it counts as a consequence of the return, so the status would advise to wait.
    pub(super) fn older_return_problems(&self, lines: &mut Problems) {
        for (peer, theirs) in self.older_peers() {
            let is_refused = |link: &LinkStatus| {
                link.peer == peer.id && link.refusal() == Some(RefusalKind::PeerTooOld)
            };
            if peer.standing == Standing::Returning && self.links().iter().any(is_refused) {
                lines.push(format!(
                    "cluster `{}` is returning at format level {theirs}: upgrade every member of \
                     it; it cannot read values that were written while it was fenced",
                    peer.name
                ));
            }
        }
    }

    /// The peers below this cluster's level, each with its own.
    fn older_peers(&self) -> impl Iterator<Item = (&PeerCluster, FormatLevel)> {
        let known = self.durable.peer_levels().into_iter();
        let older = known.filter(|(_, theirs)| *theirs < self.durable.level());
        older.map(|(id, theirs)| (&self.durable.peers[&id].peer, theirs))
    }
}
