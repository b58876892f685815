//! Why a node did not start, and why it stopped.

use flotilla_base::config::ConfigError;
use flotilla_net::tls::TlsError;
use std::io;
use std::path::PathBuf;

/// A node cannot be set up or started. Its ports and its directory are free again.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// The configuration is invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// A certificate, its key or the authority's certificate does not exist.
    #[error(
        "{} is missing: create it with `issue_certificates`, or with `flotilla cert issue`",
        .0.display()
    )]
    NoCertificate(PathBuf),
    /// A certificate cannot be created or used.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The node cannot open its directory or a port, or PD refuses it.
    #[error(transparent)]
    Node(#[from] flotilla_node::StartError),
    /// The PD beside the node cannot open its store or a port.
    #[error("PD: {0}")]
    Pd(#[from] flotilla_pd::StartError),
    /// A saved cluster map cannot be read.
    #[error("cannot read the map in {}: {source}", path.display())]
    Map {
        /// The file.
        path: PathBuf,
        /// The underlying I/O error.
        source: io::Error,
    },
    /// The operating system could not start a thread.
    #[error("cannot start threads: {0}")]
    Threads(#[source] io::Error),
    /// The node failed while it was starting.
    #[error(transparent)]
    Stopped(#[from] StopError),
}

/// A node has stopped for another reason than that it was asked to, or not completely.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum StopError {
    /// It met an error at which a node process would exit, such as a failed write to its log.
    /// Start it again once the cause is gone.
    #[error("the node has failed: {0}")]
    Failed(String),
    /// It found its files damaged. When it is started again, a cluster member rebuilds its replicas
    /// from the other nodes, and a standalone node refuses until it is repaired.
    #[error("the node's files are damaged: {0}")]
    Damaged(String),
    /// It serves nothing, but a thread is stuck, probably on the disk, and keeps the directory
    /// locked.
    #[error("the node has stopped, but its directory is still in use")]
    DirectoryInUse,
}
