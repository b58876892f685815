//! RESTORE of a collection in several payloads.

use super::{LIST, SCORES, SETS, STREAM, contents, filled, has_pieces, peer_of};
use crate::messages::transaction::{Ask, Transaction};
use crate::testing::{Solo, multi, show, words};
use bytes::Bytes;
use flotilla_eval::{RdbParts, RdbReader};
use flotilla_protocol::command::Command;
use flotilla_protocol::resp::Reply;
use flotilla_topology::policy::FormatLevel;
use std::sync::Arc;

const HASH: &[&str] = &["HSET a f# # g# #", "HPEXPIREAT a 9000# FIELDS 1 f#"];
const READ_STREAM: &[&str] =
    &["XADD a #-1 f #", "XGROUP CREATE a g 0", "XREADGROUP GROUP g c STREAMS a >", "XDEL a 10-1"];

fn dump(solo: &mut Solo, key: &str) -> Bytes {
    let Reply::Bulk(payload) = solo.insist(words(&format!("DUMP {key}"))) else { panic!("{key}") };
    payload
}

/// The key `a` in payloads of up to four elements.
fn payloads(solo: &mut Solo) -> Vec<Bytes> {
    let whole = dump(solo, "a");
    let end = whole.len() - 10;
    let kind = (whole[0], u16::from(whole[end]));
    let (mut parts, mut all, mut count) = (RdbParts::new(b"d"), Vec::new(), 0);
    let mut reader = RdbReader::new(Arc::new(whole), 1..end as u64);
    let read = reader.value(kind, 1, &mut |item| {
        if parts.is_full_for(&item) || count % 4 == 0 {
            all.extend(parts.take());
        }
        count += 1;
        parts.add(item);
        Ok(())
    });
    read.unwrap();
    all.extend(parts.take());
    all
}

/// `target` is a key and its expiry.
fn restore(target: &str, payload: &Bytes, step: &str, token: &Bytes) -> Vec<Bytes> {
    let options = words(&format!("REPLACE ABSTTL {step}"));
    [words(&format!("RESTORE {target}")), vec![payload.clone()], options, vec![token.clone()]]
        .concat()
}

fn stage(solo: &mut Solo, payload: &Bytes, token: &Bytes) -> Bytes {
    match solo.insist(restore("d 0", payload, "STAGE", token)) {
        Reply::Bulk(token) => token,
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_key_has_its_old_value_until_the_commit_and_then_that_of_a_copy_in_every_region() {
    for synced in [false, true] {
        for lines in [LIST, SETS, SCORES, HASH, STREAM, READ_STREAM] {
            let (whole, solo) = (&mut filled(synced, lines), &mut filled(synced, lines));
            assert_eq!(whole.line("COPY a d REPLACE"), ":1");
            let (old, new, mut all) = (contents(solo), contents(whole), payloads(solo));
            let (last, mut token) = (all.pop().unwrap(), Bytes::new());
            for payload in &all {
                token = stage(solo, payload, &token);
                solo.restart();
                assert_eq!(contents(solo), old, "{lines:?}");
                assert!(!synced || contents(&mut peer_of(solo)) == old, "{lines:?}");
            }
            assert_eq!(solo.insist(restore("d 500000", &last, "COMMIT", &token)), Reply::Ok);
            if synced {
                let peer = &mut peer_of(solo);
                peer.finish_steps();
                assert_eq!(contents(peer), new, "{lines:?}");
            }
            solo.finish_steps();
            assert_eq!(contents(solo), new, "{lines:?}");
            assert_eq!(dump(solo, "d"), dump(whole, "d"), "{lines:?}");
            assert!(!has_pieces(solo), "{lines:?}");
        }
    }
}

#[test]
fn a_token_works_once_unaltered_and_only_for_its_key_and_type() {
    let (solo, list) = (&mut filled(true, STREAM), dump(&mut filled(true, LIST), "a"));
    let (old, all) = (contents(solo), payloads(solo));
    let first = stage(solo, &all[0], &Bytes::new());
    let second = stage(solo, &all[1], &first);
    let mut refuses = |target, payload: &Bytes, token: &Bytes| {
        let reply = solo.insist(restore(target, payload, "COMMIT", token));
        assert!(reply == Reply::Null || reply.is_error(), "{reply:?}");
    };
    refuses("d 0", &all[2], &first);
    refuses("b 0", &all[2], &second);
    refuses("d 0", &list, &second);
    refuses("d 0", &all[1], &second); // the entries do not ascend
    for at in 0..second.len() {
        let mut altered = second.to_vec();
        altered[at] ^= 1;
        refuses("d 0", &all[2], &altered.into());
    }
    assert_eq!(contents(solo), old);
    assert_eq!(solo.insist(restore("d 0", &all[2], "COMMIT", &second)), Reply::Ok);
    assert_eq!(solo.insist(restore("d 0", &all[2], "COMMIT", &second)), Reply::Null);
}

#[test]
fn a_member_in_two_payloads_counts_once_and_a_past_expiry_deletes_the_key() {
    for synced in [false, true] {
        let solo = &mut filled(synced, SCORES);
        let (payload, members) = (dump(solo, "a"), solo.line("ZRANGE a 0 -1"));
        let token = stage(solo, &payload, &Bytes::new());
        assert_eq!(solo.insist(restore("d 0", &payload, "COMMIT", &token)), Reply::Ok);
        solo.finish_steps();
        assert_eq!(solo.line("ZRANGE d 0 -1"), members);
        assert_eq!(solo.line("ZCARD d"), solo.line("ZCARD a"));

        let token = stage(solo, &payload, &Bytes::new());
        assert_eq!(solo.insist(restore("d 1", &payload, "COMMIT", &token)), Reply::Ok);
        assert_eq!(solo.line("EXISTS d"), ":0");
        assert!(!has_pieces(solo));
    }
}

#[test]
fn parts_are_a_syntax_error_in_a_transaction_and_below_level_5() {
    let solo = &mut filled(true, LIST);
    let args = restore("d 0", &dump(solo, "a"), "STAGE", &Bytes::new());
    let then = vec![Command::parse(args.clone()).unwrap()];
    let replies = solo.ask(Ask::Transact(Transaction { then, ..multi(Vec::new(), &[]) }));
    assert!(show(&replies).contains("ERR syntax error"), "{replies:?}");
    solo.leader.policy.level = FormatLevel::FOUR;
    let Reply::Error(line) = solo.insist(args) else { panic!("it was staged") };
    assert!(RdbParts::is_unsupported(&line) && !has_pieces(solo));
}
