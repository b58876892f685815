//! Chooses what a restore reads: a base, its namespaces, and the log up to a time.

use crate::archive::{Base, CATALOG, Catalog, Chain, ChainState, Segment, StaleCause, StalePeriod};
use crate::error::{Error, Result};
use crate::manifest::{Manifest, Namespace};
use crate::store::{Store, files_at_once};
use flotilla_base::time::format_time;
use flotilla_topology::database::join_names;
use flotilla_topology::ids::NamespaceId;
use flotilla_topology::slot::SlotRange;
use futures::{Stream, StreamExt, stream};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

/// A namespace that reaches this much further than the restored time is reported.
const LATER_MS: u64 = 2_000;

/// What a location holds.
#[derive(Debug, Clone)]
pub enum Source {
    /// One base.
    Backup(Manifest),
    /// Bases and a log.
    Archive(Catalog),
}

/// A state that can be restored.
#[derive(Debug, Clone)]
pub struct Point {
    /// The id of the backup or the archive.
    pub id: u64,
    /// The time of the state.
    pub at_ms: u64,
    /// The time up to which it has every write: `at_ms`, unless a namespace was stale.
    pub current_ms: u64,
    /// The stale and abandoned periods of an archive that include the state.
    pub stale: Vec<StalePeriod>,
    /// The namespaces, as the base has them, and with the splits since.
    pub namespaces: Vec<Namespace>,
    /// The folder of the base.
    pub base: Store,
    /// What follows the base, in an archive.
    pub log: Option<Log>,
    /// A namespace that was being archived at that time is left out, and the warnings name it.
    pub is_partial: bool,
    /// What the operator may expect in this state and will not find, one line each.
    pub warnings: Vec<String>,
}

/// The segments that follow a base.
#[derive(Debug, Clone)]
pub struct Log {
    /// The archive.
    pub store: Store,
    /// The numbers of the segments.
    pub segments: RangeInclusive<u64>,
    /// The chains to replay, by id.
    pub chains: BTreeMap<u64, ReplayedChain>,
}

impl Log {
    /// The segments that a point needs, in order.
    pub(crate) fn read(&self, point: &Point) -> impl Stream<Item = Result<Segment>> {
        let reads = self.segments.clone().map(|it| Segment::read(&self.store, point.id, it));
        let reads = stream::iter(reads).buffered(files_at_once());
        stream::unfold(Some(reads), async |reads| {
            let mut reads = reads?;
            let segment = reads.next().await?;
            let goes_on = segment.as_ref().is_ok_and(|it| it.complete_ms <= point.at_ms);
            Some((segment, goes_on.then_some(reads)))
        })
    }
}

/// Where the entries of a chain belong.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct ReplayedChain {
    /// The namespace.
    pub namespace: NamespaceId,
    /// The slots of the chain's group.
    pub slots: SlotRange,
    /// The index of the last entry that the base has; 0 for a group that a later split created.
    pub after: u64,
}

/// Finds the chains of a namespace among those to replay, and gives it the groups that they end in.
fn follow_chains(namespace: &mut Namespace, all: &[&Chain]) -> BTreeMap<u64, ReplayedChain> {
    let parents = BTreeSet::from_iter(all.iter().filter_map(|it| it.descent).map(|it| it.parent));
    let (mut replayed, mut partitions) = (BTreeMap::new(), Vec::new());
    for chain in all.iter().filter(|it| it.namespace == namespace.name) {
        let snapshot = namespace.groups.iter().find(|it| it.group == chain.group);
        let (slots, after) = match (snapshot, chain.descent) {
            (Some(snapshot), _) => (snapshot.slots, snapshot.position.index),
            (None, Some(descent)) => (descent.slots, 0),
            (None, None) => continue,
        };
        replayed.insert(chain.id, ReplayedChain { namespace: namespace.id, slots, after });
        if !parents.contains(&chain.id) {
            partitions.push((chain.group, slots));
        }
    }
    if partitions.len() < replayed.len() {
        partitions.sort_by_key(|(_, slots)| slots.first);
        (namespace.split_into, namespace.colocated) = (partitions, false);
    }
    replayed
}

impl Point {
    /// Refuses a state with writes that a failover has undone.
    pub(crate) fn check_not_abandoned(&self) -> Result<()> {
        match self.stale.iter().find(|it| it.cause == StaleCause::Abandoned) {
            None => Ok(()),
            Some(period) => Err(Error::Refused(format!(
                "in this archive, {}. Restore from the new home's archive or another time, or \
                 accept this state with --force",
                period.line()
            ))),
        }
    }
}

