//! The witness: a voter without data. It only answers, and keeps its records in one file.
//!
//! A witness has no level: its file has format 3 while a policy has `--alone-after` (level 5 in row
//! `0x6C`), format 2 while one is strict, and otherwise format 1.

use crate::clock::Listened;
use crate::messages::{Reply, Request, decode_request, encode};
use crate::progress::{Positions, WITNESS_STORE_MS};
use crate::record::Records;
use crate::voter::Voter;
use bytes::Bytes;
use flotilla_base::{checked_json, files};
use flotilla_net::tls::Tls;
use flotilla_net::transport::{ReplyTo, RpcRefused, Server, Service, kinds};
use flotilla_topology::ids::{ClusterId, Identity, Role};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::fs::File;
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::time::{Duration, Instant};
use tokio::net::TcpListener;

const FILE: &str = "votes.json";
/// Format 2 is written while a policy is strict, which release 0.3.0 would ignore, and format 3
/// while one has `--alone-after`, which release 0.4.0 would.
const FORMAT: u32 = 3;
/// Requests that wait for the voter. More are refused.
const REQUESTS_MAX: usize = 1_024;
const TICK: Duration = Duration::from_millis(100);

/// The content of the file.
#[derive(Serialize, Deserialize)]
struct Stored {
    format: u32,
    id: ClusterId,
    records: Records,
    #[serde(default)]
    positions: Positions,
}

type Asked = (ClusterId, Request, ReplyTo);
type Readiness = Arc<Mutex<Result<(), String>>>;

/// A running witness.
pub struct Witness {
    rpc: Server,
    readiness: Readiness,
    thread: std::thread::JoinHandle<()>,
}

impl Witness {
    /// Serves on `listener` under the id in the certificate. Creates `dir` if it is missing.
    pub async fn start(dir: &Path, listener: TcpListener, tls: &Tls) -> io::Result<Witness> {
        let (id, path) = (tls.identity().cluster, dir.join(FILE));
        let in_dir = |why: &dyn std::fmt::Display| {
            io::Error::other(format!("cannot use {}: {why}", dir.display()))
        };
        std::fs::create_dir_all(dir).map_err(|error| in_dir(&error))?;
        let lock = File::open(dir).map_err(|error| in_dir(&error))?;
        lock.try_lock().map_err(|_| in_dir(&"another witness runs in it"))?;
        let (stored, positions) = load(&path, id).map_err(|why| in_dir(&why))?;
        let voter = Voter::new(id, RandomState::new().hash_one(id), (stored.clone(), positions), 0);
        let readiness = Arc::new(Mutex::new(Ok(())));
        let keeper = Keeper { id, voter, stored, path, readiness: readiness.clone(), _lock: lock };
        let (requests, queue) = sync_channel(REQUESTS_MAX);
        let thread = std::thread::Builder::new().name("voter".into());
        let thread = thread.spawn(move || keeper.run(&queue))?;
        let votes =
            move |peer: &Identity| peer.cluster != id && matches!(peer.role, Role::Node | Role::Pd);
        let rpc = Server::serve(listener, tls, votes, Arc::new(Port(requests)))?;
        Ok(Witness { rpc, readiness, thread })
    }

    /// Where it listens.
    pub fn local_addr(&self) -> SocketAddr {
        self.rpc.local_addr()
    }

    /// Why it does not vote in every automatic namespace, if it does not.
    pub fn readiness(&self) -> Result<(), String> {
        self.readiness.lock().clone()
    }

    /// Closes the port, and releases the directory.
    pub async fn shutdown(self) {
        self.rpc.shutdown().await;
        // A panic of the thread has been reported.
        let _ = tokio::task::spawn_blocking(move || self.thread.join()).await;
    }
}

fn load(path: &Path, id: ClusterId) -> Result<(Records, Positions), String> {
    #[derive(Deserialize)]
    struct Header {
        format: u32,
    }
    let bytes = match std::fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Default::default()),
        read => read.map_err(|error| error.to_string())?,
    };
    let damaged = |why: &dyn std::fmt::Display| {
        format!("{FILE} is damaged ({why}): delete it, and the witness learns its votes again")
    };
    checked_json::verify(&bytes).map_err(|why| damaged(&why))?;
    let Header { format } = serde_json::from_slice(&bytes).map_err(|why| damaged(&why))?;
    if format > FORMAT {
        return Err(format!("{FILE} has format {format}: use a newer flotilla"));
    }
    match serde_json::from_slice::<Stored>(&bytes).map_err(|why| damaged(&why))? {
        stored if stored.id == id => Ok((stored.records, stored.positions)),
        stored => Err(format!("it belongs to witness {}, not to {id}", stored.id)),
    }
}

