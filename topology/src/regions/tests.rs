mod after;
mod gates;
mod new_copy;
mod rejoin_order;
mod takeovers;

use super::*;
use crate::api::{
    ClusterHealth, ClusterMap, CutOff, Discard, Home, HomeState, HomeStatus, IncompleteGroup,
    LostLease, PeerCluster, SafeTime, Standing,
};
use crate::ids::{Incarnation, NamespaceId};
use crate::slot::SlotRange;
use serde_json::{from_value, json};

const EAST: ClusterId = ClusterId(1);
const WEST: ClusterId = ClusterId(2);
const GROUP: GroupId = GroupId(1);
const NOW_MS: u64 = 1_700_000_000_000;
const NEEDED_MS: u64 = NOW_MS - 10_000;

/// East and west, which are linked and have the namespace `jobs` without a home.
fn healthy() -> [Status; 2] {
    [(EAST, "east", WEST, "west"), (WEST, "west", EAST, "east")].map(|(id, name, peer, other)| {
        let mut map = ClusterMap::new(id, name);
        let info =
            json!({ "id": 1, "name": "jobs", "partitions": 1, "replicas": 1, "synced": true });
        let group = json!({
            "id": 1, "namespace": 1, "slots": SlotRange::ALL, "birth": [], "replicas": [],
            "preferred_leader": "n1",
        });
        let syncer = json!({
            "name": "s1", "datacenter": name, "rpc": "", "link": "", "http": "", "alive": true,
        });
        map.namespaces.push(from_value(info).unwrap());
        map.groups.push(from_value(group).unwrap());
        map.syncers.push(from_value(syncer).unwrap());
        map.peers.push(PeerCluster { id: peer, name: other.into(), ..Default::default() });
        let (namespace, received_ms) = (NamespaceId(1), Some(NOW_MS));
        let safe_times = vec![SafeTime { peer, namespace, received_ms, delivered_ms: None }];
        let health = Some(ClusterHealth { safe_times, ..Default::default() });
        let links = vec![LinkStatus::new(GROUP, peer, LinkState::Live)];
        ClusterStatus { map, links, health, replicas: vec![], problems: vec![] }.into()
    })
}

fn health(status: &mut Status) -> &mut ClusterHealth {
    status.health.as_mut().unwrap()
}

/// West's assignment is the later one.
fn assign(at: &mut Status, cluster: ClusterId, state: HomeState) {
    let (home, name) = (Home { epoch: cluster.0.into(), cluster }, String::new());
    let (namespace, failed_over_from) = (NamespaceId(1), None);
    at.map.homes = vec![NamespaceHome { namespace, home, name, failed_over_from, discard: None }];
    let status = json!({ "namespace": "jobs", "home": home, "name": "", "state": state });
    health(at).homes = vec![from_value::<HomeStatus>(status).unwrap()];
}

/// Adds a second namespace, with this home.
fn add_carts(at: &mut Status, home: Home) {
    let mut info = at.map.namespaces[0].clone();
    (info.id, info.spec.name) = (NamespaceId(2), "carts".into());
    let known = NamespaceHome { namespace: info.id, home, ..at.map.homes[0].clone() };
    at.map.homes.push(known);
    at.map.namespaces.push(info);
    let status = json!({ "namespace": "carts", "home": home, "name": "", "state": "open" });
    health(at).homes.push(from_value(status).unwrap());
}

fn stop_link(at: &mut Status, state: LinkState, reason: LinkReason) {
    (at.links[0].state, at.links[0].reason) = (state, Some(reason));
}

fn take_over(west: &mut Status) {
    assign(west, WEST, HomeState::Open);
    west.map.peers[0].standing = Standing::Fenced;
    west.facts.expected_returns.push(EAST);
    health(west).homes[0].cut_off.push(CutOff { cluster: EAST, at_ms: NOW_MS });
}

fn lose_lease(east: &mut Status) {
    assign(east, EAST, HomeState::Open);
    east.links[0].state = LinkState::Disconnected;
    let (held_ms, absent_voters) = (Some(NOW_MS + 500), vec!["west".into(), "witness".into()]);
    east.facts.lost_leases.push(LostLease { namespace: "jobs".into(), held_ms, absent_voters });
}

