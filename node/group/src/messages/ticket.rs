//! Provisional replies between nodes. All three RPC kinds are answered with a list of outcomes.
//!
//! Kind 27 has the payload of kind 23, and kind 170 that of kind 20. If their replies are
//! provisional, one further outcome holds a ticket. Kind 28 presents the ticket to the same node,
//! and is answered by `OK` once the replies are released, or by an unknown outcome.

use super::exec::Outcome;
use flotilla_base::codec::wire;
use flotilla_protocol::resp::Reply;

const VERSION: u8 = 1;

/// Identifies a provisional reply at the node that gave it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Ticket(pub u64);

wire! { struct Ticket(number: varint) }
wire! { payload Ticket, VERSION, shared }

impl Ticket {
    /// The answer to kind 27 for a provisional outcome.
    pub fn attach(self, outcome: Outcome) -> Vec<Outcome> {
        self.attach_to_all(vec![outcome])
    }

    /// The answer to kind 27 or 170 for provisional outcomes.
    pub fn attach_to_all(self, mut outcomes: Vec<Outcome>) -> Vec<Outcome> {
        outcomes.push(Outcome::Done(Reply::Int(self.0 as i64)));
        outcomes
    }

    /// Reads the answer to kind 23 or 27. One of another shape is an unknown outcome.
    pub fn detach(outcomes: &[Outcome]) -> (Outcome, Option<Ticket>) {
        let (mut outcomes, ticket) = Ticket::detach_from_all(outcomes.to_vec(), 1);
        (outcomes.swap_remove(0), ticket)
    }

    /// The same for the answer to a request that has `count` outcomes.
    pub fn detach_from_all(
        mut outcomes: Vec<Outcome>,
        count: usize,
    ) -> (Vec<Outcome>, Option<Ticket>) {
        let has_reply = |all: &[Outcome]| all.iter().any(|it| matches!(it, Outcome::Done(_)));
        let ticket = match outcomes.split_at_checked(count) {
            Some((_, [])) => None,
            Some((all, [Outcome::Done(Reply::Int(number))])) if has_reply(all) => {
                Some(Ticket(*number as u64))
            }
            _ => return (vec![Outcome::Unknown; count], None),
        };
        outcomes.truncate(count);
        (outcomes, ticket)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;

    #[test]
    fn a_ticket_has_golden_bytes() {
        let bytes = Bytes::from_static(&[1, 0xac, 2]);
        assert_eq!(Ticket(300).encode(), bytes);
        assert_eq!(Ticket::decode(&bytes), Ok(Ticket(300)));
        assert!(Ticket::decode(&Bytes::from_static(&[2, 0xac, 2])).is_err());
    }

    #[test]
    fn a_reply_with_an_unreadable_ticket_is_unknown() {
        let done = || Outcome::Done(Reply::Ok);
        let answer = Ticket(300).attach(done());
        assert_eq!(answer, [done(), Outcome::Done(Reply::Int(300))]);
        assert_eq!(Ticket::detach(&answer), (done(), Some(Ticket(300))));
        assert_eq!(Ticket::detach(&[done()]), (done(), None));
        assert_eq!(Ticket::detach(&[done(), done()]), (Outcome::Unknown, None));
        let two = Ticket(7).attach_to_all(vec![done(); 2]);
        assert_eq!(Ticket::detach_from_all(two.clone(), 2), (vec![done(); 2], Some(Ticket(7))));
        for count in [1, 4] {
            let unknown = vec![Outcome::Unknown; count];
            assert_eq!(Ticket::detach_from_all(two.clone(), count), (unknown, None));
        }
    }
}
