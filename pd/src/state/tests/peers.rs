//! Link operations, restarts between them, and their interaction with the topology file.

use super::*;
use flotilla_topology::api::{LinkOp, Standing};

fn peer(id: u8, name: &str) -> PeerCluster {
    PeerCluster {
        id: ClusterId(id),
        name: name.into(),
        syncers: vec![format!("127.0.0.1:{}", 100 + u16::from(id))],
        ..PeerCluster::default()
    }
}

impl World {
    fn link(&mut self, peer: &str, op: LinkOp) -> PdResponse {
        self.ask(PdRequest::Link { peer: peer.into(), op, dry_run: false })
    }

    /// Runs an operation that must succeed, and returns its lines joined.
    fn does(&mut self, peer: &str, op: LinkOp) -> String {
        match self.link(peer, op) {
            PdResponse::LinkPlan { lines, done: true } => lines.join("\n"),
            other => panic!("not done: {other:?}"),
        }
    }

    fn refuses(&mut self, peer: &str, op: LinkOp) -> String {
        self.refused(PdRequest::Link { peer: peer.into(), op, dry_run: false })
    }

    fn peer(&self, name: &str) -> Option<PeerCluster> {
        self.state.map().peers.iter().find(|peer| peer.name == name).cloned()
    }

    fn standing(&self, name: &str) -> Standing {
        self.peer(name).expect("it is a peer").standing
    }

    fn mesh(&self) -> u64 {
        self.state.map().mesh_version
    }
}

#[test]
fn pauses_and_epochs_survive_restarts_and_bear_repeating() {
    let mut world = east();
    assert_eq!((world.mesh(), world.peer("west").unwrap().paused), (1, false));
    let epoch = world.state.map().epoch;
    let output = world.does("west", LinkOp::Pause);
    assert!(output.contains("8 groups") && output.contains("1.0 GiB"), "{output}");
    assert!(world.state.map().epoch > epoch, "nodes and syncers are told");
    let before = world.state.map().clone();
    assert!(world.does("2", LinkOp::Pause).contains("already paused"), "by id, and again");
    assert_eq!(before.epoch, world.state.map().epoch);
    let problems = world.state.status().cluster.problems;
    assert!(problems.iter().any(|line| line.contains("link resume west")), "{problems:?}");
    world.does("west", LinkOp::Rewind);
    assert!(world.does("west", LinkOp::Merge).contains("starts after `flotilla link resume"));
    world.restart();
    let west = world.peer("west").unwrap();
    assert_eq!((west.paused, west.rewind_epoch, west.merge_epoch), (true, 1, 1));
    world.does("west", LinkOp::Resume);
    assert!(world.does("west", LinkOp::Resume).contains("nothing changes"));
    assert!(!world.peer("west").unwrap().paused);
    assert_eq!(world.mesh(), 1, "standings did not change");
}

#[test]
fn a_link_is_not_live_from_when_a_merge_is_asked_for_until_it_has_ended() {
    use LinkState::{CatchingUp, Disconnected, Live, Merging};
    let mut world = east();
    world.register_syncer("s1");
    let shown = |world: &World| world.state.status().links[0].state;
    let tells = |world: &mut World, state, merged| {
        let link = LinkStatus { merged, ..LinkStatus::new(GroupId(1), ClusterId(2), state) };
        let links = Some(vec![link]);
        world.ask(PdRequest::SyncerHeartbeat { name: "s1".into(), links, views: vec![] });
        shown(world)
    };
    assert_eq!(tells(&mut world, Live, Some(0)), Live);
    world.does("west", LinkOp::Merge);
    assert_eq!(shown(&world), Merging, "its syncer has not heard of it yet");
    assert_eq!(tells(&mut world, CatchingUp, Some(0)), Merging);
    assert_eq!(tells(&mut world, Disconnected, Some(0)), Disconnected, "what is worse is told");
    assert_eq!(tells(&mut world, Live, None), Live, "a syncer that never tells what it has merged");
    assert_eq!(tells(&mut world, Live, Some(1)), Live);
}

