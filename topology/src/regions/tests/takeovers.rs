//! What an operator is told through a takeover and a return.

use super::{EAST, GROUP, NOW_MS, WEST, assign, health, healthy, lose_lease, stop_link, take_over};
use crate::api::{
    CutOff, FailoverPolicy, HomeState, IncompleteGroup, LinkReason, LinkState, LinkStatus,
    LosslessTakeover, PeerCluster, Standing, Status,
};
use crate::api::{Problem, Topic};
use crate::ids::ClusterId;
use crate::regions::{Action, CrisisKind, NextStep, Regions, Severity, Summary, cap_notices};
use crate::stamp::Hlc;

const NORTH: ClusterId = ClusterId(3);
const RECOVER: &str = "Run `flotilla recover`.";
const WAIT: &str = "Wait for a takeover. If there is none within 30 s, bring `east` back.";

fn summary(all: &[&Status]) -> Summary {
    Regions::of(all.iter().copied()).summary(&[])
}

fn advice(all: &[&Status]) -> String {
    summary(all).next.text
}

fn policy(at: &mut Status) -> &mut FailoverPolicy {
    at.facts.failover.entry("jobs".into()).or_default()
}

/// East is the automatic home, and waits for west.
fn automatic() -> [Status; 2] {
    let [mut east, mut west] = healthy();
    for (at, state) in [(&mut east, HomeState::Open), (&mut west, HomeState::ReadOnly)] {
        assign(at, EAST, state);
        *policy(at) = FailoverPolicy { automatic: true, waits: true, ..Default::default() };
        at.facts.may_rejoin = true;
    }
    east.facts.leased = vec!["jobs".into()];
    [east, west]
}

/// West has taken over without loss. East runs again, and has not begun its return.
fn replaced() -> [Status; 2] {
    let [mut east, mut west] = automatic();
    take_over(&mut west);
    west.map.homes[0].failed_over_from = Some(EAST);
    west.links[0].state = LinkState::Fenced;
    west.facts.leased = std::mem::take(&mut east.facts.leased);
    west.facts.alone = vec!["jobs".into()];
    west.facts.lossless_takeovers =
        vec![LosslessTakeover { namespace: "jobs".into(), from: EAST, policy: 7, started: Hlc(5) }];
    west.facts.cold_starts.insert("jobs".into(), Hlc(5));
    assign(&mut east, WEST, HomeState::ReadOnly);
    stop_link(&mut east, LinkState::Refused, LinkReason::SenderFenced);
    [east, west]
}

#[test]
fn a_replaced_region_may_be_taking_writes_to_what_the_takeover_has_spared() {
    let [_, mut west] = replaced();
    let warns = |west: &Status| summary(&[west]).writes.text.contains("`east` does not report");
    assert!(!warns(&west), "it has lost this home");
    assign(&mut west, EAST, HomeState::ReadOnly);
    assert!(!warns(&west), "it has no lease");
    *policy(&mut west) = FailoverPolicy::default();
    assert!(warns(&west), "a manual home");
    west.map.homes.clear();
    assert!(warns(&west), "no home");
    west.facts.expected_returns.clear();
    assert!(!warns(&west), "an operator has fenced it");
}

#[test]
fn the_summary_says_where_writes_go_and_how_they_are_protected() {
    let [mut east, west] = healthy();
    let it = summary(&[&east, &west]);
    assert_eq!(it.writes.text, "Writes to `jobs` go to `east` and `west`.");
    assert!(it.loss.text.contains("replicate asynchronously"), "{it:?}");
    assert_eq!((it.step, it.loss.level), (NextStep::Nothing, Severity::Ok));
    east.links[0].state = LinkState::Disconnected;
    health(&mut east).leaderless.push(GROUP);
    let it = summary(&[&east, &west]);
    assert!(it.writes.text.starts_with("Some writes to `jobs` fail in `east`."), "{it:?}");
    assert!(it.loss.text.ends_with("they may be only in `east` or `west`."), "{it:?}");

    let [east, west] = automatic();
    let it = summary(&[&east, &west]);
    assert_eq!(it.writes.text, "Writes to `jobs` go to `east`.");
    assert_eq!(it.loss.text, "Writes to `jobs` are acknowledged once two regions have them.");
}

