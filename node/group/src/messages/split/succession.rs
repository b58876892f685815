//! The stored and shipped form of a succession. `sync::succession` has the receiver's rule.

use super::record::SplitRecord;
use bytes::Bytes;
use flotilla_base::codec::{DecodeError, Decoder, Encoder, WireValue, wire};
use flotilla_model::view::Rows;
use flotilla_topology::ids::{GroupId, LogId, Origin};
use flotilla_topology::stamp::Hlc;
use std::io;

/// The first byte of a shipped succession, where other effects have their kind.
const EFFECT_KIND: u8 = 9;

/// A child's statement that it had exactly its frozen parent's rows at one position of its log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Succession {
    /// The cluster, and the incarnation in which the parent was frozen.
    pub origin: Origin,
    /// The parent.
    pub parent: GroupId,
    /// The parent's last timestamp. All timestamps of the child are higher.
    pub frozen: Hlc,
    /// The position in the child's log. The entries up to it are never shipped.
    pub start: LogId,
}

wire! { struct Succession { origin, parent, frozen, start } }

impl Succession {
    /// Whether the body of a shipped effect is a succession.
    pub fn is_one(body: &[u8]) -> bool {
        body.first() == Some(&EFFECT_KIND)
    }

    /// The body of the effect.
    pub fn encode(&self) -> Bytes {
        let mut out = Encoder::new();
        out.put_u8(EFFECT_KIND);
        self.put(&mut out);
        out.into_bytes()
    }

    /// Reads what [`Succession::encode`] wrote.
    pub fn decode(body: &[u8]) -> Result<Succession, DecodeError> {
        let mut from = Decoder::new(body);
        let other = from.error("a succession");
        if from.u8()? != EFFECT_KIND {
            return Err(other);
        }
        let succession = Succession::take(&mut from)?;
        from.finish()?;
        Ok(succession)
    }

    /// The succession of a group that has opened as the child of a synced parent.
    pub fn read(rows: &dyn Rows) -> io::Result<Option<Succession>> {
        Ok(SplitRecord::read(rows)?.succession)
    }
}
