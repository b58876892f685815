//! SIGHUP stops a server, except under `nohup`.

use crate::harness::{Redis, binary, eventually, free_ports, signal};
use std::process::{Child, Command, Stdio};

struct Node(Child);

impl Drop for Node {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
fn sighup_stops_a_server_unless_it_runs_under_nohup() {
    // The tests themselves may run under `nohup`, hence `env`.
    for (wrapper, stopped_by) in
        [(&["nohup"][..], "SIGTERM"), (&["env", "--default-signal=HUP"], "SIGHUP")]
    {
        let (dir, port) = (tempfile::tempdir().unwrap(), free_ports(3));
        let log = dir.path().join("log");
        let child = Command::new(wrapper[0])
            .args(&wrapper[1..])
            .args([binary(), "node", "--standalone", "--port", &port.to_string(), "--dir"])
            .arg(dir.path().join("data"))
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(std::fs::File::create(&log).unwrap())
            .spawn();
        let mut node = Node(child.unwrap());
        let mut redis = Redis::new(&format!("127.0.0.1:{port}"));
        redis.becomes(&["SET", "key", "before"], "OK");
        signal("-HUP", node.0.id().into());
        if stopped_by == "SIGTERM" {
            assert_eq!(redis.call(&["SET", "key", "after"]), "OK");
            signal("-TERM", node.0.id().into());
        }
        let status = eventually("it exits", || node.0.try_wait().unwrap().ok_or("it runs".into()));
        let log = std::fs::read_to_string(log).unwrap();
        let signals: Vec<_> =
            ["SIGHUP", "SIGTERM"].into_iter().filter(|it| log.contains(it)).collect();
        assert!(status.success() && signals == [stopped_by], "{status}: {log}");
    }
}
