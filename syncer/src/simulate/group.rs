//! One simulated Raft group: the real leader and the real apply logic, over rows in memory. Raft
//! itself is modelled as a list of proposals that are committed in order, refused, or lost with
//! their leader.

use super::checker::EvaluatedWork;
use super::rng::SimRng;
use flotilla_engine::meta::GroupMeta;
use flotilla_engine::tablet::TabletId;
use flotilla_group::context::GroupContext;
use flotilla_group::leader::{Leader, LeaderClock, Work};
use flotilla_group::messages::backup::{Answer, Step};
use flotilla_group::messages::exec;
use flotilla_group::messages::split::{Destination, SplitGate, SplitStep, split_destination};
use flotilla_group::messages::transaction::Ask;
use flotilla_group::proposer::{EntryOutcome, Proposal, Proposer};
use flotilla_group::sync::incomplete::LossNote;
use flotilla_model::entry::RowOp;
use flotilla_model::view::{Batch, RowWrite};
use flotilla_model::{Parts, keys};
use flotilla_protocol::resp::Reply;
use flotilla_raft::{Body, Committed, Outcome};
use flotilla_topology::api::SplitOrder;
use flotilla_topology::ids::{LogId, Origin, ReplicaId};
use flotilla_topology::policy::{FormatLevel, NamespaceOptions};
use flotilla_topology::slot::{Slot, SlotRange};
use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::{Arc, LazyLock};
use std::time::Instant;
use tokio::sync::oneshot;

/// Rows of a replica.
pub type MemoryRows = BTreeMap<bytes::Bytes, bytes::Bytes>;

/// A replica's applied state.
#[derive(Clone)]
pub struct Replica {
    /// Its rows.
    pub rows: MemoryRows,
    /// Its position.
    pub meta: GroupMeta,
}

impl Replica {
    fn new() -> Replica {
        let meta = GroupMeta::new(TabletId(0), ReplicaId(1));
        Replica { rows: MemoryRows::new(), meta }
    }

    fn apply(&mut self, context: &GroupContext, entry: Committed) -> Outcome {
        let taken = self.meta.take(context.origin, entry);
        let (outcome, ops) = taken.expect("entries of the simulation are readable");
        let mut batch = Batch::default();
        for op in ops {
            match op {
                RowOp::Put { key, value, parts } => {
                    batch.rows.push(RowWrite { key, value: Some(value), parts: Parts(parts) });
                }
                RowOp::Delete { key } => {
                    batch.rows.push(RowWrite { key, value: None, parts: Parts::NONE });
                }
                RowOp::DeleteRange { from, to } => batch.range_deletes.push(from..to),
                RowOp::Message(message) => batch.messages.push(message),
            }
        }
        batch.apply_to(&mut self.rows);
        outcome
    }
}

/// A simulated Raft group.
pub struct SimGroup {
    pub context: Arc<GroupContext>,
    /// The replica that leads.
    pub state: Replica,
    /// A replica that lags.
    pub lagging: Replica,
    /// Everything that was committed.
    pub log: Vec<Committed>,
    /// The present leader.
    pub leader: Leader,
    /// The work that its leaders have evaluated and the checker has not read yet.
    pub observed: Vec<EvaluatedWork>,
    /// How far its clock is off, in milliseconds.
    pub offset_ms: i64,
    /// For each full sync into it that compared only changed keys, a differing row that it left out.
    pub partial_syncs: Vec<Option<keys::RowKey>>,
    /// Whether a split has created it.
    pub is_child: bool,
    /// Its role in the last map that it got, if its cluster has begun a split.
    pub order: Option<SplitOrder>,
    /// Whether a split has closed it.
    pub gate: SplitGate,
    /// The lengths of its log after its gate last opened, and before it last closed.
    pub open_during: Range<usize>,
    /// Its last entry when its cursors were last checked.
    pub cursors_checked: LogId,
    term: u64,
    flying: VecDeque<Proposal>,
}

impl SimGroup {
    /// A group with a first leader.
    pub fn new(context: GroupContext) -> SimGroup {
        let context = Arc::new(context);
        let mut state = Replica::new();
        let blank = Committed { log_id: LogId { term: 1, index: 1 }, body: Body::Blank };
        state.apply(&context, blank.clone());
        let run = Proposer::start_with_timer(
            1,
            state.meta.fence,
            state.meta.clock,
            context.origin,
            frozen_timer,
        );
        SimGroup {
            leader: Leader::new(context.clone(), run),
            context,
            state,
            lagging: Replica::new(),
            log: vec![blank],
            observed: Vec::new(),
            offset_ms: 0,
            partial_syncs: Vec::new(),
            is_child: false,
            order: None,
            gate: SplitGate::Open,
            open_during: Range::default(),
            cursors_checked: LogId::default(),
            term: 1,
            flying: VecDeque::new(),
        }
    }

