//! Pub/sub, client-side caching and MONITOR: through every node, while leaders die, and between
//! clusters.

use crate::harness::{Connection, Demo, Node, Redis, eventually, light, show};

const NODES: usize = 3;

/// The node that leads the group of slot 0, which takes every PUBLISH. The empty key is in slot 0.
fn leader(demo: &Demo) -> usize {
    demo.leader_of("east", "")
}

fn info(redis: &mut Redis, field: &str) -> String {
    let all = redis.call(&["INFO"]);
    let value = all.lines().find_map(|line| line.strip_prefix(field)?.strip_prefix(':'));
    value.expect("INFO has the field").trim().to_owned()
}

#[test]
fn messages_and_invalidations_reach_every_node_and_outlive_leaders() {
    let _machine = light();
    let demo = Demo::start(&["--datacenters", "east"]);
    demo.redis("east", 0).becomes(&["PUBLISH", "news", "early"], "0");
    every_node_and_port_delivers_and_counts(&demo);
    unconfirmed_subscriptions_get_their_messages(&demo);
    a_pipelined_unsubscription_follows_acknowledged_messages(&demo);
    caches_are_invalidated_through_any_node(&demo);
    nothing_is_lost_or_repeated_while_leaders_die(&demo);
    demo.stop();
}

fn every_node_and_port_delivers_and_counts(demo: &Demo) {
    let ports = (0..NODES).flat_map(|node| ["resp", "cluster_resp"].map(|port| (node, port)));
    let addresses: Vec<String> = ports.map(|(n, port)| demo.address("east", n, port)).collect();
    let subscribe = |address: &String| Connection::subscribed(address, "SUBSCRIBE news");
    let mut listeners: Vec<Connection> = addresses.iter().map(subscribe).collect();
    for address in &addresses {
        assert_eq!(Redis::new(address).call(&["PUBLISH", "news", address]), "6");
    }
    let all: Vec<String> = addresses.iter().map(|one| format!("message news {one}")).collect();
    listeners.iter_mut().for_each(|listener| assert_eq!(listener.pushes(), all));
    for pair in addresses.chunks(2) {
        assert_eq!(Redis::new(&pair[0]).call(&["PUBSUB", "NUMSUB", "news"]), "news 6");
        assert_eq!(Redis::new(&pair[1]).call(&["PUBSUB", "NUMSUB", "news"]), "news 2");
    }
    let mut shard = Connection::subscribed(&addresses[1], "SSUBSCRIBE news");
    assert_eq!(demo.redis("east", 2).call(&["SPUBLISH", "news", "x"]), "1");
    assert_eq!(shard.frame(), "smessage news x");
    drop(listeners);
    demo.redis("east", 1).becomes(&["PUBSUB", "CHANNELS"], "");
}

fn a_pipelined_unsubscription_follows_acknowledged_messages(demo: &Demo) {
    for node in 0..NODES {
        let mut listener = Connection::resp3(&demo.address("east", node, "resp"));
        assert_eq!(listener.call("SUBSCRIBE own"), "subscribe own 1");
        listener.send_line("PUBLISH own m\r\nUNSUBSCRIBE own");
        let mut frames = [listener.frame(), listener.frame()];
        frames.sort();
        assert_eq!(frames, ["1", "message own m"]);
        assert_eq!(listener.frame(), "unsubscribe own 0");
    }
}

/// As Celery does it: many subscriptions come and go, and nobody reads their confirmations. Two
/// commits follow the last one; waiting for other nodes before each would take much longer.
fn unconfirmed_subscriptions_get_their_messages(demo: &Demo) {
    let mut listener = Connection::subscribed(&demo.address("east", 0, "resp"), "SUBSCRIBE first");
    let mut redis = demo.redis("east", 0);
    let churn = (0..100).map(|n| format!("SUBSCRIBE t{n}\r\nUNSUBSCRIBE t{n}\r\n"));
    listener.send_line(&(churn.collect::<String>() + "SUBSCRIBE result"));
    redis.call(&["SET", "result", "done"]);
    redis.call(&["PUBLISH", "result", "done"]);
    assert_eq!((0..201).map(|_| listener.frame()).last().unwrap(), "subscribe result 2");
    assert_eq!(listener.pushes(), ["message result done"]);
}

