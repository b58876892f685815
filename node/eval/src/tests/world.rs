//! An in-memory group for tests: rows, an overlay with in-flight entries, a clock, and the effects
//! that its entries would send to other clusters.

use crate::merge::Losers;
use crate::merge::digest::SlotDigest;
use crate::txn::scan_cursors::ScanCache;
use crate::txn::{EvalContext, Txn};
use bytes::Bytes;
use flotilla_model::full_state::{Resume, Units};
use flotilla_model::synced;
use flotilla_model::view::{Batch, Overlay, RangeCacheBudget, RowIter, Rows, View};
use flotilla_model::{Effect, Parts, Synced, effect_of, keys};
use flotilla_protocol::command::Command;
use flotilla_protocol::resp::Reply;
use flotilla_topology::ids::{ClusterId, Incarnation, Origin};
use flotilla_topology::policy::Policy;
use flotilla_topology::slot::SlotRange;
use flotilla_topology::stamp::{Hlc, Stamp};
use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::ops::Range;

/// Counts the rows that are read, and the tombstones that a scan in RocksDB would skip.
struct Counted<'r> {
    rows: &'r BTreeMap<Bytes, Bytes>,
    tombstones: &'r BTreeSet<Bytes>,
    read: Cell<usize>,
    stepped: Cell<usize>,
    order_scans: Cell<usize>,
    calls: Cell<Calls>,
}

/// Calls that reach storage.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct Calls {
    pub(super) lookups: usize,
    pub(super) iterators: usize,
}

impl Rows for Counted<'_> {
    fn get(&self, key: &[u8]) -> io::Result<Option<Bytes>> {
        self.read.set(self.read.get() + 1);
        self.calls.update(|calls| Calls { lookups: calls.lookups + 1, ..calls });
        Rows::get(self.rows, key)
    }

    fn scan<'a>(&'a self, range: Range<Bytes>, reverse: bool) -> RowIter<'a> {
        self.calls.update(|calls| Calls { iterators: calls.iterators + 1, ..calls });
        let is_order = range.start.first() == Some(&keys::ORDER);
        self.order_scans.set(self.order_scans.get() + usize::from(is_order));
        let mut left = range.clone();
        let rows = Rows::scan(self.rows, range, reverse);
        let rows = rows.inspect(|_| self.read.set(self.read.get() + 1));
        Box::new(rows.map(Some).chain(std::iter::once(None)).filter_map(move |row| {
            let end = if reverse { &left.start } else { &left.end };
            let at = row.as_ref().map_or(end, |row| &row.as_ref().unwrap().0).clone();
            let over =
                if reverse { at.clone()..left.end.clone() } else { left.start.clone()..at.clone() };
            if !over.is_empty() {
                self.stepped.set(self.stepped.get() + self.tombstones.range(over).count());
            }
            *(if reverse { &mut left.end } else { &mut left.start }) = at;
            row
        }))
    }
}

pub(super) struct World {
    pub(super) rows: BTreeMap<Bytes, Bytes>,
    pub(super) clock: Hlc,
    pub(super) origin: Origin,
    pub(super) synced: Synced,
    pub(super) slots: SlotRange,
    pub(super) needs_tick: bool,
    pub(super) never_chunks: bool,
    /// How many stored rows the last command read.
    pub(super) rows_read: usize,
    /// How many RocksDB tombstones the last command skipped.
    pub(super) stepped: usize,
    /// How many scans of a stored order index the last command opened.
    pub(super) order_scans: usize,
    /// The lookups and iterators of the last command.
    pub(super) calls: Calls,
    /// The size of the last entry.
    pub(super) logged: usize,
    /// Rows that were deleted, and not written again.
    pub(super) tombstones: BTreeSet<Bytes>,
    /// How many ranges were deleted.
    pub(super) ranges_deleted: usize,
    overlay: Overlay,
    in_flight: VecDeque<(u64, Batch)>,
    /// How many entries stay in flight: what they wrote is then seen through the overlay.
    pub(super) flight_max: usize,
    /// The seed of commands' random choices.
    pub(super) chance: u64,
    /// The GC horizon: expiries up to this time may have been collected.
    pub(super) forgotten_ms: u64,
    /// The cache of scan cursors, if enabled.
    pub(super) marks: Option<ScanCache>,
    pub(super) policy: Policy,
    seq: u64,
    applied_ms: u64,
}

