//! `--wait-regions` for one group: follows how far a peer has confirmed its writes, and decides
//! when the group continues alone. All replies of the group share one long poll of its syncer.

use crate::router::RoutingTable;
use flotilla_failover::confirmation::{Confirmation, Observed};
use flotilla_failover::lease::Holder;
use flotilla_failover::messages::AloneFlag;
use flotilla_failover::pacing::Pacer;
use flotilla_failover::record::FlagOrder;
use flotilla_group::messages::marks::{DeliveryRequest, POLL_MAX, Peers};
use flotilla_group::messages::sync::Answer;
use flotilla_group::replica::Group;
use flotilla_group::sync::home::guard::{GuardReport, Guarded};
use flotilla_net::transport::{Class, kinds};
use flotilla_topology::api::{ClusterMap, Home, Standing};
use flotilla_topology::ids::Role;
use flotilla_topology::stamp::Hlc;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use tokio::sync::watch;
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;

/// The pause after a failed poll.
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// How often a write that no peer has confirmed is followed by an entry that is shipped at once.
const ANNOUNCE_INTERVAL: Duration = Duration::from_millis(200);
/// How often a peer is asked for definitions that were acknowledged without it.
const DEFINITIONS_INTERVAL: Duration = Duration::from_millis(200);
/// How often it is logged that this fails.
const WARN_INTERVAL: Duration = Duration::from_secs(30);
/// How long replies may still wait after their leader has stopped leading an open home.
const LINGER_MS: u64 = 3_000;

/// Separates the marks of this process's successive leaders of a group within one term.
static LEADERS: AtomicU64 = AtomicU64::new(1);

pub(super) struct Delivery {
    /// The assignment and the term, and the state for them. `None` since `ended_ms`.
    leader: Option<((Home, u64), Confirmation)>,
    ended_ms: u64,
    /// Set while the group is alone under `--alone-after`, and has a peer.
    pacer: Option<Pacer>,
    /// The peers whose confirmation does not count.
    ignored: watch::Sender<Peers>,
    /// The group has the namespace's definitions, and the peers may lack acknowledged ones.
    has_unconfirmed_definitions: bool,
    _task: AbortOnDropHandle<((), (), ())>,
}

impl Delivery {
    /// The voters keep a group recorded as alone until a peer has the definitions too.
    pub(super) fn mark(&self) -> Option<AloneFlag> {
        self.leader.as_ref()?.1.mark().filter(|it| it.alone || !self.has_unconfirmed_definitions)
    }

    pub(super) fn is_leaving(&self) -> bool {
        self.leader.as_ref().is_some_and(|(_, state)| state.is_leaving())
    }

    /// Starts, advances or ends the delivery of a replica.
    pub(super) fn follow(
        slot: &mut Option<Delivery>,
        (routes, map): (&Arc<RoutingTable>, &ClusterMap),
        (group, report): (&Arc<Group>, &GuardReport),
        holder: &Holder,
        now_ms: u64,
    ) {
        let Guarded { guard, terms } = &report.guarded;
        if !(guard.automatic && guard.waits && report.open && group.leads()) {
            let Some(delivery) = slot else { return };
            if delivery.leader.take().is_some() {
                delivery.ended_ms = now_ms;
                group
                    .lease
                    .update(|it| (it.alone, it.refuses, it.paced_after) = (None, false, None));
            }
            slot.take_if(|delivery| now_ms >= delivery.ended_ms + LINGER_MS);
            return;
        }
        let peers = map.peers.iter();
        let ignored =
            peers.filter(|it| it.standing != Standing::Live || terms.without.contains(&it.id));
        let ignored: Peers = ignored.map(|peer| peer.id).collect();
        let has_peer = ignored.len() < map.peers.len();
        let delivery = slot.get_or_insert_with(|| Delivery::start(routes, group, &ignored));
        delivery.ignored.send_replace(ignored);
        let (id, tenure) = (group.context.group, (terms.home, group.term()));
        delivery.leader.take_if(|(known, _)| *known != tenure);
        let awaits_definitions = routes.awaits_definitions_of(group);
        group.lease.update(|permission| {
            if delivery.leader.is_none() {
                // The previous leader may have been alone.
                permission.definitions_released += 1;
                permission.probed = None;
            }
            delivery.has_unconfirmed_definitions =
                awaits_definitions && permission.has_unconfirmed_definitions();
            // Read while no reply is released, so that it covers all that were released alone.
            let (written, delivered) = (group.applied().own.hlc, permission.delivered);
            let written = written.max(permission.probed.unwrap_or(Hlc::ZERO));
            let (_, state) = delivery.leader.get_or_insert_with(|| {
                let seq = LEADERS.fetch_add(1, Ordering::Relaxed) << 24;
                let incarnation = group.context.origin.incarnation.0;
                let order = FlagOrder { incarnation, term: tenure.1, seq };
                (tenure, Confirmation::new(order, written, now_ms))
            });
            let recorded =
                state.mark().is_some_and(|it| holder.has_recorded(guard, terms.home, id, it));
            let seen = Observed {
                written,
                delivered,
                has_peer,
                recorded,
                strict: guard.strict,
                alone_after_ms: guard.alone_after_ms,
                home_is_alone: holder.is_alone(guard, terms.home),
            };
            state.step(seen, now_ms);
            match (std::mem::replace(&mut permission.refuses, state.refuses()), state.refuses()) {
                (false, true) => tracing::warn!(group = %id, "refusing writes: no peer confirms"),
                (true, false) => tracing::info!(group = %id, "accepting writes again"),
                _ => {}
            }
            match (permission.alone.is_some(), state.is_alone()) {
                (false, true) => tracing::warn!(group = %id, "acknowledging writes without a peer"),
                (true, false) => tracing::info!(group = %id, "writes wait for a peer again"),
                _ => {}
            }
            permission.alone = state.is_alone().then_some(terms.home);
            let alone_after_ms = guard.alone_after_ms.filter(|_| state.is_alone() && has_peer);
            permission.paced_after = delivery.pace(group, delivered, alone_after_ms, now_ms);
        });
    }

