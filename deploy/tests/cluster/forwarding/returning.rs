//! A region that returns reads at the home, and with `forwarding_while_returning` writes there.

use super::{assert_begins, assign_home, await_writes, connect, pipelined, set_noise};
use crate::harness::{Connection, Demo, Process, alone, busy, ensure, eventually, words};
use crate::redis::frameworks::Program;
use flotilla_base::clock::wall_ms;
use std::time::{Duration, Instant};

const OPTIONS: &str = "--set forwarding_while_returning=true --set forwarding_wait=4500ms";
const SERVED_WITHIN: Duration = Duration::from_secs(5);

/// Makes a copy of the home take many seconds.
fn slow_down_copies(demo: &Demo, home: &str) {
    let mut redis = connect(demo, home);
    (0..8).for_each(|it| drop(set_noise(&mut redis, &format!("bulk:{it}"), 1 << 20)));
    demo.ctl(&words("wan east west --rate 8mbit"));
}

/// The key, the reply to `INCR` and the value that was read back, of each acknowledged write.
fn writes(output: &str) -> Vec<[&str; 3]> {
    let lines = output.split_inclusive('\n').filter_map(|line| line.strip_suffix('\n'));
    lines.filter_map(|line| words(line.strip_prefix("wrote ")?).try_into().ok()).collect()
}

/// When a program began to write this key, in Unix milliseconds.
fn began_ms(key: &str) -> u64 {
    key.split_once(':').and_then(|(_, ms)| ms.parse().ok()).expect(key)
}

/// Waits until each program has read `value`, and has written since this call.
fn await_service(programs: &[Program], value: &str) {
    let since_ms = wall_ms();
    for program in programs {
        eventually(&format!("the program reads `{value}` and writes"), || {
            let output = program.output();
            let has_written = writes(&output).last().is_some_and(|it| began_ms(it[0]) >= since_ms);
            ensure(has_written && output.contains(&format!("read {value}\n")), output)
        });
    }
}

