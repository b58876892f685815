//! A key's metadata row: its type register, key tombstone and expiry, and the element of a string.

mod rejoin;
mod unseen_writes;

use crate::element::Element;
use crate::floor::Floor;
use crate::version::Version;
use crate::{Type, expiry_stamp};
use flotilla_base::flaws::{self, Flaw};
use flotilla_topology::stamp::Stamp;

/// A last-writer-wins register for a key's type. Every value write updates it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct TypeRegister {
    /// The timestamp of the latest value write.
    pub stamp: Stamp,
    /// The type that this write gave the key.
    pub ty: Type,
}

/// A last-writer-wins register for a key's expiry. The field order breaks ties between equal
/// timestamps.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Expiry {
    /// The timestamp of the command that set or removed the expiry.
    pub stamp: Stamp,
    /// The key's type when the expiry was set. The expiry does not apply to another type.
    pub ty: Type,
    /// The expiry time in milliseconds since 1970; 0 for never.
    pub at: u64,
    /// The latest earlier expiry time that had already passed when this register was written; 0 if
    /// none. Writes before that time stay hidden, although the register that hid them is gone.
    pub low: u64,
}

/// The cached number of visible elements. Local to each cluster: never merged or shipped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Count {
    /// Visible elements, including hash fields that have expired and are still stored.
    pub live: u64,
    /// The effective key tombstone ([`Head::floor_at`]) for which the count is valid.
    pub under: Floor,
}

/// A summary of a key's rows in the field expiry index. Local to each cluster: never merged or
/// shipped.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ExpiringFields {
    /// The stored hash fields that have an expiry, including expired and hidden ones.
    pub count: u64,
    /// None of them expires before this time, in milliseconds since 1970; 0 if there are none.
    pub earliest_ms: u64,
    /// See [`Head::is_locked`]. It is as local as the rest, and is kept here because the fields of
    /// `Head` are public API.
    pub locked: bool,
}

impl ExpiringFields {
    /// Whether a stored field may have expired by `ms`.
    pub fn may_be_due(self, ms: u64) -> bool {
        self.count != 0 && self.earliest_ms <= ms
    }
}

/// A key's metadata: all of its state except the element rows.
///
/// Once every live cluster has seen a key expire, the garbage collector removes the expired rows
/// and then the expiry. A slower cluster may still store those rows, hidden only by that expiry,
/// which any later one replaces. A later expiry must therefore keep hiding the rows that this
/// cluster has collected. The GC horizon, `forgotten`, records up to which time.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Head {
    /// The type register.
    pub claim: Option<TypeRegister>,
    /// The stored key tombstone.
    pub floor: Floor,
    /// The expiry register.
    pub expiry: Option<Expiry>,
    /// The value, if the type is string. Of a large string it holds only a summary: read values
    /// with [`read_string`](crate::chunks::read_string). A key of any type also stores
    /// [`Head::yielding`] and [`Head::kept_expiry`] here.
    pub string: Element,
    /// The stored versions of a large string, by origin. Local to each cluster: never joined.
    pub versions: Vec<Version>,
    /// How many elements there are, if the type has elements.
    pub count: Option<Count>,
    /// The hash fields that have an expiry.
    pub expiring: ExpiringFields,
    /// The key's GC horizon, in milliseconds since 1970. Older writes that are no longer stored
    /// here had expired, and must stay hidden in other clusters too. 0 if the key tombstone hides
    /// all that was collected. Each cluster keeps its own: full syncs carry it, shipped logs do
    /// not.
    pub forgotten: u64,
}

impl Head {
    /// Whether every field has its default value.
    pub fn is_empty(&self) -> bool {
        *self == Head::default()
    }

    /// The version that the register holds, visible or not, if the value is stored in chunks.
    #[inline]
    pub fn chunked(&self) -> Option<&Version> {
        self.versions.iter().find(|version| version.is_in(&self.string))
    }

    /// As [`Head::chunked`], but `None` if the key tombstone `floor` hides the version.
    #[inline]
    pub fn chunked_under(&self, floor: Floor) -> Option<&Version> {
        self.chunked().filter(|version| !floor.hides(version.stamp))
    }

    /// Whether a [large write](crate::staged) has yet to reach all of the key's elements.
    #[inline]
    pub fn is_locked(&self) -> bool {
        self.expiring.locked
    }

