//! Which copy to go on from, when a home and all its standbys have lost their latest state.

use super::{Answer, Defect, Question, Regions};
use crate::ids::ClusterId;
use std::time::{Duration, UNIX_EPOCH};

impl Regions<'_> {
    /// Of the home and these standbys, the copy with the most of the home's writes.
    pub(super) fn newest_copy(
        &self,
        home: ClusterId,
        standbys: &[ClusterId],
        namespace: &str,
    ) -> ClusterId {
        // A standby that is only being rewound has lost nothing.
        let has_lost = |id| self.defect(id, namespace) == Some(Defect::LostState);
        let rank = |id: &&ClusterId| (!has_lost(**id), self.safe_time_ms(**id, home, namespace));
        let Some(&best) = standbys.iter().max_by_key(rank) else { return home };
        // A link compares positions in the home's log, which is exact. A time is only a lower
        // bound, since the home may have gone on alone.
        let condition = self.condition(home, namespace);
        let mut reasons = condition.reasons(Question::Intact, Answer::No);
        let is_behind = reasons.any(|it| it.defect == Defect::LostState && it.peer.is_some());
        let has_compared = |peer: &ClusterId| {
            let links = self.statuses.get(&home).into_iter().flat_map(|own| &own.links);
            links.filter(|it| it.peer == *peer).any(|it| it.reason.is_some() || it.state.moves())
        };
        let is_later =
            self.copy_time(home, home, namespace) > self.copy_time(best, home, namespace);
        match has_lost(best) && !is_behind && (standbys.iter().all(has_compared) || is_later) {
            true => home,
            false => best,
        }
    }

    /// The time of each running copy, in words, if all are known.
    pub(super) fn times_in_words(&self, home: ClusterId, namespace: &str) -> Option<String> {
        let all = self.statuses.keys().map(|id| {
            // The format has no year beyond 9999.
            let ms = self.copy_time(*id, home, namespace).filter(|ms| *ms < 1 << 47)?;
            let time = humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_millis(ms));
            Some(format!("`{}` {time}", self.name(*id)))
        });
        Some(format!(
            "the copies reach at least to: {}",
            all.collect::<Option<Vec<_>>>()?.join(", ")
        ))
    }

    /// When a standby last heard from the home, or the home from any standby. An idle standby
    /// seldom ticks, but acknowledges each tick of the home.
    fn copy_time(&self, id: ClusterId, home: ClusterId, namespace: &str) -> Option<u64> {
        if id != home {
            return self.safe_time_ms(id, home, namespace);
        }
        let own = self.statuses.get(&home)?;
        let namespace = Some(own.synced(namespace)?.id);
        let heard =
            |peer| own.received_from(peer, namespace).max(own.delivered_to(peer, namespace));
        self.clusters().into_iter().filter_map(heard).max()
    }
}
