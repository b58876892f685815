//! The events that PD keeps in its store: all but changes of state. No I/O.
//!
//! The event of a call is stored in the transaction of its change, so neither exists without the
//! other. Each kind has a fixed number of records `event/KIND/SLOT`, which the state ignores. Below format
//! level 6 the events are only in the history.

use crate::state::Answer;
use crate::state::durable::{Change, EVENT_PREFIX, Records};
use flotilla_failover::messages::Reply;
use flotilla_topology::api::{CallResult, Event, EventKind, PdResponse};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, VecDeque};

#[derive(Serialize, Deserialize)]
struct Stored {
    /// Counts the events of its kind.
    number: u64,
    slot: usize,
    event: Event,
}

#[derive(Default)]
pub(super) struct EventLog {
    /// The oldest first.
    kinds: BTreeMap<EventKind, VecDeque<Stored>>,
    /// By key, the records that the store lacks.
    unsaved: BTreeMap<String, Vec<u8>>,
}

impl EventLog {
    /// A record that cannot be read is left out: no decision depends on it.
    pub fn load(records: &Records) -> EventLog {
        let own = records.iter().filter(|(key, _)| key.starts_with(EVENT_PREFIX));
        let mut all =
            Vec::from_iter(own.filter_map(|(_, it)| serde_json::from_slice::<Stored>(it).ok()));
        all.sort_by_key(|stored| stored.number);
        let mut log = EventLog::default();
        all.into_iter().for_each(|it| log.kinds.entry(it.event.kind).or_default().push_back(it));
        log
    }

    pub fn events(&self) -> impl Iterator<Item = &Event> {
        self.kinds.values().flatten().map(|stored| &stored.event)
    }

    /// Returns whether the event is new.
    pub fn add(&mut self, event: &Event) -> bool {
        let ring = self.kinds.entry(event.kind).or_default();
        if ring.back().is_some_and(|last| event.repeats(&last.event))
            || ring.iter().any(|known| event.is_copy_of(&known.event))
        {
            return false;
        }
        let number = ring.back().map_or(0, |last| last.number + 1);
        let evicted = match ring.len() >= event.kind.kept() {
            true => ring.remove(Event::evicted(ring.iter().map(|it| &it.event))),
            false => None,
        };
        let unused = || ring.iter().map(|it| it.slot + 1).max().unwrap_or(0);
        let slot = evicted.map_or_else(unused, |evicted| evicted.slot);
        let stored = Stored { number, slot, event: event.clone() };
        let key = format!("{EVENT_PREFIX}{}/{slot:04}", event.kind.word());
        self.unsaved.insert(key, super::encode(&stored).into());
        ring.push_back(stored);
        true
    }

    /// Takes up to `most` of the writes that the store lacks.
    pub fn take_changes(&mut self, most: usize) -> Vec<Change> {
        let next = std::iter::from_fn(|| self.unsaved.pop_first()).take(most);
        next.map(|(key, value)| Change { key, value: Some(value) }).collect()
    }
}

/// The event with the result of its call, unless it has one. `None` if the caller will ask again.
pub(super) fn with_result(event: Event, answer: &Answer) -> Option<Event> {
    if event.caller.is_none() || event.result.is_some() {
        return Some(event.cleaned());
    }
    let refusal = match answer {
        Answer::Vote(Reply::Refused(reason)) => reason.as_str(),
        Answer::Response(response) => match &response.answer {
            PdResponse::Refused { reason } | PdResponse::Behind { reason } => reason,
            PdResponse::Users { applied: false, .. } => "the users have changed meanwhile",
            PdResponse::NotLeader { .. } => return None,
            _ => return Some(event.ended(CallResult::Done, "")),
        },
        _ => return Some(event.ended(CallResult::Done, "")),
    };
    Some(event.ended(CallResult::Refused, refusal))
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_topology::api::EventCaller;

    fn call(kind: EventKind, number: u64) -> Event {
        Event::of_call(kind, number, format!("Call {number}."), EventCaller::default())
    }

    #[test]
    fn a_repeated_call_evicts_only_itself() {
        let (mut log, kept) = (EventLog::default(), EventKind::Client.kept());
        for number in 0..kept as u64 + 50 {
            let mut event = call(EventKind::Client, number).ended(CallResult::Refused, "");
            event.text.retain(|it| number < 2 || !it.is_ascii_digit());
            log.add(&event);
        }
        assert_eq!(Vec::from_iter(log.events().take(3).map(|event| event.id)), [0, 1, 52]);
        assert_eq!(log.take_changes(usize::MAX).len(), kept);
    }

    #[test]
    fn a_flood_of_one_kind_evicts_only_its_oldest_across_restarts() {
        let (mut records, kept) = (Records::new(), EventKind::Client.kept() as u64);
        for numbers in [0..kept - 1, kept - 1..kept + 7, kept..2 * kept + 3] {
            let mut log = EventLog::load(&records);
            log.add(&call(EventKind::Operator, 1));
            numbers.for_each(|number| _ = log.add(&call(EventKind::Client, number)));
            let changes = log.take_changes(usize::MAX).into_iter();
            records.extend(changes.map(|change| (change.key, change.value.unwrap())));
        }
        let ids = Vec::from_iter(EventLog::load(&records).events().map(|event| event.id));
        assert_eq!(ids, Vec::from_iter([1].into_iter().chain(kept + 3..2 * kept + 3)));
    }
}
