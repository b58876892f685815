//! `flotilla link`: inspects and manages the replication links between clusters, through PD.
//!
//! `list` uses the read-only HTTP ports, like `status`. The other subcommands change state: they
//! call the RPC port of the *sending* cluster's PD with a client certificate, and with `--dry-run`
//! only print what would happen. Exit code 1 when PD refuses, 3 when no PD responds.

pub mod rejoin;

use crate::admin::find::{self, Where};
use crate::admin::hints::Hints;
use crate::admin::lag::columns;
use crate::admin::link_summary::{self, LinkSummary};
use crate::admin::state::{ClientFiles, StateFile};
use crate::exit::{self, Exit};
use crate::serve;
use clap::{Args, Subcommand};
use flotilla_net::pd_client::{PdClient, PdError};
use flotilla_net::tls::{Tls, TlsFiles};
use flotilla_topology::api::{ClusterStatus, LinkOp, PdRequest, PdResponse, PeerCluster};
use flotilla_topology::ids::ClusterId;
use flotilla_topology::units::parse_duration;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

/// What `flotilla link` takes.
#[derive(Debug, Args)]
pub struct LinkArgs {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// List every link: peer status, group states, backlog, time until the backlog limit, age of
    /// the last acknowledgement, clock offset and anti-entropy result.
    List(ListArgs),
    /// Stop replicating to a peer until it is resumed. Logs are retained for it, up to the backlog
    /// budget.
    Pause(PeerArgs),
    /// Resume replication to a paused peer.
    Resume(PeerArgs),
    /// Reopen all streams to a peer, at the positions that the peer reports. This is cheap.
    Rewind(PeerArgs),
    /// Run a full sync: compare all rows with a peer's and send those it is missing.
    Merge(PeerArgs),
    /// Fence a peer: stop retaining logs and tombstones for it, and refuse its streams.
    Fence(PeerArgs),
    /// Let a fenced peer rejoin, starting with a full sync.
    Return(PeerArgs),
    /// Bring back a cluster that was wiped, restored from an older copy or fenced: raise its
    /// incarnation, let it return everywhere, and wait until all its links are live.
    Rejoin(rejoin::RejoinArgs),
    /// Add a peer without restarting PD, or re-add one that was removed.
    Add(AddArgs),
    /// Remove a peer. It must be paused or fenced first.
    Remove(PeerArgs),
}

#[derive(Debug, Args)]
struct ListArgs {
    #[command(flatten)]
    place: Where,
    /// Print as JSON.
    #[arg(long)]
    json: bool,
}

#[derive(Debug, Args)]
struct PeerArgs {
    /// Name or id of the peer cluster.
    peer: String,
    #[command(flatten)]
    operator: Operator,
}

#[derive(Debug, Args)]
struct AddArgs {
    /// Name of the peer, as in its own configuration.
    peer: String,
    /// The peer's cluster id, 1 to 255. Optional if PD already knows the peer, from the topology
    /// file or as a former peer.
    #[arg(long, value_parser = clap::value_parser!(u8).range(1..))]
    id: Option<u8>,
    /// Link address (`host:port`, UDP) of one of the peer's syncers; repeat for each syncer.
    /// Optional if PD already knows the peer.
    #[arg(long, value_name = "ADDR")]
    syncer: Vec<String>,
    /// Round-trip time to the peer, used to size windows and timeouts.
    #[arg(long, value_parser = parse_duration)]
    rtt: Option<Duration>,
    #[command(flatten)]
    operator: Operator,
}

/// How to reach and authenticate to the PD of the cluster to change (for a link, the sender).
#[derive(Debug, Args)]
pub struct Operator {
    /// Print what would happen without changing anything.
    #[arg(long)]
    pub dry_run: bool,
    /// State file that lists PDs and certificates: a demo's, or one like
    /// deploy/examples/clusters.json. Defaults to FLOTILLA_STATE unless --pd-rpc is given.
    #[arg(long, value_name = "FILE")]
    state: Option<PathBuf>,
    /// Cluster in the state file to change (for a link, the sending cluster). Required if the file
    /// lists more than one cluster besides the peer.
    #[arg(long, value_name = "NAME", conflicts_with = "pd_rpc")]
    cluster: Option<String>,
    /// RPC address (`host:port`) of a PD of the cluster to change; repeat for each PD.
    #[arg(long, value_name = "ADDR", conflicts_with = "state", requires_all = ["ca", "cert", "key"])]
    pd_rpc: Vec<String>,
    /// CA certificate.
    #[arg(long, value_name = "FILE", requires = "pd_rpc")]
    ca: Option<PathBuf>,
    /// Certificate with role `client` for the cluster to change (for a link, the sending cluster).
    #[arg(long, value_name = "FILE", requires = "pd_rpc")]
    cert: Option<PathBuf>,
    /// Private key for --cert.
    #[arg(long, value_name = "FILE", requires = "pd_rpc")]
    key: Option<PathBuf>,
}

