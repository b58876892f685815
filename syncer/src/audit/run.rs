//! The comparing side of an audit: runs one `Pass` after another for a group and a peer. All
//! waiting happens here.
//!
//! A long pass stores checkpoints in the group, and continues from the last one after a restart, a
//! move to another syncer or a failure. Below format level 4 there are none. The first pass starts
//! at a random slot and wraps around, so that even then restarts keep no slot from being compared.
//! Only a pass that has covered every slot counts as complete.
//!
//! A pass starts at most once per `audit_every`. Its requests use a low-priority stream, and a
//! sample takes about 35 bytes per non-empty cell. A difference is reported at once.
//!
//! A pass starts over if either cluster has a new incarnation. A checkpoint is written only right
//! after a sample, and does not delay parking. Peers, backups and exports do not receive it.

use super::pass::{Next, Pass, Request, SamplePair, SlotVerdict};
use super::progress::Progress;
use super::results::AuditResults;
use super::{Audits, serve};
use crate::link::dial::{Link, LinkStatus as Connection};
use crate::link::stream::Wire;
use crate::local::leaders::Leaders;
use crate::route::{Peer, Route};
use crate::wire::Message;
use crate::wire::audit::{AuditMessage, Part};
use flotilla_base::clock;
use flotilla_group::inspect::digest::SampleRequest;
use flotilla_group::messages::sync::SeedRequest;
use flotilla_group::sync::audit::AuditCheckpoint;
use flotilla_group::sync::home::notice::Notice;
use flotilla_net::transport::kinds;
use flotilla_topology::api::{LinkState, LinkStatus, Standing};
use flotilla_topology::features::Feature;
use flotilla_topology::ids::Origin;
use flotilla_topology::slot::{Slot, SlotRange};
use parking_lot::Mutex;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::time::{sleep, timeout};

/// An assignment's first pass starts at a random time within this, to spread out the groups.
const START_SPREAD: Duration = Duration::from_secs(10);
/// The deadline of a sample request.
const ANSWER_DEADLINE: Duration = Duration::from_secs(60);
/// The pause while the link cannot be audited, and after a failed request.
const HOLD_PAUSE: Duration = Duration::from_secs(1);
/// A pass is abandoned after this many consecutive failed requests.
const FAILURES_MAX: u32 = 30;
/// The pause after an abandoned pass. Also the interval at which differing slots are rechecked,
/// unless a whole pass is due sooner.
const AGAIN_PAUSE: Duration = Duration::from_secs(30);
/// A link that lags by more than this is not audited, because too many writes are in flight.
const LAG_SECONDS_MAX: f64 = 10.0;
/// How often a pass stores its progress, unless passes are due more often.
const CHECKPOINT_INTERVAL: Duration = Duration::from_secs(30);
/// The deadline of one request for the stored progress.
const CHECKPOINT_DEADLINE: Duration = Duration::from_secs(5);
/// How often the metrics are brought up to date.
const PUBLISH_INTERVAL: Duration = Duration::from_secs(1);

/// Compares one group with a peer's.
pub struct Audit {
    /// Group and peer.
    pub route: Route,
    pub peer: Peer,
    pub leaders: Leaders,
    /// The settings and limits that all audits share.
    pub audits: Audits,
    /// The link's current status.
    pub status: Arc<Mutex<LinkStatus>>,
    /// Receives the findings.
    pub results: AuditResults,
}

/// Compares until the peer is removed; dropping the future ends it.
pub async fn run(audit: Audit) {
    let guard = Guard { results: audit.results.clone(), route: audit.route.clone() };
    guard.results.begin(Instant::now());
    let mut record = audit.peer.record.clone();
    let gone = async move { while record.changed().await.is_ok() {} };
    let SlotRange { first, last } = audit.route.slots;
    let start = Slot(rand::random_range(first.0..=last.0));
    let passes = Passes { audit, wire: None, number: 0, start, has_marked: false };
    tokio::select! {
        () = passes.run() => {}
        () = guard.publish() => {}
        () = gone => {} // the peer was removed
    }
}

/// Publishes the audit's metrics, and clears its findings on drop.
struct Guard {
    results: AuditResults,
    route: Route,
}

impl Guard {
    async fn publish(&self) {
        loop {
            self.results.publish(&self.route.peer_name, self.route.group);
            sleep(PUBLISH_INTERVAL).await;
        }
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        self.results.end(&self.route.peer_name, self.route.group);
    }
}

struct Passes {
    audit: Audit,
    wire: Option<Wire>,
    /// Sequence number of the last request.
    number: u64,
    /// The first slot of the next whole pass.
    start: Slot,
    /// The group has been told of the present difference from its home.
    has_marked: bool,
}

