//! Static metadata of a command: arity, flags, key positions and where it executes.

use super::table::{Id, later_id};
use std::ops::BitOr;

/// One command of the table.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Spec {
    /// The identifier that dispatch code matches on. Similar commands may share it.
    pub id: Id,
    /// The command name, in lower case.
    pub name: &'static str,
    /// The number of arguments, including the name. `-n` means at least `n`.
    pub arity: i16,
    /// The flags that COMMAND reports.
    pub flags: Flags,
    /// The positions of the key arguments.
    pub keys: KeySpec,
    /// The kind of data that the command works on.
    pub family: Family,
    /// Where the command executes.
    pub place: Place,
    /// How the command is executed if its keys are in several groups.
    pub split: Split,
    /// Cost, as Redis documents it.
    pub complexity: &'static str,
    /// A one-line description.
    pub summary: &'static str,
    /// One line on how the command merges with concurrent writes of other clusters.
    pub between_clusters: &'static str,
}

impl Spec {
    /// The command's index in the table.
    #[inline]
    pub fn position(&self) -> usize {
        later_id(self).map_or(self.id as usize, |id| id as usize)
    }

    /// Whether a request of `args` arguments, the name included, has the right number.
    pub fn takes(&self, args: usize) -> bool {
        arity_fits(self.arity, args)
    }

    /// Whether it may change data, or otherwise write to the log.
    pub fn is_write(&self) -> bool {
        self.flags.0 & (Flags::WRITE.0 | Flags::MAY_REPLICATE.0) != 0
    }

    /// Whether the command can block until data is ready, outside a transaction.
    pub fn is_blocking(&self) -> bool {
        self.flags.has(Flags::BLOCKING)
    }

    /// Whether the command can wake clients blocked in BLPOP, BZPOPMIN, XREAD and the like.
    pub fn may_wake(&self) -> bool {
        let grows = self.flags.has(Flags::DENYOOM);
        match self.family {
            Family::List | Family::SortedSet | Family::Geo | Family::Stream => grows,
            Family::Keyspace => grows || matches!(self.id, Id::Rename | Id::RenameNx),
            Family::PubSub | Family::Scripting => true,
            _ => false,
        }
    }

    /// Whether it is a container whose subcommands work on a key. COMMAND shows the flags and the
    /// key with the subcommands only.
    pub fn is_keyed_container(&self) -> bool {
        matches!(self.id, Id::Object | Id::Memory | Id::Xgroup | Id::Xinfo)
    }

    /// Access control categories, as COMMAND shows them.
    pub fn categories(&self) -> Vec<&'static str> {
        if self.is_keyed_container() {
            return vec!["@slow"]; // Redis gives the others to its subcommands
        }
        if self.family == Family::Scripting {
            let is_container = self.place != Place::Group;
            return if is_container { vec!["@slow"] } else { vec!["@slow", "@scripting"] };
        }
        let mut categories = Vec::new();
        let mut add = |wanted, category| {
            if wanted {
                categories.push(category);
            }
        };
        let sorts = matches!(self.id, Id::Sort | Id::SortRo);
        add(self.family == Family::Keyspace && !sorts, "@keyspace");
        add(self.flags.has(Flags::WRITE), "@write");
        add(self.flags.has(Flags::READONLY), "@read");
        add(self.family == Family::String, "@string");
        add(self.family == Family::Set || sorts, "@set");
        add(self.family == Family::SortedSet || sorts, "@sortedset");
        add(self.family == Family::List || sorts, "@list");
        add(self.family == Family::Hash, "@hash");
        add(self.family == Family::Bitmap, "@bitmap");
        add(self.family == Family::HyperLogLog, "@hyperloglog");
        add(self.family == Family::Geo, "@geo");
        add(self.family == Family::Stream, "@stream");
        add(self.flags.has(Flags::PUBSUB), "@pubsub");
        let admin = self.flags.has(Flags::ADMIN) || matches!(self.id, Id::Role | Id::LastSave);
        add(admin, "@admin");
        add(self.flags.has(Flags::FAST), "@fast");
        add(!self.flags.has(Flags::FAST), "@slow");
        add(self.flags.has(Flags::BLOCKING), "@blocking");
        // In Redis, @connection has COMMAND and the subcommands of CLIENT, but not CLIENT itself.
        let connection = self.family == Family::Connection && self.id != Id::Client;
        add(connection || self.id == Id::Command, "@connection");
        add(self.family == Family::Transaction, "@transaction");
        add(self.family == Family::Scripting, "@scripting");
        add(admin || sorts || matches!(self.id, Id::Info | Id::Keys | Id::Restore), "@dangerous");
        let in_bulk = matches!(self.id, Id::FlushDb | Id::FlushAll | Id::Migrate);
        add(in_bulk || self.id == Id::RestoreAsking, "@dangerous");
        add(self.id == Id::FtDropIndex, "@dangerous");
        categories
    }
}

