//! Host name lookups that outlast a slow or failing name server.
//!
//! Every dial looks its name up again, because addresses change. If that is slow or fails, the
//! last good addresses are used: TLS checks who answers there.

use parking_lot::Mutex;
use quick_cache::sync::Cache;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};
use tokio::sync::watch;

/// The wait for a name without known addresses. Each dead name server costs glibc 5 s.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(30);
/// The wait for a name that has known addresses. A longer lookup is logged.
const REFRESH_TIMEOUT: Duration = Duration::from_millis(500);
/// Names whose addresses are kept.
const NAMES_MAX: usize = 4_096;
/// Addresses that are kept of one name.
const ADDRESSES_MAX: usize = 16;

type Lookup = dyn Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync;

/// Runs at most one lookup for each name at a time, and remembers the results.
pub struct Resolver {
    lookup: Arc<Lookup>,
    names: Cache<String, Arc<Mutex<Name>>>,
}

#[derive(Default)]
struct Name {
    /// The result of the last lookup that succeeded.
    addresses: Vec<SocketAddr>,
    /// Why the last lookup failed.
    error: Option<String>,
    /// Dropped when the running lookup ends.
    running: Option<watch::Sender<()>>,
    /// The last lookup was slow or failed, and the log says so.
    warned: bool,
}

impl Resolver {
    /// The resolver of this process, which asks the operating system.
    pub fn system() -> &'static Resolver {
        static SYSTEM: LazyLock<Resolver> =
            LazyLock::new(|| Resolver::new(|name| Ok(name.to_socket_addrs()?.collect())));
        &SYSTEM
    }

    fn new(lookup: impl Fn(&str) -> io::Result<Vec<SocketAddr>> + Send + Sync + 'static) -> Self {
        Resolver { lookup: Arc::new(lookup), names: Cache::new(NAMES_MAX) }
    }

    /// The distinct addresses of `host:port`, in the name server's order.
    pub async fn resolve(&self, address: &str) -> io::Result<Vec<SocketAddr>> {
        if let Ok(literal) = address.parse() {
            return Ok(vec![literal]);
        }
        let name = self.names.get_or_insert_with(address, || io::Result::Ok(Arc::default()))?;
        let limit = if name.lock().addresses.is_empty() { LOOKUP_TIMEOUT } else { REFRESH_TIMEOUT };
        let mut running = self.start(address, &name)?;
        let ended = tokio::time::timeout(limit, running.changed()).await.is_ok();
        let name = name.lock();
        match &name.error {
            _ if !name.addresses.is_empty() => Ok(name.addresses.clone()),
            Some(error) if ended => Err(io::Error::other(format!("DNS lookup failed: {error}"))),
            _ => Err(io::Error::new(
                io::ErrorKind::TimedOut,
                format!("no DNS answer within {limit:?}: check the name servers"),
            )),
        }
    }

    /// Whether dials of `host:port` are waiting for its first addresses.
    pub(crate) fn is_waiting_for(&self, address: &str) -> bool {
        self.names.get(address).is_some_and(|name| {
            let name = name.lock();
            name.running.is_some() && name.addresses.is_empty()
        })
    }

    /// Starts a lookup unless one is running. It cannot be cancelled, so it has its own thread,
    /// which does not delay the shutdown of a runtime.
    fn start(&self, address: &str, name: &Arc<Mutex<Name>>) -> io::Result<watch::Receiver<()>> {
        let mut state = name.lock();
        if state.running.is_none() {
            let (lookup, address, name) = (self.lookup.clone(), address.to_owned(), name.clone());
            std::thread::Builder::new().name("dns".into()).spawn(move || {
                let start = Instant::now();
                let found = lookup(&address);
                name.lock().record(&address, found, start.elapsed());
            })?;
        }
        Ok(state.running.get_or_insert_default().subscribe())
    }
}

impl Name {
    fn record(&mut self, address: &str, found: io::Result<Vec<SocketAddr>>, took: Duration) {
        self.error = match found {
            Ok(found) if found.is_empty() => Some("the name has no address".to_owned()),
            Ok(found) => {
                let distinct =
                    found.iter().enumerate().filter(|(at, it)| !found[..*at].contains(it));
                self.addresses = distinct.map(|(_, it)| *it).take(ADDRESSES_MAX).collect();
                None
            }
            Err(error) => Some(error.to_string()),
        };
        let is_stale = self.error.is_some() && !self.addresses.is_empty();
        let is_faulty = is_stale || took > REFRESH_TIMEOUT;
        if is_faulty && !self.warned {
            tracing::warn!(
                address, ?took, error = self.error.as_deref(), using = ?self.addresses,
                "a DNS lookup was slow or failed: check the name servers"
            );
        }
        (self.warned, self.running) = (is_faulty, None);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::transport::CONNECT_TIMEOUT;
    use std::sync::mpsc;

    const NAME: &str = "pd.example:7400";

    fn at(port: u16) -> Vec<SocketAddr> {
        vec![([127, 0, 0, 1], port).into()]
    }

    /// A resolver each of whose lookups waits for one answer from the test.
    fn injected() -> (Resolver, mpsc::Sender<io::Result<Vec<SocketAddr>>>) {
        let (answer, answers) = mpsc::channel();
        let answers = Mutex::new(answers);
        (Resolver::new(move |_| answers.lock().recv().map_err(io::Error::other)?), answer)
    }

    #[tokio::test]
    async fn dials_share_a_lookup_that_outlasts_the_connect_timeout() {
        let (resolver, answer) = injected();
        let late = async {
            tokio::time::sleep(CONNECT_TIMEOUT + REFRESH_TIMEOUT).await;
            assert!(resolver.is_waiting_for(NAME));
            answer.send(Ok([at(1), at(1)].concat())).unwrap();
        };
        let (first, second, ()) =
            tokio::join!(resolver.resolve(NAME), resolver.resolve(NAME), late);
        assert_eq!([first.unwrap(), second.unwrap()], [at(1), at(1)]);
        assert!(!resolver.is_waiting_for(NAME));
    }

    #[tokio::test]
    async fn the_last_good_address_is_used_until_a_lookup_finds_another() {
        let (resolver, answer) = injected();
        assert_eq!(resolver.resolve("127.0.0.1:9").await.unwrap(), at(9));
        answer.send(Err(io::Error::other("SERVFAIL"))).unwrap();
        let error = resolver.resolve(NAME).await.unwrap_err();
        assert_eq!(error.to_string(), "DNS lookup failed: SERVFAIL");
        for found in [Ok(at(1)), Err(io::Error::other("SERVFAIL")), Ok(Vec::new())] {
            answer.send(found).unwrap();
            assert_eq!(resolver.resolve(NAME).await.unwrap(), at(1));
        }
        assert_eq!(resolver.resolve(NAME).await.unwrap(), at(1), "the lookup hangs");
        answer.send(Ok(at(2))).unwrap();
        assert_eq!(resolver.resolve(NAME).await.unwrap(), at(2));
    }
}
