//! Voters that a commit does not wait for are sent their entries a little later, many at a time.
//!
//! Of three replicas the leader and the follower that answers first commit an entry. The other one costs as much: a
//! message, a sync and an answer for each. So a voter whose answer came behind those of a majority is *spare*: it is
//! sent nothing for [`PAUSE`], and then all that has gathered. Once its answer is among the first again it pauses no
//! more. So a voter that stalls or dies holds up commits for one pause, and a read of another replica ends the pause.
//!
//! This decides when entries leave, and nothing else: a commit is the library's, of what a majority has synced.

use flotilla_topology::ids::LogId;
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// See the module.
const PAUSE: Duration = Duration::from_millis(10);
/// No pause follows an append of so many bytes: a larger one would save nothing, and its member may be catching up.
const FULL_BYTES: usize = 256 << 10;

/// How far the voters of a group have answered this replica as their leader.
#[derive(Clone, Default)]
pub(super) struct Answers(Arc<Mutex<BTreeMap<u64, (u64, u64)>>>);

impl Answers {
    /// Who votes, the leader included. While that changes there are two sets, and nobody is spare.
    pub(super) fn set_voters(&self, voters: &[BTreeSet<u64>]) {
        *self.0.lock() = match voters {
            [voters] => voters.iter().map(|voter| (*voter, (0, 0))).collect(),
            _ => BTreeMap::new(),
        };
    }

    /// A member has synced the log up to this term and index. Whether it is spare: others had said so before, enough
    /// for a majority with the leader.
    fn is_spare(&self, member: u64, synced: (u64, u64)) -> bool {
        let mut voters = self.0.lock();
        let Some(own) = voters.get_mut(&member) else { return false };
        *own = synced;
        let others = voters.values().filter(|has| **has >= synced).count() - 1;
        others >= voters.len() / 2
    }
}

/// The pauses of one stream of appends.
pub(super) struct Spare {
    answers: Answers,
    member: u64,
    /// Up to which index it has answered.
    synced: u64,
    until: Option<Instant>,
}

impl Spare {
    pub(super) fn new(answers: Answers, member: u64) -> Spare {
        Spare { answers, member, synced: 0, until: None }
    }

    /// The member has answered an append of so many bytes.
    pub(super) fn answered(&mut self, synced: LogId, bytes: usize, now: Instant) {
        if std::mem::replace(&mut self.synced, synced.index) < synced.index {
            let spare = self.answers.is_spare(self.member, (synced.term, synced.index));
            self.until = (spare && bytes < FULL_BYTES).then(|| self.until.unwrap_or(now + PAUSE));
        }
    }

    /// Until when nothing leaves.
    pub(super) fn until(&self) -> Option<Instant> {
        self.until
    }

    /// Whether a pause ends now: its time has come, or somebody waits for the member.
    pub(super) fn ends_pause(&mut self, wanted: bool, now: Instant) -> bool {
        self.until.take_if(|until| wanted || *until <= now).is_some()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// Replica 0 leads so many voters, itself included; the streams to the others, and last one to a learner.
    fn streams(voters: u64) -> Vec<Spare> {
        let answers = Answers::default();
        answers.set_voters(&[(0..voters).collect()]);
        (1..=voters).map(|member| Spare::new(answers.clone(), member)).collect()
    }

    fn at(index: u64) -> LogId {
        LogId { term: 1, index }
    }

    #[test]
    fn who_answers_second_pauses_until_it_is_time_or_it_is_needed() {
        let (mut all, now) = (streams(3), Instant::now());
        all[0].answered(at(9), 1, now);
        let second = &mut all[1];
        second.answered(at(1), 1, now);
        second.answered(at(2), 1, now + PAUSE / 2);
        assert!(!second.ends_pause(false, now + PAUSE / 2));
        assert!(second.ends_pause(false, now + PAUSE), "later answers make it no longer");
        second.answered(at(3), 1, now);
        assert!(second.ends_pause(true, now));
        for (index, bytes, pauses) in [(4, FULL_BYTES, false), (9, 1, true), (10, 1, false)] {
            second.answered(at(index), bytes, now);
            assert_eq!(second.until().is_some(), pauses, "{index}");
        }
    }

    proptest! {
        #[test]
        fn a_majority_never_pauses_nor_does_a_learner(
            voters in 2..8_usize,
            answers in proptest::collection::vec((0..100_usize, 0..3_u64), 1..100),
        ) {
            let mut all = streams(voters as u64);
            for (member, more) in answers {
                let stream = &mut all[member % voters];
                stream.answered(at(stream.synced + more), 1, Instant::now());
                let (learner, followers) = all.split_last().unwrap();
                let eager = followers.iter().filter(|stream| stream.until().is_none()).count();
                prop_assert!((eager + 1) * 2 > voters && learner.until().is_none());
            }
        }
    }
}
