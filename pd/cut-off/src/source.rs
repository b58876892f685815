//! Finds the keys of one returning group that may have cut-off writes, fetches them from both
//! clusters, and writes their records.
//!
//! First come the keys with a row above the survivor's watermarks. If the group may have collected
//! tombstones that the survivor lacks, the other keys that it wrote follow. Its log names them, or
//! else a comparison of digests, as in a full sync.

use super::compare::Comparison;
use super::continuity::Continuity;
use super::coverage::Coverage;
use super::new_file::{NewFile, cannot_write};
use super::nodes::{GroupSnapshot, Nodes, Reader};
use super::record;
use super::written::{Logged, Past, WrittenKeys};
use crate::Progress;
use anyhow::Context;
use bytes::Bytes;
use flotilla_base::clock::wall_ms;
use flotilla_group::sync::full::changes::Query;
use flotilla_model::Effect;
use flotilla_model::full_state::RowRange;
use flotilla_topology::api::{GroupInfo, Home, LosslessTakeover};
use flotilla_topology::features::Feature;
use flotilla_topology::slot::Slot;
use flotilla_topology::stamp::{Hlc, Stamp};
use std::collections::BTreeSet;

/// The approximate number of keys that are fetched together.
const BATCH_KEYS_MAX: usize = 2048;

type Key = (Slot, Bytes);

/// A namespace in which the returning cluster may have writes that the survivor lacks.
pub struct Diverged<'a> {
    /// Its name.
    pub namespace: &'a str,
    /// The assignment that has closed it in the returning cluster.
    pub home: Home,
    /// The cluster to compare with.
    pub survivor: Nodes<'a>,
    /// The other clusters with an intact copy.
    pub thirds: Vec<Nodes<'a>>,
    /// Whether a failover took the home from the returning cluster.
    pub failed_over: bool,
    /// Whether the returning cluster had fenced the survivor. Its groups forget that once a
    /// failback has lifted the fence, which it does before the save.
    pub had_fenced_survivor: bool,
    /// Whether an earlier rewind has replaced some rows of the returning cluster, and not finished.
    pub is_half_rewound: bool,
    /// That failover, if it lost no acknowledged write as far as the PDs know.
    pub lossless: Option<&'a LosslessTakeover>,
}

/// Why the records of a group may lack cut-off writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Doubt {
    LostRows,
    OldLevel,
    NoLogs,
}

impl Doubt {
    pub(super) fn describe(self, name: &str) -> String {
        let removals = "the file lacks any deletes whose tombstones were collected, because";
        match self {
            Doubt::LostRows => format!("{removals} `{name}` has also lost rows"),
            Doubt::OldLevel => format!("{removals} a cluster is below format level 6"),
            Doubt::NoLogs => format!(
                "the file lacks any keys that expired after `{name}` had removed their expiry, \
                 because the logs no longer reach back (see \"Undo a rewind\" in the manual)"
            ),
        }
    }
}

/// Which of the fetched keys get records. No key belongs to two passes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Pass {
    /// Those with a cut-off write in a row.
    Stored,
    /// The others.
    Collected,
    /// Those others of which the survivor has no row.
    Expired,
}

/// A group of the survivor that shares slots with the returning one.
struct Owner<'a> {
    group: &'a GroupInfo,
    /// What it has received.
    arrived: Coverage<'a>,
    /// What it has written since, if its rows may not show that.
    written: Option<WrittenKeys>,
}

/// One group of the returning cluster.
pub(super) struct Source<'a> {
    diverged: &'a Diverged<'a>,
    rows: &'a GroupSnapshot<'a>,
    owners: Vec<Owner<'a>>,
    /// The part of its log with the cut-off writes, if that is known.
    missing: Option<Query>,
    /// What it has written there, if its rows may not show that and none of them was lost.
    written: Option<WrittenKeys>,
    /// Its own cut-off writes up to this timestamp were not acknowledged.
    unacknowledged: Option<Hlc>,
    doubt: Option<Doubt>,
}

