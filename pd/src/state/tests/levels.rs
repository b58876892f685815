//! Format levels of the cluster, its members and its peers.

use super::super::durable::FORMAT;
use super::super::recover::recovered;
use super::*;
use flotilla_failover::messages::Gossip;
use flotilla_topology::api::{LinkOp, LinkState, LinkStatus, PeerView};
use flotilla_topology::ids::NamespaceId;

const OLD: FormatLevel = FormatLevel::ONE;
const NEW: FormatLevel = FormatLevel::CURRENT;
const NODES: [&str; 3] = ["n1", "n2", "n3"];

impl World {
    /// Three nodes and a syncer, in a store that the first release wrote.
    fn upgraded() -> World {
        World::upgraded_from(OLD)
    }

    fn upgraded_from(level: FormatLevel) -> World {
        let mut world = east();
        world.register_syncer("s1");
        world.restart_with_store_at(level);
        world
    }

    pub(super) fn restart_with_store_at(&mut self, level: FormatLevel) {
        let mut meta: Meta = serde_json::from_slice(&self.records["meta"]).unwrap();
        meta.format = u32::from(level.0);
        self.records.insert("meta".into(), serde_json::to_vec(&meta).unwrap());
        self.restart();
    }

    fn ask_at(&mut self, level: FormatLevel, request: PdRequest) -> PdResponse {
        let input = Input::Request {
            clock_jump: None,
            process: 0,
            certificate_seconds_left: None,
            level,
            load: None,
            request,
        };
        self.input(input).unwrap()
    }

    /// The syncer reports the incarnation and the level of the peer.
    fn hear_peer(&mut self, incarnation: u32, level: FormatLevel) {
        let (by, incarnation) = (ClusterId(2), Incarnation(incarnation));
        let views = vec![PeerView { by, of: Vec::new(), life: incarnation, mesh: 1, level }];
        self.ask(PdRequest::SyncerHeartbeat { name: "s1".into(), links: Some(vec![]), views });
    }

    /// The level in the map, and the format of the store.
    fn levels(&self) -> (FormatLevel, u32) {
        (self.state.map().level, Durable::load(&self.records).unwrap().meta.format)
    }

    fn shipped_level(&self) -> FormatLevel {
        self.state.map().policy(NamespaceId(1)).shipped_level
    }

    fn level_notices(&self) -> String {
        self.state.health().notices.join("\n")
    }
}

fn heartbeat(name: &str) -> PdRequest {
    PdRequest::NodeHeartbeat { name: name.into(), replicas: Vec::new(), report: None }
}

#[test]
fn a_new_cluster_is_at_the_current_level_from_its_first_map() {
    let world = World::new(settings(3, 3));
    assert_eq!(world.levels(), (NEW, FORMAT));
    assert!(world.state.map().peer_levels.is_empty(), "a new peer counts once it is heard");
    assert_eq!(world.level_notices(), "");
}

#[test]
fn the_level_rises_with_the_last_member_and_dead_members_count() {
    let mut world = World::upgraded();
    world.beat(&NODES, &[]);
    world.ask_at(OLD, PdRequest::PdHeartbeat { name: "standby".into() });
    world.pass(SILENCE_MS + 500, &["n1", "n2"], &[]);
    world.ask_at(OLD, heartbeat("n2"));
    assert_eq!(world.levels(), (OLD, 1));
    let notices = world.level_notices();
    let named =
        "held back by pd `standby` (down), node `n2`, node `n3` (down), syncer `s1` (down):";
    assert!(notices.contains(named), "{notices}");

    world.beat(&NODES, &["s1"]);
    assert_eq!(world.levels(), (OLD, 1));
    let epoch = world.state.map().epoch;
    world.ask(PdRequest::RemovePd { name: "standby".into() });
    assert_eq!(world.levels(), (NEW, FORMAT));
    assert!(world.state.map().epoch > epoch, "nodes store only maps of a new epoch");
    world.restart();
    assert_eq!(world.levels(), (NEW, FORMAT));
}

