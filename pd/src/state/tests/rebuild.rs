//! Rebuilding lost replicas, and recognising older copies of data directories.

use super::*;
use flotilla_topology::api::{DirectoryVersion, StorageReport, StorageVerdict};

const ALL: [&str; 3] = ["n1", "n2", "n3"];

impl World {
    fn report(&mut self, name: &str, report: StorageReport) -> StorageVerdict {
        match self.ask(PdRequest::NodeStorage { name: name.into(), report }) {
            PdResponse::Storage { verdict, .. } => verdict,
            other => panic!("{other:?}"),
        }
    }

    fn replicas_on(&self, node: &str) -> Vec<ReplicaId> {
        let all = self.state.map().groups.iter().flat_map(|group| &group.replicas);
        all.filter(|replica| replica.node == node).map(|replica| replica.id).collect()
    }

    fn lose_replicas(&mut self, node: &str) -> Vec<ReplicaId> {
        let lost = self.replicas_on(node);
        let damage = Some("log/1.raftlog\nis damaged".to_owned());
        self.report(node, StorageReport { damage, lost: lost.clone(), ..StorageReport::default() });
        lost
    }
}

fn at(generation: u64, log_offset: u64) -> StorageReport {
    let version = Some(DirectoryVersion { generation, log_file: 1, log_offset });
    StorageReport { version, ..StorageReport::default() }
}

fn doubtful() -> StorageReport {
    StorageReport { doubtful: true, ..at(1, 100) }
}

#[test]
fn a_lost_replica_gets_one_successor_on_its_node_once_the_others_have_a_quorum() {
    let mut world = east();
    world.follower = "n3".into();
    world.keep_voters();
    world.pass(SILENCE_MS + 500, &["n1", "n3"], &[]);
    let lost = world.lose_replicas("n3");
    world.pass(1_000, &["n1", "n3"], &[]);
    assert_eq!(world.replicas_on("n3"), lost, "n1 alone is no quorum");
    assert!(world.has_problem("`n3` has damaged storage (log/1.raftlog is damaged), and 8 groups"));
    assert!(world.has_problem("flotilla node repair"));

    world.pass(1_000, &ALL, &[]);
    let new = world.replicas_on("n3");
    assert!(new.len() == 8 && new.iter().all(|id| lost.iter().all(|old| old < id)));
    assert!(world.has_problem("being rebuilt") && !world.has_problem("flotilla node repair"));
    world.pass(1_000, &ALL, &[]);
    assert_eq!(world.replicas_on("n3"), new);
    for (group, old) in world.state.map().groups.iter().zip(&lost) {
        assert_eq!(group.former.iter().map(|it| it.id).collect::<Vec<_>>(), [*old]);
        assert!(group.birth.iter().all(|born| !new.contains(&born.id)));
    }

    world.voters.clear();
    world.pass(500, &ALL, &[]);
    world.report("n3", at(1, 0));
    assert!(!world.has_problem("damaged") && !world.has_problem("replacing"));
}

#[test]
fn a_damaged_majority_is_left_alone() {
    let mut world = east();
    let lost = [world.lose_replicas("n2"), world.lose_replicas("n3")];
    world.pass(2_000, &ALL, &[]);
    assert_eq!([world.replicas_on("n2"), world.replicas_on("n3")], lost);
}

#[test]
fn a_lost_replica_does_not_count_towards_the_quorum_of_a_leaderless_group() {
    let mut world = east();
    world.pass(SILENCE_MS + 500, &["n3"], &[]);
    assert!(world.has_problem("group 1 (namespace `default`, slots 0-"));
    assert!(world.has_problem("has no leader, 1 of 3 replicas are up: start n"));
    world.lose_replicas("n3");
    assert!(world.has_problem("has no leader, 0 of 3 replicas are up: start any node"));
}

#[test]
fn an_older_version_is_a_rollback_also_after_restarts_but_not_in_a_new_incarnation() {
    let mut world = east();
    let epoch = world.state.map().epoch;
    for report in [at(1, 50), at(2, 100), at(2, 100)] {
        assert_eq!(world.report("n1", report), StorageVerdict::Current);
    }
    assert_eq!(world.state.map().epoch, epoch, "the map does not change");
    for report in [at(2, 99), at(1, 500), at(2, 99)] {
        assert_eq!(world.report("n1", report), StorageVerdict::RolledBack);
    }
    world.restart();
    world.register("n1", "e1");
    assert_eq!(world.report("n1", at(1, 500)), StorageVerdict::RolledBack);
    world.settings.incarnation = Incarnation(2);
    world.restart();
    assert_eq!(world.report("n1", at(1, 500)), StorageVerdict::Current);
}

#[test]
fn a_doubtful_directory_waits_for_the_other_nodes_and_is_then_rebuilt() {
    let mut world = east();
    world.follower = "n3".into();
    world.pass(SILENCE_MS + 500, &["n1", "n3"], &[]);
    assert_eq!(world.report("n3", doubtful()), StorageVerdict::Undecided);
    assert!(world.has_problem("`n3` runs no replicas"));
    world.pass(500, &ALL, &[]);
    assert_eq!(world.report("n3", doubtful()), StorageVerdict::Rebuild);
}

#[test]
fn directories_that_were_moved_together_are_accepted_together() {
    let mut world = east();
    assert_eq!(world.report("n1", doubtful()), StorageVerdict::Undecided);
    assert_eq!(world.report("n2", doubtful()), StorageVerdict::Current);
    world.pass(500, &ALL, &[]);
    assert_eq!(world.report("n1", doubtful()), StorageVerdict::Current);
    assert!(!world.has_problem("runs no replicas"));
}

#[test]
fn a_doubtful_directory_is_not_accepted_beside_a_lost_replica() {
    let mut world = east();
    let lost = world.lose_replicas("n1");
    for node in ["n2", "n2", "n3"] {
        assert_eq!(world.report(node, doubtful()), StorageVerdict::Undecided);
        world.pass(500, &ALL, &[]);
    }
    assert_eq!(world.replicas_on("n1"), lost);
}
