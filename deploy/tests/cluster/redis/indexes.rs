//! Secondary indexes with real processes: client libraries, access rights, two regions, restarts,
//! restores, and the cost of a query.

use crate::harness::{
    Demo, Node, Redis, Server, alone, eventually, flotilla, libraries, light, output_text,
};
use flotilla_chaos::resp::{Client, Value};
use std::collections::BTreeMap;
use std::process::Command;
use std::time::{Duration, Instant};

/// Words separated by spaces; `~` is a space within a word.
fn words(line: &str) -> Vec<String> {
    line.split(' ').map(|word| word.replace('~', " ")).collect()
}

fn try_line(redis: &mut Redis, line: &str) -> Result<String, String> {
    let words = words(line);
    let reply = redis.try_call(&words.iter().map(String::as_str).collect::<Vec<_>>())?;
    Ok(crate::harness::show(&reply))
}

fn call(redis: &mut Redis, line: &str) -> String {
    try_line(redis, line).unwrap_or_else(|why| panic!("{line}: {why}"))
}

fn becomes(redis: &mut Redis, line: &str, wanted: &str) {
    eventually(line, || match try_line(redis, line)? {
        reply if reply.contains(wanted) => Ok(()),
        reply => Err(reply),
    });
}

/// Sends `count` commands in pipelines.
fn fill(address: &str, count: usize, line: impl Fn(usize) -> String) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let mut client = Client::connect(address, Duration::from_secs(60)).await.unwrap();
        for first in (0..count).step_by(1000) {
            let mut left: Vec<_> =
                (first..count.min(first + 1000)).map(|it| words(&line(it))).collect();
            while !left.is_empty() {
                let mut replies = client.pipeline(&left).await.unwrap().into_iter();
                left.retain(|_| match replies.next().unwrap() {
                    Value::Error(line) if line.starts_with(b"TRYAGAIN") => true,
                    Value::Error(line) => panic!("{line:?}"),
                    _ => false,
                });
            }
        }
    });
}

fn start(dir: &tempfile::TempDir, name: &str) -> (Node, String, Redis) {
    let node = Node::with(&[]).data(dir.path().join(name)).ready();
    let (address, redis) = (node.address.clone(), node.redis());
    (node, address, redis)
}

#[test]
fn an_index_is_built_on_existing_data_and_survives_a_kill_a_restore_and_a_flush() {
    let _machine = light();
    let dir = tempfile::tempdir().unwrap();
    let (node, address, mut redis) = start(&dir, "source");
    fill(&address, 5000, |key| format!("HSET u:{key} team t{} age {}", key % 50, key % 100));
    assert_eq!(call(&mut redis, "FT.CREATE i PREFIX 1 u: SCHEMA team TAG age NUMERIC"), "OK");
    drop(node);
    let (_node, address, mut redis) = start(&dir, "source");
    let query = "FT.SEARCH i @team:{t7}~@age>50 NOCONTENT LIMIT 0 2";
    becomes(&mut redis, query, "50 u:1057 u:1157");

    let out = dir.path().join("backup").display().to_string();
    let (_target, target, mut restored) = start(&dir, "target");
    for tool in [
        ["backup", "--out", &out, "--node", &address],
        ["restore", "--from", &out, "--node", &target],
    ] {
        let output = flotilla(&tool);
        assert!(output.status.success(), "{}", output_text(&output));
    }
    becomes(&mut restored, query, "50 u:1057 u:1157");

    call(&mut redis, "FLUSHDB");
    call(&mut redis, "HSET u:new team t7 age 60");
    assert_eq!(call(&mut redis, query), "1 u:new");
    assert!(call(&mut redis, "FT.INFO i").contains("num_docs 1 num_records 3 "));
}

fn client_libraries_search(demo: &Demo) {
    let node = &demo.cluster("east")["nodes"][1];
    let port = |name: &str| node[name].as_str().unwrap().rsplit(':').next().unwrap().to_owned();
    for (program, script, variable, path) in [
        ("python3", "tests/clients/search.py", "PYTHONPATH", "python"),
        ("node", "tests/clients/search.js", "NODE_PATH", "node-redis/node_modules"),
    ] {
        let mut command = Command::new(program);
        command.args([script, &port("resp"), &port("cluster_resp")]);
        let output = command.env(variable, libraries().join(path)).output().unwrap();
        assert!(output.status.success(), "{script}: {}", output_text(&output));
    }
}

