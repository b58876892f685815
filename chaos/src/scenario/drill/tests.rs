use super::check::{Episode, History, Loss, Period, Write};
use super::names::{HOMELESS, Name};
use super::plan::DrillPlan;
use std::collections::BTreeSet;
use std::time::Duration;

/// One write every 100 ms from second 20, with the keys "0", "1" and so on.
fn history(regions: &[Name]) -> History {
    let writes = regions.iter().zip(0..).map(|(&region, counter)| {
        let (key, at) =
            (format!("{counter}"), Duration::from_millis(20_000 + 100 * counter as u64));
        Write {
            region,
            namespace: "default",
            tag: "a",
            key,
            counter,
            sent: at,
            at,
            confirmed: false,
        }
    });
    History { writes: writes.collect(), ..History::default() }
}

fn until(region: Name, second: u64) -> Period {
    Period { region, namespace: None, from: Duration::ZERO, until: Duration::from_secs(second) }
}

fn keys(names: &[&str]) -> BTreeSet<String> {
    names.iter().map(|name| (*name).to_owned()).collect()
}

#[test]
fn plans_are_deterministic_and_cover_all_pairs() {
    assert!((0..200).all(|seed| DrillPlan::of(seed) == DrillPlan::of(seed)));
    let titles: BTreeSet<String> = (1..=52).map(|seed| DrillPlan::of(seed).title).collect();
    assert_eq!(titles.len(), 52);
    assert_eq!(DrillPlan::of(53).title, DrillPlan::of(5).title);
}

#[test]
fn a_plan_destroys_at_most_one_copy_and_then_forces_nothing() {
    for seed in 0..2000 {
        let steps = format!("{:?}", DrillPlan::of(seed).steps);
        let risks = ["Wipe", "Restore", "namespace drop", "--force"];
        assert!(risks.iter().filter(|risk| steps.contains(**risk)).count() <= 1, "{steps}");
        assert!(steps.matches("Wipe").chain(steps.matches("Restore")).count() <= 1, "{steps}");
        assert_eq!(steps.contains("Restore"), steps.starts_with("[Snapshot"), "{steps}");
    }
}

#[test]
fn regions_may_take_turns_only_until_the_grace_period_ends() {
    assert_eq!(history(&["east", "west", "west", "north", "east", "east"]).interleaved(), []);
    let both = history(&["east", "west"].repeat(5));
    let found = |period| History { isolated: vec![period], ..both.clone() }.interleaved().len();
    assert_eq!([until("east", 11), until("east", 9), until("north", 30)].map(found), [0, 1, 1]);
}

#[test]
fn only_one_side_of_a_fork_may_be_kept() {
    let mut history = history(&["east", "west"]);
    assert_eq!(history.forked(&keys(&["0", "1"])), []);
    history.writes[1].counter = 0;
    assert_eq!(history.forked(&keys(&["1"])), []);
    assert_eq!(history.forked(&keys(&["0", "1"])).len(), 1);
}

#[test]
fn a_missing_write_must_be_saved_or_destroyed() {
    let (own, peer) = (until("east", 30), until("west", 30));
    for case @ (confirmed, saved, destroyed, violations) in [
        (false, false, None, 1),
        (false, true, None, 0),
        (true, true, None, 1),
        (false, false, Some(own), 0),
        (true, false, Some(own), 1),
        (false, false, Some(until("east", 19)), 1),
        (false, false, Some(Period { namespace: Some("jobs"), ..own }), 1),
        (false, false, Some(peer), 1),
        (true, true, Some(peer), 0),
    ] {
        let mut history = History { destroyed: Vec::from_iter(destroyed), ..history(&["east"]) };
        history.writes[0].confirmed = confirmed;
        let saved = keys(if saved { &["0"] } else { &[] });
        assert_eq!(history.lost(&keys(&[]), &saved).len(), violations, "{case:?}");
        assert_eq!(history.lost(&keys(&["0"]), &saved), []);
    }
}

