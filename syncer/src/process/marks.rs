//! The syncer's part in `WAITDC` and in the nodes' availability check: it reports which peers have
//! acknowledged a group's writes, fetches a peer's write marks (the latest write timestamp of each
//! group), and serves those of its own cluster.

use super::Shared;
use super::ports::RaftService;
use crate::inbound::with_owners;
use crate::link::accept::AskedMarks;
use crate::link::dial::{Link, LinkStatus as Connection};
use crate::link::stream::Wire;
use crate::local::leaders::{Leaders, MapWatch};
use crate::outbound::Queue;
use crate::wire::{MARKS_VERSION, Message};
use bytes::Bytes;
use flotilla_group::messages::marks::{
    BacklogDelay, BacklogRequest, DeliveryRequest, MarkRequest, POLL_MAX, Peers, Probe,
    ProbeRequest,
};
use flotilla_group::messages::relay::RelayRequest;
use flotilla_group::messages::sync::{Answer, LeaderIs};
use flotilla_group::messages::token::WriteMark;
use flotilla_net::transport::{ReplyTo, RpcRefused, Service, kinds};
use flotilla_topology::ids::{ClusterId, GroupId, Identity, Origin};
use flotilla_topology::refusal::RefusalKind;
use flotilla_topology::slot::SlotRange;
use flotilla_topology::stamp::Hlc;
use futures::future::{select_all, try_join_all};
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::time::timeout;

/// How long a peer may take to send its marks, including a round trip and an election.
const PROBE_TIMEOUT: Duration = Duration::from_secs(4);
/// The deadline of one request to a leader.
const ASK_DEADLINE: Duration = Duration::from_secs(2);

/// The syncer's internal port, which admits only this cluster's nodes: forwarded requests,
/// requests about marks and peers, and everything else for Raft.
pub(super) struct RpcService {
    pub raft: RaftService,
    /// Set once the process has started.
    pub shared: Arc<OnceLock<Weak<Shared>>>,
    /// Where requests about marks are served, so that they never delay Raft.
    pub runtime: Handle,
}

impl Service for RpcService {
    fn call(&self, peer: &Identity, kind: u16, payload: Bytes, reply: ReplyTo) {
        if !matches!(
            kind,
            kinds::DELIVERY
                | kinds::DELIVERED
                | kinds::PROBE_PEER
                | kinds::PEER_NODES
                | kinds::HOME_STREAMS
                | kinds::RELAY
                | kinds::BACKLOG
        ) {
            return self.raft.call(peer, kind, payload, reply);
        }
        let refused = |why: String| RpcRefused::new(RpcRefused::FIRST_FREE, why);
        let Some(shared) = self.shared.get().and_then(Weak::upgrade) else {
            return reply.send(Err(refused("the syncer is starting or stopping".into())));
        };
        self.runtime.spawn(async move {
            let answer = async {
                Ok::<_, flotilla_base::codec::DecodeError>(match kind {
                    kinds::DELIVERY => {
                        shared.delivery(DeliveryRequest::decode(&payload)?).await.encode()
                    }
                    kinds::DELIVERED => {
                        shared.delivered(DeliveryRequest::decode(&payload)?).await.encode()
                    }
                    kinds::RELAY => {
                        shared.relay.send(RelayRequest::decode(&payload)?).await.encode()
                    }
                    kinds::BACKLOG => {
                        Answer::Done(shared.backlog(BacklogRequest::decode(&payload)?)).encode()
                    }
                    kinds::PEER_NODES => Answer::Done(shared.peer_reports.recent()).encode(),
                    kinds::HOME_STREAMS => {
                        let open =
                            shared.map.borrow().as_ref().map(|it| shared.streams.of_homes(it));
                        serde_json::json!(open.unwrap_or_default()).to_string().into()
                    }
                    _ => Answer::Done(shared.probe(ProbeRequest::decode(&payload)?).await).encode(),
                })
            };
            reply.send(answer.await.map_err(|error| refused(format!("bad payload: {error}"))));
        });
    }
}

/// What a peer has acknowledged of one group.
type Delivered = (ClusterId, watch::Receiver<Option<Hlc>>);

impl Shared {
    fn deliveries(&self, group: GroupId) -> Vec<Delivered> {
        let link_views = self.assignments.lock().get(&group).map(|it| Arc::clone(&it.link_views));
        let mut links: Vec<Delivered> = Vec::new();
        if let Some(link_views) = link_views {
            links.extend(link_views.lock().iter().map(|it| (it.peer, it.delivered.clone())));
        }
        links
    }

    async fn delivery(&self, request: DeliveryRequest) -> Answer<Peers> {
        let answered = peers_with_writes(self.deliveries(request.group), &request).await;
        answered.map_or(Answer::NotLeader(LeaderIs::default()), Answer::Done)
    }

    /// Waits as [`Shared::delivery`] does, and says how far the most advanced of the others is.
    async fn delivered(&self, request: DeliveryRequest) -> Answer<Option<Hlc>> {
        let mut links = self.deliveries(request.group);
        links.retain(|(peer, _)| request.wait_beyond.as_ref().is_none_or(|it| !it.contains(peer)));
        match peers_with_writes(links.clone(), &request).await {
            Some(_) => Answer::Done(links.iter().filter_map(|(_, link)| *link.borrow()).max()),
            None => Answer::NotLeader(LeaderIs::default()),
        }
    }

