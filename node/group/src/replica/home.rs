//! Passes the map's home of a namespace to a group's evaluator, and reads the group's state.

use super::Group;
use crate::leader::Work;
use crate::messages::sync::Answer;
use crate::replica::AppliedState;
use crate::sync::home::guard::{self, GuardReport};
use crate::sync::home::notice::NoticeRequest;
use crate::sync::home::{self, HomeRow};
use crate::sync::incomplete::{self, Mark};
use flotilla_engine::tablet::TabletId;
use flotilla_model::Synced;
use flotilla_model::view::{Overlay, View};
use flotilla_topology::api::{GroupHome, Home, NamespaceHome};
use flotilla_topology::ids::LogId;
use parking_lot::Mutex;
use std::io;

/// A report, and the applied position at which it was read.
type LastReport<T> = Mutex<Option<((TabletId, LogId), T)>>;

/// The reports that a node asks each replica for several times a second.
#[derive(Default)]
pub(super) struct Reports {
    home: LastReport<Option<GroupHome>>,
    guard: LastReport<Option<GuardReport>>,
}

impl Group {
    /// Takes the home from a new map. A leader acts on it before any work that is queued later.
    pub fn set_home(&self, order: Option<&NamespaceHome>) {
        let mut known = self.home.lock();
        if known.as_ref() == order {
            return;
        }
        *known = order.cloned();
        if let Some(order) = order.cloned() {
            // If the queue is full, the leader's next maintenance finds it.
            let _ = self.submit(Work::Home { order });
        }
    }

    /// Commits a notice, if this replica leads.
    pub async fn notify(&self, request: NoticeRequest) -> Answer<()> {
        self.commit(|answer| Work::Notice { request, answer }).await
    }

    /// What this replica has applied about its home; `None` if it has none.
    pub fn home_report(&self) -> io::Result<Option<GroupHome>> {
        if !self.synced().is_on() {
            return Ok(None);
        }
        self.read_once(&self.reports.home, |view, applied| {
            home::report(view, &self.context, applied.log_id.index)
        })
    }

    /// Reads a report, unless nothing was applied since the last time.
    fn read_once<T: Clone>(
        &self,
        last: &LastReport<T>,
        read: impl FnOnce(&View<'_>, &AppliedState) -> io::Result<T>,
    ) -> io::Result<T> {
        let (mut last, applied) = (last.lock(), self.applied());
        let at = (applied.tablet, applied.log_id);
        if let Some((_, report)) = last.as_ref().filter(|(read_at, _)| *read_at == at) {
            return Ok(report.clone());
        }
        let report = self.with_view(|view| read(view, &applied))?;
        *last = Some((at, report.clone()));
        Ok(report)
    }

    /// Whether the group has all that clusters other than the home wrote before this assignment, if
    /// this replica leads. Once it has, every later read sees those writes, except for stale reads.
    pub async fn has_earlier_writes(&self, home: Home) -> io::Result<Answer<bool>> {
        if self.barrier().await.is_err() || self.is_staged() {
            return Ok(self.not_leader());
        }
        let has_all = self.incomplete()?.is_none()
            && self.with_view(|view| home::has_earlier_writes(view, &self.context, home))?;
        Ok(Answer::Done(has_all && self.barriers_include_rows().await))
    }

    /// What this replica has applied, as far as the voters need it; `None` if it has no home.
    pub fn guard_report(&self) -> io::Result<Option<GuardReport>> {
        self.read_once(&self.reports.guard, |view, applied| {
            guard::report(view, &self.context, applied.clock)
        })
    }

    /// Whether the group is an open home, or was one and no peer has confirmed its last entries.
    pub fn may_have_unconfirmed_writes(&self) -> io::Result<bool> {
        let own = self.context.origin.cluster;
        home::unconfirmed::may_exist(&View::new(&self.rows(), &mut Overlay::new()), own)
    }

    /// What this replica has lost and its peers have not sent again, if anything.
    pub fn incomplete(&self) -> io::Result<Option<Mark>> {
        let clock = self.applied().clock;
        incomplete::of_replica(&View::new(&self.rows(), &mut Overlay::new()), clock)
    }

    /// Since when the log may be shipped: since sync was enabled, or the data was last discarded.
    pub fn shippable(&self) -> io::Result<Synced> {
        let row = HomeRow::read(&View::new(&self.rows(), &mut Overlay::new()))?;
        let discarded_by = row.map(|row| row.discarded_by).filter(|stamp| !stamp.is_zero());
        Ok(discarded_by.map_or(self.synced(), Synced::Since))
    }
}
