//! A log segment: the entries that some groups have applied since the previous one.

use crate::error::{Result, blocking};
use crate::file::{self, Kind};
use crate::store::Store;
use bytes::Bytes;
use flotilla_base::codec::{DecodeError, Decoder, Encoder};
use flotilla_group::messages::backup::Position;
use flotilla_model::entry::Entry;
use flotilla_topology::policy::FormatLevel;

/// One file of an archive's log.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Segment {
    /// The id of its archive.
    pub archive: u64,
    /// Its number, from 1 and without gaps.
    pub number: u64,
    /// With this segment, every open chain has the writes that were acknowledged before this time.
    pub complete_ms: u64,
    /// What it adds to each chain.
    pub parts: Vec<Part>,
}

/// Consecutive entries of one chain.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Part {
    /// The chain's id.
    pub chain: u64,
    /// Where the chain ends with this part.
    pub end: Position,
    /// The entries that took effect on rows that a backup holds, with their log indexes. Their
    /// operations on other rows, and their messages, are left out.
    pub entries: Vec<(u64, Entry)>,
}

impl Segment {
    pub(crate) fn name(number: u64) -> String {
        format!("log/{number:012}.log")
    }

    /// Reads a segment that must exist.
    pub async fn read(store: &Store, archive: u64, number: u64) -> Result<Segment> {
        let found = Segment::find(store, archive, number).await?;
        found.ok_or_else(|| store.damaged(&Segment::name(number), "it is missing"))
    }

    pub(crate) async fn find(store: &Store, archive: u64, number: u64) -> Result<Option<Segment>> {
        let name = Segment::name(number);
        let Some(file) = store.find(&name).await? else { return Ok(None) };
        match blocking(move || Segment::decode(&file)).await {
            Ok(it) if (it.archive, it.number) == (archive, number) => Ok(Some(it)),
            Ok(_) => Err(store.damaged(&name, "it is another segment, or of another archive")),
            Err(error) => {
                Err(store.damaged(&name, format!("it is truncated or altered ({error})")))
            }
        }
    }

    pub(crate) fn encode(&self) -> Bytes {
        file::pack(Kind::Segment, &self.encode_body())
    }

    pub(crate) fn decode(file: &Bytes) -> std::result::Result<Segment, DecodeError> {
        Segment::decode_body(&file::unpack(Kind::Segment, file)?)
    }

    pub(crate) fn encode_body(&self) -> Bytes {
        let mut out = Encoder::new();
        out.put_u64(self.archive);
        for number in [self.number, self.complete_ms, self.parts.len() as u64] {
            out.put_varint(number);
        }
        for Part { chain, end, entries } in &self.parts {
            out.put_varint(*chain);
            end.put(&mut out);
            out.put_varint(entries.len() as u64);
            for (index, entry) in entries {
                out.put_varint(*index);
                out.put_bytes(&entry.encode_at(FormatLevel::TWO));
            }
        }
        out.into_bytes()
    }

    pub(crate) fn decode_body(body: &Bytes) -> std::result::Result<Segment, DecodeError> {
        let mut input = Decoder::shared(body);
        let (archive, number, complete_ms) = (input.u64()?, input.varint()?, input.varint()?);
        let mut parts = Vec::new();
        for _ in 0..input.count(usize::MAX, 7)? {
            let (chain, end, mut entries) =
                (input.varint()?, Position::take(&mut input)?, Vec::new());
            for _ in 0..input.count(usize::MAX, 2)? {
                entries.push((input.varint()?, Entry::decode(&input.bytes(usize::MAX)?)?));
            }
            parts.push(Part { chain, end, entries });
        }
        input.finish()?;
        Ok(Segment { archive, number, complete_ms, parts })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_model::entry::SequenceGuard;
    use flotilla_topology::ids::LogId;

    #[test]
    fn version_1_has_these_bytes() {
        let (log_id, guard) = (LogId { term: 5, index: 6 }, SequenceGuard { term: 5, next_seq: 7 });
        let part = Part { chain: 4, end: Position { log_id, guard, time_ms: 8 }, entries: vec![] };
        let segment = Segment { archive: 1, number: 2, complete_ms: 3, parts: vec![part] };
        let body = b"\0\0\0\0\0\0\0\x01\x02\x03\x01\x04\x05\x06\x05\x07\x08\0";
        assert_eq!(segment.encode_body(), body[..]);
        assert_eq!(Segment::decode(&segment.encode()), Ok(segment));
    }
}
