//! The witness as a process: its ports, its configuration, and its place in the demo.

use crate::harness::{
    Demo, ensure, eventually, flotilla, http_get, light, metric, output_text, signal,
};

#[test]
fn the_witness_of_a_demo_serves_its_ports_and_takes_faults() {
    let _machine = light();
    let demo = Demo::start(&["--witness", "--nodes", "1", "--partitions", "1"]);
    let witness = demo.read_state()["demo"]["witness"].clone();
    let is_ready = || {
        let (status, body) = http_get(witness["http"].as_str().unwrap(), "/ready")?;
        ensure(status == 200, body)
    };
    eventually("the witness is ready", is_ready);
    assert!(metric(&witness, "flotilla_certificate_seconds_left")[0] > 0.0);

    let file = demo.config("witness");
    let checked = flotilla(&["config", "check", file.to_str().unwrap()]);
    assert!(output_text(&checked).contains("is a valid witness file"), "{}", output_text(&checked));
    let text = std::fs::read_to_string(&file).unwrap();
    let wrong = file.with_file_name("wrong.toml");
    std::fs::write(&wrong, text.replace("id = 3", "id = 4")).unwrap();
    for (config, cause) in [(&wrong, "is for flotilla://4/pd/witness"), (&file, "(listen.rpc)")] {
        let refused = flotilla(&["witness", "--config", config.to_str().unwrap()]);
        let output = output_text(&refused);
        assert!(refused.status.code() == Some(2) && output.contains(cause), "{output}");
    }

    let cuts = || demo.ctl(&["status"]).lines().filter(|it| it.contains(", CUT")).count();
    demo.ctl(&["isolate", "east", "--only", "outgoing"]);
    assert_eq!(cuts(), 2);
    demo.ctl(&["isolate", "witness"]);
    assert_eq!(cuts(), 5);
    demo.ctl(&["heal"]);

    signal("-TERM", demo.pid("witness"));
    eventually("the witness stops", || {
        let status = demo.ctl(&["status"]);
        status.contains("EXITED (exit status: 0)").then_some(()).ok_or(status)
    });
    demo.ctl(&["restart", "witness"]);
    eventually("the witness is ready again", is_ready);
    demo.stop();
}
