//! What becomes of a write when the home is unreachable, unwilling or flooded.

use super::{REGIONS, assert_begins, assign_home, await_writes, connect, forwarded};
use crate::harness::{
    Demo, Load, Redis, alone, ensure, eventually, light, noise, peak_mib, run, select, words,
};
use std::time::{Duration, Instant};

/// Clearly less than the 10 s for which a node retries a write.
const BEFORE_RETRIES_END: Duration = Duration::from_secs(7);
/// Together they send twice the bytes that a node may have in flight.
const FLOOD_CLIENTS: usize = 48;
const FLOOD_VALUE_BYTES: usize = 1 << 20;
const SYNCER_MIB_MAX: usize = 512;

#[test]
fn a_write_is_applied_at_most_once_and_never_after_a_refusal() {
    let _machine = light();
    let demo = Demo::start(&words("--nodes 1 --partitions 1 --rtt 10ms"));
    assign_home(&demo);
    a_waiting_write_ends_with_its_client(&demo);
    a_cut_link_repeats_no_write(&demo);
    a_home_must_opt_in(&demo);
    a_fenced_region_cannot_write(&demo);
    demo.stop();
}

/// The client that stays shows that the link has returned in time for the other's write too.
fn a_waiting_write_ends_with_its_client(demo: &Demo) {
    eventually("a write outlasts a restart of the syncer", || {
        let [mut leaver, mut stayer, mut reader] = ["west"; 3].map(|at| connect(demo, at));
        assert_eq!(leaver.call("CLIENT SETNAME leaver"), "OK");
        demo.ctl(&["kill", "west-syncer"]);
        let began = Instant::now();
        stayer.send_line("INCR stayed");
        leaver.send_line("INCR left");
        assert!(reader.call("CLIENT LIST").contains("name=leaver"));
        drop(leaver);
        eventually("the node drops the client", || {
            let clients = reader.call("CLIENT LIST");
            ensure(!clients.contains("name=leaver"), clients)
        });
        assert!(began.elapsed() < BEFORE_RETRIES_END, "the write has outlived its client");
        demo.ctl(&["restart", "west-syncer"]);
        let reply = stayer.frame();
        assert!(reply == "1" || reply.starts_with("TRYAGAIN"), "{reply}");
        await_writes(demo, "west");
        ensure(reply == "1", reply)
    });
    assert_eq!(run(&mut demo.redis("east", 0), "GET stayed; GET left"), "1; nil");
}

/// Requests reach the home until the link times out, but no answer returns.
fn a_cut_link_repeats_no_write(demo: &Demo) {
    let counts = || ["unknown", "not_applied"].map(|outcome| forwarded(demo, "west", outcome));
    let (mut west, before) = (connect(demo, "west"), counts());
    demo.ctl(&words("cut east west"));
    let mut unknown = 0;
    eventually("the node stops sending", || {
        let reply = west.call(&format!("INCR cut:{unknown}"));
        if reply.starts_with("TRYAGAIN") {
            return Ok(());
        }
        assert_begins(&reply, "UNKNOWN");
        unknown += 1;
        Err(reply)
    });
    assert_eq!(counts(), [before[0] + unknown, before[1] + 1]);
    assert_eq!(west.call("GET probe"), "west", "reads go on");

    demo.ctl(&["heal"]);
    await_writes(demo, "west");
    assert_eq!(west.call(&format!("INCR cut:{unknown}")), "1", "TRYAGAIN means not applied");
    for number in 0..unknown {
        let value = west.call(&format!("GET cut:{number}"));
        assert!(value == "1" || value == "nil", "write {number} was applied {value} times");
    }
}

