//! Home namespaces: the rules by which at most one cluster accepts writes to a slot. They serve the
//! first assignment, a switchover, its abort and a failover alike.
//!
//! 1. A group adopts the greatest assignment that it sees, in the map or from a peer, and closes.
//!    The syncer ships that as a [`Statement`], which follows all earlier writes in the log. A
//!    sync snapshot carries the statement too, and there it counts when the full sync has finished.
//! 2. A group of the home opens once every cluster that counts has stated the same assignment for
//!    all its slots. It then has every earlier write, and no other cluster is open. Asking only
//!    the previous home would not do: after A to B to C, C may lack the last writes of A. A former
//!    home asks only the homes that it has confirmed since, because no other can have opened.
//! 3. A group stays open, whatever the links do, until it adopts a greater assignment or its
//!    cluster starts a new incarnation. It also outlasts the rejoin after a fence that spared it:
//!    its peers never stopped counting it, so none of them can have opened.
//!
//! A failover is a switchover in which the previous home is fenced, and so stops counting. The
//! writes that it had not shipped must never arrive, since the new home has gone on without them:
//!
//! 4. A fenced cluster that has not stated the current assignment is *cut off*. Full syncs with it
//!    are refused on both sides until its rewind has begun (see `rewind`).
//! 5. The receiver of a full sync takes over the sender's cut-off marks. It gets data that went on
//!    without those writes, and may outlive the sender. It also takes over which fenced clusters
//!    are not cut off, because a rebuilt group has never seen their statements.
//!
//! A group that was wiped, restored or created again has forgotten its statements, and may have
//! accepted writes against them:
//!
//! 6. A group with keys cuts itself off when it finds that a peer has history which it has lost.
//!    A failover to the group accepts its earlier losses: the peer's rewind saves and undoes them.
//! 7. A group that replaces one with a statement is refused until it is *vetted*: it had no keys
//!    when it learned of the home, has passed rule 6, or has been rewound. A split over live
//!    links vets its children. A rewind also accepts a group that has a third cluster's data.
//! 8. An open group answers a rival first assignment with a greater one of its own.
//! 9. A group that has lost rows is closed until it has been refilled (see `incomplete`).
//!
//! Rule 6 also applies if a voter of automatic failover remembers history that the group has lost.
//! In rule 8, the rival assignment has epoch 1 and the answer epoch 2, so a namespace that is
//! created again cannot take the home. In rule 3, the rejoin first commits a notice that keeps the
//! group open in the next incarnation.

mod admission;
pub mod guard;
mod local;
pub mod notice;
pub mod peer_nodes;
mod record;
pub(crate) mod rewind;
#[cfg(test)]
mod rewind_tests;
pub(crate) mod unconfirmed;

pub(crate) use admission::{
    cut_off, excused_until, open_full_sync, refuses_log, rolled_back, vet_child,
};
pub use local::LocalRow;
pub use record::{HomeRow, Statement};

use crate::context::GroupContext;
use crate::proposer::Proposer;
use crate::sync::cursor::{self, Cursor, Cursors, SourceGroup};
use crate::sync::live_set::LiveSet;
use crate::sync::lost_histories::shared_holes;
use crate::sync::{incarnation, incomplete, reconcile};
use flotilla_base::flaws::{self, Flaw};
use flotilla_model::keys;
use flotilla_model::view::View;
use flotilla_topology::api::{CutOff, GroupHome, Home};
use flotilla_topology::features::Feature;
use flotilla_topology::ids::{ClusterId, Incarnation, Origin};
use flotilla_topology::policy::FormatLevel;
use flotilla_topology::slot::SlotRange;
use flotilla_topology::stamp::Hlc;
use std::collections::BTreeSet;
use std::io;

/// The least `HomeRow::discarded_ms` of a vetted group. It answers no cut-off mark.
const VETTED_MS: u64 = 1;

/// The time of an entry, and the format levels that it may use.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Moment {
    pub(crate) now: Hlc,
    pub(crate) level: FormatLevel,
    pub(crate) shipped_level: FormatLevel,
}

impl Moment {
    pub(crate) fn new(proposer: &Proposer, now: Hlc) -> Moment {
        Moment { now, level: proposer.policy.level, shipped_level: proposer.policy.shipped_level }
    }

