//! Bounds the memory of replies to forwarded commands, from evaluation until they are sent.
//!
//! Requests are small and replies can be large, so a leader can build replies far faster than the
//! network takes them. Each peer therefore has a window for replies to reads: a reply that does not
//! fit is dropped, and the read is repeated when it does. All large replies count towards
//! `limits.clients_memory_max` of this node while they wait, and a read whose reply does not fit
//! there is refused, so that the peer tries again.

use crate::router::RoutingTable;
use crate::server::{BatchLimits, ReplyMemory};
use bytes::Bytes;
use flotilla_group::messages::exec::{Outcome, encode_outcomes};
use flotilla_protocol::command::{Command, Id};
use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// Replies of up to this size are not counted: the transport limits their number.
const SMALL_BYTES: usize = 64 << 10;
/// Replies of up to this size have a window of their own, so they never queue behind large ones.
const MEDIUM_BYTES: usize = 2 << 20;
/// Bytes of each window. A larger reply takes all of it.
const WINDOW_BYTES: usize = 24 << 20;
/// The longest wait for a window, after which the peer must retry. It is below the peer's timeout.
const WINDOW_WAIT_MAX: Duration = Duration::from_secs(4);
/// Reply sizes that are remembered for each peer.
const SIZES_MAX: usize = 256;

/// The windows of all peers, by node name.
#[derive(Default)]
pub(super) struct Windows(Mutex<BTreeMap<String, Arc<PeerWindows>>>);

/// One peer's windows.
pub(super) struct PeerWindows {
    medium: Arc<Semaphore>,
    large: Arc<Semaphore>,
    /// The reply sizes of recent requests that had to wait, by a hash of the request. When such a
    /// request comes again, it waits before it is evaluated. Otherwise a leader under a flood would
    /// spend its time on replies that it drops.
    sizes: Mutex<VecDeque<(u64, usize)>>,
}

impl Windows {
    pub(super) fn of(&self, peer: &str) -> Arc<PeerWindows> {
        let mut peers = self.0.lock();
        if let Some(windows) = peers.get(peer) {
            return windows.clone();
        }
        let window = || Arc::new(Semaphore::new(WINDOW_BYTES));
        let windows = PeerWindows { medium: window(), large: window(), sizes: Mutex::default() };
        peers.entry(peer.to_owned()).or_insert(Arc::new(windows)).clone()
    }
}

impl PeerWindows {
    /// Evaluates `commands` with `read`, twice if the replies must wait, and encodes the outcomes.
    pub(super) async fn answer<F: Future<Output = Vec<Outcome>>>(
        &self,
        routes: &RoutingTable,
        commands: &[Command],
        read: impl Fn() -> F,
    ) -> Bytes {
        let bytes = match self.known_size(commands) {
            Some(bytes) => bytes,
            None => {
                let outcomes = read().await;
                let bytes = reply_bytes(&outcomes);
                if bytes <= SMALL_BYTES {
                    return encode_outcomes(&outcomes);
                }
                let (window, needed) = self.window_for(bytes);
                if let Ok(permit) = window.try_acquire_many_owned(needed) {
                    return encode_in_window(routes, &outcomes, permit);
                }
                self.remember(commands, bytes);
                bytes
            }
        };
        let (window, needed) = self.window_for(bytes);
        let acquired = tokio::time::timeout(WINDOW_WAIT_MAX, window.acquire_many_owned(needed));
        let Ok(Ok(permit)) = acquired.await else {
            return not_applied(commands.len());
        };
        let outcomes = read().await;
        self.remember(commands, reply_bytes(&outcomes));
        encode_in_window(routes, &outcomes, permit)
    }

    /// The window for replies of this size, and how much of it they take.
    fn window_for(&self, bytes: usize) -> (Arc<Semaphore>, u32) {
        let window = if bytes > MEDIUM_BYTES { &self.large } else { &self.medium };
        (window.clone(), bytes.min(WINDOW_BYTES) as u32)
    }

    /// The remembered size of the replies to `commands`, while large replies are waiting.
    fn known_size(&self, commands: &[Command]) -> Option<usize> {
        if self.large.available_permits() == WINDOW_BYTES {
            return None;
        }
        let request = hash(commands);
        self.sizes.lock().iter().find(|(known, _)| *known == request).map(|(_, bytes)| *bytes)
    }

    fn remember(&self, commands: &[Command], bytes: usize) {
        let request = hash(commands);
        let mut sizes = self.sizes.lock();
        sizes.retain(|(known, _)| *known != request);
        if bytes > MEDIUM_BYTES {
            sizes.push_front((request, bytes));
            sizes.truncate(SIZES_MAX);
        }
    }
}

fn hash(commands: &[Command]) -> u64 {
    let mut hasher = DefaultHasher::new();
    commands.iter().for_each(|command| command.args.hash(&mut hasher));
    hasher.finish()
}

fn encode_in_window(
    routes: &RoutingTable,
    outcomes: &[Outcome],
    permit: OwnedSemaphorePermit,
) -> Bytes {
    let bytes = encode_outcomes(outcomes);
    let memory = routes.reply_memory();
    if memory.as_ref().is_some_and(|memory| !memory.cover_reads(bytes.len())) {
        return not_applied(outcomes.len());
    }
    Bytes::from_owner(Held { bytes, _until_sent: (permit, memory) })
}

