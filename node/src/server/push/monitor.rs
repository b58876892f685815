//! MONITOR: one line for each command of this node's clients.
//!
//! A transaction is shown when it has been executed. Passwords appear as `(redacted)`, and a line
//! shows 1 MiB of arguments at most.

use super::mailbox::Push;
use crate::server::clients::ClientRecord;
use crate::server::session::DEFAULT_NAMESPACE;
use crate::server::slow::is_secret;
use flotilla_protocol::command::{Command, Flags, is_container, named_subcommand};
use flotilla_protocol::resp::Reply;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::fmt::Write;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Once};
use std::time::{Duration, SystemTime};

/// Bytes of a command's arguments that a line shows. Escaping can make it four times as long.
const SHOWN_BYTES_MAX: usize = 1 << 20;

/// The connections that have sent MONITOR.
#[derive(Debug)]
pub(in crate::server) struct Monitors {
    any: AtomicBool,
    clients: Mutex<BTreeMap<u64, Arc<ClientRecord>>>,
    /// Starts the task that reports changes of the users to all connections with pushes.
    pub(super) users_watched: Once,
}

impl Default for Monitors {
    fn default() -> Monitors {
        Monitors { any: false.into(), clients: Mutex::default(), users_watched: Once::new() }
    }
}

impl Monitors {
    #[inline]
    pub(in crate::server) fn any(&self) -> bool {
        self.any.load(Ordering::Relaxed)
    }

    pub(super) fn set(&self, client: &Arc<ClientRecord>, monitors: bool) {
        let mut clients = self.clients.lock();
        match monitors {
            true => clients.insert(client.id, client.clone()),
            false => clients.remove(&client.id),
        };
        self.any.store(!clients.is_empty(), Ordering::Relaxed);
    }

    /// Shows a command of the client at `peer`, unless it is an administrative one.
    #[cold]
    pub(in crate::server) fn show(&self, namespace: &str, peer: &str, command: &Command) {
        let sub = command.args.get(1).and_then(|name| named_subcommand(command.spec.id, name));
        // A misspelled subcommand is not executed, and its arguments may be passwords.
        let is_unknown = sub.is_none() && command.args.len() > 1 && is_container(command.spec.id);
        if is_unknown || sub.map_or(command.spec.flags, |sub| sub.flags).has(Flags::ADMIN) {
            return;
        }
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
        let push = Push::Frame(Arc::new(Reply::Simple(line(now, namespace, peer, command).into())));
        self.clients.lock().values().for_each(|client| client.mailbox.push(push.clone()));
    }
}

pub(super) fn line(now: Duration, namespace: &str, peer: &str, command: &Command) -> String {
    let database = if namespace == DEFAULT_NAMESPACE { "0" } else { namespace };
    let mut line = format!("{}.{:06} [{database} {peer}]", now.as_secs(), now.subsec_micros());
    let mut bytes_left = SHOWN_BYTES_MAX;
    for (at, arg) in command.args.iter().enumerate() {
        if bytes_left == 0 {
            // Writing to a string cannot fail.
            let _ = write!(line, " \"... ({} more arguments)\"", command.args.len() - at);
            break;
        }
        let arg = if is_secret(command, at) { b"(redacted)" } else { &arg[..] };
        let (shown, rest) = arg.split_at(arg.len().min(bytes_left));
        bytes_left = bytes_left.saturating_sub(shown.len() + 1);
        line.push_str(" \"");
        shown.iter().for_each(|byte| escape(*byte, &mut line));
        if !rest.is_empty() {
            let _ = write!(line, "... ({} more bytes)", rest.len());
        }
        line.push('"');
    }
    line
}

fn escape(byte: u8, line: &mut String) {
    match byte {
        b'"' | b'\\' => line.extend(['\\', char::from(byte)]),
        b'\n' => line.push_str("\\n"),
        b'\r' => line.push_str("\\r"),
        b'\t' => line.push_str("\\t"),
        0x07 => line.push_str("\\a"),
        0x08 => line.push_str("\\b"),
        b' '..=b'~' => line.push(char::from(byte)),
        _ => {
            let _ = write!(line, "\\x{byte:02x}");
        }
    }
}
