//! Waits for a large command with [polls](flotilla_group::messages::lock_poll), which its leader
//! answers when another attempt is worthwhile.
//!
//! A wait may end early, and below format level 6 it ends at once. Callers therefore pause between
//! their attempts too.

use crate::router::retry::POSTPONED_MAX;
use crate::router::{Router, Target};
use flotilla_group::leader::blocking::{WAIT_MAX, WaitResult};
use flotilla_group::messages::lock_poll::{LockPoll, Waiter};
use flotilla_net::transport::kinds;
use flotilla_protocol::command::Command;
use flotilla_topology::ids::GroupId;
use flotilla_topology::policy::FormatLevel;
use std::time::Instant;
use tokio::time::timeout_at;

impl Router {
    /// Sends one poll. `None` if no leader has accepted it.
    pub(super) async fn poll_lock(
        &self,
        poll: &LockPoll,
        hint: Option<&str>,
    ) -> Option<WaitResult> {
        let map = self.routes.map().filter(|map| map.level >= FormatLevel::SIX)?;
        let result = match self.routes.leader(&map, poll.group, hint) {
            Target::Unknown => return None,
            Target::Local(leader) => leader.poll_lock(poll.waiter.clone()).await,
            Target::Node(node) => {
                self.forward_poll(&node, (kinds::LOCK_POLL, poll.encode()), WAIT_MAX).await?
            }
        };
        matches!(result, WaitResult::Ready(_) | WaitResult::Nothing).then_some(result)
    }

    /// Waits for the keys of postponed commands that are not claimed. Reads are postponed together,
    /// and any other commands because of the first.
    pub(super) async fn await_keys(
        &self,
        group: GroupId,
        commands: &[Command],
        until: Option<Instant>,
    ) {
        let are_reads = commands.iter().all(|command| !command.spec.is_write());
        let waiter =
            Waiter::Commands(commands[..if are_reads { commands.len() } else { 1 }].to_vec());
        let (poll, longest) = (LockPoll { group, waiter }, Instant::now() + POSTPONED_MAX);
        let polling =
            async { while self.poll_lock(&poll, None).await == Some(WaitResult::Nothing) {} };
        let _ = timeout_at(until.map_or(longest, |until| until.min(longest)).into(), polling).await;
    }
}
