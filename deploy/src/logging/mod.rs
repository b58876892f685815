//! Logging to standard error, as text or JSON, with levels per module.

mod released;

use crate::exit::Exit;
use clap::{Args, ValueEnum};
use parking_lot::Mutex;
use std::collections::HashMap;
use std::io::IsTerminal;
use std::sync::OnceLock;
use std::time::{Duration, Instant};
use tracing::callsite::Identifier;
use tracing::level_filters::LevelFilter;
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::layer::{Context, SubscriberExt};
use tracing_subscriber::reload::Handle;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{EnvFilter, Layer};

/// Default levels of servers. At `info`, these libraries only repeat what their callers log.
const SERVER_LEVELS: &str = "info,openraft=warn,raft_engine=warn,quinn=warn,rustls=warn";
/// Default levels of commands, which print their results instead of logging them.
const COMMAND_LEVELS: &str = "warn,openraft=error,quinn=error";
/// Lines of each OpenRaft warning that are logged per period, unless `--log` is given.
const REPEATS_MAX: u32 = 5;
const REPEATS_PERIOD: Duration = Duration::from_secs(10);

type SetFilter = Box<dyn Fn(EnvFilter) -> Result<(), String> + Send + Sync>;

/// Replaces the filter of the logger. It is not set if `--log` was given, which takes precedence.
static SET_FILTER: OnceLock<SetFilter> = OnceLock::new();

/// Arguments of every subcommand.
#[derive(Debug, Clone, Args)]
pub struct LogArgs {
    /// Log levels, optionally per crate or module: `info`, `warn,flotilla_raft=debug`.
    ///
    /// With `debug` or `trace`, libraries such as `openraft` stay at `warn` unless they are named.
    /// Default: `info` for servers, else `warn`.
    #[arg(long, global = true, help_heading = "Logging", value_name = "LEVELS")]
    log: Option<String>,
    /// Format of log lines.
    #[arg(
        long,
        global = true,
        help_heading = "Logging",
        value_name = "FORMAT",
        default_value = "text"
    )]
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
    let filter = EnvFilter::try_new(with_quiet_libraries(released::with_current_paths(levels)))
        .map_err(|error| Exit::usage(format!("--log {levels}: {error}")))?;
    let log = tracing_subscriber::fmt().with_env_filter(filter).with_writer(std::io::stderr);
    // Standard error may be a file on a full disk. Reporting that to standard error would panic.
    let log = log.log_internal_errors(false);
    let repeats = args.log.is_none().then(Repeats::default);
    let set_filter = match args.log_format {
        Format::Text => {
            let log = log.with_ansi(std::io::stderr().is_terminal()).with_filter_reloading();
            let set_filter = setter(log.reload_handle());
            log.finish().with(repeats).init();
            set_filter
        }
        Format::Json => {
            let log = log.json().flatten_event(true).with_filter_reloading();
            let set_filter = setter(log.reload_handle());
            log.finish().with(repeats).init();
            set_filter
        }
    };
    if args.log.is_none() {
        SET_FILTER.get_or_init(|| set_filter);
    }
    Ok(())
}

/// Keeps a general `debug` or `trace` from reaching libraries that `levels` does not name. OpenRaft
/// alone would log megabytes per second.
fn with_quiet_libraries(levels: String) -> String {
    let mut general = levels.split(',').filter_map(|word| word.parse::<LevelFilter>().ok());
    if general.any(|level| level > LevelFilter::INFO) {
        format!("{SERVER_LEVELS},{levels}")
    } else {
        levels
    }
}

fn setter<S: 'static>(handle: Handle<EnvFilter, S>) -> SetFilter {
    Box::new(move |filter| handle.reload(filter).map_err(|error| error.to_string()))
}

/// The filter for the key `log` of a configuration file. Libraries keep their default levels unless
/// it names them.
pub fn configured(levels: &str) -> Result<EnvFilter, String> {
    let levels = levels.to_ascii_lowercase().replace(' ', "").replace("warning", "warn");
    let mut defaults = SERVER_LEVELS;
    for word in levels.split(',').filter(|word| !word.is_empty() && !word.contains('=')) {
        // The filter would take a misspelt level for the name of a module.
        let level: LevelFilter = word.parse().map_err(|_| {
            format!(
                "log: `{word:.40}` is not a level: write off, error, warn, info, debug or \
                 MODULE=LEVEL"
            )
        })?;
        defaults = if level < LevelFilter::WARN { "off" } else { SERVER_LEVELS };
    }
    let all = format!("{defaults},{}", released::with_current_paths(&levels));
    EnvFilter::try_new(all).map_err(|error| format!("log: {error}"))
}

/// Switches to the levels of a server's configuration file. Returns them, unless `--log` overrides
/// them.
pub fn set_configured(levels: Option<&str>) -> Result<Option<String>, String> {
    let levels = levels.unwrap_or("info");
    let filter = configured(levels)?;
    SET_FILTER.get().map(|set| set(filter).map(|()| levels.to_owned())).transpose()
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

    #[test]
    fn configured_levels_keep_libraries_quiet_and_refuse_unknown_words() {
        let filter = |levels| configured(levels).map(|filter| filter.to_string());
        let debug = filter("DEBUG").unwrap();
        assert!(debug.contains("openraft=warn") && debug.ends_with("debug"), "{debug}");
        assert!(filter("Warning, openraft = info").unwrap().contains("openraft=info"));
        assert_eq!(filter("error").unwrap(), "error");
        assert!(filter("verbose").unwrap_err().contains("`verbose` is not a level"));
    }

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
