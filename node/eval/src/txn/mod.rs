//! One command's access to keys: loading and saving key metadata, and the rules for writes.
//!
//! In a synced namespace these rules follow from the CRDT model:
//! * Every value write raises the type register to the command's timestamp, even if the value is
//!   unchanged, because an older removal from another cluster must lose against it.
//! * DEL writes a key tombstone, and only if the key exists or its transaction goes on to write it
//!   (`missed_deletes`). An overwrite writes a key tombstone and a value with the same timestamp.
//!   Removing an element writes a register without a value, and leaves the type register alone.
//! * A write that creates a key voids any expiry left over from an emptied key of that name.
//! * From format level 5 and without a home, a value write records the expiry that it sees, and the
//!   tombstone of a delete or of a new number yields to later writes that had not seen it.
//! * A passed expiry is never converted to a key tombstone: it hides older writes by itself.

mod blocks;
mod bulk;
mod clear;
pub(crate) mod earlier_expiry;
pub(crate) mod elements;
mod erase;
mod expiry_index;
pub(crate) mod field_expiry;
mod float_totals;
pub(crate) mod gc_progress;
pub(crate) mod installs;
pub(crate) mod missed_deletes;
pub(crate) mod mix;
pub(crate) mod order;
mod origin_index;
pub(crate) mod plan;
pub(crate) mod ranks;
mod rival_expiry;
pub(crate) mod sample_index;
pub(crate) mod scan_cursors;
pub(crate) mod secondary;
mod sketches;
mod split_scores;
pub(crate) mod stream;
pub(crate) mod strings;
pub(crate) mod trim;

use crate::txn::order::order_of;
use crate::txn::scan_cursors::ScanCache;
use bytes::Bytes;
use flotilla_base::codec::DecodeError;
use flotilla_base::flaws::{self, Flaw};
use flotilla_model::chunks::base_row::BaseRow;
use flotilla_model::keys::{self, RowKey};
use flotilla_model::view::View;
use flotilla_model::{
    Amount, Count, Element, Expiry, Floor, Head, Message, MessageKind, Parts, Synced, Type,
    TypeRegister, decode_element_since, decode_head_since,
};
use flotilla_topology::features::Feature;
use flotilla_topology::ids::Origin;
use flotilla_topology::policy::{Policy, PublishScope};
use flotilla_topology::slot::{Slot, SlotRange};
use flotilla_topology::stamp::{Hlc, Stamp};
use std::cell::Cell;
use std::io;
use std::ops::Range;

/// The expiry, in the year 9955, that marks a key of which a restore has written only some pieces.
/// An expiry is replicated with its key, and a delete voids it, so every cluster knows such keys.
pub const PARTIAL_KEY_EXPIRY_MS: u64 = 251_987_654_321_013;

/// When, where and how a command is evaluated.
#[derive(Debug, Clone, Copy)]
pub struct EvalContext {
    /// This cluster's current incarnation, whose counter totals receive the command's increments.
    pub origin: Origin,
    /// The slots of the group.
    pub slots: SlotRange,
    /// Whether the group is synced, and since when.
    pub synced: Synced,
    /// The command's timestamp, above all others in the group. Ignored in an unsynced namespace.
    pub stamp: Stamp,
    /// The group's clock. For a write in a synced namespace it is the time of `stamp`.
    pub now_ms: u64,
    /// The group's applied clock. No leader change can undo an expiry up to this time.
    pub applied_clock_ms: u64,
    /// The group's GC horizon: keys that expired up to this time may have been collected. For an
    /// absent key, all older writes have arrived and been removed.
    pub forgotten_ms: u64,
    /// The seed for the command's random choices; different for each command.
    pub chance: u64,
}

