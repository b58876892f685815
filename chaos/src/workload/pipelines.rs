//! The workload for `checkers::connection_order`. In each round, two connections send random
//! transactions, plain writes and reads to two new keys:
//! * One sends all its requests in a single write.
//! * The other is shared: it sends them at random times, without waiting for earlier replies.
//!
//! A third connection then reads both keys. Keys with a refused write are read again in the end.

use super::UNEXPECTED_MAX;
use super::client::{Outcome, error_means};
use super::door::{Doorway, words};
use super::finals;
use crate::checkers::Violation;
use crate::checkers::connection_order::{Command, Effect, Log};
use crate::resp::{Client, Overlapped, Value};
use parking_lot::Mutex;
use rand::rngs::SmallRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;

/// The requests of each connection in a round.
const REQUESTS: usize = 10;
/// What a request may be, as whether each of its commands writes. Several make a transaction.
const SHAPES: [&[bool]; 6] =
    [&[true], &[true], &[false], &[true, true], &[true, false, true], &[false, true]];
/// The longest gap between two writes of the shared connection.
const GAP_MAX: Duration = Duration::from_millis(10);
/// The bytes of one entry of a log.
const ENTRY_BYTES: usize = 4;
/// Longer than a node takes to refuse a command.
const REPLY_TIMEOUT: Duration = Duration::from_secs(10);
const ROUND_PAUSE: Duration = Duration::from_millis(20);
/// The latest logs with a refused write that are kept for the end.
const KEPT_MAX: usize = 1000;
const VIOLATIONS_MAX: usize = 5;

/// One command or transaction: the index of its log, and of its commands there.
struct Request {
    log: usize,
    commands: std::ops::Range<usize>,
}

/// The commands on two keys.
pub(crate) struct Round {
    pub logs: [Log; 2],
    /// Replies that no fault explains.
    pub unexpected: Vec<String>,
}

impl Round {
    /// Runs the pipelining and the shared connection at once. The keys must be new.
    pub async fn run(keys: [String; 2], clients: [Client; 2], rng: &mut SmallRng) -> Round {
        let logs = keys.map(|key| Log { key, commands: Vec::new() });
        let (mut round, [mut pipelining, mut shared]) =
            (Round { logs, unexpected: vec![] }, clients);
        let (together, apart) = (round.choose(0, rng), round.choose(1, rng));
        let all = together.iter().flat_map(|request| round.lines(request)).collect();
        let one_write = [(rng.random_range(Duration::ZERO..GAP_MAX * 4), all)];
        let mut due = Duration::ZERO;
        let writes = Vec::from_iter(apart.iter().map(|request| {
            due += rng.random_range(Duration::ZERO..GAP_MAX);
            (due, round.lines(request))
        }));
        let (first, second) = tokio::join!(pipelining.overlap(&one_write), shared.overlap(&writes));
        round.record(&together, &first);
        round.record(&apart, &second);
        round
    }

    /// Reads both keys on another connection.
    pub async fn read_back(&mut self, mut client: Client) {
        let requests = [0, 1].map(|log| self.add(log, (2, log), &[false]));
        let lines = requests.iter().flat_map(|request| self.lines(request)).collect();
        self.record(&requests, &client.overlap(&[(Duration::ZERO, lines)]).await);
    }

    /// The writes with an effect that `is_meant` accepts.
    pub fn writes(&self, is_meant: impl Fn(&Effect) -> bool) -> usize {
        let commands = self.logs.iter().flat_map(|log| &log.commands);
        commands.filter(|command| command.is_write && is_meant(&command.effect)).count()
    }

    /// Mostly stays with one key, so that consecutive transactions go to one group.
    fn choose(&mut self, connection: usize, rng: &mut SmallRng) -> Vec<Request> {
        let mut log = rng.random_range(0..2);
        let requests = (0..REQUESTS).map(|request| {
            log ^= usize::from(rng.random_ratio(1, 4));
            self.add(log, (connection, request), SHAPES[rng.random_range(0..SHAPES.len())])
        });
        requests.collect()
    }

    /// Adds commands, which count as refused until they are sent.
    fn add(
        &mut self,
        log: usize,
        (connection, request): (usize, usize),
        shape: &[bool],
    ) -> Request {
        let (commands, sent) = (&mut self.logs[log].commands, Instant::now());
        let first = commands.len();
        commands.extend(shape.iter().map(|&is_write| Command {
            connection,
            request,
            is_write,
            sent,
            replied: None,
            effect: Effect::Refused,
        }));
        Request { log, commands: first..commands.len() }
    }