impl Source {
    /// What a location holds, if anything.
    pub async fn find(store: &Store) -> Result<Option<Source>> {
        if let Some(catalog) = Catalog::find(store).await? {
            return Ok(Some(Source::Archive(catalog)));
        }
        Ok(Manifest::find(store).await?.map(Source::Backup))
    }

    /// What a location must hold.
    pub async fn read(store: &Store) -> Result<Source> {
        Source::find(store).await?.ok_or_else(|| {
            Error::Refused(format!(
                "{} has neither manifest.json nor archive.json: it holds no complete backup",
                store.location()
            ))
        })
    }

    /// The state of the namespaces with these names, or of all, at a time or as late as possible.
    pub async fn point(
        &self,
        store: &Store,
        names: &[String],
        at_ms: Option<u64>,
    ) -> Result<Point> {
        match self {
            Source::Backup(manifest) => of_backup(manifest, store, names, at_ms),
            Source::Archive(catalog) => {
                let is_latest = at_ms.is_none();
                let Choice { base, chains, at_ms, mut warnings } = choose(catalog, names, at_ms)?;
                let chosen: BTreeSet<&str> = chains.iter().map(|it| &*it.namespace).collect();
                let mut namespaces = base.manifest(store).await?.namespaces;
                namespaces.retain(|namespace| chosen.contains(&*namespace.name));
                let (all, mut replayed) = (catalog.replayed_chains(base, at_ms), BTreeMap::new());
                for namespace in &mut namespaces {
                    replayed.extend(follow_chains(namespace, &all));
                    namespace.check_slots().map_err(|why| store.damaged(CATALOG, why))?;
                    if is_latest {
                        warnings.extend(earlier_namesake((store, catalog), base, namespace).await);
                    }
                }
                let log = Log {
                    store: store.clone(),
                    segments: base.first_segment..=catalog.last_segment,
                    chains: replayed,
                };
                let is_partial = names.is_empty() && !missing_from(catalog, base, at_ms).is_empty();
                let (id, base) = (catalog.id, Base::folder(store, base.id));
                let (mut stale, mut current_ms) = (Vec::<StalePeriod>::new(), at_ms);
                for name in chosen {
                    stale.extend(catalog.staleness.at(name, at_ms).into_iter().cloned());
                    current_ms = current_ms.min(catalog.staleness.current_ms(name, at_ms));
                }
                warnings.extend(stale.iter().map(StalePeriod::line));
                Ok(Point {
                    id,
                    at_ms,
                    namespaces,
                    base,
                    log: Some(log),
                    current_ms,
                    stale,
                    is_partial,
                    warnings,
                })
            }
        }
    }
}

fn of_backup(
    manifest: &Manifest,
    store: &Store,
    names: &[String],
    at: Option<u64>,
) -> Result<Point> {
    let at_ms = manifest.times_ms().1;
    if at.is_some_and(|at| at != at_ms) {
        return Err(Error::Usage(format!(
            "{} is a single backup, taken at {}: --at needs an archive (flotilla backup --follow)",
            store.location(),
            format_time(at_ms)
        )));
    }
    let mut namespaces = manifest.namespaces.clone();
    if let Some(name) = names.iter().find(|name| namespaces.iter().all(|it| it.name != **name)) {
        return Err(Error::Usage(format!("the backup has no namespace `{name}`")));
    }
    namespaces.retain(|namespace| names.is_empty() || names.contains(&namespace.name));
    let (id, base) = (manifest.id, store.clone());
    let left_out = join_names(manifest.left_out.iter().map(String::as_str));
    let warns = names.is_empty() && !manifest.left_out.is_empty();
    let mut warnings = Vec::from_iter(
        warns.then(|| format!("the backup was taken without the namespaces {left_out}")),
    );
    warnings.extend(namespaces.iter().filter_map(Namespace::stale_warning));
    // Without a home, a stale copy still has its own later writes.
    let homed = namespaces.iter().filter(|it| it.home.is_some());
    let since = homed.filter_map(|it| it.stale_since_ms.filter(|ms| *ms > 0));
    let (current_ms, stale) = (since.fold(at_ms, u64::min), Vec::new());
    Ok(Point {
        id,
        at_ms,
        namespaces,
        base,
        log: None,
        current_ms,
        stale,
        is_partial: false,
        warnings,
    })
}

#[derive(Debug)]
struct Choice<'c> {
    base: &'c Base,
    chains: Vec<&'c Chain>,
    at_ms: u64,
    warnings: Vec<String>,
}

