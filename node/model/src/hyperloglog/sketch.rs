//! A HyperLogLog in Redis' own format: a 16-byte header (`HYLL`, encoding, three zeros, and the
//! cached count, whose highest bit is set if it is stale), then 16384 registers of 6 bits. Both
//! the sparse and the dense encoding are read; only the dense one is written. The hash function and
//! estimator are those of Redis, so a sketch gives the same count in both.

use bytes::Bytes;

const MAGIC: &[u8] = b"HYLL";
const HEADER_BYTES: usize = 16;
/// The header of a dense sketch without a cached count.
const EMPTY_HEADER: &[u8; HEADER_BYTES] = b"HYLL\0\0\0\0\0\0\0\0\0\0\0\x80";
pub(super) const REGISTERS: usize = 1 << INDEX_BITS;
/// The hash bits that select the register. The lowest set bit among the others gives its value.
const INDEX_BITS: u32 = 14;
const HASH_BITS: u32 = 64 - INDEX_BITS;
pub(super) const REGISTER_BITS: usize = 6;
/// The number of octets. An octet is eight neighbouring registers, which fill whole bytes.
pub(super) const OCTETS: usize = REGISTERS / 8;
/// The length of a sketch in the dense encoding.
pub const DENSE_BYTES: usize = HEADER_BYTES + REGISTERS * REGISTER_BITS / 8;
const DENSE: u8 = 0;
const SPARSE: u8 = 1;
/// Set in the last byte of the cached count if that count is stale.
const STALE: u8 = 0x80;
/// 0.5 / ln 2.
const ALPHA: f64 = 0.721_347_520_444_481_7;
const SEED: u64 = 0xADC8_3B19;

/// A dense sketch, header included.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sketch(Vec<u8>);

impl Sketch {
    /// A sketch without members.
    pub fn empty() -> Sketch {
        let mut bytes = vec![0; DENSE_BYTES];
        bytes[..HEADER_BYTES].copy_from_slice(EMPTY_HEADER);
        Sketch(bytes)
    }

    /// Whether a string has the header of a sketch, and the length that the header implies.
    pub fn has_header(value: &[u8]) -> bool {
        value.len() >= HEADER_BYTES
            && value.starts_with(MAGIC)
            && match value[MAGIC.len()] {
                DENSE => value.len() == DENSE_BYTES,
                encoding => encoding == SPARSE,
            }
    }

    /// The count cached in a sketch's header, unless it is stale.
    pub fn cached_count(value: &[u8]) -> Option<i64> {
        let bytes: [u8; 8] = value.get(8..HEADER_BYTES)?.try_into().ok()?;
        (bytes[7] & STALE == 0).then_some(i64::from_le_bytes(bytes))
    }

    /// The string that clients read.
    pub fn into_bytes(self) -> Bytes {
        self.0.into()
    }

    /// A dense sketch whose header is that of [`Sketch::empty`], so that its registers say it all.
    pub(super) fn exactly(value: &[u8]) -> Option<Sketch> {
        (value.len() == DENSE_BYTES && value.starts_with(EMPTY_HEADER))
            .then(|| Sketch(value.to_vec()))
    }

    /// Decodes a string in either encoding; `None` if it is not a valid sketch.
    pub fn read(value: &[u8]) -> Option<Sketch> {
        if !Sketch::has_header(value) {
            return None;
        }
        if value[MAGIC.len()] == DENSE {
            let mut sketch = Sketch(value.to_vec());
            sketch.0[HEADER_BYTES - 1] |= STALE;
            return Some(sketch);
        }
        let mut sketch = Sketch::empty();
        let mut index = 0;
        let mut rest = &value[HEADER_BYTES..];
        // 00xxxxxx: a run of zeros; 01xxxxxx yyyyyyyy: a long run of zeros; 1vvvvvxx: a value,
        // repeated up to 4 times.
        while let Some((&byte, tail)) = rest.split_first() {
            rest = tail;
            let bits = usize::from(byte);
            index += match byte >> 6 {
                0 => (bits & 0x3F) + 1,
                1 => {
                    let low = rest.first().copied()?;
                    rest = &rest[1..];
                    ((bits & 0x3F) << 8 | usize::from(low)) + 1
                }
                _ => {
                    let (count, times) = (byte >> 2 & 0x1F, (bits & 3) + 1);
                    if index + times > REGISTERS {
                        return None;
                    }
                    (index..index + times).for_each(|index| sketch.set(index, count + 1));
                    times
                }
            };
        }
        (index == REGISTERS).then_some(sketch)
    }

