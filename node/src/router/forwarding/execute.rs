//! Executes steps in this cluster, through each group's write gate, and finds out which of them
//! were certainly not applied.

use super::not_applied;
use super::order::{Effect, Sequel, sequels};
use crate::router::Router;
use crate::router::exec::{key_locked, lost, not_reached};
use crate::router::scatter::{KEYLESS_SLOT, group_of};
use crate::router::transact::Replying;
use crate::server::forwarding::watches_reply;
use crate::server::{
    BatchLimits, Deadline, Presence, Releases, SessionView, pipeline_too_large, within_deadline,
};
use flotilla_group::messages::exec::REPLY_BYTES_MAX;
use flotilla_group::messages::forwarding::{ForwardRequest, Step, StepOutcome};
use flotilla_group::messages::recorded::{
    RECORDED_BYTES_MAX, Recording, ReplyAddress, unrecordable,
};
use flotilla_group::messages::script::{require_open_home, unwrap_script_error};
use flotilla_group::messages::transaction::Transaction;
use flotilla_group::replica::provisional::Release;
use flotilla_protocol::command::Command;
use flotilla_protocol::resp::Reply;
use flotilla_topology::api::{ClusterMap, Standing};
use flotilla_topology::ids::{ClusterId, GroupId, NamespaceId};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The client of some steps, in this cluster or another.
pub(super) struct Client {
    pub(super) session: SessionView,
    pub(super) deadline: Option<Deadline>,
    pub(super) presence: Option<Arc<Presence>>,
    /// Its steps share their frame with those of other clients.
    pub(super) is_shared: bool,
}

impl Router {
    /// Returns one outcome for each step. Consecutive commands run as one batch, and a series as
    /// one request. Nothing starts after a step that must be resent.
    pub(super) async fn execute_steps(
        self: &Arc<Self>,
        map: &ClusterMap,
        client: &Client,
        steps: &[Step],
    ) -> Vec<StepOutcome> {
        let (mut outcomes, mut releases) = (Vec::with_capacity(steps.len()), Vec::new());
        let mut reply_bytes = 0;
        let has_transactions = steps.iter().any(|step| matches!(step, Step::Transaction(_)));
        while let rest @ [next, ..] = &steps[outcomes.len()..] {
            let first = outcomes.len();
            let (series, of_series) = match has_transactions {
                true => Box::pin(self.series_here(map, client, rest)).await,
                false => Default::default(),
            };
            let positions = first..first + series.len();
            releases.extend(of_series.map(|release| (positions, release)));
            match next {
                _ if !series.is_empty() => outcomes.extend(series),
                Step::Command(_) => outcomes.extend(self.execute_commands(map, client, rest).await),
                Step::Watch(keys) => {
                    let watch = Box::pin(self.clone().watch_keys(client.session, keys.clone()));
                    let watches = within_deadline(client.deadline, watch, false).await.flatten();
                    let (Ok(reply) | Err(reply)) = watches.map(|all| watches_reply(&all));
                    outcomes.push(outcome_of(reply));
                }
                Step::Transaction(transaction) => {
                    let replying =
                        if next.writes() { Replying::Provisional } else { Replying::Final };
                    let (reply, release) =
                        self.transact_here(client, *transaction.clone(), replying).await;
                    releases.extend(release.map(|release| (first..first + 1, release)));
                    outcomes.push(outcome_of(reply));
                }
            }
            let new = &outcomes[first..];
            reply_bytes += new.iter().map(|outcome| outcome.reply().size()).sum::<usize>();
            if reply_bytes > REPLY_BYTES_MAX || new.iter().any(StepOutcome::is_resend) {
                outcomes.resize_with(steps.len(), || StepOutcome::Resend(not_reached()));
            }
        }
        // The transactions of a pipeline share their wait for a peer.
        for (positions, release) in releases {
            let is_released = match client.deadline {
                Some(deadline) => deadline.limit(release).await == Some(true),
                None => release.await,
            };
            for index in positions.filter(|_| !is_released) {
                let unknown_write = || self.routes.unknown_in(client.session.namespace);
                outcomes[index] = match &steps[index] {
                    // It is not resent, because it would see the writes after it.
                    Step::Command(read) if !read.spec.is_write() => {
                        StepOutcome::Final(lost(read, unknown_write))
                    }
                    _ => outcome_of(unknown_write()),
                };
            }
        }
        outcomes
    }

