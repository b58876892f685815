//! A parent without a leader stands in for a frozen one. Its children are led by other nodes, so
//! the cluster port's redirections show where a request went.

use super::*;
use crate::router::scatter::group_of;
use crate::router::tests::{command, leaderless, session};
use crate::server::{Backend, FOREIGN_GROUP};
use bytes::Bytes;
use flotilla_group::messages::transaction::{Transaction, Watch, WatchStart};
use flotilla_topology::api::{
    GroupInfo, LeaderHint, NamespaceInfo, NamespaceSpec, NodeAddresses, NodeInfo,
};
use flotilla_topology::ids::ClusterId;
use flotilla_topology::policy::{Split, SplitPhase};
use flotilla_topology::slot::{SLOT_COUNT, Slot, SlotRange};

const TARGET: NamespaceId = NamespaceId(1);
pub(in crate::router) const PARENT: GroupId = GroupId(1);

/// A map with these namespace ids and partition counts, in the order of their groups.
fn map_of(layout: &[(u32, u32)]) -> ClusterMap {
    let mut map = ClusterMap::new(ClusterId(1), "east");
    map.next_group = GroupId(1);
    for &(id, partitions) in layout {
        let spec = NamespaceSpec { name: format!("s{id}"), partitions, replicas: 1, synced: false };
        let (id, options) = (NamespaceId(id), Default::default());
        map.namespaces.push(NamespaceInfo { id, spec, switched: false, options });
        for index in 0..partitions {
            map.groups.push(GroupInfo {
                former: vec![],
                id: map.next_group,
                namespace: id,
                slots: SlotRange::partition(index, partitions),
                birth: vec![],
                replicas: vec![],
                learners: vec![],
                preferred_leader: String::new(),
                leader: None,
            });
            map.next_group.0 += 1;
        }
    }
    map.namespaces.sort_by_key(|info| info.id);
    map
}

/// Group 1 is split into groups 2 and 3. Key `b` goes to the first of them, and `a` to the second.
pub(in crate::router) fn splitting(phase: SplitPhase) -> ClusterMap {
    let is_swapped = phase == SplitPhase::Swapped;
    let mut map = map_of(if is_swapped { &[(2, 1), (1, 2)] } else { &[(1, 1), (2, 2)] });
    let mut split = Split::new(TARGET);
    split.phase = phase;
    map.namespaces[1].options.split = Some(split);
    for child in &mut map.groups[1..] {
        let name = format!("n{}", child.id.0);
        child.leader = Some(LeaderHint { node: name.clone(), term: 1 });
        map.nodes.push(NodeInfo {
            addresses: NodeAddresses { cluster_resp: format!("{name}:1"), ..Default::default() },
            name,
            datacenter: "east".to_owned(),
            advertise: Default::default(),
            alive: true,
        });
    }
    map
}

pub(in crate::router) fn without_staging() -> ClusterMap {
    let mut map = splitting(SplitPhase::Swapped);
    map.namespaces.pop();
    map.groups.remove(0);
    map
}

pub(in crate::router) fn router_at(map: ClusterMap) -> Arc<Router> {
    let router = leaderless();
    router.routes.set_map(Arc::new(map));
    router
}

fn cluster_session() -> SessionView {
    SessionView { door: ClientPort::Cluster, ..session() }
}

/// Checks the result of a request that waits at the parent, on a node that sees every map and on
/// one that skips both the pause and the swap.
async fn assert_after_swap<T: PartialEq + std::fmt::Debug>(
    request: impl Fn(Arc<Router>) -> BoxFuture<'static, T>,
    expected: T,
) {
    for (before, after) in [
        (SplitPhase::Pausing, splitting(SplitPhase::Swapped)),
        (SplitPhase::Copying, without_staging()),
    ] {
        let router = router_at(splitting(before));
        let mut waiting = request(router.clone());
        assert!(futures::poll!(&mut waiting).is_pending());
        router.routes.set_map(Arc::new(after));
        assert_eq!(waiting.await, expected);
    }
}

fn at_first_child() -> Reply {
    Reply::error("MOVED 3300 n2:1")
}

