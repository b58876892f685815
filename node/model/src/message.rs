//! Pub/sub messages: operations of a log entry that store nothing.
//!
//! A message shares its entry with the writes of its transaction or script, so it is delivered
//! only if they are committed, and never before them.

use bytes::Bytes;
use flotilla_base::codec::{DecodeError, Decoder, Encoder};
use flotilla_topology::stamp::Hlc;
use std::fmt::Debug;

/// The first byte of a shipped message. Effects on rows begin with 1 or 2.
const EFFECT_KIND: u8 = 3;

/// What produced a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum MessageKind {
    /// PUBLISH: for the subscribers of the channel and of matching patterns.
    Plain = 1,
    /// SPUBLISH: for the subscribers of the shard channel.
    Shard = 2,
    /// A keyspace notification: delivered like [`MessageKind::Plain`], but never shipped.
    Notification = 3,
    /// The recorded reply to a forwarded write, which no subscriber gets. Needs format level 5.
    Reply = 4,
}

/// A published message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Message {
    pub kind: MessageKind,
    pub channel: Bytes,
    pub payload: Bytes,
    /// Whether the syncer sends it to linked clusters.
    pub ships: bool,
}

/// Counts the subscribers that a message would reach.
pub trait Audience: Debug + Send + Sync {
    /// The subscriptions, on all nodes of this cluster, that match a message on `channel`.
    fn receivers(&self, kind: MessageKind, channel: &[u8]) -> usize;

    /// Those of them that name the channel itself. The default suits an audience without patterns.
    fn direct_receivers(&self, kind: MessageKind, channel: &[u8]) -> usize {
        self.receivers(kind, channel)
    }
}

impl Message {
    /// The length of the channel and the payload together.
    pub fn bytes(&self) -> usize {
        self.channel.len() + self.payload.len()
    }

    /// A copy that keeps no larger buffer alive.
    pub fn unshared(&self) -> Message {
        let (channel, payload) = (self.channel.to_vec().into(), self.payload.to_vec().into());
        Message { channel, payload, ..*self }
    }

    /// Appends kind, shipping flag, channel and payload.
    pub fn encode(&self, out: &mut Encoder) {
        out.put_u8(self.kind as u8);
        out.put_bool(self.ships);
        out.put_bytes(&self.channel);
        out.put_bytes(&self.payload);
    }

    /// Reads what [`Message::encode`] wrote.
    pub fn decode(input: &mut Decoder<'_>) -> Result<Message, DecodeError> {
        let unknown = input.error("a kind of message (1 plain, 2 shard, 3 notification, 4 reply)");
        let kind = match input.u8()? {
            1 => MessageKind::Plain,
            2 => MessageKind::Shard,
            3 => MessageKind::Notification,
            4 => MessageKind::Reply,
            _ => return Err(unknown),
        };
        let ships = input.bool()?;
        let (channel, payload) = (input.bytes(usize::MAX)?, input.bytes(usize::MAX)?);
        Ok(Message { kind, channel, payload, ships })
    }
}

/// A message on its way to another cluster. It is sent among the effects of its entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShippedMessage {
    /// The timestamp of its entry.
    pub published: Hlc,
    pub message: Message,
}

impl ShippedMessage {
    /// Whether the body of a shipped effect holds a message rather than a row.
    pub fn is_one(body: &[u8]) -> bool {
        body.first() == Some(&EFFECT_KIND)
    }

    /// The body of the effect.
    pub fn encode(&self) -> Bytes {
        let mut out = Encoder::with_capacity(self.message.bytes() + 24);
        out.put_u8(EFFECT_KIND);
        out.put_hlc(self.published);
        self.message.encode(&mut out);
        out.into_bytes()
    }

    /// Reads what [`ShippedMessage::encode`] wrote.
    pub fn decode(body: &Bytes) -> Result<ShippedMessage, DecodeError> {
        let mut input = Decoder::shared(body);
        let other = input.error("a shipped message");
        if input.u8()? != EFFECT_KIND {
            return Err(other);
        }
        let (published, message) = (input.hlc()?, Message::decode(&mut input)?);
        input.finish()?;
        Ok(ShippedMessage { published, message })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::view::{Overlay, View};
    use proptest::prelude::*;
    use std::collections::BTreeMap;

    fn message(payload: &'static str) -> Message {
        let (channel, payload) = (Bytes::from("ch"), Bytes::from(payload));
        Message { kind: MessageKind::Shard, channel, payload, ships: true }
    }

    #[test]
    fn a_shipped_message_has_these_bytes() {
        let shipped = ShippedMessage { published: Hlc(0x0102), message: message("hi") };
        let body = shipped.encode();
        assert_eq!(&body[..], b"\x03\0\0\0\0\0\0\x01\x02\x02\x01\x02ch\x02hi");
        assert!(ShippedMessage::is_one(&body));
        assert_eq!(ShippedMessage::decode(&body).unwrap(), shipped);
        assert!((0..body.len()).all(|end| ShippedMessage::decode(&body.slice(..end)).is_err()));
    }

    #[test]
    fn a_message_is_undone_with_its_command() {
        let (rows, mut overlay) = (BTreeMap::new(), Overlay::new());
        overlay.begin(1);
        let mut view = View::new(&rows, &mut overlay);
        view.publish(message("kept"));
        let bytes = view.log_bytes();
        view.begin_command();
        view.publish(message("undone"));
        assert!(view.log_bytes() > bytes);
        view.undo_command();
        assert_eq!(view.log_bytes(), bytes);
        assert!(!overlay.entry_is_empty());
        assert_eq!(overlay.finish().messages, [message("kept")]);
        assert!(overlay.entry_is_empty());
    }

    proptest! {
        #[test]
        fn garbage_is_refused_without_a_panic(bytes: Vec<u8>) {
            let _ = ShippedMessage::decode(&[&[EFFECT_KIND], &bytes[..]].concat().into());
        }
    }
}