impl World {
    pub(super) fn new(cluster: u8, synced: bool) -> World {
        let mut overlay = Overlay::tracking_every_scan();
        overlay.cache_ranges_unchecked(RangeCacheBudget::new(1 << 20));
        World {
            rows: BTreeMap::new(),
            clock: Hlc::from_ms(1),
            origin: Origin { cluster: ClusterId(cluster), incarnation: Incarnation(1) },
            synced: if synced { Synced::Always } else { Synced::No },
            slots: SlotRange::ALL,
            needs_tick: false,
            never_chunks: false,
            rows_read: 0,
            stepped: 0,
            order_scans: 0,
            calls: Calls::default(),
            logged: 0,
            tombstones: BTreeSet::new(),
            ranges_deleted: 0,
            overlay,
            in_flight: VecDeque::new(),
            flight_max: 0,
            chance: 0,
            forgotten_ms: 0,
            marks: None,
            policy: Policy::UNRESTRICTED,
            seq: 0,
            applied_ms: 0,
        }
    }

    /// Drops the leader's range cache, so that reads take the rows that they do on a replica.
    pub(super) fn uncached(&mut self) -> &mut World {
        self.land(0);
        self.overlay = Overlay::tracking_every_scan();
        self
    }

    /// Advances the clock to at least `ms`.
    pub(super) fn at(&mut self, ms: u64) -> &mut World {
        self.clock = self.clock.max(Hlc::from_ms(ms));
        self
    }

    pub(super) fn context(&self, now_ms: u64) -> EvalContext {
        EvalContext {
            origin: self.origin,
            slots: self.slots,
            synced: self.synced,
            stamp: Stamp { hlc: self.clock, cluster: self.origin.cluster },
            now_ms,
            applied_clock_ms: self.applied_ms,
            forgotten_ms: self.forgotten_ms,
            chance: self.chance,
        }
    }