    /// Executes the series with which the steps begin, if they do.
    async fn series_here(
        &self,
        map: &ClusterMap,
        client: &Client,
        steps: &[Step],
    ) -> (Vec<StepOutcome>, Option<Release>) {
        let guarded = steps.iter().cloned().map(|mut step| {
            step.commands_mut().for_each(require_open_home);
            step
        });
        let session = client.session;
        let Some(series) = self.plan_series(session, guarded) else { return Default::default() };
        let releases = Arc::new(Releases::default());
        let memory = self.routes.reply_memory();
        let mut limits = BatchLimits::of_writes(session.reply_bytes_max, memory)
            .until(client.deadline.or_else(|| self.deadline()));
        limits.releases = Some(releases.clone());
        let replies = self.run_series(session, series, &limits).await;
        let release = releases.take().pop().map(|(_, release)| release);
        (in_order(map, session.namespace, steps, replies), release)
    }

    /// Executes a peer's only step with a recorded reply. It need not wait for `--wait-regions`,
    /// because the peer sees the write arrive. `None` if it cannot be recorded, and was not applied.
    pub(super) async fn execute_recorded(
        self: &Arc<Self>,
        map: &ClusterMap,
        client: &Client,
        cluster: ClusterId,
        request: &ForwardRequest,
    ) -> Option<(StepOutcome, Option<Release>)> {
        map.peer(cluster).filter(|peer| peer.standing == Standing::Live)?;
        let (_, slot) = self.place_of_record(map, client.session, &request.steps)?;
        let (transaction, is_command) = match request.steps[0].clone() {
            Step::Command(only) => (Transaction { then: vec![only], ..Default::default() }, true),
            Step::Transaction(transaction) => (*transaction, false),
            Step::Watch(_) => return None,
        };
        let address = ReplyAddress { cluster, slot, id: request.reply_id? };
        let replying = Replying::Recorded(Recording { address, home: request.home, is_command });
        let (reply, mut release) = self.transact_here(client, transaction, replying).await;
        if reply == unrecordable() || reply == key_locked() {
            return None;
        }
        // A popped element must reach its client even if the link lags, so its reply is made final.
        // One that is too large for its record must leave before the home can be lost.
        let is_pop = is_command && request.steps[0].commands().any(Command::may_block);
        if let Some(release) = release.take_if(|_| is_pop && reply.size() <= RECORDED_BYTES_MAX)
            && !release.await
        {
            return Some((outcome_of(self.routes.unknown_in(client.session.namespace)), None));
        }
        Some(match outcome_of(reply) {
            StepOutcome::Final(reply) if release.is_some() => {
                (StepOutcome::Unconfirmed(reply), release)
            }
            outcome => (outcome, None),
        })
    }

    async fn transact_here(
        self: &Arc<Self>,
        client: &Client,
        mut transaction: Transaction,
        replying: Replying,
    ) -> (Reply, Option<Release>) {
        transaction.then.iter_mut().chain(&mut transaction.otherwise).for_each(require_open_home);
        let writes = transaction.commands().any(|command| command.spec.is_write());
        let deadline = client.deadline.or_else(|| self.deadline());
        let limits = BatchLimits::of_request(deadline, client.presence.clone());
        let work = self.clone().execute_transaction(client.session, transaction, replying, limits);
        let work = Box::pin(work);
        let executed = within_deadline(client.deadline, work, writes).await.flatten();
        executed.unwrap_or_else(|refusal| (refusal, None))
    }

