//! `flotilla import`: copies the data of a running Redis, Valkey or Flotilla, or of an RDB file.

use crate::admin::regions::outlook::DELETIONS_REPLICATE;
use crate::exit::{self, Exit};
use crate::progress::Progress;
use clap::Args;
use flotilla_base::config::binary_password;
use flotilla_import::{Access, Event, Existing, Options, Report, Source, parse_url};
use flotilla_topology::units::parse_duration;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

/// Arguments of `flotilla import`. It has no `Debug` output, because URLs may contain passwords.
#[derive(Args)]
pub struct ImportArgs {
    /// The source: `redis://[[USER]:PASSWORD@]HOST[:PORT][/DB]`, `rediss://...`, an RDB file
    /// (plain or gzip), or `-` for standard input. Any node of a Redis Cluster stands for all.
    #[arg(long, value_name = "URL|FILE", required_unless_present = "cutover")]
    from: Option<String>,
    /// The plain port of a node, as a URL. Repeat it to survive the loss of a node or a region.
    #[arg(long, value_name = "URL", required_unless_present = "cutover")]
    to: Vec<String>,
    /// Import only this database, optionally into another namespace. May be repeated.
    #[arg(long, value_name = "DB[=NAMESPACE]")]
    db: Vec<String>,
    /// Leave out the keys that match this glob pattern. May be repeated.
    #[arg(long, value_name = "PATTERN", conflicts_with = "cutover")]
    exclude: Vec<String>,
    /// Read with SCAN and DUMP, for a server that forbids PSYNC. Stop its writers first.
    #[arg(long, conflicts_with_all = ["follow", "cutover"])]
    scan: bool,
    /// With --merge, import all masters of a Redis Cluster, and not only the named one.
    #[arg(long, conflicts_with = "cutover")]
    all_masters: bool,
    /// Keep copying the source's writes until `flotilla import --cutover`.
    #[arg(long)]
    follow: bool,
    /// End the import that follows in --dir, once the source's writers have stopped.
    #[arg(long, conflicts_with_all = ["from", "to", "follow", "flush", "merge", "restart"])]
    cutover: bool,
    /// Delete the keys that the target's databases already have.
    #[arg(long, conflicts_with = "merge")]
    flush: bool,
    /// Keep the keys that the target already has, except those that the source has too.
    #[arg(long)]
    merge: bool,
    /// Directory for the progress and for a copy of the source's data.
    #[arg(long, value_name = "DIR", default_value = "flotilla-import")]
    dir: PathBuf,
    /// Discard the progress in --dir and start again.
    #[arg(long)]
    restart: bool,
    /// Skip the final comparison.
    #[arg(long, conflicts_with = "cutover")]
    no_compare: bool,
    /// Only compare the source with the target.
    #[arg(long, conflicts_with_all = ["follow", "cutover", "flush", "restart", "no_compare"])]
    compare_only: bool,
    /// Connections that write in parallel.
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u8).range(1..=32))]
    connections: u8,
    /// How long to wait for a server that has become unavailable.
    #[arg(long, default_value = "120s", value_parser = parse_duration)]
    timeout: Duration,
    /// File with the source's password; or set FLOTILLA_FROM_PASSWORD.
    #[arg(long, value_name = "FILE")]
    from_password_file: Option<PathBuf>,
    /// File with the target's password; or set FLOTILLA_TO_PASSWORD.
    #[arg(long, value_name = "FILE")]
    to_password_file: Option<PathBuf>,
    /// Authority of the source's certificate. Default: the system's authorities.
    #[arg(long, value_name = "FILE")]
    from_ca: Option<PathBuf>,
    /// Client certificate for the source.
    #[arg(long, value_name = "FILE", requires = "from_key")]
    from_cert: Option<PathBuf>,
    /// Key of --from-cert.
    #[arg(long, value_name = "FILE", requires = "from_cert")]
    from_key: Option<PathBuf>,
    /// Authority of the target's certificate. Default: the system's authorities.
    #[arg(long, value_name = "FILE")]
    to_ca: Option<PathBuf>,
    /// Client certificate for the target.
    #[arg(long, value_name = "FILE", requires = "to_key")]
    to_cert: Option<PathBuf>,
    /// Key of --to-cert.
    #[arg(long, value_name = "FILE", requires = "to_cert")]
    to_key: Option<PathBuf>,
    /// Check the source's data and the target, and write nothing. With --cutover, only show the
    /// progress.
    #[arg(long)]
    dry_run: bool,
    /// Print the result as JSON.
    #[arg(long)]
    json: bool,
}

impl std::fmt::Debug for ImportArgs {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        out.debug_struct("ImportArgs").finish_non_exhaustive()
    }
}

