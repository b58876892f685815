//! A group of one replica in memory, with the real leader, for tests.

use crate::context::GroupContext;
use crate::leader::blocking::{Wait, WaitResult};
use crate::leader::{Leader, LeaderClock, Work};
use crate::messages::exec::Outcome;
use crate::messages::sync::{RemoteBatch, RemoteEffect};
use crate::messages::transaction::{Ask, Transaction, Watch, watched};
use crate::proposer::{EntryOutcome, Proposer, gc_horizon};
use crate::sync::live_set::LiveSet;
use bytes::Bytes;
use bytes::BytesMut;
use flotilla_eval::large_writes::StepLimits;
use flotilla_model::entry::{Entry, RowOp, SequenceGuard};
use flotilla_model::full_state::encode_effect;
use flotilla_model::view::{Overlay, View};
use flotilla_model::{Effect, Parts, effect_of};
use flotilla_protocol::command::Command;
use flotilla_protocol::resp::{Protocol, Reply};
use flotilla_topology::ids::{ClusterId, GroupId, Incarnation, LogId, Origin};
use flotilla_topology::slot::SlotRange;
use flotilla_topology::stamp::Hlc;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::oneshot;

pub const HOME: Origin = Origin { cluster: ClusterId(1), incarnation: Incarnation(1) };

const PEER: Origin = Origin { cluster: ClusterId(2), ..HOME };

pub const GROUP: GroupId = GroupId(1);

/// A group of one replica, in memory. Entries take effect when [`Solo::land`] is called.
pub struct Solo {
    pub(crate) leader: Leader,
    pub(crate) rows: BTreeMap<Bytes, Bytes>,
    pub(crate) context: Arc<GroupContext>,
    term: u64,
    applied: Hlc,
    pub(crate) proposed: Vec<(u64, Entry)>,
    /// Entries that took effect.
    pub log: Vec<Entry>,
    /// The wall clock, in milliseconds.
    pub wall_ms: u64,
    pub(crate) waited: Instant,
    /// The entries of its peer that [`Solo::pull`] has read, and the batches that it has merged.
    pulled: (usize, u64),
}

impl Solo {
    pub fn new(synced: bool) -> Solo {
        Solo::of(HOME, synced)
    }

    /// A synced group in each of two clusters.
    pub fn pair() -> [Solo; 2] {
        [HOME, PEER].map(|origin| Solo::of(origin, true))
    }

    /// An unsynced group with only these slots.
    pub fn of_slots(slots: SlotRange) -> Solo {
        Solo::new(false).child(slots)
    }

    /// An empty group for these slots of this one's namespace.
    pub fn child(&self, slots: SlotRange) -> Solo {
        let mut solo = Solo::new(false);
        solo.context = Arc::new(GroupContext { slots, ..*self.context });
        solo.restart();
        solo
    }

    fn of(origin: Origin, synced: bool) -> Solo {
        let context = Arc::new(GroupContext {
            group: GROUP,
            slots: SlotRange::ALL,
            born_synced: synced,
            origin,
            max_skew_ms: 500,
        });
        let proposer =
            Proposer::start(1, SequenceGuard { term: 1, next_seq: 1 }, Hlc::ZERO, origin);
        Solo {
            leader: Leader::new(context.clone(), proposer),
            rows: BTreeMap::new(),
            context,
            term: 1,
            applied: Hlc::ZERO,
            proposed: Vec::new(),
            log: Vec::new(),
            wall_ms: 1_000,
            waited: Instant::now(),
            pulled: (0, 0),
        }
    }

    pub fn clock(&self) -> LeaderClock {
        LeaderClock { wall_ms: self.wall_ms, applied: self.applied, now: self.waited }
    }

    /// Evaluates work, without closing the open entry.
    pub fn submit(&mut self, work: Work) {
        self.leader.evaluate(&self.rows, self.clock(), work).unwrap();
    }

    /// Closes the open entry.
    pub fn propose(&mut self) {
        self.leader.close();
        for proposal in self.leader.take_proposals() {
            self.proposed.push((proposal.seq, Entry::decode(&proposal.bytes).unwrap()));
        }
    }

    /// Proposes and applies everything that was evaluated.
    pub fn land(&mut self) {
        self.propose();
        for (seq, entry) in std::mem::take(&mut self.proposed) {
            for op in entry.ops.clone() {
                match op {
                    RowOp::Put { key, value, .. } => drop(self.rows.insert(key, value)),
                    RowOp::Delete { key } => drop(self.rows.remove(&key)),
                    RowOp::DeleteRange { from, to } => {
                        self.rows.retain(|key, _| !(from.clone()..to.clone()).contains(key));
                    }
                    RowOp::Message(_) => {}
                }
            }
            self.applied = self.applied.max(entry.header.clock);
            self.log.push(entry);
            let at = LogId { term: self.term, index: self.log.len() as u64 };
            self.leader.run.complete(seq, EntryOutcome::Applied(at));
        }
        if self.leader.run.has_unproposed() {
            let unproposed = self.leader.run.take_unproposed();
            self.leader.run.settle_unproposed(unproposed, EntryOutcome::Applied(LogId::default()));
        }
    }

