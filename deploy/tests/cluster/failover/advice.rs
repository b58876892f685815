//! Through takeovers and returns, the status advises only what is needed.

use crate::harness::{Demo, TIMEOUT, alone, busy, eventually, flotilla, output_text};
use serde_json::Value as Json;
use std::time::{Duration, Instant};

/// The number of takeovers, unless `FLOTILLA_TAKEOVER_ROUNDS` sets it.
const ROUNDS: usize = 20;
const POLL_PERIOD: Duration = Duration::from_millis(200);
/// For this long after a fault has ended, the lost region may still be out of contact.
const RECONNECT_MAX: Duration = Duration::from_secs(10);
const FAULTS: [&str; 4] = ["kill", "kill", "isolate", "pause"];
const THREE_REGIONS: [&str; 6] =
    ["--datacenters", "east,west,north", "--nodes", "1", "--partitions", "1"];

fn items(list: &Json) -> &[Json] {
    list.as_array().map(Vec::as_slice).unwrap_or_default()
}

/// Whether a cluster has a problem of its own, such as a slow replica on a busy machine.
fn has_own_problem(cluster: &Json) -> bool {
    items(&cluster["problems"]).len() > items(&cluster["facts"]["region_problems"]).len()
}

/// What is wrong with a status. `lost` is the only region that it may ask for.
fn mistake(status: &Json, lost: Option<&str>) -> Option<&'static str> {
    for crisis in items(&status["crises"]) {
        let (remedy, start) = (&crisis["remedy"], crisis["remedy"]["start"].as_str());
        if crisis["kind"] == "two-homes" {
            return Some("it reports two homes");
        } else if !remedy["command"].is_null() || remedy["needs_choice"] == true {
            return Some("it advises a command or a choice");
        } else if start.is_some() && start != lost {
            return Some("it asks for a region that works");
        }
    }
    let summary = &status["summary"];
    let clusters = items(&status["clusters"]);
    let is_protected = |it: &Json| !items(&it["facts"]["protected"]).is_empty();
    let mut protected = clusters.iter().filter(|it| is_protected(it)).peekable();
    // Only the survivors find that a takeover is possible.
    let awaits_takeover =
        protected.peek().is_some() && protected.all(|it| it["map"]["name"].as_str() != lost);
    let may_need_repair =
        (lost.is_some() && !awaits_takeover) || clusters.iter().any(has_own_problem);
    if summary["loss"]["level"] == "bad" {
        Some("it warns of lost writes")
    } else if status["crises"][0]["kind"] == "writes-stopped" && summary["step"] != "wait" {
        Some("it does not wait for the takeover")
    } else if summary["step"] == "repair" && !may_need_repair {
        Some("it advises a repair")
    } else if (summary["step"] == "nothing") != (status["healthy"] == true) {
        Some("its advice contradicts its health")
    } else {
        None
    }
}

/// Polls the status until it `is_done`. It may ask for the region `lost` for at most `lost_for`.
/// In a return, it may not do that again once it has said to wait.
fn watch(demo: &Demo, lost: &str, mut lost_for: Duration, is_done: impl Fn(&Json) -> bool) -> Json {
    let (began, mut last) = (Instant::now(), Json::Null);
    loop {
        let (asked, lost) = (Instant::now(), (began.elapsed() < lost_for).then_some(lost));
        let status = demo.status_json();
        let summary = &status["summary"];
        if *summary != last {
            println!("{:.1?}: {summary}", began.elapsed());
            last.clone_from(summary);
        }
        assert_eq!(mistake(&status, lost), None, "{status:#}");
        if is_done(&status) {
            return status;
        }
        if summary["step"] == "wait" && lost_for <= RECONNECT_MAX {
            lost_for = Duration::ZERO;
        }
        assert!(began.elapsed() < TIMEOUT, "{status:#}");
        std::thread::sleep(POLL_PERIOD.saturating_sub(asked.elapsed()));
    }
}

/// Watches the takeover from `lost`, and returns the new home.
fn watch_takeover(demo: &Demo, lost: &str) -> &'static str {
    let status = watch(demo, lost, TIMEOUT, |status| {
        let (summary, takeover) = (&status["summary"], &status["summary"]["takeovers"][0]);
        takeover["from"] == lost && takeover["lossless"] == true && summary["step"] == "remedy"
    });
    let to = status["summary"]["takeovers"][0]["to"].as_str();
    ["east", "west", "north"].into_iter().find(|it| Some(*it) == to).expect("a region")
}

