//! RESTORE's decoders for callers outside the evaluator: reads RDB values of any size item by item,
//! holding one string or one compact node in memory at a time.
//!
//! Unlike RESTORE, it cannot notice that a member occurs twice.

use super::decode::{Reader, fitting, form, type_of};
use super::input::{Input, bad};
use super::{VERSION_OF_STREAMS, expiring, stream, too_large, with_footer};
use crate::commands::shared::args::Stop;
use crate::commands::shared::collection::Budget;
use crate::commands::streams::id::StreamId;
use crate::commands::streams::image::{GroupImage, StreamImage};
use crate::limits::VALUE_BYTES_MAX;
use bytes::Bytes;
use flotilla_model::Type;
use flotilla_model::types::sorted_set::score_of;
use flotilla_protocol::resp::Reply;
use std::io;
use std::ops::Range;
use std::sync::Arc;

pub use super::input::RdbSource;

/// One part of a value. Stream IDs are pairs of a time and a sequence number.
#[derive(Debug, Clone, PartialEq)]
pub enum RdbItem {
    /// A whole string.
    String(Bytes),
    /// The next element of a list.
    ListElement(Bytes),
    /// A member of a set.
    Member(Bytes),
    /// A member of a sorted set, and its score.
    Scored(Bytes, f64),
    /// A field of a hash, its value, and its expiry in milliseconds since 1970.
    Field(Bytes, Bytes, Option<u64>),
    /// The next entry of a stream: its ID, and its fields and values in turn.
    Entry((u64, u64), Vec<Bytes>),
    /// The last item of every stream.
    StreamEnd(Box<RdbStreamEnd>),
}

/// What a stream holds besides its entries.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct RdbStreamEnd {
    /// The highest ID that was ever added.
    pub last_id: (u64, u64),
    /// The highest ID that XDEL has removed.
    pub max_deleted_id: (u64, u64),
    /// How many entries were ever added.
    pub entries_added: i64,
    /// The consumer groups.
    pub groups: Vec<RdbGroup>,
    /// A RESTORE payload of a new, empty stream with all of these groups' state.
    pub groups_payload: Bytes,
}

/// A consumer group of a stream.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct RdbGroup {
    /// The group's name.
    pub name: Bytes,
    /// The ID after which the next read starts.
    pub last_delivered: (u64, u64),
    /// The unacknowledged entries, in order.
    pub pending: Vec<RdbPending>,
}

/// The ID of an unacknowledged entry, and its consumer.
pub type RdbPending = ((u64, u64), Bytes);

/// A RESTORE payload from a value's type byte and body.
pub fn seal_payload(form: u8, body: &[u8], version: u16) -> Bytes {
    with_footer([&[form], body].concat(), version)
}

/// Reads a range of a source. Invalid input is [`io::ErrorKind::InvalidData`], and input beyond
/// Flotilla's limits [`io::ErrorKind::Unsupported`].
pub struct RdbReader {
    reader: Reader,
    end: u64,
}

impl RdbReader {
    /// Starts at the beginning of `range`.
    pub fn new(source: Arc<dyn RdbSource>, range: Range<u64>) -> RdbReader {
        RdbReader { end: range.end, reader: Reader::streaming(Input::of_source(source, range)) }
    }

    /// The position of the next byte in the source.
    pub fn position(&self) -> u64 {
        self.end - self.reader.input.left()
    }

    /// Reads `N` raw bytes.
    pub fn array<const N: usize>(&mut self) -> io::Result<[u8; N]> {
        self.reader.input.array().map_err(io_error)
    }

    /// Reads a number in the length encoding.
    pub fn length(&mut self) -> io::Result<u64> {
        self.reader.count().map_err(io_error)
    }

    /// Reads a string in any of its encodings.
    pub fn string(&mut self) -> io::Result<Bytes> {
        self.reader.text().map_err(io_error)
    }

    /// Whether [`RdbReader::value`] can read values with this type byte.
    pub fn knows(form: u8, version: u16) -> bool {
        let is_plain = form == form::STRING || is_stream(form) || type_of(form).is_ok();
        expiring::is_expiring(form, version).is_ok_and(|is_expiring| is_expiring || is_plain)
    }

