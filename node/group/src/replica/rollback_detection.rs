//! The replica's part in `sync::rollback_detection`: it recognises a cold start, and answers a
//! syncer's request for the group's history.

use crate::messages::sync::Answer;
use crate::replica::{AppliedState, Group};
use crate::sync::cursor;
use crate::sync::full::import_request::SourceWatermark;
use crate::sync::live_set::LiveSet;
use crate::sync::rollback_detection::History;
use crate::sync::rollback_detection::record::Record;
use flotilla_base::clock;
use flotilla_model::view::{Overlay, View};
use flotilla_topology::ids::{ClusterId, Incarnation};
use flotilla_topology::stamp::Hlc;
use std::io;

/// When this process opened a replica, and where its log ended then.
#[derive(Debug, Clone, Copy)]
pub(super) struct Opened {
    wall_ms: u64,
    last_index: u64,
}

impl Opened {
    pub(super) fn now(last_index: u64) -> Opened {
        Opened { wall_ms: clock::wall_ms(), last_index }
    }

    /// The group's clock, if a replica that starts to lead in this state has seen no
    /// leader at work since it was opened. The whole group may then have been down and restored.
    /// Taking an ordinary election for a cold start is harmless.
    pub(super) fn cold_after(self, state: &AppliedState) -> Option<Hlc> {
        // The first new entry is this leader's own blank one.
        let appended = state.log_id.index > self.last_index + 1;
        let warm = appended && state.clock.ms() > self.wall_ms;
        (!warm).then_some(state.clock)
    }
}

impl Group {
    /// The group's history, with its watermarks of `peer`, if this replica leads.
    pub async fn history(&self, peer: Option<ClusterId>) -> io::Result<Answer<History>> {
        if self.barrier().await.is_err() {
            return Ok(self.not_leader());
        }
        self.applied_history(peer)
    }

    /// The same for a syncer's periodic poll, which must let an idle group park. The answer of a
    /// parked leader may be out of date by a lease.
    pub async fn poll_history(&self) -> io::Result<Answer<History>> {
        match self.raft.monitored_index() {
            Some(index) if self.wait_applied(index).await.is_ok() => self.applied_history(None),
            _ => self.history(None).await,
        }
    }

    fn applied_history(&self, peer: Option<ClusterId>) -> io::Result<Answer<History>> {
        if self.is_staged() {
            return Ok(self.not_leader());
        }
        // Before the rows, so that they hold every gap below this timestamp.
        let state = self.applied();
        let (rows, mut overlay) = (self.rows(), Overlay::new());
        let view = View::new(&rows, &mut overlay);
        let (mut heard, mut barred) = (Vec::new(), Incarnation(0));
        let mut gaps = Record::read(&view)?.map(|record| record.gaps).unwrap_or_default();
        if let Some(peer) = peer {
            let excused = crate::sync::home::excused_until(&view, peer)?;
            gaps.retain(|gap| gap.before > excused);
            heard = SourceWatermark::of(&cursor::read_view(&view)?);
            heard.retain(|heard| heard.origin.cluster == peer);
            let set = LiveSet::read(&view)?.unwrap_or_default();
            barred = set.barred.get(&peer).copied().unwrap_or(barred);
        }
        Ok(Answer::Done(History {
            origin: self.context.origin,
            group: self.context.group,
            slots: self.context.slots,
            applied: state.log_id,
            latest: state.clock,
            gaps,
            heard,
            barred,
        }))
    }
}