#[test]
fn a_dry_run_answers_as_the_real_one_and_changes_nothing() {
    let mut world = east();
    let ops = [
        LinkOp::Pause,
        LinkOp::Rewind,
        LinkOp::Merge,
        LinkOp::Fence,
        LinkOp::Return,
        LinkOp::Resume,
        LinkOp::Fence,
        LinkOp::Remove,
        LinkOp::Add { peer: peer(3, "north") },
    ];
    for op in ops {
        let at = if matches!(op, LinkOp::Add { .. }) { "north" } else { "west" };
        let before = (world.records.clone(), world.state.map().clone());
        let asked = PdRequest::Link { peer: at.into(), op: op.clone(), dry_run: true };
        let PdResponse::LinkPlan { lines, done: false } = world.ask(asked) else {
            panic!("{op:?} has no plan")
        };
        assert_eq!(before, (world.records.clone(), world.state.map().clone()), "{op:?}");
        assert_eq!(lines.join("\n"), world.does(at, op));
    }
    assert!(world.peer("west").is_none() && world.peer("north").is_some());
}

#[test]
fn a_fenced_peer_returns_before_it_is_live() {
    let mut world = east();
    let live = || PdRequest::PeerLive { peer: ClusterId(2) };
    assert_eq!(world.ask(live()), PdResponse::Done, "it is");
    let output = world.does("west", LinkOp::Fence);
    assert!(output.contains("flotilla link rejoin west"), "{output}");
    assert_eq!((world.standing("west"), world.mesh()), (Standing::Fenced, 2));
    for op in [LinkOp::Merge, LinkOp::Rewind] {
        assert!(world.refuses("west", op).contains("flotilla link rejoin west"));
    }
    assert!(world.refused(live()).contains("is fenced"));
    world.restart();
    assert_eq!((world.standing("west"), world.mesh()), (Standing::Fenced, 2));
    world.does("west", LinkOp::Return);
    assert!(world.does("west", LinkOp::Return).contains("already returning"));
    assert_eq!((world.standing("west"), world.mesh()), (Standing::Returning, 3));
    assert_eq!(world.ask(live()), PdResponse::Done);
    assert_eq!((world.standing("west"), world.mesh()), (Standing::Live, 4));
    assert!(world.does("west", LinkOp::Return).contains("is live"));
}

#[test]
fn who_adds_a_peer_is_told_what_it_will_not_get() {
    let mut world = east();
    let spec = NamespaceSpec { synced: false, ..spec("jobs", 1, 1) };
    world.ask(PdRequest::CreateNamespace { spec });
    let output = world.does("north", LinkOp::Add { peer: peer(3, "north") });
    let expected = "`jobs` will not be replicated until you run `flotilla namespace sync jobs`";
    assert!(output.contains(expected), "{output}");
}

#[test]
fn peers_are_added_while_pd_runs_and_the_file_wins_on_addresses() {
    let mut world = east();
    let output = world.does("north", LinkOp::Add { peer: peer(3, "north") });
    assert!(
        output.contains("add it at `west` too") && !output.contains("not be replicated"),
        "{output}"
    );
    assert_eq!((world.standing("north"), world.mesh()), (Standing::Live, 2));
    let again = world.does("3", LinkOp::Add { peer: peer(3, "north") });
    assert!(again.contains("nothing changes"), "{again}");
    world.restart();
    assert_eq!(world.state.map().peers.len(), 2, "it is kept");

    let moved = PeerCluster { syncers: vec!["h:9".into()], ..peer(3, "north") };
    world.does("north", LinkOp::Add { peer: moved });
    assert_eq!(world.peer("north").unwrap().syncers, ["h:9"]);
    world.does("north", LinkOp::Pause);
    let listed = PeerCluster { syncers: vec!["f:1".into()], ..peer(3, "north") };
    world.settings.peers.push(listed.clone());
    world.restart();
    let north = world.peer("north").unwrap();
    assert_eq!((north.syncers, north.paused), (listed.syncers.clone(), true));
    let moved = PeerCluster { syncers: vec!["h:9".into()], ..peer(3, "north") };
    assert!(world.refuses("north", LinkOp::Add { peer: moved }).contains("topology file"));
    assert_eq!(world.mesh(), 2, "addresses are not the mesh");

    world.settings.peers.push(peer(4, "south"));
    world.does("east2", LinkOp::Add { peer: peer(5, "east2") });
    world.settings.peers[2].name = "east2".into();
    let clash = State::load(world.settings.clone(), &world.records, 0).err().map(|e| e.to_string());
    assert!(clash.as_ref().is_some_and(|line| line.contains("both called `east2`")), "{clash:?}");
}

