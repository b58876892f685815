//! The I/O loop around one `Receiver`: reads the stream of one remote group, splits it among the
//! local groups that own its slots, and replies to the sender.

mod current_owners;
mod dependency;
mod lane;
pub(crate) mod receiver;

pub use current_owners::{owners_changed, with_owners};

use crate::inbound::receiver::{Action, Event, Receiver};
use crate::link::LinkError;
use crate::link::accept::Opened;
use crate::link::stream::Wire;
use crate::local::leaders::{Leaders, MapWatch};
use crate::local::mesh::Mesh;
use crate::local::{Failure, splits};
use crate::wire::{Batch, Message, Shape};
use flotilla_base::clock;
use flotilla_group::messages::sync::{BatchResult, CursorsRequest, RemoteBatch};
use flotilla_net::transport::{Class, kinds};
use flotilla_topology::api::ClusterMap;
use flotilla_topology::features::Feature;
use flotilla_topology::ids::{GroupId, LogId, NamespaceId, Origin};
use flotilla_topology::slot::SlotRange;
use futures::future::{BoxFuture, OptionFuture};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use tokio::sync::mpsc;
use tokio::time::sleep_until;

/// Bytes of one stream that wait for leaders; above it the stream is not read, and QUIC holds back
/// the sender.
pub const PENDING_BYTES_MAX: usize = 32 << 20;
/// How often a throttled stream checks whether the memory budget has space again.
const BUDGET_POLL_INTERVAL: Duration = Duration::from_millis(20);
/// A sub-batch is resent if its leader has not answered within this time.
const BATCH_DEADLINE: Duration = Duration::from_secs(5);
/// The deadline grows by one second per this many bytes queued for the leaders. Otherwise a slow
/// disk would be sent the same large sub-batches repeatedly.
pub const COMMIT_BYTES_PER_SECOND: usize = 4 << 20;
/// The deadline of a cursor request to a leader.
const CURSOR_DEADLINE: Duration = Duration::from_secs(2);
/// How often an idle stream wakes up.
const IDLE_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The memory limit for sub-batches that await their leaders, over all streams of the process.
#[derive(Clone)]
pub struct Budget {
    used: Arc<AtomicUsize>,
    limit: usize,
}

impl Budget {
    /// A budget of `limit` bytes.
    pub fn new(limit: usize) -> Budget {
        Budget { used: Arc::default(), limit }
    }

    fn has_space(&self) -> bool {
        self.used.load(Ordering::Relaxed) < self.limit
    }
}

/// One stream's share of the [`Budget`], released on drop.
struct Share {
    budget: Budget,
    bytes: usize,
}

impl Share {
    fn hold(&mut self, bytes: usize) {
        self.budget.used.fetch_add(bytes, Ordering::Relaxed);
        self.budget.used.fetch_sub(self.bytes, Ordering::Relaxed);
        self.bytes = bytes;
    }
}

impl Drop for Share {
    fn drop(&mut self) {
        self.hold(0);
    }
}

/// The local groups that own the slots of a remote group; namespaces are matched by name. Fails if
/// a slot has no owner, because its effects would be lost. The sender's PD recognises a missing or
/// unsynced namespace by the error text.
fn targets(
    map: &ClusterMap,
    namespace: &str,
    slots: SlotRange,
) -> Result<Vec<(GroupId, SlotRange)>, String> {
    let info = map.namespace_named(namespace);
    let info = info.ok_or_else(|| flotilla_topology::refusal::no_namespace(namespace))?;
    if !info.spec.synced {
        return Err(flotilla_topology::refusal::namespace_not_synced(namespace));
    }
    let groups = map.groups_of(info.id).filter(|group| group.slots.intersects(&slots));
    let mut found: Vec<_> = groups.map(|group| (group.id, group.slots)).collect();
    found.sort_by_key(|(_, slots)| slots.first);
    let mut next = u32::from(slots.first.0);
    for (_, owned) in &found {
        if u32::from(owned.first.0) > next {
            break;
        }
        next = next.max(u32::from(owned.last.0) + 1);
    }
    if next <= u32::from(slots.last.0) {
        return Err(format!("slot {next} of namespace `{namespace}` has no group here yet"));
    }
    Ok(found)
}

