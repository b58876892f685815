//! Limits on memory, open files and time hold against real processes.

use crate::harness::{
    Demo, Node, Process, Redis, TIMEOUT, alone, busy, eventually, light, metric, peak_mib,
    proc_number, show, signal,
};
use flotilla_chaos::resp::{Client, Value, encode};
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

const FOUR_GROUPS: &[&str] = &["--partitions", "4"];
const MIB: usize = 1 << 20;
const TOO_LARGE: &str = "ERR the reply is larger than 48 MiB";

/// A script for `sh -c` that runs its arguments under the limits that `ulimit` sets.
fn limited(ulimit: &str) -> String {
    format!("{ulimit} && exec \"$0\" \"$@\"")
}

fn soft_file_limit(pid: u64) -> usize {
    proc_number(pid, "limits", "Max open files")
}

/// Sends commands, given as lines, all at once on a new connection.
fn pipeline(address: &str, lines: &[impl AsRef<str>]) -> Vec<Value> {
    let commands: Vec<Vec<&str>> =
        lines.iter().map(|line| line.as_ref().split(' ').collect()).collect();
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    let replies = async { Client::connect(address, TIMEOUT).await?.pipeline(&commands).await };
    runtime.block_on(replies).expect("replies")
}

fn address(node: &serde_json::Value, port: &str) -> String {
    node[port].as_str().expect("an address").to_owned()
}

/// Restarts every node of `east` with an edited configuration.
fn reconfigure(demo: &Demo, edit: impl Fn(&mut toml::Table)) -> Vec<serde_json::Value> {
    let nodes = || demo.cluster("east")["nodes"].as_array().expect("nodes").clone();
    for node in nodes() {
        let name = node["name"].as_str().expect("a name");
        demo.restart_with(name, &edit);
    }
    for node in nodes() {
        Redis::new(&address(&node, "resp")).becomes(&["DBSIZE"], "0");
    }
    nodes()
}

#[test]
fn replies_beyond_the_limit_are_refused_before_they_take_memory() {
    let _machine = light();
    let node = Node::with(FOUR_GROUPS).ready();
    let (mut redis, value) = (Redis::new(&node.address), "v".repeat(MIB));
    // These four keys are in four groups.
    for key in ["a", "b", "c", "d"] {
        redis.call(&["SET", key, &value]);
    }
    redis.call(&["HSET", "h", "f", &value]);
    for _ in 0..50 {
        redis.call(&["RPUSH", "list", &value]);
    }
    let before = peak_mib(node.process.pid());
    let hmget = format!("HMGET h{}", " f".repeat(1000));
    let split_mget = format!("MGET{}", " a b c d".repeat(40));
    for line in [&hmget, &split_mget, "HRANDFIELD h -1000 WITHVALUES", "LPOP list 50"] {
        // Alone, among reads, and among writes.
        for lines in [&[line][..], &[line, "LLEN list"], &[line, "INCR n"]] {
            let replies = pipeline(&node.address, lines);
            assert!(
                show(&replies[0]).starts_with(TOO_LARGE),
                "{line:.20}: {:.99}",
                show(&replies[0])
            );
            assert!(replies[1..].iter().all(|reply| matches!(reply, Value::Int(_))), "{line:.20}");
        }
    }
    let transaction = [&["MULTI", "SET {a}new 1"][..], &["GET a"; 500], &["EXEC"]].concat();
    let reply = show(pipeline(&node.address, &transaction).last().unwrap());
    assert!(reply.starts_with("ERR not executed") && reply.contains("48 MiB"), "{reply:.99}");
    assert_eq!([redis.call(&["EXISTS", "{a}new"]), redis.call(&["LLEN", "list"])], ["0", "50"]);
    let slices = pipeline(&node.address, &["GETRANGE a 0 0"; 1000]);
    assert!(slices.iter().all(|reply| show(reply) == "v"));
    let grown = peak_mib(node.process.pid()).saturating_sub(before);
    assert!(grown < 300, "the node grew by {grown} MiB");
}

