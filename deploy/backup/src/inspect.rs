//! Describes and verifies a backup or an archive, without a cluster.

use crate::archive::{Base, Catalog, ChainState, Gap, Segment, StaleCause};
use crate::error::Result;
use crate::manifest::Manifest;
use crate::point::Source;
use crate::progress::{Phase, Report};
use crate::store::{Store, files_at_once};
use flotilla_base::time::format_time;
use futures::{StreamExt, stream};
use serde::Serialize;
use std::collections::BTreeMap;

/// What a location holds. Times are in RFC 3339.
#[derive(Debug, Clone, Serialize)]
pub struct Summary {
    /// `backup` or `archive`.
    pub kind: &'static str,
    /// Its id, in hexadecimal.
    pub id: String,
    /// The name of the cluster.
    pub cluster: String,
    /// The bases, the oldest first.
    pub bases: Vec<BaseSummary>,
    /// The number of log segments.
    pub segments: u64,
    /// The stale and abandoned times of an archive.
    pub stale: Vec<StaleSummary>,
    /// The latest gaps, the oldest first.
    pub gaps: Vec<GapSummary>,
    /// The latest flushes and cleans, the oldest first.
    pub deletions: Vec<crate::archive::DeletionSummary>,
}

/// A base.
#[derive(Debug, Clone, Serialize)]
pub struct BaseSummary {
    /// The time of its first snapshot.
    pub first_snapshot: String,
    /// The time of its last snapshot.
    pub last_snapshot: String,
    /// In an archive: the last time whose live state can be restored from it.
    pub restorable_until: Option<String>,
    /// In an archive: that time for each namespace, if it is restored by itself.
    pub namespaces_until: BTreeMap<String, String>,
    /// Its namespaces.
    pub namespaces: Vec<String>,
    /// A line for each namespace that was stale when it was copied.
    pub stale: Vec<String>,
    /// Its rows.
    pub rows: u64,
    /// Its row files.
    pub files: u64,
    /// Their size.
    pub bytes: u64,
}

/// A gap in one group's log.
#[derive(Debug, Clone, Serialize)]
pub struct GapSummary {
    /// The group's namespace.
    pub namespace: String,
    /// The group.
    pub group: u32,
    /// From when on writes may be missing.
    pub from: String,
    /// When the gap was found.
    pub to: String,
    /// The time of the namespace's next base, before which nothing can be restored.
    pub restorable_from: Option<String>,
}

/// Times at which a namespace was not in its live state.
#[derive(Debug, Clone, Serialize)]
pub struct StaleSummary {
    /// The namespace.
    pub namespace: String,
    /// What is wrong with these times.
    pub cause: StaleCause,
    /// The last time before them.
    pub from: String,
    /// The last of them; `None` while the state lasts.
    pub to: Option<String>,
    /// The same in words.
    pub text: String,
}

fn next_base_ms(catalog: &Catalog, gap: &Gap) -> Option<u64> {
    let mut later = catalog.bases.iter().filter(|base| base.time_ms > gap.from_ms);
    let next = later.find(|base| catalog.chains_of(base).any(|it| it.namespace == gap.namespace));
    next.map(|base| base.time_ms)
}

fn describe_base(manifest: &Manifest, until_ms: Option<u64>) -> BaseSummary {
    let (first_ms, last_ms) = manifest.times_ms();
    BaseSummary {
        first_snapshot: format_time(first_ms),
        last_snapshot: format_time(last_ms),
        restorable_until: until_ms.map(|ms| format_time(ms.max(last_ms))),
        namespaces_until: BTreeMap::new(),
        namespaces: manifest.namespaces.iter().map(|it| it.name.clone()).collect(),
        stale: manifest.namespaces.iter().filter_map(|it| it.stale_warning()).collect(),
        rows: manifest.snapshots().map(|snapshot| snapshot.rows).sum(),
        files: manifest.files().count() as u64,
        bytes: manifest.files().map(|file| file.bytes).sum(),
    }
}

fn segments(catalog: &Catalog) -> std::ops::Range<u64> {
    let end = catalog.last_segment.saturating_add(1);
    catalog.bases.first().map_or(end, |base| base.first_segment.min(end))..end
}

/// Describes a location from its manifests and its catalog.
pub async fn describe(store: &Store, source: &Source) -> Result<Summary> {
    let (kind, id, cluster) = match source {
        Source::Backup(manifest) => ("backup", manifest.id, manifest.cluster_name.clone()),
        Source::Archive(catalog) => ("archive", catalog.id, catalog.cluster_name.clone()),
    };
    let id = format!("{id:016x}");
    let mut summary = Summary {
        kind,
        id,
        cluster,
        bases: vec![],
        segments: 0,
        stale: vec![],
        gaps: vec![],
        deletions: vec![],
    };
    match source {
        Source::Backup(manifest) => summary.bases.push(describe_base(manifest, None)),
        Source::Archive(catalog) => {
            for base in &catalog.bases {
                let current_ms =
                    |name: &str, ms| catalog.staleness.current_ms(name, ms).max(base.time_ms);
                let chains = catalog.chains_of(base).filter(|it| it.state != ChainState::Dropped);
                let until_ms =
                    chains.map(|it| current_ms(&it.namespace, it.complete_ms)).min().unwrap_or(0);
                let ends = catalog.ends_of(base).into_iter();
                summary.bases.push(BaseSummary {
                    namespaces_until: ends
                        .map(|(name, ms)| (name.to_owned(), format_time(current_ms(name, ms))))
                        .collect(),
                    ..describe_base(&base.manifest(store).await?, Some(until_ms))
                });
            }
            summary.segments = segments(catalog).end - segments(catalog).start;
            summary.deletions.extend(catalog.deletions.iter().map(|it| it.summary()));
            summary.gaps.extend(catalog.gaps.iter().map(|gap| GapSummary {
                namespace: gap.namespace.clone(),
                group: gap.group.0,
                from: format_time(gap.from_ms),
                to: format_time(gap.to_ms),
                restorable_from: next_base_ms(catalog, gap).map(format_time),
            }));
            summary.stale.extend(catalog.staleness.periods.iter().map(|it| StaleSummary {
                namespace: it.namespace.clone(),
                cause: it.cause,
                from: format_time(it.from_ms),
                to: it.to_ms.map(format_time),
                text: it.line(),
            }));
        }
    }
    Ok(summary)
}

/// Reads and checks every file. Returns their number, or the first one that is damaged.
pub async fn verify(store: &Store, source: &Source, report: Report<'_>) -> Result<u64> {
    let (mut bases, mut log) = (Vec::new(), (0, 0..0));
    match source {
        Source::Backup(manifest) => bases.push((store.clone(), manifest.clone())),
        Source::Archive(catalog) => {
            for base in &catalog.bases {
                bases.push((Base::folder(store, base.id), base.manifest(store).await?));
            }
            log = (catalog.id, segments(catalog));
        }
    }
    let files = || bases.iter().flat_map(|(folder, it)| it.files().map(move |file| (folder, file)));
    let (archive, numbers) = log;
    let (mut done, total) = (0, files().count() as u64 + (numbers.end - numbers.start));
    let rows = stream::iter(files()).map(|(folder, file)| file.read(folder));
    let log = stream::iter(numbers).map(|number| Segment::read(store, archive, number));
    let rows = rows.buffered(files_at_once()).map(|read| read.map(drop));
    let mut all =
        std::pin::pin!(rows.chain(log.buffered(files_at_once()).map(|read| read.map(drop))));
    while let Some(read) = all.next().await {
        read?;
        done += 1;
        report(Phase::Reading, done, Some(total));
    }
    Ok(done)
}
