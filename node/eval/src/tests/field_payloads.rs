//! RESTORE of what current Redis and Valkey servers dump, and DUMP of hashes with field expiries.

use super::world::{World, show};
use crate::Txn;
use bytes::Bytes;
use crc::{CRC_64_REDIS, Crc};
use flotilla_model::view::{Overlay, View};
use flotilla_protocol::command::Command;
use flotilla_protocol::resp::Reply;
use flotilla_topology::policy::{FormatLevel, Policy};

/// The hash a=1 b=x c=y, in which `a` expires at 4000000000001 and `c` 4 ms later.
const REDIS_8_TABLE: &str =
    "1801409452a3030000030501630179010161c00100016201780e00954df9091f7096da";
const REDIS_8_LISTPACK: &str = "1905409452a30300002e2e00000009008161020101f401409452a303000009816302\
    817902f405409452a3030000098162028178020001ff0e00c482effe33dbce30";
const VALKEY_9_TABLE: &str = "16030161c00101409452a303000001620178ffffffffffffffff0163017905409452\
    a303000050004d3678fa13c9c666";
const EXPIRIES: &str = "[4000000000001 -1 4000000000005]";

fn unhex(text: &str) -> Vec<u8> {
    let byte = |at| u8::from_str_radix(&text[at..at + 2], 16).unwrap();
    (0..text.len()).step_by(2).map(byte).collect()
}

fn with_footer(body: &[u8], version: u16) -> Vec<u8> {
    let checked = [body, &version.to_le_bytes()].concat();
    let checksum = Crc::<u64>::new(&CRC_64_REDIS).checksum(&checked);
    [&checked[..], &checksum.to_le_bytes()].concat()
}

fn body(payload: &[u8]) -> &[u8] {
    &payload[..payload.len() - 10]
}

fn restore(world: &mut World, payload: &[u8]) -> String {
    show(&world.run(&[b"RESTORE", b"k", b"0", payload, b"REPLACE"]).0)
}