pub(super) fn arity_fits(arity: i16, args: usize) -> bool {
    let wanted = usize::from(arity.unsigned_abs());
    if arity < 0 { args >= wanted } else { args == wanted }
}

/// A set of COMMAND's flags.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Flags(u32);

impl Flags {
    /// No flags.
    pub const NONE: Flags = Flags(0);
    /// May change data.
    pub const WRITE: Flags = Flags(1);
    /// Reads data and never changes it.
    pub const READONLY: Flags = Flags(1 << 1);
    /// May make data grow.
    pub const DENYOOM: Flags = Flags(1 << 2);
    /// Not allowed in scripts.
    pub const NOSCRIPT: Flags = Flags(1 << 3);
    /// Allowed while data is loaded.
    pub const LOADING: Flags = Flags(1 << 4);
    /// Allowed on a replica that is behind.
    pub const STALE: Flags = Flags(1 << 5);
    /// Constant or logarithmic cost.
    pub const FAST: Flags = Flags(1 << 6);
    /// Allowed before AUTH.
    pub const NO_AUTH: Flags = Flags(1 << 7);
    /// Allowed while a script runs for too long.
    pub const ALLOW_BUSY: Flags = Flags(1 << 8);
    /// The key positions depend on other arguments.
    pub const MOVABLE_KEYS: Flags = Flags(1 << 9);
    /// Left out of the slow log, which lists the commands that it executes instead.
    pub const SKIP_SLOWLOG: Flags = Flags(1 << 10);
    /// An administrative command.
    pub const ADMIN: Flags = Flags(1 << 11);
    /// May block until data is ready or its timeout passes.
    pub const BLOCKING: Flags = Flags(1 << 12);
    /// Belongs to pub/sub.
    pub const PUBSUB: Flags = Flags(1 << 13);
    /// Not shown by MONITOR.
    pub const SKIP_MONITOR: Flags = Flags(1 << 14);
    /// May be called without keys.
    pub const NO_MANDATORY_KEYS: Flags = Flags(1 << 15);
    /// Not allowed in a transaction.
    pub const NO_MULTI: Flags = Flags(1 << 16);
    /// May write to the log, although it is not flagged as a write. COMMAND does not report it.
    pub const MAY_REPLICATE: Flags = Flags(1 << 17);
    /// Implies ASKING in Redis Cluster.
    pub const ASKING: Flags = Flags(1 << 24);
    /// Not allowed while a replica loads data in the background.
    pub const NO_ASYNC_LOADING: Flags = Flags(1 << 25);
    /// Needs format level 4 in this cluster. COMMAND does not report it.
    pub const LEVEL_4: Flags = Flags(1 << 29);
    /// Needs format level 2 in this cluster. COMMAND does not report it.
    pub const LEVEL_2: Flags = Flags(1 << 30);
    /// Writes rows that peer clusters can read only at format level 2. Implies [`Flags::LEVEL_2`].
    pub const SHIPS_LEVEL_2: Flags = Flags(1 << 31 | 1 << 30);

