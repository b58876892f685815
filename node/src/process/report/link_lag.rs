//! Measures each peer cluster's replication lag without a syncer, in the groups this node leads.
//!
//! A group records the position that each peer has acknowledged, and its log entries carry
//! timestamps. The lag is the age of the first client write after that position. Both are
//! replicated state, so the figure survives a restart or a leader change, and the write path does
//! no extra work. The search resumes where it stopped, so no entry is read twice for one peer.
//!
//! The lag is unknown while a full sync pins the position, when the log no longer reaches back to
//! it, and until the search has finished.

use crate::process::groups::GroupKeeper;
use flotilla_base::clock;
use flotilla_base::ticks::next_tick;
use flotilla_group::messages::sync::AckedPosition;
use flotilla_group::replica::Group;
use flotilla_model::entry::{Entry, Header, RowOp, SequenceGuard};
use flotilla_model::{Parts, effect_of};
use flotilla_raft::log::{Log, Record, RecordKind};
use flotilla_topology::api::{ClusterMap, LogLag};
use flotilla_topology::ids::{ClusterId, GroupId};
use flotilla_topology::stamp::Stamp;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

const INTERVAL: Duration = Duration::from_millis(500);
/// Results older than this are withheld: the search is stuck, perhaps on the disk.
const RESULT_AGE_MAX: Duration = Duration::from_secs(5);
/// Bytes per read of the log. The write is usually among the first few entries.
const READ_BYTES: usize = 64 << 10;
/// Reads per group, peer and round.
const READS_MAX: usize = 256;

/// The results of the last round.
#[derive(Default)]
pub(super) struct Published(Option<(Instant, Vec<LogLag>)>);

impl Published {
    /// The known lags, unless they are out of date.
    pub fn as_of(&self, now: Instant) -> Vec<LogLag> {
        let recent = self.0.as_ref().filter(|(at, _)| now <= *at + RESULT_AGE_MAX);
        recent.map(|(_, lags)| lags.clone()).unwrap_or_default()
    }
}

/// The oldest client write that a peer lacks.
#[derive(Debug, Clone, Copy)]
struct Oldest {
    index: u64,
    /// Its age when it was found. From then on it ages by the monotonic clock, so that neither a
    /// jump of the wall clock nor a timestamp in the future hides the lag.
    age: Duration,
    found: Instant,
}

impl Oldest {
    fn new(index: u64, stamp: Stamp) -> Oldest {
        let age = Duration::from_millis(clock::wall_ms().saturating_sub(stamp.hlc.ms()));
        Oldest { index, age, found: Instant::now() }
    }
}

/// The search for the oldest write that one peer lacks of one group.
#[derive(Debug, Default)]
struct Search {
    /// The acknowledged index that the search is valid for.
    acknowledged: u64,
    /// There is no client write after `acknowledged` up to this index.
    searched: u64,
    /// The sequence guard after `searched`.
    guard: SequenceGuard,
    oldest: Option<Oldest>,
}

impl Search {
    /// Takes the peer's acknowledged index, and the sequence guard after it.
    fn acknowledge(&mut self, index: u64, guard: SequenceGuard) {
        if index < self.acknowledged || index > self.searched {
            *self = Search { acknowledged: index, searched: index, guard, oldest: None };
        }
        self.acknowledged = index;
    }

    /// Searches on up to `applied`. Returns false if the result is not known yet, or cannot be.
    async fn advance(&mut self, log: &impl Log, own: ClusterId, applied: u64) -> io::Result<bool> {
        for _ in 0..READS_MAX {
            if self.oldest.is_some() || self.searched >= applied {
                return Ok(true);
            }
            let records = log.read(self.searched + 1, applied + 1, READ_BYTES).await?;
            if records.first().is_none_or(|first| first.id.index != self.searched + 1) {
                return Ok(false); // purged
            }
            for record in records {
                let mut guard = self.guard;
                if let Some(stamp) = client_write(&record, own, &mut guard)? {
                    self.oldest = Some(Oldest::new(record.id.index, stamp));
                    return Ok(true);
                }
                (self.searched, self.guard) = (record.id.index, guard);
            }
        }
        Ok(false)
    }
}