/// Refuses a source whose keys have other slots here, or whose entries this cluster could not merge
/// atomically.
fn check_shape(map: &ClusterMap, namespace: &str, shape: Shape) -> Result<(), String> {
    let info = map.namespace_named(namespace);
    if let Some(own) = info.map(|info| info.options.routing).filter(|own| *own != shape.routing) {
        return Err(format!(
            "namespace `{namespace}` is routed by {} at the sender, but by {own} at the receiver: \
             drop it in one cluster, and create it again with the other's routing (the sender \
             has {})",
            shape.routing,
            shape.routing.flags()
        ));
    }
    let Some(info) = info.filter(|_| shape.colocated) else { return Ok(()) };
    let remedy = match info.spec.partitions {
        _ if !map.level.has(Feature::Colocation) => {
            "the receiver is at format level 1: upgrade all its members".to_owned()
        }
        1 => return Ok(()),
        count => format!("has {count} partitions at the receiver: create it colocated there"),
    };
    Err(format!(
        "namespace `{namespace}` is colocated at the sender, but {remedy}, or run \
         `flotilla namespace colocate {namespace} --off` at the sender"
    ))
}

/// [`targets`] according to the current map.
pub fn owners(
    map: &MapWatch,
    namespace: &str,
    slots: SlotRange,
) -> Result<Vec<(GroupId, SlotRange)>, String> {
    let map = map.borrow();
    targets(map.as_ref().ok_or("this syncer has no map yet")?, namespace, slots)
}

/// Admits a remote group. Returns the local groups that receive it, or the reason for refusal.
pub async fn admit(
    map: &MapWatch,
    leaders: &Leaders,
    mesh: &Mesh,
    (namespace, slots, shape): (&str, SlotRange, Shape),
    source: (Origin, GroupId),
) -> Result<Vec<(GroupId, SlotRange)>, String> {
    let check = move |found: Vec<(GroupId, SlotRange)>| async move {
        map.borrow().iter().try_for_each(|map| check_shape(map, namespace, shape))?;
        let refusal = mesh.refuses(leaders, (source.0, source.1, slots), &found).await;
        refusal.map_or(Ok(found), Err::<_, String>)
    };
    with_owners(map, namespace, slots, check).await?
}

/// Serves a stream until it ends. A group may have two streams at once, if its sender reconnected
/// before we noticed the loss of the first; leaders skip duplicates.
pub async fn run(opened: Opened, leaders: Leaders, map: MapWatch, mesh: Mesh, budget: Budget) {
    let source = (opened.origin, opened.group);
    let wanted = (opened.namespace.as_str(), opened.slots, opened.shape);
    let namespace_id = leaders.map().and_then(|map| Some(map.namespace_named(wanted.0)?.id));
    let admitted = admit(&map, &leaders, &mesh, wanted, source).await;
    let targets = match admitted {
        Ok(targets) => targets,
        Err(reason) => {
            let (from, group) = (&opened.from, opened.group);
            tracing::info!(%from, source = %group, %reason, "refused an incoming stream");
            return opened.wire.close_with(Message::Refused { reason });
        }
    };
    let (answers, queue) = mpsc::unbounded_channel();
    let (source, namespace) = ((opened.origin, opened.group, opened.slots), opened.namespace);
    let (wire, share) = (opened.wire, Share { budget, bytes: 0 });
    let inbound = Inbound {
        source,
        namespace,
        namespace_id,
        shape: opened.shape,
        targets,
        is_paused: false,
        wire,
        leaders,
        answers,
        share,
    };
    inbound.run(queue, map).await;
}

struct Inbound {
    source: (Origin, GroupId, SlotRange),
    namespace: String,
    /// A split keeps the id. A namespace that is created again gets another.
    namespace_id: Option<NamespaceId>,
    shape: Shape,
    targets: Vec<(GroupId, SlotRange)>,
    /// The last map showed the targets in the pause of a split.
    is_paused: bool,
    wire: Wire,
    leaders: Leaders,
    /// Bounded by the lanes' in-flight requests.
    answers: mpsc::UnboundedSender<Event>,
    share: Share,
}

