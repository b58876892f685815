//! Redis Sentinel and the Sentinel port get the same commands through a failover. Their replies and
//! events must have the same shapes: RESP types, field names and their order, flags and errors.
//!
//! Both have their master in east, and the Sentinel that is asked is in west.

use super::{FIND, addresses};
use crate::harness::{
    Connection, Demo, Process, Redis, Reply, eventually, free_ports, light, words,
};
use std::collections::BTreeSet;
use std::path::Path;

/// Commands whose replies are equal byte for byte.
const EQUAL: [&str; 21] = [
    "PING",
    "PING hello",
    "CLIENT SETNAME app",
    "CLIENT GETNAME",
    "ACL WHOAMI",
    "AUTH nobody wrong",
    "SENTINEL",
    "SENTINEL NONSENSE",
    "SENTINEL MASTER",
    "SENTINEL MYID extra",
    "SENTINEL GET-MASTER-ADDR-BY-NAME absent",
    "SENTINEL MASTER absent",
    "SENTINEL REPLICAS absent",
    "SENTINEL SENTINELS absent",
    "SENTINEL CKQUORUM absent",
    "PUBLISH +switch-master hello",
    "GET k",
    "SET k v",
    "SELECT 0",
    "MULTI",
    "CONFIG GET port",
];
/// Commands whose replies differ only in their values.
const ALIKE: [&str; 3] =
    ["CLIENT ID", "SENTINEL MYID", "SENTINEL GET-MASTER-ADDR-BY-NAME mymaster"];
/// Commands that list instances. Which ones exist at a given step differs, because the replicas of
/// the Sentinel port are the home's nodes.
const LISTS: [&str; 4] = [
    "SENTINEL MASTERS",
    "SENTINEL REPLICAS mymaster",
    "SENTINEL SLAVES mymaster",
    "SENTINEL SENTINELS mymaster",
];
/// Redis' other flags describe its connections and elections.
const FLAGS: [&str; 4] = ["master", "slave", "sentinel", "s_down"];

#[derive(Debug, Clone, Copy, PartialEq)]
enum Step {
    Start,
    KillEast,
    RestartEast,
    FailOver,
}

impl Step {
    /// The channel and the first word of each event that it must cause.
    fn events(self) -> &'static [&'static str] {
        match self {
            Step::Start => &["+slave slave", "+sentinel sentinel"],
            Step::KillEast => &["+sdown master", "+sdown slave", "+sdown sentinel"],
            Step::RestartEast => &["-sdown master", "-sdown slave", "-sdown sentinel"],
            Step::FailOver => &["+switch-master mymaster", "+slave slave"],
        }
    }
}

fn text(reply: &Reply) -> String {
    match reply {
        Reply::Line(bytes) | Reply::Text(_, bytes) => String::from_utf8_lossy(bytes).into_owned(),
        other => other.shown(),
    }
}

/// The RESP type of an aggregate, and its elements.
fn parts(reply: &Reply) -> (char, &[Reply]) {
    let Reply::Nested(kind, elements) = reply else { panic!("no aggregate: {}", reply.shown()) };
    (char::from(*kind), elements.as_slice())
}

/// Replaces the words that are run ids with `ID`, and the numbers in the others with `N`.
fn masked(text: &str) -> String {
    let mask = |word: &str| {
        if word.len() == 40 && word.chars().all(|it| it.is_ascii_hexdigit()) {
            return "ID".to_owned();
        }
        let mut chars: Vec<char> = word.chars().collect();
        chars.dedup_by(|a, b| a.is_ascii_digit() && b.is_ascii_digit());
        String::from_iter(chars).replace(|it: char| it.is_ascii_digit(), "N")
    };
    Vec::from_iter(text.split(' ').map(mask)).join(" ")
}

fn shape(reply: &Reply) -> String {
    match reply {
        Reply::Nested(kind, elements) => {
            format!(
                "{}[{}]",
                char::from(*kind),
                Vec::from_iter(elements.iter().map(shape)).join(", ")
            )
        }
        Reply::Text(kind, _) => format!("{}{}", char::from(*kind), masked(&text(reply))),
        other => masked(&text(other)),
    }
}

/// The shape of an instance. Redis has placeholders for texts that it has not learned yet.
fn fields(reply: &Reply) -> String {
    let (kind, elements) = parts(reply);
    let pairs = elements.chunks(2).map(|pair| {
        assert!(pair.iter().all(|it| matches!(it, Reply::Text(b'$', _))), "{}", reply.shown());
        let (name, value) = (text(&pair[0]), text(&pair[1]));
        let value = match name.as_str() {
            "flags" => Vec::from_iter(value.split(',').filter(|it| FLAGS.contains(it))).join(","),
            _ if value.parse::<i64>().is_ok() && name != "name" => "N".to_owned(),
            _ => "text".to_owned(),
        };
        format!("{name}={value}")
    });
    format!("{kind}[{}]", Vec::from_iter(pairs).join(" "))
}

