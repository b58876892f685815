//! What the port reads while the home is away, the local copy is empty, or the clocks differ.

use super::{
    assert_begins, assign_home, await_blocked, await_writes, connect, pipelined, set_noise, total,
};
use crate::harness::{
    Connection, Demo, Process, ensure, eventually, light, output_text, run, words,
};
use crate::links::clock_jump::set_clocks;
use std::time::{Duration, Instant};

/// Clearly less than the 10 s for which a write waits without `forwarding_wait`.
const AT_ONCE: Duration = Duration::from_secs(5);

fn set_option(demo: &Demo, key: &str, value: impl Into<toml::Value>) {
    demo.restart_with("west-n1", |config| drop(config.insert(key.into(), value.into())));
}

#[test]
fn a_shared_connection_reads_beside_writes_that_an_outage_refuses() {
    let _machine = light();
    let demo = Demo::start(&words("--nodes 1 --partitions 1 --rtt 10ms"));
    set_option(&demo, "forwarding_wait", "1s");
    assign_home(&demo);
    let mut shared = connect(&demo, "west");
    assert_eq!(pipelined(&mut shared, "SET page home; RPUSH jobs one"), "OK; 1");
    demo.ctl(&words("cut east west"));
    eventually("the outage is known", || {
        let reply = shared.call("INCR other");
        ensure(reply.starts_with("TRYAGAIN"), reply)
    });
    let began = Instant::now();
    for _ in 0..20 {
        let replies = pipelined(&mut shared, "INCR hits; GET page; INCR hits; GET page");
        let [first, between, second, last] = replies.split("; ").collect::<Vec<_>>()[..] else {
            panic!("{replies}")
        };
        [first, second].iter().for_each(|write| assert_begins(write, "TRYAGAIN"));
        assert_eq!([between, last], ["home"; 2]);
    }
    assert!(began.elapsed() < AT_ONCE, "{:?}", began.elapsed());
    let mut worker = connect(&demo, "west");
    worker.send_line("BLPOP jobs 0");
    await_blocked(&demo, "west", 1);
    demo.ctl(&["heal"]);
    await_writes(&demo, "west");
    assert_eq!(worker.frame(), "jobs one", "a blocked pop outlasts the outage");
    assert_eq!(pipelined(&mut shared, "INCR hits; GET hits; INCR hits"), "1; 1; 2");
    demo.stop();
}

