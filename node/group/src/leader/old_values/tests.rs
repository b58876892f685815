use super::events::WITHHELD_BYTES_MAX;
use super::remote::{HOLD_BACK_MAX, MARKER_WAIT_MAX};
use super::*;
use crate::leader::Work;
use crate::leader::blocking::{WAIT_MAX, Wait, WaitResult};
use crate::messages::script::seal_unrestricted;
use crate::messages::sync::RemoteEffect;
use crate::messages::transaction::Ask;
use crate::testing::{Solo, command, multi, remote_batch, show};
use flotilla_eval::FlushStep;
use flotilla_eval::notify::parse_flags;
use flotilla_model::entry::{RowOp, SequenceGuard};
use flotilla_model::view::Overlay;
use flotilla_model::{Effect, Type};
use flotilla_topology::policy::FormatLevel;
use std::time::Duration;
use tokio::sync::oneshot;

const READS: [&str; 5] =
    ["ZRANGE live 0 -1 WITHSCORES", "ZCARD live", "ZRANGE new 0 -1", "ZRANK live m7", "EXISTS new"];

/// Gives the leader a snapshot of the rows as they are now.
pub(in crate::leader) fn offer_snapshot(solo: &mut Solo) {
    let rows: Snapshot = Arc::new(solo.rows.clone());
    solo.leader.large.old.take_snapshot = Some(Box::new(move || Ok(Arc::clone(&rows))));
}

fn filled(synced: bool) -> Solo {
    let mut solo = Solo::new(synced);
    for number in 1..=20 {
        solo.line(&format!("ZADD live {number} m{number}"));
        solo.line(&format!("ZADD new -{number} m{}", number + 5));
    }
    solo
}

/// Sends a command until it is committed.
fn commit(solo: &mut Solo, line: &str) -> String {
    let reply = (0..100).find_map(|_| {
        solo.step();
        offer_snapshot(solo);
        solo.attempt(line)
    });
    reply.expect(line)
}

/// A read as the leader's replica answers it; `None` if it waits.
fn read(solo: &mut Solo, line: &str) -> Option<String> {
    let (read, clock) = (command(line), solo.clock());
    let at = solo.leader.next_context(&solo.rows, clock, false).unwrap();
    let evaluate = |rows: &dyn Rows, mut overlay: Overlay| {
        let mut txn = Txn::new(View::new(rows, &mut overlay), at);
        let reply = flotilla_eval::command(&mut txn, &read).unwrap();
        (!txn.is_postponed()).then(|| show(&reply))
    };
    let applied = SequenceGuard { term: 1, next_seq: solo.log.len() as u64 + 1 };
    evaluate(&solo.rows, Overlay::new()).or_else(|| {
        let old = solo.leader.large.old.published.of(&read, applied)?;
        evaluate(&*old.snapshot, old.overlay())
    })
}

fn reads(solo: &mut Solo) -> [Option<String>; 5] {
    READS.map(|line| read(solo, line))
}

fn has(solo: &Solo, kind: u8) -> bool {
    solo.rows.keys().any(|row| row[0] == kind)
}

/// Another cluster, and how many entries of its peer it has merged.
struct Peer {
    solo: Solo,
    merged: usize,
}

impl Peer {
    fn of(home: &Solo) -> Peer {
        let mut peer = Peer { solo: Solo::new(true), merged: 0 };
        assert!(peer.follow(home));
        peer
    }

    /// Offers all new entries as one batch. Returns whether it was merged.
    fn follow(&mut self, home: &Solo) -> bool {
        let entries = home.log.iter().zip(1..).skip(self.merged);
        let shipped = entries
            .flat_map(|(entry, index)| home.shipped(entry).into_iter().map(move |it| (index, it)));
        let (indexes, effects): (Vec<u64>, Vec<Effect>) = shipped.unzip();
        if effects.is_empty() {
            return true;
        }
        let mut batch = remote_batch(self.merged as u64, &effects);
        batch.to.index = home.log.len() as u64;
        batch
            .effects
            .iter_mut()
            .zip(indexes)
            .for_each(|(it, index): (&mut RemoteEffect, _)| it.index = index);
        offer_snapshot(&mut self.solo);
        let (answer, mut result) = oneshot::channel();
        self.solo.submit(Work::Remote { batch, answer });
        self.solo.land();
        let is_merged = format!("{:?}", result.try_recv().unwrap()).contains("Accepted");
        if is_merged {
            self.merged = home.log.len();
        }
        is_merged
    }
}

