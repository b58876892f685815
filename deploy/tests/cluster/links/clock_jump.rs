//! A wall clock that jumps far ahead in a whole cluster, and is corrected.

use crate::harness::{Demo, alone, eventually, metric};
use std::path::Path;

#[test]
fn a_clock_jump_that_returns_parks_no_link_and_expires_no_key() {
    let _machine = alone();
    let demo = Demo::start(&["--rtt", "5ms"]);
    let (mut east, mut west) = (demo.redis("east", 0), demo.redis("west", 0));
    west.call(&["SET", "session", "open", "EX", "1800"]);
    let cluster = demo.cluster("west");
    let processes = ["nodes", "syncers"].map(|kind| cluster[kind].as_array().unwrap().clone());
    let names: Vec<_> = processes.iter().flatten().map(|it| it["name"].as_str().unwrap()).collect();
    let clocks = Path::new(&demo.state).with_file_name("demo").join("clocks");
    std::fs::create_dir_all(&clocks).unwrap();
    let shift = |ms: &str, logged: &str| {
        for name in &names {
            std::fs::write(clocks.join("new"), ms).unwrap();
            std::fs::rename(clocks.join("new"), clocks.join(name)).unwrap();
        }
        for name in &names {
            eventually(logged, || {
                demo.log(name).contains(logged).then_some(()).ok_or(demo.log(name))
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
    shift("3600000", "the system clock jumped");
    assert!(metric(&cluster["nodes"][0], "flotilla_clock_jump_ignored_seconds")[0] > 3_590.0);
    exchange("during");
    shift("0", "following the system clock again");
    exchange("after");
    demo.stop();
}
