//! Drives the state machine: takes requests from its `queues`, persists the changes, and only then
//! replies and publishes. The store's only writer. Statuses and `gauges` visit every link, and so
//! are built on other threads.
//!
//! Invariants:
//! * Nothing is returned or published before it is persisted.
//! * While this PD is not the leader, it publishes nothing and answers every request with
//!   `PdResponse::NotLeader`.

mod crises;
mod event_log;
mod failover;
mod gauges;
mod queues;
mod safe_time;
mod sizes;

use crate::state::definitions::DefinitionsRecord;
use crate::state::durable::{Change, LoadError, TRANSACTION_MAX};
use crate::state::{Answer, Assigned, Input, Settings, State};
use crate::store::{Reign, Store, StoreError};
use bytes::Bytes;
use event_log::EventLog;
use flotilla_failover::clock::Listened;
use flotilla_failover::messages::{Reply, Request};
use flotilla_failover::status::FailoverStatus;
use flotilla_topology::api::{ClusterMap, Event, PdRequest, PdResponse, Response, UserTable};
use flotilla_topology::features::Feature;
use flotilla_topology::ids::ClusterId;
use flotilla_topology::policy::FormatLevel;
use gauges::Gauges;
use queues::{Queues, Senders};
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};
use tokio::sync::{Mutex, oneshot, watch};
use tokio::task::spawn_blocking;
use tokio_util::sync::CancellationToken;

/// The interval between ticks: a small fraction of the heartbeat timeout.
const TICK: Duration = Duration::from_millis(100);

/// The pause after losing the leadership. A store that is reachable but unusable must not be
/// asked in a tight loop.
const REST: Duration = Duration::from_millis(500);

/// How often the gauges are updated, unless ten times the pace is longer.
const MEASURE: Duration = Duration::from_secs(1);

/// For this many times the pace, a status serves further requests of PDs and members.
const STATUS_PACES: u32 = 4;

/// How often a PD with peers tests its store. It answers nobody while the write hangs, so the status
/// shows a bad disk before a takeover, a fence or a rejoin needs it.
const STORE_TEST: Duration = Duration::from_secs(5);

/// New events that wait for the history's next sample: more than the store keeps.
const NEW_EVENTS_MAX: usize = 4_096;

