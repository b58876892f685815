//! Simulated traffic between clusters: syncer assignments, streams, and calls to leaders with their
//! replies.

use super::link::{Assignment, Call, PeerLink, Pending, Route, Stream, batch_of};
use super::world::{World, origin};
use crate::inbound::receiver::{self, Receiver};
use crate::learner::learned::Position;
use crate::local::Failure;
use crate::outbound::shipper;
use flotilla_group::leader::Work;
use flotilla_group::messages::split::SplitGate;
use flotilla_group::messages::sync::{AckedPosition, Answer, BatchResult};
use flotilla_group::sync::cursor;
use flotilla_model::keys;
use flotilla_model::view::Rows;
use flotilla_topology::api::LinkState;
use flotilla_topology::ids::{GroupId, LogId};
use flotilla_topology::slot::SlotRange;
use std::collections::VecDeque;
use tokio::sync::oneshot;

impl World {
    pub(super) fn floors(&self, at: (usize, usize)) -> Vec<AckedPosition> {
        let rows = &self.clusters[at.0][at.1].state.rows;
        let rows = Rows::scan(rows, keys::of_kind(keys::LINK_FLOOR), false);
        let acked = |row: std::io::Result<(bytes::Bytes, bytes::Bytes)>| {
            AckedPosition::decode(&row.expect("rows in memory").1).expect("a valid position")
        };
        rows.map(acked).collect()
    }

    pub(super) fn start_assignment(&mut self, cluster: usize, group: usize, syncer: usize) {
        if self.clusters[cluster][group].gate == SplitGate::Staged {
            return;
        }
        let peers: Vec<(usize, u8)> = (0..self.clusters.len())
            .filter(|peer| *peer != cluster)
            .map(|peer| (peer, origin(peer).cluster.0))
            .collect();
        let floors = self.floors((cluster, group));
        let state = &self.clusters[cluster][group];
        let assignment = Assignment::begin(state, floors, &peers, self.instant);
        self.assignments.insert((cluster, group, syncer), assignment);
    }

    pub(super) fn restart(&mut self, at: (usize, usize)) {
        let syncer = self.rng.roll(self.profile.syncers);
        self.start_assignment(at.0, at.1, syncer);
        self.log(|| format!("syncer {syncer} of {at:?} restarts"));
    }

    pub(super) fn learn_some(&mut self, at: (usize, usize)) {
        let (syncer, most) = (self.rng.roll(self.profile.syncers), 1 + self.rng.roll(6));
        self.learn((at.0, at.1, syncer), most);
    }

    pub(super) fn learn(&mut self, assignment: (usize, usize, usize), most: usize) {
        let group = &self.clusters[assignment.0][assignment.1];
        let Some(kept) = self.assignments.get_mut(&assignment) else { return };
        for (to, events) in kept.learn(group, most) {
            let route = Route { from: assignment.0, group: assignment.1, syncer: assignment.2, to };
            events.into_iter().for_each(|event| self.ship(route, event));
        }
    }

    pub(super) fn routes(&self) -> Vec<Route> {
        let each = self.assignments.iter().flat_map(|((from, group, syncer), assignment)| {
            let (from, group, syncer) = (*from, *group, *syncer);
            assignment.links.keys().map(move |to| Route { from, group, syncer, to: *to })
        });
        each.collect()
    }

    pub(super) fn some_route(&mut self) -> Option<Route> {
        let routes = self.routes();
        let route = *routes.get(self.rng.roll(routes.len()))?;
        self.passes(route.from, route.to).then_some(route)
    }

    /// Whether a link delivers in this step, which a slow one rarely does.
    pub(super) fn passes(&mut self, from: usize, to: usize) -> bool {
        let slow = self.faults && self.profile.slow.contains(&(to, from));
        !slow || self.rng.chance(self.profile.slow_pace)
    }

