//! Full disks stop growth, but no node, no read and no delete. A reserve that is larger than the
//! disk stands in for a full one, except in the slow tests.

use crate::harness::{
    Demo, Node, Redis, Server, busy, copy, eventually, free_ports, http_get, light, metric, noise,
    output_text,
};
use flotilla_base::ballast::{Ballast, START_BYTES};
use flotilla_chaos::disk::SmallDisk;
use flotilla_chaos::workload::text;
use flotilla_engine::rocks::{DiskSpace, Engine};
use flotilla_engine::tuning::EngineConfig;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Instant;

const MORE_THAN_ANY_DISK: i64 = 1 << 50;
const FILE_SYSTEMS: [&str; 3] = ["ext4", "xfs", "btrfs"];
const FULL: &str = "the disk is nearly full";

/// Waits until SET is refused for lack of space, with an error that contains `cause`.
fn await_refusal(redis: &mut Redis, cause: &str) -> String {
    eventually("SET is refused", || match redis.try_call(&["SET", "probe", "v"]) {
        Err(why) if why.contains(FULL) && why.contains(cause) => Ok(why),
        other => Err(format!("{other:?}")),
    })
}

#[test]
fn two_full_nodes_of_three_stop_growth_but_not_reads_or_deletes() {
    let _machine = light();
    let demo = Demo::start(&["--datacenters", "east", "--nodes", "3"]);
    let mut with_room = demo.redis("east", 0);
    with_room.becomes(&["SET", "k", "v"], "OK");

    demo.restart_with_reserve("east-n2", MORE_THAN_ANY_DISK);
    demo.restart_with_reserve("east-n3", MORE_THAN_ANY_DISK);
    await_refusal(&mut with_room, "`east-n3`");
    demo.route_answers("east", "/ready", 200, "");
    with_room.becomes(&["GET", "k"], "v");
    with_room.accepts(&["DEL", "k"], &[]);
    with_room.becomes(&["EXISTS", "k"], "0");

    demo.restart_with_reserve("east-n2", 512 << 20);
    demo.redis("east", 1).becomes_despite(&["SET", "k", "v"], "OK", &[FULL]);
    await_refusal(&mut demo.redis("east", 2), "on node `east-n3`");
    with_room.becomes_despite(&["SET", "k", "v"], "OK", &[FULL]);
    demo.stop();
}

#[test]
fn a_full_replica_stops_until_its_group_needs_it_and_then_nothing_grows() {
    let _machine = light();
    let demo = Demo::start(&["--datacenters", "east", "--nodes", "3", "--partitions", "1"]);
    let mut with_room = demo.redis("east", 0);
    demo.restart_with_reserve("east-n2", MORE_THAN_ANY_DISK);
    let (mut full, process) = (demo.redis("east", 1), demo.cluster("east")["nodes"][1].clone());
    await_refusal(&mut full, "on node `east-n2` (limits.disk_reserve)");
    eventually("the replica stops", || {
        with_room.becomes_despite(&["SET", "k", "old"], "OK", &[FULL]);
        let stopped = metric(&process, "flotilla_replicas_stopped");
        if stopped == [1.0] { Ok(()) } else { Err(format!("{stopped:?}")) }
    });
    with_room.becomes(&["MSET", "k", "v", "{k}gone", "v"], "OK");
    assert_eq!(full.call(&["GET", "k"]), "v");

    demo.ctl(&["kill", "east-n3"]);
    await_refusal(&mut with_room, "`east-n2` (limits.disk_reserve), or until node `east-n3`");
    let script = "redis.call('DEL', KEYS[1]) return redis.call('SET', KEYS[1], 'new')";
    let refused = with_room.try_call(&["EVAL", script, "1", "k"]).unwrap_err();
    assert!(refused.contains(FULL) && refused.contains("`east-n2`"), "{refused}");
    with_room.becomes(&["DEL", "{k}gone"], "1");
    assert_eq!([with_room.call(&["GET", "k"]), full.call(&["GET", "k"])], ["v", "v"]);

    demo.ctl(&["restart", "east-n3"]);
    with_room.becomes_despite(&["SET", "k", "new"], "OK", &[FULL]);
    demo.stop();
}

/// Starts a standalone node that logs to its own disk.
fn start_standalone(disk: &Path, port: u16) -> (Node, Redis) {
    let node = Node::with(&[]).data(disk.join("data")).log(disk.join("log")).port(port).spawn();
    let mut redis = node.redis();
    redis.becomes(&["PING"], "PONG");
    (node, redis)
}

/// What the node in `disk` holds in its ballast.
fn ballast_bytes(disk: &Path) -> u64 {
    Ballast::of(&disk.join("data")).space().unwrap().ballast_bytes
}

/// Deletes all keys of a node that refuses writes, which must then recover by itself.
fn assert_deletes_its_way_out(redis: &mut Redis, disk: &Path, whole_ballast: u64) {
    redis.becomes(&["DEL", "0"], "1");
    redis.becomes(&["FLUSHALL"], "OK");
    redis.becomes_despite(&["SET", "k", "v"], "OK", &[FULL]);
    await_ballast(disk, whole_ballast);
}