    pub(crate) fn allows(self, feature: Feature) -> bool {
        feature.check(self.level, self.shipped_level).is_ok()
    }
}

/// What a group knows of the other clusters under one assignment.
struct Peers {
    slots: SlotRange,
    set: LiveSet,
    /// The live clusters, and fenced ones of which a live one may have more than this group.
    counting: BTreeSet<ClusterId>,
    cursors: Cursors,
    /// The cursors of the source groups that have stated the assignment.
    agreeing: Cursors,
}

impl Peers {
    /// `None` until the group knows the live clusters and has rejoined them.
    fn read(view: &View<'_>, context: &GroupContext, home: Home) -> io::Result<Option<Peers>> {
        let ready = incarnation::is_current(view, context)? && incarnation::has_rejoined(view)?;
        let Some(set) = LiveSet::read(view)?.filter(|_| ready) else { return Ok(None) };
        let (cursors, mut agreeing) = (cursor::read_view(view)?, Cursors::new());
        for (source, cursor) in &cursors {
            let stated = Statement::read(view, *source)?.map(|statement| statement.home);
            let any_epoch = flaws::has(Flaw::HomeAnyEpoch) && stated.is_some();
            if stated == Some(home) || any_epoch {
                agreeing.insert(*source, cursor.clone());
            }
        }
        let counting = match flaws::has(Flaw::HomeUnreconciled) {
            false => reconcile::counting(view, context.slots, &set)?,
            true => set.live.clone(),
        };
        Ok(Some(Peers { slots: context.slots, set, counting, cursors, agreeing }))
    }

    fn origins(&self) -> impl Iterator<Item = Origin> {
        self.cursors.keys().map(|(origin, _)| *origin)
    }

    /// The newest incarnation of a cluster and its cursors, if they cover all our slots.
    fn sources(&self, cluster: ClusterId) -> Option<(Origin, Vec<&Cursor>)> {
        let origin = self.origins().filter(|origin| origin.cluster == cluster).max()?;
        Some((origin, cursor::sources_of(&self.cursors, origin, self.slots)?))
    }

    fn has_stated(&self, cluster: ClusterId) -> bool {
        self.sources(cluster).is_some_and(|(origin, sources)| {
            cursor::sources_of(&self.agreeing, origin, self.slots) == Some(sources)
        })
    }

    /// The clusters whose statements the home still needs (rule 2).
    fn awaited(&self, local: &LocalRow) -> Vec<ClusterId> {
        let is_needed = |cluster: &ClusterId| match &local.successors {
            Some(_) if flaws::has(Flaw::HomeReopensAlone) => false,
            // A fenced successor's last writes may be in any cluster.
            Some(all) if all.is_subset(&self.set.live) => all.contains(cluster),
            _ => true,
        };
        self.counting.iter().copied().filter(is_needed).filter(|it| !self.has_stated(*it)).collect()
    }

    /// Whether neither this group nor the home, since it stated the assignment, has had anything
    /// from a cluster. That is so for one that is linked later, or does not sync the namespace.
    fn is_stranger(&self, cluster: ClusterId, home: ClusterId) -> bool {
        let names_it = |cursor: &Cursor| cursor.vector.iter().any(|(of, _)| *of == cluster);
        self.has_stated(home)
            && self.set.live.contains(&cluster)
            && self.origins().all(|origin| origin.cluster != cluster)
            && !self.cursors.values().any(names_it)
    }

    /// Whether the home has stated the assignment, and no peer has writes of a cluster that is
    /// unknown here. A cluster that is joining may not count all the others yet.
    fn confirms_home(&self, home: ClusterId, own: ClusterId) -> bool {
        let is_known = |it: ClusterId| it == own || self.origins().any(|of| of.cluster == it);
        self.has_stated(home)
            && self.cursors.values().flat_map(|cursor| &cursor.vector).all(|(of, _)| is_known(*of))
    }

    /// The clusters that are fenced or were removed.
    fn away(&self) -> BTreeSet<ClusterId> {
        let listed = self.set.fenced.iter().chain(self.set.barred.keys()).copied();
        let known = listed.chain(self.origins().map(|origin| origin.cluster));
        known.filter(|cluster| !self.set.live.contains(cluster)).collect()
    }

