//! Clients find the node that takes their writes: Sentinel, roles and the check for "writable".

use crate::frameworks::Program;
use crate::harness::{Demo, Process, Redis, busy, eventually, free_ports, light, show};
use crate::standalone::Standalone;
use flotilla_base::clock::wall_ms;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;

const WRITABLE: &str = "/available?writable=1";
const FIND: [&str; 3] = ["SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster"];

/// The plain ports of a cluster.
fn addresses(demo: &Demo, cluster: &str) -> Vec<String> {
    let nodes = demo.cluster(cluster)["nodes"].as_array().expect("nodes").clone();
    nodes.iter().map(|node| node["resp"].as_str().expect("an address").to_owned()).collect()
}

/// A connection that shows when it is closed, and is never replaced.
struct Raw(TcpStream);

impl Raw {
    fn after(address: &str, request: &str, reply: &str) -> Raw {
        let mut raw = Raw(TcpStream::connect(address).unwrap());
        raw.0.set_read_timeout(Some(crate::harness::PATIENCE)).unwrap();
        raw.send(request).reads(reply);
        raw
    }

    fn send(&mut self, request: &str) -> &mut Raw {
        self.0.write_all(format!("{request}\r\n").as_bytes()).unwrap();
        self
    }

    fn reads(&mut self, words: &str) {
        let (mut text, mut byte) = (String::new(), [0]);
        while !text.ends_with(words) {
            self.0.read_exact(&mut byte).unwrap_or_else(|e| panic!("no {words} in {text}: {e}"));
            text.push(byte[0].into());
        }
    }

    /// What arrives until the server closes the connection.
    fn rest(&mut self) -> String {
        let mut text = String::new();
        self.0.read_to_string(&mut text).expect("the connection is closed");
        text
    }
}

#[test]
fn a_standalone_node_names_itself_to_those_who_may_use_the_namespace() {
    let _machine = light();
    let temp = tempfile::tempdir().unwrap();
    let node = Standalone::start(&temp.path().join("data"), &temp.path().join("log"));
    let (address, own) = (format!("127.0.0.1:{}", node.port), format!("127.0.0.1 {}", node.port));
    let mut redis = Redis::new(&address);
    redis.becomes(&FIND, &own);
    for (name, found) in [("default", &own[..]), ("0", &own), ("15", &own), ("absent", "nil")] {
        assert_eq!(redis.call(&[FIND[0], FIND[1], name]), found, "{name}");
    }
    assert!(redis.call(&["SENTINEL", "MASTERS"]).starts_with("name mymaster ip 127.0.0.1 port"));
    assert_eq!(redis.call(&["SENTINEL", "SENTINELS", "mymaster"]), "");
    for (words, error) in [
        (&["SENTINEL", "REPLICAS", "absent"][..], "No such master"),
        (&["SENTINEL", "MASTER"], "wrong number of arguments"),
        (&["SENTINEL", "FAILOVER", "mymaster"], "unknown subcommand"),
    ] {
        assert!(redis.try_call(words).unwrap_err().contains(error), "{words:?}");
    }

    redis.call(&["ACL", "SETUSER", "app", "on", ">pw", "+@connection", "namespaces=3"]);
    redis.call(&["ACL", "SETUSER", "default", ">secret"]);
    let mut app = Redis::new(&address);
    assert!(app.try_call(&FIND).unwrap_err().starts_with("NOAUTH"));
    app.call(&["AUTH", "app", "pw"]);
    assert_eq!(app.call(&[FIND[0], FIND[1], "3"]), own);
    assert_eq!(app.call(&[FIND[0], FIND[1], "4"]), "nil");
}

