//! How a leader evaluates a restore into a group that keeps serving clients.
//!
//! The keys are new writes of this cluster, so they pass the home's gate and are shipped like any
//! others. Each batch is written once and in order: its rows and the count share an entry.
//!
//! From format level 4, a key of several pieces is a large write, which its last piece commits.
//!
//! Below format level 4, an in-place restore writes a large key in several entries. Each but the
//! last sets the key's expiry to `PARTIAL_KEY_EXPIRY_MS`, and commands refuse a key with that
//! expiry. The mark is thus replicated with the elements, and a key tombstone voids it. Leaders
//! find such keys in the expiry index and name them in their heartbeats. A client that gives a
//! collection exactly that expiry gets the next millisecond.

use super::{refused, staged};
use crate::leader::Leader;
use crate::leader::large::count_piece;
use crate::leader::script::libraries::StoredLibrary;
use crate::messages::backup::{Answer, Definitions, InPlaceRun, InPlaceStep};
use crate::sync::incarnation;
use bytes::Bytes;
use flotilla_eval::load::{self, Piece};
use flotilla_eval::{EvalContext, StagedKey};
use flotilla_model::Parts;
use flotilla_model::view::{Rows, View};
use flotilla_topology::features::Feature;
use std::io;

impl Leader {
    pub(super) fn restore_in_place(
        &mut self,
        rows: &dyn Rows,
        at: EvalContext,
        step: &InPlaceStep,
    ) -> io::Result<Answer> {
        if !self.policy.allows(Feature::RestoresInPlace)
            || !self.policy.allows(Feature::ShippedCommands)
        {
            return refused("this needs format level 3: upgrade every member first");
        } else if self.restore_lock {
            return refused("another restore has locked it: finish that one, or roll it back");
        }
        let before = InPlaceRun::read(&View::new(rows, &mut self.run.overlay))?;
        let writes_keys = match step {
            // A standby records a rebuild too, so that it is still unfinished after a takeover.
            InPlaceStep::Begin(new) => new.progress.loading && !new.rebuilds,
            step => matches!(step, InPlaceStep::Write { .. }),
        };
        if writes_keys && let Some(answer) = self.closed_to_restore(rows)? {
            return Ok(answer);
        }
        let (mut run, incarnation) = (before.clone(), self.context.origin.incarnation);
        match step {
            InPlaceStep::Count(keys) => {
                return load::count_existing(&self.txn(rows, at), keys).map(Answer::Count);
            }
            InPlaceStep::Define(new) => return self.define_missing(rows, at, new),
            InPlaceStep::Begin(new)
                if (new.progress.attempt, incarnation)
                    != (run.progress.attempt, run.incarnation) =>
            {
                // Outside the home the key stays locked, until a restore or a client replaces it.
                if let Some(key) = &run.tally.partial {
                    match self.closed_to_restore(rows)? {
                        None => load::delete_partial(&mut self.txn(rows, at), key)?,
                        Some(retry @ Answer::Retry { .. }) => return Ok(retry),
                        Some(_) => {}
                    }
                    self.maintenance.moved = true;
                }
                staged::discard(&mut View::new(rows, &mut self.run.overlay))?;
                run = InPlaceRun { incarnation, ..new.clone() };
            }
            InPlaceStep::Write { attempt, .. } | InPlaceStep::Finish { attempt }
                if *attempt != run.progress.attempt =>
            {
                return refused("another restore or a rollback has replaced this one");
            }
            InPlaceStep::Write { .. } | InPlaceStep::Finish { .. }
                if run.incarnation != incarnation =>
            {
                return refused("this cluster has rejoined meanwhile");
            }
            InPlaceStep::Write { batch, checksum, pieces, .. } if *batch > run.progress.batches => {
                if !run.progress.loading || *batch != run.progress.batches + 1 {
                    return refused("a batch arrived out of order");
                } else if let Some(reason) = self.refuses_pieces(rows, at, pieces) {
                    return refused(reason);
                } else if pieces.iter().skip(1).any(|piece| piece.offset > 0) {
                    return refused("only the first piece of a batch may continue a key");
                }
                for piece in pieces {
                    self.write_piece(rows, at, piece, &mut run)?;
                }
                self.maintenance.moved = true;
                (run.progress.batches, run.progress.checksum) = (*batch, *checksum);
            }
            InPlaceStep::Finish { .. } => run.progress.loading = false,
            InPlaceStep::Inspect | InPlaceStep::Begin(_) | InPlaceStep::Write { .. } => {}
        }
        if run != before {
            self.save_in_place_run(rows, &run);
        }
        Ok(Answer::InPlace(run))
    }

