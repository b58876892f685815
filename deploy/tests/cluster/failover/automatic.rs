//! Automatic failover and `--wait-regions`, with real clusters and a witness.

use crate::harness::{
    Ack, CheckedWriters, Demo, Redis, TAKEOVER, alone, busy, eventually, failover_status,
    home_epoch, output_text,
};
use serde_json::Value as Json;
use std::time::{Duration, Instant};

impl Demo {
    fn failover(&self, cluster: &str) -> Json {
        failover_status(&self.state, cluster)
    }

    fn epoch(&self, cluster: &str) -> u64 {
        home_epoch(&self.state, cluster)
    }

    pub fn write_in(&self, clusters: &[&'static str]) -> CheckedWriters {
        write_in(clusters, |cluster| self.redis(cluster, 0))
    }

    /// Stops the writers. The clusters must then be equal, and agree with every reply.
    pub fn verify_writes(&self, writers: CheckedWriters) {
        let writes = writers.stop();
        self.verify_equal();
        writes.check(&mut self.redis("east", 0));
    }
}

/// The errors that a write may get while a home moves or a region returns.
const FAILING_OVER: &[&str] = &["READONLY ", "TRYAGAIN ", "UNKNOWN ", "NOREPLICAS ", "LOADING "];

/// Starts clients that write the same keys in every cluster, whether it is the home or not.
pub fn write_in(clusters: &[&'static str], connect: impl Fn(&str) -> Redis) -> CheckedWriters {
    let connections = clusters.iter().chain(clusters).map(|&cluster| (cluster, connect(cluster)));
    CheckedWriters::start("failover", None, connections, FAILING_OVER)
}

/// The ways to lose a region, and to get it back.
const LOSSES: [(&[&str], &str); 5] = [
    (&["isolate"], "heal"),
    (&["kill"], "restart"),
    (&["isolate", "--only", "outgoing"], "heal"),
    (&["pause"], "resume"),
    (&["isolate", "--only", "incoming"], "heal"),
];
/// Positions in [`LOSSES`].
pub const ISOLATED: usize = 0;
pub const KILLED: usize = 1;

/// Loses the home and brings it back. Returns the new home, and how long no client could write.
pub fn lose(
    demo: &Demo,
    writers: &CheckedWriters,
    home: &str,
    way: usize,
) -> (&'static str, Duration) {
    let (fault, repair) = LOSSES[way % LOSSES.len()];
    demo.is_protected(home);
    writers.continue_for(Duration::from_millis(300), home);
    let lost = Instant::now();
    demo.ctl(&[fault, &[home]].concat());
    let first = writers.next(lost, |cluster| cluster != home);
    writers.continue_for(Duration::from_millis(500), first.cluster);
    demo.ctl(&[repair, home][..if repair == "heal" { 1 } else { 2 }]);
    demo.is_protected(first.cluster);
    // A reply that was decided before a pause leaves the machine after it.
    let is_late = |ack: &&Ack| (if fault == ["pause"] { ack.sent } else { ack.at }) >= first.at;
    let acks = writers.acks();
    let late: Vec<&Ack> = acks.iter().filter(|ack| ack.cluster == home).filter(is_late).collect();
    assert!(late.is_empty(), "{fault:?}: {late:?} came after {first:?}");
    (first.cluster, first.at - lost)
}

#[test]
fn a_cut_off_home_stops_before_its_standby_takes_over_and_no_write_is_lost() {
    let _machine = alone();
    let demo = Demo::start_colocated(&["--witness", "--nodes", "1"]);
    let refused =
        demo.tool(&["namespace", "home", "default", "east", "--auto", "--max-loss", "1s"]);
    assert!(output_text(&refused).contains("at least 10 s"), "{}", output_text(&refused));
    demo.redis("west", 0).call(&["SET", "no home", "yet"]);
    demo.automate(&["--wait-regions", "1"]);
    assert!(output_text(&demo.tool(&["status"])).contains("a failover could happen now"));
    demo.redis("east", 0).call(&["SET", "k", "v"]);
    assert_eq!(demo.redis("west", 0).call(&["GET", "k"]), "v", "the reply has waited for west");

    let writers = demo.write_in(&["east", "west"]);
    assert_eq!(lose(&demo, &writers, "east", ISOLATED).0, "west");
    demo.verify_writes(writers);
    demo.stop();
}

fn lose_regions(options: &[&str], rounds: usize) {
    let _machine = alone();
    let demo = Demo::start(&["--witness", "--nodes", "1"]);
    demo.automate(options);
    let (writers, mut home, mut pauses) = (demo.write_in(&["east", "west"]), "east", Vec::new());
    for round in 0..rounds {
        let (next, pause) = lose(&demo, &writers, home, round);
        println!("{:?} {home}: writes again after {pause:.1?}", LOSSES[round % LOSSES.len()].0);
        home = next;
        pauses.push(pause);
    }
    pauses.sort();
    let (median, longest, writes) = (pauses[rounds / 2], pauses[rounds - 1], writers.acks().len());
    println!("{rounds} losses, {writes} writes: median {median:.1?}, longest {longest:.1?}");
    assert!(longest < Duration::from_secs(10), "{pauses:?}");
    assert_eq!(demo.epoch(home), rounds as u64 + 1, "each loss has moved the home once");
    if options.is_empty() {
        let writes = writers.stop();
        demo.verify_equal();
        writes.check_despite_losses(&mut demo.redis(home, 0));
    } else {
        demo.verify_writes(writers);
    }
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn twenty_region_losses_never_have_two_writers_and_lose_no_write() {
    lose_regions(&["--wait-regions", "1"], 20);
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn region_losses_without_waiting_never_have_two_writers() {
    lose_regions(&[], LOSSES.len());
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn the_loss_of_any_one_process_or_link_moves_no_home() {
    let _machine = alone();
    let demo = Demo::start_colocated(&["--witness"]);
    demo.automate(&["--wait-regions", "1"]);
    let writers = demo.write_in(&["east", "west"]);
    for (name, _) in demo.pids().iter().filter(|(name, _)| !name.starts_with("west-n")) {
        demo.ctl(&["kill", name]);
        // The clients are connected to the first node.
        let mut other =
            demo.redis("east", usize::from(demo.cluster("east")["nodes"][0]["name"] == *name));
        let until = Instant::now() + TAKEOVER;
        eventually(&format!("writes go on without {name}"), || {
            other.try_call(&["SET", "k", name])?;
            if Instant::now() > until { Ok(()) } else { Err("too early to tell".into()) }
        });
        if name == "witness" {
            let data = std::path::Path::new(&demo.state).with_file_name("demo/data/witness");
            std::fs::remove_dir_all(data).expect("the witness has a directory");
        }
        demo.ctl(&["restart", name]);
        demo.is_protected("east");
    }
    for other in ["west", "witness"] {
        demo.ctl(&["cut", "east", other]);
        writers.continue_for(TAKEOVER, "east");
        demo.ctl(&["heal"]);
        demo.is_protected("east");
    }
    assert_eq!([demo.epoch("east"), demo.epoch("west")], [1, 1]);
    demo.verify_writes(writers);
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_standby_that_is_behind_does_not_take_over_and_the_operator_has_a_way_out() {
    let _machine = busy();
    let demo = Demo::start_colocated(&["--witness", "--nodes", "1"]);
    let says = |words: &str| {
        demo.status_says(words);
    };
    let (mut east, mut west) = (demo.redis("east", 0), demo.redis("west", 0));
    demo.automate(&["--max-loss", "10s"]);
    assert!(
        output_text(&demo.tool(&["namespace", "drop", "default", "--cluster", "east", "--yes"]))
            .contains("--manual")
    );
    demo.does(&["link", "pause", "west", "--cluster", "east"]);
    says("which is above --max-loss");
    demo.does(&["link", "resume", "west", "--cluster", "east"]);
    demo.automate(&["--wait-regions", "1"]);
    assert_eq!(demo.failover("west")["max_loss_ms"], 10_000, "an option that is left out stays");

    demo.does(&["link", "pause", "west", "--cluster", "east"]);
    east.call(&["SET", "k", "alone"]);
    says("acknowledges writes without waiting");
    demo.ctl(&["kill", "east"]);
    says("has lost its home `east`, and does not fail over: `west` cannot take over");
    let refusal = demo.redis("west", 0).try_call(&["SET", "k", "west"]).unwrap_err();
    assert!(refusal.starts_with("READONLY"), "{refusal}");

    demo.ctl(&["kill", "witness"]);
    let stuck = demo.tool(&["failover", "--to", "west", "--force", "--timeout", "8s"]);
    assert!(
        output_text(&stuck).contains("default west --manual --force"),
        "{}",
        output_text(&stuck)
    );
    let refusal = demo.redis("west", 0).try_call(&["SET", "k", "west"]).unwrap_err();
    assert!(refusal.starts_with("TRYAGAIN"), "{refusal}");
    demo.does(&["namespace", "home", "default", "west", "--manual", "--force", "--timeout", "60s"]);
    west.becomes(&["SET", "k", "west"], "OK");
    demo.stop();
}

#[test]
fn a_wiped_home_accepts_no_write_and_returns_with_the_password_of_its_peer() {
    let _machine = busy();
    let demo = Demo::start(&["--witness", "--nodes", "1", "--partitions", "1"]);
    demo.automate(&["--wait-regions", "1"]);
    let (mut east, mut west) = (demo.redis("east", 0), demo.redis("west", 0));
    west.call(&["PING"]);
    east.call(&["SET", "k", "kept"]);
    east.call(&["ACL", "SETUSER", "default", "resetpass", ">secret"]);
    let needs_password = |cluster: &str| {
        eventually("the password is needed", || {
            match demo.redis(cluster, 0).try_call(&["GET", "k"]) {
                Err(error) if error.starts_with("NOAUTH") => Ok(()),
                other => Err(format!("{other:?}")),
            }
        });
    };
    needs_password("west");
    west.call(&["AUTH", "secret"]);
    demo.ctl(&["kill", "east"]);
    west.becomes(&["SET", "after", "west"], "OK");
    let data = std::path::Path::new(&demo.state).with_file_name("demo/data");
    for name in ["east-n1", "east-pd", "east-syncer"] {
        std::fs::remove_dir_all(data.join(name)).unwrap();
    }
    demo.ctl(&["cut", "east", "west"]);
    demo.ctl(&["restart", "east"]);
    let mut east = demo.redis("east", 0);
    eventually("the wiped cluster knows the home", || {
        let refusal = east.try_call(&["SET", "k", "lost"]).expect_err("it accepts no write");
        if refusal.starts_with("READONLY") { Ok(()) } else { Err(refusal) }
    });
    demo.ctl(&["heal"]);
    demo.is_protected("west");
    needs_password("east");
    let mut east = demo.redis("east", 0);
    east.call(&["AUTH", "secret"]);
    assert_eq!(east.call(&["MGET", "k", "after"]), "kept west");
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_flapping_uplink_moves_the_home_once() {
    let _machine = alone();
    let demo = Demo::start_colocated(&["--witness", "--nodes", "1"]);
    demo.automate(&["--wait-regions", "1"]);
    let writers = demo.write_in(&["east", "west"]);
    for down_ms in [500, 2_000, 2_800, 3_200, 3_600, 6_000, 1_000, 5_000] {
        demo.ctl(&["isolate", "east"]);
        std::thread::sleep(Duration::from_millis(down_ms));
        demo.ctl(&["heal"]);
        std::thread::sleep(Duration::from_secs(4));
    }
    demo.is_protected("west");
    let acks = writers.acks();
    assert_eq!(acks.windows(2).filter(|pair| pair[0].cluster != pair[1].cluster).count(), 1);
    demo.verify_writes(writers);
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn three_clusters_need_no_witness() {
    let _machine = alone();
    let names = ["east", "west", "north"];
    let demo = Demo::start_colocated(&["--nodes", "1", "--datacenters", &names.join(",")]);
    demo.automate(&["--wait-regions", "1"]);
    let writers = demo.write_in(&names);
    let (home, pause) = lose(&demo, &writers, "east", KILLED);
    println!("{home} writes after {pause:.1?}");
    demo.moves_home(&["switchover", "--to", "east"]);
    writers.continue_for(Duration::ZERO, "east");
    demo.verify_writes(writers);
    demo.stop();
}
