use super::*;

const NORTH: ClusterId = ClusterId(3);
const SOUTH: ClusterId = ClusterId(4);

/// East, west and north in a full mesh. Each has one link to each peer, in that order.
fn mesh() -> [Status; 3] {
    mesh_of([(EAST, "east"), (WEST, "west"), (NORTH, "north")])
}

fn four() -> [Status; 4] {
    mesh_of([(EAST, "east"), (WEST, "west"), (NORTH, "north"), (SOUTH, "south")])
}

fn mesh_of<const N: usize>(names: [(ClusterId, &str); N]) -> [Status; N] {
    names.map(|(id, name)| {
        let [mut own, _] = healthy();
        (own.map.cluster, own.map.name) = (id, name.into());
        let peers = || names.into_iter().filter(|(peer, _)| *peer != id);
        let record =
            |(id, name): (_, &str)| PeerCluster { id, name: name.into(), ..Default::default() };
        own.map.peers = peers().map(record).collect();
        own.links =
            peers().map(|(peer, _)| LinkStatus::new(GROUP, peer, LinkState::Live)).collect();
        own
    })
}

fn set_standing(at: &mut Status, peer: ClusterId, standing: Standing) {
    at.map.peers.iter_mut().find(|it| it.id == peer).unwrap().standing = standing;
}

fn roll_back(own: &mut Status, seen_by: ClusterId) {
    let link = own.links.iter_mut().find(|it| it.peer == seen_by).unwrap();
    (link.state, link.reason) = (LinkState::Refused, Some(LinkReason::SenderRolledBack));
}

fn command(all: &[Status]) -> String {
    Regions::of(all).crises()[0].remedy.command.clone().unwrap().join(" ")
}

fn blocker(all: &[Status], id: ClusterId) -> Option<(String, String)> {
    Regions::of(all).blocks_rejoin(id).map(|it| (it.why, it.step.words().join(" ")))
}

#[test]
fn no_rejoin_that_would_be_refused_is_advised_while_a_region_is_out_of_contact() {
    let mut all = mesh();
    roll_back(&mut all[1], EAST);
    roll_back(&mut all[2], EAST);
    all[1].links[1].state = LinkState::Disconnected;
    let (_, remedy) = Regions::of(&all).worded(Regions::of(&all).rejoin(WEST));
    assert!(remedy.start.is_some());
    assert_eq!(remedy.command, None);
}

#[test]
fn of_two_peers_that_have_fenced_each_other_the_one_that_is_not_the_home_is_fenced_first() {
    for (home, other) in [(NORTH, WEST), (WEST, NORTH)] {
        let mut all = mesh();
        for (at, peer) in [(1, EAST), (1, NORTH), (2, EAST), (2, WEST)] {
            set_standing(&mut all[at], peer, Standing::Fenced);
            let is_home = all[at].map.cluster == home;
            assign(&mut all[at], home, if is_home { HomeState::Open } else { HomeState::ReadOnly });
        }
        let name = Regions::of(&all).name(other);
        assert_eq!(command(&all), format!("link fence {name} --cluster east"));
        set_standing(&mut all[0], other, Standing::Fenced);
        assert_eq!(command(&all), "link rejoin east");
    }
}

#[test]
fn of_two_wiped_clusters_one_is_fenced_until_the_other_has_rejoined() {
    let mut all = mesh();
    roll_back(&mut all[1], EAST);
    assert_eq!(command(&all), "link rejoin west");
    roll_back(&mut all[2], EAST);
    assert_eq!(command(&all), "link fence north --cluster east");
    set_standing(&mut all[0], NORTH, Standing::Fenced);
    assert_eq!(command(&all), "link rejoin west", "it fences north by itself");
    set_standing(&mut all[0], NORTH, Standing::Returning);
    assert!(!command(&all).contains("fence"), "north has begun its rejoin");
}

