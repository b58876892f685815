//! Requests that wait behind a large command, and the clients that give them up.
//!
//! A large command that has lost its client holds its keys for 3 s, and for 3 s more with each copy
//! that follows. The scenarios use that to keep it in place for as long as they need.

use super::{call, fill};
use crate::harness::{
    Connection, Demo, Load, Node, Redis, Rounds, TIMEOUT, alone, ensure, eventually, light, metric,
};
use serde_json::{Value as Json, json};
use std::time::{Duration, Instant};

const MEMBERS: usize = 5_000;
const CLIENT_TIMEOUT: Duration = Duration::from_millis(150);
const RESEND_WINDOW: Duration = Duration::from_secs(3);
const STORE: &str = "ZUNIONSTORE {k}board 1 {k}board";
const ADD: &str = "ZINCRBY {k}board 1 ann";
const SCORE: &str = "ZSCORE {k}board ann";
const SCRIPT: &str = "EVAL \"return redis.call('zincrby', KEYS[1], 1, ARGV[1])\" 1 {k}board";

/// The node that leads the group of `{k}board`.
struct Leader {
    address: String,
    process: Json,
}

impl Leader {
    fn of(node: &Node) -> Leader {
        let process = json!({ "http": format!("127.0.0.1:{}", node.port + 2) });
        Leader { address: node.address.clone(), process }.filled()
    }

    fn filled(self) -> Leader {
        fill(&self.address, ("ZADD {k}board", "# m#"), MEMBERS, 1000);
        self
    }

    fn count(&self, name: &str) -> f64 {
        metric(&self.process, &format!("flotilla_large_write_{name}")).iter().sum()
    }

    /// Sends a request through an address, and returns once it waits at the leader.
    fn queue(&self, address: &str, lines: &str) -> Connection {
        let before = self.count("waits_total");
        let mut client = Connection::with_timeout(address, TIMEOUT * 4);
        client.send_line(lines);
        self.await_waits(before + 1.0);
        client
    }

    fn await_waits(&self, count: f64) {
        eventually("the request waits", || {
            let now = self.count("waits_total");
            ensure(now >= count, now)
        });
    }

    /// Runs `steps` while a large command holds its keys. Returns when that has ended.
    fn holding<T>(&self, large: &str, steps: impl FnOnce() -> T) -> T {
        let before = self.count("waits_total");
        abandon(&self.address, large);
        self.await_waits(before + 1.0);
        let mut result = None;
        let keep = |(), rounds: Rounds| {
            for _ in rounds {
                std::thread::sleep(RESEND_WINDOW / 6);
                abandon(&self.address, large);
            }
        };
        Load::during([()], keep, || result = Some(steps()));
        assert!(!call(&self.address, large).starts_with("UNKNOWN"));
        result.unwrap()
    }

    /// Sends a request that waits, and closes after a timeout.
    fn time_out(&self, address: &str, lines: &str) {
        let _client = self.queue(address, lines);
        std::thread::sleep(CLIENT_TIMEOUT);
    }
}

/// Sends a command and closes at once.
fn abandon(address: &str, line: &str) {
    Connection::new(address).send_line(line);
}

/// The reply to the last of some lines.
fn last_reply(client: &mut Connection, lines: &str) -> String {
    lines.lines().map(|_| client.frame()).last().unwrap()
}

/// One increment of a member as a command, a transaction and a script.
fn increments(member: &str) -> [String; 3] {
    let add = format!("ZINCRBY {{k}}board 1 {member}");
    [format!("{add}1"), format!("MULTI\r\n{add}2\r\nEXEC"), format!("{SCRIPT} {member}3")]
}

#[test]
fn a_write_that_is_identical_to_an_abandoned_one_counts() {
    let _machine = light();
    let node = Node::ready();
    let leader = Leader::of(&node);
    let address = &leader.address;
    fill(address, ("ZADD {k}board", "0 ann"), 1, 1);
    let score = || call(address, SCORE).parse::<usize>().unwrap();
    for is_read in [false, true] {
        let start = score();
        leader.holding(STORE, || leader.time_out(address, ADD));
        if is_read {
            eventually("the abandoned write runs", || ensure(score() > start, start));
        }
        let before = score();
        let reply = call(address, ADD).parse::<usize>().unwrap();
        assert!(reply > before && score() >= reply, "{before}, then {reply}");
    }
}

