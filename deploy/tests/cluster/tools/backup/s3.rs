//! Backups and archives in S3, against SeaweedFS on loopback. `.ci/setup-seaweedfs` installs it.

use super::archive::wait_until_restorable;
use super::data::{assert_same, contents, fill_every_type};
use super::in_place::{Shell, rebuild_all_regions};
use crate::harness::{
    Node, Process, binary, cached, eventually, free_ports, json, light, moment, output_text, path,
    refused, send,
};
use std::path::Path;
use std::process::Command;
use tempfile::TempDir;

const IDENTITIES: &str = r#"{"identities": [{"name": "test", "actions": ["Admin", "Read", "Write", "List"],
    "credentials": [{"accessKey": "test-key", "secretKey": "test-secret"}]}]}"#;

const SERVERS: [&str; 4] = ["s3", "master", "volume", "filer"];

/// SeaweedFS, with two ports for each of its servers from `port` on.
struct SeaweedFs {
    process: Process,
    port: u16,
}

impl Drop for SeaweedFs {
    /// No option moves these sockets out of `/tmp`.
    fn drop(&mut self) {
        self.process.kill();
        for (port, server) in (self.port + 1..).step_by(2).zip(SERVERS) {
            let _ = std::fs::remove_file(format!("/tmp/seaweedfs-{server}-grpc-{port}.sock"));
        }
    }
}

/// Starts SeaweedFS, and returns the endpoint of its S3 server.
fn start_server(dir: &TempDir) -> (SeaweedFs, String) {
    let port = free_ports(8);
    std::fs::write(path(dir, "identities.json"), IDENTITIES).unwrap();
    let fixed = "server -s3 -ip=127.0.0.1 -ip.bind=127.0.0.1 -master.telemetry=false \
                 -s3.port.iceberg=0 -master.volumeSizeLimitMB=64 -volume.max=32";
    let mut args = vec![format!("-logdir={}", dir.path().display())];
    args.extend(fixed.split_whitespace().map(str::to_owned));
    for (offset, server) in (0..).step_by(2).zip(SERVERS) {
        args.push(format!("-{server}.port={}", port + offset));
        args.push(format!("-{server}.port.grpc={}", port + offset + 1));
    }
    args.push(format!("-dir={}", dir.path().display()));
    for (option, name) in
        [("s3.config", "identities.json"), ("s3.localSocket", "s3"), ("filer.localSocket", "filer")]
    {
        args.push(format!("-{option}={}", path(dir, name)));
    }
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    let process =
        Process::start_program(&cached("seaweedfs/bin/weed"), &args, &dir.path().join("output"));
    (SeaweedFs { process, port }, format!("http://127.0.0.1:{port}"))
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn backups_and_archives_are_kept_in_s3() {
    let _machine = light();
    let dir = tempfile::tempdir().unwrap();
    let (server, endpoint) = start_server(&dir);
    let node = Node::ready();
    // Nothing but the endpoint and static keys, whatever the environment of the test is.
    let variables = |secret: &str| {
        let keys =
            ["AWS_ACCESS_KEY_ID=test-key".to_owned(), format!("AWS_SECRET_ACCESS_KEY={secret}")];
        [
            &["-i".to_owned(), format!("AWS_ENDPOINT_URL={endpoint}")],
            &keys[..],
            &[binary().to_owned()],
        ]
        .concat()
    };
    let run_with = |secret: &str, words: &[&str]| {
        let mut command = Command::new("env");
        command.args(variables(secret)).args(words).args(["--node", &node.address, "--json"]);
        command.output().unwrap()
    };
    let run = |words: &[&str]| run_with("test-secret", words);
    eventually("the bucket is created", || {
        let mut curl = Command::new("curl");
        curl.args(["-sSf", "--noproxy", "*", "--aws-sigv4", "aws:amz:us-east-1:s3", "-X", "PUT"]);
        let output =
            curl.args(["-u", "test-key:test-secret", &format!("{endpoint}/backups")]).output();
        let output = output.expect("curl runs");
        output
            .status
            .success()
            .then_some(())
            .ok_or_else(|| output_text(&output) + &server.process.output())
    });

    let mut source = node.database("0");
    fill_every_type(&mut source, 2_500, true);
    let backup = "s3://backups/nightly/a b";
    assert_eq!(json(run(&["backup", "--out", backup, "--verify"]))["verified"], true);
    assert_eq!(json(run(&["backup", "--out", backup, "--if-missing"]))["changed"], false);
    refused(run_with("wrong", &["restore", "--from", backup, "--into", "1"]), backup);
    refused(run(&["restore", "--from", "s3://backups/nightly"]), "no complete backup");
    json(run(&["restore", "--from", backup, "--into", "1"]));
    assert_same(&contents(&mut node.database("1")), &contents(&mut source));

    let archive = "s3://backups/archive";
    let variables = variables("test-secret");
    let mut args: Vec<&str> = variables.iter().map(String::as_str).collect();
    args.extend(["backup", "--follow", "--out", archive, "--node", &node.address]);
    let mut archiver =
        Process::start_program(Path::new("env"), &args, &dir.path().join("archiver"));
    let list = || run(&["backup", "--list", archive]);
    wait_until_restorable(list, moment());
    send(&mut source, "RPUSH list archived");
    let (expected, before) = (contents(&mut source), moment());
    send(&mut source, "FLUSHDB");
    wait_until_restorable(list, moment());
    json(run(&["restore", "--from", archive, "--namespace", "0", "--at", &before.to_string()]));
    assert_same(&contents(&mut source), &expected);
    assert!(archiver.terminate().success(), "{}", archiver.output());
    json(run(&["backup", "--verify", archive]));

    let variables = variables.into_iter().filter(|word| word.starts_with("AWS_")).collect();
    rebuild_all_regions(&Shell { variables, archive: "s3://backups/paris".to_owned() });
}
