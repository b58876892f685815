//! Provisional replies between nodes. Both RPC kinds need format level 4, and both are answered
//! with a list of outcomes, like an exec.
//!
//! Kind 27 has the payload of kind 23. If its reply is provisional, a second outcome holds a
//! ticket. Kind 28 presents the ticket to the same node, and is answered by `OK` once the reply is
//! released, or by an unknown outcome.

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
        vec![outcome, Outcome::Done(Reply::Int(self.0 as i64))]
    }

    /// Reads the answer to kind 23 or 27. One of another shape is an unknown outcome.
    pub fn detach(outcomes: &[Outcome]) -> (Outcome, Option<Ticket>) {
        match outcomes {
            [outcome] => (outcome.clone(), None),
            [outcome @ Outcome::Done(_), Outcome::Done(Reply::Int(number))] => {
                (outcome.clone(), Some(Ticket(*number as u64)))
            }
            _ => (Outcome::Unknown, None),
        }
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
    }
}