/// The shapes that one Sentinel has sent.
#[derive(Default)]
struct Transcript {
    replies: BTreeSet<String>,
    events: BTreeSet<String>,
}

impl Transcript {
    /// Takes a system through the steps. `masters` has the addresses of those in east and west.
    fn record(port: u16, masters: &[String; 2], mut take: impl FnMut(Step)) -> Transcript {
        let mut transcript = Transcript::default();
        let [east, west] = masters.each_ref().map(|address| address.replace(':', " "));
        let mut sentinel = Redis::new(&format!("127.0.0.1:{port}"));
        eventually("the Sentinel names a master", || sentinel.try_call(&FIND));
        let mut subscribers = [2, 3].map(|protocol| Connection::open(port, protocol));
        for subscriber in &mut subscribers {
            for request in [["SUBSCRIBE", "+switch-master"], ["PSUBSCRIBE", "*"]] {
                transcript.replies.insert(subscriber.ask(&request).shown());
            }
        }
        for step in [Step::Start, Step::KillEast, Step::RestartEast, Step::KillEast, Step::FailOver]
        {
            take(step);
            let has_moved = step == Step::FailOver;
            for subscriber in &mut subscribers {
                let heard = transcript.listen(subscriber, step);
                // It comes once for the channel and once for the pattern.
                let switch = format!("+switch-master mymaster {east} {west}");
                let switches = heard.iter().filter(|event| **event == switch).count();
                assert_eq!(switches, if has_moved { 2 } else { 0 }, "{step:?}: {heard:#?}");
            }
            sentinel.becomes(&FIND, if has_moved { &west } else { &east });
            for protocol in [2, 3] {
                transcript.ask(port, protocol, step);
            }
        }
        transcript
    }

    /// Waits for the events of a step. Returns all about `mymaster`, as `CHANNEL TEXT`.
    fn listen(&mut self, subscriber: &mut Connection, step: Step) -> Vec<String> {
        let mut heard: Vec<String> = Vec::new();
        eventually(&format!("the events of {step:?}"), || {
            let mut frame = subscriber.ask(&["PING"]);
            while let Some(event) = event_in(&frame) {
                if event.contains(" mymaster ") {
                    self.events.insert(shape(&frame));
                    heard.push(event);
                }
                frame = subscriber.reply();
            }
            self.replies.insert(format!("a subscriber's PING: {}", frame.shown()));
            let is_complete =
                step.events().iter().all(|start| heard.iter().any(|it| it.starts_with(*start)));
            if is_complete { Ok(()) } else { Err(format!("{heard:#?}")) }
        });
        heard
    }

    fn ask(&mut self, port: u16, protocol: u8, step: Step) {
        let mut connection = Connection::open(port, protocol);
        let mut ask = |command: &str| connection.ask(&words(command));
        let mut lines = Vec::from(EQUAL.map(|it| format!("{it}: {}", ask(it).shown())));
        lines.extend(ALIKE.map(|it| format!("{it}: {}", shape(&ask(it)))));
        lines.push(format!("HELLO: {}", shape(&ask("HELLO"))));
        lines.push(format!("MASTER: {}", fields(&ask("SENTINEL MASTER mymaster"))));
        for command in LISTS {
            let reply = ask(command);
            let (kind, entries) = parts(&reply);
            lines.push(format!("{command}: {kind}, empty: {}", entries.is_empty()));
            self.replies.extend(entries.iter().map(|it| format!("{command}: {}", fields(it))));
        }

        // The Sentinel port has more names than `mymaster`, which is its first.
        let role = ask("ROLE");
        let (kind, [role, names]) = parts(&role) else { panic!("{}", role.shown()) };
        let (inner, names) = parts(names);
        lines.push(format!("ROLE: {kind} {} {inner} {}", shape(role), shape(&names[0])));
        let info = shape(&ask("INFO sentinel"));
        let info = info.lines().filter(|it| !it.contains(":name=") || it.contains("=mymaster,"));
        lines.extend(info.map(|line| format!("INFO sentinel: {line}")));
        let info = text(&ask("INFO"));
        let info = info.lines().filter(|it| it.contains("# ") || it.starts_with("redis_mode:"));
        lines.extend(info.map(|line| format!("INFO: {line}")));

        // Redis counts votes, which it lacks without east. The Sentinel port only needs a master.
        if step != Step::FailOver {
            let quorum = shape(&ask("SENTINEL CKQUORUM mymaster"));
            lines.push(format!("CKQUORUM: {:?}", quorum.split('.').next()));
        }
        self.replies.extend(lines.iter().map(|line| format!("{step:?}, RESP{protocol}, {line}")));
    }
}

