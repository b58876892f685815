use super::clusters::{Snapshot, count_open};
use super::switchover::Checks;
use super::*;
use flotilla_topology::api::{
    ClusterHealth, ClusterMap, CutOff, Discard, GroupInfo, Home, HomeState, HomeStatus, LinkState,
    LinkStatus, NamespaceHome, NamespaceInfo, NamespaceSpec, PeerCluster, SafeTime, Standing,
};
use flotilla_topology::ids::{ClusterId, GroupId, Incarnation, NamespaceId};
use flotilla_topology::slot::SlotRange;
use serde_json::json;

const EAST: ClusterId = ClusterId(1);
const WEST: ClusterId = ClusterId(2);
const NORTH: ClusterId = ClusterId(3);
const NAMES: [(ClusterId, &str); 3] = [(EAST, "east"), (WEST, "west"), (NORTH, "north")];
const CHECKS: Checks = Checks { max_lag: Duration::from_secs(5), force: false };

fn cluster(id: ClusterId, name: &str) -> ClusterStatus {
    let mut map = ClusterMap::new(id, name);
    let spec = NamespaceSpec { name: "jobs".into(), partitions: 1, replicas: 1, synced: true };
    let (namespace, options) = (NamespaceId(1), Default::default());
    map.namespaces.push(NamespaceInfo { id: namespace, spec, switched: false, options });
    let group = json!({
        "id": 1, "namespace": 1, "slots": SlotRange::ALL, "birth": [], "replicas": [],
        "preferred_leader": "n1",
    });
    map.groups.push(serde_json::from_value::<GroupInfo>(group).unwrap());
    let status = json!({ "map": map, "replicas": [], "links": [], "problems": [] });
    let mut status: ClusterStatus = serde_json::from_value(status).unwrap();
    for (peer, name) in NAMES.into_iter().filter(|(peer, _)| *peer != id) {
        status.map.peers.push(PeerCluster { id: peer, name: name.into(), ..Default::default() });
        status.links.push(LinkStatus::new(GroupId(1), peer, LinkState::Live));
    }
    status.health = Some(ClusterHealth::default());
    status
}

impl Snapshot {
    /// Three healthy clusters. East is the home of `jobs` at epoch 4.
    fn healthy() -> Snapshot {
        let mut all = Snapshot::default();
        for (id, name) in NAMES {
            all.statuses.insert(id, cluster(id, name));
            let state = if id == EAST { HomeState::Open } else { HomeState::ReadOnly };
            all.assign(id, Home { epoch: 4, cluster: EAST }, state);
        }
        all
    }

    fn at(&mut self, id: ClusterId) -> &mut ClusterStatus {
        self.statuses.get_mut(&id).unwrap()
    }

    fn state_at(&mut self, id: ClusterId) -> &mut HomeStatus {
        &mut self.at(id).health.as_mut().unwrap().homes[0]
    }

    fn assign(&mut self, at: ClusterId, home: Home, state: HomeState) {
        let name = NAMES[usize::from(home.cluster.0) - 1].1.to_owned();
        let status = self.at(at);
        status.map.homes = vec![NamespaceHome {
            namespace: NamespaceId(1),
            home,
            name: name.clone(),
            failed_over_from: None,
            discard: None,
        }];
        let (namespace, waits_for, cut_off) = ("jobs".to_owned(), Vec::new(), Vec::new());
        status.health.as_mut().unwrap().homes =
            vec![HomeStatus { namespace, home, name, state, waits_for, cut_off, discarded_ms: 0 }];
    }

    fn lose(&mut self, id: ClusterId) {
        self.statuses.remove(&id);
        self.silent.insert(id, "no PD answers".into());
        let links = self.statuses.values_mut().flat_map(|status| &mut status.links);
        links.filter(|link| link.peer == id).for_each(|link| link.state = LinkState::Disconnected);
    }

    fn switch(&self, checks: Checks) -> Result<switchover::Move, String> {
        switchover::plan(self, WEST, &["jobs".into()], checks).map(|mut moves| moves.remove(0))
    }

    fn fail_over(&self, force: bool) -> Result<failover::Plan, String> {
        failover::plan(self, WEST, &["jobs".into()], force)
    }
}

