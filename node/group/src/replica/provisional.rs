//! Provisional replies, with which pipelined transactions share the wait of `--wait-regions`.
//!
//! The caller gets a reply as soon as its transaction is applied, so that it can start the next
//! one. It must keep that reply from the client until `lease` has released it.

use super::queue::Queued;
use super::{Group, QueueFull};
use crate::leader::Work;
use crate::messages::exec::Outcome;
use crate::messages::recorded::Recording;
use crate::messages::transaction::Ask;
use flotilla_protocol::resp::Reply;
use futures::future::BoxFuture;
use tokio::sync::oneshot;

/// Resolves to whether a provisional reply may be sent. If not, the outcome is unknown.
pub type Release = BoxFuture<'static, bool>;

/// A queued request whose reply may be provisional.
pub struct QueuedAsk {
    provisional: oneshot::Receiver<Reply>,
    outcomes: oneshot::Receiver<Vec<Outcome>>,
}

impl QueuedAsk {
    fn new(ask: Ask, recording: Option<Recording>) -> (Queued, QueuedAsk) {
        let (answer, outcomes) = oneshot::channel();
        let (sender, provisional) = oneshot::channel();
        let mut queued = Queued::from(match ask {
            Ask::Transact(only) if recording.is_some_and(|it| it.is_command) => {
                Work::Exec { commands: only.then, answer }
            }
            ask => Work::Ask { ask, answer },
        });
        (queued.provisional, queued.recording) = (Some(sender), recording.map(Box::new));
        (queued, QueuedAsk { provisional, outcomes })
    }

    /// The outcome, which is final unless it comes with a release.
    pub async fn outcome(self) -> (Outcome, Option<Release>) {
        let QueuedAsk { provisional, outcomes } = self;
        let decided = async move {
            outcomes.await.ok().and_then(|mut all| all.pop()).unwrap_or(Outcome::Unknown)
        };
        let Ok(reply) = provisional.await else { return (decided.await, None) };
        let release: Release = Box::pin(async move { matches!(decided.await, Outcome::Done(_)) });
        (Outcome::Done(reply), Some(release))
    }
}

/// Sends the reply of an applied request ahead, and leaves a placeholder to be released.
pub(super) fn send_ahead(to: Option<oneshot::Sender<Reply>>, outcomes: &mut [Outcome]) {
    if let (Some(to), [Outcome::Done(reply)]) = (to, outcomes) {
        let _ = to.send(std::mem::replace(reply, Reply::Ok));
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
        send_ahead(queued.provisional, &mut [outcome]);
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
