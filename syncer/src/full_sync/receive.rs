//! The receiving side of a full sync: forwards each step to the leaders of the local groups that
//! own the slots, and replies once they have committed it.

use crate::inbound::{COMMIT_BYTES_PER_SECOND, admit, owners_changed};
use crate::link::LinkError;
use crate::link::accept::OpenedFullSync;
use crate::link::stream::Wire;
use crate::local::leaders::{Leaders, MapWatch};
use crate::local::mesh::Mesh;
use crate::local::{Failure, RETRY_FIRST, RETRY_LAST};
use crate::wire::Message;
use crate::wire::full_sync::FullSyncMessage;
use bytes::Bytes;
use flotilla_base::backoff::Backoff;
use flotilla_base::codec::WireValue;
use flotilla_group::sync::full::changes::{Basis, ChangesAnswer, ChangesRequest, Page, Query};
use flotilla_group::sync::full::compare::{Different, RangeDigest, RangeKeys, Wanted};
use flotilla_group::sync::full::export_request::{SourceAnswer, SourceRequest};
use flotilla_group::sync::full::import_request::{
    ImportResult, StateRequest, StateStep, SyncSnapshotMeta,
};
use flotilla_model::full_state::{RangeRows, RowRange};
use flotilla_net::transport::{Class, kinds};
use flotilla_topology::features::Feature;
use flotilla_topology::ids::{GroupId, Origin};
use flotilla_topology::refusal::RefusalKind;
use flotilla_topology::slot::SlotRange;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};
use tokio::time::sleep;

/// The deadline of one step at a leader: a commit, or the comparison of a slot range.
const STEP_DEADLINE: Duration = Duration::from_secs(10);
/// The full sync is aborted if no leader accepts a step for this long. The sender then restarts it.
const STEP_RETRY_MAX: Duration = Duration::from_secs(30);
/// The shortest and the longest retry pause of a chunk that is parked (held for clock skew). Each
/// pause is reported to the sender, and the clock may be corrected meanwhile.
const PARKED_WAIT_MS: (u64, u64) = (100, 1000);

/// Serves a full sync until it ends.
pub async fn run(opened: OpenedFullSync, leaders: Leaders, map: MapWatch, mesh: Mesh) {
    let OpenedFullSync { origin, from, namespace, id, cut, shape, wire } = opened;
    let (group, slots) = (cut.group, cut.slots);
    let found = admit(&map, &leaders, &mesh, (&namespace, slots, shape), (origin, group)).await;
    let found = found.and_then(|found| match cut.origin == origin {
        true => Ok(found),
        false => Err(format!("a snapshot of {} arrived on the link from {origin}", cut.origin)),
    });
    let targets = match found {
        Ok(targets) => targets,
        Err(reason) => {
            tracing::info!(%from, source = %group, %reason, "refused an incoming full sync");
            return wire.close_with(Message::Refused { reason });
        }
    };
    tracing::info!(%from, source = %group, at = %cut.position, "incoming full sync started");
    let (rejoining, admitted) = (false, targets.clone());
    let mut receiving = Receiving { origin, group, slots, id, targets, leaders, wire, rejoining };
    let ended = tokio::select! {
        ended = receiving.serve(cut) => ended,
        () = owners_changed(&map, &namespace, slots, &admitted) => {
            let later = RefusalKind::Busy.marker();
            Err(ReceiveError::Refused(format!("the receiving groups have changed: {later}")))
        }
    };
    match ended {
        Ok(()) => {
            tracing::info!(%from, source = %group, "incoming full sync finished");
            receiving.wire.close_with(Message::FullSync(FullSyncMessage::Closed));
        }
        Err(ReceiveError::Lost(error)) => {
            tracing::warn!(%from, source = %group, %error, "incoming full sync interrupted")
        }
        Err(ReceiveError::Refused(reason)) => {
            tracing::warn!(%from, source = %group, %reason, "incoming full sync aborted");
            receiving.wire.close_with(Message::Refused { reason });
        }
    }
}

enum ReceiveError {
    Lost(LinkError),
    Refused(String),
}

struct Receiving {
    origin: Origin,
    group: GroupId,
    slots: SlotRange,
    id: u64,
    targets: Vec<(GroupId, SlotRange)>,
    leaders: Leaders,
    wire: Wire,
    /// A target is rejoining after a fence.
    rejoining: bool,
}

impl Receiving {
    fn send(&self, message: FullSyncMessage) {
        self.wire.send(Message::FullSync(message));
    }