    /// Starts the poll of a blocked client.
    pub fn wait(&mut self, wait: Wait) -> oneshot::Receiver<WaitResult> {
        let (answer, result) = oneshot::channel();
        self.submit(Work::Wait { wait, answer });
        result
    }

    /// Advances the monotonic clock, and handles the deadlines of blocked clients.
    pub fn pass(&mut self, time: Duration) {
        self.waited += time;
        self.leader.rouse_due(&self.rows, self.clock()).unwrap();
    }

    /// Collects all garbage, as a group without a live peer does. Returns the GC horizon.
    pub fn collect_alone(&mut self) -> u64 {
        let set = LiveSet { version: 1, ..LiveSet::default() };
        self.submit(Work::Live { set, answer: oneshot::channel().0 });
        self.land();
        self.collect();
        gc_horizon::read(&View::new(&self.rows, &mut Overlay::new())).unwrap()
    }

    /// Collects the garbage that the peers allow.
    pub fn collect(&mut self) {
        for _ in 0..4 {
            self.wall_ms += 1;
            self.waited += Duration::from_secs(2);
            self.leader.housekeep(&self.rows, self.clock()).unwrap();
            self.land();
        }
    }

    /// Starts a new proposer. Entries that were proposed but not applied are lost.
    pub fn restart(&mut self) {
        self.leader.run.stop();
        self.proposed.clear();
        let fence = SequenceGuard { term: self.term, next_seq: self.log.len() as u64 + 1 };
        let proposer = Proposer::start(self.term, fence, self.applied, self.context.origin);
        self.leader = Leader::new(self.context.clone(), proposer);
        self.leader.publish_inherited_events(&self.rows).unwrap();
    }

    pub fn exec(&mut self, commands: Vec<Command>) -> Vec<Reply> {
        let (answer, mut outcomes) = oneshot::channel();
        self.submit(Work::Exec { commands, answer });
        self.land();
        outcomes.try_recv().unwrap().into_iter().map(done).collect()
    }

    pub fn begin(&mut self, ask: Ask) -> oneshot::Receiver<Vec<Outcome>> {
        let (answer, outcomes) = oneshot::channel();
        self.submit(Work::Ask { ask, answer });
        outcomes
    }

    pub fn ask(&mut self, ask: Ask) -> Reply {
        let mut outcomes = self.begin(ask);
        self.land();
        done(outcomes.try_recv().unwrap().remove(0))
    }

    pub fn watch(&mut self, keys: Vec<Bytes>) -> Vec<Watch> {
        let reply = self.ask(Ask::Watch(keys.clone()));
        watched(GROUP, keys, &reply).unwrap()
    }

    pub fn line(&mut self, line: &str) -> String {
        show(&self.exec(vec![command(line)])[0])
    }

    /// Sends a command once, with steps of a few elements from now on. `None` if it is postponed.
    pub fn attempt(&mut self, line: &str) -> Option<String> {
        self.attempt_command(command(line)).as_ref().map(show)
    }

    /// Sends a command until it is answered, with a step after each attempt but the last.
    pub fn insist(&mut self, args: Vec<Bytes>) -> Reply {
        let command = Command::parse(args).expect("a command");
        for _ in 0..1000 {
            if let Some(reply) = self.attempt_command(command.clone()) {
                return reply;
            }
            self.step();
        }
        panic!("a command stays postponed");
    }

    fn attempt_command(&mut self, command: Command) -> Option<Reply> {
        self.leader.large.limits = Some(StepLimits { inline_elements: 4, piece_elements: 3 });
        let (answer, mut outcomes) = oneshot::channel();
        self.submit(Work::Exec { commands: vec![command], answer });
        self.land();
        let outcome = outcomes.try_recv().unwrap().remove(0);
        (!outcome.is_postponed()).then(|| done(outcome))
    }

    /// Takes one step of the large commands.
    pub fn step(&mut self) {
        self.leader.large_step(&self.rows, self.clock()).unwrap();
        self.land();
    }

    /// Stages a piece in the open entry, if a step is not due first.
    pub fn stage_ahead(&mut self) -> bool {
        self.leader.stage_ahead(&self.rows, self.clock()).unwrap()
    }

