//! The first stream of a split's child.

use super::*;
use flotilla_group::sync::succession::Succession;
use flotilla_topology::policy::FormatLevel;
use flotilla_topology::stamp::Hlc;

const START: LogId = LogId { term: 1, index: 40 };

/// A child whose parent had completed the first request for a full sync.
fn child() -> LinkStart {
    let base = Position { id: START, ..Position::default() };
    let (origin, parent) = (route().origin, GroupId(1));
    let succession = Some(Succession { origin, parent, frozen: Hlc::ZERO, start: START });
    LinkStart { had: Some(base.clone()), base, merged: 1, succession, ..LinkStart::default() }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_child_continues_the_link_when_only_some_groups_have_its_succession() {
    let ca = authority();
    let (node, address, _keep) = west(&ca).await;
    *node.level.lock() = FormatLevel::FIVE;
    node.groups.lock().insert(GroupId(0), (START, vec![START.index]));
    let (runner, _ends, begun) = held_runner();
    let mut rig = Rig::beside(&ca, node, address, GroupFullSyncs::new(runner), (1, child()), None);
    rig.commit(5);
    rig.all_arrive().await;
    assert!(begun.lock().is_empty());
    let merged: usize = rig.node.groups.lock().values().map(|(_, merged)| merged.len()).sum();
    assert_eq!(merged, 3 + 5, "one succession per group, and each write once");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_succession_that_does_not_apply_is_replaced_by_a_full_sync() {
    let ca = authority();
    let origin = Origin { cluster: EAST, incarnation: Incarnation(2) };
    let succession = child().succession.map(|it| Succession { origin, ..it });
    for (level, begin) in [
        (FormatLevel::FOUR, child()),
        (FormatLevel::FIVE, LinkStart { succession, ..child() }),
        (FormatLevel::FIVE, LinkStart { lacks_since: Some(1), ..child() }),
        (FormatLevel::FIVE, LinkStart { had: None, ..child() }),
    ] {
        let (node, address, _keep) = west(&ca).await;
        *node.level.lock() = level;
        let (runner, _ends, begun) = held_runner();
        let rig = Rig::beside(&ca, node, address, GroupFullSyncs::new(runner), (1, begin), None);
        rig.until("a full sync starts", |_| !begun.lock().is_empty()).await;
        assert!(rig.node.groups.lock().is_empty(), "no batch was sent");
    }
}
