//! Names the rows that queued work will read, so that the engine can load them in parallel while
//! its reads are expensive.

use crate::leader::Work;
use crate::replica::Group;
use crate::replica::queue::Queued;
use crate::sync::full::import_request::{StateRequest, StateStep};
use bytes::Bytes;
use flotilla_base::codec::Decoder;
use flotilla_model::Effect;
use flotilla_model::keys;
use flotilla_protocol::command::Command;
use flotilla_topology::slot::Slot;

/// The metadata rows of the commands' keys. They hold the values of strings.
fn rows_of_commands(commands: &[Command]) -> impl Iterator<Item = Bytes> {
    commands.iter().flat_map(Command::keys).map(|key| keys::head(Slot::of(key), key))
}

/// The rows into which an effect is merged. An invalid one is left to the evaluator.
fn rows_of_effect(body: &Bytes) -> impl Iterator<Item = Bytes> + use<> {
    let effect = Effect::from_wire(&mut Decoder::shared(body)).ok();
    let element = match &effect {
        Some(Effect::Element { slot, key, ty, name, .. }) => {
            Some(keys::element(*slot, key, *ty, name))
        }
        _ => None,
    };
    effect.map(|effect| keys::head(effect.slot(), effect.key())).into_iter().chain(element)
}

impl Group {
    /// Prepares work for the evaluator's queue, and starts loading its rows if that pays.
    pub(super) fn queued(&self, work: Work) -> Queued {
        self.count_work(&work);
        match &work {
            _ if !self.engine.has_costly_reads() => {}
            Work::Exec { commands, .. } => self.prefetch(rows_of_commands(commands)),
            Work::Remote { batch, .. } => {
                self.prefetch(batch.effects.iter().flat_map(|it| rows_of_effect(&it.body)));
            }
            Work::State {
                request: StateRequest { step: StateStep::Chunk { effects, .. }, .. },
                ..
            } => self.prefetch(effects.iter().flat_map(rows_of_effect)),
            _ => {}
        }
        work.into()
    }

    /// Starts loading the rows of a pipeline of reads, except the first, which is read at once.
    pub(super) fn prefetch_reads(&self, commands: &[Command]) {
        if commands.len() > 1 && self.engine.is_cold() {
            self.prefetch(rows_of_commands(commands).skip(1));
        }
    }

    fn prefetch(&self, rows: impl Iterator<Item = Bytes>) {
        let tablet = self.applied().tablet;
        self.engine.prefetch(rows.map(|row| tablet.key(&row)));
    }
}
