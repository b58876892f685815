//! Home namespaces: the rules by which at most one cluster accepts writes to a slot. They serve the
//! first assignment, a switchover, its abort and a failover alike.
//!
//! 1. A group adopts the greatest assignment that it sees, in the map or from a peer, and closes.
//!    The syncer ships that as a [`Statement`], which follows all earlier writes in the log. A
//!    sync snapshot carries the statement too, and there it counts when the full sync has finished.
//! 2. A group of the home opens once every cluster that counts has stated the same assignment for
//!    all its slots. It then has every earlier write, and no other cluster is open. Asking only
//!    the previous home would not do: after A to B to C, C may lack the last writes of A.
//! 3. A group stays open, whatever the links do, until it adopts a greater assignment or its
//!    cluster starts a new incarnation.
//!
//! A failover is a switchover in which the previous home is fenced, and so stops counting. The
//! writes that it had not shipped must never arrive, since the new home has gone on without them:
//!
//! 4. A fenced cluster that has not stated the current assignment is *cut off*. Full syncs with it
//!    are refused on both sides until it has discarded its data.
//! 5. The receiver of a full sync takes over the sender's cut-off marks. It gets data that went on
//!    without those writes, and may outlive the sender.

mod record;

pub use record::{HomeRow, Statement};

use crate::context::GroupContext;
use crate::sync::cursor::{self, Cursor, Cursors, SourceGroup};
use crate::sync::full::import_request::SyncSnapshotMeta;
use crate::sync::incarnation::{self, IncarnationState};
use crate::sync::live_set::LiveSet;
use crate::sync::reconcile;
use flotilla_base::flaws::{self, Flaw};
use flotilla_model::view::View;
use flotilla_model::{Parts, keys};
use flotilla_topology::api::{CutOff, Discard, GroupHome, Home};
use flotilla_topology::ids::{ClusterId, Incarnation, LogId, Origin};
use flotilla_topology::slot::SlotRange;
use flotilla_topology::stamp::Stamp;
use std::collections::{BTreeMap, BTreeSet};
use std::io;

/// The last row kind that is reserved for indexes over keys.
const LAST_INDEX_KIND: u8 = 0x3F;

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

    fn awaited(&self) -> Vec<ClusterId> {
        self.counting.iter().copied().filter(|cluster| !self.has_stated(*cluster)).collect()
    }

    /// The clusters that are fenced or were removed.
    fn away(&self) -> BTreeSet<ClusterId> {
        let listed = self.set.fenced.iter().chain(self.set.barred.keys()).copied();
        let known = listed.chain(self.origins().map(|origin| origin.cluster));
        known.filter(|cluster| !self.set.live.contains(cluster)).collect()
    }

    /// Whether the state of a formerly fenced cluster has been accepted in all our slots.
    fn is_back(&self, cluster: ClusterId) -> bool {
        let barred = self.set.barred.get(&cluster);
        let is_new = |origin: Origin| barred.is_some_and(|last| origin.incarnation > *last);
        self.set.live.contains(&cluster)
            && self.sources(cluster).is_some_and(|(origin, _)| is_new(origin))
    }
}

impl HomeRow {
    fn adopt(&mut self, seen: &Statement) {
        if seen.home > self.statement.home {
            self.statement = seen.clone();
            self.open_in = None;
            self.judged.clear();
        }
    }

    /// Applies rules 2 and 4.
    fn follow(&mut self, peers: &Peers, own: Origin, now_ms: u64) {
        let (home, away) = (self.statement.home.cluster, peers.away());
        let opens = home == own.cluster && peers.awaited().is_empty();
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
            self.open_in = Some(own.incarnation);
        }
    }
}

/// Adopts `seen` if it is greater, and brings the group's row up to date with what else it knows.
/// Call it whenever a statement, the set of live clusters or the end of a full sync is recorded.
pub(crate) fn settle(
    view: &mut View<'_>,
    context: &GroupContext,
    now_ms: u64,
    seen: Option<&Statement>,
) -> io::Result<()> {
    settle_inheriting(view, context, now_ms, seen, &BTreeMap::new())
}

/// As [`settle`], and applies rule 5 to the marks of a full sync's sender.
fn settle_inheriting(
    view: &mut View<'_>,
    context: &GroupContext,
    now_ms: u64,
    seen: Option<&Statement>,
    marks: &BTreeMap<ClusterId, u64>,
) -> io::Result<()> {
    let (known, own) = (HomeRow::read(view)?, context.origin);
    let first = || seen.map(|seen| HomeRow::new(seen.clone(), own.incarnation));
    let Some(mut row) = known.clone().or_else(first) else { return Ok(()) };
    if let Some(seen) = seen {
        row.adopt(seen);
    }
    if row.incarnation < own.incarnation {
        // The others have gone on meanwhile, so what this cluster found out about them is stale.
        row.incarnation = own.incarnation;
        row.cut_off.clear();
        row.judged.clear();
    }
    for (cluster, at_ms) in marks.iter().filter(|(cluster, _)| **cluster != own.cluster) {
        let mark = row.cut_off.entry(*cluster).or_default();
        *mark = (*mark).max(*at_ms);
    }
    if let Some(peers) = Peers::read(view, context, row.statement.home)? {
        row.follow(&peers, own, now_ms);
    }
    if known.as_ref() != Some(&row) {
        row.write(view);
    }
    Ok(())
}

