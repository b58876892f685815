//! Logging to standard error, as text or JSON, with levels per module.

mod released;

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

/// Default levels of servers. At `info`, these libraries only repeat what their callers log.
const SERVER_LEVELS: &str = "info,openraft=warn,raft_engine=warn,quinn=warn,rustls=warn";
/// Default levels of commands, which print their results instead of logging them.
const COMMAND_LEVELS: &str = "warn,openraft=error,quinn=error";
/// Lines of each OpenRaft warning that are logged per period, unless `--log` is given.
const REPEATS_MAX: u32 = 5;
const REPEATS_PERIOD: Duration = Duration::from_secs(10);

/// Arguments of every subcommand.
#[derive(Debug, Clone, Args)]
pub struct LogArgs {
    /// Log levels, optionally per crate or module: `info`, `warn,flotilla_raft=debug`.
    #[arg(long, global = true, value_name = "LEVELS")]
    log: Option<String>,
    /// Format of log lines.
    #[arg(long, global = true, value_name = "FORMAT", default_value = "text")]
    log_format: Format,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Format {
    /// Plain text.
    Text,
    /// One JSON object per line.
    Json,
}

/// The kind of process, which selects the default levels.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// A process that serves.
    Server,
    /// A command that prints a result and exits.
    Command,
}

/// Installs the logger. Call it once.
pub fn start(args: &LogArgs, kind: Kind) -> anyhow::Result<()> {
    let levels = args.log.as_deref().unwrap_or(match kind {
        Kind::Server => SERVER_LEVELS,
        Kind::Command => COMMAND_LEVELS,
    });
    let filter = EnvFilter::try_new(released::with_current_paths(levels))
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

/// Rate-limits OpenRaft's warnings: while a node is down, there are some for each heartbeat of each
/// group. Holds, per call site, the start of the period and the number of lines since.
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