    /// Whether the state of a formerly fenced cluster has been accepted in all our slots.
    fn is_back(&self, cluster: ClusterId) -> bool {
        self.set.live.contains(&cluster)
            && self.set.barred.contains_key(&cluster)
            && !self.set.is_away(cluster, &self.cursors, self.slots)
    }
}

impl HomeRow {
    /// Applies rules 1 and 8.
    fn adopt(&mut self, local: &mut LocalRow, seen: &Statement, own: Origin) {
        if seen.home <= self.statement.home {
            return;
        }
        let was_open = self.is_open(own.incarnation);
        self.statement = match was_open && seen.home.epoch == 1 {
            true => Statement {
                home: Home { epoch: 2, cluster: own.cluster },
                ..self.statement.clone()
            },
            false => seen.clone(),
        };
        self.open_in = None;
        self.judged.clear();
        local.is_handed_over = false;
        if was_open {
            local.successors = Some(BTreeSet::new());
        }
        if let Some(successors) = &mut local.successors {
            successors.extend(Some(self.statement.home.cluster).filter(|it| *it != own.cluster));
        }
    }

    /// Applies rules 2 and 4. Returns whether the group has opened by a failover.
    fn follow(&mut self, may_open: bool, peers: &Peers, own: Origin, now_ms: u64) -> bool {
        let (home, away) = (self.statement.home.cluster, peers.away());
        let opens = home == own.cluster && may_open;
        let is_silent = |cluster: &ClusterId| *cluster != home && !peers.has_stated(*cluster);
        // A fenced cluster that did confirm the home may still hold writes of one that did not.
        let cuts_all = opens && self.open_in.is_none() && away.iter().any(is_silent);
        let at_ms = self.cut_off.values().map(|at_ms| at_ms + 1).fold(now_ms, u64::max);
        self.cut_off.retain(|cluster, _| !peers.is_back(*cluster));
        for cluster in &away {
            let is_cut_off = cuts_all || (!self.judged.contains(cluster) && is_silent(cluster));
            if is_cut_off && !flaws::has(Flaw::HomeKeepsCutOff) {
                self.cut_off.insert(*cluster, at_ms);
            }
        }
        self.judged = away;
        if opens {
            self.open_in = self.open_in.max(Some(own.incarnation));
        }
        cuts_all
    }
}

/// Adopts `seen` if it is greater, and brings the group's row up to date with what else it knows.
/// Call it whenever a statement, the set of live clusters or the end of a full sync is recorded.
pub(crate) fn settle(
    view: &mut View<'_>,
    context: &GroupContext,
    moment: Moment,
    seen: Option<&Statement>,
) -> io::Result<()> {
    settle_inheriting(view, context, moment, seen, None)
}

