//! The mixed drill: a seed picks a setup, and three to five entries of `incidents`.
//!
//! An *episode* lasts from healthy regions with the home in east until they are healthy again. It
//! has one incident, or several that overlap. After each of them the operator follows the advice
//! that needs no lost region, such as a failover, and garbage collection gets to finish. Then the
//! regions return in any order, whole or empty, and the operator follows all remedies.
//!
//! For that collection the clients pause for up to 15 s, until `flotilla census` finds no garbage in
//! the regions that no peer holds back. Repairs, tools, splits, approved stops, dropped namespaces,
//! fences and forced failovers start from healthy regions.
//!
//! An episode destroys at most one copy. If it has several faults, `--wait-regions 1` promises
//! nothing, so a cut-off file suffices for its writes. If it has also destroyed a copy, status may
//! advise `--force`.

mod coverage;
mod episode;
mod plan;
mod setup;
#[cfg(test)]
mod tests;

pub use coverage::DrillCoverage;

use super::check::Episode;
use super::names::Name;
use super::{Drill, retry};
use crate::scenario::LinkView;
use anyhow::{Context, Result, ensure};
use flotilla_topology::api::{LinkState, Standing};
use serde_json::Value as Json;
use std::future::pending;
use std::time::Duration;

/// The longest wait for garbage collection. A spared namespace keeps its tombstones.
const COLLECTION_MAX: Duration = Duration::from_secs(15);
/// The counts of `census --json` that collection brings to zero. A dead key may keep its metadata.
const GARBAGE: [&str; 3] = ["key_tombstones", "tombstones", "old_expiries"];

impl Drill<'_> {
    pub(super) fn begin_episode(&self, is_compound: bool) {
        let episode = Episode { from: self.now(), until: Duration::MAX, is_compound };
        self.history.borrow_mut().episodes.push(episode);
    }

    pub(super) async fn end_episode(&self) -> Result<()> {
        self.follow_remedies().await?;
        if let Some(episode) = self.history.borrow_mut().episodes.last_mut() {
            episode.until = self.now();
        }
        Ok(())
    }

    /// Stops the clients until each region that no peer holds back has collected its garbage.
    pub(super) async fn await_collection(&self) {
        let (links, mut regions) = (self.world.links().await, Vec::new());
        for &region in self.plan.regions {
            if self.can_collect(region, &links).await {
                regions.push(region);
            }
        }
        if regions.is_empty() {
            return self.log("no region can collect garbage");
        }
        self.is_quiet.send_replace(true);
        let is_collected = async || {
            for region in &regions {
                self.has_no_garbage(region).await.map_err(|error| format!("{error:#}"))?;
            }
            Ok(())
        };
        match retry(COLLECTION_MAX, is_collected).await {
            Ok(()) => self.log(format!("{regions:?} have collected all garbage")),
            Err(why) => self.log(format!("no collection within {COLLECTION_MAX:?}: {why}")),
        }
        self.is_quiet.send_replace(false);
    }

    /// Whether the region works, and each peer is fenced there or replicates in both directions.
    async fn can_collect(&self, region: Name, links: &[LinkView]) -> bool {
        let (true, Ok(machines)) = (self.is_intact(region), self.machines()) else { return false };
        let Ok(map) = machines.cluster_map(region).await else { return false };
        let is_live = |from: &str, to: &str| {
            links.iter().any(|it| it.from == from && it.to == to && it.is_all(LinkState::Live))
        };
        map.peers.iter().filter(|peer| peer.standing != Standing::Fenced).all(|peer| {
            let is_intact = self.region(&peer.name).is_ok_and(|it| self.is_intact(it));
            is_intact && is_live(region, &peer.name) && is_live(&peer.name, region)
        })
    }

    /// `census` fails if any cluster of its state file is down, so it gets a file with only one.
    async fn has_no_garbage(&self, region: Name) -> Result<()> {
        let mut state: Json = serde_json::from_slice(&std::fs::read(self.dir.join("state.json"))?)?;
        let clusters = state["clusters"].as_array_mut().context("the state lists no cluster")?;
        clusters.retain(|it| it["name"] == region);
        std::fs::write(self.dir.join("census-state.json"), state.to_string())?;
        let line = "census --json --state census-state.json";
        let output = self.execute(line, pending::<()>()).await?;
        let nodes: Vec<Json> = serde_json::from_slice(&output.stdout)
            .with_context(|| String::from_utf8_lossy(&output.stderr).into_owned())?;
        for node in nodes {
            ensure!(GARBAGE.iter().all(|count| node[count] == 0), "{node}");
        }
        Ok(())
    }
}
