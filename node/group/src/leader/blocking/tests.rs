//! Tests of the wait queue alone, and of a leader that wakes blocked clients.

use super::*;
use crate::testing::Solo;
use flotilla_model::view::waited::AwaitedKeys;
use flotilla_protocol::command::Command;
use flotilla_protocol::resp::Reply;
use std::collections::BTreeMap;

const MS: Duration = Duration::from_millis(1);
const LIST: Option<Type> = Some(Type::List);

fn key(name: &str) -> Bytes {
    Bytes::copy_from_slice(name.as_bytes())
}

/// A poll for keys, separated by spaces, by a client that has waited for so many milliseconds.
fn poll(keys: &str, ty: Type, waited_ms: u32) -> Wait {
    let keys = keys.split(' ').map(key).collect();
    Wait { keys, ty, waited: MS * waited_ms, max: WAIT_MAX }
}

fn ready(name: &str) -> Result<WaitResult, oneshot::error::TryRecvError> {
    Ok(WaitResult::Ready(key(name)))
}

/// A wait queue with a manual clock.
struct Rig {
    wait_queue: WaitQueue,
    waited: AwaitedKeys,
    now: Instant,
}

impl Rig {
    fn new() -> Rig {
        Rig {
            wait_queue: WaitQueue::default(),
            waited: AwaitedKeys::default(),
            now: Instant::now(),
        }
    }

    fn enter(&mut self, wait: Wait) -> oneshot::Receiver<WaitResult> {
        let (answer, result) = oneshot::channel();
        self.wait_queue.enter(wait, answer, self.now, &mut self.waited);
        result
    }

    fn lists(&mut self, keys: &str, waited_ms: u32) -> oneshot::Receiver<WaitResult> {
        self.enter(poll(keys, Type::List, waited_ms))
    }

    fn update_key(&mut self, name: &str, there: Option<Type>, popped: bool) {
        let name = AwaitedKeys::name(name.as_bytes());
        self.wait_queue.update_key(&name, there, popped, self.now, &mut self.waited);
    }

    /// Advances the clock, and returns the names of the keys that must be checked again.
    fn pass(&mut self, time: Duration) -> Vec<Bytes> {
        self.now += time;
        self.wait_queue.time_out(self.now, &mut self.waited)
    }
}

fn count_ready(result: &mut [oneshot::Receiver<WaitResult>]) -> Vec<bool> {
    result.iter_mut().map(|result| matches!(result.try_recv(), Ok(WaitResult::Ready(_)))).collect()
}

#[test]
fn the_longest_waiting_client_is_woken_first_whenever_it_polled() {
    let mut rig = Rig::new();
    let mut result: Vec<_> = [10, 500, 70_000, 0].map(|ms| rig.lists("k", ms)).into();
    rig.now += 300 * MS; // the next client has waited longer than two of these
    result.push(rig.lists("k", 450));
    let mut order = Vec::new();
    for _ in 0..5 {
        rig.update_key("k", LIST, true);
        let woken = count_ready(&mut result);
        assert_eq!(woken.iter().filter(|woken| **woken).count(), 1, "one at a time");
        order.push(woken.iter().position(|woken| *woken).unwrap());
    }
    assert_eq!(order, [2, 1, 4, 0, 3]);
    assert_eq!(rig.wait_queue.sizes()[0], 0);
}

#[test]
fn the_next_client_is_woken_after_a_pop_or_a_timeout() {
    let mut rig = Rig::new();
    let mut result: Vec<_> = [3, 2, 1].map(|ms| rig.lists("k", ms)).into();
    rig.update_key("k", LIST, false);
    assert_eq!(count_ready(&mut result), [true, false, false]);
    // Another push arrives before the first client has popped.
    rig.update_key("k", LIST, false);
    assert_eq!(count_ready(&mut result), [false, false, false]);
    rig.update_key("k", LIST, true);
    assert_eq!(count_ready(&mut result), [false, true, false]);
    assert_eq!(rig.wait_queue.due(), Some(rig.now + NEXT_AFTER));
    assert!(rig.pass(NEXT_AFTER - MS).is_empty());
    let again = rig.pass(MS);
    assert_eq!(again, [AwaitedKeys::name(b"k")]);
    rig.update_key("k", LIST, false);
    assert_eq!(count_ready(&mut result), [false, false, true]);
    assert_eq!(rig.pass(NEXT_AFTER), [AwaitedKeys::name(b"k")]);
    assert_eq!(rig.wait_queue.sizes(), [0; 5]);
    assert_eq!(rig.wait_queue.due(), None);
}

