//! The PD client of nodes, syncers and the CLI. It finds and follows the PD leader.
//!
//! The data path never waits for PD. The latest map is cached in a file, so a process can start
//! while PD is down. Invariants:
//! * The map from [`PdClient::watch_map`] never regresses to an older epoch, or to a map from a PD
//!   that is unaware of groups this process has seen: such a PD runs on an old copy of its store.
//! * The file is either complete or absent: it is written to a temporary file and renamed.
//! * A request may be delivered twice when a response is lost; all PD requests tolerate that.

#[cfg(any(test, feature = "testing"))]
pub mod testing;

use crate::tls::Tls;
use crate::transport::{Class, Client, Expect, RpcError, kinds};
use bytes::Bytes;
use flotilla_base::backoff::Backoff;
use flotilla_base::{checked_json, files};
use flotilla_topology::api::{
    Call, ClusterMap, CopyStep, LockedKey, NodeCheckpoint, NodeLoad, PdRequest, PdResponse,
    Response, SplitRequest,
};
use flotilla_topology::ids::{Epoch, GroupId, Incarnation, Role};
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, LazyLock};
use std::time::Duration;
use tokio::sync::{Semaphore, watch};
use tokio::task::AbortHandle;
use tokio::time::Instant;

#[cfg(test)]
mod tests;

/// Timeout of one attempt. PD responds in milliseconds, but its disk may be slow.
const TRY_DEADLINE: Duration = Duration::from_secs(3);

/// Timeout of one attempt of a watch: PD responds after 20 s at the latest.
const WATCH_DEADLINE: Duration = Duration::from_secs(25);

/// A call is retried for this long, which outlasts a change of PD's leader.
const CALL_DEADLINE: Duration = Duration::from_secs(8);

/// Pause after all PDs were tried, doubled with every further round.
const PAUSE_MIN: Duration = Duration::from_millis(50);

/// Longest pause between rounds.
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// A syncer's reports on single groups that are in flight. PD stores those that wait together.
const REPORTS_MAX: usize = 256;

/// Addresses kept from redirects, besides the configured ones: the leader and its predecessor.
/// Older ones are useless where PDs get a new address at each start.
const REDIRECTS_MAX: usize = 2;

/// The code with which every release of PD refuses a request that it cannot read.
const MALFORMED: u16 = crate::transport::RpcRefused::FIRST_FREE + 1;

/// Largest map file that is read.
const MAP_FILE_BYTES_MAX: u64 = 64 << 20;

/// Distinguishes this process from others with the same name, including its predecessor. Never 0,
/// and small enough to be exact in any JSON parser.
static PROCESS: LazyLock<u64> = LazyLock::new(random_process);

fn random_process() -> u64 {
    (rand::random::<u64>() >> 11) | 1
}

/// Why a call to PD failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PdError {
    /// PD refused the request, and retrying does not help. The text says what to do.
    #[error("{0}")]
    Refused(String),
    /// No PD responded, none leads, or PD has lost its store. Keep working, and retry later.
    #[error("no PD is available: {0}")]
    Unavailable(String),
}

/// A client of PD. Clones share connections and the watch, which ends with the last of them.
#[derive(Clone)]
pub struct PdClient {
    core: Arc<Core>,
    watcher: Arc<Watcher>,
}

/// The task of [`PdClient::watch_map`], started by the first call.
#[derive(Default)]
struct Watcher(Mutex<Option<AbortHandle>>);

impl Drop for Watcher {
    fn drop(&mut self) {
        if let Some(task) = self.0.lock().take() {
            task.abort();
        }
    }
}

struct Core {
    tls: Tls,
    process: u64,
    unprotected: AtomicBool,
    locked_keys: Mutex<Vec<LockedKey>>,
    checkpoints: Mutex<Vec<NodeCheckpoint>>,
    load: Mutex<Option<NodeLoad>>,
    reached_caps: Mutex<BTreeMap<String, u64>>,
    reports: Semaphore,
    pds: Mutex<Pds>,
    map_file: Option<PathBuf>,
    /// The version of the map in the file. Locked during a write, so that an older map cannot
    /// overwrite a newer one.
    kept: tokio::sync::Mutex<Option<MapVersion>>,
    map: watch::Sender<Option<Arc<ClusterMap>>>,
}