/// `clients` connections each ask for a value of `value_mib` eight times and read nothing.
fn flood_with_unread_replies(clients: usize, value_mib: usize, budget_mib: usize) {
    // With four nodes, each lacks a replica of some group.
    let demo = Demo::start(&["--datacenters", "east", "--nodes", "4"]);
    let nodes = reconfigure(&demo, |config| {
        let limit = ("clients_memory_max".to_owned(), ((budget_mib * MIB) as i64).into());
        config.insert("limits".to_owned(), toml::Table::from_iter([limit]).into());
    });
    let (target, mut redis) = (address(&nodes[0], "resp"), demo.redis("east", 0));
    let forwarded = || metric(&nodes[0], "flotilla_forwarded_total").iter().sum::<f64>();
    let value = "v".repeat(value_mib * MIB);
    for is_forwarded in [false, true] {
        let mut keys = (0..200).map(|number| format!("{is_forwarded}{number}"));
        let found = keys.find(|key| {
            let before = forwarded();
            (0..5).for_each(|_| drop(redis.try_call(&["GET", key])));
            (forwarded() - before >= 5.0) == is_forwarded
        });
        let key = found.expect("a key of such a group");
        redis.accepts(&["SET", &key, &value], &["clients_memory_max"]);
        let gets = vec![format!("GET {key}"); 3];
        eventually("a client that reads gets its whole pipeline", || {
            let replies = pipeline(&target, &gets);
            let other = replies.iter().map(show).find(|reply| *reply != value);
            other.map_or(Ok(()), Err)
        });
        let peaks = || nodes.iter().map(|node| peak_mib(node["pid"].as_u64().unwrap()));
        let before: Vec<usize> = peaks().collect();
        let mut request = Vec::new();
        (0..8).for_each(|_| encode(&["GET", &key], &mut request));
        let connect = |_| TcpStream::connect(&target).unwrap();
        let mut stalled: Vec<TcpStream> = (0..clients).map(connect).collect();
        stalled.iter_mut().for_each(|client| client.write_all(&request).unwrap());
        let mut most = 0;
        eventually("the budget fills", || {
            // This queues behind each client's first read, which takes seconds of CPU in all.
            let info = show(&redis.try_call(&["INFO", "memory"])?);
            let held = info.lines().find_map(|line| line.strip_prefix("mem_clients_normal:"));
            most = most.max(held.unwrap().trim().parse::<usize>().unwrap() / MIB);
            (most > budget_mib / 2).then_some(()).ok_or(format!("{most} MiB for {key}"))
        });
        assert!(most <= budget_mib, "{most} MiB are charged");
        let small = format!("{{{key}}}small");
        for round in (0..20).map(|round| round.to_string()) {
            assert_eq!(redis.call(&["SET", &small, &round]), "OK");
            assert_eq!(redis.call(&["GET", &small]), round);
        }
        let large = eventually("a large value is served", || redis.try_call(&["GET", &key]));
        assert!(show(&large) == value);
        for (before, after) in before.into_iter().zip(peaks()) {
            // The margin is for caches and for the replies that threads are building.
            assert!(after < before + budget_mib + 250, "a node grew from {before} to {after} MiB");
        }
    }
    demo.stop();
}

#[test]
fn reads_after_pipelined_transactions_wait_for_memory() {
    let _machine = light();
    let demo = Demo::start(&["--datacenters", "east", "--nodes", "1", "--partitions", "1"]);
    let nodes = reconfigure(&demo, |config| {
        let limit = ("clients_memory_max".to_owned(), (32 * MIB as i64).into());
        config.insert("limits".to_owned(), toml::Table::from_iter([limit]).into());
    });
    let value = "v".repeat(3 * MIB);
    demo.redis("east", 0).accepts(&["SET", "large", &value], &[]);
    // Together the replies exceed the memory.
    let commands = [["MULTI", "INCR n", "EXEC"].repeat(2), vec!["GET large"; 12]].concat();
    for reply in pipeline(&address(&nodes[0], "resp"), &commands)[6..].iter().map(show) {
        assert!(reply == value, "{reply:.99}");
    }
    demo.stop();
}

