//! Through takeovers and returns, the status advises only what is needed.

use crate::harness::{Demo, TIMEOUT, alone};
use serde_json::Value as Json;
use std::time::{Duration, Instant};

/// The number of takeovers, unless `FLOTILLA_TAKEOVER_ROUNDS` sets it.
const ROUNDS: usize = 20;
const POLL_PERIOD: Duration = Duration::from_millis(200);
/// For this long after a fault has ended, the lost region may still be out of contact.
const RECONNECT_MAX: Duration = Duration::from_secs(10);
const FAULTS: [&str; 4] = ["kill", "kill", "isolate", "pause"];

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
    let may_need_repair = lost.is_some() || items(&status["clusters"]).iter().any(has_own_problem);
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
fn watch(demo: &Demo, lost: &str, mut lost_for: Duration, is_done: impl Fn(&Json) -> bool) {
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
            return;
        }
        if summary["step"] == "wait" && lost_for <= RECONNECT_MAX {
            lost_for = Duration::ZERO;
        }
        assert!(began.elapsed() < TIMEOUT, "{status:#}");
        std::thread::sleep(POLL_PERIOD.saturating_sub(asked.elapsed()));
    }
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn the_status_advises_no_wrong_or_needless_step_through_takeovers_and_returns() {
    let rounds = std::env::var("FLOTILLA_TAKEOVER_ROUNDS");
    let rounds = rounds.map_or(ROUNDS, |it| it.parse().expect("a number of rounds"));
    let _machine = alone();
    let demo = Demo::start(&["--witness", "--nodes", "1", "--partitions", "1"]);
    demo.automate(&["--wait-regions", "1"]);
    let (mut home, mut standby) = ("east", "west");
    for (round, fault) in FAULTS.into_iter().cycle().take(rounds).enumerate() {
        println!("round {round}: {fault} {home}");
        let value = round.to_string();
        demo.redis(home, 0).becomes(&["SET", "round", &value], "OK");
        demo.wait_healthy();
        demo.is_protected(home);

        demo.ctl(&[fault, home]);
        watch(&demo, home, TIMEOUT, |status| {
            let (summary, takeover) = (&status["summary"], &status["summary"]["takeovers"][0]);
            takeover["to"] == standby && takeover["lossless"] == true && summary["step"] == "remedy"
        });
        assert_eq!(demo.redis(standby, 0).call(&["GET", "round"]), value);
        demo.redis(standby, 0).becomes(&["SET", "alone", &value], "OK");

        match fault {
            "kill" => demo.ctl(&["restart", home]),
            "pause" => demo.ctl(&["resume", home]),
            _ => demo.ctl(&["heal"]),
        };
        watch(&demo, home, RECONNECT_MAX, |status| status["healthy"] == true);
        std::mem::swap(&mut home, &mut standby);
    }
    demo.verify_equal();
    demo.stop();
}
