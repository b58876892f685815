//! Reads the next entries of one chain from its group.

use super::catalog::Chain;
use super::segment::Part;
use crate::cluster::{Cluster, unexpected};
use crate::error::{Error, Result};
use flotilla_base::codec::DecodeError;
use flotilla_group::messages::backup::{Answer, Call, SAVED_KINDS};
use flotilla_model::entry::{Entry, RowOp};
use flotilla_raft::log::{Record, RecordKind};
use flotilla_topology::ids::LogId;
use std::time::Duration;

/// A group without a leader holds up a round for about this long.
pub(super) const GROUP_TIMEOUT: Duration = Duration::from_millis(500);
/// One poll reads about so many bytes at most.
const POLL_BYTES: usize = 4 << 20;
/// No entry is larger: it must fit a message between replicas.
const ENTRY_BYTES_MAX: usize = flotilla_net::transport::PAYLOAD_BYTES_MAX;

/// The result of a poll.
pub(super) enum Polled {
    /// New entries, their bytes in the log, and whether the group has more.
    Part { part: Part, bytes: usize, more: bool },
    /// No replica can continue the chain.
    Gap,
}

pub(super) async fn poll(cluster: &Cluster, archive: u64, chain: &Chain) -> Result<Polled> {
    let (mut part, mut bytes) =
        (Part { chain: chain.id, end: chain.end(), entries: Vec::new() }, 0);
    loop {
        // What was read before a failure is kept. The next poll meets the failure again.
        let (records, complete_ms) = match fetch(cluster, archive, chain, part.end.log_id).await {
            Ok(Some(fetched)) => fetched,
            _ if bytes > 0 => return Ok(Polled::Part { part, bytes, more: true }),
            Ok(None) => return Ok(Polled::Gap),
            Err(error) => return Err(error),
        };
        for record in &records {
            if record.id.index != part.end.log_id.index + 1 {
                return Err(unexpected());
            }
            bytes += record.bytes();
            take(&mut part, record).map_err(|error| {
                Error::Refused(format!("entry {} of group {}: {error}", record.id, chain.group))
            })?;
        }
        part.end.time_ms = part.end.time_ms.max(complete_ms);
        if complete_ms != 0 || records.is_empty() || bytes >= POLL_BYTES {
            return Ok(Polled::Part { part, bytes, more: complete_ms == 0 && !records.is_empty() });
        }
    }
}

/// The entries after a position, and the time that they complete or 0; `None` if there is a gap.
async fn fetch(
    cluster: &Cluster,
    archive: u64,
    chain: &Chain,
    after: LogId,
) -> Result<Option<(Vec<Record>, u64)>> {
    let group = chain.group;
    let call = |offset, any_replica| Call::Log { archive, group, after, offset, any_replica };
    let (mut answer, mut node) = cluster.at_leader(group, &call(0, false), GROUP_TIMEOUT).await?;
    // A leader that has started from a snapshot lacks entries that older replicas still hold.
    let mut others = cluster.replicas(group).into_iter();
    while answer == Answer::Gone {
        let Some(other) = others.next() else { return Ok(None) };
        if let Ok(found) = cluster.call(&other, &call(0, true)).await
            && matches!(&found, Answer::Log { records, .. } if !records.is_empty())
        {
            (answer, node) = (found, other);
        }
    }
    let mut start = Vec::new();
    loop {
        let Answer::Log { mut records, partial, complete_ms } = answer else {
            return Err(Error::Unreachable(format!("node {node} stopped sending a large entry")));
        };
        if let Some(first) = records.first_mut().filter(|_| partial || !start.is_empty()) {
            start.extend_from_slice(&first.payload);
            if !partial {
                first.payload = std::mem::take(&mut start).into();
            }
        }
        if !partial {
            return Ok(Some((records, complete_ms)));
        } else if records.is_empty() || start.len() > ENTRY_BYTES_MAX {
            return Err(unexpected());
        }
        answer = cluster.call(&node, &call(start.len() as u64, true)).await?;
    }
}

/// Adds the next record of the log to a part, by the same sequence guard as a replica.
fn take(part: &mut Part, record: &Record) -> std::result::Result<(), DecodeError> {
    let Part { end, entries, .. } = part;
    match record.kind {
        RecordKind::Membership => {}
        RecordKind::Blank => end.guard.blank(record.id.term),
        RecordKind::Normal => {
            let mut entry = Entry::decode(&record.payload)?;
            if end.guard.admit(record.id.term, entry.header.evaluation) {
                // The group's clock never falls, so no later entry has an earlier millisecond.
                end.time_ms = end.time_ms.max(entry.header.clock.ms().saturating_sub(1));
                entry.ops.retain(is_saved);
                if !entry.ops.is_empty() {
                    entries.push((record.id.index, entry));
                }
            }
        }
    }
    end.log_id = record.id;
    Ok(())
}

fn is_saved(op: &RowOp) -> bool {
    match op {
        RowOp::Put { key, .. } | RowOp::Delete { key } => {
            key.first().is_some_and(|kind| SAVED_KINDS.contains(kind))
        }
        RowOp::DeleteRange { .. } => true,
        RowOp::Message(_) => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_group::testing::Solo;

    #[test]
    fn only_entries_that_took_effect_on_saved_rows_are_archived() {
        let mut solo = Solo::new(false);
        for line in ["SET a 1 PX 5000", "PUBLISH news hi", "SET b 2"] {
            solo.line(line);
        }
        let mut part = Part { chain: 1, end: Default::default(), entries: Vec::new() };
        let [first, message, last] = &solo.log[..] else { panic!("{:?}", solo.log) };
        // The early copy of the last entry is out of sequence.
        let entries = [None, Some(first), Some(last), Some(message), Some(last)];
        for (index, entry) in (1..).zip(entries) {
            let kind = if entry.is_some() { RecordKind::Normal } else { RecordKind::Blank };
            let payload = entry.map(Entry::encode).unwrap_or_default();
            take(&mut part, &Record { id: LogId { term: 1, index }, kind, payload }).unwrap();
        }
        let kept: Vec<_> = part.entries.iter().map(|(index, it)| (*index, it.ops.len())).collect();
        assert_eq!((kept, part.end.log_id.index), (vec![(2, 1), (5, 1)], 5));
    }
}