/// Orders saved maps: the epoch, then the next group id.
type MapVersion = (Epoch, GroupId);

fn version_of(map: &ClusterMap) -> MapVersion {
    (map.epoch, map.next_group)
}

/// The PDs in the order in which they are tried, starting with the last one that responded.
struct Pds {
    configured: Vec<String>,
    clients: Vec<Client>,
}

impl PdClient {
    /// A client of the PDs at `addrs` (`host:port` of their rpc ports). Connects when first used.
    ///
    /// # Panics
    /// Outside of a Tokio runtime.
    pub fn new(addrs: Vec<String>, tls: Tls) -> PdClient {
        let clients = addrs.iter().map(|addr| dial(addr.clone(), &tls)).collect();
        let core = Core {
            tls,
            process: *PROCESS,
            unprotected: AtomicBool::new(false),
            locked_keys: Mutex::default(),
            checkpoints: Mutex::default(),
            load: Mutex::default(),
            reached_caps: Mutex::default(),
            reports: Semaphore::new(REPORTS_MAX),
            pds: Mutex::new(Pds { configured: addrs, clients }),
            map_file: None,
            kept: tokio::sync::Mutex::default(),
            map: watch::Sender::new(None),
        };
        PdClient { core: Arc::new(core), watcher: Arc::default() }
    }

    /// Keeps the last map in `file`, and begins with the one that is there. To be called before the
    /// client is cloned or used.
    ///
    /// # Panics
    /// If the client was cloned already.
    #[must_use]
    pub fn with_map_file(mut self, file: PathBuf) -> PdClient {
        let core = Arc::get_mut(&mut self.core).expect("the map file is set before cloning");
        match read_map(&file) {
            Ok(map) if map.cluster == core.tls.identity().cluster => {
                *core.kept.get_mut() = Some(version_of(&map));
                core.map.send_replace(Some(Arc::new(map)));
            }
            Ok(map) => tracing::error!(
                "{} is a map of cluster {}, not of {}: ignored",
                file.display(),
                map.cluster,
                core.tls.identity().cluster
            ),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => tracing::warn!("cannot use the map in {}: {error}", file.display()),
        }
        core.map_file = Some(file);
        self
    }

    /// Tells PD with every later call whether this node serves remote clients without a password.
    pub fn report_unprotected(&self, unprotected: bool) {
        self.core.unprotected.store(unprotected, Ordering::Relaxed);
    }

    /// Tells PD with every later call which keys a restore has locked.
    pub fn report_locked_keys(&self, keys: Vec<LockedKey>) {
        *self.core.locked_keys.lock() = keys;
    }

    /// Tells PD with every later heartbeat what the node has kept from before rewinds.
    pub fn report_checkpoints(&self, checkpoints: Vec<NodeCheckpoint>) {
        *self.core.checkpoints.lock() = checkpoints;
    }

    /// Tells PD with every later call which bandwidth caps this syncer is waiting for.
    pub fn report_reached_caps(&self, caps: BTreeMap<String, u64>) {
        *self.core.reached_caps.lock() = caps;
    }

    /// Tells PD these sizes and loads with the node's next heartbeat.
    pub fn report_load(&self, load: Option<NodeLoad>) {
        *self.core.load.lock() = load;
    }

    /// Appears to PD as a process of its own, so that PD can tell apart two nodes that one program
    /// starts under the same name.
    ///
    /// # Panics
    /// If the client was cloned already.
    #[must_use]
    pub fn with_own_process_id(mut self) -> PdClient {
        let core = Arc::get_mut(&mut self.core).expect("the id is set before cloning");
        core.process = random_process();
        self
    }

    /// Sends a request to PD's leader. Tries every PD, follows redirects, and retries for some
    /// seconds.
    pub async fn ask(&self, request: PdRequest) -> Result<Response, PdError> {
        self.core.call(&request, Attached::Nothing).await
    }

