//! One step of the state: it handles inputs, does the upkeep that is due, and builds the next map.
//!
//! Upkeep and a new map visit every group. So in a cluster with many groups, frequent inputs share
//! them, at a [pace](State::pace) that falls as the cluster grows.

use super::durable::Change;
use super::{Done, Input, Refusal, State};
use flotilla_failover::messages::Reply;
use flotilla_topology::api::{ClusterMap, PdRequest, PdResponse, Response};
use flotilla_topology::ids::GroupId;
use std::sync::Arc;
use std::time::Duration;

/// Up to this many groups, nothing is put off.
const UNPACED_GROUPS_MAX: usize = 128;
/// What each further group adds to the pace.
const PACE_PER_GROUP: Duration = Duration::from_micros(250);
/// Urgent inputs cause upkeep at most this many times within the pace.
const UPKEEPS_PER_PACE: u32 = 2;

/// How soon an input must be handled.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Urgency {
    /// A heartbeat or a vote, whose delay would look like a failure.
    Urgent,
    Normal,
    /// A syncer's report on one group. Many of them share a step.
    Report(GroupId),
}

impl Urgency {
    pub fn of(request: &PdRequest) -> Urgency {
        use PdRequest::{LearnerReady, NodeHeartbeat, PdHeartbeat, RenewTenure, SyncerHeartbeat};
        match request {
            NodeHeartbeat { .. } | SyncerHeartbeat { .. } | PdHeartbeat { .. } => Urgency::Urgent,
            LearnerReady { group, .. } | RenewTenure { group, .. } => Urgency::Report(*group),
            _ => Urgency::Normal,
        }
    }
}

impl Input {
    pub fn urgency(&self) -> Urgency {
        match self {
            Input::Failover { .. } | Input::OwnHeartbeat { .. } => Urgency::Urgent,
            Input::Request { request, .. } => Urgency::of(request),
            _ => Urgency::Normal,
        }
    }
}

/// What an input is answered with.
#[derive(Debug, Clone)]
pub enum Answer {
    /// It was a tick.
    None,
    Response(Box<Response>),
    /// For an [`Input::Failover`] that was not refused.
    Vote(Reply),
    /// [`State::status`] of the next state, which is costly and so left to the caller.
    Status,
}

/// The result of some inputs.
pub struct Steps {
    /// The state from now on, once `changes` are stored.
    pub state: State,
    /// To be stored in one transaction; empty when nothing durable changed.
    pub changes: Vec<Change>,
    /// To be sent afterwards, one for each input.
    pub answers: Vec<Answer>,
}

impl State {
    /// The least time between two maps that reports of members cause.
    pub fn pace(map: &ClusterMap) -> Duration {
        PACE_PER_GROUP * map.groups.len().saturating_sub(UNPACED_GROUPS_MAX) as u32
    }

    /// Handles one input, or several [reports](Urgency::Report) whose records fit a transaction.
    pub fn steps(&self, now_ms: u64, inputs: Vec<Input>) -> Steps {
        let mut next = self.clone();
        let now_ms = self.live.now_ms.max(now_ms);
        next.live.now_ms = now_ms;
        let since_upkeep = Duration::from_millis(now_ms - self.upkeep_ms);
        let is_due = since_upkeep * UPKEEPS_PER_PACE >= State::pace(&self.map);
        let (needs_upkeep, is_vote) = match &inputs[..] {
            [Input::Request { request: PdRequest::Status, .. }] => (is_due, false),
            [only] => (
                is_due || only.urgency() != Urgency::Urgent,
                matches!(only, Input::Failover { .. }),
            ),
            _ => (false, false),
        };
        let outcomes = Vec::from_iter(inputs.into_iter().map(|input| next.handle(input)));
        // A refusal leaves no trace, whatever the handler did before it found the reason. A report
        // is refused before it changes anything.
        if let [Err(_)] = &outcomes[..] {
            next = self.clone();
            next.live.now_ms = now_ms;
        }
        if needs_upkeep {
            next.upkeep_after(self);
        } else if is_vote && next.behind().is_none() {
            next.follow_votes(); // a vote must be stored before it is sent
        }
        let is_stored = Arc::ptr_eq(&next.durable, &self.durable);
        let changes = if needs_upkeep || !is_stored { next.publish(self) } else { Vec::new() };
        let answers = outcomes.into_iter().map(|outcome| match outcome {
            Ok(None) => Answer::None,
            Ok(Some(Done::Status)) => Answer::Status,
            Ok(Some(Done::Vote(answer))) => Answer::Vote(next.voter_reply(answer)),
            Ok(Some(done)) => Answer::Response(Box::new(next.answer(done))),
            Err(Refusal(reason)) => {
                Answer::Response(Box::new(PdResponse::Refused { reason }.into()))
            }
        });
        Steps { answers: answers.collect(), state: next, changes }
    }

