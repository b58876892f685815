//! Values that have one encoding, and the payloads that carry them.

use super::{DecodeError, Decoder, Encoder};
use bytes::Bytes;
use flotilla_topology::ids::{ClusterId, GroupId, LogId, NamespaceId, Origin, ReplicaId};
use flotilla_topology::slot::{Slot, SlotRange};
use flotilla_topology::stamp::{Hlc, Stamp};
use std::collections::BTreeSet;

/// Cluster ids are 1 to 255.
const CLUSTERS_MAX: usize = 255;
/// A longer list grows while it is read, because an item may be far larger than its encoding.
const PREALLOCATED_MAX: usize = 16 << 10;

type Decoded<T> = Result<T, DecodeError>;

/// A value with a wire encoding, usually declared by [`wire!`](crate::wire). Wide integers, bytes
/// and text have none, so that each field states its width or its limit.
pub trait WireValue: Sized {
    fn put(&self, out: &mut Encoder);
    fn take(from: &mut Decoder<'_>) -> Decoded<Self>;
}

/// A value whose lists have the same limit in every message, which makes them a [`WireValue`].
pub trait ListItem: WireValue {
    /// The most items in a list.
    const COUNT_MAX: usize;
    /// A lower bound on the encoded size of an item, for [`Decoder::count`].
    const BYTES_MIN: usize;
}

/// One position for each group of a namespace.
impl ListItem for LogId {
    const COUNT_MAX: usize = 1024;
    const BYTES_MIN: usize = 2;
}

/// A version byte and what `put` writes, in a buffer that starts with this capacity.
#[inline]
pub fn encode_payload(version: u8, capacity: usize, put: impl FnOnce(&mut Encoder)) -> Bytes {
    let mut out = Encoder::with_capacity(capacity);
    out.put_u8(version);
    put(&mut out);
    out.into_bytes()
}

/// Reads a version up to `newest` and a value, and refuses trailing bytes.
#[inline]
pub fn decode_payload<'a, T>(
    newest: u8,
    mut from: Decoder<'a>,
    take: impl FnOnce(&mut Decoder<'a>) -> Decoded<T>,
) -> Decoded<T> {
    from.version(newest)?;
    let value = take(&mut from)?;
    from.finish()?;
    Ok(value)
}

/// Writes a count and the items.
#[inline]
pub fn put_list<T>(out: &mut Encoder, items: &[T], put: impl Fn(&T, &mut Encoder)) {
    out.put_varint(items.len() as u64);
    items.iter().for_each(|item| put(item, out));
}

/// Reads what [`put_list`] wrote, with the limits of [`Decoder::count`].
#[inline]
pub fn take_list<'a, T>(
    from: &mut Decoder<'a>,
    max: usize,
    item_bytes_min: usize,
    take: impl Fn(&mut Decoder<'a>) -> Decoded<T>,
) -> Decoded<Vec<T>> {
    let count = from.count(max, item_bytes_min)?;
    let mut items = Vec::with_capacity(count.min(PREALLOCATED_MAX));
    for _ in 0..count {
        items.push(take(from)?);
    }
    Ok(items)
}

macro_rules! primitives {
    ($($ty:ty: $put:ident, $take:ident;)*) => {$(
        impl WireValue for $ty {
            #[inline]
            fn put(&self, out: &mut Encoder) {
                out.$put(*self);
            }

            #[inline]
            fn take(from: &mut Decoder<'_>) -> Decoded<Self> {
                from.$take()
            }
        }
    )*};
}

primitives! {
    bool: put_bool, bool;
    u8: put_u8, u8;
    ClusterId: put_cluster, cluster;
    GroupId: put_group, group;
    Hlc: put_hlc, hlc;
    LogId: put_log_id, log_id;
    NamespaceId: put_namespace, namespace;
    Origin: put_origin, origin;
    ReplicaId: put_replica, replica;
    Slot: put_slot, slot;
    SlotRange: put_slots, slots;
    Stamp: put_stamp, stamp;
}

impl WireValue for () {
    fn put(&self, _out: &mut Encoder) {}

    fn take(_from: &mut Decoder<'_>) -> Decoded<()> {
        Ok(())
    }
}

impl<T: WireValue> WireValue for Option<T> {
    fn put(&self, out: &mut Encoder) {
        out.put_option(self.as_ref(), |out, value| value.put(out));
    }

    fn take(from: &mut Decoder<'_>) -> Decoded<Self> {
        from.option(T::take)
    }
}

impl<T: ListItem> WireValue for Vec<T> {
    fn put(&self, out: &mut Encoder) {
        put_list(out, self, T::put);
    }

    fn take(from: &mut Decoder<'_>) -> Decoded<Self> {
        take_list(from, T::COUNT_MAX, T::BYTES_MIN, T::take)
    }
}

impl WireValue for BTreeSet<ClusterId> {
    fn put(&self, out: &mut Encoder) {
        out.put_varint(self.len() as u64);
        self.iter().for_each(|cluster| out.put_cluster(*cluster));
    }

    fn take(from: &mut Decoder<'_>) -> Decoded<Self> {
        (0..from.count(CLUSTERS_MAX, 1)?).map(|_| from.cluster()).collect()
    }
}