#[test]
fn a_large_command_runs_again_once_its_abandoned_copy_could_be_seen() {
    let _machine = light();
    let node = Node::with(&["--partitions", "1"]).ready();
    let leader = Leader::of(&node);
    let address = &leader.address;
    fill(address, ("SADD all", "#"), MEMBERS, 1000);
    assert_eq!(call(address, "SADD batch ann"), "1");
    fill(address, ("RPUSH list", "x"), 2 * MEMBERS, 1000);
    assert_eq!(call(address, "RPUSH list last"), (2 * MEMBERS + 1).to_string());
    for (large, write, reply, read, value) in [
        ("SUNIONSTORE all all batch", "SADD batch bob", MEMBERS + 2, "SISMEMBER all bob", "1"),
        ("LREM list 0 x", "RPUSH list x", 1, "LLEN list", "1"),
        ("ZREMRANGEBYRANK {k}board 0 -2", "ZADD {k}board -1 low", 1, "ZCARD {k}board", "1"),
    ] {
        drop(leader.queue(address, large));
        call(address, write);
        assert_eq!([call(address, large), call(address, read)], [&reply.to_string(), value]);
    }
}

#[test]
fn resent_commands_transactions_and_scripts_count_once_through_any_nodes() {
    let _machine = light();
    let demo = Demo::start(&["--datacenters", "east", "--partitions", "1"]);
    demo.wait_for_preferred_leaders();
    let at = demo.leader_of("east", "{k}board");
    let nodes = [0, 1, 2].map(|offset| super::address(&demo, (at + offset) % 3));
    let process = demo.cluster("east")["nodes"][at].clone();
    let leader = Leader { address: nodes[0].clone(), process }.filled();
    // The large command ends while `ann`'s client waits, and while `bob`'s backs off.
    let clients = leader.holding(STORE, || {
        for (address, member) in nodes.iter().flat_map(|it| [(it, "ann"), (it, "bob")]) {
            increments(member).iter().for_each(|lines| leader.time_out(address, lines));
        }
        let queue = |member| increments(member).map(|lines| leader.queue(&nodes[1], &lines));
        let clients = [queue("ann"), queue("bob")];
        std::thread::sleep(CLIENT_TIMEOUT);
        clients.into_iter().next().unwrap()
    });
    for lines in increments("bob") {
        assert_eq!(
            last_reply(Connection::new(&nodes[2]).send_line(&lines), &lines),
            "1",
            "{lines}"
        );
    }
    for (mut client, lines) in clients.into_iter().zip(increments("ann")) {
        assert_eq!(last_reply(&mut client, &lines), "1", "{lines}");
    }
    std::thread::sleep(RESEND_WINDOW);
    let scores = call(&nodes[0], "ZMSCORE {k}board ann1 ann2 ann3 bob1 bob2 bob3");
    assert_eq!(scores, "1 1 1 1 1 1");
    demo.stop();
}

#[test]
fn small_writes_of_clients_that_close_at_once_all_run_but_identical_large_ones_run_once() {
    let _machine = light();
    let node = Node::ready();
    let leader = Leader::of(&node);
    let address = &leader.address;
    fill(address, ("ZADD {k}board", "# n#"), 2 * MEMBERS, 1000);
    leader.holding(&format!("ZREMRANGEBYRANK {{k}}board 0 {}", MEMBERS - 1), || {
        let before = leader.count("waits_total");
        (0..20).for_each(|_| abandon(address, ADD));
        leader.await_waits(before + 20.0);
    });
    Redis::new(address).becomes(&["ZSCORE", "{k}board", "ann"], "20");
    assert_eq!(call(address, "ZCARD {k}board"), (2 * MEMBERS + 1).to_string());
}

#[test]
fn a_blocked_pop_and_a_read_of_several_keys_are_woken() {
    let _machine = light();
    let node = Node::ready();
    let leader = Leader::of(&node);
    let address = &leader.address;
    let mut clients = leader.holding(STORE, || {
        assert_eq!(call(address, "BZPOPMAX {k}board 0.2"), "nil");
        ["BZPOPMIN {k}board 0", "EXISTS {k}board {k}other"].map(|line| {
            let mut client = Connection::new(address);
            client.send_line(line);
            client
        })
    });
    assert_eq!(clients.each_mut().map(Connection::frame), ["{k}board m0 0", "1"]);
}