#[test]
fn readers_get_the_old_value_of_a_key_that_is_restored_in_parts() {
    let solo = &mut filled(true);
    let bulk = |reply| match reply {
        flotilla_protocol::resp::Reply::Bulk(bytes) => bytes,
        other => panic!("{other:?}"),
    };
    let (old, mut args) = (reads(solo), command("RESTORE live 0 payload REPLACE STAGE token").args);
    (args[3], args[6]) = (bulk(solo.insist(command("DUMP new").args)), Bytes::new());
    (args[5], args[6]) = ("COMMIT".into(), bulk(solo.insist(args.clone())));
    offer_snapshot(solo);
    assert_eq!(show(&solo.insist(args)), "+OK");
    assert!(has(solo, keys::INSTALL));
    assert_eq!(reads(solo), old);
    solo.finish_steps();
    assert_eq!(read(solo, "ZRANGE live 0 -1"), read(solo, "ZRANGE new 0 -1"));
}

#[test]
fn readers_get_the_old_values_until_all_keys_change_at_once() {
    let lines = [
        "RENAME new live",
        "COPY new live REPLACE",
        "ZREMRANGEBYRANK live 0 -3",
        "ZUNIONSTORE live 2 live new",
    ];
    for (synced, line) in
        [false, true].into_iter().flat_map(|synced| lines.map(|line| (synced, line)))
    {
        let (solo, whole) = (&mut filled(synced), &mut filled(synced));
        whole.line(line);
        let (old, mut steps) = (reads(solo), 0);
        commit(solo, line);
        while has(solo, keys::INSTALL) {
            assert_eq!(reads(solo), old, "{line}");
            solo.step();
            steps += 1;
        }
        assert!(steps > 1, "{line}");
        assert_eq!(reads(solo), reads(whole), "{line}");
        solo.finish_steps();
        assert!(!has(solo, keys::PIECE) && solo.leader.large.old.pins.is_empty(), "{line}");
        let heads = |solo: &Solo| solo.rows.keys().filter(|row| row[0] == keys::HEAD).count();
        assert_eq!(heads(solo), heads(whole), "{line}");
    }
}

#[test]
fn nothing_shows_a_command_before_its_readers_see_it() {
    let solo = &mut filled(false);
    commit(solo, "ZUNIONSTORE live 1 new");
    assert_eq!(solo.attempt("ZADD new 1 late"), None, "the result would lack it");
    assert_eq!(read(solo, "EXISTS live other"), None);
    assert_eq!(read(solo, "SORT_RO live BY nosort GET other_*"), None);
    let watches = solo.watches("live");
    solo.finish_steps();
    assert_eq!(solo.transact(watches, &["SET seen old"]), "*-1");

    commit(solo, "RENAME new live");
    assert_eq!(solo.attempt("SETNX new x"), None);
    assert_eq!(solo.attempt("EXISTS new").unwrap(), ":1", "as in a pipeline that writes");
}

#[test]
fn transactions_and_scripts_read_the_old_values_from_level_6() {
    let solo = &mut filled(true);
    let lines = ["ZCARD live", "ZRANK live m7", "EXISTS new", "EXISTS other"];
    let old = solo.transact(Vec::new(), &lines);
    let script = seal_unrestricted(command("EVAL_RO return(redis.call('zscore','live','m7')) 0"));
    commit(solo, "RENAME new live");
    assert_eq!(solo.transact(Vec::new(), &lines), old);
    assert_eq!(show(&solo.exec(vec![script])[0]), "$1 7");
    assert_eq!(solo.txn("TXN IF new EXISTS THEN 2 ZCARD new"), "*2 :1 *1 :20");
    for (level, line) in [(FormatLevel::SIX, "ZADD live 1 x"), (FormatLevel::FIVE, "ZCARD live")] {
        solo.leader.policy.level = level;
        let mut outcomes = solo.begin(Ask::Transact(multi(Vec::new(), &["ZCARD live", line])));
        solo.land();
        assert!(outcomes.try_recv().unwrap()[0].is_postponed(), "{line}");
    }
}