fn at_second_child() -> Reply {
    Reply::error("MOVED 15495 n3:1")
}

#[tokio::test]
async fn waiting_commands_go_to_the_children_of_their_keys() {
    let one = |router: Arc<Router>| router.execute(cluster_session(), vec![command("INCR a")]);
    assert_after_swap(one, vec![at_second_child()]).await;
    let commands = ["INCR a", "GET b", "LPUSH a x"].map(command);
    let all = |router: Arc<Router>| router.execute(cluster_session(), commands.to_vec());
    assert_after_swap(all, vec![at_second_child(), at_first_child(), at_second_child()]).await;
}

#[tokio::test]
async fn a_waiting_transaction_goes_to_a_child_unless_its_keys_have_been_separated() {
    let of = |line: &str| Transaction { then: vec![command(line)], ..Transaction::default() };
    assert_after_swap(|it| it.transact(cluster_session(), of("INCR b")), at_first_child()).await;
    let refusal = crate::router::cross_slot(ClientPort::Plain);
    assert_after_swap(|it| it.transact(session(), of("RENAME a b")), refusal.clone()).await;
    assert_after_swap(|it| it.execute(session(), vec![command("RENAME a b")]), vec![refusal]).await;
}

#[tokio::test]
async fn a_watch_from_before_the_swap_makes_exec_answer_nil() {
    let watch = |key: &'static str| Watch {
        group: PARENT,
        key: Bytes::from(key),
        since: WatchStart { term: 1, run: 1, change: 0, end_ms: 0 },
    };
    for watches in [vec![watch("a")], vec![watch("a"), watch("b")]] {
        let exec = Transaction { watches, then: vec![command("INCR a")], ..Transaction::default() };
        assert_after_swap(|it| it.transact(session(), exec.clone()), Reply::NullArray).await;
        assert_eq!(router_at(without_staging()).transact(session(), exec).await, Reply::NullArray);
    }
}

#[tokio::test]
async fn a_watch_from_another_namespace_is_refused_even_after_a_split() {
    let since = WatchStart { term: 1, run: 1, change: 0, end_ms: 0 };
    let watch = |group| Watch { group, key: Bytes::from("a"), since };
    for watches in [vec![watch(FOREIGN_GROUP)], vec![watch(PARENT), watch(FOREIGN_GROUP)]] {
        let exec = Transaction { watches, then: vec![command("INCR a")], ..Transaction::default() };
        let reply = router_at(without_staging()).transact(session(), exec).await;
        assert!(matches!(reply, Reply::Error(line) if line.starts_with(b"CROSSSLOT a watched")));
    }
}

/// Waits forever while the parent serves, and otherwise counts the groups.
async fn count_children(map: Arc<ClusterMap>) -> Result<usize, Reply> {
    if !is_replaced(&map, TARGET, PARENT) {
        std::future::pending::<()>().await;
    }
    Ok(map.groups_of(TARGET).count())
}

#[tokio::test]
async fn a_swap_interrupts_a_wait_and_starts_it_over() {
    let wait = |router: Arc<Router>| -> BoxFuture<'static, Result<usize, Reply>> {
        Box::pin(async move { router.routes.across_splits(&[TARGET], count_children).await })
    };
    assert_after_swap(wait, Ok(2)).await;
}

#[tokio::test]
async fn a_token_does_not_take_a_deleted_parent_for_a_dropped_namespace() {
    for (after, fails) in [(without_staging(), false), (map_of(&[]), true)] {
        let routes = router_at(splitting(SplitPhase::Pausing)).routes.clone();
        let mut token = Box::pin(routes.token(vec![TARGET]));
        assert!(futures::poll!(&mut token).is_pending());
        routes.set_map(Arc::new(after));
        let ended = tokio::time::timeout(std::time::Duration::from_millis(100), token).await;
        assert_eq!(matches!(ended, Ok(Err(_))), fails);
    }
}

