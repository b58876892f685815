//! The HTTP port: the status page, its assets and its JSON endpoints.

use crate::embedded::two_clusters;
use crate::world::*;
use flotilla_pd::Pd;
use flotilla_topology::api::{LinkState, LinkStatus, NodeReport, NodeUsage, PdRequest, VERSION};
use flotilla_topology::ids::{ClusterId, Role};
use serde_json::Value;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

const POLL: std::time::Duration = std::time::Duration::from_millis(100);

async fn get(pd: &Pd, path: &str) -> String {
    let mut tcp = TcpStream::connect(pd.http_addr()).await.unwrap();
    let request = format!("GET {path} HTTP/1.0\r\nHost: localhost\r\n\r\n");
    tcp.write_all(request.as_bytes()).await.unwrap();
    let mut answer = String::new();
    within(path, tcp.read_to_string(&mut answer)).await.unwrap();
    answer
}

pub async fn is_ready(pd: &Pd) -> bool {
    get(pd, "/ready").await.starts_with("HTTP/1.0 200")
}

pub async fn json(pd: &Pd, path: &str) -> Value {
    let answer = get(pd, path).await;
    let (head, body) = answer.split_once("\r\n\r\n").unwrap();
    assert!(head.starts_with("HTTP/1.0 200"), "{path}: {head}");
    serde_json::from_str(body).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_page_is_whole_and_asks_nobody_else() {
    let world = World::new();
    let pd = start(world.config("pd")).await;
    world.three_nodes(&[&pd]).await;
    let page = get(&pd, "/").await;
    let head = page.to_lowercase();
    assert!(head.contains("content-security-policy: default-src 'none'; script-src 'self'"));
    assert!(head.contains("require-trusted-types-for 'script'"));
    assert!(get(&pd, "/vendor/uplot/LICENSE").await.contains("The MIT License"));
    let files = std::fs::read_dir("src/page").unwrap();
    let files = files.map(|file| format!("/{}", file.unwrap().file_name().display()));
    let served = |path: &String| [".js", ".css", ".svg"].iter().any(|end| path.ends_with(end));
    for asset in files.filter(served).chain(["/app.js".to_owned()]) {
        let text = get(&pd, &asset).await;
        assert!(text.starts_with("HTTP/1.0 200"), "{asset}");
        let allowed = text.replace("http://www.w3.org/2000/svg", "");
        assert!(!allowed.contains("http://") && !allowed.contains("https://"), "{asset}");
    }
    assert!(
        !page.contains("style=") && !page.contains("onclick"),
        "the policy forbids inline code"
    );

    assert_eq!(json(&pd, "/health").await["leads"], true);
    within("PD is ready", async { while !is_ready(&pd).await {} }).await;
    assert_eq!(json(&pd, "/api/v1/map").await["groups"].as_array().unwrap().len(), 4);
    assert_eq!(json(&pd, "/api/v1/status").await["map"]["name"], "east");
    let metrics = get(&pd, "/metrics").await;
    for name in ["flotilla_pd_map_epoch", "flotilla_pd_requests_total", "flotilla_pd_nodes"] {
        assert!(metrics.contains(name), "{name}");
    }
    assert!(get(&pd, "/nothing").await.starts_with("HTTP/1.0 404"));
    pd.shutdown().await;
}

/// The two clusters, with the true address of the PD of west after one where nobody is.
fn topology_with(world: &World, west: &Pd) -> std::path::PathBuf {
    let text = std::fs::read_to_string(two_clusters(world)).unwrap();
    let absent = format!("{:?}", world.absent_pds()[1]);
    let both = format!("{absent}, \"{}\"", west.rpc_addr());
    let path = world.file("topology-east.toml");
    std::fs::write(&path, text.replace(&absent, &both)).unwrap();
    path
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn both_directions_of_a_link_are_shown() {
    let world = World::new();
    let west_id = ClusterId(2);
    let mut config = world.config_of(west_id, "west", "pd");
    config.topology = Some(two_clusters(&world));
    config.bootstrap.nodes = 1;
    let west = start(config).await;
    let mut config = world.config("pd");
    config.topology = Some(topology_with(&world, &west));
    config.bootstrap.nodes = 1;
    let east = start(config).await;

    let link = |group, peer, milliseconds: f64| LinkStatus {
        lag_seconds: milliseconds / 1000.0,
        backlog_entries: 1,
        lag_p50_seconds: Some(milliseconds / 20.0),
        lag_p99_seconds: Some(milliseconds / 10.0),
        ..LinkStatus::new(group, peer, LinkState::Live)
    };
    let mut syncers = Vec::new();
    for (cluster, pd, peer, lag) in [(EAST, &east, west_id, 43.0), (west_id, &west, EAST, 31.0)] {
        let n1 = world.client_of(cluster, &[pd], Role::Node, "n1");
        let mut info = node("n1");
        info.datacenter = if cluster == EAST { "east".into() } else { "west".into() };
        register_node(&n1, info).await.unwrap();
        let map = with_databases(&mut n1.watch_map()).await;
        let s1 = world.client_of(cluster, &[pd], Role::Syncer, "s1");
        let syncer = flotilla_topology::api::SyncerInfo {
            name: "s1".into(),
            datacenter: if cluster == EAST { "east".into() } else { "west".into() },
            rpc: "127.0.0.1:5".into(),
            link: "127.0.0.1:6".into(),
            http: "127.0.0.1:7".into(),
            alive: false,
        };
        s1.call(PdRequest::RegisterSyncer { syncer }).await.unwrap();
        let (_, groups) = assignments(&s1, "s1", 0).await;
        let links: Vec<_> = groups.iter().map(|one| link(one.group, peer, lag)).collect();
        syncers.push((n1, map, s1, links));
    }
    // Whoever does not go on sending heartbeats falls silent within a second.
    let both_told = async {
        loop {
            for (n1, map, s1, links) in &syncers {
                beat(n1, map, "n1").await.unwrap();
                let links = Some(links.clone());
                s1.call(PdRequest::SyncerHeartbeat { name: "s1".into(), links, views: vec![] })
                    .await
                    .unwrap();
            }
            let seen = json(&east, "/api/v1/overview").await;
            if (0..2).all(|n| seen["links"][n]["state"] == "live") {
                break seen;
            }
        }
    };
    let seen = within("both are live", both_told).await;
    assert_eq!(seen["links"][0]["from"], "east");
    assert_eq!(seen["links"][1]["from"], "west", "{seen}");
    assert_eq!(seen["links"][1]["lag_p99_seconds"], 3.1);
    assert_eq!(seen["links"][1]["current_lag_seconds"], 0.031);
    let sentence = seen["verdict"]["sentence"].as_str().unwrap();
    assert!(
        sentence.starts_with("All links live. Worst lag 43 ms east→west, group "),
        "{sentence}"
    );

    let copied = async {
        loop {
            let history = json(&east, "/api/v1/history?range=60").await;
            let mut series = history["series"].as_array().unwrap().iter();
            if series.any(|it| it["cluster"] == "west" && it["name"] == "backlog_entries") {
                break;
            }
            tokio::time::sleep(POLL).await;
        }
    };
    within("east has copied the history of west", copied).await;

    // Nobody listens where west's PD was told that east's does: it says so.
    let reported = async {
        loop {
            let seen = json(&west, "/api/v1/overview").await;
            let error = seen["clusters"][1]["error"].as_str().unwrap_or_default();
            if error.contains(&format!("its PD at {}", world.absent_pds()[0])) {
                break;
            }
        }
    };
    within("west says whom it cannot reach", reported).await;
    east.shutdown().await;
    west.shutdown().await;
}

/// Has node `n1` report a rate of commands until the history of `pd` shows it.
pub async fn record_rate(world: &World, leader: &Pd, pd: &Pd, commands_per_second: f64) {
    let n1 = world.client(&[leader], Role::Node, "n1");
    register(&n1, "n1").await.unwrap();
    let usage = Some(Box::new(NodeUsage { commands_per_second, ..NodeUsage::default() }));
    let report = Some(NodeReport { usage, ..NodeReport::default() });
    let heartbeat = PdRequest::NodeHeartbeat { name: "n1".into(), replicas: vec![], report };
    let recorded = async {
        while !rates(pd, "range=300").await.contains(&commands_per_second) {
            n1.call(heartbeat.clone()).await.unwrap();
            tokio::time::sleep(POLL).await;
        }
    };
    within("the rate is recorded", recorded).await;
}

/// The known values of `commands_per_second`.
pub async fn rates(pd: &Pd, query: &str) -> Vec<f64> {
    let history = json(pd, &format!("/api/v1/history?{query}")).await;
    let series = history["series"].as_array().unwrap().iter();
    let series = series.filter(|series| series["name"] == "commands_per_second");
    series.flat_map(|it| it["values"].as_array().unwrap()).filter_map(Value::as_f64).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_history_survives_a_restart_and_bad_queries_are_explained() {
    let world = World::new();
    let pd = start(world.config("pd")).await;
    record_rate(&world, &pd, &pd, 250.0).await;
    let versions = json(&pd, "/api/v1/status").await["health"]["versions"].clone();
    assert_eq!(versions[0], serde_json::json!({"role": "node", "name": "n1", "version": VERSION}));
    pd.shutdown().await;

    let pd = start(world.config("pd")).await;
    for query in ["", "range=86400"] {
        assert!(rates(&pd, query).await.contains(&250.0), "{query}");
    }
    let events = json(&pd, "/api/v1/events").await;
    assert_eq!(events.as_array().unwrap().last().unwrap()["text"], "PD `pd` is now the leader.");
    for (query, error) in [
        ("history?range=0", "range must be 1 to 86400"),
        ("history?range=86401", "range must be 1 to 86400"),
        ("history?range=7200&step=1", "at most 3600"),
        ("history?step=5", "step must be 1 or 60"),
        ("history?range=soon", "range"),
        ("history?since=1", "unknown field"),
        ("events?limit=0", "limit must be 1 to 1000"),
    ] {
        let answer = get(&pd, &format!("/api/v1/{query}")).await;
        assert!(answer.starts_with("HTTP/1.0 400") && answer.contains(error), "{answer}");
    }
    pd.shutdown().await;
}