impl Inbound {
    async fn run(mut self, mut answers: mpsc::UnboundedReceiver<Event>, mut map: MapWatch) {
        let mut actions = Vec::new();
        let mut receiver = Receiver::new(&self.targets, &mut actions);
        map.mark_changed(); // a split may have paused the targets already
        let mut awaited: Option<BoxFuture<'static, Result<(), String>>> = None;
        loop {
            self.share.hold(receiver.bytes());
            for action in actions.drain(..) {
                if let Some(refusal) = self.execute(action) {
                    return self.refuse(refusal);
                }
            }
            let has_space = receiver.bytes() < PENDING_BYTES_MAX && self.share.budget.has_space();
            let poll_at =
                Instant::now() + if has_space { IDLE_POLL_INTERVAL } else { BUDGET_POLL_INTERVAL };
            let wake = receiver.deadline().map_or(poll_at, |deadline| deadline.min(poll_at));
            let reads = has_space && awaited.is_none();
            let event = tokio::select! {
                Some(event) = answers.recv() => event,
                message = self.wire.next(), if reads => {
                    if let Ok(Message::After { namespace, mark }) = message {
                        let (leaders, map) = (self.leaders.clone(), map.clone());
                        let writes = (self.source.0, namespace, mark);
                        awaited = Some(Box::pin(dependency::wait(leaders, map, writes)));
                        continue;
                    }
                    match self.take(message) {
                        Ok(event) => event,
                        Err(LinkError::Lost(_)) => return,
                        Err(error) => return self.refuse(error.to_string()),
                    }
                }
                Some(waited) = OptionFuture::from(awaited.as_mut()) => {
                    if let Err(reason) = waited {
                        return self.refuse(reason);
                    }
                    awaited = None;
                    continue;
                }
                changed = map.changed() => {
                    if changed.is_err() {
                        return;
                    }
                    if !self.follow_map(&mut receiver, &mut actions) {
                        return self.refuse("target groups changed: reopen the stream".into());
                    }
                    continue;
                }
                () = sleep_until(wake.into()) => {
                    if awaited.is_some() {
                        self.wire.send(Message::Receiving); // or the sender would reopen the stream
                    }
                    Event::Tick
                }
            };
            receiver.step(Instant::now(), event, &mut actions);
        }
    }

    /// Follows the targets through a split. Returns false if they have changed in another way.
    fn follow_map(&mut self, receiver: &mut Receiver, actions: &mut Vec<Action>) -> bool {
        let Some(map) = self.leaders.map() else { return true };
        let Ok(found) = targets(&map, &self.namespace, self.source.2) else { return false };
        let is_paused = found.iter().any(|(group, _)| splits::may_be_frozen(&map, *group));
        if std::mem::replace(&mut self.is_paused, is_paused) && !is_paused {
            receiver.retry_promptly(Instant::now());
        }
        if found == self.targets {
            return true;
        }
        self.targets = found;
        map.namespace_named(&self.namespace).map(|info| info.id) == self.namespace_id
            && check_shape(&map, &self.namespace, self.shape).is_ok()
            && receiver.split_targets(Instant::now(), &self.targets, actions)
    }

    fn take(&self, message: Result<Message, LinkError>) -> Result<Event, LinkError> {
        let batch = match message? {
            Message::Batch(batch) => batch,
            other => {
                return Err(LinkError::Protocol(format!(
                    "unexpected message from the sender: {other:?}"
                )));
            }
        };
        self.check(&batch)?;
        let now_ms = clock::wall_ms();
        metrics::counter!("flotilla_link_received_batches_total").increment(1);
        metrics::counter!("flotilla_link_received_effects_total")
            .increment(batch.effects.len() as u64);
        Ok(Event::Batch(Box::new(batch), now_ms))
    }

