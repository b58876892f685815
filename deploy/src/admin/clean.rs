//! `flotilla clean`: deletes keys by prefix, key range and time range.
//!
//! It is a Redis client, so a node's users and TLS apply. It sends `FLOTILLA CLEAN` step by step,
//! so it can show progress, and the clean stops when the command does.

use crate::admin::login::LoginArgs;
use crate::admin::pds::Operator;
use crate::admin::period::parse_period;
use crate::admin::questions;
use crate::admin::regions::outlook::{DELETIONS_REPLICATE, Outlook};
use crate::exit::{self, Exit};
use crate::progress::Progress;
use crate::serve;
use bytes::Bytes;
use clap::{ArgGroup, Args};
use flotilla_base::time::{NANOS_PER_MS, Nanos, format_time};
use flotilla_client::blocking::{
    Connection, Endpoint, Error, Profile, REPLY_TIMEOUT, SilenceCheck,
};
use flotilla_client::resp::info_field;
use flotilla_eval::{BulkClean, CleanCursor, CleanStep};
use flotilla_import::parse_url;
use flotilla_topology::api::{ClusterStatus, LinkState};
use flotilla_topology::database::DEFAULT_NAMESPACE;
use flotilla_topology::regions::Change;
use flotilla_topology::slot::SLOT_COUNT;
use std::ffi::OsString;
use std::fmt;
use std::io::{self, IsTerminal};
use std::os::unix::ffi::OsStringExt;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How long a node may take over the login while another node is left to try.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(5);

/// Arguments of `flotilla clean`.
#[derive(Debug, Args)]
#[command(group(ArgGroup::new("keys").required(true).args(["prefix", "all_keys"])))]
#[command(group(ArgGroup::new("times").multiple(true).args(["since", "before", "older_than"])))]
pub struct CleanArgs {
    /// The namespace, or the number of a database.
    #[arg(long, value_name = "NAME", default_value = DEFAULT_NAMESPACE)]
    namespace: String,
    /// Select the keys that start with this text. It is not a pattern, and must not be empty.
    #[arg(long, value_name = "TEXT")]
    prefix: Option<OsString>,
    /// Select keys with any prefix.
    #[arg(long)]
    all_keys: bool,
    /// Only keys whose name after the prefix sorts at or after this text, byte by byte.
    #[arg(long, value_name = "TEXT")]
    from: Option<OsString>,
    /// Only keys whose name after the prefix sorts before this text.
    #[arg(long, value_name = "TEXT")]
    to: Option<OsString>,
    /// Only keys with this time or a later one in their name: ISO 8601 or a Unix time.
    #[arg(long, value_name = "TIME")]
    since: Option<String>,
    /// Only keys with an earlier time than this in their name.
    #[arg(long, value_name = "TIME")]
    before: Option<String>,
    /// As --before, counted back from now: for example 12h or 30d.
    #[arg(long, value_name = "DURATION", value_parser = parse_age, conflicts_with = "before")]
    older_than: Option<Age>,
    /// The field after the prefix that starts with the time. Default: 1.
    #[arg(long, value_name = "N", requires = "times")]
    field: Option<u16>,
    /// The character between fields. Default: a colon.
    #[arg(long, value_name = "CHAR", requires = "times")]
    separator: Option<OsString>,
    /// Use the time of a key's last write instead of a time in its name. Synced namespaces only.
    #[arg(long, requires = "times", conflicts_with_all = ["field", "separator"])]
    written: bool,
    /// Do not ask on a terminal before deleting all keys, with an age in `m` or `M`, or with a
    /// cut-off that is not in the past.
    #[arg(long)]
    yes: bool,
    /// Print the result as JSON.
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    operator: Operator,
    /// Plain Redis port (`host:port`) of a node, instead of asking PD for one.
    #[arg(long, value_name = "ADDR", conflicts_with_all = ["state", "cluster", "pd_rpc"])]
    node: Option<String>,
    #[command(flatten)]
    login: LoginArgs,
}

/// The value of --older-than.
#[derive(Debug, Clone, Copy)]
struct Age {
    duration: Duration,
    /// It has the unit `m` (minutes) or `M` (months), and no hours or seconds that show which.
    is_ambiguous: bool,
}

fn parse_age(text: &str) -> Result<Age, String> {
    let duration = parse_period(text)?;
    let units = || text.split(|it: char| !it.is_alphabetic());
    let is_clock_time = units().any(|unit| unit.starts_with(['h', 'H', 's', 'S']));
    let has_unit = |name| !is_clock_time && units().any(|unit| unit == name);
    if has_unit("m") {
        eprintln!("warning: in `{text}`, m means minutes: write `min` or `months`");
    }
    Ok(Age { duration, is_ambiguous: has_unit("m") || has_unit("M") })
}

