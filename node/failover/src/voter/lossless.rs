//! Whether a takeover is known to have lost no acknowledged write.

use super::{Takeover, Voter};
use flotilla_topology::api::LosslessTakeover;
use flotilla_topology::stamp::Hlc;

impl Voter {
    /// Call it for a takeover that [`Voter::campaign`] has just returned. The majority that voted
    /// for it has also found that the home was not alone (rule 5).
    pub fn lossless(&self, takeover: &Takeover, now_ms: u64) -> Option<LosslessTakeover> {
        let Takeover { namespace, home, replaces } = takeover;
        let (record, watch) = (self.records.get(namespace)?, self.watches.get(namespace)?);
        let (guard, served) = (&record.policy.guard, record.served.as_ref()?);
        let has_waited = guard.waits
            && served.home.cluster == *replaces
            && served.alone.is_empty()
            && served.without.is_empty();
        let mut survivors = record.enforcing.iter().filter(|id| *id != replaces).chain([&self.me]);
        let is_intact = |id| watch.clusters.get(id).is_some_and(|it| it.is_intact(now_ms));
        if home.cluster != self.me || !has_waited || !survivors.all(is_intact) {
            return None;
        }
        let mut it = LosslessTakeover::default();
        (it.namespace, it.from, it.policy) = (namespace.clone(), *replaces, guard.version);
        it.started = self.last_cold_start(namespace)?;
        Some(it)
    }

    /// The last cold start of any group in the voter's own cluster, if all have reported.
    pub fn last_cold_start(&self, namespace: &str) -> Option<Hlc> {
        let own = self.watches.get(namespace)?.clusters.get(&self.me)?;
        let mut last = Hlc::ZERO;
        for seen in own.groups.values() {
            last = last.max(seen.group.progress.as_ref()?.started());
        }
        (own.groups.len() >= own.partitions.max(1) as usize).then_some(last)
    }
}
