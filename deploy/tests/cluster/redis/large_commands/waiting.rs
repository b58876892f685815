//! Requests that wait behind a large command, and the clients that give them up.
//!
//! A large command that has lost its client holds its keys for 3 s. A scenario that outlasts this
//! time has proved nothing, and is repeated.

use super::{call, fill};
use crate::forwarding::assign_home;
use crate::harness::{
    Connection, Demo, Node, Redis, TIMEOUT, alone, ensure, eventually, light, metric, words,
};
use serde_json::{Value as Json, json};
use std::time::{Duration, Instant};

const MEMBERS: usize = 5_000;
const ATTEMPTS: usize = 4;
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

    fn in_demo(demo: &Demo, node: usize) -> Leader {
        let process = demo.cluster("east")["nodes"][node].clone();
        Leader { address: super::address(demo, node), process }.filled()
    }

    /// Starts three nodes with one group. Also returns their numbers, the leader's first.
    fn with_followers() -> (Demo, Leader, [usize; 3]) {
        let demo = Demo::start(&["--datacenters", "east", "--partitions", "1"]);
        demo.wait_for_preferred_leaders();
        let at = demo.leader_of("east", "{k}board");
        let leader = Leader::in_demo(&demo, at);
        (demo, leader, [0, 1, 2].map(|offset| (at + offset) % 3))
    }

    fn filled(self) -> Leader {
        fill(&self.address, ("ZADD {k}board", "# m#"), MEMBERS, 1000);
        self
    }

    fn count(&self, name: &str) -> f64 {
        metric(&self.process, &format!("flotilla_large_write_{name}")).iter().sum()
    }

    /// Sends a large command, and returns once the leader has it.
    fn begin(&self, large: &str) -> Connection {
        let before = self.count("waits_total");
        let mut client = Connection::with_timeout(&self.address, TIMEOUT * 4);
        client.send_line(large);
        eventually("the command has begun", || ensure(self.count("waits_total") > before, before));
        client
    }

    /// Sends a large command, and closes one side of its connection once it is committed.
    fn lock(&self, large: &str) -> Option<(Connection, Hold<'_>)> {
        let pieces = |phase: &str| self.count(&format!("pieces_total{{phase=\"{phase}\"}}"));
        let before = pieces("installed");
        let client = self.begin(large);
        eventually("it is committed", || ensure(pieces("installed") > before, before));
        let hold = Hold { leader: self, until: Instant::now() + RESEND_WINDOW };
        client.half_close();
        // Its node must have had the time of two pieces to notice the close.
        (pieces("installed") + 2.0 < pieces("staged")).then_some((client, hold))
    }

    /// Abandons a large command, which then holds its keys.
    fn hold(&self, large: &str) -> Option<Hold<'_>> {
        let hold = Hold { leader: self, until: Instant::now() + RESEND_WINDOW };
        hold.await_waits(1, || drop(sent(&self.address, large)))?;
        Some(hold)
    }
}

/// Its methods return `None` once the keys may be free.
struct Hold<'a> {
    leader: &'a Leader,
    until: Instant,
}

impl Hold<'_> {
    fn lasts(&self) -> Option<()> {
        (Instant::now() < self.until).then_some(())
    }

    /// Calls `send`, and returns once so many more requests wait at the leader.
    fn await_waits<T>(&self, count: usize, send: impl FnOnce() -> T) -> Option<T> {
        let wanted = self.leader.count("waits_total") + count as f64;
        let sent = send();
        while self.leader.count("waits_total") < wanted {
            self.lasts()?;
        }
        self.lasts().map(|()| sent)
    }

    /// Sends each request on a connection of its own, whose client then waits for its timeout.
    fn queue(&self, address: &str, requests: &[String]) -> Option<Vec<Connection>> {
        let clients = self.await_waits(requests.len(), || {
            Vec::from_iter(requests.iter().map(|lines| sent(address, lines)))
        })?;
        std::thread::sleep(CLIENT_TIMEOUT);
        self.lasts().map(|()| clients)
    }
}

/// Runs a scenario, which returns `None` if it was too slow.
fn in_time(scenario: impl Fn() -> Option<()>) {
    let _machine = light();
    assert!((0..ATTEMPTS).any(|_| scenario().is_some()), "each attempt has outlasted the window");
}