    fn upkeep_after(&mut self, old: &State) {
        self.upkeep_ms = self.live.now_ms;
        // A change of a split can fill most of a transaction. The driver ticks right after it.
        if self.splits().eq(old.splits()) {
            self.upkeep();
        }
        if Arc::ptr_eq(&self.durable, &old.durable) {
            self.advance_splits();
        }
        if Arc::ptr_eq(&self.durable, &old.durable) {
            self.advance_operations();
        }
    }

    fn handle(&mut self, input: Input) -> Result<Option<Done>, Refusal> {
        match input {
            Input::Tick => Ok(None),
            Input::Failover { from, request } => self.ask_voter(from, request).map(Some),
            Input::VoterRefusal(from, reason) => {
                Arc::make_mut(&mut self.voter).hear_refusal(from, &reason, self.live.now_ms);
                Ok(Some(Done::Plain))
            }
            Input::PeerRequest { from, request } => self.request_of_peer(from, request).map(Some),
            Input::ReturnNotices { pd, lines, stage } => {
                Ok(Some(self.take_return_notices(pd, &lines, stage)))
            }
            Input::SizeLimit { name, max_size, dry_run } => {
                self.set_size_limit(&name, max_size, dry_run).map(Some)
            }
            Input::Split { name, request, child_sizes, dry_run } => {
                self.note_child_sizes(&name, child_sizes);
                self.split_request(&name, request, dry_run).map(Some)
            }
            Input::PeerCopies(copies) => {
                self.live.peer_copies = Arc::new(copies);
                Ok(Some(Done::Plain))
            }
            Input::CompareAllFrom(from) => Ok(Some(self.compare_all_from(from))),
            Input::NewCopy(input) => self.take_new_copy(input).map(Some),
            Input::Definitions(input) => self.take_definitions(input).map(Some),
            Input::Ahead { who, epoch } => Ok(Some(self.hear_ahead(&who, epoch))),
            Input::OwnHeartbeat { name, certificate_seconds_left, clock_jump, shared } => {
                let heartbeat = PdRequest::PdHeartbeat { name: name.clone() };
                self.count_heartbeat(&heartbeat, certificate_seconds_left, clock_jump);
                Ok(Some(self.own_heartbeat(name, shared)))
            }
            Input::Request {
                process,
                certificate_seconds_left,
                clock_jump,
                level,
                load,
                request,
            } => {
                self.take_load(&request, level, load);
                self.count_heartbeat(&request, certificate_seconds_left, clock_jump);
                self.request_at_level(process, level, request).map(Some)
            }
        }
    }
}

/// The result of one input, with its whole answer.
#[cfg(test)]
#[derive(Debug, Clone)]
pub struct Step {
    pub state: State,
    pub changes: Vec<Change>,
    pub answer: Option<Response>,
}

#[cfg(test)]
impl State {
    pub fn step(&self, now_ms: u64, input: Input) -> Step {
        let Steps { state, changes, mut answers } = self.steps(now_ms, vec![input]);
        let answer = match answers.remove(0) {
            Answer::None | Answer::Vote(_) => None,
            Answer::Response(response) => Some(*response),
            Answer::Status => Some(state.status().into()),
        };
        Step { state, changes, answer }
    }
}
