//! Sources that are partial, stale or under pressure, and targets that are the wrong server.

use super::LARGE;
use super::parts::{
    assert_same, caught_up, cut_over, folder, follower, mixed_key, pipe, refused, report, stops,
};
use crate::harness::{Demo, FAR, Node, RedisServer, Server, eventually, light, signal};

#[test]
fn no_mistake_destroys_the_last_copy_or_repeats_an_old_result() {
    let _machine = light();
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path();
    let (source, target) = (RedisServer::start("redis-server", dir, &[]), Node::ready());
    pipe(&source.address, (0..20).map(mixed_key));
    source.run("ACL SETUSER blind on >pw ~* +@all -info");
    let args = ["--from", &source.url, "--to", &target.url, "--flush"];
    for to in [&source.url, &format!("redis://blind:pw@{}", source.address)] {
        refused(dir, &[&args[..], &["--to", to, "--follow"]].concat(), 2, "not a Flotilla node");
    }
    assert_eq!(source.run("DBSIZE"), "20");

    let mut importer = follower(dir, &args);
    caught_up(&mut importer, &source, &target.address);
    cut_over(dir, &mut importer);
    source.run("SET after rehearsal");
    let again = [&args[..], &["--follow"]].concat();
    for args in [&again[..], &["--cutover"]] {
        assert!(!refused(dir, args, 1, "this import finished at 20").contains("equal"));
    }

    let mut importer = follower(dir, &[&args[..], &["--restart"]].concat());
    caught_up(&mut importer, &source, &target.address);
    let port = source.port;
    signal("-KILL", source.process.pid());
    let empty = RedisServer::start_at(port, "redis-server", &folder(dir, "empty"), &[]);
    stops(&mut importer, 1, "may be the only copy");
    refused(dir, &again, 1, "may be the only copy");
    refused(dir, &["--from", &empty.url, "--to", &target.url, "--compare-only"], 1, "22 differ");
}

#[test]
fn a_sentinel_a_loading_server_and_a_replica_out_of_sync_are_refused() {
    let _machine = light();
    let temp = tempfile::tempdir().unwrap();
    let (dir, target) = (temp.path(), Node::ready());
    let is_refused = |source: &RedisServer, code, text: &str| {
        for mode in ["--flush", "--follow", "--scan", "--compare-only", "--dry-run"] {
            refused(dir, &["--from", &source.url, "--to", &target.url, mode], code, text);
        }
    };
    is_refused(&RedisServer::sentinel(dir), 2, "is a Sentinel");
    let master = RedisServer::start("redis-server", dir, &["--repl-diskless-sync-delay", "1000"]);
    pipe(&master.address, (0..50_000).map(mixed_key).chain(["SAVE".to_owned()]));
    let slowly = ["--key-load-delay", "2000", "--loading-process-events-interval-bytes", "1024"];
    is_refused(&RedisServer::start("redis-server", dir, &slowly), 3, "still loading");
    let replica = master.replica(&folder(dir, "replica"));
    master.shows("INFO replication", "state=wait_bgsave");
    is_refused(&replica, 3, "not in sync with its master");
    master.run("CONFIG SET repl-diskless-sync-delay 0");
    replica.shows("INFO replication", "master_link_status:up");
    drop(master);
    replica.shows("INFO replication", "master_link_status:down");
    is_refused(&replica, 3, "not in sync with its master");
    assert_eq!(target.run("DBSIZE"), "0");
}

