//! Validates witnesses. Each must be a voter of its own: no id, name, address or datacenter is
//! shared with a cluster or another witness.

use super::super::raw::{At, RawFile, RawWitness};
use super::super::witness::{WITNESSES_MAX, Witness};
use super::super::{Cluster, Datacenter};
use super::{Checker, clusters};
use crate::ids::ClusterId;
use std::collections::BTreeMap;
use toml::Spanned;

/// What must not appear twice among the witnesses, with its first line.
#[derive(Default)]
struct Seen {
    ids: BTreeMap<u8, usize>,
    names: BTreeMap<String, usize>,
    datacenters: BTreeMap<String, usize>,
    addresses: BTreeMap<String, usize>,
}

pub(super) fn witnesses(
    checker: &mut Checker<'_>,
    raw: &RawFile,
    datacenters: &[At<Datacenter>],
    clusters: &[At<Cluster>],
) -> Vec<At<Witness>> {
    if let (Some(first), 0 | 1) = (raw.witnesses.first(), clusters.len()) {
        let message = format!(
            "a witness votes between linked clusters, but the file lists {}",
            if clusters.is_empty() { "none" } else { "only one" }
        );
        let line = checker.lines.locate(first).line;
        checker.problem(line, message, "list at least two clusters, or delete the witness");
    }
    // A witness that has lost its disk learns from the clusters, so there are no fewer of those.
    let most = clusters.len().clamp(1, WITNESSES_MAX);
    if let Some(extra) = raw.witnesses.get(most) {
        let line = checker.lines.locate(extra).line;
        let message = format!("these clusters can have no more than {most} witnesses");
        checker.problem(line, message, "one is enough for two clusters");
    }
    let known: Vec<&str> = datacenters.iter().map(|it| it.value.name.as_str()).collect();
    let clusters: Vec<&Cluster> = clusters.iter().map(|it| &it.value).collect();
    let mut seen = Seen::default();
    let mut witnesses = Vec::new();
    for table in &raw.witnesses {
        let At { line, value } = checker.lines.locate(table);
        let name = name(checker, &mut seen, &clusters, line, value);
        let id = id(checker, &mut seen, &clusters, line, value.id.as_ref());
        let datacenter = datacenter(checker, &mut seen, &clusters, &known, line, value);
        let rpc = rpc(checker, &mut seen, &clusters, value);
        // With hosts, an address that is left out is derived from them.
        if value.rpc.is_none() && raw.hosts.is_empty() {
            let message = "witness without an address".to_owned();
            checker.problem(line, message, "add rpc = \"host:port\"");
        }
        if let (Some(id), Some(name), Some(datacenter)) = (id, name, datacenter) {
            let rpc = rpc.unwrap_or_default();
            witnesses.push(At { line, value: Witness { id, name, datacenter, rpc } });
        }
    }
    witnesses
}

fn name(
    checker: &mut Checker<'_>,
    seen: &mut Seen,
    clusters: &[&Cluster],
    table: usize,
    witness: &RawWitness,
) -> Option<String> {
    let At { line, value } = checker.name("witness", table, witness.name.as_ref())?;
    checker.unique("witness", &mut seen.names, value.clone(), line);
    if clusters.iter().any(|cluster| cluster.name == value) {
        let message = format!("{value} is both a cluster and a witness");
        checker.problem(line, message, "give the witness another name");
    }
    Some(value)
}

fn id(
    checker: &mut Checker<'_>,
    seen: &mut Seen,
    clusters: &[&Cluster],
    table: usize,
    id: Option<&Spanned<i64>>,
) -> Option<ClusterId> {
    const REMEDY: &str = "choose an id from 1 to 255 that no cluster or witness has ever had";
    let Some(id) = id else {
        checker.problem(table, "witness without an id".to_owned(), REMEDY);
        return None;
    };
    let At { line, value } = checker.lines.locate(id);
    let Some(id) = u8::try_from(*value).ok().filter(|id| *id > 0) else {
        checker.problem(line, format!("witness id {value} is not from 1 to 255"), REMEDY);
        return None;
    };
    if let Some(cluster) = clusters.iter().find(|cluster| cluster.id.0 == id) {
        let message = format!("witness id {id} is the id of cluster {}", cluster.name);
        checker.problem(line, message, REMEDY);
    }
    checker.unique("witness id", &mut seen.ids, id, line);
    Some(ClusterId(id))
}

fn datacenter(
    checker: &mut Checker<'_>,
    seen: &mut Seen,
    clusters: &[&Cluster],
    known: &[&str],
    table: usize,
    witness: &RawWitness,
) -> Option<String> {
    let Some(datacenter) = &witness.datacenter else {
        let message = "witness without a datacenter".to_owned();
        checker.problem(table, message, "add datacenter = \"...\", one that has no cluster");
        return None;
    };
    let name = checker.lines.locate(datacenter);
    if !checker.known("datacenter", &name, known) {
        return None;
    }
    let At { line, value } = name;
    if let Some(cluster) = clusters.iter().find(|cluster| cluster.datacenters.contains(value)) {
        let message = format!(
            "the witness shares datacenter {value} with cluster {}, so one failure takes two votes",
            cluster.name
        );
        checker.problem(line, message, "move the witness to a datacenter that has no cluster");
    }
    checker.unique("a witness in datacenter", &mut seen.datacenters, value.clone(), line);
    Some(value.clone())
}

fn rpc(
    checker: &mut Checker<'_>,
    seen: &mut Seen,
    clusters: &[&Cluster],
    witness: &RawWitness,
) -> Option<String> {
    let given = witness.rpc.as_ref()?;
    let one = std::slice::from_ref(given);
    let address =
        clusters::addresses(checker, &mut seen.addresses, "witness address", one).pop()?;
    if let Some(cluster) = clusters.iter().find(|cluster| cluster.pd.contains(&address)) {
        let message = format!("witness address {address} is a PD of cluster {}", cluster.name);
        let line = checker.lines.locate(given).line;
        checker.problem(line, message, "write the address of the witness' own RPC port");
    }
    Some(address)
}
