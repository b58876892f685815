//! The timeline of a cluster: changes of its state, takeovers, and who has changed what.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Longer texts are cut off.
const TEXT_CHARS_MAX: usize = 400;
/// The same for names and addresses.
const NAME_CHARS_MAX: usize = 100;
/// An operator's command polls and retries, so its equal calls within this time are one event.
const REPEAT_SECONDS: u64 = 10;

/// Something that happened in a cluster. It holds no password and no stored value.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
#[doc(hidden)]
pub struct Event {
    /// When it happened or was first seen, in seconds since 1970.
    pub at: u64,
    /// The time of the sample that it was recorded with.
    pub recorded: u64,
    pub level: EventLevel,
    /// Sentences that anyone may read. Names are between backquotes.
    pub text: String,
    #[serde(default, skip_serializing_if = "EventKind::is_state")]
    pub kind: EventKind,
    /// A time in milliseconds since 1970 that identifies it in every copy. 0 for a change of state.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub id: u64,
    /// How a call has ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub result: Option<CallResult>,
    /// Who has made that call. Only operators and PDs may read it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub caller: Option<Box<EventCaller>>,
}

fn is_zero(number: &u64) -> bool {
    *number == 0
}

/// How good or bad an event is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
#[doc(hidden)]
pub enum EventLevel {
    /// A recovery.
    Ok,
    Warn,
    Bad,
    /// A change that is neither good nor bad.
    #[serde(other)]
    Info,
}

/// Events evict only those of their own kind.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
#[doc(hidden)]
pub enum EventKind {
    /// A home has opened without the old one.
    Takeover,
    /// A home has lost or regained its lease, or another region's confirmation of its writes.
    Lease,
    /// A call with an operator's certificate.
    Operator,
    /// An administrative command of a Redis or HTTP client.
    Client,
    /// A change of a member, a link or anything else in the status.
    #[default]
    #[serde(other)]
    State,
}

#[doc(hidden)]
impl EventKind {
    pub const ALL: [EventKind; 5] =
        [Self::Takeover, Self::Lease, Self::Operator, Self::Client, Self::State];

    /// The word, as in JSON.
    pub fn word(self) -> &'static str {
        match self {
            EventKind::Takeover => "takeover",
            EventKind::Lease => "lease",
            EventKind::Operator => "operator",
            EventKind::Client => "client",
            EventKind::State => "state",
        }
    }

    /// The kind with this [word](EventKind::word).
    pub fn parse(word: &str) -> Result<EventKind, String> {
        let found = Self::ALL.into_iter().find(|kind| kind.word() == word);
        found.ok_or_else(|| format!("kind must be one of {}", Self::ALL.map(Self::word).join(", ")))
    }

    /// How many of the latest events of this kind a cluster keeps.
    pub fn kept(self) -> usize {
        match self {
            EventKind::Takeover | EventKind::Lease => 200,
            EventKind::Operator | EventKind::Client | EventKind::State => 1_000,
        }
    }

    pub fn is_state(&self) -> bool {
        *self == EventKind::State
    }
}

/// How an administrative call has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
#[doc(hidden)]
pub enum CallResult {
    Done,
    Refused,
    /// It may have taken effect.
    #[serde(other)]
    Unknown,
}

#[doc(hidden)]
impl CallResult {
    /// The word, as in JSON.
    pub fn word(self) -> &'static str {
        match self {
            CallResult::Done => "done",
            CallResult::Refused => "refused",
            CallResult::Unknown => "unknown",
        }
    }
}

/// Who has made an administrative call.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
#[doc(hidden)]
pub struct EventCaller {
    /// The name in its certificate, or its ACL user.
    pub name: String,
    /// Where it has connected from.
    pub address: String,
    /// The node that has served the call. Empty if PD has.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub node: String,
    /// Arguments that not everyone may read, or why the call was refused.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub detail: String,
}

#[doc(hidden)]
impl EventCaller {
    pub fn new(name: &str, address: String) -> EventCaller {
        EventCaller { name: name.to_owned(), address, ..EventCaller::default() }
    }
}

#[doc(hidden)]
impl Event {
    /// A change of state that was first seen at second `at`.
    pub fn new(at: u64, level: EventLevel, text: String) -> Event {
        let kind = EventKind::State;
        Event { at, recorded: at, level, text, kind, id: 0, result: None, caller: None }
    }

    /// A call that is made now, and has no result yet.
    pub fn of_call(kind: EventKind, now_ms: u64, text: String, caller: EventCaller) -> Event {
        let caller = Some(Box::new(caller));
        Event { kind, id: now_ms, caller, ..Event::new(now_ms / 1000, EventLevel::Info, text) }
    }

    /// The call with its result. `why` explains any other result than success.
    pub fn ended(mut self, result: CallResult, why: &str) -> Event {
        self.result = Some(result);
        if let Some(caller) = self.caller.as_mut().filter(|_| !why.is_empty()) {
            caller.detail += if caller.detail.is_empty() { "" } else { ": " };
            caller.detail += why;
        }
        self.cleaned()
    }

