//! Server statistics for INFO and Prometheus.
//!
//! Metric handles are created once, when the server starts, so install the recorder first.
//!
//! Each thread buffers what every command counts, so that cores do not compete for the counters.
//! Whatever reads those flushes the buffers first.

use super::backend::ClientPort;
use super::clients::ClientRecord;
use super::histogram::{self, Distribution};
use flotilla_base::threads::PerThread;
use flotilla_eval::counters::{EXPIRED_KEYS, KEYSPACE_HITS, KEYSPACE_MISSES};
use flotilla_protocol::command::{Flags, Place, Spec, TABLE, lookup};
use flotilla_protocol::resp::Reply;
use metrics::{Counter, Gauge, Histogram};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

/// The most distinct error codes. Further ones count as OTHER, so that errors which quote client
/// input cannot exhaust memory.
const ERROR_CODES_MAX: usize = 64;
/// The shortest interval over which rates are measured.
const RATE_WINDOW: Duration = Duration::from_secs(1);

/// The answers that a thread buffers.
const BUFFERED_MAX: usize = 256;

/// What a thread has not added to the counters yet.
#[derive(Default)]
struct Buffer {
    answers: Vec<Answered>,
    bytes_in: u64,
    bytes_out: u64,
}

struct Answered {
    /// The command's position in the table.
    command: usize,
    failed: bool,
    nanos: u64,
}

/// Counters of one command.
struct PerCommand {
    calls: AtomicU64,
    failed: AtomicU64,
    /// Refused before execution: wrong arity, or no permission.
    rejected: AtomicU64,
    nanos: AtomicU64,
    latencies: histogram::Histogram,
    ok: Counter,
    error: Counter,
    seconds: Histogram,
}

/// One line of INFO commandstats.
pub(super) struct CommandCounts {
    pub(super) name: &'static str,
    pub(super) calls: u64,
    pub(super) failed: u64,
    pub(super) rejected: u64,
    pub(super) time: Duration,
}

/// Counters of the whole server.
pub(super) struct Stats {
    buffers: Box<PerThread<Mutex<Buffer>>>,
    commands: Vec<PerCommand>,
    errors: Mutex<BTreeMap<String, u64>>,
    pub(super) clients: AtomicUsize,
    /// The number of blocked clients.
    pub(super) waiting: AtomicUsize,
    pub(super) accepted: AtomicU64,
    pub(super) rejected: AtomicU64,
    bytes_in: AtomicU64,
    bytes_out: AtomicU64,
    pub(super) error_replies: AtomicU64,
    /// Clients that were closed because of `clients_memory_max`.
    pub(super) evicted: AtomicU64,
    /// `latency-tracking`.
    tracks_latency: AtomicBool,
    rate: Mutex<Rate>,
    clients_gauge: [Gauge; 2],
    waiting_gauge: Gauge,
    accepted_counter: Counter,
    rejected_counter: Counter,
    bytes_in_counter: Counter,
    bytes_out_counter: Counter,
    closed: BTreeMap<&'static str, Counter>,
}

struct Rate {
    since: Instant,
    /// Commands, bytes received and bytes sent.
    totals: [u64; 3],
    per_second: [f64; 3],
}

/// Why connections were closed, other than by the client.
pub(super) const CLOSE_REASONS: [&str; 11] = [
    "protocol",
    "output_limit",
    "output_stall",
    "idle",
    "stranger",
    "memory",
    "killed",
    "message_gap",
    "home_moved",
    "loading",
    "shutdown",
];

impl Stats {
    pub(super) fn new() -> Stats {
        let gauge = |client_port: ClientPort| metrics::gauge!("flotilla_clients", "door" => client_port.as_str());
        let closed = |reason| {
            (reason, metrics::counter!("flotilla_clients_closed_total", "reason" => reason))
        };
        Stats {
            buffers: Box::default(),
            commands: TABLE.iter().map(PerCommand::new).collect(),
            errors: Mutex::default(),
            clients: AtomicUsize::new(0),
            waiting: AtomicUsize::new(0),
            accepted: AtomicU64::new(0),
            rejected: AtomicU64::new(0),
            bytes_in: AtomicU64::new(0),
            bytes_out: AtomicU64::new(0),
            error_replies: AtomicU64::new(0),
            evicted: AtomicU64::new(0),
            tracks_latency: AtomicBool::new(true),
            rate: Mutex::new(Rate { since: Instant::now(), totals: [0; 3], per_second: [0.0; 3] }),
            clients_gauge: [gauge(ClientPort::Plain), gauge(ClientPort::Cluster)],
            waiting_gauge: metrics::gauge!("flotilla_clients_waiting"),
            accepted_counter: metrics::counter!("flotilla_clients_accepted_total"),
            rejected_counter: metrics::counter!("flotilla_clients_rejected_total"),
            bytes_in_counter: metrics::counter!("flotilla_client_bytes_total", "way" => "in"),
            bytes_out_counter: metrics::counter!("flotilla_client_bytes_total", "way" => "out"),
            closed: CLOSE_REASONS.into_iter().map(closed).collect(),
        }
    }