    fn save_in_place_run(&mut self, rows: &dyn Rows, run: &InPlaceRun) {
        let row = Bytes::from_static(&InPlaceRun::ROW);
        View::new(rows, &mut self.run.overlay).put(row, run.encode(), Parts::NONE);
    }

    fn write_piece(
        &mut self,
        rows: &dyn Rows,
        at: EvalContext,
        piece: &Piece,
        run: &mut InPlaceRun,
    ) -> io::Result<()> {
        self.large.restart_on(&piece.key);
        let Some(mut key) = self.staged_key(rows, at, piece, run.only_missing)? else {
            // This skips the later pieces of a key that is kept.
            let mut txn = self.txn(rows, at);
            return load::write_live(&mut txn, piece, run.only_missing, &mut run.tally);
        };
        key.append(&mut self.txn(rows, at), piece);
        count_piece("staged");
        if piece.end.is_none() {
            staged::write(&mut View::new(rows, &mut self.run.overlay), &key);
            return Ok(());
        }
        staged::end(&mut View::new(rows, &mut self.run.overlay));
        self.large.expect_install();
        key.commit(&mut self.txn(rows, at), piece, run.only_missing, &mut run.tally)
    }

    /// The staged key that a piece starts or continues, if it does.
    fn staged_key(
        &mut self,
        rows: &dyn Rows,
        at: EvalContext,
        piece: &Piece,
        only_missing: bool,
    ) -> io::Result<Option<StagedKey>> {
        if piece.offset > 0 {
            let key = staged::read(&View::new(rows, &mut self.run.overlay))?;
            return Ok(key.filter(|key| key.expects(piece)));
        }
        let (txn, name) = (self.txn(rows, at), std::slice::from_ref(&piece.key));
        if piece.end.is_some()
            || !txn.can_stage()
            || (only_missing && load::count_existing(&txn, name)? > 0)
        {
            return Ok(None);
        }
        let key = StagedKey::new(&txn, piece);
        staged::discard(&mut View::new(rows, &mut self.run.overlay))?;
        Ok(Some(key))
    }

    fn closed_to_restore(&mut self, rows: &dyn Rows) -> io::Result<Option<Answer>> {
        if self.gate.is_elsewhere() {
            return refused("its home has moved: run the command there").map(Some);
        }
        if !incarnation::has_rejoined(&View::new(rows, &mut self.run.overlay))? {
            return refused("this cluster is rejoining, and does not have all keys yet").map(Some);
        }
        Ok(self.gate.is_closed().then_some(Answer::Retry { leader: None }))
    }

    fn define_missing(
        &mut self,
        rows: &dyn Rows,
        at: EvalContext,
        new: &Definitions,
    ) -> io::Result<Answer> {
        let (view, mut merged) = (View::new(rows, &mut self.run.overlay), new.clone());
        let (libraries, indexes) = (StoredLibrary::read_all(&view)?, view.catalog()?);
        if !libraries.is_empty() {
            merged.libraries = libraries.iter().map(StoredLibrary::encode).collect();
        }
        if !indexes.indexes.is_empty() || new.indexes.indexes.is_empty() {
            merged.indexes = indexes.as_ref().clone();
        }
        if self.policy.events.flags != 0 {
            merged.events = self.policy.events.flags;
        }
        if !self.define(rows, at, &merged)? {
            return refused("a function library is not valid");
        }
        self.load_settings(rows)?;
        Ok(Answer::Done)
    }
}