/// PD spreads the leaders of a new cluster, and a new leader invalidates all tracked keys.
fn leaders_have_settled(demo: &Demo, cluster: &str) {
    for key_of_each_group in ["b", "c", "d", "a"] {
        crate::links::conflicts::group_of(demo, cluster, key_of_each_group);
    }
}

fn caches_are_invalidated_through_any_node(demo: &Demo) {
    leaders_have_settled(demo, "east");
    for node in 0..NODES {
        let mut cache = Connection::resp3(&demo.address("east", node, "resp"));
        assert_eq!(cache.call("CLIENT TRACKING ON"), "OK");
        let key = format!("cached{node}");
        assert_eq!(cache.call(&format!("HGET {key} f")), "nil");
        demo.redis("east", (node + 1) % NODES).call(&["HSET", &key, "f", "v"]);
        assert_eq!(cache.frame(), format!("invalidate {key}"));
    }
}

fn nothing_is_lost_or_repeated_while_leaders_die(demo: &Demo) {
    for _ in 0..2 {
        let killed = leader(demo);
        let followers = [(killed + 1) % NODES, (killed + 2) % NODES];
        let at = |node| demo.address("east", node, "resp");
        let mut listeners = followers.map(|node| Connection::subscribed(&at(node), "SUBSCRIBE n"));
        let _dies = Connection::subscribed(&at(killed), "SUBSCRIBE n");
        let mut publisher = Redis::new(&at(followers[0]));
        let name = demo.cluster("east")["nodes"][killed]["name"].clone();
        let name = name.as_str().expect("a name");
        // The counter and the message are one entry, so the counter says which were published,
        // whatever the replies were.
        let script =
            "local n = redis.call('INCR', KEYS[1]); redis.call('PUBLISH', 'n', n); return n";
        publisher.becomes(&["SET", "", "0"], "OK");
        let mut publish = || publisher.try_call(&["EVAL", script, "1", ""]).map(|n| show(&n));
        std::thread::scope(|scope| {
            let kill = scope.spawn(|| demo.ctl(&["kill", name]));
            while !kill.is_finished() {
                let _ = publish();
            }
        });
        let last = (0..20).map(|_| eventually("it is published", &mut publish)).last();
        let last: u64 = last.and_then(|last| last.parse().ok()).expect("a number");
        for listener in &mut listeners {
            (1..=last).for_each(|n| assert_eq!(listener.frame(), format!("message n {n}")));
            assert_eq!(listener.pushes(), [""; 0]);
        }
        publisher.becomes(&["PUBSUB", "NUMSUB", "n"], "n 2");
        demo.ctl(&["restart", name]);
        Redis::new(&at(killed)).becomes(&["PUBSUB", "NUMSUB", "n"], "n 2");
        Redis::new(&at(killed)).becomes(&["GET", ""], &last.to_string());
    }
}

#[test]
fn messages_cross_clusters_only_from_a_mesh_namespace_and_do_not_echo() {
    let _machine = light();
    let demo = Demo::start(&[]);
    let (mut east, mut west) = (demo.redis("east", 0), demo.redis("west", 0));
    east.becomes(&["PUBLISH", "c", "early"], "0");
    west.becomes(&["PUBLISH", "c", "early"], "0");
    let subscribe =
        |cluster| Connection::subscribed(&demo.address(cluster, 1, "resp"), "SUBSCRIBE c");
    let (mut here, mut there) = (subscribe("east"), subscribe("west"));
    // A write to slot 0 follows the messages in the same log.
    let follow_with_a_write = |from: &mut Redis, to: &mut Redis, value: &str| {
        from.call(&["SET", "", value]);
        to.becomes(&["GET", ""], value);
    };
    assert_eq!(east.call(&["PUBLISH", "c", "local"]), "1");
    follow_with_a_write(&mut east, &mut west, "1");
    assert_eq!((here.pushes().len(), there.pushes().len()), (1, 0));

    for cluster in ["east", "west"] {
        demo.does(&["namespace", "publish", "default", "mesh", "--cluster", cluster]);
    }
    eventually("the setting reaches the leader", || {
        east.call(&["PUBLISH", "c", "probe"]);
        follow_with_a_write(&mut east, &mut west, &here.pushes().len().to_string());
        there.pushes().pop().ok_or_else(String::new)
    });
    assert_eq!(east.call(&["PUBLISH", "c", "once"]), "1");
    follow_with_a_write(&mut east, &mut west, "there");
    follow_with_a_write(&mut west, &mut east, "and back");
    for listener in [&mut here, &mut there] {
        let pushes = listener.pushes();
        assert_eq!(pushes.iter().filter(|push| *push == "message c once").count(), 1, "{pushes:?}");
    }

    // A synced namespace writes nothing when a key expires.
    leaders_have_settled(&demo, "west");
    let mut cache = Connection::resp3(&demo.address("west", 2, "resp"));
    assert_eq!(cache.call("CLIENT TRACKING ON BCAST PREFIX short"), "OK");
    east.call(&["SET", "short", "v", "PX", "1500"]);
    assert_eq!([cache.frame(), cache.frame()], ["invalidate short"; 2]);
    assert_eq!(west.call(&["GET", "short"]), "nil");
    demo.verify_equal();
    demo.stop();
}