/// The password in a file, without its final line break, or else in a variable.
fn password(file: Option<&Path>, variable: &str) -> anyhow::Result<Option<Vec<u8>>> {
    let Some(file) = file else {
        return Ok(std::env::var_os(variable).map(OsStringExt::into_vec).filter(|p| !p.is_empty()));
    };
    binary_password(file).map(Some).map_err(Exit::usage)
}

/// The databases to import, from `--db` and from the paths of both URLs.
fn selection(
    words: &[String],
    from: Option<&str>,
    to: Option<&str>,
) -> Result<BTreeMap<u32, String>, &'static str> {
    if from.is_some() && !words.is_empty() {
        return Err("name the source's databases either in --from or with --db");
    }
    let mut all = BTreeMap::new();
    for word in words.iter().map(String::as_str).chain(from) {
        let (db, namespace) = match (word.split_once('='), to) {
            (Some(_), Some(_)) => return Err("name the namespace either in --to or with --db"),
            (Some(pair), None) => pair,
            (None, to) => (word, to.unwrap_or(word)),
        };
        let db = db.parse().map_err(|_| "a database of the source must be a number")?;
        let namespace = if namespace == "default" { "0" } else { namespace };
        let is_taken = all.values().any(|other| other == namespace);
        if namespace.is_empty() || is_taken || all.insert(db, namespace.to_owned()).is_some() {
            return Err("each database must be named once, and needs a namespace of its own");
        }
    }
    if to.is_some() && all.is_empty() {
        return Err("--to names a namespace, so choose one database of the source with --db");
    }
    Ok(all)
}

/// Whether `text` looks like `host:port` or `host:port/database`.
fn is_address(text: &str) -> bool {
    let port = text.split('/').next().and_then(|address| address.rsplit_once(':'));
    port.is_some_and(|(_, port)| port.parse::<u16>().is_ok())
}

impl ImportArgs {
    fn source_access(&self) -> anyhow::Result<Access> {
        Ok(Access {
            password: password(self.from_password_file.as_deref(), "FLOTILLA_FROM_PASSWORD")?,
            ca: self.from_ca.clone(),
            identity: self.from_cert.clone().zip(self.from_key.clone()),
        })
    }

    fn target_access(&self) -> anyhow::Result<Access> {
        Ok(Access {
            password: password(self.to_password_file.as_deref(), "FLOTILLA_TO_PASSWORD")?,
            ca: self.to_ca.clone(),
            identity: self.to_cert.clone().zip(self.to_key.clone()),
        })
    }

    fn source(&self) -> anyhow::Result<Source> {
        let from = self.from.as_deref().unwrap_or_default();
        // A mistyped URL must not be echoed as the name of a missing file.
        let is_url = from.contains("://") || from.contains('@') && !Path::new(from).exists();
        if !is_url && is_address(from) && !Path::new(from).exists() {
            return Err(Exit::usage(format!("--from: name a server by its URL: redis://{from}")));
        } else if !is_url && (self.follow || self.scan) {
            let flag = if self.follow { "--follow" } else { "--scan" };
            return Err(Exit::usage(format!("{flag} needs a running server, not a file")));
        } else if !is_url {
            return Ok(Source::File(from.into()));
        }
        let endpoint = parse_url(from, &self.source_access()?);
        endpoint.map(Source::Server).map_err(|error| Exit::usage(format!("--from: {error}")))
    }

    fn options(&self) -> anyhow::Result<Options> {
        let (source, access) = (self.source()?, self.target_access()?);
        let targets: Result<Vec<_>, _> =
            self.to.iter().map(|url| parse_url(url, &access)).collect();
        let targets = targets.map_err(|error| Exit::usage(format!("--to: {error}")))?;
        let to = targets.first().and_then(|target| target.database.as_deref());
        if targets.iter().any(|target| target.database.as_deref() != to) {
            return Err(Exit::usage("every --to must name the same namespace"));
        }
        let (from, to) = match &source {
            // A named namespace of Flotilla counts as database 0.
            Source::Server(server) if server.namespace().is_some() => {
                (Some("0"), to.or(server.namespace()))
            }
            Source::Server(server) => (server.database.as_deref(), to),
            Source::File(_) => (None, to),
        };
        Ok(Options {
            databases: selection(&self.db, from, to).map_err(Exit::usage)?,
            source,
            targets,
            exclude: self.exclude.iter().cloned().collect(),
            scan: self.scan,
            all_masters: self.all_masters,
            dir: self.dir.clone(),
            existing: match (self.flush, self.merge) {
                (true, _) => Existing::Flush,
                (_, true) => Existing::Merge,
                _ => Existing::Refuse,
            },
            follow: self.follow,
            restart: self.restart,
            dry_run: self.dry_run,
            copy: !self.compare_only,
            compare: !self.no_compare,
            connections: usize::from(self.connections),
            timeout: self.timeout,
        })
    }
}