    /// The clocks of the leader's node.
    pub fn clock(&self, wall_ms: u64, now: Instant) -> LeaderClock {
        let wall_ms = wall_ms.saturating_add_signed(self.offset_ms).max(1);
        LeaderClock { wall_ms, applied: self.state.meta.clock, now }
    }

    /// Evaluates work and closes the entry.
    pub fn submit(&mut self, clock: LeaderClock, work: Work) {
        if self.leader.run.is_stopped() || !self.leader.run.can_take() {
            return work.refuse(None, self.term);
        }
        let now = self.leader.run.clock_at(clock.wall_ms).ms();
        let observed = EvaluatedWork::of(&work, now, self.log.len());
        let evaluated = self.leader.evaluate(&self.state.rows, clock, work);
        evaluated.expect("rows in memory can be read");
        self.leader.close();
        let in_flight = self.flying.len();
        self.fly();
        let newest = self.flying.back().map(|proposal| proposal.bytes.clone());
        let observed =
            observed.map(|observed| observed.goes_into(newest, self.flying.len() > in_flight));
        self.observed.extend(observed);
    }

    /// Whether its leader would evaluate a command now.
    pub fn takes_commands(&self) -> bool {
        self.gate == SplitGate::Open && !self.leader.run.is_stopped() && self.leader.run.can_take()
    }

    /// Passes its role in a split to its present and later leaders.
    pub fn set_order(&mut self, order: SplitOrder) {
        self.order = Some(order);
        self.leader.set_split_order(order);
    }

    /// Evaluates a step of a split, and commits it with everything that is in flight.
    pub fn ask_split(&mut self, clock: LeaderClock, step: SplitStep, rng: &mut SimRng) -> Answer {
        let (before, (answer, mut outcomes)) = (self.log.len(), oneshot::channel());
        self.submit(clock, Work::Ask { ask: Ask::Backup(Box::new(Step::Split(step))), answer });
        self.commit_all(rng);
        let outcome = outcomes.try_recv().unwrap_or_default().pop();
        let Some(exec::Outcome::Done(Reply::Bulk(encoded))) = outcome else {
            return Answer::Retry { leader: None };
        };
        let answer = Answer::decode(&encoded).expect("a valid answer");
        if let Answer::Split(state) = &answer {
            match (self.gate == SplitGate::Open, state.gate == SplitGate::Open) {
                (false, true) => {
                    self.open_during.start = self.log.len();
                    // Opening picks a counter id, but simulated leaders count by incarnation.
                    self.start_proposer();
                }
                (true, false) => self.open_during.end = before,
                _ => {}
            }
            self.gate = state.gate;
        }
        answer
    }

    /// Runs the leader's maintenance, such as ticks and garbage collection.
    pub fn housekeep(&mut self, clock: LeaderClock) {
        if self.leader.run.is_stopped() {
            return;
        }
        self.leader.housekeep(&self.state.rows, clock).expect("rows in memory can be read");
        self.fly();
    }

    fn fly(&mut self) {
        self.flying.extend(self.leader.take_proposals());
    }

    /// Confirms leadership, which releases the replies of work that wrote nothing. More work may be
    /// evaluated before that.
    fn confirm(&mut self) {
        if !self.leader.run.is_stopped() && self.leader.run.has_unproposed() {
            let unproposed = self.leader.run.take_unproposed();
            let at = self.state.meta.applied;
            self.leader.run.settle_unproposed(unproposed, EntryOutcome::Applied(at));
        }
    }

    /// Commits up to `most` proposals; with `refusals`, Raft may refuse one and take the next.
    pub fn commit(&mut self, rng: &mut SimRng, most: usize, refusals: bool) {
        self.confirm();
        for _ in 0..most {
            let Some(proposal) = self.flying.pop_front() else { break };
            if refusals && rng.chance(4) {
                self.leader.run.complete(proposal.seq, EntryOutcome::NotApplied);
            } else {
                let verdict = self.append(&proposal);
                self.leader.run.complete(proposal.seq, verdict);
            }
        }
        if self.leader.run.is_stopped() && self.flying.is_empty() {
            self.start_proposer();
        }
    }

    /// Commits all in-flight proposals.
    pub fn commit_all(&mut self, rng: &mut SimRng) {
        self.commit(rng, usize::MAX, false);
        assert!(self.flying.is_empty(), "everything was committed");
    }

    fn append(&mut self, proposal: &Proposal) -> EntryOutcome {
        let at = LogId { term: self.term, index: self.log.len() as u64 + 1 };
        let entry = Committed { log_id: at, body: Body::Normal(proposal.bytes.clone()) };
        self.log.push(entry.clone());
        match self.state.apply(&self.context, entry) {
            Outcome::TookEffect => EntryOutcome::Applied(at),
            Outcome::Fenced => EntryOutcome::NotApplied,
        }
    }