/// A node's plain port.
struct Target {
    address: String,
    /// The names of the cluster and the node that PD has at this address.
    expected: Option<[String; 2]>,
}

impl Target {
    /// An address that is right for the cluster's clients may lead to another server from here.
    fn check(&self, connection: &mut Connection) -> Result<(), Error> {
        let Some(expected) = &self.expected else { return Ok(()) };
        let info = match connection.call(&[b"INFO", b"flotilla"]) {
            Err(Error::Failed(why)) if why.contains("NOPERM") => {
                eprintln!("warning: without INFO, this user cannot check that it reached {self}");
                return Ok(());
            }
            info => info?,
        };
        let found = ["flotilla_cluster", "flotilla_node"]
            .map(|field| info_field(&info, field).unwrap_or_default());
        if found == *expected {
            return Ok(());
        }
        let [cluster, node] = found;
        Err(Error::Unavailable(format!(
            "expected {self}, but node `{node}` of cluster `{cluster}` answers there: nothing was \
             deleted; pass --node with an address that reaches the cluster from this machine"
        )))
    }
}

impl fmt::Display for Target {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some([cluster, node]) = &self.expected {
            write!(out, "node `{node}` of cluster `{cluster}` at ")?;
        }
        out.write_str(&self.address)
    }
}

impl CleanArgs {
    /// The selection, as the arguments of `FLOTILLA CLEAN` at the time `now_ms`.
    fn selection(&self, now_ms: u64) -> Result<BulkClean, String> {
        let mut words: Vec<OsString> =
            self.all_keys.then(|| "ALLKEYS".into()).into_iter().collect();
        let field = self.field.map(|field| field.to_string().into());
        for (option, value) in [
            ("PREFIX", &self.prefix),
            ("FROM", &self.from),
            ("TO", &self.to),
            ("FIELD", &field),
            ("SEPARATOR", &self.separator),
        ] {
            words.extend(value.iter().flat_map(|value| [option.into(), value.clone()]));
        }
        let before = self.before.clone().or(self.older_than.map(|age| {
            let age_ms = u64::try_from(age.duration.as_millis()).unwrap_or(u64::MAX);
            format_time(now_ms.saturating_sub(age_ms))
        }));
        if self.since.is_some() || before.is_some() {
            let option = if self.written { "WRITTEN" } else { "TIME" };
            let since = self.since.as_deref().unwrap_or("-inf");
            words.extend([option, since, before.as_deref().unwrap_or("+inf")].map(OsString::from));
        }
        words.extend(self.operator.dry_run.then(|| "DRYRUN".into()));
        let words: Vec<Bytes> = words.into_iter().map(|word| word.into_vec().into()).collect();
        let clean = BulkClean::parse(&words)?;
        clean.check_plausible(now_ms)?;
        Ok(clean)
    }

    /// Asks a person at a terminal before a clean that is easy to start by mistake.
    fn confirm(&self, clean: &BulkClean, target: &Target, now_ms: u64) -> anyhow::Result<()> {
        let has_range = self.from.is_some() || self.to.is_some() || clean.time_ranges().count() > 0;
        let is_everything = self.all_keys && !has_range;
        let is_risky = is_everything
            || self.older_than.is_some_and(|age| age.is_ambiguous)
            || clean.reaches_the_present(now_ms);
        let is_attended = io::stdin().is_terminal() && io::stderr().is_terminal();
        if !is_risky || !is_attended || self.yes || self.json || clean.dry_run {
            return Ok(());
        }
        if self.node.is_some() {
            eprintln!("note: {DELETIONS_REPLICATE}");
        }
        let which = if is_everything { "ALL" } else { "these" };
        eprint!("Delete {which} keys of namespace `{}` through {target}? [y/N] ", self.namespace);
        let mut answer = String::new();
        io::stdin().read_line(&mut answer)?;
        match answer.trim().to_lowercase().as_str() {
            "y" | "yes" => Ok(()),
            _ => Err(Exit::error(exit::FAILED, "not confirmed: nothing was deleted")),
        }
    }

    /// Never `0`, which means the user's default namespace and so may be another one.
    fn namespace_name(&self) -> &str {
        if self.namespace == "0" { DEFAULT_NAMESPACE } else { &self.namespace }
    }

