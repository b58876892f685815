//! Random commands that reset or delete a value, and the writes that meet them in other clusters.

use super::rng::SimRng;

/// Whether the history of a seed has these commands: one in seven does, some of them in scripts.
pub fn is_used_by(seed: u64) -> bool {
    matches!(seed % 28, 5 | 6 | 17 | 20)
}

/// What a history resets.
#[derive(Debug, Clone, Copy)]
pub enum Resets {
    /// Counters that never expire.
    Counters,
    ExpiringCounters,
    /// Expiring keys of the types that the other commands of the history write.
    ExpiringKeys,
    ExpiringFields,
}

impl Resets {
    /// A random command on `key`. Many expiries stay pending while a write crosses a link.
    pub fn command(self, rng: &mut SimRng, key: &str, now_ms: u64) -> String {
        let spread = rng.pick(&[6, 20, 60]);
        let (end, value) = (now_ms + 1 + rng.roll(spread) as u64, rng.roll(40));
        let (added, field) = (1 + value % 9, rng.pick(&["f", "f", "f", "g"]));
        let of: &[usize] = match self {
            Resets::Counters => &[0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1, 1, 2, 3, 4, 4, 5, 6],
            Resets::ExpiringCounters => {
                &[0, 0, 0, 0, 0, 0, 0, 0, 0, 1, 2, 3, 4, 4, 6, 7, 7, 7, 8, 9]
            }
            Resets::ExpiringKeys => &[4, 4, 4, 7, 7, 7, 7, 7, 8, 9],
            Resets::ExpiringFields => &[4, 10, 10, 10, 10, 10, 11, 11, 12, 12, 13, 13, 14, 14, 15],
        };
        match rng.pick(of) {
            0 => format!("INCRBY {key} {added}"),
            1 => format!("GETSET {key} 0"),
            2 => format!("SET {key} {value}"),
            3 if rng.chance(30) => format!("SET {key} x{value}"),
            3 | 4 => format!("DEL {key}"),
            5 => format!("GETDEL {key}"),
            6 => format!("SET {key} {value} KEEPTTL"),
            7 => format!("PEXPIREAT {key} {end}"),
            8 => format!("PERSIST {key}"),
            9 => format!("SET {key} {value} PXAT {end}"),
            10 => format!("HINCRBY {key} {field} {added}"),
            11 => format!("HDEL {key} {field}"),
            12 => format!("HSETEX {key} KEEPTTL FIELDS 1 {field} {value}"),
            13 => format!("HPEXPIREAT {key} {end} FIELDS 1 {field}"),
            14 => format!("HSETEX {key} PXAT {end} FIELDS 1 {field} {value}"),
            _ => format!("HPERSIST {key} FIELDS 1 {field}"),
        }
    }
}
