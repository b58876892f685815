//! Write batching: group commit across all groups, starting at the node that receives the writes.
//!
//! Most of the cost of a small write is the same for one write as for fifty: a log entry, messages
//! to other nodes and their responses, an fsync on each disk, and the thread wakeups for these.
//! Writes sent one by one share little of that, so a node at half load is already fully busy.
//! Writes that arrive while a batch is in flight therefore wait for it to finish and are sent
//! together, one request per group, sharing each of those steps on every node.
//!
//! Writes never wait on an idle node, never longer than `wave_wait_ms`, and not once the batch is
//! so large that growing it would gain nothing. A client's commands stay adjacent and in order
//! within one request, and each has its own outcome.
//!
//! This applies to nodes with one or two threads. Reads and retries never wait.

use flotilla_base::threads::Workers;
use flotilla_group::messages::exec::{COMMANDS_MAX, Outcome};
use flotilla_protocol::command::Command;
use flotilla_topology::ids::GroupId;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, oneshot};

/// How often a batch may yield to the runtime to gather writes. Clients that were just answered
/// often send their next write at once.
const YIELDS_MAX: usize = 3;
/// A batch of this size is sent even if the previous one is still in flight.
const FULL_BYTES: usize = 64 << 10;
/// The size limit of the commands in one request.
const REQUEST_BYTES_MAX: usize = 2 * FULL_BYTES;

/// Sends a batch's requests to their groups.
pub trait BatchSender: Send + Sync + 'static {
    /// Executes commands in order, without retries, and returns one outcome for each.
    fn send(
        &self,
        group: GroupId,
        commands: Vec<Command>,
    ) -> impl Future<Output = Vec<Outcome>> + Send;
}

/// Batches client writes for group commit.
pub struct WriteBatcher<C>(Arc<Shared<C>>);

struct Shared<C> {
    sender: C,
    workers: Workers,
    wait_max: Duration,
    next: Mutex<NextBatch>,
    /// Notified when a batch has finished or the next one is full.
    changed: Notify,
}

#[derive(Default)]
struct NextBatch {
    /// One request per group, and more once that is full. A connection has commands in at most one
    /// request per group.
    requests: BTreeMap<GroupId, Vec<Request>>,
    bytes: usize,
    /// Whether a [`drive`] task is running.
    driven: bool,
}

/// Commands of several clients for one group.
#[derive(Default)]
struct Request {
    commands: Vec<Command>,
    bytes: usize,
    /// Each client's command count and result channel, in the order of `commands`.
    clients: Vec<(usize, oneshot::Sender<Vec<Outcome>>)>,
}

impl NextBatch {
    fn add(
        &mut self,
        group: GroupId,
        commands: &[Command],
        reply_to: oneshot::Sender<Vec<Outcome>>,
    ) {
        let (requests, bytes) = (self.requests.entry(group).or_default(), bytes_of(commands));
        let fits = |last: &mut Request| {
            last.commands.len() + commands.len() <= COMMANDS_MAX
                && last.bytes + bytes <= REQUEST_BYTES_MAX
        };
        let mut request = requests.pop_if(fits).unwrap_or_default();
        request.commands.extend_from_slice(commands);
        request.bytes += bytes;
        request.clients.push((commands.len(), reply_to));
        requests.push(request);
        self.bytes += bytes;
    }
}

fn bytes_of(commands: &[Command]) -> usize {
    commands.iter().map(Command::size).sum()
}

/// A batch is in flight as long as one of its requests holds this.
struct InFlightBatch<C>(Arc<Shared<C>>);

impl<C: BatchSender> InFlightBatch<C> {
    async fn send(self: Arc<Self>, group: GroupId, request: Request) {
        let mut outcomes = self.0.sender.send(group, request.commands).await.into_iter();
        for (count, reply_to) in request.clients {
            let _ = reply_to.send(outcomes.by_ref().take(count).collect()); // that client is gone
        }
    }
}

