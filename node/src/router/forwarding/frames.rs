//! Sends requests to the home in frames, and holds their replies.
//!
//! Under load, the small writes of all connections share a frame, and with it the calls, the stream,
//! the marks and the hold. A frame is answered as a whole, so no request joins one that could delay
//! the others or crowd out their replies.

use super::assignment::Assignment;
use super::patience::Patience;
use crate::router::Router;
use bytes::Bytes;
use flotilla_group::messages::forward_frame::{
    Frame, FrameAnswer, Framing, OnDetour, REQUESTS_MAX,
};
use flotilla_group::messages::forwarding::{ForwardAnswer, ForwardRequest, Step};
use flotilla_group::messages::relay::{RELAY_TIME_MAX, RELAYED_BYTES_MAX, RelayRequest, Relayed};
use flotilla_net::transport::{Class, RpcError, kinds};
use flotilla_protocol::command::{Command, Id};
use flotilla_topology::api::ClusterMap;
use flotilla_topology::ids::{ClusterId, Role};
use futures::future::join_all;
use parking_lot::Mutex;
use rand::seq::SliceRandom;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::{Semaphore, oneshot};
use tokio::time::{sleep, timeout};

/// The bytes of frames that a node has in flight to its syncers. A larger frame goes alone.
const IN_FLIGHT_BYTES_MAX: usize = 24 << 20;
/// What a frame counts at least. This also keeps their number below the limit of a connection.
const FRAME_BYTES_MIN: usize = 8 << 10;
/// How long one frame waits for its turn.
const TURN_WAIT_MAX: Duration = Duration::from_secs(1);
/// While no more requests than these could share a frame, each is sent at once.
const UNSHARED_MAX: usize = 8;
/// How long a frame waits for further requests.
const GATHER_TIME: Duration = Duration::from_millis(1);
/// The arguments of a request that shares a frame.
const SHARED_BYTES_MAX: usize = 4 << 10;
/// The arguments of a request that is expected to be quick.
const QUICK_BYTES_MAX: usize = 64 << 10;

/// One permit for each byte that may be in flight.
pub(super) struct InFlight(Semaphore);

impl Default for InFlight {
    fn default() -> InFlight {
        InFlight(Semaphore::new(IN_FLIGHT_BYTES_MAX))
    }
}

/// What became of a request. The failures are those of [`Relayed`].
#[derive(Clone)]
pub(super) enum Sent {
    Answered {
        answer: ForwardAnswer,
        /// The cause, if its writes cannot be read in this cluster.
        missing: Option<String>,
        /// See [`FrameAnswer::has_fenced`].
        has_fenced: bool,
    },
    Unavailable(String),
    Refused(String),
    Unknown(String),
}

/// Where frames go.
#[derive(Clone)]
pub(super) struct Route {
    pub(super) home: ClusterId,
    pub(super) assignment: Arc<Assignment>,
    pub(super) framing: Framing,
    pub(super) detour: Option<OnDetour>,
}

/// The requests of one assignment that wait for the next shared frame.
#[derive(Default)]
pub(super) struct Gathering {
    /// At most one for each connection.
    waiting: Mutex<Vec<(ForwardRequest, oneshot::Sender<Sent>)>>,
    /// Each request that may share a frame holds a clone until it is answered.
    senders: Arc<()>,
}

/// Whether steps are small writes with small replies.
pub(super) fn may_share(steps: &[Step]) -> bool {
    let mut bytes = 0;
    steps.iter().all(|step| {
        let Step::Command(command) = step else { return false };
        bytes += command.args.iter().map(|arg| arg.len() + 1).sum::<usize>();
        bytes <= SHARED_BYTES_MAX && has_small_reply(command)
    })
}

