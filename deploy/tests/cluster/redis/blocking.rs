//! Commands that wait, through nodes that do not lead, while leaders die, and between datacenters.

use crate::harness::{Demo, Redis, TIMEOUT, eventually, light, shared, show};
use flotilla_chaos::resp::Client;
use std::thread::{JoinHandle, spawn};

pub const NODES: usize = 3;

/// A client that waits in one command; its reply.
pub fn waiter(demo: &Demo, cluster: &str, node: usize, command: &str) -> JoinHandle<String> {
    let before = waiting(demo, cluster, node);
    let address = demo.address(cluster, node, "resp");
    let args: Vec<String> = command.split(' ').map(str::to_owned).collect();
    let reply = spawn(move || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        runtime.expect("a runtime").block_on(async {
            let mut client = Client::connect(&address, TIMEOUT).await.expect("it connects");
            show(&client.call(&args).await.expect("it is answered"))
        })
    });
    eventually("it waits", || match waiting(demo, cluster, node) {
        now if now > before => Ok(()),
        now => Err(format!("{now} wait, {before} before")),
    });
    reply
}

/// How many clients of a node wait.
fn waiting(demo: &Demo, cluster: &str, node: usize) -> usize {
    let info = demo.redis(cluster, node).call(&["INFO", "clients"]);
    let field = info.lines().find_map(|line| line.strip_prefix("blocked_clients:"));
    field.and_then(|count| count.trim().parse().ok()).expect("a number")
}

#[test]
fn waiting_through_any_node_outlives_leaders() {
    let _machine = light();
    let demo = Demo::start(&["--datacenters", "east"]);
    demo.wait_for_preferred_leaders(); // a move changes which node answers MOVED
    demo.redis("east", 0).becomes(&["DEL", "q"], "0");
    served_through_any_node(&demo);
    moved_at_the_cluster_door(&demo);
    goes_on_when_the_leader_dies(&demo);
    demo.stop();
}

fn served_through_any_node(demo: &Demo) {
    // One of three nodes leads: the others ask it.
    let waiters: Vec<_> =
        (0..NODES).map(|node| waiter(demo, "east", node, "BLPOP nokey{q} q 0")).collect();
    let mut pusher = demo.redis("east", 1);
    let elements: Vec<String> = (0..NODES).map(|number| format!("e{number}")).collect();
    for element in &elements {
        pusher.call(&["RPUSH", "q", element]);
    }
    let mut served: Vec<String> =
        waiters.into_iter().map(|waiter| waiter.join().expect("it is served")).collect();
    served.sort_unstable();
    let wanted: Vec<String> = elements.iter().map(|element| format!("q {element}")).collect();
    assert_eq!(served, wanted, "each one once");
    assert_eq!(pusher.call(&["EXISTS", "q"]), "0");

    // A chain over three clients of three nodes.
    let chain = ["BLMOVE a{q} b{q} LEFT RIGHT 0", "BLMOVE b{q} c{q} LEFT RIGHT 0", "BLPOP c{q} 0"];
    let chain: Vec<_> = (0..NODES).map(|node| waiter(demo, "east", node, chain[node])).collect();
    pusher.call(&["RPUSH", "a{q}", "x"]);
    let served: Vec<String> =
        chain.into_iter().map(|waiter| waiter.join().expect("it is served")).collect();
    assert_eq!(served, ["x", "x", "c{q} x"]);

    let follower = (demo.leader_of("east", "q") + 1) % NODES;
    let timed = waiter(demo, "east", follower, "BZPOPMIN q 1.5");
    assert_eq!(timed.join().expect("it is answered"), "nil");
    let scored = waiter(demo, "east", follower, "BZMPOP 0 1 z{q} MAX COUNT 2");
    pusher.call(&["ZADD", "z{q}", "1", "a", "3", "c", "2", "b"]);
    assert_eq!(scored.join().expect("it is served"), "z{q} c 3 b 2");
    let mut unblocks = demo.redis("east", follower);
    let asked = waiter(demo, "east", follower, "BLPOP q 0");
    let clients = unblocks.call(&["CLIENT", "LIST"]);
    let line = clients.lines().find(|line| line.contains(" flags=b ")).expect("one that waits");
    let id = line.strip_prefix("id=").and_then(|line| line.split(' ').next()).expect("a number");
    assert_eq!(unblocks.call(&["CLIENT", "UNBLOCK", id]), "1");
    assert_eq!(asked.join().expect("it is answered"), "nil");
    pusher.call(&["DEL", "z{q}"]);
}

fn moved_at_the_cluster_door(demo: &Demo) {
    let leader = demo.leader_of("east", "q");
    for node in 0..NODES {
        let mut door = Redis::new(&demo.address("east", node, "cluster_resp"));
        let result = door.try_call(&["BLPOP", "q", "0.1"]);
        if node == leader {
            assert_eq!(result.map(|reply| show(&reply)), Ok("nil".to_owned()));
        } else {
            let moved = result.expect_err("it does not lead");
            let to = demo.address("east", leader, "cluster_resp");
            assert!(moved.starts_with("MOVED ") && moved.ends_with(&to), "{moved}");
        }
    }
}

fn goes_on_when_the_leader_dies(demo: &Demo) {
    let leader = demo.leader_of("east", "q");
    let (first, second) = ((leader + 1) % NODES, (leader + 2) % NODES);
    let waiters = [first, second].map(|node| waiter(demo, "east", node, "BLPOP q 0"));
    let name = demo.cluster("east")["nodes"][leader]["name"].as_str().expect("a name").to_owned();
    demo.ctl(&["kill", &name]);
    let mut pusher = demo.redis("east", second);
    // Which may be repeated while it is not known whether it was applied.
    pusher.becomes(&["SET", "probe{q}", "x"], "OK");
    for element in ["one", "two"] {
        pusher.call(&["RPUSH", "q", element]);
    }
    let mut served = waiters.map(|waiter| waiter.join().expect("it is served"));
    served.sort_unstable();
    assert_eq!(served, ["q one", "q two"]);
    demo.ctl(&["restart", &name]);
    demo.redis("east", leader).becomes(&["EXISTS", "q"], "0");
}

#[test]
fn what_is_pushed_in_another_datacenter_wakes() {
    let demo = shared::TWO_REGIONS.take();
    let mut east = demo.redis("east", 0);
    assert_eq!(east.call(&["SET", "up", "1"]), "OK");
    demo.redis("west", 0).becomes(&["GET", "up"], "1");
    for node in 0..NODES {
        let list = waiter(&demo, "west", node, "BRPOP q 0");
        east.call(&["RPUSH", "q", &format!("e{node}")]);
        assert_eq!(list.join().expect("it is served"), format!("q e{node}"));
        // The pop travels back.
        east.becomes(&["EXISTS", "q"], "0");
    }
    let scored = waiter(&demo, "west", 1, "BZPOPMAX z 0");
    east.call(&["ZADD", "z", "1", "a", "2", "b"]);
    assert_eq!(scored.join().expect("it is served"), "z b 2");
    east.becomes(&["ZRANGE", "z", "0", "-1"], "a");
    demo.verify_equal();
}
