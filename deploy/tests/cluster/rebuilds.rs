//! A wiped replica and an empty region each complete with one transfer, although more than the
//! backlog budget is written meanwhile.
//!
//! The large forms load 5 GB, or `FLOTILLA_REBUILD_SIZE`, and keep the default budget and rates.

use crate::harness::{Demo, PATIENCE, Redis, busy, eventually, metric, said, signal};
use flotilla_chaos::resp::{Client, Value};
use flotilla_topology::api::Transfer;
use flotilla_topology::units::parse_size;
use serde_json::Value as Json;
use std::sync::LazyLock;
use std::time::{Duration, Instant};

const MIB: u64 = 1 << 20;
const VALUE_BYTES: usize = 1024;
/// The connections that load or read the data, and the commands that each has in flight.
const CONNECTIONS: u64 = 4;
const PIPELINE: u64 = 256;
/// During a transfer, this many values of this size are overwritten: much log for little CPU time.
const HOT_KEYS: u64 = 16;
const HOT_BYTES: usize = 128 << 10;
/// The interval of those writes once the budget is exceeded.
const TRICKLE_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Clone, Copy)]
struct Scale {
    data_bytes: u64,
    budget_bytes: u64,
    /// Transfers are slowed down, so that they outlast the writes.
    is_small: bool,
}

impl Scale {
    const SMALL: Scale = Scale { data_bytes: 16 * MIB, budget_bytes: 64 * MIB, is_small: true };

    fn large() -> Scale {
        let size = std::env::var("FLOTILLA_REBUILD_SIZE").unwrap_or("5GB".into());
        let data_bytes = parse_size(&size).expect("FLOTILLA_REBUILD_SIZE is a size");
        Scale { data_bytes, budget_bytes: 1024 * MIB, is_small: false }
    }

    /// The limit for a transfer and its catch-up: 2 MiB/s and some slack.
    fn patience(self) -> Duration {
        2 * PATIENCE + Duration::from_secs(self.data_bytes / (2 * MIB))
    }

    /// Enough to make a purge due. The log's size is sampled, and purged in steps of 16 MiB.
    fn overflow_bytes(self) -> u64 {
        self.budget_bytes + (self.budget_bytes / 4).max(64 * MIB)
    }

    /// Starts a demo with one group, and restarts its nodes and PDs with the settings of the test.
    fn start(self, args: &[&str]) -> Demo {
        let demo = Demo::start(&[args, &["--partitions", "1"]].concat());
        for (name, _) in demo.pids() {
            let path = demo.config(&name);
            let mut config: toml::Table = std::fs::read_to_string(&path).unwrap().parse().unwrap();
            match (config.get_mut("raft").and_then(|it| it.as_table_mut()), self.is_small) {
                (Some(raft), true) => {
                    raft.insert("snapshot_bytes_per_second".into(), "4MiB".into());
                    raft.insert("catch_up_bytes_per_second".into(), 0.into());
                }
                (Some(_), false) => drop(config.insert("memory".into(), "1GiB".into())),
                (None, true) if name.ends_with("-pd") => {
                    config.insert("backlog_budget_bytes".into(), "64MiB".into());
                }
                (None, _) => continue,
            }
            std::fs::write(&path, config.to_string()).unwrap();
            demo.ctl(&["kill", &name]);
            demo.ctl(&["restart", &name]);
        }
        demo.does(&["status", "--wait", "--timeout", "90s"]);
        let node = demo.cluster("east")["nodes"][0].clone();
        eventually("the node knows the budget", || {
            let known = metric(&node, "flotilla_backlog_budget_bytes");
            (known == [self.budget_bytes as f64]).then_some(()).ok_or(format!("{known:?}"))
        });
        demo
    }