fn close_gate(at: &mut Status, gate: Gate, nodes: &[&str]) {
    let gates = at.facts.closed_gates.entry("jobs".into()).or_default();
    gates.insert(gate.name().into(), nodes.iter().map(|it| it.to_string()).collect());
}

fn exceed_limit(at: &mut Status) {
    let mut limit = crate::policy::SizeLimit::new(1 << 30).unwrap();
    limit.exceeded = true;
    at.map.namespaces[0].options.size_limit = Some(limit);
}

/// For each row: its state, the expected answers, and the condition that its cause gives east.
macro_rules! states {
    ($east:ident, $west:ident; $($defect:ident: $answers:literal, $cause:expr;)*) => {{
        // This match fails to compile while a state has no row.
        let row = |defect| {
            let [mut $east, mut $west] = healthy();
            let answers = match defect {
                $(Defect::$defect => { $cause; $answers })*
            };
            (defect, answers, Regions::of([&$east, &$west]).condition_at(EAST, "jobs", NEEDED_MS))
        };
        [$(row(Defect::$defect)),*]
    }};
}

#[test]
fn every_state_of_a_copy_answers_every_question() {
    use LinkReason::SenderRolledBack;
    use Question::*;
    let questions = [Intact, InService, Failover, Switchover, Write, Read, Backup, Survive];
    // One column for each question: `+` is yes, `?` a warning, and `-` no.
    let rows = states! { east, west;
        Absent:      "- + - - - - + -", east.map.namespaces[0].spec.synced = false;
        CutOff:      "- - - - ? - ? -", take_over(&mut west);
        Fenced:      "- - - - ? - ? -", west.map.peers[0].standing = Standing::Fenced;
        Leaderless:  "- - - + - - + -", health(&mut east).leaderless.push(GROUP);
        LostState:   "- - - - - - - -", stop_link(&mut east, LinkState::Refused, SenderRolledBack);
        Incomplete:  "- - - - ? - - -", east.facts.incomplete.push(IncompleteGroup::new(GROUP, false));
        Loading:     "+ - - - - - - -", east.map.namespaces[0].options.from_peers = true;
        Suspect:     "+ + - + ? - - ?", stop_link(&mut east, LinkState::Disconnected, SenderRolledBack);
        Unreported:  "+ + - + - - ? +", east.facts.store_lost = true;
        Stalled:     "+ - - + - + + +", east.facts.stalled.push(GROUP);
        Restoring:   "+ + ? + + ? ? ?", east.facts.restoring.push(GROUP);
        Filling:     "+ + - + + - - ?", health(&mut east).safe_times[0].received_ms = None;
        Behind:      "+ + - + + - ? ?", health(&mut east).safe_times[0].received_ms = Some(1);
        Detached:    "+ + ? + + - ? ?", west.map.peers[0].paused = true;
        Standby:     "+ + + + - + + +", assign(&mut east, WEST, HomeState::ReadOnly);
        Opening:     "+ + + + - + + +", assign(&mut east, EAST, HomeState::Opening);
        NoLease:     "+ + + + - ? ? +", lose_lease(&mut east);
        Unconfirmed: "+ + + + - + + +", east.facts.unconfirmed.push("jobs".into());
        RestoreLocked: "+ + + + - - + +", close_gate(&mut east, Gate::Restore, &["n1"]);
        SplitPaused: "+ + + + ? + + +", close_gate(&mut east, Gate::Split, &["n1"]);
        Unfilled:    "+ + + + ? + + +", close_gate(&mut east, Gate::Refill, &["n1"]);
        NoSpace:     "+ + + + ? + + +", close_gate(&mut east, Gate::Disk, &["n1"]);
        OverLimit:   "+ + + + ? + + +", exceed_limit(&mut east);
        Unreachable: "- - - - - - - -", {
            east.facts.store_lost = true;
            west.links[0].state = LinkState::Disconnected;
        };
        Rewinding:   "- - - - - - ? -", {
            assign(&mut east, WEST, HomeState::ReadOnly);
            east.map.homes[0].discard = Some(Discard { incarnation: Incarnation(2), cut_off_ms: 1 });
        };
    };
    let answers = |condition: &Condition| {
        let is = |question, answer| condition.reasons(question, answer).next().is_some();
        let sign = |it| {
            if is(it, Answer::No) {
                "-"
            } else if is(it, Answer::Warn) {
                "?"
            } else {
                "+"
            }
        };
        questions.map(sign).join(" ")
    };
    for (defect, expected, observed) in rows {
        let mut alone = Condition::default();
        alone.note(defect, true);
        assert!(observed.has(defect), "{defect:?}: {observed:?}");
        assert_eq!([answers(&observed), answers(&alone)], [expected; 2], "{defect:?}");
    }
    assert_eq!(Regions::of(&healthy()).condition_at(EAST, "jobs", NOW_MS), Condition::default());
}

