//! Damaged backups, interrupted restores, and users without the rights.

use super::data::{assert_same, contents, fill_every_type};
use super::files;
use crate::harness::{
    Node, Process, Redis, eventually, flotilla, json, light, output_text, path, refused, send,
    words,
};
use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Relays connections to a node until their clients have sent so many bytes. Returns its address,
/// and the bytes that are left.
fn relay(node: &str, bytes: usize) -> (String, Arc<AtomicUsize>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let (address, node) = (listener.local_addr().unwrap().to_string(), node.to_owned());
    let left = Arc::new(AtomicUsize::new(bytes));
    let shared = left.clone();
    std::thread::spawn(move || {
        for mut client in listener.incoming().flatten() {
            let Ok(mut server) = TcpStream::connect(&node) else { return };
            let (mut from, mut to) = (server.try_clone().unwrap(), client.try_clone().unwrap());
            std::thread::spawn(move || std::io::copy(&mut from, &mut to));
            let (left, mut buffer) = (shared.clone(), [0; 4096]);
            std::thread::spawn(move || {
                while let Ok(count @ 1..) = client.read(&mut buffer) {
                    let take = |left: usize| Some(left.saturating_sub(count));
                    if left.try_update(Ordering::SeqCst, Ordering::SeqCst, take) > Ok(count) {
                        let _ = server.write_all(&buffer[..count]);
                    }
                }
                server.shutdown(Shutdown::Both)
            });
        }
    });
    (address, left)
}

/// Starts a restore, and kills it when it has loaded a part.
pub(super) fn interrupt_restore(node: &Node, backup: &str, into: &str) {
    let (address, left) = relay(&node.address, 60_000);
    let scratch = node.dir.path().display().to_string();
    let args =
        ["restore", "--from", backup, "--into", into, "--node", &address, "--scratch", &scratch];
    let restore = Process::start(&args, &node.dir.path().join("restore.log"));
    let is_stuck =
        || (left.load(Ordering::SeqCst) == 0).then_some(()).ok_or_else(|| restore.output());
    eventually("the restore has sent a part", is_stuck);
}

fn assert_hidden(node: &Node, redis: &mut Redis) {
    for line in ["GET string:1", "SET k v", "KEYS *", "DBSIZE", "SCAN 0", "FLUSHDB", "WATCH k"] {
        let reply = redis.try_call(&words(line));
        assert!(reply.as_ref().is_err_and(|it| it.contains("being restored")), "{line}: {reply:?}");
    }
    assert!(redis.try_call(&["EVAL_RO", "return redis.call('HLEN', 'hash')", "0"]).is_err());
    assert!(!node.database("0").call(&["INFO", "keyspace"]).contains("db1"));
}

#[test]
fn a_damaged_backup_is_refused_and_an_interrupted_restore_resumes_or_rolls_back() {
    let _machine = light();
    let mut node = Node::ready();
    let (backup, mut source) = (path(&node.dir, "backup"), node.database("0"));
    let (mut first, mut second) = (node.database("1"), node.database("2"));
    fill_every_type(&mut source, 2_500, true);
    let expected = contents(&mut source);
    json(node.tool(&["backup", "--out", &backup, "--namespace", "0"]));
    refused(node.tool(&["backup", "--out", &backup]), "holds a backup of other namespaces");
    refused(Node::ready().tool(&["backup", "--out", &backup]), "a backup of another node");
    refused(node.tool(&["restore", "--from", &backup, "--at", "5"]), "needs an archive");

    for file in files(Path::new(&backup)) {
        let intact = std::fs::read(&file).unwrap();
        let mut altered = intact.clone();
        altered[intact.len() / 2] ^= 1;
        for damaged in [Some(&altered[..]), Some(&intact[..intact.len() - 1]), None] {
            damaged
                .map_or_else(|| std::fs::remove_file(&file), |it| std::fs::write(&file, it))
                .unwrap();
            let name = file.file_name().unwrap().to_str().unwrap();
            refused(flotilla(&["backup", "--verify", &backup]), name);
            refused(node.tool(&["restore", "--from", &backup, "--into", "1"]), name);
            assert_eq!(send(&mut first, "DBSIZE"), "0");
        }
        std::fs::write(&file, intact).unwrap();
    }

    interrupt_restore(&node, &backup, "2");
    assert_hidden(&node, &mut second);
    refused(node.tool(&["backup", "--out", &path(&node.dir, "partial")]), "has not finished");
    assert_eq!(json(node.tool(&["restore", "--rollback", "--dry-run"]))["changed"], true);
    assert_eq!(json(node.tool(&["restore", "--rollback"]))["changed"], true);
    assert_eq!(json(node.tool(&["restore", "--rollback"]))["changed"], false);
    assert_eq!(
        (send(&mut second, "DBSIZE"), send(&mut second, "FUNCTION LIST")),
        ("0".into(), "".into())
    );

    interrupt_restore(&node, &backup, "1");
    node.process.restart();
    node.database("0");
    first = Redis::new(&node.address);
    send(&mut first, "SELECT 1");
    assert_hidden(&node, &mut first);
    let resumed = json(node.tool(&["restore", "--from", &backup, "--into", "1"]));
    assert_eq!(resumed["namespaces"][0]["action"], "resume");
    assert_same(&contents(&mut first), &expected);
}

