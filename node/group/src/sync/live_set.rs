//! The set of live clusters. It determines which clusters garbage collection and log purging wait
//! for, and whose streams are accepted.
//!
//! The set is versioned, committed state of every group. The leader writes it when PD's map has a
//! newer version. Without it nothing is garbage-collected.

use crate::sync::cursor::{self, Cursors, SourceGroup};
use crate::sync::reconcile;
use bytes::Bytes;
use flotilla_base::codec::{DecodeError, Decoder, Encoder, unseal};
use flotilla_base::flaws::{self, Flaw};
use flotilla_model::view::{Overlay, Rows, View};
use flotilla_model::{Stability, VersionVector, keys};
use flotilla_topology::ids::{ClusterId, Incarnation, Origin};
use flotilla_topology::slot::SlotRange;
use flotilla_topology::stamp::Stamp;
use std::collections::{BTreeMap, BTreeSet};
use std::io;

const LIVE_VERSION: u8 = 1;
/// Maximum number of other clusters. Cluster ids are 1 to 255.
const CLUSTERS_MAX: usize = 254;

/// The other clusters of the mesh.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct LiveSet {
    /// Rises with every change; an older set never replaces a newer one.
    pub version: u64,
    /// The clusters whose writes are accepted, and for which garbage collection waits.
    pub live: BTreeSet<ClusterId>,
    /// The fenced clusters. Their writes are refused, and no log is retained for them. They hold
    /// back garbage collection until the live clusters have reconciled their copies of those
    /// writes.
    pub fenced: BTreeSet<ClusterId>,
    /// The last fenced incarnation of each cluster. It may hold data that has been deleted and
    /// garbage-collected here, so it stays refused whatever the peer's status. The cluster rejoins
    /// as a later incarnation, which first drops those rows.
    pub barred: BTreeMap<ClusterId, Incarnation>,
}

impl LiveSet {
    /// Encodes the row value.
    pub fn encode(&self) -> Bytes {
        let mut out = Encoder::with_capacity(16 + self.live.len() + self.fenced.len());
        out.put_u8(LIVE_VERSION);
        out.put_varint(self.version);
        for set in [&self.live, &self.fenced] {
            out.put_varint(set.len() as u64);
            set.iter().for_each(|cluster| out.put_cluster(*cluster));
        }
        out.put_varint(self.barred.len() as u64);
        for (cluster, incarnation) in &self.barred {
            out.put_cluster(*cluster);
            out.put_varint(u64::from(incarnation.0));
        }
        out.seal(0);
        out.into_bytes()
    }

    /// Reads a row value.
    pub fn decode(value: &[u8]) -> Result<LiveSet, DecodeError> {
        let mut input = Decoder::new(unseal(value)?);
        input.version(LIVE_VERSION)?;
        let version = input.varint()?;
        let mut sets = [BTreeSet::new(), BTreeSet::new()];
        for set in &mut sets {
            for _ in 0..input.count(CLUSTERS_MAX, 1)? {
                set.insert(input.cluster()?);
            }
        }
        let mut barred = BTreeMap::new();
        for _ in 0..input.count(CLUSTERS_MAX, 2)? {
            barred.insert(input.cluster()?, Incarnation(input.varint32()?));
        }
        input.finish()?;
        let [live, fenced] = sets;
        Ok(LiveSet { version, live, fenced, barred })
    }

    /// Prepares this set to replace `known`: keeps the barred incarnations, and bars the latest
    /// incarnation in `cursors` of each fenced cluster.
    pub fn after(mut self, known: Option<LiveSet>, cursors: &Cursors) -> LiveSet {
        self.barred = known.map(|known| known.barred).unwrap_or_default();
        for cluster in &self.fenced {
            let origins =
                cursors.keys().map(|(origin, _)| *origin).filter(|o| o.cluster == *cluster);
            let last = origins.map(|origin| origin.incarnation).max().unwrap_or(Incarnation(1));
            let barred = self.barred.entry(*cluster).or_default();
            *barred = (*barred).max(last);
        }
        self
    }