    /// Runs `act` as one entry, with a new timestamp.
    pub(super) fn entry<T>(&mut self, act: impl FnOnce(&mut Txn<'_>) -> T) -> (T, Vec<Effect>) {
        self.begin();
        let done = self.act(act);
        (done, self.commit())
    }

    /// Opens an entry for [`World::act`].
    pub(super) fn begin(&mut self) {
        self.seq += 1;
        self.overlay.begin(self.seq);
    }

    /// Runs `act` within the open entry, with a new timestamp.
    pub(super) fn act<T>(&mut self, act: impl FnOnce(&mut Txn<'_>) -> T) -> T {
        self.clock = self.clock.next();
        let empty = self.overlay.entry_is_empty();
        let context = self.context(self.clock.ms());
        let (read, stepped, order_scans) = (Cell::new(0), Cell::new(0), Cell::new(0));
        let rows = Counted {
            rows: &self.rows,
            tombstones: &self.tombstones,
            read,
            stepped,
            order_scans,
            calls: Cell::default(),
        };
        let mut txn =
            Txn::new(View::new(&rows, &mut self.overlay), context).with_policy(&self.policy);
        txn.never_chunks = self.never_chunks;
        if let Some(marks) = &self.marks {
            txn = txn.with_marks(marks);
        }
        let done = act(&mut txn);
        assert!(!txn.has_touched_hashes(), "every write ends by updating the indexes");
        let wrote = txn.wrote();
        self.needs_tick = txn.needs_tick();
        (self.rows_read, self.stepped) = (rows.read.get(), rows.stepped.get());
        (self.order_scans, self.calls) = (rows.order_scans.get(), rows.calls.get());
        if empty {
            let writes = !self.overlay.entry_is_empty();
            assert_eq!(wrote, writes, "a transaction knows whether it wrote");
        }
        done
    }

    /// Closes the open entry, and returns the effects that it ships.
    pub(super) fn commit(&mut self) -> Vec<Effect> {
        let batch = self.overlay.finish();
        self.logged = batch.bytes();
        let effects = self.effects(&batch);
        self.in_flight.push_back((self.seq, batch));
        self.land(self.flight_max);
        self.applied_ms = self.clock.ms();
        effects
    }

    /// Reads at the present clock, also within an open entry.
    pub(super) fn read(&mut self, line: &str) -> String {
        let args = line.split(' ').map(|word| Bytes::copy_from_slice(word.as_bytes())).collect();
        let command = Command::parse(args).unwrap();
        let context = self.context(self.clock.ms());
        let mut txn = Txn::new(View::new(&self.rows, &mut self.overlay), context);
        let reply = crate::command(&mut txn, &command).unwrap();
        assert!(!txn.wrote(), "{line} is no read");
        show(&reply)
    }

    /// Runs a command line within the open entry, and returns its reply as text.
    pub(super) fn act_line(&mut self, line: &str) -> String {
        let args = line.split(' ').map(|word| Bytes::copy_from_slice(word.as_bytes())).collect();
        let command = Command::parse(args).unwrap();
        show(&self.act(|txn| crate::command(txn, &command).unwrap()))
    }

    fn effects(&self, batch: &Batch) -> Vec<Effect> {
        if !self.synced.is_on() {
            assert!(
                batch.rows.iter().all(|row| row.key[0] != 0x62),
                "no key tombstones without sync"
            );
            return Vec::new();
        }
        let puts = batch.rows.iter().filter_map(|row| Some((row, row.value.as_ref()?)));
        let effects = puts
            .filter_map(|(row, value)| effect_of(self.origin, &row.key, value, row.parts).unwrap());
        effects.collect()
    }

    /// Enables sync in an entry of its own: deletes expired keys, and treats the rest as written
    /// now.
    pub(super) fn switch_on(&mut self) -> Stamp {
        let (stamp, _) = self.entry(|txn| {
            assert!(!crate::expire_due(txn, usize::MAX).unwrap().more);
            let stamp = txn.context.stamp;
            txn.put_row(keys::single(keys::SYNCED), synced::encode(&stamp), Parts::NONE);
            stamp
        });
        self.synced = Synced::Since(stamp);
        stamp
    }

    /// Applies all in-flight entries, and returns the group's state as a full sync sends it.
    pub(super) fn state(&mut self) -> Vec<Effect> {
        self.land(0);
        let start = Resume::at(SlotRange::ALL);
        let units = Units::new(&self.rows, SlotRange::ALL, &start, self.clock.ms());
        units.map(|unit| unit.unwrap().effect).collect()
    }

    /// Applies entries until only `in_flight` remain.
    pub(super) fn land(&mut self, in_flight: usize) {
        while self.in_flight.len() > in_flight {
            let Some((seq, batch)) = self.in_flight.pop_front() else { break };
            self.ranges_deleted += batch.range_deletes.len();
            for range in &batch.range_deletes {
                let covered = self.rows.range(range.clone());
                self.tombstones.extend(covered.map(|(row, _)| row.clone()));
            }
            for row in &batch.rows {
                match row.value {
                    Some(_) => drop(self.tombstones.remove(&row.key)),
                    None => drop(self.tombstones.insert(row.key.clone())),
                }
            }
            batch.apply_to(&mut self.rows);
            self.overlay.retire(seq);
        }
    }

    /// Runs a command, and returns its reply and the effects that it ships.
    pub(super) fn run(&mut self, words: &[&[u8]]) -> (Reply, Vec<Effect>) {
        let args = words.iter().map(|word| Bytes::copy_from_slice(word)).collect();
        let command = match Command::parse(args) {
            Ok(command) => command,
            Err(error) => return (error.reply(), Vec::new()),
        };
        self.entry(|txn| crate::command(txn, &command).unwrap())
    }

    /// Runs a command line, and returns its reply as text.
    pub(super) fn cmd(&mut self, line: &str) -> String {
        show(&self.ship(line).0)
    }

    /// Runs a command given as one line.
    pub(super) fn ship(&mut self, line: &str) -> (Reply, Vec<Effect>) {
        let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        self.run(&words)
    }

    /// Merges another cluster's effects as one entry.
    pub(super) fn take(&mut self, effects: &[Effect]) -> Losers {
        let seen = effects.iter().map(|effect| effect.max_stamp().hlc).max();
        self.clock = self.clock.max(seen.unwrap_or(Hlc::ZERO));
        let (losers, shipped) = self.entry(|txn| crate::remote(txn, effects).unwrap());
        assert!(shipped.is_empty(), "merged effects are not shipped again");
        losers
    }

    /// The digests of the data that is visible at `ms`.
    pub(super) fn digest(&mut self, ms: u64) -> Vec<SlotDigest> {
        let context = self.context(ms);
        let txn = Txn::new(View::new(&self.rows, &mut self.overlay), context);
        crate::digest(&txn, SlotRange::ALL).unwrap()
    }
}

/// The elements of an array of byte strings.
pub(super) fn elements(reply: &Reply) -> Vec<String> {
    let text = |reply: &Reply| match reply {
        Reply::Bulk(bytes) => String::from_utf8_lossy(bytes).into_owned(),
        other => panic!("{other:?}"),
    };
    match reply {
        Reply::Array(items) => items.iter().map(text).collect(),
        other => panic!("an array, not {other:?}"),
    }
}

/// A reply as one line of text.
pub(super) fn show(reply: &Reply) -> String {
    let text = |bytes: &Bytes| String::from_utf8_lossy(bytes).into_owned();
    match reply {
        Reply::Ok => "OK".into(),
        Reply::Simple(line) | Reply::Error(line) => text(line),
        Reply::Int(value) => value.to_string(),
        Reply::Bulk(value) => format!("\"{}\"", text(value)),
        Reply::Null => "nil".into(),
        Reply::Array(items) => {
            format!("[{}]", items.iter().map(show).collect::<Vec<_>>().join(" "))
        }
        Reply::Map(pairs) => {
            let pairs = pairs.iter().map(|(k, v)| format!("{}={}", show(k), show(v)));
            format!("{{{}}}", pairs.collect::<Vec<_>>().join(" "))
        }
        other => format!("{other:?}"),
    }
}
