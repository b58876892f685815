//! Random mutations of valid encodings.

/// Longest input.
const INPUT_BYTES_MAX: usize = 64 << 10;
/// Most mutations of one input.
const STACK_MAX: usize = 8;
/// Half of all mutations hit this many leading bytes, which hold versions, kinds and counts.
const FRONT_BYTES: usize = 24;
/// The usual limit on the length of an inserted or deleted range.
const RANGE_BYTES_MAX: usize = 32;
/// One in this many inputs is entirely random.
const NOISE_ONE_IN: usize = 64;

/// A seeded RNG. It is our own, so that no library update changes what a seed produces.
#[derive(Debug, Clone)]
pub struct Rng(u64);

impl Rng {
    /// The same arguments give the same sequence.
    pub fn new(seed: u64, number: u64) -> Rng {
        let mut rng = Rng(seed);
        let start = rng.next();
        Rng(start ^ number.wrapping_mul(0xD1B5_4A32_D192_ED03))
    }

    /// Splitmix64.
    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mut mixed = self.0;
        mixed = (mixed ^ mixed >> 30).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        mixed = (mixed ^ mixed >> 27).wrapping_mul(0x94D0_49BB_1331_11EB);
        mixed ^ mixed >> 31
    }

    /// A number below `sides`.
    pub fn below(&mut self, sides: usize) -> usize {
        (self.next() % sides.max(1) as u64) as usize
    }

    /// True with a probability of 1 in `cases`.
    pub fn one_in(&mut self, cases: usize) -> bool {
        self.below(cases) == 0
    }

    /// A random element of a non-empty slice.
    pub fn pick<'a, T>(&mut self, of: &'a [T]) -> &'a T {
        &of[self.below(of.len())]
    }

    fn noise(&mut self, len: usize) -> Vec<u8> {
        (0..len).map(|_| self.next() as u8).collect()
    }
}

/// Boundary values of integer types and varints.
const EXTREMES: [u64; 20] = [
    0,
    1,
    2,
    0x7F,
    0x80,
    0xFF,
    0x100,
    0x3FFF,
    0x4000,
    0x7FFF,
    0x8000,
    0xFFFF,
    0x1_0000,
    0x7FFF_FFFF,
    0x8000_0000,
    0xFFFF_FFFF,
    0x1_0000_0000,
    0x7FFF_FFFF_FFFF_FFFF,
    0x8000_0000_0000_0000,
    u64::MAX,
];

/// A mutated copy of `base`, possibly with pieces of `other` spliced in.
pub fn mutated(rng: &mut Rng, base: &[u8], other: &[u8]) -> Vec<u8> {
    if rng.one_in(NOISE_ONE_IN) {
        let len = rng.below(96);
        return rng.noise(len);
    }
    let mut bytes = base.to_vec();
    for _ in 0..=rng.below(STACK_MAX) {
        mutate(rng, &mut bytes, other);
        bytes.truncate(INPUT_BYTES_MAX);
    }
    bytes
}

/// A random offset in `0..=len`.
fn place(rng: &mut Rng, len: usize) -> usize {
    let front = rng.one_in(2);
    rng.below(if front { len.min(FRONT_BYTES) + 1 } else { len + 1 })
}

/// The start and end of a random range within `len` bytes.
fn range(rng: &mut Rng, len: usize) -> (usize, usize) {
    let start = place(rng, len);
    let most = (len - start).min(if rng.one_in(8) { len } else { RANGE_BYTES_MAX });
    (start, start + rng.below(most + 1))
}

fn mutate(rng: &mut Rng, bytes: &mut Vec<u8>, other: &[u8]) {
    let at = place(rng, bytes.len());
    match rng.below(12) {
        0 => {
            let bit = 1 << rng.below(8);
            set(bytes, at, |byte| byte ^ bit);
        }
        1 => {
            let to = *rng.pick(&[0, 1, 0x7F, 0x80, 0xFF]);
            set(bytes, at, |_| to);
        }
        2 => {
            let to = rng.next() as u8;
            set(bytes, at, |_| to);
        }
        3 => {
            let by = *rng.pick(&[1, 0xFF]);
            set(bytes, at, |byte| byte.wrapping_add(by));
        }
        4 => bytes.truncate(at),
        5 => {
            let len = 1 + rng.below(8);
            let noise = rng.noise(len);
            bytes.splice(at..at, noise);
        }
        6 => {
            let (start, end) = range(rng, bytes.len());
            bytes.drain(start..end);
        }
        7 => {
            let (start, end) = range(rng, bytes.len());
            let again = bytes[start..end].repeat(1 + rng.below(3));
            bytes.splice(at..at, again);
        }
        8 => {
            let (start, end) = range(rng, other.len());
            bytes.splice(at..at, other[start..end].iter().copied());
        }
        9 => {
            let from = place(rng, other.len());
            bytes.truncate(at);
            bytes.extend_from_slice(&other[from..]);
        }
        10 => {
            let number = rng.pick(&EXTREMES).to_be_bytes();
            let width = *rng.pick(&[1, 2, 4, 8]);
            let end = bytes.len().min(at + width);
            bytes.splice(at..end, number[8 - width..].iter().copied());
        }
        _ => {
            // Replace the varint at this offset with a boundary value.
            let number = varint(*rng.pick(&EXTREMES));
            let rest = bytes[at..].iter().position(|byte| byte & 0x80 == 0);
            let end = rest.map_or(bytes.len(), |last| at + last + 1);
            bytes.splice(at..end, number);
        }
    }
}

fn set(bytes: &mut [u8], at: usize, to: impl Fn(u8) -> u8) {
    if let Some(byte) = bytes.get_mut(at) {
        *byte = to(*byte);
    }
}

fn varint(number: u64) -> Vec<u8> {
    let mut out = crate::codec::Encoder::new();
    out.put_varint(number);
    out.into_vec()
}
