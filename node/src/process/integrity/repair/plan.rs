//! What a repair keeps of one replica, and the copying of it.
//!
//! A replica keeps its readable rows and the log entries that continue them without a gap. If rows
//! are unreadable and the log still starts at the first entry, it is replayed instead. Otherwise:
//! * A sole replica drops the affected slots.
//! * Any other replica drops all its rows, since it would differ from its peers at the same index.

use flotilla_base::clock::wall_ms;
use flotilla_engine::meta::GroupMeta;
use flotilla_engine::rocks::Engine;
use flotilla_engine::rocks::salvage::{DamagedStore, Unreadable};
use flotilla_group::replica::Machine;
use flotilla_group::sync::incomplete::LossNote;
use flotilla_raft::StateMachine;
use flotilla_raft::log::salvage::{Continuation, DamagedLog, own_vote};
use flotilla_raft::log::{Log, LogStore};
use flotilla_topology::api::{ClusterMap, GroupInfo};
use flotilla_topology::features::Feature;
use flotilla_topology::ids::{LogId, Origin, ReplicaId};
use flotilla_topology::policy::FormatLevel;
use flotilla_topology::slot::{Slot, SlotRange};
use flotilla_topology::stamp::Hlc;
use std::io;
use std::path::Path;
use std::sync::Arc;

/// A sole replica skips this many terms. Linked clusters may have seen entries that it has lost,
/// and must not take new entries at the same indexes for those.
const TERMS_SKIPPED: u64 = 1 << 10;
/// Slot ranges that are listed for one group.
const RANGES_SHOWN_MAX: usize = 16;

/// A pair of damaged stores.
pub struct Source {
    rows: Result<DamagedStore, String>,
    log: DamagedLog,
}

impl Source {
    pub fn open(data: &Path, (log, mark): (&Path, &Path), scratch: &Path) -> io::Result<Source> {
        std::fs::create_dir_all(scratch)?;
        let rows = DamagedStore::open(data, scratch)?;
        let rows = rows.map_err(|why| format!("{} cannot be read: {why}", data.display()));
        Ok(Source { rows, log: DamagedLog::read(log, mark)? })
    }

    /// What the operator should know about the store as a whole.
    pub fn warning(&self) -> Option<String> {
        match &self.rows {
            Err(why) => Some(why.clone()),
            Ok(rows) => rows.manifest_error.as_ref().map(|why| {
                format!(
                    "RocksDB's list of files is unusable ({why}), so all table files are read; if \
                     one of them was deleted, its keys are missing or have older values"
                )
            }),
        }
    }
}

/// The first damage that was found in `source` or while making the plans.
pub fn damage(source: &Source, plans: &[Plan<'_>]) -> Option<String> {
    let of_plans = || plans.iter().find_map(|plan| plan.damage.clone());
    source.log.damage.clone().or_else(|| source.warning()).or_else(of_plans)
}

/// The repair of one replica.
pub struct Plan<'a> {
    pub replica: ReplicaId,
    group: &'a GroupInfo,
    /// The stores that hold anything of the replica.
    source: Option<&'a Source>,
    /// The applied state whose rows are kept, and the rows among them that are not.
    rows: Option<(GroupMeta, Unreadable)>,
    log: Continuation,
    damage: Option<String>,
    /// The stores were condemned although nothing in them is damaged, as for an older copy.
    pub is_rolled_back: bool,
}

