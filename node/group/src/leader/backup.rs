//! How a leader evaluates the steps of archives and restores.
//!
//! Invariants:
//! * From `Begin` to `Commit` or `Abort` the group is unsynced and executes no client command.
//! * Each batch is written once and in order: its rows and the count of batches share an entry.
//! * A step that is refused has written nothing.

mod in_place;
pub(super) mod staged;

use super::script::libraries::StoredLibrary;
use super::{Leader, LeaderClock};
use crate::messages::backup::{
    Answer, Definitions, DeletionNote, HOLDS_MAX, LogHold, Progress, Step,
};
use crate::proposer::JobId;
use bytes::Bytes;
use flotilla_base::text::printable;
use flotilla_eval::load::{self, Piece};
use flotilla_eval::{EvalContext, Txn, notify};
use flotilla_model::Parts;
use flotilla_model::view::{Rows, View};
use flotilla_protocol::resp::Reply;
use flotilla_topology::policy::{DiskRoom, KeyspaceEvents};
use std::io;

/// Bytes of a key that an error quotes.
const QUOTED_BYTES_MAX: usize = 64;

/// The reply to every command while a restore is loading.
pub(crate) fn loading() -> Reply {
    Reply::error("LOADING a backup is being restored into this namespace")
}

fn refused(reason: impl Into<String>) -> io::Result<Answer> {
    Ok(Answer::Refused(reason.into()))
}

fn quote(key: &[u8]) -> String {
    format!("\"{}\"", printable(&key[..key.len().min(QUOTED_BYTES_MAX)]))
}

impl Leader {
    /// Evaluates a step. The reply is an encoded [`Answer`].
    pub(super) fn backup_step(
        &mut self,
        rows: &dyn Rows,
        clock: LeaderClock,
        step: &Step,
        job: JobId,
    ) -> io::Result<()> {
        // A restore installs each large key before it sends more, and before it ends.
        let may_install = matches!(step, Step::InPlace(step) if step.may_install());
        let installed = may_install && self.install_piece(rows, clock)?;
        let has_stamp = !self.split.is_closed() && !matches!(step, Step::Split(_));
        let at = self.next_context(rows, clock, has_stamp)?;
        let answer = match step {
            _ if installed => Answer::Done,
            // A last piece waits, and `Done` would be repeated without a pause.
            _ if may_install && self.is_installing(rows)? => Answer::Retry { leader: None },
            Step::Hold(hold) => self.hold(rows, hold.archive, Some(hold))?,
            Step::Release { archive, dry_run } => {
                let holds = LogHold::read(&View::new(rows, &mut self.run.overlay))?;
                match holds.iter().any(|hold| hold.archive == *archive) {
                    false => Answer::Gone,
                    true if *dry_run => Answer::Done,
                    true => self.hold(rows, *archive, None)?,
                }
            }
            Step::InPlace(step) => self.restore_in_place(rows, at, step)?,
            Step::Split(step) => self.split_step(rows, clock, step)?,
            step => self.restore(rows, at, step)?,
        };
        let wrote = has_stamp && !self.run.overlay.entry_is_empty();
        self.run.record(job, 0, Reply::Bulk(answer.encode()));
        self.run.add(job, 0, wrote.then_some(at.stamp), false);
        Ok(())
    }

    /// Logs the note if an archive follows the group.
    pub(super) fn note_deletion(
        &mut self,
        rows: &dyn Rows,
        clock: LeaderClock,
        note: &DeletionNote,
        job: JobId,
    ) -> io::Result<()> {
        let holds = LogHold::of_followers(&View::new(rows, &mut self.run.overlay))?;
        let mut stamp = None;
        if holds.iter().any(|hold| !hold.export) {
            // Archives restore whole milliseconds, so the note starts a new one.
            self.close();
            self.run.observe(self.context.stamp_at_ms(clock.wall_ms + 1));
            let at = self.next_context(rows, clock, true)?;
            let note = DeletionNote { before_ms: at.now_ms - 1, ..note.clone() };
            let row = Bytes::from_static(&DeletionNote::ROW);
            View::new(rows, &mut self.run.overlay).put(row, note.encode(), Parts::NONE);
            stamp = Some(at.stamp);
        }
        self.run.record(job, 0, Reply::Ok);
        self.run.add(job, 0, stamp, false);
        Ok(())
    }

    /// Replaces or removes the hold of an archive.
    pub(super) fn hold(
        &mut self,
        rows: &dyn Rows,
        archive: u64,
        new: Option<&LogHold>,
    ) -> io::Result<Answer> {
        let mut view = View::new(rows, &mut self.run.overlay);
        let mut holds = LogHold::read(&view)?;
        // Moving a hold never creates it: its presence shows that this is the group that was read.
        match new.filter(|_| holds.iter().all(|it| it.archive != archive)) {
            Some(new) if new.index > 0 || new.is_of_split() => return Ok(Answer::Gone),
            // The children of a frozen group would not inherit it.
            Some(_) if self.split.is_closed() => return Ok(Answer::Retry { leader: None }),
            _ => {}
        }
        holds.retain(|hold| hold.archive != archive);
        holds.extend(new.cloned());
        let row = Bytes::from_static(&LogHold::ROW);
        match holds.iter().filter(|hold| !hold.is_of_split()).count() {
            _ if holds.is_empty() => view.delete(row),
            0..=HOLDS_MAX => view.put(row, LogHold::encode_all(&holds), Parts::NONE),
            _ => {
                return refused(format!(
                    "at most {HOLDS_MAX} archives and exports may follow a namespace: `flotilla \
                     status` lists them, and `--release ID` ends one"
                ));
            }
        }
        Ok(Answer::Done)
    }

