//! The workloads of the section `types`, by the data that they run on.
//!
//! Sizes follow the scale: at 100,000, `any(10)` is one of 10,000 numbers, and a load of 300 per
//! mille has 30,000 commands. The loads are long enough for about a second of CPU time.
//!
//! `--keys` sets the scale, from a tenth to ten times the default. By default the datasets are:
//! * Strings: 25,000 of 128 bytes, 1,000 of 16 KiB, and 200 of 100 KiB.
//! * Hashes: 20,000 of 10 fields, and one of 50,000.
//! * Sets and sorted sets: 10,000 of 10 members, and one of 50,000.
//! * 10 lists of 5,000 elements, and 50 streams of 400 entries.

use super::super::CONNECTIONS;
use crate::bench::steps::{Step, Template};
use Effect::{Read, Write};
use Reply::{Count, PerPair, Values};

/// Each connection has a stream of its own, so that it knows the IDs.
const STREAMS: u32 = CONNECTIONS as u32;

/// Data that new servers are given, and the workloads that then run on it.
pub(super) struct Dataset {
    /// The size of each `?`.
    pub(super) value_bytes: usize,
    /// The loads that write the data: their size in thousandths of the scale, and their commands.
    pub(super) loads: &'static [(u32, Template)],
    /// In the order in which they run. None depends on an earlier one. At most two write, so that
    /// the flushes between them leave too few files for a compaction.
    pub(super) workloads: &'static [Workload],
}