#[test]
fn a_cluster_whose_rejoin_waits_for_a_wiped_one_is_fenced_first() {
    for standing in [Standing::Live, Standing::Returning] {
        let mut all = mesh();
        roll_back(&mut all[1], EAST);
        set_standing(&mut all[2], EAST, standing);
        let wait_for = |east: &mut Status, owed: &[ClusterId]| {
            let why = crate::refusal::rejoining(owed.iter().copied());
            east.links[1].state = LinkState::NeedsMerge;
            east.links[1].detail = format!("cannot snapshot group 1: east-n1: {why}");
        };
        let step = |all: &[Status]| Regions::of(all).worded(Regions::of(all).rejoin(WEST)).0;
        wait_for(&mut all[0], &[NORTH, ClusterId(22)]);
        assert_eq!(step(&all), "Run `flotilla link rejoin west`.");
        wait_for(&mut all[0], &[WEST, NORTH]);
        assert_eq!(
            step(&all),
            "`west` and `east` must rejoin one at a time. Run `flotilla link fence east --cluster north`."
        );
        set_standing(&mut all[2], EAST, Standing::Fenced);
        assert_eq!(step(&all), "Run `flotilla link rejoin west`.");
    }
}

#[test]
fn of_two_clusters_that_return_with_fences_of_each_other_one_is_fenced_again() {
    let mut all = mesh();
    for (at, peer) in [(0, WEST), (1, EAST), (2, WEST)] {
        set_standing(&mut all[at], peer, Standing::Fenced);
    }
    set_standing(&mut all[2], EAST, Standing::Returning);
    let step = |all: &[Status]| Regions::of(all).worded(Regions::of(all).rejoin(EAST)).0;
    assert_eq!(step(&all), "Run `flotilla link rejoin east`.");
    set_standing(&mut all[2], WEST, Standing::Returning);
    let (why, fence) = blocker(&all, EAST).unwrap();
    assert_eq!(why, "`east` and `west` block each other's return to `north`");
    assert_eq!(fence, "link fence west --cluster north");
    assert_eq!(step(&all), format!("{why}. Run `flotilla {fence}`."));
    set_standing(&mut all[2], WEST, Standing::Fenced);
    set_standing(&mut all[2], EAST, Standing::Live);
    assert_eq!(command(&all), "link return east --cluster west");
    assert!(blocker(&all, WEST).unwrap().0.contains("keys that it deleted meanwhile can reappear"));
    set_standing(&mut all[1], EAST, Standing::Returning);
    assert_eq!(blocker(&all, WEST), None);
    assert_eq!(command(&all), "link rejoin west");
}

#[test]
fn a_wiped_cluster_gives_way_to_a_home_whose_rejoin_waits_for_it() {
    let mut all = mesh();
    for (own, state) in
        all.iter_mut().zip([HomeState::Open, HomeState::ReadOnly, HomeState::ReadOnly])
    {
        assign(own, EAST, state);
    }
    roll_back(&mut all[1], EAST);
    all[0].links[1].state = LinkState::NeedsMerge;
    all[0].links[1].detail = crate::refusal::rejoining([WEST]);
    for (at, name) in [(0, "east"), (2, "north")] {
        assert_eq!(command(&all), format!("link fence west --cluster {name}"));
        assert_eq!(blocker(&all, WEST).unwrap().1, command(&all));
        set_standing(&mut all[at], WEST, Standing::Fenced);
    }
    assert_eq!(blocker(&all, WEST), None);
    assert_eq!(command(&all), "link rejoin west");
}

#[test]
fn the_cluster_for_which_a_home_waits_is_fenced_and_not_another_that_rejoins() {
    let mut all = four();
    for own in &mut all {
        assign(own, NORTH, HomeState::ReadOnly);
    }
    roll_back(&mut all[1], NORTH);
    set_standing(&mut all[3], WEST, Standing::Fenced);
    all[2].links[2].detail = crate::refusal::rejoining([WEST]);
    assert_eq!(blocker(&all, EAST).unwrap().1, "link fence west --cluster north");
}

#[test]
fn a_fence_is_not_lifted_for_a_peer_that_the_rejoin_leaves_out() {
    let mut all = four();
    for (at, peer) in [(0, WEST), (1, EAST), (2, EAST), (2, WEST), (3, WEST)] {
        set_standing(&mut all[at], peer, Standing::Fenced);
    }
    assert_eq!(blocker(&all, WEST).unwrap().1, "link return east --cluster west");
    set_standing(&mut all[2], SOUTH, Standing::Fenced);
    assert_eq!(blocker(&all, WEST), None);
}

