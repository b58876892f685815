//! A takeover and a return read the keys that have changed, however many others there are.

use crate::harness::{Demo, Load, Redis, alone, busy, eventually, fill, metric, run, select};
use std::time::{Duration, Instant};

const REGIONS: [&str; 3] = ["east", "west", "north"];
const TARGET: Duration = Duration::from_secs(10);

/// Three regions with these many keys and a hash, and an automatic home in east.
fn regions_with(keys: usize) -> Demo {
    let shape = ["--nodes", "1", "--partitions", "1", "--rtt", "10ms"];
    let demo = Demo::start(&[&["--datacenters", "east,west,north"], &shape[..]].concat());
    let mut east = demo.redis("east", 0);
    east.accepts(&["HSET", "hash", "a", "1", "b", "1"], &[]);
    fill(&mut east, 0..keys, 16);
    east.call(&["SET", "filled", "1"]);
    for region in REGIONS {
        demo.redis(region, 0).becomes(&["GET", "filled"], "1");
    }
    demo.automate(&[]);
    demo.is_protected("east");
    demo
}

/// The rows that the nodes of these regions have read for full syncs since they started.
fn scanned(demo: &Demo, regions: &[&str]) -> usize {
    let nodes = regions.iter().map(|region| demo.cluster(region)["nodes"][0].clone());
    nodes.flat_map(|node| metric(&node, "flotilla_merge_scanned_rows_total")).sum::<f64>() as usize
}

fn new_home(demo: &Demo) -> Redis {
    eventually("a survivor accepts writes", || {
        let writes = |mut redis: Redis| redis.try_call(&["SET", "open", "1"]).ok().map(|_| redis);
        REGIONS[1..].iter().find_map(|it| writes(demo.redis(it, 0))).ok_or("none does".into())
    })
}

fn bring_east_back(demo: &Demo) {
    demo.ctl(&["restart", "east"]);
    demo.redis("east", 0).becomes(&["GET", "open"], "1");
    demo.wait_healthy();
}

