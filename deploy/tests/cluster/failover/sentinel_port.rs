//! The Sentinel port, and what happens to connections when a home leaves.

use crate::harness::{Connection, Demo, Redis, busy, eventually, light};
use std::collections::BTreeSet;

const FIND: [&str; 3] = ["SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster"];
const CLOSED: &str = "(closed)";

/// A port of the first node of east, and the same of west.
fn ports(demo: &Demo, port: &str) -> [String; 2] {
    ["east", "west"].map(|at| demo.address(at, 0, port))
}

fn spaced(address: &str) -> String {
    address.replace(':', " ")
}

/// Two regions of one node, with the home in east.
fn start(flags: &[&str]) -> Demo {
    let mut args = vec!["--rtt", "10ms", "--nodes", "1"];
    args.extend_from_slice(flags);
    let demo = Demo::start_with_sentinel(&args);
    demo.moves_home(&["namespace", "home", "default", "east"]);
    let plain = ports(&demo, "resp");
    for node in &plain {
        Redis::new(node).becomes(&FIND, &spaced(&plain[0]));
    }
    demo
}

/// A connection that has sent these requests, and got `reply` to the last.
fn after(address: &str, requests: &[&str], reply: &str) -> Connection {
    let mut connection = Connection::new(address);
    let replies = Vec::from_iter(requests.iter().map(|request| connection.call(request)));
    assert_eq!(replies.last().unwrap(), reply, "{requests:?}: {replies:?}");
    connection
}

/// Waits for a reply that contains `part`, and returns it.
fn shows(address: &str, request: &str, part: &str) -> String {
    eventually(&format!("{request} shows {part}"), || {
        let reply = Connection::new(address).call(request);
        if reply.contains(part) { Ok(reply) } else { Err(reply) }
    })
}

/// Reads events up to one that contains `part`.
fn hears(listener: &mut Connection, part: &str) {
    loop {
        let frame = listener.frame();
        assert!(frame != CLOSED && !frame.contains("forged"), "{frame} before {part}");
        if frame.contains(part) {
            return;
        }
    }
}

