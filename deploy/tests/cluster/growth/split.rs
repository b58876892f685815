//! `flotilla namespace split` keeps all data, under load and across kills.
//!
//! `FLOTILLA_SPLIT_MIB` sets the size of the large namespace (1024).

use super::command::{Cost, Diagnosis, Splitting, cluster_name, expect_partitions, map};
use super::twins::{CONTROL, Twins};
use crate::harness::{
    Demo, Load, TIMEOUT, alone, busy, ensure, eventually, flotilla, light, output_text, refused,
    select, send, words,
};
use crate::members::scaling::assert_nothing_lost;
use flotilla_chaos::resp::Value;
use flotilla_chaos::workload::{self, Bulk, Config, text};
use std::time::{Duration, Instant};
use tokio::runtime::Runtime;

const SEED: u64 = 1;
/// The strings that give a namespace its size are cut from a pool, which costs the client little.
const VALUE_BYTES: usize = 4096;
const POOL_BYTES: usize = 1 << 20;
/// The pauses of the recorded clients, and of the client that writes every type.
const CLIENT_PAUSE: Duration = Duration::from_millis(10);
const STEP_PAUSE: Duration = Duration::from_millis(100);
const WAIT_MAX: Duration = Duration::from_secs(2);
const COMMAND_MIB_MAX: u64 = 256;

/// The measurements of one split.
#[derive(Debug)]
struct Figures {
    cost: Cost,
    /// The rate of the whole command, as a share of the rate at which clients wrote the data.
    relative_rate: f64,
    longest_wait: Duration,
    /// Operations that were refused, or whose outcome is unknown.
    failed: u64,
}

/// Takes `default` from 1 to 4 to 12 partitions under load, restarts each datacenter, and checks
/// all data. The demo has three nodes.
fn grow(demo: &Demo, datacenters: &[&str], mib: u64) -> [Figures; 2] {
    let _diagnosis = Diagnosis(demo);
    let cluster = cluster_name(demo);
    let addresses = [0, 1, 2].map(|node| demo.address(&cluster, node, "resp"));
    let await_service = || {
        demo.wait_healthy();
        for node in 0..addresses.len() {
            select(demo.redis(&cluster, node), CONTROL).becomes(&["EXISTS", "absent"], "0");
        }
    };
    demo.does(&["namespace", "create", CONTROL, "--partitions", "1"]);
    await_service();
    let mut twins = Twins::create(&addresses[0]);

    let runtime = Runtime::new().unwrap();
    let config = Config::new(SEED, addresses.to_vec(), "history");
    let config = Config { clients: 4, pause: CLIENT_PAUSE, ..config };
    let load = runtime.block_on(async { workload::Load::start(config) });
    let failures = || load.counts().refused + load.counts().unknown;

    let (bulk, keys) = (Bulk::new(&addresses, TIMEOUT), (mib << 20) / VALUE_BYTES as u64);
    let pool = text(SEED, POOL_BYTES + VALUE_BYTES);
    let value = |n: u64| pool[n as usize * 4099 % POOL_BYTES..][..VALUE_BYTES].to_owned();
    let set = |n: u64| vec!["SET".to_owned(), format!("bulk:{n}"), value(n)];
    let began = Instant::now();
    runtime.block_on(bulk.write(0..keys, set)).unwrap();
    let written_in = began.elapsed();
    println!("seed {SEED}: clients wrote {mib} MiB in {written_in:.1?}");

    let figures = [4, 12].map(|partitions| {
        let await_writes = || {
            assert!(runtime.block_on(load.more_writes(50, TIMEOUT)), "{:?}", load.counts());
        };
        await_writes();
        load.take_latency();
        let (failed_before, mut cost) = (failures(), None);
        Load::during(
            [&mut twins],
            |twins, rounds| {
                for _ in rounds {
                    twins.step();
                    std::thread::sleep(STEP_PAUSE);
                }
            },
            || cost = Some(Splitting::start(demo, partitions, None).finish()),
        );
        await_writes();
        let (cost, latency) = (cost.expect("the split has run"), load.take_latency());
        let figures = Figures {
            relative_rate: written_in.div_duration_f64(cost.time),
            longest_wait: latency.max.max(latency.silence),
            failed: failures() - failed_before,
            cost,
        };
        println!("to {partitions} partitions: {figures:.2?}");
        twins.compare();
        figures
    });
    let ran = runtime.block_on(load.stop());
    twins.await_expiries();

    for datacenter in datacenters {
        demo.ctl(&["kill", datacenter]);
        demo.ctl(&["restart", datacenter]);
    }
    await_service();
    expect_partitions(demo, 12);
    assert_nothing_lost(&runtime, ran, &addresses);
    let get = |n: u64| vec!["GET".to_owned(), format!("bulk:{n}")];
    let judge = |n: u64, reply: &Value| {
        let found = reply.text().unwrap_or_else(|| "nil".to_owned());
        (found != value(n)).then(|| format!("bulk:{n} is {found:.20}"))
    };
    assert_eq!(runtime.block_on(bulk.each(0..keys, get, judge)), Ok(vec![]));
    twins.reconnect(&addresses[1]);
    twins.compare();
    twins.change_all();
    figures
}

