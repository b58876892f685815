//! Sends the visible keys of a namespace to the groups of its target, in numbered batches.
//!
//! The batches depend only on the restored state and the target's slots. A resumed restore therefore
//! computes them again, and skips those that a group has.

use super::{Target, step};
use crate::cluster::Cluster;
use crate::error::{Error, Result, blocking};
use crate::progress::{Phase, Report};
use crate::replay::Replay;
use crate::visible::{self, WEIGHT_MAX};
use flotilla_eval::load::Piece;
use flotilla_group::messages::backup::Step;
use flotilla_topology::ids::GroupId;
use flotilla_topology::slot::{Slot, SlotRange};
use std::io;
use tokio::sync::mpsc;

/// Batches that are read ahead of the one being sent.
const BATCHES_AHEAD: usize = 2;

/// The index of a target group, and pieces for it.
type Batch = (usize, Vec<Piece>);

/// Returns the number of keys, and the number of batches of each group.
pub(super) async fn load(
    cluster: &Cluster,
    target: &Target,
    replay: &Replay,
    report: Report<'_>,
) -> Result<(u64, Vec<u64>)> {
    let (batches, mut received) = mpsc::channel(BATCHES_AHEAD);
    let sources: Vec<GroupId> = target.source.groups.iter().map(|it| it.group).collect();
    let slots: Vec<SlotRange> = target.groups.iter().map(|it| it.slots).collect();
    let (rows, at_ms) = (replay.clone(), target.progress.at_ms);
    let read = blocking(move || read(&rows, &sources, &slots, at_ms, &batches));
    let send = async move {
        let (mut keys, mut sent) = (0, vec![(0, 0); target.groups.len()]);
        while let Some((index, pieces)) = received.recv().await {
            let (state, (batch, checksum)) = (&target.groups[index], &mut sent[index]);
            keys += pieces.iter().filter(|piece| piece.end.is_some()).count() as u64;
            *batch += 1;
            *checksum = crc32c::crc32c_append(*checksum, &Step::encode_pieces(&pieces));
            let mut has = state.progress.unwrap_or_default();
            if *batch > has.batches {
                let (attempt, batch, checksum) = (target.progress.attempt, *batch, *checksum);
                let load = Step::Load { attempt, batch, checksum, pieces };
                has = step(cluster, state.group, load).await?.0.unwrap_or_default();
            }
            if has.batches == *batch && has.checksum != *checksum {
                return Err(Error::Refused("an earlier run has loaded other data".to_owned()));
            }
            report(Phase::Loading, keys, None);
        }
        Ok((keys, sent.into_iter().map(|(batches, _)| batches).collect::<Vec<u64>>()))
    };
    // A failed sender drops the receiver, which stops the reader.
    let (read, sent) = tokio::join!(read, send);
    let sent = sent?;
    read.map_err(|error| replay.failed(&error))?;
    Ok(sent)
}

fn read(
    replay: &Replay,
    sources: &[GroupId],
    targets: &[SlotRange],
    at_ms: u64,
    batches: &mpsc::Sender<Batch>,
) -> io::Result<()> {
    let send = |batch| batches.blocking_send(batch).map_err(|_| io::Error::other("stopped"));
    let (mut current, mut pieces, mut batch_weight) = (0, Vec::new(), 0);
    let mut add = |piece: Piece| -> io::Result<()> {
        let slot = Slot::of(&piece.key);
        let index = targets.partition_point(|slots| slots.last < slot).min(targets.len() - 1);
        let weight: usize = piece.items.iter().map(|item| visible::weight(&piece.key, item)).sum();
        if !pieces.is_empty() && (index != current || batch_weight + weight > WEIGHT_MAX) {
            send((current, std::mem::take(&mut pieces)))?;
            batch_weight = 0;
        }
        (current, batch_weight) = (index, batch_weight + weight);
        pieces.push(piece);
        Ok(())
    };
    sources.iter().try_for_each(|group| visible::keys(&replay.rows(*group), at_ms, &mut add))?;
    if pieces.is_empty() { Ok(()) } else { send((current, pieces)) }
}