#[test]
fn readers_wait_after_a_change_of_leader() {
    for synced in [false, true] {
        let solo = &mut filled(synced);
        commit(solo, "RENAME new live");
        let published = Arc::clone(&solo.leader.large.old.published);
        let (term, next_seq) = (2, u64::MAX);
        assert!(published.of(&command("ZCARD live"), SequenceGuard { term, next_seq }).is_none());
        solo.restart();
        assert!(
            published.of(&command("ZCARD live"), SequenceGuard { term: 1, next_seq }).is_none()
        );
        solo.finish_steps();
        assert_eq!(read(solo, "EXISTS live new").unwrap(), ":1");
        assert!(!has(solo, keys::PIECE) && !has(solo, keys::INSTALL));
    }
}

fn notify(solo: &mut Solo, flags: &str) {
    solo.leader.policy.events.flags = parse_flags(flags.as_bytes()).unwrap();
    solo.leader.set_policy(solo.leader.policy);
}

/// All messages in the log, each as its channel and payload without the channel's prefix.
fn events(solo: &Solo) -> Vec<String> {
    let text = |op: &RowOp| {
        let RowOp::Message(it) = op else { return None };
        let name = &it.channel[b"__keyspace@0__:".len()..];
        Some(String::from_utf8([name, b" ", &it.payload].concat()).unwrap())
    };
    solo.log.iter().flat_map(|entry| &entry.ops).filter_map(text).collect()
}

#[test]
fn a_command_publishes_its_events_once_its_readers_see_it() {
    let lines = [
        "RENAME new live",
        "COPY new live REPLACE",
        "ZREMRANGEBYRANK live 0 -3",
        "ZREMRANGEBYRANK live 0 -1",
        "ZUNIONSTORE live 2 live new",
    ];
    for (synced, line) in
        [false, true].into_iter().flat_map(|synced| lines.map(|line| (synced, line)))
    {
        let (solo, whole) = (&mut filled(synced), &mut filled(synced));
        notify(solo, "KEAn");
        notify(whole, "KEAn");
        whole.line(line);
        let old = reads(solo);
        commit(solo, line);
        while has(solo, keys::INSTALL) {
            assert_eq!((reads(solo), events(solo)), (old.clone(), Vec::new()), "{line}");
            solo.step();
        }
        assert_eq!((reads(solo), events(solo)), (reads(whole), events(whole)), "{line}");
        solo.restart();
        solo.finish_steps();
        assert_eq!(events(solo), events(whole), "{line}");
    }
}

#[test]
fn a_new_leader_publishes_the_withheld_events_once() {
    for (synced, loses_release) in [(false, false), (false, true), (true, false), (true, true)] {
        let solo = &mut filled(synced);
        notify(solo, "EA");
        commit(solo, "RENAME new live");
        solo.line("SET other 1");
        let row = solo.rows.get(&b"\x75\0\0\0\0\0\0\0\x01"[..]).unwrap();
        assert_eq!(&row[..], b"\x03\0\0\0\0\0\0\0\0\x03\0\x18__keyevent@0__:rename_to\x04live");
        while loses_release && !solo.leader.large.old.pins.is_empty() {
            solo.leader.large_step(&solo.rows, solo.clock()).unwrap();
        }
        assert_eq!(events(solo), ["set other"]);
        for _ in 0..2 {
            solo.restart();
            solo.land();
            assert_eq!(events(solo), ["set other", "rename_from new", "rename_to live"]);
            assert_eq!(read(solo, "ZCARD live"), None);
        }
        solo.finish_steps();
        assert_eq!(events(solo).len(), 3);
    }
}

#[test]
fn the_events_of_merged_writes_follow_those_of_the_command() {
    for (line, event) in [("ZADD live 50 merged", "zadd live"), ("DEL live", "del live")] {
        let solo = &mut filled(true);
        let mut other = Peer::of(solo).solo;
        notify(solo, "EA");
        commit(solo, "ZREMRANGEBYRANK live 0 -3");
        other.wall_ms += 100;
        other.line(line);
        solo.merge(0, &other.shipped(other.log.last().unwrap()));
        assert!(events(solo).is_empty() && read(solo, "ZCARD live").is_some());
        solo.finish_steps();
        assert_eq!(events(solo), ["zremrangebyrank live", event]);
    }
}