fn sent(address: &str, lines: &str) -> Connection {
    let mut client = Connection::new(address);
    client.send_line(lines);
    client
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
    for awaits_abandoned in [false, true] {
        in_time(|| {
            let node = Node::ready();
            let leader = Leader::of(&node);
            let address = &leader.address;
            fill(address, ("ZADD {k}board", "0 ann"), 1, 1);
            let score = || call(address, SCORE).parse::<usize>().unwrap();
            leader.hold(STORE)?.queue(address, &[ADD.to_owned()])?;
            call(address, STORE);
            if awaits_abandoned {
                eventually("the abandoned write runs", || ensure(score() > 0, "0"));
            }
            let before = score();
            let reply = call(address, ADD).parse::<usize>().unwrap();
            assert!(reply > before && score() >= reply, "{before}, then {reply}");
            Some(())
        });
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
        drop(leader.begin(large));
        call(address, write);
        assert_eq!([call(address, large), call(address, read)], [&reply.to_string(), value]);
    }
}

#[test]
fn a_store_that_follows_an_unknown_outcome_and_a_write_to_its_source_runs() {
    const UNION: &str = "ZUNIONSTORE {k}board 2 {k}board {k}batch AGGREGATE MAX";
    let _machine = light();
    let demo = Demo::start(&["--datacenters", "east", "--nodes", "1", "--partitions", "1"]);
    let leader = Leader::in_demo(&demo, 0);
    demo.restart_with("east-n1", |config| {
        drop(config.insert("reply_deadline_ms".into(), 100.into()))
    });
    let mut client = demo.redis("east", 0);
    for member in ["ann", "bob"] {
        client.becomes(&["ZADD", "{k}batch", "1", member], "0");
        let before = leader.count("waits_total");
        eventually("the store has begun", || {
            let reply = call(&leader.address, UNION);
            ensure(!reply.starts_with("TRYAGAIN") && leader.count("waits_total") > before, reply)
        });
        client.becomes(&["ZSCORE", "{k}board", member], "1");
    }
    demo.stop();
}

#[test]
fn the_reply_deadline_drops_no_write_of_a_client_that_has_gone() {
    in_time(|| {
        let demo = Demo::start(&["--datacenters", "east", "--nodes", "1", "--partitions", "1"]);
        let leader = Leader::in_demo(&demo, 0);
        demo.restart_with("east-n1", |config| {
            config.insert(
                "reply_deadline_ms".into(),
                (RESEND_WINDOW.as_millis() as i64 - 500).into(),
            );
        });
        let mut client = demo.redis("east", 0);
        client.becomes(&["DEL", "{k}other"], "0");
        let hold = leader.hold(&format!("{STORE}\r\nZADD {{k}}board 1 after"))?;
        let requests = increments("ann");
        hold.await_waits(3, || requests.iter().for_each(|it| drop(sent(&leader.address, it))))?;
        hold.queue(&leader.address, &increments("bob"))?;
        // No deadline has come before the last close.
        (Instant::now() + RESEND_WINDOW / 2 < hold.until).then_some(())?;
        let members = ["after", "ann1", "ann2", "ann3", "bob1", "bob2", "bob3"];
        client.becomes(&[&["ZMSCORE", "{k}board"], &members[..]].concat(), "1 1 1 1 1 1 1");
        demo.stop();
        Some(())
    });
}

#[test]
fn resent_commands_transactions_and_scripts_count_once_through_any_nodes() {
    in_time(|| {
        let (demo, leader, nodes) = Leader::with_followers();
        let nodes = nodes.map(|node| super::address(&demo, node));
        let requests = [increments("ann"), increments("bob")].concat();
        let hold = leader.hold(STORE)?;
        hold.queue(&nodes[0], &requests)?;
        hold.queue(&nodes[1], &requests)?;
        let mut clients = hold.queue(&nodes[2], &requests)?;
        // The large command ends while `ann`'s clients wait, and while `bob`'s back off.
        let closed = Instant::now();
        clients.truncate(3);
        call(&nodes[0], STORE);
        clients.extend(requests[3..].iter().map(|lines| sent(&nodes[1], lines)));
        let replies = clients.iter_mut().zip(&requests).map(|(it, lines)| last_reply(it, lines));
        let replies = Vec::from_iter(replies).join(" ");
        let counted = if closed.elapsed() < RESEND_WINDOW { "1 1 1 1 1 1" } else { "1 1 1" };
        assert!(replies.starts_with(counted), "{replies}");
        // No abandoned copy is left to run after its window.
        std::thread::sleep(RESEND_WINDOW);
        let scores = call(&nodes[0], "ZMSCORE {k}board ann1 ann2 ann3 bob1 bob2 bob3");
        assert!(scores.starts_with(counted), "{scores}");
        demo.stop();
        Some(())
    });
}