    /// As [`PdClient::ask`], with only the part of the answer that every release sends.
    pub async fn call(&self, request: PdRequest) -> Result<PdResponse, PdError> {
        Ok(self.ask(request).await?.answer)
    }

    /// Sends a request about the split of the namespace `name`. A plan comes back as
    /// [`PdResponse::Scheduled`], and a map as [`PdResponse::Map`], also if the split is over.
    pub async fn split(
        &self,
        name: &str,
        request: SplitRequest,
        dry_run: bool,
    ) -> Result<PdResponse, PdError> {
        self.split_with_sizes(name, request, &[], dry_run).await
    }

    /// The same with [`Call::child_sizes`].
    #[doc(hidden)]
    pub async fn split_with_sizes(
        &self,
        name: &str,
        request: SplitRequest,
        child_sizes: &[u64],
        dry_run: bool,
    ) -> Result<PdResponse, PdError> {
        let attached = Attached::Split(request, child_sizes);
        match self.core.call(&carrier(name, dry_run), attached).await?.answer {
            // An earlier release ignores the split, and answers the request that carries it.
            PdResponse::LinkPlan { .. } => Err(PdError::Refused(
                "a split needs format level 5: upgrade every member of this cluster first (see \
                 `flotilla status`)"
                    .to_owned(),
            )),
            answer => Ok(answer),
        }
    }

    /// Lets a namespace that was created with `--from-peers` serve as it is. Answered with a plan.
    pub async fn end_loading(&self, name: &str, dry_run: bool) -> Result<Response, PdError> {
        self.core.call(&carrier(name, dry_run), Attached::EndLoading).await
    }

    /// Changes the copy of a namespace. A PD below format level 6 ignores the step.
    #[doc(hidden)]
    pub async fn change_copy(&self, name: &str, step: CopyStep) -> Result<Response, PdError> {
        self.core.call(&carrier(name, false), Attached::Copy(step)).await
    }

    /// Sends [`Call::compare_all_from`].
    #[doc(hidden)]
    pub async fn compare_all_from(&self, from: Incarnation) -> Result<Response, PdError> {
        self.core.call(&carrier("", false), Attached::CompareAllFrom(from)).await
    }

    /// Forgets the map, so that PD's next one counts whatever its epoch. The file is kept under
    /// another name.
    #[doc(hidden)]
    pub async fn discard_map(&self) -> io::Result<()> {
        let mut kept = self.core.kept.lock().await;
        if let Some(file) = self.core.map_file.clone().filter(|_| kept.is_some()) {
            let rename = move || std::fs::rename(&file, file.with_extension("json.old"));
            match tokio::task::spawn_blocking(rename).await? {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            }
        }
        *kept = None;
        self.core.map.send_replace(None);
        Ok(())
    }

    /// The connections to all known PDs, for RPCs of other kinds.
    pub fn connections(&self) -> Vec<Client> {
        self.core.pds.lock().clients.clone()
    }

    /// The map, now and whenever it changes; `None` until the first one is known.
    pub fn watch_map(&self) -> watch::Receiver<Option<Arc<ClusterMap>>> {
        let mut task = self.watcher.0.lock();
        if task.is_none() {
            *task = Some(tokio::spawn(Arc::clone(&self.core).watch()).abort_handle());
        }
        self.core.map.subscribe()
    }

    /// The map that was seen last.
    pub fn map(&self) -> Option<Arc<ClusterMap>> {
        self.core.map.borrow().clone()
    }

    /// Epoch of the newest map that this process has seen, even before a restart. It is sent with
    /// every request.
    pub fn seen_epoch(&self) -> Epoch {
        self.core.seen_epoch()
    }
}

fn dial(addr: String, tls: &Tls) -> Client {
    let expect = Expect { cluster: tls.identity().cluster, role: Role::Pd, name: None };
    Client::new(addr, tls, expect)
}

/// The result of one attempt.
enum Try {
    Answer(Response),
    /// Try another PD: the leader's address if it is known, and the reason.
    Elsewhere(Option<String>, String),
    /// This PD's store is older than a map that the cluster has seen. Unless another PD is current,
    /// retrying does not help.
    Behind(String),
}

