//! Writes that no other region has confirmed: no reply and no advice may rely on them.

use crate::failover::damaged_members::automatic;
use crate::harness::{Connection, Demo, Redis, Reply, busy, eventually, output_text};
use std::path::Path;
use std::time::Duration;

const STORE_ONCE: &[&str] = &[
    "EVAL",
    "if redis.call('exists', KEYS[1]) == 0 then redis.call('set', KEYS[1], 1) end return 'stored'",
    "1",
    "order",
];
const READ: &str = "return redis.call('get', KEYS[1])";
const LIBRARY: &str = "#!lua name=orders
redis.register_function('has', function(keys) return redis.call('exists', keys[1]) end)";
const NONE_ACKNOWLEDGED: &str = "no saved write was acknowledged";

fn assert_error(redis: &mut Redis, command: &[&str], code: &str) {
    let reply = redis.try_call(command);
    assert!(reply.as_ref().is_err_and(|it| it.starts_with(code)), "{command:?}: {reply:?}");
}

fn await_error(demo: &Demo, cluster: &str, command: &[&str], code: &str) {
    eventually(code, || {
        let error = demo.redis(cluster, 0).try_call(command).expect_err("it never succeeds");
        if error.starts_with(code) { Ok(()) } else { Err(error) }
    });
}

/// Sends the commands to east at once, right after a fault.
fn write_unconfirmed(demo: &Demo, fault: &[&str], commands: &[&[&str]]) {
    let clients = Vec::from_iter(commands.iter().map(|_| demo.redis("east", 0)));
    demo.ctl(fault);
    std::thread::scope(|scope| {
        for (mut east, command) in clients.into_iter().zip(commands) {
            scope.spawn(move || {
                let error = east.try_call(command).expect_err("no region confirms it");
                assert!(error.starts_with("UNKNOWN") && error.contains("WAITDC"), "{error}");
            });
        }
    });
}

/// Each of these would change nothing, but only because of an unconfirmed write.
fn assert_retries_fail(demo: &Demo, code: &str) {
    for command in [
        STORE_ONCE,
        &["FCALL", "has", "1", "order"],
        &["SET", "order", "1", "NX"],
        &["DEL", "jobs"],
        &["BLPOP", "jobs", "1"],
        &["SORT", "jobs", "ALPHA", "STORE", "sorted"],
        &["COPY", "jobs", "copy", "DB", "1"],
        &["MOVE", "jobs", "1"],
    ] {
        await_error(demo, "east", command, code);
    }
}

/// Runs the command that a text names after `words`, and returns it.
fn follow(demo: &Demo, text: &str, words: &str) -> String {
    let advice = text.split_once(words).expect(text).1;
    let command = advice.split_once("`flotilla ").expect(text).1.split('`').next().unwrap();
    demo.does_when_possible(&Vec::from_iter(command.split(' ')));
    command.to_owned()
}

fn assert_status_names_differing_options(demo: &Demo) {
    demo.does(&["namespace", "colocate", "default", "--off", "--cluster", "west"]);
    let difference = "`default` is colocated in `east` but not in `west`";
    follow(demo, &demo.status_says(difference), difference);
    assert!(!output_text(&demo.tool(&["status"])).contains(difference));
}

/// Freezes east until west has taken over. A read waits at its replica port meanwhile.
fn assert_no_replica_read_after_a_freeze(demo: &Demo) {
    let config = std::fs::read_to_string(demo.config("east-n1")).unwrap();
    let port = config.lines().find_map(|it| it.strip_prefix("sentinel_replica_port = ")).unwrap();
    let east = demo.cluster("east");
    let host = east["nodes"][0]["resp"].as_str().unwrap().rsplit_once(':').unwrap().0;
    let address = format!("{host}:{port}");
    Redis::new(&address).becomes(&["EXISTS", "balance"], "1");
    demo.ctl(&["pause", "east"]);
    await_error(demo, "west", &["DEL", "probe"], "NOREPLICAS");
    let mut replica = Connection::with_timeout(&address, Duration::from_secs(30));
    replica.send_line("GET balance");
    demo.ctl(&["resume", "east"]);
    let reply = replica.reply();
    // The node may instead close the connection, as it does with all clients when the home leaves.
    let text = reply.shown();
    assert!(reply == Reply::Closed || text.starts_with("-TRYAGAIN not read"), "{text}");
    await_error(demo, "east", STORE_ONCE, "READONLY");
    eventually("the former home refuses the read", || {
        let error = Redis::new(&address).try_call(&["GET", "balance"]).expect_err("it is stale");
        if error.starts_with("TRYAGAIN not read") { Ok(()) } else { Err(error) }
    });
}

fn assert_apply_warns(demo: &Demo, file: &Path, warns: bool) {
    let output = demo.tool(&["cut-off", "apply", file.to_str().unwrap(), "--dry-run"]);
    let text = output_text(&output);
    assert!(output.status.success() && text.contains(NONE_ACKNOWLEDGED) == warns, "{text}");
}

