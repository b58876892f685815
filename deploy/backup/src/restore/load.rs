//! Sends the visible keys of a namespace to the groups of its target, in numbered batches.
//!
//! The batches depend only on the restored state and the target's slots. A resumed restore therefore
//! computes them again, and skips those that a group has.

use super::{Target, step};
use crate::cluster::Cluster;
use crate::error::{Error, Result, blocking};
use crate::manifest::Namespace;
use crate::progress::{Phase, Report};
use crate::replay::Replay;
use crate::visible::{self, WEIGHT_MAX};
use flotilla_eval::load::Piece;
use flotilla_group::messages::backup::Step;
use flotilla_topology::routing::Routing;
use flotilla_topology::slot::SlotRange;
use std::collections::BTreeMap;
use std::io;
use tokio::sync::mpsc;

/// Batches that are read ahead of the one being sent.
const BATCHES_AHEAD: usize = 2;
/// Batches that are filled at once, each for another group.
const OPEN_BATCHES_MAX: usize = 128;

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
    let (source, routing) = (target.source.clone(), target.routing);
    let slots: Vec<SlotRange> = target.groups.iter().map(|it| it.slots).collect();
    let (rows, at_ms) = (replay.clone(), target.progress.at_ms);
    let read = blocking(move || read(&rows, &source, (&slots, routing), at_ms, &batches));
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
    source: &Namespace,
    (targets, routing): (&[SlotRange], Routing),
    at_ms: u64,
    batches: &mpsc::Sender<Batch>,
) -> io::Result<()> {
    let send = |batch| batches.blocking_send(batch).map_err(|_| io::Error::other("stopped"));
    // Under the source's routing, keys arrive group by group. Under another they alternate.
    let open_max = if routing == source.routing { 1 } else { OPEN_BATCHES_MAX };
    let mut open: BTreeMap<usize, (Vec<Piece>, usize)> = BTreeMap::new();
    let mut add = |piece: Piece| -> io::Result<()> {
        let slot = routing.slot(&piece.key);
        let index = targets.partition_point(|slots| slots.last < slot).min(targets.len() - 1);
        let weight: usize = piece.items.iter().map(|item| visible::weight(&piece.key, item)).sum();
        let closes = match open.get(&index) {
            Some((_, held)) => (held + weight > WEIGHT_MAX).then_some(index),
            None if open.len() < open_max => None,
            None => open.iter().max_by_key(|(_, (_, held))| *held).map(|(index, _)| *index),
        };
        if let Some((index, (pieces, _))) = closes.and_then(|index| open.remove_entry(&index)) {
            send((index, pieces))?;
        }
        let (pieces, held) = open.entry(index).or_default();
        pieces.push(piece);
        *held += weight;
        Ok(())
    };
    for snapshot in &source.groups {
        visible::keys(&replay.rows(snapshot.group), at_ms, &mut add)?;
    }
    open.into_iter().try_for_each(|(index, (pieces, _))| send((index, pieces)))
}