    /// Checks that a batch matches the cluster, group and slots of its stream, and that its effects
    /// lie within its log range, so that no sender can write on behalf of another.
    fn check(&self, batch: &Batch) -> Result<(), LinkError> {
        let (origin, group, slots) = self.source;
        if batch.origin != origin {
            let claimed = batch.origin;
            let what =
                format!("a batch that originated in {claimed} arrived on the link from {origin}");
            return Err(LinkError::Identity(what));
        }
        if batch.group != group || batch.slots != slots {
            let what =
                format!("a batch of group {} arrived on the stream of group {group}", batch.group);
            return Err(LinkError::Protocol(what));
        }
        let inside = |index: u64| index > batch.from.index && index <= batch.to.index;
        let mut last = 0;
        for effect in &batch.effects {
            let ordered = effect.index >= last && inside(effect.index);
            if !ordered || effect.slot.is_some_and(|slot| !slots.contains(slot)) {
                let what =
                    format!("an effect of entry {} is out of order or out of range", effect.index);
                return Err(LinkError::Protocol(what));
            }
            last = effect.index;
        }
        Ok(())
    }

    fn refuse(self, reason: String) {
        let (origin, group, _) = self.source;
        tracing::warn!(%origin, source = %group, %reason, "closing an incoming stream");
        self.wire.close_with(Message::Refused { reason });
    }

    /// Executes an action of the receiver. Returns a reason if the stream must be closed.
    fn execute(&self, action: Action) -> Option<String> {
        let group = self.source.1;
        match action {
            Action::Ask(target) => self.ask(target),
            Action::Forward { round, batch } => self.forward(round, &batch),
            Action::SendCursor(cursor) => self.wire.send(Message::Cursor { group, cursor }),
            Action::SendAck(cursor, received_ms) => {
                let committed_ms = clock::wall_ms();
                self.wire.send(Message::Ack { group, cursor, received_ms, committed_ms });
            }
            Action::SendGap(cursor) => {
                metrics::counter!("flotilla_link_gaps_total").increment(1);
                self.wire.send(Message::Gap { group, cursor });
            }
            Action::SendParked(ahead_ms) => {
                metrics::counter!("flotilla_link_parked_total").increment(1);
                self.wire.send(Message::Parked { group, ahead_ms });
            }
            Action::Refuse(reason) => return Some(reason),
        }
        None
    }

    fn ask(&self, target: GroupId) {
        let (origin, source, _) = self.source;
        let request = CursorsRequest { group: target, origin, source_groups: vec![source] };
        let asked = self.leaders.ask::<Vec<LogId>>(
            target,
            Class::Control,
            kinds::CURSORS,
            request.encode(),
            CURSOR_DEADLINE,
        );
        let answers = self.answers.clone();
        tokio::spawn(async move {
            let result = asked.await.and_then(|cursors| {
                let none = || Failure::Refused("the leader's reply has no cursor".into());
                cursors.first().copied().ok_or_else(none)
            });
            let _ = answers.send(Event::Cursor { target, result });
        });
    }

