//! Position identifiers for list elements, as in a sequence CRDT. They are densely ordered (another
//! fits between any two), and in a synced namespace no two commands generate the same one.
//!
//! A position is a path of steps. Each step is a digit and the timestamp of the command that
//! created it; in an unsynced namespace the timestamp only identifies the cluster. A push
//! increments or decrements the first digit, so positions at the ends have one step however long
//! the list grows. An insert between two neighbours appends a step to the left one's path if no
//! digit is free next to it. Two clusters that push concurrently generate the same digit, and the
//! timestamps break the tie.
//!
//! A step is encoded as the byte 0x80 + n and an n-byte big-endian digit or, for a negative digit,
//! as 0x7F - n and the complement of -1 - digit in n bytes. The timestamp's clock (8) and cluster
//! (1) follow. Byte order therefore equals path order, and a path sorts after its prefixes.

use bytes::Bytes;
use flotilla_topology::ids::ClusterId;
use flotilla_topology::stamp::{Hlc, Stamp};

/// The longest position, which is repeated in each row of its element. Only repeated inserts
/// between neighbours make positions long: about a thousand that halve the same gap reach this
/// limit.
const POSITION_BYTES_MAX: usize = 4096;

/// The digit of a newly appended step, which leaves free digits on both sides.
const MIDDLE: i64 = 0;
/// The distance between an inserted digit and its neighbour's, if the other side is unbounded.
const GAP: i64 = 1 << 24;

const NOT_NEGATIVE: u8 = 0x80;
const NEGATIVE: u8 = 0x7F;
const STAMP_BYTES: usize = 9;

fn put(position: &mut Vec<u8>, digit: i64, stamp: Stamp) {
    let (magnitude, flip) = if digit < 0 { (!digit as u64, 0xFF) } else { (digit as u64, 0) };
    let bytes = magnitude.to_be_bytes();
    let used = &bytes[(magnitude.leading_zeros() / 8) as usize..];
    let many = used.len() as u8;
    position.push(if digit < 0 { NEGATIVE - many } else { NOT_NEGATIVE + many });
    position.extend(used.iter().map(|byte| byte ^ flip));
    position.extend_from_slice(&stamp.hlc.0.to_be_bytes());
    position.push(stamp.cluster.0);
}

/// The digit and the length of a position's first step; `None` if the position is malformed, which
/// no release writes.
fn step(position: &[u8]) -> Option<(i64, usize)> {
    let first = *position.first()?;
    let (many, flip) = match first {
        NOT_NEGATIVE.. => (first - NOT_NEGATIVE, 0),
        _ => (NEGATIVE - first, 0xFF),
    };
    let many = usize::from(many);
    let used = position.get(1..1 + many).filter(|used| used.len() <= 8)?;
    let magnitude = used.iter().fold(0, |all, byte| all << 8 | u64::from(byte ^ flip));
    let digit = if flip == 0 { magnitude as i64 } else { !magnitude as i64 };
    (position.len() >= 1 + many + STAMP_BYTES).then_some((digit, 1 + many + STAMP_BYTES))
}

/// Where the last step of a position begins.
fn last_step(position: &[u8]) -> usize {
    let mut at = 0;
    while let Some((_, bytes)) = step(&position[at..]) {
        if at + bytes >= position.len() {
            break;
        }
        at += bytes;
    }
    at
}

fn at(digit: i64, stamp: Stamp) -> Bytes {
    let mut position = Vec::new();
    put(&mut position, digit, stamp);
    position.into()
}

/// The timestamp of the command that created a position, which is that of its last step.
pub fn created_at(position: &[u8]) -> Option<Stamp> {
    let (cluster, rest) = position.split_last()?;
    let hlc = Hlc(u64::from_be_bytes(*rest.last_chunk()?));
    Some(Stamp { hlc, cluster: ClusterId(*cluster) })
}

/// The position of element `index` in a newly built list. Digits start at the clock, so that the
/// list's earlier elements and their RocksDB tombstones do not lie between the new ones.
pub fn nth(index: i64, stamp: Stamp) -> Bytes {
    at((stamp.hlc.ms() as i64).saturating_add(index), stamp)
}

/// A position before the first element, or the initial one of an empty list.
pub fn before(first: Option<&[u8]>, stamp: Stamp) -> Bytes {
    match first.and_then(step) {
        Some((digit, _)) => at(digit.saturating_sub(1), stamp),
        None => nth(0, stamp),
    }
}

