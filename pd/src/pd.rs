//! A running PD: wires together the store, the driver, and the RPC and HTTP ports.

use crate::config::{Config, Options, Settings, StoreConfig};
use crate::definitions::Definitions;
use crate::driver::{Driver, DriverHandle, Fatal};
use crate::heartbeat::Heartbeat;
use crate::server::{PdService, is_welcome};
use crate::standby::service::ReturnService;
use crate::standby::{Standby, keeper};
use crate::state::durable::{CHANGES_MAX, Durable};
use crate::state::recover::recovered;
use crate::store::Store;
use crate::store::embedded::EmbeddedStore;
use crate::store::etcd::EtcdStore;
use crate::time_series::Recorder;
use crate::web::{Web, guard};
use flotilla_base::config::ConfigError;
use flotilla_net::http::{Http, install_metrics, ready_route};
use flotilla_net::subjects::{self, Subjects};
use flotilla_net::tls::{Tls, TlsError};
use flotilla_net::transport::Server;
use flotilla_topology::api::ClusterMap;
use flotilla_topology::ids::{Identity, Role};
use futures::future::BoxFuture;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tokio_util::sync::{CancellationToken, DropGuard};

/// How long [`recover`] waits for the store: with etcd another PD may lead.
const RECOVER_WAIT: Duration = Duration::from_secs(30);

/// Why a PD cannot be started.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The configuration or the topology file.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The certificates cannot be loaded.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The certificate is of somebody else.
    #[error(
        "the certificate is for {certificate}, but the configuration is for \
         flotilla://{cluster}/pd/{name}: they must match"
    )]
    Identity {
        /// Who the certificate names.
        certificate: String,
        /// Cluster by the configuration.
        cluster: u8,
        /// Name by the configuration.
        name: String,
    },
    /// A port cannot be bound.
    #[error(
        "cannot listen on {address} ({key}): {source}; use another address or stop the process \
         that holds it"
    )]
    Listen {
        /// The key of the configuration.
        key: &'static str,
        /// The configured address.
        address: String,
        /// The underlying error.
        source: io::Error,
    },
    /// The store, which may be another cluster's, damaged or in use.
    #[error("{0}")]
    Store(String),
}

/// A running PD. Dropping it stops it without ceremony.
pub struct Pd {
    rpc: Server,
    http: Option<Http>,
    recorder: Arc<Recorder>,
    standby: Standby,
    /// Woken when the thread of the automatic return has ended.
    keeper: tokio::sync::oneshot::Receiver<()>,
    /// Taken when it ended: a task can be awaited once.
    driver: Option<JoinHandle<Result<(), Fatal>>>,
    stop: CancellationToken,
    _guard: DropGuard,
}

impl Pd {
    /// Starts a PD. With the embedded store it leads when this returns; with etcd it may follow.
    pub async fn start(config: Config) -> Result<Pd, StartError> {
        Pd::start_from(config.into()).await
    }

    /// As [`Pd::start_from`], with the settings in two parts.
    pub async fn start_with(config: Config, options: Options) -> Result<Pd, StartError> {
        Pd::start_from(Settings { config, options }).await
    }

    /// As [`Pd::start`], with the keys that [`Config`] lacks.
    pub async fn start_from(settings: Settings) -> Result<Pd, StartError> {
        install_metrics();
        Pd::open_boxed(settings, true).await
    }

    /// As [`Pd::start`], inside another program: installs no metrics recorder, and opens
    /// `listen.http` only `with_http`.
    pub async fn start_embedded(config: Config, with_http: bool) -> Result<Pd, StartError> {
        Pd::start_embedded_from(config.into(), with_http).await
    }

    /// As [`Pd::start_embedded`], with the keys that [`Config`] lacks.
    pub async fn start_embedded_from(
        settings: Settings,
        with_http: bool,
    ) -> Result<Pd, StartError> {
        Pd::open_boxed(settings, with_http).await
    }

