//! The size limit of a namespace: what it refuses, what goes on, and the ways back under it.

use crate::harness::{
    Demo, Redis, TAKEOVER, eventually, failover_status, flotilla, home_epoch, http_get, json,
    light, metric, output_text, path, select, show, words,
};
use serde_json::Value as Json;
use std::process::Output;
use std::time::Instant;

const VALUE_BYTES: usize = 100_000;
/// Only the last of these values exceeds 3 MiB.
const KEYS: usize = 32;

fn run(demo: &Demo, line: &str) -> Output {
    demo.tool(&words(line))
}

fn does(demo: &Demo, line: &str) -> String {
    demo.does(&words(line))
}

/// Writes [`KEYS`] values that do not compress.
fn fill(redis: &mut Redis) {
    redis.becomes(&["SET", "n", "1"], "OK");
    for number in 0..KEYS {
        let mut value = vec![0; VALUE_BYTES];
        rand::fill(&mut value[..]);
        let reply = redis.send(&[b"SET".to_vec(), format!("k{number}").into_bytes(), value]);
        assert_eq!(show(&reply.unwrap()), "OK");
    }
}

/// Waits until a write that would change nothing is refused with these words. Returns the error.
fn await_refusal(redis: &mut Redis, words: &str) -> String {
    eventually(&format!("a write is refused with {words:?}"), || {
        match redis.try_call(&["SET", "absent", "v", "XX"]) {
            Err(error) if error.starts_with("OOM ") && error.contains(words) => Ok(error),
            other => Err(format!("{other:?}")),
        }
    })
}

fn assert_ready(demo: &Demo, cluster: &str) {
    let (status, body) = http_get(&demo.address(cluster, 0, "http"), "/ready").unwrap();
    assert_eq!(status, 200, "{body}");
}

/// `jobs` is over its limit of 3 MiB, and every tool says so.
fn assert_reported(demo: &Demo) {
    let status = run(demo, "status");
    let text = output_text(&status);
    assert_eq!(status.status.code(), Some(1), "{text}");
    assert!(text.contains("size of jobs: 3.1 MiB, limit 3.0 MiB, exceeded"), "{text}");
    assert!(text.contains("problem: namespace `jobs` has exceeded its size limit"), "{text}");
    assert!(does(demo, "namespace list").contains("3.1 MiB  3.0 MiB, exceeded"));
    let size = &json(run(demo, "namespace list --json"))[0]["sizes"][1];
    assert!(size["max_bytes"] == 3 << 20 && size["exceeded"] == true, "{size}");
    let status: Json = serde_json::from_slice(&run(demo, "status --json").stdout).unwrap();
    assert_eq!(status["clusters"][0]["facts"]["namespace_sizes"][1]["exceeded"], true);
    let pd = &demo.cluster("east")["pd"][0];
    let gauge = |name| metric(pd, &format!("flotilla_pd_namespace_{name}{{namespace=\"jobs\"}}"));
    eventually("the gauges follow", || {
        let all = ["bytes", "max_bytes", "over_limit"].map(gauge).concat();
        let is_so = matches!(all[..], [bytes, 3_145_728.0, 1.0] if bytes > 3e6);
        is_so.then_some(()).ok_or(format!("{all:?}"))
    });
}

#[test]
fn a_namespace_over_its_limit_refuses_only_additions_until_keys_are_deleted() {
    let _machine = light();
    let demo = Demo::start(&["--datacenters", "east", "--nodes", "1", "--partitions", "1"]);
    // The values fill two write buffers. The node may measure the size between their flushes, so a
    // lower limit could be exceeded by a part of them.
    let created = does(&demo, "namespace create jobs --colocated --replicas 1 --max-size 3MiB");
    assert!(created.contains("size limit 3.0 MiB"), "{created}");
    let (mut jobs, mut other) = (select(demo.redis("east", 0), "jobs"), demo.redis("east", 0));
    fill(&mut jobs);
    // Write buffers do not count.
    does(&demo, "namespace snapshot jobs");
    let refusal = await_refusal(&mut jobs, "`jobs` has exceeded its size limit of 3.0 MiB");
    assert!(refusal.contains("flotilla namespace alter jobs --max-size"), "{refusal}");

    let script = "return redis.call('SET', KEYS[1], 'v')";
    for command in [&["SET", "n", "2"][..], &["INCR", "n"], &["EVAL", script, "1", "new"]] {
        let error = jobs.try_call(command).unwrap_err();
        assert!(error.starts_with(&refusal), "{command:?}: {error}");
    }
    jobs.call(&["MULTI"]);
    jobs.call(&["DEL", "k0"]);
    let errors = [jobs.try_call(&["SET", "new", "v"]), jobs.try_call(&["EXEC"])];
    assert!(errors[1].is_err(), "{errors:?}");
    assert!(
        errors.iter().any(|it| it.as_ref().is_err_and(|it| it.contains(&refusal))),
        "{errors:?}"
    );
    assert_eq!(jobs.call(&["MGET", "n", "new"]), "1 nil");
    assert_eq!(jobs.call(&["DBSIZE"]), (KEYS + 1).to_string());
    fill(&mut other);
    assert_ready(&demo, "east");
    assert_reported(&demo);

    assert_eq!(jobs.call(&["EVAL", "return redis.call('DEL', KEYS[1])", "1", "k0"]), "1");
    for number in 1..KEYS / 2 {
        assert_eq!(jobs.call(&["DEL", &format!("k{number}")]), "1");
    }
    jobs.becomes_despite(&["SET", "new", "v"], "OK", &["OOM "]);
    demo.stop();
}

