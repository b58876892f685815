//! A node's position in the feed of each group of a channel space. Sans-I/O.
//!
//! Invariant: a page is accepted only if it was asked for at the current position, and the position
//! then moves to its end. So polls that overlap during a change of leader deliver nothing twice.

use crate::router::RETRY_PAUSE_MIN;
use flotilla_base::backoff::Backoff;
use flotilla_group::messages::feed::{FeedCursor, FeedPage, FeedRead};
use flotilla_topology::ids::GroupId;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;
use tokio::time::Instant;

/// The longest pause before a leaderless group is polled again.
const PAUSE_MAX: Duration = Duration::from_millis(200);
/// Tracking clients must empty their caches when a group has been silent for this long.
const SILENCE_MAX: Duration = Duration::from_secs(2);

#[derive(Debug)]
struct Position {
    cursor: FeedCursor,
    /// The leader that the last refusal named.
    hint: Option<String>,
    /// The group is not polled before this time.
    paused_until: Option<Instant>,
    backoff: Backoff,
    heard: Instant,
}

#[derive(Debug, Default)]
pub(super) struct Positions {
    groups: BTreeMap<GroupId, Position>,
    is_positioned: bool,
}

impl Positions {
    /// Follows exactly these groups from now on. True if one has been removed.
    pub(super) fn set_groups(&mut self, groups: &BTreeSet<GroupId>, now: Instant) -> bool {
        let before = self.groups.len();
        self.groups.retain(|group, _| groups.contains(group));
        let has_removed = self.groups.len() < before;
        // A group that is created while there are subscribers is followed from its first entry.
        let index = self.is_positioned.then_some(0);
        for &group in groups {
            self.groups.entry(group).or_insert_with(|| Position {
                cursor: FeedCursor { group, index, keys_ms: 0 },
                hint: None,
                paused_until: None,
                backoff: Backoff::new(RETRY_PAUSE_MIN, PAUSE_MAX),
                heard: now,
            });
        }
        has_removed
    }

    /// Whether every group has a position, so that no later message can be missed.
    pub(super) fn is_positioned(&self) -> bool {
        self.is_positioned
    }

    pub(super) fn is_empty(&self) -> bool {
        self.groups.is_empty()
    }

    /// The cursors to ask each node for. `leader_of` names a group's leader if it is known.
    pub(super) fn by_leader(
        &mut self,
        now: Instant,
        leader_of: impl Fn(GroupId) -> Option<String>,
    ) -> BTreeMap<String, Vec<FeedCursor>> {
        let mut cursors = BTreeMap::<String, Vec<FeedCursor>>::new();
        for (group, position) in &mut self.groups {
            position.paused_until.take_if(|until| *until <= now);
            if position.paused_until.is_some() {
                continue;
            }
            let known = leader_of(*group);
            position.hint.take_if(|hint| known.as_ref() == Some(&*hint));
            match position.hint.clone().or(known) {
                Some(leader) => cursors.entry(leader).or_default().push(position.cursor),
                None => position.back_off(None, now),
            }
        }
        cursors
    }

    /// When the first paused group is to be polled again.
    pub(super) fn next_retry(&self) -> Option<Instant> {
        self.groups.values().filter_map(|position| position.paused_until).min()
    }

    /// Stops following hints to a node that does not answer.
    pub(super) fn distrust(&mut self, node: &str) {
        for position in self.groups.values_mut() {
            position.hint.take_if(|hint| hint == node);
        }
    }

    /// Handles the response to `asked`, and returns the page if it is to be delivered.
    pub(super) fn accept(
        &mut self,
        asked: FeedCursor,
        read: FeedRead,
        now: Instant,
    ) -> Option<FeedPage> {
        let position = self.groups.get_mut(&asked.group).filter(|known| known.cursor == asked)?;
        let page = match read {
            FeedRead::Page(page) => page,
            FeedRead::NotLeader(leader) => {
                position.back_off(leader, now);
                return None;
            }
        };
        (position.cursor.index, position.cursor.keys_ms) = (Some(page.index), page.keys_ms);
        position.backoff.reset();
        position.heard = now;
        if !self.is_positioned {
            self.is_positioned = self.groups.values().all(|known| known.cursor.index.is_some());
        }
        Some(page)
    }

    /// Whether some group has been silent for too long. It is true once for each such period.
    pub(super) fn take_silence(&mut self, now: Instant) -> bool {
        let silent = self.groups.values_mut().filter(|known| now >= known.heard + SILENCE_MAX);
        silent.fold(false, |_, position| {
            position.heard = now;
            true
        })
    }
}

impl Position {
    fn back_off(&mut self, hint: Option<String>, now: Instant) {
        (self.hint, self.paused_until) = (hint, Some(now + self.backoff.next_pause()));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page(index: u64) -> FeedRead {
        FeedRead::Page(FeedPage { index, ..FeedPage::default() })
    }

    fn ask(positions: &mut Positions, now: Instant) -> Vec<(String, Vec<FeedCursor>)> {
        positions.by_leader(now, |_| Some("n1".to_owned())).into_iter().collect()
    }

    #[test]
    fn overlapping_polls_deliver_a_page_once_and_a_new_leader_continues_at_the_position() {
        let (mut positions, now) = (Positions::default(), Instant::now());
        positions.set_groups(&[GroupId(1)].into(), now);
        let first = ask(&mut positions, now)[0].1[0];
        assert!(first.index.is_none() && !positions.is_positioned());
        assert!(positions.accept(first, page(5), now).is_some() && positions.is_positioned());
        let at_5 = ask(&mut positions, now)[0].1[0];
        assert!(positions.accept(at_5, page(7), now).is_some());
        assert!(positions.accept(at_5, page(9), now).is_none());

        let at_7 = ask(&mut positions, now)[0].1[0];
        positions.accept(at_7, FeedRead::NotLeader(Some("n2".to_owned())), now);
        assert_eq!(ask(&mut positions, now), []);
        let later = positions.next_retry().unwrap();
        assert_eq!(ask(&mut positions, later), [("n2".to_owned(), vec![at_7])]);
        positions.distrust("n2");
        assert_eq!(ask(&mut positions, later), [("n1".to_owned(), vec![at_7])]);

        positions.set_groups(&[GroupId(1), GroupId(2)].into(), later);
        assert_eq!(ask(&mut positions, later)[0].1[1].index, Some(0));
    }

    #[test]
    fn silence_is_reported_once_for_each_period() {
        let (mut positions, now) = (Positions::default(), Instant::now());
        positions.set_groups(&[GroupId(1)].into(), now);
        let at = |periods: f64| now + SILENCE_MAX.mul_f64(periods);
        let silences = [0.5, 1.0, 1.5, 2.0].map(|periods| positions.take_silence(at(periods)));
        assert_eq!(silences, [false, true, false, true]);
    }
}