    /// Advances the pacer, or ends it if there is no `alone_after_ms`.
    fn pace(
        &mut self,
        group: &Group,
        delivered: Option<Hlc>,
        alone_after_ms: Option<u64>,
        now_ms: u64,
    ) -> Option<u64> {
        let Some(alone_after_ms) = alone_after_ms else {
            self.pacer = None;
            return None;
        };
        let (end, delivered) = (group.applied().log_point(), delivered.unwrap_or(Hlc::ZERO));
        let pacer = self.pacer.get_or_insert_with(|| Pacer::new(end, delivered));
        pacer.step(end, delivered, alone_after_ms, now_ms)
    }

    fn start(routes: &Arc<RoutingTable>, group: &Arc<Group>, ignored: &Peers) -> Delivery {
        let (ignored, watched) = watch::channel(ignored.clone());
        let polls = poll(routes.clone(), group.clone(), watched);
        let definitions = confirm_definitions(routes.clone(), group.clone());
        let task =
            tokio::spawn(futures::future::join3(polls, announce(group.clone()), definitions));
        Delivery {
            leader: None,
            ended_ms: 0,
            pacer: None,
            ignored,
            has_unconfirmed_definitions: false,
            _task: AbortOnDropHandle::new(task),
        }
    }
}

async fn poll(routes: Arc<RoutingTable>, group: Arc<Group>, ignored: watch::Receiver<Peers>) {
    let mut turn = 0;
    loop {
        let written = group.lease.get().delivered.map_or(Hlc::ZERO, |known| Hlc(known.0 + 1));
        let wait_beyond = Some(ignored.borrow().clone());
        let request = DeliveryRequest { group: group.context.group, written, wait_beyond };
        match ask_syncer(&routes, &request, turn).await {
            Some(delivered) => group.lease.update(|it| it.delivered = it.delivered.max(delivered)),
            None => {
                turn += 1;
                sleep(RETRY_PAUSE).await;
            }
        }
    }
}

async fn ask_syncer(
    routes: &RoutingTable,
    request: &DeliveryRequest,
    turn: usize,
) -> Option<Option<Hlc>> {
    let map = routes.map()?;
    let learners = &map.group(request.group)?.learners;
    let syncer =
        routes.client(Role::Syncer, &learners.get(turn % learners.len().max(1))?.syncer)?;
    let answer = syncer.call(Class::Wait, kinds::DELIVERED, request.encode(), 2 * POLL_MAX).await;
    match Answer::decode(&answer.ok()?).ok()? {
        Answer::Done(delivered) => Some(delivered),
        _ => None,
    }
}

/// Has a peer confirm the definitions that were acknowledged while the group was alone.
async fn confirm_definitions(routes: Arc<RoutingTable>, group: Arc<Group>) {
    let mut quiet_since = Instant::now();
    loop {
        let before = group.lease.get();
        let is_due = before.has_unconfirmed_definitions() && before.alone.is_none();
        if is_due && routes.awaits_definitions_of(&group) {
            let receipt = routes.standby_receipt(&group, None).await;
            if receipt.is_settled() {
                group.lease.update(|it| it.definitions_confirmed = before.definitions_released);
            } else if quiet_since.elapsed() >= WARN_INTERVAL {
                quiet_since = Instant::now();
                tracing::warn!(
                    group = %group.context.group, ?receipt,
                    "no standby confirms the definitions, so a home that was alone stays so"
                );
            }
        } else {
            quiet_since = Instant::now();
        }
        sleep(DEFINITIONS_INTERVAL).await;
    }
}

/// The last write may be one that ships nothing, and would then be confirmed only by the next tick.
async fn announce(group: Arc<Group>) {
    loop {
        let written = group.applied().own.hlc;
        sleep(ANNOUNCE_INTERVAL).await;
        if group.lease.get().delivered < Some(written) && group.applied().own.hlc == written {
            // It commits one entry for each such write at most, and is tried again if it fails.
            let _ = group.mark().await;
        }
    }
}