#[test]
fn every_type_survives_two_splits_under_load_and_a_restart() {
    let _machine = busy();
    let demo = Demo::start(&["--datacenters", "east", "--partitions", "1"]);
    demo.does(&["namespace", "colocate", "default"]);
    grow(&demo, &["east"], 2);
    assert!(!map(&demo).namespace_named("default").unwrap().options.colocated);
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_gigabyte_is_split_quickly_in_bounded_memory_and_no_write_waits_two_seconds() {
    let _machine = alone();
    let mib = std::env::var("FLOTILLA_SPLIT_MIB").map_or(1024, |it| it.parse().expect("a number"));
    let demo = Demo::start_timed(&["--datacenters", "east", "--partitions", "1"]);
    for figures in grow(&demo, &["east"], mib) {
        assert!(figures.longest_wait < WAIT_MAX && figures.failed == 0, "{figures:?}");
        assert!(figures.relative_rate >= 0.5, "{figures:?}");
        assert!((1..COMMAND_MIB_MAX).contains(&figures.cost.peak_mib), "{figures:?}");
    }
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_stretched_cluster_splits_a_namespace_with_local_expiration() {
    let _machine = busy();
    let demo = Demo::start(&words("--mode stretched --datacenters a,b,c --rtt 20ms"));
    demo.does(&words("namespace drop default --yes"));
    demo.does(&words("namespace create default --partitions 1 --expiration local"));
    let options = || format!("{:?}", map(&demo).namespace_named("default").unwrap().options);
    let before = options();
    grow(&demo, &["a", "b", "c"], 8);
    assert_eq!(options(), before);
    demo.stop();
}

#[test]
fn refusals_dry_runs_and_a_cancelled_split_change_nothing() {
    let _machine = light();
    let demo = Demo::start(&words("--datacenters east --nodes 1 --partitions 2"));
    let diagnosis = Diagnosis(&demo);
    let split = |rest: &str| demo.tool(&words(&format!("namespace split {rest}")));
    let groups = || Vec::from_iter(map(&demo).groups.iter().map(|group| group.id));
    demo.does(&words("namespace create shared --partitions 1 --replicas 1 --synced"));
    let mut redis = demo.redis("east", 0);
    redis.becomes(&["SET", "counter", "1"], "OK");
    let before = groups();

    demo.does_when_possible(&words("namespace split default --partitions 4 --dry-run"));
    refused(split("default --partitions 1 --yes"), "2 partitions");
    refused(split("default --partitions 3 --yes"), "multiple");
    refused(split("default --partitions 2048 --yes"), "1024");
    refused(split("absent --partitions 4 --yes"), "absent");
    demo.does_when_possible(&words("namespace split shared --partitions 4 --dry-run"));
    let unconfirmed = output_text(&split("default --partitions 4"));
    assert!(unconfirmed.contains("--yes"), "{unconfirmed}");
    assert_eq!(groups(), before);

    drop(Splitting::start(&demo, 4, Some("sealed")));
    refused(split("default --partitions 6 --yes"), "--cancel");
    demo.does(&words("namespace split default --cancel --dry-run"));
    assert_eq!(groups().len(), before.len() + 4);
    demo.does(&words("namespace split default --cancel"));
    expect_partitions(&demo, 2);
    assert_eq!(groups(), before);
    assert_eq!(send(&mut redis, "INCR counter"), "2");

    let rivals = std::thread::scope(|scope| {
        let rivals = [(); 2].map(|()| scope.spawn(|| split("default --partitions 6 --yes")));
        rivals.map(|rival| rival.join().unwrap())
    });
    assert!(rivals.iter().any(|output| output.status.success()), "{rivals:?}");
    expect_partitions(&demo, 6);
    let after = groups();
    demo.does(&words("namespace split default --partitions 6 --yes"));
    assert_eq!(send(&mut redis, "INCR counter"), "3");

    demo.restart_with_reserve("east-n1", 1 << 60);
    eventually("PD knows that the disk is full", || {
        let output = split("default --partitions 12 --dry-run");
        let text = output_text(&output);
        ensure(!output.status.success() && text.contains("room"), text)
    });
    refused(split("default --partitions 12 --yes"), "room");
    assert_eq!(groups(), after);
    drop(diagnosis);
    demo.stop();
}

#[test]
fn a_split_survives_the_kill_of_the_command_and_of_a_leader() {
    let _machine = busy();
    let line = "chaos --scenario split --seed 18 --rounds 2 --load 50 --fault 1s --settle 90";
    let output = flotilla(&words(line));
    let report = output_text(&output);
    assert!(output.status.success(), "{report}");
    assert!(report.contains("command/frozen, child-leader/sealed"), "{report}");
    assert_eq!(report.matches("kill -9 ").count(), 2, "{report}");
}