impl<'a> Plan<'a> {
    pub fn new(
        group: &'a GroupInfo,
        replica: ReplicaId,
        sources: &'a [Source],
    ) -> io::Result<Plan<'a>> {
        let log = Continuation::default();
        let mut plan = Plan {
            replica,
            group,
            source: None,
            rows: None,
            log,
            damage: None,
            is_rolled_back: false,
        };
        for source in sources {
            let stored = source.rows.as_ref().ok().map(|rows| rows.group(group.id));
            let meta = stored.transpose().unwrap_or_else(|error| {
                plan.damage = Some(error.to_string());
                None
            });
            plan.log = source.log.continuation(group.id, LogId::default());
            match (meta.flatten(), &source.rows) {
                (Some(meta), Ok(rows)) if meta.replica == replica => {
                    let unreadable = rows.check(meta.tablet, group.slots)?;
                    plan.choose(source, meta, unreadable);
                }
                (None, _) if plan.log.highest > 0 => {}
                _ => continue,
            }
            return Ok(Plan { source: Some(source), ..plan });
        }
        Ok(Plan { log, ..plan })
    }

    /// Chooses between the rows and a replay of the whole log.
    fn choose(&mut self, source: &Source, meta: GroupMeta, unreadable: Unreadable) {
        let (id, applied) = (self.group.id, meta.applied);
        let has_no_vote = source.log.vote_term(id).unwrap_or(0) < applied.term;
        let older = || format!("the log of group {id} is missing or older than its rows");
        self.damage = unreadable.error.clone().or_else(|| has_no_vote.then(older));
        let can_replay = self.log.last.index >= applied.index;
        if unreadable.error.is_none() || (self.is_sole() && !can_replay) {
            self.log = source.log.continuation(id, applied);
            self.rows = Some((meta, unreadable));
        }
        self.log.highest = self.log.highest.max(applied.index);
        self.log.term = self.log.term.max(applied.term);
    }

    fn is_sole(&self) -> bool {
        self.group.replicas.len() == 1
    }

    /// What the replica may lack afterwards. `None` if it is known to keep every write.
    fn loss(&self) -> Option<LossNote> {
        let (mut holes, mut has_all_rows) = (Vec::new(), true);
        if let (Some((meta, unreadable)), Some(source)) = (&self.rows, self.source) {
            let has_vote = source.log.vote_term(self.group.id) >= Some(meta.applied.term);
            has_all_rows = has_vote && unreadable.error.is_none();
            holes
                .extend(unreadable.slots.iter().map(|&slot| SlotRange { first: slot, last: slot }));
            // A rebuilt list of files does not show whether one is missing.
            holes.extend(source.warning().map(|_| self.group.slots));
        }
        // Damage anywhere in the log may hide the last entries of any group.
        let has_whole_log = self.source.is_some_and(|source| source.log.damage.is_none())
            && self.log.highest <= self.log.last.index;
        let is_lossless = has_whole_log && has_all_rows && holes.is_empty();
        let is_shared = self.rows.as_ref().is_some_and(|(_, unreadable)| unreadable.other_rows);
        // Another leader's log fills no hole.
        let void_after = (!self.is_sole() && holes.is_empty()).then(|| Hlc::from_ms(wall_ms()));
        (!is_lossless || self.is_rolled_back).then_some(LossNote { holes, void_after, is_shared })
    }

    /// One line on what is kept and dropped.
    pub fn describe(&self) -> String {
        let (kept, highest) = (self.log.last.index, self.log.highest);
        let mut parts = vec![match kept {
            0 => "keeps nothing and starts empty".to_owned(),
            _ => format!("keeps the writes up to log entry {kept}"),
        }];
        if highest > kept {
            parts.push(format!("drops log entries {} to {highest}", kept + 1));
        }
        if let Some((_, Unreadable { slots, other_rows, .. })) = &self.rows {
            if !slots.is_empty() {
                let ranges = ranges(&slots.iter().copied().collect::<Vec<_>>());
                parts.push(format!("drops all keys in {} slots ({ranges})", slots.len()));
            }
            if *other_rows {
                parts.push("may drop cleanup indexes and replication cursors".to_owned());
            }
        }
        format!("group {} (slots {}): {}", self.group.id, self.group.slots, parts.join("; "))
    }

    /// Writes the replica into the new stores, in place of whatever they hold of its group.
    pub async fn restore(
        &self,
        engine: &Arc<Engine>,
        logs: &LogStore,
        map: &ClusterMap,
    ) -> io::Result<()> {
        let origin = Origin { cluster: map.cluster, incarnation: map.incarnation };
        self.copy(engine, logs, origin).await?;
        // The replica counts as lost until the whole repair has ended, so it never runs unmarked.
        let Some(note) = self.loss() else { return Ok(()) };
        Machine::open(engine, self.group.id, self.replica, origin)?.0.note_loss(map, note)
    }

    async fn copy(&self, engine: &Arc<Engine>, logs: &LogStore, origin: Origin) -> io::Result<()> {
        let id = self.group.id;
        logs.drop_group(id).await.map_err(io::Error::other)?;
        if let Some(meta) = engine.group(id)? {
            engine.drop_group(id, meta.tablet)?;
        }
        // A sole replica that keeps nothing bootstraps its group again, which a stored vote would
        // prevent.
        let is_new = self.is_sole() && self.log.last.index == 0;
        let Some(source) = self.source.filter(|_| !is_new) else { return Ok(()) };
        let applied = self.restore_rows(source, engine, origin)?;
        engine.flush()?;
        let log = logs.group(id).map_err(io::Error::other)?;
        log.purge(applied);
        for index in applied.index + 1..=self.log.last.index {
            log.append(vec![source.log.record(id, index)?], Box::new(|| {})).await;
        }
        let term = self.log.term + if self.is_sole() { TERMS_SKIPPED } else { 0 };
        let (flushed, wait) = tokio::sync::oneshot::channel();
        log.save_vote(
            own_vote(term, self.replica),
            Box::new(move || flushed.send(()).unwrap_or(())),
        );
        wait.await.map_err(io::Error::other)
    }

    /// Returns the position that the new rows have applied.
    fn restore_rows(
        &self,
        source: &Source,
        engine: &Arc<Engine>,
        origin: Origin,
    ) -> io::Result<LogId> {
        let (id, mut unreadable) = (self.group.id, Unreadable::default());
        if let (Some((meta, _)), Ok(rows)) = (&self.rows, &source.rows) {
            unreadable = rows.copy((id, meta), self.group.slots, engine)?;
        }
        if self.rows.as_ref().is_some_and(|(_, planned)| planned.slots != unreadable.slots) {
            return Err(io::Error::other(format!(
                "the damage in group {id} has changed: try again"
            )));
        }
        let (mut machine, state) = Machine::open(engine, id, self.replica, origin)?;
        if self.is_sole() {
            // All entries of a sole replica get committed. They are applied before slots are
            // dropped, because they would bring back parts of the keys in those slots.
            let applied = state.borrow().log_id.index;
            for index in applied + 1..=self.log.last.index {
                machine.make_room()?;
                machine.apply(vec![source.log.committed(id, index)?])?;
            }
        }
        let state = *state.borrow();
        engine.delete_slots(state.tablet, &unreadable.slots)?;
        if unreadable.error.is_some() {
            // Index rows may be incomplete, or refer to keys that are lost.
            engine.delete_index_rows(state.tablet)?;
        }
        Ok(state.log_id)
    }
}