/// What a backup in east warns of or refuses, with west's writes up to `received_ms`.
fn source(received_ms: Option<u64>, change: impl Fn(&mut Status)) -> Vec<Defect> {
    let [mut east, _] = healthy();
    health(&mut east).safe_times[0].received_ms = received_ms;
    change(&mut east);
    let condition = Regions::of([&east]).condition_at(EAST, "jobs", NEEDED_MS);
    condition.reasons(Question::Backup, Answer::Warn).map(|it| it.defect).collect()
}

#[test]
fn a_copy_is_behind_only_beyond_the_limit_and_only_a_peer_that_writes() {
    // The last one is from a peer whose clock is ahead.
    for ms in [NEEDED_MS, NOW_MS, NOW_MS + 20_000] {
        assert_eq!(source(Some(ms), |_| ()), []);
    }
    let old = Some(NEEDED_MS - 1);
    assert_eq!(source(old, |_| ()), [Defect::Behind]);
    assert_eq!(source(old, |it| assign(it, WEST, HomeState::ReadOnly)), [Defect::Behind]);
    for received_ms in [None, old] {
        assert_eq!(source(received_ms, |it| assign(it, EAST, HomeState::Open)), []);
        assert_eq!(source(received_ms, |it| assign(it, ClusterId(3), HomeState::ReadOnly)), []);
        assert_eq!(source(received_ms, |it| it.map.peers[0].standing = Standing::Fenced), []);
        assert_eq!(source(received_ms, |it| health(it).safe_times.clear()), []);
    }
}

#[test]
fn a_first_sync_is_expected_over_a_working_link_or_from_the_home() {
    for state in [LinkState::Live, LinkState::CatchingUp, LinkState::Merging] {
        assert_eq!(source(None, |it| it.links[0].state = state), [Defect::Filling]);
    }
    let cut = |it: &mut Status| it.links[0].state = LinkState::Disconnected;
    assert_eq!(source(None, cut), [Defect::Behind]);
    let standby = |it: &mut Status| {
        cut(it);
        assign(it, WEST, HomeState::ReadOnly);
    };
    assert_eq!(source(None, standby), [Defect::Filling]);
}

#[test]
fn a_cluster_learns_of_its_fence_and_of_its_lost_state_from_its_own_links() {
    let refused = |reason| move |it: &mut Status| stop_link(it, LinkState::Refused, reason);
    let by_text = |it: &mut Status| {
        (it.links[0].state, it.links[0].detail) =
            (LinkState::Disconnected, crate::refusal::fenced());
    };
    assert_eq!(source(Some(NOW_MS), by_text), [Defect::Fenced]);
    assert_eq!(source(Some(NOW_MS), refused(LinkReason::SenderFenced)), [Defect::Fenced]);
    assert_eq!(source(None, by_text), [Defect::Fenced, Defect::Filling]);
    for received_ms in [None, Some(NOW_MS)] {
        assert_eq!(source(received_ms, refused(LinkReason::SenderRolledBack)), [Defect::LostState]);
    }
    assert_eq!(source(Some(NOW_MS), refused(LinkReason::ReceiverRolledBack)), []);
    let of_another_namespace = |it: &mut Status| {
        stop_link(it, LinkState::Refused, LinkReason::SenderRolledBack);
        it.links[0].group = GroupId(2);
    };
    assert_eq!(source(Some(NOW_MS), of_another_namespace), []);
}