    const NAMES: [(Flags, &'static str); 19] = [
        (Flags::WRITE, "write"),
        (Flags::READONLY, "readonly"),
        (Flags::DENYOOM, "denyoom"),
        (Flags::ADMIN, "admin"),
        (Flags::PUBSUB, "pubsub"),
        (Flags::NOSCRIPT, "noscript"),
        (Flags::BLOCKING, "blocking"),
        (Flags::LOADING, "loading"),
        (Flags::STALE, "stale"),
        (Flags::SKIP_MONITOR, "skip_monitor"),
        (Flags::ASKING, "asking"),
        (Flags::FAST, "fast"),
        (Flags::NO_AUTH, "no_auth"),
        (Flags::NO_MANDATORY_KEYS, "no_mandatory_keys"),
        (Flags::NO_ASYNC_LOADING, "no_async_loading"),
        (Flags::NO_MULTI, "no_multi"),
        (Flags::ALLOW_BUSY, "allow_busy"),
        (Flags::MOVABLE_KEYS, "movablekeys"),
        (Flags::SKIP_SLOWLOG, "skip_slowlog"),
    ];

    /// Whether all flags of `other` are in this set.
    pub const fn has(self, other: Flags) -> bool {
        self.0 & other.0 == other.0
    }

    /// Both sets together.
    pub const fn and(self, other: Flags) -> Flags {
        Flags(self.0 | other.0)
    }

    /// The names of the flags, in Redis' order.
    pub fn names(self) -> impl Iterator<Item = &'static str> {
        Flags::NAMES.into_iter().filter(move |(flag, _)| self.has(*flag)).map(|(_, name)| name)
    }
}

impl BitOr for Flags {
    type Output = Flags;

    fn bitor(self, other: Flags) -> Flags {
        self.and(other)
    }
}

/// The positions of the key arguments, as COMMAND shows them. The command name is at 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct KeySpec {
    /// The first key; 0: there are none.
    pub first: u8,
    /// The last key; -1: the last argument, -2: the one before it.
    pub last: i8,
    /// The distance between keys.
    pub step: u8,
    /// The position of `numkeys`, which further keys follow; 0 if there is none.
    pub counted: u8,
    /// Whether that number may be 0.
    pub may_count_none: bool,
    /// Options of which one names a further key. In a command without other keys, the key word
    /// ends the options, and the first half of the remaining arguments are keys.
    pub options: Option<Options>,
}

/// The option syntax of a command in which an option names a key, such as STORE. An option that is
/// not listed takes no arguments.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Options {
    /// The position of the first option.
    pub from: u8,
    /// Options that take a key. If several are given, the last one counts.
    pub key_words: &'static [&'static str],
    /// Other options that take arguments, and how many.
    pub other_words: &'static [(&'static str, u8)],
}

impl KeySpec {
    /// No key.
    pub const NONE: KeySpec = KeySpec::of(0, 0, 0);
    /// The first argument.
    pub const ONE: KeySpec = KeySpec::of(1, 1, 1);
    /// The first two.
    pub const TWO: KeySpec = KeySpec::of(1, 2, 1);
    /// All arguments.
    pub const ALL: KeySpec = KeySpec::of(1, -1, 1);
    /// Every other argument: keys with values.
    pub const PAIRS: KeySpec = KeySpec::of(1, -1, 2);
    /// The second argument. TXN names further keys in its conditions and commands.
    pub const SECOND: KeySpec = KeySpec::of(2, 2, 1);
    /// The key of MIGRATE, or in its place all arguments after KEYS.
    pub const MIGRATED: KeySpec = KeySpec {
        options: Some(Options {
            from: 6,
            key_words: &["KEYS"],
            other_words: &[("AUTH", 1), ("AUTH2", 2)],
        }),
        ..KeySpec::of(3, 3, 1)
    };
    /// All arguments but the first.
    pub const FROM_SECOND: KeySpec = KeySpec::of(2, -1, 1);
    /// The first argument, and as many as the second one says.
    pub const ONE_AND_COUNTED: KeySpec = KeySpec { counted: 2, ..KeySpec::ONE };
    /// As many as the first argument says.
    pub const COUNTED: KeySpec = KeySpec { counted: 1, ..KeySpec::NONE };
    /// As many as the first argument says, each followed by its value.
    pub const COUNTED_PAIRS: KeySpec = KeySpec { step: 2, ..KeySpec::COUNTED };
    /// As many as the second argument says.
    pub const COUNTED_SECOND: KeySpec = KeySpec { counted: 2, ..KeySpec::NONE };
    /// As many as the second argument says, which may be none.
    pub const SCRIPT: KeySpec = KeySpec { may_count_none: true, ..KeySpec::COUNTED_SECOND };
    /// All arguments but the last.
    pub const BUT_LAST: KeySpec = KeySpec::of(1, -2, 1);
    /// The first argument, and the target of GEORADIUS.
    pub const AROUND: KeySpec = KeySpec::around(6);
    /// The first argument, and the target of GEORADIUSBYMEMBER.
    pub const AROUND_MEMBER: KeySpec = KeySpec::around(5);
    /// The first argument, and the target of SORT.
    pub const SORTED: KeySpec = KeySpec {
        options: Some(Options {
            from: 2,
            key_words: &["STORE"],
            other_words: &[("LIMIT", 2), ("BY", 1), ("GET", 1)],
        }),
        ..KeySpec::ONE
    };