#[test]
fn a_peer_stays_when_the_file_of_the_pd_that_leads_now_lacks_it() {
    let mut world = east();
    let old_file = world.settings.peers.clone();
    let new_file = [old_file.clone(), vec![peer(3, "north")]].concat();
    world.settings.peers = new_file.clone();
    world.restart();
    world.does("north", LinkOp::Pause);
    let before = (world.peer("north"), world.mesh());
    let has_problem = |world: &World| {
        let problems = world.state.status().cluster.problems;
        problems.iter().any(|line| line.contains("`north` is not in the topology file of this PD"))
    };
    for (file, lacks_it) in [(old_file, true), (new_file, false)] {
        world.settings.peers = file;
        world.restart();
        assert_eq!((world.peer("north"), world.mesh()), before);
        assert_eq!(has_problem(&world), lacks_it);
    }

    // An explicit removal drops the peer for all PDs.
    world.settings.peers.pop();
    world.restart();
    world.does("north", LinkOp::Remove);
    assert!(world.peer("north").is_none() && !has_problem(&world));
}

#[test]
fn a_cluster_that_the_file_gives_the_name_of_a_former_one_takes_its_place() {
    let mut world = east();
    world.settings.peers = vec![peer(3, "west")];
    world.restart();
    let map = world.state.map();
    assert_eq!(map.peers.iter().map(|peer| peer.id).collect::<Vec<_>>(), [ClusterId(3)]);
    world.settings.peers = vec![peer(2, "west")];
    world.restart();
    assert_eq!(world.peer("west").map(|west| west.id), Some(ClusterId(2)));
    assert_eq!(world.standing("west"), Standing::Fenced, "rows may have been collected without it");
}

#[test]
fn a_removed_peer_comes_back_by_the_command_that_its_problem_names() {
    let mut world = east();
    let added = PeerCluster { rtt_ms: Some(5.0), ..peer(3, "north") };
    world.does("north", LinkOp::Add { peer: added });
    let named = |name: &str| PeerCluster { name: name.into(), ..PeerCluster::default() };
    for name in ["west", "north"] {
        let before = world.peer(name).unwrap();
        world.does(name, LinkOp::Pause);
        world.does(name, LinkOp::Remove);
        let reason = world.refuses(name, LinkOp::Resume);
        assert!(reason.contains(&format!("with `flotilla link add {name}`")), "{reason}");
        // Pass only the name, as that command does.
        let output = world.does(name, LinkOp::Add { peer: named(name) });
        assert!(output.contains(&format!("flotilla link rejoin {name}")), "{output}");
        let back = world.peer(name).unwrap();
        assert_eq!(
            (back.id, &back.syncers, back.rtt_ms),
            (before.id, &before.syncers, before.rtt_ms)
        );
        assert_eq!(back.standing, Standing::Fenced);
    }
    let reason = world.refuses("south", LinkOp::Add { peer: named("south") });
    assert!(reason.contains("--id"), "{reason}");
    let south = PeerCluster { id: ClusterId(4), ..named("south") };
    let reason = world.refuses("south", LinkOp::Add { peer: south });
    assert!(reason.contains("--syncer"), "{reason}");
}