#[test]
fn too_many_withheld_events_end_the_old_values() {
    let (solo, key) = (&mut filled(true), "k".repeat(WITHHELD_BYTES_MAX / 8));
    let mut other = Peer::of(solo).solo;
    notify(solo, "EA");
    commit(solo, &format!("COPY new {key}"));
    for number in 0..7 {
        assert!(events(solo).is_empty());
        other.wall_ms += 10;
        other.line(&format!("ZADD {key} 0 late{number}"));
        solo.merge(number, &other.shipped(other.log.last().unwrap()));
    }
    let names: Vec<_> = events(solo).iter().map(|it| it.replace(&key, "k")).collect();
    assert_eq!(names, [vec!["copy_to k"], vec!["zadd k"; 7]].concat());
    assert_eq!(read(solo, &format!("ZCARD {key}")), None);
}

#[test]
fn caches_subscribers_watchers_and_blocked_clients_learn_of_the_unlock_in_both_clusters() {
    let learns = |solo: &mut Solo, old: &[Option<String>; 5]| {
        let (keys, waited) = (vec!["live".into()], Duration::ZERO);
        let mut blocked = solo.wait(Wait { keys, ty: Type::SortedSet, waited, max: WAIT_MAX });
        let mut watches = Vec::new();
        while has(solo, keys::INSTALL) {
            assert_eq!(&reads(solo), old);
            assert!(events(solo).is_empty() && blocked.try_recv().is_err());
            watches = solo.watches("new");
            solo.waited += Duration::from_secs(1); // the peer gets no end marker
            solo.step();
        }
        // The feed invalidates the keys whose metadata rows an entry writes.
        for key in [b"live".as_slice(), b"new"] {
            let head = keys::head(solo.leader.policy.slot(key), key);
            let writes = |op: &RowOp| matches!(op, RowOp::Put { key, .. } | RowOp::Delete { key } if *key == head);
            assert!(solo.log.last().unwrap().ops.iter().any(writes));
        }
        assert_eq!(blocked.try_recv(), Ok(WaitResult::Ready("live".into())));
        assert_eq!(solo.transact(watches, &["PING"]), "*-1");
        events(solo)
    };
    let home = &mut filled(true);
    let (mut peer, old) = (Peer::of(home), reads(home));
    notify(home, "EA");
    notify(&mut peer.solo, "EA");
    commit(home, "RENAME new live");
    assert!(peer.follow(home));
    assert_eq!(learns(home, &old), ["rename_from new", "rename_to live"]);
    assert_eq!(learns(&mut peer.solo, &old), ["del new"]);
}

#[test]
fn a_flush_ends_the_old_values() {
    for synced in [false, true] {
        let solo = &mut filled(synced);
        notify(solo, "EA");
        commit(solo, "RENAME new live");
        assert_eq!(show(&solo.exec(vec![FlushStep::default().command()])[0]), "+OK");
        assert_eq!(events(solo), ["rename_from new", "rename_to live"]);
        for found in [read(solo, "ZCARD live"), read(solo, "ZCARD new")] {
            assert!(found.is_none_or(|count| count == ":0"));
        }
        solo.finish_steps();
        assert_eq!(read(solo, "EXISTS live new").unwrap(), ":0");
    }
}

#[test]
fn an_old_value_has_the_writes_that_were_pending_and_those_merged_since() {
    let solo = &mut filled(true);
    let mut other = Peer::of(solo).solo;
    let mut write = |line: &str| {
        other.wall_ms += 1;
        other.line(line);
        other.shipped(other.log.last().unwrap())
    };
    let line = "ZREMRANGEBYRANK live 0 -3";
    assert_eq!(solo.attempt(line), None);
    (0..20).for_each(|_| solo.step());
    offer_snapshot(solo);
    let batch = remote_batch(0, &write("ZADD live 50 pending"));
    solo.submit(Work::Remote { batch, answer: oneshot::channel().0 });
    assert_eq!(solo.attempt(line).unwrap(), ":19");
    assert_eq!(read(solo, "ZCARD live").unwrap(), ":21");

    let batch = remote_batch(1, &write("ZADD live 60 merged"));
    solo.submit(Work::Remote { batch, answer: oneshot::channel().0 });
    assert_eq!(read(solo, "ZCARD live").unwrap(), ":21", "that merge is not committed yet");
    solo.land();
    assert_eq!(read(solo, "ZCARD live").unwrap(), ":22");
    solo.finish_steps();
    assert_eq!(read(solo, "ZCARD live").unwrap(), ":3");
}