#[test]
fn waiting_requests_follow_a_killed_leader_without_an_unknown_outcome() {
    in_time(|| {
        let (demo, leader, [at, follower, _]) = Leader::with_followers();
        let follower = super::address(&demo, follower);
        let requests = Vec::from_iter(["a", "b", "c"].into_iter().flat_map(increments));
        let hold = leader.hold(STORE)?;
        let mut clients = hold.queue(&follower, &requests)?;
        demo.ctl(&["kill", &format!("east-n{}", at + 1)]);
        hold.lasts()?;
        for (client, lines) in clients.iter_mut().zip(&requests) {
            assert_eq!(last_reply(client, lines), "1", "{lines}");
        }
        demo.stop();
        Some(())
    });
}

#[test]
fn small_writes_of_clients_that_close_at_once_all_run_but_identical_large_ones_run_once() {
    in_time(|| {
        let node = Node::ready();
        let leader = Leader::of(&node);
        let address = &leader.address;
        fill(address, ("ZADD {k}board", "# n#"), 2 * MEMBERS, 1000);
        let trim = format!("ZREMRANGEBYRANK {{k}}board 0 {}", MEMBERS - 1);
        let lines = [vec![trim.as_str()], vec![ADD; 20]].concat();
        let abandon = || lines.iter().for_each(|line| drop(sent(address, line)));
        leader.hold(&trim)?.await_waits(lines.len(), abandon)?;
        Redis::new(address).becomes(&["ZSCORE", "{k}board", "ann"], "20");
        assert_eq!(call(address, "ZCARD {k}board"), (2 * MEMBERS + 1).to_string());
        Some(())
    });
}

#[test]
fn a_blocked_pop_waits_within_its_timeout_and_is_woken() {
    in_time(|| {
        let node = Node::ready();
        let leader = Leader::of(&node);
        let hold = leader.hold(STORE)?;
        let timed_out = call(&leader.address, "BZPOPMAX {k}board 0.2");
        hold.lasts()?;
        assert_eq!(timed_out, "nil");
        assert_eq!(call(&leader.address, "BZPOPMIN {k}board 0"), "{k}board m0 0");
        Some(())
    });
}

#[test]
fn a_pop_and_a_read_at_a_follower_do_not_repeat_their_attempts() {
    /// Polling would make over ten attempts in this time.
    const WATCHED: Duration = Duration::from_millis(500);
    in_time(|| {
        let (demo, leader, [_, follower, _]) = Leader::with_followers();
        let process = demo.cluster("east")["nodes"][follower].clone();
        let attempts = || metric(&process, "flotilla_forwarded_total").iter().sum::<f64>();
        let reply_behind = |hold: Hold<'_>, line: &str| {
            let before = attempts();
            let mut client = sent(&super::address(&demo, follower), line);
            std::thread::sleep(WATCHED);
            let made = attempts() - before;
            hold.lasts()?;
            assert!(made <= 3.0, "{made} attempts at {line}");
            Some(client.frame())
        };
        assert_eq!(reply_behind(leader.hold(STORE)?, "BZPOPMIN {k}board 0")?, "{k}board m0 0");
        fill(&leader.address, ("ZADD {k}board", "# n#"), 3 * MEMBERS, 1000);
        let (_renaming, hold) = leader.lock("RENAME {k}board {k}live")?;
        assert_eq!(call(&leader.address, "SET {k}mark 1"), "OK", "now the lock is applied too");
        assert_eq!(reply_behind(hold, "EXISTS {k}board {k}other")?, "0");
        demo.stop();
        Some(())
    });
}

