//! Logs: text or JSON, to standard error, with levels per module.

use crate::exit::Exit;
use clap::{Args, ValueEnum};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::io::IsTerminal;
use std::time::{Duration, Instant};
use tracing::callsite::Identifier;
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::layer::{Context, SubscriberExt};
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{EnvFilter, Layer};

/// Levels of servers unless told otherwise. The libraries named here tell in `info` what their
/// callers tell anyway.
const SERVER_LEVELS: &str = "info,openraft=warn,raft_engine=warn,quinn=warn,rustls=warn";
/// Levels of commands: their output is what they print.
const COMMAND_LEVELS: &str = "warn,openraft=error,quinn=error";
/// Of each warning of the Raft library so many lines are written in so long a time, unless levels are given.
const REPEATS_MAX: u32 = 5;
const REPEATS_PERIOD: Duration = Duration::from_secs(10);

/// Arguments of every subcommand.
#[derive(Debug, Clone, Args)]
pub struct LogArgs {
    /// Levels, also per module: `info`, `warn,flotilla_raft=debug`.
    #[arg(long, global = true, value_name = "LEVELS")]
    log: Option<String>,
    /// How lines look.
    #[arg(long, global = true, value_name = "FORMAT", default_value = "text")]
    log_format: Format,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Format {
    /// For people.
    Text,
    /// For machines: an object a line.
    Json,
}

/// Who writes the log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// A process that serves.
    Server,
    /// A command that answers and ends.
    Command,
}

/// Begins to log. To be called once.
pub fn start(args: &LogArgs, kind: Kind) -> anyhow::Result<()> {
    let levels = args.log.as_deref().unwrap_or(match kind {
        Kind::Server => SERVER_LEVELS,
        Kind::Command => COMMAND_LEVELS,
    });
    let filter = EnvFilter::try_new(levels)
        .map_err(|error| Exit::usage(format!("--log {levels}: {error}")))?;
    let log = tracing_subscriber::fmt().with_env_filter(filter).with_writer(std::io::stderr);
    let repeats = args.log.is_none().then(Repeats::default);
    match args.log_format {
        Format::Text => {
            log.with_ansi(std::io::stderr().is_terminal()).finish().with(repeats).init()
        }
        Format::Json => log.json().flatten_event(true).finish().with(repeats).init(),
    }
    Ok(())
}

/// Limits the Raft library's warnings: while a node is away it has some for each heartbeat of each group.
/// By the place in its code: when the period began, and how many came since.
#[derive(Default)]
struct Repeats(Mutex<HashMap<Identifier, (Instant, u32)>>);

impl Repeats {
    fn admit(&self, place: Identifier, now: Instant) -> bool {
        let mut places = self.0.lock();
        let (since, count) = places.entry(place).or_insert((now, 0));
        if now.duration_since(*since) >= REPEATS_PERIOD {
            (*since, *count) = (now, 0);
        }
        *count = count.saturating_add(1);
        *count <= REPEATS_MAX
    }
}

impl<S: Subscriber> Layer<S> for Repeats {
    fn event_enabled(&self, event: &Event<'_>, _: Context<'_, S>) -> bool {
        let of = event.metadata();
        let limited = *of.level() == Level::WARN && of.target().starts_with("openraft");
        !limited || self.admit(of.callsite(), Instant::now())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tracing::level_filters::LevelFilter;

    #[test]
    fn only_warnings_of_the_raft_library_are_limited_each_by_itself() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let log = tracing_subscriber::fmt().with_env_filter(SERVER_LEVELS);
        let log = log.with_writer(file.reopen().unwrap()).finish().with(Some(Repeats::default()));
        assert_eq!(log.max_level_hint(), Some(LevelFilter::INFO), "lower levels cost nothing");
        tracing::subscriber::with_default(log, || {
            for _ in 0..20 {
                tracing::warn!(target: "openraft::core", "first");
                tracing::warn!(target: "openraft::core", "second");
                tracing::error!(target: "openraft::core", "grave");
                tracing::warn!("ours");
            }
        });
        let text = std::fs::read_to_string(file.path()).unwrap();
        let lines = ["first", "second", "grave", "ours"].map(|word| text.matches(word).count());
        assert_eq!(lines, [5, 5, 20, 20]);
    }
}