/// Stores a value in west, which has taken over, and reconnects east.
fn heal_and_serve(demo: &Demo, programs: &[Program], value: &str) {
    demo.redis("west", 0).becomes_despite(&["SET", "stored", value], "OK", &["READONLY"]);
    slow_down_copies(demo, "west");
    demo.ctl(&["heal"]);
    let healed = Instant::now();
    await_service(programs, value);
    assert!(healed.elapsed() < SERVED_WITHIN, "{value}: {:?}", healed.elapsed());
    let local = demo.redis("east", 0).try_call(&["STRLEN", "bulk:0"]).map(|it| it.text());
    assert_ne!(local, Ok(Some((1 << 20).to_string())), "the copy is whole already");
    demo.ctl(&words("wan east west --rate none"));
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn default_clients_are_served_soon_after_a_cut_and_after_a_wipe() {
    let _machine = alone();
    let line = format!("--witness --nodes 2 --partitions 2 --rtt 20ms {OPTIONS}");
    let demo = Demo::start(&words(&format!("{line} --set forwarding_needs_home=true")));
    assign_home(&demo);
    demo.automate(&["--wait-regions", "1"]);
    // A wiped region does not create this namespace by itself, so its return never ends.
    demo.does(&words("namespace create jobs --home west --all-clusters --replicas 1"));
    demo.is_protected("east");
    assert_eq!(connect(&demo, "east").call("SET stored first"), "OK");
    let programs = [(0, "node", "js"), (1, "python3", "py")].map(|(node, interpreter, kind)| {
        let (address, file) =
            (demo.address("east", node, "forwarding"), format!("forwarding_returns.{kind}"));
        let env = [("FIRST_NODE", &address), ("SECOND_NODE", &address)];
        Program::with_env((interpreter, &file), &env, demo.file(&file))
    });
    await_service(&programs, "first");

    demo.ctl(&words("isolate east"));
    heal_and_serve(&demo, &programs, "after-cut");
    demo.is_protected("west");
    demo.does_when_possible(&words("switchover --to east --namespace default"));
    demo.is_protected("east");

    demo.ctl(&words("isolate east"));
    let (dirs, killed_ms) = (demo.kill_region("east"), wall_ms());
    dirs.iter().for_each(|dir| std::fs::remove_dir_all(dir).unwrap());
    demo.ctl(&words("restart east"));
    heal_and_serve(&demo, &programs, "after-wipe");
    for node in ["east-n1", "east-n2"] {
        eventually(&format!("{node} uses its own copy again"), || {
            let mut port = Connection::new(&demo.address(
                "east",
                usize::from(node == "east-n2"),
                "forwarding",
            ));
            let size = port.call("DBSIZE");
            ensure(size.parse::<u64>().is_ok(), size)
        });
    }
    await_service(&programs, "after-wipe");
    demo.status_says("jobs");

    let outputs = programs.map(|program| program.output());
    let mut west = connect(&demo, "west");
    for output in &outputs {
        assert!(!output.contains("read null") && !output.contains("read None"), "{output}");
        let writes = writes(output);
        // Both clients resend the write whose reply died with their node, as they do with Redis.
        let in_flight = writes.iter().map(|it| it[0]).rfind(|key| began_ms(key) <= killed_ms);
        for [key, count, read] in writes {
            let expected = if Some(key) == in_flight && count == "2" { "2" } else { "1" };
            assert_eq!([count, read, &west.call(&format!("GET {key}"))], [expected; 3], "{key}");
        }
    }
    demo.stop();
}

/// Each write is read at once on the next node.
fn write_and_read_everywhere(nodes: &mut [Connection], count: &mut usize) {
    for at in 0..nodes.len() {
        *count += 1;
        assert_eq!(nodes[at].call("INCR count"), count.to_string());
        assert_eq!(nodes[(at + 1) % nodes.len()].call("GET count"), count.to_string());
    }
}

#[test]
fn every_node_reads_a_write_that_its_region_has_not_received() {
    let _machine = busy();
    // One node has no replica.
    let demo = Demo::start(&words(&format!("--nodes 4 --partitions 1 --rtt 10ms {OPTIONS}")));
    assign_home(&demo);
    assert_eq!(connect(&demo, "east").call("SET stored v"), "OK");
    demo.ctl(&words("cut east west"));
    demo.wipe_west();
    slow_down_copies(&demo, "east");
    demo.ctl(&["heal"]);
    let open =
        || [0, 1, 2, 3].map(|node| Connection::new(&demo.address("west", node, "forwarding")));
    for mut node in open() {
        eventually("the node reads at the home", || {
            let reply = node.call("GET stored");
            ensure(reply == "v", reply)
        });
    }
    let (mut nodes, mut count) = (open(), 0);
    write_and_read_everywhere(&mut nodes, &mut count);
    assert_eq!(demo.redis("west", 0).call(&["EXISTS", "count"]), "0");

    let [worker, producer, ..] = &mut nodes;
    worker.send_line("BLPOP {q}other {q}jobs 0");
    super::await_blocked(&demo, "west", 1);
    assert_eq!([producer.call("RPUSH {q}jobs one"), worker.frame()], ["1", "{q}jobs one"]);
    let replies = pipelined(producer, "WATCH count; GET count; MULTI; SET {count}copy 4; EXEC");
    assert_eq!(replies, "OK; 4; OK; QUEUED; OK");
    for local in ["DBSIZE", "FT.SEARCH index *"] {
        assert_begins(&worker.call(local), "TRYAGAIN not read");
    }

    demo.ctl(&words("kill west-n4"));
    eventually("no write is made that a node could miss", || {
        let reply = nodes[0].call("SET probe west");
        assert_ne!(reply, "OK");
        ensure(reply.starts_with("TRYAGAIN") && reply.contains("node west-n4"), reply)
    });
    demo.ctl(&words("restart west-n4"));
    await_writes(&demo, "west");
    let mut nodes = open();
    let line = ["link", "rejoin", "west", "--state", &demo.state];
    let mut rejoin = Process::start(&line, &demo.file("rejoin.log"));
    eventually("all nodes use their own copy again", || {
        write_and_read_everywhere(&mut nodes, &mut count);
        let sizes = nodes.each_mut().map(|node| node.call("DBSIZE"));
        ensure(sizes.iter().all(|size| size.parse::<u64>().is_ok()), sizes)
    });
    assert!(rejoin.wait().success(), "{}", rejoin.output());
    write_and_read_everywhere(&mut nodes, &mut count);
    assert_eq!(demo.redis("west", 0).call(&["GET", "count"]), count.to_string());
    demo.verify_equal();
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_restored_standby_reads_at_the_home_and_a_new_node_learns_of_its_writes() {
    let _machine = busy();
    let demo = Demo::start_colocated(&words(&format!("--nodes 3 --rtt 10ms {OPTIONS}")));
    demo.moves_home(&words("namespace home 1 east"));
    assign_home(&demo);
    demo.copy_west();
    demo.restart_west();
    await_writes(&demo, "west");
    assert_eq!(connect(&demo, "west").call("SET later 1"), "OK");
    demo.restore_west();
    demo.restart_west();
    let mut west = connect(&demo, "west");
    eventually("west reads at the home", || {
        let reply = west.call("GET later");
        ensure(reply == "1", reply)
    });
    demo.status_says("at the home until this cluster has rejoined");
    await_writes(&demo, "west");
    assert_eq!(pipelined(&mut connect(&demo, "west"), "SET moved v; MOVE moved 1"), "OK; 1");

    demo.ctl(&words("cut east west"));
    ["kill", "wipe", "restart"].iter().for_each(|step| drop(demo.ctl(&[step, "west-n3"])));
    for (node, read) in [(0, "SELECT 1; GET moved"), (2, "SELECT 0; GET probe")] {
        let replies = eventually("the node serves", || {
            let mut port = Connection::new(&demo.address("west", node, "forwarding"));
            let replies = pipelined(&mut port, read);
            ensure(replies.starts_with("OK"), &replies).map(|()| replies)
        });
        assert_begins(&replies, "OK; TRYAGAIN");
    }
    demo.stop();
}

#[test]
fn a_region_that_an_operator_fences_or_that_has_lost_its_users_stays_refused() {
    let _machine = busy();
    let line =
        format!("--witness --nodes 1 --partitions 1 --rtt 10ms --local-definitions {OPTIONS}");
    let demo = Demo::start(&words(&line));
    assign_home(&demo);
    demo.automate(&[]);
    demo.is_protected("east");
    // Without its PD, east does not begin its return.
    demo.ctl(&words("kill east-pd"));
    demo.ctl(&words("isolate east"));
    demo.redis("west", 0).becomes_despite(&["SET", "stored", "west"], "OK", &["READONLY"]);
    demo.ctl(&["heal"]);
    let mut east = connect(&demo, "east");
    let mut await_read = |expected: &str| {
        eventually(&format!("east reads `{expected}`"), || {
            let reply = east.call("GET stored");
            ensure(reply.starts_with(expected), reply)
        });
    };
    await_read("west");
    assert_eq!(demo.redis("east", 0).call(&["EXISTS", "stored"]), "0");
    demo.ctl(&words("pause west-n1"));
    let began = Instant::now();
    assert_eq!(connect(&demo, "east").call("GET stored"), "nil", "the stale copy");
    assert!(began.elapsed() < SERVED_WITHIN, "{:?}", began.elapsed());
    demo.ctl(&words("resume west-n1"));
    await_writes(&demo, "east");

    assert_eq!(demo.redis("west", 0).call(&["ACL", "SETUSER", "app", "on", ">secret"]), "OK");
    await_read("LOADING forwarding to the home `west` failed: it has users");
    demo.does(&words("link fence east --cluster west --force"));
    let mut writer = connect(&demo, "east");
    eventually("the fence takes effect", || {
        let reply = writer.call("INCR refused");
        assert_begins(&reply, "TRYAGAIN");
        ensure(reply.contains("it has fenced this cluster"), reply)
    });
    assert_eq!(demo.redis("west", 0).call(&["EXISTS", "refused"]), "0");
    demo.stop();
}
