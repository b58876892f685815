//! `flotilla node`: runs a storage node, as a cluster member or standalone.

pub(crate) mod bind;
mod repair;
mod security;

use crate::exit::Exit;
use crate::serve::reload::Reloader;
use crate::serve::{self, Stop, report};
use clap::Args;
use flotilla_base::threads;
use flotilla_node::config::{ApiConfig, Config, Scheduling};
use flotilla_node::{Node, Settings, StartError};
use std::io::Write;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::ExitCode;

/// What `flotilla node` takes.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub struct NodeArgs {
    #[command(subcommand)]
    command: Option<repair::Command>,
    /// Path of the TOML configuration file.
    #[arg(long, required_unless_present = "standalone", conflicts_with = "standalone")]
    config: Option<PathBuf>,
    /// Run a single self-contained node: no PD, no certificates, one replica per group.
    #[arg(long, requires = "dir")]
    standalone: bool,
    /// Data directory of a standalone node.
    #[arg(long, requires = "standalone")]
    dir: Option<PathBuf>,
    /// Plain RESP port of a standalone node. The Redis Cluster port is PORT+1 and the metrics port
    /// PORT+2.
    #[arg(long, default_value_t = 7379, requires = "standalone",
        value_parser = clap::value_parser!(u16).range(1..=65533))]
    port: u16,
    /// Number of Raft groups of a standalone node's database 0, 1 to 64, fixed when the data
    /// directory is created. With more than one, keys that are used together need one hash tag.
    /// Default: the directory's existing number, or 1 for a new directory.
    #[arg(long, requires = "standalone", value_parser = clap::value_parser!(u32).range(1..=64))]
    partitions: Option<u32>,
    /// Port of a standalone node's HTTP API; 0 picks a free one. Default: PORT+30000, or a free
    /// port if that is taken or is no ephemeral port.
    #[arg(long, requires = "standalone", conflicts_with = "config")]
    api_port: Option<u16>,
    /// Do not open the HTTP API of a standalone node.
    #[arg(long, requires = "standalone", conflicts_with_all = ["api_port", "config"])]
    no_api: bool,
    /// Port at which a standalone node answers as a Redis Sentinel. Default: none.
    #[arg(long, requires = "standalone", conflicts_with = "config",
        value_parser = clap::value_parser!(u16).range(1..))]
    sentinel_port: Option<u16>,
    /// The version that a standalone node reports, for clients that insist on one. Default: 7.2.4.
    #[arg(long, value_name = "X.Y.Z", requires = "standalone", conflicts_with = "config")]
    redis_version: Option<String>,
    #[command(flatten)]
    bind: bind::BindArgs,
    #[command(flatten)]
    security: security::SecurityArgs,
}

/// Serves until it is told to end.
pub fn run(args: NodeArgs, other_copies: repair::OtherCopies) -> anyhow::Result<ExitCode> {
    serve::keep_files_private();
    if let Some(command) = args.command {
        return repair::run(command, other_copies);
    }
    let (settings, standalone) = match (&args.config, args.dir) {
        (Some(file), _) => (Settings::load(file).map_err(Exit::usage)?, false),
        (None, Some(dir)) => {
            let config = args.security.apply(Config::standalone(dir, args.port));
            let api = standalone_api(args.port, args.api_port, args.no_api);
            let config = Config { partitions: args.partitions, api, ..config };
            let mut settings = args.bind.apply(config);
            settings.options.sentinel_port = args.sentinel_port;
            settings.options.redis_version = args.redis_version;
            (settings, true)
        }
        (None, None) => return Err(Exit::usage("pass --config, or --standalone and --dir")),
    };
    serve::metric_help::install();
    let reloader = Reloader::new(args.config.as_deref())?;
    report::node(&settings).log(args.config.as_deref());
    if settings.config.scheduling == Scheduling::Batch {
        threads::schedule_as_batch(); // where it is not to be had, nothing is lost but speed
    }
    let runtime = serve::runtime(settings.config.threads)?;
    runtime.block_on(async {
        let mut stop = Stop::listen()?;
        reloader.spawn()?;
        let dir = settings.config.dir.clone();
        let scheme = if settings.config.client_tls.is_some() { "https" } else { "http" };
        let node = tokio::select! {
            signal = stop.asked() => {
                tracing::info!(signal, "stopped during startup");
                return Ok(ExitCode::SUCCESS);
            }
            node = Node::start_from(settings, standalone) => node.map_err(explain)?,
        };
        if standalone {
            let at = node.addresses();
            // Standard output may be a file on a full disk, which must not stop the node.
            let mut out = std::io::stdout();
            let _ = writeln!(
                out,
                "Flotilla node at {} (cluster port {}, metrics {}); data in {}",
                at.resp,
                at.cluster_resp,
                at.http,
                dir.display()
            );
            if let Some(address) = node.api_address() {
                let _ = writeln!(out, "HTTP API at {scheme}://{address}");
            }
        }
        let damage = tokio::select! {
            signal = stop.asked() => {
                tracing::info!(signal, "stopping");
                stop.leave(node.shutdown()).await;
                return Ok(ExitCode::SUCCESS);
            }
            damage = node.damaged() => damage,
        };
        tokio::select! {
            () = node.shutdown() => Err(if standalone { damage.into() } else { start_again() }),
            _ = stop.asked() => Ok(ExitCode::SUCCESS),
        }
    })
}