#[tokio::test]
async fn only_a_swap_repeats_a_request_and_only_one_that_was_not_applied() {
    let planned = splitting(SplitPhase::Pausing);
    for (now, is_swapped) in [
        (splitting(SplitPhase::Copying), false),
        (map_of(&[(1, 1)]), false),
        (map_of(&[]), false),
        (splitting(SplitPhase::Swapped), true),
        (without_staging(), true),
    ] {
        let routes = router_at(now).routes.clone();
        assert_eq!(routes.is_retired(&planned, PARENT), is_swapped);
        assert_eq!(routes.map_to_replan(&planned, &retired()).is_some(), is_swapped);
        for reply in [Reply::Ok, Reply::error("UNKNOWN outcome"), Reply::error("ERR no")] {
            assert!(routes.map_to_replan(&planned, &reply).is_none());
        }
    }
}

#[tokio::test]
async fn a_pause_stops_redirections_and_is_named_in_a_timeout() {
    for (phase, is_paused) in [(SplitPhase::Copying, false), (SplitPhase::Pausing, true)] {
        let routes = router_at(splitting(phase)).routes.clone();
        assert_eq!(routes.redirects(&splitting(phase), cluster_session(), PARENT), !is_paused);
        let reply = routes.timed_out(PARENT);
        assert!(reply.is_try_again());
        assert_eq!(reply != try_again(), is_paused);
    }
}

#[tokio::test]
async fn a_staging_namespace_cannot_be_selected() {
    let router = router_at(splitting(SplitPhase::Copying));
    assert_eq!(["s1", "s2"].map(|name| router.namespace(name)), [Some(TARGET), None]);
}

#[test]
fn slots_are_found_in_any_order_of_namespaces() {
    let mut layout = [(6, 1), (2, 1), (3, 5), (4, 1), (1, 12), (5, 2)];
    for _ in 0..layout.len() {
        layout.rotate_left(1);
        let map = map_of(&layout);
        for group in &map.groups {
            for slot in [group.slots.first, group.slots.last] {
                assert_eq!(group_of(&map, group.namespace, slot), Ok(group.id));
            }
        }
        assert!(group_of(&map, NamespaceId(7), Slot(SLOT_COUNT - 1)).is_err());
    }
}

#[tokio::test]
async fn a_node_confirms_a_pause_only_once_it_has_a_map_of_that_epoch() {
    use flotilla_topology::ids::Epoch;
    use futures::FutureExt;
    let at = |epoch| ClusterMap { epoch: Epoch(epoch), ..splitting(SplitPhase::Pausing) };
    let router = router_at(at(4));
    let mut awaited = std::pin::pin!(router.routes.await_epoch(Epoch(6)));
    for (epoch, confirms) in [(4, false), (5, false), (7, true)] {
        router.routes.set_map(Arc::new(at(epoch)));
        assert_eq!(awaited.as_mut().now_or_never().is_some(), confirms, "at epoch {epoch}");
    }
}

#[tokio::test]
async fn a_copy_stops_above_the_reserve_but_a_refill_does_not() {
    use flotilla_group::messages::backup::{Answer, Call, Step};
    use flotilla_group::messages::split::{CopyCheckpoint, SplitStep};
    use flotilla_topology::api::ReplicaInfo;
    for (phase, is_scarce, stops) in [
        (SplitPhase::Copying, false, false),
        (SplitPhase::Copying, true, true),
        (SplitPhase::Swapped, true, false),
    ] {
        let mut map = splitting(phase);
        let child = map.groups.iter_mut().find(|it| it.id != PARENT).unwrap();
        child.replicas = vec![ReplicaInfo { id: Default::default(), node: "n9".into() }];
        let (group, routes) = (child.id, router_at(map).routes.clone());
        routes.update_disks(|disks| {
            disks.others.entry("n9".into()).or_default().is_scarce = is_scarce
        });
        let checkpoint =
            CopyCheckpoint { log: Default::default(), next_row: Some("k".into()), bytes: 0 };
        let step = Step::Split(SplitStep::Load { run: 1, batch: 1, ops: vec![], checkpoint });
        let answer = routes.serve_backup(Call::Step { group, step }).await;
        let is_stopped = matches!(&answer, Answer::Refused(why) if why.contains("`n9` is close"));
        assert_eq!(is_stopped, stops, "{answer:?}");
    }
}
