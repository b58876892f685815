//! Clients that time out, close their connection and send a large command again.
//!
//! A client closes only its sending side, which a node cannot tell from a full close. Its reply
//! then shows when that copy has ended. If it is a success, the command has ended before the
//! timeout, and the scenario is repeated with a larger key.

use super::{address, call, fill};
use crate::harness::{Connection, Demo, Node, Server, TIMEOUT, busy, light};
use crate::install::upgrade::{Installation, released_binary};
use std::time::Duration;

const CLIENT_TIMEOUT: Duration = Duration::from_millis(200);
/// The number of elements that the command changes in each attempt.
const SIZES: [usize; 4] = [10_000, 30_000, 90_000, 270_000];

fn connect(address: &str) -> Connection {
    Connection::with_timeout(address, TIMEOUT * 10)
}

/// Sends a line through each address, and times out at all but the last. Returns the last reply,
/// unless an earlier copy has got its own.
fn resend(addresses: &[&str], line: &str) -> Option<String> {
    let mut clients = Vec::from_iter(addresses.iter().map(|address| connect(address)));
    let mut last = clients.pop().unwrap();
    for client in &mut clients {
        client.send_line(line);
        std::thread::sleep(CLIENT_TIMEOUT);
        client.half_close();
    }
    last.send_line(line);
    let earlier = clients.iter_mut().map(Connection::next_line);
    let answered = earlier.filter(|reply| !reply.starts_with("-UNKNOWN")).count();
    let reply = last.next_line();
    (answered == 0).then_some(reply)
}

/// Trims half of a sorted set, which a second run would empty.
fn trims_once(addresses: &[&str]) {
    let first = addresses[0];
    for size in SIZES {
        let key = format!("q{size}");
        fill(first, (&format!("ZADD {key}"), "# #"), 2 * size, 1000);
        let reply = resend(addresses, &format!("ZREMRANGEBYRANK {key} 0 {}", size - 1));
        let length = call(first, &format!("ZCARD {key}"));
        println!("{size} elements: {reply:?}, and {length} are left");
        // A node that is short of CPU time may also notice a close too late.
        if reply == Some(format!(":{size}")) && length == size.to_string() {
            return;
        }
    }
    panic!("the command has run more than once in every attempt");
}

#[test]
fn a_standalone_node_runs_a_resent_trim_once_and_runs_one_whose_client_has_left() {
    let _machine = light();
    let node = Node::ready();
    let address = &node.address;
    trims_once(&[address, address]);

    fill(address, ("ZADD left", "# #"), 15_000, 1000);
    for left in ["10000", "5000"] {
        assert_eq!(call(address, "ZREMRANGEBYRANK left 0 4999"), "5000");
        assert_eq!(call(address, "ZCARD left"), left, "a client that got its reply means it again");
    }
    connect(address).send_line("ZREMRANGEBYRANK left 10 -1");
    node.redis().becomes(&["ZCARD", "left"], "10");
}

#[test]
fn a_trim_that_is_resent_through_other_nodes_runs_once() {
    let _machine = light();
    let demo = Demo::start(&["--datacenters", "east", "--partitions", "1"]);
    let leader = demo.leader_of("east", "q");
    let nodes = [1, 0, 2].map(|offset| address(&demo, (leader + offset) % 3));
    trims_once(&nodes.each_ref().map(String::as_str));
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_trim_that_is_resent_between_nodes_of_two_releases_runs_once() {
    let released = released_binary("0.5.0");
    let _machine = busy();
    let site = Installation::start(&released, &["--datacenters", "east", "--partitions", "1"]);
    let demo = &site.demo;
    demo.wait_for_preferred_leaders();
    let leader = demo.leader_of("east", "q");
    let nodes = [1, 0, 2].map(|offset| (leader + offset) % 3);
    let addresses = nodes.map(|node| address(demo, node));
    // First a follower is upgraded, and then the leader too.
    for upgraded in &nodes[..2] {
        site.upgrade_member(&format!("east-n{}", upgraded + 1));
        demo.wait_for_preferred_leaders();
        for order in [[0, 1, 2], [2, 1, 0]] {
            trims_once(&order.map(|at| addresses[at].as_str()));
        }
    }
    site.demo.stop();
}
