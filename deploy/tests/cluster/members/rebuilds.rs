//! A wiped replica and an empty region each complete with one transfer, although four times the
//! backlog budget is written meanwhile.
//!
//! The large forms load 1 GB, or `FLOTILLA_REBUILD_SIZE`.

use crate::harness::{
    Demo, Redis, TIMEOUT, busy, copy, ensure, eventually, light, metric, output_text, signal,
};
use flotilla_chaos::disk::SmallDisk;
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

const BUDGET_BYTES: u64 = 64 * MIB;

/// The size of the data. Transfers are slowed down in proportion, so that they outlast the writes.
#[derive(Clone, Copy)]
struct Scale {
    data_bytes: u64,
}

impl Scale {
    const SMALL: Scale = Scale { data_bytes: 64 * MIB };

    fn large() -> Scale {
        let size = std::env::var("FLOTILLA_REBUILD_SIZE").unwrap_or("1GB".into());
        Scale { data_bytes: parse_size(&size).expect("FLOTILLA_REBUILD_SIZE is a size") }
    }

    /// A bandwidth at which a transfer takes over a minute, but no chunk times out.
    fn slow_rate(self) -> String {
        format!("{}mbit", (self.data_bytes / (10 * MIB)).max(6))
    }

    /// The limit for a transfer and its catch-up: 2 MiB/s and some slack.
    fn timeout(self) -> Duration {
        2 * TIMEOUT + Duration::from_secs(self.data_bytes / (2 * MIB))
    }

    /// Starts a demo with one group, and restarts its nodes and PDs with the settings of the test.
    fn start(self, args: &[&str]) -> Demo {
        let demo = Demo::start(&[args, &["--partitions", "1"]].concat());
        for (name, _) in demo.pids().iter().filter(|(name, _)| SENDERS.contains(&name.as_str())) {
            demo.restart_with(name, |config| {
                let raft = config["raft"].as_table_mut().unwrap();
                raft.insert("catch_up_bytes_per_second".into(), 0.into());
            });
        }
        for (name, _) in demo.pids().iter().filter(|(name, _)| name.ends_with("-pd")) {
            demo.restart_with(name, |config| {
                config.insert("backlog_budget_bytes".into(), (BUDGET_BYTES as i64).into());
            });
        }
        demo.does(&["status", "--wait", "--timeout", "90s"]);
        let node = demo.cluster(&demo.sender())["nodes"][0].clone();
        eventually("the node knows the budget", || {
            let known = metric(&node, "flotilla_backlog_budget_bytes");
            (known == [BUDGET_BYTES as f64]).then_some(()).ok_or(format!("{known:?}"))
        });
        demo
    }

