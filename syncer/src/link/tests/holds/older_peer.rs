//! A peer that is linked after values of a later format level than its own were written.

use super::*;
use flotilla_model::full_state::encode_effect;
use flotilla_model::hyperloglog::Sketch;
use flotilla_model::{Effect, Element, Floor, Head, Type};
use flotilla_topology::policy::FormatLevel;
use flotilla_topology::stamp::Hlc;

const REMEDY: &str = "cluster `west` is at level 3: upgrade every member of that cluster";

/// The effects of a plain string and of a HyperLogLog with layers.
fn old_and_new() -> [Bytes; 2] {
    let stamp = Stamp { hlc: Hlc::from_ms(1), cluster: EAST };
    let mut layered = Element::default();
    layered.add_to_layers(stamp, Sketch::empty(), Floor::NONE);
    [Element::of(stamp, Bytes::from_static(b"v")), layered].map(|string| {
        let head = Head { string, ..Head::default() };
        encode_effect(&Effect::Head { slot: Slot(0), key: Bytes::from_static(b"k"), head })
    })
}

/// The effects of a delete that yields, of a write to an expiring key, and of one to an expiring
/// field.
fn of_level_5() -> [Bytes; 3] {
    let stamp = |ms| Stamp { hlc: Hlc::from_ms(ms), cluster: EAST };
    let (slot, key) = (Slot(0), Bytes::from_static(b"k"));
    let (mut deleted, mut written) = (Head::default(), Head::default());
    deleted.delete_yielding(stamp(1));
    written.keep_expiry(stamp(1), 9);
    let mut element = Element::of(stamp(1), Bytes::from_static(b"v"));
    element.set_expiry(stamp(2), 9, Floor::NONE, 0);
    assert!(element.keep_expiry(stamp(3), Floor::NONE));
    let [deleted, written] =
        [deleted, written].map(|head| Effect::Head { slot, key: key.clone(), head });
    let field = Effect::Element { slot, key, ty: Type::Hash, name: Bytes::new(), element };
    [deleted, written, field].each_ref().map(encode_effect)
}

fn commit_effect(rig: &mut Rig, body: Bytes) {
    rig.sent += 1;
    let mut entry = learned(rig.sent);
    Arc::make_mut(&mut entry).effects[0].body = body;
    rig.queues.send(&LearnerEvent::Committed(vec![entry]));
}

#[test]
fn level_4_rows_pass_only_to_a_peer_that_has_reported_that_level() {
    let [old, new] = old_and_new();
    let rows = [old, Bytes::from_static(b"\x03no effect"), new];
    let check = |level: Option<u8>, count: usize| {
        route().check_effects(level.map(FormatLevel), rows[..count].iter())
    };
    for (level, count) in [(None, 2), (Some(3), 2), (Some(4), 3), (Some(5), 3)] {
        assert_eq!(check(level, count), Ok(()), "{level:?}");
    }
    assert!(check(None, 3).unwrap_err().contains("has not reported"));
    let failed = FullSyncError::remote(check(Some(3), 3).unwrap_err());
    assert!(failed.state == LinkState::Refused && failed.reason.ends_with(REMEDY), "{failed:?}");
}

#[test]
fn level_5_rows_pass_only_to_a_peer_that_has_reported_that_level() {
    for row in of_level_5() {
        let rows = [&old_and_new()[..], &[row]].concat();
        let check = |level: Option<u8>| route().check_effects(level.map(FormatLevel), rows.iter());
        assert_eq!([check(Some(5)), check(Some(6))], [Ok(()), Ok(())]);
        assert!(check(None).unwrap_err().contains("has not reported"));
        for level in [3, 4] {
            let failed = FullSyncError::remote(check(Some(level)).unwrap_err());
            let reason = format!("need format level 5, but cluster `west` is at level {level}");
            assert!(failed.reason.contains(&reason), "{failed:?}");
            assert_eq!(failed.state, LinkState::Refused);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_log_stops_before_a_row_of_a_later_level_until_the_peer_is_upgraded() {
    let ca = authority();
    let (node, address, _keep) = west(&ca).await;
    *node.level.lock() = FormatLevel::THREE;
    let mut rig = Rig::start(&ca, node, address);
    let ([old, four], [five, ..]) = (old_and_new(), of_level_5());
    commit_effect(&mut rig, old);
    rig.all_arrive().await;
    for (new, level) in [(four, 4), (five, 5)] {
        let arrived = rig.arrived();
        commit_effect(&mut rig, new);
        rig.until("it is refused", |rig| rig.state() == LinkState::Refused).await;
        rig.commit(5);
        rig.until("later entries wait too", |rig| rig.view.status.lock().backlog_entries == 6)
            .await;
        let status = rig.view.status.lock().clone();
        let reason = format!("level {level}, but cluster `west` is at level {}:", level - 1);
        assert!(status.detail.contains(&reason), "{status:?}");
        assert_eq!(rig.arrived(), arrived);
        *rig.node.level.lock() = FormatLevel(level);
        rig.all_arrive().await;
        rig.until("it is live", |rig| rig.state() == LinkState::Live).await;
    }
    let merged: usize = rig.node.groups.lock().values().map(|(_, merged)| merged.len()).sum();
    assert_eq!(merged, 13, "once each");
}