    /// Reads the body of a value. An error of `each` ends the reading and is returned. A stream's
    /// groups are read whole, and must fit one RESTORE under a name of `key_bytes`.
    pub fn value(
        &mut self,
        (form, version): (u8, u16),
        key_bytes: usize,
        each: &mut dyn FnMut(RdbItem) -> io::Result<()>,
    ) -> io::Result<()> {
        let mut each = |item| each(item).map_err(Stop::Io);
        read_value(&mut self.reader, (form, version), key_bytes, &mut each).map_err(io_error)
    }
}

fn is_stream(form: u8) -> bool {
    matches!(form, form::STREAM | form::STREAM_2 | form::STREAM_3 | form::STREAM_4 | form::STREAM_5)
}

fn read_value(
    reader: &mut Reader,
    (form, version): (u8, u16),
    key_bytes: usize,
    each: &mut dyn FnMut(RdbItem) -> Result<(), Stop>,
) -> Result<(), Stop> {
    if expiring::is_expiring(form, version)? {
        return expiring::each_field(reader, form, version, &mut |field| {
            each(RdbItem::Field(field.name, field.value, field.expires_ms))
        });
    }
    if form == form::STRING {
        return each(RdbItem::String(fitting(reader.text()?)?));
    }
    if is_stream(form) {
        let entries: stream::EachEntry<'_> =
            &mut |id, fields| each(RdbItem::Entry(pair(id), fields.0));
        let budget = Budget::write_under(key_bytes);
        let image = stream::decode_with(reader, form, budget, Some(entries))?;
        return each(RdbItem::StreamEnd(Box::new(stream_end(image))));
    }
    let ty = type_of(form)?;
    reader.each_element(form, &mut |name, value| {
        each(match ty {
            Type::List => RdbItem::ListElement(value),
            Type::Set => RdbItem::Member(name),
            Type::SortedSet => RdbItem::Scored(name, score_of(&value).ok_or_else(bad)?),
            Type::Hash => RdbItem::Field(name, value, None),
            Type::String | Type::Stream => return Err(bad()),
        })
    })
}

fn pair(id: StreamId) -> (u64, u64) {
    (id.ms, id.seq)
}

fn stream_end(mut image: StreamImage) -> RdbStreamEnd {
    let totals = std::mem::take(&mut image.totals);
    let group = |(name, group): (&Bytes, &GroupImage)| RdbGroup {
        name: name.clone(),
        last_delivered: pair(group.last_delivered),
        pending: group.pending.iter().map(|(id, one)| (pair(*id), one.consumer.clone())).collect(),
    };
    let mut body = Vec::new();
    stream::encode(&mut body, &image);
    RdbStreamEnd {
        last_id: pair(totals.last_id),
        max_deleted_id: pair(totals.max_deleted_id),
        entries_added: totals.entries_added,
        groups: image.groups.iter().map(group).collect(),
        groups_payload: with_footer(body, VERSION_OF_STREAMS),
    }
}

fn io_error(stop: Stop) -> io::Error {
    match (stop, too_large()) {
        (Stop::Io(error), _) => error,
        (Stop::Reply(reply), Stop::Reply(limit)) if reply == limit => io::Error::new(
            io::ErrorKind::Unsupported,
            format!(
                "it has a string, element or entry of more than {} MiB, or consumer groups with \
                 more than about 130,000 pending entries",
                VALUE_BYTES_MAX >> 20
            ),
        ),
        (Stop::Reply(Reply::Error(line)), _) => {
            let line = String::from_utf8_lossy(&line);
            // Every other error names a limit, such as the length of a group's name.
            let kind = match line.starts_with("ERR Bad data format") {
                true => io::ErrorKind::InvalidData,
                false => io::ErrorKind::Unsupported,
            };
            io::Error::new(kind, line.trim_start_matches("ERR ").to_owned())
        }
        (Stop::Reply(_), _) => io::ErrorKind::InvalidData.into(),
    }
}
