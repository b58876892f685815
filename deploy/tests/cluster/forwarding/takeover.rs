//! Under `--wait-regions 1`, a write in flight outlives its home: it is applied exactly once, and
//! its client gets the right reply.

use super::{assert_begins, assign_home, await_writes, connect, pipelined, total};
use crate::harness::{Connection, Demo, Load, alone, words};
use std::time::{Duration, Instant};

/// Raises a client's counter `#` to `@`, and the reply that shows it.
const WRITES: [(&[&str], &str); 4] = [
    (&["INCR #"], "@"),
    (&["MULTI; INCR #; EXEC"], "OK; QUEUED; @"),
    (&["EVAL \"return redis.call('INCR', KEYS[1])\" 1 #"], "@"),
    (&["RPUSH q# @", "BRPOP q# 0", "INCR #"], "1; q# @; @"),
];
const CLIENTS: usize = 24;
/// After this time, redis-py sends a command again.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(5);

/// Runs clients in west that accept no error, and checks their counters afterwards.
fn stay_exact_during(demo: &Demo, steps: impl FnOnce()) {
    let address = |number| demo.address("west", number / WRITES.len() % 2, "forwarding");
    let clients = (0..CLIENTS).map(|number| (number, Connection::new(&address(number))));
    let load = Load::start(clients, |(number, mut client), rounds| {
        let (requests, expected) = WRITES[number % WRITES.len()];
        let mut count = 0;
        for _ in rounds {
            count += 1;
            let filled = |text: &str| {
                text.replace('#', &number.to_string()).replace('@', &count.to_string())
            };
            let replies = requests.iter().map(|request| pipelined(&mut client, &filled(request)));
            assert_eq!(Vec::from_iter(replies).join("; "), filled(expected));
        }
        count
    });
    load.advance(10);
    steps();
    load.advance(10);
    let mut west = connect(demo, "west");
    for (number, count) in load.stop().into_iter().enumerate() {
        let left = pipelined(&mut west, &format!("GET {number}; LLEN q{number}"));
        assert_eq!(left, format!("{count}; 0"));
    }
}

/// A command that proceeds in steps cannot be recorded, and is sent again without a record.
fn a_large_command_runs_once(demo: &Demo) {
    let mut west = connect(demo, "west");
    assert_eq!(west.call(&format!("RPUSH long{}", " x".repeat(12_000))), "12000");
    assert_eq!(west.call("LREM long 5000 x"), "5000");
    assert_eq!(west.call("LLEN long"), "7000");
}

/// The voters still see the home, so no takeover will settle the write.
fn a_lost_syncer_is_reported_before_a_client_resends(demo: &Demo) {
    demo.ctl(&words("wan east west --rtt 1000ms"));
    let (mut west, began) = (connect(demo, "west"), Instant::now());
    west.send_line("INCR once");
    demo.redis("east", 0).becomes(&["GET", "once"], "1");
    demo.ctl(&["kill", "west-syncer"]);
    assert_begins(&west.frame(), "UNKNOWN");
    assert!(began.elapsed() < CLIENT_TIMEOUT, "{:?}", began.elapsed());
    demo.ctl(&words("wan east west --rtt 20ms"));
    demo.ctl(&["restart", "west-syncer"]);
    await_writes(demo, "west");
    assert_eq!(west.call("GET once"), "1");
    demo.is_protected("east");
}

/// The reply to a pop follows its write by a round trip. The home dies in between.
fn kill_home_during_a_pop(demo: &Demo) {
    let mut worker = connect(demo, "west");
    assert_eq!(worker.call("RPUSH jobs first second"), "2");
    demo.ctl(&words("wan east west --rtt 1000ms"));
    worker.send_line("BLPOP jobs 0");
    demo.redis("west", 0).becomes(&["LLEN", "jobs"], "1");
    demo.ctl(&["kill", "east"]);
    assert_eq!(worker.frame(), "jobs first");
    assert_eq!(worker.call("BLPOP jobs 0"), "jobs second");
    demo.ctl(&words("wan east west --rtt 20ms"));
}

#[test]
fn writes_in_flight_are_applied_once_and_answered_when_the_home_is_killed() {
    let _machine = alone();
    let demo = Demo::start(&words("--witness --nodes 2 --partitions 2 --rtt 20ms"));
    assign_home(&demo);
    demo.automate(&["--wait-regions", "1"]);
    demo.is_protected("east");
    a_large_command_runs_once(&demo);
    a_lost_syncer_is_reported_before_a_client_resends(&demo);
    let mut subscriber =
        Connection::subscribed(&demo.address("west", 0, "forwarding"), "PSUBSCRIBE *");

    stay_exact_during(&demo, || kill_home_during_a_pop(&demo));
    let resolved = ["applied", "absent"].map(|outcome| {
        total(&demo, "west", &format!("flotilla_forwarding_resolved_total{{outcome=\"{outcome}\""))
    });
    assert!(!resolved.contains(&0), "both cases must have occurred: {resolved:?}");
    assert_eq!(connect(&demo, "west").call("PUBLISH first message"), "1");
    assert_eq!(subscriber.frame(), "pmessage * first message", "records reach no subscriber");

    demo.ctl(&["restart", "east"]);
    demo.is_protected("west");
    demo.verify_equal();
    demo.stop();
}

#[test]
fn with_a_short_forwarding_wait_a_late_takeover_is_not_awaited() {
    let _machine = alone();
    let line = "--witness --nodes 1 --partitions 1 --rtt 20ms --set forwarding_wait=4500ms";
    let demo = Demo::start(&words(line));
    assign_home(&demo);
    demo.automate(&["--wait-regions", "1"]);
    demo.is_protected("east");
    await_writes(&demo, "west");
    let mut west = connect(&demo, "west");
    demo.ctl(&["kill", "witness"]);
    // The write leaves before the link is known to be silent, and no takeover can follow.
    demo.ctl(&["pause", "east"]);
    let (began, reply) = (Instant::now(), west.call("INCR once"));
    assert!(reply.starts_with("UNKNOWN") || reply.starts_with("TRYAGAIN"), "{reply}");
    assert!(began.elapsed() < CLIENT_TIMEOUT, "{reply} after {:?}", began.elapsed());
    demo.ctl(&["resume", "east"]);
    demo.stop();
}