    /// Sets what [`Head::is_locked`] returns.
    pub fn set_locked(&mut self, locked: bool) {
        self.expiring.locked = locked;
    }

    /// The type of the key, visible or not.
    pub fn ty(&self) -> Option<Type> {
        self.claim.map(|claim| claim.ty)
    }

    /// Whether the key is a string that is stored in this row alone.
    pub fn is_plain_string(&self) -> bool {
        self.ty() == Some(Type::String) && self.versions.is_empty()
    }

    /// The expiry, unless it was set on another type or before a delete.
    pub fn standing_expiry(&self) -> Option<&Expiry> {
        let ty = self.ty()?;
        self.expiry.as_ref().filter(|e| e.ty == ty && !self.floor.hides(e.stamp))
    }

    /// The effective key tombstone at time `ms`: the later of the stored one and a passed expiry.
    pub fn floor_at(&self, ms: u64) -> Floor {
        let Some(expiry) = self.standing_expiry() else { return self.floor };
        let passed = if expiry.at != 0 && expiry.at <= ms { expiry.at } else { 0 };
        let derived = match passed.max(expiry.low) {
            0 => Floor::NONE,
            end => Floor::below(expiry_stamp(end)),
        };
        self.floor.max(derived)
    }

    /// When the key will expire, as of time `ms`. A passed expiry also hides its own register, so
    /// values written after it have no expiry.
    pub fn deadline(&self, ms: u64) -> Option<u64> {
        let floor = self.floor_at(ms);
        let expiry = self.standing_expiry().filter(|e| !floor.hides(e.stamp))?;
        (expiry.at > ms).then_some(expiry.at)
    }

    /// Whether the key expires after `applied_ms` and by `ms`. A read at `ms` then observes an
    /// expiry that the log's clock has not reached yet.
    pub fn due(&self, applied_ms: u64, ms: u64) -> bool {
        self.standing_expiry().is_some_and(|e| e.at > applied_ms && e.at <= ms)
    }

    /// The [`Expiry::low`] for an expiry register that is written at time `ms`.
    pub fn low(&self, ms: u64) -> u64 {
        let forgotten =
            if flaws::has(Flaw::LowForgotten) { 0 } else { self.effective_gc_horizon() };
        let Some(expiry) = self.standing_expiry() else { return forgotten };
        if flaws::has(Flaw::NoLow) {
            return 0;
        }
        let passed = if expiry.at <= ms { expiry.at } else { 0 };
        passed.max(expiry.low).max(forgotten)
    }

    /// The GC horizon, or 0 if the key tombstone hides as much. Unlike an expiry, a tombstone
    /// cannot be revoked.
    fn effective_gc_horizon(&self) -> u64 {
        let covered = Floor::below(expiry_stamp(self.forgotten)) <= self.floor;
        if covered { 0 } else { self.forgotten }
    }

    /// Lowers the GC horizon to the timestamp of a visible value, so that later expiry registers,
    /// which inherit the horizon, do not hide that value. No collected expiry can have hidden it.
    ///
    /// A cluster that rejoins after a fence brings such old values: the other clusters collected
    /// garbage without waiting for its writes, and know only that some expiry has passed.
    pub fn forgot_nothing_since(&mut self, stamp: Stamp) {
        self.forgotten = self.forgotten.min(stamp.hlc.ms());
    }

    /// Raises the GC horizon after the expiry at `expiry_ms` and the rows it hid were collected.
    pub fn forget(&mut self, expiry_ms: u64) {
        self.forgotten = self.forgotten.max(expiry_ms);
    }

    /// The number of elements at time `ms`, if it is known without counting. See [`Count::live`].
    pub fn known_count(&self, ms: u64) -> Option<u64> {
        let floor = self.floor_at(ms);
        match (self.claim, self.count) {
            (None, _) => Some(0),
            // No value write is later than the type register, so every element is hidden.
            (Some(claim), _) if floor.hides(claim.stamp) => Some(0),
            (_, Some(count)) if count.under == floor => Some(count.live),
            _ => None,
        }
    }

    /// Keeps the cached count valid when the effective key tombstone rises from `before` to
    /// `after`. Up to the previous GC horizon, `forgotten`, the rise hides no visible element.
    pub fn keep_count(&mut self, (before, after): (Floor, Floor), forgotten: u64) {
        let hides_nothing = before <= after && after <= Floor::below(expiry_stamp(forgotten));
        if let Some(count) = self.count.as_mut().filter(|count| count.under == before)
            && hides_nothing
        {
            count.under = after;
        }
    }

