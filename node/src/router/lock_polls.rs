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
use flotilla_topology::features::Feature;
use flotilla_topology::ids::GroupId;
use std::time::Instant;
use tokio::time::{sleep, timeout_at};

impl Router {
    /// Sends one poll. `Full` comes only after the time that a poll may take, so that the requests
    /// beyond a limit cost little.
    pub(super) async fn poll_lock(&self, poll: &LockPoll, hint: Option<&str>) -> WaitResult {
        let map = self.routes.map().filter(|map| map.allows(Feature::WaitingClaims));
        let result = match map.map(|map| self.routes.leader(&map, poll.group, hint)) {
            None => return WaitResult::Full,
            Some(Target::Unknown) => WaitResult::NotLeader { leader: None },
            Some(Target::Local(leader)) => leader.poll_lock(poll.waiter.clone()).await,
            Some(Target::Node(node)) => {
                let polled = self.forward_poll(&node, (kinds::LOCK_POLL, poll.encode()), WAIT_MAX);
                polled.await.unwrap_or(WaitResult::Full)
            }
        };
        if result == WaitResult::Full {
            sleep(WAIT_MAX).await;
        }
        result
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
        let polling = async { while self.poll_lock(&poll, None).await == WaitResult::Nothing {} };
        let _ = timeout_at(until.map_or(longest, |until| until.min(longest)).into(), polling).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::router::tests::leaderless;
    use crate::router::wait::POLLS_FORWARDED_MAX;
    use flotilla_topology::api::ClusterMap;
    use flotilla_topology::policy::FormatLevel;
    use std::sync::Arc;
    use std::sync::atomic::Ordering;

    #[tokio::test]
    async fn a_poll_beyond_a_limit_pauses_but_one_below_level_six_does_not() {
        let (router, poll) =
            (leaderless(), LockPoll { group: GroupId(1), waiter: Waiter::Copy(1) });
        router.polls_forwarded.store(POLLS_FORWARDED_MAX, Ordering::Relaxed);
        for (level, pauses) in [(FormatLevel::FIVE, false), (FormatLevel::SIX, true)] {
            let map = ClusterMap::clone(&router.routes.map().unwrap());
            router.routes.set_map(Arc::new(ClusterMap { level, ..map }));
            let began = Instant::now();
            assert_eq!(router.poll_lock(&poll, Some("n2")).await, WaitResult::Full);
            assert_eq!(began.elapsed() >= WAIT_MAX, pauses);
        }
    }
}