/// `CHANNEL TEXT`, if the frame is a message.
fn event_in(frame: &Reply) -> Option<String> {
    let Reply::Nested(_, elements) = frame else { return None };
    let [_, .., channel, payload] = elements.as_slice() else { return None };
    Some(format!("{} {}", text(channel), text(payload)))
}

/// East has the master, a replica and a Sentinel, and west a replica and a Sentinel. One Sentinel
/// is no quorum, so the failover waits for its command, as that of a manual home does.
fn record_redis(dir: &Path) -> Transcript {
    let first = free_ports(5);
    let [master, east_replica, east_sentinel, west_replica, west_sentinel] =
        [0, 1, 2, 3, 4].map(|offset| first + offset);
    let data = "save \"\"\nrepl-diskless-sync-delay 0";
    let replica = format!("{data}\nreplicaof 127.0.0.1 {master}");
    let sentinel = format!(
        "sentinel monitor mymaster 127.0.0.1 {master} 2\nsentinel down-after-milliseconds mymaster 3000"
    );
    let file = |port: u16| dir.join(format!("{port}.conf"));
    let settings: [&str; 5] = [data, &replica, &sentinel, &replica, &sentinel];
    for (port, settings) in (first..).zip(settings) {
        let files = format!("dir \"{}\"\ndbfilename {port}.rdb", dir.display());
        std::fs::write(file(port), format!("bind 127.0.0.1\nport {port}\n{files}\n{settings}\n"))
            .unwrap();
    }
    let address = |port: u16| format!("127.0.0.1:{port}");
    let start = |port: u16| {
        let path = file(port);
        let mut args = vec![path.to_str().unwrap()];
        args.extend([east_sentinel, west_sentinel].contains(&port).then_some("--sentinel"));
        Process::start_program(Path::new("redis-server"), &args, &path.with_extension("log"))
    };
    let _west = [west_replica, west_sentinel].map(start);
    let mut east: Vec<Process> = Vec::new();
    Transcript::record(west_sentinel, &[master, west_replica].map(address), |step| match step {
        Step::Start | Step::RestartEast => {
            east.extend([east_sentinel, master, east_replica].map(start));
            let mut sentinel = Redis::new(&address(west_sentinel));
            eventually("the Sentinel has seen both replicas in sync", || {
                let replicas = sentinel.call(&["SENTINEL", "REPLICAS", "mymaster"]);
                let linked = replicas.matches("master-link-status ok").count();
                if linked == 2 { Ok(()) } else { Err(replicas) }
            });
        }
        Step::KillEast => east.clear(),
        Step::FailOver => {
            Redis::new(&address(west_sentinel))
                .becomes(&["SENTINEL", "FAILOVER", "mymaster"], "OK");
        }
    })
}

fn record_flotilla() -> Transcript {
    let demo = Demo::start_with_sentinel(&["--rtt", "10ms", "--nodes", "1", "--partitions", "1"]);
    let port: u16 = demo.sentinel("west", 0).rsplit(':').next().unwrap().parse().unwrap();
    let masters = ["east", "west"].map(|cluster| addresses(&demo, cluster).remove(0));
    Transcript::record(port, &masters, |step| match step {
        Step::Start => drop(demo.moves_home(&["namespace", "home", "default", "east"])),
        Step::KillEast => drop(demo.ctl(&["kill", "east"])),
        Step::RestartEast => {
            demo.ctl(&["restart", "east"]);
            demo.does(&["status", "--wait", "--timeout", "60s"]);
        }
        Step::FailOver => drop(demo.moves_home(&["failover", "--to", "west"])),
    })
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn the_sentinel_port_answers_and_publishes_as_redis_sentinel_does_through_a_failover() {
    let _machine = light();
    let temp = tempfile::tempdir().unwrap();
    let (redis, flotilla) = (record_redis(temp.path()), record_flotilla());
    let missing = Vec::from_iter(redis.replies.difference(&flotilla.replies));
    let extra = Vec::from_iter(flotilla.replies.difference(&redis.replies));
    assert!(missing.is_empty() && extra.is_empty(), "Redis: {missing:#?}\nFlotilla: {extra:#?}");
    // Redis also publishes the stages of its failover.
    let extra = Vec::from_iter(flotilla.events.difference(&redis.events));
    assert!(extra.is_empty(), "{extra:#?} are not among {:#?}", redis.events);
}
