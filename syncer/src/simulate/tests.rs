use super::*;

/// The histories in which an injected bug must show.
const SEEDS: u64 = 2000;
/// The histories without one. `make calibrate` runs more, and so does `FLOTILLA_SIMULATE_SEEDS=100000`.
const PLAIN_SEEDS: u64 = 400;

fn seeds() -> u64 {
    let seeds = std::env::var("FLOTILLA_SIMULATE_SEEDS").ok();
    seeds.and_then(|seeds| seeds.parse().ok()).unwrap_or(PLAIN_SEEDS)
}

#[test]
fn whatever_happens_clusters_converge_and_clean_up() {
    if let (_, Some((seed, _))) = first_broken(1, seeds(), |seed| run(seed, None)) {
        let (trace, end) = trace(seed, None);
        panic!("seed {seed}:\n{}\n{:?}", trace.join("\n"), end);
    }
}

/// Regression seeds: a fenced cluster changes a key's expiry unseen, and rejoins when only some of
/// the others have collected the expired key. Full syncs must repair the difference.
#[test]
fn clusters_converge_after_a_fenced_cluster_changed_an_expiry() {
    for seed in [67_129, 75_330] {
        let mut world = World::at_some_level(seed, false);
        world.mesh.compares_all = true;
        history(&mut world, None).unwrap();
        if run(seed, None).is_err() {
            let (trace, end) = trace(seed, None);
            panic!("seed {seed}:\n{}\n{:?}", trace.join("\n"), end);
        }
    }
}

#[test]
fn rare_results_of_fenced_writes_have_their_cases() {
    for seed in [12_789, 18_036] {
        assert_eq!(run(seed, None), Ok(()), "seed {seed}");
    }
}

#[test]
fn a_refilled_copy_drops_a_deleted_layer_that_a_late_write_has_continued() {
    assert_eq!(run(18_097, None), Ok(()));
}

#[test]
fn an_expiry_that_returns_with_a_fenced_cluster_is_found() {
    let broken = flaws::with_later(flaws::LaterFlaw::RemovedExpiryRejoins, || run(576, None));
    assert_eq!(broken.unwrap_err().invariant, "equals_model");
}

#[test]
fn a_fenced_clusters_string_may_survive_a_hash_that_has_expired() {
    run(501_230, None).unwrap();
}

#[test]
fn a_refill_that_is_no_overwrite_is_found() {
    let mut seeds = (1..SEEDS).filter(|seed| scripts::deletes_first(*seed));
    let first = || seeds.find_map(|seed| run(seed, None).err());
    let broken = flaws::with_later(flaws::LaterFlaw::MissedDeletesIgnored, first);
    assert_eq!(broken.unwrap().invariant, "plain_rules");
}

#[test]
fn wrong_rules_for_field_expiry_are_found() {
    for flaw in [Flaw::FieldExpiryRestamped, Flaw::FieldExpiryUntombed] {
        let mut seeds = (1..SEEDS).filter(|seed| fields::is_used_by(*seed));
        let older = |seed| history(&mut World::with_older_rules(seed, false), None).is_err();
        assert!(flaws::with(Some(flaw), || seeds.clone().any(older)), "{flaw:?} below level 4");
        let newer = |seed| history(&mut World::new(seed, false), None).is_err();
        assert!(flaws::with(Some(flaw), || seeds.any(newer)), "{flaw:?} is not found");
    }
}

#[test]
fn wrong_rules_for_streams_are_found() {
    for (flaw, invariant) in
        [(Flaw::StreamIdsShared, "id_collision"), (Flaw::GapTaken, "entry_lost")]
    {
        let mut seeds = (1..3 * SEEDS).filter(|seed| streams::is_used_by(*seed));
        let breaks = |seed| run_only(seed, Some(flaw), Some(invariant)).is_err();
        assert!(seeds.any(breaks), "{flaw:?} does not break {invariant}");
    }
}

#[test]
fn a_removed_stream_entry_that_comes_back_is_found() {
    let mut world = World::new(4, false);
    let at = (0, world.group_of(0, flotilla_topology::slot::Slot::of(b"a")));
    world.end_faults();
    let rows_after = |world: &mut World, line| {
        world.command(at, "a", line).unwrap();
        world.settle(SETTLE_ROUNDS).unwrap();
        world.check_streams().unwrap();
        world.clusters[at.0][at.1].state.rows.clone()
    };
    let with_entry = rows_after(&mut world, "XADD a 1-1 x 1");
    rows_after(&mut world, "XDEL a 1-1");
    world.clusters[at.0][at.1].state.rows = with_entry;
    assert_eq!(world.check_streams().unwrap_err().invariant, "entry_back");
}

#[test]
fn a_search_returns_the_lowest_failing_seed() {
    let from_20 = |seed| if seed < 20 { Ok(()) } else { Err(()) };
    assert_eq!(first_broken(10, 10, from_20), (10, None));
    assert_eq!(first_broken(10, 11, from_20), (11, Some((20, ()))));
    assert_eq!(first_broken(10, 1000, from_20).1, Some((20, ())));
}

#[test]
#[should_panic(expected = "no history panics")]
fn a_history_that_panics_has_not_passed() {
    first_broken(1, 10, |seed| if seed == 5 { panic!("on purpose") } else { Ok::<(), ()>(()) });
}
