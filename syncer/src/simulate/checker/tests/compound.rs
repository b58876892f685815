//! Scripts and FLUSHDB.

use super::*;

/// A key, the number of the command whose timestamp the write has, and the delta.
type Write<'a> = (&'a str, u64, &'a str);

/// A command at 20 ms in cluster 1, where `a` is a hash and `b` a string.
fn judged(colocated: bool, words: &[&str], writes: &[Write<'_>]) -> CheckResult<Answer> {
    let mut scenario = Scenario::new();
    scenario.history.colocated = colocated;
    scenario.did(1, 10, "HSET a f 1", "hash; f=1").did(1, 11, "SET b 1", "floor; text; .=1");
    let words = words.iter().map(|word| word.as_bytes().to_vec()).collect();
    let command = Command { words, now: 20, before: None };
    let nth = |number: u64| Stamp { clock: (20 << 16) + number, cluster: 1 };
    let mut updates: Vec<KeyUpdate> = Vec::new();
    for (key, number, says) in writes {
        let written = parse_delta(says, nth(*number));
        match updates.iter_mut().find(|update| update.key == key.as_bytes()) {
            Some(update) => update.written.delta.join(&written.delta),
            None => updates.push(KeyUpdate { key: key.as_bytes().to_vec(), slot: 7, written }),
        }
    }
    let stamps = || writes.iter().map(|(_, number, _)| nth(*number));
    let (Some(first), Some(last)) = (stamps().min(), stamps().max()) else {
        return scenario.history.idle(at(1), &command);
    };
    let entry = Entry { index: 3, first, last, clock: last.clock };
    Ok(scenario
        .history
        .own(at(1), &entry, updates, Some(&command))?
        .expect("a command has a reply"))
}

fn error(code: &str) -> Answer {
    Answer::Error(code.into())
}

#[test]
fn an_error_keeps_the_writes_before_it_and_stops_the_rest() {
    let script = ["EVAL", "a", "pcall HSET a g 2", "pcall DEL b", "error", "pcall HDEL a f"];
    let right = [("a", 0, "hash; g=2"), ("b", 1, "floor")];
    assert_eq!(judged(true, &script, &right), Ok(error("ERR")));
    let went_on = [right[0], right[1], ("a", 2, "f gone")];
    let one_stamp = [right[0], ("b", 0, "floor")];
    for wrong in [&[][..], &right[..1], &went_on, &one_stamp] {
        assert!(judged(true, &script, wrong).is_err(), "{wrong:?}");
    }
}

#[test]
fn without_colocation_another_key_is_refused() {
    let script = ["EVAL", "a", "pcall DEL b", "pcall HDEL a f"];
    let replies = Answer::List(vec![error("CROSSSLOT"), Answer::Int(1)]);
    assert_eq!(judged(false, &script, &[("a", 0, "f gone")]), Ok(replies));
    assert!(judged(false, &script, &[("b", 0, "floor"), ("a", 1, "f gone")]).is_err());
}

#[test]
fn a_key_that_is_written_twice_must_end_in_the_same_state() {
    let script = ["EVAL", "a", "pcall DEL a", "pcall HSET a f 2", "pcall HSET a f 3"];
    let right = [("a", 0, "floor"), ("a", 2, "hash; f=3")];
    assert!(judged(false, &script, &right).is_ok());
    for wrong in
        [&right[1..], &[right[0], ("a", 1, "hash; f=3")], &[right[0], ("a", 2, "hash; f=2")]]
    {
        assert!(judged(false, &script, wrong).is_err(), "{wrong:?}");
    }
}

#[test]
fn a_delete_that_finds_nothing_counts_only_before_a_write_of_its_key() {
    let refill = ["EVAL", "c", "pcall DEL c", "pcall HSET c f 2"];
    let right = [("c", 0, "floor"), ("c", 1, "hash; f=2")];
    assert!(judged(false, &refill, &right).is_ok());
    assert!(judged(false, &refill, &right[1..]).is_err());
    let other = ["EVAL", "c", "pcall DEL c", "pcall HDEL c f", "pcall HSET a f 2"];
    assert!(judged(true, &other, &[("a", 2, "hash; f=2")]).is_ok());
    assert!(judged(true, &other, &[right[0], ("a", 2, "hash; f=2")]).is_err());
}

#[test]
fn a_flush_deletes_every_visible_key_and_no_other() {
    let flush = ["flushdb", "FROM", ""];
    let right = [("a", 0, "floor"), ("b", 0, "floor")];
    assert_eq!(judged(false, &flush, &right), Ok(Answer::Ok));
    for wrong in [&[][..], &right[..1], &[right[0], right[1], ("c", 0, "floor")]] {
        assert!(judged(false, &flush, wrong).is_err(), "{wrong:?}");
    }
}
