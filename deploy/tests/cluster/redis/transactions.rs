//! Transactions through nodes that lead and nodes that do not.

use crate::harness::{Redis, metric, shared};
use std::io::{Read, Write};
use std::net::TcpStream;

#[test]
fn transactions_are_all_or_nothing_through_any_node() {
    let demo = shared::ONE_REGION.take();
    demo.wait_for_preferred_leaders(); // a move between WATCH and EXEC aborts the transaction
    let cluster = demo.cluster("east");
    let redis = |node: usize| Redis::new(cluster["nodes"][node]["resp"].as_str().expect("one"));
    for (here, there) in [(0, 1), (1, 2), (2, 0)] {
        let (mut a, mut b) = (redis(here), redis(there));
        a.becomes(&["DEL", "{t}k", "{t}n", "a", "b"], "0");
        let queue = |a: &mut Redis| {
            assert_eq!(a.call(&["MULTI"]), "OK");
            assert_eq!(a.call(&["SET", "{t}k", "mine"]), "QUEUED");
            assert_eq!(a.call(&["INCR", "{t}n"]), "QUEUED");
        };
        assert_eq!(a.call(&["WATCH", "{t}k"]), "OK");
        queue(&mut a);
        assert_eq!(b.call(&["MGET", "{t}k", "{t}n"]), "nil nil");
        assert_eq!(a.call(&["EXEC"]), "OK 1");
        assert_eq!(b.call(&["MGET", "{t}k", "{t}n"]), "mine 1");

        assert_eq!(a.call(&["WATCH", "{t}k"]), "OK");
        assert_eq!(b.call(&["SET", "{t}k", "theirs"]), "OK");
        queue(&mut a);
        assert_eq!(a.call(&["EXEC"]), "nil", "it was changed through another node");
        assert_eq!(a.call(&["MGET", "{t}k", "{t}n"]), "theirs 1");

        assert_eq!(a.call(&["MULTI"]), "OK");
        for key in ["a", "b"] {
            assert_eq!(a.call(&["SET", key, "1"]), "QUEUED");
        }
        let refused = a.try_call(&["EXEC"]).expect_err("the keys are in two groups");
        assert!(refused.starts_with("CROSSSLOT") && refused.contains("{hash tag}"), "{refused}");
        assert_eq!(a.call(&["EXISTS", "a", "b"]), "0");

        let condition = ["TXN", "IF", "{t}k", "EQ", "theirs", "THEN"];
        let then = ["3", "SET", "{t}k", "txn", "2", "INCR", "{t}n"];
        let txn = [&condition[..], &then[..]].concat();
        assert_eq!(a.call(&txn), "1 OK 2");
        assert_eq!(b.call(&txn), "0 ");
        assert_eq!(b.call(&["DEL", "{t}k", "{t}n"]), "2");
    }
}

/// Sends inline commands in one write, and returns the replies as words.
fn pipeline(address: &str, commands: &str) -> String {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.write_all(format!("{commands}QUIT;").replace(';', "\r\n").as_bytes()).unwrap();
    let mut replies = String::new();
    stream.read_to_string(&mut replies).unwrap();
    replies.strip_suffix("+OK\r\n").expect("QUIT is answered").replace("\r\n", " ")
}

#[test]
fn pipelined_transactions_share_entries_and_keep_their_order_through_any_node() {
    let demo = shared::ONE_REGION.take();
    demo.wait_for_preferred_leaders();
    let cluster = demo.cluster("east");
    let nodes = cluster["nodes"].as_array().unwrap();
    let entries =
        || nodes.iter().flat_map(|it| metric(it, "flotilla_entry_bytes_count")).sum::<f64>();
    for (at, node) in nodes.iter().enumerate() {
        let address = node["resp"].as_str().unwrap();
        let run = |commands: &str, count| {
            pipeline(address, &commands.replace('@', &format!("series{at}")).repeat(count))
        };
        for (count, first) in [(50, 0), (200, 100)] {
            let before = entries();
            let replies = run("MULTI;INCR {a}@;GET {a}none;EXEC;INCR {a}@;", count);
            let used = entries() - before;
            let reply = |n| format!("+OK +QUEUED +QUEUED *2 :{} $-1 :{} ", n + 1, n + 2);
            assert_eq!(replies, String::from_iter((0..count).map(|n| reply(first + 2 * n))));
            assert!(used < 25.0, "{count} transactions took {used} entries");
        }
        // `a` and `b` are in two groups. Those that fail, or need no group, leave the rest in order.
        let mixed = "MULTI;RPUSH {a}l@ 1;EXEC;MULTI;RPUSH {b}l@ 1;EXEC;MULTI;RPUSH {b}l@ 2;EXEC;\
                     MULTI;SET {a}@ 0;SET {b}@ 0;EXEC;MULTI;EVALSHA 0000000000000000000000000000000000000000 0;EXEC;\
                     MULTI;SET {a}@;EXEC;MULTI;RPUSH {a}l@ 2;INCR {a}l@;EXEC;MULTI;EXEC;\
                     LLEN {b}l@;MULTI;RPUSH {a}l@ 3;EXEC;DEL {a}l@ {b}l@ {a}@;";
        let replies = run(mixed, 1);
        let words = replies.split(' ').filter(|word| word.starts_with([':', '*', '-']));
        assert_eq!(
            Vec::from_iter(words).join(" "),
            "*1 :1 *1 :1 *1 :2 -CROSSSLOT *1 -NOSCRIPT -ERR -EXECABORT *2 :2 -WRONGTYPE *0 :2 *1 :3 :3"
        );
    }
}