#[test]
fn a_standalone_node_pushes_to_subscribers_caches_and_monitors() {
    let _machine = light();
    let node = Node::ready();
    let address = node.address.clone();
    Redis::new(&address).becomes(&["PUBLISH", "c", "early"], "0");
    databases_share_their_channels(&address);
    a_blocked_client_gets_its_pushes(&address);
    tracking_follows_its_options(&address);
    a_monitor_sees_commands_but_no_passwords(&address);
    pushes_end_with_the_rights_to_them(&address);
    a_subscriber_that_does_not_read_is_disconnected(&address);
}

fn databases_share_their_channels(address: &str) {
    let (mut redis, mut listener) =
        (Redis::new(address), Connection::subscribed(address, "PSUBSCRIBE d*"));
    redis.call(&["SELECT", "3"]);
    for command in [&["MULTI"][..], &["SET", "k", "v"], &["PUBLISH", "db", "multi"]] {
        redis.call(command);
    }
    assert_eq!(redis.call(&["EXEC"]), "OK 1");
    assert_eq!(redis.call(&["EVAL", "return redis.call('PUBLISH', 'db', 'script')", "0"]), "1");
    assert_eq!(listener.pushes(), ["pmessage d* db multi", "pmessage d* db script"]);
    let list = redis.call(&["CLIENT", "LIST", "TYPE", "pubsub"]);
    assert!(list.lines().count() == 1 && list.contains(" flags=P "), "{list}");
    assert!(list.contains(" sub=0 psub=1 ssub=0 "), "{list}");
    assert_eq!(info(&mut redis, "pubsub_patterns"), "1");
    assert_eq!(redis.call(&["CLIENT", "KILL", "TYPE", "pubsub"]), "1");
    assert_eq!(listener.frame(), "(closed)");
    redis.becomes(&["PUBSUB", "NUMPAT"], "0");
}

fn a_blocked_client_gets_its_pushes(address: &str) {
    let (mut redis, mut listener) = (Redis::new(address), Connection::resp3(address));
    assert_eq!(listener.call("SUBSCRIBE b"), "subscribe b 1");
    listener.send_line("BLPOP queue 0");
    eventually("it blocks", || {
        (info(&mut redis, "blocked_clients") == "1").then_some(()).ok_or_else(String::new)
    });
    redis.call(&["PUBLISH", "b", "meanwhile"]);
    assert_eq!(listener.frame(), "message b meanwhile");
    redis.call(&["RPUSH", "queue", "job"]);
    assert_eq!(listener.frame(), "queue job");
}