fn a_user_finds_only_the_keys_that_it_may_read(demo: &Demo) {
    let (mut admin, mut user) = (demo.redis("east", 0), demo.redis("east", 0));
    call(&mut admin, "FT.CREATE docs PREFIX 1 doc: SCHEMA t TAG");
    for key in ["a1", "a2", "b1", "w1"] {
        call(&mut admin, &format!("HSET doc:{key} t x"));
    }
    admin.call(&["ACL", "SETUSER", "ann", "on", ">secret", "+@all", "~doc:a*", "%W~doc:w*"]);
    becomes(&mut user, "AUTH ann secret", "OK");
    for query in ["*", "@t:{x}", "-@t:{y}", "* INKEYS 3 doc:a1 doc:a2 doc:b1"] {
        assert_eq!(call(&mut user, &format!("FT.SEARCH docs {query}")), "2 doc:a1 t x doc:a2 t x");
    }
    let first = "FT.SEARCH docs * SORTBY t LIMIT 0 1 WITHOUTCOUNT TIMEOUT 60000 ON_TIMEOUT FAIL";
    assert_eq!(call(&mut user, first), "1 doc:a1 t x");
    assert!(try_line(&mut user, "FT.DROPINDEX docs DD").unwrap_err().starts_with("NOPERM"));
    for (line, reason) in [
        ("FT.CREATE text SCHEMA t TEXT", "TEXT is not supported"),
        ("FT.SEARCH docs @t:{x", "offset 5"),
        ("TXN IF doc:a1 EXISTS THEN 2 FT.CREATE share", "cannot be part of a transaction"),
        ("EVAL return~redis.call('FT._LIST') 0", "not allowed from script"),
    ] {
        let error = try_line(&mut admin, line).unwrap_err();
        assert!(error.contains(reason), "{line}: {error}");
    }
    assert_eq!(call(&mut admin, "FT._LIST"), "docs");
    assert_eq!(call(&mut admin, "FT.DROPINDEX docs DD"), "OK");
    assert_eq!(call(&mut admin, "EXISTS doc:a1 doc:a2 doc:b1 doc:w1"), "0");
}

const KEYS: usize = 40;

/// Seeded random writes. Expiries are either a few milliseconds or an hour away.
fn write_randomly(redis: &mut Redis, mut seed: u64) {
    let mut roll = |sides: usize| {
        seed = seed.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (seed >> 33) as usize % sides
    };
    for _ in 0..150 {
        let (key, number) = (format!("h:{}", roll(KEYS)), roll(6));
        let (field, ms) = (["a", "b", "n"][roll(3)], [20, 3_600_000][roll(2)]);
        let line = match roll(12) {
            0..=4 => format!("HSET {key} a {} b {},{} n {number}", roll(3), roll(3), roll(3)),
            5 | 6 => format!("HINCRBY {key} n {number}"),
            7 => format!("HDEL {key} {field}"),
            8 => format!("PEXPIRE {key} {ms}"),
            9 => format!("HPEXPIRE {key} {ms} FIELDS 1 {field}"),
            10 => format!("DEL {key}"),
            _ => format!("SET {key} text PX 20"),
        };
        if let Err(why) = try_line(redis, &line) {
            assert!(why.starts_with("WRONGTYPE"), "{line}: {why}");
        }
    }
}

