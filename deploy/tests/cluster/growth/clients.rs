//! Clients that are connected during a split carry on without an error.

use super::command::{Diagnosis, Splitting};
use super::twins::{keys_of, scan};
use crate::harness::{
    Connection, Demo, Load, Process, Rounds, busy, ensure, eventually, libraries, pipeline,
};
use std::path::Path;
use std::time::Duration;

const SCANNED_KEYS: u64 = 600;
const COUNTERS: usize = 16;
const PAUSE: Duration = Duration::from_millis(10);

/// Pipelines writes and reads of counters in many slots, and checks every reply.
fn count_in_pipelines(address: String, rounds: Rounds) {
    let mut connection = Connection::new(&address);
    let keys = Vec::from_iter((0..COUNTERS).map(|n| format!("plain:{address}:{n}")));
    let lines = keys.iter().flat_map(|key| [format!("INCR {key}"), format!("GET {key}")]);
    let lines = Vec::from_iter(lines);
    for round in rounds {
        connection.send_line(&lines.join("\r\n"));
        for line in &lines {
            assert_eq!(connection.frame(), (round + 1).to_string(), "{line}");
        }
        std::thread::sleep(PAUSE);
    }
}

/// Every scan must return all the keys that exist throughout.
fn scan_repeatedly(address: String, rounds: Rounds) {
    let mut connection = Connection::new(&address);
    for round in rounds {
        assert_eq!(keys_of(&mut connection, "scan:*").len() as u64, SCANNED_KEYS, "scan {round}");
        std::thread::sleep(PAUSE);
    }
}

fn start_cluster_client(demo: &Demo) -> Process {
    let address = demo.address("east", 0, "cluster_resp");
    let port = address.rsplit(':').next().expect("a port");
    let path = format!("PYTHONPATH={}", libraries().join("python").display());
    let args = [path.as_str(), "python3", "tests/clients/cluster_counters.py", port];
    Process::start_program(Path::new("env"), &args, &demo.file("cluster-client.log"))
}

fn await_cluster_rounds(client: &mut Process, admin: &mut Connection) {
    let mut rounds = || admin.call("GET cluster:rounds").parse::<u64>().unwrap_or(0);
    let wanted = rounds() + 2;
    eventually("the cluster client finishes a whole round", || {
        assert_eq!(client.ended(), None, "{}", client.output());
        ensure(rounds() >= wanted, client.output())
    });
}

/// Clients of one node that wait for something.
struct Waiting {
    node: usize,
    popper: Connection,
    consumer: Connection,
    watcher: Connection,
    subscriber: Connection,
}

impl Waiting {
    fn start(node: usize, address: &str) -> Waiting {
        let [mut popper, mut consumer, mut watcher] = [address; 3].map(Connection::new);
        popper.send_line(&format!("BLPOP {{queue{node}}}:high {{queue{node}}}:low 0"));
        assert_eq!(consumer.call(&format!("XGROUP CREATE jobs:{node} g $ MKSTREAM")), "OK");
        consumer.send_line(&format!("XREADGROUP GROUP g c BLOCK 0 STREAMS jobs:{node} >"));
        eventually("both clients block", || {
            let info = watcher.call("INFO clients");
            ensure(info.contains("blocked_clients:2\r"), info)
        });
        assert_eq!(watcher.call(&format!("WATCH watched:{node}")), "OK");
        let subscriber = Connection::subscribed(address, &format!("SUBSCRIBE news:{node}"));
        Waiting { node, popper, consumer, watcher, subscriber }
    }

    fn check_after_split(mut self, address: &str, admin: &mut Connection) {
        let node = self.node;
        assert_eq!(admin.call(&format!("RPUSH {{queue{node}}}:low a b")), "2");
        assert_eq!(self.popper.frame(), format!("{{queue{node}}}:low a"));
        assert_eq!(admin.call(&format!("LRANGE {{queue{node}}}:low 0 -1")), "b");

        assert_eq!(admin.call(&format!("XADD jobs:{node} 1-1 f v")), "1-1");
        assert_eq!(self.consumer.frame(), format!("jobs:{node} 1-1 f v"));
        assert_eq!(admin.call(&format!("XPENDING jobs:{node} g")), "1 1-1 1-1 c 1");

        // The transaction fails as if the key had changed, and the usual retry succeeds.
        let (watch, write) = (format!("WATCH watched:{node}"), format!("INCR watched:{node}"));
        let lines = ["MULTI", &write, "EXEC", &watch, "MULTI", &write, "EXEC"];
        let replies = lines.map(|line| self.watcher.call(line));
        assert_eq!(replies, ["OK", "QUEUED", "nil", "OK", "OK", "QUEUED", "1"], "node {node}");

        // The node disconnects a subscriber, so it knows that it may have missed messages.
        assert_eq!(self.subscriber.frame(), "(closed)", "node {node}");
        let mut subscriber = Connection::subscribed(address, &format!("SUBSCRIBE news:{node}"));
        let receivers = admin.call(&format!("PUBLISH news:{node} hello"));
        assert!(receivers.parse::<u64>().is_ok(), "{receivers}");
        assert_eq!(subscriber.frame(), format!("message news:{node} hello"));
    }
}

#[test]
fn plain_cluster_blocked_and_scanning_clients_carry_on_across_a_split() {
    let _machine = busy();
    let demo = Demo::start(&["--datacenters", "east", "--partitions", "1"]);
    let diagnosis = Diagnosis(&demo);
    demo.wait_for_preferred_leaders();
    let addresses = [0, 1, 2].map(|node| demo.address("east", node, "resp"));
    pipeline(&addresses[0], "default", 0..SCANNED_KEYS, |n| {
        vec![b"SET".to_vec(), format!("scan:{n}").into_bytes(), b"v".to_vec()]
    });
    let mut admin = Connection::new(&addresses[0]);
    let waiting = [0, 1, 2].map(|node| Waiting::start(node, &addresses[node]));
    let mut cluster_client = start_cluster_client(&demo);
    let loads = [
        Load::start(addresses.clone(), count_in_pipelines),
        Load::start([addresses[1].clone()], scan_repeatedly),
    ];

    // The second split has several parents, and the scan spans both splits.
    let (mut scanned, mut cursor) = (Vec::new(), 0);
    for partitions in [2, 6] {
        cursor = scan(&mut admin, &format!("{cursor} MATCH scan:* COUNT 100"), &mut scanned);
        assert_ne!(cursor, 0, "the scan ended before the split into {partitions}");
        await_cluster_rounds(&mut cluster_client, &mut admin);
        Splitting::start(&demo, partitions, None).finish();
        loads.iter().for_each(|load| load.advance(2));
    }
    await_cluster_rounds(&mut cluster_client, &mut admin);
    assert_eq!(admin.call("SET cluster:stop 1"), "OK");
    assert!(cluster_client.wait().success(), "{}", cluster_client.output());
    drop(loads);

    while cursor != 0 {
        cursor = scan(&mut admin, &format!("{cursor} MATCH scan:* COUNT 100"), &mut scanned);
    }
    let mut missed = Vec::from_iter((0..SCANNED_KEYS).map(|n| format!("scan:{n}")));
    missed.retain(|key| !scanned.contains(key));
    assert!(missed.is_empty(), "the scan missed {missed:?}");
    for (clients, address) in waiting.into_iter().zip(&addresses) {
        clients.check_after_split(address, &mut admin);
    }
    drop(diagnosis);
    demo.stop();
}
