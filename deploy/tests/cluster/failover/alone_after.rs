//! `--alone-after`, with writers that are faster than the link's bandwidth cap.

use crate::harness::{
    Demo, Load, Rounds, busy, ensure, eventually, failover_status, fill, noise, words,
};
use std::thread::sleep;
use std::time::Duration;

const VALUE_BYTES: usize = 100_000;

/// East is the home, and sends ten values a second at most.
fn capped(options: &str) -> Demo {
    let demo = Demo::start(&["--witness", "--nodes", "1", "--partitions", "1"]);
    demo.restart_with("east-syncer", |config| {
        config.insert("bandwidth".into(), "8mbit".into());
    });
    demo.wait_healthy();
    demo.automate(&words(options));
    demo.is_protected("east");
    demo
}

/// Two clients in east. Each returns the keys that were acknowledged.
fn writers(demo: &Demo, pause: Duration) -> Load<Vec<String>> {
    let clients = [0, 1].map(|number| (number, demo.redis("east", 0)));
    Load::start(clients, move |(number, mut redis), rounds: Rounds| {
        let mut keys = Vec::new();
        for round in rounds {
            let key = format!("{number}:{round}");
            let reply =
                redis.send(&[b"SET".to_vec(), key.clone().into_bytes(), noise(VALUE_BYTES)]);
            keys.extend(reply.is_ok_and(|it| it.text().as_deref() == Some("OK")).then_some(key));
            sleep(pause);
        }
        keys
    })
}

fn await_alone(demo: &Demo) {
    eventually("the home is alone", || {
        let status = failover_status(&demo.state, "east");
        ensure(status["alone"] == true, status)
    });
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn status_names_the_cap_and_the_option_that_protects_the_home_again() {
    let _machine = busy();
    let demo = capped("--wait-regions 1");
    let advice = "namespace home default east --auto --alone-after 2s";
    demo.refuses(&words(&advice.replace("2s", "1s")), "at least 2 s");
    demo.refuses(&words(&format!("{advice} --wait-regions 0")), "needs --wait-regions 1");

    demo.ctl(&["cut", "east", "west"]);
    // The outcome of the first write is unknown if the voters are slow to record the mark.
    let mut east = demo.redis("east", 0);
    east.becomes(&["SET", "alone", "now"], "OK");
    await_alone(&demo);
    (0..50).for_each(|n| fill(&mut east, n..n + 1, VALUE_BYTES));
    let load = writers(&demo, Duration::from_millis(100));
    demo.ctl(&["heal"]);
    let status = demo.status_says("is at its bandwidth cap of 8mbit");
    assert!(status.contains(advice), "{status}");
    demo.does(&words(advice));
    demo.is_protected("east");
    load.stop();
    demo.status_says("writes wait for another region, alone after 2 s");
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_home_waits_for_its_time_and_a_takeover_after_it_has_caught_up_loses_nothing() {
    let _machine = busy();
    let demo = capped("--wait-regions 1 --alone-after 1h");
    let load = writers(&demo, Duration::from_millis(30));
    load.advance(5);
    demo.ctl(&["cut", "east", "west"]);
    demo.status_says("REFUSING writes, alone after 3600 s");
    assert_eq!(failover_status(&demo.state, "east")["alone"], false);
    demo.ctl(&["heal"]);
    demo.status_omits("REFUSING");
    demo.automate(&["--alone-after", "3s"]);

    demo.ctl(&["cut", "east", "west"]);
    await_alone(&demo);
    load.advance(10);
    demo.ctl(&["heal"]);
    demo.is_protected("east");
    load.advance(10);
    demo.ctl(&["kill", "east"]);
    let (keys, mut west) = (load.stop().concat(), demo.redis("west", 0));
    west.becomes(&["SET", "open", "now"], "OK");
    assert!(keys.len() >= 20, "{keys:?}");
    for key in &keys {
        assert_eq!(west.call(&["EXISTS", key]), "1", "{key}");
    }
    demo.stop();
}