/// The closing line of a description.
pub fn what_it_means(plans: &[Plan<'_>]) -> &'static str {
    if plans.is_empty() {
        "no replica of this node needs a repair: each has a successor that is being rebuilt"
    } else if plans.iter().all(|plan| plan.loss().is_none()) {
        "every write is kept"
    } else if plans.iter().all(Plan::is_sole) {
        "any later writes that were in the unreadable parts are lost too, and cannot be listed"
    } else {
        "repaired replicas vote again although they may lack acknowledged writes, and can then \
         overwrite those on intact replicas: repair only if `flotilla status` says that too few \
         intact replicas exist, and start all other nodes first"
    }
}

/// How a linked cluster gets back what these plans drop.
pub fn next_step(plans: &[Plan<'_>], map: &ClusterMap) -> Option<&'static str> {
    let is_synced = |id| map.namespace(id).is_some_and(|info| info.spec.synced);
    let loses = plans.iter().any(|plan| is_synced(plan.group.namespace) && plan.loss().is_some());
    let level = map.peer_levels.values().copied().fold(map.level, FormatLevel::min);
    (loses && !map.peers.is_empty()).then_some(match level.has(Feature::IncompleteCopies) {
        true => {
            "after the repair, start the node and follow `flotilla status`: synced namespaces are \
             incomplete here until another region has refilled them"
        }
        false => {
            "a cluster below format level 5 may take this copy for whole: after the repair, start \
             the node, and run `flotilla link merge` with this cluster's name in each other region \
             before any failover or rejoin"
        }
    })
}

/// Sorted slots as ranges, such as `3-7, 12`.
fn ranges(slots: &[Slot]) -> String {
    let show = |run: &[Slot]| match run {
        [first, .., last] => format!("{first}-{last}"),
        _ => run[0].to_string(),
    };
    let mut ranges: Vec<String> = slots.chunk_by(|a, b| a.0 + 1 == b.0).map(show).collect();
    if ranges.len() > RANGES_SHOWN_MAX {
        ranges.truncate(RANGES_SHOWN_MAX);
        ranges.push("...".to_owned());
    }
    ranges.join(", ")
}
