//! Forwarded writes beside other traffic: a link that lags, and many connections at once.

use super::{assign_home, await_writes, connect, set_noise, total};
use crate::harness::{Connection, Demo, Load, alone, busy, ensure, eventually, words};
use crate::redis::frameworks::Program;
use std::time::{Duration, Instant};

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_write_behind_a_batch_job_waits_unapplied_and_counts_once_for_redis_py() {
    let _machine = alone();
    let demo = Demo::start(&words("--nodes 1 --partitions 2 --rtt 20ms"));
    assign_home(&demo);
    demo.ctl(&words("wan east west --rate 20mbit"));
    let (mut east, address) = (connect(&demo, "east"), demo.address("west", 0, "forwarding"));
    for number in 0..24 {
        set_noise(&mut east, &format!("batch:{number}"), 1 << 20);
    }
    let env = [("FIRST_NODE", &address)];
    let clients = Program::with_env(("python3", "forwarding_counter.py"), &env, demo.file("log"));
    let mut patient = Connection::with_timeout(&address, Duration::from_secs(30));
    loop {
        match patient.call("SET lock mine NX").as_str() {
            "OK" => break,
            refusal => assert!(refusal.starts_with("TRYAGAIN"), "{refusal}"),
        }
        assert_eq!(east.call("EXISTS lock"), "0");
    }
    assert_eq!(patient.call("STRLEN batch:23"), (1 << 20).to_string());
    assert_eq!(clients.failure(), None);
    let counters = String::from_iter((0..10).map(|number| format!(" counter:{number}")));
    assert_eq!(east.call(&format!("MGET{counters}")), ["1"; 10].join(" "));
    demo.stop();
}

/// The pushes share frames with the load, and the home refuses them there while the key is locked.
fn a_large_command_delays_only_the_writes_to_its_key(demo: &Demo, load: &Load<()>) {
    let (mut east, mut west) = (demo.redis("east", 0), connect(demo, "west"));
    assert_eq!(east.call(&[&["RPUSH", "long"][..], &["x"; 20_000]].concat()), "20000");
    await_writes(demo, "west");
    let mut pushes = 0;
    std::thread::scope(|scope| {
        let large = scope.spawn(|| east.call(&["LREM", "long", "15000", "x"]));
        while !large.is_finished() {
            assert!(west.call("RPUSH long y").parse::<usize>().is_ok());
            pushes += 1;
        }
        assert_eq!(large.join().unwrap(), "15000");
    });
    load.advance(2);
    assert_eq!(west.call("LLEN long"), (5000 + pushes).to_string());
}

#[test]
fn a_write_to_a_busy_home_is_answered_before_redis_py_resends_it() {
    let _machine = alone();
    let demo = Demo::start(&words("--nodes 1 --partitions 1 --rtt 10ms --set lua_time_limit=8s"));
    assign_home(&demo);
    let [mut east, clients @ ..] = ["east", "east", "west"].map(|region| connect(&demo, region));
    east.send_line("EVAL \"while true do end\" 1 busy");
    std::thread::scope(|scope| {
        for mut client in clients {
            scope.spawn(move || {
                eventually("the script holds up a write", || {
                    let (began, reply) = (Instant::now(), client.call("INCR count"));
                    let took = began.elapsed();
                    assert!(took < Duration::from_secs(5), "{reply} after {took:?}");
                    ensure(reply.starts_with("UNKNOWN") && reply.contains("in time"), reply)
                });
            });
        }
    });
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn the_writes_of_many_connections_share_frames_and_each_gets_its_own_reply() {
    let _machine = busy();
    let demo = Demo::start(&words("--nodes 2 --partitions 4 --rtt 40ms"));
    assign_home(&demo);
    let sent = |name| total(&demo, "west", &format!("flotilla_forwarding_{name}_total"));
    let before = ["frames", "writes"].map(sent);
    let address = |node| demo.address("west", node, "forwarding");
    let clients = (0..64).map(|it| (it, [0, 1].map(|node| Connection::new(&address(node)))));
    let load = Load::start(clients, |(number, [mut writer, mut reader]), rounds| {
        let mut count = 0;
        for _ in rounds {
            count += number + 1;
            assert_eq!(writer.call(&format!("INCRBY {number} {}", number + 1)), count.to_string());
            assert_eq!(reader.call(&format!("GET {number}")), count.to_string(), "the other node");
        }
    });
    load.advance(30);
    let [frames, writes] = ["frames", "writes"].map(sent);
    let (frames, writes) = (frames - before[0], writes - before[1]);
    assert!(frames * 3 < writes * 2, "{frames} frames for {writes} writes");
    a_large_command_delays_only_the_writes_to_its_key(&demo, &load);
    for home in ["west", "east"] {
        demo.moves_home(&["switchover", "--to", home]);
        load.advance(10);
    }
    load.stop();
    demo.stop();
}
