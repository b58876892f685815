//! The access that a PD needs to bring its own cluster back as a standby after an automatic
//! failover. `keeper` takes the steps of `flotilla failback` through a [`Standby`].
//!
//! The PD changes its own cluster through its driver, so only while it leads. Its certificate
//! gives it no access to another cluster's nodes: their PD relays the reads (`service`), and allows
//! the few changes that `state::returns` lists.

mod files;
pub(crate) mod keeper;
mod relayed;
pub(crate) mod service;

pub use relayed::RelayedRead;

use crate::driver::DriverHandle;
use crate::state::{Input, NewCopyInput, ReturnStage};
use bytes::Bytes;
use flotilla_net::tls::Tls;
use flotilla_net::transport::{Class, Client, Expect, kinds};
use flotilla_procedures::clusters::{OwnPd, Relay};
use flotilla_topology::api::{ClusterMap, CopyStep, LinkOp, PdRequest, PdResponse, Response};
use flotilla_topology::ids::{ClusterId, Role};
use flotilla_topology::older_peers::announces_rejoin;
use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// PDs of one cluster that are asked.
const PDS_MAX: usize = 8;
/// The longest wait for a PD's answer.
const DEADLINE: Duration = Duration::from_secs(3);

/// A PD's access to its own cluster and to the PDs of the others. Clones share the connections.
#[derive(Clone)]
pub struct Standby {
    driver: DriverHandle,
    tls: Tls,
    dir: PathBuf,
    peers: Arc<BTreeMap<ClusterId, Vec<Client>>>,
    /// The connection to the leading PD of this cluster, while that is another one.
    leader: Arc<Mutex<Option<Client>>>,
}

impl Standby {
    /// `pds` has the RPC addresses of the other clusters' PDs.
    pub(crate) fn new(
        driver: DriverHandle,
        tls: &Tls,
        dir: PathBuf,
        pds: BTreeMap<ClusterId, Vec<String>>,
    ) -> Standby {
        let peers = pds.into_iter().map(|(id, addresses)| {
            (id, addresses.into_iter().take(PDS_MAX).map(|it| dial(it, id, tls)).collect())
        });
        let peers = Arc::new(peers.collect());
        Standby { driver, tls: tls.clone(), dir, peers, leader: Arc::default() }
    }

    /// Whether this cluster takes the users of its peers.
    pub fn follows_definitions(&self) -> bool {
        self.driver.view().is_some_and(|view| !view.definitions.since.is_empty())
    }

    /// This PD's certificate, which also names it and its cluster.
    pub fn tls(&self) -> &Tls {
        &self.tls
    }

    /// This PD's data directory.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// The map of this cluster, while this PD leads.
    pub fn map(&self) -> Option<Arc<ClusterMap>> {
        self.driver.view().map(|view| Arc::clone(&view.map))
    }

    /// Asks this PD or the leading PD of another cluster, once. A refusal is an error.
    pub async fn call(&self, cluster: ClusterId, request: PdRequest) -> Result<PdResponse, String> {
        Ok(self.ask(cluster, request).await?.answer)
    }

    async fn ask(&self, cluster: ClusterId, request: PdRequest) -> Result<Response, String> {
        let response = if cluster == self.tls.identity().cluster {
            from_leader(self.driver.ask(request).await.ok_or("this PD is overloaded")?)?
        } else {
            let (class, kind) = match request {
                PdRequest::Status => (Class::Bulk, kinds::PD_CALL),
                _ => (Class::Control, kinds::RETURN_CALL),
            };
            let payload = serde_json::to_vec(&request).map_err(|error| error.to_string())?;
            let decode = |answer: Bytes| {
                from_leader(serde_json::from_slice(&answer).map_err(|error| error.to_string())?)
            };
            self.first_answer(cluster, (class, kind, payload.into()), DEADLINE, decode).await?
        };
        match response.answer {
            PdResponse::Refused { reason } => Err(reason),
            _ => Ok(response),
        }
    }

    /// Whether a peer answers that this cluster may rejoin by itself. Cheaper than its status.
    pub async fn is_expected_at(&self, peer: ClusterId) -> bool {
        self.call(peer, permission_check(self.tls.identity().cluster)).await.is_ok()
    }

    /// Has the PD of another cluster pass a read to one of its nodes, and returns the answer.
    pub async fn read(&self, peer: ClusterId, read: &RelayedRead) -> Result<Bytes, String> {
        let request = (Class::Bulk, kinds::RETURN_READ, read.encode());
        self.first_answer(peer, request, service::READ_DEADLINE + DEADLINE, Ok).await
    }

