//! A peer below format level 4 that is linked after values of that level were written.

use super::*;
use flotilla_model::full_state::encode_effect;
use flotilla_model::hyperloglog::Sketch;
use flotilla_model::{Effect, Element, Floor, Head};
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

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_log_stops_before_a_level_4_row_until_the_peer_is_upgraded() {
    let ca = authority();
    let (node, address, _keep) = west(&ca).await;
    *node.level.lock() = FormatLevel::THREE;
    let mut rig = Rig::start(&ca, node, address);
    let [old, new] = old_and_new();
    commit_effect(&mut rig, old);
    rig.all_arrive().await;
    commit_effect(&mut rig, new);
    rig.until("it is refused", |rig| rig.state() == LinkState::Refused).await;
    rig.commit(5);
    rig.until("later entries wait too", |rig| rig.view.status.lock().backlog_entries == 6).await;
    let status = rig.view.status.lock().clone();
    assert!(status.detail.ends_with(REMEDY), "{status:?}");
    assert_eq!(rig.arrived(), 1);
    *rig.node.level.lock() = FormatLevel::FOUR;
    rig.all_arrive().await;
    rig.until("it is live", |rig| rig.state() == LinkState::Live).await;
    let merged: usize = rig.node.groups.lock().values().map(|(_, merged)| merged.len()).sum();
    assert_eq!(merged, 7, "once each");
}
