//! Receives the snapshots of one group: one at a time, in one task, in arrival order.
//!
//! Messages of any transfer but the current one get the response "lost". A `Begin` of another
//! transfer discards what was received so far, since only a leader starts a transfer, and only
//! after abandoning its previous one. A duplicate chunk is acknowledged without being written
//! again.

use super::refused;
use super::space::SpaceGuard;
use crate::adapter::{Machine, SnapshotData};
use crate::config::{C, Vote};
use crate::convert;
use crate::machine::{SnapshotReceiver, SnapshotSink};
use crate::types::Applied;
use crate::wire::{IDLE_MAX, SnapshotAnswer, SnapshotPart};
use bytes::Bytes;
use flotilla_base::ballast::{is_disk_full, is_full};
use flotilla_base::log_repeated;
use flotilla_net::transport::ReplyTo;
use openraft::storage::Snapshot;
use std::io;
use std::sync::Arc;
use tokio::sync::mpsc;

/// Limit on queued snapshot messages: more than a sender's window.
pub(crate) const PARTS_WAITING_MAX: usize = 16;

type Raft = openraft::Raft<C, Machine>;

/// A snapshot message and the handle for its response.
pub(crate) type Part = (SnapshotPart, ReplyTo);

struct Incoming {
    transfer: u64,
    applied: Applied,
    sink: Box<dyn SnapshotSink>,
    next: u64,
}

struct Receiver {
    raft: Raft,
    target: Arc<dyn SnapshotReceiver>,
    incoming: Option<Incoming>,
    /// The last completed transfer, in case its response was lost.
    done: Option<(u64, Vote)>,
}

/// The receiving task's main loop.
pub(crate) async fn run(
    raft: Raft,
    target: Arc<dyn SnapshotReceiver>,
    space: Arc<SpaceGuard>,
    mut parts: mpsc::Receiver<Part>,
) {
    let mut receiver = Receiver { raft, target, incoming: None, done: None };
    loop {
        let part = match receiver.incoming {
            None => parts.recv().await,
            Some(_) => match tokio::time::timeout(IDLE_MAX, parts.recv()).await {
                Ok(part) => part,
                Err(_) => {
                    tracing::warn!("dropped a stalled snapshot transfer");
                    receiver.incoming = None;
                    continue;
                }
            },
        };
        let Some((part, reply)) = part else { return };
        // The end of a snapshot frees the state that it replaces.
        if !matches!(part, SnapshotPart::End { .. })
            && let Err(no_room) = space.admit_snapshot()
        {
            receiver.incoming = None;
            reply.send(Err(no_room));
            continue;
        }
        match receiver.take(part).await {
            Ok(answer) => reply.send(Ok(answer.encode())),
            Err(error) if is_full(&error) || is_disk_full(&error.to_string()) => {
                log_repeated!(warn, %error, "a snapshot does not fit on the disk");
                receiver.incoming = None;
                reply.send(Err(space.snapshot_outgrew_disk()));
            }
            Err(error) => {
                tracing::error!(%error, "receiving a snapshot failed");
                receiver.incoming = None;
                reply.send(Err(refused(error)));
            }
        }
    }
}

impl Receiver {
    async fn take(&mut self, part: SnapshotPart) -> io::Result<SnapshotAnswer> {
        let transfer = part.transfer();
        match part {
            SnapshotPart::Begin { vote, applied, .. } => self.begin(transfer, vote, applied).await,
            SnapshotPart::Chunk { seq, bytes, .. } => self.chunk(transfer, seq, bytes).await,
            SnapshotPart::End { vote, chunks, .. } => self.end(transfer, vote, chunks).await,
        }
    }

    fn next(&self, incoming: &Incoming) -> SnapshotAnswer {
        SnapshotAnswer::Next { seq: incoming.next, wants_data: self.target.wants_data() }
    }

    async fn begin(
        &mut self,
        transfer: u64,
        vote: Vote,
        applied: Applied,
    ) -> io::Result<SnapshotAnswer> {
        if let Some((done, vote)) = self.done
            && done == transfer
        {
            return Ok(SnapshotAnswer::Done(vote));
        }
        // A deposed leader learns of the newer vote before it sends gigabytes.
        let newer = self
            .raft
            .with_raft_state(move |state| {
                let ours: Vote = *state.vote_ref();
                (ours > vote).then_some(ours)
            })
            .await
            .map_err(io::Error::other)?;
        if let Some(ours) = newer {
            return Ok(SnapshotAnswer::Done(ours));
        }
        if let Some(incoming) = &self.incoming
            && incoming.transfer == transfer
        {
            return Ok(self.next(incoming));
        }
        self.incoming = None;
        let target = self.target.clone();
        let (sink, applied) = blocking(move || Ok((target.open(&applied)?, applied))).await?;
        tracing::info!(at = %applied.log_id, from = vote.leader_id.voted_for, "receiving a snapshot");
        let incoming = Incoming { transfer, applied, sink, next: 0 };
        let answer = self.next(&incoming);
        self.incoming = Some(incoming);
        Ok(answer)
    }

    async fn chunk(&mut self, transfer: u64, seq: u64, bytes: Bytes) -> io::Result<SnapshotAnswer> {
        let Some(mut incoming) = self.incoming.take_if(|it| it.transfer == transfer) else {
            return Ok(SnapshotAnswer::Lost);
        };
        if seq == incoming.next {
            metrics::counter!("flotilla_raft_snapshot_received_bytes_total")
                .increment(bytes.len() as u64);
            let mut sink = incoming.sink;
            incoming.sink = blocking(move || {
                sink.write_chunk(bytes)?;
                Ok(sink)
            })
            .await?;
            incoming.next += 1;
        }
        let answer = self.next(&incoming);
        self.incoming = Some(incoming);
        Ok(answer)
    }

    async fn end(&mut self, transfer: u64, vote: Vote, chunks: u64) -> io::Result<SnapshotAnswer> {
        let complete = |it: &Incoming| it.next == chunks || !self.target.wants_data();
        let Some(incoming) = self.incoming.take_if(|it| it.transfer == transfer) else {
            return Ok(match self.done {
                Some((done, vote)) if done == transfer => SnapshotAnswer::Done(vote),
                _ => SnapshotAnswer::Lost,
            });
        };
        if !complete(&incoming) {
            let answer = self.next(&incoming);
            self.incoming = Some(incoming);
            return Ok(answer);
        }
        let meta = convert::snapshot_meta(&incoming.applied)?;
        let snapshot = Snapshot { meta, snapshot: SnapshotData::Received(incoming.sink) };
        let response =
            self.raft.install_full_snapshot(vote, snapshot).await.map_err(io::Error::other)?;
        tracing::info!(at = %incoming.applied.log_id, chunks, "snapshot installed");
        self.done = Some((transfer, response.vote));
        Ok(SnapshotAnswer::Done(response.vote))
    }
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    tokio::task::spawn_blocking(work).await.map_err(io::Error::other)?
}