    pub(super) fn link_of(&mut self, route: Route) -> Option<&mut PeerLink> {
        let assignment = self.assignments.get_mut(&(route.from, route.group, route.syncer))?;
        assignment.links.get_mut(&route.to)
    }

    pub(super) fn stream_of(&mut self, route: Route) -> Option<&mut Stream> {
        self.link_of(route)?.stream.as_mut()
    }

    pub(super) fn ship(&mut self, route: Route, event: shipper::Event) {
        let (now, mut actions) = (self.instant, Vec::new());
        let Some(ship) = self.link_of(route) else { return };
        ship.shipper.step(now, event, &mut actions);
        if ship.shipper.state().0 == LinkState::NeedsMerge {
            self.request_fallback(route);
        }
        for action in actions {
            match action {
                shipper::Action::Send(outgoing) => {
                    let group = &self.clusters[route.from][route.group];
                    let (origin, slots) = (group.context.origin, group.context.slots);
                    let batch = batch_of(outgoing, group, origin, slots);
                    if let Some(stream) = self.stream_of(route) {
                        stream.up.push_back(batch);
                    }
                }
                shipper::Action::RecordAck(position) => {
                    if let Some(ship) = self.link_of(route) {
                        ship.acked = Some(position);
                    }
                }
                shipper::Action::Delivered(_) => {}
                shipper::Action::Reset(_) => self.break_stream(route),
                shipper::Action::Rewind => {
                    self.start_assignment(route.from, route.group, route.syncer);
                    return;
                }
            }
        }
    }

    pub(super) fn break_stream(&mut self, route: Route) {
        if self.link_of(route).and_then(|ship| ship.stream.take()).is_some() {
            self.ship(route, shipper::Event::LinkDown("cut".into()));
        }
    }

    pub(super) fn targets_of(&self, route: Route) -> Vec<(GroupId, SlotRange)> {
        let slots = self.clusters[route.from][route.group].context.slots;
        let targets = self.clusters[route.to].iter().map(|it| (it.context.group, it.context.slots));
        targets.filter(|(_, own)| own.intersects(&slots)).collect()
    }

    pub(super) fn open_stream(&mut self, route: Route) {
        if self.mesh.is_blocked(route.from, route.to) {
            return;
        }
        let mut actions = Vec::new();
        let receiver = Receiver::new(&self.targets_of(route), &mut actions);
        self.streams += 1;
        let stream =
            Stream { id: self.streams, up: VecDeque::new(), down: VecDeque::new(), receiver };
        if let Some(ship) = self.link_of(route) {
            ship.stream = Some(stream);
        }
        self.execute(route, actions);
    }

    pub(super) fn receive(&mut self, route: Route, event: receiver::Event) {
        let (now, mut actions) = (self.instant, Vec::new());
        if let Some(stream) = self.stream_of(route) {
            stream.receiver.step(now, event, &mut actions);
        }
        self.execute(route, actions);
    }

    pub(super) fn place_of(&self, cluster: usize, target: GroupId) -> usize {
        let groups = &self.clusters[cluster];
        groups.iter().position(|group| group.context.group == target).expect("a known group")
    }

    pub(super) fn execute(&mut self, route: Route, actions: Vec<receiver::Action>) {
        for action in actions {
            match action {
                receiver::Action::Ask(target) => {
                    let lost = self.faults && self.rng.chance(15);
                    let place = self.place_of(route.to, target);
                    let is_staged = self.clusters[route.to][place].gate == SplitGate::Staged;
                    let cursor = self.cursor(route, place);
                    let result = if lost || is_staged { Err(Failure::Again) } else { Ok(cursor) };
                    self.receive(route, receiver::Event::Cursor { target, result });
                }
                receiver::Action::Forward { round, batch } => {
                    let Some(stream) = self.stream_of(route).map(|stream| stream.id) else {
                        return;
                    };
                    let place = self.place_of(route.to, batch.target);
                    let call = Call { route, stream, round, batch };
                    self.calls.entry((route.to, place)).or_default().push_back(call);
                }
                reply => {
                    if let Some(stream) = self.stream_of(route) {
                        stream.down.push_back(reply);
                    }
                }
            }
        }
    }

