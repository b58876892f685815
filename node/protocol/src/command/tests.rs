//! Tests of the command table and the parser.

use super::*;
use bytes::Bytes;
use flotilla_base::codec::{Decoder, Encoder};
use proptest::prelude::*;

fn args(words: &[&str]) -> Vec<Bytes> {
    words.iter().map(|word| Bytes::copy_from_slice(word.as_bytes())).collect()
}

fn command(words: &[&str]) -> Command {
    Command::parse(args(words)).unwrap()
}

fn error(words: &[&str]) -> String {
    Command::parse(args(words)).unwrap_err().to_string()
}

#[test]
fn names_are_found_in_any_case() {
    for (index, spec) in TABLE.iter().enumerate() {
        assert_eq!(spec.position(), index);
        assert_eq!(lookup(spec.name.as_bytes()), Some(spec));
        assert_eq!(lookup(spec.name.to_ascii_uppercase().as_bytes()), Some(spec));
        assert_eq!(TABLE.iter().filter(|other| other.name == spec.name).count(), 1);
    }
    assert_eq!(lookup(b""), None);
    assert_eq!(lookup(b"get\0"), None);
    assert_eq!(lookup(&[b'g'; 100]), None);
}

#[test]
fn errors_have_the_words_of_redis() {
    assert_eq!(error(&["GET"]), "ERR wrong number of arguments for 'get' command");
    assert_eq!(error(&["MSET", "a", "1", "b"]), {
        "ERR wrong number of arguments for 'mset' command"
    });
    assert_eq!(error(&["foo"]), "ERR unknown command 'foo', with args beginning with: ");
    assert_eq!(error(&["foo", "bar", "baz"]), {
        "ERR unknown command 'foo', with args beginning with: 'bar' 'baz' "
    });
    assert_eq!(error(&["SHUTDOWN", "x"]), {
        "ERR unknown command 'SHUTDOWN': a supervisor and the node's config file control it"
    });
    assert_eq!(error(&["foo", &"b".repeat(300), "x"]), {
        format!("ERR unknown command 'foo', with args beginning with: '{}' ", "b".repeat(128))
    });
    let sub = |words: &[&str]| subcommand(Id::Client, &args(words)).unwrap_err().to_string();
    assert_eq!(sub(&["client", "foo"]), "ERR unknown subcommand 'foo'. Try CLIENT HELP.");
    let load = subcommand(Id::Module, &args(&["module", "Load", "x"])).unwrap_err();
    assert_eq!(load.to_string(), "ERR unknown subcommand 'Load': modules cannot be loaded");
    assert_eq!(sub(&["client", "Id", "x"]), {
        "ERR wrong number of arguments for 'client|id' command"
    });
    assert!(subcommand(Id::Client, &args(&["client", "ID"])).is_ok());
}

#[test]
fn key_positions_follow_the_table() {
    let keys = |words: &[&str]| -> Vec<String> {
        let keys = command(words);
        keys.keys().map(|key| String::from_utf8_lossy(key).into()).collect()
    };
    assert_eq!(keys(&["get", "a"]), ["a"]);
    assert_eq!(keys(&["set", "a", "b", "ex", "1"]), ["a"]);
    assert_eq!(keys(&["mget", "a", "b", "a"]), ["a", "b", "a"]);
    assert_eq!(keys(&["mset", "a", "1", "b", "2"]), ["a", "b"]);
    assert_eq!(keys(&["msetex", "2", "a", "1", "b", "2", "ex", "1"]), ["a", "b"]);
    assert_eq!(keys(&["msetex", "2", "a", "1", "b"]), ["a"]);
    assert_eq!(keys(&["hset", "h", "f", "v"]), ["h"]);
    assert_eq!(keys(&["smove", "a", "b", "m"]), ["a", "b"]);
    assert_eq!(keys(&["sintercard", "2", "a", "b", "limit", "1"]), ["a", "b"]);
    for wrong in ["0", "-1", "4", "x", "99999999999999999999"] {
        assert_eq!(keys(&["sintercard", wrong, "a", "b", "c"]), ["a"], "{wrong}");
    }
    assert_eq!(keys(&["zunionstore", "d", "2", "a", "b", "weights", "1", "2"]), ["d", "a", "b"]);
    for wrong in ["0", "-1", "4", "x"] {
        assert_eq!(keys(&["zunionstore", "d", wrong, "a", "b", "c"]), ["d"], "{wrong}");
    }
    assert_eq!(keys(&["sort", "a"]), ["a"]);
    assert_eq!(keys(&["sort", "a", "desc", "store", "b", "LIMIT", "0", "1"]), ["a", "b"]);
    assert_eq!(keys(&["sort", "a", "STORE", "b", "store", "store", "alpha"]), ["a", "store"]);
    assert_eq!(keys(&["sort", "a", "by", "store", "get", "store", "asc", "store"]), ["a"]);
    assert_eq!(keys(&["sort", "a", "limit", "store", "b"]), ["a"]);
    assert_eq!(keys(&["sort_ro", "a", "get", "store", "b"]), ["a"]);
    let around = |options: &[&'static str]| {
        let words: Vec<&str> = [&["georadius", "a", "store", "x", "1", "km"], options].concat();
        keys(&words)
    };
    assert_eq!(around(&[]), ["a"]);
    assert_eq!(around(&["asc", "STORE", "b"]), ["a", "b"]);
    assert_eq!(around(&["storedist", "b", "count", "1", "store", "c"]), ["a", "c"]);
    assert_eq!(around(&["count", "store", "b", "any", "store"]), ["a"]);
    assert_eq!(keys(&["georadiusbymember", "a", "store", "1", "km", "StoreDist", "b"]), ["a", "b"]);
    assert_eq!(keys(&["georadius_ro", "a", "1", "2", "1", "km", "store", "b"]), ["a"]);
    assert_eq!(keys(&["xread", "count", "streams", "STREAMS", "a", "b", "0", "$"]), ["a", "b"]);
    assert_eq!(keys(&["xreadgroup", "group", "streams", "c", "streams", "block", ">"]), ["block"]);
    assert!(!command(&["xreadgroup", "group", "block", "c", "streams", "block", ">"]).may_block());
    assert!(command(&["xread", "count", "1", "Block", "0", "streams", "a", "$"]).may_block());
    assert!(keys(&["scan", "0"]).is_empty());
    assert!(keys(&["ping", "0"]).is_empty());
}