fn a_home_must_opt_in(demo: &Demo) {
    let mut port = None;
    demo.restart_with("east-n1", |config| port = config.remove("forwarding_port"));
    demo.redis("east", 0).becomes(&["SET", "owner", "east"], "OK");
    demo.redis("west", 0).becomes(&["GET", "owner"], "east");
    eventually("the refusal comes at once, and names the option", || {
        let began = Instant::now();
        let reply = connect(demo, "west").call("SET owner west");
        assert_ne!(reply, "OK");
        let is_refused = reply.starts_with("ERR ") && reply.contains("forwarding_port");
        ensure(is_refused && began.elapsed() < BEFORE_RETRIES_END, (reply, began.elapsed()))
    });
    assert_eq!(demo.redis("east", 0).call(&["GET", "owner"]), "east");
    demo.restart_with("east-n1", |config| {
        config.insert("forwarding_port".into(), port.expect("the demo sets the option"));
    });
}

fn a_fenced_region_cannot_write(demo: &Demo) {
    demo.restart_with("west-n1", |config| {
        config.insert("reply_deadline_ms".into(), 1000.into());
    });
    await_writes(demo, "west");
    demo.does(&words("link fence west --cluster east --force"));
    demo.link_becomes("east", "is fenced", |link| link["state"] == "fenced");
    let mut west = connect(demo, "west");
    eventually("the fence takes effect", || {
        let reply = west.call("SET probe west");
        ensure(reply.starts_with("TRYAGAIN"), reply)
    });
    let began = Instant::now();
    let reply = west.call("INCR fenced");
    // The deadline may pass while a refusal is on its way.
    assert!(reply.starts_with("TRYAGAIN") || reply.starts_with("UNKNOWN"), "{reply}");
    assert!(began.elapsed() < BEFORE_RETRIES_END, "reply_deadline_ms ends the retries");
    assert_eq!(connect(demo, "east").call("INCR fenced"), "1");
}

/// Database 1 has no home, so its writes compete with the flood in both directions.
fn replication_goes_on(clients: &mut [Redis; 2]) {
    for redis in clients {
        assert_eq!(run(redis, "SET beat v; WAITDC 1 4000"), "OK; 1");
    }
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_flood_of_large_writes_does_not_hold_up_replication() {
    let _machine = alone();
    let demo = Demo::start_colocated(&words("--nodes 1 --rtt 20ms"));
    assign_home(&demo);
    // The bytes that a node may have in flight take 5 s at this rate.
    demo.ctl(&words("wan east west --rate 40mbit"));
    let mut others = REGIONS.map(|region| select(demo.redis(region, 0), "1"));
    let clients = (0..FLOOD_CLIENTS).map(|it| (format!("flood:{it}"), connect(&demo, "west")));
    let flood = Load::start(clients, |(key, mut client), rounds| {
        let (mut done, mut unknown) = (0_usize, 0_usize);
        for _ in rounds {
            client.send(&[b"RPUSH".as_slice(), key.as_bytes(), &noise(FLOOD_VALUE_BYTES)]);
            match client.frame() {
                reply if reply.parse::<usize>().is_ok() => done += 1,
                reply if reply.starts_with("UNKNOWN") => unknown += 1,
                reply => assert_begins(&reply, "TRYAGAIN"),
            }
        }
        (key, done..=done + unknown)
    });
    eventually("each client has had two replies", || {
        replication_goes_on(&mut others);
        ensure(flood.finished().iter().all(|rounds| *rounds >= 2), flood.finished())
    });
    let lists = flood.stop();
    assert!(lists.iter().any(|(_, lengths)| *lengths.start() > 0), "no write got through");
    demo.ctl(&words("wan east west --rate none"));
    await_writes(&demo, "west");
    for (key, lengths) in lists {
        let length: usize = demo.redis("west", 0).call(&["LLEN", &key]).parse().unwrap();
        assert!(lengths.contains(&length), "{key} has {length} elements, not {lengths:?}");
    }
    for syncer in ["east-syncer", "west-syncer"] {
        let peak = peak_mib(demo.pid(syncer));
        assert!(peak < SYNCER_MIB_MAX, "{syncer} has used {peak} MiB");
    }
    demo.verify_equal();
    demo.stop();
}
