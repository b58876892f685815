//! Format levels, namespace options, and the policy that a group derives from them.

mod size_limit;
mod split;

pub use size_limit::SizeLimit;
pub use split::{Split, SplitPhase};

use crate::routing::{PrefixRule, Routing};
use crate::slot::Slot;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Mutex, PoisonError};

/// The set of stored and transmitted formats that a release can read. A cluster uses a format only
/// once all its members have reached that format's level.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct FormatLevel(pub u8);

impl FormatLevel {
    /// Release 0.1.0, which does not report a level.
    pub const ONE: FormatLevel = FormatLevel(1);
    /// Adds namespace options, scripts, pub/sub, streams, hash field expiry and users.
    ///
    /// Also needed for functions, indexes, `WAITDC`, tokens, client-side caching, keyspace
    /// notifications, flushes, cleans, `MOVE`, `RESTORE-ASKING`, `MEMORY USAGE`, ranks with
    /// `WITHSCORE`, prefix scans, archives, restores, and operations other than `member replace`.
    pub const TWO: FormatLevel = FormatLevel(2);
    /// Adds the rows with which a home namespace is rewound, and dependencies between groups.
    pub const THREE: FormatLevel = FormatLevel(3);
    /// Adds these formats:
    ///
    /// * Merge rules: float totals, field expiry registers and HyperLogLog layers, all marked by
    ///   element flag 64; the elements of shared consumer groups, shipped as effect kind 7; their
    ///   indexes in row `0x33`.
    /// * Large writes: rows `0x7A` to `0x7C`, effect kind 8, and the lock flag of a metadata row.
    /// * Automatic failover: the strict policy in row `0x6C`; the notice that keeps a home open in
    ///   a rejoin; `positions` and a peer's `spared` in PD's store; RPC kinds 27 and 28 for
    ///   provisional replies.
    /// * Definitions: the history of each user.
    /// * Anti-entropy checkpoints: row `0x7D` and RPC kind 44.
    /// * Requests between nodes: long transactions, `MSETEX`, `XDELEX`, `XACKDEL`, and the requests
    ///   that kill scripts or set their time limit.
    pub const FOUR: FormatLevel = FormatLevel(4);
    /// Adds these formats:
    ///
    /// * Row `0x75`, the notes of earlier expiries with row `0x79`, row `0x7E` with its two notices,
    ///   and the holes in a sync snapshot.
    /// * Versions 2 and 3 of row `0x6C`, which say when a home closed and that a standby has the
    ///   earlier homes' writes.
    /// * Lossless takeovers and forced policies in PD's store, and size limits there and in the map.
    /// * The base row of a synced HyperLogLog, and element flag 128: an unsynced one with up to 256
    ///   used registers is stored as their list, and read as the dense string.
    /// * Row `0x7F` with a group's part in a split, and effect kind 9 with its succession.
    /// * Further rows of kind `0x69`, with the watermarks of a reconciliation that precedes the fence.
    pub const FIVE: FormatLevel = FormatLevel(5);
    /// Adds these formats:
    ///
    /// * Version 4 of row `0x6C`, which says that a group went on without rows that it had lost, or
    ///   was restored.
    /// * A second row of kind `0x6F` with the writes that its watermarks skip, and a third of kind
    ///   `0x7E` about lost tombstones.
    /// * The request for the keys that a log has written, in RPC kind 45.
    /// * Version 2 of the answer to a node's probe, with the gates that only a leader knows.
    /// * RPC kind 47 and PD's `copy_step`, which replace an unused copy.
    /// * PD's `compare_all_from`, which a forced rejoin stores.
    pub const SIX: FormatLevel = FormatLevel(6);
    /// The level of this release.
    pub const CURRENT: FormatLevel = FormatLevel::SIX;

    /// Whether this is the level that an absent JSON field stands for.
    pub fn is_default(&self) -> bool {
        *self == FormatLevel::ONE
    }
}

impl Default for FormatLevel {
    fn default() -> FormatLevel {
        FormatLevel::ONE
    }
}

impl fmt::Display for FormatLevel {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(out)
    }
}

/// Where the messages published in a namespace are delivered.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PublishScope {
    /// To the subscribers of this cluster.
    #[default]
    Local,
    /// Also to the subscribers of linked clusters, at most once.
    Mesh,
}

/// How a namespace removes expired keys. Reads and TTLs are exact under both policies.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Expiration {
    /// The leader deletes them through the log.
    #[default]
    Consistent,
    /// Each replica drops expired strings by itself. Such a namespace cannot be synced.
    Local,
}