/// Runs `flotilla link`.
pub fn run(args: LinkArgs) -> anyhow::Result<ExitCode> {
    match args.command {
        Command::List(args) => list(&args),
        Command::Pause(args) => operate(args, LinkOp::Pause),
        Command::Resume(args) => operate(args, LinkOp::Resume),
        Command::Rewind(args) => operate(args, LinkOp::Rewind),
        Command::Merge(args) => operate(args, LinkOp::Merge),
        Command::Fence(args) => operate(args, LinkOp::Fence),
        Command::Return(args) => operate(args, LinkOp::Return),
        Command::Rejoin(args) => rejoin::run(&args),
        Command::Remove(args) => operate(args, LinkOp::Remove),
        Command::Add(args) => {
            let AddArgs { peer, id, syncer, rtt, operator } = args;
            let new = PeerCluster {
                // PD fills in what it knows.
                id: ClusterId(id.unwrap_or(0)),
                name: peer.clone(),
                syncers: syncer,
                rtt_ms: rtt.map(|rtt| rtt.as_secs_f64() * 1e3),
                ..PeerCluster::default()
            };
            operate(PeerArgs { peer, operator }, LinkOp::Add { peer: new })
        }
    }
}

fn list(args: &ListArgs) -> anyhow::Result<ExitCode> {
    let known = args.place.clusters()?;
    let answers = serve::block_on(async { Ok(find::ask_all(known).await) })?;
    let all: Vec<LinkSummary> =
        answers.told.iter().flat_map(|one| link_summary::outgoing(&one.status)).collect();
    if args.json {
        println!("{}", serde_json::to_string_pretty(&all)?);
    } else if !answers.told.is_empty() {
        print!("{}", table(&all));
    }
    Ok(answers.code(true))
}

fn table(all: &[LinkSummary]) -> String {
    if all.is_empty() {
        return "no links: no peer clusters are configured\n".to_owned();
    }
    let head = [
        "link",
        "peer status",
        "groups",
        "lag",
        "entries",
        "bytes",
        "full in",
        "last ack",
        "clock",
        "compared",
        "",
    ];
    let mut rows = vec![head.map(str::to_owned)];
    rows.extend(all.iter().map(|link| {
        let clock = link.clock_offset_ms.map_or_else(|| "-".to_owned(), |ms| format!("{ms:+} ms"));
        [
            format!("{} -> {}", link.from, link.to),
            link.standing.word().to_owned(),
            link.states_shown(),
            link.lag_shown(),
            link.backlog_shown(),
            link.backlog_bytes.to_string(),
            link.runway_seconds.map_or_else(|| "-".to_owned(), link_summary::long),
            link.floor_age_seconds.map_or_else(|| "-".to_owned(), link_summary::long),
            clock,
            link.compared(),
            if link.is_live() { String::new() } else { link.detail.clone() },
        ]
    }));
    columns(&rows)
}

fn operate(args: PeerArgs, op: LinkOp) -> anyhow::Result<ExitCode> {
    let PeerArgs { peer, operator } = args;
    let (addresses, files, hints) = operator.find(Some(&peer))?;
    let request = PdRequest::Link { peer, op, dry_run: operator.dry_run };
    let asked = serve::block_on(ask(addresses, files, request));
    let (lines, done) = asked.map_err(|error| hints.complete_error(error))?;
    print_plan(&hints.complete_all(&lines), done);
    Ok(ExitCode::SUCCESS)
}

/// What an operation does, or would do.
pub fn print_plan(lines: &[String], done: bool) {
    lines.iter().for_each(|line| println!("{line}"));
    if !done {
        println!("dry run: nothing was done");
    }
}

/// Asks the PDs of a cluster for an operation on a link or a namespace. Returns what it tells, and
/// whether it was done.
pub async fn ask(
    addresses: Vec<String>,
    files: ClientFiles,
    request: PdRequest,
) -> anyhow::Result<(Vec<String>, bool)> {
    plan_in(call(addresses, files, request).await?)
}

fn plan_in(answer: PdResponse) -> anyhow::Result<(Vec<String>, bool)> {
    match answer {
        PdResponse::LinkPlan { lines, done } => Ok((lines, done)),
        _ => anyhow::bail!("unexpected response from PD: check that it runs the same version"),
    }
}

/// Asks the PDs of a cluster how it stands.
pub async fn status(addresses: Vec<String>, files: ClientFiles) -> anyhow::Result<ClusterStatus> {
    status_in(call(addresses, files, PdRequest::Status).await?)
}