#[test]
fn no_reader_sees_a_write_to_the_source_that_a_rename_has_missed() {
    for (written_ms, seen) in [(1_500, None), (3_000, Some(":21"))] {
        let solo = &mut filled(true);
        let mut other = Peer::of(solo).solo;
        other.wall_ms = written_ms;
        other.line("ZADD {k}live 50 late");
        for number in 1..=20 {
            solo.line(&format!("ZADD {{k}}live {number} m{number}"));
        }
        solo.wall_ms = 2_900;
        assert_eq!(commit(solo, "RENAME {k}live {k}old"), "+OK");
        assert_eq!(read(solo, "ZCARD {k}live").unwrap(), ":20");
        solo.merge(0, &other.shipped(other.log.last().unwrap()));
        assert_eq!(read(solo, "ZCARD {k}live").filter(|count| count != ":0").as_deref(), seen);
        solo.finish_steps();
        assert_eq!(read(solo, "ZCARD {k}old").unwrap(), ":20");
    }
}

#[test]
fn another_cluster_serves_old_values_but_never_with_a_later_write_of_the_origin() {
    for ending in ["in time", "late", "with a home", "after a change of leader"] {
        let home = &mut filled(true);
        let mut peer = Peer::of(home);
        home.line("ZADD live 0 in-the-same-batch");
        let old = reads(home);
        commit(home, "RENAME new live");
        assert!(peer.follow(home));
        peer.solo.step();
        assert_eq!(reads(&mut peer.solo), old);

        if ending == "after a change of leader" {
            home.restart();
        }
        home.finish_steps();
        home.line("SET ready 1");
        assert!(!peer.follow(home), "{ending}");
        assert_eq!(reads(&mut peer.solo), old);
        match ending {
            "late" => peer.solo.waited += HOLD_BACK_MAX,
            "with a home" => peer.solo.leader.policy.has_home = true,
            _ => peer.solo.finish_steps(),
        }
        assert!(peer.follow(home), "{ending}");
        assert_ne!(read(&mut peer.solo, READS[0]), old[0]);
        peer.solo.finish_steps();
        assert_eq!(reads(&mut peer.solo), reads(home));
        assert!(!has(&peer.solo, keys::PIECE) && !has(home, keys::PIECE));
    }
}

#[test]
fn another_cluster_keeps_its_last_piece_for_the_end_marker_but_not_for_a_cut_link() {
    for is_cut in [false, true] {
        let home = &mut filled(true);
        let mut peer = Peer::of(home);
        let old = reads(home);
        commit(home, "RENAME new live");
        assert!(peer.follow(home));
        (0..30).for_each(|_| peer.solo.step());
        assert_eq!(reads(&mut peer.solo), old);
        let due = peer.solo.waited + MARKER_WAIT_MAX;
        assert_eq!(peer.solo.leader.large_step_due(peer.solo.waited), Some(due));
        home.finish_steps();
        if is_cut {
            peer.solo.waited = due;
        } else {
            assert!(peer.follow(home), "the marker is not held back");
        }
        peer.solo.step();
        assert_eq!(reads(&mut peer.solo), reads(home));
    }
}

#[test]
fn markers_have_their_golden_bytes_and_need_level_5_everywhere() {
    assert_eq!(&marker::value(&["k".into()])[..], b"\x01\x01\x01k\x02\x01\0");
    assert_eq!(&marker::value(&[])[..], b"\x01\0");
    let home = &mut filled(true);
    let mut peer = Peer::of(home);
    home.leader.policy.shipped_level = FormatLevel::FOUR;
    commit(home, "RENAME new live");
    assert!(peer.follow(home));
    assert_eq!(read(home, "ZCARD live").unwrap(), ":20");
    assert_eq!(read(&mut peer.solo, "ZCARD live"), None);
}
