//! A rolling restart that follows the manual fails no write, however much each node has missed.

use crate::harness::{
    Demo, Load, Redis, Rounds, alone, busy, eventually, output_text, runs, show, signal,
};
use flotilla_base::clock::wall_ms;
use flotilla_chaos::resp::Value;
use rand::Rng;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

const NODES: [&str; 3] = ["east-n1", "east-n2", "east-n3"];
const VALUE_BYTES: usize = 30_000;
/// Connections that write the bulk data. Each is served by one group at a time.
const BULK_WRITERS: usize = 4;

#[test]
fn a_rolling_restart_under_load_fails_no_write() {
    let _machine = busy();
    rolling_restart(6_000_000);
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_rolling_restart_with_300_mb_missed_by_each_node_fails_no_write() {
    let _machine = alone();
    rolling_restart(300_000_000);
}

#[test]
fn the_last_node_of_a_cluster_stops_without_waiting_for_a_successor() {
    let _machine = alone();
    let demo = Demo::start(&["--datacenters", "east"]);
    let times = NODES.map(|node| {
        let (pid, began) = (demo.pid(node), Instant::now());
        signal("-TERM", pid);
        eventually("the node stops", || if runs(pid) { Err(node.into()) } else { Ok(()) });
        began.elapsed()
    });
    // The two rounds of leadership transfers would take 4 s.
    assert!(times[2] < Duration::from_secs(4), "{times:?}");
    demo.stop();
}

fn rolling_restart(missed_bytes: usize) {
    let demo = Demo::start(&["--datacenters", "east"]);
    let written = Arc::new(AtomicU64::new(0));
    let clients_write = || {
        let goal = written.load(Ordering::SeqCst) + 200;
        eventually("clients write", || match written.load(Ordering::SeqCst) {
            count if count >= goal => Ok(()),
            count => Err(format!("{count} of {goal}")),
        });
    };
    let clients = (0..6).map(|client| (demo.redis("east", client % 3), client, written.clone()));
    let clients = Load::start(clients, |(redis, client, written), rounds| {
        write_keys(rounds, redis, client, &written)
    });
    demo.wait_healthy();
    std::thread::scope(|scope| {
        let load = scope.spawn(|| write_bulk(&demo, 0, missed_bytes));
        while !load.is_finished() {
            demo.does(&["status"]); // load alone is no problem
            std::thread::sleep(Duration::from_millis(250));
        }
    });
    for (index, name) in NODES.into_iter().enumerate() {
        let next = (index + 1) % 3;
        demo.does(&["member", "ok-to-stop", name, "--wait", "--timeout", "120s"]);
        let pid = demo.pid(name);
        signal("-TERM", pid);
        let second = demo.tool(&["member", "ok-to-stop", NODES[next]]);
        assert_eq!(second.status.code(), Some(1), "two at a time: {}", output_text(&second));
        eventually("the node exits", || if runs(pid) { Err(demo.log(name)) } else { Ok(()) });
        write_bulk(&demo, next, missed_bytes);
        demo.ctl(&["restart", name]);
        demo.wait_healthy();
        clients_write();
    }
    let errors = clients.stop().concat();
    assert!(errors.is_empty(), "{}\n{}", errors.join("\n"), leader_changes(&demo));
    demo.stop();
}

/// The lines of the nodes' logs that help to explain a failed write.
fn leader_changes(demo: &Demo) -> String {
    let explains =
        |line: &&str| ["as leader", "stopping", "node st"].iter().any(|it| line.contains(it));
    let of = |name| {
        demo.log(name).lines().filter(explains).map(|it| format!("{it:.120} ({name})")).collect()
    };
    let mut lines = NODES.map::<_, Vec<String>>(of).concat();
    lines.sort();
    lines.join("\n")
}

/// Writes through one node, and returns the error replies. A client whose node is down reconnects.
fn write_keys(rounds: Rounds, mut redis: Redis, client: usize, written: &AtomicU64) -> Vec<String> {
    let mut errors = Vec::new();
    for n in rounds {
        let sent = Instant::now();
        match redis.send(&["SET", &format!("key:{client}:{}", n % 64), &n.to_string()]) {
            // Like Redis, a node that is starting asks clients to try again.
            Ok(reply) if show(&reply).starts_with("LOADING") => {}
            Ok(reply @ Value::Error(_)) => {
                let (at_ms, took, node) = (wall_ms(), sent.elapsed(), NODES[client % 3]);
                errors.push(format!("at {at_ms} after {took:?} through {node}: {}", show(&reply)));
            }
            Ok(_) => drop(written.fetch_add(1, Ordering::SeqCst)),
            Err(_) => std::thread::sleep(Duration::from_millis(50)),
        }
    }
    errors
}

/// Writes so many incompressible bytes through one node.
fn write_bulk(demo: &Demo, node: usize, bytes: usize) {
    std::thread::scope(|scope| {
        for writer in 0..BULK_WRITERS {
            let mut redis = demo.redis("east", node);
            scope.spawn(move || {
                let mut value = vec![0; VALUE_BYTES];
                for n in 0..bytes / VALUE_BYTES / BULK_WRITERS {
                    rand::rng().fill_bytes(&mut value);
                    let key = format!("bulk:{writer}:{n}");
                    let reply = redis.send(&[b"SET", key.as_bytes(), &value]).unwrap();
                    assert_eq!(reply.text().as_deref(), Some("OK"));
                }
            });
        }
    });
}
