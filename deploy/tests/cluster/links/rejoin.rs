//! A linked cluster is wiped, restored from an older copy, or creates a namespace again.

use crate::harness::{Demo, Redis, copy, eventually, http_json, light, output_text, signal};
use serde_json::Value as Json;
use std::path::PathBuf;

fn set_all(redis: &mut Redis, prefix: &str, count: u32) {
    (0..count).for_each(|number| drop(redis.call(&["SET", &format!("{prefix}:{number}"), "v"])));
}

fn small(datacenters: &str) -> Demo {
    Demo::start(&["--rtt", "10ms", "--nodes", "1", "--datacenters", datacenters])
}

#[test]
fn a_wiped_cluster_stops_its_links_and_rejoins_with_the_writes_of_both() {
    let _machine = light();
    let demo = small("east,west");
    let (mut east, mut west) = (demo.redis("east", 0), demo.redis("west", 0));
    set_all(&mut east, "east", 50);
    set_all(&mut west, "before", 50);
    east.call(&["INCRBY", "n", "1000"]);
    west.call(&["INCRBY", "n", "100"]);
    demo.verify_equal();

    west = demo.wipe_west();
    set_all(&mut west, "after", 50);
    assert_eq!(west.call(&["INCR", "n"]), "1");
    demo.west_has_diverged();
    let wrong = demo.tool(&["link", "rejoin", "east"]);
    assert!(
        !wrong.status.success() && output_text(&wrong).contains("rejoin west"),
        "{}",
        output_text(&wrong)
    );
    let plan = demo.does(&["link", "rejoin", "west", "--dry-run"]);
    assert!(plan.contains("from incarnation 1 to 2") && plan.contains("dry run"), "{plan}");
    assert!(demo.rejoin_west().contains("rejoined at incarnation 2"));
    for redis in [&mut east, &mut west] {
        redis.becomes(&["GET", "n"], "1101");
        redis.becomes(&["DBSIZE"], "151");
    }
    demo.verify_equal();
    for cluster in ["east", "west"] {
        let ready = || http_json(&demo.cluster(cluster)["syncers"][0], "/ready");
        eventually("ready", || ready()?.0.eq(&200).then_some(()).ok_or(format!("{:?}", ready())));
    }

    // PD starts with the old number in its configuration, and a plain restart is no divergence.
    demo.kill_west();
    west = demo.restart_west();
    assert!(demo.rejoin_west().contains("incarnation 2 and its links are live: nothing to do"));
    west.call(&["INCR", "n"]);
    east.becomes(&["GET", "n"], "1102");
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_restored_cluster_with_a_longer_log_brings_no_deleted_key_back() {
    let _machine = light();
    let demo = small("east,west");
    let (mut east, mut west) = (demo.redis("east", 0), demo.redis("west", 0));
    set_all(&mut west, "deleted", 30);
    west.call(&["INCRBY", "n", "60"]);
    demo.verify_equal();
    let backup =
        |dir: &PathBuf| dir.with_file_name(format!("copy-{}", dir.file_name().unwrap().display()));
    demo.kill_west().iter().for_each(|dir| copy(dir, &backup(dir)));

    west = demo.restart_west();
    set_all(&mut west, "lost", 30);
    west.call(&["INCRBY", "n", "40"]);
    (0..30).for_each(|number| drop(east.call(&["DEL", &format!("deleted:{number}")])));
    demo.verify_equal();
    demo.tombstones_are_collected();

    demo.ctl(&["cut", "west", "east"]);
    for dir in demo.kill_west() {
        std::fs::remove_dir_all(&dir).expect("removed");
        copy(&backup(&dir), &dir);
    }
    west = demo.restart_west();
    set_all(&mut west, "after", 600);
    assert_eq!(west.call(&["INCR", "n"]), "61");
    demo.does(&["link", "merge", "east"]);
    demo.does(&["link", "merge", "west"]);
    demo.ctl(&["heal"]);
    demo.west_has_diverged();
    assert_eq!(east.call(&["DBSIZE"]), "31", "neither the log nor the full sync has arrived");

    demo.rejoin_west();
    for redis in [&mut east, &mut west] {
        redis.becomes(&["GET", "n"], "101");
        redis.becomes(&["DBSIZE"], "631");
        assert_eq!(redis.call(&["EXISTS", "deleted:0", "lost:0", "after:599"]), "2");
    }
    demo.verify_equal();
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_syncer_that_outlives_a_wipe_discards_its_map() {
    let _machine = light();
    let demo = small("east,west");
    demo.redis("west", 0).call(&["SET", "before", "v"]);
    demo.verify_equal();
    let (syncer, others): (Vec<_>, Vec<_>) =
        demo.kill_west().into_iter().partition(|dir| dir.ends_with("west-syncer"));
    others.iter().for_each(|dir| std::fs::remove_dir_all(dir).unwrap());
    let mut west = demo.restart_west();

    demo.west_has_diverged();
    assert!(syncer[0].join("map.json.old").exists());
    demo.rejoin_west();
    west.becomes(&["GET", "before"], "v");
    demo.verify_equal();

    // The same with a syncer that keeps running, in a later incarnation.
    for name in ["west-pd", "west-n1"] {
        demo.ctl(&["kill", name]);
    }
    others.iter().for_each(|dir| std::fs::remove_dir_all(dir).unwrap());
    for name in ["west-pd", "west-n1"] {
        demo.ctl(&["restart", name]);
    }
    demo.status_says("link rejoin west");
    demo.rejoin_west();
    demo.redis("west", 0).becomes(&["GET", "before"], "v");
    demo.verify_equal();
    demo.stop();
}

#[test]
fn a_counter_adds_up_after_one_cluster_creates_its_namespace_again() {
    let _machine = light();
    let demo = small("east,west");
    let create = |cluster| {
        let spec = ["--synced", "--partitions", "1", "--replicas", "1", "--cluster", cluster];
        demo.does(&[&["namespace", "create", "jobs"][..], &spec].concat());
        let mut redis = demo.redis(cluster, 0);
        redis.becomes(&["SELECT", "jobs"], "OK");
        redis.becomes(&["EXISTS", "absent"], "0");
        redis
    };
    let (mut east, mut west) = (create("east"), create("west"));
    east.call(&["INCRBY", "n", "1000"]);
    west.call(&["INCRBY", "n", "100"]);
    east.becomes(&["GET", "n"], "1100");
    west.becomes(&["GET", "n"], "1100");
    demo.ctl(&["cut", "east", "west"]);
    demo.ctl(&["cut", "west", "east"]);
    demo.does(&["namespace", "drop", "jobs", "--yes", "--cluster", "west"]);
    west = eventually("the new namespace is served", || {
        let mut west = create("west");
        if west.try_call(&["GET", "n"])?.text().is_none() { Ok(west) } else { Err("old".into()) }
    });
    assert_eq!(west.call(&["INCR", "n"]), "1");
    demo.ctl(&["heal"]);
    east.becomes(&["GET", "n"], "1101");
    west.becomes(&["GET", "n"], "1101");
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_cluster_of_three_rejoins_when_it_is_fenced_and_when_it_is_wiped_again() {
    let _machine = light();
    let demo = small("east,west,north");
    let mut west = demo.redis("west", 0);
    west.call(&["INCRBY", "n", "100"]);
    demo.verify_equal();
    // Only north gets this one.
    demo.ctl(&["cut", "west", "east"]);
    west.call(&["INCRBY", "n", "10"]);
    demo.redis("north", 0).becomes(&["GET", "n"], "110");
    demo.does(&["link", "fence", "west", "--cluster", "east"]);
    for (incarnation, sum) in [(2, "111"), (3, "112")] {
        demo.wipe_west().call(&["INCR", "n"]);
        demo.ctl(&["heal"]);
        assert!(demo.rejoin_west().contains(&format!("rejoined at incarnation {incarnation}")));
        for cluster in ["east", "west", "north"] {
            demo.redis(cluster, 0).becomes(&["GET", "n"], sum);
        }
        demo.verify_equal();
    }
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn an_idle_link_has_no_lag_and_a_syncer_without_its_nodes_is_not_ready() {
    let _machine = light();
    let demo = small("east,west");
    let known = |link: &Json| link["lag_seconds"] == 0.0 && link["lag_unknown"] == false;
    demo.links_become("east", "are live", |link| link["state"] == "live" && known(link));
    let node = demo.pid("east-n1");
    signal("-STOP", node);
    let deaf = |link: &Json| link["reason"] == "not-following" && link["lag_unknown"] == true;
    demo.links_become("east", "hear nothing", deaf);
    let syncer = &demo.cluster("east")["syncers"][0];
    assert_eq!(http_json(syncer, "/ready").expect("/ready").0, 503);
    let ages = crate::harness::metric(syncer, "flotilla_link_age_seconds");
    assert!(!ages.is_empty() && ages.iter().all(|age| age.is_nan()), "{ages:?}");
    signal("-CONT", node);

    demo.ctl(&["cut", "east", "west"]);
    let cut = |link: &Json| link["state"] == "disconnected" && known(link);
    demo.links_become("east", "are cut without lag", cut);
    demo.redis("east", 0).call(&["SET", "k", "v"]);
    demo.link_becomes("east", "lags", |link| link["lag_seconds"].as_f64() > Some(3.0));
    let links = demo.links_become("east", "report", |_| true);
    assert_eq!(links.iter().filter(|link| !cut(link)).count(), 1, "only the written group lags");
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_large_value_crosses_a_thin_link_by_log_and_by_full_sync() {
    let _machine = light();
    let demo = small("east,west");
    let (mut east, mut value) = (demo.redis("east", 0), vec![0u8; 8 << 20]);
    rand::fill(&mut value[..]);
    demo.links_become("east", "are live", |link| link["state"] == "live");
    demo.ctl(&["wan", "east", "west", "--rtt", "60ms", "--rate", "10mbit"]);
    east.send(&[&b"SET"[..], b"{a}large", &value]).expect("a reply");
    east.call(&["SET", "{a}small", "v"]);
    demo.redis("west", 0).becomes(&["GET", "{a}small"], "v");
    let syncer = &demo.cluster("east")["syncers"][0];
    let sent: f64 = crate::harness::metric(syncer, "flotilla_link_sent_bytes_total").iter().sum();
    assert!(sent < f64::from(9 << 20), "it was sent once: {sent}");
    demo.wipe_west();
    demo.rejoin_west();
    demo.redis("west", 0).becomes(&["STRLEN", "{a}large"], "8388608");
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_forced_rejoin_that_stopped_after_its_raise_is_finished_without_force() {
    use flotilla_net::{pd_client::PdClient, tls::Tls};
    use flotilla_topology::api::{LinkOp, PdRequest};
    use flotilla_topology::ids::Incarnation;
    let _machine = light();
    let demo = small("east,west");
    demo.redis("west", 0).call(&["SET", "k", "v"]);
    demo.verify_equal();
    let west = demo.cluster("west");
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let tls = Tls::load(&serde_json::from_value(west["client"].clone()).unwrap()).unwrap();
        let pd = PdClient::new(vec![west["pd"][0]["rpc"].as_str().unwrap().to_owned()], tls);
        pd.compare_all_from(Incarnation(2)).await.unwrap();
        let op = LinkOp::Rejoin { incarnation: Incarnation(2) };
        pd.call(PdRequest::Link { peer: "west".into(), op, dry_run: false }).await.unwrap();
    });
    demo.ctl(&["kill", "west-pd"]);
    demo.ctl(&["restart", "west-pd"]);
    demo.status_says("a forced rejoin has not compared all rows yet");
    assert!(demo.does(&["recover", "--yes"]).contains("all rows are compared"));
    let requests = |region: &str| {
        let status = http_json(&demo.cluster(region)["pd"][0], "/api/v1/status").unwrap().1;
        status.to_string().contains("operator_merges")
    };
    assert!(requests("east") && requests("west"));
    demo.wait_healthy();
    demo.does(&["link", "rejoin", "west", "--force"]);
    demo.wait_healthy();
    demo.stop();
}
