//! The file that lists what a node has kept before one rewind.

use bytes::Bytes;
use flotilla_base::codec::{DecodeError, Decoder, Encoder, unseal};
use flotilla_topology::api::KeptGroup;
use flotilla_topology::ids::NamespaceId;

const VERSION: u8 = 1;

/// The content of the file.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Index {
    /// When the first group began the rewind, in milliseconds since 1970.
    pub begun_ms: u64,
    /// The rewind repeats an unfinished one, whose checkpoint is the better one.
    pub repeats: bool,
    /// The rewound namespaces.
    pub namespaces: Vec<NamespaceId>,
    /// The kept groups, each with the number of the checkpoint that has its rows.
    pub groups: Vec<(KeptGroup, u32)>,
}

impl Index {
    pub(crate) fn encode(&self) -> Bytes {
        let mut out = Encoder::new();
        out.put_u8(VERSION);
        out.put_varint(self.begun_ms);
        out.put_bool(self.repeats);
        out.put_varint(self.namespaces.len() as u64);
        for namespace in &self.namespaces {
            out.put_u32(namespace.0);
        }
        out.put_varint(self.groups.len() as u64);
        for (kept, number) in &self.groups {
            out.put_group(kept.group);
            out.put_varint(kept.cut_off_ms);
            out.put_u32(*number);
        }
        out.seal(0);
        out.into_bytes()
    }

    pub(crate) fn decode(file: &[u8]) -> Result<Index, DecodeError> {
        let mut input = Decoder::new(unseal(file)?);
        input.version(VERSION)?;
        let mut index =
            Index { begun_ms: input.varint()?, repeats: input.bool()?, ..Index::default() };
        for _ in 0..input.count(usize::MAX, 4)? {
            index.namespaces.push(NamespaceId(input.u32()?));
        }
        for _ in 0..input.count(usize::MAX, 6)? {
            index.groups.push((KeptGroup::new(input.group()?, input.varint()?), input.u32()?));
        }
        input.finish()?;
        Ok(index)
    }
}
