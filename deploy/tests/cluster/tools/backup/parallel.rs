//! Restores whose groups load side by side, and in several waves.

use super::archive::{caught_up, follow};
use super::data::{assert_same, contents};
use super::in_place::kill_once_it_writes;
use crate::harness::{Demo, Process, Redis, alone, busy, json, refused, select, send, words};
use std::time::Instant;

fn fill(redis: &mut Redis, thousands: std::ops::Range<u32>) {
    for thousand in thousands {
        let pairs = (0..1000).map(|it| format!(" key:{thousand}:{it} {it:0200}"));
        assert_eq!(send(redis, &format!("MSET{}", String::from_iter(pairs))), "OK");
    }
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn groups_are_restored_side_by_side_and_resume_after_a_kill_in_other_waves() {
    let _machine = busy();
    let demo = Demo::start(&["--datacenters", "east", "--partitions", "8"]);
    let (backup, mut redis) = (demo.file("backup").display().to_string(), demo.redis("east", 0));
    fill(&mut redis, 0..40);
    let expected = contents(&mut redis);
    demo.does(&["backup", "--out", &backup, "--parallel", "8"]);
    send(&mut redis, "FLUSHDB");
    let words = ["restore", "--from", &backup, "--in-place"];
    kill_once_it_writes(&[&words[..], &["--state", &demo.state]].concat(), &mut redis);
    let resumed = json(demo.tool(&[&words[..], &["--json", "--parallel", "3"]].concat()));
    assert_eq!(resumed["namespaces"][0]["created"], 40_000, "{resumed}");
    assert_eq!(resumed["namespaces"][0]["resumed"], true, "{resumed}");
    assert_same(&contents(&mut redis), &expected);
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn an_archive_is_restored_in_waves_across_a_split_and_checked_before_the_first() {
    let _machine = busy();
    let demo = Demo::start(&words("--datacenters east --nodes 1 --partitions 4"));
    let (archive, mut redis) = (demo.file("archive").display().to_string(), demo.redis("east", 0));
    fill(&mut redis, 0..4);
    let mut archiver: Process = follow(&archive, &["--state", &demo.state]);
    caught_up(&archive);
    fill(&mut redis, 2..6);
    demo.does(&words("namespace split default --partitions 8 --force"));
    fill(&mut redis, 5..8);
    assert_eq!(send(&mut redis, "DEL key:0:0 key:3:1 key:7:2"), "3");
    let expected = contents(&mut redis);
    caught_up(&archive);
    assert!(archiver.terminate().success(), "{}", archiver.output());
    let restore = |into: &str, partitions: &str| {
        let target = ["--into", into, "--partitions", partitions, "--parallel", "1"];
        demo.tool(&[&["restore", "--from", &archive, "--json"], &target[..]].concat())
    };
    for (into, partitions) in [("fewer", "3"), ("more", "16")] {
        assert_eq!(json(restore(into, partitions))["namespaces"][0]["keys"], 7_997);
        assert_same(&contents(&mut select(demo.redis("east", 0), into)), &expected);
        assert_eq!(json(restore(into, partitions))["changed"], false);
    }
    let mut files = super::files(archive.as_ref());
    files.retain(|it| it.extension().is_some_and(|it| it == "rows"));
    let last_groups = files.iter().filter(|it| it.to_str().unwrap().ends_with("-0.rows"));
    let newest = last_groups.max_by_key(|it| it.metadata().unwrap().modified().unwrap());
    std::fs::write(newest.unwrap(), "damaged").unwrap();
    refused(restore("third", "2"), "bytes instead of");
    assert!(!demo.does(&["namespace", "list"]).contains("third"));
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_restore_into_a_stretched_cluster_keeps_up_with_sixteen_clients() {
    let _machine = alone();
    let demo = Demo::start_timed(&words("--mode stretched --datacenters a,b,c --partitions 8"));
    let (backup, value) = (demo.file("backup").display().to_string(), &"x".repeat(4096));
    let connect = || demo.redis("demo", 0);
    connect().becomes(&["DBSIZE"], "0");
    // 16 MiB, in requests of 256 KiB.
    let (clients, began) = (Vec::from_iter((0..16).map(|it| (it, connect()))), Instant::now());
    std::thread::scope(|scope| {
        for (client, mut redis) in clients {
            scope.spawn(move || {
                for request in 0..4 {
                    let pairs = (0..64).map(|it| format!(" {client}:{request}:{it} {value}"));
                    assert_eq!(
                        send(&mut redis, &format!("MSET{}", String::from_iter(pairs))),
                        "OK"
                    );
                }
            });
        }
    });
    let control = began.elapsed();
    demo.does(&["backup", "--out", &backup]);
    assert_eq!(send(&mut connect(), "FLUSHDB"), "OK");
    let began = Instant::now();
    demo.does(&["restore", "--from", &backup]);
    let took = began.elapsed();
    println!("the restore took {took:.2?}, and the clients {control:.2?}");
    assert_eq!(send(&mut connect(), "DBSIZE"), "4096");
    assert!(took <= 2 * control);
    demo.stop();
}
