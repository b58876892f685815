//! Whether a learner keeps up with its group. A silent learner looks the same whether the group is
//! idle or its appends are lost, so the leader is asked for its position every few seconds.

use parking_lot::Mutex;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// How often the leader is asked.
pub const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// A learner that has not been seen at the leader's position for this long is behind.
const BEHIND_AFTER: Duration = Duration::from_secs(6);
/// A leader of an earlier release cannot be asked, but an idle group ticks every 30 s.
const SILENT_MAX: Duration = Duration::from_secs(34);

/// How well a learner keeps up with its group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Follows {
    /// The learner lags by a few seconds at most.
    Current,
    /// The learner has just started, or is reading older entries.
    Behind,
    /// The learner receives nothing, and either lags or gets no answer from a leader.
    Nothing,
}

/// Shared by a group's assignment, which updates it, and its links.
#[derive(Debug, Clone, Default)]
pub struct Following(Arc<Mutex<Option<Seen>>>);

#[derive(Debug)]
struct Seen {
    applied: u64,
    advanced_at: Instant,
    /// A position of the leader that the learner has not reached, and when it was asked for.
    target: Option<(u64, Instant)>,
    current_at: Option<Instant>,
}

impl Following {
    /// For a learner that starts now. The default value stands for one that is always current.
    pub fn start(now: Instant) -> Following {
        let seen = Seen { applied: 0, advanced_at: now, target: None, current_at: None };
        Following(Arc::new(Mutex::new(Some(seen))))
    }

    /// The leader was at `index` when it was asked; `None` if its release cannot report that.
    pub fn leader_was_at(&self, index: Option<u64>, asked_at: Instant) {
        let Some(seen) = &mut *self.0.lock() else { return };
        match index {
            Some(index) => seen.target = seen.target.or(Some((index, asked_at))),
            None if asked_at.saturating_duration_since(seen.advanced_at) < SILENT_MAX => {
                seen.current_at = Some(asked_at);
            }
            None => {}
        }
    }

    /// The learner has applied up to `index`.
    pub fn learner_is_at(&self, index: u64, now: Instant) {
        let Some(seen) = &mut *self.0.lock() else { return };
        if index > seen.applied {
            (seen.applied, seen.advanced_at) = (index, now);
        }
        if let Some((_, asked_at)) = seen.target.take_if(|(target, _)| *target <= index) {
            seen.current_at = Some(asked_at);
        }
    }

    pub fn state(&self, now: Instant) -> Follows {
        let Some(seen) = &*self.0.lock() else { return Follows::Current };
        let recent = |at: Instant| now.saturating_duration_since(at) < BEHIND_AFTER;
        match seen.current_at.is_some_and(recent) {
            true => Follows::Current,
            false if recent(seen.advanced_at) => Follows::Behind,
            false => Follows::Nothing,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_idle_group_is_distinguished_from_lost_appends() {
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let following = Following::start(start);
        assert_eq!(following.state(start), Follows::Behind);
        let poll = |second, leader: Option<u64>, learner| {
            leader.into_iter().for_each(|index| following.leader_was_at(Some(index), at(second)));
            following.learner_is_at(learner, at(second));
            following.state(at(second))
        };
        assert_eq!(poll(1, Some(7), 7), Follows::Current);
        assert_eq!(poll(100, Some(7), 7), Follows::Current);
        assert_eq!(poll(102, Some(50), 7), Follows::Current);
        assert_eq!(poll(106, Some(90), 7), Follows::Nothing);
        assert_eq!(poll(108, Some(90), 20), Follows::Behind);
        poll(110, Some(90), 90);
        assert_eq!(poll(112, Some(90), 90), Follows::Current);
        assert_eq!(poll(118, None, 90), Follows::Nothing, "no leader answers");
    }
}
