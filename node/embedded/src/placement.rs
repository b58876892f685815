//! The placement driver (PD) beside a node: starting it, raising the replica count to the
//! configured one, and rebuilding a lost store.

use crate::certificates;
use crate::config::Config;
use crate::error::StartError;
use flotilla_base::config::ConfigError;
use flotilla_net::pd_client::{PdClient, read_map};
use flotilla_net::tls::Tls;
use flotilla_pd::Pd;
use flotilla_topology::api::{ClusterMap, PdRequest, ScheduleRequest};
use flotilla_topology::database::DEFAULT_NAMESPACE;
use flotilla_topology::ids::Role;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::Path;
use std::time::Duration;

/// The pause before PD is asked again to raise the replica count.
const GROW_PAUSE: Duration = Duration::from_secs(5);

/// Starts the PD of this configuration, if it has one.
pub(crate) async fn start(config: &Config) -> Result<Option<Pd>, StartError> {
    let (Some(raft), Some(wanted), Some(full)) = (&config.raft, &config.pd, config.for_pd()) else {
        return Ok(None);
    };
    let operator = Tls::load(&raft.tls(Role::Client))?;
    let mut settings = flotilla_pd::Settings::from(full);
    settings.options.http_hosts.clone_from(&wanted.http_hosts);
    if wanted.http.is_some() && !settings.checks_hosts() {
        tracing::warn!(
            "pd.http answers to any host name, which allows DNS rebinding: set pd.http_hosts"
        );
    }
    let pd = Pd::start_embedded_from(settings, wanted.http.is_some()).await?;
    tokio::spawn(grow(PdClient::new(vec![local_address(&pd)], operator), wanted.replicas));
    Ok(Some(pd))
}

/// Where the node beside a PD reaches it.
pub(crate) fn local_address(pd: &Pd) -> String {
    let mut address = pd.rpc_addr();
    match address {
        _ if !address.ip().is_unspecified() => {}
        SocketAddr::V4(_) => address.set_ip(Ipv4Addr::LOCALHOST.into()),
        SocketAddr::V6(_) => address.set_ip(Ipv6Addr::LOCALHOST.into()),
    }
    address.to_string()
}

/// Raises the replica count of `default` to `replicas` once enough nodes are up. Never lowers it.
async fn grow(pd: PdClient, replicas: u8) {
    let has_enough = |map: &ClusterMap| {
        let default = map.namespace_named(DEFAULT_NAMESPACE)?;
        let nodes = map.nodes.iter();
        let hosts = nodes.filter(|node| node.alive && !map.placement.drained.contains(&node.name));
        let has_enough = default.spec.replicas >= replicas;
        (has_enough || hosts.count() >= replicas.into()).then_some(has_enough)
    };
    let mut maps = pd.watch_map();
    loop {
        let verdict = maps.borrow_and_update().as_deref().and_then(has_enough);
        match verdict {
            Some(true) => return,
            Some(false) => {}
            None if maps.changed().await.is_ok() => continue,
            None => return,
        }
        let request = ScheduleRequest::Alter {
            namespace: DEFAULT_NAMESPACE.to_owned(),
            replicas: Some(replicas),
            datacenters: None,
            leader_datacenter: None,
        };
        match pd.call(PdRequest::Schedule { request, dry_run: false }).await {
            Ok(_) => return,
            Err(error) => {
                tracing::warn!(%error, "cannot raise the replica count to {replicas} yet")
            }
        }
        tokio::time::sleep(GROW_PAUSE).await;
    }
}

/// Builds a store for the PD of `config`, after the cluster's PD has lost its own for good. Returns
/// a description of what was restored.
///
/// `maps` are copies of `node/map.json` from the directories of all surviving nodes; the newest is
/// used. No PD of the cluster may be running, the former one must never start again with its old
/// store, and this one's store must be empty. Start the node afterwards.
pub async fn recover_pd(
    config: &Config,
    maps: &[impl AsRef<Path>],
) -> Result<Vec<String>, StartError> {
    let invalid = |problem: &str| ConfigError::Invalid(vec![problem.to_owned()]);
    config.validate()?;
    certificates::check_present(config)?;
    let pd = config.for_pd().ok_or_else(|| invalid("there is no [pd] to recover"))?;
    let mut newest: Option<ClusterMap> = None;
    for path in maps.iter().map(AsRef::as_ref) {
        let map = read_map(path).map_err(|source| StartError::Map { path: path.into(), source })?;
        newest = newest.filter(|newest| newest.epoch >= map.epoch).or(Some(map));
    }
    let map = newest.ok_or_else(|| invalid("name the map.json of each surviving node"))?;
    Ok(flotilla_pd::recover(&pd, &map).await?)
}
