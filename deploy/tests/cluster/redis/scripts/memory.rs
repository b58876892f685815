//! The scripts of a node share one memory budget.

use crate::harness::{Connection, Node, Reply, busy};

fn peak_mib(redis: &mut Connection) -> u64 {
    let Reply::Text(_, info) = redis.ask(&["INFO", "memory"]) else { panic!("INFO is a string") };
    let info = String::from_utf8(info).unwrap();
    let bytes = info.lines().find_map(|line| line.strip_prefix("used_memory_peak:")).unwrap();
    bytes.trim().parse::<u64>().unwrap() >> 20
}

#[test]
fn runaway_scripts_in_many_databases_share_one_memory_budget() {
    let _machine = busy();
    let node = Node::with_one_group();
    let one = Reply::Line(b":1".to_vec());
    let connect = |database: u32| {
        let mut redis = Connection::open(node.port, 2);
        assert_eq!(redis.ask(&["SELECT", &database.to_string()]), Reply::Line(b"+OK".to_vec()));
        assert_eq!(redis.ask(&["EVAL", "return 1", "0"]), one);
        redis
    };
    let (mut other, mut callers) = (connect(0), (1..=12).map(connect).collect::<Vec<_>>());
    // No script is to give up waiting, however slow the machine is.
    other.ask(&["CONFIG", "SET", "lua-time-limit", "60000"]);
    let before = peak_mib(&mut other);
    let runaway = "local t={} for i=1,1e9 do t[i]=string.rep('x',1e6)..i end";
    callers.iter_mut().for_each(|caller| caller.send(&["EVAL", runaway, "0"]));
    for caller in &mut callers {
        assert_eq!(other.ask(&["EVAL", "return 1", "0"]), one);
        let reply = caller.reply().shown();
        assert!(reply.contains("memory limit of 128 MiB"), "{reply}");
    }
    // Twelve full heaps are 1,536 MiB.
    let peak = peak_mib(&mut other);
    println!("peak memory: {before} MiB before, {peak} MiB after");
    assert!(peak < before + 512, "from {before} to {peak} MiB");
}
