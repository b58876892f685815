//! Validates the hosts of witnesses, and derives the witnesses' addresses from them.

use super::super::deployment::{Host, WITNESS_ROLE, with_port};
use super::super::raw::{At, RawFile, RawHost, RawSettings};
use super::super::witness::Witness;
use super::Checker;

/// Whether a host is meant for a witness: it has that role, or is in the datacenter of one.
pub(super) fn is_for_witness(raw: &RawFile, host: &RawHost) -> bool {
    let mut taken = raw.witnesses.iter().flat_map(|witness| &witness.get_ref().datacenter);
    let is_in_cluster =
        |name| raw.clusters.iter().any(|it| it.get_ref().datacenters.contains(name));
    host.roles.iter().flatten().any(|role| role.get_ref() == WITNESS_ROLE)
        || host
            .datacenter
            .as_ref()
            .is_some_and(|own| taken.any(|it| it == own) && !is_in_cluster(own))
}

/// The witness that such a host runs.
pub(super) fn witness_of<'a>(
    checker: &mut Checker<'_>,
    raw: &RawFile,
    witnesses: &'a [At<Witness>],
    host: &At<&RawHost>,
) -> Option<&'a Witness> {
    let At { line, value: host } = *host;
    if host.roles.as_ref().is_some_and(|all| all.len() != 1 || all[0].get_ref() != WITNESS_ROLE) {
        let message = "the host of a witness runs the witness and nothing else".to_owned();
        checker.problem(line, message, "write roles = [\"witness\"]");
    }
    let RawSettings { node, pd, syncer } = &host.settings;
    let has_settings = [node, pd, syncer].iter().any(|table| !table.is_empty());
    if has_settings || host.cluster.is_some() || !host.files.is_empty() {
        let message = "the host of a witness takes no cluster, settings or files".to_owned();
        checker.problem(line, message, "delete them");
    }
    let datacenter = host.datacenter.as_ref();
    if !raw.witnesses.iter().any(|it| it.get_ref().datacenter.as_ref() == datacenter) {
        let message = "the host has the role witness, but its datacenter has no witness".to_owned();
        checker.problem(line, message, "add a [[witness]], and give the host its datacenter");
    }
    let mut valid = witnesses.iter().map(|witness| &witness.value);
    valid.find(|witness| datacenter.is_some_and(|own| *own.get_ref() == witness.datacenter))
}

/// Gives a witness without an address that of its host. One with an address needs no host: it may
/// be deployed in another way.
pub(super) fn derive_address(checker: &mut Checker<'_>, hosts: &[Host], witness: &mut At<Witness>) {
    let At { line, value: Witness { id, name, rpc, .. } } = witness;
    let own: Vec<&Host> = hosts.iter().filter(|host| host.cluster == *id).collect();
    match own[..] {
        [_, second, ..] => {
            let message = format!("witness {name} has two hosts, which would vote independently");
            checker.problem(second.line, message, "delete one of the two");
        }
        _ if !rpc.is_empty() => {}
        [host] => *rpc = with_port(&host.public_address, host.ports.witness_rpc),
        [] => {
            let message = format!("witness {name} has neither a host nor an address");
            let remedy = "add a [[host]] with roles = [\"witness\"], or rpc = \"host:port\"";
            checker.problem(*line, message, remedy);
        }
    }
}