    fn lines(&self, request: &Request) -> Vec<Vec<String>> {
        let Log { key, commands } = &self.logs[request.log];
        let lines = request.commands.clone().map(|number| match commands[number].is_write {
            true => words(&["APPEND", key, &format!("{number:ENTRY_BYTES$}")]),
            false => words(&["GET", key]),
        });
        match request.commands.len() {
            1 => lines.collect(),
            _ => [words(&["MULTI"])].into_iter().chain(lines).chain([words(&["EXEC"])]).collect(),
        }
    }

    /// Records the replies to requests that were sent in one write, or each in its own.
    fn record(&mut self, requests: &[Request], exchange: &Overlapped) {
        let mut rest = exchange.replies.iter();
        for (place, request) in requests.iter().enumerate() {
            let Some(&sent) = exchange.sent.get(place).or(exchange.sent.last()) else { return };
            let (times, replies): (Vec<Instant>, Vec<Value>) =
                rest.by_ref().take(self.lines(request).len()).cloned().unzip();
            let log = &mut self.logs[request.log];
            for (place, command) in log.commands[request.commands.clone()].iter_mut().enumerate() {
                let reply = reply_to(place, request.commands.len(), &replies);
                let effect = reply.map_or(Ok(Effect::Unknown), |it| effect(command.is_write, it));
                command.effect = effect.unwrap_or_else(|what| {
                    self.unexpected.push(format!("{}: {what}", log.key));
                    Effect::Unknown
                });
                (command.sent, command.replied) = (sent, times.last().copied());
            }
        }
    }
}

/// The reply that decides one of a request's `count` commands, if it has arrived.
fn reply_to(place: usize, count: usize, replies: &[Value]) -> Option<&Value> {
    match (replies.first()?, replies.get(count + 1)) {
        (reply, _) if count == 1 => Some(reply),
        // Without MULTI, the commands have run by themselves.
        (Value::Error(_), _) => replies.get(place + 1),
        (_, Some(Value::Array(results))) if results.len() == count => results.get(place),
        (_, exec) => exec,
    }
}

fn effect(is_write: bool, reply: &Value) -> Result<Effect, String> {
    let effect = match reply {
        Value::Error(error) => match error_means(error) {
            Outcome::Refused => Some(Effect::Refused),
            Outcome::Unknown => Some(Effect::Unknown),
            Outcome::Answered(_) | Outcome::Unexpected(_) => None,
        },
        Value::Int(length) if is_write => {
            let length = usize::try_from(*length).ok().filter(|it| it.is_multiple_of(ENTRY_BYTES));
            length.and_then(|length| (length / ENTRY_BYTES).checked_sub(1)).map(Effect::Appended)
        }
        Value::Nil | Value::Bulk(_) if !is_write => {
            Some(Effect::Saw(entries(reply.text().as_deref())))
        }
        _ => None,
    };
    effect.ok_or_else(|| format!("{reply:?}"))
}

/// The numbers in a key's value. Anything else becomes a number that was never sent.
pub(crate) fn entries(value: Option<&str>) -> Vec<usize> {
    let number = |entry| str::from_utf8(entry).ok()?.trim_start().parse().ok();
    let entries = value.unwrap_or_default().as_bytes().chunks(ENTRY_BYTES);
    entries.map(|entry| number(entry).unwrap_or(usize::MAX)).collect()
}

/// Rounds that run in every cluster.
pub(crate) struct Pipelines {
    ran: Arc<Mutex<PipelinesRan>>,
    tasks: JoinSet<()>,
    stop: CancellationToken,
}

/// The workload's results.
#[derive(Default)]
pub(crate) struct PipelinesRan {
    pub violations: Vec<Violation>,
    pub unexpected: Vec<String>,
    /// Writes by their outcome.
    pub acknowledged: usize,
    pub refused: usize,
    pub unknown: usize,
    with_refusals: VecDeque<Log>,
}

impl Pipelines {
    /// Must be called inside a tokio runtime.
    pub fn start(clusters: &BTreeMap<String, Doorway>, prefix: &str, seed: u64) -> Pipelines {
        let (ran, stop, mut tasks) = (Arc::default(), CancellationToken::new(), JoinSet::new());
        for (number, (cluster, way)) in (0..).zip(clusters) {
            let rng = SmallRng::seed_from_u64(seed.wrapping_add(number));
            let prefix = format!("{prefix}:{cluster}");
            tasks.spawn(run(way.clone(), prefix, rng, Arc::clone(&ran), stop.clone()));
        }
        Pipelines { ran, tasks, stop }
    }

