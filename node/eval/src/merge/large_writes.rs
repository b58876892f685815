//! Commits and installs writes that are too large for one entry. Format level 4.
//!
//! Such a write first stages its changes (see [`Plan`]). One entry then commits it: it has the
//! write's timestamp and its changes to key metadata, and locks the key. Every cluster installs the
//! pieces for itself, as effects with that timestamp, so the result is that of a single entry.
//!
//! Invariants:
//! * A cluster that has a commit has all of its pieces, applied or stored.
//! * Nothing of a locked key is garbage-collected, or sent in a full sync: the watermarks already
//!   cover changes that its rows lack.
//! * A row that is to be shipped is not deleted in the entry that wrote it. Callers therefore start
//!   a new entry for [`install_step`].
//!
//! The watermarks cover a commit before its changes are in the rows. Until they are:
//! * the garbage collector skips the key, or it could remove a tombstone that has to beat a change;
//! * the group gives no sync snapshot, and commits no further large command for 5 s after refusing
//!   one;
//! * it takes no step of a rejoin, its anti-entropy samples do not count, and `flotilla verify`
//!   waits;
//! * sync cannot be enabled.

use crate::merge::{Losers, join_staged};
use crate::notify::{Class, merged};
use crate::txn::installs::{installs_in, installs_of};
pub use crate::txn::plan::{KeyLocked, Plan, Refusal, StepLimits};
use crate::txn::{EvalContext, Key, Txn, corrupt};
use bytes::Bytes;
use flotilla_model::staged::{Change, Install, Staged, WriteId, decode_piece, encode_piece};
use flotilla_model::view::{Batch, Overlay, Rows, View};
use flotilla_model::{Element, Parts, Synced, keys, synced};
use flotilla_topology::ids::{ClusterId, Incarnation, Origin};
use flotilla_topology::slot::SlotRange;
use std::io;

/// The committed writes of a group that are not wholly installed.
pub fn installs(rows: &dyn Rows) -> impl Iterator<Item = io::Result<Install>> {
    installs_in(rows, keys::of_kind(keys::INSTALL))
}

/// Whether a group has such a write.
pub fn is_installing(rows: &dyn Rows) -> io::Result<bool> {
    Ok(installs(rows).next().transpose()?.is_some())
}

/// Commits staged changes under the command's timestamp. Save the key afterwards.
pub(crate) fn commit(txn: &mut Txn<'_>, key: &mut Key, staged: Staged) -> io::Result<()> {
    if staged.pieces == 0 {
        return Ok(());
    }
    // The command's notifications still read the key.
    txn.obeys_locks = false;
    let install = Install { key: key.name.clone(), staged, stamp: txn.stamp(), next: 0 };
    lock(txn, key, &install, Parts::REGISTER, &mut Losers::default())
}

fn lock(
    txn: &mut Txn<'_>,
    key: &mut Key,
    install: &Install,
    parts: Parts,
    losers: &mut Losers,
) -> io::Result<()> {
    if !key.head.is_locked() {
        // They belong to a deleted key of this name, and must not take the new lock for theirs.
        for void in installs_of(txn, key)? {
            cancel(txn, &void);
        }
    }
    key.head.set_locked(true);
    txn.put_row(install.row(), install.encode(), parts);
    // With one element, a new key exists for SCAN and DBSIZE, which do not wait for locks.
    let changes = next_piece(txn, install)?;
    apply_all(txn, key, install, changes.get(..1).unwrap_or_default(), losers)
}

/// Locks the source of a rename with an empty write, until `release_guard` or, after a change of
/// leader, its turn. `rename` is the committed write of its target.
pub fn guard(txn: &mut Txn<'_>, source: &Bytes, rename: &Install) -> io::Result<Install> {
    let mut key = txn.load_metadata(txn.slot(source), source)?;
    let staged = Staged { pieces: 1, ..Staged::new(key.slot, txn.context.stamp, rename.staged.ty) };
    // The source's tombstone hides that timestamp, so the lock does not make the key exist.
    let stamp = if txn.is_synced() { rename.staged.id.began } else { rename.stamp };
    let install = Install { key: source.clone(), staged, stamp, next: 0 };
    txn.put_row(staged.id.piece(0), encode_piece(&[]), Parts::NONE);
    lock(txn, &mut key, &install, Parts::NONE, &mut Losers::default())?;
    txn.save(key);
    txn.update_indexes()?;
    Ok(install)
}

