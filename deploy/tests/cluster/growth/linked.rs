//! Two regions that both take writes split a synced namespace, each to its own count.

use super::command::{Diagnosis, REGIONS, Splitting, partitions_in, total};
use crate::harness::{
    Demo, LEVEL_UNKNOWN, Load, Redis, Rounds, busy, ensure, eventually, fill, moment, send, words,
};
use crate::links::additions::groups::consume;
use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

const COUNTERS: usize = 16;
/// The keys that exist at the start for each region to delete.
const KEYS: usize = 1000;
const PAUSE: Duration = Duration::from_millis(20);

/// The client of one region, and what it has done. Any error fails the test.
struct Worker {
    /// Also the name of the consumer group that only this client reads. Both read `shared`.
    region: &'static str,
    redis: Redis,
    increments: [u64; COUNTERS],
    undeleted: Range<usize>,
    deleted: Vec<String>,
    added: Vec<String>,
    read_alone: Vec<String>,
    read_shared: Vec<String>,
}

impl Worker {
    fn new(demo: &Demo, index: usize) -> Worker {
        let (region, undeleted) = (REGIONS[index], index * KEYS..(index + 1) * KEYS);
        let (redis, increments) = (demo.redis(region, 0), [0; COUNTERS]);
        let (deleted, added, read_alone, read_shared) = Default::default();
        Worker { region, redis, increments, undeleted, deleted, added, read_alone, read_shared }
    }

    fn run(mut self, rounds: Rounds) -> Worker {
        for round in rounds {
            let counter = round as usize % COUNTERS;
            send(&mut self.redis, &format!("INCR counter:{counter}"));
            self.increments[counter] += 1;
            if let Some(key) = self.undeleted.next().map(|number| format!("k:{number}")) {
                assert_eq!(self.redis.call(&["DEL", &key]), "1", "{key} in {}", self.region);
                self.deleted.push(key);
            }
            assert_absent(&mut self.redis, &self.deleted);
            self.added.push(send(&mut self.redis, "XADD jobs * f v"));
            self.read();
            await_peer(&mut self.redis);
            std::thread::sleep(PAUSE);
        }
        self
    }

    fn read(&mut self) {
        self.read_alone.extend(consume(&mut self.redis, self.region));
        self.read_shared.extend(consume(&mut self.redis, "shared"));
    }
}

fn await_peer(redis: &mut Redis) {
    assert_eq!(send(redis, "WAITDC 1 8000"), "1", "the peer confirms the writes");
}

fn assert_absent(redis: &mut Redis, keys: &[String]) {
    assert_eq!(send(redis, &format!("EXISTS {}", keys.join(" "))), "0", "deleted keys are back");
}

fn assert_every_entry_is_read(workers: &mut [Worker]) {
    workers.iter_mut().for_each(Worker::read);
    let added = BTreeSet::from_iter(workers.iter().flat_map(|it| &it.added));
    assert_eq!(BTreeSet::from_iter(workers.iter().flat_map(|it| &it.read_shared)), added);
    for worker in workers.iter() {
        assert_eq!(BTreeSet::from_iter(&worker.read_alone), added, "in {}", worker.region);
        assert_eq!(worker.read_alone.len(), added.len(), "{} repeats entries", worker.region);
    }
}

fn assert_has_writes(redis: &mut Redis, workers: &[Worker]) {
    for counter in 0..COUNTERS {
        let sum: u64 = workers.iter().map(|it| it.increments[counter]).sum();
        assert_eq!(send(redis, &format!("GET counter:{counter}")), sum.to_string(), "{counter}");
    }
    workers.iter().for_each(|it| assert_absent(redis, &it.deleted));
    let kept: usize = workers.iter().map(|it| it.undeleted.len()).sum();
    assert_eq!(send(redis, "KEYS k:*").split_whitespace().count(), kept);
}

