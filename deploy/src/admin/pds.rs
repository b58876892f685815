//! How operator commands find and call the PDs.

use crate::admin::hints::Hints;
use crate::admin::nodes::load_tls;
use crate::admin::state::{ClientFiles, StateFile};
use crate::exit::Exit;
use clap::Args;
use flotilla_net::tls::TlsFiles;
use flotilla_procedures::clusters::{self, Clusters, Listed, plan_in, status_in};
use flotilla_topology::api::{PdRequest, PdResponse, Status};
use std::path::PathBuf;

/// How to reach and authenticate to the PD of the cluster to change (for a link, the sender).
#[derive(Debug, Args)]
pub struct Operator {
    /// Print what would happen without changing anything.
    #[arg(long)]
    pub dry_run: bool,
    /// State file that lists PDs and certificates: a demo's, or one like
    /// deploy/examples/clusters.json. Defaults to FLOTILLA_STATE unless --pd-rpc is given.
    #[arg(long, value_name = "FILE")]
    state: Option<PathBuf>,
    /// Cluster in the state file to change (for a link, the sending cluster). Required if the file
    /// lists more than one cluster besides the peer.
    #[arg(long, value_name = "NAME", conflicts_with = "pd_rpc")]
    cluster: Option<String>,
    /// RPC address (`host:port`) of a PD of the cluster to change; repeat for each PD.
    #[arg(long, value_name = "ADDR", conflicts_with = "state", requires_all = ["ca", "cert", "key"])]
    pd_rpc: Vec<String>,
    /// CA certificate.
    #[arg(long, value_name = "FILE", requires = "pd_rpc")]
    ca: Option<PathBuf>,
    /// Certificate with role `client` for the cluster to change (for a link, the sending cluster).
    #[arg(long, value_name = "FILE", requires = "pd_rpc")]
    cert: Option<PathBuf>,
    /// Private key for --cert.
    #[arg(long, value_name = "FILE", requires = "pd_rpc")]
    key: Option<PathBuf>,
}

/// All clusters of the state file.
pub fn clusters(state: Option<&PathBuf>) -> anyhow::Result<Clusters> {
    let none = || Exit::usage("no PD specified: pass --state FILE or set FLOTILLA_STATE");
    let file = StateFile::load(&StateFile::chosen(state).ok_or_else(none)?)?;
    let listed = file.clusters.into_iter().map(|cluster| Listed {
        id: cluster.id,
        name: cluster.name,
        pds: cluster.pd.into_iter().map(|pd| pd.rpc).collect(),
        client: cluster.client.map(|ClientFiles { ca, cert, key }| TlsFiles { ca, cert, key }),
    });
    Ok(Clusters { listed: listed.collect(), pd: None })
}

/// Prints what an operation does, or would do.
pub fn print_plan(lines: &[String], done: bool) {
    lines.iter().for_each(|line| println!("{line}"));
    if !done {
        println!("dry run: nothing was done");
    }
}

/// Asks the PDs of a cluster for an operation on a link or a namespace. Returns its lines, and
/// whether it was done.
pub async fn ask(
    addresses: Vec<String>,
    files: ClientFiles,
    request: PdRequest,
) -> anyhow::Result<(Vec<String>, bool)> {
    plan_in(clusters::call(addresses, load_tls(&files)?, request).await?)
}

/// Asks the PDs of a cluster for its status.
pub async fn status(addresses: Vec<String>, files: ClientFiles) -> anyhow::Result<Status> {
    status_in(clusters::call(addresses, load_tls(&files)?, PdRequest::Status).await?)
}

/// Asks the PDs of a cluster; what they refuse is an error.
pub async fn call(
    addresses: Vec<String>,
    files: ClientFiles,
    request: PdRequest,
) -> anyhow::Result<PdResponse> {
    Ok(clusters::call(addresses, load_tls(&files)?, request).await?.answer)
}

impl Operator {
    /// The file of `--state`.
    pub fn state(&self) -> Option<&PathBuf> {
        self.state.as_ref()
    }

    /// All clusters of the state file, unless the cluster was chosen without one.
    pub fn listed(&self) -> Option<Clusters> {
        self.pd_rpc.is_empty().then(|| clusters(self.state()).ok()).flatten()
    }

    /// Unless `--cluster` is given, selects the `known` cluster if the state file lists it, or else
    /// the first one of a demo.
    pub fn prefer(&mut self, known: Option<&str>) {
        let file = StateFile::chosen(self.state.as_ref()).map(|file| StateFile::load(&file));
        let (Some(Ok(file)), None) = (file, &self.cluster) else { return };
        let listed = file.clusters.iter().find(|cluster| Some(&*cluster.name) == known);
        let chosen = listed.or(file.clusters.first().filter(|_| file.demo.is_some()));
        self.cluster = chosen.map(|cluster| cluster.name.clone());
    }

    /// The addresses of the PDs to ask, the certificate to ask with, and the hints for their
    /// answers. The cluster is the one that `--cluster` names, or the only one besides `peer`.
    pub fn find(&self, peer: Option<&str>) -> anyhow::Result<(Vec<String>, ClientFiles, Hints)> {
        if let (Some(ca), Some(cert), Some(key)) = (&self.ca, &self.cert, &self.key) {
            let (ca, cert, key) = (ca.clone(), cert.clone(), key.clone());
            return Ok((self.pd_rpc.clone(), ClientFiles { ca, cert, key }, Hints::default()));
        }
        let Some(file) = StateFile::chosen(self.state.as_ref()) else {
            return Err(Exit::usage(
                "no PD specified: pass --state FILE, set FLOTILLA_STATE, or pass --pd-rpc with \
                 --ca, --cert and --key",
            ));
        };
        let file = StateFile::load(&file)?;
        let mut clusters = file.clusters.clone();
        let names: Vec<String> = clusters.iter().map(|cluster| cluster.name.clone()).collect();
        match &self.cluster {
            Some(name) => clusters.retain(|cluster| cluster.name == *name),
            None => clusters.retain(|one| {
                peer.is_none_or(|peer| one.name != peer && one.id.to_string() != peer)
            }),
        }
        let [cluster] = clusters.as_slice() else {
            let names = names.join(", ");
            return Err(Exit::usage(format!(
                "name the cluster to change with --cluster: one of {names}"
            )));
        };
        let Some(files) = cluster.client.clone() else {
            let name = &cluster.name;
            return Err(Exit::usage(format!(
                "the state file lists no client certificate for {name}"
            )));
        };
        let hints = Hints::new(self.state.as_ref(), &file, &cluster.name);
        Ok((cluster.pd.iter().map(|pd| pd.rpc.clone()).collect(), files, hints))
    }
}