impl<'a> Source<'a> {
    pub(super) async fn open(
        diverged: &'a Diverged<'a>,
        rows: &'a GroupSnapshot<'a>,
        owners: Vec<(&'a GroupInfo, Coverage<'a>)>,
        unacknowledged: Option<Hlc>,
    ) -> anyhow::Result<Source<'a>> {
        let each = || owners.iter().map(|(_, arrived)| arrived);
        let whole = |parts: Option<Vec<Query>>| {
            let since = parts.as_ref()?.iter().map(|it| it.since).min()?;
            Some(Query { since, slots: rows.meta.slots, ..parts?[0] })
        };
        let missing = whole(each().map(Coverage::missing).collect());
        let (mut written, mut doubt) = (None, None);
        // A group that has heard nobody had none of the survivor's rows. One that is half rewound
        // has had its removals saved already.
        let is_compared = !rows.meta.heard.is_empty() && !diverged.is_half_rewound;
        let may_have_collected =
            diverged.had_fenced_survivor || each().any(|it| it.reversed().may_have_collected());
        if is_compared && may_have_collected {
            if !rows.level.min(diverged.survivor.map.level).has(Feature::CollectedDeletes) {
                doubt = Some(Doubt::OldLevel);
            } else if each().any(|it| it.other.basis.is_none()) {
                doubt = Some(Doubt::LostRows);
            } else {
                let part = missing.and(whole(each().map(Coverage::since_parting).collect()));
                written.insert(WrittenKeys::new(part)).catch_up(rows, &[], None).await?;
            }
        }
        let owners = owners.into_iter().map(|(group, arrived)| {
            let part = arrived.reversed().since_parting();
            let part =
                part.and_then(|it| Some(Query { slots: it.slots.common(&rows.meta.slots)?, ..it }));
            Owner {
                group,
                arrived,
                written: arrived.may_have_collected().then(|| WrittenKeys::new(part)),
            }
        });
        Ok(Source {
            diverged,
            rows,
            owners: owners.collect(),
            missing,
            written,
            unacknowledged,
            doubt,
        })
    }

    /// The index of the survivor's group that has a slot.
    fn owner(&self, slot: Slot) -> Option<usize> {
        self.owners.iter().position(|owner| owner.group.slots.contains(slot))
    }

    fn has_arrived(&self, slot: Slot, stamp: Stamp) -> bool {
        self.owner(slot).is_some_and(|owner| self.owners[owner].arrived.had(slot, stamp))
    }

    /// An expiry has the cluster id 0.
    fn is_unacknowledged(&self, stamp: Stamp) -> bool {
        [0, self.rows.meta.origin.cluster.0].contains(&stamp.cluster.0)
            && Some(stamp.hlc) <= self.unacknowledged
    }

    /// Writes the records, and returns what they may lack.
    pub(super) async fn save(
        mut self,
        file: &mut NewFile,
        progress: &Progress,
    ) -> anyhow::Result<Option<Doubt>> {
        let logged = self.written.iter().flat_map(WrittenKeys::iter);
        let logged = logged.filter(|((slot, _), stamp)| !self.has_arrived(*slot, *stamp));
        let mut left: BTreeSet<Key> = logged.map(|(key, _)| key.clone()).collect();

        let (rows, mut last) = (self.rows, None);
        let basis = self.owners.first().and_then(|it| it.arrived.other.basis.as_ref());
        let mut scan = rows.scan_changed(basis.zip(self.missing)).await?;
        loop {
            let is_cut_off =
                |row: &Effect| row.write_stamps().any(|it| !self.has_arrived(row.slot(), it));
            let report = || progress(file.records, None, self.diverged.namespace);
            let keys = next_keys(&mut scan, &mut last, is_cut_off, report).await?;
            if keys.is_empty() {
                break;
            }
            keys.iter().for_each(|key| _ = left.remove(key));
            self.save_keys(&keys, Pass::Stored, file).await?;
        }
        for keys in Vec::from_iter(left).chunks(BATCH_KEYS_MAX) {
            self.save_keys(keys, Pass::Collected, file).await?;
            progress(file.records, None, self.diverged.namespace);
        }
        if self.written.as_ref().is_some_and(|it| !it.is_known()) {
            for owner in 0..self.owners.len() {
                let Owner { group, arrived, .. } = self.owners[owner];
                let (survivor, position) = (&self.diverged.survivor, arrived.holder.meta.position);
                let theirs = survivor.snapshot(group, position, None).await?;
                let saved = self.save_differing(owner, &theirs, file, progress).await;
                theirs.release().await;
                saved?;
            }
        }
        Ok(self.doubt)
    }

    /// Finds the keys with collected writes by their digests, since the log cannot name them.
    async fn save_differing(
        &mut self,
        owner: usize,
        theirs: &GroupSnapshot<'_>,
        file: &mut NewFile,
        progress: &Progress,
    ) -> anyhow::Result<()> {
        let (ours, arrived) = (self.rows, self.owners[owner].arrived);
        let Some(slots) = ours.meta.slots.common(&theirs.meta.slots) else { return Ok(()) };
        let mut passes = vec![(Pass::Collected, theirs, ours, arrived.reversed())];
        if arrived.contested(theirs.meta.forgotten_ms) != 0
            && let Some(written) = &mut self.owners[owner].written
        {
            written.catch_up(theirs, &[], Some(ours)).await?;
            match written.is_known() {
                true => passes.push((Pass::Expired, ours, theirs, arrived)),
                false => self.doubt = Some(Doubt::NoLogs),
            }
        }
        for (pass, holder, other, coverage) in passes {
            let (mut next, mut last) = (Some(RowRange::of_slot(slots.first)), None);
            while let Some(from) = next {
                let (mut scan, rest) = holder.differing(other, (from, slots.last)).await?;
                next = rest;
                loop {
                    let was_shared =
                        |row: &Effect| row.write_stamps().any(|it| coverage.had(row.slot(), it));
                    let report = || progress(file.records, None, self.diverged.namespace);
                    let keys = next_keys(&mut scan, &mut last, was_shared, report).await?;
                    if keys.is_empty() {
                        break;
                    }
                    self.save_keys(&keys, pass, file).await?;
                }
            }
        }
        Ok(())
    }

    async fn save_keys(
        &mut self,
        keys: &[Key],
        pass: Pass,
        file: &mut NewFile,
    ) -> anyhow::Result<()> {
        let Diverged { namespace, survivor, .. } = self.diverged;
        let by_owner = Vec::from_iter(keys.chunk_by(|a, b| self.owner(a.0) == self.owner(b.0)));
        for keys in by_owner {
            let missing = || format!("`{}` has no namespace `{namespace}`", survivor.map.name);
            let owner = self.owner(keys[0].0).with_context(missing)?;
            let Owner { group, arrived, .. } = self.owners[owner];
            let snapshot = survivor.snapshot(group, arrived.holder.meta.position, None).await?;
            if let Some(written) = &mut self.owners[owner].written {
                written.catch_up(&snapshot, &[], Some(self.rows)).await?;
            }
            self.write_records(keys, pass, (&self.owners[owner], &snapshot), file).await?;
            snapshot.release().await;
        }
        Ok(())
    }

    async fn write_records(
        &self,
        keys: &[Key],
        pass: Pass,
        (owner, snapshot): (&Owner<'_>, &GroupSnapshot<'_>),
        file: &mut NewFile,
    ) -> anyhow::Result<()> {
        let (meta, arrived, had) = (&self.rows.meta, owner.arrived, owner.arrived.reversed());
        let continuity = Continuity::of(meta, &arrived.holder.meta, self.diverged.failed_over);
        let horizons =
            [had.contested(meta.forgotten_ms), arrived.contested(snapshot.meta.forgotten_ms)];
        // A log that spans a repair or a rewind is not known, and either may have left rows out.
        let has_log = self.written.as_ref().is_some_and(WrittenKeys::is_known);
        let names = keys.iter().map(|(slot, key)| (*slot, key));
        let (mut ours, mut theirs) = (self.rows.keys(names.clone()), snapshot.keys(names));
        for (slot, key) in keys {
            let (returning, survivor) = (&ours.next_key().await?, &theirs.next_key().await?);
            let past = |log: &Option<WrittenKeys>, horizon_ms| Past {
                logged: log.as_ref().map_or(Logged::Unread, |it| it.get(*slot, key)),
                horizon_ms,
            };
            let written = returning.latest();
            let comparison = Comparison {
                returning,
                survivor,
                arrived: &|stamp| arrived.had(*slot, stamp),
                seen: &|stamp| had.had(*slot, stamp) && continuity.spans(stamp.hlc, written),
                had: &|stamp| self.written.is_some() && had.had(*slot, stamp),
                is_vouched: &|stamp| has_log && had.knows_history(stamp),
                ours: past(&self.written, horizons[0]),
                theirs: past(&owner.written, horizons[1]),
                // What has expired by either cluster's clock was not removed.
                now_ms: wall_ms().max(meta.forgotten_ms).max(snapshot.meta.forgotten_ms),
            };
            let is_due = match pass {
                Pass::Stored => true,
                Pass::Collected => !comparison.has_stored_write(),
                Pass::Expired => {
                    !comparison.has_stored_write() && survivor.stamps().next().is_none()
                }
            };
            if !is_due {
                continue;
            }
            for mut record in comparison.records(self.diverged.namespace, key) {
                let stamp =
                    record::stamp(&record["timestamp"]).filter(|_| record["collected"] != true);
                if stamp.is_some_and(|it| self.is_unacknowledged(it)) {
                    record["acknowledged"] = false.into();
                    file.unacknowledged += 1;
                }
                record["saved"] = arrived.holder.clock.to_string().into();
                record["survivor"] = arrived.holder.meta.origin.to_string().into();
                file.write(&record).with_context(|| cannot_write(&file.path))?;
            }
        }
        Ok(())
    }
}

/// The next batch of the keys with a row that `is_wanted`, which is empty at the end. `last` is the
/// key that was returned last.
async fn next_keys(
    scan: &mut Reader<'_>,
    last: &mut Option<Key>,
    is_wanted: impl Fn(&Effect) -> bool,
    report: impl Fn(),
) -> anyhow::Result<Vec<Key>> {
    let mut keys = Vec::new();
    while keys.len() < BATCH_KEYS_MAX
        && let Some(rows) = scan.next_rows().await?
    {
        for row in rows.iter().filter(|row| is_wanted(row)) {
            // A copy, because the row's key would keep the whole response in memory.
            let key = Some((row.slot(), Bytes::copy_from_slice(row.key())));
            if key != *last {
                keys.extend(key.clone());
                *last = key;
            }
        }
        report();
    }
    Ok(keys)
}
