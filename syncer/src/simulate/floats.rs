//! Random float increments, and the writes that meet them. All numbers are multiples of a quarter,
//! so their sums are exact in any order.

use super::rng::SimRng;

/// Whether the history of a seed has these commands.
pub fn is_used_by(seed: u64) -> bool {
    seed.is_multiple_of(7)
}

/// The values that a history increments.
#[derive(Debug, Clone, Copy)]
pub enum Floats {
    Strings,
    Fields,
    Scores,
}

impl Floats {
    /// A random command on `key`.
    pub fn command(self, rng: &mut SimRng, key: &str, now_ms: u64) -> String {
        let name = rng.pick(&["f", "f", "g"]);
        let number = (rng.roll(41) as f64 - 20.0) / rng.pick(&[1.0_f64, 2.0, 4.0]);
        match (self, rng.roll(10)) {
            (_, 0) => format!("PEXPIREAT {key} {}", now_ms + 1 + rng.roll(8) as u64),
            (Floats::Strings, 1) => format!("SET {key} {number} KEEPTTL"),
            (Floats::Strings, _) => format!("INCRBYFLOAT {key} {number}"),
            (Floats::Fields, 1) => format!("HSET {key} {name} {number}"),
            (Floats::Fields, _) => format!("HINCRBYFLOAT {key} {name} {number}"),
            (Floats::Scores, 1..4) => format!("ZADD {key} INCR {number} {name}"),
            (Floats::Scores, _) => format!("ZINCRBY {key} {number} {name}"),
        }
    }
}
