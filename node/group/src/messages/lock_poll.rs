//! The long poll of a request that waits for a large command: RPC kind 165, at format level 6.
//!
//! A poll executes nothing, so it may be lost or dropped at any time. Its answer is that of a
//! blocked client's poll, and `Ready` means that another attempt is worthwhile.

use super::exec::COMMANDS_MAX;
use flotilla_base::codec::wire;
use flotilla_protocol::command::Command;
use flotilla_topology::ids::GroupId;

const VERSION: u8 = 1;

/// The request that a poll waits for.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Waiter {
    /// The copy with this [`id`](super::claim::Claim::id). The poll shows that its node is alive.
    Copy(u64),
    /// Commands that are not claimed: reads, or a blocking command.
    Commands(Vec<Command>),
}

wire! { enum Waiter, "a copy (0) or commands (1)" {
    0 => Copy(id: varint),
    1 => Commands(commands: list(COMMANDS_MAX, 2, methods(Command::to_wire, Command::from_wire))),
}}

/// A poll of one group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LockPoll {
    pub group: GroupId,
    pub waiter: Waiter,
}

wire! { struct LockPoll { group, waiter } }
wire! { payload LockPoll, VERSION, shared }

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{GROUP, command};

    #[test]
    fn a_poll_has_golden_bytes() {
        let commands = Waiter::Commands(vec![command("GET k")]);
        for (waiter, end) in
            [(Waiter::Copy(300), &b"\0\xac\x02"[..]), (commands, b"\x01\x01\x02\x03GET\x01k")]
        {
            let poll = LockPoll { group: GROUP, waiter };
            let bytes = poll.encode();
            assert!(bytes[0] == VERSION && bytes.ends_with(end), "{bytes:?}");
            assert_eq!(LockPoll::decode(&bytes), Ok(poll));
        }
    }
}