    /// Limits its texts, and replaces the characters with which they could forge a line.
    pub fn cleaned(mut self) -> Event {
        let clean = |text: &mut String, most: usize| {
            let safe = |it: char| if it.is_control() { char::REPLACEMENT_CHARACTER } else { it };
            *text = text.chars().take(most).map(safe).collect();
        };
        clean(&mut self.text, TEXT_CHARS_MAX);
        if let Some(EventCaller { name, address, node, detail }) = self.caller.as_deref_mut() {
            [name, address, node].into_iter().for_each(|text| clean(text, NAME_CHARS_MAX));
            clean(detail, TEXT_CHARS_MAX);
        }
        self
    }

    /// Sorts by time. Within a second, changes of state follow the calls that may have caused them.
    pub fn order(&self) -> (u64, bool, u64) {
        (self.at, self.kind.is_state(), self.id)
    }

    /// Whether both are copies of one event. Each new leading PD reports a takeover again.
    pub fn is_copy_of(&self, other: &Event) -> bool {
        (self.id, self.kind) == (other.id, other.kind)
            && match self.kind {
                EventKind::Takeover => true,
                EventKind::State => (self.at, &self.text) == (other.at, &other.text),
                _ => (&self.text, &self.caller) == (&other.text, &other.caller),
            }
    }

    /// Of events of one kind, oldest first, the one that makes room for another. That is the oldest,
    /// or the oldest of a call that has filled a tenth of them: a client may repeat one without end.
    pub fn evicted<'e>(all: impl Iterator<Item = &'e Event>) -> usize {
        let (mut calls, mut total) = (BTreeMap::<_, (usize, usize)>::new(), 0);
        for (at, event) in all.enumerate() {
            if let Some(result) = event.result {
                calls.entry((&event.text, result.word())).or_insert((0, at)).0 += 1;
            }
            total = at;
        }
        calls.into_values().max().filter(|(count, _)| count * 10 > total).map_or(0, |(_, at)| at)
    }

    /// Whether it only repeats the operator's call just before it.
    pub fn repeats(&self, last: &Event) -> bool {
        let who = |it: &'_ Event| it.caller.as_ref().map(|it| (it.name.clone(), it.detail.clone()));
        self.kind == EventKind::Operator
            && (&self.text, self.result, who(self)) == (&last.text, last.result, who(last))
            && self.at.abs_diff(last.at) <= REPEAT_SECONDS
    }
}

/// A request to a PD about events, in JSON.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[doc(hidden)]
pub enum EventsRequest {
    /// An operator reads those of all clusters from this second on, as a list of [`ClusterEvent`].
    Read { since: u64 },
    /// A node has served these calls. The empty answer says that the leading PD has stored them.
    Record(Vec<Event>),
}

#[doc(hidden)]
impl EventsRequest {
    /// The most events in one [`EventsRequest::Record`].
    pub const RECORDED_MAX: usize = 64;
}

/// An event with the name of its cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[doc(hidden)]
pub struct ClusterEvent {
    pub cluster: String,
    #[serde(flatten)]
    pub event: Event,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn call(now_ms: u64, text: &str, address: &str) -> Event {
        let caller = EventCaller::new("ada", address.to_owned());
        Event::of_call(EventKind::Operator, now_ms, text.to_owned(), caller)
    }

    #[test]
    fn a_call_has_a_fixed_json_form_and_a_later_kind_is_still_read() {
        let golden = concat!(
            r#"{"at":7,"recorded":7,"level":"info","text":"Drop.","kind":"operator","id":7001,"#,
            r#""result":"refused","caller":{"name":"ada","address":"h:1","detail":"no"}}"#
        );
        let event = call(7_001, "Drop.", "h:1").ended(CallResult::Refused, "no");
        assert_eq!(serde_json::to_string(&event).unwrap(), golden);
        assert_eq!(serde_json::from_str::<Event>(golden).unwrap(), event);
        let later: Event = serde_json::from_str(&golden.replace("operator", "later")).unwrap();
        assert_eq!(later.kind, EventKind::State);
    }

    #[test]
    fn no_text_of_a_call_is_long_or_has_a_control_character() {
        let event = call(0, "a\nb", "\x1b[2J").ended(CallResult::Refused, &"x".repeat(5_000));
        let caller = event.caller.unwrap();
        assert_eq!((&*event.text, &*caller.address), ("a\u{fffd}b", "\u{fffd}[2J"));
        assert_eq!(caller.detail.len(), TEXT_CHARS_MAX);
    }

    #[test]
    fn only_an_equal_call_soon_after_is_a_repetition() {
        let first = call(1_000, "Drain.", "h:1");
        assert!(call(9_000, "Drain.", "h:2").repeats(&first));
        assert!(!call(20_000, "Drain.", "h:1").repeats(&first));
        assert!(!call(2_000, "Undrain.", "h:1").repeats(&first));
        assert!(!first.clone().ended(CallResult::Refused, "").repeats(&first));
    }
}