    /// Takes steps until none is left.
    pub fn finish_steps(&mut self) {
        for _ in 0..1000 {
            if self.leader.large_step_due(self.waited).is_none() {
                return;
            }
            self.step();
        }
        panic!("a large command does not end");
    }

    pub fn watches(&mut self, keys: &str) -> Vec<Watch> {
        self.watch(keys.split(' ').map(|key| Bytes::copy_from_slice(key.as_bytes())).collect())
    }

    pub fn transact(&mut self, watches: Vec<Watch>, lines: &[&str]) -> String {
        show(&self.ask(Ask::Transact(multi(watches, lines))))
    }

    pub fn txn(&mut self, line: &str) -> String {
        let words: Vec<Bytes> = words(line);
        show(&self.ask(Ask::Transact(Transaction::parse(&words).unwrap())))
    }

    /// The effects that a syncer would ship for this entry.
    pub fn shipped(&self, entry: &Entry) -> Vec<Effect> {
        let effect = |op: &RowOp| match op {
            RowOp::Put { key, value, parts } => {
                effect_of(self.context.origin, key, value, Parts(*parts)).unwrap()
            }
            _ => None,
        };
        entry.ops.iter().filter_map(effect).collect()
    }

    /// Merges what another cluster has shipped.
    pub fn merge(&mut self, from: u64, effects: &[Effect]) {
        let origin = if self.context.origin == HOME { PEER } else { HOME };
        let batch = RemoteBatch { origin, ..remote_batch(from, effects) };
        let (answer, mut result) = oneshot::channel();
        self.submit(Work::Remote { batch, answer });
        self.land();
        let result = format!("{:?}", result.try_recv().unwrap());
        assert!(result.contains("Accepted"), "{result}");
    }

    /// Merges the new writes of the other group of a [pair](Solo::pair).
    pub fn pull(&mut self, peer: &Solo) {
        self.wall_ms = self.wall_ms.max(peer.wall_ms);
        let shipped = peer.log[self.pulled.0..].iter().map(|entry| peer.shipped(entry));
        for effects in shipped.filter(|effects| !effects.is_empty()) {
            self.merge(self.pulled.1, &effects);
            self.pulled.1 += 1;
        }
        self.pulled.0 = peer.log.len();
    }

    /// A pair that has the `shared` commands, and then has merged the first group's `earlier` ones
    /// with the second's `later` ones. Commands are separated by semicolons.
    pub fn merged(shared: &str, earlier: &str, later: &str) -> [Solo; 2] {
        let run = |solo: &mut Solo, lines: &str, after_ms| {
            solo.wall_ms += after_ms;
            lines.split_terminator("; ").for_each(|line| drop(solo.line(line)));
        };
        let [mut one, mut other] = Solo::pair();
        run(&mut other, shared, 0);
        one.pull(&other);
        run(&mut one, earlier, 10);
        run(&mut other, later, 20);
        one.pull(&other);
        other.pull(&one);
        [one, other]
    }
}

/// The batch in which another cluster ships the effects of its entry `from + 1`.
pub(crate) fn remote_batch(from: u64, effects: &[Effect]) -> RemoteBatch {
    let last = effects.iter().map(Effect::max_stamp).max().unwrap();
    let effects = effects.iter().map(|effect| RemoteEffect {
        index: from + 1,
        slot: None,
        body: encode_effect(effect),
    });
    RemoteBatch {
        target: GROUP,
        origin: PEER,
        source_group: GROUP,
        source_slots: SlotRange::ALL,
        from: LogId { term: u64::from(from > 0), index: from },
        to: LogId { term: 1, index: from + 1 },
        closed: last,
        fence: SequenceGuard { term: 1, next_seq: from + 2 },
        vector: vec![],
        effects: effects.collect(),
    }
}

pub fn done(outcome: Outcome) -> Reply {
    match outcome {
        Outcome::Done(reply) => reply,
        other => panic!("not done: {other:?}"),
    }
}

pub fn words(line: &str) -> Vec<Bytes> {
    line.split(' ').map(|word| Bytes::copy_from_slice(word.as_bytes())).collect()
}

pub fn command(line: &str) -> Command {
    Command::parse(words(line)).unwrap()
}

/// A reply as RESP2, in one line.
pub fn show(reply: &Reply) -> String {
    let mut out = BytesMut::new();
    reply.encode(Protocol::Resp2, &mut out);
    String::from_utf8_lossy(&out).trim_end().replace("\r\n", " ")
}

pub fn multi(watches: Vec<Watch>, lines: &[&str]) -> Transaction {
    let then = lines.iter().map(|line| command(line)).collect();
    Transaction { watches, then, ..Transaction::default() }
}
