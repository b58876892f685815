//! Fuzz targets for feed polls and shipped messages.

use crate::messages::feed::{Poll, Polled, SpaceId, SubscriptionCount, SubscriptionKind, samples};
use flotilla_base::fuzz::Target;
use flotilla_model::{Message, MessageKind, ShippedMessage};
use flotilla_topology::stamp::Hlc;

pub(super) fn targets() -> Vec<Target> {
    let (poll, polled) = samples();
    let count = |kind| SubscriptionCount { kind, name: "a".into(), clients: 300 };
    let subscriptions = SubscriptionKind::ALL.map(count).into();
    let other = Poll { space: SpaceId::Databases, subscriptions, keys: false, ..poll.clone() };
    let (channel, payload) = ("channel".into(), "payload".into());
    let message = Message { kind: MessageKind::Shard, channel, payload, ships: true };
    let shipped = vec![ShippedMessage { published: Hlc(900), message }];
    vec![
        Target::new("feed poll", vec![poll, other], |b| Poll::decode(b), Poll::encode),
        Target::new("feed answer", vec![polled], |b| Polled::decode(b), Polled::encode),
        Target::new("shipped message", shipped, ShippedMessage::decode, ShippedMessage::encode),
    ]
}
