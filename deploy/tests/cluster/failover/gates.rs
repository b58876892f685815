//! Behind every closed gate, a client's reply, `writes:` in the status and `/available` agree.

use crate::growth::command::Splitting;
use crate::harness::{Demo, Process, busy, ensure, eventually, fill, send, words};
use flotilla_topology::regions::Gate;

/// What everybody is told while a gate of `default` is closed.
struct Story {
    /// The cluster of the client and of the load balancer.
    at: &'static str,
    /// How the reply to a write begins.
    reply: &'static str,
    /// The level and some words of `writes:`.
    writes: (&'static str, &'static str),
    /// Words of `/available`, and its status code with `writable=1`.
    available: (&'static str, u16),
}

fn story(gate: Gate) -> Story {
    let (at, reply, writes, available) = match gate {
        Gate::Split => (
            "east",
            "TRYAGAIN",
            ("warn", "wait in `east`, which is holding commands for a split"),
            ("is holding commands for a split", 200),
        ),
        Gate::Refill => (
            "east",
            "TRYAGAIN",
            ("bad", "fail for some keys in `east`, which has partitions that a split must copy"),
            ("has partitions that a split must copy again", 200),
        ),
        Gate::Restore => (
            "east",
            "LOADING a backup is being restored",
            ("bad", "are refused in `east`, which answers LOADING until its restore has finished"),
            ("answers LOADING until its restore has finished", 503),
        ),
        Gate::Loading => (
            "west",
            "LOADING this namespace is being copied",
            ("warn", "are refused in `west`, which is still loading its new copy"),
            ("answers LOADING until peers have filled it", 503),
        ),
        Gate::Home => ("west", "READONLY", ("ok", "go to `east`."), ("its home is `east`", 503)),
        Gate::Lease => {
            ("east", "TRYAGAIN", ("bad", "the home `east` has no lease"), ("has no lease", 503))
        }
        Gate::Confirmation => (
            "east",
            "NOREPLICAS",
            ("bad", "no other region confirms its writes"),
            ("no other region confirms its writes", 200),
        ),
        Gate::Disk => (
            "east",
            "ERR the disk is nearly full",
            ("bad", "that add data are refused in `east`, which is short of disk space"),
            // The node with that disk is not ready either.
            ("is short of disk space", 503),
        ),
        Gate::SizeLimit => (
            "east",
            "OOM",
            ("bad", "that add data are refused in `east`, which is over the size limit"),
            ("is over the size limit", 200),
        ),
    };
    Story { at, reply, writes, available }
}

fn assert_told(demo: &Demo, gate: Gate) {
    assert_told_of(demo, gate, "SET k v");
}

/// Checks that everybody is told of a closed gate, and that it refuses this write.
pub fn assert_told_of(demo: &Demo, gate: Gate, write: &str) {
    let Story { at, reply, writes: (level, said), available: (reason, status) } = story(gate);
    eventually(&format!("the status tells of {gate:?}"), || {
        let writes = &demo.status_json()["summary"]["writes"];
        let text = writes["text"].as_str().unwrap_or_default();
        let sends_there = text.contains(&format!("go to `{at}`"));
        ensure(writes["level"] == level && text.contains(said) && !sends_there, writes)
    });
    demo.route_answers(at, "/available?writable=all", 503, reason);
    demo.route_answers(at, "/available?writable=1", status, reason);
    let error = demo.redis(at, 0).try_call(&words(write)).expect_err("the gate is closed");
    assert!(error.starts_with(reply), "{gate:?}: {error}");
}

fn assert_open(demo: &Demo) {
    demo.redis("east", 0).accepts(&words("SET k v"), &["OOM", "the disk is nearly full"]);
    demo.route_answers("east", "/available?writable=all", 200, "reasons");
    eventually("the status tells of no gate", || {
        let writes = &demo.status_json()["summary"]["writes"];
        ensure(writes["level"] == "ok", writes)
    });
}

/// Kills a restore into the empty `default` as soon as it has begun.
fn interrupt_restore(demo: &Demo) {
    let (backup, mut redis) = (demo.file("backup").display().to_string(), demo.redis("east", 0));
    fill(&mut redis, 0..400, 50_000);
    demo.does(&["backup", "--out", &backup, "--namespace", "default"]);
    send(&mut redis, "FLUSHDB");
    let line = ["restore", "--from", &backup, "--state", &demo.state];
    let mut restore = Process::start(&line, &demo.file("restore.log"));
    while redis.try_call(&words("EXISTS k")).is_ok() {
        assert!(restore.ended().is_none(), "{}", restore.output());
    }
    restore.kill();
}

/// Closes a gate in a demo of one region, checks what is told, and opens it again.
fn try_in_one_region(demo: &Demo, gate: Gate) {
    match gate {
        Gate::Split => {
            let paused = Splitting::start(demo, 2, Some("frozen"));
            assert_told(demo, gate);
            drop(paused);
            demo.does(&words("namespace split default --cancel"));
        }
        Gate::Restore => {
            interrupt_restore(demo);
            assert_told(demo, gate);
            demo.ctl(&["add-node", "east"]);
            demo.route_answers_at(("east", 1), "/available", 503, "until its restore");
            demo.does(&words("restore --rollback"));
        }
        Gate::Disk => {
            demo.restart_with_reserve("east-n1", 1 << 50);
            assert_told(demo, gate);
            demo.route_answers_at(("east", 1), "/available?writable=1", 200, "short of disk space");
            demo.restart_with_reserve("east-n1", 512 << 20);
        }
        Gate::SizeLimit => {
            fill(&mut demo.redis("east", 0), 0..40, 50_000);
            demo.does(&words("namespace snapshot default"));
            demo.does(&words("namespace alter default --max-size 1MiB"));
            assert_told(demo, gate);
            demo.does(&words("namespace alter default --max-size 1GiB"));
        }
        // `growth::refill` closes it.
        Gate::Refill => return,
        Gate::Loading | Gate::Home | Gate::Lease | Gate::Confirmation => return,
    }
    assert_open(demo);
}

/// The same for the other gates, in two regions with a witness.
fn try_in_two_regions(demo: &Demo, gate: Gate) {
    match gate {
        Gate::Loading => {
            let create = "namespace create default --from-peers --partitions 1 --replicas 1";
            demo.does(&words("link pause west --cluster east"));
            demo.does(&words("namespace drop default --yes --cluster west"));
            demo.does(&words(&format!("{create} --cluster west")));
            assert_told(demo, gate);
            demo.does(&words("link resume west --cluster east"));
            eventually("the new copy serves", || {
                // An idle group sends its clock only every 30 s.
                send(&mut demo.redis("east", 0), "INCR clock");
                demo.redis("west", 0).try_call(&words("GET k"))
            });
        }
        Gate::Home => {
            demo.automate(&["--wait-regions", "1", "--strict"]);
            demo.is_protected("east");
            assert_told(demo, gate);
        }
        Gate::Lease => {
            demo.ctl(&["kill", "witness"]);
            demo.ctl(&["kill", "west"]);
            assert_told(demo, gate);
            demo.ctl(&["restart", "witness"]);
            demo.ctl(&["restart", "west"]);
            demo.is_protected("east");
        }
        Gate::Confirmation => {
            demo.ctl(&["kill", "west-syncer"]);
            let error = demo.redis("east", 0).try_call(&words("SET k w")).unwrap_err();
            assert!(error.starts_with("UNKNOWN outcome: no other region confirmed"), "{error}");
            assert_told(demo, gate);
            demo.ctl(&["restart", "west-syncer"]);
        }
        Gate::Split | Gate::Refill | Gate::Restore | Gate::Disk | Gate::SizeLimit => return,
    }
    assert_open(demo);
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn clients_the_status_and_load_balancers_agree_on_each_gate_of_one_region() {
    let _machine = busy();
    let demo = Demo::start(&words("--datacenters east --nodes 1 --partitions 1"));
    demo.restart_with_rtt("east-n1", 1_000);
    // Without moves, a second node stays without a replica.
    demo.does(&words("operations pause"));
    assert_open(&demo);
    Gate::ALL.iter().for_each(|gate| try_in_one_region(&demo, *gate));
    demo.stop();
}

#[test]
fn clients_the_status_and_load_balancers_agree_on_each_gate_between_regions() {
    let _machine = busy();
    let demo = Demo::start(&words("--witness --nodes 1 --partitions 1"));
    assert_open(&demo);
    Gate::ALL.iter().for_each(|gate| try_in_two_regions(&demo, *gate));
    demo.stop();
}
