//! Release 0.5.0, at format level 5. The tests of exports resume those of its standalone node.

use super::fixture::{Namespace, Step, call, replays, unpack, word};
use super::surface::{Surface, fields};
use super::witnessed::{
    CLUSTERS, CUT_OFF_FILE, NewWrites, Policy, await_health, has_automatic_homes,
    witness_keeps_its_votes,
};
use super::{connect, has_settings, is_restored, standalone_opens_whole};
use crate::harness::{Demo, Redis, busy, ensure, eventually, http_json, light, select_forwarding};
use crate::tools::backup::export::Export;
use flotilla_topology::api::Facts;
use serde::Deserialize;
use serde_json::{Value as Json, json};
use std::collections::BTreeMap;

const RELEASE: &str = "0.5.0";

type Namespaces = BTreeMap<String, Namespace>;

#[derive(Deserialize)]
struct Clusters {
    arguments: Vec<String>,
    namespaces: Namespaces,
    /// By cluster; see [`has_settings`].
    settings: BTreeMap<String, Vec<String>>,
    policy: Policy,
    /// Reads of a write that only east's checkpoint from before its rewind has.
    before_rewind: Vec<Step>,
    later: BTreeMap<String, NewWrites>,
    /// The commands of one connection to east's forwarding port.
    forwarded: Vec<Step>,
    after_takeover: Vec<Step>,
}

#[derive(Deserialize)]
struct Backups {
    namespaces: Namespaces,
    settings: Vec<String>,
    policy: Policy,
    /// From the archive: the namespace, further flags, the target, its partitions and its content.
    restores: Vec<(String, Vec<Json>, String, u32, Namespace)>,
}

#[derive(Deserialize)]
struct Repaired {
    namespaces: Namespaces,
    /// East's marked groups, and whether each has lost all its keys.
    incomplete: Json,
    keys_left: u64,
}

fn both_hold(demo: &Demo, namespaces: &Namespaces) {
    for cluster in CLUSTERS {
        for (name, namespace) in namespaces {
            is_restored(connect(demo, cluster, name), namespace);
        }
    }
}

fn facts_of_east(demo: &Demo) -> Result<Facts, String> {
    let (_, status) = http_json(&demo.cluster("east")["pd"][0], "/api/v1/status")?;
    serde_json::from_value(status["facts"].clone()).map_err(|error| error.to_string())
}

fn await_error(redis: &mut Redis, command: &[&str], code: &str) {
    eventually(&format!("{command:?} gets {code}"), || {
        let reply = redis.try_call(command);
        ensure(reply.as_ref().is_err_and(|error| error.starts_with(code)), reply)
    });
}

/// The export has followed a split. It is released, because a late one is a problem in the status.
fn resume_export(demo: &Demo, surface: &Surface) {
    assert_eq!(surface.tool("export --out export --cluster west")["gaps"], 0);
    surface.answer("export --out export --release --cluster west");
    Export::at(&demo.file("export"), "jsonl").equals(&demo.address("west", 0, "resp"));
}

/// West had copied the namespace, but could not swap it without east.
fn resume_split(surface: &Surface) {
    let done = surface.tool("namespace split growing --partitions 2 --cluster west --yes");
    assert!(done["changed"] == true && done["partitions"] == 2, "{done}");
}

fn lift_size_limit(demo: &Demo, surface: &Surface) {
    let (mut full, write) = (connect(demo, "west", "full"), ["SET", "k", "v"]);
    await_error(&mut full, &write, "OOM");
    surface.tool("namespace alter full --max-size none --cluster west");
    full.becomes_despite(&write, "OK", &["OOM"]);
}

impl Clusters {
    fn undo_rewind(&self, demo: &Demo, surface: &Surface) {
        let report = surface.answer(&format!("cut-off apply --dry-run {CUT_OFF_FILE}"));
        surface.has("cut-off apply --dry-run --json", &fields(&report));
        eventually("east reports its checkpoint", || {
            ensure(!facts_of_east(demo)?.rewind_checkpoints.is_empty(), "none")
        });
        surface.answer("backup --cluster east --before-rewind 2 --out before-rewind");
        surface.answer(
            "restore --cluster west --from before-rewind --namespace jobs --in-place \
             --only-missing --prefix cut-off",
        );
        replays(&mut connect(demo, "west", "jobs"), &self.before_rewind);
    }

    /// Writes in east, which forwards those of `jobs`. Returns the connection that does that.
    fn replicate_new_writes(&self, demo: &Demo) -> Redis {
        let mut forwarding = select_forwarding(&demo.address("east", 0, "forwarding"), "jobs");
        forwarding.becomes(&["SET", "open", "1"], "OK");
        replays(&mut connect(demo, "east", "default"), &self.later["default"].writes);
        replays(&mut forwarding, &self.later["jobs"].writes);
        replays(&mut forwarding, &self.forwarded);
        demo.verify_equal();
        for (name, later) in &self.later {
            replays(&mut connect(demo, "west", name), &later.reads_after_writes);
        }
        forwarding
    }
}

