//! Sends consecutive transactions of one group, and the commands between them, as one request: a
//! *series*. They then share log entries and syncs.
//!
//! A series is tried once. The leader evaluates it in order, and stops at the first step that it
//! does not apply. The caller executes that step in the ordinary way, with retries and claims. A
//! step of another group ends the series, so transactions take effect in the order of the pipeline.

use crate::router::exec::lost;
use crate::router::transact::place_transaction;
use crate::router::{Router, Target};
use crate::server::{BatchLimits, Deadline, SERIES_BYTES_MAX, SessionView};
use flotilla_group::messages::exec::{COMMANDS_MAX, Outcome, push_transaction};
use flotilla_group::messages::forwarding::Step;
use flotilla_protocol::command::Command;
use flotilla_protocol::resp::Reply;
use flotilla_topology::api::ClusterMap;
use flotilla_topology::features::Feature;
use flotilla_topology::ids::GroupId;
use std::sync::Arc;

/// Steps that are ready for the leader of their group.
pub(super) struct Series {
    map: Arc<ClusterMap>,
    group: GroupId,
    leader: Target,
    steps: Vec<Step>,
}

/// The commands that a step adds to a request.
fn length_of(step: &Step) -> usize {
    step.commands().count() + if matches!(step, Step::Transaction(_)) { 2 } else { 0 }
}

fn writes(step: &Step) -> bool {
    step.commands().any(|command| command.spec.is_write())
}

impl Router {
    /// The first steps, if they are several that one request can hold, with a transaction.
    pub(super) fn plan_series(
        &self,
        session: SessionView,
        candidates: impl Iterator<Item = Step>,
    ) -> Option<Series> {
        let map = self.routes.map()?;
        let (mut group, mut steps, mut length, mut bytes) = (None, Vec::new(), 0, 0);
        for mut step in candidates {
            length += length_of(&step);
            bytes += step.commands().map(Command::size).sum::<usize>();
            let fits = length <= COMMANDS_MAX && bytes <= SERIES_BYTES_MAX;
            match self.group_in_series(&map, session, &mut step) {
                Some(own) if fits && own == *group.get_or_insert(own) => steps.push(step),
                _ => break,
            }
        }
        // Outside a series, the last reads can wait for memory for their replies.
        steps.truncate(steps.iter().rposition(writes)? + 1);
        let has_transaction = steps.iter().any(|step| matches!(step, Step::Transaction(_)));
        let group = group.filter(|_| has_transaction && steps.len() > 1)?;
        let leader = self.routes.leader(&map, group, None);
        let is_remote = matches!(leader, Target::Node(_));
        let is_usable = !is_remote
            || (self.routes.level().has(Feature::Series)
                && !self.routes.redirects(&map, session, group));
        is_usable.then_some(Series { map, group, leader, steps })
    }

    /// The group of a step that may be part of a series.
    fn group_in_series(
        &self,
        map: &ClusterMap,
        session: SessionView,
        step: &mut Step,
    ) -> Option<GroupId> {
        match step {
            Step::Command(command) if !command.may_block() => {
                self.sole_group(map, session, command)
            }
            Step::Transaction(it) if it.watches.is_empty() && it.conditions.is_empty() => {
                it.commands().find(|command| command.spec.is_write())?;
                self.admit_transaction(map, session, it).ok()?;
                place_transaction(map, session, it).ok().map(|(group, _)| group)
            }
            _ => None,
        }
    }

    /// Returns the replies up to the first step that was certainly not applied.
    pub(super) async fn run_series(
        &self,
        session: SessionView,
        Series { map, group, leader, steps }: Series,
        limits: &BatchLimits,
    ) -> Vec<Reply> {
        let mut commands = Vec::new();
        for step in &steps {
            match step {
                Step::Transaction(transaction) => {
                    push_transaction(&mut commands, &transaction.then)
                }
                step => commands.extend(step.commands().cloned()),
            }
        }
        let attempt = async {
            match (self.releases_for(&map, session, &leader, limits), &leader) {
                (Some(releases), _) => {
                    self.exec_provisionally(&map, (group, &leader), &commands, releases).await
                }
                (None, Target::Local(leader)) => leader.exec(commands).await,
                (None, Target::Node(node)) => self.leaders.forward(group, node, &commands).await,
                (None, Target::Unknown) => Vec::new(),
            }
        };
        let outcomes = match limits.deadline() {
            Some(deadline) if deadline.has_no_attempt_left() => return Vec::new(),
            Some(deadline) => deadline.limit(attempt).await,
            None => Some(attempt.await),
        };
        let Some(outcomes) = outcomes else {
            return steps.iter().map(|step| Deadline::missed(writes(step))).collect();
        };
        let unknown_write = || self.routes.unknown_in(session.namespace);
        let (mut outcomes, mut replies) = (outcomes.into_iter(), Vec::with_capacity(steps.len()));
        for step in &steps {
            let outcome = outcomes.next();
            outcomes.by_ref().take(length_of(step) - 1).for_each(drop);
            replies.push(match (outcome, step) {
                (Some(Outcome::Done(reply)), _) => limits.admit(reply, writes(step)),
                (Some(Outcome::Unknown), Step::Command(command)) => lost(command, unknown_write),
                (Some(Outcome::Unknown), _) => unknown_write(),
                (Some(Outcome::NotApplied { .. }) | None, _) => break,
            });
            match step {
                Step::Transaction(it) => self.count_mixed_transaction(&map, session.namespace, it),
                step => step.commands().for_each(|it| self.count_mixed(&map, session, it)),
            }
        }
        replies
    }
}
