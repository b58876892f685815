//! What archives and exports mean for a node: the log that it retains for them, and their state in
//! its report and metrics. All of it comes from replicated rows, so it survives restarts and leader
//! changes.

use crate::process::backlog::Backlog;
use flotilla_base::clock;
use flotilla_base::text::printable;
use flotilla_eval::load;
use flotilla_group::messages::backup::LogHold;
use flotilla_group::messages::split::SplitGate;
use flotilla_group::replica::Group;
use flotilla_topology::api::{ArchiveStatus, BacklogBudget, LockedKey};
use flotilla_topology::ids::GroupId;
use std::io;
use std::sync::Arc;
use std::time::Instant;

/// A group's log retention budget for archives while disk space is low: writes take priority.
const SCARCE: BacklogBudget = BacklogBudget { bytes: 32 << 20, age_seconds: u64::MAX };
/// Bytes of a locked key that the status shows.
const SHOWN_BYTES_MAX: usize = 256;

fn holds(group: &Group) -> io::Result<Vec<LogHold>> {
    if group.applied().backup.archived { LogHold::read(&group.rows()) } else { Ok(Vec::new()) }
}

/// The last entry that all archives of a group have stored; `None` if it has no archive.
pub(super) fn floor(group: &Group) -> io::Result<Option<u64>> {
    if group.split_gate() == SplitGate::Staged {
        // The holds and the links that a child inherits will start there.
        return Ok(group.lineage()?.map(|lineage| lineage.start.log_id.index));
    }
    Ok(holds(group)?.iter().map(|hold| hold.index).min())
}

/// The log is retained for archives after this index, unless that exceeds the backlog budget.
pub(super) fn retained_after(group: &Group, backlog: &Backlog, scarce: bool) -> u64 {
    match floor(group) {
        Ok(None) => u64::MAX,
        Ok(Some(floor)) if scarce => {
            floor.max(backlog.beyond(Instant::now(), group.applied().bytes, SCARCE))
        }
        Ok(Some(floor)) => floor,
        Err(error) => {
            tracing::error!(group = %group.context.group, %error, "cannot read the archives' holds");
            0
        }
    }
}

/// The archives of the groups that this node leads, and of those without a leader, whose lost
/// writes an archive may have.
pub(super) fn statuses(groups: &[Arc<Group>], leaderless: &[GroupId]) -> Vec<ArchiveStatus> {
    let reported =
        groups.iter().filter(|group| group.leads() || leaderless.contains(&group.context.group));
    // `retained_after` logs a failed read.
    let holds = reported.flat_map(|group| holds(group).unwrap_or_default());
    ArchiveStatus::combine(holds.filter(|hold| !hold.is_of_split()).map(|hold| ArchiveStatus {
        id: format!("{:016x}", hold.archive),
        location: hold.label,
        lag_seconds: clock::wall_ms().saturating_sub(hold.complete_ms) as f64 / 1e3,
        lag_max_seconds: hold.lag_max_ms as f64 / 1e3,
        gaps: hold.gaps,
        needs_base: hold.needs_base,
        export: hold.export,
    }))
}

/// The groups that this node leads and in which a restore of any kind has not finished.
pub(super) fn restoring(groups: &[Arc<Group>]) -> Vec<GroupId> {
    let loading = groups.iter().filter(|group| group.leads()).filter(|group| {
        let flags = group.applied().backup;
        flags.loading || flags.restoring_in_place
    });
    loading.map(|group| group.context.group).collect()
}

/// The keys that a restore in any cluster has left half written, in the groups that this node leads.
pub(super) fn locked_keys(groups: &[Arc<Group>]) -> Vec<LockedKey> {
    let all = groups.iter().filter(|group| group.leads()).flat_map(|group| {
        // A group whose rows cannot be read is reported as damaged elsewhere.
        let keys = load::partial_keys(&group.rows()).unwrap_or_default();
        keys.into_iter().map(move |key| {
            let start = printable(&key[..key.len().min(SHOWN_BYTES_MAX)]);
            let rest = if key.len() > SHOWN_BYTES_MAX { "..." } else { "" };
            LockedKey::new(group.context.group, start + rest)
        })
    });
    all.take(LockedKey::REPORTED_MAX).collect()
}

pub(super) fn set_gauges(groups: &[Arc<Group>]) {
    let (exports, all): (Vec<_>, Vec<_>) =
        statuses(groups, &[]).into_iter().partition(|it| it.export);
    let lag = exports.iter().map(|export| export.lag_seconds).fold(0.0, f64::max);
    let gaps: u64 = exports.iter().map(|export| export.gaps).sum();
    metrics::gauge!("flotilla_exports").set(exports.len() as f64);
    metrics::gauge!("flotilla_export_lag_seconds").set(lag);
    metrics::gauge!("flotilla_export_gaps").set(gaps as f64);
    let lag = all.iter().map(|archive| archive.lag_seconds).fold(0.0, f64::max);
    let gaps: u64 = all.iter().map(|archive| archive.gaps).sum();
    let without_base = all.iter().filter(|archive| archive.needs_base).count();
    metrics::gauge!("flotilla_archives").set(all.len() as f64);
    metrics::gauge!("flotilla_archive_lag_seconds").set(lag);
    metrics::gauge!("flotilla_archive_gaps").set(gaps as f64);
    metrics::gauge!("flotilla_archives_without_base").set(without_base as f64);
    let led = groups.iter().filter(|group| group.leads()).map(|group| group.applied().backup);
    let incomplete = led.filter(|flags| flags.loading || flags.rebuilding);
    metrics::gauge!("flotilla_groups_restoring").set(incomplete.count() as f64);
}