    /// The plain ports to try: that of --node, or those of the cluster's live nodes.
    fn targets(&self) -> anyhow::Result<Vec<Target>> {
        if let Some(node) = &self.node {
            return Ok(vec![Target { address: node.clone(), expected: None }]);
        }
        let (pds, _) = self.operator.find(None)?;
        let status = serve::block_on(pds.status())?;
        warn_of_stopped_links(&status, self.namespace_name());
        let names = [self.namespace_name().to_owned()];
        for line in Outlook::local(&status).after(Change::Overwrite(&names), questions::CLEAN) {
            eprintln!("note: {line}");
        }
        let map = status.cluster.map;
        let targets = map.nodes.into_iter().filter(|node| node.alive).map(|node| Target {
            address: node.addresses.resp,
            expected: Some([map.name.clone(), node.name]),
        });
        Ok(targets.collect())
    }

    /// Logs in, selects the namespace, and checks that the right node has answered.
    fn open(&self, mut endpoint: Endpoint, target: &Target) -> Result<Connection, Error> {
        endpoint.user = self.login.user.as_deref().map(Vec::from);
        let mut connection = Connection::open(Profile::NODE, &endpoint)?;
        connection.select(self.namespace_name())?;
        target.check(&mut connection)?;
        connection.set_read_timeout(REPLY_TIMEOUT)?;
        Ok(connection)
    }

    fn connect(&self) -> anyhow::Result<(Connection, Target)> {
        let access = self.login.access()?;
        let scheme = if access.ca.is_some() { "rediss" } else { "redis" };
        let mut failure = Error::Unavailable("the cluster has no live node".to_owned());
        let mut targets = self.targets()?.into_iter().peekable();
        while let Some(target) = targets.next() {
            let address = &target.address;
            // A path would look as if it chose the database, and the clean would run in another.
            if address.contains(['/', '@']) {
                return Err(Exit::usage("--node takes host:port; use --namespace and --user"));
            }
            let endpoint = parse_url(&format!("{scheme}://{address}"), &access);
            let silence_check = targets.peek().map(|_| login_deadline(&target));
            let endpoint = endpoint.map(|endpoint| Endpoint { silence_check, ..endpoint });
            match endpoint.and_then(|endpoint| self.open(endpoint, &target)) {
                Ok(connection) => return Ok((connection, target)),
                Err(error @ Error::Unavailable(_)) => failure = error,
                Err(error) => return Err(exit_of(&error, "")),
            }
        }
        Err(exit_of(&failure, ""))
    }
}

/// A node that hangs still accepts connections, and PD lists it as alive for a while.
fn login_deadline(target: &Target) -> SilenceCheck {
    let (start, error) = (Instant::now(), Error::Unavailable(format!("{target} does not answer")));
    Arc::new(move || if start.elapsed() < LOGIN_TIMEOUT { Ok(()) } else { Err(error.clone()) })
}

/// A clean sees only this cluster's keys, so it cannot finish the job for a peer that is cut off.
fn warn_of_stopped_links(status: &ClusterStatus, namespace: &str) {
    let map = &status.map;
    let id = map.namespace_named(namespace).map(|info| info.id);
    let is_own = |group| map.group(group).is_some_and(|it| Some(it.namespace) == id);
    for peer in map.peers.iter().filter(|peer| peer.counts()) {
        let mut links = status.links.iter().filter(|it| it.peer == peer.id && is_own(it.group));
        let stopped = links.find(|it| !matches!(it.state, LinkState::Live | LinkState::CatchingUp));
        if let Some(link) = stopped {
            eprintln!(
                "warning: the link with cluster `{}` is {}, so keys that only it has will stay: \
                 repeat the clean when `flotilla lag` shows the link as live",
                peer.name,
                link.state.word()
            );
        }
    }
}

fn exit_of(error: &Error, advice: &str) -> anyhow::Error {
    Exit::error(error.exit_code(), format!("{error}{advice}"))
}

