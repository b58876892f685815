//! The rows that are named for prefetching are exactly those that the leader then looks up.

use super::*;
use crate::messages::transaction::Transaction;
use crate::testing::{Solo, command, multi, remote_batch, words};
use flotilla_model::keys;
use flotilla_model::view::{RowIter, Rows};
use flotilla_topology::policy::Policy;
use flotilla_topology::routing::PrefixRule;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Range;
use tokio::sync::oneshot;

/// Commands that create the keys `t:s`, `t:h`, `t:m`, `t:n`, `t:z`, `t:l` and `t:x`.
const DATA: [&str; 7] = [
    "SET t:s 1",
    "HSET t:h a 1 b 2 c 3",
    "SADD t:m a b c",
    "SADD t:n c",
    "ZADD t:z 1 a 2 b 3 NX",
    "RPUSH t:l a",
    "XADD t:x 1 f v",
];

/// Records the lookups of metadata and element rows.
struct Recorded<'r> {
    rows: &'r BTreeMap<Bytes, Bytes>,
    read: RefCell<BTreeSet<Bytes>>,
}

impl Rows for Recorded<'_> {
    fn get(&self, key: &[u8]) -> io::Result<Option<Bytes>> {
        if matches!(key[0], keys::HEAD | keys::ELEMENT) {
            self.read.borrow_mut().insert(Bytes::copy_from_slice(key));
        }
        Rows::get(self.rows, key)
    }

    fn scan<'a>(&'a self, range: Range<Bytes>, reverse: bool) -> RowIter<'a> {
        Rows::scan(self.rows, range, reverse)
    }
}

/// Each kind of namespace.
fn namespaces() -> impl Iterator<Item = Namespace> {
    let routings = [Routing::Key, Routing::Prefix(PrefixRule::new(b':', 1).unwrap())];
    routings
        .into_iter()
        .flat_map(|routing| [false, true].map(|synced| Namespace { routing, synced }))
}

/// A new leader of a group in which these commands have run.
fn group(namespace: Namespace, data: &[&str]) -> Solo {
    let mut policy = Policy::UNRESTRICTED;
    policy.options.routing = namespace.routing;
    let mut solo = Solo::new(namespace.synced);
    solo.leader.set_policy(policy);
    data.iter().for_each(|line| drop(solo.line(line)));
    solo.restart();
    solo.leader.set_policy(policy);
    solo
}

/// The rows that the engine would load for the work, and those that its evaluation looks up.
fn named_and_read(namespace: Namespace, data: &[&str], work: Work) -> [BTreeSet<Bytes>; 2] {
    let (mut solo, mut named) = (group(namespace, data), BTreeSet::new());
    for KeyReads { slot, key, elements, even_if_new } in namespace.reads_of_work(&work) {
        let head = keys::head(slot, &key);
        if even_if_new || solo.rows.contains_key(&head) {
            named.extend(elements.iter().map(|(ty, name)| keys::element(slot, &key, *ty, name)));
        }
        named.insert(head);
    }
    let (clock, rows) = (solo.clock(), Recorded { rows: &solo.rows, read: RefCell::default() });
    solo.leader.evaluate(&rows, clock, work).unwrap();
    [named, rows.read.into_inner()]
}

fn exec(line: &str) -> Work {
    Work::Exec { commands: vec![command(line)], answer: oneshot::channel().0 }
}

/// Checks the work in each kind of namespace, with and without its keys.
#[track_caller]
fn names_what_it_reads(what: &str, work: impl Fn() -> Work) {
    for namespace in namespaces() {
        for data in [&DATA[..], &[]] {
            let [named, read] = named_and_read(namespace, data, work());
            assert_eq!(named, read, "{what}: synced {}, {} keys", namespace.synced, data.len());
        }
    }
}

#[test]
fn common_commands_name_the_rows_that_they_look_up() {
    for line in [
        "SET t:s v GET",
        "INCR t:s",
        "EXPIRE t:h 10",
        "DEL t:s t:other",
        "HSET t:h a 1 new 2",
        "HMSET t:h a 1 new 2",
        "HSETNX t:h new 1",
        "HINCRBY t:h a 1",
        "HINCRBYFLOAT t:h a 0.5",
        "HDEL t:h a none",
        "HGET t:h a",
        "HMGET t:h a none",
        "HEXISTS t:h a",
        "SADD t:m a new",
        "SREM t:m a none",
        "SISMEMBER t:m a",
        "SMISMEMBER t:m a none",
        "ZADD t:z 5 a 6 new",
        "ZADD t:z gt CH 5 NX 6 new",
        "ZADD t:z INCR 5 a",
        "ZINCRBY t:z 5 a",
        "ZREM t:z a none",
        "ZSCORE t:z a",
        "ZMSCORE t:z a none",
        "GEOADD t:z CH 13 38 a 15 37 new",
    ] {
        names_what_it_reads(line, || exec(line));
    }
    for namespace in namespaces() {
        let [named, read] = named_and_read(namespace, &DATA, exec("SMOVE t:m t:n a"));
        assert_eq!((named.len(), named), (4, read));
    }
}

#[test]
fn a_prefetch_follows_the_routing_of_its_namespace() {
    for namespace in namespaces() {
        let [named, _] = named_and_read(namespace, &DATA, exec("HSET t:h a 1"));
        let stored = group(namespace, &DATA).rows;
        assert_eq!(named.iter().filter(|row| stored.contains_key(*row)).count(), 2);
    }
}

#[test]
fn appends_name_only_metadata_and_bad_arguments_are_harmless() {
    let namespace = Namespace { routing: Routing::Key, synced: true };
    for line in ["RPUSH t:l a b", "XADD t:x * f v", "ZADD t:z NX CH", "GEOADD t:z NX CH 1"] {
        assert_eq!(named_and_read(namespace, &DATA, exec(line))[0].len(), 1, "{line}");
    }
}

#[test]
fn transactions_name_the_rows_that_they_look_up() {
    let ask = |ask| Work::Ask { ask, answer: oneshot::channel().0 };
    let lines = ["HINCRBY t:h a 1", "ZADD t:z 1 new", "SREM t:m b"];
    names_what_it_reads("MULTI", || ask(Ask::Transact(multi(Vec::new(), &lines))));
    let txn = Transaction::parse(&words("TXN IF t:s EQ other THEN 4 HSET t:h a 1")).unwrap();
    names_what_it_reads("TXN", || ask(Ask::Transact(txn.clone())));
}

#[test]
fn merged_batches_name_the_rows_that_they_look_up() {
    for namespace in namespaces().filter(|namespace| namespace.synced) {
        let peer = group(namespace, &["HSET t:h a 5 new 6", "ZADD t:z 7 a", "SET t:s v"]);
        let effects: Vec<_> = peer.log.iter().flat_map(|entry| peer.shipped(entry)).collect();
        for data in [&DATA[..], &[]] {
            let (batch, answer) = (remote_batch(0, &effects), oneshot::channel().0);
            let work = Work::Remote { batch, answer };
            assert_eq!(namespace.reads_of_work(&work).count(), 3, "each key is named once");
            let [named, read] = named_and_read(namespace, data, work);
            assert_eq!((named.len(), named), (6, read));
        }
    }
}
