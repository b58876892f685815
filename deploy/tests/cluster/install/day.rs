//! One day in the life of a deployment. Each procedure of the manual starts from what the earlier
//! ones have left, while a checked application runs on the forwarding ports.

mod application;
mod deployment;
mod phase;

use crate::harness::{Demo, Redis, RedisServer, Server, alone, client, path, send, words};
use crate::tools::backup::archive;
use crate::tools::import::{KEYS, filled, parts};
use application::Application;
use deployment::{Deployment, REGIONS, SMALL_NODE};
use flotilla_chaos::disk::SmallDisk;
use phase::Phase;
use std::path::Path;

#[test]
#[ignore = "slow, and mounts a file system, which needs root"]
fn an_application_loses_nothing_from_the_import_to_the_undoing_of_a_bad_delete() {
    let _machine = alone();
    let dir = tempfile::tempdir().unwrap();
    let source = filled("redis-server", dir.path(), &[]);
    let disk = SmallDisk::mount(&dir.path().join("disk"), 2 << 30).unwrap();
    let deployment = Deployment::start_east(&disk);
    let (demo, location) = (&deployment.demo, path(&dir, "archive"));
    let mut app = Application::default();

    let mut archiver = app.during(Phase::Import, |app| {
        import(demo, &source, dir.path());
        app.start_in(demo, "east");
        let archiver = archive::follow(&location, &["--state", &demo.state, "--cluster", "east"]);
        archive::caught_up(&location);
        archiver
    });
    app.during(Phase::AddRegion, |app| {
        deployment.add_west();
        app.start_in(demo, "west");
    });
    app.during(Phase::AssignHome, |_| {
        demo.does(&words("namespace home 0-5 east --auto --wait-regions 1"));
    });
    app.during(Phase::FullDisk, |app| fill_and_free(demo, &disk, app));
    app.during(Phase::Split, |_| split(demo));
    app.during(Phase::LoseHome, |_| demo.ctl(&["kill", "east"]));
    app.during(Phase::Recover, |_| {
        demo.ctl(&["restart", "east"]);
        demo.does(&["recover", "--yes", "--out", &path(&dir, "cut-off.jsonl")]);
        demo.is_protected("west");
    });
    app.during(Phase::Failback, |_| {
        demo.does(&words("failback --to east"));
        demo.wait_healthy();
        demo.is_protected("east");
    });
    app.during(Phase::UndoDelete, |_| undo_a_bad_delete(demo, &location));

    app.stop();
    demo.verify_equal();
    for region in REGIONS {
        let address = demo.address(region, 0, "forwarding");
        check_imported(&source, &address, app.keys());
        app.check_data(&mut Redis::new(&address));
    }
    app.check_replies();
    demo.wait_healthy();
    assert!(archiver.terminate().success(), "{}", archiver.output());
    deployment.demo.stop();
}

/// Migrates a server that is in use.
fn import(demo: &Demo, source: &RedisServer, dir: &Path) {
    let target = demo.address("east", 0, "resp");
    let writer = parts::start_writer(&source.address, KEYS);
    let url = format!("redis://{target}");
    let mut importer = parts::follower(dir, &["--from", &source.url, "--to", &url]);
    parts::caught_up(&mut importer, source, &target);
    writer.advance(10);
    writer.stop();
    parts::cut_over(dir, &mut importer);
}

/// Another program takes the last block of one node's disk.
fn fill_and_free(demo: &Demo, disk: &SmallDisk, app: &Application) {
    disk.squeeze(0).unwrap();
    app.await_refusal(SMALL_NODE);
    demo.status_says("nearly full");
    app.advance(|node| node != SMALL_NODE);
    disk.give_back().unwrap();
    demo.wait_healthy();
}

fn split(demo: &Demo) {
    demo.does(&words("namespace split default --partitions 2 --all-clusters --yes"));
    demo.wait_healthy();
    for region in REGIONS {
        assert_eq!(demo.status_of(region).groups_of("default").len(), 2, "in {region}");
    }
    demo.is_protected("east");
}

/// A client in the standby deletes the largest imported keys.
fn undo_a_bad_delete(demo: &Demo, location: &str) {
    archive::caught_up(location);
    let mut west = Redis::new(&demo.address("west", 0, "forwarding"));
    assert_eq!(send(&mut west, "FLOTILLA CLEAN PREFIX big:"), "5");
    let listed = archive::caught_up(location);
    let before = listed["deletions"][0]["before"].as_str().expect("the clean is listed");

    let mut restore = words("restore --cluster east --in-place --only-missing");
    restore.extend(["--from", location, "--at", before]);
    let plan = demo.does(&[&restore[..], &["--dry-run"]].concat());
    assert!(plan.contains(": 5 missing keys"), "{plan}");
    assert_eq!(send(&mut west, "KEYS big:*"), "");
    demo.does(&restore);
}

/// Checks that a region has the source's data, and only `own_keys` further keys.
fn check_imported(source: &RedisServer, address: &str, own_keys: usize) {
    let (mut original, mut copy) = (source.client(0), client(address, 0));
    parts::assert_same_keys((&mut original, &mut copy), "*", false);
    let imported: usize = send(&mut original, "DBSIZE").parse().unwrap();
    assert_eq!(send(&mut copy, "DBSIZE"), (imported + own_keys).to_string());
    assert_eq!(send(&mut copy, "FCALL hello 1 k0"), "hi");
    parts::assert_same((&mut source.client(5), &mut client(address, 5)), "*", false);
}
