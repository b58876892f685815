//! The state file: lists the processes and addresses of running clusters, for tools and tests.
//!
//! The demo writes one; operators write their own. Every command that queries or changes clusters
//! reads it. It is replaced atomically, so a reader sees either the old or the new version.

use crate::exit::Exit;
use flotilla_base::files;
use flotilla_net::tls::TlsFiles;
use flotilla_procedures::clusters::Listed;
use flotilla_topology::ids::ClusterId;
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};

/// The variable that names the file for commands that are not given one.
pub const VARIABLE: &str = "FLOTILLA_STATE";

/// All of it. A file that is written by hand needs the clusters with their names, ids, the internal ports of
/// their PDs, and a certificate: see `deploy/examples/clusters.json`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateFile {
    /// All clusters.
    pub clusters: Vec<ClusterState>,
    /// The demo that runs them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub demo: Option<DemoState>,
}

/// A cluster.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterState {
    /// Cluster name, which `--cluster` selects.
    pub name: String,
    /// Its storage servers.
    #[serde(default)]
    pub nodes: Vec<NodeState>,
    /// Its placement drivers.
    pub pd: Vec<PdState>,
    /// Its syncers.
    #[serde(default)]
    pub syncers: Vec<SyncerState>,
    /// Cluster id.
    pub id: ClusterId,
    /// The certificate with which commands ask its internal ports. Paths may be relative to the file.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub client: Option<ClientFiles>,
}

impl ClusterState {
    /// What commands need in order to call it.
    pub fn listed(&self) -> Listed {
        Listed {
            id: self.id,
            name: self.name.clone(),
            pds: self.pd.iter().map(|pd| pd.rpc.clone()).collect(),
            client: self.client.clone().map(TlsFiles::from),
        }
    }
}

/// A certificate for the command line, PEM files.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClientFiles {
    /// Trusted certificate authorities. `client` is optional, but every RPC needs it. Its paths may
    /// be relative to the state file. Required in `client`.
    pub ca: PathBuf,
    /// Certificate with the role `client` for this cluster. Required in `client`.
    pub cert: PathBuf,
    /// Private key of that certificate. Required in `client`.
    pub key: PathBuf,
}

impl From<ClientFiles> for TlsFiles {
    fn from(ClientFiles { ca, cert, key }: ClientFiles) -> TlsFiles {
        TlsFiles { ca, cert, key }
    }
}

/// A storage server.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeState {
    /// Name of the node.
    pub name: String,
    /// Datacenter of the node.
    pub datacenter: String,
    /// Process id of the node.
    pub pid: u32,
    /// Address of the node's plain port.
    pub resp: String,
    /// Address of the node's cluster port.
    pub cluster_resp: String,
    /// HTTP address of the node.
    pub http: String,
    /// Address of the node's [HTTP API](http-api.md). Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub api: Option<String>,
    /// Address of the node's Sentinel port. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sentinel: Option<String>,
    /// Address of the node's forwarding port. Default: none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub forwarding: Option<String>,
    /// RPC address of the node.
    pub rpc: String,
    /// Log file of the node.
    pub log: PathBuf,
}

/// A placement driver or a witness.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct PdState {
    /// Name of the PD. Default: empty.
    pub name: String,
    /// Datacenter of the PD. Default: empty.
    pub datacenter: String,
    /// Process id of the PD. Default: 0.
    pub pid: u32,
    /// HTTP address of that PD. If it is set, read-only commands query it instead of the RPC port.
    /// Default: empty.
    ///
    /// Empty where only its own machine reaches that port.
    pub http: String,
    /// RPC address of a PD. Commands that change the cluster need it. The array `pd` itself is
    /// required. Default: empty.
    pub rpc: String,
    /// Log file of the PD. Default: empty.
    pub log: PathBuf,
}

