use super::*;
use crate::leader::Work;
use crate::messages::sync::{RemoteBatch, RemoteEffect};
use crate::testing::{GROUP, HOME, Solo};
use flotilla_model::ShippedMessage;
use flotilla_model::entry::{Entry, SequenceGuard};
use flotilla_topology::ids::{ClusterId, LogId, Origin};
use flotilla_topology::policy::{FormatLevel, PublishScope};
use flotilla_topology::slot::SlotRange;
use flotilla_topology::stamp::{Hlc, Stamp};

/// Records the entries of `solo` after the index `from`.
fn record(feed: &Feed, solo: &Solo, from: usize) -> u64 {
    for (index, entry) in (1..).zip(&solo.log).skip(from) {
        let mut ops = entry.ops.clone();
        feed.record(index, &mut ops);
        assert!(!ops.iter().any(|op| matches!(op, RowOp::Message(_))), "storage gets rows only");
    }
    solo.log.len() as u64
}

fn read(feed: &Feed, from: u64, applied: u64, keys: bool) -> FeedPage {
    feed.page(from, applied, keys, &mut { PAGES_BYTES_MAX })
}

fn payloads(page: &FeedPage) -> Vec<&[u8]> {
    page.messages.iter().map(|message| &message.payload[..]).collect()
}

fn last_messages(solo: &Solo) -> Vec<Message> {
    let message = |op: &RowOp| match op {
        RowOp::Message(message) => Some(message.clone()),
        _ => None,
    };
    let last: &Entry = solo.log.last().unwrap();
    last.ops.iter().filter_map(message).collect()
}

#[derive(Debug)]
struct Three;

impl Audience for Three {
    fn receivers(&self, _: MessageKind, _: &[u8]) -> usize {
        3
    }
}

#[test]
fn messages_of_a_transaction_share_its_entry_and_count_their_receivers() {
    let mut solo = Solo::new(false);
    solo.leader.run.overlay.audience = Some(Arc::new(Three));
    assert_eq!(solo.line("publish c one"), ":3");
    assert_eq!(solo.log[0].header.slots, None, "a message is no write to lag or audit");
    let lines = ["publish c two", "set k v", "spublish c three"];
    assert_eq!(solo.transact(vec![], &lines), "*3 :3 +OK :3");
    let watches = solo.watches("k");
    solo.line("set k w");
    assert_eq!(solo.transact(watches, &["publish c aborted"]), "*-1");
    let feed = Feed::after(0);
    let applied = record(&feed, &solo, 0);
    assert_eq!(payloads(&read(&feed, 0, applied, false)), [&b"one"[..], b"two", b"three"]);
    assert_eq!(payloads(&read(&feed, 1, applied, false)), [&b"two"[..], b"three"]);
    assert_eq!(payloads(&read(&feed, 0, 1, false)), [b"one"], "the rest is not applied yet");
    feed.restart_after(applied);
    assert!(read(&feed, 1, applied, false).gap);
    assert!(!read(&feed, applied, applied + 1, false).gap);
}

#[test]
fn a_page_ends_at_its_size_limit_and_a_larger_entry_comes_alone() {
    let mut solo = Solo::new(false);
    solo.line("publish c small");
    solo.line(&format!("publish c {}", "x".repeat(PAGES_BYTES_MAX)));
    solo.line("publish c last");
    let feed = Feed::after(0);
    let applied = record(&feed, &solo, 0);
    for from in 0..applied {
        let page = read(&feed, from, applied, false);
        assert_eq!((page.index, page.messages.len()), (from + 1, 1));
        assert_eq!(page.more, page.index < applied);
    }
}

#[test]
fn keys_are_listed_or_reported_lost() {
    let (mut solo, feed) = (Solo::new(false), Feed::after(0));
    solo.line("set before v");
    let first = record(&feed, &solo, 0);
    assert!(read(&feed, 0, first, true).keys_lost, "they were not recorded yet");
    solo.line("hset h a 1 b 2");
    solo.line("del before");
    let second = record(&feed, &solo, first as usize);
    let page = read(&feed, first, second, true);
    assert_eq!((page.keys, page.keys_lost), (vec!["h".into(), "before".into()], false));

    let (from, to) = (Bytes::from_static(&[0x10]), Bytes::from_static(&[0x40]));
    feed.record(second + 1, &mut vec![RowOp::DeleteRange { from, to }]);
    assert!(read(&feed, second, second + 1, true).keys_lost);

    feed.trim(Instant::now() + 2 * KEYS_WANTED_FOR);
    assert!(!feed.record(second + 2, &mut solo.log[0].ops.clone()));
    assert!(read(&feed, second + 1, second + 2, true).keys_lost);
}

#[test]
fn expired_keys_are_listed_once() {
    let mut solo = Solo::new(true);
    solo.line("set a v pxat 2000");
    solo.line("set b v pxat 3000");
    let expired = |from, to| expired_keys(&solo.rows, from, to, &mut { PAGES_BYTES_MAX }).unwrap();
    assert_eq!(expired(1000, 2000), ["a"]);
    assert_eq!(expired(2000, 9000), ["b"]);
}

#[test]
fn messages_ship_only_from_a_mesh_namespace_whose_peers_can_read_them() {
    let mut solo = Solo::new(true);
    let ships = |solo: &mut Solo| {
        solo.line("publish c v");
        last_messages(solo)[0].ships
    };
    assert!(!ships(&mut solo));
    solo.leader.policy.options.publish = PublishScope::Mesh;
    assert!(ships(&mut solo));
    solo.leader.policy.shipped_level = FormatLevel::ONE;
    assert!(!ships(&mut solo));
}

#[test]
fn a_shipped_message_is_delivered_once_unless_it_is_old_and_is_not_shipped_again() {
    let mut solo = Solo::new(true);
    solo.wall_ms = 100_000;
    let merge = |solo: &mut Solo, index: u64, published_ms: u64| {
        let (kind, channel, payload) = (MessageKind::Plain, "c".into(), "v".into());
        let message = Message { kind, channel, payload, ships: true };
        let published = Hlc::from_ms(published_ms);
        let body = ShippedMessage { published, message }.encode();
        let batch = RemoteBatch {
            target: GROUP,
            origin: Origin { cluster: ClusterId(2), ..HOME },
            source_group: GROUP,
            source_slots: SlotRange::ALL,
            from: LogId::default(),
            to: LogId { term: 1, index },
            closed: Stamp { hlc: published, cluster: ClusterId(2) },
            fence: SequenceGuard { term: 1, next_seq: index + 1 },
            vector: vec![],
            effects: vec![RemoteEffect { index, slot: None, body }],
        };
        let entries = solo.log.len();
        solo.submit(Work::Remote { batch, answer: tokio::sync::oneshot::channel().0 });
        solo.land();
        (solo.log.len() > entries).then(|| last_messages(solo))
    };
    assert_eq!(merge(&mut solo, 1, 1_000), Some(vec![]), "the cursor moves all the same");
    let delivered = merge(&mut solo, 2, 99_000).unwrap();
    assert!(matches!(&delivered[..], [Message { ships: false, .. }]), "{delivered:?}");
    assert_eq!(merge(&mut solo, 2, 99_000), None);
    solo.leader.policy.level = FormatLevel::ONE;
    assert_eq!(merge(&mut solo, 3, 99_500), Some(vec![]), "a replica could not read it");
}
