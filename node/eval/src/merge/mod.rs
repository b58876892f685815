//! Merges effects from other clusters into the local rows, in log order.
//!
//! This module only performs the CRDT join. The group has already ensured that effects arrive
//! exactly once and without gaps. Writes that lose a conflict are counted and reported, because
//! they were once acknowledged to a client.
//!
//! A write counts as losing in two cases:
//! * **An incoming write does not win** against the local state, unless this group already had it
//!   (a full sync repeats writes that arrived through the log and were overwritten since). The log
//!   stream delivers each effect once, so the writer of the local state had not seen it, unless a
//!   third cluster had and that cluster's later write arrived first.
//! * **A local write is replaced** by another cluster's value, removal, expiry, type or key
//!   tombstone whose timestamp is at most [`CONFLICT_WINDOW_MS`] later. Timestamps do not show
//!   whether the other side had seen the write, so clients in two clusters that alternate on a key
//!   within seconds are counted too. After a longer partition, the conflict is reported by the side
//!   that keeps its value, when the losing write arrives there. Fields hidden by a key tombstone
//!   are reported as one conflict, on the key.
//!
//! Two local losses are certainly conflicts, so they are reported however old the writes are: a
//! counter total that grew after the firm tombstone that hides it, and elements that another cluster
//! saw expire although their expiry had been renewed here.

pub(crate) mod chunked_strings;
pub(crate) mod digest;
pub mod large_writes;
mod layers;
pub(crate) mod rejoin;
pub(crate) mod rewind;

use crate::txn::stream::is_group_activity;
use crate::txn::strings::Chunk;
use crate::txn::{Key, Txn};
use bytes::Bytes;
use flotilla_model::{
    Amount, Effect, Element, Floor, Head, Sum, Type, VersionVector, expiry_stamp, keys,
};
use flotilla_topology::stamp::Stamp;
use std::collections::BTreeMap;
use std::io;

/// A value that another cluster replaces within this time counts as a conflict, since the writes
/// may have been concurrent. It is about the delay of a healthy link, including retries.
pub const CONFLICT_WINDOW_MS: u64 = 5_000;

/// The most conflicts that one call reports in detail. All are counted.
const CONFLICTS_REPORTED_MAX: usize = 64;

/// The element rows that are examined for losses when a renewed expiry is overruled.
const EXPIRED_ROWS_MAX: usize = 1024;

/// The reported prefix of a losing value.
const VALUE_REPORTED_BYTES: usize = 32;

/// The reported prefix of a key or element name, which keeps the conflict log small.
pub(crate) const NAME_REPORTED_BYTES: usize = 1024;

/// Why a write lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum LoserKind {
    /// An incoming write lost to a later write or removal of the same element.
    Register,
    /// An incoming expiry lost to a later change of the key's or field's expiry.
    Expiry,
    /// An incoming write lost to a later write of another type.
    Type,
    /// An incoming write lost to a later delete or overwrite of the whole key.
    Floor,
    /// A stored write was replaced by an incoming one.
    Replaced,
}

impl LoserKind {
    /// All kinds, in the order of [`Losers::counts`] and of their numbers in rows.
    pub const ALL: [LoserKind; 5] = [
        LoserKind::Register,
        LoserKind::Expiry,
        LoserKind::Type,
        LoserKind::Floor,
        LoserKind::Replaced,
    ];

    /// Its label in metrics and replies.
    pub fn name(self) -> &'static str {
        match self {
            LoserKind::Register => "register",
            LoserKind::Expiry => "expiry",
            LoserKind::Type => "type",
            LoserKind::Floor => "floor",
            LoserKind::Replaced => "replaced",
        }
    }

    /// Its number in rows.
    pub(crate) fn number(self) -> u8 {
        self as u8
    }
}

/// A write that lost a conflict.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Loser {
    /// Why the write lost, and whether it was the stored or the incoming one.
    pub kind: LoserKind,
    /// The first bytes of the key.
    pub key: Bytes,
    /// The first bytes of the element's name; empty for a string or for the key as a whole.
    pub element: Bytes,
    /// The timestamp of the losing write, which includes its origin cluster.
    pub lost: Stamp,
    /// The timestamp of the winning write.
    pub won: Stamp,
    /// The first bytes of the value that lost, if there was one.
    pub value: Bytes,
}