    /// Accepts the barred incarnations of the live clusters again, and returns whether there were
    /// any. Of two clusters that have fenced each other, only the one that fails back rejoins.
    pub(crate) fn unbar_live(&mut self, cursors: &Cursors) -> bool {
        let before = self.barred.clone();
        for (cluster, last) in self.barred.iter_mut().filter(|(it, _)| self.live.contains(it)) {
            let known = cursors.keys().filter(|(origin, _)| origin.cluster == *cluster);
            let newest = known.map(|(origin, _)| origin.incarnation.0).max().unwrap_or(1);
            last.0 = last.0.min(newest.saturating_sub(1));
        }
        self.barred != before
    }

    /// Whether a cluster is live or fenced.
    pub(crate) fn has_peer(&self, cluster: ClusterId) -> bool {
        self.live.contains(&cluster) || self.fenced.contains(&cluster)
    }

    /// Whether a cluster was fenced and has not rejoined, even if it has since been removed.
    pub fn gave_up(&self, cluster: ClusterId) -> bool {
        let removed = !self.live.contains(&cluster) && self.barred.contains_key(&cluster);
        removed || self.fenced.contains(&cluster)
    }

    /// Whether a cluster is fenced, or has not sent its state of all `slots` since it was.
    pub(crate) fn is_away(&self, cluster: ClusterId, cursors: &Cursors, slots: SlotRange) -> bool {
        let newest = cursors.keys().map(|(origin, _)| *origin).rfind(|it| it.cluster == cluster);
        let is_back = |last: &Incarnation| {
            newest.is_some_and(|origin| {
                origin.incarnation > *last && cursor::sources_of(cursors, origin, slots).is_some()
            })
        };
        self.fenced.contains(&cluster) || !self.barred.get(&cluster).is_none_or(is_back)
    }

    /// Whether any live or fenced cluster [is away](LiveSet::is_away).
    pub(crate) fn is_any_away(&self, cursors: &Cursors, slots: SlotRange) -> bool {
        self.live.iter().chain(&self.fenced).any(|peer| self.is_away(*peer, cursors, slots))
    }

    /// The fenced clusters, each with its last known incarnation.
    pub fn barred_now(&self) -> Vec<(ClusterId, Incarnation)> {
        let incarnation = |cluster| self.barred.get(cluster).copied().unwrap_or_default();
        self.fenced.iter().map(|cluster| (*cluster, incarnation(cluster))).collect()
    }

    /// The group's current set, if it has one.
    pub fn read(view: &View<'_>) -> io::Result<Option<LiveSet>> {
        let row = view.get(&keys::single(keys::LIVE))?;
        row.map(|value| LiveSet::decode(&value)).transpose().map_err(io::Error::other)
    }
}

/// Whether the group that owns `slots` is reconciled: it has every write of a fenced cluster that
/// any live cluster had.
pub fn is_reconciled(rows: &dyn Rows, slots: SlotRange) -> io::Result<bool> {
    let mut overlay = Overlay::new();
    let view = View::new(rows, &mut overlay);
    let set = LiveSet::read(&view)?.unwrap_or_default();
    Ok(reconcile::counting(&view, slots, &set)? == set.live)
}

/// The watermarks that decide what a group may garbage-collect: its own version vector, and those
/// reported by the clusters in `counting`. The group owns `slots` in cluster `own`.
pub fn stability(
    own: ClusterId,
    slots: SlotRange,
    cursors: &Cursors,
    counting: &BTreeSet<ClusterId>,
) -> Stability {
    let heard: VersionVector = cursor::version_vector(cursors, slots).into_iter().collect();
    let reported = counting.iter().map(|live| (*live, reported_by(*live, slots, cursors)));
    Stability { own, heard, told: reported.collect() }
}