#[test]
fn a_home_without_its_lease_has_stopped_writes_and_is_no_second_home() {
    let [mut east, mut west] = healthy();
    lose_lease(&mut east);
    assign(&mut west, EAST, HomeState::ReadOnly);
    let stopped = "Writes to `jobs` have stopped: the home `east` has no lease, and gets no vote \
                   from `west`, `witness`. Bring `west` back.";
    let isolated = stopped.replace("Bring `west`", "Bring `east`");
    assert_eq!(Regions::of([&east, &west]).crises()[0].text, isolated);
    assert_eq!(Regions::of([&east]).crises()[0].text, stopped, "it may have been replaced");

    take_over(&mut west);
    let after = Regions::of([&east, &west]).crises().remove(0);
    assert_eq!((after.kind, after.remedy.command), (CrisisKind::OneCopy, None));
    east.facts.lost_leases.clear();
    assert_eq!(Regions::of([&east, &west]).crises()[0].kind, CrisisKind::TwoHomes);
}

#[test]
fn a_home_is_current_through_the_end_of_its_lease_or_else_its_safe_time() {
    let through = |it: &Status| Regions::of([it]).condition(EAST, "jobs").current_through_ms();
    let [mut east, _] = healthy();
    assert_eq!(through(&east), None);
    lose_lease(&mut east);
    assert_eq!(through(&east), Some(NOW_MS + 500));
    east.facts.lost_leases[0].held_ms = None;
    assert_eq!(through(&east), Some(NOW_MS));
}

#[test]
fn a_wiped_home_that_lacks_its_assignment_accepts_no_writes() {
    let [mut east, mut west] = healthy();
    assign(&mut west, EAST, HomeState::ReadOnly);
    let condition = Regions::of([&east, &west]).condition(EAST, "jobs");
    assert_eq!(condition.obstacle(Question::Write), Some(Defect::Opening));
    east.map.namespaces.clear();
    west.map.peers[0].standing = Standing::Fenced;
    assert_eq!(Regions::of([&east, &west]).crises()[0].kind, CrisisKind::WritesStopped);
}

#[test]
fn a_failover_is_advised_with_the_voter_that_it_needs_and_the_writes_that_it_cuts_off() {
    let [_, mut west] = healthy();
    assign(&mut west, EAST, HomeState::ReadOnly);
    west.links[0].state = LinkState::Disconnected;
    west.facts.absent_voters = vec!["east".into(), "witness".into()];
    west.facts.alone = vec!["jobs".into()];
    assert_eq!(
        Regions::of([&west]).crises()[0].text,
        "Writes to `jobs` have stopped: the home `east` is unreachable, and a failover cuts off the \
         writes that it acknowledged alone. Bring `witness` back, then run `flotilla failover --to \
         west`."
    );
}

#[test]
fn no_failover_is_advised_if_the_lost_clusters_are_the_majority() {
    let [_, mut west] = healthy();
    assign(&mut west, EAST, HomeState::ReadOnly);
    west.links[0].state = LinkState::Disconnected;
    west.map.peers.push(PeerCluster {
        id: ClusterId(3),
        name: "north".into(),
        ..Default::default()
    });
    west.links.push(LinkStatus::new(GROUP, ClusterId(3), LinkState::Disconnected));
    west.facts.absent_voters = vec!["east".into(), "north".into()];
    let advice = |west: &Status| Regions::of([west]).crises()[0].advice().to_owned();
    assert!(advice(&west).contains("failover --to west"), "a manual home needs no lease");
    let policy = crate::api::FailoverPolicy { automatic: true, ..Default::default() };
    west.facts.failover.insert("jobs".into(), policy);
    assert_eq!(advice(&west), "Bring `east` back.");
}

