//! The model accepts the legal outcomes and refuses the wrong ones.

use super::choice::Change;
use super::namespace::{CONFLICTS_MAX, Model, WRITES_MAX};
use super::pair::Region;
use super::value::{Action, Expiry, Op, State, Type, after};
use super::{Comparison, Exemption, Mode, Port, cut_off};
use crate::checkers::exactly_once::Outcome;
use std::collections::BTreeSet;

const EAST: Region = 0;
const WEST: Region = 1;
const NORTH: Region = 2;
const ACKNOWLEDGED: Outcome = Outcome::Acknowledged(0);
const LATER: Expiry = Expiry::At(1 << 50);

/// A model of three regions, with a clock.
struct Run {
    model: Model,
    now_ms: u64,
}

impl Run {
    fn new(seed: u64, mode: Mode) -> Run {
        let regions = ["east", "west", "north"].map(str::to_owned).to_vec();
        Run { model: Model::new(seed, "m", regions, mode, 0), now_ms: 0 }
    }

    /// One pair, whose first write every region has.
    fn with(mode: Mode, actions: &[Action]) -> Run {
        let mut run = Run::new(0, mode);
        run.model.add_pair();
        run.write(EAST, actions, ACKNOWLEDGED);
        run.show(WEST, 1);
        run.show(NORTH, 1);
        run
    }

    fn tick(&mut self) -> u64 {
        self.now_ms += 1;
        self.now_ms
    }

    fn write(&mut self, region: Region, actions: &[Action], outcome: Outcome) {
        let now_ms = self.tick();
        self.model.pairs[0].send(Change { ops: ops(actions), merges: false }, region, now_ms);
        self.model.finish(0, outcome, now_ms);
    }

    fn state(&self, writes: usize) -> State {
        self.model.pairs[0].state(writes).clone()
    }

    fn show(&mut self, region: Region, writes: usize) -> Option<usize> {
        let (state, now_ms) = (self.state(writes), self.tick());
        self.model.observe((0, region), &state, now_ms..=now_ms)
    }

    fn wipe(&mut self, region: Region) {
        let now_ms = self.tick();
        self.model.lose(region, 0..=now_ms);
    }

    fn compare(&self, states: &[State], skipped: &[&str]) -> Comparison {
        let skipped = skipped.iter().map(|it| (*it).to_owned()).collect();
        self.model.compare(&vec![states.to_vec(); 3], &skipped)
    }

    /// The exemptions that a state needs, or `None` if it is wrong.
    fn judge(&self, state: &State, skipped: &[&str]) -> Option<Vec<Exemption>> {
        let result = self.compare(std::slice::from_ref(state), skipped);
        result.violations.is_empty().then(|| result.exempt.into_keys().collect())
    }

    /// Seeded writes in east, each on the latest state. Returns the commands.
    fn load(&mut self, writes: usize) -> Vec<Vec<String>> {
        let mut all = Vec::new();
        for number in 1..=writes {
            let (pair, now_ms) = (self.model.pick().unwrap(), self.tick());
            let progress = self.model.pairs[pair].writes.len();
            all.extend(self.model.begin((pair, EAST), (progress, Port::Plain), now_ms).unwrap());
            self.model.finish(pair, ACKNOWLEDGED, now_ms);
            if number % 100 == 0 {
                self.model.end_phase();
            }
        }
        all
    }

    fn latest(&self) -> Vec<State> {
        self.model.pairs.iter().map(|pair| pair.state(pair.writes.len()).clone()).collect()
    }
}

fn ops(actions: &[Action]) -> Vec<Op> {
    actions.iter().map(|action| Op { key: 0, action: action.clone() }).collect()
}

fn state_of(actions: &[Action]) -> State {
    after(&ops(actions), &[None, None])
}

fn put(ty: Type, name: &str) -> Action {
    Action::Put(ty, name.to_owned(), String::new())
}

fn add(amount: u64) -> Action {
    Action::Increment(Type::String, String::new(), 4 * amount)
}

const EXACT: Option<Vec<Exemption>> = Some(Vec::new());

