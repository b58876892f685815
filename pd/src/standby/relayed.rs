//! The payload of RPC kind 146.

use bytes::Bytes;
use flotilla_base::codec::{DecodeError, Decoder, Encoder};
use flotilla_net::transport::kinds;

const VERSION: u8 = 1;
const READS: [u16; 3] = [kinds::FULL_STATE, kinds::LINK_HISTORY, kinds::CHANGES];
/// Longer than any member's name.
const NAME_BYTES_MAX: usize = 256;

/// A read-only request that a PD passes on to a node of its cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct RelayedRead {
    /// The name of the node.
    pub node: String,
    /// The RPC kind: `FULL_STATE`, `LINK_HISTORY` or `CHANGES`. No other is decoded.
    pub kind: u16,
    /// The node's request.
    pub payload: Bytes,
}

impl RelayedRead {
    /// A request of this RPC kind to a node.
    pub fn new(node: &str, kind: u16, payload: Bytes) -> RelayedRead {
        RelayedRead { node: node.to_owned(), kind, payload }
    }

    /// The payload of the RPC.
    pub fn encode(&self) -> Bytes {
        let mut out = Encoder::new();
        out.put_u8(VERSION);
        out.put_text(&self.node);
        out.put_varint(self.kind.into());
        out.put_raw(&self.payload);
        out.into_bytes()
    }

    /// Reads what [`RelayedRead::encode`] wrote.
    pub fn decode(payload: &Bytes) -> Result<RelayedRead, DecodeError> {
        let mut from = Decoder::shared(payload);
        from.version(VERSION)?;
        let node = from.text(NAME_BYTES_MAX)?.to_owned();
        let other = from.error("the RPC kind of a read (36, 39 or 45)");
        let kind = u16::try_from(from.varint()?).ok();
        let kind = kind.filter(|kind| READS.contains(kind));
        Ok(RelayedRead { node, kind: kind.ok_or(other)?, payload: from.rest_bytes() })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn the_encoding_is_stable() {
        let read = RelayedRead::new("n1", kinds::FULL_STATE, Bytes::from_static(b"xy"));
        assert_eq!(&read.encode()[..], b"\x01\x02n1\x24xy");
        assert!(RelayedRead::decode(&Bytes::from_static(b"\x02\x02n1\x24xy")).is_err());
    }

    proptest! {
        #[test]
        fn only_reads_are_decoded(node in "[a-z0-9-]{0,64}", kind in 30..50_u16, payload: Vec<u8>) {
            let read = RelayedRead::new(&node, kind, payload.into());
            let is_read = [36, 39, 45].contains(&kind);
            prop_assert_eq!(RelayedRead::decode(&read.encode()).ok(), is_read.then_some(read));
        }
    }
}
