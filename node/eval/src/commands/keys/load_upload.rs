//! RESTORE of a collection in several payloads, as one large write. Format level 5.
//!
//! `STAGE` turns a payload into pieces, and returns a token for the next payload. `COMMIT` adds the
//! last one and replaces the key. The reply to a token that is not valid is null.
//!
//! A token is the encoded [`Staged`]. It is valid only if the *receipt* has the same bytes and the
//! key's name, so a client can neither use it twice nor commit the pieces of another key. The
//! receipt is not shipped. It takes the row of the next piece, and so is deleted with abandoned ones.
//!
//! `flotilla import` and `cut-off apply` use these options. The first token is empty. With
//! `UNCHANGED hlc count`, the write commits only if the key has no later write, and this many
//! elements; otherwise the reply is null. A new leader continues the write, and a new home does
//! not. After null, the tool starts the key again.

use super::contents::{self, Contents};
use super::load::Item;
use super::load_staged::stage_items;
use crate::commands::shared::args::{CommandResult, Stop};
use crate::commands::streams::image::StreamImage;
use crate::commands::streams::{load as stream, rows};
use crate::txn::plan::PIECE_BYTES_MAX;
use crate::txn::{Key, Txn, corrupt};
use bytes::Bytes;
use flotilla_base::codec::{Decoder, Encoder};
use flotilla_model::keys::escaped_len;
use flotilla_model::staged::{Staged, decode_piece};
use flotilla_model::{Parts, Type};
use flotilla_protocol::resp::Reply;
use flotilla_topology::features::Feature;
use flotilla_topology::stamp::Hlc;
use std::io;

/// Starts a receipt. No piece has this version.
const RECEIPT: u8 = 0;

/// Whether RESTORE may take a key in parts. In a transaction or script it may not.
pub(super) fn is_possible(txn: &Txn<'_>) -> bool {
    txn.takes_steps() && txn.policy().allows(Feature::Uploads)
}

/// Whether a synced key has no write after `latest`, and this many elements. A removal leaves no
/// timestamp in the metadata, but only a write can make up for it in the count. A new expiry of a
/// hash field is not noticed.
pub(super) fn is_unchanged(
    txn: &Txn<'_>,
    key: &Key,
    (latest, count): (Hlc, u64),
) -> io::Result<bool> {
    let head = &key.head;
    let stamps =
        [Some(head.floor.stamp), head.claim.map(|it| it.stamp), head.expiry.map(|it| it.stamp)];
    // Cluster 0 marks a tombstone that was derived from an expiry.
    if stamps.into_iter().flatten().any(|it| it.cluster.0 != 0 && it.hlc > latest) {
        return Ok(false);
    }
    let found = match key.ty {
        None => 0,
        Some(Type::String) => 1,
        Some(Type::Stream) => stream::length(txn, &key.name)?,
        Some(Type::Hash | Type::List | Type::Set | Type::SortedSet) => txn.count(key)?,
    };
    Ok(found == count)
}

fn token_of(staged: &Staged) -> Bytes {
    let mut out = Encoder::new();
    staged.put(&mut out);
    out.into_bytes()
}

fn receipt(staged: &Staged, key: &[u8]) -> Bytes {
    [&[RECEIPT][..], &token_of(staged), key].concat().into()
}

/// One payload, and what was staged before it.
pub(super) struct Upload {
    staged: Staged,
    items: Vec<Item>,
    /// A stream's counters and groups. Only those of the last payload count.
    stream: Option<StreamImage>,
}