/// The conflicts found by one merge call.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Losers {
    /// The number of conflicts of each kind, in the order of [`LoserKind::ALL`].
    pub counts: [u64; LoserKind::ALL.len()],
    /// Details of the first few losing writes.
    pub told: Vec<Loser>,
}

impl Losers {
    /// The number of conflicts of all kinds.
    pub fn total(&self) -> u64 {
        self.counts.iter().sum()
    }
}

/// The first bytes, copied: a slice would keep the whole message alive.
fn first_bytes(bytes: &[u8], max: usize) -> Bytes {
    Bytes::copy_from_slice(truncated(bytes, max))
}

pub(crate) fn truncated(bytes: &[u8], max: usize) -> &[u8] {
    &bytes[..bytes.len().min(max)]
}

/// Merges effects from another cluster's log, in order. The transaction's time must not precede any
/// of their timestamps: evaluating an effect raises the group's clock.
///
/// # Panics
/// In a namespace that is not synced.
pub fn remote<'e>(
    txn: &mut Txn<'_>,
    effects: impl IntoIterator<Item = &'e Effect>,
) -> io::Result<Losers> {
    remote_state(txn, effects, &VersionVector::new())
}

/// As [`remote`], for effects that the group may already have. A losing write at or below the
/// version vector `seen` is no conflict: it was overwritten earlier, by a writer that had seen it.
pub fn remote_state<'e>(
    txn: &mut Txn<'_>,
    effects: impl IntoIterator<Item = &'e Effect>,
    seen: &VersionVector,
) -> io::Result<Losers> {
    assert!(txn.is_synced(), "only synced namespaces take effects of other clusters");
    let effects: Vec<&Effect> = effects.into_iter().collect();
    if !txn.notifies() {
        return join_all(txn, &effects, seen);
    }
    let before = crate::notify::merged::Before::of(txn, &effects)?;
    let losers = join_all(txn, &effects, seen)?;
    before.report(txn)?;
    Ok(losers)
}

/// Joins all effects, or none if a patch lacks its base or a large write its pieces.
fn join_all(txn: &mut Txn<'_>, effects: &[&Effect], seen: &VersionVector) -> io::Result<Losers> {
    let chunks = chunked_strings::chunks_by_head(effects);
    if chunks.is_empty() && effects.iter().all(|effect| effect.staged().is_none()) {
        return join_each(txn, effects, chunks, seen);
    }
    txn.view.begin_command();
    let joined = join_each(txn, effects, chunks, seen);
    match joined {
        Ok(_) => txn.view.end_command(),
        Err(_) => txn.undo(),
    }
    joined
}

fn join_each(
    txn: &mut Txn<'_>,
    effects: &[&Effect],
    mut chunks: BTreeMap<usize, Vec<Chunk>>,
    seen: &VersionVector,
) -> io::Result<Losers> {
    let shipped_before = cfg!(debug_assertions).then(|| txn.view.shipped_rows());
    let mut detector = ConflictDetector { seen, losers: Losers::default(), last_layers: None };
    for (at, effect) in effects.iter().enumerate() {
        if let Some((row, value)) = effect.staged() {
            if !large_writes::receive(txn, row, value, &mut detector.losers)? {
                return Err(io::Error::other(chunked_strings::MissingBase));
            }
            continue;
        }
        match effect {
            Effect::Head { slot, key, head } => {
                let key = txn.load_metadata(*slot, key)?;
                join_head(txn, key, head, chunks.remove(&at).unwrap_or_default(), &mut detector)?;
            }
            Effect::Element { .. } if effect.chunk().is_some() => {}
            // A string's element is in its metadata row; no release ships it separately.
            Effect::Element { ty: Type::String, .. } => {
                return Err(io::Error::new(
                    io::ErrorKind::InvalidData,
                    "invalid effect: a string cannot have an element row",
                ));
            }
            Effect::Element { slot, key, ty, name, element } => {
                let key = txn.load_metadata(*slot, key)?;
                join_element(txn, key, (*ty, name), element, &mut detector)?;
            }
        }
    }
    txn.update_indexes()?;
    debug_assert!(
        Some(txn.view.shipped_rows()) <= shipped_before,
        "merged effects are never shipped again"
    );
    Ok(detector.losers)
}

