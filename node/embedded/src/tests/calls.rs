//! The calls on keys, on a standalone node and a single-threaded runtime.

use super::{standalone, text};
use crate::{Bytes, Compare, Condition, Reason, Scan, Txn, Write};
use std::collections::BTreeSet;
use std::sync::Arc;
use tokio::task::JoinSet;

#[tokio::test]
async fn write_sets_and_deletes_and_read_returns_any_bytes() {
    let (node, _dir) = standalone().await;
    let (key, value) = (b"\0\xff\r\n", b"\xfe\0");
    assert_eq!(node.read(key).await, Ok(None));
    node.write(Write::set(key, value)).await.unwrap();
    assert_eq!(node.read(key).await, Ok(Some(Bytes::from_static(value))));
    node.write(Write::set(key, "")).await.unwrap();
    assert_eq!(node.read(key).await, Ok(Some(Bytes::new())));
    node.write(Write::delete(key)).await.unwrap();
    assert_eq!(node.read(key).await, Ok(None));
    node.shutdown().await.unwrap();
}

#[tokio::test]
async fn batch_write_applies_all_writes_in_order_or_none() {
    let (node, _dir) = standalone().await;
    let batch = ["a", "b", "c"].map(|key| Write::set(key, "1")).into_iter();
    let batch = batch.chain([Write::set("a", "2"), Write::delete("b")]);
    node.batch_write(batch.collect()).await.unwrap();
    let too_long = Write::set(vec![b'k'; (64 << 10) + 1], "v");
    let refused = node.batch_write(vec![Write::delete("c"), too_long]).await.unwrap_err();
    assert_eq!(refused.reason(), Some(Reason::TooLarge), "{refused}");
    for (key, value) in [("a", Some("2")), ("b", None), ("c", Some("1"))] {
        assert_eq!(text(&node, key).await.as_deref(), value, "{key}");
    }
    node.shutdown().await.unwrap();
}

#[tokio::test]
async fn txn_chooses_its_branch_by_each_of_the_eight_comparisons() {
    let (node, _dir) = standalone().await;
    node.write(Write::set("k", "m")).await.unwrap();
    let mut cases = vec![
        ("k", Compare::Exists, true),
        ("missing", Compare::Exists, false),
        ("k", Compare::NotExists, false),
        ("missing", Compare::NotExists, true),
    ];
    for (operand, order) in [("a", 1), ("m", 0), ("z", -1)] {
        let operand = || Bytes::from(operand);
        cases.extend([
            ("k", Compare::Equal(operand()), order == 0),
            ("k", Compare::NotEqual(operand()), order != 0),
            ("k", Compare::Greater(operand()), order > 0),
            ("k", Compare::Less(operand()), order < 0),
            ("k", Compare::GreaterEqual(operand()), order >= 0),
            ("k", Compare::LessEqual(operand()), order <= 0),
        ]);
    }
    for (number, (key, compare, holds)) in cases.into_iter().enumerate() {
        let (case, result) = (format!("{key} {compare:?}"), format!("result:{number}"));
        let txn = Txn {
            conditions: vec![Condition::new(key, compare)],
            if_then: vec![Write::set(&result, "true")],
            else_then: vec![Write::set(&result, "false")],
            ..Txn::default()
        };
        assert_eq!(node.txn(txn).await.unwrap().branch, holds, "{case}");
        assert_eq!(text(&node, &result).await, Some(holds.to_string()), "{case}");
    }
    node.shutdown().await.unwrap();
}

#[tokio::test]
async fn getset_hands_each_value_to_exactly_one_caller() {
    let (node, _dir) = standalone().await;
    let node = Arc::new(node);
    let mut calls = JoinSet::new();
    for number in 0..50_u8 {
        let node = node.clone();
        calls.spawn(async move { node.getset("k", [number]).await.unwrap() });
    }
    let mut seen: BTreeSet<_> = calls.join_all().await.into_iter().collect();
    seen.insert(node.read("k").await.unwrap());
    let all = (0..50).map(|number| Some(Bytes::from(vec![number]))).chain([None]);
    assert_eq!(seen, all.collect());
    node.shutdown().await.unwrap();
}

#[tokio::test]
async fn scan_prefix_pages_through_its_keys_in_order() {
    let (node, _dir) = standalone().await;
    let wanted: Vec<(Bytes, Bytes)> =
        (0..25).map(|n| (format!("user*{n:02}").into(), n.to_string().into())).collect();
    let writes = wanted.iter().map(|(key, value)| Write::set(key, value));
    let others = ["user", "users", "a", "z"].map(|key| Write::set(key, "other"));
    node.batch_write(writes.chain(others).collect()).await.unwrap();
    let (mut scan, mut found) = (Scan { limit: 10, ..Scan::prefix("user*") }, Vec::new());
    loop {
        let page = node.scan_prefix(scan.clone()).await.unwrap();
        assert!(page.items.len() <= 10);
        found.extend(page.items);
        scan.after = page.next;
        if scan.after.is_none() {
            break;
        }
    }
    assert_eq!(found, wanted);
    node.shutdown().await.unwrap();
}

#[tokio::test]
async fn a_standalone_node_lists_itself_and_refuses_changes_of_membership() {
    let (node, _dir) = standalone().await;
    assert_eq!(node.get_members().unwrap().len(), 1);
    assert_eq!(node.add_node("n2").await.unwrap_err().reason(), Some(Reason::Refused));
    assert_eq!(node.remove_node("n2").await.unwrap_err().reason(), Some(Reason::Refused));
    node.shutdown().await.unwrap();
}