impl<C> Drop for InFlightBatch<C> {
    fn drop(&mut self) {
        self.0.changed.notify_one();
    }
}

impl<C: BatchSender> WriteBatcher<C> {
    /// A batch delays the next one by at most `wait_max`, since its leaders may be unresponsive.
    /// Zero disables batching.
    pub fn new(sender: C, workers: Workers, wait_max: Duration) -> WriteBatcher<C> {
        let (next, changed) = Default::default();
        WriteBatcher(Arc::new(Shared { sender, workers, wait_max, next, changed }))
    }

    /// Whether to batch these writes. Large ones gain nothing. Blocking commands are not retried
    /// immediately, so they must not be refused because of other clients' large replies.
    pub fn accepts(&self, commands: &[Command]) -> bool {
        !self.0.wait_max.is_zero()
            && bytes_of(commands) < FULL_BYTES
            && commands.iter().all(|command| !command.may_block())
    }

    /// Adds commands that pass [`WriteBatcher::accepts`] to the next batch, and returns one outcome
    /// for each. Nothing is retried.
    pub async fn join(&self, group: GroupId, commands: &[Command]) -> Vec<Outcome> {
        let (reply_to, outcomes) = oneshot::channel();
        let (driven, full) = {
            let mut next = self.0.next.lock();
            next.add(group, commands, reply_to);
            (std::mem::replace(&mut next.driven, true), next.bytes >= FULL_BYTES)
        };
        if !driven {
            self.0.workers.spawn(drive(self.0.clone()));
        } else if full {
            self.0.changed.notify_one();
        }
        outcomes.await.unwrap_or_else(|_| vec![Outcome::Unknown; commands.len()])
    }
}

/// Sends batches one after another, while writes are queued.
async fn drive<C: BatchSender>(shared: Arc<Shared<C>>) {
    loop {
        gather(&shared).await;
        let groups = {
            let mut next = shared.next.lock();
            (next.bytes, next.driven) = (0, !next.requests.is_empty());
            std::mem::take(&mut next.requests)
        };
        if groups.is_empty() {
            return;
        }
        let batch = Arc::new(InFlightBatch(shared.clone()));
        let in_flight = Arc::downgrade(&batch);
        for (group, requests) in groups {
            for request in requests {
                shared.workers.spawn(batch.clone().send(group, request));
            }
        }
        drop(batch);
        let due = async {
            while in_flight.strong_count() > 0 && shared.next.lock().bytes < FULL_BYTES {
                shared.changed.notified().await;
            }
        };
        let _ = tokio::time::timeout(shared.wait_max, due).await;
    }
}