impl Expiration {
    /// Whether this is the policy that an absent JSON field stands for.
    pub fn is_consistent(&self) -> bool {
        *self == Expiration::Consistent
    }
}

impl fmt::Display for Expiration {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(if self.is_consistent() { "consistent" } else { "local" })
    }
}

/// The settings of a namespace that need format level 2.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct NamespaceOptions {
    /// The namespace has one group in every cluster, so any of its keys may be used together.
    pub colocated: bool,
    /// Where published messages are delivered.
    pub publish: PublishScope,
    /// Which part of a key decides its slot. Fixed at creation.
    #[serde(skip_serializing_if = "Routing::is_key")]
    pub routing: Routing,
    /// How expired keys are removed. Fixed at creation.
    #[serde(skip_serializing_if = "Expiration::is_consistent")]
    pub expiration: Expiration,
    /// Needs format level 5. A [`Policy`] does not carry it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub size_limit: Option<SizeLimit>,
    /// Set by PD in a staging namespace. Needs format level 5. A [`Policy`] does not carry it.
    #[serde(skip)]
    pub split: Option<Split>,
    /// A new copy that answers `-LOADING` until its peers have filled it, when PD clears this.
    /// Needs format level 5. A [`Policy`] has it as `loading`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub from_peers: bool,
}

impl NamespaceOptions {
    /// The default: no option is set.
    const NONE: NamespaceOptions = NamespaceOptions {
        colocated: false,
        publish: PublishScope::Local,
        routing: Routing::Key,
        expiration: Expiration::Consistent,
        size_limit: None,
        split: None,
        from_peers: false,
    };

    /// The options of a colocated namespace.
    pub const COLOCATED: NamespaceOptions =
        NamespaceOptions { colocated: true, ..NamespaceOptions::NONE };

    /// Whether no option is set.
    pub fn is_default(&self) -> bool {
        *self == NamespaceOptions::default()
    }
}

/// How much room a node's disk has for client writes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DiskRoom {
    /// Enough for any write.
    Enough,
    /// Only for writes that free space: a log entry is small compared with what it deletes.
    ForDeletes,
    /// Only for deletes of whole keys.
    None,
}

impl DiskRoom {
    /// The room on a disk with `free` bytes.
    pub fn of(free: u64, reserve: u64) -> DiskRoom {
        DiskLevel::of(free, reserve).room()
    }
}

/// How far a disk has filled into its reserve. Each level adds a restriction to those before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
#[non_exhaustive]
pub enum DiskLevel {
    /// Nothing is restricted.
    #[default]
    AboveReserve,
    /// Clients cannot add data.
    BelowReserve,
    /// The logs of other clusters cannot add data, and a replica that is not needed stops.
    BelowHalf,
    /// Full syncs are refused.
    BelowQuarter,
    /// The rest is for deletes of whole keys, and for the flushes that make them free space.
    Exhausted,
}

impl DiskLevel {
    /// A disk is exhausted below a sixteenth of its reserve, or below this size if that is less.
    pub const EXHAUSTED_BYTES_MAX: u64 = 32 << 20;

    /// The level of a disk with `free` bytes.
    pub fn of(free: u64, reserve: u64) -> DiskLevel {
        match free {
            free if free >= reserve => DiskLevel::AboveReserve,
            free if free >= reserve / 2 => DiskLevel::BelowReserve,
            free if free >= reserve / 4 => DiskLevel::BelowHalf,
            free if free >= (reserve / 16).min(Self::EXHAUSTED_BYTES_MAX) => {
                DiskLevel::BelowQuarter
            }
            _ => DiskLevel::Exhausted,
        }
    }

    /// The level with this number, as `level as u8` gives it. An unknown one is the worst.
    pub fn from_number(number: u8) -> DiskLevel {
        match number {
            0 => DiskLevel::AboveReserve,
            1 => DiskLevel::BelowReserve,
            2 => DiskLevel::BelowHalf,
            3 => DiskLevel::BelowQuarter,
            _ => DiskLevel::Exhausted,
        }
    }

    /// What clients may write at this level.
    pub fn room(self) -> DiskRoom {
        match self {
            DiskLevel::AboveReserve => DiskRoom::Enough,
            DiskLevel::Exhausted => DiskRoom::None,
            _ => DiskRoom::ForDeletes,
        }
    }
}