    pub(super) fn connected(&self, client_port: ClientPort) {
        self.accepted.fetch_add(1, Ordering::Relaxed);
        self.accepted_counter.increment(1);
        self.clients_gauge[client_port as usize].increment(1.0);
    }

    pub(super) fn disconnected(&self, client_port: ClientPort) {
        self.clients_gauge[client_port as usize].decrement(1.0);
    }

    /// Counts a client as blocked, or as no longer blocked.
    pub(super) fn waits(&self, begins: bool) {
        if begins {
            self.waiting.fetch_add(1, Ordering::Relaxed);
            self.waiting_gauge.increment(1.0);
        } else {
            self.waiting.fetch_sub(1, Ordering::Relaxed);
            self.waiting_gauge.decrement(1.0);
        }
    }

    pub(super) fn reject(&self) {
        self.rejected.fetch_add(1, Ordering::Relaxed);
        self.rejected_counter.increment(1);
    }

    pub(super) fn close(&self, reason: &'static str) {
        self.evicted.fetch_add(u64::from(reason == "memory"), Ordering::Relaxed);
        if let Some(counter) = self.closed.get(reason) {
            counter.increment(1);
        }
    }

    pub(super) fn received(&self, bytes: usize) {
        self.buffers.local().lock().bytes_in += bytes as u64;
    }

    pub(super) fn sent(&self, bytes: usize) {
        self.buffers.local().lock().bytes_out += bytes as u64;
    }

    /// Records a command that was answered `took` after its batch was read.
    pub(super) fn answered(&self, spec: &Spec, reply: &Reply, took: Duration) {
        self.error(reply);
        let (command, failed, nanos) = (spec.position(), reply.is_error(), took.as_nanos() as u64);
        let mut buffer = self.buffers.local().lock();
        buffer.answers.push(Answered { command, failed, nanos });
        if buffer.answers.len() >= BUFFERED_MAX {
            self.add(&mut buffer);
        }
    }

    /// Adds what all threads have buffered to the counters.
    pub(super) fn flush(&self) {
        self.buffers.iter().for_each(|buffer| self.add(&mut buffer.lock()));
    }

    fn add(&self, buffer: &mut Buffer) {
        for (bytes, total, counter) in [
            (&mut buffer.bytes_in, &self.bytes_in, &self.bytes_in_counter),
            (&mut buffer.bytes_out, &self.bytes_out, &self.bytes_out_counter),
        ] {
            total.fetch_add(*bytes, Ordering::Relaxed);
            counter.increment(std::mem::take(bytes));
        }
        let tracks_latency = self.tracks_latency.load(Ordering::Relaxed);
        for answers in buffer.answers.chunk_by(|one, next| one.command == next.command) {
            let (command, calls) = (&self.commands[answers[0].command], answers.len() as u64);
            let failed = answers.iter().filter(|answer| answer.failed).count() as u64;
            command.calls.fetch_add(calls, Ordering::Relaxed);
            command.nanos.fetch_add(answers.iter().map(|it| it.nanos).sum(), Ordering::Relaxed);
            command.ok.increment(calls - failed);
            if failed > 0 {
                command.failed.fetch_add(failed, Ordering::Relaxed);
                command.error.increment(failed);
            }
            for answer in answers {
                if tracks_latency {
                    command.latencies.record(answer.nanos / 1000);
                }
                command.seconds.record(answer.nanos as f64 / 1e9);
            }
        }
        buffer.answers.clear();
    }

    /// Sets `latency-tracking`, for the commands that are answered from now on.
    pub(super) fn track_latency(&self, is_on: bool) {
        self.flush();
        self.tracks_latency.store(is_on, Ordering::Relaxed);
    }