#[test]
fn a_silent_pd_a_lost_store_and_a_saved_file_are_not_passed_over() {
    let [mut east, west] = healthy();
    assert_eq!(Regions::of([&west]).summary(&["east".into()]).step, NextStep::Repair);
    east.facts.cut_off_files = true;
    assert_eq!(summary(&[&east, &west]).loss.level, Severity::Warn);
    east.facts.store_lost = true;
    assert!(advice(&[&east, &west]).starts_with("Restore or rebuild the PD of `east`"));
    assert_eq!(summary(&[&east]).loss.text, "Unknown.");
}

#[test]
fn a_lossless_takeover_leads_the_summary_and_explains_only_its_own_problems() {
    let [_, mut west] = replaced();
    west.problems = ["disk", "fenced", "alone"].map(String::from).into();
    west.facts.region_problems = vec![1, 2];
    west.facts.unheard_voters.insert(EAST);
    let it = summary(&[&west]);
    assert_eq!(
        it.writes.text,
        "`west` took over `jobs` from `east` at 2023-11-14T22:13:20Z, and accepts its writes."
    );
    assert_eq!(
        it.loss.text,
        "The takeover of `jobs` lost no acknowledged write. Recent writes to `jobs` are at risk: \
         they may be only in `west`."
    );
    assert_eq!((it.step, it.next.text.as_str()), (NextStep::Remedy, "Bring `east` back."));
    assert_eq!(it.consequences["west"], [1, 2]);
    west.facts.unheard_voters.insert(ClusterId(9));
    assert!(summary(&[&west]).consequences.is_empty(), "the witness is lost too");
}

#[test]
fn a_clock_jump_comes_before_every_step_that_is_not_urgent() {
    let with_jump = |mut at: Status| {
        let jump = Problem { topic: Topic::Clock, text: "a jump".into(), ..Problem::default() };
        at.problems = at.facts.set_problems(vec![jump]);
        at
    };
    let [_, west] = replaced();
    assert_eq!(advice(&[&west]), "Bring `east` back.");
    assert_eq!(advice(&[&with_jump(west)]), "Fix this in `west`: a jump.");

    let [_, mut standby] = healthy();
    assign(&mut standby, EAST, HomeState::ReadOnly);
    standby.links[0].state = LinkState::Disconnected;
    let urgent = advice(&[&with_jump(standby)]);
    assert!(urgent.contains("`flotilla failover --to west`"), "{urgent}");
}

#[test]
fn no_takeover_is_called_lossless_without_proof() {
    let claims = |change: fn(&mut Status, &mut Status)| {
        let [mut east, mut west] = replaced();
        change(&mut east, &mut west);
        let it = summary(&[&east, &west]);
        it.loss.text.contains("lost no") || it.takeovers.iter().any(|it| it.lossless)
    };
    assert!(claims(|_, _| ()));
    assert!(!claims(|_, west| west.facts.lossless_takeovers.clear()));
    assert!(!claims(|_, west| west.facts.cold_starts.clear()));
    assert!(!claims(|_, west| west.facts.cold_starts = [("jobs".into(), Hlc(6))].into()));
    assert!(!claims(|_, west| west.facts.incomplete.push(IncompleteGroup::new(GROUP, false))));
    assert!(!claims(|_, west| health(west).homes[0].state = HomeState::Opening));
    assert!(!claims(|east, _| east.facts.forced_policies = [("jobs".into(), 8)].into()));
}

#[test]
fn no_failover_is_advised_while_a_takeover_is_possible_or_running() {
    let [_, mut west] = automatic();
    west.links[0].state = LinkState::Disconnected;
    assert_eq!(advice(&[&west]), "If it is lost, run `flotilla failover --to west`.");
    west.facts.protected = vec!["jobs".into()];
    let it = summary(&[&west]);
    assert_eq!((it.step, it.next.text.as_str()), (NextStep::Wait, WAIT));
    assert_eq!(it.writes.level, Severity::Bad);
    let remedy = Regions::of([&west]).crises().remove(0).remedy;
    assert_eq!((remedy.start.as_deref(), remedy.action), (Some("east"), None));

    let [mut isolated, _] = automatic();
    lose_lease(&mut isolated);
    assert_eq!(advice(&[&isolated, &west]), WAIT);

    west.links[0].state = LinkState::Live;
    let early = Regions::of([&west]).summary(&["east".into()]);
    assert_eq!(early.step, NextStep::Wait, "the link has not shown the loss yet");
    assert!(early.next.text.ends_with("30 s, find out why the PD of `east` does not answer."));

    let [east, mut west] = replaced();
    health(&mut west).homes[0].state = HomeState::Opening;
    health(&mut west).homes[0].waits_for = vec![EAST];
    west.problems = vec!["has not opened".into()];
    west.facts.region_problems = vec![0];
    assert!(summary(&[&west]).consequences.is_empty());
    assert_eq!(advice(&[&west]), "Bring `east` back.");
    west.map.peers[0].standing = Standing::Returning;
    assert_eq!(advice(&[&east, &west]), "Wait.");
}

