//! Polls the PDs of other clusters for their status, so the page can show links in both directions.
//!
//! Polling uses their RPC ports, where a PD of another cluster may read the status and do nothing
//! else. It runs only while the page is being viewed, about once a second. A slow peer affects
//! nothing here except its own entry on the page.

use super::overview::Source;
use bytes::Bytes;
use flotilla_base::threads::may_block;
use flotilla_net::tls::Tls;
use flotilla_net::transport::{Class, Client, Expect, kinds};
use flotilla_topology::api::{Call, PdRequest, PdResponse, PeerCluster, Response, Status};
use flotilla_topology::ids::{ClusterId, Role};
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::{Notify, watch};
use tokio::task::AbortHandle;

/// PDs of a cluster that are asked; more than ever share an etcd.
const PDS_MAX: usize = 8;

/// One question, all in all.
const DEADLINE: Duration = Duration::from_secs(3);

/// Pause between two queries of a peer.
const PAUSE: Duration = Duration::from_millis(900);

/// Somebody who opens the page waits this long for what is not known yet: a connection takes four round
/// trips, and the page must not begin with a complaint.
const FIRST_WAIT: Duration = Duration::from_millis(1_500);

/// An older answer is not shown: two questions in a row were in vain.
const OLD: Duration = Duration::from_secs(10);

/// The PDs of all other clusters.
pub(super) struct Peers {
    by_id: BTreeMap<ClusterId, Peer>,
}

struct Peer {
    wanted: Arc<Notify>,
    seen: watch::Receiver<Option<Seen>>,
    task: AbortHandle,
}

impl Drop for Peer {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// What was heard last.
#[derive(Clone)]
struct Seen {
    /// When that was, or when it was clear that nobody answers.
    at: Instant,
    /// The last answer, and when it came.
    status: Option<(Instant, Arc<Status>)>,
    /// Why there is no newer one.
    error: Option<String>,
}

impl Seen {
    fn is_new(&self) -> bool {
        self.at.elapsed() < OLD
    }
}

impl Peers {
    /// `pds` are the rpc addresses of each cluster's PDs.
    pub(super) fn new(pds: &BTreeMap<ClusterId, Vec<String>>, tls: &Tls) -> Peers {
        let peer = |(id, addresses): (&ClusterId, &Vec<String>)| {
            let expect = Expect { cluster: *id, role: Role::Pd, name: None };
            let dial = |address: &String| Client::new(address.clone(), tls, expect.clone());
            let pds = addresses.iter().take(PDS_MAX).map(dial).collect();
            let wanted = Arc::new(Notify::new());
            let (sender, seen) = watch::channel(None);
            let task = tokio::spawn(look(pds, Arc::clone(&wanted), sender)).abort_handle();
            (*id, Peer { wanted, seen, task })
        };
        Peers { by_id: pds.iter().map(peer).collect() }
    }

