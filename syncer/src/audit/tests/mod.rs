//! Random cluster histories, in which the audit must raise no false alarm and must find real
//! divergence.

mod world;

use super::pass::{Next, Pass, Request, SamplePair, SlotVerdict, rotated};
use crate::wire::audit::Part;
use flotilla_group::inspect::digest::DigestSample;
use flotilla_topology::ids::ClusterId;
use flotilla_topology::slot::{Slot, SlotRange};
use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use world::{KEYS, ModelBug, SLOTS, World};

const HISTORIES: u64 = 120;
/// The most steps that one pass may take.
const STEPS_MAX: usize = 200_000;

fn slots() -> SlotRange {
    SlotRange { first: Slot(0), last: Slot(SLOTS - 1) }
}

/// Samples clusters 1 and 2, one after the other, while the model keeps running.
fn ask(world: &mut World, random: &mut StdRng, request: &Request) -> SamplePair {
    let at_ms = world.wall_ms(0);
    let ours_first = random.random_bool(0.5);
    let (mut ours, mut theirs) = (Vec::new(), Vec::new());
    for ours_now in [ours_first, !ours_first] {
        for _ in 0..random.random_range(0..20) {
            world.step(random);
        }
        if ours_now {
            ours = world.sample(0, at_ms, &request.cells);
        } else {
            theirs = world.sample(1, at_ms, &request.cells);
        }
    }
    SamplePair { at_ms, ours, theirs }
}

/// Walks over all slots once.
fn pass(world: &mut World, random: &mut StdRng) -> BTreeMap<Slot, SlotVerdict> {
    let base = Instant::now();
    let start = world.now_ms;
    let now = |world: &World| base + Duration::from_millis(world.now_ms - start);
    let ids = (world.id(0), world.id(1));
    let mut pass = Pass::new(ids, [slots()], random.random(), base);
    let mut found = BTreeMap::new();
    for _ in 0..STEPS_MAX {
        match pass.next(now(world)) {
            Next::Done => return found,
            Next::Wait(at) => {
                while now(world) < at {
                    world.step(random);
                }
            }
            Next::Ask(request) => {
                let pair = ask(world, random, &request);
                let took = Duration::from_millis(random.random_range(1..10));
                let decided = pass.answered(&request, &pair, took, now(world)).unwrap();
                for (slot, verdict) in decided {
                    assert_eq!(found.insert(slot, verdict), None, "slot {slot} was decided");
                }
            }
        }
    }
    panic!("a pass does not end: {found:?}");
}

fn different(found: &BTreeMap<Slot, SlotVerdict>) -> Vec<Slot> {
    let different = found.iter().filter(|(_, found)| **found == SlotVerdict::Different);
    different.map(|(slot, _)| *slot).collect()
}

/// Generates a history from the seed, and runs a pass while it continues.
fn history(seed: u64, bug: ModelBug) -> (World, StdRng, BTreeMap<Slot, SlotVerdict>) {
    let mut random = StdRng::seed_from_u64(seed);
    let mut world = World::new(&mut random, bug);
    for _ in 0..random.random_range(0..2000) {
        world.step(&mut random);
    }
    let found = pass(&mut world, &mut random);
    (world, random, found)
}

/// With deletes, expiries, garbage collection, third clusters, clock skew, long delays and hot
/// keys, in-flight writes are never reported as a difference. Once writes stop, all slots are
/// equal.
#[test]
fn in_flight_writes_are_never_reported_as_a_difference() {
    let mut undecided = 0;
    for seed in 0..HISTORIES {
        let (mut world, mut random, found) = history(seed, ModelBug::None);
        assert_eq!(found.len(), usize::from(SLOTS), "seed {seed}: every slot is decided");
        assert_eq!(different(&found), [], "seed {seed}");
        undecided += found.values().filter(|found| **found == SlotVerdict::Undecided).count();
        world.quiet = true;
        let found = pass(&mut world, &mut random);
        assert!(found.values().all(|found| *found == SlotVerdict::Equal), "seed {seed}: {found:?}");
    }
    // Only a few slots may be too hot to decide.
    let slots = HISTORIES as usize * usize::from(SLOTS);
    assert!(undecided < slots / 4, "{undecided} of {slots} slots were undecided");
}

/// Shows that the histories detect a wrong rule: ignoring hidden rows, or overstating the version
/// vectors, causes false alarms.
#[test]
fn without_a_part_of_the_rule_there_are_false_alarms() {
    for bug in [ModelBug::VisibleOnly, ModelBug::VectorsAhead] {
        let alarms = (0..600).any(|seed| !different(&history(seed, bug).2).is_empty());
        assert!(alarms, "no history needs {bug:?}");
    }
}