#[test]
fn discovery_roles_and_checks_follow_the_home_and_its_writers_are_closed() {
    let _machine = light();
    let demo = Demo::start_colocated(&["--rtt", "10ms", "--nodes", "1"]);
    let [east, west] = ["east", "west"].map(|cluster| addresses(&demo, cluster).remove(0));
    let [at_east, at_west] = [&east, &west].map(|address| address.replace(':', " "));
    let (mut ask_east, mut ask_west) = (Redis::new(&east), Redis::new(&west));
    ask_west.becomes(&FIND, &at_west);

    let mut subscriber = Raw::after(&west, "SUBSCRIBE +switch-master", ":1\r\n");
    demo.moves_home(&["namespace", "home", "default", "east"]);
    // Switches are sampled, so a move there and back between two samples would publish nothing.
    subscriber.reads(&format!("mymaster {at_west} {at_east}\r\n"));
    ask_west.becomes(&FIND, &at_east);
    ask_east.becomes(&FIND, &at_east);
    assert!(ask_west.call(&["ROLE"]).starts_with(&format!("slave {at_east} connected")));
    assert!(ask_west.call(&["INFO", "replication"]).contains("role:slave"));
    assert!(ask_west.call(&["HELLO"]).contains("role replica"));
    assert!(ask_west.call(&["SENTINEL", "REPLICAS", "mymaster"]).contains(&west));
    assert!(ask_east.call(&["ROLE"]).starts_with("master"));
    assert_eq!(ask_west.call(&[FIND[0], FIND[1], "1"]), at_west, "database 1 has no home");
    demo.route_answers("east", WRITABLE, 200, "");
    demo.route_answers("west", WRITABLE, 503, "its home is `east`");
    demo.route_answers("west", "/available?writable=1&namespace=1", 200, "");
    demo.route_answers("west", "/available?writable=yes", 400, "writable");
    let database = format!("/v1/bdbs/{}/availability?extend_check=lag", demo.cluster("west")["id"]);
    demo.route_answers("west", &database, 503, "its home is `east`");
    demo.route_answers("west", &format!("{database}&writable=0"), 200, "");

    let mut writer = Raw::after(&east, "SET k v", "+OK\r\n");
    let mut blocked = Raw::after(&east, "PING\r\nBLPOP q 0", "+PONG\r\n");
    let mut idle = Raw::after(&east, "GET k", "v\r\n");
    let mut other = Raw::after(&east, "SELECT 1\r\nINCR n", ":1\r\n");
    demo.moves_home(&["switchover", "--to", "west"]);
    subscriber.reads(&format!("mymaster {at_east} {at_west}\r\n"));
    assert_eq!(writer.rest(), "");
    assert!(blocked.rest().starts_with("-READONLY"));
    idle.send("GET k").reads("v\r\n");
    assert!(idle.send("SET k w").rest().starts_with("-READONLY"));
    other.send("INCR n").reads(":2\r\n");
    Raw::after(&east, "SET k w", "write there\r\n").send("GET k").reads("v\r\n");
    ask_east.becomes(&FIND, &at_west);
    demo.route_answers("west", &database, 200, "");

    demo.ctl(&["kill", "west"]);
    ask_east.becomes(&FIND, "nil");
    assert!(!ask_east.call(&["SENTINEL", "MASTERS"]).contains("mymaster"));
    assert!(ask_east.call(&["ROLE"]).starts_with("slave ? 0 connect "));
}

/// Starts HAProxy with the manual's file, in which only the addresses are replaced.
fn start_haproxy(demo: &Demo, dir: &Path) -> (Process, String) {
    let manual = std::fs::read_to_string("../docs/develop/regions.md").unwrap();
    let section = manual.split_once("### HAProxy").expect("the section").1;
    let mut file = section.split("```").nth(1).unwrap().trim_start_matches("text").to_owned();
    for (cluster, network) in [("east", 1), ("west", 2)] {
        for (at, node) in demo.cluster(cluster)["nodes"].as_array().unwrap().iter().enumerate() {
            let [resp, http] = ["resp", "http"].map(|port| node[port].as_str().unwrap());
            let server = format!("{resp} port {}", http.rsplit(':').next().unwrap());
            file = file.replace(&format!("10.{network}.0.{}:6379", at + 1), &server);
        }
    }
    let port = free_ports(2);
    for (shown, port) in [(6379, port), (6380, port + 1)] {
        file = file.replace(&format!("bind :{shown}\n"), &format!("bind 127.0.0.1:{port}\n"));
    }
    let mut words = file.split_whitespace().filter(|word| word.contains(':'));
    assert!(words.all(|word| word.starts_with("127.0.0.1:")), "an address is left in {file}");
    let path = dir.join("haproxy.cfg");
    std::fs::write(&path, file).unwrap();
    let (args, log) = (["-db", "-f", path.to_str().unwrap()], dir.join("haproxy.log"));
    let haproxy = Process::start_program(Path::new("/usr/sbin/haproxy"), &args, &log);
    (haproxy, format!("127.0.0.1:{port}"))
}