#[test]
fn a_standalone_directory_of_the_fifth_release_opens_whole() {
    standalone_opens_whole("0.5.0/standalone");
}

#[test]
fn split_clusters_of_the_fifth_release_open_whole_converge_and_fail_over() {
    let _machine = busy();
    let temp = tempfile::tempdir().unwrap();
    let stored: Clusters = unpack("0.5.0/demo", temp.path());
    let surface = Surface::of(RELEASE, temp.path());
    let demo = Demo::start_in(temp, &Vec::from_iter(stored.arguments.iter().map(String::as_str)));
    demo.verify_equal();
    resume_export(&demo, &surface);
    for (cluster, lines) in &stored.settings {
        has_settings(&demo, cluster, lines);
    }
    resume_split(&surface);
    both_hold(&demo, &stored.namespaces);
    lift_size_limit(&demo, &surface);
    has_automatic_homes(&demo, &["jobs"], &stored.policy);
    let applied = surface.tool("namespace apply declared.toml");
    let changes = json!([applied["changed"], applied["differences"], applied["blocked"]]);
    assert_eq!(changes, json!([false, [], []]));
    stored.undo_rewind(&demo, &surface);
    let mut forwarding = stored.replicate_new_writes(&demo);
    surface.is_served_by(&demo);

    await_health(&demo);
    demo.ctl(&["kill", "west"]);
    forwarding.becomes(&["SET", "home", "east"], "OK");
    replays(&mut forwarding, &stored.after_takeover);
    surface.has_soon("summary of status --json", || Ok(fields(&demo.status_json()["summary"])));
    demo.stop();
}

#[test]
fn a_witness_of_the_fifth_release_keeps_its_votes() {
    witness_keeps_its_votes("0.5.0/demo", 1);
}

#[test]
fn backups_of_the_fifth_release_rebuild_two_regions_and_restore_both_sides_of_a_split() {
    let _machine = light();
    let temp = tempfile::tempdir().unwrap();
    let expected: Backups = unpack("0.5.0/backups", temp.path());
    let surface = Surface::of(RELEASE, temp.path());
    for location in ["backup", "archive"] {
        assert_eq!(surface.tool(&format!("backup --verify {location}"))["verified"], true);
        surface.tool(&format!("backup --list {location}"));
    }
    let demo =
        Demo::start_in(temp, &["--nodes", "1", "--partitions", "2", "--witness", "--rtt", "2ms"]);
    surface.tool("restore --from backup --rebuild");
    demo.verify_equal();
    both_hold(&demo, &expected.namespaces);
    has_automatic_homes(&demo, &["jobs"], &expected.policy);
    for cluster in CLUSTERS {
        has_settings(&demo, cluster, &expected.settings);
    }
    for (name, flags, into, partitions, content) in &expected.restores {
        let flags = Vec::from_iter(flags.iter().map(word)).join(" ");
        let restore = "restore --from archive --cluster east";
        surface.answer(&format!("{restore} --namespace {name} --into {into} {flags}"));
        is_restored(connect(&demo, "east", into), content);
        has_settings(&demo, "east", &[format!("{into}.partitions = {partitions}")]);
    }
    demo.stop();
}

#[test]
fn an_incomplete_copy_of_the_fifth_release_stays_marked_until_it_is_refilled() {
    let _machine = light();
    // The stored members must first run without a peer, so a new demo gets their directories.
    let demo = Demo::start(&["--nodes", "1", "--partitions", "1", "--rtt", "2ms"]);
    for cluster in CLUSTERS {
        demo.ctl(&["kill", cluster]);
    }
    std::fs::remove_dir_all(demo.file("demo/data")).unwrap();
    let expected: Repaired = unpack("0.5.0/repair", &demo.file("."));
    for name in ["east-pd", "east-n1"] {
        demo.ctl(&["restart", name]);
    }
    eventually("east reports its incomplete groups", || {
        let mut groups = facts_of_east(&demo)?.incomplete;
        groups.sort_by_key(|it| it.group);
        let found: Json = groups.iter().map(|it| json!([it.group, it.emptied])).collect();
        ensure(found == expected.incomplete, found)
    });
    let (mut default, mut copy) = (connect(&demo, "east", "default"), demo.redis("east", 0));
    assert_eq!(call(&mut default, &["DBSIZE"]), expected.keys_left);
    copy.becomes(&["SELECT", "copy"], "OK");
    await_error(&mut copy, &["GET", "k"], "LOADING");

    for name in ["east-syncer", "west"] {
        demo.ctl(&["restart", name]);
    }
    default.becomes(&["DEL", "absent"], "0");
    // This write keeps the new copy from waiting for an idle peer.
    connect(&demo, "west", "copy").becomes(&["SET", "k", "v"], "OK");
    copy.becomes(&["GET", "k"], "v");
    await_health(&demo);
    both_hold(&demo, &expected.namespaces);
    demo.stop();
}
