//! `flotilla link`: inspects and manages the replication links between clusters, through PD.
//!
//! `list` uses the read-only HTTP ports, like `status`. The other subcommands change state: they
//! call the RPC port of the *sending* cluster's PD with a client certificate, and with `--dry-run`
//! only print what would happen. Exit code 1 when PD refuses, 3 when no PD responds.

use crate::admin::find::Selection;
use crate::admin::pds::{Operator, print_plan};
use crate::admin::questions;
use crate::admin::regions::home;
use crate::admin::regions::link_summary::{self, LinkSummary};
use crate::admin::regions::outlook::Outlook;
use crate::admin::table::columns;
use crate::serve;
use clap::{Args, Subcommand};
use flotilla_topology::api::{LinkOp, PdRequest, PeerCluster, Status};
use flotilla_topology::ids::ClusterId;
use flotilla_topology::regions::Change;
use flotilla_topology::units::parse_duration;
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
    /// budget. The peer's writes are still accepted.
    Pause(PeerArgs),
    /// Resume replication to a paused peer.
    Resume(PeerArgs),
    /// Reopen all streams to a peer, at the positions that the peer reports. It is cheap, and
    /// undoes nothing.
    #[command(visible_alias = "reconnect")]
    Rewind(PeerArgs),
    /// Run a full sync: compare all rows with a peer's and send those it is missing.
    #[command(visible_alias = "full-sync")]
    Merge(PeerArgs),
    /// Fence a peer: stop retaining logs and tombstones for it, and refuse its streams. This moves
    /// no home: if a region with homes is down, follow `flotilla status` instead.
    Fence(FenceArgs),
    /// Lift this cluster's fence of a peer. This is one step of `link rejoin` and `failback`:
    /// prefer those.
    ///
    /// The peer can then rejoin with a higher `incarnation`.
    Return(PeerArgs),
    /// Bring back a cluster that was wiped, restored from an older copy or fenced: raise its
    /// incarnation, let it return everywhere, and wait until all its links are live. After a
    /// failover, use `flotilla failback` instead.
    ///
    /// It needs a state file with every cluster, and refuses a cluster that awaits a failback.
    /// Without --force, it changes nothing if no link needs it.
    Rejoin(home::RejoinArgs),
    /// Add a peer without restarting PD, or re-add one that was removed.
    ///
    /// Its id and name must differ from those of this cluster and every other peer. The name alone
    /// restores a removed peer, as fenced.
    Add(AddArgs),
    /// Remove a peer. It must be paused, or fenced by all other clusters with their reconciliation
    /// complete.
    Remove(FenceArgs),
}

#[derive(Debug, Args)]
struct ListArgs {
    #[command(flatten)]
    place: Selection,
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
struct FenceArgs {
    #[command(flatten)]
    link: PeerArgs,
    /// Proceed although the peer may hold acknowledged writes that this cluster lacks, as after an
    /// unfinished failover or a start from an older copy.
    #[arg(long)]
    force: bool,
}

#[derive(Debug, Args)]
struct AddArgs {
    /// Name of the peer, as in its own configuration.
    peer: String,
    /// The peer's cluster id, 1 to 255. Optional if PD already knows the peer, from the topology
    /// file or as a former peer.
    #[arg(long, value_parser = clap::value_parser!(u8).range(1..))]
    id: Option<u8>,
    /// Link address (`host:port`, UDP) of one of the peer's syncers; repeat for each syncer, up to
    /// 64. Optional if PD already knows the peer.
    #[arg(long, value_name = "ADDR")]
    syncer: Vec<String>,
    /// Round-trip time to the peer, such as 60ms, used to size windows and timeouts.
    #[arg(long, value_parser = parse_duration)]
    rtt: Option<Duration>,
    #[command(flatten)]
    operator: Operator,
}

/// Runs `flotilla link`.
pub fn run(args: LinkArgs) -> anyhow::Result<ExitCode> {
    match args.command {
        Command::List(args) => list(&args),
        Command::Pause(args) => pause(args),
        Command::Resume(args) => operate(args, LinkOp::Resume),
        Command::Rewind(args) => operate(args, LinkOp::Rewind),
        Command::Merge(args) => operate(args, LinkOp::Merge),
        Command::Fence(args) => fence(args, LinkOp::Fence),
        Command::Return(args) => operate(args, LinkOp::Return),
        Command::Rejoin(args) => home::rejoin(args),
        Command::Remove(args) => fence(args, LinkOp::Remove),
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
    let answers = args.place.answers()?;
    let all: Vec<LinkSummary> =
        answers.reports.iter().flat_map(|one| link_summary::outgoing(&one.status)).collect();
    if args.json {
        println!("{}", serde_json::to_string_pretty(&all)?);
    } else if !answers.reports.is_empty() {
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

/// Warns of the writes that stop or pause without a link. Returns the sender's status.
fn warn_of_stop(
    link: &PeerArgs,
    change: fn(ClusterId) -> Change<'static>,
) -> anyhow::Result<Status> {
    let (pds, _) = link.operator.find(Some(&link.peer))?;
    let status = serve::block_on(pds.status())?;
    let peers = || status.map.peers.iter();
    let named = peers().find(|it| it.name == link.peer);
    if let Some(peer) = named.or_else(|| peers().find(|it| it.id.to_string() == link.peer)) {
        // Only a third cluster could confirm writes in place of the peer, which may be down.
        let needs_peers = peers().len() > 1 && status.facts.failover.values().any(|it| it.waits);
        let listed = link.operator.listed().filter(|_| needs_peers);
        let outlook = serve::block_on(async { Ok(Outlook::ask(&status, listed).await) })?;
        for line in outlook.after(change(peer.id), questions::STOP_LINK) {
            eprintln!("warning: {line}");
        }
    }
    Ok(status)
}

fn pause(link: PeerArgs) -> anyhow::Result<ExitCode> {
    warn_of_stop(&link, Change::Pause)?;
    operate(link, LinkOp::Pause)
}

fn fence(FenceArgs { link, force }: FenceArgs, op: LinkOp) -> anyhow::Result<ExitCode> {
    let status = warn_of_stop(&link, Change::Fence)?;
    match flotilla_procedures::fence::loss(&status, &link.peer) {
        Some(loss) if force => eprintln!("warning: {loss}"),
        Some(loss) => {
            anyhow::bail!("refused: {loss}: repair the link, or pass --force to accept that loss")
        }
        None => {}
    }
    operate(link, op)
}

fn operate(args: PeerArgs, op: LinkOp) -> anyhow::Result<ExitCode> {
    let PeerArgs { peer, operator } = args;
    let (pds, hints) = operator.find(Some(&peer))?;
    let request = PdRequest::Link { peer, op, dry_run: operator.dry_run };
    let asked = serve::block_on(pds.operate(request));
    let (lines, done) = asked.map_err(|error| hints.complete_error(error))?;
    print_plan(&hints.complete_all(&lines), done);
    Ok(ExitCode::SUCCESS)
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
            "reconnect west",
            "full-sync west",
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