#[test]
fn an_old_expiry_that_is_back_is_wrong() {
    let emptied = [Action::Pop(Type::List), put(Type::List, "y")];
    let replaced = [Action::Delete, put(Type::List, "y")];
    for removal in [&[Action::Expire(Expiry::Never)][..], &emptied, &replaced] {
        let mut run = Run::with(Mode::Home, &[put(Type::List, "x"), Action::Expire(LATER)]);
        run.write(EAST, removal, ACKNOWLEDGED);
        let right = run.state(2);
        assert_eq!(right[0].as_ref().unwrap().expires_ms, None);
        assert_eq!(run.judge(&right, &[]), EXACT);
        assert_eq!(run.judge(&after(&ops(&[Action::Expire(LATER)]), &right), &[]), None);
        assert_eq!(run.judge(&[None, None], &[]), None);
    }
}

#[test]
fn a_removed_member_that_is_back_is_wrong() {
    let mut run = Run::with(Mode::Home, &[put(Type::Set, "ann"), put(Type::Set, "bob")]);
    run.write(WEST, &[Action::Remove(Type::Set, "bob".into())], ACKNOWLEDGED);
    assert_eq!(run.judge(&state_of(&[put(Type::Set, "ann")]), &[]), EXACT);
    assert_eq!(run.judge(&run.state(1), &[]), None);
}

#[test]
fn a_job_is_in_one_list_even_if_its_move_has_an_unknown_outcome() {
    for outcome in [ACKNOWLEDGED, Outcome::Unknown] {
        let mut run = Run::with(Mode::Home, &[put(Type::List, "job")]);
        run.write(EAST, &[Action::MoveFirst], outcome);
        let ([todo, _], [_, done]) = (run.state(1), run.state(2));
        assert_eq!(run.judge(&[None, done.clone()], &[]), EXACT);
        assert_eq!(run.judge(&[todo.clone(), None], &[]).is_some(), outcome == Outcome::Unknown);
        assert_eq!(run.judge(&[todo, done], &[]), None);
        assert_eq!(run.judge(&[None, None], &[]), None);
    }
}

#[test]
fn a_write_counts_as_often_as_its_outcome_says() {
    let mut run = Run::with(Mode::Home, &[add(1)]);
    run.write(EAST, &[add(2)], ACKNOWLEDGED);
    run.write(WEST, &[add(4)], Outcome::Refused);
    run.write(EAST, &[add(8)], Outcome::Unknown);
    let allowed = (0..32).filter(|sum| run.judge(&state_of(&[add(*sum)]), &[]).is_some());
    assert_eq!(Vec::from_iter(allowed), [3, 11]);
    assert_eq!(run.model.begin((0, EAST), (3, Port::Plain), 9), None, "the pair is retired");
}

#[test]
fn regions_must_agree_on_an_unknown_outcome() {
    let mut run = Run::with(Mode::Home, &[add(1)]);
    run.write(EAST, &[add(2)], Outcome::Unknown);
    let seen = [1, 1, 2].map(|writes| vec![run.state(writes)]);
    let violations = run.model.compare(&seen, &BTreeSet::new()).violations;
    assert!(violations[0].what.contains("north has [Some(String [3]), None]"), "{violations:?}");
}

#[test]
fn a_wipe_excuses_only_the_writes_that_no_other_region_has_shown() {
    let mut run = Run::with(Mode::Home, &[add(1)]);
    run.write(EAST, &[add(2)], ACKNOWLEDGED);
    run.write(EAST, &[add(4)], ACKNOWLEDGED);
    run.show(NORTH, 2);
    run.wipe(EAST);
    assert_eq!(run.judge(&run.state(3), &[]), EXACT);
    assert_eq!(run.judge(&run.state(2), &[]), Some(vec![Exemption::Destroyed]));
    assert_eq!(run.judge(&run.state(1), &[]), None, "north had the second write");
    run.wipe(NORTH);
    assert_eq!(run.judge(&run.state(1), &[]), Some(vec![Exemption::Destroyed]));
    assert_eq!(run.judge(&run.state(0), &[]), None, "west has the first write");
}

