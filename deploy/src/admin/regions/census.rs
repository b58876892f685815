//! `flotilla census`: scans every replica of every cluster and counts live rows and rows awaiting
//! garbage collection. Exit code 0 when there is no garbage, 6 when there is.

use crate::admin::find::{self, ClusterArgs, Known};
use crate::exit::{self, Exit};
use crate::serve;
use anyhow::{Context, bail};
use clap::Args;
use flotilla_group::inspect::census::{Census, encode_request};
use flotilla_group::messages::sync::Answer;
use flotilla_net::tls::{Tls, TlsFiles};
use flotilla_net::transport::{Class, Client, Expect, kinds};
use flotilla_topology::api::ClusterMap;
use flotilla_topology::ids::Role;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

/// A replica reads all its rows.
const DEADLINE: Duration = Duration::from_secs(120);

/// What `flotilla census` takes.
#[derive(Debug, Args)]
pub struct CensusArgs {
    #[command(flatten)]
    place: ClusterArgs,
    /// CA certificate. Not needed with a state file.
    #[arg(long, requires = "cert")]
    ca: Option<PathBuf>,
    /// Certificate with role `client` for the cluster to scan.
    #[arg(long, requires = "key")]
    cert: Option<PathBuf>,
    /// Private key for --cert.
    #[arg(long, requires = "ca")]
    key: Option<PathBuf>,
    /// Print as JSON.
    #[arg(long)]
    json: bool,
}

/// Runs `flotilla census`.
pub fn run(args: CensusArgs) -> anyhow::Result<ExitCode> {
    let known = args.place.clusters()?;
    let given = match (args.ca, args.cert, args.key) {
        (Some(ca), Some(cert), Some(key)) => Some(TlsFiles { ca, cert, key }),
        _ => None,
    };
    let counts = serve::block_on(count_all(known, given.as_ref()))?;
    if args.json {
        let all: Vec<_> = counts.iter().map(as_json).collect();
        println!("{}", serde_json::to_string_pretty(&all)?);
    } else {
        print_table(&counts);
    }
    let waits: u64 = counts.iter().map(|one| one.census.garbage()).sum();
    Ok(if waits == 0 { ExitCode::SUCCESS } else { ExitCode::from(exit::MOVING) })
}

fn as_json(Counted { cluster, node, census }: &Counted) -> serde_json::Value {
    serde_json::json!({
        "cluster": cluster, "node": node, "keys": census.keys, "elements": census.elements,
        "dead_keys": census.dead_heads, "key_tombstones": census.floors,
        "tombstones": census.tombstones, "old_expiries": census.lapsed, "gc_queue": census.queued,
    })
}

fn print_table(counts: &[Counted]) {
    let headers = [
        "keys",
        "elements",
        "dead keys",
        "key tombstones",
        "tombstones",
        "old expiries",
        "gc queue",
    ];
    println!("{:<20} {}", "replica", headers.map(|header| format!("{header:>15}")).concat());
    for Counted { node, census, .. } in counts {
        let Census { keys, elements, dead_heads, floors, tombstones, lapsed, queued } = *census;
        let numbers = [keys, elements, dead_heads, floors, tombstones, lapsed, queued];
        println!("{node:<20} {}", numbers.map(|number| format!("{number:>15}")).concat());
    }
}

/// What a scan of a node has counted.
pub struct Counted {
    /// Name of its cluster.
    pub cluster: String,
    /// Name of the node.
    pub node: String,
    /// All its replicas of synced namespaces together.
    pub census: Census,
}

/// Scans all replicas of these clusters. `given` goes before the certificates that are known of them.
pub async fn count_all(
    known: Vec<Known>,
    given: Option<&TlsFiles>,
) -> anyhow::Result<Vec<Counted>> {
    let mut all = Vec::new();
    for report in find::ask_all(known).await.all()? {
        let files = given.or(report.known.certificate()).ok_or_else(|| {
            Exit::usage(
                "nodes require a client certificate: pass --state, or --ca, --cert and --key",
            )
        })?;
        let tls = Tls::load(files)?;
        let map = &report.status.map;
        for (node, census) in count(&tls, map).await? {
            all.push(Counted { cluster: map.name.clone(), node, census });
        }
    }
    Ok(all)
}

/// The counts of every node of a cluster, over its groups of synced namespaces.
async fn count(tls: &Tls, map: &ClusterMap) -> anyhow::Result<BTreeMap<String, Census>> {
    let mut counts: BTreeMap<String, Census> = BTreeMap::new();
    for group in map.synced_groups() {
        for replica in &group.replicas {
            let info = map.node(&replica.node);
            let info = info.with_context(|| format!("node {} is not in the map", replica.node))?;
            let (cluster, role) = (map.cluster, Role::Node);
            let expect = Expect { cluster, role, name: Some(replica.node.clone()) };
            let client = Client::new(info.addresses.rpc.clone(), tls, expect);
            let payload = encode_request(group.id);
            let answer = client.call(Class::Bulk, kinds::CENSUS, payload, DEADLINE).await;
            let answer =
                answer.with_context(|| format!("node {} is not responding", replica.node))?;
            match Answer::<Census>::decode(&answer)? {
                Answer::Done(census) => *counts.entry(replica.node.clone()).or_default() += census,
                other => bail!("node {}: {other:?}", replica.node),
            }
        }
    }
    Ok(counts)
}
