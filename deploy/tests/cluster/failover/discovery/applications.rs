//! Real clients follow the home, side by side. Their programs are `tests/frameworks/sentinel_*`.

use super::{FIND, addresses, user};
use crate::harness::{Demo, Process, Redis, alone, busy, eventually, free_ports, show};
use crate::redis::frameworks::Program;
use flotilla_base::clock::wall_ms;
use std::path::Path;
use std::time::Duration;

/// An interpreter with its file, and the names of the clients in that program.
type Script = ((&'static str, &'static str), &'static [&'static str]);

/// These need no Sentinel port.
const WRITERS: [Script; 3] = [
    (("python3", "sentinel_redis_py.py"), &["redis-py"]),
    (("node", "sentinel_bullmq.js"), &["bullmq"]),
    (("ruby", "sentinel_sidekiq.rb"), &["sidekiq"]),
];
const READERS_AND_SUBSCRIBERS: [Script; 6] = [
    (("python3", "sentinel_celery.py"), &["celery"]),
    (("python3", "sentinel_django.py"), &["django-redis"]),
    (("python3", "sentinel_subscriber.py"), &["redis-py-subscriber"]),
    (("node", "sentinel_subscriber.js"), &["ioredis-subscriber", "ioredis-passive-subscriber"]),
    (("node", "sentinel_node_redis.js"), &["node-redis", "node-redis-subscriber"]),
    (("php", "sentinel_predis.php"), &["predis"]),
];
/// These stay subscribed to a frozen server until it thaws, with Redis and its Sentinels too.
const WAIT_FOR_THAW: [&str; 3] = ["celery", "redis-py-subscriber", "ioredis-passive-subscriber"];
/// Subscribers write once for each message, and a write can take a round trip between regions.
const PUBLISH_INTERVAL: Duration = Duration::from_millis(250);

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
    let haproxy = Process::start_program(Path::new("haproxy"), &args, &log);
    (haproxy, format!("127.0.0.1:{port}"))
}

/// Clients that each write the time to their key `time:NAME`, and are never restarted. Subscribers
/// get that time from the channel `time`.
struct Applications {
    programs: Vec<(&'static [&'static str], Program)>,
    multidb: Option<Process>,
}

impl Applications {
    fn start(scripts: &[Script], sentinels: &[String], dir: &Path) -> Applications {
        let sentinels = sentinels.join(",");
        let start = |&(program, names): &Script| {
            (names, Program::with_env(program, &[("SENTINELS", &sentinels)], dir.join(names[0])))
        };
        Applications { programs: scripts.iter().map(start).collect(), multidb: None }
    }

    fn output(&self, name: &str) -> String {
        let found = self.programs.iter().find(|(names, _)| names.contains(&name));
        found.expect("a client's name").1.output()
    }

    /// Waits until each client that is not `excused` has written a new time in `home`, and prints
    /// how long after `since_ms` that was.
    fn write_again(&self, demo: &Demo, home: &str, event: &str, since_ms: u64, excused: &[&str]) {
        let mut nodes: Vec<Redis> = addresses(demo, home).iter().map(|at| Redis::new(at)).collect();
        let mut call = |words: &[&str]| nodes.iter_mut().find_map(|node| node.try_call(words).ok());
        let names = self.programs.iter().flat_map(|(names, _)| names.iter().copied());
        let mut waiting: Vec<&str> = names.filter(|name| !excused.contains(name)).collect();
        let done_ms = wall_ms();
        eventually(&format!("all write in {home} after {event}"), || {
            call(&["PUBLISH", "time", &wall_ms().to_string()]);
            std::thread::sleep(PUBLISH_INTERVAL);
            waiting.retain(|name| {
                let time = call(&["GET", &format!("time:{name}")]);
                let has_written = time.and_then(|it| show(&it).parse().ok()) > Some(done_ms);
                if has_written {
                    println!("{event}: {name} writes after {} ms", wall_ms() - since_ms);
                }
                !has_written
            });
            waiting.first().map_or(Ok(()), |it| Err(format!("{waiting:?}: {}", self.output(it))))
        });
    }

    /// Makes a change, after which `home` takes the writes.
    fn survive(&self, demo: &Demo, home: &str, event: &str, change: impl FnOnce()) {
        let began_ms = wall_ms();
        change();
        println!("{event}: done after {} ms", wall_ms() - began_ms);
        self.write_again(demo, home, event, began_ms, &[]);
        self.multidb_is_in(home, event);
    }

    fn multidb_is_in(&self, home: &str, event: &str) {
        let Some(multidb) = &self.multidb else { return };
        eventually(&format!("the multi-database client is in {home} after {event}"), || {
            let output = multidb.output();
            let last = output.lines().rfind(|line| ["east", "west"].contains(line));
            if last == Some(home) { Ok(()) } else { Err(output) }
        });
    }

    fn survive_switchover(&self, demo: &Demo, to: &str) {
        self.survive(demo, to, "a switchover", || {
            demo.moves_home(&["switchover", "--to", to]);
        });
    }