#[test]
fn only_values_to_apply_in_finished_cut_off_files_count_as_saved() {
    let dir = tempfile::tempdir().unwrap();
    for (suffix, op) in [("", "put"), (".1", "put"), (".2", "delete"), (".3.partial", "put")] {
        let record = serde_json::json!({ "key": format!("k{suffix}"), "op": op }).to_string();
        std::fs::write(dir.path().join(format!("cut-off-east.jsonl{suffix}")), record).unwrap();
    }
    let unacknowledged = r#"{"key": "u", "op": "put", "acknowledged": false}"#;
    std::fs::write(dir.path().join("cut-off-west.jsonl"), unacknowledged).unwrap();
    let files = crate::model::cut_off::files(&[dir.path()]).unwrap();
    assert_eq!(super::cut_off_keys(&files).unwrap(), keys(&["k", "k.1"]));
}

#[test]
fn a_partial_backup_is_excused_only_until_its_region_can_know_of_the_loss() {
    let isolated = vec![until("east", 30), until("west", 30)];
    let history = History { isolated, destroyed: vec![until("east", 25)], ..History::default() };
    let excused = |(region, second)| {
        let during = Duration::from_secs(second)..Duration::from_secs(second + 1);
        history.is_unaware_of_loss(region, "default", during)
    };
    let runs = [("east", 20), ("east", 39), ("east", 41), ("west", 39)];
    assert_eq!(runs.map(excused), [false, true, false, false]);
}

#[test]
fn automatic_plans_cover_every_loss_with_every_event_and_run_no_repair() {
    let titles: BTreeSet<String> = (1..=70).map(|seed| DrillPlan::automatic(seed).title).collect();
    assert_eq!(titles.len(), 70);
    for steps in (0..200).map(|seed| format!("{:?}", DrillPlan::automatic(seed).steps)) {
        assert!(!steps.contains("failover") && !steps.contains("rejoin"), "{steps}");
    }
}

#[test]
fn after_a_takeover_no_other_region_may_acknowledge_a_later_write() {
    let loss = Loss { from: Duration::ZERO, until: Duration::from_secs(30) };
    let lost = |regions: &[Name]| History { losses: vec![loss], ..history(regions) };
    assert_eq!(lost(&["east", "west", "west"]).overlapping(), []);
    assert_eq!(lost(&["east", "west", "north"]).overlapping().len(), 1);
    let mut late = lost(&["east", "west", "east"]);
    assert_eq!(late.overlapping().len(), 1);
    assert_eq!(late.lost_despite_waiting(&keys(&["0", "1"])).len(), 1);
    let wiped = History { destroyed: vec![until("east", 20)], ..late.clone() };
    assert!(wiped.overlapping().is_empty() && wiped.lost_despite_waiting(&keys(&["1"])).is_empty());
    // Only the reply was late.
    late.writes[2].sent = late.writes[0].sent;
    assert_eq!(late.overlapping(), []);
}

