//! Gives a starting node its map: PD's, or one that a standalone node makes itself.

use super::groups::{self, GroupKeeper};
use super::identity::DirectoryIdentity;
use super::integrity::Integrity;
use super::{StartError, cluster_port, home_lease, security, standalone};
use crate::config::Config;
use crate::users::Users;
use flotilla_group::sync::home::peer_nodes::ExtraPort;
use flotilla_net::pd_client::PdClient;
use flotilla_net::tls::Tls;
use flotilla_topology::api::{NodeAddresses, NodeInfo};
use std::io;
use std::sync::Arc;
use tokio_util::sync::CancellationToken;

/// A node whose stores and ports are open, and that hosts no group yet.
pub(super) struct Member<'a> {
    pub(super) config: &'a Config,
    pub(super) addresses: &'a NodeAddresses,
    pub(super) identity: &'a DirectoryIdentity,
    pub(super) keeper: &'a Arc<GroupKeeper>,
    pub(super) extra_ports: Vec<(ExtraPort, u16)>,
}

impl Member<'_> {
    /// Hosts all groups itself, until `stop`.
    pub(super) fn serve_standalone(
        self,
        integrity: &Integrity,
        stop: &CancellationToken,
    ) -> Result<(), StartError> {
        let Member { config, addresses, identity, keeper, extra_ports } = self;
        let mut map = standalone::map(config, addresses, identity.partitions());
        for (extra, port) in extra_ports {
            extra.register(port, &mut map.nodes[0]);
        }
        // Exports identify a standalone node by its directory id, because all such nodes share one
        // cluster id and name.
        map.directories.insert(config.name.clone(), identity.directory);
        integrity.admit_added(standalone::database_replicas()).map_err(|e| unusable(config, e))?;
        standalone::serve(map, &keeper.routes, keeper, stop.clone());
        Ok(())
    }

    /// Registers with PD, and follows its map and its users until `stop`.
    pub(super) async fn join_cluster(
        self,
        tls: &Tls,
        users: Arc<Users>,
        stop: &CancellationToken,
    ) -> Result<PdClient, StartError> {
        let Member { config, addresses, identity, keeper, extra_ports } = self;
        let mut info = node_info(config, addresses);
        for (extra, port) in extra_ports {
            extra.register(port, &mut info);
        }
        let cache = config.dir.join("map.json");
        let pd = PdClient::new(config.pd.clone(), tls.clone()).with_map_file(cache);
        let pd = pd.with_own_process_id();
        cluster_port::start(&config.dir, pd.map().as_deref(), &keeper.routes, stop)
            .map_err(|e| unusable(config, e))?;
        security::follow_users(users, pd.clone(), keeper.clone(), stop.clone());
        keeper.routes.follow_awaited(pd.clone(), &config.dir, stop);
        groups::join(keeper.clone(), pd.clone(), info, identity.directory, stop.clone()).await?;
        home_lease::start(config, keeper.clone(), tls.clone(), stop);
        let fences = super::mesh::watch_fences(keeper.clone(), pd.clone());
        tokio::spawn(stop.clone().run_until_cancelled_owned(fences));
        Ok(pd)
    }
}

fn unusable(config: &Config, source: io::Error) -> StartError {
    StartError::Directory { dir: config.dir.display().to_string(), source }
}

/// The node's registration with PD: its advertised addresses, with port 0 replaced by the port that
/// was bound.
fn node_info(config: &Config, bound: &NodeAddresses) -> NodeInfo {
    let with_ports = |addresses: &NodeAddresses| crate::config::with_bound_ports(addresses, bound);
    NodeInfo {
        name: config.name.clone(),
        datacenter: config.datacenter.clone(),
        addresses: config.advertise.as_ref().map_or_else(|| bound.clone(), with_ports),
        advertise: config
            .advertise_to
            .iter()
            .map(|(to, it)| (to.clone(), with_ports(it)))
            .collect(),
        alive: true,
    }
}