/// A request that travels beside a [`PdRequest`], which cannot get more variants.
#[derive(Clone, Copy)]
enum Attached<'a> {
    Nothing,
    Split(SplitRequest, &'a [u64]),
    EndLoading,
    Copy(CopyStep),
    CompareAllFrom(Incarnation),
}

/// The request that carries an [`Attached`] one, and changes nothing by itself.
fn carrier(name: &str, dry_run: bool) -> PdRequest {
    PdRequest::ConfigureNamespace { name: name.to_owned(), colocated: None, publish: None, dry_run }
}

impl Core {
    fn seen_epoch(&self) -> Epoch {
        self.map.borrow().as_ref().map_or(Epoch(0), |map| map.epoch)
    }

    async fn call(&self, request: &PdRequest, attached: Attached<'_>) -> Result<Response, PdError> {
        let (class, try_deadline, deadline) = match request {
            PdRequest::WatchMap { .. } | PdRequest::WatchAssignments { .. } => {
                (Class::Bulk, WATCH_DEADLINE, WATCH_DEADLINE)
            }
            PdRequest::Status
            | PdRequest::GetUsers
            | PdRequest::ChangeUsers { .. }
            | PdRequest::RestoreUsers { .. } => (Class::Bulk, TRY_DEADLINE, CALL_DEADLINE),
            _ => (Class::Control, TRY_DEADLINE, CALL_DEADLINE),
        };
        let _turn = match request {
            PdRequest::LearnerReady { .. } | PdRequest::RenewTenure { .. } => {
                self.reports.acquire().await.ok()
            }
            _ => None,
        };
        let mut call = Call::new(request);
        (call.base.seen_epoch, call.base.process) = (self.seen_epoch(), self.process);
        call.base.certificate_seconds_left = crate::tls::certificate_seconds_left();
        call.clock_jump = flotilla_base::clock::ignored_jump();
        match attached {
            Attached::Nothing => {}
            Attached::Split(request, sizes) => {
                (call.split, call.child_sizes) = (Some(request), sizes.to_vec())
            }
            Attached::EndLoading => call.end_loading = true,
            Attached::CompareAllFrom(from) => call.compare_all_from = Some(from),
            Attached::Copy(step) => call.copy_step = Some(step),
        }
        call.unprotected = self.unprotected.load(Ordering::Relaxed);
        call.locked_keys = self.locked_keys.lock().clone();
        call.reached_caps = self.reached_caps.lock().clone();
        if matches!(request, PdRequest::NodeHeartbeat { .. }) {
            call.checkpoints = self.checkpoints.lock().clone();
            call.load = self.load.lock().take();
        }
        let payload = encode_call(&call)
            .map_err(|error| PdError::Refused(format!("cannot encode the request: {error}")))?;
        let payload = Bytes::from(payload);
        let end = Instant::now() + deadline;
        let mut backoff = Backoff::new(PAUSE_MIN, PAUSE_MAX);
        let mut reason = "no PD address is configured".to_owned();
        loop {
            // Each round tries every known PD and every redirect once. A redirect may lead nowhere,
            // and must not use up another PD's attempt.
            let mut tried = Vec::new();
            let mut behind = None;
            while let Some(client) = self.first_untried(&tried) {
                match self.try_at(&client, class, payload.clone(), try_deadline).await {
                    Try::Answer(answer) => {
                        self.prefer(client.addr());
                        return self.accept(answer).await;
                    }
                    Try::Behind(why) => behind = Some(why),
                    Try::Elsewhere(leader, why) => {
                        reason = why;
                        leader.iter().for_each(|leader| self.prefer(leader));
                    }
                }
                tried.push(client.addr().to_owned());
            }
            if let Some(why) = behind {
                return Err(PdError::Unavailable(why));
            }
            let pause = backoff.next_pause();
            if Instant::now() + pause >= end {
                return Err(PdError::Unavailable(reason));
            }
            tokio::time::sleep(pause).await;
        }
    }