    /// Kills or pauses the home `from`, and brings it back once the clients have followed to `to`.
    fn survive_loss(&self, demo: &Demo, [fault, repair]: [&str; 2], from: &str, to: &str) {
        let excused: &[&str] = if fault == "pause" { &WAIT_FOR_THAW } else { &[] };
        let event = format!("{fault} {from}");
        demo.is_protected(from);
        let began_ms = wall_ms();
        demo.ctl(&[fault, from]);
        self.write_again(demo, to, &event, began_ms, excused);
        self.multidb_is_in(to, &event);
        self.survive(demo, to, &format!("{repair} {from}"), || {
            demo.ctl(&[repair, from]);
            demo.is_protected(to);
            demo.does(&["status", "--wait", "--timeout", "90s"]);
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
    applications.write_again(demo, home, "a node's death", began_ms, &[]);
    demo.ctl(&["restart", &name]);
    demo.does(&["status", "--wait", "--timeout", "60s"]);
}

/// Gives a demo with one partition what the clients need.
fn prepare(demo: &Demo) {
    for cluster in ["east", "west"] {
        demo.does(&["namespace", "colocate", "default", "--cluster", cluster]);
    }
    user::create(demo, &[]);
}

/// Waits until a Sentinel port names a node of east as the master, with these flags.
fn names_east(demo: &Demo, sentinel: &str, flags: &str) {
    let (mut sentinel, east) = (Redis::new(sentinel), addresses(demo, "east"));
    eventually(&format!("east is flagged {flags}"), || {
        let master = show(&sentinel.try_call(&["SENTINEL", "MASTER", "mymaster"])?);
        let is_east = east.iter().any(|at| master.contains(&at.replace(':', " port ")));
        if is_east && master.contains(&format!(" flags {flags} ")) { Ok(()) } else { Err(master) }
    });
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn applications_keep_writing_through_the_loss_of_a_node_a_switchover_and_the_loss_of_a_region() {
    let _machine = busy();
    let temp = tempfile::tempdir().unwrap();
    let demo = Demo::start(&["--witness", "--partitions", "1"]);
    prepare(&demo);
    demo.automate(&["--wait-regions", "1"]);
    let plain = [addresses(&demo, "east"), addresses(&demo, "west")].concat();
    let mut applications = Applications::start(&WRITERS, &plain, temp.path());
    let (haproxy, proxy) = start_haproxy(&demo, temp.path());
    let env = [("PROXY", &proxy), ("SENTINELS", &plain[0])];
    let proxied = Program::with_env(WRITERS[0].0, &env, temp.path().join("haproxy"));
    applications.programs.push((["haproxy"].as_slice(), proxied));
    applications.multidb = Some(demo.start_multidb_client(&temp.path().join("multidb")));

    applications.survive(&demo, "east", "the start", || {});
    lose_the_master(&demo, &applications, "east");
    applications.survive_switchover(&demo, "west");
    applications.survive_loss(&demo, ["kill", "restart"], "west", "east");
    applications.survive_switchover(&demo, "west");
    drop((applications, haproxy));
    demo.verify_equal();
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn writers_readers_and_subscribers_follow_the_home_through_the_sentinel_port() {
    let _machine = alone();
    let temp = tempfile::tempdir().unwrap();
    let demo = Demo::start_with_sentinel(&["--witness", "--partitions", "1"]);
    prepare(&demo);
    // Writes do not wait for the standby yet, so a read from there would be stale.
    demo.moves_home(&["namespace", "home", "default", "east"]);
    let sentinels = ["west", "east"].map(|cluster| demo.sentinel(cluster, 0));
    for sentinel in &sentinels {
        names_east(&demo, sentinel, "master");
    }
    let scripts = [WRITERS.as_slice(), READERS_AND_SUBSCRIBERS.as_slice()].concat();
    let applications = Applications::start(&scripts, &sentinels, temp.path());
    applications.survive(&demo, "east", "the start", || {});
    assert!(!applications.output("django-redis").contains("stale read"));

    // Predis believes the first Sentinel that answers, and that one loses sight of the home.
    for syncer in ["west-syncer", "east-syncer"] {
        applications.survive(&demo, "east", &format!("kill {syncer}"), || {
            demo.ctl(&["kill", syncer]);
            names_east(&demo, &sentinels[0], "s_down,master");
        });
        demo.ctl(&["restart", syncer]);
        names_east(&demo, &sentinels[0], "master");
        demo.does(&["status", "--wait", "--timeout", "60s"]);
    }
    assert_eq!(applications.output("predis"), "");

    applications.survive_switchover(&demo, "west");
    applications.survive_switchover(&demo, "east");
    demo.automate(&["--wait-regions", "1"]);
    lose_the_master(&demo, &applications, "east");
    applications.survive_loss(&demo, ["kill", "restart"], "east", "west");
    // The clients' first Sentinel freezes with west, so they need their timeouts. It outlives
    // east, and node-redis then depends on its events.
    applications.survive_loss(&demo, ["pause", "resume"], "west", "east");
    applications.survive_loss(&demo, ["pause", "resume"], "east", "west");
    let predis = applications.output("predis");
    assert!(!predis.contains("No such master"), "{predis}");
    drop(applications);
    demo.verify_equal();
    demo.stop();
}