impl Passes {
    async fn run(mut self) {
        let every = self.audit.audits.every;
        sleep(START_SPREAD.min(every).mul_f64(rand::random_range(0.0..1.0))).await;
        let (mut whole_at, mut may_resume) = (Instant::now(), true);
        loop {
            let now = Instant::now();
            if now < whole_at {
                self.pass(self.audit.results.different(), None).await;
            } else {
                may_resume = !self.whole_pass(may_resume).await;
                if !may_resume {
                    whole_at = now + every;
                }
            }
            self.wire = None; // a stream is opened for each pass
            let left = whole_at.saturating_duration_since(Instant::now());
            // Pause even if a pass is due, so that a failing one does not spin.
            sleep(if left.is_zero() { HOLD_PAUSE } else { left.min(AGAIN_PAUSE) }).await;
        }
    }

    /// Runs a pass over all slots, or the rest of a stored one. Returns whether it completed.
    async fn whole_pass(&mut self, may_resume: bool) -> bool {
        let mut progress = match self.begin(may_resume).await {
            Ok(progress) => progress,
            Err(reason) => {
                self.audit.results.waits(reason);
                return false;
            }
        };
        let (equal, left) = progress.counts();
        self.audit.results.pass_begins(equal, left);
        let slots = progress.left_from(self.start);
        let ended = self.pass(slots, Some(&mut progress)).await;
        if ended {
            self.audit.results.pass_ended(Instant::now());
            self.save(progress.end(clock::wall_ms())).await;
        }
        ended
    }

    /// The progress from which a whole pass starts. The error says why it cannot start yet.
    async fn begin(&self, may_resume: bool) -> Result<Progress, String> {
        self.fit()?;
        let Audit { route, leaders, .. } = &self.audit;
        let peer = Origin { cluster: route.peer, incarnation: self.link()?.incarnation };
        let mut stored = Vec::new();
        if may_resume && self.has_checkpoints() {
            let (group, kind) = (route.group, kinds::AUDIT_CHECKPOINTS);
            let request = SeedRequest { group }.encode();
            let asked = leaders.ask_until_answered::<Vec<AuditCheckpoint>>(
                group,
                kind,
                request,
                CHECKPOINT_DEADLINE,
            );
            let silent = |_| format!("no leader of group {group} answers");
            stored = timeout(ANSWER_DEADLINE, asked).await.map_err(silent)??;
        }
        Ok(Progress::resume((route.origin, peer), route.slots, &stored, clock::wall_ms()))
    }

    fn has_checkpoints(&self) -> bool {
        self.audit.leaders.map().is_some_and(|map| map.allows(Feature::AuditCheckpoints))
    }

    /// Tries to store a checkpoint. After a failure, the next syncer uses an earlier one.
    async fn save(&self, checkpoint: Option<AuditCheckpoint>) {
        let Some(checkpoint) = checkpoint.filter(|_| self.has_checkpoints()) else { return };
        let Audit { route, leaders, .. } = &self.audit;
        leaders.notify(route.group, route.origin.incarnation, Notice::Audit(checkpoint)).await;
    }

    /// Compares `slots`, and returns whether it decided them all. Only a whole pass has `progress`.
    async fn pass(&mut self, slots: Vec<SlotRange>, mut progress: Option<&mut Progress>) -> bool {
        let route = &self.audit.route;
        let clusters = (route.origin.cluster, route.peer);
        let mut pass = Pass::new(clusters, slots, rand::random(), Instant::now());
        let save_interval = CHECKPOINT_INTERVAL.min(self.audit.audits.every);
        let (mut failures, mut saved_at) = (0, Instant::now());
        loop {
            let request = match pass.next(Instant::now()) {
                Next::Ask(request) => request,
                Next::Wait(at) => {
                    tokio::time::sleep_until(at.into()).await;
                    continue;
                }
                Next::Done => break,
            };
            if let Some(slot) = pass.position().filter(|_| progress.is_some()) {
                // If this slot makes the pass fail, it comes last in the next one.
                self.start = Slot(slot.0 + 1);
            }
            if let Err(reason) = self.fit() {
                self.audit.results.waits(reason);
                self.wire = None;
                sleep(HOLD_PAUSE).await;
                continue;
            }
            match self.ask(&request).await {
                Ok((pair, took)) => {
                    failures = 0;
                    let now = Instant::now();
                    match pass.answered(&request, &pair, took, now) {
                        Ok(decided) => {
                            self.report(&decided);
                            self.mark_standby().await;
                            let Some(progress) = &mut progress else { continue };
                            progress.decided(&decided);
                            if now >= saved_at + save_interval {
                                saved_at = now;
                                self.save(progress.checkpoint(clock::wall_ms())).await;
                            }
                        }
                        Err(reason) => {
                            self.audit.results.waits(reason);
                            sleep(AGAIN_PAUSE).await;
                            return false;
                        }
                    }
                }
                Err(reason) => {
                    self.audit.results.waits(reason);
                    self.wire = None;
                    pass.failed();
                    failures += 1;
                    if failures == FAILURES_MAX {
                        return false;
                    }
                    sleep(HOLD_PAUSE).await;
                }
            }
        }
        true
    }

