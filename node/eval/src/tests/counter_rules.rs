//! Why a key tombstone hides another cluster's whole counter total, also the increments that came
//! after the delete.
//!
//! The model has one counter that west increments, and one delete in east that west has not seen.
//! Each candidate rule is run on every short history, against the promise that a delete hides
//! everything before it. Only today's rule keeps that promise.

use super::world::World;

const STEPS: usize = 4;

/// West adds 1 at each step. The delete comes after `deleted` steps, and has seen `seen` of them.
#[derive(Debug, Clone, Copy)]
struct History {
    seen: usize,
    deleted: usize,
    /// Bit `n` says whether east ever gets the total after step `n + 1`. One entry ships only its
    /// last state, and a full sync only the newest, so any but the last may be missing.
    shipped: u32,
}

impl History {
    fn all() -> impl Iterator<Item = History> {
        let histories = (1..STEPS).flat_map(|deleted| {
            (1..=deleted).flat_map(move |seen| {
                (0..1 << STEPS).map(move |shipped| History { seen, deleted, shipped })
            })
        });
        histories.filter(|history| history.has(history.seen) && history.has(STEPS))
    }

    fn has(self, total: usize) -> bool {
        self.shipped >> (total - 1) & 1 == 1
    }

    /// The increments after the delete: what users expect, and the most that may be visible.
    fn expected(self) -> usize {
        STEPS - self.deleted
    }
}

type Rule = fn(History) -> usize;

const CANDIDATES: [(&str, Rule); 3] = [
    ("judge the total by its last increment", |_| STEPS),
    ("subtract the total that the delete has seen", |history| STEPS - history.seen),
    ("subtract the last shipped total before the delete", |history| {
        STEPS - (1..=history.deleted).rfind(|total| history.has(*total)).unwrap_or(0)
    }),
];

/// Runs a history on the real rules, and returns what both clusters show in the end.
fn todays_rule(history: History) -> usize {
    let (mut east, mut west) = (World::new(1, true), World::new(2, true));
    let totals: Vec<_> = (1..=STEPS as u64).map(|n| west.at(n * 10).ship("INCR k").1).collect();
    east.take(&totals[history.seen - 1]);
    west.take(&east.at(history.deleted as u64 * 10 + 5).ship("DEL k").1);
    for total in (history.seen + 1..=STEPS).filter(|total| history.has(*total)) {
        east.take(&totals[total - 1]);
    }
    let shown = east.at(100).cmd("INCRBY k 0");
    assert_eq!(shown, west.at(100).cmd("INCRBY k 0"));
    shown.parse().unwrap()
}

#[test]
fn every_rule_that_keeps_later_increments_brings_deleted_ones_back() {
    for (name, rule) in CANDIDATES {
        assert!(History::all().all(|history| rule(history) >= history.expected()), "{name}");
        assert!(History::all().any(|history| rule(history) > history.expected()), "{name}");
    }
    assert!(History::all().all(|history| todays_rule(history) <= history.expected()));
}

/// No other rule can do better, because the stored state does not say how much came after a given
/// time: these histories need the results 20 and 1, and leave identical rows in west.
#[test]
fn a_total_does_not_show_how_much_of_it_came_after_a_delete() {
    let state = |before: u32, after: u32| {
        let mut west = World::new(2, true);
        west.at(10).cmd("INCRBY k 5");
        west.at(20).cmd(&format!("INCRBY k {before}"));
        // East, which has seen only the 5, deletes the key at 30.
        west.at(40).cmd(&format!("INCRBY k {after}"));
        west.state()
    };
    assert_eq!(state(3, 20), state(22, 1));
    assert_ne!(state(3, 20), state(3, 1));
}
