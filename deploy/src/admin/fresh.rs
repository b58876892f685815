//! Gets a status that rests only on heartbeats sent after the question was asked.
//!
//! PD takes seconds to notice that a process has stopped, so a plain status can show a dead member
//! as up. Before an operator acts on a status, every member must therefore confirm it. Heartbeats
//! are sequential: the first one to arrive may have been put together earlier, but not the second.

use crate::admin::find::{self, Answers, Known};
use flotilla_topology::api::{ClusterStatus, MemberHealth};
use std::time::Duration;
use tokio::time::{Instant, sleep};

const HEARTBEATS_MIN: u64 = 2;
/// By then PD itself has declared a silent member down.
const CONFIRM_MAX: Duration = Duration::from_secs(4);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Asks all clusters, and waits until their members have confirmed the answer. A member that does
/// not is marked as down, with a problem.
pub async fn ask_all(known: &[Known]) -> Answers {
    let first = find::ask_all(known.to_vec()).await;
    let deadline = Instant::now() + CONFIRM_MAX;
    loop {
        sleep(POLL_INTERVAL).await;
        let mut answers = find::ask_all(known.to_vec()).await;
        let mut confirmed = true;
        for one in &mut answers.reports {
            let mut earlier = first.reports.iter().map(|one| &one.status.cluster);
            let earlier = earlier.find(|it| it.map.cluster == one.status.map.cluster);
            confirmed &= discount_unconfirmed(&mut one.status, earlier);
        }
        if confirmed || Instant::now() >= deadline {
            return answers;
        }
    }
}

/// Repeats [`ask_all`] until the answers are `good`, or until `timeout` has passed.
pub async fn wait_until(
    known: &[Known],
    timeout: Duration,
    good: impl Fn(&Answers) -> bool,
) -> Answers {
    let deadline = Instant::now() + timeout;
    loop {
        let answers = ask_all(known).await;
        if good(&answers) || Instant::now() >= deadline {
            return answers;
        }
    }
}

/// Marks live members as down unless they have confirmed since `earlier`. Returns whether all have.
pub(super) fn discount_unconfirmed(
    status: &mut ClusterStatus,
    earlier: Option<&ClusterStatus>,
) -> bool {
    // A PD of release 0.1.0 counts no heartbeats.
    let Some(health) = &mut status.health else { return true };
    // If another PD has taken over since, all that it has counted came after the question.
    let earlier = earlier.and_then(|it| it.health.as_ref());
    let took_over = earlier.is_some_and(|it| it.pd_term != health.pd_term);
    let counted_before = |member: &MemberHealth| {
        let mut known = earlier?.members.iter().filter(|_| !took_over);
        let known = known.find(|it| (it.role, &it.name) == (member.role, &member.name));
        Some(known.map_or(0, |it| it.heartbeats))
    };
    let mut confirmed = true;
    for member in health.members.iter_mut().filter(|member| member.alive && !member.leads) {
        if counted_before(member).is_none_or(|before| member.heartbeats < before + HEARTBEATS_MIN) {
            (member.alive, confirmed) = (false, false);
            status.problems.push(format!(
                "{} `{}` has not confirmed that it is up: it may have just stopped or started",
                member.role.as_str(),
                member.name
            ));
        }
    }
    confirmed
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_topology::api::{ClusterHealth, ClusterMap};
    use flotilla_topology::ids::{ClusterId, Role};

    fn status(pd_term: u64, heartbeats: u64) -> ClusterStatus {
        let member = MemberHealth {
            role: Role::Node,
            name: "n1".into(),
            alive: true,
            leads: false,
            heartbeats,
            certificate_seconds_left: None,
            unreachable: Vec::new(),
        };
        let health = Some(ClusterHealth { pd_term, members: vec![member], ..Default::default() });
        let map = ClusterMap::new(ClusterId(1), "east");
        ClusterStatus { map, replicas: vec![], links: vec![], problems: vec![], health }
    }

    #[test]
    fn a_member_is_up_only_after_two_heartbeats_that_follow_the_question() {
        let is_up = |mut now: ClusterStatus, earlier: Option<&ClusterStatus>| {
            let confirmed = discount_unconfirmed(&mut now, earlier);
            assert_eq!(now.problems.is_empty(), confirmed);
            assert_eq!(now.health.unwrap().members[0].alive, confirmed);
            confirmed
        };
        let earlier = status(1, 70);
        assert!(!is_up(status(1, 71), Some(&earlier)));
        assert!(is_up(status(1, 72), Some(&earlier)));
        assert!(!is_up(status(2, 1), Some(&earlier)));
        assert!(is_up(status(2, 2), Some(&earlier)), "another PD counts from 0");
        assert!(!is_up(status(1, 72), None), "PD did not answer at first");
    }
}