#[test]
fn a_wipe_after_a_recovery_does_not_excuse_what_the_cut_off_file_lacks() {
    let mut run = Run::with(Mode::Home, &[add(1)]);
    run.write(WEST, &[add(2)], ACKNOWLEDGED);
    run.model.secure(run.now_ms);
    run.write(WEST, &[add(4)], ACKNOWLEDGED);
    run.wipe(WEST);
    assert_eq!(run.judge(&run.state(2), &[]), Some(vec![Exemption::Destroyed]));
    assert_eq!(run.judge(&run.state(1), &[]), None);
}

#[test]
fn old_disks_keep_the_writes_before_their_snapshot() {
    let mut run = Run::with(Mode::Home, &[add(1)]);
    run.write(EAST, &[add(2)], ACKNOWLEDGED);
    let snapshot = run.tick();
    run.write(EAST, &[add(4)], ACKNOWLEDGED);
    let sent = run.tick();
    run.model.lose(EAST, snapshot..=sent + 1);
    // This reply was on its way during the restore.
    run.model.observe((0, EAST), &run.state(3), sent..=sent + 2);
    assert_eq!(run.judge(&run.state(2), &[]), Some(vec![Exemption::Destroyed]));
    assert_eq!(run.judge(&run.state(1), &[]), None);
}

#[test]
fn an_empty_region_is_no_evidence_of_a_delete() {
    let mut run = Run::with(Mode::Home, &[add(1)]);
    run.write(EAST, &[Action::Delete], ACKNOWLEDGED);
    run.wipe(WEST);
    assert_eq!((run.show(WEST, 2), run.show(NORTH, 2)), (Some(0), Some(2)));
}

#[test]
fn a_skipped_key_may_lack_only_its_own_unreplicated_writes() {
    let mut run = Run::with(Mode::Home, &[put(Type::List, "x"), put(Type::List, "y")]);
    run.write(EAST, &[Action::MoveFirst], ACKNOWLEDGED);
    let both = ["{m:0}:a", "{m:0}:b"];
    assert_eq!(run.judge(&run.state(1), &both), Some(vec![Exemption::Skipped]));
    assert_eq!(run.judge(&run.state(1), &both[..1]), None, "the second key is not named");
    assert_eq!(run.judge(&run.state(0), &both), None, "every region had the first write");
    assert_eq!(run.judge(&state_of(&[put(Type::List, "z")]), &both), None);
}

#[test]
fn a_mutual_fence_excuses_only_unreplicated_removals_without_a_home() {
    let judge = |mode, action: Action, is_replicated| {
        let mut run = Run::with(mode, &[add(1)]);
        run.write(WEST, &[action], ACKNOWLEDGED);
        run.model.fence_each_other(WEST);
        if is_replicated {
            run.show(EAST, 2);
            run.show(NORTH, 2);
        }
        run.judge(&run.state(1), &[])
    };
    assert_eq!(judge(Mode::NoHome, Action::Delete, false), Some(vec![Exemption::CollectedDelete]));
    assert_eq!(judge(Mode::NoHome, Action::Delete, true), None);
    assert_eq!(judge(Mode::NoHome, add(2), false), None);
    assert_eq!(judge(Mode::Home, Action::Delete, false), None);
}

#[test]
fn a_key_that_reappears_lacks_the_unreplicated_writes_before_its_removal_but_not_those_after() {
    let judge = |actions: [Action; 2]| {
        let mut run = Run::with(Mode::NoHome, &[add(1)]);
        actions.into_iter().for_each(|action| run.write(WEST, &[action], ACKNOWLEDGED));
        run.model.fence_each_other(WEST);
        run.judge(&run.state(1), &[])
    };
    assert_eq!(judge([add(2), Action::Delete]), Some(vec![Exemption::CollectedDelete]));
    assert_eq!(judge([Action::Delete, add(2)]), None);
}

#[test]
fn data_that_reappears_may_stand_beside_what_the_same_write_has_added() {
    let judge = |actions: &[Action], seen: u64, is_fenced| {
        let mut run = Run::with(Mode::NoHome, &[add(1)]);
        run.write(WEST, actions, ACKNOWLEDGED);
        if is_fenced {
            run.model.fence_each_other(WEST);
        }
        run.judge(&state_of(&[add(seen)]), &[])
    };
    for actions in [&[Action::Delete, add(20)][..], &[Action::Set("20".into(), None)]] {
        assert_eq!(judge(actions, 21, true), Some(vec![Exemption::CollectedDelete]));
        assert_eq!([judge(actions, 22, true), judge(actions, 21, false)], [None, None]);
    }
}

