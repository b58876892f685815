//! The certificates that a configuration needs, and how to issue them without the command line.

use crate::config::Config;
use crate::error::StartError;
use flotilla_net::tls::issue::{Authority, Request};
use flotilla_net::tls::{Tls, expiry_warning};
use flotilla_topology::ids::Role;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// As with `flotilla cert authority`.
const AUTHORITY_DAYS: u32 = 3650;
const WARN_INTERVAL: Duration = Duration::from_secs(24 * 3600);

/// Only a node that runs PD gets more than the right to act for itself.
fn roles(config: &Config) -> &'static [Role] {
    match config.pd {
        Some(_) => &[Role::Node, Role::Pd, Role::Client],
        None => &[Role::Node],
    }
}

/// Issues the certificates that the node of `config` lacks, for a year, into its
/// `raft.certificates`. Returns the new certificate files. Blocks, and overwrites nothing.
///
/// `authority` is the directory of the cluster's certificate authority, which is created if it does
/// not exist. No node reads it. Its key lets anyone into the cluster, so keep it off the nodes'
/// machines, and copy to each only that node's directory.
///
/// Every node gets `ca.pem`, `node-NAME.pem` and `node-NAME.key`. One that runs PD also gets such a
/// pair for `pd-NAME`, and one for `client-NAME`, which raises the replica count and also serves
/// the command line. `flotilla cert issue` writes the same files. A node logs a warning on each of
/// a certificate's last 30 days.
pub fn issue_certificates(
    config: &Config,
    authority: impl AsRef<Path>,
) -> Result<Vec<PathBuf>, StartError> {
    config.validate()?;
    let Some(raft) = &config.raft else { return Ok(Vec::new()) };
    let (dir, mut issued) = (authority.as_ref(), Vec::new());
    for role in roles(config) {
        let files = raft.tls(*role);
        if files.cert.exists() {
            Tls::load(&files)?;
            continue;
        }
        if !dir.join("ca.pem").exists() {
            Authority::create("Flotilla authority", AUTHORITY_DAYS)?.save(dir)?;
        }
        let request = Request::of(raft.identity(*role));
        issued.push(Authority::load(dir)?.issue_files(&request, &raft.certificates)?.cert);
    }
    Ok(issued)
}

/// Logs daily which certificates expire soon. A node process leaves that to its HTTP port, which an
/// embedded node need not have.
pub(crate) async fn warn_of_expiry(config: Config) {
    let Some(raft) = &config.raft else { return };
    loop {
        tokio::time::sleep(WARN_INTERVAL).await;
        for line in roles(&config).iter().filter_map(|role| expiry_warning(&raft.tls(*role).cert)) {
            tracing::warn!("{line}");
        }
    }
}

/// Names the first file that a node needs and lacks.
pub(crate) fn check_present(config: &Config) -> Result<(), StartError> {
    let Some(raft) = &config.raft else { return Ok(()) };
    let mut files = roles(config).iter().flat_map(|role| raft.tls(*role).paths());
    // A file that cannot be examined gets a better error when it is read.
    let missing = files.find(|file| file.try_exists().is_ok_and(|exists| !exists));
    missing.map_or(Ok(()), |file| Err(StartError::NoCertificate(file)))
}
