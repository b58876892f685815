//! Waits after the swap until all children serve, and refills those that have lost rows.

use super::copy::REPORT_INTERVAL;
use super::parent::{Setback, Shared, all};
use super::refill::refill;
use super::{Event, Finished, Splitter};
use flotilla_backup::cluster::{GROUPS_AT_ONCE, LEADER_TIMEOUT};
use flotilla_backup::lineage;
use flotilla_backup::{Error, Result};
use flotilla_group::messages::backup::SPLIT_SESSION_MIN;
use flotilla_topology::ids::GroupId;
use flotilla_topology::policy::SplitPhase;
use futures::{StreamExt, stream};
use std::collections::BTreeSet;
use std::time::Instant;

/// How often one command begins or resumes a refill.
const REFILLS_MAX: u32 = 4;

impl Splitter<'_> {
    /// Returns when all children serve. Adds any refill to `finished`.
    pub(super) async fn open_children(
        &self,
        children: &[GroupId],
        finished: &mut Finished,
        notify: &dyn Fn(Event<'_>),
    ) -> Result<()> {
        // A namespace may also have had this many partitions from the start.
        let map = self.cluster.map();
        let has_parents = finished.changed
            || map.namespace_named(self.name).is_some_and(|it| map.split_of(it.id).is_some());
        let (mut refills, mut why) = (0, String::new());
        loop {
            let unfilled = self.unfilled(children, has_parents).await?;
            let Some(first) = unfilled.first() else { return Ok(()) };
            self.needs_refill.set(true);
            if refills == REFILLS_MAX {
                return Err(Error::Unreachable(format!(
                    "group {first} still lacks rows after {REFILLS_MAX} tries{why}: repeat this \
                     command"
                )));
            }
            for group in &unfilled {
                let line =
                    format!("group {group} lacks rows{why}: refilling it from its old group");
                notify(Event::Delayed(&line));
            }
            (refills, finished.changed) = (refills + 1, true);
            why = match Box::pin(self.refill_all(&unfilled, notify)).await {
                Ok(bytes) => {
                    finished.bytes += bytes;
                    String::new()
                }
                Err(Setback::Failed(Error::Unreachable(why))) => format!(" ({why})"),
                Err(Setback::Failed(error)) => return Err(error.within("a refill failed: ", "")),
                Err(_) => " (another command or a repair has interrupted the refill)".to_owned(),
            };
        }
    }

    /// Waits for the children that open by themselves, and returns the others.
    async fn unfilled(&self, children: &[GroupId], has_parents: bool) -> Result<BTreeSet<GroupId>> {
        let states = children.iter().copied().map(|child| async move {
            (child, lineage::await_open(self.cluster, child, LEADER_TIMEOUT).await)
        });
        let mut states = stream::iter(states).buffer_unordered(GROUPS_AT_ONCE);
        let (mut unfilled, mut emptied) = (BTreeSet::new(), None);
        while let Some((child, state)) = states.next().await {
            let state = state?;
            if state.needs_refill {
                unfilled.insert(child);
            } else if has_parents && state.lineage.is_none() {
                emptied = Some(child);
            }
        }
        match emptied {
            Some(child) if unfilled.is_empty() => {
                Err(Error::Refused(format!("group {child} has lost its data")))
            }
            _ => Ok(unfilled),
        }
    }

    /// Copies these children from their retired parents, in a new run. Returns the bytes read.
    async fn refill_all(
        &self,
        unfilled: &BTreeSet<GroupId>,
        notify: &dyn Fn(Event<'_>),
    ) -> std::result::Result<u64, Setback> {
        let map = self.fetch_map().await?;
        let target = map.namespace_named(self.name).ok_or_else(|| self.cancelled())?;
        let swapped = map.split_of(target.id).filter(|(_, it)| it.phase == SplitPhase::Swapped);
        let Some((retired, split)) = swapped else {
            let why = "the old groups are deleted, so restore the namespace from a backup";
            return Err(Error::Refused(why.to_owned()).into());
        };
        let mut shared = Shared::new(self.cluster, target.options.routing);
        shared.run |= SPLIT_SESSION_MIN;
        let began = Instant::now();
        let refills = map.groups_of(retired.id).map(|parent| {
            let children = lineage::successors(&map, parent.id);
            shared
                .copies
                .run(parent.id, refill(&shared, (parent, split.attempt), children, unfilled))
        });
        let report = async {
            loop {
                tokio::time::sleep(REPORT_INTERVAL).await;
                shared.show_progress(began, notify);
            }
        };
        let refilled = tokio::select! {
            refilled = all(map.groups.len(), refills) => refilled,
            replaced = self.cluster.watch() => Err(replaced.into()),
            never = report => never,
        };
        refilled.map(|_| shared.estimate.borrow().copied())
    }
}
