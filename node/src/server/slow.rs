//! Records slow commands: the slow log, and the latency monitor's samples.
//!
//! A command's duration is what its client waited for on this node, including forwarding and the
//! Raft commit. Commands of a pipeline that are executed together share one duration.

use super::clients::ClientRecord;
use super::listener::Shared;
use bytes::Bytes;
use flotilla_group::messages::script::unsealed;
use flotilla_protocol::command::{Command, Flags, Id, named_subcommand};
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

/// Arguments of an entry, and bytes of each, as in Redis.
const ARGS_MAX: usize = 32;
const ARG_BYTES_MAX: usize = 128;
/// Entries that are kept whatever `slowlog-max-len` says: about 50 MiB at most.
const ENTRIES_MAX: usize = 10_000;
/// On an overloaded node every command is slow, and copying each would slow it further. So only
/// this many entries are added per window, plus each that is the slowest of its window so far.
const WINDOW_ENTRIES_MAX: usize = 256;
const WINDOW_SECONDS: u64 = 10;
/// A threshold below this asks for a trace of commands, which is not thinned out.
const TRACE_BELOW: Duration = Duration::from_millis(1);
/// Samples that are kept of each latency event, as in Redis.
const SAMPLES_MAX: usize = 160;

const REDACTED: Bytes = Bytes::from_static(b"(redacted)");
/// The settings of Redis and Valkey that hold credentials.
const SECRET_SETTINGS: [&str; 7] = [
    "requirepass",
    "masterauth",
    "masteruser",
    "primaryauth",
    "primaryuser",
    "tls-key-file-pass",
    "tls-client-key-file-pass",
];

/// One entry of the slow log.
pub(super) struct Entry {
    pub(super) id: u64,
    pub(super) at_seconds: u64,
    pub(super) took: Duration,
    pub(super) args: Vec<Bytes>,
    pub(super) peer: String,
    pub(super) client_name: Bytes,
}

/// The spikes of one latency event.
#[derive(Default, Clone)]
pub(super) struct Spikes {
    /// Unix seconds and the longest duration in that second in milliseconds, the oldest first.
    pub(super) samples: VecDeque<(u64, u64)>,
    /// The longest duration since the last reset.
    pub(super) max_ms: u64,
}

impl Spikes {
    fn add(&mut self, at_seconds: u64, ms: u64) {
        self.max_ms = self.max_ms.max(ms);
        match self.samples.back_mut() {
            Some(last) if last.0 == at_seconds => last.1 = last.1.max(ms),
            _ => self.samples.push_back((at_seconds, ms)),
        }
        if self.samples.len() > SAMPLES_MAX {
            self.samples.pop_front();
        }
    }
}

#[derive(Default)]
struct Window {
    number: u64,
    entries: usize,
    slowest: Duration,
}

impl Window {
    fn admits(&mut self, at_seconds: u64, took: Duration) -> bool {
        let number = at_seconds / WINDOW_SECONDS;
        if number != self.number {
            *self = Window { number, ..Window::default() };
        }
        let admits = self.entries < WINDOW_ENTRIES_MAX || took > self.slowest;
        self.entries += usize::from(admits);
        self.slowest = self.slowest.max(took);
        admits
    }
}

/// This node's slow log and latency samples.
#[derive(Default)]
pub(super) struct SlowCommands {
    /// The newest first.
    pub(super) entries: VecDeque<Entry>,
    pub(super) events: BTreeMap<&'static str, Spikes>,
    next_id: u64,
    window: Window,
}

impl Shared {
    /// Whether [`Shared::timed`] records commands that took this long.
    #[inline]
    pub(super) fn is_slow(&self, took: Duration) -> bool {
        self.settings.is_slow(took) || self.slowest.is_beaten_by(took)
    }

    /// Records commands that together took this long, if that is slow.
    #[inline]
    pub(super) fn timed(&self, client: &ClientRecord, commands: &[Command], took: Duration) {
        if self.slowest.is_beaten_by(took) {
            self.slowest.offer(client, commands, took);
        }
        if self.settings.is_slow(took) && !commands.is_empty() {
            self.record_slow(client, commands, took);
        }
    }

    #[cold]
    fn record_slow(&self, client: &ClientRecord, commands: &[Command], took: Duration) {
        let (slowlog, latency, entries_max) = self.settings.read(|values| {
            (values.slowlog_threshold(), values.latency_threshold(), values.slowlog_entries_max)
        });
        let at_seconds = flotilla_base::clock::wall_ms() / 1000;
        let mut slow = self.slow.lock();
        if latency.is_some_and(|threshold| took >= threshold) {
            let fast = commands.iter().all(|command| command.spec.flags.has(Flags::FAST));
            let event = if fast { "fast-command" } else { "command" };
            slow.events.entry(event).or_default().add(at_seconds, took.as_millis() as u64);
        }
        let Some(threshold) = slowlog.filter(|threshold| took >= *threshold) else { return };
        for command in commands.iter().filter(|one| !one.spec.flags.has(Flags::SKIP_SLOWLOG)) {
            if threshold >= TRACE_BELOW && !slow.window.admits(at_seconds, took) {
                break;
            }
            let (id, args) = (slow.next_id, logged_args(command));
            let (peer, client_name) = (client.peer.clone(), client.name());
            slow.entries.push_front(Entry { id, at_seconds, took, args, peer, client_name });
            slow.entries.truncate(entries_max.min(ENTRIES_MAX));
            slow.next_id += 1;
        }
    }
}

