//! Tells other clusters for how long they may serve a large command's old values. Format level 5.
//!
//! A marker is a piece with the last number, which no cluster stores when it receives it. The one
//! in the commit's entry names the keys. An empty one follows when the command takes effect.

use crate::messages::sync::RemoteBatch;
use bytes::Bytes;
use flotilla_model::Effect;
use flotilla_model::staged::{Change, Install, WriteId, decode_piece, encode_piece};

const NUMBER: u32 = u32::MAX;

pub(super) fn row(id: WriteId) -> Bytes {
    id.piece(NUMBER)
}

pub(super) fn value(keys: &[Bytes]) -> Bytes {
    let names = keys.iter().map(|key| Change::removal(key.clone(), Vec::new()));
    encode_piece(&names.collect::<Vec<_>>())
}

/// The commits and markers of a batch.
#[derive(Default)]
pub(super) struct Markers {
    /// Each commit that has a marker, with its log index and keys.
    pub(super) begun: Vec<(u64, Install, Vec<Bytes>)>,
    pub(super) ended: Vec<WriteId>,
}

impl Markers {
    /// Those after the log index `after`. A write that the batch also ends does not count as begun.
    pub(super) fn of(batch: &RemoteBatch, after: u64) -> Markers {
        let (mut found, mut named) = (Markers::default(), Vec::new());
        for shipped in batch.effects.iter().filter(|it| it.index > after) {
            let Some((row, value)) = &Effect::staged_in(&shipped.body) else { continue };
            match WriteId::of_piece(row) {
                Ok((id, NUMBER)) => match decode_piece(value) {
                    Ok(keys) if !keys.is_empty() => named.push((id, keys)),
                    _ => found.ended.push(id),
                },
                Ok(_) => {}
                // The marker's row precedes the commit's.
                Err(_) => {
                    if let Ok(install) = Install::decode(value)
                        && let Some((_, keys)) =
                            named.iter().find(|(id, _)| *id == install.staged.id)
                    {
                        let keys = keys.iter().map(|key| key.name.clone()).collect();
                        found.begun.push((shipped.index, install, keys));
                    }
                }
            }
        }
        found.begun.retain(|(_, install, _)| !found.ended.contains(&install.staged.id));
        found
    }
}