#[test]
fn an_incomplete_home_awaits_its_refill_and_gives_way_only_if_it_has_nothing() {
    let [mut east, mut west] = healthy();
    let advises = |all: &[&Status], end: &str| {
        let text = Regions::of(all.iter().copied()).crises().remove(0).text;
        assert!(text.contains("`west` has an incomplete copy") && text.ends_with(end), "{text}");
    };
    assign(&mut east, WEST, HomeState::ReadOnly);
    assign(&mut west, WEST, HomeState::Opening);
    west.facts.incomplete = vec![IncompleteGroup::new(GROUP, false)];
    advises(&[&east, &west], "Wait.");
    take_over(&mut west);
    health(&mut west).homes[0].state = HomeState::Opening;
    advises(&[&east, &west], "in the manual.");
    west.facts.incomplete[0].emptied = true;
    advises(&[&east, &west], "run `flotilla failover --to east`.");
    advises(&[&west], "Bring `east` back.");
}

#[test]
fn two_incomplete_copies_are_advised_to_fence_a_third_one_that_waits_for_a_whole_copy() {
    let [mut east, mut west] = healthy();
    let mut north = west.clone();
    (north.map.cluster, north.map.name) = (ClusterId(3), "north".into());
    assign(&mut east, EAST, HomeState::Opening);
    for standby in [&mut west, &mut north] {
        assign(standby, EAST, HomeState::ReadOnly);
    }
    for copy in [&mut east, &mut west] {
        copy.facts.incomplete = vec![IncompleteGroup::new(GROUP, false)];
    }
    let action = |all: [&Status; 3]| Regions::of(all).crises()[0].remedy.action.clone();
    assert_eq!(action([&east, &west, &north]), None);
    north.map.homes[0].discard =
        Some(Discard { incarnation: north.map.incarnation, cut_off_ms: 1 });
    let fence_at = |name: &str| Some(Action::FenceAt("north".into(), name.into()));
    assert_eq!(action([&east, &west, &north]), fence_at("east"));

    let mut ahead = east.clone();
    ahead.map.peers.push(PeerCluster { id: north.map.cluster, ..Default::default() });
    health(&mut ahead).homes[0].cut_off.push(CutOff { cluster: north.map.cluster, at_ms: NOW_MS });
    let failback = Some(Action::Failback("north".into()));
    assert_eq!(action([&ahead, &west, &north]), failback, "east does not wait for north");

    let fenced =
        PeerCluster { id: north.map.cluster, standing: Standing::Fenced, ..Default::default() };
    east.map.peers.push(fenced.clone());
    assert_eq!(action([&east, &west, &north]), fence_at("west"));
    west.map.peers.push(fenced);
    assert_eq!(action([&east, &west, &north]), None);
}

#[test]
fn two_clusters_that_have_each_taken_a_home_are_rivals() {
    let [mut east, mut west] = healthy();
    take_over(&mut west);
    assign(&mut east, EAST, HomeState::Open);
    east.map.peers[0].standing = Standing::Fenced;
    add_carts(&mut east, Home { epoch: 3, cluster: EAST });
    add_carts(&mut west, Home { epoch: 2, cluster: WEST });
    health(&mut east).homes[1].cut_off.push(CutOff { cluster: WEST, at_ms: NOW_MS });
    let regions = Regions::of([&east, &west]);
    assert_eq!([EAST, WEST].map(|id| regions.rival(id)), [Some(WEST), Some(EAST)]);
}

#[test]
fn two_clusters_that_the_home_has_cut_off_are_no_rivals() {
    let (north_id, [mut east, mut west]) = (ClusterId(3), healthy());
    let fenced = |id| PeerCluster { id, standing: Standing::Fenced, ..Default::default() };
    take_over(&mut west);
    assign(&mut east, WEST, HomeState::ReadOnly);
    let mut north = east.clone();
    (north.map.cluster, north.map.name) = (north_id, "north".into());
    north.map.peers.push(fenced(EAST));
    east.map.peers.push(fenced(north_id));
    west.map.peers.push(fenced(north_id));
    health(&mut west).homes[0].cut_off.push(CutOff { cluster: north_id, at_ms: 1 });
    let regions = Regions::of([&east, &west, &north]);
    assert!([EAST, north_id].iter().all(|id| regions.cut_off_ms(*id, "jobs").is_some()));
    assert_eq!([EAST, north_id].map(|id| regions.rival(id)), [None; 2]);
}