#[test]
fn a_restore_keeps_the_limit_and_ignores_it_but_an_import_stops_until_it_is_lifted() {
    let _machine = light();
    let demo = Demo::start(&["--datacenters", "east", "--nodes", "1", "--partitions", "1"]);
    let dir = tempfile::tempdir().unwrap();
    let backup = path(&dir, "backup");
    does(&demo, "namespace create jobs --colocated --replicas 1");
    fill(&mut select(demo.redis("east", 0), "jobs"));
    for (line, code, cause) in [
        ("alter jobs --max-size 50", 2, "below the minimum of 1MiB"),
        ("alter jobs --max-size big", 2, "is not a size"),
        ("alter nothing --max-size 1GiB", 1, "there is no namespace `nothing`"),
    ] {
        let output = run(&demo, &format!("namespace {line}"));
        assert!(
            output.status.code() == Some(code) && output_text(&output).contains(cause),
            "{output:?}"
        );
    }
    for (flag, changed) in [(" --dry-run", true), ("", true), ("", false)] {
        let report =
            json(run(&demo, &format!("namespace alter jobs --max-size 2MiB --json{flag}")));
        assert_eq!(report["changed"], changed, "{report}");
    }
    does(&demo, &format!("backup --namespace jobs --out {backup}"));

    let restore = format!("restore --from {backup} --namespace jobs --into copy --json");
    let restored = json(run(&demo, &restore));
    assert!(restored["warnings"].to_string().contains("`copy` may be over its size limit"));
    let mut copy = select(demo.redis("east", 0), "copy");
    does(&demo, "namespace snapshot copy");
    await_refusal(&mut copy, "`copy` has exceeded its size limit of 2.0 MiB");
    copy.call(&["DEL", "n"]);
    does(&demo, &format!("{restore} --in-place --only-missing"));
    assert_eq!(copy.call(&["DBSIZE"]), (KEYS + 1).to_string());

    demo.redis("east", 0).becomes(&["SET", "imported", "v"], "OK");
    let url = format!("redis://{}", demo.cluster("east")["nodes"][0]["resp"].as_str().unwrap());
    let line = format!("import --from {url} --to {url} --db 0=copy --merge --dir");
    let progress = path(&dir, "import");
    let import = || flotilla(&Vec::from_iter(line.split(' ').chain([progress.as_str()])));
    let stopped = output_text(&import());
    assert!(stopped.contains("--max-size SIZE`; once it has room, repeat"), "{stopped}");
    does(&demo, "namespace alter copy --max-size none");
    copy.becomes_despite(&["SET", "n", "2"], "OK", &["OOM "]);
    let resumed = import();
    assert!(resumed.status.success(), "{}", output_text(&resumed));
    assert_eq!(copy.call(&["GET", "imported"]), "v");
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_namespace_at_its_limit_causes_no_failover_and_its_regions_converge() {
    let _machine = light();
    let demo = Demo::start(&["--witness", "--rtt", "10ms", "--nodes", "1", "--partitions", "1"]);
    does(&demo, "namespace create active --colocated --replicas 1 --synced --all-clusters");
    demo.automate(&[]);
    demo.is_protected("east");
    let epoch = home_epoch(&demo.state, "east");
    let [mut home, mut standby] = ["east", "west"].map(|cluster| demo.redis(cluster, 0));
    let [mut east, mut west] = ["east", "west"].map(|it| select(demo.redis(it, 0), "active"));
    for (name, redis) in [("default", &mut home), ("active", &mut east)] {
        fill(redis);
        does(&demo, &format!("namespace alter {name} --max-size 2MiB --cluster east"));
        does(&demo, &format!("namespace snapshot {name} --cluster east"));
    }
    await_refusal(&mut home, "`default`");
    let refusal = await_refusal(&mut east, "`active`");
    let refused_since = Instant::now();
    assert!(!refusal.contains("cut off"), "{refusal}");
    let status = output_text(&run(&demo, "status"));
    let difference = "`active` has a size limit of 2.0 MiB in `east` but none in `west`";
    assert!(status.contains(difference) && !status.contains("crisis"), "{status}");
    assert!(status.contains("alter active --max-size SIZE --cluster east"), "{status}");

    west.becomes(&["SET", "from-west", "v"], "OK");
    east.becomes(&["GET", "from-west"], "v");
    assert_eq!(home.call(&["DEL", "k0"]), "1");
    standby.becomes(&["DBSIZE"], &KEYS.to_string());
    eventually("a takeover would have happened", || {
        let failover = failover_status(&demo.state, "west");
        assert_eq!(failover["home"], "east", "{failover}");
        (refused_since.elapsed() > TAKEOVER).then_some(()).ok_or("not yet".into())
    });
    assert_ready(&demo, "east");

    demo.ctl(&["cut", "east", "west"]);
    assert_eq!(east.call(&["DEL", "k1"]), "1");
    west.call(&["SET", "while-cut", "v"]);
    await_refusal(&mut east, "they wait for cluster `west`, which is cut off");
    demo.ctl(&["heal"]);
    east.becomes(&["GET", "while-cut"], "v");
    demo.verify_equal();
    demo.is_protected("east");
    assert_eq!(["east", "west"].map(|it| home_epoch(&demo.state, it)), [epoch; 2]);
    await_refusal(&mut home, "`default`");
    demo.stop();
}
