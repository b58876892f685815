//! Compares Lua's libraries on the random and extreme values that `lua_libraries.lua` generates.

use super::SHOWN_MAX;
use super::servers::Release;
use crate::harness::{Connection, Node, Reply, light};

const SCRIPT: &str = include_str!("lua_libraries.lua");
const SEEDS: [&str; 5] = ["0", "42", "-1", "2147483648", "1798509098893"];

#[test]
fn lua_libraries_compute_what_they_do_in_redis() {
    let _machine = light();
    let temp = tempfile::tempdir().unwrap();
    let redis = Release::installed().start(&temp.path().join("redis"), &[]);
    let flotilla = Node::with_one_group();
    let mut wrong = Vec::new();
    for library in ["bit", "cjson", "cmsgpack", "struct"] {
        for seed in SEEDS {
            let [ours, theirs] = [flotilla.port, redis.port].map(|port| {
                match Connection::open(port, 2).ask(&["EVAL", SCRIPT, "0", library, seed]) {
                    Reply::Nested(_, lines) if !lines.is_empty() => lines,
                    other => panic!("{library}, seed {seed}: {}", other.shown()),
                }
            });
            for (our, their) in ours.iter().zip(&theirs).filter(|(our, their)| our != their) {
                let (our, their) = (our.shown(), their.shown());
                wrong.push(format!("{library}, seed {seed}\n  ours   {our}\n  theirs {their}"));
            }
            if ours.len() != theirs.len() {
                wrong.push(format!("{library}, seed {seed}: the numbers of calls differ"));
            }
        }
    }
    wrong.truncate(SHOWN_MAX);
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}