fn choose<'c>(catalog: &'c Catalog, names: &[String], at: Option<u64>) -> Result<Choice<'c>> {
    let has = |base: &Base, name: &String| catalog.chains_of(base).any(|it| it.namespace == *name);
    let mut usable = catalog.bases.iter().filter(|base| names.iter().all(|name| has(base, name)));
    let Some(base) = usable.clone().rfind(|base| at.is_none_or(|at| base.time_ms <= at)) else {
        return Err(Error::Refused(match usable.next() {
            Some(first) => {
                let asked = at.map(|at| format!(", after {}", format_time(at))).unwrap_or_default();
                format!("the archive starts at {}{asked}", format_time(first.time_ms))
            }
            None if catalog.bases.is_empty() => "the archive has no complete base yet".to_owned(),
            None => format!("no base of the archive has `{}`", names.join("` and `")),
        }));
    };
    let (mut chains, mut warnings) = (Vec::new(), BTreeSet::new());
    let is_gone =
        |it: &Chain| it.state == ChainState::Dropped && at.is_none_or(|at| it.complete_ms < at);
    let gone: BTreeSet<_> =
        catalog.chains_of(base).filter(|it| is_gone(it)).map(|it| &it.namespace).collect();
    for chain in catalog.chains_of(base) {
        let name = &chain.namespace;
        if names.contains(name) || (names.is_empty() && !gone.contains(name)) {
            chains.push(chain);
        } else if names.is_empty() {
            warnings.insert(format!(
                "namespace `{name}` is left out because the archive of it ended earlier: restore \
                 its last state with --namespace {name}"
            ));
        }
    }
    let first = chains.iter().map(|chain| chain.complete_ms).min().unwrap_or(0);
    let until_ms = first.max(base.time_ms);
    let at_ms = at.unwrap_or(until_ms);
    let breaks = |it: &&Chain| it.state == ChainState::Broken && it.complete_ms <= at_ms;
    let until = format_time(until_ms);
    match (chains.iter().any(breaks), at_ms > until_ms) {
        (true, true) => {
            let next = usable.find(|next| next.time_ms > at_ms).map(|it| format_time(it.time_ms));
            let next = next.unwrap_or_else(|| "its next base".to_owned());
            return Err(Error::Refused(format!("the archive has a gap from {until} to {next}")));
        }
        (false, true) => return Err(Error::Refused(format!("the archive ends at {until}"))),
        (true, false) if at.is_none() => {
            warnings.insert(format!("the archive has a gap after {until}, and no later base yet"));
        }
        _ => {}
    }
    let ends = catalog.ends_of(base);
    let restoring =
        chains.iter().filter(|it| it.is_restoring(at_ms)).map(|it| it.namespace.clone());
    for name in restoring.collect::<BTreeSet<_>>() {
        let why = format!("a restore into it had not finished at {}", format_time(at_ms));
        chains.retain(|chain| chain.namespace != name);
        if !names.is_empty() || chains.is_empty() {
            return Err(Error::Refused(format!(
                "namespace `{name}` is incomplete, because {why}: pass another time with --at"
            )));
        }
        warnings.insert(format!("namespace `{name}` is left out: {why}"));
    }
    if names.is_empty() {
        warnings.extend(missing_from(catalog, base, at_ms));
    }
    if at.is_none() {
        let is_chosen = |name: &str| chains.iter().any(|chain| chain.namespace == name);
        for (name, end_ms) in ends.into_iter().filter(|(name, _)| is_chosen(name)) {
            if end_ms > at_ms.saturating_add(LATER_MS) {
                warnings.insert(format!(
                    "namespace `{name}` has later data, up to {}, but another one ends at {until}: \
                     to get it, restore with --namespace {name} alone, adding --in-place if it has keys",
                    format_time(end_ms)
                ));
            }
        }
    }
    Ok(Choice { base, chains, at_ms, warnings: warnings.into_iter().collect() })
}

/// A warning for each namespace that existed at a time, and that this base lacks.
fn missing_from(catalog: &Catalog, base: &Base, at_ms: u64) -> Vec<String> {
    let started = catalog.chains.iter().filter(|chain| chain.start_ms <= at_ms);
    let mut newest: BTreeMap<&str, &Chain> = started.map(|it| (&*it.namespace, it)).collect();
    newest.retain(|name, chain| {
        let is_current = |it: &Chain| it.state != ChainState::Dropped || it.complete_ms >= at_ms;
        is_current(chain)
            && !catalog.chains_of(base).any(|it| it.namespace == *name && is_current(it))
    });
    let line = |name: &str| {
        let mut earlier = catalog.bases.iter().rev().filter(|it| it.time_ms < base.time_ms);
        match earlier.find_map(|it| catalog.ends_of(it).get(name).copied()) {
            None => format!("namespace `{name}` is left out: it had no base yet"),
            Some(end_ms) => format!(
                "namespace `{name}` is left out because it was down or incomplete: restore it with \
                 --namespace {name} --at {}",
                format_time(end_ms.min(at_ms))
            ),
        }
    };
    newest.into_keys().map(line).collect()
}

