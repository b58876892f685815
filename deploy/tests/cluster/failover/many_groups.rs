//! Homes with many groups or many regions: what they cost while idle, and their takeovers.

use crate::harness::{Demo, alone, ensure, eventually, light, metric, select, words};
use flotilla_base::clock::wall_ms;
use std::time::{Duration, Instant};

const TAKEOVER_MAX: Duration = Duration::from_secs(10);
/// Every idle synced group ticks once within this time.
const IDLE_PERIOD: Duration = Duration::from_secs(30);

#[test]
#[ignore = "slow: run by make test-extra"]
fn an_idle_home_parks_between_its_ticks_and_its_safe_time_stays_recent() {
    let _machine = light();
    let demo = Demo::start(&words("--partitions 2 --witness --rtt 10ms"));
    demo.automate(&["--wait-regions", "1"]);
    demo.redis("east", 0).becomes(&["SET", "k", "v"], "OK");
    let node = |region| demo.cluster(region)["nodes"][0].clone();
    for region in ["east", "west"] {
        eventually(&format!("the groups of {region} park"), || {
            let parked = metric(&node(region), "flotilla_groups_parked{");
            ensure(parked.iter().sum::<f64>() == 2.0, parked)
        });
    }
    // An idle group without a home would need 30 s for each step.
    let began = Instant::now();
    for _ in 0..3 {
        let now_ms = wall_ms();
        eventually("the safe time advances", || {
            let safe_ms = demo.safe_time_of("west", "received_ms")?;
            ensure(safe_ms >= now_ms, safe_ms)
        });
    }
    assert!(began.elapsed() < IDLE_PERIOD, "{:?}", began.elapsed());
    demo.ctl(&words("kill east"));
    demo.redis("west", 0).becomes_despite(&["SET", "k", "w", "GET"], "v", &["READONLY"]);
    demo.stop();
}

/// The share of a core that a node uses, on average, once the cluster has been idle for a while.
fn idle_share(demo: &Demo) -> f64 {
    let nodes = Vec::from_iter(demo.pids().into_iter().filter(|(name, _)| name.contains("-n")));
    let seconds = || {
        let threads = nodes.iter().flat_map(|it| std::fs::read_dir(format!("/proc/{}/task", it.1)));
        let times = threads.flatten().flatten();
        let times = times.flat_map(|it| std::fs::read_to_string(it.path().join("schedstat")));
        times.map(|it| it.split(' ').next().unwrap().parse::<f64>().unwrap() / 1e9).sum::<f64>()
    };
    std::thread::sleep(IDLE_PERIOD);
    let before = seconds();
    std::thread::sleep(IDLE_PERIOD);
    (seconds() - before) / IDLE_PERIOD.as_secs_f64() / nodes.len() as f64
}

/// Kills the home, and returns when another region has taken a write in each of its groups.
fn take_over(demo: &Demo, namespace: &str, home: &str, others: &[&str]) -> Duration {
    demo.does(&["status", "--wait"]);
    let began = Instant::now();
    demo.ctl(&["kill", home]);
    let pairs = Vec::from_iter((0..4000).map(|it| it.to_string()));
    let write = Vec::from_iter(["MSET"].into_iter().chain(pairs.iter().map(String::as_str)));
    eventually("a standby takes over", || {
        let writes = |region: &&str| select(demo.redis(region, 0), namespace).try_call(&write);
        ensure(others.iter().any(|region| writes(region).is_ok()), "none accepts writes")
    });
    began.elapsed()
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn an_automatic_home_of_160_groups_is_cheap_and_is_taken_over_in_time() {
    let _machine = alone();
    let demo = Demo::start_timed(&words("--partitions 1 --witness"));
    demo.does(&words("namespace create many --partitions 160 --synced --all-clusters"));
    demo.does(&["status", "--wait"]);
    let without = idle_share(&demo);
    demo.moves_home(&words("namespace home many east --auto --wait-regions 1"));
    let (with, took) = (idle_share(&demo), take_over(&demo, "many", "east", &["west"]));
    println!("of a core: {with:.3} with a home, {without:.3} without; takeover in {took:.1?}");
    // Groups that never park cost five times as much.
    assert!(with < 3.5 * without && took < TAKEOVER_MAX);
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn one_of_eight_regions_takes_over_in_time() {
    let _machine = alone();
    let demo = Demo::start_timed(&words("--partitions 2 --datacenters east,b,c,d,e,f,g,h"));
    demo.automate(&["--wait-regions", "1"]);
    let took = take_over(&demo, "default", "east", &words("b c d e f g h"));
    println!("takeover in {took:.1?}");
    assert!(took < TAKEOVER_MAX);
    demo.stop();
}
