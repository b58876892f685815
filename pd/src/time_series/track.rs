//! The history of one cluster: an hour of seconds, a day of minutes, and its latest events. No I/O.

use super::table::{Row, Table};
use flotilla_topology::api::Event;
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;
use std::ops::Range;

/// Rows at a resolution of one second.
pub(super) const SECONDS_KEPT: usize = 3_600;
/// Rows at a resolution of one minute.
pub(super) const MINUTES_KEPT: usize = 1_440;
/// Rows that are further ahead of the clock were recorded while it was wrong.
const AHEAD_SECONDS_MAX: u64 = 60;

/// The format of a [`Chunk`].
const VERSION: u8 = 1;

#[derive(Debug, Default, PartialEq)]
pub(super) struct Track {
    pub name: String,
    /// Everything up to this time is here, or will never be.
    pub until: u64,
    pub seconds: Table,
    /// Finished minutes, each under the time of its first second.
    pub minutes: Table,
    pub events: VecDeque<Event>,
}

/// A consecutive part of a track, as PDs exchange it and as the journal stores it.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
pub(super) struct Chunk {
    version: u8,
    name: String,
    /// Where the next chunk starts.
    pub until: u64,
    /// Minutes whose seconds are no longer kept. The others are computed again.
    minutes: Table,
    seconds: Table,
    events: Vec<Event>,
}

impl Chunk {
    /// The chunk of one second.
    pub fn of_sample(name: &str, at: u64, row: &Row, events: Vec<Event>) -> Chunk {
        let (name, minutes, mut seconds) = (name.to_owned(), Table::default(), Table::default());
        seconds.push(at, row, 1);
        Chunk { version: VERSION, name, until: at, minutes, seconds, events }
    }

    /// Converts its times to a clock that is `offset` seconds ahead.
    pub fn shift(&mut self, offset: i64) {
        let rows = self.seconds.times.iter_mut().chain(&mut self.minutes.times);
        let events = self.events.iter_mut().flat_map(|it| [&mut it.at, &mut it.recorded]);
        for time in rows.chain(events).chain([&mut self.until]) {
            *time = time.saturating_add_signed(offset);
        }
    }
}

fn minute_of(at: u64) -> u64 {
    at - at % 60
}

impl Track {
    /// Up to `rows_max` rows of each table after time `after`, and the events that go with them.
    pub fn chunk(&self, after: u64, rows_max: usize) -> Chunk {
        let next = after.saturating_add(1);
        let first_rows = |rows: Range<usize>| {
            rows.start..rows.end.clamp(rows.start, rows.start.saturating_add(rows_max))
        };
        let oldest_second = self.seconds.times.front().map_or(u64::MAX, |at| minute_of(*at));
        let old = self.minutes.index_of(next)..self.minutes.index_of(oldest_second);
        let new = self.seconds.index_of(next)..self.seconds.times.len();
        let (minutes, mut seconds) = (first_rows(old.clone()), first_rows(new.clone()));
        let until = if minutes.end < old.end {
            seconds = 0..0;
            self.minutes.times[minutes.end] - 1
        } else if seconds.end < new.end {
            self.seconds.times[seconds.end] - 1
        } else {
            self.until
        };
        let events = self.events.iter().filter(|event| (next..=until).contains(&event.recorded));
        Chunk {
            version: VERSION,
            name: self.name.clone(),
            until,
            minutes: self.minutes.slice(minutes),
            seconds: self.seconds.slice(seconds),
            events: events.cloned().collect(),
        }
    }

    /// Appends the part of a chunk that is new. `now` is the time.
    pub fn merge(&mut self, chunk: Chunk, now: u64) -> Result<(), String> {
        if chunk.version != VERSION {
            return Err(format!("history format {} is not supported", chunk.version));
        }
        let latest = now + AHEAD_SECONDS_MAX;
        if self.until > latest {
            self.rewind(now);
        }
        let new = self.until + 1..=chunk.until.min(latest);
        for (index, at) in chunk.minutes.times.iter().enumerate() {
            if new.contains(at) {
                self.finish_minute();
                self.minutes.push(minute_of(*at), &chunk.minutes.row(index), MINUTES_KEPT);
            }
        }
        for (index, at) in chunk.seconds.times.iter().enumerate() {
            if new.contains(at) {
                self.push_second(*at, &chunk.seconds.row(index));
            }
        }
        for event in chunk.events.into_iter().filter(|event| new.contains(&event.recorded)) {
            self.push_event(event.cleaned());
        }
        (self.name, self.until) = (chunk.name, self.until.max(*new.end()));
        Ok(())
    }

    /// Each new leading PD adds the events of its store again.
    fn push_event(&mut self, event: Event) {
        if event.id > 0 && self.events.iter().any(|known| event.is_copy_of(known)) {
            return;
        }
        let alike = || self.events.iter().enumerate().filter(|(_, it)| it.kind == event.kind);
        if alike().count() >= event.kind.kept()
            && let Some((at, _)) = alike().nth(Event::evicted(alike().map(|(_, it)| it)))
        {
            self.events.remove(at);
        }
        self.events.push_back(event);
    }

    /// The minute of the newest second, as far as it has been recorded.
    pub fn current_minute(&self) -> Option<(u64, Row)> {
        let minute = minute_of(*self.seconds.times.back()?);
        Some((minute, self.seconds.fold(self.seconds.index_of(minute)..self.seconds.times.len())))
    }

    fn push_second(&mut self, at: u64, row: &Row) {
        if self.seconds.times.back().is_some_and(|last| minute_of(*last) < minute_of(at)) {
            self.finish_minute();
        }
        self.seconds.push(at, row, SECONDS_KEPT);
    }

    fn finish_minute(&mut self) {
        if let Some((minute, row)) = self.current_minute() {
            self.minutes.push(minute, &row, MINUTES_KEPT);
        }
        self.minutes.drop_empty_series();
        self.seconds.drop_empty_series();
    }

    /// The clock was set back to `now`. Without this, nothing would be recorded until it caught up.
    fn rewind(&mut self, now: u64) {
        self.seconds.truncate(now);
        self.minutes.truncate(minute_of(now));
        self.events.retain(|event| event.recorded < now || !event.kind.is_state());
        self.until = self.seconds.times.back().copied().unwrap_or(0);
        self.events.iter_mut().for_each(|event| event.recorded = event.recorded.min(self.until));
    }
}
