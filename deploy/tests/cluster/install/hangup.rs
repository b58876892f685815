//! SIGHUP stops a server, except under `nohup`.

use crate::harness::{Node, Server, light, signal};

#[test]
fn sighup_stops_a_server_unless_it_runs_under_nohup() {
    let _machine = light();
    // The tests themselves may run under `nohup`, hence `env`.
    for (wrapper, stopped_by) in
        [(&["nohup"][..], "SIGTERM"), (&["env", "--default-signal=HUP"], "SIGHUP")]
    {
        let mut node = Node::with(&[]).under(wrapper).ready();
        let mut redis = node.redis();
        redis.becomes(&["SET", "key", "before"], "OK");
        signal("-HUP", node.process.pid());
        if stopped_by == "SIGTERM" {
            assert_eq!(redis.call(&["SET", "key", "after"]), "OK");
            signal("-TERM", node.process.pid());
        }
        let status = node.process.wait();
        let log = node.process.output();
        let signals: Vec<_> =
            ["SIGHUP", "SIGTERM"].into_iter().filter(|it| log.contains(it)).collect();
        assert!(status.success() && signals == [stopped_by], "{status}: {log}");
    }
}