#[test]
fn writes_survive_once_every_standby_has_them_unless_the_cluster_has_rejoined() {
    let [mut east, _] = healthy();
    assert_eq!(History::of(&east.map, "jobs").risk(&east, "jobs", NOW_MS), None, "no home");
    assign(&mut east, EAST, HomeState::Open);
    let history = History::of(&east.map, "jobs");
    let risk = |east: &Status| history.risk(east, "jobs", NOW_MS);
    assert_eq!(risk(&east), Some(AtRisk::Unconfirmed(vec!["west".into()])));
    health(&mut east).safe_times[0].delivered_ms = Some(NOW_MS);
    assert_eq!(risk(&east), None);
    assign(&mut east, WEST, HomeState::ReadOnly);
    assert_eq!(risk(&east), None, "a switchover");
    east.map.peers[0].standing = Standing::Fenced;
    assert_eq!(risk(&east), Some(AtRisk::NoStandby));
    east.map.incarnation.0 += 1;
    assert_eq!(risk(&east), Some(AtRisk::CutOff));
}

#[test]
fn of_two_restored_copies_the_newer_one_is_advised() {
    let crisis = |change: fn(&mut Status, &mut Status)| {
        let [mut east, mut west] = healthy();
        assign(&mut east, EAST, HomeState::Opening);
        assign(&mut west, EAST, HomeState::ReadOnly);
        for at in [&mut east, &mut west] {
            let cluster = at.map.cluster;
            health(at).homes[0].cut_off.push(CutOff { cluster, at_ms: NOW_MS });
        }
        change(&mut east, &mut west);
        Regions::of([&east, &west]).crises().remove(0)
    };
    let target = |change| crisis(change).remedy.command.unwrap().join(" ");
    fn age(older: &mut Status) {
        health(older).safe_times[0].received_ms = Some(NOW_MS - 60_000);
    }
    // Before the links have compared the logs, the times decide.
    assert_eq!(
        target(|east, west| {
            east.links[0].state = LinkState::Disconnected;
            age(west);
        }),
        "failover --to east --force"
    );
    assert_eq!(
        target(|east, _| {
            east.links[0].state = LinkState::Disconnected;
            age(east);
        }),
        "failover --to west --force"
    );
    let text = crisis(|_, west| age(west)).text;
    assert!(text.contains("`east` 2023-11-14T22:13:20Z, `west` 2023-11-14T22:12:20Z."), "{text}");
    // A home that went on alone has a time that is too early.
    assert_eq!(target(|east, _| age(east)), "failover --to east --force");
    let is_behind = target(|east, west| {
        age(west);
        stop_link(east, LinkState::Refused, LinkReason::SenderRolledBack);
    });
    assert_eq!(is_behind, "failover --to west --force");
}

#[test]
fn an_idle_home_dates_its_copy_by_what_its_standby_has_acknowledged() {
    for (acknowledged_ms, newest) in [(NOW_MS + 5_000, EAST), (NOW_MS - 5_000, WEST)] {
        let [mut east, mut west] = healthy();
        assign(&mut east, EAST, HomeState::Open);
        assign(&mut west, EAST, HomeState::ReadOnly);
        east.links[0].state = LinkState::Disconnected;
        stop_link(&mut west, LinkState::Refused, LinkReason::SenderRolledBack);
        let time = &mut health(&mut east).safe_times[0];
        (time.received_ms, time.delivered_ms) = (Some(NOW_MS - 20_000), Some(acknowledged_ms));
        assert_eq!(Regions::of([&east, &west]).newest_copy(EAST, &[WEST], "jobs"), newest);
    }
}

#[test]
fn after_a_failover_the_loss_leaves_out_a_database_that_is_empty_everywhere() {
    let mut both = healthy();
    for at in &mut both {
        assign(
            at,
            WEST,
            if at.map.cluster == WEST { HomeState::Open } else { HomeState::ReadOnly },
        );
        add_carts(at, at.map.homes[0].home);
        at.map.homes.iter_mut().for_each(|home| home.failed_over_from = Some(EAST));
    }
    let names_carts = |all: &[Status]| Regions::of(all).summary(&[]).loss.text.contains("carts");
    both[1].facts.empty_databases.push("carts".into());
    assert!(names_carts(&both) && names_carts(&both[1..]));
    both[0].facts.empty_databases.push("carts".into());
    assert!(!names_carts(&both));
}