#[test]
fn a_member_can_be_downgraded_until_the_level_rises() {
    let mut world = World::upgraded();
    world.beat(&NODES, &[]);
    assert_eq!(world.ask_at(OLD, heartbeat("n1")), PdResponse::Done);
    world.beat(&[], &["s1"]);
    assert_eq!(world.levels(), (OLD, 1));
    world.restart();
    world.beat(&["n1"], &["s1"]);
    assert_eq!(world.levels(), (OLD, 1), "the others may have been downgraded meanwhile");
}

#[test]
fn an_earlier_level_stays_in_use_until_the_last_member_and_the_peer_have_left_it() {
    for old in (FormatLevel::THREE.0..NEW.0).map(FormatLevel) {
        let format = u32::from(old.0);
        let mut world = World::upgraded_from(old);
        assert_eq!(world.ask_at(old, heartbeat("n1")), PdResponse::Done);
        world.beat(&["n2", "n3"], &["s1"]);
        world.hear_peer(1, old);
        assert_eq!((world.levels(), world.shipped_level()), ((old, format), old));

        world.beat(&NODES, &["s1"]);
        assert_eq!((world.levels(), world.shipped_level()), ((NEW, FORMAT), old));
        assert!(matches!(world.ask_at(old, heartbeat("n1")), PdResponse::Refused { .. }));
        world.hear_peer(1, NEW);
        assert_eq!(world.shipped_level(), NEW);
    }
}

#[test]
fn a_member_below_the_level_is_refused() {
    let mut world = east();
    for request in [
        PdRequest::RegisterNode { node: node("n4", "e1"), directory: 4 },
        PdRequest::RegisterSyncer { syncer: syncer("s1") },
        PdRequest::PdHeartbeat { name: "standby".into() },
        heartbeat("n1"),
    ] {
        let answer = world.ask_at(OLD, request);
        let PdResponse::Refused { reason } = answer else { panic!("{answer:?}") };
        let levels = format!("level 1, but cluster `east` is at level {NEW}");
        assert!(reason.contains(&levels), "{reason}");
    }
    let answer = world.ask_at(OLD, PdRequest::Status);
    assert!(matches!(answer, PdResponse::Status { .. }), "an old command line works: {answer:?}");
}

#[test]
fn peers_of_an_upgraded_store_start_at_level_1() {
    let mut world = World::upgraded();
    world.beat(&NODES, &["s1"]);
    assert_eq!((world.state.map().level, world.shipped_level()), (NEW, OLD));
    assert!(world.level_notices().contains("cluster `west` is at format level 1"));
    world.hear_peer(1, NEW);
    assert_eq!((world.shipped_level(), world.level_notices()), (NEW, String::new()));
}

#[test]
fn an_older_peer_is_a_notice_while_it_is_fenced_and_a_problem_once_its_return_fails() {
    let mut world = east();
    world.register_syncer("s1");
    world.hear_peer(1, OLD);
    let is_problem = |world: &World| {
        world
            .state
            .status()
            .cluster
            .problems
            .concat()
            .contains("`west` is returning at format level 1")
    };
    let link = |op| PdRequest::Link { peer: "west".into(), op, dry_run: false };
    world.ask(link(LinkOp::Fence));
    assert!(world.level_notices().contains("upgrade it before it returns") && !is_problem(&world));
    world.ask(link(LinkOp::Return));
    assert!(!is_problem(&world), "it may be able to read every value");
    let refused = world.held("s1").into_iter().map(|it| LinkStatus {
        detail: flotilla_topology::refusal::peer_too_old("default", NEW, "west", OLD),
        ..LinkStatus::new(it.group, ClusterId(2), LinkState::Refused)
    });
    let links = Some(refused.collect());
    world.ask(PdRequest::SyncerHeartbeat { name: "s1".into(), links, views: Vec::new() });
    assert!(is_problem(&world));
    world.hear_peer(1, NEW);
    assert!(!is_problem(&world));
}

