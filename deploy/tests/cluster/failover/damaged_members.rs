//! Automatic failover with a member that is alive, but cannot do its job.

use crate::harness::{Demo, alone, busy, eventually, output_text};
use crate::members::syncs::Trace;
use std::path::Path;
use std::time::{Duration, Instant};

pub fn automatic(flags: &[&str]) -> Demo {
    let demo = Demo::start(&[&["--nodes", "1", "--partitions", "1"], flags].concat());
    demo.automate(&["--wait-regions", "1"]);
    demo.is_protected("east");
    demo
}

#[test]
fn no_standby_takes_over_that_could_not_open_and_no_fence_drops_a_confirmed_write() {
    let _machine = busy();
    let demo = automatic(&["--datacenters", "east,west,north"]);
    demo.ctl(&["kill", "west-syncer"]);
    demo.redis("east", 0).call(&["SET", "k", "kept"]);
    demo.ctl(&["pause", "east"]);
    demo.status_says("does not fail over: `west` cannot take over, because it needs the other");
    demo.ctl(&["resume", "east"]);
    demo.redis("east", 0).becomes(&["SET", "still", "the home"], "OK");

    demo.ctl(&["kill", "east"]);
    demo.tool(&["failover", "--to", "west", "--force", "--timeout", "1s"]);
    let status = demo.status_says("cluster `north` is unreachable since `east` was fenced");
    assert!(!status.contains("link fence"), "{status}");
    let refused = demo.tool(&["link", "fence", "north", "--cluster", "west"]);
    assert!(
        !refused.status.success() && output_text(&refused).contains("--force"),
        "{}",
        output_text(&refused)
    );
    demo.ctl(&["restart", "west-syncer"]);
    demo.redis("west", 0).becomes(&["SET", "open", "now"], "OK");
    assert_eq!(demo.redis("west", 0).call(&["GET", "k"]), "kept");
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_home_whose_disk_hangs_gives_way() {
    let _machine = busy();
    let (demo, dir) = (automatic(&["--witness"]), tempfile::tempdir().unwrap());
    demo.redis("east", 0).call(&["SET", "k", "kept"]);
    let Some(disk) = Trace::hang(demo.pid("east-n1"), dir.path().join("trace")) else {
        return demo.stop();
    };
    demo.redis("west", 0).becomes(&["SET", "open", "now"], "OK");
    assert_eq!(demo.redis("west", 0).call(&["GET", "k"]), "kept");
    drop(disk);
    demo.is_protected("west");
    demo.verify_equal();
    demo.stop();
}

#[test]
fn a_witness_that_cannot_write_says_so_before_it_is_needed() {
    let _machine = busy();
    let demo = automatic(&["--witness"]);
    let temporary = Path::new(&demo.state).with_file_name("demo/data/witness/votes.json.new");
    eventually("the name is free", || std::fs::create_dir(&temporary).map_err(|it| it.to_string()));
    demo.status_says("could not fail over from `east` now: `witness` cannot vote (cannot write");
    demo.redis("east", 0).call(&["SET", "k", "v"]);
    std::fs::remove_dir(&temporary).unwrap();
    demo.is_protected("east");
    demo.stop();
}

#[test]
fn a_failover_says_that_the_home_was_alone() {
    let _machine = busy();
    let demo = automatic(&["--witness"]);
    let plan = || demo.does(&["failover", "--to", "west", "--force", "--dry-run"]);
    assert!(plan().contains("no voter in reach knows"), "{}", plan());
    demo.ctl(&["cut", "east", "west"]);
    demo.redis("east", 0).becomes(&["SET", "k", "2"], "OK");
    demo.ctl(&["kill", "east"]);
    assert!(plan().contains("`east` had stopped waiting for another region"), "{}", plan());
    demo.stop();
}

#[test]
fn commands_of_several_steps_wait_for_a_region_and_need_the_lease() {
    let _machine = busy();
    let demo = Demo::start_colocated(&["--witness", "--nodes", "1"]);
    demo.automate(&["--wait-regions", "1"]);
    let mut east = demo.redis("east", 0);
    east.call(&["SET", "m", "v"]);
    demo.ctl(&["wan", "east", "west", "--rtt", "600ms"]);
    let (began, mut deleter) = (Instant::now(), demo.redis("east", 0));
    let delete = std::thread::spawn(move || deleter.call(&["DEL", "m"]));
    east.becomes(&["EXISTS", "m"], "0");
    assert_eq!(east.call(&["MOVE", "m", "1"]), "0");
    assert!(began.elapsed() >= Duration::from_millis(500), "{:?}", began.elapsed());
    assert_eq!(delete.join().unwrap(), "1");

    demo.ctl(&["isolate", "east"]);
    eventually("the lease has ended", || match demo.redis("east", 0).try_call(&["DEL", "m"]) {
        Err(refusal) if refusal.contains("does not renew the lease") => Ok(()),
        other => Err(format!("{other:?}")),
    });
    let mut east = demo.redis("east", 0);
    east.call(&["SELECT", "1"]);
    east.call(&["SET", "no home", "kept"]);
    let refusal = east.try_call(&["FLUSHALL"]).unwrap_err();
    assert!(refusal.starts_with("TRYAGAIN"), "{refusal}");
    assert_eq!(east.call(&["GET", "no home"]), "kept");
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_standby_that_died_during_its_takeover_returns_by_itself() {
    let _machine = alone();
    let demo = automatic(&["--witness"]);
    demo.redis("east", 0).call(&["SET", "k", "kept"]);
    demo.ctl(&["pause", "east"]);
    // West's last lease request is still recent at the takeover, but it never asks as the home.
    std::thread::sleep(Duration::from_millis(2_600));
    demo.ctl(&["kill", "west-n1"]);
    eventually("west takes over", || {
        let log = demo.log("west-pd");
        if log.contains("automatic failover") { Ok(()) } else { Err(log) }
    });
    demo.ctl(&["kill", "west"]);
    demo.ctl(&["resume", "east"]);
    demo.redis("east", 0).becomes(&["SET", "home", "again"], "OK");
    demo.ctl(&["restart", "west"]);
    demo.is_protected("east");
    assert!(demo.log("west-pd").contains("lifting the fence of `east`"));
    demo.redis("west", 0).becomes(&["MGET", "k", "home"], "kept again");
    demo.verify_equal();
    demo.stop();
}