fn standalone_api(resp_port: u16, api_port: Option<u16>, is_off: bool) -> ApiConfig {
    let mut api = ApiConfig::default();
    match api_port {
        Some(port) => api.listen = Some(format!("127.0.0.1:{port}")),
        None if is_off => {}
        None => api = ApiConfig::beside(resp_port),
    }
    api
}

/// Executes this program again in the same process, which then sets the damaged stores aside and
/// rebuilds its replicas. That needs no supervisor. Returns only if it fails.
fn start_again() -> anyhow::Error {
    tracing::warn!("restarting to rebuild the replicas of this node");
    let error = match std::env::current_exe() {
        Ok(program) => std::process::Command::new(program).args(std::env::args_os().skip(1)).exec(),
        Err(error) => error,
    };
    anyhow::anyhow!(
        "cannot restart to rebuild the damaged replicas ({error}): start the node again"
    )
}

fn explain(error: StartError) -> anyhow::Error {
    match error {
        StartError::Config(_)
        | StartError::Identity(_)
        | StartError::Clients(_)
        | StartError::Tls(_)
        | StartError::WrongCertificate { .. }
        | StartError::Listen { .. } => Exit::usage_chain(error.into()),
        error => error.into(),
    }
}

#[cfg(test)]
mod tests {
    use flotilla_node::Settings;
    use flotilla_topology::Topology;
    use std::path::PathBuf;

    /// Each is right by itself, and together they are one cluster.
    #[test]
    fn the_examples_hold() {
        // Not `env!`: two checkouts may share what is built.
        let root = PathBuf::from(std::env::var_os("CARGO_MANIFEST_DIR").unwrap());
        let file = |name| root.join("examples").join(name);
        let Settings { config: node, options, .. } = Settings::load(&file("node.toml")).unwrap();
        assert!(options.protected_mode);
        let syncer = flotilla_syncer::Config::load(&file("syncer.toml")).unwrap();
        let mut pd = flotilla_pd::Settings::load(&file("pd.toml")).unwrap().config;
        assert_eq!((node.cluster, syncer.cluster), (pd.cluster, pd.cluster));
        assert_eq!((&node.pd, &syncer.pd), (&vec![pd.listen.rpc.clone()], &node.pd));

        pd.topology = Some(file("topology.toml"));
        let settings = pd.settings().unwrap();
        assert!(settings.datacenters.contains(&node.datacenter));
        assert!(settings.datacenters.contains(&syncer.datacenter));
        let topology = std::fs::read_to_string(file("topology.toml")).unwrap();
        let topology = Topology::parse(&topology).unwrap();
        let ours = topology.cluster(pd.cluster).unwrap();
        let link = syncer.advertise.unwrap().link;
        assert!(ours.syncers.contains(&link), "{link} is not in {:?}", ours.syncers);
        let port = |address: &str| address.rsplit_once(':').unwrap().1.to_owned();
        for cluster in &topology.clusters {
            assert!(cluster.pd.iter().all(|address| port(address) == port(&pd.listen.rpc)));
            assert!(cluster.syncers.iter().all(|address| port(address) == port(&link)));
        }
    }
}
