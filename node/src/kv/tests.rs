//! The typed layer on a standalone node with four groups and without scripts.

use super::*;
use crate::{Config, Node};
use std::time::Duration;

async fn start() -> (Node, tempfile::TempDir) {
    let dir = tempfile::tempdir().unwrap();
    let mut config = Config::standalone(dir.path().to_owned(), 0);
    let any = || "127.0.0.1:0".to_owned();
    (config.listen.resp, config.listen.cluster_resp, config.listen.http) = (any(), any(), any());
    (config.partitions, config.scripts, config.memory) = (Some(4), false, Some(128 << 20));
    config.requirepass = Some("secret".to_owned());
    (Node::start(config, true).await.unwrap(), dir)
}

fn reason<T: std::fmt::Debug>(result: Result<T, Error>) -> Reason {
    result.unwrap_err().reason().unwrap()
}

async fn increment(kv: Kv) {
    loop {
        let old = kv.get("counter").await.unwrap().unwrap();
        let new = std::str::from_utf8(&old).unwrap().parse::<u32>().unwrap() + 1;
        let conditions = vec![Condition::new("counter", Compare::Equal(old))];
        let if_then = vec![Write::set("counter", new.to_string())];
        if kv.txn(Txn { conditions, if_then, ..Txn::default() }).await.unwrap().branch {
            return;
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn transactions_are_atomic_under_contention_and_without_scripts() {
    let (node, _dir) = start().await;
    let kv = node.kv();
    kv.set("counter", "0").await.unwrap();
    futures::future::try_join_all((0..24).map(|_| tokio::spawn(increment(kv.clone()))))
        .await
        .unwrap();
    assert_eq!(kv.getset("counter", "x").await.unwrap().unwrap(), "24");

    let if_then = vec![Write::set("{t}a", "1"), Write::delete("{t}a"), Write::delete("{t}a")];
    let result = kv.txn(Txn { if_then, return_previous: true, ..Txn::default() }).await.unwrap();
    assert_eq!((result.branch, result.previous), (true, vec![None, Some("1".into()), None]));

    let spread: Vec<Write> = (0..20).map(|n| Write::set(format!("k{n}"), "v")).collect();
    assert_eq!(reason(kv.batch_write(spread.clone()).await), Reason::NotAtomic);
    assert_eq!(kv.scan_prefix(Scan::prefix("k")).await.unwrap(), Page::default());
    kv.in_namespace("1").batch_write(spread).await.unwrap();
    assert_eq!(kv.in_namespace("1").scan_prefix(Scan::prefix("k")).await.unwrap().items.len(), 20);
    kv.batch_write(vec![Write::delete("k"); 9000]).await.unwrap();
    assert_eq!(reason(kv.batch_write(vec![Write::delete("k"); 300_000]).await), Reason::TooLarge);
    node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_handle_checks_its_login_and_fails_once_the_node_has_stopped() {
    let (node, _dir) = start().await;
    let kv = node.kv();
    assert_eq!(reason(kv.login("default", "wrong")), Reason::Unauthenticated);
    kv.login("default", "secret").unwrap().set("k", [0, 255]).await.unwrap();
    assert_eq!(kv.in_namespace("0").get("k").await.unwrap().unwrap(), &[0, 255][..]);
    assert_eq!(reason(kv.in_namespace("nowhere").get("k").await), Reason::NotFound);
    assert_eq!(reason(kv.leave("standalone", Duration::ZERO).await), Reason::Refused);
    assert_eq!(kv.members().unwrap()[0].state, MemberState::Active);
    node.shutdown().await;
    assert!(kv.link.parts.upgrade().is_none());
    assert!(kv.set("k", "v").await.unwrap_err().is_retryable());
}