    fn restore(&mut self, rows: &dyn Rows, at: EvalContext, step: &Step) -> io::Result<Answer> {
        let before = Progress::read(&View::new(rows, &mut self.run.overlay))?;
        let own = |attempt: &u64| before.filter(|it| it.attempt == *attempt);
        let after = match step {
            Step::Begin(new) if own(&new.attempt).is_none() => {
                if before.is_some_and(|it| it.loading) {
                    return refused("another restore is in progress there");
                } else if at.synced.is_on() {
                    return refused("it is synced");
                } else if load::has_keys(&self.txn(rows, at))? {
                    return refused("it is not empty");
                }
                Some(Progress { batches: 0, checksum: 0, loading: true, ..*new })
            }
            Step::Load { attempt, batch, checksum, pieces } => match own(attempt) {
                Some(known) if *batch <= known.batches => before,
                Some(known) if known.loading && *batch == known.batches + 1 => {
                    if let Some(reason) = self.refuses_pieces(rows, at, pieces) {
                        return refused(reason);
                    }
                    let mut txn = self.txn(rows, at);
                    pieces.iter().try_for_each(|piece| load::write(&mut txn, piece))?;
                    Some(Progress { batches: *batch, checksum: *checksum, ..known })
                }
                Some(_) => return refused("a batch arrived out of order"),
                None => return refused("the restore was rolled back"),
            },
            Step::Commit { attempt, batches, definitions } => match own(attempt) {
                Some(known) if known.batches != *batches => {
                    return refused("it has another number of batches than were sent");
                }
                Some(known) if known.loading => {
                    if !self.define(rows, at, definitions)? {
                        return refused("a function library is not valid");
                    }
                    Some(Progress { loading: false, ..known })
                }
                Some(_) => before,
                None => return refused("the restore was rolled back"),
            },
            Step::Abort { attempt } if own(attempt).is_some_and(|it| it.loading) => {
                load::discard(&mut self.txn(rows, at))?;
                None
            }
            _ => before,
        };
        if after != before {
            let mut view = View::new(rows, &mut self.run.overlay);
            let row = Bytes::from_static(&Progress::ROW);
            match after {
                Some(progress) => view.put(row, progress.encode(), Parts::NONE),
                None => view.delete(row),
            }
            self.load_settings(rows)?;
        }
        let has_keys = matches!(step, Step::Inspect) && load::has_keys(&self.txn(rows, at))?;
        Ok(Answer::State { progress: after, has_keys })
    }

    pub(super) fn txn<'a>(&'a mut self, rows: &'a dyn Rows, at: EvalContext) -> Txn<'a> {
        Txn::new(View::new(rows, &mut self.run.overlay), at).with_policy(&self.policy)
    }

    /// Why a batch cannot be written, if it cannot.
    fn refuses_pieces(
        &mut self,
        rows: &dyn Rows,
        at: EvalContext,
        pieces: &[Piece],
    ) -> Option<String> {
        if self.policy.disk != DiskRoom::Enough {
            let error = self.space_error.as_deref().unwrap_or(flotilla_eval::admission::DISK_FULL);
            return Some(error.trim_start_matches("ERR ").to_owned());
        }
        let txn = self.txn(rows, at);
        pieces.iter().find_map(|piece| {
            let reason = load::refusal(&txn, piece)?;
            Some(format!("the key {} cannot be loaded: {reason}", quote(&piece.key)))
        })
    }

    /// Replaces the group's libraries, settings and indexes. Returns false if a library is invalid.
    fn define(&mut self, rows: &dyn Rows, at: EvalContext, new: &Definitions) -> io::Result<bool> {
        let libraries: Result<Vec<_>, _> =
            new.libraries.iter().map(StoredLibrary::decode).collect();
        let Ok(libraries) = libraries else { return Ok(false) };
        let mut view = View::new(rows, &mut self.run.overlay);
        StoredLibrary::read_all(&view)?.iter().for_each(|old| old.delete(&mut view));
        libraries.iter().for_each(|library| library.write(&mut view));
        let events = KeyspaceEvents { flags: new.events, database: new.database, transfer: None };
        notify::write_setting(&mut self.txn(rows, at), events)?;
        flotilla_eval::replace_indexes(&mut self.txn(rows, at), &new.indexes)?;
        Ok(true)
    }
}

#[cfg(test)]
mod tests;