    fn start_proposer(&mut self) {
        let (fence, clock) = (self.state.meta.fence, self.state.meta.clock);
        let run =
            Proposer::start_with_timer(self.term, fence, clock, self.context.origin, frozen_timer);
        let policy = self.leader.policy;
        self.leader = Leader::new(self.context.clone(), run);
        self.leader.set_policy(policy);
        if let Some(order) = self.order {
            self.leader.set_split_order(order);
            self.leader.load_settings(&self.state.rows).expect("rows in memory can be read");
        }
        self.leader.load_home(&self.state.rows).expect("rows in memory can be read");
    }

    /// Makes it the only group of a colocated namespace.
    pub fn colocate(&mut self) {
        let mut policy = self.leader.policy;
        policy.options = NamespaceOptions::COLOCATED;
        self.leader.set_policy(policy);
    }

    /// Sets the format level that it knows all its peers to have.
    pub fn ship_at(&mut self, level: FormatLevel) {
        let mut policy = self.leader.policy;
        policy.shipped_level = level;
        self.leader.set_policy(policy);
    }

    /// Restarts all nodes at a new incarnation of their cluster.
    pub fn restart_at_incarnation(&mut self, rng: &mut SimRng, origin: Origin) {
        let GroupContext { group, slots, born_synced, max_skew_ms, .. } = *self.context;
        self.context = Arc::new(GroupContext { group, slots, born_synced, origin, max_skew_ms });
        self.elect(rng, self.offset_ms);
    }

    /// Starts cold with only the first `kept` entries of the log, after which its gate was open.
    pub fn roll_back(&mut self, kept: usize, clock: LeaderClock, rng: &mut SimRng) {
        self.commit_all(rng);
        self.log.truncate(kept);
        (self.gate, self.open_during.start) = (SplitGate::Open, self.open_during.start.min(kept));
        (self.state, self.lagging) = (Replica::new(), Replica::new());
        for entry in self.log.clone() {
            self.state.apply(&self.context, entry);
        }
        self.elect(rng, self.offset_ms);
        let applied = self.state.meta.clock;
        let begun = self.leader.begin_history(
            &self.state.rows,
            LeaderClock { applied, ..clock },
            Some(applied),
        );
        begun.expect("rows in memory can be read");
        self.fly();
        self.commit_all(rng);
    }

    /// Drops the keys of a slot outside the log and starts again, as after a repair.
    pub fn drop_slot(&mut self, slot: Slot, clock: LeaderClock, rng: &mut SimRng) {
        self.commit_all(rng);
        let hole = SlotRange { first: slot, last: slot };
        self.state.rows.retain(|row, _| {
            let owner = split_destination(&RowOp::Delete { key: row.clone() });
            owner.expect("every row has an owner") != Destination::Slot(slot)
        });
        let note = LossNote { holes: vec![hole], ..LossNote::default() };
        self.state.rows.insert(LossNote::ROW, note.encode());
        self.lagging = self.state.clone();
        self.elect(rng, self.offset_ms);
        let marked = self.leader.record_loss(&self.state.rows, clock, self.state.meta.own.hlc);
        marked.expect("rows in memory can be read");
        self.fly();
        self.commit_all(rng);
    }

    /// Elects a leader with another clock offset. A random prefix of the in-flight proposals
    /// commits.
    pub fn elect(&mut self, rng: &mut SimRng, offset_ms: i64) {
        let kept = rng.roll(self.flying.len() + 1);
        self.commit(rng, kept, false);
        self.flying.clear();
        self.leader.run.stop();
        self.leader.run.give_up(Instant::now() + std::time::Duration::from_secs(1 << 20));
        self.term += 1;
        self.offset_ms = offset_ms;
        let at = LogId { term: self.term, index: self.log.len() as u64 + 1 };
        let blank = Committed { log_id: at, body: Body::Blank };
        self.log.push(blank.clone());
        self.state.apply(&self.context, blank);
        self.start_proposer();
    }

    /// Lets the lagging replica apply some of what it lacks.
    pub fn catch_up(&mut self, rng: &mut SimRng) {
        let done = self.lagging.meta.applied.index as usize;
        let until = done + rng.roll(self.log.len() - done + 1);
        for entry in self.log[done..until].iter().cloned() {
            self.lagging.apply(&self.context, entry);
        }
    }
}

/// A timer that stands still, so that no result depends on the speed of the machine.
fn frozen_timer() -> Instant {
    static START: LazyLock<Instant> = LazyLock::new(Instant::now);
    *START
}