#[test]
fn what_cannot_be_a_peer_is_refused() {
    let mut world = east();
    let named = |id, name: &str| peer(id, name);
    for (bad, word) in [
        (named(0, "north"), "1 to 255"),
        (named(1, "north"), "no link to itself"),
        (named(3, "east"), "no link to itself"),
        (named(3, "west"), "unique"),
        (named(2, "north"), "calls cluster 2 `west`"),
        (named(3, "no/rth"), "1 to 64 characters"),
        (PeerCluster { syncers: vec![], ..peer(3, "north") }, "mesh is partial"),
        (PeerCluster { syncers: vec!["north".into()], ..peer(3, "north") }, "host:port"),
        (PeerCluster { rtt_ms: Some(f64::NAN), ..peer(3, "north") }, "round trip time"),
    ] {
        let name = bad.name.clone();
        let reason = world.refuses(&name, LinkOp::Add { peer: bad });
        assert!(reason.contains(word), "{reason}");
    }
    let reason = world.refuses("other", LinkOp::Add { peer: peer(3, "north") });
    assert!(reason.contains("name one"), "{reason}");
    assert!(world.refuses("north", LinkOp::Pause).contains("known peers: west"));
    assert_eq!((world.state.map().peers.len(), world.mesh()), (1, 1));
}

#[test]
fn a_peer_is_removed_only_when_nobody_counts_on_it() {
    let mut world = east();
    let reason = world.refuses("west", LinkOp::Remove);
    assert!(reason.contains("flotilla link pause west"), "{reason}");
    world.does("west", LinkOp::Pause);
    let output = world.does("west", LinkOp::Remove);
    assert!(output.contains("out of the topology file too"), "{output}");
    assert!(world.does("west", LinkOp::Remove).contains("nothing changes"), "again");
    assert_eq!((world.peer("west"), world.mesh()), (None, 2));
    world.restart();
    assert_eq!(world.peer("west"), None, "though the file still lists it");
    let problems = world.state.status().cluster.problems;
    assert!(problems.iter().any(|line| line.contains("take it out of the file")), "{problems:?}");
    let reason = world.refuses("west", LinkOp::Add { peer: peer(2, "west") });
    assert!(reason.contains("is in the topology file"), "other addresses: {reason}");
    let listed = world.settings.peers[0].clone();
    let output = world.does("west", LinkOp::Add { peer: listed.clone() });
    assert!(output.contains("fenced"), "{output}");
    let again = world.does("west", LinkOp::Add { peer: listed });
    assert!(again.contains("nothing changes"), "{again}");
    let west = world.peer("west").unwrap();
    assert_eq!((west.standing, west.paused), (Standing::Fenced, false));
    assert_eq!(west.syncers, ["127.0.0.1:1"], "as the file says");
}

#[test]
fn a_store_without_mesh_versions_begins_them() {
    let world = east();
    let mut records = world.records.clone();
    let old = r#"[{"id": 2, "name": "west", "syncers": ["127.0.0.1:1"], "rtt_ms": 60.0}]"#;
    records.insert("peers".into(), old.into());
    let counters = String::from_utf8(records["counters"].clone()).unwrap();
    let counters = counters.replace(",\"mesh\":1", "");
    assert!(!counters.contains("mesh"), "{counters}");
    records.insert("counters".into(), counters.into());
    let (state, _) = State::load(world.settings.clone(), &records, 0).unwrap();
    assert_eq!((state.map().mesh_version, state.map().peers.len()), (1, 1));
    assert!(state.map().epoch > world.state.map().epoch, "the map has changed");
}