    /// Counts a request that was refused before execution, under its command if it names one.
    pub(super) fn refused(&self, client: &ClientRecord, reply: &Reply) {
        let Reply::Error(line) = reply else { return };
        // The request is gone by now. An arity error names its command; for any other refusal of a
        // known command, the client's record does.
        let name = match line.strip_prefix(b"ERR wrong number of arguments for '") {
            Some(rest) => rest,
            None if line.starts_with(b"ERR unknown command") => return,
            None => client.state().command.as_bytes(),
        };
        if let Some(spec) = name.split(|byte| b"'|".contains(byte)).next().and_then(lookup) {
            self.commands[spec.position()].rejected.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Counts an error reply by its code.
    pub(super) fn error(&self, reply: &Reply) {
        let Reply::Error(line) = reply else { return };
        self.error_replies.fetch_add(1, Ordering::Relaxed);
        let code = line.split(|byte| *byte == b' ').next().unwrap_or(&[]);
        let plain = code.len() <= 32 && code.iter().all(u8::is_ascii_alphanumeric);
        let code = if plain { String::from_utf8_lossy(code) } else { "OTHER".into() };
        let mut errors = self.errors.lock();
        let code = match errors.len() < ERROR_CODES_MAX || errors.contains_key(&*code) {
            true => code.into_owned(),
            false => "OTHER".to_owned(),
        };
        *errors.entry(code).or_default() += 1;
    }

    /// Calls of all commands, bytes received and bytes sent.
    pub(super) fn totals(&self) -> [u64; 3] {
        self.flush();
        let load = |value: &AtomicU64| value.load(Ordering::Relaxed);
        let calls = self.commands.iter().map(|command| load(&command.calls)).sum();
        [calls, load(&self.bytes_in), load(&self.bytes_out)]
    }

    /// Commands, bytes received and bytes sent per second, measured between two calls that are at
    /// least a second apart.
    pub(super) fn per_second(&self) -> [f64; 3] {
        let totals = self.totals();
        let mut rate = self.rate.lock();
        let passed = rate.since.elapsed();
        if passed >= RATE_WINDOW {
            let grown = |at: usize| totals[at].saturating_sub(rate.totals[at]) as f64;
            let per_second = [0, 1, 2].map(|at| grown(at) / passed.as_secs_f64());
            *rate = Rate { since: Instant::now(), totals, per_second };
        }
        rate.per_second
    }

    /// The counts of each command that was called or refused.
    pub(super) fn per_command(&self) -> Vec<CommandCounts> {
        self.flush();
        let load = |value: &AtomicU64| value.load(Ordering::Relaxed);
        let rows = TABLE.iter().zip(&self.commands).map(|(spec, counts)| CommandCounts {
            name: spec.name,
            calls: load(&counts.calls),
            failed: load(&counts.failed),
            rejected: load(&counts.rejected),
            time: Duration::from_nanos(load(&counts.nanos)),
        });
        rows.filter(|row| row.calls + row.rejected > 0).collect()
    }

    /// The durations of each command that has any.
    pub(super) fn latencies(&self) -> Vec<(&'static str, Distribution)> {
        self.flush();
        let rows = TABLE.iter().zip(&self.commands);
        rows.filter_map(|(spec, counts)| Some((spec.name, counts.latencies.snapshot()?))).collect()
    }

    /// Each command that was called, with its number of calls and their durations.
    pub(super) fn called(&self) -> impl Iterator<Item = (&Spec, u64, &histogram::Histogram)> {
        self.flush();
        let rows = TABLE.iter().zip(&self.commands);
        let rows = rows.map(|(spec, it)| (spec, it.calls.load(Ordering::Relaxed), &it.latencies));
        rows.filter(|(_, calls, _)| *calls > 0)
    }

    /// Error replies by code.
    pub(super) fn errors(&self) -> BTreeMap<String, u64> {
        self.errors.lock().clone()
    }

    /// CONFIG RESETSTAT: resets what INFO shows. Prometheus' counters never go back.
    pub(super) fn reset(&self) {
        self.flush();
        for command in &self.commands {
            for value in [&command.calls, &command.failed, &command.rejected, &command.nanos] {
                value.store(0, Ordering::Relaxed);
            }
            command.latencies.reset();
        }
        for value in
            [&self.accepted, &self.rejected, &self.bytes_in, &self.bytes_out, &self.error_replies]
        {
            value.store(0, Ordering::Relaxed);
        }
        self.evicted.store(0, Ordering::Relaxed);
        [&KEYSPACE_HITS, &KEYSPACE_MISSES, &EXPIRED_KEYS].iter().for_each(|count| count.reset());
        self.errors.lock().clear();
    }
}

impl PerCommand {
    fn new(spec: &Spec) -> PerCommand {
        let class = match (spec.place, spec.flags.has(Flags::WRITE)) {
            (Place::Connection, _) => "connection",
            (Place::Transaction, _) => "transaction",
            (_, true) => "write",
            (_, false) => "read",
        };
        let counter = |status| metrics::counter!("flotilla_commands_total", "command" => spec.name, "status" => status);
        PerCommand {
            calls: AtomicU64::new(0),
            failed: AtomicU64::new(0),
            rejected: AtomicU64::new(0),
            nanos: AtomicU64::new(0),
            latencies: histogram::Histogram::new(),
            ok: counter("ok"),
            error: counter("error"),
            seconds: metrics::histogram!("flotilla_command_seconds", "class" => class),
        }
    }
}

const _: () = assert!(ClientPort::Plain as usize == 0 && ClientPort::Cluster as usize == 1);