    /// The byte in which a register begins, and at which bit.
    fn place(index: usize) -> (usize, usize) {
        let bit = index * REGISTER_BITS;
        (HEADER_BYTES + bit / 8, bit % 8)
    }

    fn get(&self, index: usize) -> u8 {
        let (byte, bit) = Self::place(index);
        let next = self.0.get(byte + 1).copied().unwrap_or(0);
        (u16::from_le_bytes([self.0[byte], next]) >> bit & 0x3F) as u8
    }

    fn set(&mut self, index: usize, count: u8) {
        let (byte, bit) = Self::place(index);
        let next = self.0.get(byte + 1).copied().unwrap_or(0);
        let pair = u16::from_le_bytes([self.0[byte], next]) & !(0x3F << bit);
        let [low, high] = (pair | u16::from(count) << bit).to_le_bytes();
        self.0[byte] = low;
        if let Some(next) = self.0.get_mut(byte + 1) {
            *next = high;
        }
    }

    /// Raises a register to at least `count`. Returns whether it changed.
    pub(super) fn raise(&mut self, index: usize, count: u8) -> bool {
        let raises = count > self.get(index);
        if raises {
            self.set(index, count);
        }
        raises
    }

    /// Adds an element. Returns whether a register changed.
    pub fn add(&mut self, element: &[u8]) -> bool {
        let (index, count) = Sketch::register_of(element);
        self.raise(index, count)
    }

    /// The index of the register that an element raises, and to which value.
    pub fn register_of(element: &[u8]) -> (usize, u8) {
        let hash = murmur64a(element);
        let index = hash as usize % REGISTERS;
        // The bit above the hash ends the search.
        let run = (hash >> INDEX_BITS | 1 << HASH_BITS).trailing_zeros() + 1;
        (index, run as u8)
    }

    /// Raises each register to that of `other`.
    pub fn union(&mut self, other: &Sketch) {
        self.raise_octets(other.octets());
    }

    /// The index and value of each register that is not zero, in order.
    pub fn registers(&self) -> impl Iterator<Item = (usize, u8)> {
        let used = self.octets().enumerate().filter(|(_, octet)| *octet != 0);
        let indexes = used.flat_map(|(at, _)| 8 * at..8 * (at + 1));
        indexes.map(move |index| (index, self.get(index))).filter(|(_, count)| *count != 0)
    }

    /// All octets, each with its first register in the lowest bits.
    pub(super) fn octets(&self) -> impl Iterator<Item = u64> {
        let (stored, _) = self.0[HEADER_BYTES..].as_chunks::<REGISTER_BITS>();
        stored.iter().map(|bytes| little_endian(bytes))
    }

    pub(super) fn raise_octets(&mut self, octets: impl Iterator<Item = u64>) {
        let (stored, _) = self.0[HEADER_BYTES..].as_chunks_mut::<REGISTER_BITS>();
        for (bytes, theirs) in stored.iter_mut().zip(octets) {
            let ours = little_endian(bytes);
            let raised = if ours == 0 || theirs == 0 || ours == theirs {
                ours | theirs
            } else {
                let masks = (0..8usize).map(|at| 0x3F_u64 << (at * REGISTER_BITS));
                masks.map(|mask| (ours & mask).max(theirs & mask)).sum::<u64>()
            };
            bytes.copy_from_slice(&raised.to_le_bytes()[..REGISTER_BITS]);
        }
    }