/// Which keyspace notifications a group publishes. `flotilla_eval::notify` defines the flags.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct KeyspaceEvents {
    /// One bit for each letter of `notify-keyspace-events`; 0 turns notifications off.
    pub flags: u16,
    /// The database number in the names of the channels.
    pub database: u32,
    /// Set while a step of a transfer between databases is evaluated. It is never stored.
    pub transfer: Option<TransferStep>,
}

/// A step of MOVE or `COPY ... DB`. A group executes it as DEL or RESTORE, but reports it under its
/// own name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TransferStep {
    /// Deletes the source of a MOVE.
    MoveFrom,
    /// Writes the target of a MOVE.
    MoveTo,
    /// Writes the target of a COPY.
    CopyTo,
}

/// What the commands of one namespace may do. It follows the cluster map and the node's state.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Policy {
    /// The level that all members of this cluster have reached.
    pub level: FormatLevel,
    /// The level that every reader of the namespace's writes has reached: this cluster and, if the
    /// namespace is synced, its peers.
    pub shipped_level: FormatLevel,
    /// The namespace's options.
    pub options: NamespaceOptions,
    /// The longest key, in bytes.
    pub key_bytes_max: usize,
    /// The longest argument, in bytes.
    pub value_bytes_max: usize,
    /// The room for clients' writes, on this node's disk and those of the namespace's voters.
    pub disk: DiskRoom,
    /// The level of this node's disk.
    pub own_disk: DiskLevel,
    /// The best level that a majority of the voters has, in every group of the namespace.
    pub voters_disk: DiskLevel,
    /// The namespace has exceeded its size limit, so clients cannot add data.
    pub over_size_limit: bool,
    /// Whether this node runs scripts and functions.
    pub scripts: bool,
    /// The keyspace notifications to publish. A group stores this setting in its rows, so only
    /// the policy of its leader has it.
    pub events: KeyspaceEvents,
    /// Only one cluster accepts writes. Like `events`, this is in the policy of a leader only.
    pub has_home: bool,
    /// Peers are filling the namespace, as a new copy or in a failback, so its data is incomplete.
    pub loading: bool,
}

impl Policy {
    /// Allows everything that this release can do.
    pub const UNRESTRICTED: Policy = Policy {
        level: FormatLevel::CURRENT,
        shipped_level: FormatLevel::CURRENT,
        options: NamespaceOptions::NONE,
        key_bytes_max: usize::MAX,
        value_bytes_max: usize::MAX,
        disk: DiskRoom::Enough,
        own_disk: DiskLevel::AboveReserve,
        voters_disk: DiskLevel::AboveReserve,
        over_size_limit: false,
        scripts: true,
        events: KeyspaceEvents { flags: 0, database: 0, transfer: None },
        has_home: false,
        loading: false,
    };

    /// Sets the levels of the disks, and the room that follows from them.
    pub fn set_disks(&mut self, own: DiskLevel, voters: DiskLevel) {
        (self.own_disk, self.voters_disk) = (own, voters);
        self.disk = own.max(voters).room();
    }

    /// Whether clients cannot add data, because of a disk or the size limit.
    #[inline]
    pub fn lacks_space(&self) -> bool {
        self.disk != DiskRoom::Enough || self.over_size_limit
    }

    /// The slot of a key in this namespace.
    #[inline]
    pub fn slot(&self, key: &[u8]) -> Slot {
        self.options.routing.slot(key)
    }
}

/// A policy that is shared between threads and read without a lock. It does not hold
/// [`Policy::events`].
#[derive(Debug, Default)]
pub struct SharedPolicy {
    /// The levels, the options and the disk room in one word, so that they change together.
    packed: AtomicU64,
    key_bytes_max: AtomicUsize,
    value_bytes_max: AtomicUsize,
    space_error: Mutex<Option<String>>,
}

impl SharedPolicy {
    /// Starts with `policy`.
    pub fn new(policy: Policy) -> SharedPolicy {
        let shared = SharedPolicy::default();
        shared.set(policy);
        shared
    }