/// The version vector that a cluster has reported over its own link: the minimum over its groups
/// that overlap our slots.
fn reported_by(cluster: ClusterId, slots: SlotRange, cursors: &Cursors) -> VersionVector {
    let newest = cursors.keys().map(|(origin, _)| *origin).filter(|o| o.cluster == cluster).max();
    let Some(newest) = newest else { return VersionVector::new() };
    let Some(sources) = cursor::sources_of(cursors, newest, slots) else {
        return VersionVector::new();
    };
    let mut reported: Option<VersionVector> = None;
    for source in sources {
        let this: VersionVector = source.vector.iter().copied().collect();
        reported = Some(match reported {
            None => this,
            Some(reported) => combined(&reported, &this),
        });
    }
    reported.unwrap_or_default()
}

fn combined(a: &VersionVector, b: &VersionVector) -> VersionVector {
    if flaws::has(Flaw::VectorOne) {
        let mut any = a.clone();
        for (cluster, stamp) in b {
            let known = any.entry(*cluster).or_default();
            *known = (*known).max(*stamp);
        }
        return any;
    }
    let both =
        a.iter().filter_map(|(cluster, stamp)| Some((*cluster, *stamp.min(b.get(cluster)?))));
    both.collect::<BTreeMap<ClusterId, Stamp>>()
}

/// The reason to refuse data from this source group, if it is fenced or superseded.
pub fn refusal(
    view: &View<'_>,
    source: SourceGroup,
    slots: SlotRange,
) -> io::Result<Option<String>> {
    match fenced(view, source.0)? {
        None => superseded(view, source, slots),
        refused => Ok(refused),
    }
}

/// The refusal for an incarnation that is fenced, or once was.
pub(crate) fn fenced(view: &View<'_>, origin: Origin) -> io::Result<Option<String>> {
    let set = LiveSet::read(view)?.unwrap_or_default();
    if set.fenced.contains(&origin.cluster) {
        return Ok(Some(flotilla_topology::refusal::fenced()));
    }
    if set.barred.get(&origin.cluster).is_some_and(|last| origin.incarnation <= *last) {
        let line = format!(
            "incarnation {origin} was fenced here: rejoin with a higher `incarnation` (flotilla \
             link rejoin), so that data deleted in the meantime does not reappear"
        );
        return Ok(Some(line));
    }
    Ok(None)
}

/// The refusal for a source group whose slots a later group or incarnation has taken over. Only a
/// new cursor row can change the answer.
pub(crate) fn superseded(
    view: &View<'_>,
    (origin, group): SourceGroup,
    slots: SlotRange,
) -> io::Result<Option<String>> {
    // The old group's last writes may have been deleted and garbage-collected here: see
    // `cursor::sources_of`.
    if let Some((_, later)) = cursor::successors(view, (origin, group), slots)?.into_keys().next() {
        return Ok(Some(format!(
            "source group {group} was dropped with its namespace, or split: group {later} owns its \
             slots now"
        )));
    }
    Ok(cursor::has_later_incarnation(view, origin)?
        .then(|| format!("{origin} is an earlier incarnation of a cluster that is known here")))
}