    fn backlog(&self, request: BacklogRequest) -> BacklogDelay {
        let (map, mut queues) = (self.map.borrow().clone(), Vec::new());
        for group in map.iter().flat_map(|map| map.groups_of(request.namespace)) {
            let views = self.assignments.lock().get(&group.id).map(|it| Arc::clone(&it.link_views));
            for views in views.iter().map(|it| it.lock()) {
                let to_peer = views.iter().filter(|it| it.peer == request.peer);
                queues.extend(to_peer.map(|it| *it.queue.lock()));
            }
        }
        BacklogDelay { ms: Queue::delay(&queues, std::time::Instant::now()).as_millis() as u64 }
    }

    async fn probe(&self, request: ProbeRequest) -> Probe {
        let link = match self.peers.link(request.peer) {
            Some(Connection::Up(link)) => link,
            Some(Connection::Down(why)) if RefusalKind::of(&why) == Some(RefusalKind::Fenced) => {
                return Probe::Fenced;
            }
            Some(Connection::Down(why)) => return Probe::Unreachable(why),
            None => return Probe::Unreachable("the syncer does not know the peer yet".into()),
        };
        let origin = Origin { cluster: request.peer, incarnation: link.incarnation };
        match timeout(PROBE_TIMEOUT, ask_for_marks(&link, request.namespace)).await {
            Ok(Ok(marks)) => Probe::Marks(origin, marks),
            Ok(Err(why)) => Probe::Unreachable(why),
            Err(_) => Probe::Unreachable(format!("no answer within {PROBE_TIMEOUT:?}")),
        }
    }
}

/// The answer to a request; `None` if the group's assignment has not begun or has ended.
async fn peers_with_writes(mut links: Vec<Delivered>, request: &DeliveryRequest) -> Option<Peers> {
    let has_writes = |delivered: &Option<Hlc>| *delivered >= Some(request.written);
    if links.is_empty() {
        return None;
    }
    if let Some(known) = &request.wait_beyond {
        let missing = links.iter_mut().filter(|(peer, _)| !known.contains(peer));
        let mut waits = Vec::new();
        for (_, link) in missing {
            waits.push(Box::pin(async move { link.wait_for(has_writes).await.is_ok() }));
        }
        if waits.is_empty() {
            tokio::time::sleep(POLL_MAX).await;
        } else if let Ok((false, ..)) = timeout(POLL_MAX, select_all(waits)).await {
            return None;
        }
    }
    let confirmed = links.iter().filter(|(_, link)| has_writes(&link.borrow()));
    Some(confirmed.map(|(peer, _)| *peer).collect())
}

async fn ask_for_marks(link: &Link, namespace: String) -> Result<Vec<WriteMark>, String> {
    if link.version < MARKS_VERSION {
        return Err("it runs an earlier release".into());
    }
    let (send, receive) = link.connection.open_bi().await.map_err(|error| error.to_string())?;
    let mut wire = Wire::start(send, receive, |_| {});
    wire.send(Message::AskMarks { namespace });
    match wire.next().await.map_err(|error| error.to_string())? {
        Message::Marks(marks) => Ok(marks),
        Message::Refused { reason } => Err(reason),
        other => Err(format!("unexpected reply to a request for marks: {other:?}")),
    }
}

/// Answers a peer's request for this cluster's marks, unless it gives up first.
pub(super) async fn serve(asked: AskedMarks, leaders: Leaders, map: MapWatch) {
    let AskedMarks { namespace, mut wire } = asked;
    if map.borrow().is_none() {
        return wire.close_with(Message::Refused { reason: "its syncer has no map yet".into() });
    }
    let marks = with_owners(&map, &namespace, SlotRange::ALL, |groups| marks_of(&leaders, groups));
    let answer = tokio::select! {
        // A namespace that is missing or not synced has nothing to send.
        marks = marks => match marks.unwrap_or(Ok(Vec::new())) {
            Ok(marks) => Message::Marks(marks),
            Err(reason) if RefusalKind::of(&reason) == Some(RefusalKind::NodeTooOld) => Message::Refused { reason },
            Err(_rejoining) => Message::Marks(Vec::new()),
        },
        _ = wire.next() => return,
    };
    wire.close_with(answer);
}

async fn marks_of(
    leaders: &Leaders,
    groups: Vec<(GroupId, SlotRange)>,
) -> Result<Vec<WriteMark>, String> {
    let marks = try_join_all(groups.into_iter().map(|(group, _)| {
        let request = MarkRequest { group }.encode();
        leaders.ask_until_answered::<WriteMark>(group, kinds::MARK, request, ASK_DEADLINE)
    }));
    marks.await
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    #[tokio::test]
    async fn a_poll_is_answered_by_the_first_new_peer_and_ends_with_its_assignment() {
        let (west, north) = (ClusterId(2), ClusterId(3));
        let (to_west, at_west) = watch::channel(Some(Hlc(9)));
        let (to_north, at_north) = watch::channel(None);
        let links = vec![(west, at_west), (north, at_north)];
        let request = |written, wait_beyond| DeliveryRequest {
            group: GroupId(1),
            written: Hlc(written),
            wait_beyond,
        };
        let never_written = peers_with_writes(links.clone(), &request(0, None)).await;
        assert_eq!(never_written, Some([west].into()), "nothing is known of north");
        let beyond_west = request(9, Some([west].into()));
        let mut poll = Box::pin(peers_with_writes(links.clone(), &beyond_west));
        to_north.send_replace(Some(Hlc(8)));
        assert_eq!((&mut poll).now_or_never(), None);
        to_north.send_replace(Some(Hlc(9)));
        assert_eq!(poll.now_or_never(), Some(Some([west, north].into())));
        drop((to_west, to_north));
        assert_eq!(peers_with_writes(links, &request(10, Some(Peers::new()))).await, None);
    }
}