#[test]
fn a_lost_tombstone_leaves_an_expiry_or_the_elements_of_a_renames_target() {
    let set = |value: &str, expiry| Action::Set(value.into(), Some(expiry));
    let member = |key, name| Op { key, action: put(Type::Set, name) };
    let rename = Op { key: 0, action: Action::Rename };
    for (first, last, seen) in [
        (ops(&[set("1", LATER)]), ops(&[set("2", Expiry::Never)]), ops(&[set("2", LATER)])),
        (vec![member(0, "a"), member(1, "b")], vec![rename], vec![member(1, "a"), member(1, "b")]),
    ] {
        let mut run = Run::with(Mode::NoHome, &[]);
        for (ops, region) in [(first, EAST), (last, WEST)] {
            let now_ms = run.tick();
            run.model.pairs[0].send(Change { ops, merges: false }, region, now_ms);
            run.model.finish(0, ACKNOWLEDGED, now_ms);
        }
        let seen = after(&seen, &[None, None]);
        assert_eq!(run.judge(&seen, &[]), None);
        run.model.fence_each_other(WEST);
        assert_eq!(run.judge(&seen, &[]), Some(vec![Exemption::CollectedDelete]));
    }
}

#[test]
fn a_region_that_was_rewound_to_before_a_key_does_not_show_its_destroyed_delete() {
    let mut run = Run::with(Mode::Home, &[add(1)]);
    run.write(WEST, &[Action::Delete], ACKNOWLEDGED);
    run.wipe(WEST);
    run.show(EAST, 0);
    assert_eq!(run.judge(&run.state(1), &[]), Some(vec![Exemption::Destroyed]));
}

#[test]
fn a_third_region_does_not_write_after_a_write_that_another_one_hides() {
    let mut run = Run::with(Mode::NoHome, &[add(1)]);
    run.write(EAST, &[add(2)], ACKNOWLEDGED);
    run.write(NORTH, &[Action::Delete], ACKNOWLEDGED);
    let may_lack = [EAST, WEST, NORTH].map(|it| run.model.pairs[0].may_lack_hidden_write(it));
    assert_eq!(may_lack, [false, true, false]);
}

#[test]
fn a_region_that_lacks_a_write_gets_only_merging_writes_or_a_few_conflicts() {
    for (mode, port) in
        [(Mode::NoHome, Port::Plain), (Mode::Home, Port::Plain), (Mode::Home, Port::Forwarding)]
    {
        let mut run = Run::new(1, mode);
        run.load(2000);
        (0..10).for_each(|_| run.model.end_phase());
        let mut concurrent = 0;
        for pair in 0..run.model.pairs.len() {
            let progress = run.model.pairs[pair].writes.len() - 1;
            if run.model.begin((pair, WEST), (progress, port), 0).is_some() {
                let writes = &run.model.pairs[pair].writes[progress..];
                assert!(
                    mode == Mode::Home || writes.iter().all(|it| it.change.merges),
                    "{writes:?}"
                );
                concurrent += 1;
            }
        }
        match (mode, port) {
            (Mode::NoHome, _) => assert!(concurrent > CONFLICTS_MAX, "{concurrent}"),
            (Mode::Home, Port::Plain) => assert_eq!(concurrent, CONFLICTS_MAX),
            (Mode::Home, Port::Forwarding) => assert_eq!(concurrent, 0),
        }
    }
}

#[test]
fn a_seed_uses_every_command_and_always_the_same() {
    let commands = Run::new(7, Mode::Home).load(5000);
    assert_eq!(commands, Run::new(7, Mode::Home).load(5000));
    let expected = "APPEND DEL GETDEL HDEL HINCRBY HINCRBYFLOAT HPERSIST HPEXPIREAT HSET INCRBY \
        INCRBYFLOAT LMOVE LPOP LPUSH LREM PERSIST PEXPIREAT PFADD RENAME RPUSH SADD SET SMOVE SREM \
        XADD XDEL ZADD ZINCRBY ZPOPMIN ZREM";
    let used = BTreeSet::from_iter(commands.iter().map(|it| it[0].as_str()));
    assert_eq!(used, expected.split(' ').collect());
}