#[test]
fn the_level_of_a_peer_falls_only_with_a_new_incarnation() {
    let mut world = east();
    world.register_syncer("s1");
    for (incarnation, heard, expected) in
        [(1, OLD, OLD), (1, NEW, NEW), (1, OLD, NEW), (2, OLD, OLD)]
    {
        world.hear_peer(incarnation, heard);
        assert_eq!(world.shipped_level(), expected);
        world.restart();
        assert_eq!(world.shipped_level(), expected);
    }
    world.hear_peer(1, NEW);
    assert_eq!(world.shipped_level(), OLD, "a report about the former incarnation");
}

#[test]
fn a_recovered_store_keeps_the_levels_of_the_map() {
    let mut raised = World::upgraded();
    raised.beat(&NODES, &["s1"]);
    for (mut world, expected) in [(World::upgraded(), (OLD, 1)), (raised, (NEW, FORMAT))] {
        let mut lost = (**world.state.map()).clone();
        let (durable, _) = recovered(&lost, &world.settings).unwrap();
        world.records.clear();
        store(&mut world.records, &Durable::default().changes(&durable));
        world.restart();
        assert_eq!(world.levels(), expected);
        assert_eq!(world.state.map().peer_levels, BTreeMap::from([(ClusterId(2), OLD)]));

        lost.level = FormatLevel(FormatLevel::CURRENT.0 + 1);
        let error = recovered(&lost, &world.settings).unwrap_err().to_string();
        assert!(error.contains("use a newer flotilla"), "{error}");
    }
}

/// Raises a store of the first release to the current level, without a table `schedule`.
fn upgraded_without_a_schedule() -> World {
    let mut world = World::upgraded();
    world.settings.schedule.configured = false;
    world.restart();
    assert!(!world.records.contains_key("schedule"), "release 0.1.0 refuses that record");
    world.pass(30_000, &NODES, &["s1"]);
    assert_eq!(world.levels(), (NEW, FORMAT));
    world
}

#[test]
fn an_upgrade_from_level_1_pauses_automatic_moves_until_they_are_configured() {
    let mut world = upgraded_without_a_schedule();
    assert!(world.level_notices().contains("paused since the upgrade"));
    world.restart();
    let before = world.state.map().clone();
    assert!(before.placement.paused);
    world.settings.schedule.configured = true;
    world.restart();
    assert!(!world.state.map().placement.paused && world.state.map().epoch > before.epoch);
}

#[test]
fn after_an_upgrade_the_operators_pause_or_resume_outlasts_any_configuration() {
    for paused in [true, false] {
        let mut world = upgraded_without_a_schedule();
        let request = flotilla_topology::api::ScheduleRequest::SetPaused { paused };
        world.ask(PdRequest::Schedule { request, dry_run: false });
        for configured in [false, true] {
            world.settings.schedule.configured = configured;
            world.restart();
            assert_eq!(world.state.map().placement.paused, paused);
        }
    }
}

#[test]
fn only_a_witness_below_level_5_is_said_to_limit_automatic_homes() {
    for (level, limits) in [(FormatLevel::FOUR, true), (FormatLevel::FIVE, false)] {
        let (mut world, id) = (east(), ClusterId(9));
        let settings = std::sync::Arc::make_mut(&mut world.state.settings);
        settings.voters.witnesses.insert(id, "third".into());
        let gossip = Gossip { level: Some(level), ..Gossip::default() };
        std::sync::Arc::make_mut(&mut world.state.voter).hear(id, &gossip, 0);
        let notices = world.level_notices();
        assert!(notices.contains(&format!("`third` is at format level {level}: upgrade it")));
        assert_eq!(notices.contains("refuse splits"), limits, "{notices}");
    }
}

#[test]
fn a_syncer_of_an_earlier_release_is_shown_as_refused_and_not_as_silent() {
    let mut world = east();
    world.register_syncer("s1");
    world.pass(SILENCE_MS + 500, &["n1", "n2", "n3"], &[]);
    let answer = world.ask_at(OLD, PdRequest::RegisterSyncer { syncer: syncer("s1") });
    let PdResponse::Refused { reason } = answer else { panic!("{answer:?}") };
    assert!(world.has_problem(&reason) && !world.has_problem("has sent no heartbeat"));
}