#[test]
fn one_tenure_is_renewed_and_the_others_go_on() {
    let mut world = east();
    world.register_syncer("s1");
    let before = world.held("s1");
    let (group, old) = (before[3].group, before[3].learner);
    let renew = |name: &str, learner| PdRequest::RenewTenure { name: name.into(), group, learner };
    assert_eq!(world.ask(renew("s1", old)), PdResponse::Done);
    let after = world.held("s1");
    assert!(after[3].learner > old && after[3].epoch == before[3].epoch + 1);
    for n in [0, 1, 2, 4, 5, 6, 7] {
        assert_eq!(before[n], after[n], "it did not ask for these");
    }
    assert_eq!(world.ask(renew("s1", old)), PdResponse::Done, "the answer was lost");
    assert_eq!(world.held("s1"), after, "once is enough");
    assert!(world.refused(renew("s1", ReplicaId(9_999))).contains("never allocated"));
    assert!(world.refused(renew("s9", old)).contains("register first"));
    world.register_syncer("s2");
    assert_eq!(world.ask(renew("s2", after[3].learner)), PdResponse::Done);
    assert_eq!(world.held("s1"), after, "nobody ends another one's tenure");
    let gone = PdRequest::RenewTenure { name: "s1".into(), group: GroupId(99), learner: old };
    assert!(world.refused(gone).contains("does not exist"));
}

#[test]
fn a_backlog_that_grows_has_a_runway_even_when_its_syncer_reads_no_further() {
    let mut world = east();
    world.register_syncer("s1");
    let holder = world.group(GroupId(1)).replicas[0].clone();
    for second in 0..=60u64 {
        world.now_ms += 1000;
        // The log grows by a thousand entries of 1 KiB a second; the syncer stopped reading at 30.
        let applied = LogId { term: 1, index: second * 1000 };
        let status = ReplicaStatus {
            group: GroupId(1),
            replica: holder.id,
            term: 1,
            leads: true,
            applied,
            outrun: vec![],
            voters: vec![],
        };
        let replicas = vec![status];
        world.ask(PdRequest::NodeHeartbeat { name: holder.node.clone(), replicas, report: None });
        let known = second.min(30) * 1000;
        let link = LinkStatus {
            backlog_entries: known,
            backlog_bytes: known * 1024,
            entry_bytes: 1024.0,
            ..LinkStatus::new(GroupId(1), ClusterId(2), LinkState::Disconnected)
        };
        let links = Some(vec![link]);
        world.ask(PdRequest::SyncerHeartbeat { name: "s1".into(), links, views: vec![] });
    }
    let link = world.state.status().links[0].clone();
    let left = (1u64 << 30) as f64 / (1000.0 * 1024.0) - 60.0;
    let runway = link.runway_seconds.unwrap();
    assert!((runway - left).abs() < 1.0, "{runway} is not {left}");
    world.does("west", LinkOp::Pause);
    world.does("west", LinkOp::Remove);
    assert!(world.state.status().links.is_empty(), "it is no link any more");
}

#[test]
fn a_rejoin_raises_the_incarnation_once_and_outlasts_the_old_configuration() {
    let mut world = east();
    let (op, epoch) = (LinkOp::Rejoin { incarnation: Incarnation(3) }, world.state.map().epoch);
    assert!(world.refuses("west", op.clone()).contains("the PD of cluster 1 `east`"));
    let huge = LinkOp::Rejoin { incarnation: Incarnation(u32::MAX) };
    assert!(world.refuses("east", huge).contains("above the limit"));
    world.ask(PdRequest::Link { peer: "east".into(), op: op.clone(), dry_run: true });
    assert_eq!(world.state.map().incarnation, Incarnation(1));
    assert!(world.does("east", op.clone()).contains("from incarnation 1 to 3"));
    assert!(world.state.map().epoch > epoch, "nodes and syncers get a new map");
    assert!(world.does("1", op).contains("nothing changes"));
    for (configured, expected) in [(1, 3), (1, 3), (4, 4)] {
        world.settings.incarnation = Incarnation(configured);
        world.restart();
        assert_eq!(world.state.map().incarnation, Incarnation(expected));
    }
}
