//! Describes the administrative commands of clients as events, logs them, and queues them for PD.
//!
//! Commands that the ACL refuses are in `ACL LOG` instead, and those inside scripts are left out.

use super::batch::describe_deletion;
use super::clients::ClientRecord;
use super::listener::Shared;
use super::local::display_name;
use super::samples::shown;
use super::slow::logged_args;
use flotilla_base::clock::wall_ms;
use flotilla_protocol::command::{Command, Id};
use flotilla_protocol::resp::Reply;
use flotilla_topology::api::{CallResult, Event, EventCaller, EventKind};
use parking_lot::Mutex;
use std::collections::VecDeque;
use tokio::sync::Notify;

/// The events that wait for PD. Further ones are only logged, and counted in a later event.
const QUEUED_MAX: usize = 512;

/// The events that PD has not stored yet.
#[derive(Default)]
pub(crate) struct AuditQueue {
    state: Mutex<Queued>,
    added: Notify,
}

#[derive(Default)]
struct Queued {
    events: VecDeque<Event>,
    last: Option<Event>,
    dropped: u64,
}

impl AuditQueue {
    /// Takes a call that has [ended](Event::ended).
    pub(crate) fn add(&self, mut event: Event) {
        let mut state = self.state.lock();
        if state.last.as_ref().is_some_and(|last| event.repeats(last)) {
            return;
        }
        // PD takes equal events with the same id for one that was sent twice.
        event.id = event.id.max(state.last.as_ref().map_or(0, |last| last.id + 1));
        state.last = Some(event.clone());
        match state.events.len() < QUEUED_MAX {
            true => state.events.push_back(event.clone()),
            false => state.dropped += 1,
        }
        drop(state);
        self.added.notify_one();
        flotilla_base::events::log(&event);
    }

    /// Waits for events, and returns the first ones. They stay queued until they are removed.
    pub(crate) async fn first(&self, most: usize) -> Vec<Event> {
        loop {
            let first = Vec::from_iter(self.state.lock().events.iter().take(most).cloned());
            if !first.is_empty() {
                return first;
            }
            self.added.notified().await;
        }
    }

    /// Removes the first events, which PD has stored.
    pub(crate) fn remove(&self, count: usize) {
        let mut state = self.state.lock();
        state.events.drain(..count);
        if let dropped @ 1.. = std::mem::take(&mut state.dropped) {
            let text = format!("{dropped} more administrative commands are only in a node's log.");
            let event = Event::of_call(EventKind::Client, wall_ms(), text, EventCaller::default());
            state.events.push_back(event.ended(CallResult::Unknown, ""));
        }
    }
}

impl Shared {
    /// Records an answered command, if it is administrative.
    #[inline]
    pub(super) fn audit(&self, client: &ClientRecord, command: &Command, reply: &Reply) {
        use Id::*;
        if matches!(command.spec.id, Acl | Config | Client | Slowlog | Latency | Script | Function)
            || matches!(command.spec.id, FlushDb | FlushAll | Flotilla | FtCreate | FtDropIndex)
        {
            self.audit_rare(client, command, reply);
        }
    }

    #[cold]
    fn audit_rare(&self, client: &ClientRecord, command: &Command, reply: &Reply) {
        let name = display_name(command);
        let Some((is_of_namespace, detail)) = describe(name, command, reply) else { return };
        let (state, name) = (client.state(), name.replace('|', " ").to_uppercase());
        let text = match is_of_namespace {
            true => format!("`{name}` in namespace `{}`.", shown(state.namespace.as_bytes())),
            false => format!("`{name}`."),
        };
        let mut caller = EventCaller::new(state.user(), client.peer.clone());
        // The arguments of a command that failed, and its error, may have a password anywhere.
        let (result, why) = match reply {
            Reply::Error(line) => match line.split(|byte| *byte == b' ').next() {
                Some(b"MOVED" | b"ASK") => return,
                Some(code @ (b"UNKNOWN" | b"TIMEOUT")) => (CallResult::Unknown, shown(code)),
                code => (CallResult::Refused, shown(code.unwrap_or_default())),
            },
            _ => {
                caller.detail = match reply {
                    Reply::Int(count) if matches!(command.spec.id, Id::Acl | Id::Client) => {
                        format!("({count} affected) {detail}")
                    }
                    _ => detail,
                };
                (CallResult::Done, String::new())
            }
        };
        self.audit
            .add(Event::of_call(EventKind::Client, wall_ms(), text, caller).ended(result, &why));
    }
}

/// Whether an administrative command acts on the client's namespace, and its arguments of interest.
fn describe(name: &str, command: &Command, reply: &Reply) -> Option<(bool, String)> {
    let words = |args: &[bytes::Bytes], from: usize, count: usize| {
        Vec::from_iter(args.iter().skip(from).take(count).map(|arg| shown(arg))).join(" ")
    };
    let args = &command.args;
    Some(match name {
        "acl|setuser" => match args.get(2).and_then(|name| name.first()) {
            // If the name was left out, a rule has taken its place.
            Some(b'>' | b'<' | b'#' | b'!') => (false, "(redacted)".to_owned()),
            _ => (false, words(args, 2, 1)),
        },
        "acl|deluser" => (false, words(args, 2, usize::MAX)),
        "acl|log" if args.get(2).is_some_and(|it| it.eq_ignore_ascii_case(b"reset")) => {
            (false, "RESET".to_owned())
        }
        "config|set" | "config|resetstat" | "slowlog|reset" | "latency|reset" | "client|kill"
        | "client|pause" | "client|unpause" => (false, words(&logged_args(command), 2, usize::MAX)),
        "script|flush" | "flushall" => (false, String::new()),
        "flushdb" | "script|kill" | "function|kill" | "function|flush" | "function|restore" => {
            (true, String::new())
        }
        "function|load" => {
            (true, if let Reply::Bulk(name) = reply { shown(name) } else { "".into() })
        }
        "function|delete" => (true, words(args, 2, 1)),
        "ft.create" | "ft.dropindex" => (true, words(args, 1, 1)),
        "flotilla|clean" => (true, describe_deletion(command)?),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn equal_commands_stay_apart_and_an_overflow_is_counted() {
        let (queue, text) = (AuditQueue::default(), "`FLUSHDB`.".to_owned());
        let event = Event::of_call(EventKind::Client, 1, text, EventCaller::default());
        (0..QUEUED_MAX + 3).for_each(|_| queue.add(event.clone()));
        let first = queue.first(2).await;
        assert!(!first[0].is_copy_of(&first[1]));
        queue.remove(QUEUED_MAX);
        assert!(queue.first(9).await[0].text.starts_with("3 more"));
    }
}
