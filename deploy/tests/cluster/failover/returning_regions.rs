//! A region that an automatic failover has replaced becomes a standby without a command.

use crate::harness::{Demo, eventually, light, output_text};
use std::path::PathBuf;

/// Makes east the automatic home, cuts it off, has it accept `lost`, and kills it. Returns the
/// survivor that has taken over.
fn lose_east<'a>(demo: &Demo, survivors: &[&'a str]) -> &'a str {
    demo.moves_home(&["namespace", "home", "default", "east", "--auto"]);
    let mut east = demo.redis("east", 0);
    east.becomes(&["SET", "kept", "v"], "OK");
    survivors.iter().for_each(|it| demo.redis(it, 0).becomes(&["GET", "kept"], "v"));
    demo.does(&["status", "--wait", "--timeout", "60s"]);
    // The lease outlives the syncer, so this write is acknowledged and never shipped.
    demo.ctl(&["kill", "east-syncer"]);
    east.call(&["SET", "lost", "v"]);
    demo.ctl(&["kill", "east"]);
    eventually("a survivor accepts writes", || {
        let accepts = |it: &&str| demo.redis(it, 0).try_call(&["SET", "after", "v"]).is_ok();
        survivors.iter().copied().find(accepts).ok_or_else(|| output_text(&demo.tool(&["status"])))
    })
}

/// Waits until east is a healthy standby, and returns the files that the status names.
fn saved_files_of_standby(demo: &Demo, home: &str) -> Vec<PathBuf> {
    let healthy = demo.does(&["status", "--wait", "--timeout", "90s"]);
    assert!(!healthy.contains("rejoining as a standby"), "{healthy}");
    let mut east = demo.redis("east", 0);
    assert_eq!(east.call(&["EXISTS", "kept", "after"]), "2");
    assert_eq!(east.call(&["EXISTS", "lost"]), "0");
    let refusal = east.try_call(&["SET", "k", "v"]).expect_err("the home stays where it is");
    assert!(refusal.starts_with("READONLY") && refusal.contains(home), "{refusal}");
    eventually("the status names a file", || {
        let status = output_text(&demo.tool(&["status"]));
        let named = status.split("`flotilla cut-off apply ").skip(1);
        let files: Vec<PathBuf> =
            named.filter_map(|it| Some(it.split_once('`')?.0.into())).collect();
        if files.is_empty() { Err(status) } else { Ok(files) }
    })
}

#[test]
fn a_returned_region_saves_its_cut_off_writes_and_becomes_a_standby() {
    let _machine = light();
    let demo = Demo::start(&["--witness", "--rtt", "10ms", "--nodes", "1"]);
    let home = lose_east(&demo, &["west"]);
    demo.ctl(&["restart", "east"]);
    let files = saved_files_of_standby(&demo, home);
    let file = files[0].to_str().unwrap();
    assert!(demo.log("east-pd").contains(&format!("cut-off apply {file}")));
    demo.does(&["cut-off", "apply", file]);
    demo.redis("east", 0).becomes(&["GET", "lost"], "v");
    files.iter().for_each(|file| std::fs::remove_file(file).unwrap());
    demo.status_omits("cut-off apply");
    demo.moves_home(&["failback"]);
    demo.redis("east", 0).becomes(&["SET", "after", "east"], "OK");
    demo.verify_equal();
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_return_to_two_survivors_continues_after_its_pd_is_killed_at_each_step() {
    let _machine = light();
    let demo = Demo::start(&["--datacenters", "east,west,north", "--nodes", "1"]);
    let home = lose_east(&demo, &["west", "north"]);
    demo.ctl(&["restart", "east"]);
    for step in ["stops accepting writes", "saved 1 record to", "goes from incarnation"] {
        let is_logged = || demo.log("east-pd").contains(step);
        eventually(step, || is_logged().then_some(()).ok_or_else(|| demo.log("east-pd")));
        demo.ctl(&["kill", "east-pd"]);
        demo.ctl(&["restart", "east-pd"]);
    }
    for file in saved_files_of_standby(&demo, home) {
        demo.does(&["cut-off", "apply", file.to_str().unwrap()]);
    }
    demo.redis("east", 0).becomes(&["GET", "lost"], "v");
    demo.verify_equal();
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_region_that_cannot_save_undoes_nothing_and_the_status_names_the_failback() {
    let _machine = light();
    let demo = Demo::start(&["--witness", "--rtt", "10ms", "--nodes", "1"]);
    lose_east(&demo, &["west"]);
    let state = PathBuf::from(&demo.state);
    std::fs::write(state.with_file_name("demo/data/east-pd/cut-off"), "not a folder").unwrap();
    demo.ctl(&["restart", "east"]);
    eventually("the status asks for an operator", || {
        let status = output_text(&demo.tool(&["status"]));
        let asks = ["by itself: cannot use", "Run `flotilla failback --to east`"];
        if asks.iter().all(|it| status.contains(it)) { Ok(()) } else { Err(status) }
    });
    assert_eq!(demo.redis("east", 0).call(&["GET", "lost"]), "v");
    let file = state.with_file_name("cut-off.jsonl");
    demo.moves_home(&["failback", "--out", file.to_str().unwrap()]);
    assert!(std::fs::read_to_string(file).unwrap().contains("\"lost\""));
    demo.verify_equal();
    demo.stop();
}
