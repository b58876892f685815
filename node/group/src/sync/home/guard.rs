//! A group's part in automatic failover: the policy that it obeys, and what it tells the voters.
//!
//! The policy is stored in the group's log, so every later leader obeys it, also without PD.

use super::{HomeRow, LocalRow};
use crate::context::GroupContext;
use crate::sync::live_set::LiveSet;
use crate::sync::rollback_detection::record::Record;
use crate::sync::{incarnation, incomplete, receipts};
use flotilla_failover::messages::Terms;
use flotilla_failover::policy::Guard;
use flotilla_failover::progress::{GAPS_MAX, Progress};
use flotilla_model::view::View;
use flotilla_topology::stamp::Hlc;
use std::io;

/// A group's policy, and what it needs a lease for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Guarded {
    /// The policy.
    pub guard: Guard,
    /// The assignment, and the clusters that the group goes on without.
    pub terms: Terms,
}

impl Guarded {
    pub(crate) fn of(row: &HomeRow, guard: Guard) -> Guarded {
        let without = row.judged.iter().chain(row.cut_off.keys()).copied().collect();
        Guarded { guard, terms: Terms { home: row.statement.home, without } }
    }
}

/// What a replica has applied.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct GuardReport {
    /// Its policy and terms.
    pub guarded: Guarded,
    /// The group accepts writes, given a lease.
    pub open: bool,
    /// Its copy is not cut off, rejoining or incomplete.
    pub whole: bool,
    /// It has lost rows, and has not been refilled.
    pub incomplete: bool,
    /// It was open under this assignment in an earlier incarnation, and has not been cut off.
    pub reopening: bool,
    /// The time before which a standby has every write of the home, or an opening home of all peers.
    pub safe_ms: Option<u64>,
    /// Its clock and its cold starts.
    pub progress: Progress,
}

/// Stores a policy, unless the group has a newer one.
pub(crate) fn adopt(view: &mut View<'_>, guard: &Guard) -> io::Result<()> {
    let local = LocalRow::read(view)?;
    if local.guard.version < guard.version {
        LocalRow { guard: guard.clone(), ..local }.write(view);
    }
    Ok(())
}

/// `None` if the group has no home. The rows must not be older than `clock`.
pub(crate) fn report(
    view: &View<'_>,
    context: &GroupContext,
    clock: Hlc,
) -> io::Result<Option<GuardReport>> {
    let Some(row) = HomeRow::read(view)? else { return Ok(None) };
    let (local, home) = (LocalRow::read(view)?, row.statement.home.cluster);
    let has_rejoined = incarnation::is_current(view, context)? && incarnation::has_rejoined(view)?;
    let incomplete = incomplete::of_replica(view, clock)?.is_some();
    let open = row.is_open(context.origin.incarnation) && !incomplete;
    let mut safe_ms = None;
    if local.guard.automatic && !open {
        let times = receipts::safe_times(view, context)?;
        let writers = match home == context.origin.cluster {
            true => LiveSet::read(view)?.unwrap_or_default().live,
            false => [home].into(),
        };
        safe_ms = writers.iter().map(|peer| times.get(peer).copied()).min().flatten();
    }
    let gaps = Record::read(view)?.map(|record| record.gaps).unwrap_or_default();
    let latest = gaps.iter().skip(gaps.len().saturating_sub(GAPS_MAX));
    let gaps = latest.map(|gap| (gap.after, gap.before)).collect();
    let (incarnation, trusted_at) = (context.origin.incarnation.0, local.trusted_at);
    let epoch = if home == context.origin.cluster { row.statement.home.epoch } else { 0 };
    Ok(Some(GuardReport {
        progress: Progress { incarnation, clock, epoch, gaps, trusted_at },
        open,
        whole: has_rejoined && !local.is_cut_off() && !local.rewinding && !incomplete,
        incomplete,
        reopening: row.open_in.is_some_and(|it| it < context.origin.incarnation),
        safe_ms,
        guarded: Guarded::of(&row, local.guard),
    }))
}