    fn forward(&self, round: u64, batch: &Arc<RemoteBatch>) {
        let target = batch.target;
        // Queued before the task is spawned, because lanes depend on the order.
        let asked = self.leaders.ask::<BatchResult>(
            target,
            Class::Forward,
            kinds::REMOTE_BATCH,
            batch.encode(),
            BATCH_DEADLINE
                + Duration::from_secs((self.share.bytes / COMMIT_BYTES_PER_SECOND) as u64),
        );
        let answers = self.answers.clone();
        tokio::spawn(async move {
            let result = asked.await;
            let _ = answers.send(Event::Answer { target, round, result });
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_topology::api::{GroupInfo, NamespaceInfo, NamespaceSpec};
    use flotilla_topology::ids::ClusterId;
    use flotilla_topology::policy::FormatLevel;
    use futures::FutureExt;

    fn map(partitions: u32, synced: bool) -> ClusterMap {
        let spec = NamespaceSpec { name: "default".into(), partitions, replicas: 1, synced };
        let group = |index| GroupInfo {
            former: Vec::new(),
            id: GroupId(10 + index),
            namespace: NamespaceId(1),
            slots: SlotRange::partition(index, partitions),
            birth: vec![],
            replicas: vec![],
            learners: vec![],
            preferred_leader: String::new(),
            leader: None,
        };
        ClusterMap {
            namespaces: vec![NamespaceInfo {
                id: NamespaceId(1),
                spec,
                switched: false,
                options: Default::default(),
            }],
            groups: (0..partitions).map(group).collect(),
            ..ClusterMap::new(ClusterId(1), "east")
        }
    }

    #[test]
    fn a_source_group_goes_to_all_groups_that_share_its_slots() {
        let ids = |map: &ClusterMap, part, of| {
            let found = targets(map, "default", SlotRange::partition(part, of)).unwrap();
            found.into_iter().map(|(group, _)| group.0).collect::<Vec<_>>()
        };
        let map = map(3, true);
        assert_eq!(ids(&map, 0, 1), [10, 11, 12]);
        assert_eq!(ids(&map, 0, 2), [10, 11]);
        assert_eq!(ids(&map, 1, 2), [11, 12]);
        assert_eq!(ids(&map, 1, 3), [11]);
    }

    #[test]
    fn a_colocated_source_needs_one_group_and_level_2() {
        let (plain, colocated) = (Shape::default(), Shape::COLOCATED);
        assert_eq!(check_shape(&map(1, true), "default", colocated), Ok(()));
        let old = ClusterMap { level: FormatLevel::ONE, ..map(1, true) };
        for (map, cause) in [(map(4, true), "has 4 partitions"), (old, "format level 1")] {
            assert_eq!(check_shape(&map, "default", plain), Ok(()));
            let reason = check_shape(&map, "default", colocated).unwrap_err();
            assert!(
                reason.contains(cause) && reason.contains("colocate default --off"),
                "{reason}"
            );
        }
    }

    #[test]
    fn both_ends_of_a_link_need_the_same_routing() {
        use flotilla_topology::routing::{PrefixRule, Routing};
        let rules = [(0, 0), (b':', 1), (b':', 2), (b'/', 1)];
        let all = rules.map(|(a, b)| PrefixRule::new(a, b).map_or(Routing::Key, Routing::Prefix));
        for (own, routing) in all.into_iter().flat_map(|own| all.map(|other| (own, other))) {
            let mut map = map(2, true);
            map.namespaces[0].options.routing = own;
            match check_shape(&map, "default", Shape { colocated: false, routing }) {
                Ok(()) => assert_eq!(own, routing),
                Err(reason) => assert!(own != routing && reason.contains("routed by"), "{reason}"),
            }
        }
    }

    #[test]
    fn a_stream_without_an_owner_for_every_slot_is_refused() {
        let refused = |synced, name| targets(&map(2, synced), name, SlotRange::ALL).unwrap_err();
        assert!(refused(true, "other").contains(" here: create it first"), "PD matches this text");
        assert!(refused(false, "default").contains(" is not synced here"), "PD matches this text");
        let mut holed = map(3, true);
        holed.groups.remove(1);
        assert!(targets(&holed, "default", SlotRange::ALL).is_err());
        holed.groups.pop();
        assert!(targets(&holed, "default", SlotRange::ALL).is_err());
        assert!(targets(&holed, "default", SlotRange::partition(0, 4)).is_ok());
    }

    #[tokio::test]
    async fn a_request_that_waits_for_a_parent_moves_to_its_children() {
        let (maps, watched) = tokio::sync::watch::channel(Some(Arc::new(map(1, true))));
        let work = |found: Vec<(GroupId, SlotRange)>| async move {
            if found.len() == 1 {
                std::future::pending::<()>().await;
            }
            found.len()
        };
        let mut asked = Box::pin(with_owners(&watched, "default", SlotRange::ALL, work));
        assert_eq!((&mut asked).now_or_never(), None);
        maps.send_replace(Some(Arc::new(map(4, true))));
        assert_eq!(asked.now_or_never(), Some(Ok(4)));
    }
}