#[test]
fn consecutive_seeds_cover_every_kind_of_damage() {
    let titles: BTreeSet<String> = (0..13).map(|seed| DrillPlan::damaged(seed).title).collect();
    assert_eq!(titles.len(), 13);
    assert_eq!(DrillPlan::damaged(15).title, r#"Restored("east")"#);
    assert!(DrillPlan::damaged(u64::MAX).has_damage() && !DrillPlan::automatic(1).has_damage());
}

#[test]
fn a_counter_may_be_lower_only_in_a_concurrent_write() {
    let mut history = history(&["east", "east", "west"]);
    assert!(history.went_back().is_none());
    history.writes[1].counter = 3;
    assert!(history.went_back().is_some());
    history.writes[2].sent = history.writes[1].sent;
    assert!(history.went_back().is_none());
}

#[test]
fn every_region_may_write_without_a_home_but_nothing_may_be_lost() {
    let mut history = history(&["east", "west"].repeat(5));
    for write in &mut history.writes {
        (write.namespace, write.counter) = (HOMELESS, 1);
    }
    let kept = keys(&["0", "1"]);
    assert!(history.interleaved().is_empty() && history.forked(&kept).is_empty());
    assert!(history.went_back().is_none());
    assert_eq!(history.lost(&kept, &keys(&[])).len(), 8);
}

#[test]
fn commands_in_problems_are_followed_unless_they_are_a_last_resort() {
    let problems = [
        "`north` is unreachable: wait, or run `flotilla link fence north --cluster west`",
        "start it; if it is permanently lost, run `flotilla member remove west-syncer`",
        "`flotilla lag --watch`, `flotilla link add NAME`, `flotilla failover --to west --force`",
    ];
    let status = serde_json::json!({ "clusters": [{ "problems": problems }] });
    assert_eq!(super::remedies::commands_in_problems(&status), ["link fence north --cluster west"]);
}

#[test]
fn only_writes_that_no_intact_copy_had_may_vanish_with_a_damaged_one() {
    let unreplicated = Some(Period { until: Duration::from_millis(20_250), ..until("west", 0) });
    let mut history = History { unreplicated, ..history(&["east", "west", "west", "west"]) };
    history.writes[1].confirmed = true;
    let (none, needed) = (keys(&[]), keys(&["0", "1", "3"]));
    assert_eq!(history.lost(&none, &none).len(), 3);
    assert_eq!(history.lost(&needed, &none), []);
    assert_eq!(history.lost_despite_waiting(&needed), []);
}

fn episode(from: u64, until: u64, is_compound: bool) -> Episode {
    Episode { from: Duration::from_secs(from), until: Duration::from_secs(until), is_compound }
}

#[test]
fn only_several_faults_at_once_may_cut_off_a_write_that_waited() {
    let restored = Period { from: Duration::from_secs(10), ..until("west", 45) };
    for case @ (episode, destroyed, violations) in [
        (episode(15, 30, true), None, 0),
        (episode(15, 30, false), None, 1),
        (episode(5, 15, true), None, 1),
        (episode(40, 50, true), None, 1),
        (episode(40, 50, true), Some(restored), 0),
        (episode(40, 50, false), Some(restored), 1),
        (episode(40, 50, true), Some(until("west", 45)), 1),
        (episode(15, 30, false), Some(until("east", 16)), 0),
        (episode(5, 15, false), Some(until("east", 10)), 1),
    ] {
        let (episodes, destroyed) = (vec![episode], Vec::from_iter(destroyed));
        let history = History { episodes, destroyed, ..history(&["east"]) };
        assert_eq!(history.lost_despite_waiting(&keys(&[])).len(), violations, "{case:?}");
    }
}

#[test]
fn no_number_of_wipes_excuses_the_loss_of_a_confirmed_write() {
    let (destroyed, episodes) =
        (vec![until("east", 30), until("west", 60)], vec![episode(15, 70, true)]);
    let mut history = History { destroyed, episodes, ..history(&["east", "west", "north"]) };
    assert_eq!(history.lost(&keys(&[]), &keys(&[])).len(), 1);
    history.writes.iter_mut().for_each(|it| it.confirmed = true);
    assert_eq!(history.lost(&keys(&[]), &keys(&[])).len(), 3);
}

#[test]
fn a_wipe_excuses_no_write_of_an_earlier_episode() {
    let lost = |episodes| {
        let history =
            History { episodes, destroyed: vec![until("east", 45)], ..history(&["east"]) };
        history.lost(&keys(&[]), &keys(&[])).len()
    };
    assert_eq!(lost(vec![episode(15, 50, true)]), 0);
    assert_eq!(lost(vec![episode(15, 30, true), episode(40, 50, false)]), 1);
}

#[test]
fn force_is_allowed_only_after_a_wipe_beside_another_fault() {
    let allows = |episode| {
        let (episodes, destroyed) = (vec![episode], vec![until("east", 20)]);
        History { episodes, destroyed, ..History::default() }.may_need_force()
    };
    let episodes = [episode(15, 30, true), episode(15, 30, false), episode(25, 30, true)];
    assert_eq!(episodes.map(allows), [true, false, false]);
}

#[test]
fn a_better_copy_may_be_passed_over_only_if_its_writes_are_kept() {
    let line = "failover --to west --force".to_owned();
    let passed = super::check::PassedOver { line, region: "east", keys: keys(&["1", "2"]) };
    let history = History { passed_over: vec![passed], ..History::default() };
    assert!(history.cut_off_needlessly(&keys(&["0", "1", "2"])).is_empty());
    assert!(
        history.cut_off_needlessly(&keys(&["0", "1"]))[0].what.contains("1 writes that east had")
    );
}