    async fn serve(&mut self, cut: SyncSnapshotMeta) -> Result<(), ReceiveError> {
        for (target, _) in self.targets.clone() {
            match self.step(target, StateStep::Open(cut.clone())).await? {
                ImportResult::Older { cursor } => {
                    self.send(FullSyncMessage::Older { cursor });
                    return Err(ReceiveError::Refused(format!(
                        "a receiving group is already at {cursor}"
                    )));
                }
                verdict => self.rejoining |= verdict == ImportResult::Covers,
            }
        }
        self.send(FullSyncMessage::Opened { rejoining: self.rejoining });
        loop {
            match self.wire.next().await.map_err(ReceiveError::Lost)? {
                Message::FullSync(FullSyncMessage::AskBases) => {
                    let bases = self.bases().await?;
                    self.send(FullSyncMessage::Bases(bases));
                }
                Message::FullSync(FullSyncMessage::AskPage(query)) => {
                    let page = self.page(query).await?;
                    self.send(FullSyncMessage::Page(page));
                }
                Message::FullSync(FullSyncMessage::States(states)) => {
                    let different = self.different(states).await?;
                    self.send(FullSyncMessage::Different(different));
                }
                Message::FullSync(FullSyncMessage::Keys(keys)) => {
                    let wanted = self.wanted(keys).await?;
                    self.send(FullSyncMessage::Wanted(wanted));
                }
                Message::FullSync(FullSyncMessage::Rows(rows)) => {
                    self.rows(rows, self.rejoining).await?;
                    self.send(FullSyncMessage::Merged);
                }
                Message::FullSync(FullSyncMessage::KeyRows(rows)) => {
                    self.rows(rows, false).await?;
                    self.send(FullSyncMessage::Merged);
                }
                Message::FullSync(FullSyncMessage::Close) => {
                    let (origin, group) = (self.origin, self.group);
                    for (target, _) in self.targets.clone() {
                        self.step(target, StateStep::Close { origin, group }).await?;
                    }
                    return Ok(());
                }
                _ => {
                    return Err(ReceiveError::Refused(
                        "unexpected message during a full sync".into(),
                    ));
                }
            }
        }
    }

    /// Partitions items by the local group that owns their slot.
    fn by_owner<T>(
        &self,
        all: Vec<T>,
        stretch: impl Fn(&T) -> &RowRange,
    ) -> Result<BTreeMap<GroupId, Vec<T>>, ReceiveError> {
        let mut parted: BTreeMap<GroupId, Vec<T>> = BTreeMap::new();
        for one in all {
            let slot = stretch(&one).slot;
            let owner = self.targets.iter().find(|(_, slots)| slots.contains(slot));
            let Some((owner, _)) = owner.filter(|_| self.slots.contains(slot)) else {
                return Err(ReceiveError::Refused(format!(
                    "slot {slot} is not part of this full sync"
                )));
            };
            parted.entry(*owner).or_default().push(one);
        }
        Ok(parted)
    }

    /// Commits the rows in one entry per group. The `whole` ranges of a rejoin may need several.
    async fn rows(&mut self, rows: Vec<RangeRows>, whole: bool) -> Result<(), ReceiveError> {
        for (target, rows) in self.by_owner(rows, |one| &one.stretch)? {
            let count = rows.iter().map(|one| one.effects.len() as u64).sum();
            metrics::counter!("flotilla_merge_received_rows_total").increment(count);
            let (origin, group) = (self.origin, self.group);
            if whole {
                self.rejoin_rows(target, rows).await?;
            } else if count > 0 {
                let effects = rows.into_iter().flat_map(|one| one.effects).collect();
                self.step(target, StateStep::Chunk { origin, group, effects }).await?;
            }
        }
        Ok(())
    }

    async fn rejoin_rows(
        &mut self,
        target: GroupId,
        mut rows: Vec<RangeRows>,
    ) -> Result<(), ReceiveError> {
        let (origin, group) = (self.origin, self.group);
        loop {
            let step = StateStep::Cover { origin, group, rows: rows.clone() };
            match self.step(target, step).await? {
                ImportResult::More { done, from } if done < rows.len() => {
                    rows.drain(..done);
                    rows[0].stretch.from = Some(from);
                }
                _ => return Ok(()),
            }
        }
    }