    /// Boxed, so that the future is compiled here and not again in every crate that awaits it.
    fn open_boxed(
        settings: Settings,
        with_http: bool,
    ) -> BoxFuture<'static, Result<Pd, StartError>> {
        Box::pin(Pd::open(settings, with_http))
    }

    async fn open(settings: Settings, with_http: bool) -> Result<Pd, StartError> {
        let Settings { config, options } = &settings;
        config.validate()?;
        let state_settings = config.settings()?;
        let tls = Tls::load(&config.tls)?;
        let identity = tls.identity();
        if (identity.cluster, identity.role, &identity.name)
            != (config.cluster, Role::Pd, &config.name)
        {
            return Err(StartError::Identity {
                certificate: identity.to_string(),
                cluster: config.cluster.0,
                name: config.name.clone(),
            });
        }
        let listen = |source| StartError::Listen {
            key: "listen.rpc",
            address: config.listen.rpc.clone(),
            source,
        };
        let listener = TcpListener::bind(&config.listen.rpc).await.map_err(listen)?;
        let me = match &config.advertise {
            Some(address) => address.clone(),
            None => listener.local_addr().map_err(listen)?.to_string(),
        };
        let store = open_store(config, me.clone())?;
        let stop = CancellationToken::new();
        let directory = state_settings.voters.directory.clone();
        let (owner, driver) = Driver::new(state_settings, store, stop.clone());
        crate::voting::start_gossip(&directory, &driver, &tls, &stop);
        let leading = driver.clone();
        let subjects = subjects::follow(move || Subjects {
            map: leading.view().map(|view| view.map.clone()),
            ..Subjects::default()
        });
        tokio::spawn(stop.clone().run_until_cancelled_owned(subjects));
        let recorder = Recorder::start(config, driver.clone(), &tls, &stop)?;
        let standby = Standby::new(driver.clone(), &tls, config.dir.clone(), config.other_pds()?);
        let returns = ReturnService::new(driver.clone(), tls.clone());
        let (follows, others) = (options.follow_definitions, config.other_pds()?);
        let definitions = Definitions::new(follows, me, others, (driver.clone(), tls.clone()));
        let parts = (recorder.clone(), definitions.clone(), returns);
        let service = PdService::new(config.cluster, driver.clone(), parts, stop.clone());
        let service = Arc::new(service);
        let cluster = config.cluster;
        let welcome = move |peer: &Identity| is_welcome(cluster, peer);
        let rpc = Server::serve(listener, &tls, welcome, service).map_err(listen)?;
        let shared = config.store != StoreConfig::Embedded;
        let heartbeat = Heartbeat::new(driver.clone(), tls.clone(), shared);
        let http = match with_http {
            true => {
                Some(open_http(&settings, &driver, &tls, &recorder, Arc::clone(&heartbeat)).await?)
            }
            false => None,
        };
        tokio::spawn(stop.clone().run_until_cancelled_owned(heartbeat.run()));
        tokio::spawn(stop.clone().run_until_cancelled_owned(definitions.run()));
        let no_thread = |error| StartError::Store(format!("cannot start a thread: {error}"));
        let mut pd = Pd {
            keeper: keeper::start(standby.clone(), stop.clone()).map_err(no_thread)?,
            rpc,
            http,
            recorder,
            standby,
            driver: Some(tokio::spawn(owner.run())),
            _guard: stop.clone().drop_guard(),
            stop,
        };
        if config.store == StoreConfig::Embedded {
            pd.wait_to_lead(&driver).await?;
        }
        tracing::info!(
            name = config.name, rpc = %pd.rpc_addr(), http = %pd.http_addr(), "PD is up"
        );
        Ok(pd)
    }

    /// The access with which this PD brings its cluster back after an automatic failover.
    pub fn standby(&self) -> Standby {
        self.standby.clone()
    }

    /// Where the rpc port listens.
    pub fn rpc_addr(&self) -> SocketAddr {
        self.rpc.local_addr()
    }

    /// Where the page is; `0.0.0.0:0` if this PD has no HTTP port.
    pub fn http_addr(&self) -> SocketAddr {
        self.http.as_ref().map_or(SocketAddr::from(([0; 4], 0)), Http::local_addr)
    }

    /// Waits until this PD cannot go on, and says why; never returns otherwise. The process should
    /// end then.
    pub async fn failed(&mut self) -> String {
        let Some(driver) = &mut self.driver else { return std::future::pending().await };
        let ended = driver.await;
        self.driver = None;
        match ended {
            Ok(Err(fatal)) => fatal.to_string(),
            // Only `stop` ends it well, and that consumes the PD.
            Ok(Ok(())) => std::future::pending().await,
            Err(error) => format!("PD's driver task failed: {error}"),
        }
    }

    /// Gives up the lead, answers who waits, and closes both ports.
    pub async fn shutdown(self) {
        self.stop.cancel();
        if let Some(driver) = self.driver
            && let Ok(Err(fatal)) = driver.await
        {
            tracing::error!("{fatal}");
        }
        let _ = self.keeper.await;
        self.rpc.shutdown().await;
        if let Some(http) = self.http {
            http.shutdown().await;
        }
        self.recorder.save().await;
    }

    async fn wait_to_lead(&mut self, driver: &DriverHandle) -> Result<(), StartError> {
        let mut view = driver.watch();
        tokio::select! {
            reason = self.failed() => Err(StartError::Store(reason)),
            // The sender lives in the driver: its end is told by the other branch.
            Ok(_) = view.wait_for(Option::is_some) => Ok(()),
        }
    }
}