    async fn try_at(
        &self,
        client: &Client,
        class: Class,
        payload: Bytes,
        deadline: Duration,
    ) -> Try {
        let addr = client.addr();
        match client.call(class, kinds::PD_CALL, payload, deadline).await {
            Ok(answer) => match decode_response(&answer) {
                Ok(Response { answer: PdResponse::NotLeader { leader }, .. }) => {
                    let why = match &leader {
                        Some(leader) => format!("{addr} redirects to {leader}"),
                        None => format!("{addr} is not the leader and knows of no leader"),
                    };
                    Try::Elsewhere(leader, why)
                }
                Ok(Response { answer: PdResponse::Behind { reason }, .. }) => {
                    Try::Behind(format!("{addr}: {reason}"))
                }
                Ok(answer) => Try::Answer(answer),
                Err(error) => Try::Elsewhere(
                    None,
                    format!(
                        "cannot decode the response from {addr} ({error}): does it run another \
                         version?"
                    ),
                ),
            },
            Err(RpcError::Refused(refused)) if refused.code == MALFORMED => {
                let reason = flotilla_topology::refusal::pd_too_old(&refused.message);
                Try::Answer(PdResponse::Refused { reason }.into())
            }
            Err(RpcError::Refused(refused)) => Try::Elsewhere(None, format!("{addr}: {refused}")),
            Err(error) => Try::Elsewhere(None, format!("{addr}: {}", error.without_address(addr))),
        }
    }

    async fn accept(&self, response: Response) -> Result<Response, PdError> {
        match &response.answer {
            PdResponse::Refused { reason } => return Err(PdError::Refused(reason.clone())),
            PdResponse::Map { map } | PdResponse::Registered { map } => {
                map.check_level().map_err(PdError::Refused)?;
                self.offer(map).await;
            }
            _ => {}
        }
        Ok(response)
    }

    /// Publishes a map to watchers if it is newer. A map of a new cluster incarnation is saved
    /// first: the process exits on seeing it, and would otherwise restart in the old incarnation
    /// and exit again.
    async fn offer(&self, map: &ClusterMap) {
        let former = |known: &Arc<ClusterMap>| {
            known.incarnation < map.incarnation && !lacks_groups(map, known)
        };
        let is_new_incarnation = self.map.borrow().as_ref().is_some_and(former);
        if is_new_incarnation {
            self.keep(map).await;
        }
        self.map.send_if_modified(|known| {
            // Revisions rise over restarts of PD too; the epoch comes first, so that a PD with an
            // old store cannot take the map back.
            let version = |map: &ClusterMap| (map.epoch, map.revision);
            let newer = known
                .as_ref()
                .is_none_or(|known| version(map) > version(known) && !lacks_groups(map, known));
            if newer {
                *known = Some(Arc::new(map.clone()));
            }
            newer
        });
    }

    /// The first PD that was not tried yet.
    fn first_untried(&self, tried: &[String]) -> Option<Client> {
        let pds = self.pds.lock();
        pds.clients.iter().find(|client| !tried.iter().any(|addr| addr == client.addr())).cloned()
    }

    /// Moves a PD to the front. A new address may evict the oldest one that came from a redirect.
    fn prefer(&self, addr: &str) {
        let mut pds = self.pds.lock();
        let client = match pds.clients.iter().position(|client| client.addr() == addr) {
            Some(n) => pds.clients.remove(n),
            None => dial(addr.to_owned(), &self.tls),
        };
        pds.clients.insert(0, client);
        let Pds { configured, clients } = &mut *pds;
        let mut pointed = 0;
        clients.retain(|client| {
            let configured = configured.iter().any(|addr| addr == client.addr());
            pointed += usize::from(!configured);
            configured || pointed <= REDIRECTS_MAX
        });
    }

