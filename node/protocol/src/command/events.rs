//! How a table row describes the keyspace notifications of its command. The evaluator publishes
//! them.

/// The notifications of a write command. A string is the name of an event.
///
/// Unless a variant says otherwise, the event is for the first key, has the class of the command's
/// family, and is published only if the command wrote something.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Events {
    /// No event is derived from the command's keys.
    Silent,
    /// The event alone: the command neither creates nor deletes the key.
    Changed(&'static str),
    /// As [`Events::Changed`], if the reply is a positive integer.
    ChangedIfCounted(&'static str),
    /// `new` if the key was created, then the event.
    Written(&'static str),
    /// As [`Events::Written`], if the reply is a positive integer.
    WrittenIfCounted(&'static str),
    /// As [`Events::Written`], even if nothing was written.
    WrittenAlways(&'static str),
    /// The event, then `del` if the key became empty.
    Removed(&'static str),
    /// As [`Events::Removed`], for the first of the keys that existed.
    Popped(&'static str),
    /// As [`Events::Written`], or `del` if an empty result deleted the key.
    Stored(&'static str),
    /// `del` for each key that no longer exists.
    Deleted,
    /// `expire`, `persist` or `del`, by the state that the key is left in.
    Expiry,
    /// `rename_from` and `rename_to`.
    Rename,
    /// `copy_to` for the second key.
    Copy,
    /// `restore`, or the event of the MOVE or COPY that the command is a step of.
    Restore,
    /// `sortstore` for the last key, in the class of lists.
    Sort,
    /// `set`, then `expire` if the command set an expiry.
    StringSet,
    /// `set` for each key.
    StringSetEach,
    /// For each key, `expire` if the command set an expiry, then `set`.
    StringSetEachEx,
    /// `setbit`, if the value changed.
    Bits,
    /// `hexpire`, or `hdel` if the time has passed.
    FieldExpiry,
    /// `hexpire`, `hpersist` or `hdel`, by the expiry option.
    FieldGetEx,
    /// `hset`, then as [`Events::FieldGetEx`].
    FieldSetEx,
    /// `ltrim` if the key existed, even if no element was removed.
    ListTrim,
    /// A push to the second key, then a pop from the first.
    ListMove,
    /// `lpop` or `rpop`, by the argument after the keys.
    ListMultiPop,
    /// `srem`, then `sadd` if the second key lacked the member.
    SetMove,
    /// `zadd` or `zincr`, if a score changed.
    Scores,
    /// `zpopmin` or `zpopmax`, by the argument after the keys.
    ScoreMultiPop,
    /// `georadiusstore` for the last key.
    GeoRadius,
    /// `xadd`, then `xtrim` if entries were trimmed.
    StreamAdd,
    /// `xdel`, if an entry was removed.
    StreamDelete,
    /// The `xgroup-*` event of the subcommand.
    ConsumerGroup,
    /// `xgroup-createconsumer` for each stream in which the consumer is new.
    NewConsumer,
}
