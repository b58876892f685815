//! Links, forwarded writes and votes find their way back through NAT and a stateful firewall.
//!
//! The demo runs in a network namespace of its own. Its regions reach each other only through its
//! relay, so rules for the relay's ports apply to exactly the traffic between regions.

use crate::harness::{Demo, Redis, alone, eventually, output_text};
use std::process::Command;
use std::time::{Duration, Instant};

const RETURN_MAX: Duration = Duration::from_secs(15);
/// A write that takes longer has waited for a connection.
const SLOW_WRITE: Duration = Duration::from_secs(1);
/// The old address of a peer, at which packets vanish.
const NOWHERE: &str = "127.9.9.9";

fn run(program: &str, words: &[&str]) -> String {
    let output = Command::new(program).args(words).output();
    let output = output.unwrap_or_else(|error| panic!("{program}: {error}"));
    assert!(output.status.success(), "{program} {words:?}: {}", output_text(&output));
    String::from_utf8_lossy(&output.stdout).into_owned()
}

/// Moves this thread, and so the processes that it starts, into a new network namespace.
#[allow(unsafe_code)]
fn isolate_network() {
    // SAFETY: the call takes no pointer, and changes only this thread's namespace.
    let result = unsafe { libc::unshare(libc::CLONE_NEWNET) };
    assert_eq!(result, 0, "this needs root: {}", std::io::Error::last_os_error());
    run("ip", &["link", "set", "lo", "up"]);
}

/// The path between the regions of a demo.
struct Gateway {
    /// An nftables expression for the packets to the relay.
    to_relay: String,
}

impl Gateway {
    /// Masquerades, and drops packets of connections that it does not know.
    fn install(demo: &Demo) -> Gateway {
        let owner = format!("pid={},", demo.process.pid());
        let sockets = run("ss", &["--no-header", "--listening", "-ntup"]);
        let ports = sockets.lines().filter(|it| it.contains(&owner));
        let ports = ports.filter_map(|it| Some(it.split_whitespace().nth(4)?.rsplit_once(':')?.1));
        let to_relay = format!(
            "meta l4proto {{ tcp, udp }} th dport {{ {} }}",
            Vec::from_iter(ports).join(", ")
        );
        let table = format!(
            "table ip wan {{
                chain destination {{ type nat hook output priority -100; }}
                chain source {{ type nat hook postrouting priority 100; }}
                chain filter {{
                    type filter hook input priority 0
                    ip daddr {NOWHERE} drop
                    ct state invalid {to_relay} drop
                }}
            }}"
        );
        run("nft", &[&table]);
        run("sh", &["-c", "echo 0 > /proc/sys/net/netfilter/nf_conntrack_tcp_loose"]);
        Gateway { to_relay }
    }

    fn set_rule(&self, chain: &str, action: Option<&str>) {
        let rule = action.map(|it| format!("add rule ip wan {chain} {} {it}", self.to_relay));
        run("nft", &[&format!("flush chain ip wan {chain}\n{}", rule.unwrap_or_default())]);
    }

    fn forget_connections(&self) {
        run("conntrack", &["--flush"]);
    }
}

/// Writes at each region's forwarding port, which must work from [`RETURN_MAX`] on. The home is
/// strict and automatic, so that needs the links in both directions, and a lease from the voters.
/// The writes go on until any earlier lease has ended.
fn assert_returns(demo: &Demo, event: &str) {
    let (began, mut last_failure) = (Instant::now(), Duration::ZERO);
    let mut clients = ["east", "west"].map(|it| Redis::new(&demo.address(it, 0, "forwarding")));
    while began.elapsed() < RETURN_MAX + Duration::from_secs(2) {
        for client in &mut clients {
            let sent = Instant::now();
            if client.try_call(&["SET", event, "v"]).is_err() || sent.elapsed() > SLOW_WRITE {
                last_failure = began.elapsed();
            }
        }
    }
    println!("{event}: back after {last_failure:.1?}");
    assert!(last_failure < RETURN_MAX, "{event}: {last_failure:?}");
    demo.wait_healthy();
}

#[test]
#[ignore = "makes a network namespace, which needs root"]
fn regions_reconnect_after_a_stale_nat_entry_an_expired_one_and_a_changed_address() {
    let _machine = alone();
    isolate_network();
    let demo = Demo::start(&["--witness", "--nodes", "1", "--partitions", "1"]);
    demo.automate(&["--wait-regions", "1", "--strict"]);
    demo.is_protected("east");
    let gateway = Gateway::install(&demo);
    gateway.set_rule("source", Some("snat to 127.0.0.5 fully-random"));
    gateway.forget_connections();
    assert_returns(&demo, "a new gateway");

    demo.ctl(&["kill", "west-syncer"]);
    demo.ctl(&["restart", "west-syncer"]);
    gateway.set_rule("destination", Some(&format!("dnat to {NOWHERE}")));
    gateway.forget_connections();
    eventually("links and votes have stale entries", || {
        let stale = run("conntrack", &["--dump", "--reply-src", NOWHERE]);
        let count = |protocol| stale.lines().filter(|it| it.starts_with(protocol)).count();
        (count("udp") >= 2 && count("tcp") >= 2).then_some(()).ok_or(stale)
    });
    demo.status_says("disconnected");
    gateway.set_rule("destination", None);
    assert_returns(&demo, "a stale entry");

    gateway.forget_connections();
    assert_returns(&demo, "an expired entry");

    gateway.set_rule("source", Some("snat to 127.0.0.6"));
    gateway.forget_connections();
    assert_returns(&demo, "a changed address");
    demo.verify_equal();
    demo.stop();
}
