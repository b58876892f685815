//! The forwarding port: reads are local, and writes travel to the home of their namespace.

mod commands;
mod counters;
mod faults;
mod frameworks;
mod load;
mod moves;
mod reads;
mod returning;
mod security;
mod takeover;

use crate::harness::{Connection, Demo, Redis, Reply, ensure, eventually, metric, noise};

const REGIONS: [&str; 2] = ["east", "west"];

/// A connection to the forwarding port of a region's first node.
fn connect(demo: &Demo, region: &str) -> Connection {
    Connection::new(&demo.address(region, 0, "forwarding"))
}

/// Makes east the home of `default`, and waits until west forwards to it.
pub fn assign_home(demo: &Demo) {
    demo.moves_home(&["namespace", "home", "default", "east"]);
    await_standby(demo, "west", "default", "east");
    REGIONS.iter().for_each(|region| await_writes(demo, region));
}

/// Waits until the plain port of a region refuses writes, and names `home`.
fn await_standby(demo: &Demo, region: &str, namespace: &str, home: &str) {
    eventually(&format!("{region} knows that {home} is the home of {namespace}"), || {
        let mut plain = demo.redis(region, 0);
        plain.try_call(&["SELECT", namespace])?;
        let error = plain.try_call(&["DEL", "absent"]).err().ok_or("it accepts writes")?;
        ensure(error.starts_with("READONLY") && error.contains(&format!("`{home}`")), error)
    });
}

/// Waits until the forwarding port of a region acknowledges a write.
fn await_writes(demo: &Demo, region: &str) {
    let mut redis = Redis::new(&demo.address(region, 0, "forwarding"));
    redis.becomes_despite(&["SET", "probe", region], "OK", &["format level"]);
}

fn await_blocked(demo: &Demo, region: &str, clients: usize) {
    eventually(&format!("{clients} clients are blocked in {region}"), || {
        let info = connect(demo, region).call("INFO clients");
        ensure(info.contains(&format!("blocked_clients:{clients}\r")), info)
    });
}

/// Sends commands that are separated by semicolons as one pipeline. Returns their replies in the
/// same form.
fn pipelined(connection: &mut Connection, commands: &str) -> String {
    connection.send_line(&commands.replace("; ", "\r\n"));
    Vec::from_iter(commands.split("; ").map(|_| connection.frame())).join("; ")
}

#[track_caller]
fn assert_begins(reply: &str, prefix: &str) {
    assert!(reply.starts_with(prefix), "expected {prefix}, but got {reply}");
}

/// Sets a key to a value that does not compress, and returns the reply to expect from its `GET`.
fn set_noise(connection: &mut Connection, key: &str, bytes: usize) -> Reply {
    let value = noise(bytes);
    assert_eq!(connection.ask(&[b"SET".as_slice(), key.as_bytes(), &value]).shown(), "+OK");
    Reply::Text(b'$', value)
}

/// The sum of a metric of a region's first node.
fn total(demo: &Demo, region: &str, name: &str) -> usize {
    metric(&demo.cluster(region)["nodes"][0], name).iter().sum::<f64>() as usize
}

/// The writes that a region's first node has forwarded with this outcome.
fn forwarded(demo: &Demo, region: &str, outcome: &str) -> usize {
    total(demo, region, &format!("flotilla_forwarding_writes_total{{outcome=\"{outcome}\""))
}
