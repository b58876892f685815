//! Executes the `console` blocks of the tutorial, and compares the output with the page.

use crate::harness::{Demo, binary, eventually, light, output_text};
use std::process::{Command, Stdio};

/// The first port of a demo with the defaults, which the page assumes.
const DEFAULT_PORT: u16 = 7000;

/// Each `$` line of the `console` blocks, with the lines that follow it.
fn steps(page: &str) -> Vec<(&str, &str)> {
    let blocks = page.split("```console").skip(1).map(|rest| rest.split("\n```").next().unwrap());
    let steps = blocks.flat_map(|block| block.split("\n$ ").skip(1));
    steps.map(|step| step.split_once('\n').unwrap_or((step, ""))).collect()
}

/// Whether `output` equals `shown`, in which `...` stands for any text.
fn fits(shown: &str, output: &str) -> bool {
    let Some((first, more)) = shown.split_once("...") else { return shown == output };
    let Some(rest) = output.strip_prefix(first) else { return false };
    (0..=rest.len()).filter_map(|skipped| rest.get(skipped..)).any(|rest| fits(more, rest))
}

#[test]
fn only_an_ellipsis_hides_output() {
    assert!(fits("a...c\n...", "ab\nbc\nd") && fits("a...", "a"));
    assert!(!fits("a", "ab") && !fits("a...c", "acb") && !fits("a...", "ba"));
}

#[test]
fn the_commands_of_the_tutorial_print_what_it_shows() {
    let _machine = light();
    let page = std::fs::read_to_string("../docs/start.md").unwrap();
    let steps = steps(&page);
    for topic in ["GET", "demo-ctl cut", "CONFLICTS", "switchover", "kill east"] {
        assert!(steps.iter().any(|(line, _)| line.contains(topic)), "no step has {topic}");
    }
    // What `make demo` starts, but on free ports.
    let makefile = std::fs::read_to_string("../Makefile").unwrap();
    assert!(
        page.contains("make demo DEMO_ARGS=\"--witness ")
            && makefile.contains(") demo --load $(DEMO_ARGS)")
    );
    let demo = Demo::start_with_sentinel(&["--load", "--witness"]);
    let first = demo.address("east", 0, "resp");
    let offset = first.parse::<std::net::SocketAddr>().unwrap().port() - DEFAULT_PORT;

    let mut follows_kill = false;
    for (line, shown) in steps {
        let words: Vec<&str> = line.split(' ').collect();
        let (mut command, args) = match &words[..] {
            ["flotilla", args @ ..] => (Command::new(binary()), args),
            ["redis-cli", "-p", port, args @ ..] => {
                let port = port.parse::<u16>().unwrap() + offset;
                let mut command = Command::new("redis-cli");
                command.args(["--no-raw", "-p", &port.to_string()]); // as on a terminal
                (command, args)
            }
            _ => panic!("this test cannot run `{line}`"),
        };
        command.args(args).env("FLOTILLA_STATE", &demo.state).stdin(Stdio::null());
        let output = eventually(line, || {
            let output = command.output().unwrap();
            // The page tells the reader to repeat the command while the home moves.
            let is_early = follows_kill && output_text(&output).contains("READONLY");
            if is_early { Err(output_text(&output)) } else { Ok(output) }
        });
        follows_kill = line.ends_with("kill east");
        let is_as_shown = fits(shown, String::from_utf8_lossy(&output.stdout).trim_end());
        assert!(
            output.status.success() && is_as_shown,
            "$ {line}\n{shown}\n\n{}",
            output_text(&output)
        );
        if let ["switchover", "--to", home] | ["namespace", "home", "default", home] = args {
            for asked in ["east", "west"] {
                demo.await_master(asked, "default", home);
            }
        }
    }
    assert!(demo.process.output().contains(" build"), "{}", demo.process.output());
    demo.stop();
}