    /// What a target has committed of the source group of a route.
    pub(super) fn cursor(&self, route: Route, target: usize) -> LogId {
        let source = &self.clusters[route.from][route.group].context;
        let rows = &self.clusters[route.to][target].state.rows;
        let cursors = cursor::read_all(rows).expect("rows in memory can be read");
        cursors.get(&(source.origin, source.group)).map_or(LogId::default(), |c| c.position)
    }

    pub(super) fn carry_up_some(&mut self) {
        if let Some(route) = self.some_route() {
            let batch = self.stream_of(route).and_then(|stream| stream.up.pop_front());
            if let Some(batch) = batch {
                self.receive(route, receiver::Event::Batch(Box::new(batch), 0));
            }
        }
    }

    pub(super) fn carry_down_some(&mut self) {
        if let Some(route) = self.some_route() {
            self.carry_down(route);
        }
    }

    pub(super) fn carry_down(&mut self, route: Route) {
        let Some(reply) = self.stream_of(route).and_then(|s| s.down.pop_front()) else { return };
        match reply {
            receiver::Action::SendCursor(at) => self.ship(route, shipper::Event::LinkUp(at)),
            receiver::Action::SendAck(at, _) => self.ship(route, shipper::Event::Acked(at)),
            receiver::Action::SendGap(at) => self.ship(route, shipper::Event::Gap(at)),
            receiver::Action::SendParked(ahead_ms) => {
                self.ship(route, shipper::Event::Parked { ahead_ms });
            }
            receiver::Action::Refuse(reason) => {
                self.ship(route, shipper::Event::Refused(reason));
                self.break_stream(route);
            }
            _ => {}
        }
    }

    /// Delivers a range of one group's log to a cluster, end to end, unless a fault intervenes.
    pub(super) fn deliver_some(&mut self) {
        let Some(route) = self.some_route() else { return };
        if self.stream_of(route).is_none() {
            self.open_stream(route);
        }
        self.carry_down(route);
        let most = 1 + self.rng.roll(4);
        self.learn((route.from, route.group, route.syncer), most);
        self.tick_link(route);
        for _ in 0..1 + self.rng.roll(3) {
            let batch = self.stream_of(route).and_then(|stream| stream.up.pop_front());
            if let Some(batch) = batch {
                self.receive(route, receiver::Event::Batch(Box::new(batch), 0));
            }
        }
        for place in 0..self.clusters[route.to].len() {
            let at = (route.to, place);
            let waits = self.calls.get(&at).map_or(0, VecDeque::len);
            for _ in 0..self.rng.roll(waits.min(4) + 1) {
                self.serve(at);
            }
            self.maybe_commit(at);
        }
        self.answers();
        for _ in 0..self.rng.roll(3) {
            self.carry_down(route);
        }
    }

    pub(super) fn serve_some(&mut self) {
        let busy: Vec<(usize, usize)> =
            self.calls.iter().filter(|(_, calls)| !calls.is_empty()).map(|(at, _)| *at).collect();
        if !busy.is_empty() {
            let at = busy[self.rng.roll(busy.len())];
            self.serve(at);
        }
    }

    /// Delivers one call to a leader. The call may be lost, or duplicated much later.
    pub(super) fn serve(&mut self, at: (usize, usize)) {
        let Some(call) = self.calls.get_mut(&at).and_then(VecDeque::pop_front) else { return };
        let (lost, again) = (self.faults && self.rng.chance(8), self.faults && self.rng.chance(6));
        let Call { route, stream, round, batch } = call;
        let target = batch.target;
        if again {
            let batch = batch.clone();
            let late = Call { route, stream: 0, round, batch };
            self.calls.entry(at).or_default().push_back(late);
        }
        if lost {
            return self.answered(route, stream, target, round, Err(Failure::Again));
        }
        let (answer, outcome) = oneshot::channel();
        let lost = self.faults && self.rng.chance(5);
        self.log(|| format!("{at:?} takes {} of {route:?} to {}", batch.effects.len(), batch.to));
        let is_succession = self.awaits_succession(at, &batch);
        self.submit(at, Work::Remote { batch: (*batch).clone(), answer });
        if is_succession {
            self.note_succession(at, &batch);
        }
        self.pending.push(Pending { route, stream, round, target, answer: outcome, lost });
    }