    /// Shows these notices in the cluster's status for a few seconds, whichever PD leads.
    pub async fn show(&self, lines: Vec<String>) {
        let is_rejoining = announces_rejoin(&lines);
        let stage = if is_rejoining { ReturnStage::Rejoining } else { ReturnStage::Idle };
        self.report(stage, lines).await;
    }

    async fn report(&self, stage: ReturnStage, lines: Vec<String>) {
        let me = self.tls.identity();
        // A notice that is lost is sent again with the next ones.
        let input = Input::ReturnNotices { pd: me.name.clone(), lines: lines.clone(), stage };
        let answer = self.driver.call(input).await.map(|it| it.answer);
        if let Some(PdResponse::NotLeader { leader: Some(address) }) = answer {
            let client = {
                let mut leader = self.leader.lock();
                leader.take_if(|client| client.addr() != address);
                leader.get_or_insert_with(|| dial(address, me.cluster, &self.tls)).clone()
            };
            let payload = serde_json::Value::from(lines).to_string().into();
            let _ = client.call(Class::Control, kinds::RETURN_NOTICES, payload, DEADLINE).await;
        }
    }

    /// Asks all PDs of a cluster at once, so that a dead one does not delay the leader's answer.
    async fn first_answer<T>(
        &self,
        cluster: ClusterId,
        (class, kind, payload): (Class, u16, Bytes),
        deadline: Duration,
        decode: impl Fn(Bytes) -> Result<T, String>,
    ) -> Result<T, String> {
        let pds = self.peers.get(&cluster).into_iter().flatten();
        let ask = |pd: &Client| {
            let (address, answer) =
                (pd.addr().to_owned(), pd.call(class, kind, payload.clone(), deadline));
            async move { (address, answer.await) }
        };
        let mut answers: FuturesUnordered<_> = pds.map(ask).collect();
        let mut errors = Vec::new();
        while let Some((address, answer)) = answers.next().await {
            match answer.map_err(|error| error.without_address(&address)).and_then(&decode) {
                Ok(answer) => return Ok(answer),
                Err(error) => errors.push(format!("the PD at {address}: {error}")),
            }
        }
        Err(match errors.is_empty() {
            true => format!("the topology file lists no PD of cluster {cluster}"),
            false => errors.join("; "),
        })
    }
}

impl OwnPd for Standby {
    fn tls(&self) -> &Tls {
        &self.tls
    }

    fn map(&self) -> Option<Arc<ClusterMap>> {
        Standby::map(self)
    }

    fn request(
        &self,
        id: ClusterId,
        request: PdRequest,
    ) -> BoxFuture<'_, Result<Response, String>> {
        Box::pin(self.ask(id, request))
    }

    fn change_copy(&self, name: String, step: CopyStep) -> BoxFuture<'_, Result<(), String>> {
        Box::pin(async move {
            let response =
                self.driver.call(Input::NewCopy(NewCopyInput::Step { name, step })).await;
            match from_leader(response.ok_or("this PD is overloaded")?)?.answer {
                PdResponse::Refused { reason } => Err(reason),
                _ => Ok(()),
            }
        })
    }
}

impl Relay for Standby {
    fn relay(
        &self,
        to: (ClusterId, &str),
        kind: u16,
        request: Bytes,
    ) -> BoxFuture<'_, anyhow::Result<Bytes>> {
        let (cluster, read) = (to.0, RelayedRead::new(to.1, kind, request));
        Box::pin(async move { self.read(cluster, &read).await.map_err(anyhow::Error::msg) })
    }
}

fn dial(address: String, cluster: ClusterId, tls: &Tls) -> Client {
    Client::new(address, tls, Expect { cluster, role: Role::Pd, name: None })
}

/// A request that changes nothing, and is refused unless `cluster` may rejoin by itself.
fn permission_check(cluster: ClusterId) -> PdRequest {
    PdRequest::Link { peer: cluster.to_string(), op: LinkOp::Return, dry_run: true }
}

/// The answer, unless it comes from a PD that cannot decide.
fn from_leader(response: Response) -> Result<Response, String> {
    match response.answer {
        PdResponse::NotLeader { .. } => Err("it is not the leading PD".to_owned()),
        PdResponse::Behind { reason } => Err(reason),
        _ => Ok(response),
    }
}