/// As [`settle`], and applies rule 5 to the row of a full sync's sender.
fn settle_inheriting(
    view: &mut View<'_>,
    context: &GroupContext,
    moment: Moment,
    seen: Option<&Statement>,
    sender: Option<&HomeRow>,
) -> io::Result<()> {
    let is_incomplete = incomplete::settle(view, context, moment)?;
    incomplete::tombstones::settle(view, context)?;
    let (known, own) = (HomeRow::read(view)?, context.origin);
    let first = || seen.map(|seen| HomeRow::new(seen.clone(), own.incarnation));
    let Some(mut row) = known.clone().or_else(first) else { return Ok(()) };
    let known_local = LocalRow::read(view)?;
    let mut local = known_local.clone();
    if known.is_none() && !has_rows(view, keys::HEAD)? {
        (row.discarded_ms, local.trusted_at) = (VETTED_MS, moment.now);
    }
    if is_incomplete && row.open_in.take().is_some() {
        local.note_closing(moment);
    }
    if let Some(seen) = seen {
        let was_open = row.open_in.is_some();
        row.adopt(&mut local, seen, own);
        if was_open && row.open_in.is_none() {
            local.note_closing(moment);
        }
    }
    if row.incarnation < own.incarnation {
        // The others have gone on meanwhile, so what this cluster found out about them is stale.
        row.incarnation = own.incarnation;
        row.cut_off.clear();
        row.judged.clear();
        local.successors = None;
        local.is_handed_over = false;
    }
    local.is_handed_over &= !is_incomplete;
    rewind::follow(view, context, &mut local)?;
    if let Some(sender) = sender {
        for (cluster, at_ms) in sender.cut_off.iter().filter(|(it, _)| **it != own.cluster) {
            let mark = row.cut_off.entry(*cluster).or_default();
            *mark = (*mark).max(*at_ms);
        }
        if sender.statement.home == row.statement.home {
            row.judged.extend(sender.judged.iter().filter(|it| **it != own.cluster));
        }
    }
    if let Some(peers) = Peers::read(view, context, row.statement.home)? {
        if local.is_cut_off() && peers.set.live.is_empty() {
            // The operator has given up every other copy.
            (local.cut_off_ms, local.trusted_at) = (0, moment.now);
        }
        let may_open = !is_incomplete && !local.is_cut_off() && peers.awaited(&local).is_empty();
        if may_open && moment.level.has(Feature::Forwarding) {
            local.is_handed_over |= peers.confirms_home(row.statement.home.cluster, own.cluster);
        }
        if row.follow(may_open, &peers, own, moment.now.ms()) {
            local.trusted_at = moment.now;
        }
    }
    if sender.is_some() {
        let is_new = |it: &ClusterId| known.iter().all(|known| !known.cut_off.contains_key(it));
        let inherited = row.cut_off.keys().copied().filter(is_new).collect();
        incomplete::stop_waiting_for(view, moment, &inherited)?;
    }
    let before = known.as_ref().map(|known| known.statement.home);
    debug_assert!(before <= Some(row.statement.home), "rule 1: assignments only grow");
    if row.is_open(own.incarnation) {
        debug_assert!(row.statement.home.cluster == own.cluster, "rule 2: only the home opens");
        debug_assert!(!local.is_cut_off(), "rule 6: a group that has cut itself off is closed");
        debug_assert!(!is_incomplete, "rule 9: a group that has lost rows is closed");
    }
    if local != known_local && moment.level.has(Feature::LostState) {
        local.write(view);
    }
    if known.as_ref() != Some(&row) {
        row.write(view);
    }
    Ok(())
}

/// Lets an incomplete group go on without the rows that it has lost.
pub(crate) fn accept_loss(
    view: &mut View<'_>,
    context: &GroupContext,
    moment: Moment,
) -> io::Result<()> {
    if let Some(mark) = incomplete::Mark::read(view)?
        && moment.level.has(Feature::RefillTombstones)
    {
        LocalRow { has_accepted_loss: true, ..LocalRow::read(view)? }.write(view);
        shared_holes::accept_loss(view, context, moment, mark)?;
    }
    incomplete::clear(view);
    settle(view, context, moment, None)
}

/// Forgets an accepted loss once the last cluster that was away has been removed, or a full sync has
/// brought it back, which has dropped the lost rows too. Recalls it if a removed cluster is added
/// again. The live set and the cursors are given as they were before that step.
pub(crate) fn follow_accepted_loss(
    view: &mut View<'_>,
    context: &GroupContext,
    (earlier_set, earlier_cursors): (&LiveSet, &Cursors),
) -> io::Result<()> {
    let local = LocalRow::read(view)?;
    if !local.has_accepted_loss && !local.had_accepted_loss {
        return Ok(());
    }
    let (set, cursors) = (LiveSet::read(view)?.unwrap_or_default(), cursor::read_view(view)?);
    let is_added_again = |cluster| set.has_peer(cluster) && !earlier_set.has_peer(cluster);
    if cursors.keys().any(|(origin, _)| is_added_again(origin.cluster)) {
        LocalRow { has_accepted_loss: true, ..local }.write(view);
    } else if local.has_accepted_loss
        && earlier_set.is_any_away(earlier_cursors, context.slots)
        && !set.is_any_away(&cursors, context.slots)
    {
        LocalRow { has_accepted_loss: false, had_accepted_loss: true, ..local }.write(view);
    }
    Ok(())
}

/// Keeps an open group open up to a later incarnation (rule 3). One that has gone on without a peer
/// must close, because a new incarnation drops its cut-off marks.
pub(crate) fn stay_open(
    view: &mut View<'_>,
    context: &GroupContext,
    moment: Moment,
    until: Incarnation,
) -> io::Result<()> {
    let may_stay = |row: &HomeRow| {
        let is_open = row.is_open(context.origin.incarnation);
        is_open && row.cut_off.is_empty() && moment.level.has(Feature::SparedNamespaces)
    };
    if let Some(row) = HomeRow::read(view)?.filter(may_stay) {
        HomeRow { open_in: row.open_in.max(Some(until)), ..row }.write(view);
    }
    Ok(())
}

