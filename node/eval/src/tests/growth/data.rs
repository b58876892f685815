//! Builds the data that cases run on: the key `k`, or many keys. Elements are named by number.

use super::lines;
use super::meter::Meter;
use crate::tests::world::{World, show};
use crate::{EvalContext, ScanCache, Txn};
use bytes::Bytes;
use flotilla_model::view::{Overlay, View};
use flotilla_protocol::command::Command;
use flotilla_protocol::resp::Reply;
use std::ops::Range;

const FIRST_DELETED: usize = 100_000;
const FIRST_LIVE: usize = 200_000;
/// The elements that one command adds or removes. Sizes are multiples of it.
const BATCH: usize = 100;
/// When the cases run.
const NOW_MS: u64 = 10_000;

/// How the data came about. All but the first are in a synced namespace whose peer is away, so
/// nothing is garbage-collected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum History {
    /// N elements were added.
    Unsynced,
    /// The same.
    Synced,
    /// N elements were added and removed, and then one batch was added.
    Removed,
    /// The same, in a namespace with a home.
    RemovedAtHome,
    /// A key of N elements was deleted, and then one batch was added.
    Deleted,
    /// A key of N elements was deleted, and then N others were added.
    Rebuilt,
}

impl History {
    pub(super) fn live_data_grows(self) -> bool {
        matches!(self, History::Unsynced | History::Synced | History::Rebuilt)
    }
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Shape {
    /// Strings in many slots.
    Keys,
    /// Strings in four slots.
    KeysInFewSlots,
    /// One string. An element is a KiB.
    LargeString,
    Hash,
    ExpiringHash,
    /// Its fields have expired, and are still stored.
    ExpiredHash,
    Set,
    List,
    SortedSet,
    /// A sorted set whose scores are equal.
    LexicalSet,
    Geo,
    /// Its entries are pending with the consumer `c` of the group `g`.
    Stream,
}

/// A pattern once for each number, which replaces `#`.
fn repeated(pattern: &str, numbers: &Range<usize>) -> String {
    numbers.clone().map(|number| pattern.replace('#', &number.to_string())).collect()
}

fn batches(first: usize, count: usize) -> impl Iterator<Item = Range<usize>> {
    (first..first + count).step_by(BATCH).map(|start| start..start + BATCH)
}

impl Shape {
    pub(super) fn histories(self) -> &'static [History] {
        use History::{Deleted, Rebuilt, Removed, RemovedAtHome, Synced, Unsynced};
        match self {
            Shape::Keys | Shape::KeysInFewSlots => &[Unsynced, Synced, Removed],
            Shape::LargeString | Shape::ExpiredHash => &[Unsynced, Synced],
            Shape::Stream => &[Unsynced, Synced, Removed, RemovedAtHome, Deleted, Rebuilt],
            _ => &[Unsynced, Synced, Removed, Deleted, Rebuilt],
        }
    }

    fn creation(self) -> &'static str {
        if matches!(self, Shape::Stream) { "XGROUP CREATE k g 0 MKSTREAM" } else { "" }
    }

    fn addition(self, numbers: &Range<usize>) -> String {
        let each = |pattern: &str| repeated(pattern, numbers);
        match self {
            Shape::Keys => format!("MSET{}", each(" key:# v")),
            Shape::KeysInFewSlots => format!("MSET{}", each(" {a}# v {b}# v {c}# v {d}# v")),
            Shape::LargeString => format!("APPEND k {}", "x".repeat(BATCH << 10)),
            Shape::Hash => format!("HSET k{}", each(" # 1")),
            Shape::ExpiringHash => format!("HSETEX k EX 9000 FIELDS {BATCH}{}", each(" # 1")),
            Shape::ExpiredHash => format!("HSETEX k EX 1 FIELDS {BATCH}{}", each(" # 1")),
            Shape::Set => format!("SADD k{}", each(" #")),
            Shape::List => format!("RPUSH k{}", each(" #")),
            Shape::SortedSet => format!("ZADD k{}", each(" # #")),
            Shape::LexicalSet => format!("ZADD k{}", each(" 0 #")),
            Shape::Geo => numbers.clone().fold("GEOADD k".to_owned(), |line, number| {
                format!("{line} {} {} {number}", 10 + number % 100, 10 + number / 100 % 50)
            }),
            Shape::Stream => each("XADD k # f v;") + "XREADGROUP GROUP g c STREAMS k >",
        }
    }

    fn removal(self, numbers: &Range<usize>) -> String {
        let names = repeated(" #", numbers);
        match self {
            Shape::Keys => format!("DEL{}", repeated(" key:#", numbers)),
            Shape::KeysInFewSlots => format!("DEL{}", repeated(" {a}# {b}# {c}# {d}#", numbers)),
            Shape::LargeString => unreachable!("a string cannot shrink"),
            Shape::Hash | Shape::ExpiringHash | Shape::ExpiredHash => format!("HDEL k{names}"),
            Shape::Set => format!("SREM k{names}"),
            Shape::List => format!("LPOP k {BATCH}"),
            Shape::SortedSet | Shape::LexicalSet | Shape::Geo => format!("ZREM k{names}"),
            Shape::Stream => format!("XACK k g{names}; XDEL k{names}"),
        }
    }

    /// What the cases need besides the numbered elements.
    fn extras(self) -> &'static str {
        match self {
            Shape::Keys | Shape::KeysInFewSlots => {
                "SET k 1 EX 9000; MSET p:1 v p:2 v {p}1 v {p}2 v; PFADD sketch a b"
            }
            Shape::ExpiredHash => "HSET k kept 1",
            Shape::Set | Shape::SortedSet => "SADD few 200001 other",
            Shape::Stream => {
                "XADD k 300000 f v; XREADGROUP GROUP g d STREAMS k >; XADD k 300001 f v"
            }
            _ => "",
        }
    }
}