/// Reads a key that the home has. It must not be missing, in a command or a transaction.
fn read_stored(west: &mut Connection) -> Result<(), String> {
    let replies = [west.call("GET stored"), pipelined(west, "MULTI; GET stored; EXEC")];
    assert!(!replies.iter().any(|it| it.ends_with("nil")), "{replies:?}");
    ensure(replies[0] == "v", &replies)
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_wiped_region_misses_no_key_grants_no_lock_and_reads_at_the_home_while_it_loads() {
    let _machine = light();
    let demo = Demo::start(&words("--nodes 1 --partitions 2 --rtt 10ms"));
    assign_home(&demo);
    let mut east = connect(&demo, "east");
    assert_eq!(pipelined(&mut east, "SET stored v; SET lock east NX"), "OK; OK");
    (0..8).for_each(|it| drop(set_noise(&mut east, &format!("bulk:{it}"), 1 << 20)));
    await_writes(&demo, "west");
    demo.ctl(&words("cut east west"));
    demo.wipe_west();
    set_option(&demo, "forwarding_needs_home", true);
    set_option(&demo, "forwarding_wait", "0s");
    let mut west = connect(&demo, "west");
    let refusal = west.call("SET lock west NX");
    assert!(refusal.starts_with("TRYAGAIN") && refusal.contains("knows no home"), "{refusal}");
    // redis-py sends such a pipeline again, so its write must not wait for a home.
    let replies = pipelined(&mut west, "GET stored; INCR n");
    replies.split("; ").for_each(|reply| assert_begins(reply, "LOADING"));
    assert_begins(&west.call("INCR n"), "LOADING");

    demo.ctl(&["heal"]);
    eventually("west reads at the home", || read_stored(&mut west));
    for local in ["DBSIZE", "HSCAN hash 0", "FT.SEARCH index *"] {
        assert_begins(&west.call(local), "LOADING this cluster has no whole copy");
    }

    demo.ctl(&words("wan east west --rate 8mbit"));
    let line = ["link", "rejoin", "west", "--state", &demo.state];
    let mut rejoin = Process::start(&line, &demo.file("rejoin.log"));
    eventually("the port answers while the copy loads", || {
        read_stored(&mut west)?;
        let local = demo.redis("west", 0).try_call(&["GET", "stored"]).map(|it| it.text());
        ensure(local != Ok(Some("v".into())), local)
    });
    eventually("the rejoin ends", || {
        let _ = read_stored(&mut west);
        rejoin.ended().ok_or_else(|| rejoin.output())
    });
    assert!(rejoin.wait().success(), "{}", rejoin.output());
    await_writes(&demo, "west");
    let mut west = connect(&demo, "west");
    assert_eq!(pipelined(&mut west, "SET lock west NX; GET lock; INCR n"), "nil; east; 1");
    demo.ctl(&words("cut east west"));
    assert_eq!(read_stored(&mut west), Ok(()), "reads are local again");
    demo.stop();
}

#[test]
fn a_pipeline_that_began_before_the_node_had_a_map_writes_nothing() {
    let _machine = light();
    let demo = Demo::start(&words("--nodes 1 --partitions 1"));
    demo.kill_west().iter().for_each(|dir| std::fs::remove_dir_all(dir).unwrap());
    // `demo-ctl restart` would wait until the node is ready.
    let config = demo.config("west-n1").display().to_string();
    let _node = Process::start(&["node", "--config", &config], &demo.file("west-n1.log"));
    let address = demo.address("west", 0, "forwarding");
    eventually("it listens", || std::net::TcpStream::connect(&address).map_err(|e| e.to_string()));
    let begun = ["GET k", "INCR n", "WATCH k", "EVAL return 0"].map(|first| {
        let mut connection = connect(&demo, "west");
        assert_begins(&connection.call(first), "LOADING");
        connection
    });
    demo.ctl(&words("restart west-pd"));
    await_writes(&demo, "west");
    for mut connection in begun {
        assert_begins(&connection.call("INCR n"), "TRYAGAIN not applied");
        assert_eq!(connection.rest(), "");
    }
    assert_eq!(connect(&demo, "west").call("INCR n"), "1");
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_database_without_a_home_is_named_in_the_status_or_refused() {
    let _machine = light();
    let demo = Demo::start_colocated(&words("--nodes 1 --rtt 10ms"));
    assign_home(&demo);
    let lock = |region| pipelined(&mut connect(&demo, region), "SELECT 2; SET lock 1 NX");
    assert_eq!(lock("east"), "OK; OK");
    demo.status_says("the forwarding port writes `2` locally");
    set_option(&demo, "forwarding_needs_home", true);
    set_option(&demo, "forwarding_wait", "0s");
    await_writes(&demo, "west");
    assert_begins(&lock("west"), "OK; TRYAGAIN not applied: this cluster knows no home");
    // After -LOADING, redis-py would repeat the write.
    let replies = pipelined(&mut connect(&demo, "west"), "INCR n; SELECT 3; GET k");
    assert_begins(&replies, "1; OK; TRYAGAIN not read");
    // The rest of a pipeline can arrive after the node has answered its start.
    let mut west = connect(&demo, "west");
    assert_begins(&pipelined(&mut west, "SELECT 3; GET k"), "OK; LOADING");
    assert_begins(&pipelined(&mut west, "SELECT 0; INCR n"), "OK; TRYAGAIN not applied");
    assert_eq!(west.rest(), "");
    assert_eq!(total(&demo, "west", r#"flotilla_clients_closed_total{reason="loading""#), 1);
    assert_eq!(connect(&demo, "west").call("INCR n"), "2");
    eventually("the status names a database whose reads are refused", || {
        assert_begins(&pipelined(&mut connect(&demo, "west"), "SELECT 3; GET k"), "OK; LOADING");
        let status = output_text(&demo.tool(&["status"]));
        ensure(status.contains("namespace `3` keep failing"), status)
    });
    demo.stop();
}

#[test]
fn a_watched_lock_is_read_by_the_clock_of_the_home() {
    let _machine = light();
    let demo = Demo::start(&words("--nodes 1 --partitions 1 --rtt 10ms"));
    assign_home(&demo);
    demo.ctl(&["kill", "west"]);
    set_clocks(&demo, "west", 4_000);
    demo.ctl(&["restart", "west"]);
    await_writes(&demo, "west");
    let (mut east, mut west) = (demo.redis("east", 0), connect(&demo, "west"));
    let replies = eventually("west reads while the lock is held", || {
        assert_eq!(run(&mut east, "SET lock east PX 3000"), "OK");
        let replies = ["WATCH lock; GET lock", "UNWATCH; GET lock"];
        let replies = replies.map(|it| pipelined(&mut west, it)).join("; ");
        ensure(run(&mut east, "EXISTS lock") == "1", &replies).map(|()| replies)
    });
    assert_eq!(replies, "OK; east; OK; nil", "only the watched read has the home's time");
    demo.stop();
}

#[test]
fn a_watched_key_that_has_expired_only_at_the_home_is_gone() {
    let _machine = light();
    let demo = Demo::start(&words("--nodes 1 --partitions 1 --rtt 10ms"));
    // First, because a clock that is ahead parks the link now and then, which refuses a new home.
    assign_home(&demo);
    demo.ctl(&["kill", "east"]);
    set_clocks(&demo, "east", 2_000);
    demo.ctl(&["restart", "east"]);
    ["east", "west"].iter().for_each(|region| await_writes(&demo, region));
    let (mut east, mut west) = (demo.redis("east", 0), connect(&demo, "west"));
    let watched = eventually("west still has the key after the watched read", || {
        assert_eq!(west.call("UNWATCH"), "OK");
        assert_eq!(run(&mut east, "SET window 5 PX 3000"), "OK");
        east.becomes(&["EXISTS", "window"], "0");
        let replies = pipelined(&mut west, "WATCH window; GET window");
        let is_here = run(&mut demo.redis("west", 0), "EXISTS window") == "1";
        ensure(is_here && replies.starts_with("OK"), &replies).map(|()| replies)
    });
    assert_eq!(watched, "OK; nil");
    demo.stop();
}