    /// Sends one command per key to a node of east, until `is_right` accepts its reply. A command
    /// is made of `verb`, the key, and for `SET` the key's value.
    fn for_all_keys(
        self,
        demo: &Demo,
        node: usize,
        verb: &str,
        is_right: fn(&Value, &[u8]) -> bool,
    ) {
        let (start, keys) = (Instant::now(), self.data_bytes / VALUE_BYTES as u64);
        let address = demo.cluster("east")["nodes"][node]["resp"].as_str().unwrap().to_owned();
        let words = if verb == "SET" { 3 } else { 2 };
        let run = async |connection: u64| {
            let mut client = Client::connect(&address, PATIENCE).await.unwrap();
            for first in (connection * PIPELINE..keys).step_by((CONNECTIONS * PIPELINE) as usize) {
                let rows =
                    (first..keys.min(first + PIPELINE)).map(|n| (format!("key:{n}"), value(n)));
                let (mut rows, deadline): (Vec<_>, _) = (rows.collect(), Instant::now() + PATIENCE);
                while !rows.is_empty() {
                    assert!(Instant::now() < deadline, "{verb} {} keeps failing", rows[0].0);
                    let commands = rows.iter().map(|(key, value)| {
                        [verb.as_bytes(), key.as_bytes(), value][..words].to_vec()
                    });
                    let replies = client.pipeline(&commands.collect::<Vec<_>>()).await.unwrap();
                    let mut replies = replies.iter();
                    rows.retain(|(_, value)| !is_right(replies.next().unwrap(), value));
                }
            }
        };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(futures::future::join_all((0..CONNECTIONS).map(run)));
        println!("{verb} of {keys} keys took {:.1?}", start.elapsed());
    }

    fn load(self, demo: &Demo) {
        self.for_all_keys(demo, 0, "SET", |reply, _| matches!(reply, Value::Simple(_)));
    }
}

/// The value of a key: a slice of a pool of random bytes. The pool is far larger than a block or a
/// message, so nothing compresses.
fn value(key: u64) -> &'static [u8] {
    const OFFSETS: usize = 16 << 20;
    static POOL: LazyLock<Vec<u8>> = LazyLock::new(|| random_bytes(OFFSETS + VALUE_BYTES));
    &POOL[(key * 2_654_435_761) as usize % OFFSETS..][..VALUE_BYTES]
}

fn random_bytes(count: usize) -> Vec<u8> {
    let mut bytes = vec![0; count];
    rand::fill(&mut bytes[..]);
    bytes
}

/// Overwrites the hot keys.
struct Writer {
    redis: Redis,
    value: Vec<u8>,
    writes: u64,
}

impl Writer {
    fn new(demo: &Demo) -> Writer {
        Writer { redis: demo.redis("east", 0), value: random_bytes(HOT_BYTES), writes: 0 }
    }

    fn bytes(&self) -> u64 {
        self.writes * HOT_BYTES as u64
    }

    fn write(&mut self) {
        let key = format!("hot:{}", self.writes % HOT_KEYS);
        self.value[..8].copy_from_slice(&self.writes.to_be_bytes());
        eventually("a write succeeds", || {
            match self.redis.send(&[&b"SET"[..], key.as_bytes(), &self.value])? {
                Value::Error(error) => Err(format!("{error:?}")),
                _ => Ok(()),
            }
        });
        self.writes += 1;
    }

    /// Writes at full speed until the budget is exceeded.
    fn overflow(&mut self, scale: Scale) {
        let start = Instant::now();
        while self.bytes() < scale.overflow_bytes() {
            self.write();
        }
        println!("wrote {} MiB in {:.1?}", self.bytes() / MIB, start.elapsed());
    }

    /// Keeps writing slowly until `is_done`.
    fn trickle(&mut self, scale: Scale, what: &str, mut is_done: impl FnMut() -> bool) {
        let start = Instant::now();
        while !is_done() {
            assert!(start.elapsed() < scale.patience(), "{what}: not in {:?}", scale.patience());
            self.write();
            std::thread::sleep(TRICKLE_INTERVAL);
        }
        println!("{what} after another {:.1?}", start.elapsed());
    }
}

/// What `flotilla status` has shown of east's transfer.
#[derive(Default)]
struct Shown {
    /// Its successive states that had an ETA.
    states: Vec<Transfer>,
    text: String,
}

impl Shown {
    fn is_enough(&self) -> bool {
        self.states.len() >= 3
    }

    fn look(&mut self, demo: &Demo) {
        if self.is_enough() {
            return;
        }
        let status: Json =
            serde_json::from_slice(&demo.tool(&["status", "--json"]).stdout).unwrap();
        let Ok(now) = serde_json::from_value::<Transfer>(status["transfers"]["east"][0].clone())
        else {
            return;
        };
        let is_new = self.states.last().is_none_or(|last| last.total_bytes != now.total_bytes);
        if now.eta_seconds.is_some() && is_new {
            println!("{now}");
            self.states.push(now);
            self.text += &said(&demo.tool(&["status"]));
        }
    }

    fn check(&self, scale: Scale, line: &str) {
        assert!(self.is_enough(), "status showed only {:?}", self.states);
        assert!(self.states[0].done_bytes < self.states[2].done_bytes, "{:?}", self.states);
        let total = self.states[2].total_bytes.unwrap();
        assert!((scale.data_bytes / 2..scale.data_bytes * 2).contains(&total), "{:?}", self.states);
        let is_shown =
            |it: &str| it.contains(line) && it.contains(" of about ") && it.contains("ETA");
        assert!(self.text.lines().any(is_shown), "{}", self.text);
    }
}

