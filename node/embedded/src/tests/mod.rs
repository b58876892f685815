//! Tests of `RaftNode`, with real nodes inside the test's process.

mod calls;
mod cluster;
mod lifecycle;

use crate::{Config, Error, PdConfig, RaftConfig, RaftNode, Write, issue_certificates};
use std::path::Path;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// How long anything may take on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(90);

fn small(dir: impl AsRef<Path>) -> Config {
    Config { memory: 64 << 20, threads: 1, ..Config::new(dir.as_ref()) }
}

async fn start_ready(config: Config) -> RaftNode {
    let node = RaftNode::start(config).await.unwrap();
    node.wait_ready(TIMEOUT).await.unwrap();
    node
}

async fn standalone() -> (RaftNode, TempDir) {
    let dir = tempfile::tempdir().unwrap();
    (start_ready(small(&dir)).await, dir)
}

async fn eventually<T, E: std::fmt::Debug>(mut attempt: impl AsyncFnMut() -> Result<T, E>) -> T {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        match attempt().await {
            Ok(value) => return value,
            Err(error) => assert!(Instant::now() < deadline, "{error:?}"),
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

/// Writes through an election. A repeated `set` of one value is harmless.
async fn set(node: &RaftNode, key: &str, value: &str) {
    eventually(async || node.write(Write::set(key, value)).await).await;
}

async fn text(node: &RaftNode, key: &str) -> Option<String> {
    let value = eventually::<_, Error>(async || node.read(key).await).await;
    value.map(|value| String::from_utf8(value.to_vec()).unwrap())
}

/// A loopback address that no other test uses, so that a port stays free while its node is down.
fn own_host() -> String {
    static NEXT: AtomicU8 = AtomicU8::new(2);
    let [.., high, low] = std::process::id().to_be_bytes();
    format!("127.{high}.{low}.{}", NEXT.fetch_add(1, Ordering::Relaxed))
}

/// The configurations of the nodes `n1` and up. The first runs PD.
struct Site {
    dir: TempDir,
    host: String,
}

impl Site {
    fn new() -> Site {
        Site { dir: tempfile::tempdir().unwrap(), host: own_host() }
    }

    fn pd_address(&self, number: usize) -> String {
        format!("{}:{}", self.host, 17_100 + number)
    }

    fn config(&self, number: usize) -> Config {
        self.changed(number, |_| {})
    }

    fn changed(&self, number: usize, change: impl FnOnce(&mut Config)) -> Config {
        let (name, root) = (format!("n{number}"), self.dir.path());
        let address = format!("{}:{}", self.host, 17_000 + number);
        let mut raft = RaftConfig::new(&name, &address, root.join("certificates").join(&name));
        let mut config = small(root.join(&name));
        match number {
            1 => config.pd = Some(PdConfig::new(&self.pd_address(1))),
            _ => raft.join = vec![self.pd_address(1)],
        }
        config.raft = Some(raft);
        change(&mut config);
        issue_certificates(&config, root.join("authority")).unwrap();
        config
    }

    /// The first node, as a cluster of one.
    fn alone(&self) -> Config {
        self.changed(1, |config| config.pd.as_mut().unwrap().replicas = 1)
    }

    async fn start(&self, number: usize) -> RaftNode {
        RaftNode::start(self.config(number)).await.unwrap()
    }

    async fn start_three(&self) -> [RaftNode; 3] {
        let nodes = [self.start(1).await, self.start(2).await, self.start(3).await];
        for node in &nodes {
            node.wait_ready(TIMEOUT).await.unwrap();
        }
        nodes
    }
}

async fn shut_down<'a>(
    nodes: impl IntoIterator<Item = &'a RaftNode, IntoIter: DoubleEndedIterator>,
) {
    for node in nodes.into_iter().rev() {
        node.shutdown().await.unwrap();
    }
}