    /// Sends one command per key to a node of the sender, and repeats it only after `-TRYAGAIN`. A command
    /// is made of `verb`, the key, and for `SET` the key's value.
    fn for_all_keys(
        self,
        demo: &Demo,
        node: usize,
        verb: &str,
        is_right: fn(&Value, &[u8]) -> bool,
    ) {
        let (start, keys) = (Instant::now(), self.data_bytes / VALUE_BYTES as u64);
        let address =
            demo.cluster(&demo.sender())["nodes"][node]["resp"].as_str().unwrap().to_owned();
        let words = if verb == "SET" { 3 } else { 2 };
        let run = async |connection: u64| {
            let mut client = Client::connect(&address, TIMEOUT).await.unwrap();
            for first in (connection * PIPELINE..keys).step_by((CONNECTIONS * PIPELINE) as usize) {
                let rows =
                    (first..keys.min(first + PIPELINE)).map(|n| (format!("key:{n}"), value(n)));
                let (mut rows, deadline): (Vec<_>, _) = (rows.collect(), Instant::now() + TIMEOUT);
                while !rows.is_empty() {
                    assert!(Instant::now() < deadline, "{verb} {} keeps failing", rows[0].0);
                    let commands = rows.iter().map(|(key, value)| {
                        [verb.as_bytes(), key.as_bytes(), value][..words].to_vec()
                    });
                    let replies = client.pipeline(&commands.collect::<Vec<_>>()).await.unwrap();
                    let mut replies = replies.iter();
                    rows.retain(|(key, value)| {
                        let reply = replies.next().unwrap();
                        assert!(is_try_again(reply) || is_right(reply, value), "{key}: {reply:?}");
                        is_try_again(reply)
                    });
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

/// A node refuses writes in this way while its store is throttled.
fn is_try_again(reply: &Value) -> bool {
    matches!(reply, Value::Error(error) if error.starts_with(b"TRYAGAIN"))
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
        Writer { redis: demo.redis(&demo.sender(), 0), value: random_bytes(HOT_BYTES), writes: 0 }
    }

    fn bytes(&self) -> u64 {
        self.writes * HOT_BYTES as u64
    }

    fn write(&mut self) {
        let key = format!("hot:{}", self.writes % HOT_KEYS);
        self.value[..8].copy_from_slice(&self.writes.to_be_bytes());
        eventually("a write succeeds", || {
            match self.redis.send(&[&b"SET"[..], key.as_bytes(), &self.value]).unwrap() {
                Value::Simple(_) => Ok(()),
                reply if is_try_again(&reply) => Err(format!("{reply:?}")),
                reply => panic!("SET {key}: {reply:?}"),
            }
        });
        self.writes += 1;
    }

    /// Writes at full speed until it has written four times the budget.
    fn overflow(&mut self) {
        let start = Instant::now();
        while self.bytes() < 4 * BUDGET_BYTES {
            self.write();
        }
        println!("wrote {} MiB in {:.1?}", self.bytes() / MIB, start.elapsed());
    }

    /// Keeps writing slowly until `is_done`.
    fn trickle(&mut self, scale: Scale, what: &str, mut is_done: impl FnMut() -> bool) {
        let start = Instant::now();
        while !is_done() {
            assert!(start.elapsed() < scale.timeout(), "{what}: not in {:?}", scale.timeout());
            self.write();
            std::thread::sleep(TRICKLE_INTERVAL);
        }
        println!("{what} after another {:.1?}", start.elapsed());
    }
}

/// What `flotilla status` has shown of the transfer.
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
        let status: Json = demo.status_json();
        let Ok(now) =
            serde_json::from_value::<Transfer>(status["transfers"][demo.sender()][0].clone())
        else {
            return;
        };
        let is_new = self.states.last().is_none_or(|last| last.total_bytes != now.total_bytes);
        if now.eta_seconds.is_some() && is_new {
            println!("{now}");
            self.states.push(now);
            self.text += &output_text(&demo.tool(&["status"]));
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
    /// The name of the cluster that has the data.
    fn sender(&self) -> String {
        self.read_state()["clusters"][0]["name"].as_str().unwrap().to_owned()
    }

    fn set_rate_to_the_wiped_node(&self, rate: &str) {
        for from in ["a", "b"] {
            self.ctl(&["wan", from, "c", "--rate", rate]);
        }
    }

    fn times_logged(&self, process: &str, text: &str) -> usize {
        self.log(process).matches(text).count()
    }

    fn await_logged(&self, process: &str, text: &str) {
        eventually(text, || {
            (self.times_logged(process, text) > 0).then_some(()).ok_or("no".into())
        });
    }

    fn verify_equal_within(&self, timeout: Duration) {
        let (start, timeout) = (Instant::now(), format!("{}s", timeout.as_secs()));
        let report = self.does(&["verify", "--json", "--timeout", &timeout]);
        assert_eq!(serde_json::from_str::<Json>(&report).unwrap()["verdict"], "equal", "{report}");
        println!("verified in {:.1?}", start.elapsed());
    }
}

/// Each node has a datacenter of its own, so that a test can limit the bandwidth of one.
const STRETCHED: [&str; 6] = ["--mode", "stretched", "--datacenters", "a,b,c", "--rtt", "1ms"];
const SENDERS: [&str; 2] = ["a-n1", "b-n1"];
const WIPED: &str = "c-n1";

/// A cluster whose third node was wiped, and has begun to receive a snapshot.
fn start_rebuild(scale: Scale) -> Demo {
    start_rebuild_in(scale.start(&STRETCHED), scale)
}

fn start_rebuild_in(demo: Demo, scale: Scale) -> Demo {
    // The log no longer starts at its first entry. Loading two replicas is cheaper than three.
    demo.redis(&demo.sender(), 0).becomes(&["SET", "first", "write"], "OK");
    // A replica purges only what it has applied, and the senders have just restarted.
    eventually("every replica has purged its first entry", || {
        let text = demo.does(&["namespace", "purge-log", "default", "--json"]);
        let report: Json = serde_json::from_str(&text).unwrap();
        let mut replicas = report["replicas"].as_array().unwrap().iter();
        ensure(replicas.all(|it| it["after"].as_u64().unwrap() > 0), text)
    });
    demo.ctl(&["kill", WIPED]);
    demo.ctl(&["wipe", WIPED]);
    demo.redis(&demo.sender(), 0).becomes(&["SET", "second", "write"], "OK");
    scale.load(&demo);
    // Sizes are estimated from table files.
    demo.tool(&["namespace", "snapshot", "default"]);
    demo.set_rate_to_the_wiped_node(&scale.slow_rate());
    demo.ctl(&["restart", WIPED]);
    demo.await_logged(WIPED, "receiving a snapshot");
    demo
}

/// Makes the rebuilt replica the leader, and reads all keys from it.
fn expect_data_on_the_rebuilt_replica(demo: &Demo, scale: Scale, writer: &Writer) {
    demo.does(&["operations", "transfer-leader", "1", WIPED]);
    let node = demo.cluster(&demo.sender())["nodes"][2].clone();
    eventually("the rebuilt replica leads", || {
        let status = demo.status_of(&demo.sender());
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
    let mut redis = demo.redis(&demo.sender(), 2);
    for write in writer.writes - HOT_KEYS..writer.writes {
        let reply = redis.send(&["GET", &format!("hot:{}", write % HOT_KEYS)]).unwrap();
        let wanted = [&write.to_be_bytes()[..], &writer.value[8..]].concat();
        assert!(reply == Value::Bulk(wanted.into()), "write {write} is missing");
    }
}

/// The applied index of the wiped node's new replica, and whether it votes.
fn rebuilt_replica(demo: &Demo) -> (u64, bool) {
    let status = demo.status_of(&demo.sender());
    let id = status.map.groups[0].replicas.iter().find(|it| it.node == WIPED).unwrap().id;
    let applied = status.replicas.iter().find(|it| it.replica == id).map(|it| it.applied.index);
    (applied.unwrap_or(0), status.replicas.iter().any(|it| it.voters.contains(&id)))
}

fn rebuild_a_wiped_replica(scale: Scale) {
    let _machine = busy();
    let demo = start_rebuild(scale);
    let (mut writer, mut shown) = (Writer::new(&demo), Shown::default());
    let is_installed = || demo.times_logged(WIPED, "snapshot installed") > 0;
    writer.overflow();
    assert!(!is_installed(), "the budget must be exceeded during the transfer");
    writer.trickle(scale, "status has shown progress", || {
        shown.look(&demo);
        shown.is_enough() || is_installed()
    });
    demo.set_rate_to_the_wiped_node("none");
    writer.trickle(scale, "the snapshot is installed", is_installed);
    writer.trickle(scale, "the replica votes", || {
        rebuilt_replica(&demo).1 && demo.status_of(&demo.sender()).problems.is_empty()
    });
    let snapshots = demo.times_logged(WIPED, "receiving a snapshot");
    println!("{snapshots} snapshots, {} MiB written meanwhile", writer.bytes() / MIB);
    assert_eq!(snapshots, 1);
    shown.check(scale, "snapshot of group 1 to c-n1");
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
    demo.ctl(&["wan", "east", "west", "--rate", &scale.slow_rate()]);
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
    writer.overflow();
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
    demo.verify_equal_within(scale.timeout());
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_wiped_replica_needs_one_snapshot_under_writes_beyond_the_budget() {
    rebuild_a_wiped_replica(Scale::SMALL);
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn an_empty_region_needs_one_full_sync_under_writes_beyond_the_budget() {
    fill_an_empty_region(Scale::SMALL);
}

#[test]
#[ignore = "large: run by make test-packaged"]
fn a_wiped_replica_of_a_million_keys_needs_one_snapshot() {
    rebuild_a_wiped_replica(Scale::large());
}

#[test]
#[ignore = "large: run by make test-packaged"]
fn an_empty_region_gets_a_million_keys_in_one_full_sync() {
    fill_an_empty_region(Scale::large());
}

/// Waits until the nodes of the sender hold this much log.
fn await_held(demo: &Demo, nodes: usize, what: &str, is_so: impl Fn(u64) -> bool) {
    let cluster = demo.cluster(&demo.sender());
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
    writer.overflow();
    await_held(&demo, 2, "the log is held", |held| held > BUDGET_BYTES);
    signal("-STOP", demo.pid(WIPED));
    await_held(&demo, 2, "the hold ends", |held| held == 0);
    demo.set_rate_to_the_wiped_node("none");
    signal("-CONT", demo.pid(WIPED));
    let logs = SENDERS.map(|name| demo.log(name)).concat();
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
    Writer::new(&demo).overflow();
    await_held(&demo, 1, "the log is held", |held| held > BUDGET_BYTES);
    demo.ctl(&["cut", "east", "west"]);
    await_held(&demo, 1, "the hold ends", |held| held == 0);
    demo.await_logged("east-n1", "it has stopped making progress");
    demo.ctl(&["heal"]);
    demo.ctl(&["wan", "east", "west", "--rate", "none"]);
    demo.await_logged(SYNCER, "outgoing full sync finished");
    demo.verify_equal();
    demo.stop();
}

#[test]
fn a_receiver_that_is_killed_during_an_install_gets_all_data() {
    let (_machine, scale) = (light(), Scale { data_bytes: 24 * MIB });
    let demo = start_rebuild(scale);
    let store = demo.config(WIPED).with_file_name(format!("../data/{WIPED}/data"));
    let staged = || {
        let files = std::fs::read_dir(&store).unwrap().flatten();
        files.filter(|file| file.path().extension().is_some_and(|it| it == "incoming")).count()
    };
    eventually("an SST file is staged", || (staged() > 0).then_some(()).ok_or("none".into()));
    demo.ctl(&["kill", WIPED]);
    assert_eq!((staged(), demo.times_logged(WIPED, "snapshot installed")), (1, 0));
    let mut writer = Writer::new(&demo);
    (0..HOT_KEYS).for_each(|_| writer.write());
    demo.set_rate_to_the_wiped_node("none");
    demo.ctl(&["restart", WIPED]);
    demo.does(&["status", "--wait", "--timeout", "90s"]);
    assert_eq!(staged(), 0);
    expect_data_on_the_rebuilt_replica(&demo, scale, &writer);
    demo.stop();
}

#[test]
#[ignore = "slow, and needs root: run by make test-extra"]
fn a_sender_whose_disk_runs_low_gives_up_its_hold_and_refuses_no_write() {
    const RESERVE_BYTES: u64 = 512 * MIB;
    let (_machine, scale, temp) = (busy(), Scale::SMALL, tempfile::tempdir().unwrap());
    let disk = SmallDisk::mount(&temp.path().join("disk"), 4096 * MIB).unwrap();
    let demo = scale.start(&STRETCHED);
    demo.restart_with("a-n1", |config| {
        let old = demo.config("a-n1").with_file_name("../data/a-n1");
        copy(&old, &disk.path().join("node"));
        config["dir"] = disk.path().join("node").to_str().unwrap().into();
    });
    demo.does(&["status", "--wait", "--timeout", "90s"]);
    demo.does(&["operations", "transfer-leader", "1", "a-n1"]);
    let demo = start_rebuild_in(demo, scale);
    let mut writer = Writer::new(&demo);
    writer.overflow();
    await_held(&demo, 1, "the log is held", |held| held > BUDGET_BYTES);

    disk.squeeze(RESERVE_BYTES + 256 * MIB).unwrap();
    while writer.bytes() < 10 * BUDGET_BYTES {
        writer.write();
        assert!(disk.free().unwrap() > RESERVE_BYTES, "the log has taken the reserve");
    }
    let status = output_text(&demo.tool(&["status"]));
    let parts =
        ["outrun `c-n1`", "`a-n1` had too little free disk", "`raft.snapshot_bytes_per_second`"];
    assert!(parts.iter().all(|part| status.contains(part)), "{status}");

    demo.set_rate_to_the_wiped_node("none");
    disk.give_back().unwrap();
    assert!(!demo.does(&["status", "--wait", "--timeout", "180s"]).contains("outrun"));
    expect_data_on_the_rebuilt_replica(&demo, scale, &writer);
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_new_replica_does_not_vote_while_it_lacks_few_but_large_entries() {
    let _machine = busy();
    let scale = Scale { data_bytes: 16 * MIB };
    let demo = start_rebuild(scale);
    let mut writer = Writer::new(&demo);
    while writer.bytes() < 48 * MIB {
        writer.write();
    }
    assert_eq!(demo.times_logged(WIPED, "snapshot installed"), 0);
    writer.trickle(scale, "the snapshot is installed", || rebuilt_replica(&demo).0 > 0);
    let (installed, _) = rebuilt_replica(&demo);
    writer.trickle(scale, "the replica has read 4 MiB of the log", || {
        let (applied, votes) = rebuilt_replica(&demo);
        assert!(!votes, "it votes at entry {applied}, after a snapshot at {installed}");
        applied >= installed + 4 * MIB / HOT_BYTES as u64
    });
    demo.set_rate_to_the_wiped_node("none");
    writer.trickle(scale, "the replica votes", || rebuilt_replica(&demo).1);
    expect_data_on_the_rebuilt_replica(&demo, scale, &writer);
    demo.stop();
}