#[test]
fn an_element_that_another_client_pops_neither_wakes_nor_delays_blocked_clients() {
    let mut rig = Rig::new();
    let mut result: Vec<_> = [2, 1].map(|ms| rig.lists("k", ms)).into();
    rig.update_key("k", LIST, false);
    assert_eq!(count_ready(&mut result), [true, false]);
    rig.update_key("k", None, false); // by LPOP
    assert_eq!(count_ready(&mut result), [false, false]);
    rig.update_key("k", LIST, false);
    assert_eq!(count_ready(&mut result), [false, true]);
    // A client that arrives while another has been woken waits until that one has popped.
    let mut late = rig.lists("k", 0);
    rig.update_key("k", LIST, false);
    assert!(late.try_recv().is_err());
    rig.update_key("k", LIST, true);
    assert_eq!(late.try_recv(), ready("k"));
}

#[test]
fn each_key_and_type_has_its_own_queue() {
    let mut rig = Rig::new();
    let mut zset = rig.enter(poll("k", Type::SortedSet, 900));
    let mut both = rig.lists("j k", 5);
    let mut one = rig.lists("k", 1);
    rig.update_key("k", Some(Type::String), false);
    rig.update_key("k", Some(Type::Hash), false);
    assert!(zset.try_recv().is_err() && both.try_recv().is_err());
    rig.update_key("k", LIST, false);
    assert_eq!(both.try_recv(), ready("k"), "the key that exists, not the first one");
    rig.update_key("j", LIST, false);
    assert!(one.try_recv().is_err() && zset.try_recv().is_err());
    rig.update_key("k", Some(Type::SortedSet), true);
    assert_eq!(zset.try_recv(), ready("k"));
    rig.update_key("other", LIST, false);
    assert!(one.try_recv().is_err());
}

#[test]
fn polls_time_out_and_disconnected_clients_are_skipped() {
    let mut rig = Rig::new();
    let mut short = rig.enter(Wait { max: 5 * MS, ..poll("k", Type::List, 9) });
    let gone = rig.lists("k", 8);
    let mut there = rig.lists("k j", 7);
    assert_eq!(rig.wait_queue.due(), Some(rig.now + 5 * MS));
    assert!(rig.pass(5 * MS).is_empty());
    assert_eq!(short.try_recv(), Ok(WaitResult::Nothing));
    drop(gone);
    rig.update_key("k", LIST, false);
    assert_eq!(there.try_recv(), ready("k"), "a disconnected client causes no delay");
    let mut last = rig.lists("k", 0);
    rig.pass(WAIT_MAX - MS);
    assert!(last.try_recv().is_err());
    rig.pass(MS);
    assert_eq!(last.try_recv(), Ok(WaitResult::Nothing));
    assert_eq!(rig.wait_queue.sizes(), [0; 5]);
}

#[test]
fn the_wait_queue_is_bounded_by_clients_and_by_bytes() {
    let mut rig = Rig::new();
    let mut result: Vec<_> = (0..WAITERS_MAX).map(|_| rig.lists("k", 0)).collect();
    assert_eq!(rig.lists("k", 9).try_recv(), Ok(WaitResult::Full));
    result.truncate(WAITERS_MAX / 2);
    assert!(rig.lists("k", 9).try_recv().is_err(), "disconnected clients were removed");
    assert_eq!(rig.wait_queue.sizes()[0], WAITERS_MAX / 2 + 1);
    drop(result);

    let mut rig = Rig::new();
    let name = |number: usize| format!("{number:0>60000}");
    let mut result = Vec::new();
    for number in 0.. {
        let keys: Vec<Bytes> = (0..4).map(|part| key(&name(4 * number + part))).collect();
        let mut one = rig.enter(Wait { keys, ..poll("k", Type::List, 0) });
        if one.try_recv() == Ok(WaitResult::Full) {
            break;
        }
        result.push(one);
    }
    let held: usize = result.len() * 4 * 60_000;
    assert!((WAIT_QUEUE_BYTES_MAX / 4..=WAIT_QUEUE_BYTES_MAX).contains(&held), "{held}");
    rig.pass(WAIT_MAX);
    assert!(result.iter_mut().all(|result| result.try_recv() == Ok(WaitResult::Nothing)));
    assert_eq!(rig.wait_queue.sizes(), [0; 5]);
}