/// Purges the entries that a region has applied so far. Writes make its peer acknowledge them.
fn purge_log(demo: &Demo, region: &str, home: &mut Redis) {
    let index_after = |verb: &str| {
        let output = demo.does(&["namespace", verb, "default", "--cluster", region, "--json"]);
        let report: serde_json::Value = serde_json::from_str(&output).unwrap();
        report["replicas"][0]["after"].as_u64().unwrap()
    };
    let applied = index_after("snapshot");
    eventually("the log is purged", || {
        home.try_call(&["INCR", "round"])?;
        let purged = index_after("purge-log");
        (purged >= applied).then_some(()).ok_or_else(|| format!("{purged} of {applied}"))
    });
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn only_an_operators_merge_reads_unchanged_keys() {
    const KEYS: usize = 5_000;
    let _machine = busy();
    let demo = regions_with(KEYS);
    let before = scanned(&demo, &["west"]);
    demo.does(&["link", "merge", "north", "--cluster", "west"]);
    demo.wait_healthy();
    assert!(scanned(&demo, &["west"]) >= before + KEYS);

    let (before, mut east) = (scanned(&demo, &REGIONS[1..]), demo.redis("east", 0));
    demo.ctl(&["cut", "east", "north"]);
    east.accepts(&["SET", "k:1", "reached-west"], &[]);
    demo.redis("west", 0).becomes(&["GET", "k:1"], "reached-west");
    demo.ctl(&["kill", "east-syncer"]);
    assert_eq!(run(&mut east, "SET cut-off 1; DEL hash; DEL k:2"), "OK; 1; 1");
    demo.ctl(&["kill", "east"]);
    demo.ctl(&["heal"]);
    let mut home = new_home(&demo);
    assert_eq!(run(&mut home, "DEL k:3"), "1");
    bring_east_back(&demo);

    for region in REGIONS {
        let mut redis = demo.redis(region, 0);
        assert_eq!(redis.call(&["MGET", "k:1", "k:3", "cut-off"]), "reached-west nil nil");
        assert_eq!(redis.call(&["STRLEN", "k:2"]), "16");
        assert_eq!(redis.call(&["HMGET", "hash", "a", "b"]), "1 1");
    }
    let rows = scanned(&demo, &REGIONS) - before;
    assert!((1..KEYS / 5).contains(&rows), "{rows} rows were read");
    assert!(demo.log("east-pd").contains("saved 3 records"), "{}", demo.log("east-pd"));
    demo.verify_equal();
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn the_log_is_kept_for_a_return_and_all_rows_are_compared_after_a_purge() {
    const KEYS: usize = 5_000;
    /// Without the retention for a return, the log would be purged at 20,000 entries.
    const ENTRIES: usize = 30_000;
    let _machine = busy();
    for is_purged in [false, true] {
        let demo = regions_with(KEYS);
        demo.ctl(&["kill", "east"]);
        let mut home = new_home(&demo);
        assert_eq!(run(&mut home, "DEL k:3"), "1");
        if is_purged {
            for region in ["west", "north"] {
                demo.redis(region, 0).becomes(&["EXISTS", "k:3"], "0");
                purge_log(&demo, region, &mut home);
            }
        } else {
            for round in 0..ENTRIES {
                home.becomes(&["SET", "round", &round.to_string()], "OK");
            }
        }
        let before = scanned(&demo, &REGIONS[1..]);
        bring_east_back(&demo);
        let rows = scanned(&demo, &REGIONS) - before;
        assert_eq!(rows >= KEYS, is_purged, "{rows} rows were read");
        assert_eq!(demo.redis("east", 0).call(&["EXISTS", "k:3"]), "0");
        demo.verify_equal();
        demo.stop();
    }
}

/// The rows that a takeover and the return read under 1,000 writes a second.
fn rows_under_load(keys: usize) -> usize {
    let demo = regions_with(keys);
    let began = Instant::now();
    // Ten clients each follow the home, and overwrite ten keys every 100 ms.
    let clients = (0..10).map(|_| REGIONS.map(|region| demo.redis(region, 0)));
    let load = Load::start(clients, move |mut regions, rounds| {
        for round in rounds {
            let due = began + Duration::from_millis(100 * round);
            std::thread::sleep(due.saturating_duration_since(Instant::now()));
            let pair = |_| [format!("k:{}", rand::random_range(0..keys)), round.to_string()];
            let words =
                Vec::from_iter(["MSET".to_owned()].into_iter().chain((0..10).flat_map(pair)));
            if regions[0].try_call(&Vec::from_iter(words.iter().map(String::as_str))).is_err() {
                regions.rotate_left(1);
            }
        }
    });
    load.advance(50);
    let (before, killed) = (scanned(&demo, &REGIONS[1..]), Instant::now());
    demo.ctl(&["kill", "east"]);
    new_home(&demo);
    let (outage, takeover) = (killed.elapsed(), scanned(&demo, &REGIONS[1..]) - before);
    load.advance(50);
    let restarted = Instant::now();
    bring_east_back(&demo);
    let (back, rows) = (restarted.elapsed(), scanned(&demo, &REGIONS) - before);
    load.stop();
    println!(
        "{keys} keys: takeover in {outage:?}, {takeover} rows; return in {back:?}; {rows} rows"
    );
    assert!(outage < TARGET, "the takeover took {outage:?}");
    demo.verify_equal();
    demo.stop();
    rows
}

#[test]
#[ignore = "slow: loads a million keys into three regions"]
fn a_takeover_and_a_return_read_no_more_rows_among_a_million_keys() {
    let _machine = alone();
    let [few, many] = [100_000, 1_000_000].map(rows_under_load);
    assert!(many <= 2 * few, "{many} rows against {few}");
}

#[test]
#[ignore = "slow: measures the outage"]
fn a_strict_home_compares_only_changes_after_a_short_cut() {
    let _machine = alone();
    let demo = Demo::start_colocated(&["--witness", "--nodes", "1"]);
    let databases = Vec::from_iter((0..16).map(|number| number.to_string()));
    let strict = ["--auto", "--wait-regions", "1", "--strict"];
    demo.moves_home(&[&["namespace", "home", "0-15", "east"], &strict[..]].concat());
    let mut clients = Vec::from_iter(databases.iter().map(|database| {
        select(demo.redis("east", 0), database).becomes(&["SET", "k", "before"], "OK");
        select(demo.redis("west", 0), database)
    }));
    demo.is_protected("east");
    demo.wait_healthy();
    let logs = || demo.log("east-syncer") + &demo.log("west-syncer");
    let whole_syncs = logs().matches("comparing all rows").count();
    demo.ctl(&["isolate", "east"]);
    let cut = Instant::now();
    std::thread::sleep(Duration::from_secs(5));
    demo.ctl(&["heal"]);
    let healed = Instant::now();
    clients.iter_mut().for_each(|west| west.becomes(&["SET", "k", "after"], "OK"));
    let (outage, rejoin) = (cut.elapsed(), healed.elapsed());
    println!("no writes for {outage:?}");
    demo.wait_healthy();
    assert_eq!(logs().matches("comparing all rows").count(), whole_syncs, "{}", logs());
    demo.verify_equal();
    assert!(rejoin < TARGET, "the return took {rejoin:?}\n{}{}", demo.log("east-pd"), logs());
    demo.stop();
}