impl Demo {
    fn times_logged(&self, process: &str, text: &str) -> usize {
        self.log(process).matches(text).count()
    }

    fn await_logged(&self, process: &str, text: &str) {
        eventually(text, || {
            (self.times_logged(process, text) > 0).then_some(()).ok_or("no".into())
        });
    }

    fn verify_equal_within(&self, patience: Duration) {
        let (start, timeout) = (Instant::now(), format!("{}s", patience.as_secs()));
        let report = self.does(&["verify", "--json", "--timeout", &timeout]);
        assert_eq!(serde_json::from_str::<Json>(&report).unwrap()["verdict"], "equal", "{report}");
        println!("verified in {:.1?}", start.elapsed());
    }
}

const WIPED: &str = "east-n3";

/// A cluster whose third node was wiped, and has begun to receive a snapshot.
fn start_rebuild(scale: Scale) -> Demo {
    let demo = scale.start(&["--datacenters", "east"]);
    // The log no longer starts at its first entry. Loading two replicas is cheaper than three.
    demo.redis("east", 0).becomes(&["SET", "first", "write"], "OK");
    demo.does(&["namespace", "purge-log", "default"]);
    demo.ctl(&["kill", WIPED]);
    demo.ctl(&["wipe", WIPED]);
    demo.redis("east", 0).becomes(&["SET", "second", "write"], "OK");
    scale.load(&demo);
    // Sizes are estimated from table files.
    demo.tool(&["namespace", "snapshot", "default"]);
    demo.ctl(&["restart", WIPED]);
    demo.await_logged(WIPED, "receiving a snapshot");
    demo
}

/// Makes the rebuilt replica the leader, and reads all keys from it.
fn expect_data_on_the_rebuilt_replica(demo: &Demo, scale: Scale, writer: &Writer) {
    demo.does(&["operations", "transfer-leader", "1", WIPED]);
    let node = demo.cluster("east")["nodes"][2].clone();
    eventually("the rebuilt replica leads", || {
        let status = demo.status_of("east");
        let wiped = status.map.groups[0].replicas.iter().find(|it| it.node == WIPED).unwrap();
        let leads = status.replicas.iter().any(|it| it.leads && it.replica == wiped.id);
        leads.then_some(()).ok_or(format!("{:?}", status.replicas))
    });
    assert_eq!(node["name"], WIPED);
    scale.for_all_keys(
        demo,
        2,
        "GET",
        |reply, value| matches!(reply, Value::Bulk(it) if it == value),
    );
    let mut redis = demo.redis("east", 2);
    for write in writer.writes - HOT_KEYS..writer.writes {
        let reply = redis.send(&["GET", &format!("hot:{}", write % HOT_KEYS)]).unwrap();
        let wanted = [&write.to_be_bytes()[..], &writer.value[8..]].concat();
        assert!(reply == Value::Bulk(wanted.into()), "write {write} is missing");
    }
}

fn rebuild_a_wiped_replica(scale: Scale) {
    let _machine = busy();
    let demo = start_rebuild(scale);
    let (mut writer, mut shown) = (Writer::new(&demo), Shown::default());
    let is_installed = || demo.times_logged(WIPED, "snapshot installed") > 0;
    writer.overflow(scale);
    assert!(!is_installed(), "the budget must be exceeded during the transfer");
    writer.trickle(scale, "the snapshot is installed", || {
        shown.look(&demo);
        is_installed()
    });
    writer.trickle(scale, "the replica votes", || {
        let status = demo.status_of("east");
        let wiped = status.map.groups[0].replicas.iter().find(|it| it.node == WIPED).unwrap();
        status.problems.is_empty() && status.replicas.iter().any(|it| it.voters.contains(&wiped.id))
    });
    let snapshots = demo.times_logged(WIPED, "receiving a snapshot");
    println!("{snapshots} snapshots, {} MiB written meanwhile", writer.bytes() / MIB);
    assert_eq!(snapshots, 1);
    shown.check(scale, "snapshot of group 1 to east-n3");
    expect_data_on_the_rebuilt_replica(&demo, scale, &writer);
    demo.stop();
}

const SYNCER: &str = "east-syncer";