/// A warning if the archive also has a dropped namespace with the name of one in this base.
async fn earlier_namesake(
    (store, catalog): (&Store, &Catalog),
    base: &Base,
    namespace: &Namespace,
) -> Option<String> {
    let name = namespace.name.as_str();
    let first_group = |base: &Base| {
        catalog.chains_of(base).filter(|it| it.namespace == name).map(|it| it.group).min()
    };
    let mut earlier = base;
    // After a gap across a split, the same namespace has other groups too.
    loop {
        let group = first_group(earlier)?;
        earlier = catalog.bases.iter().rfind(|it| first_group(it).is_some_and(|it| it < group))?;
        match earlier.has_namespace(store, namespace.id).await {
            Ok(true) => {}
            Ok(false) => break,
            Err(error) => {
                return Some(format!(
                    "namespace `{name}` may have been dropped and created again, but an earlier \
                     base cannot be read: {error}"
                ));
            }
        }
    }
    let end = format_time(*catalog.ends_of(earlier).get(name)?);
    Some(format!(
        "namespace `{name}` was dropped and created again, and this is the new one: restore the \
         earlier one with --namespace {name} --at {end}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_group::messages::backup::Position;
    use flotilla_topology::api::ClusterMap;
    use flotilla_topology::ids::{ClusterId, GroupId};

    /// `a` has a gap from 200 to 300 and ends at 500; `b` is dropped at 400; `c` starts at 450.
    fn catalog() -> Catalog {
        let mut catalog = Catalog::new(1, &ClusterMap::new(ClusterId(1), "east"));
        for (group, name, start_ms, complete_ms, state) in [
            (1, "a", 90, 200, ChainState::Broken),
            (2, "b", 90, 400, ChainState::Dropped),
            (1, "a", 290, 500, ChainState::Open),
            (3, "c", 450, 500, ChainState::Open),
        ] {
            catalog.start_chain(
                GroupId(group),
                name,
                Position { time_ms: start_ms, ..Default::default() },
            );
            let chain = catalog.chains.last_mut().unwrap();
            (chain.complete_ms, chain.state) = (complete_ms, state);
        }
        let base = |id, time_ms, chains: [u64; 2]| Base {
            id,
            time_ms,
            first_segment: 1,
            chains: chains.into(),
        };
        catalog.bases = vec![base(1, 100, [1, 2]), base(2, 300, [2, 3])];
        catalog
    }

    fn chosen(names: &[&str], at: Option<u64>) -> String {
        let names: Vec<String> = names.iter().map(|name| (*name).to_owned()).collect();
        match choose(&catalog(), &names, at) {
            Ok(Choice { base, chains, at_ms, warnings }) => {
                let chains: Vec<u64> = chains.iter().map(|chain| chain.id).collect();
                format!("base {} {chains:?} at {at_ms}, {} warnings", base.id, warnings.len())
            }
            Err(error) => error.to_string().replace("1970-01-01T00:00:00.", ""),
        }
    }

    #[test]
    fn only_times_that_a_base_and_its_chains_cover_are_restored() {
        for (names, at, expected) in [
            (&[][..], Some(99), "the archive starts at 100Z, after 099Z"),
            (&[], Some(200), "base 1 [1, 2] at 200, 0 warnings"),
            (&[], Some(201), "the archive has a gap from 200Z to 300Z"),
            (&["b"], Some(201), "base 1 [2] at 201, 0 warnings"),
            (&[], Some(400), "base 2 [2, 3] at 400, 0 warnings"),
            (&[], Some(401), "base 2 [3] at 401, 1 warnings"),
            (&[], None, "base 2 [3] at 500, 2 warnings"),
            (&[], Some(501), "the archive ends at 500Z"),
            (&["b"], None, "base 2 [2] at 400, 0 warnings"),
            (&["c"], None, "no base of the archive has `c`"),
        ] {
            assert_eq!(chosen(names, at), expected, "{names:?} {at:?}");
        }
    }
}
