//! Streams in a payload body.
//!
//! The entries come in nodes: a base ID and a listpack. A listpack starts with its numbers of live
//! and deleted entries and a list of field names, which entries with the same fields share. Each
//! entry has flags, its ID relative to the base, its fields and values, and its number of items.
//! The stream's counters and its consumer groups follow the nodes.
//!
//! From the formats of Redis 8.6 and 8.8, RESTORE drops the records of `XADD ... IDMP`, and gives
//! the entries that `XNACK` released to a consumer with an empty name. A group from Redis 5 gets an
//! estimated `entries-read`.

use super::decode::{Reader, form};
use super::encode::{put_number, put_text};
use super::input::bad;
use super::{packed, too_large};
use crate::commands::shared::args::Stop;
use crate::commands::shared::collection::Budget;
use crate::commands::streams::id::StreamId;
use crate::commands::streams::image::{
    BLOCK_BYTES, BLOCK_ENTRIES_MAX, GroupImage, StreamImage, check_name,
};
use crate::commands::streams::progress::Counters;
use crate::commands::streams::rows::{Consumer, CounterShare, Fields, Pending};
use crate::limits::{VALUE_BYTES_MAX, WRITE_BYTES_MAX};
use bytes::Bytes;
use flotilla_base::integer::parse_integer;
use std::collections::BTreeMap;

/// The flag of an entry that XDEL has removed.
const DELETED: i64 = 1;
/// The flag of an entry that has the node's field names.
const SAME_FIELDS: i64 = 2;

/// The most items in one node. More would not fit a write.
const ITEMS_MAX: usize = WRITE_BYTES_MAX / size_of::<Bytes>();

/// Writes the body of a stream in the form of Redis 7.0.
pub(super) fn encode(out: &mut Vec<u8>, image: &StreamImage) {
    out.push(form::STREAM_2);
    let (mut nodes, mut rest) = (Vec::new(), &image.entries[..]);
    while !rest.is_empty() {
        let mut bytes = 0;
        let has_room = |(_, fields): &&(StreamId, Fields)| {
            let had_room = bytes < BLOCK_BYTES;
            bytes += fields.bytes();
            had_room
        };
        let (node, after) =
            rest.split_at(rest.iter().take(BLOCK_ENTRIES_MAX).take_while(has_room).count());
        nodes.push(node);
        rest = after;
    }
    put_number(out, nodes.len() as u64);
    nodes.into_iter().for_each(|node| put_node(out, node, packed::StreamEncoding::Old));
    let first_id = image.entries.first().map(|(id, _)| *id);
    put_counters(out, image.entries.len() as u64, first_id, image.totals);
    put_number(out, image.groups.len() as u64);
    for (name, group) in &image.groups {
        put_text(out, name);
        encode_group(out, group);
    }
}

pub(super) fn put_node(
    out: &mut Vec<u8>,
    entries: &[(StreamId, Fields)],
    encoding: packed::StreamEncoding,
) {
    put_text(out, &entries[0].0.to_bytes());
    put_text(out, &encode_node(entries, encoding));
}

pub(super) fn put_counters(
    out: &mut Vec<u8>,
    length: u64,
    first_id: Option<StreamId>,
    totals: CounterShare,
) {
    put_number(out, length);
    for id in [totals.last_id, first_id.unwrap_or(StreamId::ZERO), totals.max_deleted_id] {
        put_id(out, id);
    }
    put_number(out, totals.entries_added as u64);
}

/// Writes how far a consumer group has read.
pub(super) fn put_progress(out: &mut Vec<u8>, last_delivered: StreamId, entries_read: Option<i64>) {
    put_id(out, last_delivered);
    put_number(out, entries_read.unwrap_or(-1) as u64);
}

pub(super) fn put_pending(out: &mut Vec<u8>, id: &[u8], pending: &Pending) {
    out.extend_from_slice(id);
    out.extend_from_slice(&pending.delivered_ms.to_le_bytes());
    put_number(out, pending.deliveries);
}

fn put_id(out: &mut Vec<u8>, id: StreamId) {
    put_number(out, id.ms);
    put_number(out, id.seq);
}

fn encode_node(entries: &[(StreamId, Fields)], encoding: packed::StreamEncoding) -> Vec<u8> {
    let (base, Fields(first)) = &entries[0];
    let mut pack = packed::ListpackWriter::new(encoding);
    for number in [entries.len(), 0, first.len() / 2] {
        pack.int(number as i64);
    }
    first.iter().step_by(2).for_each(|name| pack.text(name));
    pack.int(0);
    for (id, Fields(words)) in entries {
        let same = words.iter().step_by(2).eq(first.iter().step_by(2));
        pack.int(if same { SAME_FIELDS } else { 0 });
        pack.int(id.ms.wrapping_sub(base.ms) as i64);
        pack.int(id.seq.wrapping_sub(base.seq) as i64);
        let pairs = (words.len() / 2) as i64;
        if same {
            words.iter().skip(1).step_by(2).for_each(|value| pack.text(value));
        } else {
            pack.int(pairs);
            words.iter().for_each(|word| pack.text(word));
        }
        pack.int(if same { pairs + 3 } else { 2 * pairs + 4 });
    }
    pack.finish()
}

