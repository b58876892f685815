//! Background work continues after a restart, and keeps up with writers.
//!
//! `make test-slow T=level_off TEST_ARGS=--nocapture` prints the rows and disk use of two linked
//! clusters that take expiring keys for `FLOTILLA_EXPIRY_SECONDS` (600).

use crate::harness::{
    Demo, Node, TIMEOUT, alone, bytes_in, eventually, light, metric, noise, output_text, pipeline,
};
use crate::links::audit::{compare_often, passes_since};
use flotilla_chaos::resp::{Client, Value};
use serde_json::{Value as Json, json};
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// The highest value of a metric, or 0 if the process has not set it yet.
fn highest(process: &Json, name: &str) -> f64 {
    metric(process, name).into_iter().fold(0.0, f64::max)
}

/// The row key that the scrub has saved, or an empty one.
fn scrub_position(dir: &Path) -> Vec<u8> {
    let Ok(file) = std::fs::read(dir.join("scrub.json")) else { return Vec::new() };
    let saved: Json = serde_json::from_slice(&file).expect("JSON");
    serde_json::from_value(saved["position"]["rows"]["from"].clone()).expect("a row key")
}

fn next_scrub_position(dir: &Path, last: &[u8]) -> Vec<u8> {
    eventually("the scrub saves a new position", || {
        let position = scrub_position(dir);
        if position == last { Err(format!("{position:?}")) } else { Ok(position) }
    })
}

#[test]
fn a_scrub_continues_where_a_crash_interrupted_it() {
    let _machine = light();
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path().join("node");
    let mut node = Node::with(&[]).data(&dir).ready();
    let set = |number: u64| vec![b"SET".to_vec(), number.to_string().into_bytes(), noise(2000)];
    pipeline(&node.address, "0", 0..6000, set);
    assert!(node.process.terminate().success());
    // On a slow machine, a pass has begun on a part of the keys.
    let _ = std::fs::remove_file(dir.join("scrub.json"));

    let mut node = Node::with(&[]).data(&dir).ready();
    let process = json!({ "http": format!("127.0.0.1:{}", node.port + 2) });
    let first = next_scrub_position(&dir, &[]);
    let backlog = highest(&process, "flotilla_scrub_backlog_bytes");
    assert!(next_scrub_position(&dir, &first) > first);
    let later = highest(&process, "flotilla_scrub_backlog_bytes");
    assert!(0.0 < later && later < backlog, "{later} bytes are left after {backlog}");
    node.process.kill();
    let interrupted = scrub_position(&dir);

    // A pass that started over would save `first` again.
    let _node = Node::with(&[]).data(&dir).ready();
    let resumed = next_scrub_position(&dir, &interrupted);
    assert!(resumed > interrupted, "{resumed:?} after {interrupted:?}");
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn an_audit_continues_where_a_crash_interrupted_it() {
    let _machine = light();
    // At this distance, a pass compares at most 2048 slots a second, and saves each such step.
    let demo = Demo::start(&["--nodes", "1", "--partitions", "1", "--rtt", "100ms"]);
    compare_often(&demo);
    let syncer = demo.cluster("east")["syncers"][0].clone();
    let left = eventually("a quarter of the slots is compared", || {
        let address = syncer["http"].as_str().expect("an address");
        std::net::TcpStream::connect(address).map_err(|error| error.to_string())?;
        let left = highest(&syncer, "flotilla_link_audit_backlog_slots");
        if 0.0 < left && left < 12_000.0 { Ok(left) } else { Err(format!("{left} are left")) }
    });
    let name = syncer["name"].as_str().expect("a name");
    demo.ctl(&["kill", name]);
    let killed = Instant::now();
    demo.ctl(&["restart", name]);

    let audits = passes_since(&demo, "east", killed);
    assert_eq!((audits[0].compared_slots, audits[0].different_slots), (16_384, 0));
    // The last step may have been repeated, and the next pass may have begun.
    let compared = highest(&syncer, "flotilla_link_audited_slots_total");
    assert!(0.0 < compared && compared < 16_384.0, "{compared} compared, {left} were left");
    demo.stop();
}

const CLUSTERS: [&str; 2] = ["east", "west"];
const WRITERS_PER_CLUSTER: usize = 4;
const PIPELINE: u64 = 32;
const SAMPLES: u32 = 60;

/// Writes new keys with a 5 s expiry, as fast as the node takes them.
fn write_expiring_keys(address: &str, written: &AtomicU64, until: Instant) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let mut client = runtime.block_on(Client::connect(address, TIMEOUT)).unwrap();
    let set = |number: u64| {
        let key = number.to_string().into_bytes();
        vec![b"SET".to_vec(), key, noise(100), b"EX".to_vec(), b"5".to_vec()]
    };
    while Instant::now() < until {
        let first = written.fetch_add(PIPELINE, Ordering::Relaxed);
        let commands: Vec<_> = (first..first + PIPELINE).map(set).collect();
        let replies = runtime.block_on(client.pipeline::<_, Vec<u8>>(&commands)).unwrap();
        assert_eq!(replies.iter().find(|reply| matches!(reply, Value::Error(_))), None);
    }
}

