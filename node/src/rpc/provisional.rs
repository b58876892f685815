//! Gives provisional replies to forwarded writes, and keeps their releases until the
//! forwarding node asks for them.

use super::{NodeService, Pending, bad_payload, replies};
use crate::router::FORWARD_DEADLINE;
use bytes::Bytes;
use flotilla_group::messages::exec::{ExecRequest, Outcome, encode_outcomes};
use flotilla_group::messages::recorded::{RecordedAsk, Recording};
use flotilla_group::messages::ticket::Ticket;
use flotilla_group::messages::transaction::AskRequest;
use flotilla_group::replica::QueueFull;
use flotilla_group::replica::provisional::{QueuedAsk, Release};
use flotilla_net::transport::RpcRefused;
use flotilla_protocol::resp::Reply;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// With this many tickets outstanding, further writes are answered only once released.
const TICKETS_MAX: usize = 65_536;
/// After this time the forwarding node has stopped waiting for both the reply and its release.
const TICKET_AGE_MAX: Duration = FORWARD_DEADLINE.saturating_mul(2);

/// The releases that have not been asked for yet.
pub(super) struct Tickets {
    last: u64,
    issued: BTreeMap<Ticket, (Instant, Release)>,
}

impl Default for Tickets {
    /// Numbers start at random, so that a ticket from before a restart matches none.
    fn default() -> Tickets {
        Tickets { last: rand::random::<u64>() >> 2, issued: BTreeMap::new() }
    }
}

impl Tickets {
    /// Returns the release if too many tickets are outstanding.
    fn issue(&mut self, release: Release, now: Instant) -> Result<Ticket, Release> {
        while self.issued.first_key_value().is_some_and(|(_, (expiry, _))| *expiry <= now) {
            self.issued.pop_first();
        }
        if self.issued.len() >= TICKETS_MAX {
            return Err(release);
        }
        self.last += 1;
        self.issued.insert(Ticket(self.last), (now + TICKET_AGE_MAX, release));
        Ok(Ticket(self.last))
    }

    fn redeem(&mut self, ticket: Ticket) -> Option<Release> {
        self.issued.remove(&ticket).map(|(_, release)| release)
    }
}

async fn once_released(release: Release, outcomes: Vec<Outcome>) -> Vec<Outcome> {
    if release.await { outcomes } else { vec![Outcome::Unknown; outcomes.len()] }
}

impl NodeService {
    /// Queues a transaction that writes at once, in the order of arrival.
    pub(super) fn ask_provisionally(&self, payload: &Bytes) -> Result<Pending, RpcRefused> {
        self.queue_ask(AskRequest::decode(payload).map_err(|e| bad_payload(&e))?, None)
    }

    /// The same for a transaction whose reply is recorded.
    pub(super) fn ask_recorded(&self, payload: &Bytes) -> Result<Pending, RpcRefused> {
        let ask = RecordedAsk::decode(payload).map_err(|e| bad_payload(&e))?;
        self.queue_ask(ask.request, Some(ask.recording))
    }

    fn queue_ask(
        &self,
        request: AskRequest,
        recording: Option<Recording>,
    ) -> Result<Pending, RpcRefused> {
        let queued = self.group(request.group)?.submit_recorded(request.ask, recording);
        Ok(self.answer_provisionally(queued, 1, Vec::new()))
    }

    /// Queues commands with a write among them at once, in the order of arrival.
    pub(super) fn exec_provisionally(&self, payload: &Bytes) -> Result<Pending, RpcRefused> {
        let ExecRequest { group, commands } =
            ExecRequest::decode(payload).map_err(|e| bad_payload(&e))?;
        let (count, reads) = (commands.len(), replies::reads_among(&commands));
        let queued = self.group(group)?.submit_exec_provisionally(commands);
        Ok(self.answer_provisionally(queued, count, reads))
    }

    /// Answers a request that has `count` outcomes, of which `reads` are those of reads.
    fn answer_provisionally(
        &self,
        queued: Result<QueuedAsk, QueueFull>,
        count: usize,
        reads: Vec<usize>,
    ) -> Pending {
        let (routes, tickets) = (self.routes.clone(), self.tickets.clone());
        Box::pin(async move {
            let (outcomes, release) = match queued {
                Ok(asked) => asked.outcomes().await,
                Err(_) => (vec![Outcome::NotApplied { leader: None }; count], None),
            };
            let issued = release.map(|release| tickets.lock().issue(release, Instant::now()));
            let outcomes = match issued {
                None => outcomes,
                Some(Ok(ticket)) => ticket.attach_to_all(outcomes),
                Some(Err(release)) => once_released(release, outcomes).await,
            };
            Ok(replies::answer_writes(&routes, outcomes, &reads))
        })
    }

    /// Answers whether the provisional reply of a ticket may be sent.
    pub(super) fn release(&self, payload: &Bytes) -> Result<Pending, RpcRefused> {
        let ticket = Ticket::decode(payload).map_err(|e| bad_payload(&e))?;
        let release = self.tickets.lock().redeem(ticket);
        Ok(Box::pin(async move {
            let outcomes = match release {
                Some(release) => once_released(release, vec![Outcome::Done(Reply::Ok)]).await,
                None => vec![Outcome::Unknown],
            };
            Ok(encode_outcomes(&outcomes))
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn issue(tickets: &mut Tickets, now: Instant) -> Option<Ticket> {
        tickets.issue(Box::pin(std::future::ready(true)), now).ok()
    }

    #[test]
    fn a_ticket_is_valid_once_and_not_after_a_restart() {
        let (mut tickets, mut restarted) = (Tickets::default(), Tickets::default());
        let ticket = issue(&mut tickets, Instant::now()).unwrap();
        issue(&mut restarted, Instant::now()).unwrap();
        assert!(restarted.redeem(ticket).is_none());
        assert!(tickets.redeem(ticket).is_some());
        assert!(tickets.redeem(ticket).is_none());
    }

    #[test]
    fn abandoned_tickets_are_limited_and_expire() {
        let (mut tickets, now) = (Tickets::default(), Instant::now());
        assert!((0..TICKETS_MAX).all(|_| issue(&mut tickets, now).is_some()));
        assert_eq!(issue(&mut tickets, now), None);
        assert!(issue(&mut tickets, now + TICKET_AGE_MAX).is_some());
        assert_eq!(tickets.issued.len(), 1);
    }
}
