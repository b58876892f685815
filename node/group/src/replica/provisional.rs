//! Provisional replies, with which the writes of a connection share the wait of `--wait-regions`.
//!
//! The caller gets its replies as soon as their writes are applied, so that it can start the next
//! ones. It must keep those replies from the client until `lease` has released them.

use super::queue::Queued;
use super::{Group, QueueFull};
use crate::leader::Work;
use crate::messages::exec::Outcome;
use crate::messages::recorded::Recording;
use crate::messages::transaction::Ask;
use flotilla_protocol::command::Command;
use flotilla_protocol::resp::Reply;
use futures::future::BoxFuture;
use tokio::sync::oneshot;

/// Resolves to whether a provisional reply may be sent. If not, the outcome is unknown.
pub type Release = BoxFuture<'static, bool>;

/// A queued request whose replies may be provisional.
pub struct QueuedAsk {
    provisional: oneshot::Receiver<Vec<Outcome>>,
    outcomes: oneshot::Receiver<Vec<Outcome>>,
    count: usize,
}

impl QueuedAsk {
    /// For the work that `queue` makes, which has `count` outcomes.
    fn of_work(
        count: usize,
        queue: impl FnOnce(oneshot::Sender<Vec<Outcome>>) -> Queued,
    ) -> (Queued, QueuedAsk) {
        let (answer, outcomes) = oneshot::channel();
        let (sender, provisional) = oneshot::channel();
        let mut queued = queue(answer);
        queued.provisional = Some(sender);
        (queued, QueuedAsk { provisional, outcomes, count })
    }

    fn new(ask: Ask, recording: Option<Recording>) -> (Queued, QueuedAsk) {
        QueuedAsk::of_work(1, |answer| {
            let mut queued = Queued::from(match ask {
                Ask::Transact(only) if recording.is_some_and(|it| it.is_command) => {
                    Work::Exec { commands: only.then, answer }
                }
                ask => Work::Ask { ask, answer },
            });
            queued.recording = recording.map(Box::new);
            queued
        })
    }

    /// The outcome of a request that has one, which is final unless it comes with a release.
    pub async fn outcome(self) -> (Outcome, Option<Release>) {
        let (mut outcomes, release) = self.outcomes().await;
        (outcomes.pop().unwrap_or(Outcome::Unknown), release)
    }

    /// The outcomes, which are final unless they come with a release.
    pub async fn outcomes(self) -> (Vec<Outcome>, Option<Release>) {
        let QueuedAsk { provisional, outcomes, count } = self;
        let decided =
            async move { outcomes.await.unwrap_or_else(|_| vec![Outcome::Unknown; count]) };
        let Ok(ahead) = provisional.await else { return (decided.await, None) };
        (ahead, Some(Box::pin(async move { has_reply(&decided.await) })))
    }
}

fn has_reply(outcomes: &[Outcome]) -> bool {
    outcomes.iter().any(|outcome| matches!(outcome, Outcome::Done(_)))
}

/// Sends the replies of an applied request ahead, and leaves a placeholder to be released.
pub(super) fn send_ahead(to: Option<oneshot::Sender<Vec<Outcome>>>, outcomes: &mut Vec<Outcome>) {
    if let Some(to) = to.filter(|_| has_reply(outcomes)) {
        let _ = to.send(std::mem::replace(outcomes, vec![Outcome::Done(Reply::Ok)]));
    }
}

impl Group {
    /// As [`Group::ask`], without waiting for a peer cluster.
    pub async fn ask_provisionally(&self, ask: Ask) -> (Outcome, Option<Release>) {
        self.ask_recorded(ask, None).await
    }

    /// As [`Group::ask_provisionally`], for a transaction whose reply may have to be recorded.
    pub async fn ask_recorded(
        &self,
        ask: Ask,
        recording: Option<Recording>,
    ) -> (Outcome, Option<Release>) {
        let (queued, asked) = QueuedAsk::new(ask, recording);
        if self.work.send(queued).await.is_err() {
            return (Outcome::NotApplied { leader: None }, None);
        }
        asked.outcome().await
    }

    /// As [`Group::exec`], without waiting for a peer cluster.
    pub async fn exec_provisionally(
        &self,
        commands: Vec<Command>,
    ) -> (Vec<Outcome>, Option<Release>) {
        let (queued, asked) = self.provisional_exec(commands);
        if self.work.send(queued).await.is_err() {
            return (vec![Outcome::NotApplied { leader: None }; asked.count], None);
        }
        asked.outcomes().await
    }

    /// As [`Group::submit`], for commands whose replies may be provisional.
    pub fn submit_exec_provisionally(
        &self,
        commands: Vec<Command>,
    ) -> Result<QueuedAsk, QueueFull> {
        let (queued, asked) = self.provisional_exec(commands);
        self.work.try_send(queued).map(|()| asked).map_err(|_| QueueFull)
    }

    fn provisional_exec(&self, commands: Vec<Command>) -> (Queued, QueuedAsk) {
        QueuedAsk::of_work(commands.len(), |answer| self.queued(Work::Exec { commands, answer }))
    }

    /// As [`Group::submit`], for a request whose reply may be provisional.
    pub fn submit_provisionally(&self, ask: Ask) -> Result<QueuedAsk, QueueFull> {
        self.submit_recorded(ask, None)
    }

    /// As [`Group::submit_provisionally`], for a transaction whose reply may have to be recorded.
    pub fn submit_recorded(
        &self,
        ask: Ask,
        recording: Option<Recording>,
    ) -> Result<QueuedAsk, QueueFull> {
        let (queued, asked) = QueuedAsk::new(ask, recording);
        self.work.try_send(queued).map(|()| asked).map_err(|_| QueueFull)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;

    fn evaluated(outcome: Outcome) -> (QueuedAsk, oneshot::Sender<Vec<Outcome>>) {
        let (queued, asked) = QueuedAsk::new(Ask::Transact(Default::default()), None);
        send_ahead(queued.provisional, &mut vec![outcome]);
        let Work::Ask { answer, .. } = queued.work else { unreachable!() };
        (asked, answer)
    }

    #[test]
    fn only_the_leaders_consent_releases_a_provisional_reply() {
        let done = Outcome::Done(Reply::Int(7));
        for (decision, released) in
            [(Some(Outcome::Done(Reply::Ok)), true), (Some(Outcome::Unknown), false), (None, false)]
        {
            let (asked, answer) = evaluated(done.clone());
            let (outcome, release) = asked.outcome().now_or_never().unwrap();
            assert_eq!(outcome, done);
            let mut release = release.unwrap();
            assert_eq!(release.as_mut().now_or_never(), None);
            match decision {
                Some(decision) => answer.send(vec![decision]).unwrap(),
                None => drop(answer),
            }
            assert_eq!(release.now_or_never(), Some(released));
        }
    }

    #[test]
    fn outcomes_without_a_reply_are_final() {
        for wanted in [Outcome::NotApplied { leader: None }, Outcome::Unknown] {
            let (asked, answer) = evaluated(wanted.clone());
            answer.send(vec![wanted.clone()]).unwrap();
            let (outcome, release) = asked.outcome().now_or_never().unwrap();
            assert!(outcome == wanted && release.is_none());
        }
    }
}