struct Port(SyncSender<Asked>);

impl Service for Port {
    fn call(&self, peer: &Identity, kind: u16, payload: Bytes, reply: ReplyTo) {
        if kind != kinds::FAILOVER {
            let line = "this is a witness, which only votes";
            return reply.send(Err(RpcRefused::new(RpcRefused::UNKNOWN_KIND, line)));
        }
        match (decode_request(&payload), peer.role) {
            (Ok(request @ Request::Claims(_)), Role::Node)
            | (Ok(request @ Request::Gossip(_)), Role::Pd) => {
                // A request that finds no room is dropped, which answers it with an error.
                let _ = self.0.try_send((peer.cluster, request, reply));
            }
            (Ok(_), _) => {
                let line = format!("{peer} may not send this request to a witness");
                reply.send(Ok(encode(&Reply::Refused(line))));
            }
            (Err(refused), _) => reply.send(Err(refused)),
        }
    }
}

/// Owns the voter and its file.
struct Keeper {
    id: ClusterId,
    voter: Voter,
    stored: Records,
    path: PathBuf,
    readiness: Readiness,
    _lock: File,
}

impl Keeper {
    /// Runs until the port has closed.
    fn run(mut self, queue: &Receiver<Asked>) {
        let mut clock = Listened::new(Instant::now());
        let (mut disk, mut written_ms) = (Ok(()), 0);
        loop {
            let asked = match queue.recv_timeout(TICK) {
                Ok(asked) => Some(asked),
                Err(RecvTimeoutError::Timeout) => None,
                Err(RecvTimeoutError::Disconnected) => return,
            };
            let now_ms = clock.ms(Instant::now());
            self.voter.tick(now_ms);
            let answered =
                asked.map(|(from, request, to)| (self.answer(from, &request, now_ms), to));
            let is_changed = self.stored != *self.voter.records();
            if is_changed {
                (disk, written_ms) = (self.store(), now_ms);
            }
            if let Some((reply, to)) = answered {
                // A grant that the file already covers stays safe, and keeps the home writing.
                let is_covered = !is_changed && matches!(reply, Reply::Grants { .. });
                let refusal = disk.clone().err().filter(|_| !is_covered);
                to.send(Ok(encode(&refusal.map_or(reply, Reply::Refused))));
            }
            if now_ms >= written_ms + WITNESS_STORE_MS && !self.stored.is_empty() {
                (disk, written_ms) = (self.store(), now_ms);
            }
            self.publish(disk.clone());
        }
    }

    fn answer(&mut self, from: ClusterId, request: &Request, now_ms: u64) -> Reply {
        metrics::counter!("flotilla_witness_requests_total").increment(1);
        match request {
            Request::Claims(claims) => {
                Reply::Grants { grants: self.voter.claim(from, claims, now_ms), directory: None }
            }
            Request::Gossip(gossip) => {
                self.voter.hear(from, gossip, now_ms);
                Reply::Gossip(self.voter.gossip(from, now_ms))
            }
            Request::Change(_) | Request::Status => Reply::Refused("a witness only votes".into()),
        }
    }

    fn store(&mut self) -> Result<(), String> {
        let (records, positions) = (self.voter.records().clone(), self.voter.positions());
        let formats = records.values().map(|it| match &it.policy.guard {
            guard if guard.alone_after_ms.is_some() => FORMAT,
            guard if guard.strict => 2,
            _ => 1,
        });
        let format = formats.max().unwrap_or(1);
        let file = Stored { format, id: self.id, records, positions };
        let json = serde_json::to_vec_pretty(&file).map_err(|error| error.to_string())?;
        files::replace(&self.path, &checked_json::add(&json))
            .map_err(|error| format!("cannot write {}: {error}", self.path.display()))?;
        self.stored = file.records;
        Ok(())
    }

    fn publish(&self, stored: Result<(), String>) {
        let automatic = || self.stored.iter().filter(|(_, it)| it.policy.guard.automatic);
        metrics::gauge!("flotilla_witness_namespaces").set(automatic().count() as f64);
        let now = stored.and_then(|()| match automatic().find(|(_, record)| record.learning) {
            Some((name, _)) => Err(format!("still learning the other votes on `{name}`")),
            None => Ok(()),
        });
        let mut readiness = self.readiness.lock();
        match &now {
            _ if *readiness == now => {}
            Ok(()) => tracing::info!("the witness votes"),
            Err(why) => tracing::warn!(why, "the witness does not vote"),
        }
        *readiness = now;
    }
}
