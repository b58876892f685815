//! `flotilla namespace create --all-clusters`: sends one request to every cluster of the state file.
//!
//! A cluster that fails does not stop the others, and the command is safe to repeat.

use crate::exit::{self, Exit};
use flotilla_procedures::clusters::Clusters;
use flotilla_topology::api::{PdRequest, PdResponse};
use std::process::ExitCode;

/// `describe` checks a cluster's answer, and returns the line to print.
pub async fn create(
    clusters: &Clusters,
    request: &PdRequest,
    describe: impl Fn(PdResponse) -> anyhow::Result<String>,
) -> anyhow::Result<ExitCode> {
    let snapshot = clusters.ask_all().await;
    // Before anything changes: "all" must include every linked cluster.
    let peers = snapshot.statuses.values().flat_map(|status| &status.map.peers);
    let linked = peers.filter(|peer| peer.counts()).map(|peer| peer.id);
    for id in linked.chain(clusters.listed.iter().map(|cluster| cluster.id)) {
        clusters.check_listed(id)?;
    }
    let (mut missing, mut is_refused) = (Vec::new(), false);
    for cluster in &clusters.listed {
        let answer = match snapshot.silent.get(&cluster.id) {
            Some(reason) => Err(Exit::error(exit::CANNOT_CONNECT, reason)),
            None => clusters.request(cluster.id, request.clone()).await,
        };
        match answer.and_then(|it| describe(it.answer)) {
            Ok(line) => println!("{}: {line}", cluster.name),
            Err(error) => {
                eprintln!("flotilla: {}: {}", cluster.name, exit::in_a_line(&error));
                is_refused |= exit::number_of(&error) != exit::CANNOT_CONNECT;
                missing.push(cluster.name.as_str());
            }
        }
    }
    let code = match missing.len() {
        0 => return Ok(ExitCode::SUCCESS),
        _ if is_refused => exit::FAILED,
        count if count == clusters.listed.len() => exit::CANNOT_CONNECT,
        _ => exit::MOVING,
    };
    let missing = missing.join("`, `");
    Err(Exit::error(code, format!("not created in `{missing}`: fix that, and repeat the command")))
}
