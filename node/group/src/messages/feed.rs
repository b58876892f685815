//! The long poll by which a node with subscribers or tracking clients follows groups' feeds.
//!
//! One poll covers all groups of a channel space that the asked node leads. It also carries the
//! changes of the asking node's subscriptions, so that every node can count them.

use bytes::Bytes;
use flotilla_base::codec::{DecodeError, Decoder, Encoder, wire};
use flotilla_model::Message;
use flotilla_topology::ids::GroupId;
use std::time::Duration;

const VERSION: u8 = 1;
/// The longest that a poll waits for an event.
pub const POLL_WAIT_MAX: Duration = Duration::from_secs(2);
/// Groups in one poll.
const GROUPS_MAX: usize = 1 << 16;
/// Longest name of a node.
const NAME_BYTES_MAX: usize = 256;

/// A set of namespaces that share their channels.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum SpaceId {
    /// `default` and the numbered databases.
    Databases,
    /// The namespace with this id.
    Named(u32),
}

/// What a subscription names.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum SubscriptionKind {
    /// SUBSCRIBE.
    Channel = 0,
    /// PSUBSCRIBE.
    Pattern = 1,
    /// SSUBSCRIBE.
    Shard = 2,
}

impl SubscriptionKind {
    /// All kinds, in the order of their numbers.
    pub const ALL: [SubscriptionKind; 3] = [Self::Channel, Self::Pattern, Self::Shard];
}

/// How many clients of one node have a subscription.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SubscriptionCount {
    pub kind: SubscriptionKind,
    pub name: Bytes,
    /// 0 removes the subscription.
    pub clients: u32,
}

/// How far a node has followed one group.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct FeedCursor {
    pub group: GroupId,
    /// The last log index that was delivered; `None` asks for the current one.
    pub index: Option<u64>,
    /// The time up to which changed and expired keys were reported; 0 if they were not.
    pub keys_ms: u64,
}

/// The request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Poll {
    pub space: SpaceId,
    /// Identifies the task that polls; a restarted node has another.
    pub instance: u64,
    /// Rises with each poll of that task.
    pub serial: u64,
    /// Whether `subscriptions` are all of the node's, rather than changes.
    pub replaces: bool,
    pub subscriptions: Vec<SubscriptionCount>,
    /// How long to wait if nothing has happened.
    pub wait: Duration,
    /// Whether changed keys are wanted too.
    pub keys: bool,
    pub cursors: Vec<FeedCursor>,
}

/// What happened in a group after a cursor.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct FeedPage {
    /// The log index that the page reaches.
    pub index: u64,
    /// The page was truncated at a size limit.
    pub more: bool,
    /// Messages after the cursor are no longer available.
    pub gap: bool,
    pub messages: Vec<Message>,
    /// Keys that were written or have expired.
    pub keys: Vec<Bytes>,
    /// Any other key may have changed too.
    pub keys_lost: bool,
    /// The next cursor's [`FeedCursor::keys_ms`].
    pub keys_ms: u64,
}

/// The answer for one group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum FeedRead {
    /// The group's events.
    Page(FeedPage),
    /// The asked node does not lead the group; the leader, if it is known.
    NotLeader(Option<String>),
}

/// The answer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Polled {
    /// False if the asked node needs all subscriptions again.
    pub has_subscriptions: bool,
    /// One for each cursor, in order.
    pub reads: Vec<FeedRead>,
}

wire! { enum SpaceId, "a flag, 0 or 1" {
    0 => Databases,
    1 => Named(id: varint32),
}}

wire! { enum SubscriptionKind, "a kind of subscription (0 to 2)" {
    0 => Channel,
    1 => Pattern,
    2 => Shard,
}}

wire! { struct SubscriptionCount { kind, name: bytes(usize::MAX), clients: varint32 } }

wire! { struct FeedCursor { group, index: option(varint), keys_ms: varint } }

wire! { struct Poll {
    space,
    instance: u64,
    serial: varint,
    replaces,
    subscriptions: list(usize::MAX, 1),
    wait: with(put_wait, take_wait),
    keys,
    cursors: list(GROUPS_MAX, 1),
}}
// Names are copied, because the receiver keeps them.
wire! { payload Poll, VERSION, copied }

fn put_wait(out: &mut Encoder, wait: &Duration) {
    out.put_varint(wait.as_millis() as u64);
}

fn take_wait(input: &mut Decoder<'_>) -> Result<Duration, DecodeError> {
    Ok(Duration::from_millis(input.varint()?).min(POLL_WAIT_MAX))
}

impl FeedRead {
    /// Whether this result completes a poll. Changed keys do so only if the poll asks for `keys`.
    pub fn is_event(&self, keys: bool) -> bool {
        let FeedRead::Page(page) = self else { return true };
        let has_keys = keys && (page.keys_lost || !page.keys.is_empty());
        has_keys || page.gap || page.more || !page.messages.is_empty()
    }
}

wire! { struct FeedPage {
    index: varint,
    more,
    gap,
    messages: list(usize::MAX, 1, methods(Message::encode, Message::decode)),
    keys: list(usize::MAX, 1, bytes(usize::MAX)),
    keys_lost,
    keys_ms: varint,
}}

wire! { enum FeedRead, "a flag, 0 or 1" {
    0 => NotLeader(leader: option(text(NAME_BYTES_MAX))),
    1 => Page(page),
}}

wire! { struct Polled { has_subscriptions, reads: list(GROUPS_MAX, 1) } }
// Messages and keys are copied: one that waits in a queue must not keep the answer alive.
wire! { payload Polled, VERSION, copied }

/// A poll and an answer that use every field.
#[cfg(any(test, feature = "lab"))]
pub(crate) fn samples() -> (Poll, Polled) {
    let pattern =
        SubscriptionCount { kind: SubscriptionKind::Pattern, name: "a*".into(), clients: 2 };
    let poll = Poll {
        space: SpaceId::Named(7),
        instance: 1,
        serial: 2,
        replaces: true,
        subscriptions: vec![pattern],
        wait: Duration::from_millis(100),
        keys: true,
        cursors: vec![FeedCursor { group: GroupId(3), index: Some(9), keys_ms: 5 }],
    };
    let kind = flotilla_model::MessageKind::Plain;
    let messages = vec![Message { kind, channel: "c".into(), payload: "p".into(), ships: false }];
    let keys = vec!["k".into()];
    let page = FeedPage { index: 10, more: true, messages, keys, keys_ms: 6, ..Default::default() };
    let reads = vec![FeedRead::Page(page), FeedRead::NotLeader(Some("n1".into()))];
    (poll, Polled { has_subscriptions: true, reads })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn polls_and_answers_have_these_bytes_and_no_prefix_decodes() {
        let (poll, polled) = samples();
        let bytes = poll.encode();
        let golden =
            b"\x01\x01\x07\0\0\0\0\0\0\0\x01\x02\x01\x01\x01\x02a*\x02\x64\x01\x01\x03\x01\x09\x05";
        assert_eq!(&bytes[..], golden);
        assert_eq!(Poll::decode(&bytes).unwrap(), poll);
        assert!((0..bytes.len()).all(|end| Poll::decode(&bytes[..end]).is_err()));
        let bytes = polled.encode();
        let golden = b"\x01\x01\x02\x01\x0a\x01\0\x01\x01\0\x01c\x01p\x01\x01k\0\x06\0\x01\x02n1";
        assert_eq!(&bytes[..], golden);
        assert_eq!(Polled::decode(&bytes).unwrap(), polled);
        assert!((0..bytes.len()).all(|end| Polled::decode(&bytes[..end]).is_err()));
    }
}
