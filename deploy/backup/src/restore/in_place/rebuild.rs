//! The end of a rebuild. Every cluster records that it has begun, and none that it has finished
//! before all have the keys.

use super::{Target, step};
use crate::error::Result;
use crate::restore::{each_group, in_target};
use flotilla_group::messages::backup::{InPlaceRun, InPlaceStep};

impl Target<'_> {
    /// Whether the same restore is unfinished in some group.
    pub fn is_unfinished(&self) -> bool {
        self.resumed().is_some()
    }

    /// Whether some group has finished the same restore, and no rejoin can have undone its keys.
    pub fn proves_finish(&self) -> bool {
        let incarnation = self.cluster.map().incarnation;
        let mut same = self.earlier.iter().filter(|run| self.is_same(run));
        same.any(|run| !run.progress.loading && run.incarnation == incarnation)
    }

    /// Ends the restore in the groups in which it was unfinished when the target was inspected.
    pub async fn finish(&self) -> Result<()> {
        let incarnation = self.cluster.map().incarnation;
        let ending = |run: &InPlaceRun| {
            if run.incarnation == incarnation {
                return InPlaceStep::Finish { attempt: run.progress.attempt };
            }
            // A run from before a rejoin can only be replaced.
            let mut ended = self.new.clone();
            ended.progress.loading = false;
            InPlaceStep::Begin(ended)
        };
        let all = self.groups.iter().zip(&self.earlier);
        let unfinished = all.filter(|(_, run)| self.is_same(run) && run.progress.loading);
        let steps = Vec::from_iter(unfinished.map(|(group, run)| (group.0, ending(run))));
        let ended = each_group(steps.into_iter().map(|(group, it)| step(self.cluster, group, it)));
        ended.await.map(drop).map_err(|error| in_target(&self.name, error, ""))
    }
}
