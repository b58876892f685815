//! Keyspace notifications that no command causes: expiry and merged effects.

use crate::messages::transaction::Ask;
use crate::testing::Solo;
use flotilla_eval::notify::parse_flags;
use flotilla_model::entry::RowOp;
use flotilla_topology::policy::KeyspaceEvents;
use std::time::Duration;

fn notifying(synced: bool) -> Solo {
    let mut solo = Solo::new(synced);
    solo.line("SET earlier v PX 10");
    solo.wall_ms += 10;
    solo.maintain(0);
    let flags = parse_flags(b"EA").unwrap();
    solo.ask(Ask::Events(Some(KeyspaceEvents { flags, database: 0, transfer: None })));
    solo
}

impl Solo {
    /// Lets time pass, and does one step of maintenance.
    fn maintain(&mut self, ms: u64) {
        self.wall_ms += ms;
        self.waited += Duration::from_secs(2);
        self.leader.housekeep(&self.rows, self.clock()).unwrap();
        self.land();
    }

    /// The events of the entries that `act` adds.
    fn events_of<T>(&mut self, act: impl FnOnce(&mut Solo) -> T) -> Vec<String> {
        let from = self.log.len();
        act(self);
        let ops = self.log[from..].iter().flat_map(|entry| &entry.ops);
        let events = ops.filter_map(|op| match op {
            RowOp::Message(message) => {
                let event = message.channel.strip_prefix(b"__keyevent@0__:").unwrap();
                Some(String::from_utf8([event, b" ", &message.payload].concat()).unwrap())
            }
            _ => None,
        });
        events.collect()
    }
}

#[test]
fn each_expiry_is_reported_once_and_before_the_next_write() {
    for synced in [false, true] {
        let mut solo = notifying(synced);
        for line in ["SET a v PX 50", "HSET h f v", "PEXPIRE h 50", "SET later v PX 5000"] {
            solo.line(line);
        }
        for line in ["SADD s m", "PEXPIRE s 50", "SREM s m", "SET gone v PX 50", "DEL gone"] {
            solo.line(line);
        }
        solo.wall_ms += 100;
        assert_eq!(solo.events_of(|it| it.line("HSET h g v")), ["expired h", "hset h"]);
        assert_eq!(solo.events_of(|it| it.maintain(0)), ["expired a"]);
        solo.restart();
        solo.leader.load_settings(&solo.rows).unwrap();
        assert!(solo.events_of(|it| it.maintain(0)).is_empty(), "a new leader repeats nothing");
        assert_eq!(solo.events_of(|it| it.line("SET a v")), ["set a"]);
        assert_eq!(solo.leader.maintenance.next_expiry, Some(Duration::from_millis(4900)));
        assert_eq!(solo.events_of(|it| it.maintain(5000)), ["expired later"]);
    }
}

#[test]
fn many_expired_keys_are_reported_in_steps() {
    let mut solo = notifying(true);
    (0..300).for_each(|n| drop(solo.line(&format!("SET k{n} v PX 50"))));
    let steps = [100, 0, 0].map(|ms| solo.events_of(|it| it.maintain(ms)).len());
    assert_eq!(steps, [256, 44, 0]);
}

#[test]
fn expired_fields_are_reported_and_then_their_empty_hash() {
    for synced in [false, true] {
        let mut solo = notifying(synced);
        let set = solo.events_of(|it| it.line("HSETEX h PX 50 FIELDS 2 a 1 b 2"));
        assert_eq!(set, ["hset h", "hexpire h"]);
        assert_eq!(solo.events_of(|it| it.line("HPEXPIRE h 500 FIELDS 1 b")), ["hexpire h"]);
        assert_eq!(solo.events_of(|it| it.maintain(100)), ["hexpired h"]);
        assert_eq!(solo.events_of(|it| it.maintain(500)), ["hexpired h", "del h"]);
    }
}

#[test]
fn a_write_that_survives_a_delete_is_reported_and_so_is_its_expiry() {
    let (mut solo, [_, mut peer]) = (notifying(true), Solo::pair());
    peer.line("SET k 1 PXAT 2000");
    solo.pull(&peer);
    solo.line("DEL k");
    peer.wall_ms += 100;
    peer.line("INCR k");
    assert_eq!(solo.events_of(|it| it.pull(&peer)), ["set k", "expire k"]);
    peer.line("INCR k");
    assert_eq!(solo.events_of(|it| it.pull(&peer)), ["set k"]);
    assert_eq!(solo.events_of(|it| it.maintain(1000)), ["expired k"]);
}

#[test]
fn merged_effects_give_the_plain_events_of_their_type() {
    let (mut peer, mut solo) = (Solo::new(true), notifying(true));
    solo.wall_ms = 9_000;
    solo.line("SET newer here");
    let steps: [(&str, &[&str]); 9] = [
        ("SET k v EX 100", &["set k", "expire k"]),
        ("PERSIST k", &["persist k"]),
        ("INCR n", &["set n"]),
        ("HSET h a 1 b 2", &["hset h"]),
        ("HDEL h a", &["hdel h"]),
        ("HDEL h b", &["del h"]),
        ("XADD s * f v", &["xadd s"]),
        ("DEL k", &["del k"]),
        ("SET newer there", &[]),
    ];
    for (from, (line, expected)) in (0..).zip(steps) {
        peer.line(line);
        let effects = peer.shipped(peer.log.last().unwrap());
        assert_eq!(solo.events_of(|it| it.merge(from, &effects)), expected, "{line}");
    }
}