/// An effect is lost on its way. Other keys of its slot are written all the time.
#[test]
fn a_lost_effect_is_found() {
    for seed in 0..100 {
        let mut random = StdRng::seed_from_u64(seed);
        let mut world = World::new(&mut random, ModelBug::None);
        for _ in 0..500 {
            world.step(&mut random);
        }
        // The key is not written again after it is lost.
        let key = random.random_range(0..KEYS);
        let side = random.random_range(0..2);
        world.lose(key, side);
        let slot = world::slot_of(key);
        for _ in 0..200 {
            world.step(&mut random);
        }
        let found = pass(&mut world, &mut random);
        assert_eq!(different(&found), [slot], "seed {seed}: {found:?}");
    }
}

/// No difference is reported while one side cannot receive the other's writes.
#[test]
fn a_link_that_is_cut_gives_no_verdict() {
    let mut undecided = 0;
    for seed in 0..20 {
        let mut random = StdRng::seed_from_u64(seed);
        let mut world = World::new(&mut random, ModelBug::None);
        world.cut = true;
        for _ in 0..500 {
            world.step(&mut random);
        }
        world.still = true;
        let found = pass(&mut world, &mut random);
        assert_eq!(different(&found), [], "seed {seed}");
        undecided += found.values().filter(|found| **found == SlotVerdict::Undecided).count();
    }
    assert!(undecided > 0, "some writes must be in flight");
}

/// A sample is unusable if a side may lack writes below its watermarks, or tracks other clusters.
#[test]
fn unusable_samples_are_rejected() {
    let mut random = StdRng::seed_from_u64(1);
    let mut world = World::new(&mut random, ModelBug::None);
    let (now, clusters) = (Instant::now(), (world.id(0), world.id(1)));
    let begun = || Pass::new(clusters, [slots()], 1, now);
    let Next::Ask(request) = begun().next(now) else { panic!("a pass starts with a request") };
    let pair = ask(&mut world, &mut random, &request);
    let refused = |change: &dyn Fn(&mut SamplePair)| {
        let mut pair = pair.clone();
        change(&mut pair);
        begun().answered(&request, &pair, Duration::ZERO, now).unwrap_err()
    };
    let unsettled = |pair: &mut SamplePair| {
        pair.theirs[0].sample.unsettled = Some("reconciling".to_owned());
    };
    assert!(refused(&unsettled).contains("reconciling"));
    let others = |pair: &mut SamplePair| {
        pair.theirs[0].sample.live.insert(ClusterId(9));
    };
    assert!(refused(&others).contains("the same clusters"));
    let nobody = |pair: &mut SamplePair| pair.theirs.clear();
    assert!(refused(&nobody).contains("has no group"));
}

/// Stripes grow while they hold few rows, and each pause is nine times as long as the sample before
/// it.
#[test]
fn sparse_stripes_grow_and_samples_are_paced() {
    let now = Instant::now();
    let mut pass = Pass::new((ClusterId(1), ClusterId(2)), [SlotRange::ALL], 1, now);
    let empty = |other| {
        let sample = DigestSample { live: [ClusterId(other)].into(), ..DigestSample::default() };
        vec![Part { slots: SlotRange::ALL, sample }]
    };
    let pair = SamplePair { at_ms: 1, ours: empty(2), theirs: empty(1) };
    let (mut at, mut widths, mut slots) = (now, Vec::new(), 0);
    loop {
        let request = match pass.next(at) {
            Next::Ask(request) => request,
            Next::Wait(until) => {
                assert_eq!(until - at, Duration::from_millis(900));
                at = until;
                continue;
            }
            Next::Done => break,
        };
        let range = request.cells.slots;
        widths.push(range.last.0 - range.first.0 + 1);
        slots += pass.answered(&request, &pair, Duration::from_millis(100), at).unwrap().len();
    }
    assert_eq!(slots, 16_384);
    assert_eq!(widths[..7], [1, 8, 64, 512, 2048, 2048, 2048]);
}

/// Here, requests for more than 20 slots time out.
#[test]
fn a_pass_from_any_slot_covers_each_slot_once_despite_timeouts() {
    let all = SlotRange { first: Slot(100), last: Slot(399) };
    let empty = |other| {
        let sample = DigestSample { live: [ClusterId(other)].into(), ..DigestSample::default() };
        vec![Part { slots: all, sample }]
    };
    let (pair, now) = (SamplePair { at_ms: 1, ours: empty(2), theirs: empty(1) }, Instant::now());
    for (start, first) in [(100, 100), (101, 101), (250, 250), (399, 399), (400, 100)] {
        let mut pass = Pass::new((ClusterId(1), ClusterId(2)), rotated(all, Slot(start)), 1, now);
        let mut decided = Vec::new();
        for _ in 0..1000 {
            let Next::Ask(request) = pass.next(now) else { break };
            let slots = request.cells.slots;
            assert_eq!(pass.position(), Some(slots.first));
            if slots.last.0 - slots.first.0 >= 20 {
                pass.failed();
                continue;
            }
            let found = pass.answered(&request, &pair, Duration::ZERO, now).unwrap();
            decided.extend(found.into_iter().map(|(slot, _)| slot.0));
        }
        assert_eq!(pass.next(now), Next::Done);
        assert_eq!(decided, (first..400).chain(100..first).collect::<Vec<_>>());
    }
}