#[test]
fn no_reply_and_no_advice_relies_on_an_unconfirmed_write() {
    let _machine = busy();
    let demo = Demo::start_with_sentinel(&["--witness", "--nodes", "1", "--rtt", "10ms"]);
    demo.automate(&["--wait-regions", "1", "--strict"]);
    assert_status_names_differing_options(&demo);
    let mut east = demo.redis("east", 0);
    east.becomes(&["SET", "balance", "100"], "OK");
    east.call(&["RPUSH", "jobs", "job1"]);
    east.call(&["FUNCTION", "LOAD", LIBRARY]);
    assert_eq!(east.call(&["COPY", "balance", "balance", "DB", "1"]), "1");
    demo.is_protected("east");

    let writes = [STORE_ONCE, &["LPOP", "jobs"], &["DECRBY", "balance", "30"]];
    write_unconfirmed(&demo, &["cut", "east", "west"], &writes);
    assert_retries_fail(&demo, "NOREPLICAS");
    assert_error(&mut east, &["FUNCTION", "LOAD", "REPLACE", LIBRARY], "NOREPLICAS");
    east.call(&["MULTI"]);
    east.call(STORE_ONCE);
    assert!(east.call(&["EXEC"]).starts_with("NOREPLICAS"));
    assert_eq!(east.call(&["EVAL_RO", READ, "1", "balance"]), "70");
    assert_eq!(east.call(&["WAITDC", "1", "100"]), "0", "that read cannot be trusted");

    assert_no_replica_read_after_a_freeze(&demo);
    assert_retries_fail(&demo, "READONLY");
    demo.ctl(&["heal"]);
    let status = demo.status_says("has saved writes");
    assert!(status.contains(NONE_ACKNOWLEDGED) && !status.contains("cut-off apply"), "{status}");
    demo.is_protected("west");
    demo.does(&["status", "--wait", "--timeout", "60s"]);
    let file = "demo/data/east-pd/cut-off/cut-off-east.jsonl";
    assert_apply_warns(&demo, &Path::new(&demo.state).with_file_name(file), true);
    demo.redis("east", 0).becomes(&["EVAL", READ, "1", "balance"], "100");
    assert_eq!(demo.redis("west", 0).call(&["LRANGE", "jobs", "0", "-1"]), "job1");

    let manual = demo.does(&["namespace", "home", "default", "west", "--manual", "--force"]);
    let command = follow(&demo, &manual, "to restore them");
    assert!(
        include_str!("../../../../docs/operate/region-down.md").contains(&command),
        "{command}"
    );
    demo.status_says("strict, writes wait for another region");
    demo.stop();
}

/// Loses east with an unconfirmed write, and checks the advice of the failback after `meanwhile`.
fn fail_back(is_known: bool, meanwhile: impl FnOnce(&Demo)) {
    let _machine = busy();
    let demo = automatic(&["--witness"]);
    demo.redis("east", 0).call(&["SET", "balance", "100"]);
    write_unconfirmed(&demo, &["isolate", "east"], &[STORE_ONCE]);
    await_error(&demo, "east", STORE_ONCE, "TRYAGAIN");
    demo.redis("west", 0).becomes(&["SET", "open", "now"], "OK");
    meanwhile(&demo);
    // This leaves the return to the operator.
    demo.does(&["link", "fence", "east", "--cluster", "west"]);
    demo.ctl(&["heal"]);
    let file = Path::new(&demo.state).with_file_name("saved.jsonl");
    let text =
        demo.does_when_possible(&["failback", "--keep-homes", "--out", file.to_str().unwrap()]);
    assert_eq!(text.contains(NONE_ACKNOWLEDGED), is_known, "{text}");
    for words in ["unknown which of them were acknowledged", "cut-off apply"] {
        assert_eq!(text.contains(words), !is_known, "{text}");
    }
    assert_apply_warns(&demo, &file, is_known);
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_failback_does_not_advise_applying_unacknowledged_writes() {
    fail_back(true, |demo| {
        demo.ctl(&["kill", "east"]);
        demo.ctl(&["heal"]);
        demo.ctl(&["cut", "east", "west"]);
        demo.ctl(&["restart", "east"]);
        await_error(demo, "east", STORE_ONCE, "READONLY");
        await_error(demo, "east", &["FUNCTION", "LOAD", "REPLACE", LIBRARY], "UNKNOWN");
    });
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn acknowledgements_are_unknown_after_a_cold_start_of_the_survivor() {
    fail_back(false, |demo| {
        demo.ctl(&["kill", "west-n1"]);
        demo.ctl(&["restart", "west-n1"]);
        demo.redis("west", 0).becomes(&["SET", "open", "again"], "OK");
    });
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn acknowledgements_are_unknown_if_the_old_home_was_forced_to_write() {
    fail_back(false, |demo| {
        demo.ctl(&["kill", "west-pd"]);
        demo.does(&["namespace", "home", "default", "east", "--manual", "--force"]);
        demo.redis("east", 0).becomes(&["SET", "forced", "acknowledged"], "OK");
        demo.ctl(&["restart", "west-pd"]);
        demo.status_says("cluster west (id");
    });
}