/// Ends a [`guard`].
pub fn release_guard(txn: &mut Txn<'_>, guard: Install) -> io::Result<()> {
    if txn.view.get(&guard.row())?.is_some() {
        advance(txn, guard, &mut Losers::default())?;
    }
    txn.update_indexes()
}

/// Whether a committed write still locks its key.
pub fn is_locking(txn: &Txn<'_>, install: &Install) -> io::Result<bool> {
    Ok(txn.view.get(&install.row())?.is_some()
        && txn.load_metadata(install.staged.id.slot, &install.key)?.head.is_locked())
}

/// Whether a committed write locks its key, and that key has not been deleted or expired since.
pub fn is_pending(txn: &Txn<'_>, write: WriteId) -> io::Result<bool> {
    for install in installs(&txn.view) {
        let install = install?;
        if install.staged.id == write {
            let Key { head, ty, .. } = txn.load(&install.key)?;
            return Ok(head.is_locked() && ty.is_some() && !head.floor.hides(install.stamp));
        }
    }
    Ok(false)
}

fn cancel(txn: &mut Txn<'_>, install: &Install) {
    match install.staged.pieces - install.next {
        1 => txn.drop_row(install.staged.id.piece(install.next)),
        _ => txn.view.delete_range(install.staged.id.pieces()),
    }
    txn.drop_row(install.row());
}

/// Only the repair of a damaged store can lose a piece. That must not lock its key for ever.
fn next_piece(txn: &Txn<'_>, install: &Install) -> io::Result<Vec<Change>> {
    let piece = txn.view.get(&install.staged.id.piece(install.next))?;
    piece.map_or(Ok(Vec::new()), |piece| decode_piece(&piece).map_err(corrupt))
}

fn apply_all(
    txn: &mut Txn<'_>,
    key: &mut Key,
    install: &Install,
    changes: &[Change],
    losers: &mut Losers,
) -> io::Result<()> {
    txn.apply_in_bulk(key, install.staged.ty, changes, |txn, key, change, before| {
        apply(txn, key, install, (change, before), losers)
    })
}

/// Applies one change to an element that has the state `before`. Doing so twice changes nothing.
fn apply(
    txn: &mut Txn<'_>,
    key: &mut Key,
    install: &Install,
    (change, before): (&Change, Element),
    losers: &mut Losers,
) -> io::Result<()> {
    let ty = install.staged.ty;
    let effect = change.effect(ty, install.stamp);
    if txn.is_synced() && install.stamp.cluster != txn.context.origin.cluster {
        return join_staged(txn, key, (ty, &change.name), before, &effect, losers);
    }
    if txn.is_synced() {
        return txn.join_onto(key, (ty, &change.name), before, effect).map(drop);
    }
    let after = if change.value().is_some() { effect } else { Element::default() };
    Txn::recount(key, &before, &after);
    txn.store(key, (ty, &change.name[..]), &before, &after, Parts::NONE)
}

/// Stores a piece or a commit from another cluster. Returns false if a commit lacks its pieces.
pub(crate) fn receive(
    txn: &mut Txn<'_>,
    row: &Bytes,
    value: &Bytes,
    losers: &mut Losers,
) -> io::Result<bool> {
    if let Ok((id, number)) = WriteId::of_piece(row) {
        // Pieces after a gap are left out, so the last one proves that all are here.
        if number == 0 || txn.view.get(&id.piece(number - 1))?.is_some() {
            txn.put_row(row.clone(), value.clone(), Parts::NONE);
        }
        return Ok(true);
    }
    let install = Install::decode(value).map_err(corrupt)?;
    let Staged { id, pieces, .. } = install.staged;
    if txn.view.get(&id.piece(pieces - 1))?.is_none() {
        return Ok(false);
    }
    let mut key = txn.load_metadata(id.slot, &install.key)?;
    lock(txn, &mut key, &install, Parts::NONE, losers)?;
    txn.save(key);
    Ok(true)
}