/// A syncer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SyncerState {
    /// Name of the syncer.
    pub name: String,
    /// Datacenter of the syncer.
    pub datacenter: String,
    /// Process id of the syncer.
    pub pid: u32,
    /// HTTP address of the syncer.
    pub http: String,
    /// RPC address of the syncer.
    pub rpc: String,
    /// Link address of the syncer, bypassing the emulated network.
    pub link: String,
    /// Log file of the syncer.
    pub log: PathBuf,
}

/// The demo that runs the clusters.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DemoState {
    /// Process id of the demo.
    pub pid: u32,
    /// `async`, `stretched` or `plain`.
    pub mode: String,
    /// Directory of the demo.
    pub dir: PathBuf,
    /// Socket to which `flotilla demo-ctl` sends commands.
    pub control: PathBuf,
    /// Its witness, if it runs one.
    ///
    /// * `name`: Name of the witness. `demo.witness` exists only with `--witness`. Default: empty.
    /// * `datacenter`: Datacenter of the witness. Default: empty.
    /// * `pid`: Process id of the witness. Default: 0.
    /// * `http`: HTTP address of the witness. Default: empty.
    /// * `rpc`: RPC address of the witness, bypassing the emulated network. Default: empty.
    /// * `log`: Log file of the witness. Default: empty.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub witness: Option<PdState>,
}

impl StateFile {
    /// Reads the file and resolves certificate paths relative to it.
    pub fn load(path: &Path) -> anyhow::Result<StateFile> {
        let shown = path.display();
        let text = flotilla_base::config::read_text(path).map_err(|error| {
            let cause = std::error::Error::source(&error).unwrap_or(&error);
            Exit::usage(format!("cannot read the state file {shown}: {cause}; is the demo ready?"))
        })?;
        let mut state: StateFile = serde_json::from_str(&text)
            .map_err(|error| Exit::usage(format!("{shown} is not a state file: {error}")))?;
        let beside = path.parent().unwrap_or(Path::new(""));
        for files in state.clusters.iter_mut().filter_map(|cluster| cluster.client.as_mut()) {
            for file in [&mut files.ca, &mut files.cert, &mut files.key] {
                *file = beside.join(flotilla_base::config::expand_home(file.clone()));
            }
        }
        Ok(state)
    }

    /// The file that a command is to read: that which it was given, or else that which the environment names.
    pub fn chosen(given: Option<&PathBuf>) -> Option<PathBuf> {
        let named = || std::env::var_os(VARIABLE).filter(|file| !file.is_empty());
        given.cloned().or_else(|| named().map(PathBuf::from))
    }

    /// Replaces the file atomically.
    pub fn save(&self, path: &Path) -> std::io::Result<()> {
        let json = serde_json::to_string_pretty(self)? + "\n";
        files::replace_with_mode(path, json.as_bytes(), 0o666)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_saved_is_loaded_and_replaces_what_was_there() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("state.json");
        let cluster = ClusterState {
            name: "east".into(),
            nodes: vec![],
            pd: vec![],
            syncers: vec![],
            id: ClusterId(1),
            client: None,
        };
        let mut state = StateFile { clusters: vec![cluster], demo: None };
        state.save(&path).unwrap();
        state.clusters[0].name = "west".into();
        state.save(&path).unwrap();
        assert_eq!(StateFile::load(&path).unwrap(), state);
        let files = std::fs::read_dir(dir.path()).unwrap().count();
        assert_eq!(files, 1, "nothing is left beside it");
    }

    #[test]
    fn the_example_names_pds_and_a_certificate_beside_it() {
        let crate_dir = PathBuf::from(std::env::var_os("CARGO_MANIFEST_DIR").unwrap());
        let dir = crate_dir.join("examples");
        let state = StateFile::load(&dir.join("clusters.json")).unwrap();
        for cluster in &state.clusters {
            assert!(!cluster.pd.is_empty() && cluster.pd.iter().all(|pd| !pd.rpc.is_empty()));
            assert_eq!(cluster.client.as_ref().unwrap().ca, dir.join("ca.pem"));
        }
    }
}