    pub fn violations(&self) -> Vec<Violation> {
        self.ran.lock().violations.clone()
    }

    /// Lets the rounds in flight finish.
    pub async fn stop(mut self) -> PipelinesRan {
        self.stop.cancel();
        while let Some(task) = self.tasks.join_next().await {
            task.expect("a probe does not panic");
        }
        std::mem::take(&mut self.ran.lock())
    }
}

impl PipelinesRan {
    fn add(&mut self, round: Round) {
        self.acknowledged += round.writes(|effect| matches!(effect, Effect::Appended(_)));
        self.refused += round.writes(|effect| *effect == Effect::Refused);
        self.unknown += round.writes(|effect| *effect == Effect::Unknown);
        self.violations.extend(round.logs.iter().filter_map(Log::check));
        self.violations.truncate(VIOLATIONS_MAX);
        self.unexpected.extend(round.unexpected);
        self.unexpected.truncate(UNEXPECTED_MAX);
        let has_refusal = |log: &Log| log.commands.iter().any(|it| it.effect == Effect::Refused);
        self.with_refusals.extend(round.logs.into_iter().filter(has_refusal));
        self.with_refusals.drain(..self.with_refusals.len().saturating_sub(KEPT_MAX));
    }

    /// Checks in one cluster that no refused write has taken effect since its round.
    pub async fn check_finals(
        &self,
        addresses: &[String],
        patience: Duration,
    ) -> Result<Vec<Violation>, String> {
        let cells = Vec::from_iter(self.with_refusals.iter().map(|log| (log.key.clone(), None)));
        let found = finals::read(None, &cells, addresses, patience).await?;
        let logs = self.with_refusals.iter().zip(&cells);
        let violations = logs.filter_map(|(log, cell)| {
            log.check_final(&entries(found.get(cell).and_then(Option::as_deref)))
        });
        Ok(violations.take(VIOLATIONS_MAX).collect())
    }
}

async fn run(
    way: Doorway,
    prefix: String,
    mut rng: SmallRng,
    ran: Arc<Mutex<PipelinesRan>>,
    stop: CancellationToken,
) {
    for number in (0u64..).take_while(|_| !stop.is_cancelled()) {
        let inside = way.gate.pass().await;
        let [first, second, third] = [(); 3].map(|()| way.addresses.choose(&mut rng));
        if let (Some(first), Some(second)) = tokio::join!(connect(first), connect(second)) {
            let keys = ["x", "y"].map(|name| format!("{prefix}:{number}{name}"));
            let mut round = Round::run(keys, [first, second], &mut rng).await;
            if let Some(client) = connect(third).await {
                round.read_back(client).await;
            }
            ran.lock().add(round);
        }
        drop(inside);
        tokio::time::sleep(ROUND_PAUSE).await;
    }
}

async fn connect(address: Option<&String>) -> Option<Client> {
    Client::connect(address?, REPLY_TIMEOUT).await.ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The effects of a transaction of a write and a read, from the replies that have arrived.
    fn transaction(replies: &[Value]) -> (Vec<Effect>, usize) {
        let log = Log { key: "k".into(), commands: vec![] };
        let mut round = Round { logs: [log.clone(), log], unexpected: vec![] };
        let (request, now) = (round.add(0, (0, 0), &[true, false]), Instant::now());
        let replies = replies.iter().map(|reply| (now, reply.clone())).collect();
        round.record(&[request], &Overlapped { sent: vec![now], replies, failure: None });
        (
            round.logs[0].commands.iter().map(|it| it.effect.clone()).collect(),
            round.unexpected.len(),
        )
    }

    #[test]
    fn exec_decides_a_transaction_unless_multi_was_refused() {
        let error = |text: &'static str| Value::Error(text.into());
        let queued = ["OK", "QUEUED", "QUEUED"].map(|text| Value::Simple(text.into()));
        let with_exec = |exec| transaction(&[&queued[..], &[exec]].concat());
        let results = [Value::Int(8), Value::Bulk("  12   0".into())];
        let ran = (vec![Effect::Appended(1), Effect::Saw(vec![12, 0])], 0);
        assert_eq!(with_exec(Value::Array(results.to_vec())), ran);
        assert_eq!(with_exec(error("TRYAGAIN")), (vec![Effect::Refused; 2], 0));
        assert_eq!(with_exec(error("ERR what")), (vec![Effect::Unknown; 2], 2));
        assert_eq!(transaction(&queued), (vec![Effect::Unknown; 2], 0));
        assert_eq!(transaction(&[&[error("LOADING")], &results[..]].concat()), ran);
    }
}