    /// What is known of a peer; asks for more.
    pub(super) async fn source(&self, cluster: &PeerCluster) -> Source {
        let mut source = Source {
            id: cluster.id,
            name: cluster.name.clone(),
            asked: true,
            age_seconds: 0.0,
            error: None,
            status: None,
        };
        let Some(peer) = self.by_id.get(&cluster.id) else {
            source.asked = false;
            source.error =
                Some("not in this PD's topology file, so its PD is not queried".to_owned());
            return source;
        };
        peer.wanted.notify_one();
        let mut seen = peer.seen.clone();
        // An error of this wait is a wait that took too long: then what is known is nothing.
        let is_new = |seen: &Option<Seen>| seen.as_ref().is_some_and(Seen::is_new);
        let _ = tokio::time::timeout(FIRST_WAIT, seen.wait_for(is_new)).await;
        let Some(seen) = peer.seen.borrow().clone().filter(Seen::is_new) else {
            source.error = Some("its PD does not respond: check it or the network".to_owned());
            return source;
        };
        source.error = seen.error;
        if let Some((at, status)) = seen.status.filter(|(at, _)| at.elapsed() < OLD) {
            source.age_seconds = at.elapsed().as_secs_f64();
            source.status = Some((*status).clone());
        }
        source
    }
}

/// Asks whenever somebody wants to know.
async fn look(pds: Vec<Client>, wanted: Arc<Notify>, seen: watch::Sender<Option<Seen>>) {
    loop {
        wanted.notified().await;
        let answer = ask(&pds).await;
        let at = Instant::now();
        let (status, error) = match answer {
            Ok(status) => (Some((at, Arc::new(status))), None),
            Err(error) => {
                let last = seen.borrow().as_ref().and_then(|last| last.status.clone());
                (last, Some(error))
            }
        };
        seen.send_replace(Some(Seen { at, status, error }));
        tokio::time::sleep(PAUSE).await;
    }
}

/// All at once, so that one that is dead does not hide the one that leads.
pub(crate) async fn ask(pds: &[Client]) -> Result<Status, String> {
    let mut answers: FuturesUnordered<_> = pds.iter().map(ask_one).collect();
    let mut error = "no address of its PD is known".to_owned();
    while let Some(answer) = answers.next().await {
        match answer {
            Ok(status) => return Ok(status),
            Err(why) => error = why,
        }
    }
    Err(error)
}

/// What the PD at `address` says of its cluster.
pub(super) async fn status_at(
    address: &str,
    cluster: ClusterId,
    tls: &Tls,
) -> Result<Status, String> {
    let expect = Expect { cluster, role: Role::Pd, name: None };
    ask_one(&Client::new(address.to_owned(), tls, expect)).await
}

async fn ask_one(pd: &Client) -> Result<Status, String> {
    let failed = |why: &dyn std::fmt::Display| format!("its PD at {}: {why}", pd.addr());
    let call = serde_json::to_vec(&Call::new(PdRequest::Status)).map_err(|error| failed(&error))?;
    let answer = pd.call(Class::Bulk, kinds::PD_CALL, Bytes::from(call), DEADLINE).await;
    let unreadable = || failed(&"cannot parse the response; it may run a different version");
    let answer = answer.map_err(|error| failed(&error.without_address(pd.addr())))?;
    let response = may_block(|| serde_json::from_slice(&answer));
    let response: Response = response.map_err(|_| unreadable())?;
    match &response.answer {
        PdResponse::NotLeader { .. } => Err(failed(&"not the leader")),
        PdResponse::Refused { reason } => Err(failed(reason)),
        _ => response.into_status().ok_or_else(unreadable),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::driver::encode;
    use flotilla_net::tls::issue::Authority;
    use flotilla_net::transport::{ReplyTo, Server, Service};
    use flotilla_topology::api::ClusterMap;
    use flotilla_topology::ids::Identity;
    use tokio::net::TcpListener;

    const WEST: ClusterId = ClusterId(2);

    struct Says(PdResponse);

    impl Service for Says {
        fn call(&self, _: &Identity, _: u16, _: Bytes, reply: ReplyTo) {
            reply.send(Ok(encode(&self.0)));
        }
    }

    fn status() -> Status {
        let map = ClusterMap::new(WEST, "west");
        flotilla_topology::api::ClusterStatus {
            map,
            replicas: vec![],
            links: vec![],
            problems: vec![],
            health: None,
        }
        .into()
    }

    fn west() -> PeerCluster {
        PeerCluster { id: WEST, name: "west".into(), ..PeerCluster::default() }
    }

    #[tokio::test]
    async fn who_was_not_asked_for_long_is_not_called_silent() {
        let seen = |at| Seen { at, status: Some((at, Arc::new(status()))), error: None };
        let (sender, receiver) = watch::channel(Instant::now().checked_sub(2 * OLD).map(seen));
        let wanted = Arc::new(Notify::new());
        let asked = Arc::clone(&wanted);
        let task = tokio::spawn(async move {
            asked.notified().await;
            sender.send_replace(Some(seen(Instant::now())));
            std::future::pending::<()>().await;
        });
        let peer = Peer { wanted, seen: receiver, task: task.abort_handle() };
        let source = Peers { by_id: [(WEST, peer)].into() }.source(&west()).await;
        assert!(source.status.is_some(), "{:?}", source.error);
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn one_that_is_dead_does_not_hide_the_one_that_leads() {
        let authority = Authority::create("peers", 1).unwrap();
        let tls = |cluster, name: &str| {
            authority.tls(Identity { cluster, role: Role::Pd, name: name.into() }).unwrap()
        };
        let answers = [
            PdResponse::NotLeader { leader: None },
            PdResponse::Status { status: Box::new(status().cluster) },
        ];
        // It takes connections and says nothing.
        let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut addresses = vec![silent.local_addr().unwrap().to_string()];
        let mut servers = Vec::new();
        for answer in answers {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            addresses.push(listener.local_addr().unwrap().to_string());
            let of_west = tls(WEST, "pd");
            let service = Arc::new(Says(answer));
            servers.push(Server::serve(listener, &of_west, |_| true, service).unwrap());
        }
        let peers = Peers::new(&[(WEST, addresses)].into(), &tls(ClusterId(1), "pd"));
        let west = west();
        let began = Instant::now();
        while peers.source(&west).await.status.is_none() {
            assert!(began.elapsed() < DEADLINE, "it waits for the silent one");
        }
        let north = PeerCluster { id: ClusterId(3), ..west };
        let source = peers.source(&north).await;
        assert!(!source.asked && source.error.is_some(), "no address of it is known");
    }
}