/// Executes all steps, and returns their sum.
fn walk(connection: &mut Connection, clean: &BulkClean) -> anyhow::Result<CleanStep> {
    let progress = Progress::start(if clean.dry_run { "counting" } else { "deleting" }, "keys");
    let mut total = CleanStep { next: Some(CleanCursor::default()), ..CleanStep::default() };
    while let Some(cursor) = total.next.take() {
        let arguments = clean.arguments_at(&cursor);
        let mut command: Vec<&[u8]> = vec![b"FLOTILLA", b"CLEAN"];
        command.extend(arguments.iter().map(|argument| &argument[..]));
        let reply = connection.call(&command).map_err(|error| match total.matched {
            deleted @ 1.. if !clean.dry_run => {
                exit_of(&error, &format!("; {deleted} keys were deleted: run the command again"))
            }
            _ => exit_of(&error, ""),
        })?;
        let Some(step) = CleanStep::from_reply(&reply) else {
            anyhow::bail!("unexpected reply from the node: check that it runs the same version");
        };
        total.matched += step.matched;
        total.untimed += step.untimed;
        total.next = step.next;
        if let Some(next) = &total.next {
            progress.update(total.matched, None, &format!("slot {} of {SLOT_COUNT}", next.slot));
        }
    }
    Ok(total)
}

/// Shows how the time flags were read.
fn print_cut_offs(clean: &BulkClean) {
    let shown = |time: Nanos| u64::try_from(time / NANOS_PER_MS).ok().map(format_time);
    for range in clean.time_ranges() {
        for (side, time) in [("at or after", range.start), ("before", range.end)] {
            if let Some(time) = shown(time) {
                eprintln!("cut-off: only keys with a time {side} {time}");
            }
        }
    }
}

/// Runs `flotilla clean`.
pub fn run(args: &CleanArgs) -> anyhow::Result<ExitCode> {
    let now_ms = flotilla_base::clock::wall_ms();
    let clean = args.selection(now_ms).map_err(Exit::usage)?;
    if !args.json {
        print_cut_offs(&clean);
    }
    if clean.reaches_the_present(now_ms) {
        eprintln!("warning: the cut-off is not in the past, so it spares no recent key");
    }
    let (mut connection, target) = args.connect()?;
    args.confirm(&clean, &target, now_ms)?;
    let CleanStep { matched, untimed, .. } = walk(&mut connection, &clean)?;
    if args.json {
        let report = serde_json::json!({
            "namespace": args.namespace,
            "dry_run": clean.dry_run,
            "matched": matched,
            "deleted": if clean.dry_run { 0 } else { matched },
            "without_time": untimed,
        });
        println!("{}", serde_json::to_string_pretty(&report)?);
        return Ok(ExitCode::SUCCESS);
    }
    match clean.dry_run {
        true => println!("would delete {matched} keys; dry run: nothing was changed"),
        false => println!("deleted {matched} keys"),
    }
    if untimed > 0 {
        let field = args.field.unwrap_or(1);
        println!(
            "kept {untimed} keys that have no time in field {field} after the prefix, or an \
             ambiguous one"
        );
    }
    Ok(ExitCode::SUCCESS)
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::Parser;

    #[derive(Parser)]
    struct Line {
        #[command(flatten)]
        args: CleanArgs,
    }

    fn selection(line: &str) -> Option<String> {
        let line = Line::try_parse_from(["clean"].into_iter().chain(line.split(' '))).ok()?;
        Some(line.args.selection(1_700_000_000_000).ok()?.to_string().replace('\'', ""))
    }

    #[test]
    fn an_m_is_ambiguous_unless_hours_or_seconds_stand_beside_it() {
        for text in ["6m", "6M", "1y6m", "1y 6M", "6m15d"] {
            assert!(parse_age(text).unwrap().is_ambiguous, "{text}");
        }
        for text in ["1h30m", "5m 30s", "6min", "6months", "500ms", "30d"] {
            assert!(!parse_age(text).unwrap().is_ambiguous, "{text}");
        }
    }

    #[test]
    fn flags_become_the_arguments_of_the_command() {
        for (line, words) in [
            ("--prefix p --to b --dry-run", "PREFIX p TO b DRYRUN"),
            ("--all-keys --since 2026-03-01 --field 2", "ALLKEYS FIELD 2 TIME 2026-03-01 +inf"),
            (
                "--prefix p --older-than 1h --written",
                "PREFIX p WRITTEN -inf 2023-11-14T21:13:20.000Z",
            ),
            // Five months of 30.44 days.
            (
                "--prefix p --older-than 5M --written",
                "PREFIX p WRITTEN -inf 2023-06-15T17:25:20.000Z",
            ),
        ] {
            assert_eq!(selection(line).as_deref(), Some(words), "{line}");
        }
        for bad in [
            "--dry-run",
            "--prefix=",
            "--prefix --dry-run",
            "--prefix p --all-keys",
            "--prefix p --written",
            "--prefix p --before=",
            "--prefix p --before 0 --older-than 1h",
        ] {
            assert_eq!(selection(bad), None, "{bad}");
        }
    }
}
