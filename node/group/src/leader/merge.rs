//! Merges a batch of another cluster in an entry of its own, and shows it to the large commands.

use super::old_values::Arrival;
use super::{Leader, LeaderClock};
use crate::messages::sync::{Answer, BatchResult, RemoteAnswer, RemoteBatch, RemoteEffect};
use crate::proposer::jobs::AnswerJob;
use crate::sync::batch::{self, Merge};
use crate::sync::home::Statement;
use flotilla_base::codec::Decoder;
use flotilla_model::Effect;
use flotilla_model::view::Rows;
use std::io;
use tokio::sync::oneshot;

/// An effect with its log index. `None` for a message or a home statement.
fn decode(shipped: &RemoteEffect) -> Option<(u64, Effect)> {
    Some((shipped.index, Effect::from_wire(&mut Decoder::shared(&shipped.body)).ok()?))
}

impl Leader {
    pub(super) fn merge_batch(
        &mut self,
        rows: &dyn Rows,
        clock: LeaderClock,
        batch: &RemoteBatch,
        answer: oneshot::Sender<RemoteAnswer>,
    ) -> io::Result<()> {
        let merging = match self.before_merge(rows, clock, batch)? {
            Arrival::Due(merging) => merging,
            Arrival::HeldBack(cursor) => {
                let result = Answer::Done(BatchResult::Gap { cursor });
                self.job(clock, AnswerJob::new(result, answer), false);
                return Ok(());
            }
        };
        let effects = match self.large.has_plans() || merging.concerns_pins() {
            true => batch.effects.iter().filter_map(decode).collect(),
            false => Vec::new(),
        };
        self.close(); // an entry has one origin
        self.outdate_plans(rows, clock, &effects)?;
        self.join_batch(rows, clock, batch, answer)?;
        self.after_merge(rows, clock, batch, &effects, merging)?;
        self.close();
        if batch.effects.iter().any(|effect| Effect::is_staged(&effect.body)) {
            self.large.expect_install();
        }
        if batch.effects.iter().any(|effect| Statement::is_one(&effect.body)) {
            self.reload_home(rows, clock)?;
        }
        Ok(())
    }

    fn join_batch(
        &mut self,
        rows: &dyn Rows,
        clock: LeaderClock,
        batch: &RemoteBatch,
        answer: oneshot::Sender<RemoteAnswer>,
    ) -> io::Result<()> {
        let (proposer, level) = (&mut self.run, self.policy.level);
        match batch::evaluate_batch(&self.context, proposer, rows, clock.wall_ms, batch, level)? {
            // The answer was read through the overlay, so it must wait for the pending entries.
            Merge::Answer(result) => self.job(clock, AnswerJob::new(result, answer), false),
            Merge::Entry { cursor, first, last } => {
                self.maintenance.moved |= !batch.effects.is_empty();
                self.run.set_origin(batch.origin, first, last);
                let result = Answer::Done(BatchResult::Accepted { cursor });
                self.job(clock, AnswerJob::new(result, answer), true);
            }
        }
        Ok(())
    }
}