#[test]
fn an_automatic_return_needs_an_operator_only_if_it_is_stuck() {
    let [mut east, mut west] = replaced();
    assert_eq!(advice(&[&east, &west]), "Wait.", "it is about to begin");
    east.facts.unheard_voters.insert(WEST);
    assert_eq!(advice(&[&east, &west]), "Bring `east` back.");
    east.facts.unheard_voters.clear();
    east.facts.stalled.push(GROUP);
    assert_eq!(advice(&[&east, &west]), "Bring `east` back.", "its disk hangs");
    east.facts.stalled.clear();
    east.facts.may_rejoin = false;
    assert_eq!(advice(&[&east, &west]), RECOVER);

    // The new incarnation reopens the groups and the connections.
    (east.facts.may_rejoin, east.facts.rejoining, east.facts.settling) = (true, true, true);
    west.map.peers[0].standing = Standing::Returning;
    west.links[0].state = LinkState::Disconnected;
    health(&mut east).leaderless.push(GROUP);
    assert_eq!(advice(&[&east, &west]), "Wait.");
    health(&mut east).leaderless.clear();
    east.facts.settling = false;
    assert_eq!(advice(&[&east, &west]), "Bring `east` back.", "the link has stayed down");

    // The crisis has ended, but the home still writes alone.
    west.map.peers[0].standing = Standing::Live;
    health(&mut west).homes[0].cut_off.clear();
    west.problems = vec!["alone".into()];
    west.facts.region_problems = vec![0];
    assert_eq!(summary(&[&east, &west]).step, NextStep::Wait);
    east.facts.rejoining = false;
    assert_eq!(summary(&[&east, &west]).step, NextStep::Repair);
}

#[test]
fn a_thawed_home_is_a_second_home_only_if_it_needs_no_lease() {
    let ([mut east, _], [_, west]) = (automatic(), replaced());
    east.facts.settling = true;
    assert_eq!(Regions::of([&east, &west]).crises()[0].kind, CrisisKind::OneCopy);
    assert_eq!(advice(&[&east, &west]), "Wait.");
    policy(&mut east).automatic = false;
    assert_eq!(Regions::of([&east, &west]).crises()[0].kind, CrisisKind::TwoHomes);
    assert!(summary(&[&east, &west]).loss.text.starts_with("The second home's writes to `jobs`"));
}

#[test]
fn a_home_that_is_alone_at_a_cap_is_advised_to_slow_its_writers() {
    let [mut east, west] = automatic();
    east.facts.reached_caps.insert("west".into(), 1_000_000);
    assert_eq!(advice(&[&east, &west]), "Nothing to do.");
    east.facts.alone = vec!["jobs".into()];
    east.problems = vec!["alone".into()];
    let text = advice(&[&east, &west]);
    assert!(text.contains("to `west` is at its bandwidth cap of 8mbit:"), "{text}");
    assert!(text.ends_with("home jobs east --auto --alone-after 2s`."), "{text}");
    let notices = |at: &Status| String::from_iter(cap_notices(&at.cluster, &at.facts));
    assert_eq!(notices(&east), text.trim_end_matches('.').replace("The", "the"));
    policy(&mut east).alone_after_ms = Some(2_000);
    assert_eq!(advice(&[&east, &west]), "Fix this in `east`: alone.");
    assert!(notices(&east).ends_with("until the link has caught up"));
    east.facts.leased.clear();
    assert_eq!(notices(&east), "", "the home is elsewhere");

    let [east, mut west] = replaced();
    west.map.peers[0].standing = Standing::Returning;
    west.facts.reached_caps.insert("east".into(), 1_000_000);
    west.links[0].state = LinkState::Merging;
    assert_eq!(advice(&[&east, &west]), "Wait.");
    west.links[0].state = LinkState::CatchingUp;
    assert!(advice(&[&east, &west]).ends_with("jobs west --auto --alone-after 2s`."));
}