/// Evaluates one command.
pub struct Txn<'a> {
    pub(crate) view: View<'a>,
    pub(crate) context: EvalContext,
    /// This replica's cache of scan positions, if it has one.
    pub(crate) marks: Option<&'a ScanCache>,
    pub(crate) policy: &'a Policy,
    missed_deletes: Option<&'a mut missed_deletes::MissedDeletes>,
    needs_tick: Cell<bool>,
    wrote: bool,
    /// The hashes whose secondary index rows have yet to be updated.
    touched: Vec<(Slot, Bytes)>,
    /// The changes of an order index that [`Txn::apply_in_bulk`] has yet to make.
    deferred: Option<Vec<bulk::Deferred>>,
    /// How often [`Txn::load`] missed a key, and found one.
    pub(crate) lookups: Cell<[u64; 2]>,
    /// Whether [`Txn::load`] has found a partial key.
    pub(crate) found_partial: Cell<bool>,
    /// Whether [`Txn::load`] fails on a locked key, as it does for a client's command.
    pub(crate) obeys_locks: bool,
    postponed: Cell<bool>,
    steps: Option<plan::StepLimits>,
    plan: Option<Box<plan::Plan>>,
    /// Makes it an oracle for chunked strings, with the same merge rules.
    #[cfg(test)]
    pub(crate) never_chunks: bool,
}

/// A key as a command sees it.
pub(crate) struct Key {
    pub(crate) name: Bytes,
    pub(crate) slot: Slot,
    pub(crate) head: Head,
    /// Its type, if it is visible.
    pub(crate) ty: Option<Type>,
    /// The effective key tombstone at the command's time.
    pub(crate) floor: Floor,
    /// The parts of the metadata that this command has written.
    parts: Parts,
    /// Whether a metadata row is stored.
    stored: bool,
    /// This command has created the key in an unsynced namespace, so it has written all its rows.
    is_new: bool,
    /// Whether the stored row is that of a hash.
    was_hash: bool,
    /// The time of the key's row in the expiry index; 0 if it has none.
    indexed: u64,
    /// Whether that is the index of strings that expire locally.
    indexed_locally: bool,
    /// The time of its row in the index of hashes with expiring fields; 0 if it has none.
    fields_indexed: u64,
    /// The field with the earliest expiry was changed, so the next one must be looked up.
    earliest_is_stale: bool,
    /// The time of the key's row in the garbage index.
    garbage_at: Option<Hlc>,
    /// A new key tombstone hides element rows, which the garbage collector must remove.
    sweep: bool,
    /// The stored base row of a HyperLogLog, whose registers `head` includes.
    base_row: Option<Box<BaseRow>>,
}

impl Key {
    /// Whether it had a metadata row when it was loaded.
    pub(crate) fn is_stored(&self) -> bool {
        self.stored
    }

    /// Whether a restore has written only some of its pieces.
    pub(crate) fn is_partial(&self) -> bool {
        self.ty.is_some_and(Type::has_elements)
            && self.head.standing_expiry().is_some_and(|it| it.at == PARTIAL_KEY_EXPIRY_MS)
    }

    /// Lowers the key's GC horizon to `earliest`, the oldest timestamp in a visible element of type
    /// `ty`. No collected expiry can have hidden that element, and no later one may.
    pub(crate) fn lower_gc_horizon(&mut self, ty: Type, earliest: Option<Stamp>) {
        if let Some(stamp) = earliest.filter(|_| self.head.ty() == Some(ty)) {
            self.head.forgot_nothing_since(stamp);
        }
    }
}

/// A row that cannot be decoded means a damaged disk or a newer release, never a client error.
pub(crate) fn corrupt(error: DecodeError) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, error)
}

