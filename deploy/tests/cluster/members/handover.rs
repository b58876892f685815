//! A node that is told to stop hands its groups over while clients write.

use crate::harness::{Demo, Load, busy, eventually, runs, signal};
use std::collections::BTreeMap;

/// Connections that write, each its own keys.
const WRITERS: usize = 8;
/// Writes that each of them has acknowledged between two steps.
const WRITES: u64 = 250;

/// How often a replica of a log began to evaluate, by what it says of the group and the term.
fn begun(log: &str) -> BTreeMap<String, usize> {
    let mut begun = BTreeMap::new();
    for line in log.lines() {
        if let Some((_, of)) = line.split_once("serving as leader ") {
            *begun.entry(of.to_owned()).or_default() += 1;
        }
    }
    begun
}

#[test]
fn a_node_that_is_told_to_stop_leads_once_and_every_write_is_kept() {
    let _machine = busy();
    let demo = Demo::start(&["--datacenters", "east"]);
    // Not through the node that stops.
    let clients = (0..WRITERS).map(|writer| (writer, demo.redis("east", 1 + writer % 2)));
    let load = Load::start(clients, |(writer, mut redis), rounds| {
        let mut written = 0u64;
        for n in rounds {
            // A write that is in flight as a leader leaves may end as unknown, and is repeated.
            redis.becomes(&["SET", &format!("key:{writer}:{}", n % 64), &n.to_string()], "OK");
            written += 1;
        }
        written
    });
    load.advance(WRITES);
    eventually("the first node leads", || match begun(&demo.log("east-n1")).is_empty() {
        true => Err("no group".to_owned()),
        false => Ok(()),
    });
    let pid = demo.pid("east-n1");
    signal("-TERM", pid);
    load.advance(WRITES);
    eventually("the node ends", || if runs(pid) { Err(demo.log("east-n1")) } else { Ok(()) });
    let handed_over = begun(&demo.log("east-n1"));
    demo.ctl(&["restart", "east-n1"]);
    load.advance(WRITES);
    let mut redis = demo.redis("east", 2);
    for (writer, n) in load.stop().into_iter().enumerate() {
        for last in n.saturating_sub(64)..n {
            let key = format!("key:{writer}:{}", last % 64);
            assert_eq!(redis.call(&["GET", &key]), last.to_string(), "{key}");
        }
    }
    // Elsewhere a leader whose lease ran out for a moment may begin again in its term.
    for (of, times) in handed_over {
        assert_eq!(times, 1, "it began so often to lead {of}");
    }
    demo.stop();
}
