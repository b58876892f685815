//! Finds the receivers of a group's log that make progress, but never catch up with its writes.

use super::{Hold, Position, Receiver};
use flotilla_topology::api::OutrunCause;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// A receiver that reads the log is outrun if it lacks more entries after this long than before.
const WINDOW: Duration = Duration::from_secs(30);
/// The most receivers that a group remembers as cut off. Replaced replicas never catch up.
const CUT_OFF_MAX: usize = 32;

/// How the distance of a receiver to the end of the log develops.
#[derive(Clone, Copy)]
struct Trend {
    /// The start of the current window, with the receiver's index and the entries that it lacked.
    since: Instant,
    index: u64,
    lacked: u64,
    /// It advanced in the last window, but less than the log.
    falls_behind: bool,
}

#[derive(Default)]
pub(super) struct Outruns {
    /// The receivers whose log was purged for lack of room, until they have caught up.
    cut_off: BTreeMap<Receiver, OutrunCause>,
    trends: BTreeMap<Receiver, Trend>,
}

impl Outruns {
    pub(super) fn cut_off(&mut self, receiver: Receiver, cause: OutrunCause) {
        if self.cut_off.len() >= CUT_OFF_MAX {
            self.cut_off.pop_first();
        }
        self.cut_off.insert(receiver, cause);
    }

    /// Takes the receivers that the log, which ends at `last_index`, can still serve.
    pub(super) fn observe(
        &mut self,
        receivers: &BTreeMap<Receiver, (Position, Hold)>,
        last_index: u64,
        now: Instant,
    ) {
        let before = std::mem::take(&mut self.trends);
        for (receiver, (position, _)) in receivers.iter().filter(|it| it.1.0.activity.is_none()) {
            if !position.behind {
                self.cut_off.remove(receiver);
                continue;
            }
            let (index, lacked) = (position.index, last_index.saturating_sub(position.index));
            let window = |falls_behind| Trend { since: now, index, lacked, falls_behind };
            let trend = match before.get(receiver) {
                Some(trend) if now < trend.since + WINDOW => *trend,
                Some(trend) => window(index > trend.index && lacked > trend.lacked),
                None => window(false),
            };
            self.trends.insert(*receiver, trend);
        }
    }

    pub(super) fn all(&self) -> impl Iterator<Item = (Receiver, OutrunCause)> {
        let slow = self.trends.iter().filter(|(_, trend)| trend.falls_behind);
        let slow = slow.map(|(receiver, _)| (*receiver, OutrunCause::Rate));
        self.cut_off.iter().map(|(receiver, cause)| (*receiver, *cause)).chain(slow)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_topology::ids::ReplicaId;

    const REPLICA: Receiver = Receiver::Replica(ReplicaId(4));

    /// The causes after each window, at whose end the receiver and the log have these indexes.
    fn causes(mut outruns: Outruns, windows: &[(u64, u64)]) -> Vec<Option<OutrunCause>> {
        let mut now = Instant::now();
        let after = |&(index, last_index): &(u64, u64)| {
            now += WINDOW;
            let position = Position { index, activity: None, behind: index < last_index };
            outruns.observe(&[(REPLICA, (position, Hold::None))].into(), last_index, now);
            outruns.all().next().map(|(_, cause)| cause)
        };
        windows.iter().map(after).collect()
    }

    #[test]
    fn a_receiver_is_outrun_while_it_advances_more_slowly_than_the_log() {
        let (slower, faster, stopped) = ((10, 200), (200, 300), (200, 400));
        let found = causes(Outruns::default(), &[(0, 100), slower, faster, stopped]);
        assert_eq!(found, [None, Some(OutrunCause::Rate), None, None]);
    }

    #[test]
    fn a_receiver_that_was_cut_off_is_reported_until_it_has_caught_up() {
        let mut outruns = Outruns::default();
        outruns.cut_off(REPLICA, OutrunCause::Disk);
        assert_eq!(causes(outruns, &[(90, 100), (100, 100)]), [Some(OutrunCause::Disk), None]);
    }
}