    /// Executes the commands with which the steps begin.
    async fn execute_commands(
        self: &Arc<Self>,
        map: &ClusterMap,
        client: &Client,
        steps: &[Step],
    ) -> Vec<StepOutcome> {
        let count = steps.iter().take_while(|step| matches!(step, Step::Command(_))).count();
        let (steps, session) = (&steps[..count], client.session);
        let mut commands = Vec::from_iter(steps.iter().flat_map(Step::commands).cloned());
        commands.iter_mut().for_each(require_open_home);
        let memory = self.routes.reply_memory();
        let mut limits =
            BatchLimits::new(&commands, session.reply_bytes_max, memory, client.deadline);
        (limits.stops_at_refusal, limits.is_shared) = (true, client.is_shared);
        limits.presence.clone_from(&client.presence);
        let mut replies = self.clone().run(session, commands, limits).await.replies;
        replies.resize_with(count, not_reached); // reads that were postponed for lack of memory
        in_order(map, session.namespace, steps, replies)
    }
}

/// Judges a reply by its error code. A script's own errors are wrapped, and so cannot imitate one.
pub(super) fn outcome_of(reply: Reply) -> StepOutcome {
    if reply.is_read_only() {
        StepOutcome::Resend(not_applied("the home is moving"))
    } else if reply.is_try_again() || reply == pipeline_too_large() {
        StepOutcome::Resend(reply)
    } else if let Reply::Error(line) = &reply
        && reply.may_have_written()
    {
        // Its advice involves a current read and WAITDC.
        let line = [&line[..], b"; use the home's plain port for that"].concat();
        StepOutcome::Final(Reply::error(line))
    } else {
        StepOutcome::Final(unwrap_script_error(reply))
    }
}

/// Rewords the error of a deadline that the port has set, which names a setting that had no part.
pub(super) fn explain_own_deadline(outcome: &mut StepOutcome) {
    if let StepOutcome::Final(Reply::Error(line)) | StepOutcome::Resend(Reply::Error(line)) =
        outcome
        && let Ok(text) = str::from_utf8(line)
    {
        *line = text.replace("within reply_deadline_ms", "in time").into();
    }
}

/// The outcomes of the first steps, such that no resend changes their order.
fn in_order(
    map: &ClusterMap,
    namespace: NamespaceId,
    steps: &[Step],
    replies: Vec<Reply>,
) -> Vec<StepOutcome> {
    let outcomes = Vec::from_iter(replies.into_iter().map(outcome_of));
    if !outcomes.iter().any(StepOutcome::is_resend) {
        return outcomes;
    }
    let effects = steps.iter().zip(&outcomes).map(|(step, outcome)| {
        let effect = match (outcome.is_resend(), step.writes()) {
            (true, _) => Effect::Refused,
            (false, true) => Effect::Wrote,
            (false, false) => Effect::Read,
        };
        (effect, groups_of(map, namespace, step))
    });
    let sequels = sequels(&effects.collect::<Vec<_>>());
    let ordered = outcomes.into_iter().zip(sequels).map(|pair| match pair {
        (StepOutcome::Resend(refusal), Sequel::Keep) => StepOutcome::Final(refusal),
        (outcome @ StepOutcome::Resend(_), _) | (outcome, Sequel::Keep) => outcome,
        (_, Sequel::Resend) => StepOutcome::Resend(not_reached()),
        (_, Sequel::Fail) => StepOutcome::Final(not_reached()),
    });
    ordered.collect()
}

fn groups_of(map: &ClusterMap, namespace: NamespaceId, step: &Step) -> BTreeSet<GroupId> {
    let routing = map.routing(namespace);
    let mut slots = step.commands().flat_map(Command::keys).map(|key| routing.slot(key));
    let slots = std::iter::once(slots.next().unwrap_or(KEYLESS_SLOT)).chain(slots);
    slots.filter_map(|slot| group_of(map, namespace, slot).ok()).collect()
}
