//! A node is gone for good: others take the place of its replicas, and the next loss costs nothing.

use crate::harness::{Demo, eventually, flotilla, light, output_text};

const KEYS: usize = 500;

#[test]
fn the_replicas_of_a_dead_node_are_replaced_and_another_one_may_die() {
    let _machine = light();
    let demo = Demo::start(&["--datacenters", "east", "--nodes", "4"]);
    let mut redis = demo.redis("east", 3);
    for n in 0..KEYS {
        assert_eq!(redis.call(&["SET", &format!("key:{n}"), &n.to_string()]), "OK");
    }
    let member = |words: &[&str]| {
        let output = flotilla(&[&["member"], words, &["--state", &demo.state]].concat());
        if output.status.success() { Ok(output_text(&output)) } else { Err(output_text(&output)) }
    };
    let why = member(&["replace", "east-n1"]).expect_err("it is alive");
    assert!(why.contains("is alive"), "{why}");
    demo.ctl(&["kill", "east-n1"]);
    // PD must have noticed, and its groups must have elected others.
    let report = eventually("its replicas are given to others", || member(&["replace", "east-n1"]));
    assert!(report.contains("flotilla member remove east-n1"), "{report}");
    eventually("it is removed", || {
        // A group that had no leader yet is left for the next time.
        member(&["replace", "east-n1"])?;
        member(&["remove", "east-n1"])
    });
    eventually("the new replicas vote", || {
        let output = flotilla(&["status", "--state", &demo.state]);
        if output.status.success() { Ok(()) } else { Err(output_text(&output)) }
    });
    // Each group had three replicas on four nodes: without new ones some would have one left.
    demo.ctl(&["kill", "east-n2"]);
    for n in 0..KEYS {
        let key = format!("key:{n}");
        eventually("a key is read and written", || {
            match redis.try_call(&["GETSET", &key, &n.to_string()]) {
                Ok(value) if value.text() == Some(n.to_string()) => Ok(()),
                other => Err(format!("{key}: {other:?}")),
            }
        });
    }
    demo.stop();
}