fn await_ballast(disk: &Path, whole_ballast: u64) {
    eventually("the ballast returns", || match ballast_bytes(disk) {
        bytes if bytes == whole_ballast => Ok(()),
        bytes => Err(format!("{bytes} of {whole_ballast} bytes")),
    });
}

#[test]
#[ignore = "mounts a file system, which needs root"]
fn a_running_node_deletes_its_way_out_on_every_file_system() {
    let _machine = busy();
    for kind in FILE_SYSTEMS {
        println!("on {kind}");
        let (temp, port) = (tempfile::tempdir().unwrap(), free_ports(3));
        let disk = SmallDisk::mount_as(kind, &temp.path().join("disk"), 3 << 30).unwrap();
        let (mut node, mut redis) = start_standalone(disk.path(), port);
        for number in 0..2_400_u64 {
            redis.becomes(&["SET", &number.to_string(), &text(number, 256 << 10)], "OK");
        }
        let whole = ballast_bytes(disk.path());
        disk.squeeze(0).unwrap();
        await_refusal(&mut redis, "delete keys");
        eventually("the ballast has freed space", || match disk.free().unwrap() {
            free if free > whole / 4 => Ok(()),
            free => Err(format!("{free} bytes are free")),
        });
        assert_deletes_its_way_out(&mut redis, disk.path(), whole);
        assert!(node.process.terminate().success());
    }
}

fn btrfs(words: &[&str], path: &Path) {
    let output = Command::new("btrfs").args(words).arg(path).output().unwrap();
    assert!(output.status.success(), "{}", output_text(&output));
}

/// A subvolume with a quota, which `statvfs` does not show.
fn volume_with_quota(disk: &SmallDisk, limit: &str) -> PathBuf {
    let volume = disk.path().join("volume");
    btrfs(&["quota", "enable"], disk.path());
    btrfs(&["subvolume", "create"], &volume);
    btrfs(&["qgroup", "limit", limit], &volume);
    volume
}

#[test]
#[ignore = "mounts a file system, which needs root"]
fn a_quota_is_a_full_disk_also_after_a_restart() {
    let _machine = busy();
    let (temp, port) = (tempfile::tempdir().unwrap(), free_ports(3));
    let disk = SmallDisk::mount_as("btrfs", &temp.path().join("disk"), 4 << 30).unwrap();
    let volume = volume_with_quota(&disk, "1200M");
    let (mut node, mut redis) = start_standalone(&volume, port);
    let value = |number| text(number, 256 << 10);
    redis.becomes(&["SET", "0", &value(0)], "OK");
    let (whole, mut stored) = (ballast_bytes(&volume), 1);
    loop {
        match redis.try_call(&["SET", &stored.to_string(), &value(stored)]) {
            Ok(_) => stored += 1,
            Err(why) if why.contains(FULL) => break,
            Err(why) => assert!(node.process.ended().is_none(), "{why}: {}", node.process.output()),
        }
    }
    eventually("the node names the quota", || {
        let ready = http_get(&format!("127.0.0.1:{}", port + 2), "/ready");
        format!("{ready:?}").contains("raise the quota").then_some(()).ok_or(format!("{ready:?}"))
    });
    redis.becomes(&["DEL", &(stored - 1).to_string()], "1");
    // The ballast grows again, which must not hide the quota from the next start.
    btrfs(&["qgroup", "limit", "1400M"], &volume);
    await_ballast(&volume, whole);
    node.process.kill();

    let (mut node, mut redis) = start_standalone(&volume, port);
    eventually("the node knows of the quota", || {
        let times = node.process.output().matches("a disk quota limits this node").count();
        (times == 2).then_some(()).ok_or(node.process.output())
    });
    for number in 0..stored - 1 {
        redis.becomes(&["GET", &number.to_string()], &value(number));
    }
    assert_deletes_its_way_out(&mut redis, &volume, whole);
    assert!(node.process.terminate().success());
}

/// The flush fails whatever the node releases, so RocksDB itself meets the quota.
#[test]
#[ignore = "mounts a file system, which needs root"]
fn the_store_resumes_after_a_quota_has_refused_its_flush() {
    let _machine = busy();
    let (temp, port) = (tempfile::tempdir().unwrap(), free_ports(3));
    let disk = SmallDisk::mount_as("btrfs", &temp.path().join("disk"), 4 << 30).unwrap();
    let volume = volume_with_quota(&disk, "none");
    // Only RocksDB's files are under the quota.
    assert!(start_standalone(disk.path(), port).0.process.terminate().success());
    let (store, moved) = (disk.path().join("data/data"), volume.join("store"));
    copy(&store, &moved);
    std::fs::remove_dir_all(&store).unwrap();
    std::os::unix::fs::symlink(&moved, &store).unwrap();
    let (mut node, mut redis) = start_standalone(disk.path(), port);
    let (value, mut stored) = (|number| text(number, 256 << 10), 0);
    btrfs(&["qgroup", "limit", "1M"], &volume);
    while !node.process.output().contains("the data store waits for space") {
        stored += u64::from(redis.try_call(&["SET", &stored.to_string(), &value(stored)]).is_ok());
        assert!(node.process.ended().is_none() && stored < 4_000, "{}", node.process.output());
    }
    btrfs(&["qgroup", "limit", "none"], &volume);
    redis.becomes(&["SET", "k", "v"], "OK");
    for number in 0..stored {
        redis.becomes(&["GET", &number.to_string()], &value(number));
    }
    assert!(node.process.terminate().success());
}