/// Records the statement of a source group, whose cursor is up to date already.
pub(crate) fn stated(
    view: &mut View<'_>,
    context: &GroupContext,
    now_ms: u64,
    source: SourceGroup,
    statement: &Statement,
) -> io::Result<()> {
    if Statement::read(view, source)?.is_none_or(|known| known.home < statement.home) {
        statement.write(view, source);
    }
    settle(view, context, now_ms, Some(statement))
}

/// Why a source group without a cursor may not start with its log; `None` if it may.
pub(crate) fn refuses_log(view: &View<'_>, cluster: ClusterId) -> io::Result<Option<String>> {
    let is_cut_off = HomeRow::read(view)?.is_some_and(|row| row.cut_off.contains_key(&cluster));
    Ok(is_cut_off.then(|| must_fail_back("sending")))
}

fn must_fail_back(side: &str) -> String {
    format!(
        "the {side} cluster may hold writes that were cut off when the namespace's home moved: \
         run `flotilla failback`"
    )
}

/// Checks a full sync that is about to open. If it is accepted, this adopts the source's assignment
/// and returns `None`. Otherwise it writes nothing and returns the reason.
pub(crate) fn open_full_sync(
    view: &mut View<'_>,
    context: &GroupContext,
    now_ms: u64,
    cut: &SyncSnapshotMeta,
) -> io::Result<Option<String>> {
    let Some(theirs) = &cut.home else { return Ok(None) };
    let ours = HomeRow::read(view)?;
    let sender_cut_off = ours.as_ref().and_then(|ours| ours.cut_off.get(&cut.origin.cluster));
    if sender_cut_off.is_some_and(|at_ms| *at_ms > theirs.discarded_ms) {
        return Ok(Some(must_fail_back("sending")));
    }
    let cut_off_ms = theirs.cut_off.get(&context.origin.cluster).copied().unwrap_or(0);
    if cut_off_ms > ours.as_ref().map_or(0, |ours| ours.discarded_ms) {
        // A group that never knew of a home wrote as one of many, and its writes are still valid.
        if ours.is_some() && has_rows(view, keys::HEAD)? {
            return Ok(Some(must_fail_back("receiving")));
        }
        let first = || HomeRow::new(theirs.statement.clone(), context.origin.incarnation);
        HomeRow { discarded_ms: cut_off_ms.max(now_ms), ..ours.unwrap_or_else(first) }.write(view);
    }
    settle_inheriting(view, context, now_ms, Some(&theirs.statement), &theirs.cut_off)?;
    Ok(None)
}

/// A full sync has finished, and its cursor is recorded.
pub(crate) fn close_full_sync(
    view: &mut View<'_>,
    context: &GroupContext,
    now_ms: u64,
    source: SourceGroup,
    theirs: Option<&HomeRow>,
) -> io::Result<()> {
    match theirs {
        Some(theirs) => stated(view, context, now_ms, source, &theirs.statement),
        None => settle(view, context, now_ms, None),
    }
}

fn has_rows(view: &View<'_>, kind: u8) -> io::Result<bool> {
    Ok(view.scan(keys::of_kind(kind), false).next().transpose()?.is_some())
}

/// Deletes all keys of a group that has a home, and every record of having received any. The group
/// then rejoins as an empty one. Functions, settings and the conflict log stay.
pub(crate) fn discard(
    view: &mut View<'_>,
    context: &GroupContext,
    stamp: Stamp,
    order: Discard,
) -> io::Result<()> {
    let Some(row) = HomeRow::read(view)? else { return Ok(()) };
    // A range of slots, even an empty one, makes the entry count as a write of this cluster. Sync
    // snapshots then have a watermark at or above `discarded_by`, which tells them from older ones.
    view.delete_range(keys::of_slots(keys::HEAD, context.slots));
    let data = [keys::ELEMENT].into_iter().chain(keys::EXPIRY..=LAST_INDEX_KIND);
    let claims = [keys::MERGE, keys::LEVELLED, keys::LEVELS, keys::RECEIPTS, keys::HOME_STATEMENT];
    for kind in data.chain(claims) {
        if has_rows(view, kind)? {
            view.delete_range(keys::of_kind(kind));
        }
    }
    // The rows stay, because they also record which incarnations and groups are out of date.
    for ((origin, group), Cursor { slots, .. }) in cursor::read_view(view)? {
        let (position, closed) = (LogId::default(), Stamp::ZERO);
        let nothing = Cursor { position, closed, slots, vector: Vec::new() };
        view.put(keys::cursor(origin, group), nothing.encode(), Parts::NONE);
    }
    // The group then starts the incarnation afresh, and needs a full sync from every live cluster.
    let before = Incarnation(context.origin.incarnation.0.saturating_sub(1));
    let rejoining = IncarnationState { life: before, ..IncarnationState::default() };
    view.put(keys::single(keys::LIFE), rejoining.encode(), Parts::NONE);
    let empty = HomeRow::new(row.statement, context.origin.incarnation);
    HomeRow { discarded_ms: order.cut_off_ms, discarded_by: stamp, ..empty }.write(view);
    Ok(())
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
    let waiting = peers.flatten().filter(|_| home.cluster == own.cluster);
    let cut_off = row.cut_off.iter().filter(|_| row.incarnation == own.incarnation);
    Ok(Some(GroupHome {
        group: context.group,
        incarnation: own.incarnation,
        applied,
        home,
        open,
        rejoining,
        waits_for: waiting.map(|peers| peers.awaited()).unwrap_or_default(),
        cut_off: cut_off.map(|(&cluster, &at_ms)| CutOff { cluster, at_ms }).collect(),
        discarded_ms: row.discarded_ms,
        name: row.statement.name,
    }))
}