/// Shortened copies of the arguments, without secrets.
pub(super) fn logged_args(command: &Command) -> Vec<Bytes> {
    let unsealed = unsealed(command);
    let command = unsealed.as_ref().unwrap_or(command);
    let count = command.args.len();
    let shown = if count > ARGS_MAX { ARGS_MAX - 1 } else { count };
    let logged = |(at, arg): (usize, &Bytes)| match arg.len() {
        _ if is_secret(command, at) => REDACTED,
        ..=ARG_BYTES_MAX => Bytes::copy_from_slice(arg),
        len => {
            let more = format!("... ({} more bytes)", len - ARG_BYTES_MAX);
            [&arg[..ARG_BYTES_MAX], more.as_bytes()].concat().into()
        }
    };
    let mut args: Vec<Bytes> = command.args[..shown].iter().enumerate().map(logged).collect();
    args.extend((shown < count).then(|| format!("... ({} more arguments)", count - shown).into()));
    args
}

/// Whether the argument at this position may be a password or belongs to one.
pub(super) fn is_secret(command: &Command, at: usize) -> bool {
    let is = |at: usize, word: &str| {
        command.args.get(at).is_some_and(|arg| arg.eq_ignore_ascii_case(word.as_bytes()))
    };
    let follows = |word, arguments: usize| (at.saturating_sub(arguments)..at).any(|i| is(i, word));
    // Whether the arguments from `name` on are a command that may have credentials.
    let in_quoted_command = |name: usize| {
        at > name && ["auth", "hello", "config", "acl", "migrate"].iter().any(|it| is(name, it))
    };
    let is_misspelt = || named_subcommand(command.spec.id, &command.args[1]).is_none();
    match command.spec.id {
        Id::Acl | Id::Config if at > 1 && is_misspelt() => true,
        Id::Command => in_quoted_command(2),
        Id::Auth => at > 0,
        Id::Hello => follows("auth", 2),
        Id::Config => is(1, "set") && SECRET_SETTINGS.into_iter().any(|name| follows(name, 1)),
        Id::Acl if is(1, "dryrun") => in_quoted_command(3),
        Id::Acl => at > 1 && is(1, "setuser"),
        Id::Migrate => follows("auth", 1) || follows("auth2", 2),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn logged(line: &str) -> String {
        let args = line.split(' ').map(|word| Bytes::copy_from_slice(word.as_bytes())).collect();
        let logged = logged_args(&Command::parse(args).unwrap());
        logged.iter().map(|arg| String::from_utf8_lossy(arg)).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn passwords_are_redacted() {
        assert_eq!(logged("AUTH me pw"), "AUTH (redacted) (redacted)");
        assert_eq!(
            logged("HELLO 3 auth me pw SETNAME x"),
            "HELLO 3 auth (redacted) (redacted) SETNAME x"
        );
        assert_eq!(
            logged("CONFIG SET timeout 0 REQUIREPASS pw"),
            "CONFIG SET timeout 0 REQUIREPASS (redacted)"
        );
        assert_eq!(logged("ACL SETUSER me >pw"), "ACL SETUSER (redacted) (redacted)");
        assert_eq!(
            logged("MIGRATE h 1 k 0 1 AUTH pw COPY"),
            "MIGRATE h 1 k 0 1 AUTH (redacted) COPY"
        );
        assert_eq!(logged("SET auth v"), "SET auth v");
    }

    #[test]
    fn a_script_is_logged_as_its_client_sent_it() {
        use flotilla_group::messages::script::{Caller, seal};
        let digest = flotilla_script::Digest::of(b"return 1");
        let sent: Vec<Bytes> = vec!["EVALSHA".into(), digest.to_string().into(), "0".into()];
        let script = Some((digest, "return 1".into()));
        let sealed = seal(Command::parse(sent.clone()).unwrap(), script, Caller::default());
        assert_eq!(logged_args(&sealed), sent);
    }

    #[test]
    fn long_commands_are_shortened() {
        let value = "v".repeat(130);
        let expected = format!("SET k {}... (2 more bytes)", &value[..128]);
        assert_eq!(logged(&format!("SET k {value}")), expected);
        let expected = format!("DEL{} ... (3 more arguments)", " k".repeat(30));
        assert_eq!(logged(&format!("DEL{}", " k".repeat(33))), expected);
    }

    #[test]
    fn a_flood_is_thinned_out_but_its_slowest_command_is_kept() {
        let (mut window, ms) = (Window::default(), Duration::from_millis);
        assert_eq!((0..1000).filter(|_| window.admits(100, ms(20))).count(), WINDOW_ENTRIES_MAX);
        assert!(window.admits(101, ms(21)));
        assert!(window.admits(100 + WINDOW_SECONDS, ms(11)));
    }

    #[test]
    fn an_event_keeps_the_longest_spike_of_each_recent_second() {
        let mut spikes = Spikes::default();
        spikes.add(0, 900);
        for second in 1..=200 {
            [5, 7, 6].into_iter().for_each(|ms| spikes.add(second, ms));
        }
        assert_eq!((spikes.samples.len(), spikes.max_ms), (SAMPLES_MAX, 900));
        assert_eq!(spikes.samples.back(), Some(&(200, 7)));
    }
}