/// Rows that a command has read and written. A range delete counts as one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Cost {
    pub(super) read: usize,
    pub(super) written: usize,
}

pub(super) struct Data {
    world: World,
    live: usize,
    cache: ScanCache,
}

impl Data {
    pub(super) fn new(shape: Shape, history: History, size: usize) -> Data {
        let mut world = World::new(1, history != History::Unsynced);
        world.at(100).policy.has_home = history == History::RemovedAtHome;
        let mut run = |text: &str| {
            for line in lines(text) {
                let reply = world.ship(line).0;
                assert!(!reply.is_error(), "{line:.60}: {}", show(&reply));
            }
        };
        run(shape.creation());
        match history {
            History::Unsynced | History::Synced => {}
            History::Removed | History::RemovedAtHome => {
                batches(FIRST_DELETED, size).for_each(|batch| run(&shape.addition(&batch)));
                batches(FIRST_DELETED, size).for_each(|batch| run(&shape.removal(&batch)));
            }
            History::Deleted | History::Rebuilt => {
                batches(FIRST_DELETED, size).for_each(|batch| run(&shape.addition(&batch)));
                run("DEL k");
                run(shape.creation());
            }
        }
        let live = if history.live_data_grows() { size } else { BATCH };
        batches(FIRST_LIVE, live).for_each(|batch| run(&shape.addition(&batch)));
        run(shape.extras());
        world.at(NOW_MS);
        Data { world, live, cache: ScanCache::default() }
    }

    /// The lowest cost of some runs, or the reply if the command fails or finds nothing.
    pub(super) fn cost(&self, line: &str, runs: u64) -> Result<Cost, String> {
        let mut lowest = Cost { read: usize::MAX, written: usize::MAX };
        for chance in 0..runs {
            lowest = lowest.min(self.evaluate(line, chance)?.1);
        }
        Ok(lowest)
    }

    /// Runs a command, and discards its writes.
    fn evaluate(&self, line: &str, chance: u64) -> Result<(Reply, Cost), String> {
        let args = line.split(' ').map(|word| self.argument(word)).collect::<Result<_, _>>()?;
        let command = Command::parse(args).map_err(|error| show(&error.reply()))?;
        let (meter, mut overlay) = (Meter::new(&self.world.rows), Overlay::new());
        overlay.begin(1);
        let context = EvalContext { chance, ..self.world.context(NOW_MS) };
        let txn = Txn::new(View::new(&meter, &mut overlay), context);
        let mut txn = txn.with_policy(&self.world.policy).with_marks(&self.cache);
        let reply = crate::command(&mut txn, &command).unwrap();
        let nothing = [Reply::Null, Reply::NullArray, Reply::Array(Vec::new())];
        if reply.is_error() || nothing.contains(&reply) {
            return Err(show(&reply));
        }
        let batch = overlay.finish();
        let written = batch.rows.len() + batch.range_deletes.len();
        Ok((reply, Cost { read: meter.read.get(), written }))
    }

    fn argument(&self, word: &str) -> Result<Bytes, String> {
        let number = match word {
            "<half>" => self.live / 2,
            "<middle>" => FIRST_LIVE + self.live / 2,
            "<last>" => FIRST_LIVE + self.live - 1,
            "<empty>" => return Ok(Bytes::new()),
            "<dump>" => {
                return match self.evaluate("DUMP k", 0)?.0 {
                    Reply::Bulk(payload) => Ok(payload),
                    other => Err(show(&other)),
                };
            }
            _ => return Ok(Bytes::copy_from_slice(word.as_bytes())),
        };
        Ok(Bytes::from(number.to_string()))
    }
}
