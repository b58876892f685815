//! `equals_model` in the scenarios that fence or rejoin a cluster: the clients of [`crate::model`]
//! change keys of every type before, during and after the fault.

use super::trial::Trial;
use crate::model::{Mode, Workload};
use anyhow::Result;
use futures::future::try_join_all;
use std::collections::BTreeSet;
use std::time::Instant;

const KEYS: usize = 200;
/// The writes of each cluster in a phase.
const WRITES: usize = 60;
/// The connections that share them, since the trial's load makes each write slow.
const CLIENTS: usize = 10;

/// The model of one fault. It does nothing in a world whose servers lack most commands.
pub(super) struct Modelled {
    workload: Option<Workload>,
    began: Instant,
}

impl Modelled {
    /// A cluster has lost all that it stored.
    pub(super) fn note_wipe(&self, cluster: &str) {
        self.workload.iter().for_each(|it| it.note_loss(cluster, self.began..=Instant::now()));
    }
}

impl Trial<'_> {
    /// Creates and changes keys, and waits until all clusters have them.
    pub(super) async fn begin_model(&mut self) -> Modelled {
        let (clusters, began) = (self.clusters(), Instant::now());
        if !self.world.has_all_commands() {
            return Modelled { workload: None, began };
        }
        let prefix = format!("model:{}:{}", self.mark, self.began.elapsed().as_micros());
        let regions = Vec::from_iter(clusters.iter().map(String::as_str));
        let workload = Workload::new(self.report.seed, "default", &prefix, &regions, Mode::NoHome);
        let node = &self.first_node(regions[0]).to_owned();
        let clients =
            [(); CLIENTS].map(|()| workload.create_keys(regions[0], node, KEYS / CLIENTS));
        self.done(try_join_all(clients).await.map(drop));
        workload.end_phase();
        let model = Modelled { workload: Some(workload), began };
        self.change_model(&model, &clusters).await;
        self.await_crossing(&clusters, self.settings.patience).await;
        if let Some(workload) = &model.workload {
            for cluster in &clusters {
                self.done(workload.survey(cluster, self.first_node(cluster)).await.map(drop));
            }
        }
        model
    }

    fn first_node(&self, cluster: &str) -> &str {
        &self.addresses[cluster][0]
    }

    /// One phase of writes in these clusters.
    pub(super) async fn change_model(&mut self, model: &Modelled, clusters: &[String]) {
        let Some(workload) = &model.workload else { return };
        for cluster in clusters {
            let node = &self.first_node(cluster).to_owned();
            let clients =
                [(); CLIENTS].map(|()| workload.change_keys(cluster, node, WRITES / CLIENTS));
            self.done(try_join_all(clients).await.map(drop));
        }
        workload.end_phase();
    }

    /// Compares all clusters with the model. Their links must be live.
    pub(super) async fn check_model(&mut self, model: Modelled) {
        let Some(workload) = model.workload else { return };
        self.await_crossing(&self.clusters(), self.settings.patience).await;
        let compared = self.compare_with(&workload).await;
        self.done(compared);
    }

    async fn compare_with(&mut self, workload: &Workload) -> Result<()> {
        let addresses = Vec::from_iter(self.addresses.values().map(|nodes| nodes[0].clone()));
        let comparison = workload.compare(&addresses, &BTreeSet::new()).await?;
        self.tell(comparison.to_string());
        self.report.violations.extend(comparison.violations);
        Ok(())
    }
}