/// Whether a home that works answers the steps at once, and a resend of them could do harm.
pub(super) fn are_quick(steps: &[Step]) -> bool {
    let commands = || steps.iter().flat_map(Step::commands);
    let is_quick =
        |it: &Command| has_small_reply(it) && !matches!(it.spec.id, Id::Del | Id::Unlink);
    commands().all(|it| is_quick(it) || it.spec.id == Id::Get)
        && commands().flat_map(|it| &it.args).map(Bytes::len).sum::<usize>() <= QUICK_BYTES_MAX
}

fn has_small_reply(command: &Command) -> bool {
    use Id::*;
    match command.spec.id {
        Set => !command.args.iter().skip(3).any(|it| it.eq_ignore_ascii_case(b"get")),
        SetNx | SetEx | PsetEx | Del | Unlink | Expire | Pexpire | ExpireAt | PexpireAt => true,
        Incr | IncrBy | IncrByFloat | Decr | DecrBy | Hset | HsetNx | Hdel | HincrBy => true,
        Sadd | Srem | Zadd | Zrem | ZincrBy | Lpush | Rpush | Xadd | Xack | PfAdd => true,
        _ => false,
    }
}

impl Router {
    /// Sends a request for which [`may_share`] holds.
    pub(super) async fn send_shared(
        self: &Arc<Self>,
        route: &Route,
        request: ForwardRequest,
        patience: Patience,
    ) -> Sent {
        let gathering = &route.assignment.gathering;
        let sender = gathering.senders.clone();
        if Arc::strong_count(&sender) - 1 <= UNSHARED_MAX {
            return self.send_alone(route, request, (patience, true)).await;
        }
        let (answer, answered) = oneshot::channel();
        let is_first = {
            let mut waiting = gathering.waiting.lock();
            waiting.push((request, answer));
            waiting.len() == 1
        };
        if is_first {
            self.routes.workers.spawn(self.clone().send_gathered(route.clone()));
        }
        let answered = timeout(time_left(patience), answered).await;
        answered.ok().and_then(Result::ok).unwrap_or_else(late)
    }

    async fn send_gathered(self: Arc<Self>, route: Route) {
        let patience = Patience { began: Instant::now(), deadline: self.deadline() };
        sleep(GATHER_TIME).await;
        let mut waiting = std::mem::take(&mut *route.assignment.gathering.waiting.lock());
        waiting.retain(|(_, answer)| !answer.is_closed());
        let mut frames = Vec::new();
        while !waiting.is_empty() {
            let some = waiting.drain(..waiting.len().min(REQUESTS_MAX));
            let (requests, answers): (Vec<_>, Vec<_>) = some.unzip();
            let sent = self.send_frame(&route, requests, (patience, true));
            frames.push(async {
                for (sent, answer) in sent.await.into_iter().zip(answers) {
                    let _ = answer.send(sent); // its deadline may have passed
                }
            });
        }
        join_all(frames).await;
    }

    /// Sends a request in a frame of its own. The flag says whether its replies are held.
    pub(super) async fn send_alone(
        &self,
        route: &Route,
        request: ForwardRequest,
        timing: (Patience, bool),
    ) -> Sent {
        self.send_frame(route, vec![request], timing).await.swap_remove(0)
    }

