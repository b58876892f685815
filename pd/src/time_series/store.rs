//! The tracks of all clusters, and the queries of the HTTP routes.

use super::table::{Row, split_key};
use super::track::{Chunk, MINUTES_KEPT, SECONDS_KEPT, Track};
use flotilla_topology::api::{CallResult, ClusterEvent, Event, EventKind, EventLevel};
use flotilla_topology::ids::ClusterId;
use parking_lot::Mutex;
use serde::Serialize;
use std::collections::BTreeMap;

/// An older sample no longer counts as the current one.
const CURRENT_SECONDS_MAX: u64 = 4;

/// The history of this cluster, and of the others in the topology file.
pub(crate) struct Tracks(Mutex<BTreeMap<ClusterId, Track>>);

/// The last `range` seconds, with a point every `step` seconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Window {
    range: u64,
    step: u64,
}

impl Window {
    /// Checks a request. The defaults are an hour, and the finest step that is kept for the range.
    pub fn new(range: Option<u64>, step: Option<u64>) -> Result<Window, String> {
        let (hour, day) = (SECONDS_KEPT as u64, MINUTES_KEPT as u64 * 60);
        let range = range.unwrap_or(hour);
        let step = step.unwrap_or(if range <= hour { 1 } else { 60 });
        match step {
            _ if !(1..=day).contains(&range) => Err(format!("range must be 1 to {day} seconds")),
            1 if range > hour => Err(format!("with step=1, range must be at most {hour} seconds")),
            1 | 60 => Ok(Window { range, step }),
            _ => Err("step must be 1 or 60 seconds".to_owned()),
        }
    }
}

/// The answer of `/api/v1/history`.
#[derive(Debug, Serialize)]
pub(crate) struct Points {
    /// The time of the first point, in seconds since 1970.
    pub start: u64,
    /// The time of the last point.
    pub end: u64,
    pub step: u64,
    /// The time of each cluster's newest sample.
    pub recorded_until: BTreeMap<String, u64>,
    pub series: Vec<Series>,
}

#[derive(Debug, Serialize)]
pub(crate) struct Series {
    pub cluster: String,
    pub name: String,
    /// The peer of a link's series, or the kind of conflicts.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub label: Option<String>,
    pub values: Vec<Option<f32>>,
}

/// An element of `/api/v1/events`, which anyone may read.
#[derive(Debug, Serialize)]
pub(crate) struct OpenEvent {
    pub at: u64,
    pub cluster: String,
    pub level: EventLevel,
    pub text: String,
    #[serde(skip_serializing_if = "EventKind::is_state")]
    pub kind: EventKind,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub result: Option<CallResult>,
}

impl Tracks {
    pub(super) fn new(clusters: impl IntoIterator<Item = ClusterId>) -> Tracks {
        Tracks(Mutex::new(clusters.into_iter().map(|id| (id, Track::default())).collect()))
    }

    pub(super) fn merge(&self, cluster: ClusterId, chunk: Chunk, now: u64) -> Result<(), String> {
        let mut tracks = self.0.lock();
        let track = tracks.get_mut(&cluster).ok_or("the cluster is not in the topology file")?;
        track.merge(chunk, now)
    }

    pub(super) fn chunk(&self, cluster: ClusterId, after: u64, rows_max: usize) -> Chunk {
        self.0.lock().get(&cluster).map(|track| track.chunk(after, rows_max)).unwrap_or_default()
    }

    /// Up to when each track is complete.
    pub(super) fn ends(&self) -> BTreeMap<ClusterId, u64> {
        self.0.lock().iter().map(|(id, track)| (*id, track.until)).collect()
    }

    /// The newest sample of each cluster that has a recent one, by the cluster's name.
    pub fn current(&self, now: u64) -> BTreeMap<String, Row> {
        let tracks = self.0.lock();
        let newest = tracks.values().filter_map(|track| {
            let (index, at) = track.seconds.times.iter().enumerate().next_back()?;
            (at + CURRENT_SECONDS_MAX >= now)
                .then(|| (track.name.clone(), track.seconds.row(index)))
        });
        newest.collect()
    }

    /// Every series that has a value in the window.
    pub fn points(&self, Window { range, step }: Window, now: u64) -> Points {
        let (count, end) = (range.div_ceil(step), now - now % step);
        let start = end.saturating_sub((count - 1) * step);
        let (recorded_until, series) = Default::default();
        let mut points = Points { start, end, step, recorded_until, series };
        for track in self.0.lock().values().filter(|track| track.until > 0) {
            let table = if step == 1 { &track.seconds } else { &track.minutes };
            let mut table = table.slice(table.index_of(start)..table.index_of(end + 1));
            let current = (step > 1).then(|| track.current_minute()).flatten();
            if let Some((minute, row)) = current.filter(|(at, _)| (start..=end).contains(at)) {
                table.push(minute, &row, usize::MAX);
            }
            points.recorded_until.insert(track.name.clone(), track.until);
            for (key, column) in &table.columns {
                let mut values = vec![None; count as usize];
                for (at, value) in table.times.iter().zip(column) {
                    values[((at - start) / step) as usize] = *value;
                }
                let (cluster, (name, label)) = (track.name.clone(), split_key(key));
                let (name, label) = (name.to_owned(), label.map(str::to_owned));
                points.series.push(Series { cluster, name, label, values });
            }
        }
        points
    }

    /// The wanted events of all clusters, each cluster's in the order of their arrival.
    pub(super) fn events(&self, is_wanted: impl Fn(&Event) -> bool) -> Vec<ClusterEvent> {
        let mut all = Vec::new();
        for track in self.0.lock().values() {
            let wanted = track.events.iter().filter(|event| is_wanted(event)).cloned();
            all.extend(wanted.map(|event| ClusterEvent { cluster: track.name.clone(), event }));
        }
        all
    }

    /// The latest events of all clusters, newest first, without their callers.
    pub fn open_events(&self, kind: Option<EventKind>, limit: usize) -> Vec<OpenEvent> {
        let mut all = self.events(|event| kind.is_none_or(|kind| event.kind == kind));
        all.sort_by_key(|it| it.event.order());
        let open = |ClusterEvent { cluster, event }| {
            let Event { at, level, text, kind, result, .. } = event;
            OpenEvent { at, cluster, level, text, kind, result }
        };
        all.into_iter().rev().take(limit).map(open).collect()
    }
}