    /// Replaces the policy.
    pub fn set(&self, policy: Policy) {
        let NamespaceOptions { colocated, publish, routing, expiration, .. } = policy.options;
        let (level, shipped, disk) = (policy.level.0, policy.shipped_level.0, policy.disk as u8);
        let scripts = u8::from(policy.scripts);
        let flags = u8::from(colocated) | ((publish as u8) << 1) | ((expiration as u8) << 2);
        let (delimiter, parts) = routing.rule().map_or((0, 0), |it| (it.delimiter(), it.parts()));
        let loading = u8::from(policy.loading) | (u8::from(policy.over_size_limit) << 1);
        let disk = disk | ((policy.own_disk as u8) << 2) | ((policy.voters_disk as u8) << 5);
        let packed = [level, shipped, flags, disk, scripts, loading, delimiter, parts];
        self.key_bytes_max.store(policy.key_bytes_max, Ordering::Relaxed);
        self.value_bytes_max.store(policy.value_bytes_max, Ordering::Relaxed);
        self.packed.store(u64::from_le_bytes(packed), Ordering::Release);
    }

    /// Sets the error for writes while the policy [lacks space](Policy::lacks_space).
    pub fn set_space_error(&self, error: Option<String>) {
        *self.space_error.lock().unwrap_or_else(PoisonError::into_inner) = error;
    }

    /// The error of [`SharedPolicy::set_space_error`]. This takes a lock.
    pub fn space_error(&self) -> Option<String> {
        self.space_error.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// The current policy.
    #[inline]
    pub fn get(&self) -> Policy {
        let packed = self.packed.load(Ordering::Acquire);
        let [level, shipped, flags, disk, scripts, loading, delimiter, parts] =
            packed.to_le_bytes();
        let options = NamespaceOptions {
            colocated: flags & 1 != 0,
            publish: if flags & 2 == 0 { PublishScope::Local } else { PublishScope::Mesh },
            routing: PrefixRule::new(delimiter, parts).map_or(Routing::Key, Routing::Prefix),
            expiration: if flags & 4 == 0 { Expiration::Consistent } else { Expiration::Local },
            size_limit: None,
            split: None,
            from_peers: false,
        };
        Policy {
            level: FormatLevel(level),
            shipped_level: FormatLevel(shipped),
            options,
            key_bytes_max: self.key_bytes_max.load(Ordering::Relaxed),
            value_bytes_max: self.value_bytes_max.load(Ordering::Relaxed),
            disk: match disk & 3 {
                0 => DiskRoom::Enough,
                1 => DiskRoom::ForDeletes,
                _ => DiskRoom::None,
            },
            own_disk: DiskLevel::from_number((disk >> 2) & 7),
            voters_disk: DiskLevel::from_number(disk >> 5),
            over_size_limit: loading & 2 != 0,
            scripts: scripts != 0,
            events: KeyspaceEvents::default(),
            has_home: false,
            loading: loading & 1 != 0,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn most_of_the_disk_reserve_is_for_deletes() {
        let levels = [160, 159, 80, 79, 40, 39, 10, 9].map(|free| DiskLevel::of(free, 160) as u8);
        assert_eq!(levels, [0, 1, 1, 2, 2, 3, 3, 4]);
        let rooms = [160, 159, 10, 9].map(|free| DiskRoom::of(free, 160));
        let deletes = DiskRoom::ForDeletes;
        assert_eq!(rooms, [DiskRoom::Enough, deletes, deletes, DiskRoom::None]);
        assert_eq!(DiskRoom::of(DiskLevel::EXHAUSTED_BYTES_MAX, u64::MAX), deletes);
        assert_eq!(DiskRoom::of(0, 0), DiskRoom::Enough, "no reserve, no refusal");
    }

    #[test]
    fn a_shared_policy_returns_what_was_set() {
        let shared = SharedPolicy::new(Policy::UNRESTRICTED);
        assert_eq!(shared.get(), Policy::UNRESTRICTED);
        for disk in [DiskRoom::ForDeletes, DiskRoom::None] {
            let policy = Policy {
                shipped_level: FormatLevel::ONE,
                options: NamespaceOptions {
                    colocated: disk == DiskRoom::None,
                    publish: PublishScope::Mesh,
                    routing: Routing::Prefix(PrefixRule::new(b'/', 3).unwrap()),
                    expiration: Expiration::Local,
                    split: None,
                    from_peers: false,
                    size_limit: None,
                },
                key_bytes_max: 7,
                value_bytes_max: 9,
                scripts: false,
                loading: disk == DiskRoom::None,
                over_size_limit: disk != DiskRoom::None,
                disk,
                own_disk: DiskLevel::BelowQuarter,
                voters_disk: DiskLevel::Exhausted,
                ..Policy::UNRESTRICTED
            };
            shared.set(policy);
            assert_eq!(shared.get(), policy);
        }
    }
}
