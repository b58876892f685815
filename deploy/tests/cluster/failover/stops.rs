//! What commands that stop a member or remove data say about the other regions.

use crate::harness::{Demo, eventually, flotilla, light, output_text, words};
use std::process::Output;

const SMALL: [&str; 7] = ["--rtt", "10ms", "--nodes", "1", "--partitions", "1", "--witness"];

fn run(demo: &Demo, line: &str) -> Output {
    demo.tool(&words(line))
}

fn check(output: &Output, code: i32, words: &str) -> Result<(), String> {
    let is_so = output.status.code() == Some(code) && output_text(output).contains(words);
    is_so
        .then_some(())
        .ok_or_else(|| format!("expected {code} and {words:?}: {}", output_text(output)))
}

/// Runs commands that change nothing, all at once. Each has an exit code and words of its output.
fn expect(demo: &Demo, cases: &[(&str, i32, &str)]) {
    let state = demo.state.as_str();
    std::thread::scope(|scope| {
        for &(line, code, words) in cases {
            let mut args = Vec::from_iter(line.split(' '));
            if !args.contains(&"--pd") {
                args.extend(["--state", state]);
            }
            scope.spawn(move || assert_eq!(check(&flotilla(&args), code, words), Ok(()), "{line}"));
        }
    });
}

#[test]
fn no_stop_is_approved_that_ends_the_writes_of_a_home() {
    let _machine = light();
    let demo = Demo::start(&SMALL);
    demo.automate(&["--wait-regions", "1", "--strict"]);
    demo.is_protected("east");
    let strict = "would stop: afterwards the home `east` is strict";
    expect(
        &demo,
        &[
            ("member ok-to-stop west-pd", 0, "one more voter"),
            ("member ok-to-stop witness", 0, "ok to stop witness"),
            ("member ok-to-stop witnes --role witness", 2, "there is no member"),
            ("member ok-to-stop west-syncer --cluster west", 1, strict),
            ("member ok-to-stop east-syncer", 1, "--allow-pause"),
            ("member ok-to-stop west-syncer --allow-pause", 0, strict),
            ("member ok-to-stop west-n1 --allow-pause", 1, strict),
            ("link pause west --dry-run", 0, strict),
            ("namespace drop default --cluster west", 0, "`east` has a whole copy"),
            ("clean --all-keys --cluster east --dry-run", 0, "also reaches `west`"),
        ],
    );

    // The PDs have not noticed this yet when they are asked.
    demo.ctl(&["kill", "witness"]);
    let west = demo.cluster("west");
    let by_http =
        format!("member ok-to-stop west-pd --pd {}", west["pd"][0]["http"].as_str().unwrap());
    let no_lease = "while it lacks that of `witness`";
    expect(
        &demo,
        &[
            ("member ok-to-stop west-pd --cluster west", 1, no_lease),
            ("member ok-to-stop east-pd --allow-pause", 1, no_lease),
            (&by_http, 1, no_lease),
        ],
    );
    demo.stop();
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn after_a_takeover_commands_name_the_last_votes_and_the_former_home() {
    let _machine = light();
    let demo = Demo::start(&SMALL);
    demo.automate(&["--wait-regions", "1"]);
    demo.is_protected("east");
    expect(&demo, &[("member ok-to-stop west-syncer", 0, "would pause")]);
    demo.ctl(&["kill", "east"]);
    demo.redis("west", 0).becomes(&["SET", "k", "v"], "OK");
    expect(
        &demo,
        &[
            ("member ok-to-stop west-pd --cluster west", 1, "lacks that of `east`"),
            ("member ok-to-stop witness", 1, "lacks that of `east`"),
            ("member ok-to-stop west-syncer --cluster west", 0, "only syncer"),
            ("namespace drop default --cluster west", 0, "may remove the LAST whole copy"),
        ],
    );

    demo.ctl(&["kill", "west-n1"]);
    let config = demo.config("west-n1");
    let repair = demo.tool(&["node", "repair", "--yes", "--config", config.to_str().unwrap()]);
    check(&repair, 0, "the PD of `east` could not be asked").unwrap();
    demo.ctl(&["add-node", "west"]);
    demo.ctl(&["restart", "east"]);
    eventually("the plan names the former home's copy", || {
        let plan = run(&demo, "member force-recover west-n1 --cluster west --recreate-empty");
        check(&plan, 0, "`east` still has its earlier copy of `default`")
    });
    demo.stop();
}
