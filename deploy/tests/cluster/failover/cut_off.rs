//! `flotilla cut-off apply`, and the file that a failback saves for it.

use crate::harness::{Demo, Process, eventually, light, metric, output_text, run, show};
use serde_json::{Value as Json, json};
use std::path::Path;

pub fn apply(demo: &Demo, file: &Path, flags: &[&str], code: i32) -> Json {
    let output =
        demo.tool(&[&["cut-off", "apply", file.to_str().unwrap(), "--json"], flags].concat());
    assert_eq!(output.status.code(), Some(code), "{}", output_text(&output));
    serde_json::from_slice(&output.stdout).expect("JSON")
}

/// The key, the reason and the lost amount of each skipped key.
pub fn skipped(result: &Json) -> String {
    let all = result["skipped"].as_array().unwrap().iter();
    let mut all: Vec<_> =
        all.map(|it| format!("{} {} {}", it["key"], it["reason"], it["amount"])).collect();
    all.sort();
    all.join(", ").replace('"', "").replace(" null", "")
}

#[test]
fn cut_off_writes_are_applied_once_and_changed_keys_are_listed() {
    let _machine = light();
    let demo = Demo::start(&["--rtt", "10ms", "--nodes", "1"]);
    demo.moves_home(&["namespace", "home", "default", "east"]);
    let (mut east, mut west) = (demo.redis("east", 0), demo.redis("west", 0));
    run(
        &mut east,
        "INCRBY n 100; INCRBY both 100; SET s a; SET gone a; SET late a; SADD deleted a",
    );
    run(&mut east, "HSET h a 1 b 2; RPUSH l a b c; XADD x 1-1 f v");
    west.becomes(&["DBSIZE"], "9");
    demo.ctl(&["cut", "east", "west"]);
    run(&mut east, "INCRBY n 7; INCRBY both 7; SET s b; DEL gone; SET late b; SADD deleted b");
    run(&mut east, "HDEL h a; HINCRBY h b 5; LPOP l; RPUSH l d; XADD x 2-1 g w; RPUSH jobs one");
    run(&mut east, "ZADD z 1.5 m; PEXPIREAT z 99999999999999; SET brief v PX 1");
    east.send(&[&b"SET"[..], b"\xff\n", b"binary"]).unwrap();
    let reads = "MGET n s gone; HGETALL h; LRANGE l 0 -1; XRANGE x - +; ZSCORE z m; PEXPIRETIME z";
    let expected = run(&mut east, reads);
    demo.ctl(&["kill", "east"]);
    demo.ctl(&["heal"]);
    demo.moves_home(&["failover", "--to", "west", "--force"]);
    run(&mut west, "INCRBY both 7; DEL deleted");
    demo.ctl(&["restart", "east"]);
    demo.redis("east", 0).becomes(&["GET", "n"], "107");
    let file = Path::new(&demo.state).with_file_name("cut-off.jsonl");
    demo.does(&["failback", "--out", file.to_str().unwrap()]);

    let text = std::fs::read_to_string(&file).unwrap();
    let counter = text.lines().find(|line| line.contains(r#""key":"n""#)).unwrap();
    assert!(counter.contains(r#""amount":7"#) && counter.contains(r#""value":"107""#), "{counter}");
    east = demo.redis("east", 0);
    run(&mut east, "SET late a");
    let listed = "both changed 7, brief expired, deleted changed, late changed";
    for (flags, value) in [(&["--dry-run"][..], "100"), (&[], "107")] {
        let result = apply(&demo, &file, flags, 8);
        assert_eq!((&result["applied"], skipped(&result).as_str()), (&json!(9), listed), "{text}");
        assert_eq!(run(&mut east, "GET n"), value);
    }
    assert_eq!(show(&east.send(&[&b"GET"[..], b"\xff\n"]).unwrap()), "binary");
    assert_eq!(run(&mut east, "LPOP jobs"), "one");
    let again = apply(&demo, &file, &[], 8);
    assert_eq!([&again["applied"], &again["already_applied"], &again["superseded"]], [0, 9, 1]);
    assert_eq!(run(&mut east, reads), expected);
    assert_eq!(run(&mut east, "MGET both late; EXISTS jobs deleted brief"), "107 a; 0");
    let filtered = file.with_file_name("counter.jsonl");
    std::fs::write(&filtered, counter).unwrap();
    assert_eq!(apply(&demo, &filtered, &[], 0)["already_applied"], 1);
    demo.verify_equal();
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_data_set_is_validated_first_and_loads_across_an_interruption() {
    const KEYS: u64 = 20_000;
    const ELEMENTS: u64 = 40_000;
    let _machine = light();
    let demo = Demo::start(&["--rtt", "10ms", "--nodes", "1"]);
    demo.moves_home(&["namespace", "home", "default", "west"]);
    // As release 0.2.0 wrote them.
    let record = |key: &str, ty: &str, number: u64| {
        let record = json!({
            "namespace": "default", "key": key, "timestamp": "5.0@1", "op": "put", "type": ty,
            "position": format!("{number:08x}"), "value": number.to_string(),
        });
        format!("{record}\n")
    };
    let keys = (0..KEYS).map(|n| record(&format!("k{n}"), ["string", "list"][n as usize % 2], n));
    let text: String = keys.chain((0..ELEMENTS).map(|n| record("long", "list", n))).collect();
    let file = Path::new(&demo.state).with_file_name("cut-off.jsonl");
    let words = ["cut-off", "apply", file.to_str().unwrap()];
    let mut west = demo.redis("west", 0);
    let foreign = record("k", "string", 0).replace("default", "other");
    for (last, code) in [("{\"op\":", 2), (&foreign, 1)] {
        std::fs::write(&file, text.clone() + last).unwrap();
        let output = demo.tool(&words);
        assert!(output_text(&output).contains("line 60001: "), "{}", output_text(&output));
        assert_eq!((output.status.code(), run(&mut west, "DBSIZE").as_str()), (Some(code), "0"));
    }

    std::fs::write(&file, text).unwrap();
    let mut first = Process::start(
        &[&words[..], &["--state", &demo.state]].concat(),
        &file.with_extension("log"),
    );
    eventually("the load begins", || {
        (run(&mut west, "DBSIZE") != "0").then_some(()).ok_or_else(|| first.output())
    });
    assert!(matches!(first.terminate().code(), Some(0 | 7)), "{}", first.output());
    let loaded: u64 = run(&mut west, "DBSIZE").parse().unwrap();
    let result = apply(&demo, &file, &[], 0);
    assert_eq!([&result["already_applied"], &result["applied"]], [loaded, KEYS + 1 - loaded]);
    let found = run(&mut west, "DBSIZE; GET k2; LRANGE k1 0 -1; LLEN long; LINDEX long 35000");
    assert_eq!(found, "20001; 2; 1; 40000; 35000");
    let installed = "flotilla_large_write_pieces_total{phase=\"installed\"}";
    let pieces: f64 = metric(&demo.cluster("west")["nodes"][0], installed).iter().sum();
    assert!(pieces > 0.0, "the long list was not a large write");

    run(&mut west, "SET a\x1b\n other");
    std::fs::write(&file, record("a\x1b\n", "string", 1)).unwrap();
    let output = output_text(&demo.tool(&words));
    assert!(output.contains(r#"skipped "a\x1b\n" in `default`: unverifiable"#), "{output}");
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_move_is_skipped_or_merged_whole_and_a_run_is_repeated_after_a_failover() {
    let _machine = light();
    let demo = Demo::start_colocated(&["--rtt", "10ms", "--nodes", "1"]);
    demo.moves_home(&["namespace", "home", "default", "east"]);
    let (mut east, mut west) = (demo.redis("east", 0), demo.redis("west", 0));
    run(&mut east, "RPUSH todo job1; SET gone old");
    west.becomes(&["DBSIZE"], "2");
    demo.ctl(&["cut", "east", "west"]);
    // The wait separates the delete from the millisecond of the move.
    run(&mut east, "DEL gone; BLPOP none 0.05; LMOVE todo doing LEFT RIGHT");
    run(&mut east, "XADD x * f a; HSET größe a 1; SADD left a");
    demo.ctl(&["kill", "east"]);
    demo.ctl(&["heal"]);
    demo.moves_home(&["failover", "--to", "west", "--force"]);
    run(&mut west, "RPUSH doing job2; XADD x * f b; HSET größe b 2; SADD left b; DEL left");
    demo.has_collected("west");
    demo.ctl(&["restart", "east"]);
    demo.redis("east", 0).becomes(&["HGET", "größe", "a"], "1");
    let file = Path::new(&demo.state).with_file_name("cut-off.jsonl");
    let words = ["cut-off", "apply", file.to_str().unwrap()];
    demo.does(&["failback", "--out", words[2]]);

    east = demo.redis("east", 0);
    let plan = output_text(&demo.tool(&[&words[..], &["--dry-run"]].concat()));
    for part in ["0 written, 1 DELETED", "skipped \"größe\"", "keep the file"] {
        assert!(plan.contains(part), "{plan}");
    }
    assert_eq!(apply(&demo, &file, &["--dry-run", "--independent"], 8)["deleted"], 2);
    let listed = skipped(&apply(&demo, &file, &[], 8));
    assert_eq!(listed, "doing changed, größe changed, left changed, todo linked, x changed");
    let reads = "LLEN todo; LRANGE doing 0 -1; XLEN x; HLEN größe";
    assert_eq!(run(&mut east, reads), "1; job2; 1; 1");
    for merged in [3, 0] {
        let result = apply(&demo, &file, &["--merge"], 8);
        assert_eq!([&result["merged"], &result["unchecked"]], [merged; 2]);
        assert_eq!(skipped(&result), "left changed");
        assert_eq!(run(&mut demo.redis("west", 0), reads), "0; job2 job1; 2; 2");
    }
    for merged in [1, 0] {
        assert_eq!(apply(&demo, &file, &["--merge", "--recreate"], 0)["merged"], merged);
        assert_eq!(run(&mut east, "SREM left a"), merged.to_string());
    }

    std::fs::write(&file, "").unwrap();
    assert!(output_text(&demo.tool(&words)).contains("is empty"));
    let record = json!({
        "namespace": "default", "key": "k", "timestamp": "5.0@1", "op": "put", "type": "string",
        "value": "v",
    });
    std::fs::write(&file, record.to_string()).unwrap();
    demo.ctl(&["cut", "east", "west"]);
    let result = apply(&demo, &file, &[], 1);
    assert_eq!((&result["applied"], &result["replicated"]), (&json!(1), &json!(false)));
    demo.ctl(&["kill", "east"]);
    demo.moves_home(&["failover", "--to", "west", "--force"]);
    assert_eq!(apply(&demo, &file, &[], 0)["applied"], 1);
    assert_eq!(run(&mut demo.redis("west", 0), "GET k"), "v");
    demo.stop();
}