#[test]
fn payloads_of_redis_8_and_valkey_9_are_restored() {
    let samples = [
        ("000568656c6c6f0e00112907093607347b", "GET k", r#""hello""#),
        ("000568656c6c6f5000ac5816e7fb6647fe", "GET k", r#""hello""#),
        ("04030161c00101620178016301795000c479549c5a1c9c8a", "HVALS k", r#"["1" "x" "y"]"#),
        ("140d0d0000000200816102816202ff5000ac197e562a6e5829", "SMISMEMBER k a b", "[1 1]"),
        ("110f0f0000000200816d0283312e3504ff0e003b825f1f2b165afb", "ZCOUNT k 1.5 1.5", "1"),
        ("1201020c0c00000002008161020701ff50001f7234eb0b18d7cf", "LRANGE k 0 -1", r#"["a" "7"]"#),
    ];
    let mut world = World::new(1, false);
    for (payload, line, reply) in samples {
        assert_eq!(restore(&mut world, &unhex(payload)), "OK", "{payload}");
        assert_eq!(world.cmd(line), reply);
    }
}

#[test]
fn field_expiries_are_restored_from_every_form_and_dumped_again() {
    let listpack = unhex(REDIS_8_LISTPACK);
    let candidate_listpack = with_footer(&[&[23], &body(&listpack)[9..]].concat(), 12);
    let candidate_table = "160381000003a352944001016101310001620178810000\
        03a35294400501630179";
    let mut payloads = [REDIS_8_TABLE, REDIS_8_LISTPACK, VALKEY_9_TABLE].map(unhex).to_vec();
    payloads.extend([candidate_listpack, with_footer(&unhex(candidate_table), 12)]);
    for (payload, synced) in payloads.iter().zip([false, true].into_iter().cycle()) {
        let mut world = World::new(1, synced);
        assert_eq!(restore(&mut world, payload), "OK", "{payload:?}");
        let Reply::Bulk(dumped) = world.ship("DUMP k").0 else { panic!("no payload") };
        let want = unhex("1801409452a303000003010161013100016201780501630179");
        assert_eq!(dumped, with_footer(&want, 12));
        assert_eq!(restore(&mut world, &dumped), "OK");
        assert_eq!(world.cmd("HPEXPIRETIME k FIELDS 3 a b c"), EXPIRIES);
        assert_eq!(restore(world.at(4_000_000_000_001), payload), "OK");
        assert_eq!(world.cmd("HGETALL k"), r#"{"b"="x" "c"="y"}"#);
    }
}

#[test]
fn expiries_far_apart_survive_a_round_trip() {
    let mut world = World::new(1, false);
    world.cmd("HSETEX k PXAT 1000 FIELDS 1 a 1");
    world.cmd("HSETEX k PXAT 70000000000000 FIELDS 1 b 2");
    let Reply::Bulk(dumped) = world.ship("DUMP k").0 else { panic!("no payload") };
    assert_eq!(restore(&mut world, &dumped), "OK");
    assert_eq!(world.cmd("HPEXPIRETIME k FIELDS 2 a b"), "[1000 70000000000000]");
    assert_eq!(restore(world.at(70_000_000_000_000), &dumped), "OK");
    assert_eq!(world.cmd("EXISTS k"), "0", "every field has expired");
}

#[test]
fn damaged_payloads_with_field_expiries_change_nothing() {
    let mut world = World::new(1, false);
    let mut refused = |payload: Vec<u8>| {
        assert_eq!(restore(&mut world, &payload), "ERR Bad data format", "{payload:?}");
        assert!(world.rows.is_empty());
    };
    for (sample, version) in [(REDIS_8_TABLE, 14), (REDIS_8_LISTPACK, 14), (VALKEY_9_TABLE, 80)] {
        let sample = unhex(sample);
        let whole = body(&sample);
        (1..whole.len()).for_each(|len| refused(with_footer(&whole[..len], version)));
        refused(with_footer(&[whole, b"x"].concat(), version));
        refused(with_footer(whole, 94 - version)); // the version of the other server
    }
    let twice = "1801000000000000000201016101310101610131";
    let beyond = "18ffffffffffffffff010201610131";
    let unpaired = "1901000000000000000c0c00000002008161020101ff";
    for body in [twice, beyond, unpaired, "18010000000000000000"] {
        refused(with_footer(&unhex(body), 14));
    }
}

#[test]
fn field_expiries_are_not_restored_before_format_level_2() {
    let world = World::new(1, true);
    let reply = |policy: &Policy, payload: &str| {
        let args = [b"RESTORE".to_vec(), b"k".to_vec(), b"0".to_vec(), unhex(payload)];
        let command = Command::parse(args.map(Bytes::from).into_iter().collect()).unwrap();
        let mut overlay = Overlay::new();
        overlay.begin(1);
        let view = View::new(&world.rows, &mut overlay);
        let mut txn = Txn::new(view, world.context(1)).with_policy(policy);
        (show(&crate::command(&mut txn, &command).unwrap()), txn.wrote())
    };
    let mut policy = Policy::UNRESTRICTED;
    policy.shipped_level = FormatLevel::ONE;
    let (error, wrote) = reply(&policy, REDIS_8_TABLE);
    assert!(error.contains("upgrade every linked cluster") && !wrote, "{error}");
    policy.level = FormatLevel::ONE;
    assert!(reply(&policy, VALKEY_9_TABLE).0.contains("upgrade every member"));
    assert_eq!(reply(&policy, "000568656c6c6f5000ac5816e7fb6647fe"), ("OK".to_owned(), true));
}

/// An item of exactly 16383 bytes is followed by two bytes in current servers and three in old
/// ones.
#[test]
fn both_encodings_of_a_listpack_length_at_its_bound_are_read() {
    for (back, valid) in [(&b"\x7F\xFF"[..], true), (b"\0\xFF\xFF", true), (b"\x7F\xFE", false)] {
        let item = [&b"\xF0"[..], &16_378_u32.to_le_bytes(), &[b'x'; 16_378], back].concat();
        let len = 4 + 2 + item.len() as u32 + 1;
        let listpack = [&len.to_le_bytes()[..], b"\x01\0", &item, b"\xFF"].concat();
        let set = [&b"\x14\x80"[..], &len.to_be_bytes(), &listpack].concat();
        assert_eq!(
            restore(&mut World::new(1, false), &with_footer(&set, 14)) == "OK",
            valid,
            "{back:?}"
        );
    }
}