    /// The cardinality, by Ertl's estimator over the histogram of the registers, step by step as
    /// Redis computes it, so that it rounds the same.
    pub fn estimate(&self) -> i64 {
        let mut histogram = [0u32; 1 << REGISTER_BITS];
        for index in 0..REGISTERS {
            histogram[usize::from(self.get(index))] += 1;
        }
        let of = |count: u32| f64::from(histogram[count as usize]);
        let m = REGISTERS as f64;
        let mut z = m * tau((m - of(HASH_BITS + 1)) / m);
        for count in (1..=HASH_BITS).rev() {
            z += of(count);
            z *= 0.5;
        }
        z += m * sigma(of(0) / m);
        (ALPHA * m * m / z).round() as i64
    }
}

/// The number in up to eight bytes.
pub(super) fn little_endian(bytes: &[u8]) -> u64 {
    bytes.iter().rev().fold(0, |word, byte| word << 8 | u64::from(*byte))
}

fn sigma(mut x: f64) -> f64 {
    if x == 1.0 {
        return f64::INFINITY;
    }
    let (mut y, mut z) = (1.0, x);
    loop {
        x *= x;
        let before = z;
        z += x * y;
        y += y;
        if before == z {
            return z;
        }
    }
}

fn tau(mut x: f64) -> f64 {
    if x == 0.0 || x == 1.0 {
        return 0.0;
    }
    let (mut y, mut z) = (1.0, 1.0 - x);
    loop {
        x = x.sqrt();
        let before = z;
        y *= 0.5;
        z -= (1.0 - x) * (1.0 - x) * y;
        if before == z {
            return z / 3.0;
        }
    }
}

/// MurmurHash2 of 64 bits (A), as Redis seeds it.
fn murmur64a(bytes: &[u8]) -> u64 {
    const M: u64 = 0xC6A4_A793_5BD1_E995;
    let mut hash = SEED ^ (bytes.len() as u64).wrapping_mul(M);
    let (words, rest) = bytes.as_chunks();
    for word in words {
        let word = u64::from_le_bytes(*word).wrapping_mul(M);
        hash = (hash ^ (word ^ word >> 47).wrapping_mul(M)).wrapping_mul(M);
    }
    if !rest.is_empty() {
        hash = (hash ^ little_endian(rest)).wrapping_mul(M);
    }
    hash = (hash ^ hash >> 47).wrapping_mul(M);
    hash ^ hash >> 47
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn registers_do_not_touch_their_neighbours() {
        let mut sketch = Sketch::empty();
        let count = |index: usize| (index * 7 % 64) as u8;
        (0..REGISTERS).for_each(|index| sketch.set(index, 63 - count(index)));
        (0..REGISTERS).rev().for_each(|index| sketch.set(index, count(index)));
        assert!((0..REGISTERS).all(|index| sketch.get(index) == count(index)));
        assert_eq!(sketch.0.len(), DENSE_BYTES);
        assert_eq!(&sketch.0[..HEADER_BYTES], b"HYLL\0\0\0\0\0\0\0\0\0\0\0\x80");
    }

    #[test]
    fn estimates_are_near() {
        let mut sketch = Sketch::empty();
        assert_eq!(sketch.estimate(), 0);
        for element in 0..100_000u32 {
            sketch.add(&element.to_be_bytes());
        }
        let error = sketch.estimate().abs_diff(100_000);
        assert!(error < 2_500, "three standard errors of 0.81 %: {error}");
        assert!(!sketch.add(&7u32.to_be_bytes()), "it was added before");
    }

    #[test]
    fn the_sparse_form_is_read() {
        let sparse = |body: &[u8]| {
            let mut value = b"HYLL\x01\0\0\0\0\0\0\0\0\0\0\x80".to_vec();
            value.extend_from_slice(body);
            Sketch::read(&value)
        };
        // 5 zeros, 2 registers of 3, 16377 zeros.
        let sketch = sparse(&[0x04, 0x89, 0x7F, 0xF8]).unwrap();
        let set: Vec<usize> = (0..REGISTERS).filter(|&index| sketch.get(index) > 0).collect();
        assert_eq!((set, sketch.get(5), sketch.get(6)), (vec![5, 6], 3, 3));
        for bad in [&[0x04, 0x89, 0x7F, 0xF7][..], &[0x7F, 0xFF, 0x80], &[0x7F], &[]] {
            assert!(sparse(bad).is_none(), "{bad:?}");
        }
    }
}