#[test]
fn every_kind_of_client_is_led_to_the_new_home() {
    let _machine = light();
    let demo = start(&["--cluster-follows-home"]);
    let ([east, west], cluster) = (ports(&demo, "resp"), ports(&demo, "cluster_resp"));
    let sentinels = ["east", "west"].map(|region| demo.sentinel(region, 0));
    shows(&sentinels[0], "SENTINEL SENTINELS mymaster", &sentinels[1].replace(':', " port "));
    Redis::new(&sentinels[1]).becomes(&FIND, &spaced(&east));

    // The home's replica passes a check of its role, and is never stale.
    let replicas = shows(&sentinels[0], "SENTINEL REPLICAS mymaster", "flags slave");
    assert!(!replicas.contains(&west), "{replicas}");
    let mut replica = Connection::new(replicas.split(' ').nth(1).unwrap());
    assert!(replica.call("ROLE").starts_with(&format!("slave {} connected", spaced(&east))));
    let mut writer = Connection::new(&east);
    for _ in 0..20 {
        assert_eq!(writer.call("INCR n"), replica.call("GET n"));
    }
    assert_eq!(replica.call("SET a 1"), "OK");

    assert_eq!(writer.call("ACL SETUSER app on >pw +@connection namespaces=3"), "OK");
    shows(&sentinels[0], "AUTH app pw", "OK");
    let mut limited = after(&sentinels[0], &["AUTH app pw", "PSUBSCRIBE *"], "psubscribe * 1");
    let mut events = sentinels.each_ref().map(|at| Connection::subscribed(at, "PSUBSCRIBE *"));
    assert_eq!(writer.call("PUBLISH +switch-master forged"), "0");
    let subscriber = Connection::subscribed(&east, "SUBSCRIBE news");
    let (reader, idle) = (after(&east, &["GET n"], "20"), after(&east, &["PING"], "PONG"));
    let mut other = after(&east, &["SELECT 1", "INCR n"], "1");
    let mut clustered = after(&cluster[0], &["SET foo v"], "OK");

    demo.moves_home(&["switchover", "--to", "west"]);
    for listener in &mut events {
        hears(listener, &format!("+switch-master mymaster {} {}", spaced(&east), spaced(&west)));
        hears(listener, "+slave slave");
    }
    assert_eq!(limited.pushes(), Vec::<String>::new());
    for mut connection in [writer, replica, subscriber, reader, idle] {
        assert_eq!(connection.frame(), CLOSED);
    }
    assert_eq!(other.call("INCR n"), "2");
    let mut late = Connection::new(&east);
    assert!(late.call("SET k v").starts_with("READONLY"));
    assert_eq!(late.frame(), CLOSED);

    for request in ["SET foo w", "GET foo"] {
        assert_eq!(clustered.call(request), format!("MOVED 12182 {}", cluster[1]));
    }
    let home = spaced(&cluster[1]);
    assert!(clustered.call("CLUSTER SLOTS").starts_with(&format!("0 16383 {home}")));
    assert!(clustered.call("ROLE").starts_with(&format!("slave {home}")));
    assert_eq!([clustered.call("READONLY"), clustered.call("GET foo")], ["OK", "v"]);
    after(&cluster[1], &["SET foo w"], "OK");
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_home_in_doubt_is_still_named_and_flagged() {
    let _machine = light();
    let demo = start(&[]);
    let (sentinel, east) = (demo.sentinel("west", 0), spaced(&ports(&demo, "resp")[0]));
    Redis::new(&sentinel).becomes(&FIND, &east);
    let mut events = Connection::subscribed(&sentinel, "PSUBSCRIBE [-+]sdown");
    for syncer in ["west-syncer", "east-syncer"] {
        demo.ctl(&["kill", syncer]);
        hears(&mut events, &format!(" +sdown master mymaster {east}"));
        assert_eq!(Redis::new(&sentinel).call(&FIND), east);
        shows(&sentinel, "SENTINEL MASTER mymaster", "flags s_down,master");
        shows(&sentinel, "SENTINEL CKQUORUM mymaster", "NOQUORUM");
        demo.ctl(&["restart", syncer]);
        hears(&mut events, &format!(" -sdown master mymaster {east}"));
        hears(&mut events, " -sdown slave");
    }
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn the_port_answers_and_publishes_without_a_leader_and_without_pd() {
    let _machine = busy();
    let demo = Demo::start_with_sentinel(&["--rtt", "10ms"]);
    let sentinel = demo.sentinel("east", 0);
    shows(&sentinel, "SENTINEL CKQUORUM mymaster", "OK 3 usable");
    let mut events = Connection::subscribed(&sentinel, "SUBSCRIBE +sdown");
    for name in ["east-pd", "east-n2", "east-n3"] {
        demo.ctl(&["kill", name]);
    }
    hears(&mut events, "master mymaster");
    shows(&sentinel, "SENTINEL MASTER mymaster", "flags s_down,master");
    let mut events = Connection::subscribed(&sentinel, "SUBSCRIBE -sdown");
    for name in ["east-pd", "east-n2"] {
        demo.ctl(&["restart", name]);
    }
    hears(&mut events, "-sdown sentinel");
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn without_the_port_only_writers_are_closed() {
    let _machine = light();
    let demo = start(&["--no-sentinel"]);
    let [east, _] = ports(&demo, "resp");
    let mut writer = after(&east, &["SET k v"], "OK");
    let mut others = [
        after(&east, &["MULTI", "GET k", "EXEC"], "v"),
        after(&east, &["EVAL \"return 1\" 0"], "1"),
        after(&east, &["PUBLISH news hello"], "0"),
        after(&east, &["SET k v", "SELECT 1"], "OK"),
    ];
    demo.moves_home(&["switchover", "--to", "west"]);
    assert_eq!(writer.frame(), CLOSED);
    for connection in &mut others {
        assert_eq!(connection.call("SELECT 0"), "OK");
        let refusal = connection.call("EVAL \"return redis.call('SET', 'k', 'w')\" 0");
        assert!(refusal.starts_with("READONLY"), "{refusal}");
        assert_eq!(connection.frame(), CLOSED);
    }
    assert!(
        Connection::new(&ports(&demo, "cluster_resp")[0]).call("SET k w").starts_with("READONLY")
    );
}

#[test]
fn a_standby_publishes_right_after_the_first_home_is_assigned_but_not_after_it_has_left() {
    let _machine = light();
    let demo = Demo::start_with_sentinel(&["--rtt", "2ms", "--nodes", "1", "--partitions", "1"]);
    // The first refusal that a new connection gets, during a command and for a second after it.
    let refusal_in = |cluster: &str, command: &[&str]| {
        std::thread::scope(|scope| {
            let moving = scope.spawn(|| demo.moves_home(command));
            let during = std::iter::repeat(0).take_while(|_| !moving.is_finished());
            during.chain(0..20).find_map(|_| {
                std::thread::sleep(std::time::Duration::from_millis(50));
                let reply = demo.redis(cluster, 0).try_call(&["PUBLISH", "news", "x"]);
                reply.err().filter(|why| why.contains("READONLY"))
            })
        })
    };
    assert_eq!(refusal_in("east", &["namespace", "home", "default", "west"]), None);
    assert!(refusal_in("west", &["switchover", "--to", "east"]).is_some());
    demo.stop();
}

/// The addresses in `SENTINEL REPLICAS` whose flags are `accepted`.
fn replicas(sentinel: &str, name: &str, accepted: fn(&str) -> bool) -> BTreeSet<String> {
    let reply = Connection::new(sentinel).call(&format!("SENTINEL REPLICAS {name}"));
    let words = Vec::from_iter(reply.split(' '));
    let entries = words.windows(10).filter(|it| it[0] == "name" && accepted(it[9]));
    entries.map(|it| format!("{}:{}", it[3], it[5])).collect()
}

/// Replays `GetSentinelMasterConnection` and `SwitchPrimary`. The client connects to all replicas,
/// whatever their flags, and opens more connections only for a master that is not among them.
#[test]
#[ignore = "slow: run by make test-extra"]
fn stackexchange_redis_connects_to_another_database_and_knows_every_later_master() {
    let _machine = busy();
    let option = "sentinel_lists_candidates=true";
    let demo = Demo::start_with_sentinel(&["--rtt", "10ms", "--set", option]);
    let nodes = |region: &str| [0, 1, 2].map(|node| demo.address(region, node, "resp"));
    let all = BTreeSet::from_iter([nodes("east"), nodes("west")].concat());
    let master_in = |region: &str, asked: &str| {
        let sentinel = demo.sentinel(asked, 0);
        eventually("every node is listed, and only replica ports are offered", || {
            let master = demo.await_master(asked, "3", region);
            let mut known = replicas(&sentinel, "3", |_| true);
            // Other clients skip `s_down`, except Ruby's redis-client, which skips `disconnected`.
            let offered = replicas(&sentinel, "3", |flags| !flags.contains("s_down"));
            let is_right = known.insert(master.clone())
                && known.is_superset(&all)
                && offered.len() == 3
                && offered == replicas(&sentinel, "3", |flags| !flags.contains("disconnected"))
                && offered.is_disjoint(&all);
            if is_right { Ok(master) } else { Err(format!("{master} {known:?} {offered:?}")) }
        })
    };
    for region in ["east", "west"] {
        shows(&nodes(region)[0], "SELECT 3", "OK");
    }
    let user = "ACL SETUSER app on >pw ~* &* +@all -@dangerous +role +info default-namespace=3";
    shows(&nodes("west")[0], user, "OK");
    demo.moves_home(&["namespace", "home", "default", "east"]);
    demo.moves_home(&["namespace", "home", "3", "west"]);
    let [_, master] = ["east", "west"].map(|asked| master_in("west", asked));

    // The client checks the role before it selects its database.
    shows(&master, "ROLE", "slave");
    shows(&master, "AUTH app pw", "OK");
    let mut client = after(&master, &["AUTH app pw"], "OK");
    assert!(client.call("ROLE").starts_with("master"));
    assert_eq!([client.call("SELECT 3"), client.call("INCR n")], ["OK", "1"]);

    demo.moves_home(&["switchover", "--namespace", "3", "--to", "east"]);
    for asked in ["east", "west"] {
        master_in("east", asked);
    }
}

/// Replays Jedis and go-redis: they take the first address that a Sentinel names, whatever its
/// flags. go-redis asks again only for a new connection.
#[test]
#[ignore = "slow: run by make test-extra"]
fn an_isolated_home_that_abstains_sends_its_clients_to_the_next_sentinel() {
    let _machine = light();
    let demo = start(&["--witness", "--set", "sentinel_abstains_after=5s"]);
    demo.automate(&["--wait-regions", "1"]);
    demo.is_protected("east");
    let [east, west] = ports(&demo, "resp");
    let sentinels = ["east", "west"].map(|region| demo.sentinel(region, 0));
    let ask = |at: &String| Connection::new(at).call(&FIND.join(" "));
    let find = || sentinels.iter().map(ask).find(|reply| !reply.starts_with("IDONTKNOW"));
    let mut first = after(&east, &["PING"], "PONG");
    demo.ctl(&["isolate", "east"]);
    assert_eq!(first.frame(), CLOSED);
    assert_eq!(find(), Some(spaced(&east)));
    let mut returned = after(&east, &["PING"], "PONG");

    shows(&sentinels[0], "SENTINEL MASTER mymaster", "IDONTKNOW");
    shows(&sentinels[0], "SENTINEL MASTERS", "flags s_down,master");
    assert_eq!(returned.frame(), CLOSED);
    Redis::new(&sentinels[1]).becomes(&FIND, &spaced(&west));
    assert_eq!(find(), Some(spaced(&west)));
    shows(&west, "SET k v", "OK");
    demo.ctl(&["heal"]);
    shows(&sentinels[0], "SENTINEL MASTER mymaster", "flags master");
}