/// Compares queries with a scan of all keys, and returns their number of matches.
fn queries_equal_a_scan(redis: &mut Redis) -> usize {
    type Hash = BTreeMap<String, String>;
    let mut hashes = BTreeMap::new();
    for key in (0..KEYS).map(|key| format!("h:{key}")) {
        let reply = eventually("a key is read", || try_line(redis, &format!("HGETALL {key}")));
        let words: Vec<&str> = reply.split_whitespace().collect();
        let hash: Hash = words.chunks(2).map(|it| (it[0].into(), it[1].into())).collect();
        hashes.extend((!hash.is_empty()).then_some((key, hash)));
    }
    let mut matches = 0;
    let mut check = |query: String, test: &dyn Fn(&Hash) -> bool| {
        let keys: Vec<String> =
            hashes.iter().filter(|it| test(it.1)).map(|it| it.0.clone()).collect();
        matches += keys.len();
        let expected = [vec![keys.len().to_string()], keys].concat().join(" ");
        assert_eq!(
            call(redis, &format!("FT.SEARCH h {query} NOCONTENT LIMIT 0 99")),
            expected,
            "{query}"
        );
    };
    let has = |hash: &Hash, field: &str, tag: usize| {
        hash.get(field).is_some_and(|tags| tags.split(',').any(|it| it == tag.to_string()))
    };
    check("*".into(), &|_| true);
    for (one, other) in (0..3).flat_map(|one| (0..3).map(move |other| (one, other))) {
        let above =
            |hash: &Hash| hash.get("n").is_some_and(|n| n.parse::<usize>().unwrap() > 2 * other);
        check(format!("@a:{{{one}}}~@b:{{{other}}}"), &|it| {
            has(it, "a", one) && has(it, "b", other)
        });
        check(format!("@b:{{{one}}}~@n>{}", 2 * other), &|it| has(it, "b", one) && above(it));
        check(format!("-@a:{{{one}}}|@n>{}", 2 * other), &|it| !has(it, "a", one) || above(it));
    }
    matches
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn clients_search_and_every_query_equals_a_scan_in_two_regions_after_a_leader_change() {
    let _machine = light();
    let demo = Demo::start(&["--rtt", "5ms", "--local-definitions"]);
    let (mut east, mut west) = (demo.redis("east", 0), demo.redis("west", 0));
    for redis in [&mut east, &mut west] {
        eventually("field expiry is allowed", || try_line(redis, "HPEXPIRE none 1 FIELDS 1 f"));
    }
    client_libraries_search(&demo);
    a_user_finds_only_the_keys_that_it_may_read(&demo);

    let create = "FT.CREATE h PREFIX 1 h: SCHEMA a TAG b TAG n NUMERIC";
    call(&mut east, create);
    write_randomly(&mut east, 1);
    write_randomly(&mut west, 2);
    // Only one region has the index so far, and the audit does not see that.
    demo.verify_equal();
    call(&mut west, create);
    demo.ctl(&["cut", "east", "west"]);
    write_randomly(&mut east, 3);
    write_randomly(&mut west, 4);
    demo.ctl(&["heal"]);
    demo.verify_equal();
    let matches = queries_equal_a_scan(&mut east);
    assert!(matches > 100, "only {matches} matches");
    assert_eq!(queries_equal_a_scan(&mut west), matches);

    demo.ctl(&["kill", "east-n1"]);
    let mut east = demo.redis("east", 1);
    for key in 0..KEYS {
        eventually("a new leader writes", || {
            try_line(&mut east, &format!("HSET h:{key} a {}", key % 3))
        });
    }
    assert!(queries_equal_a_scan(&mut east) > 100);
    demo.ctl(&["restart", "east-n1"]);
    becomes(&mut east, "FLUSHDB", "OK");
    for redis in [&mut east, &mut west] {
        becomes(redis, "FT.INFO h", "num_docs 0 num_records 0 ");
    }
    demo.verify_equal();
    demo.stop();
}

/// Each tag has about 3,000 of a million hashes. `FLOTILLA_INDEX_HASHES` sets their number.
#[test]
#[ignore = "slow: run by make test-extra"]
fn a_query_on_two_fields_of_a_million_hashes_costs_at_most_twenty_point_reads() {
    let _machine = alone();
    let count = std::env::var("FLOTILLA_INDEX_HASHES").map_or(1_000_000, |it| it.parse().unwrap());
    let tags = (count as f64 / 10.0).sqrt() as usize;
    let (count, dir) = (tags * tags * 10, tempfile::tempdir().unwrap());
    let (_node, address, mut redis) = start(&dir, "data");
    call(&mut redis, "FT.CREATE i SCHEMA a TAG b TAG n NUMERIC");
    let began = Instant::now();
    fill(&address, count, |key| {
        format!("HSET k:{key} a {} b {} n {key}", key % tags, key / tags % tags)
    });
    println!("{count} indexed hashes were written in {:.1?}", began.elapsed());

    let lines = |round: usize| {
        let (key, a, b) = (round * 7919 % count, round * 31 % tags, round * 17 % tags);
        let from = key % (count - 10 * tags);
        [
            format!("HGET k:{key} n"),
            format!("FT.SEARCH i @a:{{{a}}}~@b:{{{b}}}"),
            format!("FT.SEARCH i @a:{{{a}}}~@n:[{from}~({}]", from + 10 * tags),
        ]
    };
    let mut times: [Vec<Duration>; 3] = Default::default();
    for round in 0..1000 {
        for (kind, line) in lines(round).iter().enumerate() {
            let (words, began) = (words(line), Instant::now());
            let reply = redis.send(&words).unwrap();
            times[kind].push(began.elapsed());
            match &reply {
                Value::Array(all) => assert!(all.len() == 21 && all[0] == Value::Int(10), "{line}"),
                other => assert!(kind == 0 && matches!(other, Value::Bulk(_)), "{line}: {other:?}"),
            }
        }
    }
    let [point, two_tags, tag_and_range] = times.map(|mut times| {
        times.sort();
        times[times.len() / 2]
    });
    println!("medians: HGET {point:?}, two tags {two_tags:?}, a tag and a range {tag_and_range:?}");
    assert!(two_tags.max(tag_and_range) <= 20 * point);
}