#[test]
fn the_deepest_reply_of_a_waiting_transaction_reaches_a_follower() {
    let nested = |depth: usize| {
        let script = format!(
            "local r = redis.call('zincrby', KEYS[1], 1, 'ann') \
             for _ = 1, {depth} do r = {{r}} end return r"
        );
        format!("TXN IF {{k}}board EXISTS THEN 4 EVAL \"{script}\" 1 {{k}}board")
    };
    in_time(|| {
        let (demo, leader, [_, follower, _]) = Leader::with_followers();
        let follower = super::address(&demo, follower);
        let mut clients = leader.hold(STORE)?.queue(&follower, &[nested(14)])?;
        assert_eq!(clients[0].frame(), "1 1");
        let deeper = call(&follower, &nested(15));
        assert!(deeper.contains("ERR"), "{deeper}");
        demo.stop();
        Some(())
    });
}

#[test]
fn a_replaced_request_ends_at_once_unless_others_follow_it() {
    in_time(|| {
        let node = Node::ready();
        let leader = Leader::of(&node);
        let [last, _, first] = increments("ann");
        let pipeline = format!("{first}\r\nZSCORE {{k}}board ann3");
        let hold = leader.hold(STORE)?;
        let mut replaced = hold.queue(&leader.address, &[last.clone(), pipeline])?;
        replaced.iter().for_each(Connection::half_close);
        let _resends = hold.queue(&leader.address, &[last, first])?;
        assert!(replaced[0].frame().starts_with("UNKNOWN"));
        hold.lasts()?;
        assert!(replaced[1].frame().starts_with("UNKNOWN"));
        assert_eq!(replaced[1].frame(), "1", "the read follows the write that replaced its own");
        Some(())
    });
}

#[test]
fn a_transaction_from_another_region_waits_at_its_home_and_counts_once() {
    in_time(|| {
        let demo = Demo::start(&words("--witness --nodes 1 --partitions 1 --rtt 2ms"));
        assign_home(&demo);
        let leader = Leader::in_demo(&demo, 0);
        // Such a home records the replies of forwarded writes, once its peer has seen it wait.
        demo.automate(&["--wait-regions", "1"]);
        demo.is_protected("east");
        let west = demo.address("west", 0, "forwarding");
        assert_eq!(call(&west, "SET {k}mark 1"), "OK");
        let [_, transaction, _] = increments("ann");
        let mut client = leader.hold(STORE)?.await_waits(1, || sent(&west, &transaction))?;
        assert_eq!(last_reply(&mut client, &transaction), "1");
        demo.stop();
        Some(())
    });
}

#[test]
fn both_regions_show_old_values_also_to_transactions_and_scripts_until_no_resend_can_come() {
    const READS: [&str; 3] = [
        "ZCARD {k}live",
        "MULTI\r\nZRANK {k}live old\r\nZCARD {k}live\r\nEXEC",
        "EVAL_RO \"return redis.call('zcard', KEYS[1])\" 1 {k}live",
    ];
    in_time(|| {
        let demo = Demo::start(&["--nodes", "1", "--partitions", "1", "--rtt", "2ms"]);
        let [east, west] = ["east", "west"].map(|name| demo.address(name, 0, "resp"));
        let leader = Leader::in_demo(&demo, 0);
        fill(&east, ("ZADD {k}board", "# n#"), 3 * MEMBERS, 1000);
        assert_eq!(call(&east, "ZADD {k}live 0 old"), "1");
        Redis::new(&west).becomes(&["ZCARD", "{k}live"], "1");
        let (mut renaming, hold) = leader.lock("RENAME {k}board {k}live")?;
        let mut old_reads = 0;
        for (address, lines) in
            [&east, &west].map(|it| READS.map(|lines| (it, lines))).concat().into_iter().cycle()
        {
            let reply = last_reply(&mut sent(address, lines), lines);
            if hold.lasts().is_none() {
                break;
            }
            assert!(["1", "0 1"].contains(&reply.as_str()), "{lines} at {address}: {reply}");
            old_reads += 1;
        }
        (old_reads >= 2 * READS.len()).then_some(())?;
        assert_eq!(call(&east, "EXISTS {k}board {k}other"), "0", "such a read waits");
        assert_eq!(renaming.frame(), "OK");
        Redis::new(&west).becomes(&["ZCARD", "{k}live"], &(4 * MEMBERS).to_string());
        demo.stop();
        Some(())
    });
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
        let store = has_store.then(|| leader.begin("ZUNIONSTORE {k}week 1 {k}board"));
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
    println!("the store alone: {store:.2?}, the scripts alone: {scripts:.2?}, both: {both:.2?}");
    assert!(both <= 2 * store + scripts);
}