/// Under random operations, each client is answered at most once and only for one of its keys, no
/// client stays queued, and the overlay tracks the same keys as the queue.
#[test]
fn no_client_is_answered_twice_and_nothing_leaks() {
    let mut state = 7u64;
    let mut roll = |sides: u64| {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        (state >> 33) % sides
    };
    let names = ["a", "b", "c", "d"];
    for _ in 0..200 {
        let mut rig = Rig::new();
        let mut result: BTreeMap<usize, (Wait, oneshot::Receiver<WaitResult>)> = BTreeMap::new();
        for step in 0..100 {
            match roll(6) {
                0 | 1 => {
                    let keys: Vec<&str> = names.into_iter().filter(|_| roll(2) == 0).collect();
                    let keys = if keys.is_empty() { "a".to_owned() } else { keys.join(" ") };
                    let ty = [Type::List, Type::SortedSet][roll(2) as usize];
                    let max = MS * (1 + roll(60) as u32);
                    let wait = Wait { max, ..poll(&keys, ty, roll(100) as u32) };
                    result.insert(step, (wait.clone(), rig.enter(wait)));
                }
                2 | 3 => {
                    let there = [None, LIST, Some(Type::SortedSet)][roll(3) as usize];
                    rig.update_key(names[roll(4) as usize], there, roll(2) == 0);
                }
                4 => drop(rig.pass(MS * roll(30) as u32)),
                _ => {
                    let first = result.first_key_value().map(|(first, _)| *first);
                    first.filter(|_| roll(4) == 0).and_then(|first| result.remove(&first));
                }
            }
            result.retain(|_, (wait, result)| match result.try_recv() {
                Ok(WaitResult::Ready(key)) => {
                    assert!(wait.keys.contains(&key));
                    false
                }
                Ok(result) => {
                    assert_eq!(result, WaitResult::Nothing);
                    false
                }
                Err(oneshot::error::TryRecvError::Empty) => true,
                Err(error) => panic!("dropped without an answer: {error}"),
            });
            let [waiters, lines, ends, ..] = rig.wait_queue.sizes();
            assert_eq!(waiters, ends);
            assert!(lines <= names.len() && waiters >= result.len());
        }
        rig.pass(WAIT_MAX);
        for (_, (_, mut result)) in result {
            assert_eq!(result.try_recv(), Ok(WaitResult::Nothing));
        }
        assert_eq!(rig.wait_queue.sizes(), [0; 5]);
        assert!(rig.waited.is_empty());
    }
}

fn show(replies: &[Reply]) -> String {
    format!("{replies:?}")
}

impl Solo {
    fn run(&mut self, line: &str) -> String {
        let words = line.split(' ').map(key);
        show(&self.exec(vec![Command::parse(words.collect()).unwrap()]))
    }

    fn lists(&mut self, keys: &str, waited_ms: u32) -> oneshot::Receiver<WaitResult> {
        self.wait(poll(keys, Type::List, waited_ms))
    }
}

#[test]
fn a_poll_is_answered_as_soon_as_its_key_exists() {
    for synced in [true, false] {
        let mut solo = Solo::new(synced);
        solo.run("RPUSH l x");
        solo.run("SET s x");
        assert_eq!(solo.lists("s l", 0).try_recv(), ready("l"));
        solo.run("LPOP l");
        let mut result = solo.lists("s l", 0);
        for line in ["SADD l x", "DEL l", "SET l x", "DEL l", "EXPIRE s 100", "RPUSH other x"] {
            solo.run(line);
            assert!(result.try_recv().is_err(), "{line}");
        }
        solo.run("RPUSH l x");
        assert_eq!(result.try_recv(), ready("l"));
    }
}

#[test]
fn every_command_that_creates_a_list_wakes_a_client() {
    for (before, line) in [
        ("DEL l", "LPUSH l x"),
        ("RPUSH m x", "LMOVE m l LEFT LEFT"),
        ("RPUSH m x", "RENAME m l"),
        ("RPUSH m x", "COPY m l"),
        ("SADD m x", "SORT m ALPHA STORE l"),
        ("RPUSH m x", "BRPOPLPUSH m l 0"),
        ("SET l x", "RESTORE l 0 DUMPED REPLACE"),
    ] {
        for synced in [true, false] {
            let mut solo = Solo::new(synced);
            solo.run("RPUSH source x");
            let dumped = solo.exec(vec![Command::parse(vec![key("DUMP"), key("source")]).unwrap()]);
            let Reply::Bulk(dumped) = dumped[0].clone() else { panic!("{dumped:?}") };
            solo.run(before);
            let mut result = solo.lists("l", 0);
            assert!(result.try_recv().is_err(), "{before}");
            let word = |word| if word == "DUMPED" { dumped.clone() } else { key(word) };
            let words = line.split(' ').map(word).collect();
            let reply = show(&solo.exec(vec![Command::parse(words).unwrap()]));
            assert_eq!(result.try_recv(), ready("l"), "{line}: {reply}");
        }
    }
}

