//! The steps of archives and restores that go through a group's log.

use super::in_place::InPlaceStep;
use super::state::{LogHold, Progress};
use crate::messages::split::SplitStep;
use bytes::Bytes;
use flotilla_base::codec::{DecodeError, Decoder, Encoder, wire};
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

wire! { struct Definitions {
    libraries: list(LIBRARIES_MAX, 1, bytes(usize::MAX)),
    events: u16,
    database: u32,
    indexes: with(put_catalog, take_catalog),
}}

fn put_catalog(out: &mut Encoder, catalog: &Catalog) {
    out.put_bytes(&catalog.encode());
}

fn take_catalog(input: &mut Decoder<'_>) -> Result<Catalog, DecodeError> {
    Catalog::decode(&input.bytes(usize::MAX)?)
}

/// A step that a group's leader evaluates.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// Creates an archive's hold at index 0, or moves the existing one.
    Hold(LogHold),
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
    /// A step of a split.
    Split(SplitStep),
}

wire! { enum Step, "a step of an archive, a restore or a split (0 to 8)" {
    0 => Hold(hold),
    1 => Release { archive: u64, dry_run },
    2 => Inspect,
    3 => Begin(progress),
    4 => Load { attempt: u64, batch: varint, checksum: u32, pieces: with(put_pieces, take_pieces) },
    5 => Commit { attempt: u64, batches: varint, definitions },
    6 => Abort { attempt: u64 },
    7 => InPlace(step),
    8 => Split(step),
}}

impl Step {
    /// Its tag among the requests of RPC kind 23, which refuses it: a node may not restore.
    pub(crate) const ASK_TAG: u8 = 120;

    /// Whether it is part of a restore, or needs the same rights.
    pub fn restores(&self) -> bool {
        !matches!(self, Step::Hold(_) | Step::Release { .. } | Step::Split(SplitStep::Inspect))
    }

    /// The bytes of a batch that its checksum covers.
    pub fn encode_pieces(pieces: &[Piece]) -> Bytes {
        let mut out = Encoder::new();
        put_pieces(&mut out, pieces);
        out.into_bytes()
    }
}

wire! {
    pub(super) fn put_pieces(&[Piece]), take_pieces -> Vec<Piece> =
        list(usize::MAX, 5, with(put_piece, take_piece))
}

wire! {
    pub(super) fn put_piece(&Piece), take_piece -> Piece = Piece {
        key: bytes(usize::MAX),
        ty: with(put_type, take_type),
        offset: varint,
        end: option(varint),
        items: list(usize::MAX, 3, Item {
            name: bytes(usize::MAX),
            value: bytes(usize::MAX),
            expires_ms: varint,
        }),
    }
}

fn put_type(out: &mut Encoder, ty: &Type) {
    out.put_u8(ty.number());
}

fn take_type(input: &mut Decoder<'_>) -> Result<Type, DecodeError> {
    let unknown = input.error("a type that this release knows");
    Type::from_number(input.u8()?).ok_or(unknown)
}
