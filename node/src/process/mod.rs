//! The storage node process: opens the data directory, joins the cluster, hosts the groups that the
//! map assigns to it, serves clients and other processes, and shuts down gracefully.

mod access;
mod activity;
mod archives;
mod audit;
mod backlog;
mod checkpoints;
mod cluster_port;
mod definitions;
mod disk;
mod drain;
mod embedding;
mod forwarding;
mod group_metrics;
mod groups;
mod holds;
mod home_lease;
mod host;
mod identity;
mod integrity;
mod local_expiry;
mod logs;
mod maintenance;
mod member;
mod mesh;
mod report;
mod security;
mod standalone;
mod takeover_log;

pub use embedding::Embedding;
pub use integrity::repair::{Repair, repair};

use crate::config::{Config, Options, Settings};
use crate::kv::Kv;
use crate::process::access::{Access, ApiPort};
use crate::process::disk::Disk;
use crate::process::groups::GroupKeeper;
use crate::process::integrity::Integrity;
use crate::process::member::Member;
use crate::router::{FORWARD_DEADLINE, Router, RoutingTable};
use crate::rpc::{self, NodeService};
use crate::server::discovery::{Following, Persona};
use crate::server::{ClientPort, Server, ServerConfig, ServerConfigError};
use flotilla_base::config::ConfigError;
use flotilla_base::threads::NodeThreads;
use flotilla_engine::rocks::EngineError;
use flotilla_group::sync::home::peer_nodes::ExtraPort;
use flotilla_net::http::Http;
use flotilla_net::tls::{Tls, TlsError};
use flotilla_net::transport;
use flotilla_raft::log::LogError;
use flotilla_raft::{Pace, RaftGroups};
use flotilla_topology::api::NodeAddresses;
use flotilla_topology::ids::Role;
use futures::future::BoxFuture;
use identity::{DirectoryIdentity, IdentityError};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio_util::sync::CancellationToken;

/// How long commands in flight may take to finish at shutdown. Writes get until the deadline for
/// their leader's reply ([`FORWARD_DEADLINE`]).
const CLIENT_GRACE: Duration = Duration::from_secs(2);

/// The address that a node publishes for a port that it has not opened.
const CLOSED: &str = "0.0.0.0:0";

