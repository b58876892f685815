//! The steps of archives and restores that go through a group's log.

use super::in_place::InPlaceStep;
use super::state::{Hold, Progress};
use bytes::Bytes;
use flotilla_base::codec::{DecodeError, Decoder, Encoder};
use flotilla_eval::LIBRARIES_MAX;
use flotilla_eval::load::{Item, Piece};
use flotilla_model::Type;
use flotilla_model::index::Catalog;

/// What a restored group gets besides its keys.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Definitions {
    /// The values of the library rows. They replace the group's libraries.
    pub libraries: Vec<Bytes>,
    /// The flags of `notify-keyspace-events`.
    pub events: u16,
    /// The database number in the channels of those events.
    pub database: u32,
    /// The secondary indexes. They replace the group's indexes, and are built after the restore.
    pub indexes: Catalog,
}

impl Definitions {
    pub(super) fn put(&self, out: &mut Encoder) {
        out.put_varint(self.libraries.len() as u64);
        self.libraries.iter().for_each(|library| out.put_bytes(library));
        out.put_u16(self.events);
        out.put_u32(self.database);
        out.put_bytes(&self.indexes.encode());
    }

    pub(super) fn take(input: &mut Decoder<'_>) -> Result<Definitions, DecodeError> {
        let count = input.count(LIBRARIES_MAX, 1)?;
        let libraries = (0..count).map(|_| input.bytes(usize::MAX));
        let libraries = libraries.collect::<Result<_, _>>()?;
        let (events, database) = (input.u16()?, input.u32()?);
        let indexes = Catalog::decode(&input.bytes(usize::MAX)?)?;
        Ok(Definitions { libraries, events, database, indexes })
    }
}

/// A step that a group's leader evaluates.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// Creates an archive's hold at index 0, or moves the existing one.
    Hold(Hold),
    /// Removes the hold of an archive. With `dry_run`, only checks that it exists.
    Release { archive: u64, dry_run: bool },
    /// Reads the state of the group's latest restore.
    Inspect,
    /// Starts a restore in an empty group, which then refuses clients.
    Begin(Progress),
    /// Writes the batch with this number, unless the group has it.
    Load { attempt: u64, batch: u64, checksum: u32, pieces: Vec<Piece> },
    /// Ends a restore after so many batches, and serves clients again.
    Commit { attempt: u64, batches: u64, definitions: Definitions },
    /// Deletes what an unfinished restore has loaded, and serves clients again.
    Abort { attempt: u64 },
    /// A step of a restore into a live group.
    InPlace(InPlaceStep),
}

impl Step {
    /// Its tag among the requests of RPC kind 23, which refuses it: a node may not restore.
    pub(crate) const ASK_TAG: u8 = 120;

    /// Whether it is part of a restore.
    pub fn restores(&self) -> bool {
        !matches!(self, Step::Hold(_) | Step::Release { .. })
    }

    /// The bytes of a batch that its checksum covers.
    pub fn encode_pieces(pieces: &[Piece]) -> Bytes {
        let mut out = Encoder::new();
        put_pieces(&mut out, pieces);
        out.into_bytes()
    }

    pub(crate) fn put(&self, out: &mut Encoder) {
        match self {
            Step::Hold(hold) => {
                out.put_u8(0);
                hold.put(out);
            }
            Step::Release { archive, dry_run } => {
                out.put_u8(1);
                out.put_u64(*archive);
                out.put_bool(*dry_run);
            }
            Step::Inspect => out.put_u8(2),
            Step::Begin(progress) => {
                out.put_u8(3);
                progress.put(out);
            }
            Step::Load { attempt, batch, checksum, pieces } => {
                out.put_u8(4);
                out.put_u64(*attempt);
                out.put_varint(*batch);
                out.put_u32(*checksum);
                put_pieces(out, pieces);
            }
            Step::Commit { attempt, batches, definitions } => {
                out.put_u8(5);
                out.put_u64(*attempt);
                out.put_varint(*batches);
                definitions.put(out);
            }
            Step::Abort { attempt } => {
                out.put_u8(6);
                out.put_u64(*attempt);
            }
            Step::InPlace(step) => {
                out.put_u8(7);
                step.put(out);
            }
        }
    }

    pub(crate) fn take(input: &mut Decoder<'_>) -> Result<Step, DecodeError> {
        let unknown = input.error("a step of an archive or a restore (0 to 7)");
        Ok(match input.u8()? {
            0 => Step::Hold(Hold::take(input)?),
            1 => Step::Release { archive: input.u64()?, dry_run: input.bool()? },
            2 => Step::Inspect,
            3 => Step::Begin(Progress::take(input)?),
            4 => {
                let (attempt, batch, checksum) = (input.u64()?, input.varint()?, input.u32()?);
                Step::Load { attempt, batch, checksum, pieces: take_pieces(input)? }
            }
            5 => {
                let (attempt, batches) = (input.u64()?, input.varint()?);
                let definitions = Definitions::take(input)?;
                Step::Commit { attempt, batches, definitions }
            }
            6 => Step::Abort { attempt: input.u64()? },
            7 => Step::InPlace(InPlaceStep::take(input)?),
            _ => return Err(unknown),
        })
    }
}

pub(super) fn put_pieces(out: &mut Encoder, pieces: &[Piece]) {
    out.put_varint(pieces.len() as u64);
    pieces.iter().for_each(|piece| put_piece(out, piece));
}

pub(super) fn put_piece(out: &mut Encoder, Piece { key, ty, offset, items, end }: &Piece) {
    out.put_bytes(key);
    out.put_u8(ty.number());
    out.put_varint(*offset);
    out.put_option(*end, Encoder::put_varint);
    out.put_varint(items.len() as u64);
    for Item { name, value, expires_ms } in items {
        out.put_bytes(name);
        out.put_bytes(value);
        out.put_varint(*expires_ms);
    }
}

pub(super) fn take_pieces(input: &mut Decoder<'_>) -> Result<Vec<Piece>, DecodeError> {
    (0..input.count(usize::MAX, 5)?).map(|_| take_piece(input)).collect()
}

pub(super) fn take_piece(input: &mut Decoder<'_>) -> Result<Piece, DecodeError> {
    let (key, unknown) = (input.bytes(usize::MAX)?, input.error("a type that this release knows"));
    let ty = Type::from_number(input.u8()?).ok_or(unknown)?;
    let (offset, end) = (input.varint()?, input.option(|input| input.varint())?);
    let mut items = Vec::new();
    for _ in 0..input.count(usize::MAX, 3)? {
        let (name, value) = (input.bytes(usize::MAX)?, input.bytes(usize::MAX)?);
        items.push(Item { name, value, expires_ms: input.varint()? });
    }
    Ok(Piece { key, ty, offset, items, end })
}
