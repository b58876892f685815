//! Large strings in a group's leader: transactions, WATCH, and a batch that cannot be merged.

use crate::leader::Work;
use crate::messages::sync::{RemoteBatch, RemoteEffect};
use crate::testing::{GROUP, HOME, Solo};
use flotilla_model::entry::SequenceGuard;
use flotilla_model::full_state::encode_effect;
use flotilla_topology::ids::{ClusterId, LogId, Origin};
use flotilla_topology::refusal::RefusalKind;
use flotilla_topology::slot::SlotRange;
use flotilla_topology::stamp::Stamp;

#[test]
fn a_transaction_ships_a_new_value_and_its_patches_as_one() {
    let (mut source, mut target) = (Solo::new(true), Solo::new(true));
    source.transact(vec![], &["SETBIT k 900000 1", "SETRANGE k 4095 ab"]);
    target.merge(0, &source.shipped(source.log.last().unwrap()));
    source.transact(vec![], &["APPEND k tail", "SETBIT k 900000 0", "EXPIRE k 90"]);
    target.merge(1, &source.shipped(source.log.last().unwrap()));
    assert!(target.line("GET k") == source.line("GET k"));
    assert_eq!(target.line("GETRANGE k 4095 4096"), "$2 ab");
}

#[test]
fn watch_sees_only_a_changed_bit_of_its_own_key() {
    let mut solo = Solo::new(false);
    solo.line("SETBIT k 900000 1");
    for (line, aborts) in [("SETBIT k 900000 1", false), ("SETBIT k 500000 1", true)] {
        let watches = solo.watches("k");
        solo.line(line);
        assert_eq!(!solo.transact(watches, &["STRLEN k"]).contains("112501"), aborts, "{line}");
    }
}

#[test]
fn a_batch_with_a_patch_that_lacks_its_base_is_refused_and_writes_nothing() {
    let (mut source, mut target) = (Solo::new(true), Solo::new(true));
    source.line("SETBIT k 900000 1");
    source.transact(vec![], &["SET a 1", "SET z 1", "SETBIT k 5 1"]);
    let effects = source.shipped(source.log.last().unwrap());
    let remote = |effect| RemoteEffect { index: 1, slot: None, body: encode_effect(effect) };
    let batch = RemoteBatch {
        target: GROUP,
        origin: Origin { cluster: ClusterId(2), ..HOME },
        source_group: GROUP,
        source_slots: SlotRange::ALL,
        from: LogId::default(),
        to: LogId { term: 1, index: 1 },
        closed: Stamp::ZERO,
        fence: SequenceGuard { term: 1, next_seq: 2 },
        vector: vec![],
        effects: effects.iter().map(remote).collect(),
    };
    let (answer, mut answered) = tokio::sync::oneshot::channel();
    target.submit(Work::Remote { batch, answer });
    target.land();
    let answer = answered.try_recv().unwrap();
    assert!(format!("{answer:?}").contains(RefusalKind::MissingPatchBase.marker()), "{answer:?}");
    assert_eq!(target.line("EXISTS a k z"), ":0");
}