/// Lets connections read their sockets, for as long as that brings more writes.
async fn gather<C>(shared: &Shared<C>) {
    let mut before = shared.next.lock().bytes;
    for _ in 0..YIELDS_MAX {
        tokio::task::yield_now().await;
        let bytes = shared.next.lock().bytes;
        if bytes == before || bytes >= FULL_BYTES {
            return;
        }
        before = bytes;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;
    use flotilla_protocol::resp::Reply;
    use futures::FutureExt;
    use futures::future::{join_all, join3};
    use tokio::time::timeout;

    const NEVER: Duration = Duration::from_secs(3600);
    const TIMEOUT: Duration = Duration::from_secs(30);
    const SHORT_WAIT: Duration = Duration::from_millis(20);
    const ONE: GroupId = GroupId(1);
    const OTHER: GroupId = GroupId(2);
    /// A group that responds only once `Echo::resume` is notified.
    const SLOW: GroupId = GroupId(3);

    /// Answers each command with its key, and notes how many each request had.
    #[derive(Default)]
    struct Echo {
        requests: Mutex<Vec<(GroupId, usize)>>,
        resume: Notify,
    }

    impl BatchSender for Echo {
        async fn send(&self, group: GroupId, commands: Vec<Command>) -> Vec<Outcome> {
            self.requests.lock().push((group, commands.len()));
            if group == SLOW {
                self.resume.notified().await;
            }
            echo(&commands)
        }
    }

    fn echo(commands: &[Command]) -> Vec<Outcome> {
        commands.iter().map(|one| Outcome::Done(Reply::Bulk(one.args[1].clone()))).collect()
    }

    /// Parses comma-separated commands, such as `DEL a,DEL b`.
    fn parse_all(lines: &str) -> Vec<Command> {
        let args = |line: &str| line.split(' ').map(|arg| Bytes::from(arg.to_owned())).collect();
        lines.split(',').map(|line| Command::parse(args(line)).unwrap()).collect()
    }

    fn of_size(bytes: usize) -> Vec<Command> {
        parse_all(&format!("SET k {}", "v".repeat(bytes)))
    }

    fn idle(wait_max: Duration) -> WriteBatcher<Echo> {
        WriteBatcher::new(Echo::default(), Workers::current(), wait_max)
    }

    /// A batcher with a batch in flight.
    async fn busy(wait_max: Duration) -> WriteBatcher<Echo> {
        let batcher = idle(wait_max);
        assert!(batcher.join(SLOW, &parse_all("DEL k")).now_or_never().is_none());
        while batcher.0.sender.requests.lock().pop().is_none() {
            tokio::task::yield_now().await;
        }
        batcher
    }

    #[tokio::test]
    async fn writes_queued_during_a_batch_share_the_next_one_and_keep_their_own_outcomes() {
        let batcher = busy(NEVER).await;
        assert!(batcher.join(ONE, &parse_all("DEL gone")).now_or_never().is_none());
        let [a, b, c] = ["DEL a1,DEL a2", "DEL b", "DEL c"].map(parse_all);
        let later = join3(batcher.join(ONE, &a), batcher.join(OTHER, &b), batcher.join(ONE, &c));
        let mut later = std::pin::pin!(later);
        assert!(timeout(SHORT_WAIT, &mut later).await.is_err());
        batcher.0.sender.resume.notify_one();
        assert_eq!(timeout(TIMEOUT, later).await.unwrap(), (echo(&a), echo(&b), echo(&c)));
        assert_eq!(*batcher.0.sender.requests.lock(), [(ONE, 4), (OTHER, 1)]);
        timeout(TIMEOUT, batcher.join(ONE, &a)).await.expect("the batcher is idle again");
    }

    #[tokio::test]
    async fn a_stuck_batch_delays_the_next_only_until_it_is_full_or_times_out() {
        for (wait_max, bytes) in [(NEVER, FULL_BYTES / 2), (SHORT_WAIT, 1)] {
            let (batcher, commands) = (busy(wait_max).await, of_size(bytes));
            let next = join_all([ONE, OTHER].map(|group| batcher.join(group, &commands)));
            timeout(TIMEOUT, next).await.unwrap();
        }
    }

    #[tokio::test]
    async fn a_full_request_ends_between_two_clients() {
        for commands in [parse_all(&["DEL k"; 300].join(",")), of_size(FULL_BYTES / 2)] {
            let (batcher, each) = (idle(NEVER), commands.len());
            let outcomes = join_all([ONE; 4].map(|group| batcher.join(group, &commands))).await;
            assert_eq!(outcomes, vec![echo(&commands); 4]);
            assert_eq!(*batcher.0.sender.requests.lock(), [(ONE, 3 * each), (ONE, each)]);
        }
    }

    #[tokio::test]
    async fn large_and_blocking_commands_are_not_batched() {
        assert!(idle(NEVER).accepts(&of_size(1)));
        assert!(!idle(NEVER).accepts(&of_size(FULL_BYTES)));
        assert!(!idle(NEVER).accepts(&parse_all("BLPOP k 0")));
        assert!(!idle(Duration::ZERO).accepts(&of_size(1)));
    }
}
