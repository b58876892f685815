//! The comparison with Redis 8, for commands and options that Redis 7.0 lacks.
//!
//! It uses Redis 8.8, and also compares their arities, flags and key positions. It is a slow test:
//! `make test` only checks that every such command has steps.

use super::servers::Release;
use super::{check_coverage, compare, steps, supported};
use crate::harness::{Connection, Node, Reply, light};
use flotilla_protocol::command::BEYOND_REDIS;

/// Commands that Redis 8 lacks too, with their subcommands.
const BEYOND_REDIS_8: &[&str] = &["cad", "cas", "delifeq", "flotilla", "sentinel", "txn", "waitdc"];

/// Commands that have the flags of their relatives in Redis 7.0, WAIT and CLUSTER MYID. Redis 8
/// gives them other flags, so their flags and categories are not compared.
const FLAGS_OF_REDIS_7: &[&str] = &["cluster|myshardid", "waitaof"];

/// Whether Redis 8 has a supported command or subcommand.
fn is_in_redis8(name: &str) -> bool {
    let command = name.split_once('|').map_or(name, |(command, _)| command);
    // The `FT.*` commands belong to a module, which the tests do not load.
    !BEYOND_REDIS_8.contains(&command) && !command.starts_with("ft.")
}

#[test]
fn every_command_that_redis_8_adds_has_its_steps() {
    let added = supported(|name| BEYOND_REDIS.contains(&name) && is_in_redis8(name));
    check_coverage(&steps::read_redis8(), &supported(is_in_redis8), &added);
}

#[test]
#[ignore = "needs Redis 8: run by make test-extra"]
fn replies_are_those_of_redis_8() {
    compare(&Release::redis8(), &steps::read_redis8());
}

/// The name, arity, flags, key positions and ACL categories in COMMAND INFO, if it is known.
fn definition(connection: &mut Connection, name: &str) -> Option<Vec<Reply>> {
    let reply = connection.ask(&["COMMAND", "INFO", name]);
    let Reply::Nested(_, commands) = &reply else { panic!("{}", reply.shown()) };
    let [Reply::Nested(_, parts)] = &commands[..] else { return None };
    let mut parts = parts.get(..7)?.to_vec();
    if FLAGS_OF_REDIS_7.contains(&name) {
        parts.retain(|part| !matches!(part, Reply::Nested(..)));
    }
    for part in &mut parts {
        if let Reply::Nested(_, words) = part {
            words.sort();
        }
    }
    Some(parts)
}

#[test]
#[ignore = "needs Redis 8: run by make test-extra"]
fn commands_that_redis_8_adds_have_its_definitions() {
    let _machine = light();
    let temp = tempfile::tempdir().unwrap();
    let redis = Release::redis8().start(&temp.path().join("redis"), &[]);
    let flotilla = Node::with_one_group();
    let (mut ours, mut theirs) =
        (Connection::open(flotilla.port, 2), Connection::open(redis.port, 2));
    let mut wrong = Vec::new();
    for name in BEYOND_REDIS {
        let (ours, theirs) = (definition(&mut ours, name), definition(&mut theirs, name));
        assert_eq!(theirs.is_some(), is_in_redis8(name), "{name}: does Redis 8 have it?");
        if theirs.is_some() && ours != theirs {
            let shown =
                |parts: Option<Vec<Reply>>| Reply::Nested(b'*', parts.unwrap_or_default()).shown();
            wrong.push(format!("ours   {}\ntheirs {}", shown(ours), shown(theirs)));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}