#[test]
fn only_the_final_state_of_a_transaction_wakes_clients() {
    let mut solo = Solo::new(true);
    let mut result = solo.lists("l j", 0);
    solo.transact(vec![], &["RPUSH l x", "LPOP l"]);
    assert!(result.try_recv().is_err());
    solo.transact(vec![], &["RPUSH l x", "RPUSH j x", "LPOP nokey"]);
    assert_eq!(result.try_recv(), ready("l"), "the key that was written first");
}

#[test]
fn a_push_from_another_cluster_wakes_a_client() {
    let mut west = Solo::new(true);
    west.run("RPUSH l x");
    let effects = west.shipped(west.log.last().unwrap());
    let mut east = Solo::new(true);
    let mut result = east.lists("l", 0);
    east.merge(0, &effects);
    assert_eq!(result.try_recv(), ready("l"));
    assert!(east.run("BLPOP l 0").contains("b\"x\""));
}

#[test]
fn each_element_wakes_one_and_each_pop_the_next() {
    let mut solo = Solo::new(true);
    let mut result: Vec<_> = [5, 3, 4].map(|ms| solo.lists("l", ms)).into();
    solo.run("RPUSH l a b");
    assert_eq!(count_ready(&mut result), [true, false, false]);
    solo.run("RPUSH l c");
    assert_eq!(count_ready(&mut result), [false; 3], "the first client has yet to pop");
    assert!(solo.run("BLPOP l 0").contains("b\"a\""));
    assert_eq!(count_ready(&mut result), [false, false, true]);
    solo.pass(NEXT_AFTER);
    assert_eq!(count_ready(&mut result), [false, true, false], "the woken client did not pop");
    assert!(solo.run("BLPOP l 0").contains("b\"b\""));
    assert!(solo.run("BLPOP l 0").contains("b\"c\""));
    let mut last = solo.lists("l", 0);
    solo.pass(WAIT_MAX);
    assert_eq!(last.try_recv(), Ok(WaitResult::Nothing));
}

#[test]
fn an_expired_key_wakes_no_client() {
    let mut solo = Solo::new(true);
    solo.run("RPUSH l x");
    solo.run("PEXPIRE l 50");
    solo.wall_ms += 100;
    let mut result = solo.lists("l", 0);
    assert!(result.try_recv().is_err());
    solo.run("RPUSH l y");
    assert_eq!(result.try_recv(), ready("l"));
    assert!(solo.run("BLPOP l 0").contains("b\"y\""));
}

#[test]
fn a_deposed_leader_drops_all_polls() {
    let mut solo = Solo::new(true);
    let mut result = solo.lists("l", 0);
    solo.restart();
    assert_eq!(result.try_recv(), Err(oneshot::error::TryRecvError::Closed));
    let (answer, mut result) = oneshot::channel();
    let wait = poll("l", Type::List, 0);
    crate::leader::Work::Wait { wait, answer }.refuse(Some("n2".into()), 3);
    assert_eq!(result.try_recv(), Ok(WaitResult::NotLeader { leader: Some("n2".into()) }));
}

#[test]
fn polls_round_trip_and_those_beyond_the_limits_are_refused() {
    let request = WaitRequest { group: GroupId(4), wait: poll("a b", Type::SortedSet, 1234) };
    let bytes = request.encode();
    assert_eq!(WaitRequest::decode(&bytes).unwrap(), request);
    for end in 0..bytes.len() {
        assert!(WaitRequest::decode(&bytes.slice(..end)).is_err());
    }
    for wrong in [
        Wait { keys: vec![], ..request.wait.clone() },
        Wait { keys: vec![key("a"); WAIT_KEYS_MAX + 1], ..request.wait.clone() },
        Wait { max: WAIT_MAX + MS, ..request.wait.clone() },
    ] {
        let request = WaitRequest { wait: wrong, ..request.clone() };
        assert!(WaitRequest::decode(&request.encode()).is_err());
    }
}