    /// Has a leader commit a step. Steps are idempotent, so the request is retried until a leader
    /// answers.
    async fn step(
        &mut self,
        target: GroupId,
        step: StateStep,
    ) -> Result<ImportResult, ReceiveError> {
        let payload = StateRequest { target, id: self.id, step }.encode();
        let slow = Duration::from_secs((payload.len() / COMMIT_BYTES_PER_SECOND) as u64);
        let (mut began, mut backoff) = (Instant::now(), Backoff::new(RETRY_FIRST, RETRY_LAST));
        loop {
            let asked = self.leaders.ask::<ImportResult>(
                target,
                Class::Forward,
                kinds::MERGE_STEP,
                payload.clone(),
                STEP_DEADLINE + slow,
            );
            let wait = match asked.await {
                Ok(ImportResult::NotOpen) => {
                    return Err(ReceiveError::Refused(
                        "another full sync of this group has started".into(),
                    ));
                }
                Ok(ImportResult::Parked { ahead_ms }) => {
                    began = Instant::now();
                    self.send(FullSyncMessage::Parked { ahead_ms });
                    Duration::from_millis(ahead_ms.clamp(PARKED_WAIT_MS.0, PARKED_WAIT_MS.1))
                }
                Ok(verdict) => return Ok(verdict),
                Err(Failure::Refused(reason)) => return Err(ReceiveError::Refused(reason)),
                Err(Failure::Again) if began.elapsed() > STEP_RETRY_MAX => {
                    let what = format!("no leader of group {target} for {STEP_RETRY_MAX:?}");
                    return Err(ReceiveError::Refused(what));
                }
                Err(Failure::Again) => backoff.next_pause(),
            };
            sleep(wait).await;
        }
    }

    async fn compare(
        &self,
        target: GroupId,
        request: SourceRequest,
    ) -> Result<SourceAnswer, ReceiveError> {
        self.read(target, kinds::FULL_STATE, request.encode()).await
    }

    async fn read<T: WireValue>(
        &self,
        target: GroupId,
        kind: u16,
        payload: Bytes,
    ) -> Result<T, ReceiveError> {
        let asked = self.leaders.ask_until_answered(target, kind, payload, STEP_DEADLINE);
        match tokio::time::timeout(STEP_RETRY_MAX, asked).await {
            Ok(answer) => answer.map_err(ReceiveError::Refused),
            Err(_) => Err(ReceiveError::Refused(format!("group {target} does not answer"))),
        }
    }

    async fn bases(&self) -> Result<Vec<Basis>, ReceiveError> {
        let mut bases = Vec::new();
        if self.leaders.map().is_none_or(|map| !map.level.has(Feature::ChangedKeys)) {
            return Ok(bases);
        }
        for &(group, _) in &self.targets {
            let request = ChangesRequest::Basis { group, cut: None };
            match self.read(group, kinds::CHANGES, request.encode()).await? {
                ChangesAnswer::Basis(Some(basis)) => bases.push(basis),
                ChangesAnswer::Basis(None) => return Ok(Vec::new()),
                other => return Err(unexpected(other)),
            }
        }
        Ok(bases)
    }

    async fn page(&self, query: Query) -> Result<Option<Page>, ReceiveError> {
        let group = query.group;
        if !self.targets.iter().any(|(target, _)| *target == group) {
            let reason = format!("group {group} is not part of this full sync");
            return Err(ReceiveError::Refused(reason));
        }
        let request = ChangesRequest::Page { query, cut: None };
        match self.read(group, kinds::CHANGES, request.encode()).await? {
            ChangesAnswer::Page(page) => Ok(page),
            other => Err(unexpected(other)),
        }
    }

    async fn different(&self, states: Vec<RangeDigest>) -> Result<Vec<Different>, ReceiveError> {
        let mut different = Vec::new();
        let numbered = states.into_iter().enumerate().collect();
        for (group, numbered) in self.by_owner(numbered, |(_, state)| &state.stretch)? {
            let (places, states): (Vec<usize>, Vec<_>) = numbered.into_iter().unzip();
            match self.compare(group, SourceRequest::CompareStates { group, states }).await? {
                SourceAnswer::Different(some) => {
                    let renumber =
                        |one: Different| Some(Different { at: *places.get(one.at)?, ..one });
                    different.extend(some.into_iter().filter_map(renumber));
                }
                other => return Err(unexpected(other)),
            }
        }
        Ok(different)
    }

    async fn wanted(&self, keys: Vec<RangeKeys>) -> Result<Vec<Wanted>, ReceiveError> {
        let mut wanted = Vec::new();
        for (group, keys) in self.by_owner(keys, |one| &one.stretch)? {
            match self.compare(group, SourceRequest::CompareKeys { group, keys }).await? {
                SourceAnswer::Wanted(some) => wanted.extend(some),
                other => return Err(unexpected(other)),
            }
        }
        Ok(wanted)
    }
}

fn unexpected(answer: impl std::fmt::Debug) -> ReceiveError {
    ReceiveError::Refused(super::unexpected(answer))
}