/// Applications that each write the time to their key `time:NAME`, and are never restarted.
struct Applications {
    programs: Vec<(&'static str, Program)>,
    multidb: Process,
    _haproxy: Process,
}

impl Applications {
    fn start(demo: &Demo, dir: &Path) -> Applications {
        let sentinels = [addresses(demo, "east"), addresses(demo, "west")].concat().join(",");
        let (haproxy, proxy) = start_haproxy(demo, dir);
        let programs = [
            ("redis-py", ("python3", "sentinel_redis_py.py"), ("SENTINELS", &sentinels)),
            ("bullmq", ("node", "sentinel_bullmq.js"), ("SENTINELS", &sentinels)),
            ("sidekiq", ("ruby", "sentinel_sidekiq.rb"), ("SENTINELS", &sentinels)),
            ("haproxy", ("python3", "sentinel_redis_py.py"), ("PROXY", &proxy)),
        ];
        let start =
            |(name, program, env)| (name, Program::with_env(program, &[env], dir.join(name)));
        let multidb = demo.start_multidb_client(&dir.join("multidb"));
        Applications { programs: programs.map(start).into(), multidb, _haproxy: haproxy }
    }

    /// Waits until each has written a time after `since_ms` in `home`, and prints how long it took.
    fn write_again(&self, demo: &Demo, home: &str, event: &str, since_ms: u64) {
        let mut nodes: Vec<Redis> = addresses(demo, home).iter().map(|at| Redis::new(at)).collect();
        let (mut waiting, done_ms) = (Vec::from_iter(&self.programs), wall_ms());
        eventually(&format!("all write in {home} after {event}"), || {
            waiting.retain(|(name, _)| {
                let get = ["GET", &format!("time:{name}")];
                let time = nodes.iter_mut().find_map(|node| node.try_call(&get).ok());
                let has_written = time.and_then(|it| show(&it).parse().ok()) > Some(done_ms);
                if has_written {
                    println!("{event}: {name} writes after {} ms", wall_ms() - since_ms);
                }
                !has_written
            });
            waiting.first().map_or(Ok(()), |(name, it)| Err(format!("{name}: {}", it.output())))
        });
    }

    /// Makes a change, after which `home` takes the writes.
    fn survive(&self, demo: &Demo, home: &str, event: &str, change: impl FnOnce()) {
        let began_ms = wall_ms();
        change();
        println!("{event}: done after {} ms", wall_ms() - began_ms);
        self.write_again(demo, home, event, began_ms);
        eventually(&format!("the multi-database client is in {home} after {event}"), || {
            let output = self.multidb.output();
            let last = output.lines().rfind(|line| ["east", "west"].contains(line));
            if last == Some(home) { Ok(()) } else { Err(output) }
        });
    }
}

/// Kills the node that discovery names in the home, and restarts it once all write again.
fn lose_the_master(demo: &Demo, applications: &Applications, home: &str) {
    let master = demo.redis(home, 0).call(&FIND).replace(' ', ":");
    let index = addresses(demo, home).iter().position(|at| *at == master).expect("a local node");
    let name = demo.cluster(home)["nodes"][index]["name"].as_str().unwrap().to_owned();
    let began_ms = wall_ms();
    demo.ctl(&["kill", &name]);
    applications.write_again(demo, home, "a node's death", began_ms);
    demo.ctl(&["restart", &name]);
    demo.does(&["status", "--wait", "--timeout", "60s"]);
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn applications_keep_writing_through_the_loss_of_a_node_a_switchover_and_the_loss_of_a_region() {
    let _machine = busy();
    let temp = tempfile::tempdir().unwrap();
    let demo = Demo::start(&["--witness", "--partitions", "1"]);
    for cluster in ["east", "west"] {
        demo.does(&["namespace", "colocate", "default", "--cluster", cluster]);
    }
    let run = |words: &[&str]| drop(demo.moves_home(words));
    demo.automate(&["--wait-regions", "1"]);
    let applications = Applications::start(&demo, temp.path());
    applications.survive(&demo, "east", "the start", || {});
    lose_the_master(&demo, &applications, "east");
    applications.survive(&demo, "west", "a switchover", || run(&["switchover", "--to", "west"]));
    applications.survive(&demo, "east", "a region's death", || {
        demo.is_protected("west");
        demo.ctl(&["kill", "west"]);
    });
    applications.survive(&demo, "east", "its return", || {
        demo.ctl(&["restart", "west"]);
        demo.is_protected("east");
        demo.does(&["status", "--wait", "--timeout", "90s"]);
    });
    applications.survive(&demo, "west", "the way back", || run(&["switchover", "--to", "west"]));
    drop(applications);
    demo.verify_equal();
    demo.stop();
}