/// Records the statement of a source group, whose cursor is up to date already.
pub(crate) fn stated(
    view: &mut View<'_>,
    context: &GroupContext,
    moment: Moment,
    source: SourceGroup,
    statement: &Statement,
) -> io::Result<()> {
    if Statement::read(view, source)?.is_none_or(|known| known.home < statement.home) {
        statement.write(view, source);
    }
    settle(view, context, moment, Some(statement))
}

/// A child is bound by its parent's last statement, because it has inherited the home row.
pub(crate) fn inherit_statement(
    view: &mut View<'_>,
    parent: SourceGroup,
    child: SourceGroup,
) -> io::Result<()> {
    if let Some(statement) = Statement::read(view, parent)? {
        statement.write(view, child);
    }
    Ok(())
}

/// A full sync has finished, and its cursor is recorded.
pub(crate) fn close_full_sync(
    view: &mut View<'_>,
    context: &GroupContext,
    moment: Moment,
    source: SourceGroup,
    theirs: Option<&HomeRow>,
) -> io::Result<()> {
    match theirs {
        Some(theirs) => stated(view, context, moment, source, &theirs.statement),
        None => settle(view, context, moment, None),
    }
}

/// Rule 2 for a standby: whether the group has every write that clusters other than the home
/// accepted before this assignment. The home's marks cover the rest.
pub(crate) fn has_earlier_writes(
    view: &View<'_>,
    context: &GroupContext,
    home: Home,
) -> io::Result<bool> {
    let row = HomeRow::read(view)?.filter(|row| row.statement.home == home);
    let (Some(row), local) = (row, LocalRow::read(view)?) else { return Ok(false) };
    if home.cluster == context.origin.cluster {
        return Ok(row.is_open(context.origin.incarnation));
    }
    let Some(peers) = Peers::read(view, context, home)? else { return Ok(false) };
    let is_covered =
        |cluster: ClusterId| cluster == home.cluster || peers.is_stranger(cluster, home.cluster);
    let was_found = local.is_handed_over && row.incarnation == context.origin.incarnation;
    Ok(!local.is_cut_off() && (was_found || peers.awaited(&local).into_iter().all(is_covered)))
}

pub(crate) fn has_rows(view: &View<'_>, kind: u8) -> io::Result<bool> {
    Ok(view.scan(keys::of_kind(kind), false).next().transpose()?.is_some())
}

/// What a replica that has applied these rows reports to PD; `None` if the group has no home.
pub fn report(
    view: &View<'_>,
    context: &GroupContext,
    applied: u64,
) -> io::Result<Option<GroupHome>> {
    let Some(row) = HomeRow::read(view)? else { return Ok(None) };
    let (own, home) = (context.origin, row.statement.home);
    let open = row.is_open(own.incarnation);
    let peers = if open { None } else { Some(Peers::read(view, context, home)?) };
    let rejoining = matches!(peers, Some(None));
    let cut_off = row.cut_off.iter().filter(|_| row.incarnation == own.incarnation);
    let local = LocalRow::read(view)?;
    let cut_off = cut_off.chain(local.is_cut_off().then_some((&own.cluster, &local.cut_off_ms)));
    let mut waits_for = Vec::new();
    match peers.filter(|_| home.cluster == own.cluster) {
        Some(Some(peers)) => waits_for = peers.awaited(&local),
        Some(None) => {
            for peer in LiveSet::read(view)?.unwrap_or_default().live {
                waits_for.extend(incarnation::needs_full_sync(view, peer)?.then_some(peer));
            }
        }
        None => {}
    }
    Ok(Some(GroupHome {
        group: context.group,
        incarnation: own.incarnation,
        applied,
        home,
        open,
        rejoining,
        waits_for,
        cut_off: cut_off.map(|(&cluster, &at_ms)| CutOff { cluster, at_ms }).collect(),
        discarded_ms: row.discarded_ms,
        name: row.statement.name,
    }))
}