fn tracking_follows_its_options(address: &str) {
    let (mut redis, mut cache) = (Redis::new(address), Connection::resp3(address));
    assert_eq!(cache.call("CLIENT TRACKING ON OPTIN"), "OK");
    for line in ["GET skipped", "CLIENT CACHING YES", "MULTI", "GET a", "GET b", "EXEC", "GET c"] {
        cache.call(line);
    }
    redis.call(&["MSET", "skipped", "1", "a", "1", "b", "1", "c", "1"]);
    redis.call(&["SET", "a", "2"]);
    assert_eq!(cache.pushes(), ["invalidate a", "invalidate b"]);

    assert_eq!(cache.call("CLIENT TRACKING OFF"), "OK");
    assert_eq!(cache.call("CLIENT TRACKING ON NOLOOP"), "OK");
    for line in ["MGET a b", "SET a own", "SETNX b refused"] {
        cache.call(line);
    }
    assert_eq!(cache.pushes(), ["invalidate b"], "its copy of b is no longer tracked");
    assert_eq!(cache.call("GET c"), "1");
    redis.call(&["FLUSHDB"]);
    assert_eq!(cache.pushes(), ["invalidate c"]);
    assert_eq!(cache.call("CLIENT TRACKING OFF"), "OK");
    assert_eq!(cache.call("CLIENT TRACKING ON BCAST"), "OK");
    redis.call(&["SET", "short", "v", "PX", "500"]);
    assert_eq!([cache.frame(), cache.frame()], ["invalidate short"; 2], "written, then expired");
    drop(cache);

    let mut target = Connection::new(address);
    let id = target.call("CLIENT ID");
    target.call("SUBSCRIBE __redis__:invalidate");
    redis.call(&["CLIENT", "TRACKING", "ON", "REDIRECT", &id, "BCAST", "PREFIX", "user:"]);
    redis.call(&["MSET", "user:1", "x", "other", "x", "user:2", "x"]);
    assert_eq!(target.frame(), "message __redis__:invalidate user:1 user:2");
}

fn a_monitor_sees_commands_but_no_passwords(address: &str) {
    let (mut client, mut monitor) = (Connection::new(address), Connection::new(address));
    assert_eq!(monitor.call("MONITOR"), "OK");
    for line in ["AUTH user secret", "CONFIG GET port", "MULTI", "SET k v", "EXEC"] {
        client.call(line);
    }
    for shown in
        [r#""AUTH" "(redacted)" "(redacted)""#, r#""MULTI""#, r#""SET" "k" "v""#, r#""EXEC""#]
    {
        let line = monitor.frame();
        assert!(line.contains(" [0 127.0.0.1:") && line.ends_with(shown), "{line}");
    }
}

fn pushes_end_with_the_rights_to_them(address: &str) {
    let mut redis = Redis::new(address);
    redis.call(&["ACL", "SETUSER", "app", "on", "nopass", "+@all", "~app:*", "&a", "&b"]);
    let [mut a, mut b, mut monitor, mut cache] = [(); 4].map(|()| Connection::resp3(address));
    for listener in [&mut a, &mut b, &mut monitor, &mut cache] {
        assert_eq!(listener.call("AUTH app any"), "OK");
    }
    assert_eq!([a.call("SUBSCRIBE a"), b.call("SUBSCRIBE b")], ["subscribe a 1", "subscribe b 1"]);
    assert!(cache.call("CLIENT TRACKING ON BCAST").starts_with("NOPERM "));
    assert_eq!(cache.call("CLIENT TRACKING ON BCAST PREFIX app:"), "OK");
    assert_eq!(monitor.call("MONITOR"), "OK");
    redis.call(&["ACL", "SETUSER", "app", "resetchannels", "&b", "-monitor", "resetkeys"]);
    assert_eq!([a.frame(), monitor.frame(), cache.frame()], ["(closed)"; 3]);
    redis.call(&["PUBLISH", "b", "still"]);
    assert_eq!(b.frame(), "message b still");
    redis.call(&["ACL", "DELUSER", "app"]);
    assert_eq!(b.frame(), "(closed)");
}

fn a_subscriber_that_does_not_read_is_disconnected(address: &str) {
    let mut redis = Redis::new(address);
    let _stalled = Connection::subscribed(address, "SUBSCRIBE flood");
    let mut reader = Connection::subscribed(address, "SUBSCRIBE flood");
    let payload = "x".repeat(1 << 20);
    let published = (0..200).position(|_| {
        let receivers = redis.call(&["PUBLISH", "flood", &payload]);
        assert_eq!(reader.frame().len(), "message flood ".len() + payload.len());
        receivers == "1"
    });
    assert!(published.is_some_and(|megabytes| megabytes >= 30), "{published:?}");
    eventually("its memory is free", || match info(&mut redis, "mem_clients_normal") {
        used if used.parse::<usize>().is_ok_and(|used| used < 4 << 20) => Ok(()),
        used => Err(used),
    });
}