#[test]
#[ignore = "mounts a file system, which needs root"]
fn a_standalone_node_deletes_its_way_out_of_a_disk_that_another_program_has_filled() {
    let _machine = busy();
    FILE_SYSTEMS.into_iter().for_each(restart_on_a_full_disk_and_delete);
}

fn restart_on_a_full_disk_and_delete(kind: &str) {
    const VALUES: u64 = 1_600;
    println!("on {kind}");
    let (temp, port) = (tempfile::tempdir().unwrap(), free_ports(3));
    let disk = SmallDisk::mount_as(kind, &temp.path().join("disk"), 2 << 30).unwrap();
    let (mut node, mut redis) = start_standalone(disk.path(), port);
    let value = |number| text(number, 256 << 10);
    for number in 0..VALUES {
        redis.becomes(&["SET", &number.to_string(), &value(number)], "OK");
    }

    disk.squeeze(0).unwrap();
    let error = await_refusal(&mut redis, "delete keys");
    assert!(!error.contains("limits."), "a standalone node has no such setting: {error}");
    node.process.kill();
    disk.squeeze(0).unwrap();

    let (mut node, mut redis) = start_standalone(disk.path(), port);
    for number in 0..VALUES {
        redis.becomes(&["GET", &number.to_string()], &value(number));
    }
    redis.becomes(&["FLUSHALL"], "OK");
    redis.becomes(&["DBSIZE"], "0");
    eventually("the space is freed", || match disk.free().unwrap() {
        free if free > VALUES << 17 => Ok(()),
        free => Err(format!("{free} bytes are free")),
    });
    assert!(node.process.terminate().success());
}

#[test]
#[ignore = "mounts a file system, which needs root"]
fn a_node_outlasts_a_program_that_takes_every_freed_block() {
    let _machine = busy();
    let (temp, port) = (tempfile::tempdir().unwrap(), free_ports(3));
    let disk = SmallDisk::mount(&temp.path().join("disk"), 2 << 30).unwrap();
    let (mut node, mut redis) = start_standalone(disk.path(), port);
    let value = |number| text(number, 256 << 10);
    for number in 0..64 {
        redis.becomes(&["SET", &number.to_string(), &value(number)], "OK");
    }
    let take_everything = || {
        eventually("the ballast is used up", || {
            disk.squeeze(0).unwrap();
            let left = ballast_bytes(disk.path());
            (left <= START_BYTES).then_some(()).ok_or(left.to_string())
        });
        disk.squeeze(0).unwrap();
    };
    take_everything();
    await_refusal(&mut redis, "delete keys");
    assert_eq!(redis.call(&["GET", "7"]), value(7));
    node.process.kill();
    take_everything();

    let (mut node, mut redis) = start_standalone(disk.path(), port);
    redis.becomes(&["GET", "7"], &value(7));
    disk.give_back().unwrap();
    redis.becomes_despite(&["SET", "k", "v"], "OK", &[FULL]);
    for number in 0..64 {
        assert_eq!(redis.call(&["GET", &number.to_string()]), value(number));
    }
    assert!(node.process.terminate().success());
}

#[test]
#[ignore = "mounts a file system, which needs root"]
fn a_store_flushes_again_after_a_compaction_that_does_not_fit() {
    let _machine = light();
    let temp = tempfile::tempdir().unwrap();
    let disk = SmallDisk::mount(&temp.path().join("disk"), 256 << 20).unwrap();
    let engine = Engine::open(disk.path(), &EngineConfig::for_memory(64 << 20)).unwrap();
    let add_file = |engine: &Engine, key: u8| {
        engine
            .write(|batch| {
                batch.put_cf(engine.data(), [], "makes the files overlap");
                batch.put_cf(engine.data(), [key], noise(1 << 20));
            })
            .unwrap();
        engine.flush().unwrap();
    };
    engine.wait_for_space(true);
    engine.pause_compactions().unwrap();
    (0..40).for_each(|key| add_file(&engine, key));

    disk.squeeze(16 << 20).unwrap();
    engine.reclaim(DiskSpace { free_bytes: u64::MAX, is_full: false }, Instant::now()).unwrap();
    eventually("the compaction fails and deletes its output", || {
        let (errors, free) = (engine.background_errors(), disk.free().unwrap());
        (errors > 0 && free > 8 << 20).then_some(()).ok_or(format!("{errors} errors, {free} free"))
    });
    engine.pause_compactions().unwrap();
    let writer = std::thread::spawn(move || (40..44).for_each(|key| add_file(&engine, key)));
    eventually("the flushes end", || writer.is_finished().then_some(()).ok_or(String::new()));
    writer.join().unwrap();
}