    /// The CRDT join. The count, the expiring fields and the versions are taken from `self`.
    pub fn join(mut self, mut other: Head) -> Head {
        let registers = self.take_registers().join(other.take_registers());
        self.floor = self.floor.max(other.floor);
        if let Some(claim) = other.claim {
            self.join_types(claim);
        }
        self.expiry = self.expiry.max(other.expiry);
        self.string = self.string.join(other.string);
        self.put_registers(registers);
        self.forget(other.forgotten);
        self
    }

    /// Joins a type register: the later one decides the type. The key tombstone is raised to hide
    /// all writes of the losing type, whose rows could otherwise be neither collected nor kept
    /// hidden permanently.
    pub fn join_claim(&mut self, claim: TypeRegister) {
        match self.ty() == Some(claim.ty) {
            true => self.join_types(claim),
            false => self.change(|head, _| head.join_types(claim)),
        }
    }

    fn join_types(&mut self, claim: TypeRegister) {
        let Some(mine) = self.claim else {
            self.claim = Some(claim);
            return;
        };
        if mine.ty != claim.ty {
            self.floor = self.floor.max(Floor::through(mine.min(claim).stamp));
        }
        self.claim = Some(mine.max(claim));
    }

    /// Drops the parts of this row that the stored key tombstone hides, which needs no extra I/O.
    /// Parts hidden only by a passed expiry stay, because that expiry may still be replaced.
    pub fn trim(&mut self) {
        let floor = self.floor;
        if floor.is_none() {
            return;
        }
        self.forgotten = self.effective_gc_horizon();
        self.expiry = self.expiry.filter(|expiry| !floor.hides(expiry.stamp));
        self.string.trim(floor);
    }

    /// The latest timestamp of the key's pending garbage, if any: a key tombstone, a removed
    /// expiry, overwritten or hidden totals, a losing version, or the type register of a string
    /// without a value. The tombstone that a string overwrite leaves at the value's own timestamp
    /// takes no space, so it is not garbage.
    pub fn garbage(&self) -> Option<Stamp> {
        let claim = self.claim.map_or(Stamp::ZERO, |claim| claim.stamp);
        let string = self.ty() == Some(Type::String);
        let dead = string && self.string.has_only_key_parts() && !claim.is_zero();
        let floor = match self.floor {
            _ if self.needs_floor() => None,
            floor if dead => Some(floor.stamp.max(claim)),
            floor if floor.is_none() => None,
            floor if floor.hides(claim) || claim.is_zero() => Some(floor.stamp.max(claim)),
            floor if string && floor == Floor::below(claim) => None,
            floor => Some(floor.stamp),
        };
        let floor = floor.map(|stamp| {
            self.yielding().and_then(|it| it.write_without_expiry).unwrap_or(stamp).max(stamp)
        });
        let void = self.expiry.filter(|expiry| expiry.at == 0);
        let void = void.map(|expiry| expiry.stamp.max(expiry_stamp(expiry.low)));
        let lost = self.versions.iter().filter_map(Version::lost_to).max();
        floor.max(void).max(self.string.garbage()).max(self.unseen_garbage()).max(lost)
    }

    /// Whether nothing is left except the type register and the GC horizon, which the group records
    /// too.
    pub fn is_bare(&self) -> bool {
        self.floor.is_none()
            && self.expiry.is_none()
            && self.string.is_empty()
            && self.versions.is_empty()
    }

    /// The timestamps of the writes in the row, apart from its string.
    pub fn key_write_stamps(&self) -> impl Iterator<Item = Stamp> {
        let (claim, expiry) = (self.claim, self.expiry_register());
        let stamps = [Some(self.floor.stamp), claim.map(|it| it.stamp), expiry.map(|it| it.stamp)];
        // Cluster 0 marks a tombstone that was derived from an expiry.
        stamps.into_iter().flatten().filter(|stamp| stamp.cluster.0 != 0)
    }

    /// The highest timestamp in the row.
    pub fn max_stamp(&self) -> Stamp {
        let claim = self.claim.map_or(Stamp::ZERO, |claim| claim.stamp);
        let expiry = self.expiry.map_or(Stamp::ZERO, |expiry| expiry.stamp);
        claim.max(expiry).max(self.floor.stamp).max(self.string.max_stamp())
    }
}