/// Shows the progress of the current phase.
#[derive(Default)]
struct Screen(Mutex<Option<(&'static str, Progress)>>);

impl Screen {
    fn show(&self, event: Event<'_>) {
        let mut current = self.0.lock();
        match event {
            Event::Note(text) => {
                *current = None;
                eprintln!("{text}");
            }
            Event::Progress { phase, unit, done, total, detail } => {
                current.take_if(|(shown, _)| *shown != phase);
                let (_, bar) = current.get_or_insert_with(|| (phase, Progress::start(phase, unit)));
                bar.update(done, total, detail);
            }
        }
    }
}

fn print(report: &Report, args: &ImportArgs) {
    if !report.masters.is_empty() {
        println!("masters of the Redis Cluster: {}", report.masters.join(", "));
    }
    if !report.masters_left_out.is_empty() {
        println!("masters that this import leaves out: {}", report.masters_left_out.join(", "));
    }
    for pattern in &report.excluded {
        println!("left out: keys that match {pattern:?}");
    }
    if let Some(at) = &report.stale_snapshot_at {
        println!("this is the snapshot of {at}, without the source's later writes");
    }
    for (db, keys) in &report.databases {
        println!("database {db}: {keys} keys");
    }
    if report.libraries > 0 {
        println!("function libraries: {}", report.libraries);
    }
    if report.keys_copied > 0 {
        let (keys, seconds) = (report.keys_copied, report.copy_seconds);
        println!("copied {keys} keys in {seconds:.1} s ({:.0} keys/s)", keys as f64 / seconds);
    }
    if report.writes_followed > 0 {
        println!("followed {} writes", report.writes_followed);
    }
    for offset in &report.source_offsets {
        println!("the target has the source's writes up to offset {offset}");
    }
    let Some(comparison) = &report.comparison else {
        let text = if args.dry_run { "dry run: nothing was changed" } else { "not compared" };
        return println!("{text}");
    };
    for difference in &comparison.differences {
        let what = match difference.kind.as_str() {
            "missing" => "is missing in the target",
            "extra" => "is only in the target",
            "expiry" => "has another expiry",
            "function" => "is a library that the target lacks",
            _ => "has another value",
        };
        println!("database {}: \"{}\" {what}", difference.database, difference.key);
    }
    match comparison.different {
        0 if !report.masters_left_out.is_empty() => {
            println!("equal: compared {} keys, of one master only", comparison.keys)
        }
        0 => println!("equal: compared {} keys", comparison.keys),
        count => println!("different: {count} differences; compared {} keys", comparison.keys),
    }
}

/// Runs `flotilla import`.
pub fn run(args: &ImportArgs) -> anyhow::Result<ExitCode> {
    if args.flush {
        eprintln!("note: --flush empties the target; {DELETIONS_REPLICATE}");
    }
    let screen = Screen::default();
    let show = move |event: Event<'_>| screen.show(event);
    let outcome = match args.cutover {
        true => {
            let access = [args.source_access()?, args.target_access()?];
            flotilla_import::cut_over(&args.dir, args.dry_run, &access, &show)
        }
        false => flotilla_import::run(&args.options()?, &show),
    };
    // This ends the progress bar.
    drop(show);
    let report = outcome.map_err(|error| Exit::error(error.exit_code(), error.to_string()))?;
    for db in &report.unconfirmed {
        eprintln!(
            "warning: no other region had confirmed database {db} when the import ended, so its \
             keys would not survive the loss of the home: keep the source until `WAITDC 1 1000` \
             returns 1 in that home"
        );
    }
    if args.json {
        println!("{}", serde_json::to_string_pretty(&report)?);
    } else {
        print(&report, args);
    }
    let differs = report.comparison.is_some_and(|comparison| comparison.different > 0);
    Ok(if differs { ExitCode::from(exit::FAILED) } else { ExitCode::SUCCESS })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn databases_are_chosen_by_flag_or_by_path() {
        let chosen = |words: &[&str], from, to| {
            let words: Vec<String> = words.iter().map(|word| (*word).to_owned()).collect();
            selection(&words, from, to).ok().map(|all| format!("{all:?}"))
        };
        assert_eq!(chosen(&[], None, None).unwrap(), "{}");
        assert_eq!(chosen(&["0=jobs", "2"], None, None).unwrap(), r#"{0: "jobs", 2: "2"}"#);
        assert_eq!(chosen(&[], Some("3"), Some("jobs")).unwrap(), r#"{3: "jobs"}"#);
        assert_eq!(chosen(&[], None, Some("jobs")), None);
        assert_eq!(chosen(&["1", "2"], None, Some("jobs")), None);
        assert_eq!(chosen(&["0", "1=default"], None, None), None);
        assert_eq!(chosen(&["jobs"], None, None), None);
    }
}