fn encode_group(out: &mut Vec<u8>, group: &GroupImage) {
    put_progress(out, group.last_delivered, group.entries_read);
    put_number(out, group.pending.len() as u64);
    for (id, pending) in &group.pending {
        put_pending(out, &id.to_bytes(), pending);
    }
    let owned = group.owned();
    put_number(out, group.consumers.len() as u64);
    for (name, consumer) in &group.consumers {
        put_text(out, name);
        out.extend_from_slice(&consumer.seen_ms.to_le_bytes());
        let ids = owned.get(name).map_or(&[][..], |ids| ids);
        put_number(out, ids.len() as u64);
        ids.iter().for_each(|id| out.extend_from_slice(&id.to_bytes()));
    }
}

/// Reads a stream in the form of Redis 5.0, 7.0, 7.2, 8.6 or 8.8.
pub(super) fn decode(reader: &mut Reader, form: u8, budget: Budget) -> Result<StreamImage, Stop> {
    decode_with(reader, form, budget, None)
}

pub(super) type EachEntry<'a> = &'a mut dyn FnMut(StreamId, Fields) -> Result<(), Stop>;

/// As [`decode`]. With `each`, the entries go there, and neither into the image nor the budget.
pub(super) fn decode_with(
    reader: &mut Reader,
    form: u8,
    budget: Budget,
    each: Option<EachEntry<'_>>,
) -> Result<StreamImage, Stop> {
    let (image, last_entry) = (StreamImage::default(), StreamId::ZERO);
    let mut decoder = StreamDecoder {
        reader,
        form,
        budget,
        image,
        each,
        first_entry: None,
        last_entry,
        length: 0,
    };
    for _ in 0..decoder.reader.count()? {
        decoder.node()?;
    }
    decoder.counters()?;
    for _ in 0..decoder.reader.count()? {
        decoder.group()?;
    }
    if form >= form::STREAM_4 {
        decoder.skip_idempotence()?;
    }
    Ok(decoder.image)
}

fn check(holds: bool) -> Result<(), Stop> {
    if holds { Ok(()) } else { Err(bad()) }
}

/// The items of a node that are not read yet.
struct Items<'a>(&'a [Bytes]);

impl<'a> Items<'a> {
    fn take(&mut self, many: i64) -> Result<&'a [Bytes], Stop> {
        let split = usize::try_from(many).ok().and_then(|many| self.0.split_at_checked(many));
        let (taken, rest) = split.ok_or_else(bad)?;
        self.0 = rest;
        Ok(taken)
    }

    fn int(&mut self) -> Result<i64, Stop> {
        parse_integer(&self.take(1)?[0]).ok_or_else(bad)
    }
}

struct StreamDecoder<'r, 'e> {
    reader: &'r mut Reader,
    form: u8,
    budget: Budget,
    image: StreamImage,
    each: Option<EachEntry<'e>>,
    first_entry: Option<StreamId>,
    last_entry: StreamId,
    length: u64,
}

impl StreamDecoder<'_, '_> {
    fn count_row(&mut self, bytes: usize) -> Result<(), Stop> {
        self.budget.take(bytes).map_err(|_| too_large())
    }

    fn id(&mut self) -> Result<StreamId, Stop> {
        Ok(StreamId { ms: self.reader.count()?, seq: self.reader.count()? })
    }

    fn raw_id(&mut self) -> Result<StreamId, Stop> {
        self.reader.input.array().map(StreamId::from_bytes)
    }

    /// A time, or none if it is negative, which means never.
    fn time(&mut self) -> Result<Option<u64>, Stop> {
        Ok(u64::try_from(i64::from_le_bytes(self.reader.input.array()?)).ok())
    }