fn join_head(
    txn: &mut Txn<'_>,
    mut key: Key,
    theirs: &Head,
    chunks: Vec<Chunk>,
    detector: &mut ConflictDetector<'_>,
) -> io::Result<()> {
    let arrival = chunked_strings::Arrival::of(txn, &mut key, theirs, chunks);
    let theirs = arrival.as_ref().map_or(theirs, |arrival| &arrival.head);
    let (before, floor_before) = (key.head.clone(), key.floor);
    txn.join_head(&mut key, theirs.clone())?;
    debug_assert!(
        key.head.clone().join(theirs.clone()).string == key.head.string,
        "merging the same value twice changes nothing"
    );
    detector.head_arrived(&key, theirs);
    detector.head_replaced(&key, &before);
    if theirs.expiry.is_some_and(|expiry| expiry.low != 0) {
        detector.renewal_lost(txn, &key, (&before, floor_before))?;
    }
    key.head.trim();
    let converted = arrival.as_ref().is_some_and(|arrival| arrival.converted);
    if let Some(arrival) = arrival {
        arrival.store(txn, &mut key)?;
    }
    if key.head == before && !converted {
        return Ok(());
    }
    chunked_strings::convert(txn, &mut key);
    txn.renew_base_row(&mut key, flotilla_model::Parts::NONE);
    if detector.is_full_sync() && key.head.is_bare() {
        // A full sync may bring metadata without elements, so the garbage collector must check the
        // key.
        txn.queue_bare(&key)?;
    }
    txn.save(key);
    Ok(())
}

fn join_element(
    txn: &mut Txn<'_>,
    mut key: Key,
    (ty, name): (Type, &Bytes),
    theirs: &Element,
    detector: &mut ConflictDetector<'_>,
) -> io::Result<()> {
    let (count, forgotten, expiring) = (key.head.count, key.head.forgotten, key.head.expiring);
    let (ours, joined) = txn.join_element(&mut key, (ty, name), theirs.clone())?;
    if !is_group_activity(ty, name) {
        detector.element_arrived(&key, name, theirs, &joined);
        detector.element_replaced(&key, name, &ours, &joined);
    }
    detector.field_expiries_met(&key, name, (&ours, theirs), txn.context.now_ms);
    if (key.head.count, key.head.forgotten) != (count, forgotten) || key.expiring_changed(expiring)
    {
        txn.save(key);
    }
    Ok(())
}

/// Joins a change of another cluster's large write, and adds its conflicts. Save the key afterwards.
pub(crate) fn join_staged(
    txn: &mut Txn<'_>,
    key: &mut Key,
    (ty, name): (Type, &Bytes),
    ours: Element,
    theirs: &Element,
    losers: &mut Losers,
) -> io::Result<()> {
    let (ours, joined) = txn.join_onto(key, (ty, name), ours, theirs.clone())?;
    if !is_group_activity(ty, name) {
        let seen = VersionVector::new();
        let mut detector =
            ConflictDetector { seen: &seen, losers: std::mem::take(losers), last_layers: None };
        detector.element_arrived(key, name, theirs, &joined);
        detector.element_replaced(key, name, &ours, &joined);
        *losers = detector.losers;
    }
    Ok(())
}

/// The timestamps of the losing and the winning write.
type Stamps = (Stamp, Stamp);

/// Records conflicts, and distinguishes them from ordinary overwrites and repeated deliveries.
struct ConflictDetector<'s> {
    seen: &'s VersionVector,
    losers: Losers,
    /// The last lost addition to a HyperLogLog. One that renews a base row has two effects.
    last_layers: Option<(Bytes, Stamps)>,
}