    pub(super) fn answers(&mut self) {
        let mut index = 0;
        while index < self.pending.len() {
            let result = match self.pending[index].answer.try_recv() {
                Err(oneshot::error::TryRecvError::Empty) => {
                    index += 1;
                    continue;
                }
                Ok(Answer::Done(verdict)) => Ok(verdict),
                Ok(Answer::Refused { reason }) => Err(Failure::Refused(reason)),
                Ok(Answer::NotLeader(_)) | Err(_) => Err(Failure::Again),
            };
            let ended = self.pending.remove(index);
            let result = if ended.lost { Err(Failure::Again) } else { result };
            self.answered(ended.route, ended.stream, ended.target, ended.round, result);
        }
    }

    pub(super) fn answered(
        &mut self,
        route: Route,
        stream: u64,
        target: GroupId,
        round: u64,
        result: Result<BatchResult, Failure>,
    ) {
        if self.stream_of(route).is_some_and(|known| known.id == stream) {
            self.receive(route, receiver::Event::Answer { target, round, result });
        }
    }

    pub(super) fn tick_links(&mut self) {
        let routes = self.routes();
        if let Some(route) = routes.get(self.rng.roll(routes.len())) {
            self.tick_link(*route);
        }
    }

    pub(super) fn tick_link(&mut self, route: Route) {
        self.ship(route, shipper::Event::Tick);
        self.receive(route, receiver::Event::Tick);
    }

    pub(super) fn open_or_break(&mut self) {
        let Some(route) = self.some_route() else { return };
        let stands = self.stream_of(route).is_some();
        match stands {
            false => self.open_stream(route),
            true if self.rng.chance(30) => self.break_stream(route),
            true => {}
        }
    }

    pub(super) fn record_acks(&mut self, at: (usize, usize)) {
        for syncer in 0..self.profile.syncers {
            let Some(assignment) = self.assignments.get_mut(&(at.0, at.1, syncer)) else {
                continue;
            };
            let floors: Vec<(usize, Position)> = assignment
                .links
                .iter_mut()
                .filter_map(|(to, ship)| Some((*to, ship.acked.take()?)))
                .collect();
            for (to, position) in floors {
                let acked = AckedPosition {
                    group: self.clusters[at.0][at.1].context.group,
                    peer: origin(to).cluster,
                    position: position.id,
                    fence: position.fence,
                    closed: position.closed,
                    vector: position.vector.to_vec(),
                    merged: None,
                };
                let (answer, _) = oneshot::channel();
                self.submit(at, Work::LinkFloor { floor: acked, answer });
            }
        }
    }

    /// Whether nothing is in flight on these routes, and nothing waits for a retry.
    pub(super) fn are_idle(&mut self, routes: &[Route]) -> bool {
        self.calls.values().all(VecDeque::is_empty)
            && routes.iter().all(|route| {
                self.mesh.is_blocked(route.from, route.to)
                    || self.link_of(*route).is_some_and(|link| link.is_idle())
            })
    }

    /// The states of all links, in one line.
    pub(super) fn links_text(&self) -> String {
        let each = self.assignments.iter().flat_map(|(assignment, kept)| {
            kept.links.iter().map(move |(to, ship)| {
                let (state, detail) = ship.shipper.state();
                format!("{assignment:?} to {to}: {state:?} at {} {detail}", ship.shipper.cursor())
            })
        });
        each.collect::<Vec<_>>().join("; ")
    }
}