#[test]
fn clients_that_never_read_stay_within_their_memory_and_others_are_served() {
    let _machine = busy();
    flood_with_unread_replies(40, 8, 128);
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_hundred_clients_that_never_read_the_largest_values_stay_within_a_gibibyte() {
    let _machine = alone();
    flood_with_unread_replies(100, 16, 1024);
}

#[test]
fn a_node_raises_its_open_file_limit_and_refuses_clients_beyond_it() {
    use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
    let _machine = light();
    let maximum = getrlimit(Resource::Nofile).maximum;
    setrlimit(Resource::Nofile, Rlimit { current: maximum, maximum }).unwrap();
    let script = limited("ulimit -Sn 256 && ulimit -Hn 1024");
    let node = Node::with(FOUR_GROUPS).under(&["sh", "-c", &script]).ready();
    assert_eq!(soft_file_limit(node.process.pid()), 1024);
    let mut redis = Redis::new(&node.address);
    assert_eq!(redis.call(&["CONFIG", "GET", "maxclients"]), "maxclients 400");
    let idle: Vec<TcpStream> =
        (0..1050).map(|_| TcpStream::connect(&node.address).unwrap()).collect();
    for client in &idle[400..] {
        let mut line = String::new();
        client.set_read_timeout(Some(TIMEOUT)).unwrap();
        BufReader::new(client).read_line(&mut line).unwrap();
        assert_eq!(line, "-ERR max number of clients reached\r\n");
    }
    // Several write buffers, so that RocksDB must create files.
    let value = "v".repeat(MIB);
    for key in (0..29).map(|key| key.to_string()) {
        assert_eq!(redis.call(&["SET", &key, &value]), "OK");
    }
    let data = node.dir.path().join("data/data");
    eventually("RocksDB flushes", || {
        let mut files = std::fs::read_dir(&data).unwrap().flatten();
        let flushed = files.any(|file| file.path().extension().is_some_and(|end| end == "sst"));
        flushed.then_some(()).ok_or("no data file".to_owned())
    });
    assert_eq!(redis.call(&["DBSIZE"]), "29");
    let options = std::fs::read_to_string(data.join("LOG")).unwrap();
    assert!(options.contains("max_open_files: 160"), "RocksDB has its share");
}

#[test]
fn pd_and_the_syncer_raise_their_open_file_limit() {
    let _machine = light();
    let demo = Demo::start(&["--nodes", "1"]);
    let cluster = demo.cluster("east");
    for (server, kind) in [("syncer", "syncers"), ("pd", "pd")] {
        let name = cluster[kind][0]["name"].as_str().expect("a name");
        demo.ctl(&["kill", name]);
        let config = demo.config(name).display().to_string();
        let ulimit = "ulimit -Sn 256 && ulimit -Hn 2000";
        let log = tempfile::NamedTempFile::new().unwrap();
        let process = Process::start_under(
            &["sh", "-c", &limited(ulimit)],
            &[server, "--config", &config],
            log.path(),
        );
        eventually("the limit is raised", || match soft_file_limit(process.pid()) {
            2000 => Ok(()),
            other => Err(other.to_string()),
        });
    }
    demo.stop();
}

/// Stopping the process stands for a machine that is too busy to run it.
#[test]
fn a_leader_that_takes_long_over_a_large_write_is_waited_for() {
    let _machine = alone();
    let node = Node::with(FOUR_GROUPS).ready();
    let sadd: String = (0..100_000).map(|member| format!(" {member}")).collect();
    let geoadd: String = (0..30_000).map(|member| format!(" 1 {} {member}", member % 80)).collect();
    let lines = [format!("SADD a{sadd}"), format!("GEOADD b{geoadd}")];
    std::thread::scope(|scope| {
        let writers =
            lines.each_ref().map(|line| scope.spawn(|| pipeline(&node.address, &[&**line])));
        let mut redis = Redis::new(&node.address);
        eventually("the writes have begun", || {
            let clients = redis.call(&["CLIENT", "LIST"]);
            let begun = clients.contains("cmd=sadd") || writers[0].is_finished();
            begun.then_some(()).ok_or(clients)
        });
        signal("-STOP", node.process.pid());
        std::thread::sleep(Duration::from_millis(5500));
        signal("-CONT", node.process.pid());
        assert_eq!(writers.map(|writer| show(&writer.join().unwrap()[0])), ["100000", "30000"]);
    });
}

#[test]
fn with_paused_followers_every_command_is_answered_by_the_reply_deadline() {
    const CLIENT_TIMEOUT: Duration = Duration::from_secs(2);
    let _machine = alone();
    let demo = Demo::start(&["--datacenters", "east"]);
    let nodes = reconfigure(&demo, |config| {
        config.insert("reply_deadline_ms".to_owned(), 1000.into());
    });
    // Only the leader accepts a write on its cluster port.
    let leads = |node: &&serde_json::Value| {
        Redis::new(&address(node, "cluster_resp")).try_call(&["SET", "n", "0"]).is_ok()
    };
    let leader = eventually("a node leads", || nodes.iter().find(leads).ok_or("none".to_owned()));
    let signal_followers = |name: &str| {
        let followers = nodes.iter().filter(|node| *node != leader);
        followers.for_each(|node| signal(name, node["pid"].as_u64().unwrap()));
    };
    signal_followers("-STOP");
    // Some of these keys are led by a paused node, so their commands are forwarded.
    let spread: Vec<String> = (0..100).map(|key| format!("INCR key{key}")).collect();
    let spread: Vec<&str> = spread.iter().map(String::as_str).collect();
    let requests = [&["INCR n"][..], &["MULTI", "INCR n", "EXEC"], &spread, &["GET n"]];
    let target = address(leader, "resp");
    let timed = |lines: &[&str]| {
        let began = Instant::now();
        (pipeline(&target, lines), began.elapsed())
    };
    let answers = std::thread::scope(|scope| {
        requests.map(|lines| scope.spawn(move || timed(lines))).map(|one| one.join())
    });
    signal_followers("-CONT");
    let answers = answers.map(|answer| answer.expect("it is answered"));
    let slowest = answers.iter().map(|(_, took)| *took).max().unwrap();
    assert!(slowest < CLIENT_TIMEOUT, "an answer took {slowest:?}");
    let [incr, exec, spread, get] = answers.map(|(replies, _)| replies);
    assert!(!show(&get[0]).starts_with("UNKNOWN"), "a read has no outcome to be unknown");
    let mut redis = Redis::new(&target);
    let mut check = |key: &str, replies: &[&Value]| {
        let count = |prefix| replies.iter().filter(|reply| show(reply).starts_with(prefix)).count();
        assert_eq!(count("UNKNOWN ") + count("TRYAGAIN "), replies.len(), "{key}: {replies:?}");
        let value = redis.accepts(&["INCRBY", key, "0"], &[]);
        assert!(value.parse::<usize>().unwrap() <= count("UNKNOWN "), "{key}: {replies:?}");
    };
    check("n", &[&incr[0], &exec[2]]);
    spread.iter().enumerate().for_each(|(key, reply)| check(&format!("key{key}"), &[reply]));
    demo.stop();
}