fn not_applied(commands: usize) -> Bytes {
    encode_outcomes(&vec![Outcome::NotApplied { leader: None }; commands])
}

/// The positions of the commands that only read. A `MULTI` stands for a transaction that writes.
pub(super) fn reads_among(commands: &[Command]) -> Vec<usize> {
    let writes = |command: &Command| command.spec.is_write() || command.spec.id == Id::Multi;
    (0..commands.len()).filter(|at| !writes(&commands[*at])).collect()
}

/// Encodes the outcomes of commands that cannot be repeated. `reads` lists those that only read.
pub(super) fn answer_writes(
    routes: &RoutingTable,
    outcomes: Vec<Outcome>,
    reads: &[usize],
) -> Bytes {
    let is_large = reply_bytes(&outcomes) > SMALL_BYTES;
    let memory: Option<Arc<ReplyMemory>> = is_large.then(|| routes.reply_memory()).flatten();
    let Some(memory) = memory else { return encode_outcomes(&outcomes) };
    let limits = BatchLimits::of_memory(memory);
    let admit = |(index, outcome)| match outcome {
        Outcome::Done(reply) => Outcome::Done(limits.admit(reply, !reads.contains(&index))),
        other => other,
    };
    let outcomes: Vec<Outcome> = outcomes.into_iter().enumerate().map(admit).collect();
    Bytes::from_owner(Held { bytes: encode_outcomes(&outcomes), _until_sent: limits })
}

fn reply_bytes(outcomes: &[Outcome]) -> usize {
    let bytes = |outcome: &Outcome| match outcome {
        Outcome::Done(reply) => reply.size(),
        _ => 0,
    };
    outcomes.iter().map(bytes).sum()
}

/// A payload that keeps its share of a limit until the transport drops it.
struct Held<T> {
    bytes: Bytes,
    _until_sent: T,
}

impl<T> AsRef<[u8]> for Held<T> {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::Budget;
    use flotilla_base::threads::Workers;
    use flotilla_group::messages::exec::decode_outcomes;
    use flotilla_protocol::resp::Reply;
    use flotilla_raft::Pace;
    use flotilla_topology::ids::ClusterId;
    use futures::FutureExt;
    use tokio::runtime::Handle;

    const MIB: usize = 1 << 20;

    fn routes(budget: &Arc<Budget>) -> Arc<RoutingTable> {
        let (handle, workers) = (Handle::current(), Workers::current());
        let routes = RoutingTable::new(
            "n1".into(),
            "dc".into(),
            ClusterId(1),
            None,
            handle,
            workers,
            Pace::new(0),
        );
        routes.set_clients_memory(budget.clone());
        routes
    }

    fn value(mib: usize) -> Outcome {
        Outcome::Done(Reply::bulk(vec![0; mib * MIB]))
    }

    #[tokio::test]
    async fn a_large_reply_waits_until_the_one_before_it_is_sent() {
        let budget = Budget::new(1024 * MIB);
        let (routes, windows) = (routes(&budget), Windows::default());
        let evaluations = &std::cell::Cell::new(0);
        let read = async |peer: &str, mib: usize| {
            let commands = [flotilla_group::testing::command(&format!("GET {mib}"))];
            let evaluate = || async move {
                evaluations.set(evaluations.get() + 1);
                vec![value(mib)]
            };
            windows.of(peer).answer(&routes, &commands, evaluate).await
        };
        let unsent = read("n2", 16).await;
        let mut second = std::pin::pin!(read("n2", 16));
        assert!((&mut second).now_or_never().is_none());
        assert!(read("n2", 16).now_or_never().is_none());
        assert_eq!(evaluations.get(), 2, "a request known to be large waits unevaluated");
        assert_eq!(budget.used().div_ceil(MIB), 16);
        assert!(read("n2", 1).now_or_never().is_some(), "a medium reply overtakes");
        assert!(read("n3", 16).now_or_never().is_some(), "another peer is not affected");
        drop(unsent);
        assert!(decode_outcomes(&second.await).unwrap() == [value(16)]);
        assert_eq!(budget.used(), 0);
    }

    #[tokio::test]
    async fn forwarded_reads_leave_memory_for_local_clients() {
        let budget = Budget::new(32 * MIB);
        let (routes, windows) = (routes(&budget), Windows::default());
        let commands = [flotilla_group::testing::command("GET key")];
        let read = async |peer: &str| {
            windows.of(peer).answer(&routes, &commands, || async { vec![value(15)] }).await
        };
        let unsent = read("n2").await;
        let refused = decode_outcomes(&read("n3").await).unwrap();
        assert!(refused == [Outcome::NotApplied { leader: None }]);
        assert_eq!(budget.used().div_ceil(MIB), 15);
        drop(unsent);
        assert!(decode_outcomes(&read("n3").await).unwrap() == [value(15)]);
    }

    #[tokio::test]
    async fn unsent_replies_to_writes_count_as_client_memory() {
        let budget = Budget::new(20 * MIB);
        let routes = routes(&budget);
        let unsent = answer_writes(&routes, vec![value(16)], &[]);
        let refused = decode_outcomes(&answer_writes(&routes, vec![value(8); 2], &[1])).unwrap();
        let [Outcome::Done(write), Outcome::Done(read)] = &refused[..] else { panic!("not done") };
        assert!(write.is_error() && write.may_have_written() && read.is_try_again());
        drop(unsent);
        assert_eq!(budget.used(), 0);
    }
}
