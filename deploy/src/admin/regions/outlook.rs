//! Collects the status of a cluster's peers, to tell the operator what a command leaves behind.

use crate::admin::{pds, questions};
use crate::serve;
use flotilla_net::pd_client::read_map;
use flotilla_node::config::Config;
use flotilla_procedures::clusters::{ANSWER_MAX, Clusters, Pds};
use flotilla_topology::api::{ClusterStatus, Status};
use flotilla_topology::features::Feature;
use flotilla_topology::regions::{Change, Question, Regions};
use std::path::PathBuf;

/// For commands that delete keys through a Redis port, and so cannot ask about the other copies.
pub const DELETIONS_REPLICATE: &str = "in a synced namespace the deletions also reach all linked clusters, so their copies are no backup";

/// A cluster that is about to be changed, and those of its peers whose PDs have answered.
pub struct Outlook<'a> {
    own: &'a Status,
    peers: Vec<Status>,
}

impl<'a> Outlook<'a> {
    /// Knows only what the cluster itself reports of its peers.
    pub fn local(own: &'a Status) -> Outlook<'a> {
        Outlook { own, peers: Vec::new() }
    }

    /// Asks the peers in the state file, also fenced ones.
    pub async fn ask(own: &'a Status, listed: Option<Clusters>) -> Outlook<'a> {
        let Some(listed) = listed else { return Outlook::local(own) };
        let answers = listed.ask(own.map.peers.iter().map(|peer| peer.id)).await;
        // The state file of another deployment may use the same ids.
        let is_peer = |it: &Status| own.map.peers.iter().any(|peer| peer.name == it.map.name);
        Outlook { own, peers: answers.statuses.into_values().filter(is_peer).collect() }
    }

    /// What the answers say together.
    pub fn regions(&self) -> Regions<'_> {
        Regions::of(self.peers.iter().chain([self.own]))
    }

    /// The answers to a command's questions, one line each.
    pub fn after(&self, change: Change<'_>, questions: &[Question]) -> Vec<String> {
        let all = self.regions().after(self.own.map.cluster, change, questions);
        all.into_iter().map(|it| it.text).collect()
    }

    /// The same for a forced recovery, with the next step.
    pub fn after_recovery(&self, namespaces: &[String], questions: &[Question]) -> Vec<String> {
        let (mut lines, map) = (self.after(Change::Salvage(namespaces), questions), &self.own.map);
        if map.peers.is_empty() || namespaces.iter().all(|name| self.own.synced(name).is_none()) {
            return lines;
        }
        let failover = self.regions().crises().into_iter().find(|crisis| {
            crisis.namespaces.iter().any(|name| namespaces.contains(name))
                && crisis.remedy.command.iter().flatten().next().is_some_and(|it| it == "failover")
        });
        lines.extend(
            failover.map(|it| {
                format!("the safe way is to continue from another copy first. {}", it.text)
            }),
        );
        if !map.level.has(Feature::IncompleteCopies)
            && namespaces.iter().any(|it| map.home_named(it).is_some())
        {
            lines.push(format!(
                "at format level {}, a returning cluster may be rewound to this copy although its \
                 own is better: back up the other clusters first",
                map.level
            ));
        }
        lines.push(
            "keep the other clusters' data as it is, and afterwards follow `flotilla status`: it \
             names any step that is needed to continue from a better copy"
                .to_owned(),
        );
        lines
    }
}

/// What the other clusters have of a stopped node's namespaces. Without PD, its last map stands in.
pub fn before_repair(config: &Config, state: Option<&PathBuf>) -> anyhow::Result<Vec<String>> {
    let listed = match state {
        Some(_) => Some(pds::clusters(state)?),
        None => pds::clusters(None).ok(),
    };
    // The repair itself reports an unreadable map.
    let Ok(map) = read_map(&config.dir.join("map.json")) else { return Ok(Vec::new()) };
    let hosted = map.served_namespaces().filter(|info| {
        let groups = map.groups_of(info.id);
        groups.flat_map(|it| it.replicas.iter().chain(&it.former)).any(|it| it.node == config.name)
    });
    let names = Vec::from_iter(hosted.map(|info| info.spec.name.clone()));
    let last =
        ClusterStatus { map, replicas: vec![], links: vec![], problems: vec![], health: None };
    serve::block_on(async {
        let own = status_for(config).await.unwrap_or_else(|| last.into());
        let lacks_state = listed.is_none() && !own.map.peers.is_empty();
        let mut lines =
            Outlook::ask(&own, listed).await.after(Change::Salvage(&names), questions::REPAIR);
        lines.extend(
            lacks_state.then(|| "with --state, this command asks the other clusters".to_owned()),
        );
        Ok(lines)
    })
}

/// Asks a node's PD with the node's certificate.
async fn status_for(config: &Config) -> Option<Status> {
    let pds = Pds { addresses: config.pd.clone(), certificate: config.tls.clone()? };
    let asked = pds.status();
    tokio::time::timeout(ANSWER_MAX, asked).await.ok()?.ok().filter(|it| !it.facts.store_lost)
}
