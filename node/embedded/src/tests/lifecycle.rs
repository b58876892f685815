//! Starting and stopping: what a node takes from its process, and gives back.

use super::{Site, TIMEOUT, eventually, own_host, set, small, standalone, start_ready, text};
use crate::{Config, Error, RaftNode, Reason, StartError, StopError, Write};
use crate::{install_metrics, issue_certificates};
use flotilla_net::http_client;
use flotilla_pd::Pd;
use flotilla_topology::ids::Incarnation;
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;
use std::sync::Arc;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::task::JoinSet;

/// Set in a process that runs one test.
const ALONE: &str = "FLOTILLA_TEST_ALONE";

/// Runs the calling test again in a process of its own, and returns true there.
fn has_own_process() -> bool {
    if std::env::var_os(ALONE).is_some() {
        return true;
    }
    let mut shell = std::process::Command::new("sh");
    // A write beyond the limit on file sizes must fail, and not end the process.
    shell.args(["-c", "trap '' XFSZ; exec \"$0\" --exact \"$1\""]).env(ALONE, "1");
    shell.arg(std::env::current_exe().unwrap()).arg(std::thread::current().name().unwrap());
    let output = shell.output().unwrap();
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(output.status.success() && text.contains("1 passed"), "{}: {text}", output.status);
    false
}

/// What the links in a directory of `/proc/self` point to, or the names of the threads.
fn listed(dir: &str) -> Vec<String> {
    let entries = std::fs::read_dir(format!("/proc/self/{dir}")).unwrap();
    let describe = |path: std::path::PathBuf| match std::fs::read_link(&path) {
        Ok(target) => Some(target.display().to_string()),
        Err(_) => std::fs::read_to_string(path.join("comm")).ok(),
    };
    entries.filter_map(|entry| describe(entry.ok()?.path())).collect()
}

fn caught_signals() -> String {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    status.lines().find(|line| line.starts_with("SigCgt")).unwrap().to_owned()
}

fn with_ports(config: Config, host: &str) -> Config {
    let mut config = config;
    config.listen.resp = Some(format!("{host}:17301"));
    config.listen.http = Some(format!("{host}:17302"));
    config.listen.api = Some(format!("{host}:17303"));
    config
}

#[tokio::test]
async fn a_node_installs_nothing_in_its_process_and_leaves_nothing_behind() {
    if !has_own_process() {
        return;
    }
    let site = Site::new();
    let config = with_ports(site.alone(), &site.host);
    // The C library installs a handler of its own with the first thread.
    std::thread::spawn(|| {}).join().unwrap();
    let sockets = || listed("fd").into_iter().filter(|it| it.starts_with("socket:")).count();
    // RocksDB's pools belong to the process, and stay.
    let threads =
        || Vec::from_iter(listed("task").into_iter().filter(|it| !it.contains("rocksdb")));
    let before = (caught_signals(), sockets(), threads());
    for is_graceful in [true, false, true] {
        let node = start_ready(config.clone()).await;
        set(&node, "k", "v").await;
        assert_eq!(caught_signals(), before.0);
        let http = &node.addresses().http;
        assert_eq!(http_client::get(http, "/metrics", TIMEOUT).await.unwrap().status, 404);
        let api = node.api_address().unwrap().to_string();
        for path in ["/get?key=k", "/metrics"] {
            assert!(http_client::get(&api, path, TIMEOUT).await.unwrap().is_ok(), "{path}");
        }
        if is_graceful { node.shutdown().await } else { node.abort().await }.unwrap();
        let root = site.dir.path().display().to_string();
        assert_eq!(listed("fd").into_iter().find(|file| file.starts_with(&root)), None);
        assert_eq!(sockets(), before.1);
        eventually(async || Some(threads()).filter(|now| *now != before.2).map_or(Ok(()), Err))
            .await;
    }
    assert!(!tracing::dispatcher::has_been_set());
    metrics::set_global_recorder(metrics::NoopRecorder).expect("no recorder is installed");
}

#[tokio::test]
async fn a_program_that_installs_the_recorder_gets_metrics() {
    if !has_own_process() {
        return;
    }
    install_metrics();
    let dir = tempfile::tempdir().unwrap();
    let node = start_ready(with_ports(small(&dir), &own_host())).await;
    set(&node, "k", "v").await;
    let metrics = http_client::get(&node.addresses().http, "/metrics", TIMEOUT).await.unwrap();
    assert!(String::from_utf8(metrics.body).unwrap().contains("flotilla_log_syncs_total"));
    node.shutdown().await.unwrap();
}

#[tokio::test]
async fn a_failed_log_write_stops_the_node_and_not_the_process() {
    if !has_own_process() {
        return;
    }
    let (node, dir) = standalone().await;
    set(&node, "k", "acknowledged").await;
    let usual = getrlimit(Resource::Fsize);
    setrlimit(Resource::Fsize, Rlimit { current: Some(1), ..usual }).unwrap();
    let outcome = node.write(Write::set("other", "v")).await;
    assert!(matches!(outcome, Err(Error::Unknown { .. })), "{outcome:?}");
    let ending = node.stopped().await;
    assert!(matches!(&ending, Err(StopError::Failed(why)) if why.contains("log")), "{ending:?}");
    assert_eq!(node.shutdown().await, ending);
    setrlimit(Resource::Fsize, usual).unwrap();
    let node = start_ready(small(&dir)).await;
    assert_eq!(text(&node, "k").await.as_deref(), Some("acknowledged"));
    node.shutdown().await.unwrap();
}