/// Whether nothing more is accepted from any group of this incarnation.
pub(crate) fn has_ended(view: &View<'_>, origin: Origin) -> io::Result<bool> {
    Ok(fenced(view, origin)?.is_some() || cursor::has_later_incarnation(view, origin)?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sync::cursor::Cursor;
    use flotilla_topology::ids::{GroupId, LogId};
    use flotilla_topology::stamp::Hlc;

    fn stamp(hlc: u64, cluster: u8) -> Stamp {
        Stamp { hlc: Hlc(hlc), cluster: ClusterId(cluster) }
    }

    #[test]
    fn a_live_set_row_round_trips() {
        let set = LiveSet {
            version: 7,
            live: BTreeSet::from([ClusterId(2), ClusterId(9)]),
            fenced: BTreeSet::from([ClusterId(4)]),
            barred: BTreeMap::from([(ClusterId(4), Incarnation(2))]),
        };
        let bytes = set.encode();
        assert_eq!(LiveSet::decode(&bytes).unwrap(), set);
        for end in 0..bytes.len() {
            assert!(LiveSet::decode(&bytes[..end]).is_err());
        }
    }

    #[test]
    fn a_fenced_incarnation_stays_barred() {
        let origin =
            |incarnation| Origin { cluster: ClusterId(2), incarnation: Incarnation(incarnation) };
        let mut rows: BTreeMap<Bytes, Bytes> = BTreeMap::new();
        let adopt = |rows: &mut BTreeMap<Bytes, Bytes>, fenced: &[u8], cursors: &Cursors| {
            let (mut overlay, fenced) = (Overlay::new(), fenced.iter().map(|id| ClusterId(*id)));
            let known = LiveSet::read(&View::new(rows, &mut overlay)).unwrap();
            let set = LiveSet { fenced: fenced.collect(), ..LiveSet::default() };
            let set = set.after(known, cursors);
            rows.insert(keys::single(keys::LIVE), set.encode());
        };
        let taken = |rows: &BTreeMap<Bytes, Bytes>, origin| {
            let mut overlay = Overlay::new();
            let view = View::new(rows, &mut overlay);
            refusal(&view, (origin, GroupId(7)), SlotRange::ALL).unwrap().is_none()
        };
        assert!(taken(&rows, origin(1)));
        adopt(&mut rows, &[2], &Cursors::new());
        assert!(!taken(&rows, origin(1)) && !taken(&rows, origin(2)), "fenced");
        adopt(&mut rows, &[], &Cursors::new());
        assert!(
            !taken(&rows, origin(1)) && taken(&rows, origin(2)),
            "rejoined as a later incarnation"
        );
        rows.insert(keys::cursor(origin(3), GroupId(7)), Bytes::new());
        assert!(!taken(&rows, origin(2)) && taken(&rows, origin(3)), "an earlier incarnation");
    }

    #[test]
    fn a_source_group_is_refused_once_a_new_one_has_its_slots() {
        let origin = Origin { cluster: ClusterId(2), incarnation: Incarnation(1) };
        let slots = SlotRange::partition(0, 2);
        let cursor =
            Cursor { position: LogId::default(), closed: Stamp::ZERO, slots, vector: vec![] };
        let rows = BTreeMap::from([(keys::cursor(origin, GroupId(7)), cursor.encode())]);
        let taken = |group, part| {
            let (group, slots) = ((origin, GroupId(group)), SlotRange::partition(part, 4));
            let mut overlay = Overlay::new();
            let view = View::new(&rows, &mut overlay);
            refusal(&view, group, slots).unwrap().is_none()
        };
        assert!(!taken(6, 1), "it was dropped");
        assert!(taken(6, 2), "another one of the same namespace");
        assert!(taken(7, 1) && taken(8, 1));
    }

    #[test]
    fn a_peers_version_vector_is_the_minimum_of_its_overlapping_groups() {
        let mut cursors = Cursors::new();
        let origin = Origin { cluster: ClusterId(2), incarnation: Incarnation(1) };
        for (part, seen) in [(0, 50), (1, 30), (2, 10)] {
            let cursor = Cursor {
                position: LogId { term: 1, index: 1 },
                closed: stamp(seen, 2),
                slots: SlotRange::partition(part, 4),
                vector: vec![(ClusterId(1), stamp(seen, 1)), (ClusterId(3), stamp(seen, 3))],
            };
            cursors.insert((origin, GroupId(part)), cursor);
        }
        let set =
            LiveSet { version: 1, live: BTreeSet::from([ClusterId(2)]), ..LiveSet::default() };
        let know = stability(ClusterId(1), SlotRange::partition(0, 2), &cursors, &set.live);
        assert!(know.stable(stamp(30, 1)) && !know.stable(stamp(31, 1)));
        let know = stability(ClusterId(1), SlotRange::partition(1, 2), &cursors, &set.live);
        assert!(!know.stable(stamp(1, 1)), "a quarter has no cursor");
    }
}
