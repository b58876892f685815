//! A replica's part in safe times, `WAITDC` and tokens: it issues marks, and reports what it has of
//! other clusters' writes (see `sync::receipts`).
//!
//! If there was a write since the last request for a mark, the leader commits an entry that is
//! shipped at once, with the history's id. From format level 6 every write is shipped at once, so
//! one such entry a second is enough.

use crate::leader::Work;
use crate::messages::marks::{Arrival, ArrivalRequest, POLL_MAX};
use crate::messages::sync::Answer;
use crate::messages::token::WriteMark;
use crate::proposer::EntryOutcome;
use crate::replica::Group;
use crate::sync::{incarnation, receipts, rollback_detection};
use flotilla_base::clock;
use flotilla_model::view::{Overlay, View};
use flotilla_topology::api::GroupSafeTime;
use flotilla_topology::features::Feature;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::time::Duration;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout_at};

/// From format level 6, the least time between two announcements.
const ANNOUNCE_INTERVAL: Duration = Duration::from_secs(1);
/// A poll pauses for this fraction of its age after each check, so that thousands of polls do not
/// each read a row for every entry of a busy group.
const PAUSE_DIVISOR: u32 = 16;
/// A shorter pause is skipped, because the timer would round it up to this.
const PAUSE_MIN: Duration = Duration::from_millis(1);
/// A poll that waits looks for fences and successors only at this age. Those scans flush the
/// write-behind buffer, and the writes of a forwarded command arrive sooner.
const SCAN_AFTER: Duration = Duration::from_millis(20);
/// How long a poll of a group that a split has closed lasts. The next may go to another group.
const SPLIT_PAUSE: Duration = Duration::from_millis(20);

impl Group {
    pub(super) fn with_view<T>(
        &self,
        read: impl FnOnce(&View<'_>) -> io::Result<T>,
    ) -> io::Result<T> {
        read(&View::new(&self.rows(), &mut Overlay::new()))
    }

    /// A mark that covers every write acknowledged so far, if this replica leads.
    pub async fn mark(&self) -> io::Result<Answer<WriteMark>> {
        if self.barrier().await.is_err() || self.is_staged() || !self.synced().is_on() {
            return Ok(self.not_leader());
        }
        let written = self.applied().own.hlc;
        // The last write may be one that ships nothing, and peers may not know the history's id.
        let ships_writes = self.policy.get().level.has(Feature::ForwardFrames);
        let is_announced = self.announced.lock().is_some_and(|(announced, at)| {
            announced >= written || (ships_writes && at.elapsed() < ANNOUNCE_INTERVAL)
        });
        if !is_announced {
            if !self.commit_announcement().await {
                return Ok(self.not_leader());
            }
            let mut announced = self.announced.lock();
            *announced = (*announced).max(Some((written, Instant::now())));
        }
        let history = self.with_view(rollback_detection::current_id)?;
        let (group, slots) = (self.context.group, self.context.slots);
        Ok(Answer::Done(WriteMark { group, slots, history, written }))
    }

    async fn commit_announcement(&self) -> bool {
        let (answer, verdict) = oneshot::channel();
        let is_sent = self.work.send(Work::Announce { answer }.into()).await.is_ok();
        is_sent && matches!(verdict.await, Ok(EntryOutcome::Applied(_)))
    }

    /// Gives the peers something to confirm, so that a group without writes notices their loss.
    pub async fn probe_peers(&self) {
        // The first entry advances the clock, and the second ships a watermark beyond it.
        let is_advanced = self.commit_announcement().await;
        let clock = self.applied().clock;
        if is_advanced && self.commit_announcement().await {
            self.lease.update(|it| it.probed = it.probed.max(Some(clock)));
        }
    }

    /// Whether the group still needs a peer's state before it sends anything in this incarnation.
    pub fn is_rejoining(&self) -> io::Result<bool> {
        self.with_view(|view| Ok(!incarnation::has_rejoined(view)?))
    }

    /// Whether this replica has the writes of a mark. Once it has, every later read sees them,
    /// except for stale reads of other replicas.
    pub async fn arrival(&self, request: &ArrivalRequest) -> io::Result<Arrival> {
        let (began, mut applied) = (Instant::now(), self.applied.clone());
        let is_own = request.origin.cluster == self.context.origin.cluster;
        let may_be_of_child = is_own && request.mark.group > self.context.group;
        if self.split_gate().hides_arrival(may_be_of_child) {
            if request.wait {
                sleep(SPLIT_PAUSE).await;
            }
            return Ok(Arrival::Pending);
        }
        let mut scan_at = Some(if request.wait { began + SCAN_AFTER } else { began });
        loop {
            let clocks = {
                let applied = applied.borrow_and_update();
                (applied.own.hlc, applied.clock)
            };
            let scans = scan_at.take_if(|at| *at <= Instant::now()).is_some();
            let context = &self.context;
            match self.with_view(|view| receipts::answer(view, context, clocks, request, scans))? {
                Arrival::Pending if request.wait => {}
                Arrival::Arrived if !is_own => {
                    let is_included = self.barriers_include_rows().await;
                    return Ok(if is_included { Arrival::Arrived } else { Arrival::Pending });
                }
                answer => return Ok(answer),
            }
            let changed = async {
                let pause = began.elapsed() / PAUSE_DIVISOR;
                if pause >= PAUSE_MIN {
                    sleep(pause).await;
                }
                applied.changed().await
            };
            match timeout_at(scan_at.unwrap_or(began + POLL_MAX), changed).await {
                Ok(Ok(())) => {}
                Err(_) if scan_at.is_some() => {}
                _ => return Ok(Arrival::Pending),
            }
        }
    }

    /// Waits until read barriers include the entries of all rows read so far, which are visible a
    /// moment earlier. False if that takes too long.
    pub(super) async fn barriers_include_rows(&self) -> bool {
        self.wait_applied(self.raft.last_index()).await.is_ok()
    }

    /// The safe times with every cluster for which one is known, from applied state.
    pub fn safe_times(&self) -> io::Result<Vec<GroupSafeTime>> {
        let received = self.with_view(|view| receipts::safe_times(view, &self.context))?;
        let (own, now_ms) = (self.context.origin.cluster, clock::wall_ms());
        let mut delivered = BTreeMap::new();
        for floor in self.link_floors()? {
            let ms = floor.delivered(own).ms().min(now_ms);
            let ms = ms.checked_sub(receipts::margin_ms(&self.context));
            delivered.extend(ms.map(|ms| (floor.peer, ms)));
        }
        let peers: BTreeSet<_> = received.keys().chain(delivered.keys()).copied().collect();
        let time = |peer| GroupSafeTime {
            group: self.context.group,
            peer,
            received_ms: received.get(&peer).copied(),
            delivered_ms: delivered.get(&peer).copied(),
        };
        Ok(peers.into_iter().map(time).collect())
    }
}