#[test]
fn places_and_splits_agree_with_keys() {
    for spec in TABLE.iter().filter(|spec| spec.place != Place::Transaction) {
        if spec.family == Family::PubSub {
            continue; // channels are not keys
        }
        let leaves_its_group = matches!(spec.id, Id::Move | Id::Migrate);
        let in_one_group = spec.keys.has_keys() && !leaves_its_group;
        assert_eq!(in_one_group, spec.place == Place::Group, "{}", spec.name);
        assert!(spec.keys.last < 0 || spec.split == Split::No, "{}", spec.name);
        let data = spec.place != Place::Connection || spec.id == Id::Lolwut; // as in Redis
        let flagged = spec.flags.has(Flags::WRITE) != spec.flags.has(Flags::READONLY);
        let flagged = flagged || spec.flags.has(Flags::MAY_REPLICATE);
        assert_eq!(data, flagged, "{}: a data command reads or writes", spec.name);
    }
}

#[test]
fn the_documentation_names_every_command() {
    let text = markdown();
    let subs = SUBCOMMANDS.iter().map(|sub| sub.full_name.replace('|', " "));
    for name in TABLE.iter().map(|spec| spec.name.to_owned()).chain(subs) {
        let name = name.to_ascii_uppercase();
        match name.ends_with(" HELP") {
            true => assert!(text.contains(&format!("`{name}`")), "{name}"),
            false => assert_eq!(text.matches(&format!("| `{name}` | ")).count(), 1, "{name}"),
        }
    }
    let (supported, refused) = text.split_once("## Refused commands").unwrap();
    for (part, bars) in [(supported, 3), (refused, 4)] {
        for row in part.lines().filter(|line| line.starts_with('|')) {
            assert_eq!(row.matches('|').count(), bars, "{row}");
        }
    }
    assert!(refused.contains(" of the 366 commands and subcommands of Redis 7.0.15 "), "{refused}");
    assert!(refused.contains(", `MODULE LOADEX`, "));
}

#[test]
fn the_documentation_states_each_cross_cluster_rule_once() {
    let text = markdown();
    for spec in TABLE {
        let note = spec.between_clusters;
        let is_listed = !table::is_local_note(note) && spec.id != Id::Flotilla;
        assert_eq!(
            text.matches(&format!("`: {note}.\n")).count(),
            usize::from(is_listed),
            "{note}"
        );
    }
    assert!(text.contains("\n* `FLOTILLA CLEAN`: a DEL of each key.\n"));
    assert!(text.contains("\n* `HINCRBY`, `HINCRBYFLOAT`: as `INCR`.\n"));
}

#[test]
fn additions_to_redis_are_collected_from_the_rows_and_sorted() {
    assert!(BEYOND_REDIS.is_sorted());
    for name in ["hgetdel", "client|setinfo", "flotilla", "flotilla|help"] {
        assert!(BEYOND_REDIS.contains(&name), "{name}");
    }
    for name in ["", "hdel", "client", "client|id"] {
        assert!(!BEYOND_REDIS.contains(&name), "{name}");
    }
}

/// `COMMAND DOCS` returns these summaries. The evaluator's tests restore such payloads.
#[test]
fn the_summary_of_restore_names_redis_8_8_and_streams() {
    let summary = lookup(b"RESTORE").unwrap().summary;
    assert!(summary.contains("Redis up to 8.8"), "{summary}");
    assert!(summary.contains("including streams"), "{summary}");
}

proptest! {
    #[test]
    fn commands_survive_the_wire(keys in prop::collection::vec("[a-z]{0,8}", 1..10)) {
        let mut words = vec!["mget"];
        words.extend(keys.iter().map(String::as_str));
        let sent = command(&words);
        let mut out = Encoder::new();
        sent.to_wire(&mut out);
        let bytes = out.into_bytes();
        let mut input = Decoder::shared(&bytes);
        prop_assert_eq!(&Command::from_wire(&mut input).unwrap(), &sent);
        input.finish().unwrap();
        for len in 0..bytes.len() {
            prop_assert!(Command::from_wire(&mut Decoder::new(&bytes[..len])).is_err());
        }
    }

    #[test]
    fn garbage_never_panics(bytes: Vec<u8>, words: Vec<Vec<u8>>) {
        let _ = Command::from_wire(&mut Decoder::new(&bytes));
        let words: Vec<Bytes> = words.into_iter().map(Bytes::from).collect();
        let _ = subcommand(Id::Client, &words);
        if let Ok(command) = Command::parse(words) {
            let _ = command.keys().count();
        }
    }
}