#[test]
fn a_rejoin_is_not_refused_with_a_step_before_which_the_status_names_another() {
    let mut all = four();
    for (at, peer) in [(0, WEST), (1, EAST), (2, WEST)] {
        set_standing(&mut all[at], peer, Standing::Fenced);
    }
    assert_eq!(blocker(&all, WEST).unwrap().1, "link return east --cluster west");
    roll_back(&mut all[3], NORTH);
    let (step, _) = Regions::of(&all).worded(Regions::of(&all).rejoin(WEST));
    assert!(step.contains("link fence south"), "{step}");
    assert_eq!(blocker(&all, WEST), None);
}

#[test]
fn a_standby_of_the_later_home_is_intact_although_the_earlier_one_has_fenced_both() {
    let mut all = mesh();
    for (at, peer) in [(0, WEST), (0, NORTH), (1, EAST), (2, EAST)] {
        set_standing(&mut all[at], peer, Standing::Fenced);
    }
    assign(&mut all[0], EAST, HomeState::Open);
    assign(&mut all[1], NORTH, HomeState::ReadOnly);
    assign(&mut all[2], NORTH, HomeState::Open);
    let defects = [EAST, WEST, NORTH].map(|id| Regions::of(&all).defect(id, "jobs"));
    assert_eq!(defects, [Some(Defect::Fenced), None, None]);
}

#[test]
fn a_fenced_home_returns_or_is_replaced_before_another_cluster_is_rewound_to_it() {
    let mut all = mesh();
    for (at, peer) in [(0, WEST), (0, NORTH), (2, WEST)] {
        set_standing(&mut all[at], peer, Standing::Fenced);
    }
    assign(&mut all[0], NORTH, HomeState::ReadOnly);
    assign(&mut all[1], EAST, HomeState::ReadOnly);
    assign(&mut all[2], NORTH, HomeState::Open);
    health(&mut all[0]).homes[0].cut_off.push(CutOff { cluster: WEST, at_ms: NOW_MS });
    health(&mut all[0]).safe_times[0].peer = NORTH;
    let step = |all: &[Status]| Regions::of(all).worded(Regions::of(all).rejoin(WEST)).0;
    assert_eq!(step(&all), "Run `flotilla link rejoin north`.");
    all[0].links[1].state = LinkState::Disconnected;
    all[1].links[1].state = LinkState::Disconnected;
    let without_north = step(&all[..2]);
    assert!(without_north.contains("`flotilla failover --to east`"), "{without_north}");
}

#[test]
fn two_clusters_that_have_fenced_the_later_home_rejoin_it_one_at_a_time() {
    let mut all = mesh();
    for (at, peer) in [(0, NORTH), (1, NORTH), (2, EAST), (2, WEST)] {
        set_standing(&mut all[at], peer, Standing::Fenced);
    }
    assign(&mut all[0], EAST, HomeState::Open);
    assign(&mut all[1], EAST, HomeState::ReadOnly);
    assign(&mut all[2], NORTH, HomeState::Open);
    health(&mut all[2]).homes[0].cut_off.push(CutOff { cluster: EAST, at_ms: NOW_MS });
    assert_eq!(command(&all), "link fence west --cluster east");
    set_standing(&mut all[0], WEST, Standing::Fenced);
    assert_eq!(command(&all), "failback --to east");
}

#[test]
fn a_standby_is_no_rival_of_the_home_that_it_has_fenced() {
    let [_, mut west, mut north] = mesh();
    set_standing(&mut west, NORTH, Standing::Fenced);
    set_standing(&mut north, WEST, Standing::Fenced);
    assign(&mut west, EAST, HomeState::ReadOnly);
    assign(&mut north, NORTH, HomeState::Open);
    health(&mut north).homes[0].cut_off.push(CutOff { cluster: WEST, at_ms: NOW_MS });
    // East has taken another namespace from north, and west follows it there too.
    add_carts(&mut west, Home { epoch: 4, cluster: EAST });
    add_carts(&mut north, Home { epoch: 3, cluster: NORTH });
    health(&mut west).homes[1].cut_off.push(CutOff { cluster: NORTH, at_ms: NOW_MS });
    let regions = Regions::of([&west, &north]);
    assert!(regions.cut_off_ms(WEST, "jobs").and(regions.cut_off_ms(NORTH, "carts")).is_some());
    assert_eq!(regions.rival(WEST), None);
}
