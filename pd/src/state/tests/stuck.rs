//! Syncers that reach PD but not the nodes.

use super::*;
use crate::state::schedule::stuck::{BARRED_MS, STUCK_MS};

const NODES: [&str; 3] = ["n1", "n2", "n3"];
const BOTH: [&str; 2] = ["s1", "s2"];

impl World {
    /// Syncers begin to follow all that they hold.
    fn follow(&mut self, syncers: &[&str]) {
        for name in syncers {
            for held in self.held(name) {
                let (name, group, learner) = ((*name).to_owned(), held.group, held.learner);
                self.ask(PdRequest::LearnerReady { name, group, learner });
            }
        }
    }

    /// Advances time while the syncers in `following` follow their assigned groups.
    fn pass_following(&mut self, ms: u64, syncers: &[&str], following: &[&str]) {
        for _ in 0..ms.div_ceil(1_000) {
            self.pass(1_000, &NODES, syncers);
            self.follow(following);
        }
    }

    fn counts(&self) -> [usize; 2] {
        BOTH.map(|name| self.held(name).len())
    }
}

/// Two syncers share the groups, and `s1` does not reach the nodes.
fn cut_off() -> World {
    let mut world = east();
    world.register_syncer("s1");
    world.register_syncer("s2");
    world.pass_following(STEADY_MS + 1_000, &BOTH, &["s2"]);
    assert_eq!(world.counts(), [4, 4]);
    world
}

#[test]
fn groups_that_a_live_syncer_does_not_follow_are_given_to_another_one() {
    let mut world = cut_off();
    world.pass_following(STUCK_MS / 2 + 1_000, &BOTH, &["s2"]);
    assert!(
        world.has_problem("not followed by syncer `s1`"),
        "{:?}",
        world.state.status().problems
    );
    world.pass_following(STUCK_MS / 2, &BOTH, &["s2"]);
    assert_eq!(world.counts(), [0, 8]);
    assert!(!world.has_problem("not followed"));

    // The groups return only after the bar expires, and are balanced if `s1` has recovered.
    world.pass_following(BARRED_MS / 2, &BOTH, &["s2"]);
    assert_eq!(world.counts(), [0, 8]);
    world.pass_following(BARRED_MS / 2, &BOTH, &BOTH);
    assert_eq!(world.counts(), [4, 4]);
    assert!(!world.has_problem("not followed"));
}

#[test]
fn who_cannot_follow_takes_over_when_nobody_else_is_there() {
    let mut world = cut_off();
    world.pass_following(STUCK_MS + 1_000, &BOTH, &["s2"]);
    assert_eq!(world.counts(), [0, 8]);
    world.pass_following(SYNCER_SILENCE_MS + 1_000, &["s1"], &[]);
    assert_eq!(world.counts(), [8, 0]);
    world.pass_following(2 * STUCK_MS, &["s1"], &[]);
    assert_eq!(world.counts(), [8, 0], "better than none");
    assert!(world.has_problem("8 groups"), "{:?}", world.state.status().problems);

    // A restart lifts the bar.
    world.register_syncer("s1");
    world.pass_following(STEADY_MS + 2_000, &BOTH, &BOTH);
    assert_eq!(world.counts(), [4, 4]);
}

#[test]
fn groups_that_nobody_can_follow_do_not_go_round() {
    let mut world = cut_off();
    let mut moves = 0;
    let mut last = world.counts();
    for _ in 0..BARRED_MS / 1_000 {
        world.pass_following(1_000, &BOTH, &[]);
        moves += usize::from(world.counts() != last);
        last = world.counts();
    }
    assert!(moves <= 1, "{moves}");
    assert!(world.has_problem("not followed"));
}

#[test]
fn a_syncer_that_hears_nothing_more_of_its_groups_loses_them() {
    let mut world = cut_off();
    world.follow(&["s1"]);
    let behind = |world: &World, backlog_entries: u64| {
        let links = world.held("s1").into_iter().map(|held| LinkStatus {
            lag_seconds: 70.0,
            backlog_entries,
            ..LinkStatus::new(held.group, ClusterId(2), LinkState::Live)
        });
        let links = Some(links.collect());
        PdRequest::SyncerHeartbeat { name: "s1".into(), links, views: vec![] }
    };
    for (backlog, counts) in [(5, [4, 4]), (0, [0, 8])] {
        for _ in 0..=STUCK_MS / 1_000 + 1 {
            let beat = behind(&world, backlog);
            world.ask(beat);
            world.pass_following(1_000, &BOTH, &["s2"]);
        }
        assert_eq!(world.counts(), counts, "{backlog} entries are on their way");
    }
}

#[test]
fn groups_without_a_leader_or_a_peer_stay_where_they_are() {
    let mut world = cut_off();
    for _ in 0..2 * STUCK_MS / 1_000 {
        world.pass(1_000, &[], &BOTH);
        world.follow(&["s2"]);
    }
    assert_eq!(world.counts(), [4, 4], "nobody could follow them");

    let mut alone = World::new(Settings { peers: vec![], ..settings(3, 3) });
    NODES.iter().for_each(|name| drop(alone.register(name, "e1")));
    let synced = PdRequest::SyncNamespace { name: "default".into(), dry_run: false };
    alone.ask(synced);
    BOTH.iter().for_each(|name| drop(alone.register_syncer(name)));
    alone.pass_following(2 * STUCK_MS, &BOTH, &[]);
    assert_eq!(alone.counts(), [4, 4], "there is nobody to follow them for");
    assert!(!alone.has_problem("not followed"));
}