/// What the only node of a cluster stores.
struct Sample {
    /// Metadata rows of live and dead keys, and rows of the garbage index.
    rows: u64,
    data_mib: u64,
    log_mib: u64,
}

/// Measures both clusters, and prints a line for each that starts with `prefix`.
fn sample(demo: &Demo, root: &Path, prefix: &str) -> [Sample; 2] {
    let output = demo.tool(&["census", "--json"]);
    let census: Vec<Json> = serde_json::from_slice(&output.stdout)
        .unwrap_or_else(|error| panic!("{error}: {}", output_text(&output)));
    CLUSTERS.map(|cluster| {
        let counts = census.iter().find(|it| it["cluster"] == cluster).expect("a count");
        let count = |name: &str| counts[name].as_u64().expect("a number");
        let rows = count("keys") + count("dead_keys") + count("gc_queue");
        let node = demo.cluster(cluster)["nodes"][0].clone();
        let config = std::fs::read_to_string(demo.config(node["name"].as_str().unwrap()));
        let config: toml::Table = config.unwrap().parse().unwrap();
        let dir = root.join(config["dir"].as_str().unwrap());
        let [data_mib, log_mib] = ["data", "log"].map(|name| bytes_in(&dir.join(name)) >> 20);
        println!(
            "{prefix} {cluster}: {rows:>8} rows, data {data_mib:>4} MiB, log {log_mib:>4} MiB, \
             behind: expiry {:.1} s, GC {:.1} s, link {:.1} s",
            highest(&node, "flotilla_expiry_backlog_seconds"),
            highest(&node, "flotilla_collect_backlog_seconds"),
            highest(&node, "flotilla_node_link_lag_seconds"),
        );
        Sample { rows, data_mib, log_mib }
    })
}

/// Compares peaks, because collection, compactions and purges come in bursts. With steady growth,
/// the peak of the last third would be 50 % above that of the time before.
fn assert_levels_off(what: &str, values: &[u64]) {
    let (early, late) = values.split_at(values.len() * 2 / 3);
    let [early, late] = [early, late].map(|part| part.iter().copied().max().expect("samples"));
    assert!(late * 10 <= early * 13, "{what} grew from {early} to {late}: {values:?}");
}

#[test]
#[ignore = "writes at full speed for ten minutes"]
fn rows_and_disk_use_level_off_under_expiring_writes() {
    let _machine = alone();
    let seconds = std::env::var("FLOTILLA_EXPIRY_SECONDS");
    let length = Duration::from_secs(seconds.map_or(600, |text| text.parse().expect("seconds")));
    let temp = tempfile::tempdir().unwrap();
    let root = temp.path().join("demo");
    let demo = Demo::start_in(temp, &["--nodes", "1", "--partitions", "2", "--rtt", "20ms"]);
    let nodes = CLUSTERS.map(|cluster| {
        demo.redis(cluster, 0).becomes(&["DBSIZE"], "0");
        demo.cluster(cluster)["nodes"][0].clone()
    });
    let (written, began) = (&AtomicU64::new(0), Instant::now());
    let mut samples = Vec::new();
    std::thread::scope(|scope| {
        for node in &nodes {
            let address = node["resp"].as_str().expect("an address");
            for _ in 0..WRITERS_PER_CLUSTER {
                scope.spawn(move || write_expiring_keys(address, written, began + length));
            }
        }
        for number in 1..=SAMPLES {
            std::thread::sleep((length * number / SAMPLES).saturating_sub(began.elapsed()));
            let (at, keys) = (began.elapsed().as_secs(), written.load(Ordering::Relaxed));
            samples.push(sample(&demo, &root, &format!("{at:>4} s, {keys:>9} keys written,")));
        }
    });
    let minute_of_keys = written.load(Ordering::Relaxed) * 60 / length.as_secs();
    for (index, cluster) in CLUSTERS.into_iter().enumerate() {
        let own = samples.iter().map(|both| &both[index]);
        let (rows, disk): (Vec<u64>, Vec<u64>) =
            own.map(|it| (it.rows, it.data_mib + it.log_mib)).unzip();
        assert_levels_off(&format!("the rows of {cluster}"), &rows);
        assert!(rows.iter().all(|rows| *rows < minute_of_keys), "{cluster}: {rows:?}");
        assert_levels_off(&format!("the MiB on disk of {cluster}"), &disk);
    }
    eventually("every key is collected", || {
        std::thread::sleep(Duration::from_secs(1));
        let left = sample(&demo, &root, "after the writes,").map(|it| it.rows);
        if left == [0, 0] { Ok(()) } else { Err(format!("{left:?} rows")) }
    });
    demo.verify_equal();
    demo.stop();
}