/// A position after the last element, or the initial one of an empty list.
pub fn after(last: Option<&[u8]>, stamp: Stamp) -> Bytes {
    match last.and_then(step) {
        Some((digit, _)) => at(digit.saturating_add(1), stamp),
        None => nth(0, stamp),
    }
}

/// A position strictly between `left` and the greater `right`; `None` if it would be too long.
pub fn between(left: &[u8], right: &[u8], stamp: Stamp) -> Option<Bytes> {
    let at = last_step(left);
    // First choice: raise the last digit of `left`, halfway to `right` or by a whole gap.
    let beside = step(&left[at..]).into_iter().flat_map(|(digit, _)| {
        let bound = right.strip_prefix(&left[..at]).and_then(step).map(|(right, _)| right);
        let half = bound.map(|right| digit.saturating_add(right.saturating_sub(digit) / 2));
        [half, digit.checked_add(GAP).filter(|_| bound.is_none())].into_iter().flatten()
    });
    // Otherwise append a step to `left`, below that of `right` if `right` extends `left`.
    let inner = right.strip_prefix(left).and_then(step);
    let below = inner.map_or(MIDDLE, |(digit, _)| digit.saturating_sub(GAP));
    let candidates = beside.map(|digit| (at, digit)).chain([(left.len(), below)]);
    let made = candidates.map(|(keep, digit)| {
        let mut position = left[..keep].to_vec();
        put(&mut position, digit, stamp);
        position
    });
    let fits = |made: &Vec<u8>| left < &made[..] && &made[..] < right;
    made.into_iter().find(fits).filter(|made| made.len() <= POSITION_BYTES_MAX).map(Bytes::from)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn stamp(clock: u64) -> Stamp {
        Stamp { hlc: Hlc(clock), cluster: ClusterId(1) }
    }

    proptest! {
        #[test]
        fn positions_sort_by_digit_then_timestamp(a: i64, b: i64, s: u64, t: u64) {
            let (one, other) = (at(a, stamp(s)), at(b, stamp(t)));
            prop_assert_eq!((a, s).cmp(&(b, t)), one.cmp(&other));
            prop_assert_eq!(step(&one), Some((a, one.len())));
        }

        #[test]
        fn a_position_fits_between_any_neighbours(
            places in proptest::collection::vec(any::<u16>(), 1..400),
            synced: bool,
        ) {
            let mut list: Vec<Bytes> = Vec::new();
            for (clock, place) in places.into_iter().enumerate() {
                let at = usize::from(place) % (list.len() + 1);
                let stamp = stamp(if synced { clock as u64 } else { 0 });
                let made = match (at, list.len()) {
                    (0, _) => before(list.first().map(|first| &first[..]), stamp),
                    (at, len) if at == len => after(list.last().map(|last| &last[..]), stamp),
                    (at, _) => between(&list[at - 1], &list[at], stamp).unwrap(),
                };
                prop_assert_eq!(created_at(&made), Some(stamp));
                list.insert(at, made);
                prop_assert!(list.is_sorted_by(|a, b| a < b));
            }
        }
    }

    #[test]
    fn pushes_and_inserts_at_one_place_stay_short() {
        for always_left in [true, false] {
            let (mut left, mut right) = (at(1, stamp(1)), at(2, stamp(1)));
            for clock in 2..10_000 {
                let made = between(&left, &right, stamp(clock)).unwrap();
                *(if always_left { &mut left } else { &mut right }) = made;
            }
            assert!(left.len().max(right.len()) < 64, "{} {}", left.len(), right.len());
        }
        let mut last = at(0, stamp(0));
        for clock in 1..100_000 {
            last = after(Some(&last), stamp(clock));
        }
        assert!(last.len() < 16, "{}", last.len());
    }

    #[test]
    fn repeated_inserts_into_one_gap_reach_the_length_limit() {
        let (mut left, mut right) = (at(1, stamp(1)), at(2, stamp(1)));
        let mut made = 0;
        loop {
            let Some(one) = between(&left, &right, stamp(made + 2)) else { break };
            *(if made % 2 == 0 { &mut left } else { &mut right }) = one;
            made += 1;
        }
        assert!(made > 1_000, "{made}");
    }
}
