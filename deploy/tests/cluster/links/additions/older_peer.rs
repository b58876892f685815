//! A peer that runs release 0.3.0, at format level 3, and is then upgraded.

use super::{REGIONS, SMALL, by_full_sync, connect, write_concurrently};
use crate::harness::{Demo, FAR, light, run};
use crate::install::upgrade::{Installation, released_binary};

/// Adds 1 to each value, and renews a field. Rounds count from 1.
fn additions(round: u64) -> String {
    format!(
        "ZINCRBY board 1 ann; INCRBYFLOAT float 1; HINCRBYFLOAT h price 1; HINCRBY h hits 1; \
         PFADD visitors {round}; HPEXPIREAT h {} FIELDS 1 hits",
        FAR + round
    )
}

#[track_caller]
fn assert_rounds(demo: &Demo, n: u64) {
    demo.verify_equal();
    let reads = "ZSCORE board ann; GET float; HMGET h price hits; PFCOUNT visitors; \
                 HPEXPIRETIME h FIELDS 1 hits";
    let expected = format!("{n}.5; {n}.5; {n}.5 {n}; {n}; {}", FAR + n);
    for region in REGIONS {
        assert_eq!(run(&mut demo.redis(region, 0), reads), expected, "{region}");
    }
}

#[test]
#[ignore = "needs the released binary: run by make test-extra"]
fn a_peer_of_the_third_release_reads_every_write_and_its_values_add_up_after_its_upgrade() {
    let released = released_binary("0.3.0");
    let _machine = light();
    let site = Installation::start(&released, &SMALL);
    let demo = &site.demo;
    let mut west = demo.redis("west", 0);
    west.becomes_despite(
        &["HSETEX", "h", "EX", "9000", "FIELDS", "1", "hits", "0"],
        "1",
        &["format level"],
    );
    run(&mut west, "ZADD board 0.5 ann; SET float 0.5; HSET h price 0.5");
    run(&mut west, &additions(1));
    assert_rounds(demo, 1);

    // West cannot decode a level-4 row, so one in the log or the full sync would stop the link.
    site.upgrade("east");
    site.demo.status_says("cluster `west` is at format level 3");
    let mut east = demo.redis("east", 0);
    assert_rounds(demo, 1);
    run(&mut east, &additions(2));
    assert_rounds(demo, 2);
    by_full_sync(demo, "east", "west", || drop(run(&mut east, &additions(3))));
    assert_rounds(demo, 3);
    let refusal = east.try_call(&["XGROUP", "CREATE", "jobs", "g", "0", "MKSTREAM"]).unwrap_err();
    assert!(refusal.contains("format level 4"), "{refusal}");

    site.upgrade("west");
    for region in REGIONS {
        connect(demo, region);
    }
    assert_rounds(demo, 3);
    write_concurrently(demo, &additions(4), &additions(5));
    assert_rounds(demo, 5);
    site.demo.stop();
}