/// Checks that a region has safe times in both directions, and none before `floor_ms`.
fn check_safe_times(demo: &Demo, region: &str, floor_ms: u64) -> Result<(), String> {
    let times = demo.status_of(region).health.ok_or("no health")?.safe_times;
    let oldest = times.iter().map(|it| it.received_ms.min(it.delivered_ms)).min().flatten();
    ensure(oldest >= Some(floor_ms), (region, floor_ms, times))
}

/// Waits until all safe times have passed the present, and returns it.
fn await_safe_times(demo: &Demo) -> u64 {
    let now_ms = moment();
    for region in REGIONS {
        eventually("the safe times advance", || check_safe_times(demo, region, now_ms));
    }
    now_ms
}

/// Leaves an unfinished split of east.
fn assert_paused_link_delays_swap(demo: &Demo) {
    demo.does(&words("link pause west --cluster east"));
    let mut waiting = Splitting::start_in(demo, &["east"], 4, None);
    let reason = "the swap waits because the link to `west` is paused";
    waiting.says(reason);
    demo.status_says(reason);
    // The plan has the reason. It is printed again when the copy is done and PD puts off the pause.
    waiting.says_times(reason, 2);
    assert_eq!(partitions_in(demo, "east"), 1);
    send(&mut demo.redis("east", 0), "SET unpaused yes");
    drop(waiting);
    demo.does(&words("link resume west --cluster east"));
    demo.redis("west", 0).becomes(&["GET", "unpaused"], "yes");
}

fn split_both_under_load(demo: &Demo) -> Vec<Worker> {
    let load = Load::start([0, 1].map(|index| Worker::new(demo, index)), Worker::run);
    let floor_ms = await_safe_times(demo);
    let watch = |region: &str, rounds: Rounds| {
        for _ in rounds {
            check_safe_times(demo, region, floor_ms).expect("the safe times stay");
            std::thread::sleep(5 * PAUSE);
        }
    };
    Load::during(REGIONS, watch, || {
        for (region, partitions) in [("east", 4), ("west", 3)] {
            Splitting::start_in(demo, &[region], partitions, None).finish();
            load.advance(COUNTERS as u64);
        }
    });
    await_safe_times(demo);
    load.stop()
}

#[test]
fn two_active_regions_split_without_a_lost_write_or_a_full_sync() {
    let _machine = busy();
    let demo = Demo::start(&words("--nodes 1 --partitions 1 --rtt 10ms"));
    let diagnosis = Diagnosis(&demo);
    let mut clients = REGIONS.map(|region| demo.redis(region, 0));
    for (index, group) in [(0, "east"), (1, "west"), (0, "shared")] {
        clients[index]
            .accepts(&["XGROUP", "CREATE", "jobs", group, "0", "MKSTREAM"], LEVEL_UNKNOWN);
        await_peer(&mut clients[index]);
    }
    fill(&mut clients[0], 0..2 * KEYS, 16);
    await_peer(&mut clients[0]);
    let tokens = clients.each_mut().map(|redis| send(redis, "FLOTILLA TOKEN"));
    let scanned = || total(&demo, "nodes", "flotilla_merge_scanned_rows_total");
    let scanned_before = scanned();

    assert_paused_link_delays_swap(&demo);
    let mut workers = split_both_under_load(&demo);
    assert_every_entry_is_read(&mut workers);
    for redis in &mut clients {
        // This connection's last write went to a group that is gone.
        await_peer(redis);
        for token in &tokens {
            assert_eq!(redis.call(&["FLOTILLA", "AFTER", token, "8000"]), "OK");
        }
        assert_has_writes(redis, &workers);
    }
    assert_eq!(scanned(), scanned_before, "a full sync has run");
    demo.verify_equal();
    demo.tombstones_are_collected();
    clients.iter_mut().for_each(|redis| assert_has_writes(redis, &workers));
    drop(diagnosis);
    demo.stop();
}
