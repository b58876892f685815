//! Wall clocks that jump far ahead in a whole cluster, by mistake or as a correction.

use crate::harness::{Demo, alone, eventually, metric};
use std::path::Path;
use std::time::{Duration, Instant};

/// Sets the clocks of a region so far ahead of the true time, and returns its processes.
pub fn set_clocks(demo: &Demo, region: &str, ms: i64) -> Vec<String> {
    let clocks = Path::new(&demo.state).with_file_name("demo").join("clocks");
    std::fs::create_dir_all(&clocks).unwrap();
    let names = demo.pids().into_iter().map(|(name, _)| name);
    let names = Vec::from_iter(names.filter(|name| name.starts_with(region)));
    for name in &names {
        std::fs::write(clocks.join("new"), ms.to_string()).unwrap();
        std::fs::rename(clocks.join("new"), clocks.join(name)).unwrap();
    }
    names
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_strict_home_takes_writes_soon_after_the_clocks_of_its_standby_are_corrected() {
    let _machine = alone();
    let demo = Demo::start(&["--witness", "--nodes", "1", "--partitions", "1"]);
    demo.automate(&["--wait-regions", "1", "--strict"]);
    demo.is_protected("east");
    let mut east = demo.redis("east", 0);
    demo.ctl(&["kill", "west"]);
    set_clocks(&demo, "west", -30_000);
    demo.ctl(&["restart", "west"]);
    eventually("the link is parked", || {
        let _ = east.try_call(&["SET", "key", "before"]);
        let status = demo.status_json().to_string();
        status.contains(r#""state":"parked""#).then_some(()).ok_or(status)
    });

    set_clocks(&demo, "west", 0);
    let corrected = Instant::now();
    eventually("a write is confirmed", || east.try_call(&["SET", "key", "after"]));
    assert!(corrected.elapsed() < Duration::from_secs(10), "{:?}", corrected.elapsed());
    assert_eq!(demo.redis("west", 0).call(&["GET", "key"]), "after");
    demo.wait_healthy();
    demo.stop();
}

#[test]
fn a_clock_jump_that_returns_parks_no_link_and_expires_no_key() {
    let _machine = alone();
    let demo = Demo::start(&["--rtt", "5ms"]);
    let (mut east, mut west) = (demo.redis("east", 0), demo.redis("west", 0));
    west.call(&["SET", "session", "open", "EX", "1800"]);
    let cluster = demo.cluster("west");
    let shift = |ms: i64, logged: &str| {
        for name in set_clocks(&demo, "west", ms) {
            eventually(logged, || {
                demo.log(&name).contains(logged).then_some(()).ok_or(demo.log(&name))
            });
        }
    };
    let mut exchange = |value: &str| {
        for key in 0..16 {
            west.call(&["SET", &format!("key{key}"), value]);
        }
        for key in 0..16 {
            east.becomes(&["GET", &format!("key{key}")], value);
        }
        east.call(&["SET", "reply", value]);
        west.becomes(&["GET", "reply"], value);
        assert_eq!(west.call(&["GET", "session"]), "open");
    };
    shift(3_600_000, "the system clock jumped");
    assert!(metric(&cluster["nodes"][0], "flotilla_clock_jump_ignored_seconds")[0] > 3_590.0);
    exchange("during");
    for process in ["node `west-n1`", "syncer `west-syncer`", "pd `west-pd`"] {
        demo.status_says(&format!(
            "the clock of {process} jumped 3600 s ahead, which is ignored for another 2"
        ));
    }
    demo.status_says("next:   Fix this in `west`: the clock of ");
    // A process that starts now takes the wrong time, and must not pass it on.
    demo.ctl(&["kill", "west-pd"]);
    demo.ctl(&["restart", "west-pd"]);
    demo.status_omits("the clock of pd");
    demo.status_says("the clock of node `west-n3` jumped");
    exchange("after a restart");
    assert!(!demo.log("west-n1").contains("following the system clock again"));
    shift(0, "the clock jumps by -3600000 ms");
    demo.status_omits("the clock of");
    exchange("after");
    demo.stop();
}
