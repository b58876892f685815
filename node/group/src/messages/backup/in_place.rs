//! The steps of a restore into a live group, and its row. They need format level 3.

use super::state::Progress;
use super::step::{Definitions, put_piece, put_pieces, take_piece, take_pieces};
use bytes::Bytes;
use flotilla_base::codec::{DecodeError, Decoder, Encoder, WireValue, wire};
use flotilla_eval::StagedKey;
use flotilla_eval::load::{Piece, Tally};
use flotilla_model::staged::Staged;
use flotilla_model::view::Rows;
use flotilla_topology::ids::Incarnation;
use std::io;

const VERSION: u8 = 1;
/// Maximum number of keys in one [`InPlaceStep::Count`].
pub const COUNTED_KEYS_MAX: usize = 4096;

/// The state of a group's latest in-place restore. The default stands for none.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct InPlaceRun {
    /// Its `loading` means that the restore has not finished. Clients are served meanwhile.
    pub progress: Progress,
    /// When its first run began. Keys that had expired by then are not sent.
    pub begun_ms: u64,
    /// Keys that exist are left as they are.
    pub only_missing: bool,
    /// It fills a new cluster, whose data is incomplete until it has finished.
    pub rebuilds: bool,
    /// The cluster's incarnation when the group began it, which the leader fills in. A rejoin may
    /// have undone batches, so the progress counts only in that incarnation.
    pub incarnation: Incarnation,
    /// What it has done so far.
    pub tally: Tally,
}

/// A step that the group's leader evaluates.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum InPlaceStep {
    /// Reads the state of the latest restore.
    Inspect,
    /// Counts how many of these keys exist.
    Count(Vec<Bytes>),
    /// Starts a restore in place of any other one, unless it has started already. The other one's
    /// partial key or uncommitted pieces are deleted. The default run only
    /// abandons the other one, also outside the home.
    Begin(InPlaceRun),
    /// Writes the batch with this number, unless the group has it. With `catches_up`, the node
    /// first waits for the writes that linked clusters have accepted so far.
    Write { attempt: u64, batch: u64, checksum: u32, catches_up: bool, pieces: Vec<Piece> },
    /// Ends the restore.
    Finish { attempt: u64 },
    /// Adds each kind of definition of which the group has none, also outside the home.
    Define(Definitions),
}

wire! { enum InPlaceStep, "a step of an in-place restore (0 to 5)" {
    0 => Inspect,
    1 => Count(keys: list(COUNTED_KEYS_MAX, 1, bytes(usize::MAX))),
    2 => Begin(run),
    3 => Write {
        attempt: u64,
        batch: varint,
        checksum: u32,
        catches_up,
        pieces: with(put_pieces, take_pieces),
    },
    4 => Finish { attempt: u64 },
    5 => Define(definitions),
}}

/// A message carries the value of the row, with its length.
impl WireValue for InPlaceRun {
    fn put(&self, out: &mut Encoder) {
        out.put_bytes(&self.encode());
    }

    fn take(input: &mut Decoder<'_>) -> Result<InPlaceRun, DecodeError> {
        InPlaceRun::decode(&input.bytes(usize::MAX)?)
    }
}

impl InPlaceRun {
    /// The key of the row.
    pub const ROW: [u8; 1] = [0x78];

    /// The value of the row.
    pub fn encode(&self) -> Bytes {
        let mut out = Encoder::new();
        out.put_u8(VERSION);
        self.progress.put(&mut out);
        out.put_varint(self.begun_ms);
        out.put_bool(self.only_missing);
        out.put_bool(self.rebuilds);
        out.put_u32(self.incarnation.0);
        let Tally { missing, existing, partial, marked, cut_short } = &self.tally;
        out.put_varint(*missing);
        out.put_varint(*existing);
        out.put_option(partial.as_ref(), |out, key| out.put_bytes(key));
        out.put_option(*marked, Encoder::put_stamp);
        out.put_option(cut_short.as_ref(), |out, key| out.put_bytes(key));
        out.into_bytes()
    }

