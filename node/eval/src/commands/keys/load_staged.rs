//! Restores a key of several pieces into a live group as one large write. Format level 4.

use super::load::{self, Item, Piece, Tally};
use crate::commands::streams::load as stream;
use crate::large_writes;
use crate::notify::Class;
use crate::txn::Txn;
use flotilla_model::Type;
use flotilla_model::staged::{Change, Staged};
use flotilla_model::types::list::position;
use std::io;

/// A key of which a restore has staged the first pieces.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StagedKey {
    pub staged: Staged,
    /// Has the offset of the next piece, and the items that the commit writes itself: a stream's
    /// counters and groups.
    pub rest: Piece,
}

/// Stages the next items of a key as one piece. Fields that have expired are left out.
pub(super) fn stage_items<'i>(
    txn: &mut Txn<'_>,
    staged: &mut Staged,
    items: impl Iterator<Item = &'i Item>,
) {
    let live = items.filter(|item| !(1..=txn.context.now_ms).contains(&item.expires_ms));
    let changes = Vec::from_iter((staged.count as i64..).zip(live).map(|(index, item)| {
        let name = match staged.ty.has_positions() {
            true => position::nth(index, staged.id.began),
            false => item.name.clone(),
        };
        Change::write(name, item.value.clone(), item.expires_ms)
    }));
    txn.stage(staged, &changes);
}

impl StagedKey {
    /// Prepares for the first piece of a key.
    pub fn new(txn: &Txn<'_>, first: &Piece) -> StagedKey {
        let (key, ty) = (first.key.clone(), first.ty);
        let staged = Staged::new(txn.slot(&key), txn.context.stamp, ty);
        StagedKey { staged, rest: Piece { key, ty, offset: 0, items: Vec::new(), end: None } }
    }

    /// Whether this piece is the next one.
    pub fn expects(&self, piece: &Piece) -> bool {
        (&self.rest.key, self.rest.ty, self.rest.offset) == (&piece.key, piece.ty, piece.offset)
    }

    /// Stages the next piece, which [`load::refusal`] must accept.
    pub fn append(&mut self, txn: &mut Txn<'_>, piece: &Piece) {
        let is_adapted = |item: &&Item| piece.ty == Type::Stream && stream::is_adapted(&item.name);
        self.rest.items.extend(piece.items.iter().filter(is_adapted).cloned());
        stage_items(txn, &mut self.staged, piece.items.iter().filter(|it| !is_adapted(it)));
        self.rest.offset += piece.items.len() as u64;
    }

    /// Commits the key after its `last` piece was appended, by the rules of [`load::write_live`].
    pub fn commit(
        self,
        txn: &mut Txn<'_>,
        last: &Piece,
        only_missing: bool,
        tally: &mut Tally,
    ) -> io::Result<()> {
        let StagedKey { staged, rest } = self;
        let end = last.end.unwrap_or(0);
        let has_expired = (1..=txn.context.now_ms).contains(&end)
            || (staged.pieces == 0 && rest.items.is_empty());
        let old = txn.load(&rest.key)?;
        if has_expired || !load::make_way(txn, old, rest.ty, only_missing, tally)? {
            txn.view.delete_range(staged.id.pieces());
            return Ok(());
        }
        let mut key = txn.load(&rest.key)?;
        txn.claim(&mut key, rest.ty);
        if let (Type::Stream, Some(top)) = (rest.ty, last.items.last()) {
            key = stream::write(txn, key, rest.items.iter().map(|it| (&it.name, &it.value)))?;
            key = stream::count_entries(txn, key, staged.count, &top.name)?;
        }
        if end != 0 {
            txn.set_expiry(&mut key, end);
        }
        large_writes::commit(txn, &mut key, staged)?;
        txn.save(key);
        txn.notify(Class::GENERIC, "restore", &rest.key);
        txn.update_indexes()
    }
}
