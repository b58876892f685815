//! The pieces of a large key that is to replace a live one. Format level 4.
//!
//! They wait in rows that no client, peer or backup sees, so the live key is untouched until the
//! group has all of them. The rows belong to one key, are numbered from 0, and are taken in order.

use crate::messages::backup::{decode_staged, encode_staged};
use bytes::Bytes;
use flotilla_eval::load::Piece;
use flotilla_model::view::View;
use flotilla_model::{Parts, keys};
use std::io;

/// One entry installs at most this many pieces...
const INSTALLED_PIECES_MAX: usize = 8;
/// ...of at most this many bytes, unless the first is larger.
const INSTALLED_BYTES_MAX: usize = 4 << 20;

fn row(number: u64) -> Bytes {
    [&[keys::STAGED][..], &number.to_be_bytes()].concat().into()
}

fn decode(value: &Bytes) -> io::Result<Piece> {
    decode_staged(value).map_err(io::Error::other)
}

/// The first or the last piece, with its number.
fn edge(view: &View<'_>, last: bool) -> io::Result<Option<(u64, Piece)>> {
    let found = view.scan(keys::of_kind(keys::STAGED), last).next().transpose()?;
    let Some((row, value)) = found else { return Ok(None) };
    let number = <[u8; 8]>::try_from(&row[1..]).map_err(io::Error::other)?;
    Ok(Some((u64::from_be_bytes(number), decode(&value)?)))
}

/// Stores the first piece of a key.
pub(super) fn start(view: &mut View<'_>, piece: &Piece) -> io::Result<()> {
    discard(view)?;
    view.put(row(0), encode_staged(piece), Parts::NONE);
    Ok(())
}

/// Stores a piece if it follows the last stored one. Returns whether it does.
pub(super) fn append(view: &mut View<'_>, piece: &Piece) -> io::Result<bool> {
    let Some((number, last)) = edge(view, true)? else { return Ok(false) };
    let follows = last.key == piece.key
        && last.ty == piece.ty
        && last.offset + last.items.len() as u64 == piece.offset;
    if follows {
        view.put(row(number + 1), encode_staged(piece), Parts::NONE);
    }
    Ok(follows)
}

/// Whether pieces have been taken and others remain. The old value is gone then.
pub(super) fn is_installing(view: &View<'_>) -> io::Result<bool> {
    Ok(edge(view, false)?.is_some_and(|(number, _)| number > 0))
}

/// Removes the next pieces and returns them as one, provided that the key's last piece is stored.
/// A key that has expired is discarded instead, so that it replaces nothing.
pub(super) fn take(view: &mut View<'_>, now_ms: u64) -> io::Result<Option<Piece>> {
    let Some(end) = edge(view, true)?.and_then(|(_, last)| last.end) else { return Ok(None) };
    if !is_installing(view)? && has_expired(view, end, now_ms)? {
        return discard(view).map(|()| None);
    }
    let (mut rows, mut pieces, mut bytes) = (Vec::new(), Vec::new(), 0);
    for found in view.scan(keys::of_kind(keys::STAGED), false).take(INSTALLED_PIECES_MAX) {
        let (row, value) = found?;
        bytes += value.len();
        if bytes > INSTALLED_BYTES_MAX && !rows.is_empty() {
            break;
        }
        rows.push(row);
        pieces.push(decode(&value)?);
    }
    rows.into_iter().for_each(|row| view.delete(row));
    Ok(pieces.into_iter().reduce(|mut joined, next| {
        joined.end = next.end;
        joined.items.extend(next.items);
        joined
    }))
}

/// Whether the key, or each of its fields, has expired.
fn has_expired(view: &View<'_>, end: u64, now_ms: u64) -> io::Result<bool> {
    let has_passed = |ms: u64| (1..=now_ms).contains(&ms);
    for found in view.scan(keys::of_kind(keys::STAGED), false) {
        if !decode(&found?.1)?.items.iter().all(|item| has_passed(item.expires_ms)) {
            return Ok(has_passed(end));
        }
    }
    Ok(true)
}

/// Deletes all pieces.
pub(super) fn discard(view: &mut View<'_>) -> io::Result<()> {
    if let Some((last, _)) = edge(view, true)? {
        (0..=last).for_each(|number| view.delete(row(number)));
    }
    Ok(())
}