#[test]
fn an_election_does_not_hide_lost_data() {
    let [mut east, west] = automatic();
    east.facts.incomplete.push(IncompleteGroup::new(GROUP, false));
    health(&mut east).leaderless.push(GROUP);
    assert_eq!(summary(&[&east, &west]).loss.level, Severity::Bad);
}

#[test]
fn a_paused_link_is_resumed_before_any_rejoin() {
    let [mut east, west] = replaced();
    east.map.peers[0].paused = true;
    for is_automatic in [true, false] {
        (east.facts.may_rejoin, east.facts.rejoining) = (is_automatic, is_automatic);
        assert_eq!(advice(&[&east, &west]), "Run `flotilla link resume west --cluster east`.");
    }
    east.map.peers[0].paused = false;
    assert_eq!(advice(&[&east, &west]), RECOVER);
}

#[test]
fn a_strict_home_without_its_standby_has_two_choices() {
    let [east, mut west] = replaced();
    west.facts.unconfirmed = vec!["jobs".into()];
    assert_eq!(
        advice(&[&west]),
        "Bring `east` back. To accept writes with one copy from now on, run `flotilla namespace \
         home jobs west --auto --no-strict`."
    );
    let remedy = Regions::of([&west]).crises().remove(0).remedy;
    assert!(remedy.command.is_none() && remedy.alternative.is_some(), "{remedy:?}");
    assert_eq!(advice(&[&east, &west]), "Wait.");

    west.map.namespaces[0].spec.name = "3".into();
    health(&mut west).homes[0].namespace = "3".into();
    west.facts.unconfirmed = vec!["3".into()];
    west.facts.failover.entry("3".into()).or_default().set = Some("0-15".into());
    assert!(advice(&[&west]).ends_with("home 0-15 west --auto --no-strict`."));
}

#[test]
fn an_idle_strict_home_has_stopped_once_its_log_reaches_no_peer() {
    let faults: [fn(&mut Status); 3] = [
        |east| east.links[0].state = LinkState::Disconnected,
        |east| east.map.peers[0].paused = true,
        |east| stop_link(east, LinkState::Refused, LinkReason::ReceiverRolledBack),
    ];
    let has_stopped = |east: &Status| {
        Regions::of([east]).crises().iter().any(|it| it.kind == CrisisKind::WritesStopped)
    };
    for (case, fault) in faults.into_iter().enumerate() {
        let [mut east, _] = automatic();
        fault(&mut east);
        assert!(!has_stopped(&east), "{case}: it goes on alone");
        policy(&mut east).strict = true;
        assert!(has_stopped(&east), "{case}");
        east.facts.reconnecting.insert(WEST);
        assert_eq!(has_stopped(&east), case != 0, "{case}: a reconnect is no fault");
        east.facts.reconnecting.clear();
        east.map.peers.push(PeerCluster { id: NORTH, name: "north".into(), ..Default::default() });
        east.links.push(LinkStatus::new(GROUP, NORTH, LinkState::Live));
        assert!(!has_stopped(&east), "{case}: north confirms");
    }
}

#[test]
fn a_home_that_will_go_on_alone_is_not_called_strict() {
    let [_, mut west] = replaced();
    west.facts.unconfirmed = vec!["jobs".into()];
    policy(&mut west).alone_after_ms = Some(30_000);
    let text = summary(&[&west]).writes.text;
    assert!(text.ends_with("goes on alone after 30 s.") && !text.contains("strict"), "{text}");
}

#[test]
fn a_rejoin_by_command_is_awaited_only_while_it_advances() {
    let [east, mut west] = replaced();
    west.facts.expected_returns.clear();
    assert_eq!(advice(&[&west]), "Bring `east` back, then run `flotilla recover`.");
    west.map.peers[0].standing = Standing::Returning;
    west.links[0].state = LinkState::Merging;
    assert_eq!(advice(&[&east, &west]), "Wait: `east` is rejoining.");
    let remedy = Regions::of([&east, &west]).crises().remove(0).remedy;
    assert_eq!(remedy.action, Some(Action::Failback("east".into())));
    west.links[0].state = LinkState::Refused;
    assert_eq!(advice(&[&east, &west]), RECOVER);
}

