//! Details that programs written for Redis notice: settings, statistics, order and notices.

use super::blocking::TestNode;
use super::*;

#[tokio::test]
async fn eviction_settings_say_that_nothing_is_evicted() {
    let (_server, plain, _) = start(Fake::new(), ServerConfig::default()).await;
    let mut client = Client::connect(plain).await;
    for line in ["CONFIG SET maxmemory-policy allkeys-lru", "CONFIG SET maxmemory 1gb"] {
        let reply = client.ask(line).await;
        assert!(reply.starts_with("-ERR") && reply.contains("nothing is evicted"), "{reply}");
    }
    client.answers(&[("CONFIG SET maxmemory-policy noeviction", "+OK")]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn field_order_and_statistics_are_as_the_manual_says() {
    let standalone = TestNode::start().await;
    let mut client = Client::in_database(standalone.plain, 0).await;
    let steps = [
        ("HSET h name a age 1 city x", ":3"),
        ("HKEYS h", "*3 $3 age $4 city $4 name"),
        ("EVAL \"redis.call('set', 'k', 1) return redis.error_reply('MINE x')\" 1 k", "-MINE x"),
    ];
    client.answers(&steps).await;
    let info = client.ask("INFO all").await;
    for field in [
        "cmdstat_eval:calls=1,",
        "errorstat_MINE:count=1",
        "rdb_changes_since_last_save:0",
        "lazyfreed_objects:0",
        "mem_not_counted_for_evict:0",
    ] {
        assert!(info.contains(field), "{field}: {info}");
    }
    assert!(!info.contains("cmdstat_set:"), "{info}");
    let own = client.ask("CLIENT INFO").await;
    assert!(own.contains(" qbuf=0 ") && own.contains(" tot-mem=0 "), "{own}");
    standalone.node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_redirect_breaks_when_its_target_quits_and_keeps_its_socket() {
    let standalone = TestNode::start().await;
    let mut client = Client::in_database(standalone.plain, 0).await;
    let mut target = Client::connect(standalone.plain).await;
    let id = target.id().await;
    let track = format!("CLIENT TRACKING ON REDIRECT {id}");
    client.answers(&[("HELLO 3", "%"), (track.as_str(), "+OK")]).await;
    target.answers(&[("QUIT", "+OK")]).await;
    target.expect_end().await;
    client.send(b"GET k\r\nSET k v\r\n").await;
    client.until(&format!("tracking-redir-broken\r\n:{id}\r\n")).await;
    drop(target);
    standalone.node.shutdown().await;
}

#[tokio::test]
async fn hello_and_info_report_the_configured_version() {
    let (server, plain, _) = start(Fake::new(), ServerConfig::default()).await;
    server.report_version("7.4.0");
    assert!(talk(plain, b"HELLO 3\r\n").await.contains("version\r\n$5\r\n7.4.0\r\n"));
    assert!(talk(plain, b"INFO server\r\n").await.contains("redis_version:7.4.0\r\n"));
}