/// Installs one piece. Writes take turns: `turn` is the row of the previous one, and starts empty.
/// Returns false if there was nothing to install.
pub fn install_step(txn: &mut Txn<'_>, turn: &mut Bytes, losers: &mut Losers) -> io::Result<bool> {
    install_step_except(txn, turn, losers, &[])
}

/// As [`install_step`], but passes over some writes, such as [guards](guard).
pub fn install_step_except(
    txn: &mut Txn<'_>,
    turn: &mut Bytes,
    losers: &mut Losers,
    skipped: &[WriteId],
) -> io::Result<bool> {
    let is_due =
        |it: &io::Result<Install>| !it.as_ref().is_ok_and(|it| skipped.contains(&it.staged.id));
    let all = keys::of_kind(keys::INSTALL);
    let later = keys::behind(turn).max(all.start)..all.end;
    let found =
        installs_in(&txn.view, later).chain(installs(&txn.view)).find(is_due).transpose()?;
    let Some(install) = found else { return Ok(false) };
    *turn = install.row();
    advance(txn, install, losers)?;
    txn.update_indexes()?;
    Ok(true)
}

fn advance(txn: &mut Txn<'_>, mut install: Install, losers: &mut Losers) -> io::Result<()> {
    let Staged { id, ty, pieces, .. } = install.staged;
    let mut key = txn.load_metadata(id.slot, &install.key)?;
    if !key.head.is_locked() {
        // The key has expired or was flushed, in an unsynced namespace.
        cancel(txn, &install);
        return Ok(());
    }
    if key.head.floor.hides(install.stamp) {
        cancel(txn, &install);
        return unlock(txn, key);
    }
    let changes = next_piece(txn, &install)?;
    // The first change was applied with the lock.
    let rest = changes.get(usize::from(install.next == 0)..).unwrap_or_default();
    apply_all(txn, &mut key, &install, rest, losers)?;
    txn.drop_row(id.piece(install.next));
    install.next += 1;
    if install.next < pieces {
        txn.put_row(install.row(), install.encode(), Parts::NONE);
        txn.save(key);
        return Ok(());
    }
    txn.drop_row(install.row());
    unlock(txn, key)?;
    if txn.notifies() {
        // These events could not be told from the commit.
        let removes = changes.iter().any(|change| change.value().is_none());
        if removes && txn.load(&install.key)?.ty.is_none() {
            txn.notify(Class::GENERIC, "del", &install.key);
        } else if id.began.cluster != txn.context.origin.cluster {
            let (class, written, removed) = merged::plain_events(ty);
            txn.notify(class, if removes { removed } else { written }, &install.key);
        }
    }
    Ok(())
}

/// Saves a key after one of its writes has ended. It stays locked if there are others.
fn unlock(txn: &mut Txn<'_>, mut key: Key) -> io::Result<()> {
    let has_others = !installs_of(txn, &key)?.is_empty();
    key.head.set_locked(has_others);
    txn.save_or_drop(key)
}

/// The writes that install one more piece in a copy of a group's rows, such as a backup; `None` if
/// none is left. The copy needs no index rows, and those among the writes are meaningless.
pub fn install_in_copy(rows: &dyn Rows) -> io::Result<Option<Batch>> {
    let Some(install) = installs(rows).next().transpose()? else { return Ok(None) };
    let since = synced::unstamped(rows)?;
    let context = EvalContext {
        origin: Origin { cluster: ClusterId(0), incarnation: Incarnation(0) },
        slots: SlotRange::ALL,
        synced: if install.stamp.is_zero() { Synced::No } else { Synced::Since(since) },
        stamp: install.stamp,
        now_ms: 0,
        applied_clock_ms: 0,
        forgotten_ms: 0,
        chance: 0,
    };
    let mut overlay = Overlay::new();
    overlay.begin(1);
    advance(
        &mut Txn::new(View::new(rows, &mut overlay), context),
        install,
        &mut Losers::default(),
    )?;
    Ok(Some(overlay.finish()))
}