#[test]
fn a_switchover_raises_the_greatest_epoch_once_and_resumes() {
    let mut all = Snapshot::healthy();
    all.assign(NORTH, Home { epoch: 6, cluster: EAST }, HomeState::Closing);
    let home = Home { epoch: 7, cluster: WEST };
    assert_eq!(all.switch(CHECKS).map(|it| (it.home, it.is_done)), Ok((home, false)));
    all.assign(WEST, home, HomeState::Opening);
    all.lose(NORTH);
    assert_eq!(all.switch(CHECKS).map(|it| (it.home, it.is_done)), Ok((home, false)));
    all.assign(WEST, home, HomeState::Open);
    assert!(all.switch(CHECKS).unwrap().is_done);

    let homes = [("jobs".to_owned(), home)];
    assert_eq!(count_open(all.at(WEST), &homes).unwrap().0, 1);
    all.assign(WEST, Home { epoch: 7, cluster: NORTH }, HomeState::ReadOnly);
    assert!(count_open(all.at(WEST), &homes).unwrap_err().to_string().contains("made `north`"));
}

#[test]
fn a_switchover_is_refused_with_the_reason() {
    let refusal = |spoil: fn(&mut Snapshot), may_be_forced: bool| {
        let mut all = Snapshot::healthy();
        spoil(&mut all);
        assert_eq!(all.switch(Checks { force: true, ..CHECKS }).is_ok(), may_be_forced);
        all.switch(CHECKS).unwrap_err()
    };
    for (why, words) in [
        (refusal(|all| all.at(NORTH).links[0].state = LinkState::Paused, true), "north -> east is"),
        (refusal(|all| all.at(EAST).links.clear(), true), "no syncer has reported"),
        (refusal(|all| all.at(EAST).links[0].lag_seconds = 9.0, true), "lags by 9.0 s"),
        (refusal(|all| all.lose(NORTH), true), "PD of `north` is unreachable"),
        (refusal(|all| all.at(WEST).problems.push("no disk".into()), true), "unhealthy: no disk"),
        (refusal(|all| all.at(NORTH).map.namespaces.clear(), false), "no namespace `jobs` in"),
        (refusal(|all| all.at(WEST).map.peers[0].standing = Standing::Fenced, false), "failover"),
        (refusal(|all| all.at(EAST).map.peers[0].standing = Standing::Fenced, false), "rejoin"),
    ] {
        assert!(why.contains(words), "{why}");
    }
}

#[test]
fn a_failover_needs_a_lost_home_and_states_the_safe_time() {
    let mut all = Snapshot::healthy();
    assert!(all.fail_over(false).unwrap_err().contains("switchover --to west"));
    assert_eq!(all.fail_over(true).unwrap().lost, [EAST].into());
    all.lose(EAST);
    let (namespace, received_ms) = (NamespaceId(1), Some(1_700_000_000_123));
    let time = SafeTime { peer: EAST, namespace, received_ms, delivered_ms: None };
    all.at(WEST).health.as_mut().unwrap().safe_times.push(time);
    let (plan, mut report) = (all.fail_over(false).unwrap(), Report::default());
    failover::describe(&all, WEST, &plan, &mut report);
    assert_eq!(report.safe_time.as_deref(), Some("2023-11-14T22:13:20.123Z"));
    assert_eq!((report.changed, &report.fenced[..]), (true, &["east".to_owned()][..]));

    // Interrupted before the fence.
    all.assign(WEST, plan.moves[0].home, HomeState::Opening);
    all.state_at(WEST).waits_for = vec![EAST, NORTH];
    assert_eq!(all.fail_over(false).unwrap().lost, [EAST].into());
    all.state_at(WEST).waits_for = vec![EAST];
    all.lose(NORTH);
    assert!(all.fail_over(false).unwrap_err().contains("link fence north"));
}

#[test]
fn a_failback_discards_each_cut_off_copy_once() {
    let mut all = Snapshot::healthy();
    assert_eq!(failback::returning(&all, None).unwrap(), None);
    let home = Home { epoch: 5, cluster: WEST };
    all.assign(WEST, home, HomeState::Open);
    all.state_at(WEST).cut_off = vec![CutOff { cluster: EAST, at_ms: 70 }];
    all.state_at(NORTH).cut_off = vec![CutOff { cluster: EAST, at_ms: 90 }];
    assert_eq!(failback::returning(&all, None).unwrap(), Some(EAST));
    assert_eq!(failback::returning(&all, Some(NORTH)).unwrap(), None);
    let stale = failback::Stale { namespace: "jobs".into(), home, survivor: WEST, cut_off_ms: 90 };
    assert_eq!(failback::stale(&all, EAST), [stale]);
    all.at(EAST).map.homes[0].discard =
        Some(Discard { incarnation: Incarnation(2), cut_off_ms: 90 });
    assert_eq!(failback::stale(&all, EAST), []);
    all.state_at(WEST).cut_off.push(CutOff { cluster: NORTH, at_ms: 95 });
    assert!(failback::returning(&all, None).unwrap_err().to_string().contains("--to"));
}
