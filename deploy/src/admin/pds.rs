//! How operator commands find the PDs from their flags.

use crate::admin::hints::Hints;
use crate::admin::state::{ClusterState, StateFile};
use crate::dry_run;
use crate::exit::Exit;
use clap::Args;
use flotilla_net::tls::TlsFiles;
use flotilla_procedures::clusters::{Clusters, Listed, Pds};
use std::path::PathBuf;

/// How to reach and authenticate to the PD of the cluster to change (for a link, the sender).
#[derive(Debug, Clone, Args)]
pub struct Operator {
    /// Print what would happen without changing anything.
    #[arg(long)]
    pub dry_run: bool,
    /// State file that lists PDs and certificates: a demo's, or one like
    /// deploy/examples/clusters.json. Defaults to FLOTILLA_STATE unless --pd-rpc is given.
    #[arg(long, value_name = "FILE")]
    state: Option<PathBuf>,
    /// Cluster in the state file to use (for a link, the sending cluster). Required if the file
    /// lists more than one cluster besides the peer.
    #[arg(long, value_name = "NAME", conflicts_with = "pd_rpc")]
    cluster: Option<String>,
    /// RPC address (`host:port`) of a PD of the cluster to use; repeat for each PD.
    #[arg(long, value_name = "ADDR", conflicts_with = "state", requires_all = ["ca", "cert", "key"])]
    pd_rpc: Vec<String>,
    /// CA certificate.
    #[arg(long, value_name = "FILE", requires = "pd_rpc")]
    ca: Option<PathBuf>,
    /// Certificate with role `client` for the cluster to use (for a link, the sending cluster).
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
    Ok(clusters_in(&file))
}

/// Arguments of commands that read from clusters with an operator's certificate.
#[derive(Debug, Args)]
pub struct Reader {
    /// State file that lists PDs and certificates: a demo's, or one like
    /// deploy/examples/clusters.json. Defaults to FLOTILLA_STATE.
    #[arg(long, value_name = "FILE")]
    pub state: Option<PathBuf>,
    /// Show only this cluster, by name or id.
    #[arg(long, value_name = "CLUSTER")]
    cluster: Option<String>,
}

impl Reader {
    /// The name and the PDs of each cluster that the state file has a certificate for.
    pub fn all(&self) -> anyhow::Result<Vec<(String, Pds)>> {
        let all = clusters(self.state.as_ref())?.listed;
        let is_usable =
            |one: &&Listed| one.client.is_some() || all.iter().all(|it| it.client.is_none());
        all.iter().filter(is_usable).map(|one| Ok((one.name.clone(), one.to_pds()?))).collect()
    }

    /// The same for those that are to be shown.
    pub fn shown(&self) -> anyhow::Result<Vec<(String, Pds)>> {
        self.selected()?
            .map_or_else(|| self.all(), |one| Ok(vec![(one.name.clone(), one.to_pds()?)]))
    }

    /// The cluster that `--cluster` selects.
    pub fn selected(&self) -> anyhow::Result<Option<Listed>> {
        let Some(name) = &self.cluster else { return Ok(None) };
        let all = clusters(self.state.as_ref())?;
        let id = all.find(name)?;
        Ok(all.listed.into_iter().find(|one| one.id == id))
    }
}

fn clusters_in(file: &StateFile) -> Clusters {
    Clusters { listed: file.clusters.iter().map(ClusterState::listed).collect(), pd: None }
}

/// Prints what an operation does, or would do.
pub fn print_plan(lines: &[String], done: bool) {
    if !done {
        dry_run::announce();
    }
    lines.iter().for_each(|line| println!("{line}"));
    if !done {
        dry_run::conclude();
    }
}

impl Operator {
    /// The file of `--state`.
    pub fn state(&self) -> Option<&PathBuf> {
        self.state.as_ref()
    }

    /// The same options for another cluster of the state file.
    pub fn of_cluster(&self, name: &str) -> Operator {
        Operator { cluster: Some(name.to_owned()), ..self.clone() }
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

    /// The PDs to ask, and the hints for their answers. The cluster is the one that `--cluster`
    /// names, or the only one besides `peer`.
    pub fn find(&self, peer: Option<&str>) -> anyhow::Result<(Pds, Hints)> {
        if let (Some(ca), Some(cert), Some(key)) = (&self.ca, &self.cert, &self.key) {
            let certificate = TlsFiles { ca: ca.clone(), cert: cert.clone(), key: key.clone() };
            return Ok((Pds { addresses: self.pd_rpc.clone(), certificate }, Hints::default()));
        }
        self.find_in_file(self.cluster.as_deref(), peer)
    }

    /// The same for a cluster of the state file, whatever `--cluster` says.
    pub fn find_in_file(
        &self,
        name: Option<&str>,
        peer: Option<&str>,
    ) -> anyhow::Result<(Pds, Hints)> {
        let Some(file) = StateFile::chosen(self.state.as_ref()) else {
            return Err(Exit::usage(
                "no PD specified: pass --state FILE, set FLOTILLA_STATE, or pass --pd-rpc with \
                 --ca, --cert and --key",
            ));
        };
        let file = StateFile::load(&file)?;
        let clusters = clusters_in(&file);
        let cluster = clusters.choose(name, peer)?;
        Ok((cluster.to_pds()?, Hints::new(self.state.as_ref(), &file, &cluster.name)))
    }
}