    /// Keeps the map up to date for as long as a client lives.
    async fn watch(self: Arc<Self>) {
        let mut revision = 0; // of the leading PD; a file's revision is no reason to wait
        let mut serving = true;
        let mut unsaved: Option<Arc<ClusterMap>> = None;
        loop {
            // A slow disk must not delay the next map, which may end the pause of a split.
            let save = async {
                if let Some(map) = unsaved.take() {
                    self.keep(&map).await;
                }
            };
            let ((), answer) = tokio::join!(save, self.next_map(revision));
            match answer {
                Ok((PdResponse::Map { map }, known)) => {
                    if !serving {
                        tracing::info!("PD is available again, map epoch {}", map.epoch);
                    }
                    serving = true;
                    if let Some(known) = known {
                        report_outdated(&map, &known);
                    }
                    revision = map.revision;
                    // Save the published map, since the response may have been ignored.
                    unsaved = self.map.borrow().clone();
                }
                Ok(_) => tracing::error!("unexpected response from PD to a map watch"),
                Err(error) => {
                    if serving {
                        tracing::warn!("{error}; continuing with the last known map");
                    }
                    serving = false;
                    revision = 0;
                }
            }
            if !serving {
                tokio::time::sleep(PAUSE_MAX).await;
            }
        }
    }

    /// PD's answer to a watch, and the map that was known before the request. Only that one can
    /// prove PD outdated: the answer to another call may overtake this one with a newer map.
    async fn next_map(
        &self,
        revision: u64,
    ) -> Result<(PdResponse, Option<Arc<ClusterMap>>), PdError> {
        let known = self.map.borrow().clone();
        Ok((self.call(&PdRequest::WatchMap { revision }, Attached::Nothing).await?.answer, known))
    }

    /// Saves the map if there is a map file and its version is older. A change of hints alone is
    /// not worth a write.
    async fn keep(&self, map: &ClusterMap) {
        let Some(file) = self.map_file.clone() else { return };
        let mut kept = self.kept.lock().await;
        if kept.is_some_and(|kept| kept >= version_of(map)) {
            return;
        }
        let (map, shown) = (map.clone(), file.display().to_string());
        let version = version_of(&map);
        match tokio::task::spawn_blocking(move || write_map(&file, &map)).await {
            Ok(Ok(())) => *kept = Some(version),
            Ok(Err(error)) => tracing::warn!("cannot save the map to {shown}: {error}"),
            Err(_) => {} // the process is exiting
        }
    }
}

/// Logs an error if PD's map is older than one that this process had seen before it asked.
fn report_outdated(map: &ClusterMap, known: &ClusterMap) {
    if map.epoch < known.epoch || lacks_groups(map, known) {
        tracing::error!(
            "PD's map has epoch {} and {} groups ever created, but this process has seen \
             epoch {} and {} groups: PD's store was lost or is an old copy. Its map is \
             ignored; give PD its original store back",
            map.epoch,
            map.next_group.0.saturating_sub(1),
            known.epoch,
            known.next_group.0.saturating_sub(1)
        );
    }
}

/// Whether `map` has allocated fewer group ids than `known`, whatever its epoch. Following it would
/// drop the newer groups.
fn lacks_groups(map: &ClusterMap, known: &ClusterMap) -> bool {
    map.next_group != GroupId(0) && map.next_group < known.next_group
}

// An `async fn` is compiled in each crate that calls it, and would take the JSON code along.
#[inline(never)]
fn encode_call(call: &Call<&PdRequest>) -> serde_json::Result<Vec<u8>> {
    serde_json::to_vec(call)
}

#[inline(never)]
fn decode_response(answer: &[u8]) -> serde_json::Result<Response> {
    serde_json::from_slice(answer)
}

/// Reads a map file that a [`PdClient`] has saved.
pub fn read_map(file: &Path) -> io::Result<ClusterMap> {
    if std::fs::metadata(file)?.len() > MAP_FILE_BYTES_MAX {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "the file is too large"));
    }
    let bytes = std::fs::read(file)?;
    checked_json::verify(&bytes).map_err(io::Error::other)?;
    let map: ClusterMap = serde_json::from_slice(&bytes)?;
    map.check_level().map_err(io::Error::other)?;
    Ok(map)
}

fn write_map(file: &Path, map: &ClusterMap) -> io::Result<()> {
    files::replace(file, &checked_json::add(&serde_json::to_vec_pretty(map)?))
}