impl ConflictDetector<'_> {
    /// Whether the effects come from a full sync.
    fn is_full_sync(&self) -> bool {
        !self.seen.is_empty()
    }

    fn add(
        &mut self,
        kind: LoserKind,
        key: &Key,
        element: &[u8],
        (lost, won): Stamps,
        value: Option<&Bytes>,
    ) {
        self.losers.counts[usize::from(kind.number())] += 1;
        if self.losers.told.len() < CONFLICTS_REPORTED_MAX {
            let name = |bytes| first_bytes(bytes, NAME_REPORTED_BYTES);
            let (key, element) = (name(&key.name), name(element));
            let value =
                value.map_or(Bytes::new(), |value| first_bytes(value, VALUE_REPORTED_BYTES));
            self.losers.told.push(Loser { kind, key, element, lost, won, value });
        }
    }

    fn arrived(
        &mut self,
        kind: LoserKind,
        key: &Key,
        element: &[u8],
        stamps: Stamps,
        value: Option<&Bytes>,
    ) {
        let lost = stamps.0;
        if self.seen.get(&lost.cluster).is_none_or(|seen| *seen < lost) {
            self.add(kind, key, element, stamps, value);
        }
    }

    fn replaced(&mut self, key: &Key, element: &[u8], stamps: Stamps, value: Option<&Bytes>) {
        let (lost, won) = stamps;
        let later_ms = won.hlc.ms().saturating_sub(lost.hlc.ms());
        if lost.cluster != won.cluster && later_ms <= CONFLICT_WINDOW_MS {
            self.add(LoserKind::Replaced, key, element, stamps, value);
        }
    }

    /// Reports the parts of incoming key metadata that lost the join.
    fn head_arrived(&mut self, key: &Key, theirs: &Head) {
        let head = &key.head;
        if let (Some(claim), Some(won)) = (theirs.claim, head.claim)
            && claim.ty != won.ty
        {
            self.arrived(LoserKind::Type, key, b"", (claim.stamp, won.stamp), None);
        }
        if let (Some(expiry), Some(won)) = (theirs.expiry_register(), head.expiry)
            && won != expiry
            && (won.at != expiry.at || head.expiry_register().is_some())
        {
            self.arrived(LoserKind::Expiry, key, b"", (expiry.stamp, won.stamp), None);
        }
        self.element_arrived(key, b"", &theirs.string, &head.string);
    }

    /// Reports the parts of an incoming element that lost the join or that the key tombstone hides.
    fn element_arrived(&mut self, key: &Key, name: &[u8], theirs: &Element, joined: &Element) {
        let floor = key.head.floor;
        if layers::are_involved(theirs, joined) {
            if let Some((kind, stamps)) = layers::lost(theirs, joined, floor)
                && self.last_layers != Some((key.name.clone(), stamps))
            {
                self.last_layers = Some((key.name.clone(), stamps));
                self.arrived(kind, key, name, stamps, theirs.value(Floor::NONE).as_ref());
            }
        } else if let Some(register) = &theirs.register
            // In a log, such a value is no new write: a renewal has shipped it again.
            && (self.is_full_sync() || !register.has_moved_expiry() || keeps_expiry(theirs))
        {
            let (lost, value) = (register.stamp, register.value.as_ref());
            if floor.hides(lost) {
                self.arrived(LoserKind::Floor, key, name, (lost, floor.stamp), value);
            } else if let Some(won) =
                joined.register.as_ref().filter(|won| !won.is_same_write(register))
            {
                self.arrived(LoserKind::Register, key, name, (lost, won.stamp), value);
            }
        }
        for sum in theirs.sums.iter().filter(|sum| joined.has_lost_total(sum, floor)) {
            let total = total_of(sum);
            self.arrived(LoserKind::Floor, key, name, (sum.stamp, floor.stamp), Some(&total));
        }
    }

    /// Reports the parts of the stored key metadata that the join replaced.
    fn head_replaced(&mut self, key: &Key, before: &Head) {
        let floor = key.head.floor;
        let is_lost = |sum: &&Sum| {
            !before.string.hides_total(sum, before.floor)
                && key.head.string.has_lost_total(sum, floor)
                && !floor.hides(sum.stamp)
        };
        for sum in before.string.sums.iter().filter(is_lost) {
            self.add(LoserKind::Replaced, key, b"", (sum.stamp, floor.stamp), Some(&total_of(sum)));
        }
        if let Some((stamps, value)) = replaced_value(before, &key.head) {
            self.replaced(key, b"", stamps, value.as_ref());
        }
        if let (Some(old), Some(new)) = (before.standing_expiry(), key.head.expiry)
            && old.at != new.at
        {
            self.replaced(key, b"", (old.stamp, new.stamp), None);
        }
    }

    /// Reports what was visible here under a renewed expiry, and is hidden now because the winning
    /// expiry was set in a cluster where the key had already expired.
    fn renewal_lost(
        &mut self,
        txn: &Txn<'_>,
        key: &Key,
        (before, floor_before): (&Head, Floor),
    ) -> io::Result<()> {
        let (Some(renewal), Some(won)) = (before.standing_expiry(), key.head.standing_expiry())
        else {
            return Ok(());
        };
        let expired = Floor::below(expiry_stamp(won.low));
        // What a key tombstone hides is reported elsewhere.
        let floor_before = floor_before.max(key.head.floor);
        if expired <= floor_before || !expired.hides(renewal.stamp) {
            return Ok(());
        }
        let mut report = |name: &[u8], element: &Element| {
            let value = element.value(floor_before);
            if let Some(lost) = element.visible_stamp(floor_before)
                && value != element.value(expired)
            {
                self.add(LoserKind::Replaced, key, name, (lost, won.stamp), value.as_ref());
            }
        };
        if won.ty == Type::String {
            report(b"", &before.string);
            return Ok(());
        }
        let prefix = keys::element(key.slot, &key.name, won.ty, b"").len();
        let rows = keys::elements_of_type(key.slot, &key.name, won.ty);
        let all = keys::elements(key.slot, &key.name);
        for row in txn.view.scan_collection(all, rows, false, None).take(EXPIRED_ROWS_MAX) {
            let (row, value) = row?;
            report(&row[prefix..], &txn.current(txn.read_element(&value)?));
        }
        Ok(())
    }

    /// Reports an incoming renewal of a field that lost, or a value that was renewed here and is
    /// hidden now because the winning expiry was set in a cluster where the field had expired.
    fn field_expiries_met(
        &mut self,
        key: &Key,
        name: &[u8],
        (ours, theirs): (&Element, &Element),
        now_ms: u64,
    ) {
        let (Some(old), Some(new)) = (ours.expiry(), theirs.expiry()) else { return };
        if new.stamp < old.stamp {
            // A write of both value and expiry is judged by its value.
            let mut values = theirs.register.iter().chain(&ours.register);
            if new.at != old.at
                && new.written == new.stamp
                && values.all(|it| it.stamp != new.stamp)
            {
                self.arrived(LoserKind::Expiry, key, name, (new.stamp, old.stamp), None);
            }
            return;
        }
        let floor = ours.floor_at(key.floor, now_ms);
        if let Some(lost) = ours.earliest_visible(floor)
            && lost.max(old.stamp) < expiry_stamp(new.low)
        {
            self.add(LoserKind::Replaced, key, name, (lost, new.stamp), ours.value(floor).as_ref());
        }
    }

    /// Reports a stored value or element tombstone that the join replaced.
    fn element_replaced(&mut self, key: &Key, name: &[u8], ours: &Element, joined: &Element) {
        if let (Some(old), Some(new)) = (&ours.register, &joined.register)
            && old.value != new.value
            && !key.head.floor.hides(old.stamp)
        {
            self.replaced(key, name, (old.stamp, new.stamp), old.value.as_ref());
        }
    }
}