/// Why PD cannot go on.
#[derive(Debug, thiserror::Error)]
pub enum Fatal {
    /// The store is not usable.
    #[error(transparent)]
    Store(#[from] StoreError),
    /// The store holds something that this PD must not touch.
    #[error(transparent)]
    Load(#[from] LoadError),
}

/// What watchers see of a state.
pub struct View {
    /// The cluster map.
    pub map: Arc<ClusterMap>,
    /// Assignments of all syncers.
    pub assigned: Arc<BTreeMap<String, Assigned>>,
    /// The state of the replication of definitions.
    pub definitions: Arc<DefinitionsRecord>,
    /// The users, unless this store has lost them.
    pub users: Option<Arc<UserTable>>,
    answer: OnceLock<Bytes>,
}

impl View {
    fn of(state: &State) -> View {
        let (definitions, users) = state.definitions();
        View {
            definitions,
            users,
            map: Arc::clone(state.map()),
            assigned: Arc::clone(state.assigned()),
            answer: OnceLock::new(),
        }
    }

    /// The answer to those who watch the map, encoded once for all of them.
    pub fn map_answer(&self) -> Bytes {
        let encode = || encode(&PdResponse::Map { map: Box::new((*self.map).clone()) });
        self.answer.get_or_init(encode).clone()
    }
}

/// Encodes an answer for the wire.
pub fn encode(answer: &impl serde::Serialize) -> Bytes {
    // Answers are plain structs with text keys: writing them as JSON into memory cannot fail.
    Bytes::from(serde_json::to_vec(answer).expect("answers are always valid JSON"))
}

/// An answer, with the state after its input.
type Answered = (Answer, Arc<State>);
/// An input, where its answer goes, and the events that are stored with its changes.
type Asked = (Input, oneshot::Sender<Answered>, Vec<Event>);
/// The stored events that the history may lack.
pub type NewEvents = Arc<parking_lot::Mutex<VecDeque<Event>>>;

/// A status, when it was begun, and the revision of its state.
type BuiltStatus = (Instant, u64, Response);

/// Submits requests to the driver, and reads its published views. Cheap to clone.
#[derive(Clone)]
pub struct DriverHandle {
    requests: Senders,
    status: Arc<Mutex<Option<BuiltStatus>>>,
    view: watch::Receiver<Option<Arc<View>>>,
    store: Arc<dyn Store>,
    /// What this cluster's voter tells the others; empty while this PD does not lead.
    pub outbox: watch::Receiver<failover::Outbox>,
    pub new_events: NewEvents,
}

impl DriverHandle {
    /// The present view, `None` while this PD does not lead.
    pub fn view(&self) -> Option<Arc<View>> {
        self.view.borrow().clone()
    }

    /// Wakes with every change of the view.
    pub fn watch(&self) -> watch::Receiver<Option<Arc<View>>> {
        self.view.clone()
    }

    /// The answer while this PD does not lead.
    pub fn not_leader(&self) -> PdResponse {
        PdResponse::NotLeader { leader: self.store.leader() }
    }

    /// Submits a request of this process itself, which must not be a watch.
    pub async fn ask(&self, request: PdRequest) -> Option<Response> {
        let level = FormatLevel::CURRENT;
        self.call(Input::Request {
            process: 0,
            certificate_seconds_left: None,
            clock_jump: None,
            level,
            load: None,
            request,
        })
        .await
    }

    /// Submits an input, and returns its answer. `None` if its queue is full. In a large cluster, a
    /// status may lack the last seconds of heartbeats.
    pub async fn call(&self, input: Input) -> Option<Response> {
        self.respond(input, None, STATUS_PACES).await
    }

    /// As [`DriverHandle::call`], but a status has every heartbeat. `event` is stored with the
    /// result.
    pub async fn call_for_operator(&self, input: Input, event: Option<Event>) -> Option<Response> {
        self.respond(input, event, 0).await
    }

    /// Stores events. False if this PD does not lead or is overloaded.
    pub async fn record(&self, events: Vec<Event>) -> bool {
        self.submit(Input::Tick, events).await.flatten().is_some()
    }

    async fn respond(
        &self,
        input: Input,
        event: Option<Event>,
        status_paces: u32,
    ) -> Option<Response> {
        let asked = Instant::now();
        match self.submit(input, Vec::from_iter(event)).await? {
            Some((Answer::Response(response), _)) => Some(*response),
            Some((Answer::Status, state)) => {
                let (mut built, revision) = (self.status.lock().await, state.revision());
                let age_max = State::pace(state.map()) * status_paces;
                if let Some((began, built_at, status)) = &*built
                    && *built_at == revision
                    && *began + age_max > asked
                {
                    return Some(status.clone());
                }
                let status = spawn_blocking(move || Response::from(state.status())).await.ok()?;
                *built = (!age_max.is_zero()).then(|| (asked, revision, status.clone()));
                Some(status)
            }
            _ => Some(self.not_leader().into()),
        }
    }

    /// Asks this cluster's voter on behalf of the cluster `from`. `None` when too many wait.
    pub async fn ask_voter(&self, from: ClusterId, request: Request) -> Option<Reply> {
        self.ask_voter_with(from, request, None).await
    }

    /// The same, and `event` is stored with the result.
    pub async fn ask_voter_with(
        &self,
        from: ClusterId,
        request: Request,
        event: Option<Event>,
    ) -> Option<Reply> {
        let answer = self.submit(Input::Failover { from, request }, Vec::from_iter(event));
        Some(match answer.await?.map(|it| it.0) {
            Some(Answer::Vote(reply)) => reply,
            Some(Answer::Response(response)) => match response.answer {
                PdResponse::Refused { reason } => Reply::Refused(reason),
                _ => Reply::NotLeader(self.store.leader()),
            },
            _ => Reply::NotLeader(self.store.leader()),
        })
    }

    /// The state of automatic failover; `None` while this PD does not lead.
    pub async fn failover_status(&self) -> Option<FailoverStatus> {
        match self.ask_voter(self.view()?.map.cluster, Request::Status).await? {
            Reply::Status(status) => Some(status),
            _ => None,
        }
    }

    /// The answer is missing if this PD does not lead.
    async fn submit(&self, input: Input, events: Vec<Event>) -> Option<Option<Answered>> {
        if self.view.borrow().is_none() {
            return Some(None);
        }
        let (reply, answer) = oneshot::channel();
        self.requests.send((input, reply, events))?;
        Some(answer.await.ok())
    }
}

/// Owns the state machine and the store while this PD is the leader.
pub struct Driver {
    settings: Settings,
    store: Arc<dyn Store>,
    requests: Queues,
    view: watch::Sender<Option<Arc<View>>>,
    listened: Listened,
    gauges: Gauges,
    failover: failover::Publisher,
    new_events: NewEvents,
    stop: CancellationToken,
}

impl Driver {
    /// A driver that does nothing until it is [`run`](Driver::run), and its handle.
    pub fn new(
        settings: Settings,
        store: Arc<dyn Store>,
        stop: CancellationToken,
    ) -> (Driver, DriverHandle) {
        let (sender, requests) = Queues::new();
        let (view, watched) = watch::channel(None);
        let (failover, outbox) = failover::Publisher::new();
        let handle = DriverHandle {
            requests: sender,
            status: Arc::default(),
            view: watched,
            store: Arc::clone(&store),
            outbox,
            new_events: NewEvents::default(),
        };
        let listened = Listened::new(Instant::now());
        let driver = Driver {
            settings,
            store,
            requests,
            view,
            listened,
            gauges: Gauges::default(),
            failover,
            new_events: handle.new_events.clone(),
            stop,
        };
        (driver, handle)
    }

    /// Campaigns and leads repeatedly, until it is stopped or an error is fatal.
    pub async fn run(mut self) -> Result<(), Fatal> {
        loop {
            let Some(reign) = self.campaign().await? else { return Ok(()) };
            let end = self.reign(&reign).await;
            self.view.send_replace(None);
            measure(None);
            self.gauges.reset().await;
            self.failover.resign();
            self.store.resign(reign).await;
            match end {
                Ok(()) => return Ok(()),
                Err(Fatal::Store(error @ (StoreError::Deposed | StoreError::Unavailable(_)))) => {
                    tracing::warn!("this PD is no longer the leader: {error}");
                    tokio::select! {
                        () = self.stop.cancelled() => return Ok(()),
                        () = tokio::time::sleep(REST) => {}
                    }
                }
                Err(fatal) => return Err(fatal),
            }
        }
    }

    /// `None` when stopped meanwhile.
    async fn campaign(&mut self) -> Result<Option<Reign>, Fatal> {
        let store = Arc::clone(&self.store);
        let mut won = store.campaign();
        loop {
            tokio::select! {
                biased;
                () = self.stop.cancelled() => return Ok(None),
                reign = &mut won => return Ok(Some(reign?)),
                // Asked just before the view went away. Dropping the reply says: not the leader.
                () = self.requests.discard() => {}
            }
        }
    }

    /// Serves until stopped (`Ok`) or deposed.
    async fn reign(&mut self, reign: &Reign) -> Result<(), Fatal> {
        let records = self.store.load(reign).await?;
        let now_ms = self.now_ms();
        let (state, changes) = State::load(self.settings.clone(), &records, now_ms)?;
        let mut state = Arc::new(state);
        self.store.commit(reign, changes).await?;
        tracing::info!(
            cluster = %state.map().cluster, epoch = %state.map().epoch,
            "now leader: {} nodes, {} groups", state.map().nodes.len(), state.map().groups.len()
        );
        let mut event_log = EventLog::load(&records);
        *self.new_events.lock() = event_log.events().cloned().collect();
        self.publish(&state);
        let mut tick = tokio::time::interval(TICK);
        tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let (mut measured, mut tested) = (Instant::now(), Instant::now());
        loop {
            if tested.elapsed() >= STORE_TEST && !state.map().peers.is_empty() {
                self.store
                    .commit(reign, vec![Change { key: "unused".into(), value: None }])
                    .await?;
                tested = Instant::now();
            }
            let pace = State::pace(state.map());
            if measured.elapsed() >= MEASURE.max(pace * 10) {
                measured = Instant::now();
                self.gauges.measure(&state);
                self.failover.measure(&state.failover_status());
            }
            let asked = tokio::select! {
                biased;
                () = self.stop.cancelled() => return Ok(()),
                () = reign.ended.cancelled() => return Err(StoreError::Deposed.into()),
                asked = self.requests.next(&mut tick, &state) => asked,
            };
            let (mut inputs, replies, events): (Vec<_>, Vec<_>, Vec<_>) =
                asked.into_iter().collect();
            // After a pause, a successor may have voted already.
            if matches!(inputs[..], [Input::Failover { .. }]) && reign.may_have_expired() {
                continue;
            } else if inputs.is_empty() {
                inputs.push(Input::Tick);
            }
            Arc::make_mut(&mut state).set_wall_ms(flotilla_base::clock::wall_ms());
            let mut step = state.steps(self.now_ms(), inputs);
            if let (None, Some(reason)) = (state.behind(), step.state.behind()) {
                tracing::error!("{reason}");
            }
            if step.state.map().level > state.map().level {
                tracing::info!("raising the format level to {}", step.state.map().level);
            }
            let changed = !step.changes.is_empty();
            let events = events.into_iter().zip(&step.answers).flat_map(|(events, answer)| {
                events.into_iter().filter_map(|event| event_log::with_result(event, answer))
            });
            let events = Vec::from_iter(events.filter(|event| event_log.add(event)));
            if step.state.map().level.has(Feature::StoredEvents) && step.state.behind().is_none() {
                let room = TRANSACTION_MAX.saturating_sub(step.changes.len());
                step.changes.extend(event_log.take_changes(room));
            }
            if !step.changes.is_empty() {
                let began = Instant::now();
                self.store.commit(reign, step.changes).await?;
                metrics::histogram!("flotilla_pd_commit_seconds")
                    .record(began.elapsed().as_secs_f64());
                log_operations(&state, &step.state);
                log_splits(state.map(), step.state.map());
                failover::log_takeovers(&state, &step.state);
            }
            self.announce(events);
            state = Arc::new(step.state);
            self.publish(&state);
            self.failover.publish(&state, changed);
            for (reply, answer) in replies.into_iter().zip(step.answers) {
                // The caller may have gone; the change stands.
                let _ = reply.send((answer, Arc::clone(&state)));
            }
            if changed {
                // A step does a bounded part of what is due; the rest follows at once.
                tick.reset_immediately();
            }
        }
    }

    /// Logs stored events, and passes them to the history.
    fn announce(&self, events: Vec<Event>) {
        let mut new_events = self.new_events.lock();
        for event in events {
            // A node has logged the calls that it has served.
            if event.caller.as_ref().is_none_or(|caller| caller.node.is_empty()) {
                flotilla_base::events::log(&event);
            }
            if new_events.len() >= NEW_EVENTS_MAX {
                new_events.pop_front();
            }
            new_events.push_back(event);
        }
    }

    /// Shows a state to watchers, if they would see a difference.
    fn publish(&self, state: &State) {
        let seen = self.view.borrow();
        let same = seen.as_ref().is_some_and(|view| {
            let (definitions, users) = state.definitions();
            Arc::ptr_eq(&view.map, state.map())
                && Arc::ptr_eq(&view.assigned, state.assigned())
                && Arc::ptr_eq(&view.definitions, &definitions)
                && view.users.as_ref().map(Arc::as_ptr) == users.as_ref().map(Arc::as_ptr)
        });
        drop(seen);
        if same {
            return;
        }
        measure(Some(state.map()));
        self.view.send_replace(Some(Arc::new(View::of(state))));
    }

    fn now_ms(&mut self) -> u64 {
        self.listened.ms(Instant::now())
    }
}

/// Sets the gauges of the map. A standby resets them, or its last values would appear beside the
/// leader's.
fn measure(map: Option<&Arc<ClusterMap>>) {
    let (mut nodes, mut syncers) = ([0, 0], [0, 0]);
    if let Some(map) = map {
        map.nodes.iter().for_each(|node| nodes[usize::from(node.alive)] += 1);
        map.syncers.iter().for_each(|syncer| syncers[usize::from(syncer.alive)] += 1);
    }
    for (alive, state) in ["silent", "alive"].into_iter().enumerate() {
        metrics::gauge!("flotilla_pd_nodes", "state" => state).set(f64::from(nodes[alive]));
        metrics::gauge!("flotilla_pd_syncers", "state" => state).set(f64::from(syncers[alive]));
    }
    metrics::gauge!("flotilla_pd_leads").set(f64::from(u8::from(map.is_some())));
    metrics::gauge!("flotilla_pd_map_epoch").set(map.map_or(0.0, |map| map.epoch.0 as f64));
    metrics::gauge!("flotilla_pd_groups").set(map.map_or(0.0, |map| map.groups.len() as f64));
}

/// Logs the operations that have begun or changed their state.
fn log_operations(before: &State, after: &State) {
    for now in after.operations() {
        if !before.operations().iter().any(|was| (was.id, was.state) == (now.id, now.state)) {
            let (id, state, detail) = (now.id, now.state.word(), &now.detail);
            tracing::info!(id, steps = now.done, detail, "operation {state}: {}", now.kind);
        }
    }
}

/// Logs the splits that have begun, changed their phase or ended.
fn log_splits(before: &ClusterMap, after: &ClusterMap) {
    for info in after.served_namespaces() {
        let [was, now] = [before, after].map(|map| map.split_of(info.id).map(|(_, it)| it.phase));
        let namespace = &info.spec.name;
        match now {
            _ if was == now => {}
            Some(phase) => tracing::info!(namespace, ?phase, "a split has entered a phase"),
            None => tracing::info!(namespace, "a split has ended: its unused groups are dropped"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::Bootstrap;
    use crate::state::durable::Records;
    use crate::store::embedded::EmbeddedStore;
    use flotilla_topology::api::PeerCluster;
    use flotilla_topology::ids::Incarnation;
    use futures::future::{BoxFuture, FutureExt, pending};
    use parking_lot::Mutex;
    use std::sync::atomic::{AtomicBool, Ordering};

    /// Lets PD lead once, until `ended`.
    struct Once {
        store: EmbeddedStore,
        ended: Mutex<Option<CancellationToken>>,
        hangs: AtomicBool,
    }

    impl Once {
        fn open(dir: &tempfile::TempDir) -> Arc<Once> {
            let store = EmbeddedStore::open(dir.path()).unwrap();
            Arc::new(Once { store, ended: Mutex::default(), hangs: false.into() })
        }
    }

    impl Store for Once {
        fn campaign(&self) -> BoxFuture<'_, Result<Reign, StoreError>> {
            if self.ended.lock().is_some() {
                return pending().boxed();
            }
            let won = |reign: &Result<Reign, StoreError>| {
                *self.ended.lock() = reign.as_ref().ok().map(|reign| reign.ended.clone());
            };
            self.store.campaign().inspect(won).boxed()
        }

        fn load<'a>(&'a self, reign: &'a Reign) -> BoxFuture<'a, Result<Records, StoreError>> {
            self.store.load(reign)
        }

        fn commit<'a>(
            &'a self,
            reign: &'a Reign,
            changes: Vec<Change>,
        ) -> BoxFuture<'a, Result<(), StoreError>> {
            match self.hangs.load(Ordering::Relaxed) {
                true => pending().boxed(),
                false => self.store.commit(reign, changes),
            }
        }

        fn resign(&self, reign: Reign) -> BoxFuture<'_, ()> {
            self.store.resign(reign)
        }

        fn leader(&self) -> Option<String> {
            None
        }
    }

    fn settings() -> Settings {
        Settings {
            cluster: ClusterId(1),
            name: "east".into(),
            incarnation: Incarnation(1),
            datacenters: Vec::new(),
            peers: Vec::new(),
            bootstrap: Bootstrap {
                nodes: 3,
                partitions: 8,
                replicas: 3,
                colocated: false,
                databases: 1,
                routing: Default::default(),
                expiration: Default::default(),
                from_peers: false,
                asks_peers: false,
            },
            schedule: Default::default(),
            backlog_budget_bytes: 1 << 30,
            backlog_budget_seconds: 86_400,
            fence_after_seconds: None,
            voters: Default::default(),
        }
    }

    /// All drivers of a process set the same gauges.
    static ONE_DRIVER: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

    #[tokio::test]
    async fn an_idle_pd_with_a_peer_and_no_home_stops_answering_when_its_store_hangs() {
        let _alone = ONE_DRIVER.lock().await;
        let dir = tempfile::tempdir().unwrap();
        let store = Once::open(&dir);
        let west = PeerCluster { id: ClusterId(2), name: "west".into(), ..Default::default() };
        let settings = Settings { peers: vec![west], ..settings() };
        let (driver, handle) = Driver::new(settings, store.clone(), CancellationToken::new());
        let running = tokio::spawn(driver.run());
        handle.watch().wait_for(Option::is_some).await.unwrap();
        assert!(handle.record(Vec::new()).await);
        store.hangs.store(true, Ordering::Relaxed);
        tokio::time::sleep(STORE_TEST + 2 * TICK).await;
        let status = tokio::time::timeout(MEASURE, handle.ask(PdRequest::Status)).await;
        assert!(status.is_err(), "it still answers");
        running.abort();
    }

    #[tokio::test]
    async fn who_leads_no_more_tells_of_no_problems() {
        let _alone = ONE_DRIVER.lock().await;
        let metrics = flotilla_net::http::install_metrics();
        let shows = async |line: &str| {
            let shown = async {
                while !metrics.render().lines().any(|shown| shown == line) {
                    tokio::time::sleep(Duration::from_millis(20)).await;
                }
            };
            let shown = tokio::time::timeout(Duration::from_secs(20), shown).await;
            assert!(shown.is_ok(), "{line} is not in\n{}", metrics.render());
        };
        let dir = tempfile::tempdir().unwrap();
        let (store, stop) = (Once::open(&dir), CancellationToken::new());
        let (driver, _handle) = Driver::new(settings(), store.clone(), stop.clone());
        let running = tokio::spawn(driver.run());
        shows("flotilla_pd_leads 1").await;
        shows("flotilla_pd_problems 1").await; // it waits for nodes
        let ended = store.ended.lock().clone();
        ended.unwrap().cancel();
        for line in ["flotilla_pd_leads 0", "flotilla_pd_problems 0", "flotilla_pd_map_epoch 0"] {
            shows(line).await;
        }
        stop.cancel();
        running.await.unwrap().unwrap();
    }
}