pub(super) struct Workload {
    pub(super) name: &'static str,
    pub(super) effect: Effect,
    /// Its commands, in thousandths of the scale.
    pub(super) per_mille: u32,
    pub(super) reply: Reply,
    pub(super) template: Template,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Effect {
    Read,
    Write,
}

/// What shows that a command did its work.
#[derive(Clone, Copy)]
pub(super) enum Reply {
    /// So many strings or integers.
    Values(u64),
    /// An integer other than 0.
    Count,
    /// So many strings or integers for each pair of commands, and no 0.
    PerPair(u64),
}

const fn workload(
    name: &'static str,
    effect: Effect,
    per_mille: u32,
    reply: Reply,
    template: Template,
) -> Workload {
    Workload { name, effect, per_mille, reply, template }
}

pub(super) static DATASETS: [Dataset; 11] = [
    Dataset {
        value_bytes: 128,
        loads: &[(250, |s| format!("SET k:{} ?", s.each(4)))],
        workloads: &[
            workload("get", Read, 2000, Values(1), |s| format!("GET k:{}", s.any(4))),
            workload("set", Write, 750, Values(1), |s| format!("SET k:{} ?", s.any(1))),
            workload("incr", Write, 750, Count, |s| format!("INCR n:{}", s.any(10))),
        ],
    },
    // A number may have counter totals, so it takes other paths than a string.
    Dataset {
        value_bytes: 0,
        loads: &[(250, |s| format!("SET k:{} {}", s.each(4), s.number))],
        workloads: &[
            workload("get-number", Read, 2000, Values(1), |s| format!("GET k:{}", s.any(4))),
            workload("set-number", Write, 750, Values(1), |s| {
                format!("SET k:{} {}", s.any(1), s.number)
            }),
        ],
    },
    Dataset {
        value_bytes: 16 << 10,
        loads: &[(10, |s| format!("SET k:{} ?", s.each(100)))],
        workloads: &[
            workload("get-16k", Read, 200, Values(1), |s| format!("GET k:{}", s.any(100))),
            workload("set-16k", Write, 50, Values(1), |s| format!("SET k:{} ?", s.any(100))),
        ],
    },
    Dataset {
        value_bytes: 100 << 10,
        loads: &[(2, |s| format!("SET k:{} ?", s.each(500)))],
        workloads: &[
            workload("get-100k", Read, 50, Values(1), |s| format!("GET k:{}", s.any(500))),
            workload("set-100k", Write, 10, Values(1), |s| format!("SET k:{} ?", s.any(500))),
        ],
    },
    Dataset {
        value_bytes: 32,
        loads: &[(200, |s| format!("HSET k:{}{}", s.each(5), small(s, field)))],
        workloads: &[
            workload("hgetall", Read, 300, Values(20), |s| format!("HGETALL k:{}", s.any(5))),
            workload("hset-new", Write, 150, Count, |s| {
                format!("HSET k:{}{}", s.fresh(), small(s, field))
            }),
            workload("del", Write, 200, Count, |s| format!("DEL k:{}", s.each(5))),
        ],
    },
    Dataset {
        value_bytes: 32,
        loads: &[(10, |s| format!("HSET large{}", large(s, |_, n| format!(" m{n} {n}"))))],
        workloads: &[
            workload("hget-large", Read, 1000, Values(1), |s| format!("HGET large m{}", s.any(2))),
            workload("hincrby-large", Write, 400, Count, |s| {
                format!("HINCRBY large m{} 1", s.any(2))
            }),
            workload("hset-large", Write, 400, Values(1), |s| {
                format!("HSET large m{} ?", s.any(2))
            }),
        ],
    },
    Dataset {
        value_bytes: 0,
        loads: &[
            (100, |s| format!("SADD k:{}{}", s.each(10), small(s, member))),
            (10, |s| format!("SADD large{}", large(s, member))),
        ],
        workloads: &[
            workload("smembers", Read, 300, Values(10), |s| format!("SMEMBERS k:{}", s.any(10))),
            workload("sismember-large", Read, 1000, Count, |s| {
                format!("SISMEMBER large m{}", s.any(2))
            }),
            workload("sadd", Write, 400, Count, |s| format!("SADD k:{} {}", s.any(10), s.fresh())),
            workload("sadd-large", Write, 400, Count, |s| format!("SADD large {}", s.fresh())),
        ],
    },
    Dataset {
        value_bytes: 0,
        loads: &[(100, |s| format!("ZADD k:{}{}", s.each(10), small(s, scored)))],
        workloads: &[
            workload("zrange", Read, 300, Values(10), |s| format!("ZRANGE k:{} 0 9", s.any(10))),
            workload("zrank", Read, 300, Values(1), |s| {
                format!("ZRANK k:{} m{}", s.any(10), s.below(10))
            }),
            workload("zincrby", Write, 250, Values(1), |s| {
                format!("ZINCRBY k:{} {} m{}", s.any(10), 1 + s.below(1000), s.below(10))
            }),
            workload("zadd", Write, 250, Values(1), |s| {
                format!("ZADD k:{} {} m{}", s.any(10), score(s), s.below(20))
            }),
        ],
    },
    Dataset {
        value_bytes: 0,
        loads: &[(10, |s| format!("ZADD large{}", large(s, scored)))],
        workloads: &[
            workload("zrange-large", Read, 300, Values(10), |_| "ZRANGE large 0 9".into()),
            workload("zrank-large", Read, 5, Values(1), |s| format!("ZRANK large m{}", s.any(2))),
            workload("zincrby-large", Write, 250, Values(1), |s| {
                format!("ZINCRBY large {} m{}", 1 + s.below(1000), s.any(2))
            }),
            workload("zadd-large", Write, 250, Values(1), |s| {
                format!("ZADD large {} m{}", score(s), s.any(1))
            }),
        ],
    },
    Dataset {
        value_bytes: 64,
        loads: &[(50, |s| format!("RPUSH k:{}{}", s.number % 10, " ?".repeat(10)))],
        workloads: &[
            workload("lrange", Read, 300, Values(10), |s| format!("LRANGE k:{} 0 9", s.below(10))),
            workload("rpush", Write, 300, Count, |s| format!("RPUSH k:{} ?", s.below(10))),
            // Half of the connections produce, and the others consume.
            workload("lpush-rpop", Write, 300, PerPair(2), |s| match s.number % 2 {
                0 => format!("LPUSH k:{} ?", s.below(10)),
                _ => format!("RPOP k:{}", s.below(10)),
            }),
        ],
    },
    Dataset {
        value_bytes: 64,
        loads: &[(200, |s| match own_stream(s) {
            (stream, 0) => format!("XGROUP CREATE k:{stream} g 0 MKSTREAM"),
            (stream, turn) => format!("XADD k:{stream} {turn}-0 f ?"),
        })],
        workloads: &[
            workload("xrange", Read, 200, Values(30), |s| {
                format!("XRANGE k:{} - + COUNT 10", s.below(STREAMS))
            }),
            workload("xreadgroup-xack", Write, 200, PerPair(5), |s| match own_stream(s) {
                (stream, turn) if turn % 2 == 1 => format!("XACK k:{stream} g {}-0", turn / 2 + 1),
                (stream, _) => format!("XREADGROUP GROUP g c COUNT 1 STREAMS k:{stream} >"),
            }),
            workload("xadd", Write, 400, Values(1), |s| {
                format!("XADD k:{} * f ?", s.below(STREAMS))
            }),
        ],
    },
];

/// Writes element `n` of a collection, after a space.
type Element = fn(&mut Step<'_>, u32) -> String;

/// The ten elements of a small collection.
fn small(step: &mut Step<'_>, element: Element) -> String {
    (0..10).map(|n| element(step, n)).collect()
}

/// Fifty elements. A load of 10 per mille writes all those of `any(2)`.
fn large(step: &mut Step<'_>, element: Element) -> String {
    let first = step.number * 50;
    (first..first + 50).map(|n| element(step, n)).collect()
}

fn field(_: &mut Step<'_>, n: u32) -> String {
    format!(" m{n} ?")
}

fn member(_: &mut Step<'_>, n: u32) -> String {
    format!(" m{n}")
}

fn scored(step: &mut Step<'_>, n: u32) -> String {
    format!(" {} m{n}", score(step))
}

fn score(step: &mut Step<'_>) -> u32 {
    step.below(1_000_000)
}

/// The connection's stream, and how many commands the connection has sent before.
fn own_stream(step: &Step<'_>) -> (u32, u32) {
    (step.number % STREAMS, step.number / STREAMS)
}