#[test]
fn a_standalone_node_is_backed_up_and_restored_only_by_users_with_the_rights() {
    let _machine = light();
    let dir = tempfile::tempdir().unwrap();
    let [ca, certs, password, wrong, out] =
        ["ca", "certs", "password", "wrong", "out"].map(|it| path(&dir, it));
    let issue = ["cert", "issue", "--authority", &ca, "--out", &certs, "--cluster", "1"];
    let issue = [&issue[..], &["--role", "node", "--name", "n1", "--ip", "127.0.0.1"]].concat();
    for words in [&["cert", "authority", "--out", &ca][..], &issue] {
        let output = flotilla(words);
        assert!(output.status.success(), "{}", output_text(&output));
    }
    std::fs::write(&password, "a b\"$c\n").unwrap();
    std::fs::write(&wrong, "other\n").unwrap();
    let [ca, cert, key] =
        ["ca.pem", "node-n1.pem", "node-n1.key"].map(|it| format!("{certs}/{it}"));
    let tls = ["--tls-cert", &cert, "--tls-key", &key, "--tls-allow-plaintext"];
    let node = Node::with(&[&tls[..], &["--requirepass-file", &password]].concat()).spawn();
    let mut admin = Redis::new(&node.address);
    admin.becomes(&["AUTH", "a b\"$c"], "OK");
    admin.becomes(&["SET", "k", "v"], "OK");
    for (user, rules) in [
        ("app", "~* +@all -@admin"),
        ("tenant", "~* +@all namespaces=0,1"),
        ("prefixed", "~app:* +@all"),
        ("saver", "%R~* +flotilla|backup"),
        ("loader", "~* +flotilla|restore"),
    ] {
        let rules = rules.split(' ').collect::<Vec<_>>();
        admin.call(&[&["ACL", "SETUSER", user, "on", ">a b\"$c"], &rules[..]].concat());
    }
    let backup = ["backup", "--out", &out];
    let restore = ["restore", "--from", &out, "--into", "1"];
    let by = |user: &str, words: &[&str]| {
        node.tool(
            &[words, &["--user", user, "--password-file", &password, "--tls-ca", &ca]].concat(),
        )
    };
    refused(node.tool(&backup), "NOAUTH");
    refused(node.tool(&[&backup[..], &["--password-file", &wrong]].concat()), "WRONGPASS");
    for user in ["app", "tenant", "prefixed", "loader"] {
        refused(by(user, &backup), "NOPERM");
    }
    json(by("saver", &backup));
    for user in ["app", "tenant", "prefixed", "saver"] {
        refused(by(user, &restore), "NOPERM");
    }
    // The step that inspects a restore, under the name of a backup.
    let inspect = flotilla_group::messages::backup::Call::Step {
        group: flotilla_topology::ids::GroupId(1),
        step: flotilla_group::messages::backup::Step::Inspect,
    };
    for payload in [&inspect.encode()[..], b"garbage"] {
        let reply = admin.send(&[&b"FLOTILLA"[..], b"BACKUP", payload]).unwrap();
        assert!(matches!(reply, flotilla_chaos::resp::Value::Error(_)), "{reply:?}");
    }
    json(by("loader", &restore));
    send(&mut admin, "SELECT 1");
    assert_eq!(send(&mut admin, "GET k"), "v");
}