/// The answer to [`PdRequest::Status`].
pub fn status_in(answer: PdResponse) -> anyhow::Result<ClusterStatus> {
    match answer {
        PdResponse::Status { status } => Ok(*status),
        _ => anyhow::bail!("unexpected response from PD: check that it runs the same version"),
    }
}

/// Asks the PDs of a cluster; what they refuse is an error.
pub async fn call(
    addresses: Vec<String>,
    files: ClientFiles,
    request: PdRequest,
) -> anyhow::Result<PdResponse> {
    let ClientFiles { ca, cert, key } = files;
    let tls = Tls::load(&TlsFiles { ca, cert, key }).map_err(Exit::usage)?;
    PdClient::new(addresses, tls).call(request).await.map_err(|error| match error {
        PdError::Refused(reason) => Exit::error(exit::FAILED, reason),
        error @ PdError::Unavailable(_) => Exit::error(exit::CANNOT_CONNECT, error.to_string()),
    })
}

impl Operator {
    /// The file of `--state`.
    pub fn state(&self) -> Option<&PathBuf> {
        self.state.as_ref()
    }

    /// Unless `--cluster` is given, selects the `known` cluster if the state file lists it, or else
    /// the first one of a demo.
    pub fn prefer(&mut self, known: Option<&str>) {
        let file = StateFile::chosen(self.state.as_ref()).map(|file| StateFile::load(&file));
        let (Some(Ok(file)), None) = (file, &self.cluster) else { return };
        let listed = file.clusters.iter().find(|cluster| Some(&*cluster.name) == known);
        let chosen = listed.or(file.clusters.first().filter(|_| file.demo.is_some()));
        self.cluster = chosen.map(|cluster| cluster.name.clone());
    }

    /// The addresses of the PDs to ask, the certificate to ask with, and the hints for their
    /// answers. The cluster is the one that `--cluster` names, or the only one besides `peer`.
    pub fn find(&self, peer: Option<&str>) -> anyhow::Result<(Vec<String>, ClientFiles, Hints)> {
        if let (Some(ca), Some(cert), Some(key)) = (&self.ca, &self.cert, &self.key) {
            let (ca, cert, key) = (ca.clone(), cert.clone(), key.clone());
            return Ok((self.pd_rpc.clone(), ClientFiles { ca, cert, key }, Hints::default()));
        }
        let Some(file) = StateFile::chosen(self.state.as_ref()) else {
            return Err(Exit::usage(
                "no PD specified: pass --state FILE, set FLOTILLA_STATE, or pass --pd-rpc with \
                 --ca, --cert and --key",
            ));
        };
        let file = StateFile::load(&file)?;
        let mut clusters = file.clusters.clone();
        let names: Vec<String> = clusters.iter().map(|cluster| cluster.name.clone()).collect();
        match &self.cluster {
            Some(name) => clusters.retain(|cluster| cluster.name == *name),
            None => clusters.retain(|one| {
                peer.is_none_or(|peer| one.name != peer && one.id.to_string() != peer)
            }),
        }
        let [cluster] = clusters.as_slice() else {
            let names = names.join(", ");
            return Err(Exit::usage(format!(
                "name the cluster to change with --cluster: one of {names}"
            )));
        };
        let Some(files) = cluster.client.clone() else {
            let name = &cluster.name;
            return Err(Exit::usage(format!(
                "the state file lists no client certificate for {name}"
            )));
        };
        let hints = Hints::new(self.state.as_ref(), &file, &cluster.name);
        Ok((cluster.pd.iter().map(|pd| pd.rpc.clone()).collect(), files, hints))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parses;

    #[test]
    fn it_must_be_clear_whom_to_ask_and_with_what() {
        for good in [
            "list --state s.json",
            "list --pd h:1 --pd h:2",
            "pause west --state s.json --dry-run",
            "fence 2 --state s.json --cluster east",
            "return west --pd-rpc h:1 --ca a --cert b --key c",
            "add west --id 2 --syncer h:1 --syncer h:2 --rtt 60ms --state s.json",
            "add west --state s.json",
            "rejoin west --state s.json --dry-run --force --timeout 60s",
            // The environment may name the file.
            "list",
            "pause west",
            "pause west --cluster east",
        ] {
            assert!(parses::<LinkArgs>(good), "{good}");
        }
        for bad in [
            "list --state s.json --pd h:1",
            "pause --state s.json",
            "pause west --pd-rpc h:1",
            "pause west --pd-rpc h:1 --ca a --cert b",
            "pause west --state s.json --pd-rpc h:1 --ca a --cert b --key c",
            "pause west --cluster east --pd-rpc h:1 --ca a --cert b --key c",
            "add west --id 0 --syncer h:1 --state s.json",
            "add west --id 300 --syncer h:1 --state s.json",
            "rejoin --state s.json",
            "explode west --state s.json",
        ] {
            assert!(!parses::<LinkArgs>(bad), "{bad}");
        }
    }
}