#[tokio::test]
async fn a_node_of_a_separate_pd_keeps_serving_in_a_new_incarnation() {
    let site = Site::new();
    let mut pd_config = site.alone().for_pd().unwrap();
    let pd = Pd::start_embedded(pd_config.clone(), false).await.unwrap();
    let node = start_ready(site.config(2)).await;
    set(&node, "k", "v").await;
    pd.shutdown().await;
    pd_config.incarnation = Incarnation(2);
    let pd = eventually(async || Pd::start_embedded(pd_config.clone(), false).await).await;
    let map = site.config(2).dir.join("node/map.json");
    eventually(async || {
        let text = std::fs::read_to_string(&map).unwrap().replace(' ', "");
        if text.contains(r#""incarnation":2"#) { Ok(()) } else { Err(text) }
    })
    .await;
    // The node follows its map four times a second.
    assert!(tokio::time::timeout(std::time::Duration::from_secs(1), node.stopped()).await.is_err());
    set(&node, "later", "v").await;
    assert_eq!(text(&node, "k").await.as_deref(), Some("v"));
    node.shutdown().await.unwrap();
    pd.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn shutdown_under_load_keeps_every_outcome_true_and_frees_ports_and_directory() {
    let site = Site::new();
    let config = with_ports(site.alone(), &site.host);
    let node = Arc::new(start_ready(config.clone()).await);
    let mut writers = JoinSet::new();
    for writer in 0..8 {
        let node = node.clone();
        writers.spawn(async move {
            let mut count = 0;
            loop {
                match node.write(Write::set(format!("{writer}"), count.to_string())).await {
                    Ok(()) => count += 1,
                    Err(error) => return (writer, count, error),
                }
            }
        });
    }
    let mut client = tokio::net::TcpStream::connect(&node.addresses().resp).await.unwrap();
    client.write_all(b"SET redis yes\r\nBLPOP list 0\r\n").await.unwrap();
    client.read_exact(&mut [0; 5]).await.unwrap();
    for writer in 0..8 {
        eventually(async || text(&node, &writer.to_string()).await.ok_or("no write yet")).await;
    }
    node.shutdown().await.unwrap();
    node.shutdown().await.unwrap();
    assert_eq!(node.read("k").await.unwrap_err().reason(), Some(Reason::Unavailable));
    assert!(node.wait_ready(TIMEOUT).await.unwrap_err().to_string().contains("stopped"));
    // The old handle still exists.
    let again = start_ready(config).await;
    assert_eq!(again.addresses(), node.addresses());
    assert_eq!(text(&again, "redis").await.as_deref(), Some("yes"));
    for (writer, count, error) in writers.join_all().await {
        assert!(error.is_retryable(), "{error:?}");
        assert_eq!(text(&again, &writer.to_string()).await, Some((count - 1).to_string()));
    }
    again.shutdown().await.unwrap();
}

#[test]
fn a_node_outlives_the_runtime_that_started_it_and_stops_when_it_is_dropped() {
    let runtime = || tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let (node, dir) = runtime().block_on(standalone());
    runtime().block_on(set(&node, "k", "v"));
    drop(node);
    runtime().block_on(async {
        let node = eventually(async || RaftNode::start(small(&dir)).await).await;
        assert_eq!(text(&node, "k").await.as_deref(), Some("v"));
        node.shutdown().await.unwrap();
    });
}

#[tokio::test]
async fn a_start_that_fails_names_the_cause_and_can_be_repeated_at_once() {
    let site = Site::new();
    let config = with_ports(site.alone(), &site.host);
    let taken = TcpListener::bind(config.listen.http.as_ref().unwrap()).unwrap();
    let error = RaftNode::start(config.clone()).await.unwrap_err().to_string();
    assert!(error.contains("cannot listen on") && error.contains(":17302"), "{error}");
    drop(taken);
    start_ready(config).await.shutdown().await.unwrap();

    let (node, dir) = standalone().await;
    assert_eq!([&node.addresses().resp, &node.addresses().http], ["0.0.0.0:0"; 2]);
    let error = RaftNode::start(small(&dir)).await.unwrap_err().to_string();
    assert!(error.contains("another process uses"), "{error}");
    set(&node, "k", "unharmed").await;
    node.shutdown().await.unwrap();
}

#[tokio::test]
async fn each_node_gets_only_the_certificates_that_it_needs_and_does_not_start_without() {
    let site = Site::new();
    let files = |config: &Config| {
        let entries = std::fs::read_dir(&config.raft.as_ref().unwrap().certificates).unwrap();
        let mut names: Vec<_> = entries.map(|it| it.unwrap().file_name()).collect();
        names.sort();
        names
    };
    let (n1, n2) = (site.config(1), site.config(2));
    assert_eq!(files(&n1).len(), 7);
    assert_eq!(files(&n2), ["ca.pem", "node-n2.key", "node-n2.pem"]);
    assert!(issue_certificates(&n1, site.dir.path().join("authority")).unwrap().is_empty());
    let key = n2.raft.as_ref().unwrap().certificates.join("node-n2.key");
    assert_eq!(key.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    std::fs::remove_file(&key).unwrap();
    let error = RaftNode::start(n2).await.unwrap_err();
    assert!(matches!(&error, StartError::NoCertificate(file) if *file == key), "{error}");
}

#[test]
fn the_pins_of_openraft_s_crates_match_openraft() {
    let manifest = |path| std::fs::read_to_string(path).unwrap().parse::<toml::Table>().unwrap();
    let (workspace, own) = (manifest("../../Cargo.toml"), manifest("Cargo.toml"));
    let wanted = &workspace["workspace"]["dependencies"]["openraft"]["version"];
    assert_eq!(&workspace["workspace"]["dependencies"]["openraft-rt-tokio"], wanted);
    for name in ["openraft-macros", "openraft-rt"] {
        assert_eq!(&own["target"]["cfg(any())"]["dependencies"][name]["version"], wanted, "{name}");
    }
}
