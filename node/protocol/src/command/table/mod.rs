//! The command table: the only list of commands, with one file for each family. Arity, flags and
//! key positions match Redis (a test compares them with a running server); the cross-cluster
//! semantics are Flotilla's own.
//!
//! A row begins with its [`Id`] and its position in [`TABLE`], which is the order of `COMMAND`. A
//! new row takes the next unused number (the reply to `COMMAND COUNT`), so existing ones never
//! change. A duplicate or a gap does not compile. [`Id`] is released and exhaustive, so a new row
//! begins with `Relative as New`: the `Id` of the most similar command, and its own [`LaterId`].
//!
//! The fields are those of [`Spec`], and:
//!
//! | field | meaning | required |
//! |---|---|---|
//! | `origin` | the [`Origin`] of the command | if Redis 7.0 lacks it |
//! | `access` | a [`KeyAccess`] for each key; the last one repeats | if it has keys |
//! | `events` | its keyspace notifications: see [`Events`] | if it has the flag `WRITE` |
//! | `syntax` | its arguments, in the notation of `syntax` | if it takes any, and has no subcommands |

mod bitmap;
mod connection;
mod flags;
mod geo;
mod hash;
mod hyperloglog;
mod keyspace;
mod list;
mod pubsub;
mod scripting;
mod search;
mod server;
mod set;
mod sorted_set;
mod stream;
mod string;
mod texts;
mod transaction;

use super::access::KeyAccess;
use super::events::Events;
use super::origin::Origin;
use super::spec::{Family, Flags, KeySpec, Place, Spec, Split};
use quick_cache::DefaultHashBuilder;
use std::collections::HashMap;
use std::sync::LazyLock;
#[allow(clippy::wildcard_imports, reason = "the rows of all families expand here")]
use {flags::*, texts::*};

/// The length of the longest command name.
const NAME_BYTES_MAX: usize = 20;

/// A command's public [`Spec`] and its internal metadata.
#[derive(Clone, Copy)]
pub(crate) struct Row {
    pub(super) spec: Spec,
    position: usize,
    pub(super) origin: Option<Origin>,
    /// Empty if the command has no keys, or if they are shard channels.
    pub(crate) access: &'static [KeyAccess],
    events: Option<Events>,
    pub(super) syntax: Option<&'static str>,
}

impl Row {
    const fn has_valid_access(&self) -> bool {
        // A shard channel is routed like a key, but channel rights apply to it.
        let has_keys = self.spec.keys.has_keys() && !matches!(self.spec.family, Family::PubSub);
        has_keys != self.access.is_empty()
    }

    const fn has_valid_events(&self) -> bool {
        self.spec.flags.has(Flags::WRITE) == self.events.is_some()
    }
}

macro_rules! optional {
    () => {
        None
    };
    ($value:expr) => {
        Some($value)
    };
}

/// Defines [`Id`] and the rows. An enum must come from a single expansion, so each listed module's
/// `rows!` appends its family and calls back, until the list is empty.
macro_rules! table {
    ([$next:ident $($modules:ident)*] $($collected:tt)*) => {
        $next::rows! { [$($modules)*] $($collected)* }
    };
    ([] $($family:ident { $($id:ident
        $(= $number:literal)? $(as $later:ident = $position:literal)? {
        name: $name:literal, arity: $arity:literal, flags: $flags:expr,
        $(origin: $origin:ident $(($major:literal, $minor:literal))?,)?
        place: $place:ident, split: $split:ident, keys: $keys:ident,
        $(access: [$($access:ident),+],)?
        $(events: $events:ident $(($event:literal))?,)?
        complexity: $complexity:expr, between_clusters: $between:expr,
        $(syntax: $syntax:literal,)?
        summary: $summary:literal,
    })* })*) => {
        /// Names a command in code. A command with a [`LaterId`] shares that of a similar one.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Id {
            $($($(#[doc = concat!("`", $name, "`: ", $summary)] $id = $number,)?)*)*
        }

        /// Names a command that has no [`Id`] of its own.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        #[non_exhaustive]
        pub enum LaterId {
            $($($(#[doc = concat!("`", $name, "`: ", $summary)] $later = $position,)?)*)*
        }

        /// What tells a command from the others with its [`Id`], unless it is the first of them.
        #[inline]
        pub fn later_id(spec: &Spec) -> Option<LaterId> {
            match (spec.id, spec.name) {
                $($($((Id::$id, $name) => Some(LaterId::$later),)?)*)*
                _ => None,
            }
        }

        /// All rows, indexed by [`Spec::position`].
        pub(crate) static ROWS: &[Row] = &ordered_by_id([$($(Row {
            spec: Spec {
                id: Id::$id,
                name: $name,
                arity: $arity,
                flags: $flags,
                keys: KeySpec::$keys,
                family: Family::$family,
                place: Place::$place,
                split: Split::$split,
                complexity: $complexity,
                between_clusters: $between,
                summary: $summary,
            },
            position: $($number)? $($position)?,
            origin: optional!($(Origin::$origin $(($major, $minor))?)?),
            access: &[$($(KeyAccess::$access),+)?],
            events: optional!($(Events::$events $(($event))?)?),
            syntax: optional!($($syntax)?),
        },)*)*]);

        const _: () = {$($(
            let row = &ROWS[$($number)? $($position)?];
            assert!(row.has_valid_access(), concat!($name, ": give `access` exactly if it has keys"));
            assert!(row.has_valid_events(), concat!($name, ": give `events` exactly if it writes"));
        )*)*};
    };
}

table! {[
    bitmap connection geo hash hyperloglog keyspace list pubsub scripting search server set
    sorted_set stream string transaction
]}

const fn ordered_by_id<const N: usize>(rows: [Row; N]) -> [Row; N] {
    let (mut ordered, mut at) = (rows, 0);
    let mut is_taken = [false; N];
    while at < N {
        let number = rows[at].position;
        assert!(number < N, "the numbers of the commands have a gap");
        assert!(!is_taken[number], "two commands have the same number");
        is_taken[number] = true;
        ordered[number] = rows[at];
        at += 1;
    }
    ordered
}

/// All commands, indexed by [`Spec::position`].
pub static TABLE: &[Spec] = &{
    let (mut specs, mut at) = ([ROWS[0].spec; ROWS.len()], 0);
    while at < specs.len() {
        specs[at] = ROWS[at].spec;
        at += 1;
    }
    specs
};

static BY_NAME: LazyLock<HashMap<&'static [u8], &'static Spec, DefaultHashBuilder>> =
    LazyLock::new(|| TABLE.iter().map(|spec| (spec.name.as_bytes(), spec)).collect());

/// The command of that name, in upper or lower case.
pub fn lookup(name: &[u8]) -> Option<&'static Spec> {
    let mut lower = [0u8; NAME_BYTES_MAX];
    let lower = lower.get_mut(..name.len())?;
    lower.copy_from_slice(name);
    lower.make_ascii_lowercase();
    BY_NAME.get(&*lower).copied()
}

/// The keyspace notifications of a command.
pub fn events_of(spec: &Spec) -> Events {
    ROWS[spec.position()].events.unwrap_or(Events::Silent)
}

/// Whether a `between_clusters` text only says that no other cluster is involved.
pub(super) fn is_local_note(text: &str) -> bool {
    [LOCAL, NOTHING, SERVER].contains(&text)
}