/// West died while east was returning, and an operator has failed over to north.
fn failed_over_again() -> [Status; 3] {
    let ([mut east, _], [_, mut west]) = (healthy(), replaced());
    assign(&mut east, NORTH, HomeState::ReadOnly);
    east.map.peers[0].standing = Standing::Fenced;
    health(&mut east).homes[0].cut_off.push(CutOff { cluster: WEST, at_ms: NOW_MS + 1 });
    let mut north = east.clone();
    north.map.cluster = NORTH;
    north.map.name = "north".into();
    health(&mut north).homes[0].state = HomeState::Open;
    let peer = |id, name: &str| PeerCluster { id, name: name.into(), ..Default::default() };
    north.map.peers.push(peer(EAST, "east"));
    east.map.peers.push(peer(NORTH, "north"));
    west.map.peers.push(peer(NORTH, "north"));
    north.map.homes[0].failed_over_from = Some(WEST);
    [east, west, north]
}

#[test]
fn a_running_region_is_not_asked_for_while_a_rejoin_settles() {
    let [east, mut west, mut north] = failed_over_again();
    assign(&mut west, NORTH, HomeState::ReadOnly);
    west.map.peers[0].standing = Standing::Live;
    west.facts.settling = true;
    assert_eq!(advice(&[&east, &west, &north]), RECOVER);
    assert!(advice(&[&west, &north]).starts_with("Bring `east` back"));
    health(&mut west).leaderless.push(GROUP);
    assert_eq!(advice(&[&east, &west, &north]), "Wait.");
    health(&mut west).leaderless.clear();
    north.map.syncers[0].alive = false;
    assert_eq!(advice(&[&east, &west, &north]), "Wait.");
    west.facts.settling = false;
    assert!(advice(&[&east, &west, &north]).starts_with("Bring `north` back"));
}

#[test]
fn of_the_ends_of_a_dead_link_the_returning_one_is_named() {
    let [mut east, mut west] = automatic();
    east.facts.rejoining = true;
    west.links[0].state = LinkState::Disconnected;
    assert_eq!(Regions::of([&east, &west]).to_start(|_| true).as_deref(), Some("east"));
}

#[test]
fn the_loss_names_the_last_failover_and_says_how_it_ended() {
    let [mut east, _, mut north] = failed_over_again();
    let blames = |all: &[&Status]| {
        let text = summary(all).loss.text;
        ["without `east`", "without `west`"].map(|it| text.contains(it))
    };
    health(&mut north).homes[0].cut_off.push(CutOff { cluster: EAST, at_ms: NOW_MS });
    north.map.peers[1].standing = Standing::Fenced;
    assert_eq!(blames(&[&north]), [true, true]);
    north.map.peers[1].standing = Standing::Returning;
    assert_eq!(blames(&[&east, &north]), [false, true]);

    // Before that failover, west is the home, and does not answer.
    for at in [&mut east, &mut north] {
        assign(at, WEST, HomeState::ReadOnly);
        at.map.peers[0].standing = Standing::Live;
    }
    health(&mut north).homes[0].cut_off.push(CutOff { cluster: EAST, at_ms: NOW_MS });
    assert_eq!(blames(&[&east, &north]), [true, false]);
    policy(&mut north).waits = true;
    assert!(summary(&[&east, &north]).loss.text.contains("is unknown until `west` answers."));

    let [east, mut west] = replaced();
    west.map.peers[0].standing = Standing::Live;
    health(&mut west).homes[0].cut_off.clear();
    assert!(summary(&[&east, &west]).loss.text.starts_with("`east` has rejoined after the"));
}

#[test]
fn the_old_view_of_a_fenced_region_accuses_no_other() {
    let [east, mut west, north] = failed_over_again();
    for (standing, home) in [(Standing::Fenced, WEST), (Standing::Returning, NORTH)] {
        assign(&mut west, home, HomeState::Closing);
        health(&mut west).homes[0].cut_off.push(CutOff { cluster: EAST, at_ms: NOW_MS });
        west.map.peers[0].standing = standing;
        let crisis = Regions::of([&east, &west, &north]).crises().remove(0);
        assert_eq!(crisis.kind, CrisisKind::OutOfSync);
        assert_eq!(crisis.remedy.action, Some(Action::Failback("west".into())));
    }
}