    fn node(&mut self) -> Result<(), Stop> {
        let base = self.reader.text()?[..].try_into().map_err(|_| bad())?;
        let base = StreamId::from_bytes(base);
        let mut all = Vec::new();
        packed::listpack(self.reader.text()?, &mut |item| {
            all.push(item);
            if all.len() > ITEMS_MAX { Err(too_large()) } else { Ok(()) }
        })?;
        let mut items = Items(&all);
        let (live, deleted, names) = (items.int()?, items.int()?, items.int()?);
        let names = items.take(names)?;
        check(items.int()? == 0)?;
        let mut seen = (0, 0);
        while !items.0.is_empty() {
            let before = items.0.len();
            let (flags, ms, seq) = (items.int()?, items.int()? as u64, items.int()? as u64);
            let id = StreamId { ms: base.ms.wrapping_add(ms), seq: base.seq.wrapping_add(seq) };
            let fields = Fields(if flags & SAME_FIELDS != 0 {
                let pairs = names.iter().zip(items.take(names.len() as i64)?);
                pairs.flat_map(|(name, value)| [name.clone(), value.clone()]).collect()
            } else {
                let pairs = items.int()?;
                items.take(pairs.saturating_mul(2))?.to_vec()
            });
            let used = (before - items.0.len()) as i64;
            check(items.int()? == used)?;
            if flags & DELETED != 0 {
                seen.1 += 1;
                continue;
            }
            seen.0 += 1;
            check(id > self.last_entry && !fields.0.is_empty())?;
            if fields.bytes() > VALUE_BYTES_MAX {
                return Err(too_large());
            }
            self.first_entry.get_or_insert(id);
            (self.last_entry, self.length) = (id, self.length + 1);
            if let Some(each) = &mut self.each {
                each(id, fields)?;
                continue;
            }
            self.count_row(fields.bytes() + fields.0.len() * size_of::<Bytes>())?;
            self.image.entries.push((id, fields));
        }
        check(seen == (live, deleted))
    }

    fn counters(&mut self) -> Result<(), Stop> {
        let length = self.length;
        check(self.reader.count()? == length)?;
        self.image.totals.last_id = self.id()?;
        self.image.totals.entries_added = length as i64;
        if self.form != form::STREAM {
            self.id()?; // the first ID, which follows from the entries
            self.image.totals.max_deleted_id = self.id()?;
            let added = self.reader.count()?;
            self.image.totals.entries_added = i64::try_from(added).map_err(|_| bad())?;
        }
        check(self.image.totals.last_id >= self.last_entry)
    }

    fn group(&mut self) -> Result<(), Stop> {
        let name = self.reader.text()?;
        check_name(&name)?;
        self.count_row(name.len())?;
        let mut group = GroupImage { last_delivered: self.id()?, ..GroupImage::default() };
        group.entries_read = if self.form == form::STREAM {
            let (totals, first_id) = (self.image.totals, self.first_entry.unwrap_or_default());
            let counters = Counters { totals, length: self.length as i64, first_id };
            counters.added_up_to(group.last_delivered)
        } else {
            i64::try_from(self.reader.count()?).ok()
        };
        let mut unowned = BTreeMap::new();
        for _ in 0..self.reader.count()? {
            let (id, delivered_ms, deliveries) =
                (self.raw_id()?, self.time()?.unwrap_or(0), self.reader.count()?);
            self.count_row(name.len())?;
            check(unowned.insert(id, (delivered_ms, deliveries)).is_none())?;
        }
        for _ in 0..self.reader.count()? {
            let consumer = self.reader.text()?;
            check_name(&consumer)?;
            self.count_row(name.len() + consumer.len())?;
            let seen_ms = self.time()?.unwrap_or(0);
            let active_ms = if self.form >= form::STREAM_3 { self.time()? } else { Some(seen_ms) };
            let state = Consumer { seen_ms, active_ms, pending: 0 };
            check(group.consumers.insert(consumer.clone(), state).is_none())?;
            self.owned((&name, &consumer), &mut unowned, &mut group)?;
        }
        if self.form == form::STREAM_5 {
            // Entries that XNACK has released. Here each needs a consumer until it is claimed.
            if !unowned.is_empty() {
                group.consumers.entry(Bytes::new()).or_default();
            }
            self.owned((&name, &Bytes::new()), &mut unowned, &mut group)?;
        }
        check(unowned.is_empty() && self.image.groups.insert(name, group).is_none())
    }

    /// Reads a list of IDs, and moves their pending entries to a consumer.
    fn owned(
        &mut self,
        (name, consumer): (&Bytes, &Bytes),
        unowned: &mut BTreeMap<StreamId, (u64, u64)>,
        group: &mut GroupImage,
    ) -> Result<(), Stop> {
        for _ in 0..self.reader.count()? {
            let id = self.raw_id()?;
            let (delivered_ms, deliveries) = unowned.remove(&id).ok_or_else(bad)?;
            self.count_row(name.len() + 2 * consumer.len())?;
            let consumer = consumer.clone();
            group.pending.insert(id, Pending { delivered_ms, deliveries, consumer });
        }
        Ok(())
    }

    /// Skips what Redis keeps for XADD's IDMP option, which is not supported: two settings, the
    /// recent IDs of each producer, and two counters.
    fn skip_idempotence(&mut self) -> Result<(), Stop> {
        self.reader.count().and_then(|_| self.reader.count())?;
        for _ in 0..self.reader.count()? {
            self.reader.text()?;
            for _ in 0..self.reader.count()? {
                self.reader.text()?;
                self.id()?;
            }
        }
        self.reader.count().and_then(|_| self.reader.count()).map(drop)
    }
}