    /// The keys after STREAMS, in XREAD.
    pub const STREAMS: KeySpec = KeySpec {
        options: Some(Options {
            from: 1,
            key_words: &["STREAMS"],
            other_words: &[("COUNT", 1), ("BLOCK", 1), ("CLAIM", 1), ("GROUP", 2)],
        }),
        ..KeySpec::NONE
    };

    const fn of(first: u8, last: i8, step: u8) -> KeySpec {
        KeySpec { first, last, step, counted: 0, may_count_none: false, options: None }
    }

    const fn around(from: u8) -> KeySpec {
        let key_words = &["STORE", "STOREDIST"];
        let options = Options { from, key_words, other_words: &[("COUNT", 1)] };
        KeySpec { options: Some(options), ..KeySpec::ONE }
    }

    /// Whether the command takes any keys.
    pub const fn has_keys(self) -> bool {
        self.first > 0 || self.counted > 0 || self.options.is_some()
    }

    /// Whether all keys follow a key word, as in [`KeySpec::STREAMS`].
    pub fn is_listed(self) -> bool {
        self.first == 0 && self.options.is_some()
    }
}

/// What kind of data a command works on.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Family {
    /// Strings.
    String,
    /// Keys of any type.
    Keyspace,
    /// Hashes.
    Hash,
    /// Sets.
    Set,
    /// Lists.
    List,
    /// Sorted sets.
    SortedSet,
    /// Bit operations on strings.
    Bitmap,
    /// Geospatial commands, on sorted sets.
    Geo,
    /// Cardinality estimates, stored as strings.
    HyperLogLog,
    /// Transactions.
    Transaction,
    /// The connection itself.
    Connection,
    /// The server and its cluster.
    Server,
    /// Streams.
    Stream,
    /// Channels and their subscribers.
    PubSub,
    /// Lua scripts and functions.
    Scripting,
    /// Secondary indexes on hashes.
    Search,
}

impl Family {
    /// The group that COMMAND DOCS shows.
    pub fn group(self) -> &'static str {
        match self {
            Family::String => "string",
            Family::Keyspace => "generic",
            Family::Hash => "hash",
            Family::Set => "set",
            Family::List => "list",
            Family::SortedSet => "sorted-set",
            Family::Bitmap => "bitmap",
            Family::HyperLogLog => "hyperloglog",
            Family::Geo => "geo",
            Family::Transaction => "transactions",
            Family::Connection => "connection",
            Family::Server => "server",
            Family::Stream => "stream",
            Family::PubSub => "pubsub",
            Family::Scripting => "scripting",
            Family::Search => "search",
        }
    }
}

/// Where a command executes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Place {
    /// The client's connection.
    Connection,
    /// The group that owns its keys.
    Group,
    /// All groups of the namespace, one after the other or at once.
    EveryGroup,
    /// The connection collects the commands, and the group that owns their keys executes them.
    Transaction,
}

/// How the plain port executes a command whose keys are in several slots.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Split {
    /// The command is not split. It gets CROSSSLOT wherever a transaction on its keys would.
    No,
    /// Each group returns the values of its keys, which form one array in request order (MGET).
    Values,
    /// Each group takes its pairs; all answer OK (MSET).
    Pairs,
    /// Each group counts its keys, and the counts are added (DEL, UNLINK, EXISTS, TOUCH).
    Count,
}
