//! Names the rows that queued work will read, so that the engine can load them in parallel while
//! its reads are expensive.

use crate::leader::Work;
use crate::messages::transaction::Ask;
use crate::replica::Group;
use crate::replica::queue::Queued;
use crate::sync::full::import_request::{StateRequest, StateStep};
use bytes::Bytes;
use flotilla_base::codec::Decoder;
use flotilla_engine::rocks::{KeyReads, PREFETCH_ROWS_MAX, Prefetch};
use flotilla_model::{Effect, Type};
use flotilla_protocol::command::{Command, Id};
use flotilla_topology::routing::Routing;
use std::iter;

/// The options that may precede the members of ZADD and GEOADD.
const ADD_OPTIONS: [&str; 6] = ["NX", "XX", "GT", "LT", "CH", "INCR"];

/// What decides, besides the work itself, which rows are read.
#[derive(Clone, Copy)]
struct Namespace {
    routing: Routing,
    synced: bool,
}

impl Namespace {
    fn reads_of_work<'w>(self, work: &'w Work) -> Box<dyn Iterator<Item = KeyReads> + 'w> {
        match work {
            Work::Exec { commands, .. } => Box::new(self.reads_of_commands(commands)),
            Work::Ask { ask: Ask::WriteAndWatch(command), .. } => {
                Box::new(self.reads_of_commands(std::slice::from_ref(command)))
            }
            Work::Ask { ask: Ask::Transact(all), .. } if all.conditions.is_empty() => {
                Box::new(self.reads_of_commands(&all.then))
            }
            // Which branch runs is not known yet.
            Work::Ask { ask: Ask::Transact(all), .. } => {
                Box::new(all.conditions.iter().map(move |it| self.metadata_of(&it.key)))
            }
            Work::Remote { batch, .. } => {
                Box::new(reads_of_effects(batch.effects.iter().map(|it| &it.body)))
            }
            Work::State {
                request: StateRequest { step: StateStep::Chunk { effects, .. }, .. },
                ..
            } => Box::new(reads_of_effects(effects.iter())),
            _ => Box::new(iter::empty()),
        }
    }

    /// The metadata of the commands' keys, which holds the values of strings, and the elements that
    /// the commands name.
    fn reads_of_commands(self, commands: &[Command]) -> impl Iterator<Item = KeyReads> {
        commands.iter().flat_map(move |command| {
            command.keys().map(move |key| KeyReads {
                elements: elements_of(command),
                // Only in an unsynced namespace does a key without metadata have no elements.
                even_if_new: self.synced && adds_elements(command),
                ..self.metadata_of(key)
            })
        })
    }

    fn metadata_of(self, key: &Bytes) -> KeyReads {
        let slot = self.routing.slot(key);
        KeyReads { slot, key: key.clone(), elements: Vec::new(), even_if_new: false }
    }
}

/// The elements that a common command looks up by name, in each of its keys.
fn elements_of(command: &Command) -> Vec<(Type, Bytes)> {
    let words = command.args.get(2..).unwrap_or_default();
    let is_option =
        |word: &&Bytes| ADD_OPTIONS.iter().any(|it| word.eq_ignore_ascii_case(it.as_bytes()));
    let options = || words.iter().take_while(is_option).count();
    // The position of the first name among the words, and the distance to the next.
    let (ty, first, step) = match command.spec.id {
        Id::Hset | Id::HmSet | Id::HsetNx | Id::HincrBy | Id::HincrByFloat => (Type::Hash, 0, 2),
        Id::Hdel | Id::Hget | Id::HmGet | Id::Hexists => (Type::Hash, 0, 1),
        Id::Sadd | Id::Srem | Id::SisMember | Id::SmisMember => (Type::Set, 0, 1),
        Id::Smove => (Type::Set, 1, 1),
        Id::Zadd => (Type::SortedSet, options() + 1, 2),
        Id::GeoAdd => (Type::SortedSet, options() + 2, 3),
        Id::ZincrBy => (Type::SortedSet, 1, 1),
        Id::Zrem | Id::Zscore | Id::Zmscore => (Type::SortedSet, 0, 1),
        _ => return Vec::new(),
    };
    let names = words.iter().skip(first).step_by(step).take(PREFETCH_ROWS_MAX);
    names.map(|name| (ty, name.clone())).collect()
}

/// Whether a command creates its key with the elements that it names.
fn adds_elements(command: &Command) -> bool {
    let id = command.spec.id;
    matches!(id, Id::Hset | Id::HmSet | Id::HsetNx | Id::HincrBy | Id::HincrByFloat)
        || matches!(id, Id::Sadd | Id::Smove | Id::Zadd | Id::GeoAdd | Id::ZincrBy)
}

/// The rows into which effects are merged. An invalid effect is left to the evaluator.
fn reads_of_effects<'e>(bodies: impl Iterator<Item = &'e Bytes>) -> impl Iterator<Item = KeyReads> {
    // The pieces of large writes and chunks travel as elements of a string, but have other rows.
    let bodies = bodies.filter(|body| !Effect::is_staged(body));
    let effects = bodies.filter_map(|body| Effect::from_wire(&mut Decoder::shared(body)).ok());
    let mut effects =
        effects.filter(|it| !matches!(it, Effect::Element { ty: Type::String, .. })).peekable();
    iter::from_fn(move || {
        let (slot, key) = effects.peek().map(|first| (first.slot(), first.key().clone()))?;
        let of_key = iter::from_fn(|| effects.next_if(|it| it.key() == &key));
        let elements = of_key.take(PREFETCH_ROWS_MAX).filter_map(|effect| match effect {
            Effect::Element { ty, name, .. } => Some((ty, name)),
            Effect::Head { .. } => None,
        });
        let elements = elements.collect();
        Some(KeyReads { slot, key, elements, even_if_new: true })
    })
}

impl Group {
    /// Prepares work for the evaluator's queue, and starts loading its rows if that pays.
    pub(super) fn queued(&self, work: Work) -> Queued {
        self.count_work(&work);
        let mut queued = Queued::from(work);
        if self.engine.has_costly_reads() && !queued.work.is_background() {
            let reads = self.namespace_rules().reads_of_work(&queued.work);
            queued.prefetch = self.engine.prefetch(self.applied().tablet, reads);
        }
        queued
    }

    /// Starts loading the rows of a pipeline of reads, except the first, which is read at once.
    pub(super) fn prefetch_reads(&self, commands: &[Command]) -> Option<Prefetch> {
        if commands.len() < 2 || !self.engine.is_cold() {
            return None;
        }
        let reads = self.namespace_rules().reads_of_commands(commands).skip(1);
        self.engine.prefetch(self.applied().tablet, reads)
    }

    fn namespace_rules(&self) -> Namespace {
        Namespace { routing: self.policy.get().options.routing, synced: self.synced().is_on() }
    }
}

#[cfg(test)]
mod tests;