#[test]
fn the_loss_of_any_last_write_is_found() {
    for seed in 0..20 {
        let mut run = Run::new(seed, Mode::Home);
        run.load(600);
        let right = run.compare(&run.latest(), &[]);
        assert_eq!((right.writes, right.violations, right.exempt.len()), (600, vec![], 0));
        let pairs = &run.model.pairs;
        let stale = Vec::from_iter(pairs.iter().map(|it| it.state(it.writes.len() - 1).clone()));
        // A HyperLogLog may be replaced by one with the same count.
        let changed = stale.iter().zip(run.latest()).filter(|(old, new)| *old != new).count();
        assert!(changed + 1 >= pairs.len(), "seed {seed}");
        assert_eq!(run.compare(&stale, &[]).violations.len(), changed, "seed {seed}");
    }
}

#[test]
fn every_phase_has_last_writes_and_changes_keys_that_have_rested() {
    let mut run = Run::new(3, Mode::Home);
    run.load(2000);
    let phase = |at_ms: u64| (at_ms - 1) / 100;
    let (mut ended, mut woke) = (BTreeSet::new(), BTreeSet::new());
    for writes in run.model.pairs.iter().map(|pair| &pair.writes) {
        assert!(writes.len() <= WRITES_MAX);
        let phases = Vec::from_iter(writes.iter().map(|write| phase(write.sent_ms)));
        ended.extend(phases.last().copied());
        woke.extend(phases.windows(2).filter(|it| it[0] + 1 < it[1]).map(|it| it[1]));
    }
    assert_eq!((ended, woke), ((0..20).collect(), (2..20).collect()));
}

#[test]
fn only_finished_files_and_possibly_acknowledged_records_are_applied() {
    let dir = tempfile::tempdir().unwrap();
    let (kept, marked) = ("{\"key\":\"a\"}\n", "{\"acknowledged\":false,\"key\":\"b\"}\n");
    for (name, text) in [
        ("cut-off-east.jsonl", &format!("{marked}{kept}")[..]),
        ("cut-off-east.jsonl.1", marked),
        ("cut-off-west.jsonl.7.partial", kept),
    ] {
        std::fs::write(dir.path().join(name), text).unwrap();
    }
    let files = cut_off::files(&[dir.path().to_owned(), dir.path().join("absent")]).unwrap();
    let copies = cut_off::gather(&files, &dir.path().join("all")).unwrap();
    assert_eq!((files.len(), copies.len()), (2, 1));
    assert_eq!(std::fs::read_to_string(&copies[0]).unwrap(), kept);
}

#[test]
fn only_a_reply_that_rules_out_a_change_voids_a_write() {
    use crate::resp::Value::{Array, Int, Nil};
    for (name, reply, expected) in [
        ("PEXPIREAT", Int(0), true),
        ("PEXPIREAT", Int(1), false),
        ("LPOP", Nil, true),
        ("HPERSIST", Array(vec![Int(-2)]), true),
        ("HPERSIST", Array(vec![Int(1)]), false),
        ("INCRBY", Int(0), false),
        ("HSET", Int(0), false),
    ] {
        let found = super::workload::found_nothing(&[name.to_owned()], &reply);
        assert_eq!(found, expected, "{name} {reply:?}");
    }
}

#[test]
fn the_count_of_a_hyperloglog_proves_no_concurrent_addition() {
    let add = |member: &str| [Action::Put(Type::HyperLogLog, member.to_owned(), String::new())];
    let mut run = Run::with(Mode::NoHome, &add("m0"));
    for (region, member) in [(WEST, "m1"), (EAST, "m2")] {
        run.write(region, &add(member), ACKNOWLEDGED);
        run.model.pairs[0].writes.last_mut().unwrap().change.merges = true;
    }
    assert_eq!(run.show(EAST, 2), None, "east counts its own addition");
    run.wipe(WEST);
    assert_eq!(run.judge(&run.state(2), &[]), Some(vec![Exemption::Destroyed]));
    assert_eq!(run.judge(&run.state(1), &[]), None);
    assert_eq!(run.show(NORTH, 3), Some(3));
}
