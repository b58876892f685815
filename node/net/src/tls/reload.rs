//! Reloads certificates, keys and authorities whose files have changed.
//!
//! Contents are compared rather than times, which copies preserve and swapped links hide. A set of
//! files is adopted whole or not at all, and open connections are not affected.

use super::{TlsError, read};
use parking_lot::Mutex;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::PathBuf;
use std::sync::Weak;
use std::time::Duration;

/// Changed files must stay the same for this long: the first certificates of a bundle that is
/// still being written would be valid by themselves.
const SETTLE: Duration = Duration::from_millis(200);

/// Something that was built from PEM files.
pub(super) trait Reloadable: Send + Sync {
    /// Switches to these contents of its files, or changes nothing.
    fn adopt(&self, pems: &[Vec<u8>]) -> Result<(), TlsError>;
}

struct Watched {
    target: Weak<dyn Reloadable>,
    files: Vec<PathBuf>,
    /// The hash of the contents in use.
    active: u64,
    /// Why the files cannot be used, as last logged.
    failure: Option<String>,
}

static WATCHED: Mutex<Vec<Watched>> = Mutex::new(Vec::new());

fn hash(pems: &[Vec<u8>]) -> u64 {
    let mut hasher = DefaultHasher::new();
    pems.hash(&mut hasher);
    hasher.finish()
}

pub(super) fn read_all(files: &[PathBuf]) -> Result<Vec<Vec<u8>>, TlsError> {
    files.iter().map(|file| read(file)).collect()
}

/// Reloads `target`, which was built from `pems`, from its files until it is dropped.
pub(super) fn watch(target: Weak<dyn Reloadable>, files: Vec<PathBuf>, pems: &[Vec<u8>]) {
    let mut all = WATCHED.lock();
    all.retain(|watched| watched.target.strong_count() > 0);
    all.push(Watched { target, files, active: hash(pems), failure: None });
}

/// Reloads every set of certificate files of this process that has changed. Blocks.
pub fn reload_certificates() {
    let mut all = WATCHED.lock();
    all.retain(|watched| watched.target.strong_count() > 0);
    if all.is_empty() {
        return;
    }
    let reloaded = all.iter_mut().map(Watched::check).filter(|reloaded| *reloaded).count();
    let failing = all.iter().any(|watched| watched.failure.is_some());
    metrics::counter!("flotilla_certificate_reloads_total").increment(reloaded as u64);
    metrics::gauge!("flotilla_certificate_reload_failing").set(u8::from(failing));
}

impl Watched {
    /// Logs what happens, and returns whether new contents were adopted. A failure is retried by
    /// every call: a certificate may only be not valid yet.
    fn check(&mut self) -> bool {
        let outcome = self.reload();
        let failure = outcome.as_ref().err().map(ToString::to_string);
        let files = &self.files;
        match (&outcome, &failure) {
            (Ok(true), _) => tracing::info!(?files, "reloaded the certificates"),
            (_, Some(cause)) if failure != self.failure => {
                tracing::error!(?files, "the previous certificates stay in use: {cause}");
            }
            _ => {}
        }
        self.failure = failure;
        outcome.unwrap_or(false)
    }

    fn reload(&mut self) -> Result<bool, TlsError> {
        let pems = read_all(&self.files)?;
        let Some(target) = self.target.upgrade().filter(|_| hash(&pems) != self.active) else {
            return Ok(false);
        };
        std::thread::sleep(SETTLE);
        if read_all(&self.files)? != pems {
            return Ok(false);
        }
        target.adopt(&pems)?;
        self.active = hash(&pems);
        Ok(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tls::Tls;
    use crate::tls::issue::{Authority, Request};
    use rustls::{ClientConfig, ServerConfig};
    use std::sync::Arc;
    use tokio_rustls::{TlsAcceptor, TlsConnector};

    async fn connects(client: &Arc<ClientConfig>, server: &Arc<ServerConfig>) -> bool {
        let (near, far) = tokio::io::duplex(1 << 16);
        let dialed = TlsConnector::from(client.clone()).connect(Tls::server_name(), near);
        let (dialed, accepted) =
            tokio::join!(dialed, TlsAcceptor::from(server.clone()).accept(far));
        dialed.is_ok() && accepted.is_ok()
    }

    #[tokio::test]
    async fn configurations_in_use_follow_the_files_and_survive_bad_ones() {
        let [old, new] = ["old", "new"].map(|name| Authority::create(name, 400).unwrap());
        let request = |name| Request::of(format!("flotilla://1/node/{name}").parse().unwrap());
        let dir = tempfile::tempdir().unwrap();
        let files = old.issue_files(&request("a"), dir.path()).unwrap();
        let own = Tls::load(&files).unwrap();
        let (server, client) = (own.server(), own.client());
        let peers = [&old, &new].map(|ca| ca.tls(request("b").identity).unwrap());
        let works = async |peer: &Tls| {
            (connects(&peer.client(), &server).await, connects(&client, &peer.server()).await)
        };
        let install = |ca: &str, cert: &str, key: &str| {
            for (path, text) in files.paths().iter().zip([ca, cert, key]) {
                std::fs::write(path, text).unwrap();
            }
            reload_certificates();
        };
        let [next, other] = ["a", "c"].map(|name| new.issue(&request(name)).unwrap());
        let (ca, cert, key) = (new.cert_pem(), next.cert_pem.as_str(), next.key_pem.as_str());
        for (ca, cert, key) in [
            (ca, &cert[..cert.len() / 2], key),
            (ca, cert, other.key_pem.as_str()),
            (ca, other.cert_pem.as_str(), other.key_pem.as_str()),
            (old.cert_pem(), cert, key),
            ("", cert, key),
        ] {
            install(ca, cert, key);
            assert_eq!(
                (works(&peers[0]).await, works(&peers[1]).await),
                ((true, true), (false, false))
            );
        }
        install(&format!("\u{feff}{}", ca.replace('\n', "\r\n")), cert, key);
        assert_eq!(
            (works(&peers[0]).await, works(&peers[1]).await),
            ((false, false), (true, true))
        );
    }
}