/// Whether an effect's value is a new write that keeps the field's expiry.
fn keeps_expiry(element: &Element) -> bool {
    let written = element.register.as_ref().map(|register| register.stamp);
    element.live_kept_expiry().is_some_and(|kept| Some(kept.stamp) >= written)
}

/// One cluster's counter total, as the value of a conflict.
fn total_of(sum: &Sum) -> Bytes {
    Amount::unpack(sum.sum).to_string().into()
}

/// If the join replaced a key's last value write: the losing and winning timestamps, and the value.
fn replaced_value(before: &Head, after: &Head) -> Option<(Stamps, Option<Bytes>)> {
    let claim = before.claim.filter(|claim| !before.floor.hides(claim.stamp))?;
    let now = after.claim?;
    if now.ty == claim.ty && layers::are_involved(&before.string, &after.string) {
        let (_, stamps) = layers::lost(&before.string, &after.string, after.floor)?;
        let value = before.string.value(before.floor);
        return (value != after.string.value(after.floor)).then_some((stamps, value));
    }
    let value = before.string.value(before.floor);
    if now.ty != claim.ty {
        return Some(((claim.stamp, now.stamp), value));
    }
    if value.is_some() && value == after.string.value(after.floor) {
        return None; // both sides wrote the same value, so nothing is lost
    }
    if after.floor.hides(claim.stamp) {
        return Some(((claim.stamp, after.floor.stamp), value));
    }
    let (old, new) = (before.string.register.as_ref()?, after.string.register.as_ref()?);
    (old != new).then(|| ((old.stamp, new.stamp), old.value.clone()))
}