#[test]
fn a_link_between_survivors_is_lost_only_after_the_time_for_a_reconnect() {
    let [mut east, mut west] = replaced();
    west.map.peers.push(PeerCluster { id: NORTH, name: "north".into(), ..Default::default() });
    west.links.push(LinkStatus::new(GROUP, NORTH, LinkState::Disconnected));
    let [mut north, _] = automatic();
    north.map.cluster = NORTH;
    north.map.name = "north".into();
    assign(&mut north, WEST, HomeState::ReadOnly);
    health(&mut west).homes[0].state = HomeState::Opening;
    health(&mut west).homes[0].waits_for = vec![EAST, NORTH];
    assert!(summary(&[&west, &north]).writes.text.ends_with("`north`, which is unreachable."));
    west.facts.reconnecting.insert(NORTH);
    assert_eq!(advice(&[&west, &north]), "Bring `east` back.");

    // At the end of the return, a new assignment reopens the streams to all peers.
    assign(&mut west, WEST, HomeState::Open);
    west.map.peers[0].standing = Standing::Live;
    east.facts.rejoining = true;
    west.problems = vec!["disconnected".into()];
    west.facts.region_problems = vec![0];
    assert_eq!(advice(&[&east, &west, &north]), "Wait.");
    west.facts.reconnecting.clear();
    assert_eq!(advice(&[&east, &west, &north]), "Fix this in `west`: disconnected.");
}

#[test]
fn the_problem_of_one_cluster_comes_before_the_link_problem_of_another() {
    let [mut east, mut west] = automatic();
    east.problems = vec!["the link is behind".into()];
    east.facts.region_problems = vec![0];
    west.problems = vec!["upgrade".into()];
    assert_eq!(advice(&[&east, &west]), "Fix this in `west`: upgrade.");
    west.facts.region_problems = vec![0];
    assert_eq!(advice(&[&east, &west]), "Fix this in `east`: the link is behind.");
}

fn report(at: &mut Status, problems: &[(Topic, Option<ClusterId>, &str)]) {
    let typed = problems.iter().map(|&(topic, peer, text)| Problem {
        topic,
        peer,
        text: text.to_owned(),
        ..Problem::default()
    });
    at.problems = at.facts.set_problems(typed.collect());
}

#[test]
fn only_a_problem_in_its_peer_comes_before_a_link_problem() {
    let [mut east, mut west] = automatic();
    report(&mut east, &[(Topic::Local, None, "a certificate expires")]);
    report(&mut west, &[(Topic::Links, Some(NORTH), "the link is behind")]);
    assert_eq!(advice(&[&east, &west]), "Fix this in `west`: the link is behind.");
    report(&mut west, &[(Topic::Links, Some(EAST), "the link is behind")]);
    assert_eq!(advice(&[&east, &west]), "Fix this in `east`: a certificate expires.");
}

#[test]
fn a_lost_region_explains_the_problems_that_name_it_and_none_with_a_third_one() {
    let [_, mut west] = replaced();
    let problems = [(Topic::Links, Some(NORTH), "behind"), (Topic::Regions, Some(EAST), "fenced")];
    report(&mut west, &problems);
    assert_eq!(summary(&[&west]).consequences["west"], [1]);
    west.facts.unheard_voters.insert(ClusterId(9));
    assert_eq!(summary(&[&west]).consequences["west"], [1], "also without the witness");
}

#[test]
fn the_first_signs_of_an_isolated_home_need_no_repair() {
    for troubled in 0..2 {
        let step = |protected: [bool; 2], is_regional: bool, is_unheard: bool| {
            let mut all = automatic();
            for (at, is_protected) in all.iter_mut().zip(protected) {
                at.facts.protected.extend(is_protected.then(|| "jobs".to_owned()));
            }
            all[0].facts.absent_voters.extend(is_unheard.then(|| "west".to_owned()));
            all[troubled].problems = vec!["trouble".into()];
            all[troubled].facts.region_problems.extend(is_regional.then_some(0_usize));
            summary(&[&all[0], &all[1]]).step
        };
        assert_eq!(step([false, true], true, true), NextStep::Wait);
        assert_eq!(step([false, true], true, false), NextStep::Repair);
        assert_eq!(step([false, true], false, true), NextStep::Repair);
        assert_eq!(step([false, false], true, true), NextStep::Repair);
        assert_eq!(step([true, true], true, true), NextStep::Repair);
    }
}