    /// Marks the group as incomplete if the peer from which it differs is its home. It does so
    /// once until all slots are equal again, since no full sync removes what only a standby has.
    async fn mark_standby(&mut self) {
        let differs = self.audit.results.status().is_some_and(|it| it.different_slots > 0);
        self.has_marked &= differs;
        if !differs || self.has_marked {
            return;
        }
        let Audit { route, leaders, .. } = &self.audit;
        let map = leaders.map().filter(|map| map.level.has(Feature::IncompleteCopies));
        let home = map.and_then(|map| Some(map.home_named(&route.namespace)?.home.cluster));
        if home == Some(route.peer) {
            self.has_marked =
                leaders.notify(route.group, route.origin.incarnation, Notice::Differs).await;
        }
    }

    fn report(&self, decided: &[(Slot, SlotVerdict)]) {
        let route = &self.audit.route;
        metrics::counter!("flotilla_link_audited_slots_total", "peer" => route.peer_name.clone())
            .increment(decided.len() as u64);
        let new = self.audit.results.decided(decided);
        // The status for PD has just changed, and the metrics must agree with it.
        self.audit.results.publish(&route.peer_name, route.group);
        if let Some(first) = new.first() {
            let (group, peer, slots) = (route.group, &route.peer_name, new.len());
            tracing::error!(
                %group, %peer, slots, %first,
                "audit found slots that differ from the peer's"
            );
        }
    }

    /// Checks that the link's state allows a meaningful comparison.
    fn fit(&self) -> Result<(), String> {
        if self.audit.peer.record.borrow().standing == Standing::Returning {
            return Err("the peer is returning".to_owned());
        }
        let status = self.audit.status.lock();
        match status.state {
            LinkState::Live | LinkState::CatchingUp if status.lag_seconds > LAG_SECONDS_MAX => {
                Err(format!("the link is {:.0} s behind", status.lag_seconds))
            }
            LinkState::Live | LinkState::CatchingUp => Ok(()),
            state => Err(format!("the link is {}", state.word())),
        }
    }

    /// Samples both sides. The error is a one-line reason.
    async fn ask(&mut self, request: &Request) -> Result<(SamplePair, Duration), String> {
        let Audit { audits, leaders, route, .. } = &self.audit;
        let _permit = super::permit(&audits.asked, leaders, route.group).await;
        let (began, at_ms, cells) = (Instant::now(), clock::wall_ms(), request.cells);
        self.number += 1;
        let number = self.number;
        if self.wire.is_none() {
            self.wire = Some(self.open().await?);
        }
        let Some(wire) = &mut self.wire else { return Err("no audit stream is open".to_owned()) };
        wire.send(Message::Audit(AuditMessage::AskSample { number, at_ms, cells }));
        let (group, slots) = (self.audit.route.group, self.audit.route.slots);
        let ours = serve::sample(&self.audit.leaders, SampleRequest { group, at_ms, cells });
        let both = futures::future::try_join(ours, receive_sample(wire, number));
        let silent = |_| format!("no answer within {ANSWER_DEADLINE:?}");
        let (sample, theirs) = timeout(ANSWER_DEADLINE, both).await.map_err(silent)??;
        let ours = vec![Part { slots, sample }];
        Ok((SamplePair { at_ms, ours, theirs }, began.elapsed()))
    }

    fn link(&self) -> Result<Arc<Link>, String> {
        match &*self.audit.peer.link.borrow() {
            Connection::Up(link) => Ok(Arc::clone(link)),
            Connection::Down(reason) => Err(reason.clone()),
        }
    }

    async fn open(&self) -> Result<Wire, String> {
        let link = self.link()?;
        let opened = timeout(ANSWER_DEADLINE, link.connection.open_bi()).await;
        let opened = opened.map_err(|_| "the peer accepts no more streams".to_owned())?;
        let (send, receive) = opened.map_err(|error| error.to_string())?;
        let wire = Wire::start(send, receive, |_| {});
        let namespace = self.audit.route.namespace.clone();
        wire.send(Message::Audit(AuditMessage::Open { namespace }));
        Ok(wire)
    }
}

/// Waits for the reply to request number `asked`.
async fn receive_sample(wire: &mut Wire, asked: u64) -> Result<Vec<Part>, String> {
    match wire.next().await.map_err(|error| error.to_string())? {
        Message::Audit(AuditMessage::Sample { number, parts }) if number == asked => Ok(parts),
        Message::Audit(AuditMessage::NotNow { number, reason }) if number == asked => Err(reason),
        Message::Refused { reason } => Err(reason),
        other => Err(format!("unexpected reply on an audit stream: {other:?}")),
    }
}
