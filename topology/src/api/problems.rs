//! What each problem of a status is about, so that no decision has to read its text.

use super::{ClusterStatus, Facts, Status};
use crate::ids::ClusterId;
use serde::{Deserialize, Serialize};

/// What a problem is about.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum Topic {
    /// What a cluster also reports while its members start.
    Members,
    /// A link that moves nothing, or too little.
    Links,
    /// Homes, votes and fenced peers.
    Regions,
    /// The data of a namespace, as in an unfinished restore.
    #[default]
    Data,
    /// The groups of a split that serve no client.
    Staging,
    /// Forwarded writes.
    Forwarding,
    /// A jump of a clock that a process is ignoring.
    Clock,
    /// Anything else within the cluster, and any topic of a later release.
    #[serde(other)]
    Local,
}

impl Topic {
    /// Whether it may have its cause in another cluster.
    pub fn is_regional(self) -> bool {
        matches!(self, Topic::Links | Topic::Regions | Topic::Forwarding)
    }

    /// Problems with homes, fenced peers and forwarded writes may be why the operator switches, and
    /// only the home can resume a restore that a failover has interrupted.
    pub fn blocks_switchover(self) -> bool {
        matches!(self, Topic::Local | Topic::Members | Topic::Links)
    }
}

/// One problem of a cluster.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Problem {
    /// What it is about.
    pub topic: Topic,
    /// The other cluster that it concerns, if that is a single one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub peer: Option<ClusterId>,
    /// It does not pass by itself, whatever else recovers.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub needs_operator: bool,
    /// The line with its remedy. It is empty in [`Facts`]: tools complete the lines of the status.
    #[serde(skip)]
    pub text: String,
}

impl Facts {
    /// Takes the problems, with the indexes that earlier releases read. Returns their lines.
    #[doc(hidden)]
    pub fn set_problems(&mut self, mut problems: Vec<Problem>) -> Vec<String> {
        let indexes = |is_so: fn(Topic) -> bool| {
            Vec::from_iter((0..problems.len()).filter(|index| is_so(problems[*index].topic)))
        };
        self.first_local_problem = indexes(Topic::blocks_switchover).first().copied();
        self.region_problems = indexes(Topic::is_regional);
        self.member_problems = indexes(|it| it == Topic::Members);
        self.staging_problems = indexes(|it| it == Topic::Staging);
        self.forwarding_problems = indexes(|it| it == Topic::Forwarding);
        let lines = problems.iter_mut().map(|it| std::mem::take(&mut it.text)).collect();
        self.problems = problems;
        lines
    }

    /// The problems of the status that has these facts.
    pub(crate) fn problems_of(&self, status: &ClusterStatus) -> Vec<Problem> {
        let typed = status.problems.iter().enumerate().map(|(index, line)| {
            let known = self.problems.get(index).cloned();
            let problem = known.unwrap_or_else(|| self.problem_by_indexes(index));
            Problem { text: line.clone(), ..problem }
        });
        typed.collect()
    }
}

impl Status {
    /// The problems, in the order of their lines.
    #[doc(hidden)]
    pub fn typed_problems(&self) -> Vec<Problem> {
        self.facts.problems_of(self)
    }

    /// The line of the first problem that blocks a switchover.
    #[doc(hidden)]
    pub fn blocking_problem(&self) -> Option<String> {
        self.typed_problems().into_iter().find(|it| it.topic.blocks_switchover()).map(|it| it.text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::ClusterMap;

    fn status(topics: &[Topic]) -> Status {
        let problem = |&topic| Problem { topic, text: format!("{topic:?}"), ..Problem::default() };
        let mut facts = Facts::default();
        let problems = facts.set_problems(topics.iter().map(problem).collect());
        let map = ClusterMap::new(ClusterId(1), "east");
        let cluster =
            ClusterStatus { map, replicas: vec![], links: vec![], problems, health: None };
        Status::new(cluster, Some(facts))
    }

    #[test]
    fn the_indexes_of_earlier_releases_lead_to_the_same_decisions() {
        use Topic::*;
        let all = [Data, Regions, Links, Local, Members, Forwarding, Staging];
        let current = status(&all);
        assert_eq!(current.facts.first_local_problem, Some(2));
        assert_eq!(current.facts.region_problems, [1, 2, 5]);
        let mut older = current.clone();
        older.facts.problems.clear();
        assert_eq!(older.typed_problems(), current.typed_problems());
        assert_eq!(older.blocking_problem().as_deref(), Some("Links"));
    }

    #[test]
    fn a_line_that_a_tool_adds_blocks_nothing_and_an_unknown_topic_does() {
        let mut added = status(&[Topic::Regions]);
        added.problems.push("a key is locked".into());
        assert_eq!((added.typed_problems().len(), added.blocking_problem()), (2, None));
        let later: Problem = serde_json::from_str(r#"{"topic": "quotas"}"#).unwrap();
        assert_eq!(later.topic, Topic::Local);
    }
}