/// Makes a store of a node's map when PD's own is lost, and tells what that means, for people. The store must
/// be empty and no PD may run.
pub async fn recover(config: &Config, map: &ClusterMap) -> Result<Vec<String>, StartError> {
    config.validate()?;
    let failed = |error: &dyn std::fmt::Display| StartError::Store(error.to_string());
    let (durable, lines) = recovered(map, &config.settings()?).map_err(|e| failed(&e))?;
    let me = config.advertise.as_ref().unwrap_or(&config.listen.rpc);
    let store = open_store(config, me.clone())?;
    let reign = tokio::time::timeout(RECOVER_WAIT, store.campaign())
        .await
        .map_err(|_| {
            failed(&"another PD is the leader, or etcd is not responding: stop all PDs first")
        })?
        .map_err(|e| failed(&e))?;
    if !store.load(&reign).await.map_err(|e| failed(&e))?.is_empty() {
        return Err(failed(
            &"the store is not empty: start PD with it, or move it away first if it is an old copy",
        ));
    }
    let mut changes = Durable::default().changes(&durable);
    // Whose it is comes last: of a store that was not written to its end no PD takes anything.
    changes.reverse();
    for some in changes.chunks(CHANGES_MAX) {
        store.commit(&reign, some.to_vec()).await.map_err(|e| failed(&e))?;
    }
    store.resign(reign).await;
    Ok(lines)
}

fn open_store(config: &Config, me: String) -> Result<Arc<dyn Store>, StartError> {
    Ok(match config.store.etcd() {
        None => {
            let dir = config.dir.join("store");
            std::fs::create_dir_all(&dir).map_err(|error| {
                StartError::Store(format!("cannot create {}: {error}", dir.display()))
            })?;
            Arc::new(
                EmbeddedStore::open(&dir).map_err(|error| StartError::Store(error.to_string()))?,
            )
        }
        Some((etcd, access)) => {
            access.options().map_err(|problem| ConfigError::Invalid(vec![problem]))?;
            let members = (etcd.endpoints.clone(), access);
            Arc::new(EtcdStore::new(members, config.cluster, me, etcd.lease_seconds))
        }
    })
}

async fn open_http(
    settings: &Settings,
    driver: &DriverHandle,
    tls: &Tls,
    recorder: &Arc<Recorder>,
    heartbeat: Arc<Heartbeat>,
) -> Result<Http, StartError> {
    let config = &settings.config;
    let web = Web::new(
        config.name.clone(),
        config.cluster,
        config.cluster_name.clone(),
        driver.clone(),
        recorder.clone(),
        &config.other_pds()?,
        tls,
    );
    let well = Arc::clone(&web);
    let address = &config.listen.http;
    let routes = guard::check_hosts(web.router(), settings);
    let routes = routes.merge(ready_route(move || heartbeat.readiness()));
    let http = Http::bind_embedded(address, move || well.health(), routes).await;
    http.map_err(|source| StartError::Listen {
        key: "listen.http",
        address: address.clone(),
        source,
    })
}