    /// Returns one result for each request.
    async fn send_frame(
        &self,
        route: &Route,
        requests: Vec<ForwardRequest>,
        (patience, is_held): (Patience, bool),
    ) -> Vec<Sent> {
        let (count, arrivals) = (requests.len(), &route.assignment.arrivals);
        let fail = |sent| vec![sent; count];
        let Some(map) = self.routes.map() else {
            return fail(Sent::Unavailable("this node has no map".into()));
        };
        let hold_ms = is_held.then(|| patience.hold(Instant::now()).as_millis() as u64);
        let frame = Frame { requests, hold_ms, detour: route.detour, arrived: arrivals.versions() };
        let body = route.framing.encode(&frame);
        drop(frame);
        metrics::counter!("flotilla_forwarding_frames_total").increment(1);
        let body = match timeout(time_left(patience), self.relay(&map, route.home, body)).await {
            Ok(Relayed::Answered(body)) => body,
            Ok(Relayed::Unavailable(reason)) => return fail(Sent::Unavailable(reason)),
            Ok(Relayed::Refused(reason)) => return fail(Sent::Refused(reason)),
            Ok(Relayed::Unknown(reason)) => return fail(Sent::Unknown(reason)),
            Err(_) => return fail(late()),
        };
        let answer = route.framing.decode_answer(&body).ok().filter(|it| it.answers.len() == count);
        let Some(FrameAnswer { answers, marks, has_fenced }) = answer else {
            return fail(Sent::Unknown("its answer cannot be read".into()));
        };
        let memory = self.routes.reply_memory();
        memory.iter().for_each(|memory| _ = memory.cover_reads(body.len()));
        let missing = match marks {
            None => is_held.then_some("one of its groups is closed or has no leader"),
            Some(marks) => {
                let hold = patience.hold(Instant::now());
                let has_arrived = arrivals.wait(&self.routes, &marks, hold).await;
                (!has_arrived).then_some("its writes did not arrive in this cluster in time")
            }
        };
        let sent = |answer| Sent::Answered { answer, missing: missing.map(Into::into), has_fenced };
        answers.into_iter().map(sent).collect()
    }

    /// Asks the syncers in turn, the live ones first, until one has sent the frame.
    async fn relay(&self, map: &ClusterMap, peer: ClusterId, body: Bytes) -> Relayed {
        if body.len() > RELAYED_BYTES_MAX {
            return Relayed::Refused(format!("a request may have {RELAYED_BYTES_MAX} bytes"));
        }
        let bytes = body.len().clamp(FRAME_BYTES_MIN, IN_FLIGHT_BYTES_MAX) as u32;
        let turn = self.routes.forwarding.in_flight.0.acquire_many(bytes);
        let Ok(_permits) = timeout(TURN_WAIT_MAX, turn).await else {
            return Relayed::Unavailable("this node has too many requests in flight".into());
        };
        let payload = RelayRequest { peer, body }.encode();
        let mut syncers = Vec::from_iter(&map.syncers);
        syncers.shuffle(&mut rand::rng());
        syncers.sort_by_key(|syncer| !syncer.alive);
        let mut failure = None;
        for syncer in syncers {
            let Some(client) = self.routes.client(Role::Syncer, &syncer.name) else { continue };
            let call = client.call(Class::Forward, kinds::RELAY, payload.clone(), RELAY_TIME_MAX);
            match call.await.map(|answer| Relayed::decode(&answer)) {
                Ok(Ok(Relayed::Unavailable(reason))) => failure = failure.or(Some(reason)),
                Ok(Ok(relayed)) => return relayed,
                Err(RpcError::Unreachable(_) | RpcError::Refused(_)) => {}
                _ => return Relayed::Unknown(format!("syncer {} did not answer", syncer.name)),
            }
        }
        Relayed::Unavailable(failure.unwrap_or_else(|| "no syncer of this cluster answers".into()))
    }
}

fn time_left(patience: Patience) -> Duration {
    patience.deadline.map_or(RELAY_TIME_MAX, |it| it.end - Instant::now())
}

pub(super) fn late() -> Sent {
    Sent::Unknown("it did not answer in time".into())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::router::tests::command;

    #[test]
    fn only_small_writes_with_small_replies_share_a_frame() {
        let shares = |lines: &[&str]| {
            may_share(&Vec::from_iter(lines.iter().map(|it| Step::Command(command(it)))))
        };
        assert!(shares(&["SET get get NX", "INCR n", "RPUSH q job"]));
        for other in ["SET k v GET", "LPOP q", "EVAL s 0", "FLUSHDB", "GET k"] {
            assert!(!shares(&["INCR n", other]), "{other}");
        }
        assert!(!shares(&["INCR n"; SHARED_BYTES_MAX]));
    }
}