impl Upload {
    /// Checks that a payload continues the write of a token. An empty token starts a write.
    pub(super) fn of(
        txn: &Txn<'_>,
        key: &Key,
        token: &Bytes,
        contents: Contents,
    ) -> Result<Upload, Stop> {
        let misfit = || Stop::error("ERR this payload does not continue a collection".to_owned());
        let plain = |(name, value)| Item { name, value, expires_ms: 0 };
        let (ty, items, mut stream) = match contents {
            Contents::String(_) => return Err(misfit()),
            Contents::Elements(ty, all) => (ty, Vec::from_iter(all.into_iter().map(plain)), None),
            Contents::ExpiringHash(fields) => {
                let items = fields.into_iter().map(|field| Item {
                    name: field.name,
                    value: field.value,
                    expires_ms: field.expires_ms.map_or(0, |ms| ms.max(1)),
                });
                (Type::Hash, items.collect(), None)
            }
            Contents::Stream(mut image) => {
                let entries = std::mem::take(&mut image.entries);
                let items = entries.iter().map(stream::element_of).map(plain).collect();
                (Type::Stream, items, Some(image))
            }
        };
        let mut staged = Staged::new(key.slot, txn.context.stamp, ty);
        if !token.is_empty() {
            staged = Staged::take(&mut Decoder::shared(token)).map_err(|_| Stop::syntax())?;
            if txn.view.get(&staged.id.piece(staged.pieces))? != Some(receipt(&staged, &key.name)) {
                return Err(Stop::Reply(Reply::Null));
            } else if staged.ty != ty {
                return Err(misfit());
            }
        }
        if let Some(image) = &mut stream
            && let Some(last) = last_name(txn, &staged)?
        {
            if items.first().is_some_and(|first| first.name <= last) {
                return Err(misfit());
            }
            image.totals.last_id = image.totals.last_id.max(rows::id_in(&last).map_err(corrupt)?);
        }
        Ok(Upload { staged, items, stream })
    }

    /// Uses up the receipt, and stages the items.
    fn append(&mut self, txn: &mut Txn<'_>, key: &Key) {
        txn.drop_row(self.staged.id.piece(self.staged.pieces));
        let most = txn.step_limits().map_or(1, |limits| limits.piece_elements);
        let (mut rest, name_bytes) = (&self.items[..], escaped_len(&key.name));
        while !rest.is_empty() {
            let mut bytes = 0;
            let has_room = |item: &&Item| {
                let had_room = bytes < PIECE_BYTES_MAX;
                bytes += name_bytes + item.name.len() + item.value.len();
                had_room
            };
            let (piece, after) = rest.split_at(rest.iter().take(most).take_while(has_room).count());
            stage_items(txn, &mut self.staged, piece.iter());
            rest = after;
        }
    }

    /// Stages the payload, and returns the next token.
    pub(super) fn stage(mut self, txn: &mut Txn<'_>, key: &Key) -> Reply {
        self.append(txn, key);
        let staged = &self.staged;
        txn.put_row(staged.id.piece(staged.pieces), receipt(staged, &key.name), Parts::NONE);
        Reply::Bulk(token_of(staged))
    }

    /// Replaces the key with all payloads. `end` is its expiry, if any.
    pub(super) fn commit(mut self, txn: &mut Txn<'_>, key: Key, end: Option<u64>) -> CommandResult {
        txn.adopt_staged(&key, self.staged)?;
        self.append(txn, &key);
        let Upload { staged, stream, .. } = self;
        let is_empty = staged.pieces == 0 && stream.is_none();
        if is_empty || end.is_some_and(|end| end <= txn.context.now_ms) {
            txn.view.delete_range(staged.id.pieces());
            if key.ty.is_some() {
                txn.delete(key);
            }
            return Ok(Reply::Ok);
        }
        contents::commit_over(txn, key, (staged, stream), end)?;
        Ok(Reply::Ok)
    }
}

/// The name of the last element that a write has staged.
fn last_name(txn: &Txn<'_>, staged: &Staged) -> io::Result<Option<Bytes>> {
    let Some(number) = staged.pieces.checked_sub(1) else { return Ok(None) };
    let Some(piece) = txn.view.get(&staged.id.piece(number))? else { return Ok(None) };
    Ok(decode_piece(&piece).map_err(corrupt)?.pop().map(|change| change.name))
}
