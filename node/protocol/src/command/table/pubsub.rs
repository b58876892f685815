//! Pub/sub: rows of the command table. The parent module explains the fields.

macro_rules! rows { ($($collected:tt)*) => { table! { $($collected)* PubSub {
    Publish = 200 {
        name: "publish", arity: 3, flags: PUBLISHES,
        place: Group, split: No, keys: NONE,
        complexity: "O(N+M) of N subscribers and M patterns", between_clusters: MESSAGE,
        syntax: "channel message",
        summary: "Sends a message to the subscribers of a channel on all nodes, and counts them.",
    }
    Spublish = 201 {
        name: "spublish", arity: 3, flags: PUBLISHES,
        place: Group, split: No, keys: ONE,
        complexity: "O(N) of N subscribers", between_clusters: MESSAGE,
        syntax: "channel message",
        summary: "Sends a message to the subscribers of a shard channel, through the group of its \
            slot.",
    }
    Subscribe = 202 {
        name: "subscribe", arity: -2, flags: SUBSCRIBES,
        place: Connection, split: No, keys: NONE,
        complexity: "O(N) of N channels", between_clusters: NOTHING,
        syntax: "channel...",
        summary: "Subscribes to channels.",
    }
    Psubscribe = 203 {
        name: "psubscribe", arity: -2, flags: SUBSCRIBES,
        place: Connection, split: No, keys: NONE,
        complexity: "O(N) of N patterns", between_clusters: NOTHING,
        syntax: "pattern...",
        summary: "Subscribes to the channels that match glob patterns.",
    }
    Ssubscribe = 204 {
        name: "ssubscribe", arity: -2, flags: SUBSCRIBES,
        place: Connection, split: No, keys: ALL,
        complexity: "O(N) of N channels", between_clusters: NOTHING,
        syntax: "channel...",
        summary: "Subscribes to shard channels, on any node.",
    }
    Unsubscribe = 205 {
        name: "unsubscribe", arity: -1, flags: SUBSCRIBES,
        place: Connection, split: No, keys: NONE,
        complexity: "O(N) of N channels", between_clusters: NOTHING,
        syntax: "[channel]...",
        summary: "Unsubscribes from the given channels, or from all.",
    }
    Punsubscribe = 206 {
        name: "punsubscribe", arity: -1, flags: SUBSCRIBES,
        place: Connection, split: No, keys: NONE,
        complexity: "O(N) of N patterns", between_clusters: NOTHING,
        syntax: "[pattern]...",
        summary: "Unsubscribes from the given patterns, or from all.",
    }
    Sunsubscribe = 207 {
        name: "sunsubscribe", arity: -1, flags: SUBSCRIBES,
        place: Connection, split: No, keys: ALL,
        complexity: "O(N) of N channels", between_clusters: NOTHING,
        syntax: "[channel]...",
        summary: "Unsubscribes from the given shard channels, or from all.",
    }
    PubSub = 208 {
        name: "pubsub", arity: -2, flags: Flags::NONE,
        place: Connection, split: No, keys: NONE,
        complexity: "O(N) of N channels", between_clusters: SERVER,
        summary: "The subscriptions of all nodes; on the cluster port, of this node.",
    }
}}}}

pub(super) use rows;