    pub fn decode(value: &Bytes) -> Result<InPlaceRun, DecodeError> {
        let mut input = Decoder::shared(value);
        input.version(VERSION)?;
        let run = InPlaceRun {
            progress: Progress::take(&mut input)?,
            begun_ms: input.varint()?,
            only_missing: input.bool()?,
            rebuilds: input.bool()?,
            incarnation: Incarnation(input.u32()?),
            tally: Tally {
                missing: input.varint()?,
                existing: input.varint()?,
                partial: input.option(|input| input.bytes(usize::MAX))?,
                marked: input.option(|input| input.stamp())?,
                cut_short: input.option(|input| input.bytes(usize::MAX))?,
            },
        };
        input.finish()?;
        Ok(run)
    }

    /// Whether it is a rebuild that has not finished.
    pub fn is_rebuilding(&self) -> bool {
        self.rebuilds && self.progress.loading
    }

    /// The row of a group.
    pub fn read(rows: &dyn Rows) -> io::Result<InPlaceRun> {
        let run = rows.get(&InPlaceRun::ROW)?.map(|value| InPlaceRun::decode(&value));
        Ok(run.transpose().map_err(io::Error::other)?.unwrap_or_default())
    }
}

/// The value of the row of a staged key.
pub(crate) fn encode_staged(key: &StagedKey) -> Bytes {
    let mut out = Encoder::new();
    out.put_u8(VERSION);
    key.staged.put(&mut out);
    put_piece(&mut out, &key.rest);
    out.into_bytes()
}

pub(crate) fn decode_staged(value: &Bytes) -> Result<StagedKey, DecodeError> {
    let mut input = Decoder::shared(value);
    input.version(VERSION)?;
    let key = StagedKey { staged: Staged::take(&mut input)?, rest: take_piece(&mut input)? };
    input.finish()?;
    Ok(key)
}

impl InPlaceStep {
    /// Whether it may first have to install a staged key, which takes several entries. The leader
    /// answers each of those with `Done`, and its node then asks again.
    pub fn may_install(&self) -> bool {
        matches!(self, InPlaceStep::Write { .. } | InPlaceStep::Finish { .. })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_eval::load::Item;
    use flotilla_model::Type;
    use flotilla_topology::slot::Slot;
    use flotilla_topology::stamp::Stamp;

    #[test]
    fn a_staged_key_has_its_golden_bytes() {
        let items = vec![Item { name: "f".into(), value: "v".into(), expires_ms: 7 }];
        let piece = Piece { key: "k".into(), ty: Type::Hash, offset: 4, items, end: Some(9) };
        let key = StagedKey { staged: Staged::new(Slot(5), Stamp::ZERO, Type::Hash), rest: piece };
        let mut golden: Vec<u8> = vec![1, 0, 5, 0, 0, 0, 0, 0, 0, 0, 0, 0, 2, 0, 0];
        golden.extend([1, b'k', Type::Hash.number(), 4, 1, 9, 1, 1, b'f', 1, b'v', 7]);
        assert_eq!(encode_staged(&key), golden);
        assert_eq!(decode_staged(&golden.into()), Ok(key));
    }

    #[test]
    fn the_row_has_its_golden_bytes() {
        let run = InPlaceRun {
            progress: Progress { batches: 2, loading: true, ..Progress::default() },
            begun_ms: 3,
            only_missing: true,
            rebuilds: false,
            incarnation: Incarnation(6),
            tally: Tally {
                missing: 4,
                existing: 5,
                partial: Some("k".into()),
                marked: None,
                cut_short: Some("c".into()),
            },
        };
        let tally = [4, 5, 1, 1, b'k', 0, 1, 1, b'c'];
        let golden =
            [&[1][..], &[0; 17], &[2, 0, 0, 0, 0, 1, 3, 1, 0, 0, 0, 0, 6], &tally].concat();
        assert_eq!(run.encode(), golden);
        assert_eq!(InPlaceRun::decode(&golden.into()), Ok(run));
    }
}