/// Why a node cannot start. Each message is one line that says what to do.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The configuration is invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The data directory is not this node's.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// The limits for clients contradict each other.
    #[error(transparent)]
    Clients(#[from] ServerConfigError),
    /// The certificates cannot be used.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The certificate is another process's.
    #[error("the certificate is for {found}, not for node `{name}` of cluster {cluster}")]
    WrongCertificate {
        /// The identity in the certificate.
        found: String,
        /// The configured node name.
        name: String,
        /// The configured cluster id.
        cluster: flotilla_topology::ids::ClusterId,
    },
    /// The data cannot be opened.
    #[error(transparent)]
    Engine(#[from] EngineError),
    /// The log cannot be opened.
    #[error(transparent)]
    Log(#[from] LogError),
    /// The stores may have lost acknowledged writes, and this process cannot rebuild them.
    #[error(
        "{cause}. Acknowledged writes may be lost: `flotilla node repair {arguments}` shows what a \
         repair would drop"
    )]
    Damaged {
        /// The file and what is wrong with it.
        cause: String,
        /// The arguments that name this node's data directory.
        arguments: String,
    },
    /// A file beside the stores cannot be read or written.
    #[error("cannot use {dir}: {source}")]
    Directory {
        /// Path of the data directory.
        dir: String,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// An address cannot be listened on.
    #[error("cannot listen on {address} ({what}): {source}")]
    Listen {
        /// The address that could not be bound.
        address: String,
        /// The key in `listen` that gave the address.
        what: &'static str,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// PD rejected this node's registration.
    #[error("PD refuses this node: {0}")]
    Refused(String),
    /// The operating system could not start a thread.
    #[error("cannot start threads: {0}")]
    Threads(#[source] io::Error),
}

/// A running node.
pub struct Node {
    addresses: NodeAddresses,
    keeper: Arc<GroupKeeper>,
    integrity: Arc<Integrity>,
    server: Server,
    access: Access,
    rpc: Option<transport::Server>,
    http: Option<Http>,
    stop: CancellationToken,
    threads: NodeThreads,
}

impl Node {
    /// Starts a cluster member or a standalone node. Returns once its ports are open; groups start
    /// in the background as the map assigns them.
    pub async fn start(config: Config, standalone: bool) -> Result<Node, StartError> {
        Node::start_from(config.into(), standalone).await
    }

    /// As [`Node::start_from`], with the settings in two parts.
    pub async fn start_with(
        config: Config,
        options: Options,
        standalone: bool,
    ) -> Result<Node, StartError> {
        Node::start_from(Settings { config, options }, standalone).await
    }

    /// As [`Node::start`], with the keys that [`Config`] lacks.
    pub async fn start_from(settings: Settings, standalone: bool) -> Result<Node, StartError> {
        // This comes first, because a metric handle that is taken earlier records nothing.
        flotilla_net::http::install_metrics();
        Node::start_in(settings, standalone, None).await
    }

    /// Boxed, so that the future is compiled here and not again in every crate that awaits it.
    fn start_in(
        settings: Settings,
        standalone: bool,
        embedding: Option<&Embedding>,
    ) -> BoxFuture<'_, Result<Node, StartError>> {
        let disk = Disk::of(&settings.config);
        Box::pin(async move {
            Node::open(settings, standalone, embedding).await.map_err(|error| disk.explain(error))
        })
    }

    async fn open(
        settings: Settings,
        standalone: bool,
        embedding: Option<&Embedding>,
    ) -> Result<Node, StartError> {
        settings.validate(standalone)?;
        let (settings, open_files) = fit_to_host(settings);
        let config = &settings.config;
        let disk = Disk::of(config);
        disk.make_room_to_start();
        let identity = open_directory(config, standalone)?;
        let tls = load_tls(config, standalone)?;
        let client_tls = security::client_tls(config)?;
        let integrity = open_checked(config, standalone).await?;
        // The directory is locked by now, so `flotilla user --dir` cannot run concurrently.
        let users = security::open_users(&settings, tls.as_ref()).await?;
        let (engine, logs) = (integrity.engine.clone(), integrity.logs.clone());
        let threads = start_threads(&settings, embedding)?;
        let raft_handle = threads.raft();
        logs.call_back_on(&raft_handle);
        let routes = new_routing_table(&settings, tls.clone(), &threads);
        routes.backups.attach(&engine, &logs, standalone);
        if !standalone {
            checkpoints::open(&settings, &routes)?;
            let dir = config.dir.display().to_string();
            let detours = routes.forwarding.detours.load(&config.dir);
            detours.map_err(|source| StartError::Directory { dir, source })?;
        }
        let raft = RaftGroups::default();
        let router = Router::new(routes.clone(), config);
        let server = Server::with_users(router.clone(), server_config(config), users.clone())?;
        let api_port = ApiPort::bind(config, client_tls.clone()).await?;
        let server = server.with_tls(client_tls).on(threads.workers());
        if let Some(version) = &settings.options.redis_version {
            server.report_version(version);
        }
        server.change_settings(|values| settings.options.set_run_time(values));
        let activity = Arc::new(activity::Activity::new(&routes, &logs, server.observer()));
        let extra_ports = start_discovery(&server, &settings).await?;
        let forwarder = start_forwarding(&server, &settings, &router).await?;
        let (resp, cluster_resp) = listen_for_clients(&server, config, &routes).await?;
        let rpc = match &tls {
            Some(tls) => {
                let others = rpc_service(&routes, &raft, &router, &integrity);
                let (routes, observer) = (routes.clone(), server.observer());
                let others = Arc::new(audit::AuditService { others, routes, server: observer });
                let service = Arc::new(forwarding::ForwardingService {
                    others: Arc::new(activity::ActivityService::around(others, activity.clone())),
                    router: forwarder.clone(),
                    clients: server.direct(),
                });
                let server = bind_rpc(config, tls, service, &raft_handle).await?;
                server.limit_connections(open_files.incoming);
                Some(server)
            }
            None => None,
        };
        let stop = CancellationToken::new();
        if let Some(router) = forwarder {
            tokio::spawn(stop.clone().run_until_cancelled_owned(router.follow_detours()));
        }
        raft.park_idle(&raft_handle, stop.clone());
        let keeper = GroupKeeper::new(config, routes.clone(), raft, engine, logs, raft_handle);
        keeper.integrity.get_or_init(|| integrity.clone());
        if standalone || embedding.is_some() {
            routes.update_disks(|disks| disks.fixed_reserve = Some(config.limits.disk_reserve));
        }
        disk.watch(&keeper, &router, stop.clone());
        if let Some(embedding) = embedding {
            embedding.attach(&keeper, &integrity);
        }
        keeper.keep_format(config.dir.clone(), identity.level()).await;
        integrity.clone().scrub(routes.clone(), stop.clone());
        let handlers = http_routes(&keeper, &settings.options, &api_port, &stop);
        let http = bind_http(&config.listen.http, keeper.clone(), handlers).await?;
        let addresses = NodeAddresses {
            resp,
            cluster_resp,
            rpc: rpc.as_ref().map(|rpc| rpc.local_addr().to_string()).unwrap_or_default(),
            http: http.as_ref().map_or(CLOSED.to_owned(), |http| http.local_addr().to_string()),
        };
        let member = Member {
            config,
            addresses: &addresses,
            identity: &identity,
            keeper: &keeper,
            extra_ports,
        };
        let mut own_pd = None;
        if standalone {
            member.serve_standalone(&integrity, &stop)?;
        } else if let Some(tls) = &tls {
            own_pd = Some(member.join_cluster(tls, users.clone(), &stop).await?);
        }
        if let Some(warning) = settings.warning_without_password() {
            let warn = security::warn_while_unprotected(users, warning, own_pd.clone());
            tokio::spawn(stop.clone().run_until_cancelled_owned(warn));
        }
        if let Some(pd) = own_pd.clone() {
            tokio::spawn(
                stop.clone().run_until_cancelled_owned(audit::send(server.observer(), pd)),
            );
        }
        report::start_activity(&keeper, activity, &stop);
        let access = Access::start(config, api_port, (&server, &router, &keeper), own_pd);
        report::start(config, &keeper, &router, server.activity(), &stop);
        checkpoints::keep_trimming(&routes, &stop);
        maintenance::start(config, keeper.clone(), stop.clone());
        tracing::info!(
            node = %config.name, datacenter = %config.datacenter, resp = %addresses.resp,
            cluster_resp = %addresses.cluster_resp, http = %addresses.http, "node started"
        );
        Ok(Node { addresses, keeper, integrity, server, access, rpc, http, stop, threads })
    }

    /// The addresses that the node listens on.
    pub fn addresses(&self) -> &NodeAddresses {
        &self.addresses
    }

    /// The address of the HTTP API, if it is on.
    pub fn api_address(&self) -> Option<std::net::SocketAddr> {
        self.access.api_address()
    }

    /// Typed access to the namespace `default`, with all rights and without a login.
    pub fn kv(&self) -> Kv {
        self.access.kv()
    }

    /// Returns once the node has found its stores damaged and has stopped all its replicas. It
    /// still forwards commands. A cluster member rebuilds the replicas after its next start.
    pub async fn damaged(&self) -> StartError {
        self.integrity.halted(&self.keeper.routes).await
    }

    /// Shuts down gracefully: transfers leaderships, stops accepting commands, and flushes the
    /// applied state to disk.
    pub async fn shutdown(self) {
        self.close_boxed().await;
    }

    /// Boxed for the same reason as [`Node::start_in`].
    fn close_boxed(self) -> BoxFuture<'static, ()> {
        Box::pin(self.close())
    }

    async fn close(mut self) {
        self.keeper.monitor.note_stopping();
        self.keeper.hand_over().await;
        let commands = self.server.shutdown(CLIENT_GRACE, FORWARD_DEADLINE);
        self.access.shutdown(commands, CLIENT_GRACE).await;
        // A leadership may have returned meanwhile: other nodes still see this one as alive, and it
        // may be the preferred leader.
        self.keeper.hand_over().await;
        self.stop.cancel();
        if let Some(rpc) = self.rpc.take() {
            drain::close_rpc(&self.keeper.routes, rpc).await;
        }
        self.keeper.stop().await;
        if let Some(http) = self.http.take() {
            http.shutdown().await;
        }
        self.threads.stop().await;
        let engine = self.keeper.engine.clone();
        let _ = tokio::task::spawn_blocking(move || engine.finish()).await; // a panic has been reported
        self.integrity.close();
        tracing::info!("node stopped");
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

/// Sizes the process's compaction pool, and lowers the limits to what the machine allows.
fn fit_to_host(settings: Settings) -> (Settings, host::OpenFiles) {
    flotilla_engine::background::set_compactions(settings.compaction_threads());
    host::warn_about_the_machine();
    let (config, open_files) = host::fit(settings.config);
    (Settings { config, ..settings }, open_files)
}

fn open_directory(config: &Config, standalone: bool) -> Result<DirectoryIdentity, IdentityError> {
    let partitions =
        if standalone { standalone::partitions_wanted(config) } else { config.partitions };
    identity::open(&config.dir, config.cluster, &config.name, partitions)
}

fn load_tls(config: &Config, standalone: bool) -> Result<Option<Tls>, StartError> {
    let Some(files) = config.tls.as_ref().filter(|_| !standalone) else { return Ok(None) };
    let tls = Tls::load(files)?;
    let found = tls.identity();
    let wanted = (config.cluster, Role::Node, config.name.as_str());
    if (found.cluster, found.role, found.name.as_str()) != wanted {
        return Err(StartError::WrongCertificate {
            found: found.to_string(),
            name: config.name.clone(),
            cluster: config.cluster,
        });
    }
    Ok(Some(tls))
}

async fn open_checked(config: &Config, standalone: bool) -> Result<Arc<Integrity>, StartError> {
    let config = config.clone();
    let opened = tokio::task::spawn_blocking(move || Integrity::open(&config, standalone));
    opened.await.map_err(|error| StartError::Threads(io::Error::other(error)))?
}

fn start_threads(
    settings: &Settings,
    embedding: Option<&Embedding>,
) -> Result<NodeThreads, StartError> {
    if let Some(embedding) = embedding {
        return Ok(embedding.threads());
    }
    NodeThreads::start_with_raft(settings.config.command_threads(), settings.raft_threads())
        .map_err(StartError::Threads)
}

fn new_routing_table(
    settings: &Settings,
    tls: Option<Tls>,
    threads: &NodeThreads,
) -> Arc<RoutingTable> {
    let config = &settings.config;
    let routes = RoutingTable::new(
        config.name.clone(),
        config.datacenter.clone(),
        config.cluster,
        tls,
        threads.raft(),
        threads.workers(),
        Pace::new(config.raft.catch_up_bytes_per_second),
    );
    // By 0, so that the series exists before any replica has had to catch up.
    metrics::counter!("flotilla_raft_catch_up_sent_bytes_total").increment(0);
    routes.set_script_time_limit(settings.lua_time_limit());
    routes.forwarding.options.get_or_init(|| crate::router::forwarding::ForwardingOptions {
        needs_home: settings.options.forwarding_needs_home,
        wait: settings.options.forwarding_wait,
        while_returning: settings.options.forwarding_while_returning,
    });
    routes.quorum_reads.get_or_init(|| settings.options.quorum_reads);
    if let Some(keys) = settings.options.cluster_port_keys {
        routes.cluster_port.configured.get_or_init(|| keys);
    }
    routes
}

fn server_config(config: &Config) -> ServerConfig {
    let limits = &config.limits;
    let defaults = ServerConfig::default();
    let mut requests = defaults.limits;
    requests.bulk_bytes = limits.value_bytes_max.max(limits.key_bytes_max);
    requests.args = limits.arguments_max;
    ServerConfig {
        clients_max: limits.connections_max,
        limits: requests,
        output_bytes_max: limits.output_bytes_max,
        clients_memory_max: limits.clients_memory_max,
        ..defaults
    }
}

/// Sets how clients follow a home, and opens the ports for Sentinel clients.
async fn start_discovery(
    server: &Server,
    settings: &Settings,
) -> Result<Vec<(ExtraPort, u16)>, StartError> {
    let Options { sentinel_port, sentinel_replica_port, cluster_follows_home, .. } =
        settings.options;
    server.follow_homes(Following {
        sentinel: sentinel_port.is_some(),
        cluster: cluster_follows_home,
        lists_candidates: settings.options.sentinel_lists_candidates,
        abstains_after: settings.options.sentinel_abstains_after,
        hides_command: settings.options.hide_sentinel_command,
    });
    let mut bound = Vec::new();
    for (what, port, persona, extra) in [
        ("sentinel_port", sentinel_port, Persona::Sentinel, ExtraPort::Sentinel),
        (
            "sentinel_replica_port",
            sentinel_replica_port,
            Persona::Replica,
            ExtraPort::SentinelReplica,
        ),
    ] {
        let Some(port) = port else { continue };
        let address = beside_plain_port(&settings.config, port);
        let local = server.listen_as(ClientPort::Plain, persona, &address).await;
        let local = local.map_err(|source| StartError::Listen { address, what, source })?;
        bound.push((extra, local.port()));
    }
    Ok(bound)
}

/// Opens the forwarding port if the node has one, and then returns the router.
async fn start_forwarding(
    server: &Server,
    settings: &Settings,
    router: &Arc<Router>,
) -> Result<Option<Arc<Router>>, StartError> {
    let Some(port) = settings.options.forwarding_port else { return Ok(None) };
    let (address, what) = (beside_plain_port(&settings.config, port), "forwarding_port");
    let local = server.listen_forwarding(router.clone(), &address).await;
    let local = local.map_err(|source| StartError::Listen { address, what, source })?;
    tracing::info!(address = %local, "the forwarding port is open");
    Ok(Some(router.clone()))
}

/// The address of another port on the host of `listen.resp`.
fn beside_plain_port(config: &Config, port: u16) -> String {
    let host = config.listen.resp.rsplit_once(':').map_or("", |(host, _)| host);
    format!("{host}:{port}")
}

/// Opens the RESP ports. Returns the addresses of the plain port and the cluster port.
async fn listen_for_clients(
    server: &Server,
    config: &Config,
    routes: &RoutingTable,
) -> Result<(String, String), StartError> {
    let listen = &config.listen;
    let resp = listen_on(server, ClientPort::Plain, &listen.resp).await?;
    let cluster_resp = listen_on(server, ClientPort::Cluster, &listen.cluster_resp).await?;
    listen_as_replica(server, config, routes).await?;
    Ok((resp, cluster_resp))
}

async fn listen_on(
    server: &Server,
    client_port: ClientPort,
    address: &str,
) -> Result<String, StartError> {
    let what = match client_port {
        ClientPort::Plain => "resp",
        ClientPort::Cluster => "cluster_resp",
    };
    if address.is_empty() {
        return Ok(CLOSED.to_owned());
    }
    match server.listen(client_port, address).await {
        Ok(local) => Ok(local.to_string()),
        Err(source) => Err(StartError::Listen { address: address.to_owned(), what, source }),
    }
}

/// The routes of the HTTP port besides health and metrics.
fn http_routes(
    keeper: &Arc<GroupKeeper>,
    options: &Options,
    api_port: &ApiPort,
    stop: &CancellationToken,
) -> axum::Router {
    let ready = keeper.clone();
    flotilla_net::http::ready_route(move || ready.readiness())
        .merge(api_port.routes())
        .merge(report::serving::route(keeper.clone()))
        .merge(report::availability::routes(keeper.clone(), options, stop.clone()))
}

async fn bind_http(
    address: &str,
    keeper: Arc<GroupKeeper>,
    routes: axum::Router,
) -> Result<Option<Http>, StartError> {
    if address.is_empty() {
        return Ok(None);
    }
    let failed = |source| StartError::Listen { address: address.to_owned(), what: "http", source };
    Http::bind_embedded(address, move || keeper.health(), routes).await.map(Some).map_err(failed)
}

async fn listen_as_replica(
    server: &Server,
    config: &Config,
    routes: &RoutingTable,
) -> Result<(), StartError> {
    let Some(port) = config.replica_port else { return Ok(()) };
    let host = config.listen.cluster_resp.rsplit_once(':').map_or("", |(host, _)| host);
    let address = format!("{host}:{port}");
    let local = server.listen_as(ClientPort::Cluster, Persona::Node, &address).await;
    let local =
        local.map_err(|source| StartError::Listen { address, what: "replica_port", source })?;
    routes.replica_ports.set(&config.name, Some(local.port()));
    Ok(())
}

fn rpc_service(
    routes: &Arc<RoutingTable>,
    raft: &RaftGroups,
    router: &Arc<Router>,
    stores: &Integrity,
) -> Arc<dyn transport::Service> {
    let service = NodeService::new(routes.clone(), raft.clone(), Handle::current());
    let service = logs::LogService::around(service, routes, (&stores.engine, &stores.logs));
    definitions::DefinitionService::around(service, routes, router)
}

async fn bind_rpc(
    config: &Config,
    tls: &Tls,
    service: Arc<dyn transport::Service>,
    runtime: &Handle,
) -> Result<transport::Server, StartError> {
    let (address, cluster) = (config.listen.rpc.clone(), config.cluster);
    let failed =
        |source| StartError::Listen { address: config.listen.rpc.clone(), what: "rpc", source };
    let tls = tls.clone();
    runtime
        .spawn(async move {
            transport::Server::bind(address, &tls, rpc::allows(cluster), service).await
        })
        .await
        .map_err(|error| failed(io::Error::other(error)))?
        .map_err(failed)
}