impl<'a> Txn<'a> {
    /// Starts one command on a view.
    pub fn new(view: View<'a>, context: EvalContext) -> Txn<'a> {
        let policy = &Policy::UNRESTRICTED;
        Txn {
            view,
            context,
            marks: None,
            policy,
            missed_deletes: None,
            needs_tick: Cell::new(false),
            wrote: false,
            touched: Vec::new(),
            deferred: None,
            lookups: Cell::default(),
            found_partial: Cell::new(false),
            obeys_locks: false,
            postponed: Cell::new(false),
            steps: None,
            plan: None,
            #[cfg(test)]
            never_chunks: false,
        }
    }

    /// Uses a group's policy instead of [`Policy::UNRESTRICTED`]. Loading a key by its name needs
    /// this, because the policy has the namespace's routing.
    pub fn with_policy(self, policy: &'a Policy) -> Txn<'a> {
        Txn { policy, ..self }
    }

    /// What the command may do.
    pub fn policy(&self) -> &Policy {
        self.policy
    }

    /// Uses a cache of scan positions. Without one, each scan step must search for its position.
    pub fn with_marks(self, marks: &'a ScanCache) -> Txn<'a> {
        Txn { marks: Some(marks), ..self }
    }

    /// Whether the command observed an expiry that the applied clock has not reached. A clock tick
    /// at this time must then be in the log before the reply is sent, or a later leader could
    /// revive the key. Any entry with this command's timestamp serves as that tick.
    pub fn needs_tick(&self) -> bool {
        self.needs_tick.get()
    }

    /// The view that the command reads from.
    pub fn view(&self) -> &View<'a> {
        &self.view
    }

    /// Rolls back all writes since [`View::begin_command`].
    pub(crate) fn undo(&mut self) {
        self.view.undo_command();
        self.wrote = false;
        self.touched.clear();
    }

    /// Whether the command wrote anything.
    pub fn wrote(&self) -> bool {
        self.wrote
    }

    /// Whether writes are replicated to other clusters.
    pub(crate) fn is_synced(&self) -> bool {
        self.context.synced.is_on()
    }

    /// Whether writes follow these merge rules: the namespace is synced, and this cluster and all
    /// its peers can read their state. Reads and merges never depend on this.
    #[inline]
    pub(crate) fn merges_with(&self, rules: Feature) -> bool {
        self.is_synced() && self.policy.allows(rules)
    }

    /// Whether tombstones yield, and writes keep the expiry that they see. A home has no concurrent
    /// writers to provide for, and its rows stay readable for a fenced cluster of level 4.
    fn spares_unseen_writes(&self) -> bool {
        self.merges_with(Feature::MergeRulesOf050) && !self.policy.has_home
    }

    /// Decodes a metadata row. Evaluation must always use this, which fills in missing timestamps.
    pub(crate) fn read_head(&self, row: &Bytes) -> io::Result<Head> {
        decode_head_since(row, self.context.synced.unstamped()).map_err(corrupt)
    }

    /// Decodes an element row, and fills in a missing timestamp.
    pub(crate) fn read_element(&self, row: &Bytes) -> io::Result<Element> {
        decode_element_since(row, self.context.synced.unstamped()).map_err(corrupt)
    }

    /// The timestamp of this command's writes; zero in an unsynced namespace.
    pub(crate) fn stamp(&self) -> Stamp {
        if self.is_synced() { self.context.stamp } else { Stamp::ZERO }
    }

    /// A timestamp for generated element names that no other cluster uses, even if sync is enabled
    /// only later. In a synced namespace it is also unique per command, because a removal of an
    /// earlier element may still be in flight. An unsynced one reuses names, and so rows, since
    /// each new row would leave another RocksDB tombstone.
    pub(crate) fn own_stamp(&self) -> Stamp {
        let hlc = if self.is_synced() { self.context.stamp.hlc } else { Hlc::ZERO };
        Stamp { hlc, cluster: self.context.origin.cluster }
    }

    /// The slot of a key. It is right only if the transaction has its group's policy.
    #[inline]
    pub fn slot(&self, name: &[u8]) -> Slot {
        self.policy.slot(name)
    }

    /// Reads a key.
    pub(crate) fn load(&self, name: &Bytes) -> io::Result<Key> {
        let slot = self.slot(name);
        let row = self.view.get(&keys::head(slot, name))?;
        let head = row.as_ref().map(|row| self.read_head(row)).transpose()?;
        let mut key = self.open(name.clone(), slot, head)?;
        if key.head.is_locked() && self.obeys_locks {
            return Err(self.postpone());
        }
        if key.ty.is_none() {
            self.apply_missed_delete(&mut key);
        }
        let mut lookups = self.lookups.get();
        lookups[usize::from(key.ty.is_some())] += 1;
        self.lookups.set(lookups);
        if key.is_partial() {
            self.found_partial.set(true);
        }
        Ok(key)
    }

    /// As [`Txn::load`], for a key whose metadata has already been read.
    pub(crate) fn open(&self, name: Bytes, slot: Slot, head: Option<Head>) -> io::Result<Key> {
        let mut key = self.key_with_metadata(name, slot, head);
        self.read_base_row(&mut key)?;
        // The elements that are installed so far may all have expired or been removed.
        if self.has_elements(&key)?
            || (key.head.is_locked() && installs::has_pending_changes(self, &key)?)
        {
            key.ty = key.head.ty();
        }
        Ok(key)
    }

    /// Reads a key without checking whether it is visible, which merges do not need to know.
    pub(crate) fn load_metadata(&self, slot: Slot, name: &Bytes) -> io::Result<Key> {
        self.open_metadata(slot, name, self.view.get(&keys::head(slot, name))?)
    }

    /// As [`Txn::load_metadata`], for a metadata row that has already been read.
    pub(crate) fn open_metadata(
        &self,
        slot: Slot,
        name: &Bytes,
        row: Option<Bytes>,
    ) -> io::Result<Key> {
        let head = row.as_ref().map(|row| self.read_head(row)).transpose()?;
        let mut key = self.key_with_metadata(name.clone(), slot, head);
        self.read_base_row(&mut key)?;
        Ok(key)
    }

    fn key_with_metadata(&self, name: Bytes, slot: Slot, head: Option<Head>) -> Key {
        let now = self.context.now_ms;
        let stored = head.is_some();
        let forgotten = if self.is_synced() { self.context.forgotten_ms } else { 0 };
        let head = head.unwrap_or_else(|| Head { forgotten, ..Head::default() });
        if head.due(self.context.applied_clock_ms, now) {
            self.needs_tick.set(true);
        }
        let floor = head.floor_at(now);
        let indexed = head.expiry.map_or(0, |expiry| expiry.at);
        let garbage_at = head.garbage().map(|stamp| stamp.hlc);
        Key {
            name,
            slot,
            fields_indexed: head.expiring.earliest_ms,
            was_hash: head.ty() == Some(Type::Hash),
            indexed_locally: indexed != 0 && self.expires_locally(&head),
            head,
            ty: None,
            floor,
            parts: Parts::NONE,
            stored,
            is_new: false,
            indexed,
            earliest_is_stale: false,
            garbage_at,
            sweep: false,
            base_row: None,
        }
    }

    fn has_elements(&self, key: &Key) -> io::Result<bool> {
        match key.head.ty() {
            None => Ok(false),
            Some(Type::String) => Ok(key.head.string.exists(key.floor)),
            Some(Type::Hash) if self.has_due_fields(key) => self.has_unexpired_field(key),
            Some(Type::Stream) => self.stream_exists(key),
            Some(ty @ (Type::Hash | Type::List | Type::Set | Type::SortedSet)) => {
                match key.head.known_count(self.context.now_ms) {
                    Some(count) => Ok(count > 0),
                    None => Ok(self.elements_of(key, ty).next().transpose()?.is_some()),
                }
            }
        }
    }

    /// Whether a key would be visible with its present rows at the earlier time `ms`.
    pub(crate) fn existed_at(&self, key: &Key, ms: u64) -> io::Result<bool> {
        let mut then = self.key_with_metadata(key.name.clone(), key.slot, Some(key.head.clone()));
        then.floor = key.head.floor_at(ms);
        match (key.head.ty(), key.head.known_count(ms)) {
            (None, _) => Ok(false),
            (Some(Type::String), _) => Ok(key.head.string.exists(then.floor)),
            (Some(Type::Hash | Type::List | Type::Set | Type::SortedSet), Some(count)) => {
                Ok(count > 0)
            }
            (Some(ty @ Type::Stream), _) | (Some(ty), None) => {
                Ok(self.elements_of(&then, ty).next().transpose()?.is_some())
            }
        }
    }

    /// All keys of some slots, visible or not, in order.
    pub(crate) fn keys(&self, slots: SlotRange) -> impl Iterator<Item = io::Result<Key>> {
        self.keys_in(keys::of_slots(keys::HEAD, slots))
    }

    /// All keys in a range of metadata rows, visible or not, in order.
    pub(crate) fn keys_in(&self, range: Range<Bytes>) -> impl Iterator<Item = io::Result<Key>> {
        self.view.scan(range, false).map(move |row| {
            let (row, value) = row?;
            match keys::decode(&row).map_err(corrupt)? {
                RowKey::Head { slot, key } => self.open(key, slot, Some(self.read_head(&value)?)),
                _ => Err(io::Error::new(io::ErrorKind::InvalidData, "expected a key metadata row")),
            }
        })
    }

    pub(crate) fn put_row(&mut self, row: Bytes, value: Bytes, parts: Parts) {
        self.view.put(row, value, parts);
        self.wrote = true;
    }

    /// Adds a message to the entry, which counts as a write. Needs format level 2.
    pub fn publish(&mut self, kind: MessageKind, channel: Bytes, payload: Bytes) {
        let ships = kind != MessageKind::Notification
            && self.is_synced()
            && self.policy.options.publish == PublishScope::Mesh
            && self.policy.allows(Feature::MeshMessages);
        self.view.publish(Message { kind, channel, payload, ships });
        self.wrote = true;
    }

    pub(crate) fn drop_row(&mut self, row: Bytes) {
        self.view.delete(row);
        self.wrote = true;
    }

    /// Writes the key's metadata and index rows. Call it once, after the last change of the key.
    pub(crate) fn save(&mut self, mut key: Key) {
        key.head.trim();
        if key.may_have_chunks() {
            self.save_chunks(&mut key);
        }
        let end = key.head.expiry.map_or(0, |expiry| expiry.at);
        self.reindex(&key, end);
        if key.fields_indexed != 0 || key.head.expiring.count != 0 {
            self.reindex_expiring(&mut key);
        }
        self.queue(&key);
        if key.was_hash || key.head.ty() == Some(Type::Hash) {
            self.touch_hash(key.slot, &key.name);
        }
        let row = keys::head(key.slot, &key.name);
        self.subtract_base_row(&mut key);
        self.reserve_base_row(&key, &row);
        self.put_row(row, self.encode_head(&key.head), key.parts);
    }

    /// Deletes the metadata row of an empty key, and its expiry index rows.
    pub(crate) fn drop_head(&mut self, key: &Key) {
        self.reindex(key, 0);
        self.move_due_row(key, 0);
        self.drop_base_row(key);
        if key.was_hash {
            self.touch_hash(key.slot, &key.name);
        }
        self.drop_row(keys::head(key.slot, &key.name));
    }

    /// Maintains the invariant that all garbage in a key's metadata is in the garbage index, under
    /// its latest timestamp.
    fn queue(&mut self, key: &Key) {
        if !self.is_synced() {
            return;
        }
        let garbage_at = key.head.garbage().map(|stamp| stamp.hlc);
        let at = match garbage_at {
            Some(at) if garbage_at != key.garbage_at || key.sweep => at,
            None if key.sweep => key.head.floor.stamp.hlc,
            _ => return,
        };
        self.put_row(keys::garbage(at, key.slot, &key.name, None), Bytes::new(), Parts::NONE);
    }

    /// Queues a key for the garbage collector because it may have become empty without a tombstone.
    /// An existing index row is not rewritten.
    pub(crate) fn queue_bare(&mut self, key: &Key) -> io::Result<()> {
        let at = key.head.claim.map_or(Hlc::ZERO, |claim| claim.stamp.hlc);
        let row = keys::garbage(at, key.slot, &key.name, None);
        if self.view.get(&row)?.is_none() {
            self.put_row(row, Bytes::new(), Parts::NONE);
        }
        Ok(())
    }

    /// Deletes a key that exists.
    pub(crate) fn delete(&mut self, mut key: Key) {
        if self.is_synced() {
            self.write_key_tombstone(&mut key, self.spares_unseen_writes());
            self.save(key);
        } else {
            self.erase(&mut key);
            self.drop_head(&key);
        }
    }

    fn write_key_tombstone(&self, key: &mut Key, yields: bool) {
        self.write_key_tombstone_at(key, self.stamp(), yields);
    }

    fn write_key_tombstone_at(&self, key: &mut Key, stamp: Stamp, yields: bool) {
        key.sweep |= key.head.ty().is_some_and(Type::has_elements);
        match yields {
            true => key.head.delete_yielding(stamp),
            false => key.head.delete_firmly(stamp),
        }
        key.parts |= Parts::FLOOR;
        key.head.count = None;
        key.floor = key.head.floor_at(self.context.now_ms);
        key.ty = None;
    }

    /// Empties a key, whatever it holds, for a value that replaces all of it.
    pub(crate) fn overwrite(&mut self, key: &mut Key) {
        if self.is_synced() {
            self.write_key_tombstone(key, false);
        } else {
            self.erase(key);
        }
    }

    /// Replaces whatever the key holds by a string without an expiry. Later increments that have not
    /// seen this count on top of a number. Only a zero, which is a reset, may expire with them.
    pub(crate) fn overwrite_with_string(&mut self, key: &mut Key, value: Bytes) {
        let number = || Amount::of_value(Type::String, &value);
        match self.spares_unseen_writes().then(number).flatten() {
            Some(number) => {
                self.write_key_tombstone(key, true);
                if number != Amount::Decimal(0) {
                    key.head.note_write_without_expiry(self.stamp());
                }
            }
            None => self.overwrite(key),
        }
        self.claim(key, Type::String);
        self.write_string(key, value);
    }

    /// Prepares a value write by setting the type register. The key has type `ty` or does not
    /// exist.
    pub(crate) fn claim(&mut self, key: &mut Key, ty: Type) {
        debug_assert!(key.ty.is_none_or(|is| is == ty), "a type is checked before it is set");
        let creates = key.ty.is_none();
        if creates && !self.is_synced() && key.stored {
            self.erase(key); // the key has expired
        } else if creates {
            self.void_inherited_expiry(key, ty);
        }
        if creates && !self.is_synced() && ty.has_elements() {
            self.start_collection(key, ty);
        }
        // Expired fields stay in the count for as long as they are stored.
        let keeps_count = creates
            && ty == Type::Hash
            && self.has_due_fields(key)
            && key.head.known_count(self.context.now_ms) != Some(0);
        let floor = key.head.floor;
        key.head.join_claim(TypeRegister { stamp: self.stamp(), ty });
        key.parts |= Parts::CLAIM;
        if key.head.floor != floor {
            // The losing type may have been written in this same entry. Other clusters then never
            // see it and cannot derive the tombstone, so it is shipped.
            key.parts |= Parts::FLOOR;
        }
        if self.spares_unseen_writes() && key.head.floor.stamp != self.stamp() {
            self.note_expiry_seen(key, creates);
        }
        key.floor = key.head.floor_at(self.context.now_ms);
        key.ty = Some(ty);
        if creates && !keeps_count {
            // No element was visible, so the count starts at zero.
            key.head.count = Self::zero_count(key, ty);
        }
    }

    /// Records whether a value write expects the key to expire, in case a delete is in flight.
    fn note_expiry_seen(&self, key: &mut Key, creates: bool) {
        match key.head.deadline(self.context.now_ms).filter(|_| !creates) {
            None if key.head.note_write_without_expiry(self.stamp()) => {
                key.parts |= Parts::NO_EXPIRY
            }
            // An addition to a HyperLogLog does not survive the delete.
            Some(at) if !key.head.string.has_layers() && !key.is_partial() => {
                key.head.keep_expiry(self.stamp(), at);
                key.parts |= Parts::KEPT;
            }
            _ => {}
        }
    }

    /// Spares the writes to a new collection their search for rows. Only for unsynced namespaces:
    /// in a synced one, tombstones of elements may exist without their key's metadata.
    fn start_collection(&mut self, key: &mut Key, ty: Type) {
        key.is_new = true;
        if matches!(ty, Type::List | Type::Hash | Type::Stream) {
            self.view.assume_empty(keys::elements_of_type(key.slot, &key.name, ty));
        }
        if ty.has_order() {
            let [entries, blocks] = order_of(key, ty).all();
            if matches!(ty, Type::List | Type::Stream) {
                self.view.assume_empty(entries);
            }
            if ty != Type::Stream {
                self.view.assume_empty(blocks);
            }
        }
    }

    /// An emptied key keeps its expiry register, and a created one must not inherit it.
    fn void_inherited_expiry(&mut self, key: &mut Key, ty: Type) {
        let (stamp, now, floor) = (self.stamp(), self.context.now_ms, key.head.floor);
        let inherited = key.head.expiry.filter(|e| e.ty == ty && !floor.hides(e.stamp));
        if let Some(old) = inherited.filter(|e| e.at > now && !flaws::has(Flaw::TtlInherited)) {
            key.head.replace_expiry(Some(Expiry { stamp, ty, at: 0, low: old.low }));
            key.parts |= Parts::EXPIRY;
        }
    }

    /// Sets the expiry of a visible key to `at`, or removes it if that is 0. A collection gets the
    /// next millisecond instead of [`PARTIAL_KEY_EXPIRY_MS`], which would lock it.
    pub(crate) fn set_expiry(&mut self, key: &mut Key, at: u64) {
        let is_mark = at == PARTIAL_KEY_EXPIRY_MS && key.head.ty().is_some_and(Type::has_elements);
        self.set_expiry_or_mark(key, at + u64::from(is_mark));
    }

    /// As [`Txn::set_expiry`], for a restore, which may mark the key as partial.
    pub(crate) fn set_expiry_or_mark(&mut self, key: &mut Key, at: u64) {
        let Some(ty) = key.head.ty() else { return };
        let now = self.context.now_ms;
        let low = key.head.low(now);
        let had_expired = key.head.standing_expiry().is_some_and(|old| (1..=now).contains(&old.at));
        key.head.replace_expiry(match at {
            0 if !self.is_synced() => None,
            at => Some(Expiry { stamp: self.stamp(), ty, at, low }),
        });
        key.parts |= Parts::EXPIRY;
        let forgotten = self.gc_horizon_of(key);
        let before = std::mem::replace(&mut key.floor, key.head.floor_at(self.context.now_ms));
        key.head.keep_count((before, key.floor), forgotten);
        if had_expired {
            self.note_earlier_expiry(key);
        }
    }

    /// A time, in milliseconds since 1970, that no visible write of the key precedes. The key's own
    /// GC horizon is not enough: a full sync delivers metadata before elements, so that horizon can
    /// be ahead of what this group has collected.
    fn gc_horizon_of(&self, key: &Key) -> u64 {
        key.head.forgotten.min(self.context.forgotten_ms)
    }

    /// Overwrites a string's value and its counter totals. Call [`Txn::claim`] first.
    pub(crate) fn write_string(&mut self, key: &mut Key, value: Bytes) {
        if !key.head.versions.is_empty() {
            // Without timestamps, a value that equals the old summary would pass for the old
            // version.
            let own = self.context.origin.cluster;
            self.drop_versions(key, |version| version.origin == own);
        }
        key.head.string.write(self.stamp(), Some(value));
        key.parts |= Parts::REGISTER;
    }

    /// Increments a string, whose value becomes `shown`. Call [`Txn::claim`] first.
    pub(crate) fn add_to_string(&mut self, key: &mut Key, amount: i64, shown: Bytes) {
        let (origin, stamp) = (self.context.origin, self.stamp());
        if self.is_synced() && key.head.string.can_add(origin, amount, key.floor) {
            key.head.string.add(origin, stamp, amount, key.floor);
            key.parts |= Parts::SUM;
        } else {
            self.write_string(key, shown);
        }
    }

    /// Joins key metadata from another cluster, and updates the cluster-local fields.
    pub(crate) fn join_head(&mut self, key: &mut Key, theirs: Head) -> io::Result<()> {
        self.note_rival(key, theirs.expiry)?;
        self.limit_noted_expiry(key, theirs.expiry)?;
        let before = theirs.expiry.and_then(|_| self.before_join(key));
        self.join_metadata(key, theirs)?;
        if let Some(before) = before {
            self.note_joined_expiry(key, &before);
        }
        Ok(())
    }

    fn join_metadata(&mut self, key: &mut Key, theirs: Head) -> io::Result<()> {
        let (claim_before, type_before) = (key.head.claim, key.head.ty());
        let known_before = key.head.known_count(self.context.now_ms).is_some();
        let (shown_before, forgotten) = (key.floor, self.gc_horizon_of(key));
        let head = std::mem::take(&mut key.head);
        let floor_before = head.floor;
        key.head = head.join(theirs);
        assert!(key.head.floor >= floor_before, "a join never lowers the key tombstone");
        assert!(key.head.claim >= claim_before, "a join never lowers the type register");
        // Elements that the new key tombstone hides must be collected, whatever the type is now.
        key.sweep |= type_before.is_some_and(Type::has_elements) && key.head.floor != floor_before;
        key.floor = key.head.floor_at(self.context.now_ms);
        key.lower_gc_horizon(Type::String, key.head.string.earliest_visible(key.floor));
        key.head.keep_count((shown_before, key.floor), forgotten);
        let count_unknown = key.head.known_count(self.context.now_ms).is_none();
        let hidden = claim_before.is_some_and(|claim| key.floor.hides(claim.stamp));
        if key.head.ty() != type_before || (count_unknown && hidden) {
            // Metadata arrives before its elements, so no stored element is later than the old type
            // register. The key tombstone now hides that register, so no element is visible yet.
            key.head.count = key.head.ty().and_then(|ty| Self::zero_count(key, ty));
            return Ok(());
        }
        match key.head.ty().filter(|ty| ty.has_elements()) {
            // Recount now: in a cluster that only reads the key, the count would stay unknown.
            Some(ty) if known_before => self.settle_count_of(key, ty),
            _ => Ok(()),
        }
    }

    /// Replaces key metadata with another cluster's, and updates the cluster-local fields. Unlike
    /// a join, this may lower the key tombstone.
    pub(crate) fn replace_head(&mut self, key: &mut Key, theirs: Head) -> io::Result<()> {
        self.drop_versions(key, |_| true);
        if theirs.floor < key.head.floor {
            self.view.lower_tombstone();
        }
        let count = key.head.count.filter(|_| key.head.ty() == theirs.ty());
        key.head = Head { count, expiring: key.head.expiring, versions: Vec::new(), ..theirs };
        self.follow_replaced_expiry(key)
    }

    /// Updates the cluster-local fields after a change of the expiry that may have uncovered rows.
    pub(crate) fn follow_replaced_expiry(&mut self, key: &mut Key) -> io::Result<()> {
        self.note_earlier_expiry(key);
        key.floor = key.head.floor_at(self.context.now_ms);
        match key.head.ty().filter(|ty| ty.has_elements()) {
            Some(ty) => self.settle_count_of(key, ty),
            None => Ok(()),
        }
    }

    /// The count of a key without visible elements.
    fn zero_count(key: &Key, ty: Type) -> Option<Count> {
        ty.has_elements().then_some(Count { live: 0, under: key.floor })
    }
}
