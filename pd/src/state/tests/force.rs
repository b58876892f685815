//! Forced recovery of groups that have lost their majority.

use super::*;
use crate::state::force::LOST_AFTER_MS;
use flotilla_topology::api::{
    NodeReport, OperationKind, OperationState, RecoveryPlan, RecoveryRequest, ReplicaLog,
};

impl World {
    /// Time passes in which these nodes lead nothing and cannot reach the `unreachable` ones.
    fn pass_leaderless(&mut self, ms: u64, nodes: &[&str], unreachable: &[&str]) {
        let unreachable: Vec<String> = unreachable.iter().map(|&name| name.to_owned()).collect();
        for _ in 0..ms / 500 {
            self.now_ms += 500;
            for name in nodes {
                let mut replicas = self.statuses(name);
                replicas.iter_mut().for_each(|replica| replica.leads = false);
                let report = NodeReport { unreachable: unreachable.clone(), ..Default::default() };
                let (name, report) = ((*name).into(), Some(report));
                self.ask(PdRequest::NodeHeartbeat { name, replicas, report });
            }
        }
    }

    /// A request in which each survivor's logs end at its (term, index).
    fn recovery(&self, lost: &[&str], survivors: &[(&str, (u64, u64))]) -> RecoveryRequest {
        let mut logs = Vec::new();
        for (node, (term, index)) in survivors {
            logs.extend(self.statuses(node).into_iter().map(|status| ReplicaLog {
                group: status.group,
                replica: status.replica,
                last: LogId { term: *term, index: *index },
                voters: vec![status.voters],
                clock_ms: 5,
            }));
        }
        let lost = lost.iter().map(|&name| name.to_owned()).collect();
        RecoveryRequest { lost, logs, recreate_empty: false, dry_run: false }
    }

    fn force(&mut self, recovery: &RecoveryRequest) -> Result<RecoveryPlan, String> {
        match self.ask(PdRequest::ForceRecover { recovery: recovery.clone() }) {
            PdResponse::Recovery { plan } => Ok(plan),
            PdResponse::Refused { reason } => Err(reason),
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn a_recovery_is_refused_while_the_majority_may_be_alive() {
    let mut world = east();
    let both = world.recovery(&["n2", "n3"], &[("n1", (1, 9))]);
    assert!(world.force(&both).unwrap_err().contains("`n2` is alive"));
    world.pass_leaderless(SILENCE_MS + 1_000, &["n1"], &[]);
    assert!(world.force(&both).unwrap_err().contains("may be restarting"));
    world.pass_leaderless(LOST_AFTER_MS, &["n1"], &["n2"]);
    assert!(world.force(&both).unwrap_err().contains("`n3` may be alive and only cut off"));
    world.pass_leaderless(500, &["n1"], &["n2", "n3"]);
    let one = world.recovery(&["n2"], &[("n1", (1, 9))]);
    assert!(world.force(&one).unwrap_err().contains("start `n3`, or name it as lost too"));
    world.pass_leaderless(500, &["n1", "n3"], &["n2"]);
    let electing = world.recovery(&["n2"], &[("n1", (1, 9)), ("n3", (1, 9))]);
    assert_eq!(world.force(&electing), Ok(RecoveryPlan::default()));
    assert!(world.state.map().groups.iter().all(|group| group.replicas.len() == 3));
}

#[test]
fn the_most_advanced_survivor_continues_and_the_order_outlasts_a_restart() {
    let mut world = World::new(settings(5, 5));
    for name in ["n1", "n2", "n3", "n4", "n5"] {
        world.register(name, "e1");
    }
    world.register_syncer("s1");
    let lost = ["n3", "n4", "n5"];
    world.pass_leaderless(LOST_AFTER_MS + 500, &["n1", "n2"], &lost);
    let request = world.recovery(&lost, &[("n1", (3, 7)), ("n2", (2, 90))]);
    let before = world.records.clone();
    let planned = world.force(&RecoveryRequest { dry_run: true, ..request.clone() }).unwrap();
    assert_eq!((planned.groups.len(), &world.records), (8, &before));
    assert!(planned.groups.iter().all(|it| (it.node.as_str(), it.kept_index) == ("n1", 7)));
    assert_eq!(world.force(&request), Ok(planned));
    assert_eq!(world.force(&request), Ok(RecoveryPlan::default()), "a repeat changes nothing");

    world.restart();
    world.beat(&["n1", "n2"], &["s1"]);
    let orders = world.state.map().recoveries.clone();
    assert_eq!(orders.len(), 8, "a leader of an old term has not carried the order out");
    for (order, assigned) in orders.iter().zip(world.held("s1")) {
        assert_eq!(world.group(order.group).replicas[0].id, order.replica);
        assert!(assigned.learner >= order.barrier, "the syncer starts again under a new id");
    }
    let progress = |world: &World| {
        let mut all = world.state.operations().iter();
        all.find(|it| it.kind == OperationKind::ForceRecover)
            .map(|it| (it.state, it.done, it.total))
    };
    assert_eq!(progress(&world), Some((OperationState::Running, 0, 8)));
    let mut replicas = world.statuses("n1");
    replicas.iter_mut().zip(&orders).for_each(|(status, order)| status.term = order.term() + 1);
    world.ask(PdRequest::NodeHeartbeat { name: "n1".into(), replicas, report: None });
    assert_eq!(world.state.map().recoveries, []);
    assert_eq!(progress(&world), Some((OperationState::Done, 8, 8)));
    world.pass(SILENCE_MS + 500, &["n1", "n2"], &[]);
    assert_eq!(world.ask(PdRequest::RemoveNode { name: "n3".into() }), PdResponse::Done);
}

#[test]
fn a_group_without_a_survivor_starts_empty_only_on_request_and_many_take_several_steps() {
    let mut world = east();
    world.ask(PdRequest::CreateNamespace { spec: spec("jobs", 32, 3) });
    world.register("n4", "e1");
    let lost = ["n1", "n2", "n3"];
    world.pass_leaderless(LOST_AFTER_MS + 500, &["n4"], &lost);
    let request = world.recovery(&lost, &[]);
    let plan = world.force(&request).unwrap();
    assert_eq!((plan.groups.len(), plan.without_survivor.len()), (0, 40));
    let request = RecoveryRequest { recreate_empty: true, ..request };
    let steps = [(); 3].map(|()| world.force(&request).map(|it| (it.groups.len(), it.more)));
    assert_eq!(steps, [Ok((16, true)), Ok((16, true)), Ok((8, false))]);
    for group in &world.state.map().groups {
        assert!(
            matches!(&group.replicas[..], [it] if it.node == "n4" && !group.birth.contains(it))
        );
    }
}
