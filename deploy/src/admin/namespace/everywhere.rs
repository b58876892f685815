//! Lets one command change several clusters (`--all-clusters`) and several databases (`0-15`).
//!
//! Clusters are changed one after the other. One that fails does not stop the others, and the
//! command is safe to repeat.

use crate::admin::pds::{self, Operator};
use crate::exit::{self, Exit};
use crate::serve;
use clap::Args;
use flotilla_topology::database::expand_name;

/// The flag of commands whose change each cluster needs.
#[derive(Debug, Args)]
pub struct Everywhere {
    /// Do it in every cluster of the state file. Exits with 6 if some are unreachable: repeat the
    /// command when they are back.
    #[arg(long, conflicts_with_all = ["cluster", "pd_rpc"])]
    pub all_clusters: bool,
}

impl Everywhere {
    /// Calls `change` with the options that select each cluster, and the prefix of its output.
    /// `done` is the participle for errors, such as `created`.
    pub fn for_each(
        &self,
        operator: &Operator,
        done: &str,
        mut change: impl FnMut(&Operator, &str) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        if !self.all_clusters {
            return change(operator, "");
        }
        let clusters = pds::clusters(operator.state())?;
        let snapshot = serve::block_on(async { Ok(clusters.ask_all().await) })?;
        // Before anything changes: "all" must include every linked cluster.
        let peers = snapshot.statuses.values().flat_map(|status| &status.map.peers);
        let linked = peers.filter(|peer| peer.counts()).map(|peer| peer.id);
        for id in linked.chain(clusters.listed.iter().map(|cluster| cluster.id)) {
            clusters.check_listed(id)?;
        }
        let (mut missing, mut codes) = (Vec::new(), Vec::new());
        for cluster in &clusters.listed {
            let name = cluster.name.as_str();
            let changed = match snapshot.silent.get(&cluster.id) {
                Some(reason) => Err(Exit::error(exit::CANNOT_CONNECT, reason)),
                None => change(&operator.of_cluster(name), &format!("{name}: ")),
            };
            if let Err(error) = changed {
                eprintln!("flotilla: {name}: {}", exit::in_a_line(&error));
                codes.push(exit::number_of(&error));
                missing.push(name);
            }
        }
        let is_refusal = |code: &u8| ![exit::CANNOT_CONNECT, exit::TIMED_OUT].contains(code);
        let code = match missing.len() {
            0 => return Ok(()),
            _ if codes.iter().any(is_refusal) => exit::FAILED,
            _ if codes.contains(&exit::TIMED_OUT) => exit::TIMED_OUT,
            count if count == clusters.listed.len() => exit::CANNOT_CONNECT,
            _ => exit::MOVING,
        };
        let missing = missing.join("`, `");
        let line = match codes.iter().all(|code| *code == exit::TIMED_OUT) {
            true => format!("still running in `{missing}`: repeat the command to keep waiting"),
            false => format!("not {done} in `{missing}`: fix that, and repeat the command"),
        };
        Err(Exit::error(code, line))
    }
}

/// The namespaces that these words name in a cluster: each itself, or the databases `0` or `0-15`.
pub fn namespaces(operator: &Operator, words: &[String]) -> anyhow::Result<Vec<String>> {
    let is_only_a_name = |word: &String| expand_name(word, |name| name != word) == [word.as_str()];
    if words.iter().all(is_only_a_name) {
        return Ok(words.to_vec());
    }
    let map = serve::block_on(operator.find(None)?.0.status())?.cluster.map;
    let exists = |name: &str| map.namespace_named(name).is_some();
    Ok(words.iter().flat_map(|word| expand_name(word, exists)).collect())
}