fn takeovers_and_returns(topology: &[&str]) {
    let rounds = std::env::var("FLOTILLA_TAKEOVER_ROUNDS");
    let rounds = rounds.map_or(ROUNDS, |it| it.parse().expect("a number of rounds"));
    let _machine = alone();
    let demo = Demo::start(topology);
    demo.automate(&["--wait-regions", "1"]);
    let mut home = "east";
    for (round, fault) in FAULTS.into_iter().cycle().take(rounds).enumerate() {
        println!("round {round}: {fault} {home}");
        let value = round.to_string();
        demo.redis(home, 0).becomes(&["SET", "round", &value], "OK");
        demo.wait_healthy();
        demo.is_protected(home);

        demo.ctl(&[fault, home]);
        let standby = watch_takeover(&demo, home);
        assert_eq!(demo.redis(standby, 0).call(&["GET", "round"]), value);
        demo.redis(standby, 0).becomes(&["SET", "alone", &value], "OK");

        match fault {
            "kill" => demo.ctl(&["restart", home]),
            "pause" => demo.ctl(&["resume", home]),
            _ => demo.ctl(&["heal"]),
        };
        watch(&demo, home, RECONNECT_MAX, |status| status["healthy"] == true);
        home = standby;
    }
    demo.verify_equal();
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn the_status_advises_no_wrong_or_needless_step_through_takeovers_and_returns() {
    takeovers_and_returns(&["--witness", "--nodes", "1", "--partitions", "1"]);
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn the_status_of_three_regions_advises_no_wrong_or_needless_step() {
    takeovers_and_returns(&THREE_REGIONS);
}

/// Runs `flotilla recover`, during which the status may ask for no region.
fn watch_recover(demo: &Demo) {
    let (state, out) = (demo.state.clone(), demo.file("saved.jsonl").display().to_string());
    let recover = std::thread::spawn(move || {
        flotilla(&["recover", "--yes", "--timeout", "120s", "--out", &out, "--state", &state])
    });
    let mut wrong = None;
    while !recover.is_finished() {
        let status = demo.status_json();
        let next = status["summary"]["next"]["text"].to_string();
        if wrong.is_none() && (next.contains("Bring") || next.contains("failback --to")) {
            wrong = Some(status);
        }
        std::thread::sleep(POLL_PERIOD);
    }
    let output = recover.join().expect("the output of recover");
    assert!(output.status.success(), "{}", output_text(&output));
    assert!(wrong.is_none(), "{:#}", wrong.unwrap_or_default());
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn recover_brings_back_a_home_that_died_during_the_return_of_its_predecessor() {
    let _machine = alone();
    let demo = Demo::start(&THREE_REGIONS);
    demo.automate(&["--wait-regions", "1", "--strict"]);
    demo.redis("east", 0).becomes(&["SET", "first", "v"], "OK");
    demo.wait_healthy();
    demo.is_protected("east");
    demo.ctl(&["kill", "east"]);
    let (second, third) = eventually("a survivor accepts writes", || {
        let accepts = |name: &str| demo.redis(name, 0).try_call(&["SET", "second", "v"]).is_ok();
        let found = [("west", "north"), ("north", "west")].into_iter().find(|it| accepts(it.0));
        found.ok_or_else(|| output_text(&demo.tool(&["status"])))
    });

    // The return cannot finish while this link is paused.
    demo.does(&["link", "pause", "east", "--cluster", second]);
    demo.ctl(&["restart", "east"]);
    eventually("both survivors have lifted the fence", || {
        let status = demo.status_json();
        let peers = items(&status["clusters"]).iter().flat_map(|it| items(&it["map"]["peers"]));
        let lifted = peers.filter(|it| it["name"] == "east" && it["standing"] != "fenced").count();
        if lifted == 2 { Ok(()) } else { Err(format!("{status:#}")) }
    });
    eventually("east rewinds", || match demo.redis("east", 0).try_call(&["GET", "first"]) {
        Err(refusal) if refusal.starts_with("LOADING") => Ok(()),
        other => Err(format!("{other:?}")),
    });
    demo.ctl(&["kill", second]);
    demo.status_says(&format!("run `flotilla failover --to {third}`"));
    demo.moves_home(&["failover", "--to", third]);
    let status = demo.status_says(&format!("missing: the home has moved without `{second}`"));
    assert!(!status.contains("missing: the home has moved without `east`"), "{status}");

    demo.ctl(&["restart", second]);
    demo.does_when_possible(&["link", "resume", "east", "--cluster", second]);
    demo.status_says(&format!("Run `flotilla failback --to {second}`."));
    demo.status_says("next:   Run `flotilla recover`.");
    watch_recover(&demo);
    demo.status_says(&format!("`{second}` has rejoined after the failover of `default`"));
    demo.redis(third, 0).becomes(&["SET", "third", "v"], "OK");
    demo.redis(second, 0).becomes(&["EXISTS", "first", "second", "third"], "3");
    demo.verify_equal();
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn the_status_leads_two_wiped_regions_through_their_rejoins() {
    let _machine = busy();
    let demo = Demo::start(&THREE_REGIONS);
    demo.redis("west", 0).becomes(&["SET", "of-west", "v"], "OK");
    demo.redis("north", 0).becomes(&["SET", "of-north", "v"], "OK");
    demo.verify_equal();
    for region in ["west", "north"] {
        demo.kill_region(region).iter().for_each(|dir| std::fs::remove_dir_all(dir).unwrap());
    }
    ["west", "north"].iter().for_each(|region| _ = demo.ctl(&["restart", region]));
    for step in ["link fence north --cluster east", "link rejoin west", "link rejoin north"] {
        demo.status_says(&format!("Run `flotilla {step}`."));
        demo.does(&Vec::from_iter(step.split(' ')));
    }
    demo.wait_healthy();
    demo.redis("north", 0).becomes(&["EXISTS", "of-west", "of-north"], "2");
    demo.verify_equal();
    demo.stop();
}

/// Three regions, of which north is the home and has one key.
fn three_with_a_key() -> Demo {
    let demo = Demo::start(&THREE_REGIONS);
    demo.does_when_possible(&["namespace", "home", "default", "north"]);
    demo.redis("north", 0).becomes(&["SET", "first", "v"], "OK");
    demo.verify_equal();
    demo
}

fn run_all(demo: &Demo, lines: &[&str]) {
    lines.iter().for_each(|line| _ = demo.does(&Vec::from_iter(line.split(' '))));
}

/// Begins a rejoin that a paused link keeps from finishing.
fn begin_rejoin(demo: &Demo, region: &str, until: &str) {
    eventually("the rejoin has begun", || {
        let text = output_text(&demo.tool(&["link", "rejoin", region, "--timeout", "8s"]));
        if text.contains(until) { Ok(()) } else { Err(text) }
    });
}

/// Runs each of these commands once the status advises it. They must lead to a healthy mesh.
fn follow_advice(demo: &Demo, steps: &[&str]) {
    let out = demo.file("cut-off.jsonl");
    for step in steps {
        demo.status_says(&format!("Run `flotilla {step}`."));
        let file = ["--out", out.to_str().unwrap()].into_iter().filter(|_| step.contains("rejoin"));
        demo.does(&Vec::from_iter(step.split(' ').chain(file)));
    }
    demo.wait_healthy();
    for region in ["east", "west", "north"] {
        demo.redis(region, 0).becomes(&["EXISTS", "first"], "1");
    }
    demo.verify_equal();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn the_status_leads_two_regions_back_that_return_at_once_with_fences_of_each_other() {
    let _machine = busy();
    let demo = three_with_a_key();
    run_all(
        &demo,
        &[
            "link pause east --cluster north",
            "link fence west --cluster east",
            "link fence west --cluster north",
            "link fence east --cluster west",
            "link fence east --cluster north",
        ],
    );
    for region in ["east", "west"] {
        begin_rejoin(&demo, region, &format!("north: `{region}` is returning"));
    }
    run_all(&demo, &["link resume east --cluster north"]);
    let [fence, lift] = ["link fence west --cluster north", "link return east --cluster west"];
    for (region, step) in [("east", fence), ("west", lift)] {
        demo.status_says(&format!("Run `flotilla {step}`."));
        demo.refuses(&["link", "rejoin", region], &format!("run `flotilla {step}`"));
        run_all(&demo, &[step]);
    }
    follow_advice(&demo, &["link rejoin west"]);
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn the_status_leads_a_region_back_that_was_wiped_during_the_rejoin_of_the_home() {
    let _machine = busy();
    let demo = three_with_a_key();
    run_all(&demo, &["link pause north --cluster west"]);
    let rejoin = demo.tool(&["link", "rejoin", "north", "--force", "--timeout", "20s"]);
    assert!(output_text(&rejoin).contains("without --force"), "{}", output_text(&rejoin));
    demo.kill_region("west").iter().for_each(|dir| std::fs::remove_dir_all(dir).unwrap());
    demo.ctl(&["restart", "west"]);
    demo.status_says("The home `north` must first finish its rejoin without `west`");
    for command in [["link", "rejoin", "west"], ["failback", "--to", "west"]] {
        demo.refuses(&command, "run `flotilla link fence west --cluster east`");
    }
    follow_advice(
        &demo,
        &["link fence west --cluster east", "link fence west --cluster north", "link rejoin west"],
    );
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn two_rejoins_that_wait_for_each_other_are_refused_with_the_way_out() {
    let _machine = busy();
    let demo = Demo::start(&["--nodes", "1", "--partitions", "1"]);
    demo.redis("east", 0).becomes(&["SET", "first", "v"], "OK");
    demo.verify_equal();
    run_all(&demo, &["link pause east --cluster west"]);
    for region in ["east", "west"] {
        let rejoin = demo.tool(&["link", "rejoin", region, "--force", "--timeout", "8s"]);
        assert!(output_text(&rejoin).contains("without --force"), "{}", output_text(&rejoin));
    }
    run_all(&demo, &["link resume east --cluster west"]);
    demo.refuses(&["link", "rejoin", "west"], "run `flotilla link fence west --cluster east`");
    run_all(&demo, &["link fence west --cluster east", "link rejoin west"]);
    demo.wait_healthy();
    demo.redis("west", 0).becomes(&["EXISTS", "first"], "1");
    demo.verify_equal();
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn the_status_leads_a_region_back_that_was_wiped_during_the_rejoin_of_another() {
    let _machine = busy();
    let demo = three_with_a_key();
    run_all(
        &demo,
        &[
            "link pause east --cluster west",
            "link fence east --cluster west",
            "link fence east --cluster north",
        ],
    );
    begin_rejoin(&demo, "east", "north: `east` is returning");
    demo.kill_region("west").iter().for_each(|dir| std::fs::remove_dir_all(dir).unwrap());
    demo.ctl(&["restart", "west"]);
    follow_advice(
        &demo,
        &["link fence east --cluster north", "link rejoin west", "link rejoin east"],
    );
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn the_status_leads_a_wiped_region_back_to_two_that_have_each_replaced_it() {
    let _machine = busy();
    let demo = Demo::start(&THREE_REGIONS);
    let run = |line: &str| demo.does_when_possible(&Vec::from_iter(line.split(' ')));
    run("namespace home default east");
    demo.redis("east", 0).becomes(&["SET", "first", "v"], "OK");
    demo.verify_equal();
    demo.ctl(&["isolate", "west"]);
    run("link fence west --cluster east");
    run("link fence west --cluster north");
    let lost = demo.kill_region("east");
    run("failover --to north");
    demo.redis("north", 0).becomes(&["SET", "second", "v"], "OK");
    demo.ctl(&["kill", "north"]);
    run("failover --to west --fence east --fence north");
    lost.iter().for_each(|dir| std::fs::remove_dir_all(dir).unwrap());
    demo.ctl(&["heal"]);
    ["east", "north"].iter().for_each(|region| _ = demo.ctl(&["restart", region]));

    demo.status_says("Run `flotilla link fence west --cluster east`.");
    run("link fence west --cluster east");
    for region in ["east", "west"] {
        demo.status_says(&format!("Run `flotilla failback --to {region}`."));
        let out = demo.file(&format!("{region}.jsonl"));
        let said = demo.does(&["failback", "--to", region, "--out", out.to_str().unwrap()]);
        assert_eq!(said.contains("no home moves"), region == "west", "{said}");
    }
    demo.wait_healthy();
    demo.redis("west", 0).becomes(&["EXISTS", "first", "second"], "2");
    demo.verify_equal();
    demo.stop();
}