#[test]
fn both_regions_show_old_values_also_to_transactions_and_scripts_until_no_resend_can_come() {
    const READS: [&str; 3] = [
        "ZCARD {k}live",
        "MULTI\r\nZRANK {k}live old\r\nZCARD {k}live\r\nEXEC",
        "EVAL_RO \"return redis.call('zcard', KEYS[1])\" 1 {k}live",
    ];
    let _machine = light();
    let demo = Demo::start(&["--nodes", "1", "--partitions", "1", "--rtt", "2ms"]);
    let [east, west] = ["east", "west"].map(|name| demo.address(name, 0, "resp"));
    let process = demo.cluster("east")["nodes"][0].clone();
    let leader = Leader { address: east.clone(), process }.filled();
    fill(&east, ("ZADD {k}board", "# n#"), 3 * MEMBERS, 1000);
    assert_eq!(call(&east, "ZADD {k}live 0 old"), "1");
    Redis::new(&west).becomes(&["ZCARD", "{k}live"], "1");
    let mut renaming = leader.queue(&east, "RENAME {k}board {k}live");
    eventually("it is committed", || {
        ensure(leader.count("pieces_total{phase=\"installed\"}") > 0.0, "nothing is installed")
    });
    let closed = Instant::now();
    renaming.half_close();
    let mut clients = [&east, &west].map(|address| Connection::new(address));
    let mut old_reads = 0;
    while closed.elapsed() < RESEND_WINDOW {
        for (client, lines) in (0..2).flat_map(|client| READS.map(|lines| (client, lines))) {
            let reply = last_reply(clients[client].send_line(lines), lines);
            let is_old = ["1", "0 1"].contains(&reply.as_str());
            assert!(
                is_old || closed.elapsed() >= RESEND_WINDOW,
                "{lines} in region {client}: {reply}"
            );
            old_reads += usize::from(is_old);
        }
    }
    assert!(old_reads >= 2 * READS.len(), "a read has waited");
    assert_eq!(renaming.frame(), "OK");
    Redis::new(&west).becomes(&["ZCARD", "{k}live"], &(4 * MEMBERS).to_string());
    demo.stop();
}

/// The CPU time of all threads of a process.
fn cpu_time(pid: u64) -> Duration {
    let threads = std::fs::read_dir(format!("/proc/{pid}/task")).unwrap().flatten();
    let files = threads.filter_map(|it| std::fs::read_to_string(it.path().join("schedstat")).ok());
    Duration::from_nanos(
        files.map(|it| it.split(' ').next().unwrap().parse::<u64>().unwrap()).sum(),
    )
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn five_hundred_waiting_scripts_at_most_double_the_cpu_time_of_a_large_command() {
    const SCRIPTS: usize = 500;
    const ROUNDS: u32 = 5;
    let _machine = alone();
    let node = Node::ready();
    let leader = Leader::of(&node);
    fill(&leader.address, ("ZADD {k}board", "# n#"), 3 * MEMBERS, 1000);
    let mut clients = Vec::from_iter((0..SCRIPTS).map(|_| Connection::new(&leader.address)));
    let mut measure = |has_store: bool, scripts: usize| {
        let (before, waits) = (cpu_time(node.process.pid()), leader.count("waits_total"));
        let store =
            has_store.then(|| leader.queue(&leader.address, "ZUNIONSTORE {k}week 1 {k}board"));
        let script = format!("{SCRIPT} ann");
        for client in &mut clients[..scripts] {
            client.send_line(&script);
        }
        assert!(store.is_none_or(|mut store| store.frame().parse::<usize>().is_ok()));
        assert!(
            clients[..scripts].iter_mut().all(|client| client.frame().parse::<usize>().is_ok())
        );
        let used = cpu_time(node.process.pid()) - before;
        assert!(
            !has_store || leader.count("waits_total") > waits + scripts as f64,
            "not all waited"
        );
        used
    };
    measure(true, SCRIPTS);
    let [mut store, mut scripts, mut both] = [Duration::ZERO; 3];
    for _ in 0..ROUNDS {
        store += measure(true, 0) / ROUNDS;
        scripts += measure(false, SCRIPTS) / ROUNDS;
        both += measure(true, SCRIPTS) / ROUNDS;
    }
    println!("the store alone: {store:.0?}, the scripts alone: {scripts:.0?}, both: {both:.0?}");
    assert!(both <= 2 * store + scripts);
}