/// The timestamp of an entry's first write, if the entry took effect and has anything that a syncer
/// would ship. Moves the sequence guard past the entry.
fn client_write(
    record: &Record,
    own: ClusterId,
    guard: &mut SequenceGuard,
) -> io::Result<Option<Stamp>> {
    match record.kind {
        RecordKind::Normal => {}
        RecordKind::Membership => return Ok(None),
        RecordKind::Blank => {
            guard.blank(record.id.term);
            return Ok(None);
        }
    }
    let header = Header::peek(&record.payload).map_err(io::Error::other)?;
    let took_effect = guard.admit(record.id.term, header.evaluation);
    if !took_effect || header.origin.cluster != own || header.slots.is_none() {
        return Ok(None);
    }
    // Garbage collection touches slots too, but ships nothing.
    for op in Entry::decode(&record.payload).map_err(io::Error::other)?.ops {
        let RowOp::Put { key, value, parts } = op else { continue };
        let effect = effect_of(header.origin, &key, &value, Parts(parts));
        if effect.map_err(io::Error::other)?.is_some() {
            return Ok(Some(header.first));
        }
    }
    Ok(None)
}

/// Measures lags for as long as it is polled.
pub(super) async fn run(keeper: Arc<GroupKeeper>) {
    let mut searches: BTreeMap<(GroupId, ClusterId), Search> = BTreeMap::new();
    let mut gauges = BTreeMap::new();
    loop {
        next_tick(INTERVAL).await;
        let Some(map) = keeper.routes.map() else { continue };
        let peers: Vec<ClusterId> =
            map.peers.iter().filter(|peer| peer.counts()).map(|peer| peer.id).collect();
        let mut led = keeper.routes.groups();
        led.retain(|group| !peers.is_empty() && group.leads() && keeper.routes.is_syncing(group));
        let (began, mut before) = (Instant::now(), std::mem::take(&mut searches));
        let mut lags = Vec::new();
        for group in &led {
            // Errors in reading are logged by maintenance and by Raft, which read the same data.
            let Ok(floors) = group.link_floors() else { continue };
            for peer in &peers {
                let key = (group.context.group, *peer);
                let mut search = before.remove(&key).unwrap_or_default();
                let floor = floors.iter().find(|floor| floor.peer == *peer);
                lags.extend(measure(&keeper, group, (*peer, floor), &mut search).await);
                searches.insert(key, search);
            }
        }
        set_gauges(&mut gauges, &map, &lags, led.len());
        keeper.monitor.0.lock().lags = Published(Some((began, lags)));
    }
}

/// One peer's lag in one group; `None` if it is unknown.
async fn measure(
    keeper: &GroupKeeper,
    group: &Group,
    (peer, floor): (ClusterId, Option<&AckedPosition>),
    search: &mut Search,
) -> Option<LogLag> {
    let (id, own) = (group.context.group, group.context.origin.cluster);
    // A full sync pins a position that the peer does not have yet, and marks it with a watermark
    // of this cluster.
    if floor.is_some_and(|floor| floor.vector.iter().any(|(cluster, _)| *cluster == own)) {
        return None;
    }
    let (index, guard, watermark) =
        floor.map(|floor| (floor.position.index, floor.fence, floor.closed)).unwrap_or_default();
    let applied = group.applied();
    let last = applied.log_id.index;
    search.acknowledge(index, guard);
    if let Some(since) = applied.since.filter(|since| watermark < *since) {
        // Data from before sync was enabled counts as written at that moment.
        search.oldest.get_or_insert_with(|| Oldest::new(index + 1, since));
    } else if applied.own > watermark {
        let log = keeper.logs.group(id).ok()?;
        search.advance(&log, own, last).await.ok().filter(|known| *known)?;
    }
    Some(match search.oldest {
        Some(Oldest { index, age, found }) => LogLag {
            group: id,
            peer,
            seconds: (age + found.elapsed()).as_secs_f64(),
            index,
            entries: (last + 1).saturating_sub(index),
        },
        None => LogLag { group: id, peer, seconds: 0.0, index: 0, entries: 0 },
    })
}

/// Sets each peer's gauge to its largest lag in the `led` groups, or to NaN if that is unknown.
fn set_gauges(
    gauges: &mut BTreeMap<String, metrics::Gauge>,
    map: &ClusterMap,
    lags: &[LogLag],
    led: usize,
) {
    for peer in &map.peers {
        let gauge =
            || metrics::gauge!("flotilla_node_link_lag_seconds", "peer" => peer.name.clone());
        gauges.entry(peer.name.clone()).or_insert_with(gauge);
    }
    for (name, gauge) in gauges {
        let peer = map.peers.iter().find(|peer| peer.name == *name && peer.counts());
        let known = lags.iter().filter(|lag| peer.is_some_and(|peer| peer.id == lag.peer));
        let is_known = peer.is_some() && known.clone().count() == led;
        let largest = known.map(|lag| lag.seconds).fold(0.0, f64::max);
        gauge.set(if is_known { largest } else { f64::NAN });
    }
}

#[cfg(test)]
mod tests;
