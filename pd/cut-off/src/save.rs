//! Asks the clusters which writes they have, and saves each group of the returning one to a new file.

use super::acknowledged::unacknowledged_until;
use super::coverage::{Coverage, GroupState};
use super::new_file::{NewFile, Saved, cannot_write};
use super::nodes::Nodes;
use super::source::{Diverged, Doubt, Source};
use crate::Progress;
use anyhow::Context;
use flotilla_group::sync::rollback_detection::History;
use flotilla_topology::api::GroupInfo;
use flotilla_topology::database::join_names;
use flotilla_topology::ids::LogId;
use futures::future::join_all;
use std::collections::BTreeMap;
use std::path::Path;

/// The namespaces whose watermarks are fetched together, since each takes several round trips.
const NAMESPACES_AT_ONCE: usize = 8;

/// What the clusters that went on have of a namespace.
struct Received<'a> {
    survivor: Vec<(&'a GroupInfo, GroupState)>,
    thirds: Vec<History>,
}

impl Diverged<'_> {
    async fn received(&self) -> anyhow::Result<Received<'_>> {
        let (mut survivor, mut thirds) = (Vec::new(), Vec::new());
        for group in self.survivor.groups(self.namespace) {
            let rows = self.survivor.snapshot(group, LogId::default(), None).await?;
            let (basis, meta) = (rows.basis().await, rows.release().await);
            let history = self.survivor.history(group, None).await?;
            survivor.push((group, GroupState::new(meta, history, basis?)));
        }
        for third in &self.thirds {
            for group in third.groups(self.namespace) {
                thirds.extend(third.history(group, Some(self.survivor.map.cluster)).await?);
            }
        }
        Ok(Received { survivor, thirds })
    }

    /// Saves one group of the returning cluster, and returns what its records may lack.
    async fn save_group<'a>(
        &self,
        (returning, group): (&Nodes<'a>, &'a GroupInfo),
        received: &Received<'_>,
        file: &mut NewFile,
        progress: &Progress,
    ) -> anyhow::Result<Option<Doubt>> {
        let history = returning.history(group, None).await?;
        let rows = returning.snapshot(group, LogId::default(), Some(self.home)).await?;
        let saved = async {
            let ours = GroupState::new(rows.meta.clone(), history, rows.basis().await?);
            let shared = received.survivor.iter().filter(|it| it.0.slots.intersects(&group.slots));
            let bounds = shared.clone().map(|(_, theirs)| {
                unacknowledged_until(
                    (&ours.meta, &ours.cold_starts[..]),
                    (&theirs.meta, &theirs.cold_starts[..]),
                    self.lossless?.started,
                )
            });
            let unacknowledged = bounds.min().flatten();
            let thirds = &received.thirds[..];
            let owners =
                shared.map(|(group, holder)| (*group, Coverage { holder, other: &ours, thirds }));
            Source::open(self, &rows, owners.collect(), unacknowledged)
                .await?
                .save(file, progress)
                .await
        };
        let saved = saved.await;
        rows.release().await;
        saved
    }
}

/// Writes the file and syncs it. It has its final name only once it is complete.
pub async fn save(
    returning: &Nodes<'_>,
    namespaces: Vec<Diverged<'_>>,
    (path, bytes_max): (&Path, u64),
    progress: &Progress,
) -> anyhow::Result<Saved> {
    let mut file = NewFile::create(path).with_context(|| cannot_write(path))?;
    file.bytes_max = bytes_max;
    let mut received = Vec::new();
    for some in namespaces.chunks(NAMESPACES_AT_ONCE) {
        // An error cancels none of the others, which must release their snapshots.
        for groups in join_all(some.iter().map(Diverged::received)).await {
            received.push(groups?);
        }
    }
    let mut doubts: BTreeMap<Doubt, Vec<&str>> = BTreeMap::new();
    for (diverged, received) in namespaces.iter().zip(&received) {
        for group in returning.groups(diverged.namespace) {
            let saved = diverged.save_group((returning, group), received, &mut file, progress);
            if let Some(doubt) = saved.await? {
                doubts.entry(doubt).or_default().push(diverged.namespace);
            }
        }
    }
    let warnings = doubts.into_iter().map(|(doubt, mut names)| {
        names.dedup();
        format!("in `{}`, {}", join_names(names), doubt.describe(&returning.map.name))
    });
    Ok(Saved { warnings: warnings.collect(), ..file.finish().with_context(|| cannot_write(path))? })
}