/// Two clusters, of which west has none of the data, and has begun to receive a full sync.
fn start_full_sync(scale: Scale) -> Demo {
    let demo = scale.start(&["--nodes", "1", "--rtt", "2ms"]);
    demo.does(&["link", "pause", "west"]);
    demo.link_becomes("east", "is paused", |link| link["state"] == "paused");
    scale.load(&demo);
    if scale.is_small {
        demo.ctl(&["wan", "east", "west", "--rate", "4mbit"]);
    }
    demo.does(&["link", "merge", "west"]);
    demo.does(&["link", "resume", "west"]);
    demo.await_logged("west-syncer", "incoming full sync started");
    demo
}

fn fill_an_empty_region(scale: Scale) {
    let _machine = busy();
    let demo = start_full_sync(scale);
    let (mut writer, mut shown) = (Writer::new(&demo), Shown::default());
    let is_finished = || demo.times_logged(SYNCER, "outgoing full sync finished") > 0;
    writer.overflow(scale);
    assert!(!is_finished(), "the budget must be exceeded during the full sync");
    writer.trickle(scale, "status has shown progress", || {
        shown.look(&demo);
        shown.is_enough() || is_finished()
    });
    demo.ctl(&["wan", "east", "west", "--rate", "none"]);
    writer.trickle(scale, "the full sync is finished", is_finished);
    writer.redis.becomes(&["SET", "last", "write"], "OK");
    let mut west = demo.redis("west", 0);
    writer.trickle(scale, "west has caught up", || {
        west.try_call(&["EXISTS", "last"]) == Ok(Value::Int(1))
    });
    let syncs = demo.times_logged(SYNCER, "outgoing full sync started");
    println!("{syncs} full syncs, {} MiB written meanwhile", writer.bytes() / MIB);
    assert_eq!(syncs, 1);
    shown.check(scale, "full sync of group 1 to west");
    demo.verify_equal_within(scale.patience());
    demo.stop();
}

#[test]
fn a_wiped_replica_needs_one_snapshot_under_writes_beyond_the_budget() {
    rebuild_a_wiped_replica(Scale::SMALL);
}

#[test]
fn an_empty_region_needs_one_full_sync_under_writes_beyond_the_budget() {
    fill_an_empty_region(Scale::SMALL);
}

#[test]
#[ignore = "large: run by make test-packaged"]
fn a_wiped_replica_of_five_million_keys_needs_one_snapshot() {
    rebuild_a_wiped_replica(Scale::large());
}

#[test]
#[ignore = "large: run by make test-packaged"]
fn an_empty_region_gets_five_million_keys_in_one_full_sync() {
    fill_an_empty_region(Scale::large());
}

/// Waits until the nodes of east hold this much log.
fn await_held(demo: &Demo, nodes: usize, what: &str, is_so: impl Fn(u64) -> bool) {
    let cluster = demo.cluster("east");
    eventually(what, || {
        let of_node = |node| metric(&cluster["nodes"][node], "flotilla_log_held_bytes");
        let held = (0..nodes).flat_map(of_node).sum::<f64>() as u64;
        is_so(held).then_some(()).ok_or(format!("{held} bytes are held"))
    });
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_replica_that_stalls_during_its_snapshot_loses_its_hold_on_the_log() {
    let (_machine, scale) = (busy(), Scale::SMALL);
    let demo = start_rebuild(scale);
    let mut writer = Writer::new(&demo);
    writer.overflow(scale);
    await_held(&demo, 2, "the log is held", |held| held > scale.budget_bytes);
    signal("-STOP", demo.pid(WIPED));
    await_held(&demo, 2, "the hold ends", |held| held == 0);
    signal("-CONT", demo.pid(WIPED));
    let logs = demo.log("east-n1") + &demo.log("east-n2");
    assert!(logs.contains("the log after it is no longer retained"), "{logs}");
    demo.does(&["status", "--wait", "--timeout", "180s"]);
    expect_data_on_the_rebuilt_replica(&demo, scale, &writer);
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_region_that_stalls_during_its_full_sync_loses_its_hold_on_the_log() {
    let (_machine, scale) = (busy(), Scale::SMALL);
    let demo = start_full_sync(scale);
    Writer::new(&demo).overflow(scale);
    await_held(&demo, 1, "the log is held", |held| held > scale.budget_bytes);
    demo.ctl(&["cut", "east", "west"]);
    await_held(&demo, 1, "the hold ends", |held| held == 0);
    demo.await_logged("east-n1", "it has stopped making progress");
    demo.ctl(&["heal"]);
    demo.ctl(&["wan", "east", "west", "--rate", "none"]);
    demo.await_logged(SYNCER, "outgoing full sync finished");
    demo.verify_equal();
    demo.stop();
}