#[test]
fn a_takeover_stays_lossless_after_the_return_while_its_proof_holds() {
    let claims = |change: fn(&mut Status, &mut Status)| {
        let [mut east, mut west] = replaced();
        west.map.peers[0].standing = Standing::Live;
        health(&mut west).homes[0].cut_off.clear();
        west.facts.past_lossless_takeovers = std::mem::take(&mut west.facts.lossless_takeovers);
        change(&mut east, &mut west);
        summary(&[&east, &west]).loss.text.contains("lost no acknowledged write")
    };
    assert!(claims(|_, _| ()));
    assert!(!claims(|_, west| west.facts.past_lossless_takeovers.clear()));
    assert!(!claims(|_, west| west.facts.cold_starts = [("jobs".into(), Hlc(6))].into()));
    assert!(!claims(|east, _| east.facts.forced_policies = [("jobs".into(), 8)].into()));
}

#[test]
fn a_home_whose_own_voter_abstains_asks_for_the_other_region() {
    let [_, mut west] = replaced();
    let (namespace, absent_voters) = ("jobs".into(), vec!["east".into(), "west".into()]);
    west.facts.lost_leases.push(crate::api::LostLease { namespace, held_ms: None, absent_voters });
    assert_eq!(advice(&[&west]), "Bring `east` back.");
}

#[test]
fn a_home_without_a_lease_asks_for_the_voter_that_is_down_and_not_for_a_wiped_one() {
    for (id, name) in [(NORTH, "north"), (ClusterId(9), "witness")] {
        let [mut east, mut west] = automatic();
        let north = PeerCluster { id: NORTH, name: "north".into(), ..Default::default() };
        east.map.peers.extend((id == NORTH).then_some(north));
        lose_lease(&mut east);
        east.facts.leased.clear();
        east.facts.lost_leases[0].absent_voters = vec!["west".into(), name.into()];
        east.facts.unheard_voters.insert(id);
        west.facts.absent_voters = vec!["west".into(), name.into()];
        east.facts.settling = true;
        assert_eq!(advice(&[&east, &west]), format!("Bring `{name}` back."));
        east.facts.unheard_voters.clear();
        assert_eq!(advice(&[&east, &west]), "Wait.");
    }
}

#[test]
fn a_namespace_that_its_home_lacks_may_have_been_dropped_on_purpose() {
    let [mut east, mut west] = healthy();
    assign(&mut west, EAST, HomeState::ReadOnly);
    west.map.homes[0].name = "east".into();
    east.map.namespaces.clear();
    let text = advice(&[&east, &west]);
    assert!(text.starts_with("Run `flotilla namespace create jobs --cluster east"), "{text}");
    assert!(text.ends_with("If it was dropped on purpose, drop it in `west` instead."), "{text}");
}

#[test]
fn a_home_that_waits_for_a_lost_third_region_is_advised_to_fence_it() {
    let north = PeerCluster { id: NORTH, name: "north".into(), ..Default::default() };
    let fence = "Bring `north` back. If it is lost, run `flotilla link fence north --cluster west` \
                 to go on with `east`.";
    let [mut east, mut west] = replaced();
    west.facts.unconfirmed = vec!["jobs".into()];
    [&mut east, &mut west].into_iter().for_each(|it| it.map.peers.push(north.clone()));
    assert_eq!(advice(&[&east, &west]), fence);
    assert!(!advice(&[&west]).contains("link fence"), "no other region runs");

    let [mut east, mut west] = healthy();
    assign(&mut east, WEST, HomeState::ReadOnly);
    assign(&mut west, WEST, HomeState::Opening);
    west.facts.incomplete = vec![IncompleteGroup::new(GROUP, false)];
    [&mut east, &mut west].into_iter().for_each(|it| it.map.peers.push(north.clone()));
    assert_eq!(advice(&[&east, &west]), fence);
}

#[test]
fn a_failover_that_the_groups_have_yet_to_report_is_followed_by_a_failback() {
    let [mut east, mut west] = replaced();
    west.facts.expected_returns.clear();
    health(&mut west).homes[0].cut_off.clear();
    health(&mut east).homes.clear();
    let action = Regions::of([&east, &west]).crises().remove(0).remedy.action;
    assert_eq!(action, Some(Action::Failback("east".into())));
}