#[test]
fn keys_serve_their_clients_in_the_order_in_which_they_became_ready() {
    for (pushed, second, third) in [("RPUSH a 1 2", "a", Some("b")), ("RPUSH a 1", "b", None)] {
        let mut solo = Solo::new(true);
        let [mut one, mut two, mut three] =
            [("b a", 3), ("b a", 2), ("b", 1)].map(|(keys, ms)| solo.lists(keys, ms));
        solo.transact(vec![], &[pushed, "RPUSH b 1"]);
        assert_eq!(one.try_recv(), ready("a"));
        assert!(two.try_recv().is_err() && three.try_recv().is_err(), "a may have more");
        solo.run("BLPOP a 0");
        assert_eq!(two.try_recv(), ready(second));
        assert_eq!(three.try_recv().ok(), third.map(|name| WaitResult::Ready(key(name))));
    }
}

#[test]
fn a_held_key_is_released_when_the_woken_client_does_not_come() {
    let mut solo = Solo::new(true);
    let mut result = [3, 2, 1].map(|ms| solo.lists("a b c", ms));
    solo.transact(vec![], &["RPUSH a 1", "RPUSH b 1", "RPUSH c 1"]);
    assert_eq!(count_ready(&mut result), [true, false, false]);
    solo.pass(NEXT_AFTER);
    assert_eq!(result[1].try_recv(), ready("a"));
    solo.run("DEL b a");
    assert_eq!(result[2].try_recv(), ready("c"));
}

fn stream_poll(condition: &StreamWait, waited_ms: u32) -> Wait {
    Wait { keys: vec![key("s"), condition.encode()], ..poll("s", Type::Stream, waited_ms) }
}

fn after(ms: u64) -> StreamWait {
    StreamWait::After((u128::from(ms) << 64).to_be_bytes())
}

#[test]
fn an_entry_wakes_all_readers_before_it_once_it_is_applied() {
    let mut solo = Solo::new(true);
    solo.run("XADD s 1-0 f v");
    let mut result = [1, 1, 5].map(|ms| solo.wait(stream_poll(&after(ms), 0)));
    solo.run("XSETID s 2-0");
    assert_eq!(count_ready(&mut result), [false; 3]);
    let commands = vec![crate::testing::command("XADD s 5-0 f v")];
    solo.submit(crate::leader::Work::Exec { commands, answer: oneshot::channel().0 });
    assert_eq!(count_ready(&mut result), [false; 3], "a read would not find it yet");
    solo.land();
    assert_eq!(count_ready(&mut result), [true, true, false]);
    solo.run("DEL s");
    assert_eq!(count_ready(&mut result), [false; 3]);
    let mut west = Solo::new(true);
    west.wall_ms = solo.wall_ms + 10;
    west.run("XADD s 6-0 f v");
    solo.merge(0, &west.shipped(west.log.last().unwrap()));
    assert_eq!(count_ready(&mut result), [false, false, true]);
    assert_eq!(solo.leader.wait_queue.sizes(), [0; 5]);
}

#[test]
fn an_entry_wakes_one_consumer_of_each_group() {
    let mut solo = Solo::new(false);
    solo.run("XGROUP CREATE s g 0 MKSTREAM");
    solo.run("XGROUP CREATE s h 0");
    let mut result = [("g", 1), ("g", 3), ("g", 2), ("h", 0)]
        .map(|(group, ms)| solo.wait(stream_poll(&StreamWait::Undelivered(key(group)), ms)));
    solo.transact(vec![], &["XADD s 1-0 f v", "XADD s 2-0 f v"]);
    assert_eq!(count_ready(&mut result), [false, true, false, true]);
    solo.run("XREADGROUP GROUP g c COUNT 1 STREAMS s >");
    assert_eq!(count_ready(&mut result), [false, false, true, false]);
    solo.run("XREADGROUP GROUP g d COUNT 1 STREAMS s >");
    assert_eq!(count_ready(&mut result), [false; 4]);
    solo.run("XGROUP DESTROY s g");
    assert_eq!(count_ready(&mut result), [true, false, false, false], "it gets an error");
}

#[test]
fn a_poll_for_streams_needs_a_condition_for_each_key() {
    let request = WaitRequest { group: GroupId(4), wait: stream_poll(&after(3), 0) };
    assert_eq!(WaitRequest::decode(&request.encode()).unwrap(), request);
    for keys in ["s", "s x", "s t \u{1}g"] {
        let request = WaitRequest { wait: poll(keys, Type::Stream, 0), ..request.clone() };
        assert!(WaitRequest::decode(&request.encode()).is_err(), "{keys}");
    }
}