#[test]
fn moves_are_replayed_and_a_full_source_is_followed() {
    let _machine = light();
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path();
    let (source, target) = (RedisServer::start("redis-server", dir, &[]), Node::ready());
    for command in ["RPUSH jobs", "RPUSH done", "SADD set"] {
        pipe(&source.address, (0..2 * LARGE).map(|n| format!("{command} job-{n}")));
    }
    let mut importer =
        follower(dir, &["--from", &source.url, "--to", &target.url, "--exclude", "tmp:*"]);
    let mut work = |round: usize| {
        let moves = format!(
            "RPOPLPUSH jobs busy,BRPOPLPUSH jobs busy 1,LMOVE busy done LEFT RIGHT,RPUSH done x,\
             LMOVE jobs done LEFT LEFT,LMOVE done jobs LEFT RIGHT,RPOPLPUSH jobs jobs,\
             RPOPLPUSH busy jobs,SMOVE set seen job-{round},RPOPLPUSH jobs tmp:list"
        );
        let moves = format!("MULTI,{moves},EXEC");
        pipe(&source.address, moves.split(',').map(str::to_owned));
        // The second mark arrives after the round of the first has ended.
        (0..2).for_each(|_| caught_up(&mut importer, &source, &target.address));
    };
    (0..2).for_each(&mut work);
    source.run("CONFIG RESETSTAT");
    (2..5).for_each(&mut work);
    let stats = source.run("INFO commandstats");
    assert!(stats.contains("cmdstat_exec:calls=3,"), "a large key was read again: {stats}");
    assert_eq!(
        (target.run("EXISTS tmp:list"), source.run("DEL tmp:list")),
        ("0".into(), "1".into())
    );
    assert_same((&mut source.client(0), &mut target.client(0)), "*", false);

    source.run("CONFIG SET maxmemory 1");
    source.run(&format!("PEXPIREAT jobs {FAR}"));
    target.client(0).becomes(&["PEXPIRETIME", "jobs"], &FAR.to_string());
    let mut client = source.client(0);
    client.call(&["LPOP", "jobs"]);
    assert_eq!(client.call(&["WAIT", "1", "500"]), "0", "the importer counts as a replica");
    assert!(source.run("INFO replication").contains(",offset=0,"));
    eventually("the importer shows its lag", || {
        let output = importer.output();
        if output.contains(" writes (0 bytes behind)") { Ok(()) } else { Err(output) }
    });
    cut_over(dir, &mut importer);
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_failover_chooses_the_real_replica_and_a_stale_replica_is_not_cut_over() {
    let _machine = light();
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path();
    let (first, target) = (RedisServer::start("redis-server", dir, &[]), Node::ready());
    let args = ["--from", &first.url, "--to", &target.url, "--flush", "--timeout", "5s"];
    let mut importer = follower(dir, &args);
    caught_up(&mut importer, &first, &target.address);
    let second = first.replica(&folder(dir, "second"));
    second.run("CONFIG SET repl-ping-replica-period 1");
    second.shows("INFO replication", "master_link_status:up");
    caught_up(&mut importer, &first, &target.address);
    first.run("FAILOVER TIMEOUT 60000");
    second.shows("ROLE", "master");
    caught_up(&mut importer, &second, &target.address);

    signal("-STOP", second.process.pid());
    refused(dir, &["--cutover"], 1, "stopped before the cut-over");
    signal("-CONT", second.process.pid());
    stops(&mut importer, 3, "hears nothing from its master");
    let mut importer = follower(dir, &args);
    caught_up(&mut importer, &second, &target.address);
    cut_over(dir, &mut importer);

    let mut importer = follower(dir, &[&args[..], &["--restart"]].concat());
    caught_up(&mut importer, &second, &target.address);
    let port = second.port;
    drop(second);
    stops(&mut importer, 3, "not in sync with its master");
    let _empty = RedisServer::start_at(port, "redis-server", &folder(dir, "empty"), &[]);
    first.shows("INFO replication", "master_link_status:up");
    refused(dir, &[&args[..], &["--follow"]].concat(), 1, "may be the only copy");
    assert_eq!((first.run("DBSIZE"), target.run("DBSIZE")), ("0".into(), "1".into()));
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_source_shuts_down_promptly_and_its_older_file_is_not_followed() {
    let _machine = light();
    let temp = tempfile::tempdir().unwrap();
    let dir = temp.path();
    let source = RedisServer::start("redis-server", dir, &["--shutdown-timeout", "1000"]);
    let target = Node::ready();
    let mut importer = follower(dir, &["--from", &source.url, "--to", &target.url, "--flush"]);
    caught_up(&mut importer, &source, &target.address);
    source.run("SAVE");
    caught_up(&mut importer, &source, &target.address);
    signal("-TERM", source.process.pid());
    let _older = RedisServer::start_at(source.port, "redis-server", dir, &[]);
    stops(&mut importer, 1, "may be the only copy");
    assert_eq!(target.run("GET mark"), "2");
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_linked_region_is_not_flushed_and_a_dry_run_finds_a_read_only_target() {
    let _machine = light();
    let temp = tempfile::tempdir().unwrap();
    let (dir, demo) = (temp.path(), Demo::start(&["--datacenters", "east,west", "--nodes", "1"]));
    let url =
        |name| format!("redis://{}", demo.cluster(name)["nodes"][0]["resp"].as_str().unwrap());
    let (east, west, source) =
        (url("east"), url("west"), RedisServer::start("redis-server", dir, &[]));
    source.run("SET k v");
    report(dir, &["--from", &source.url, "--to", &east], 0);
    demo.redis("west", 0).becomes(&["GET", "k"], "v");
    refused(dir, &["--from", &east, "--to", &west, "--flush"], 1, "synced with it");
    demo.moves_home(&["namespace", "home", "default", "east"]);
    eventually("west is read-only", || {
        demo.redis("west", 0).try_call(&["DEL", "none"]).err().ok_or_else(String::new)
    });
    let args = ["--from", &source.url, "--to", &west, "--merge", "--dry-run"];
    refused(dir, &args, 1, "is read-only");
}
