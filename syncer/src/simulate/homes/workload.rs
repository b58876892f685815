//! The commands that clients run on the two typed keys of a slot.

use super::super::commands::Mix;
use super::super::rng::SimRng;

/// The most commands in one write.
const COMMANDS_MAX: usize = 3;

/// What the clients of one slot do.
#[derive(Debug, Clone, Copy)]
pub(in crate::simulate) struct Workload {
    /// `None` for HyperLogLogs.
    mix: Option<Mix>,
    /// Added to most expiries, so that some outlast a fence, or the history.
    horizon_ms: u64,
}

/// Whether the cluster chooses the ID of a stream entry.
pub(super) fn generates_id(line: &str) -> bool {
    line.starts_with("XADD") && line.contains('*')
}

impl Workload {
    pub(in crate::simulate) fn new(rng: &mut SimRng) -> Workload {
        let plain = Mix::new(rng);
        let mix = match rng.roll(20) {
            0 => None,
            1..4 => Some(plain.with_field_expiry(rng)),
            4..6 => Some(plain.with_floats(rng)),
            6..8 => Some(plain.with_streams(rng)),
            8..10 => Some(plain.with_resets(rng)),
            _ => Some(plain),
        };
        Workload { mix, horizon_ms: rng.pick(&[0, 40, 200, 100_000, 100_000]) }
    }

    /// The commands of one write to `key`, which has type `ty`. Only the last may generate an ID.
    /// Some move data to `other`.
    pub(in crate::simulate) fn write(
        self,
        rng: &mut SimRng,
        (key, ty): (&str, &str),
        other: &str,
        now_ms: u64,
    ) -> Vec<String> {
        let mut lines: Vec<String> = Vec::new();
        for _ in 0..1 + rng.roll(COMMANDS_MAX) {
            let from_ms = now_ms + if rng.chance(85) { self.horizon_ms } else { 0 };
            let line = match (rng.roll(100), self.mix) {
                (0..25, _) => on_any_type(rng, key, other, from_ms),
                (25..35, _) if ty != "none" => removal(rng, (key, ty), other),
                (_, Some(mix)) => mix.command(rng, key, from_ms),
                (..85, None) => format!("PFADD {key} {}", rng.roll(1000)),
                (_, None) => format!("PFMERGE {key} {other}"),
            };
            let is_last = generates_id(&line);
            // A synced stream never lowers its last ID below that of another cluster.
            lines.extend(Some(line).filter(|line| !line.starts_with("XSETID")));
            if is_last {
                break;
            }
        }
        lines
    }
}

fn on_any_type(rng: &mut SimRng, key: &str, other: &str, from_ms: u64) -> String {
    match rng.roll(10) {
        0..3 => format!("PEXPIREAT {key} {}", from_ms + 1 + rng.roll(8) as u64),
        3..6 => format!("PERSIST {key}"),
        6 => format!("DEL {key}"),
        7 | 8 => format!("RENAME {key} {other}"),
        _ => format!("COPY {key} {other} REPLACE"),
    }
}

/// Pops, trims or moves some elements of a key, or all of them.
fn removal(rng: &mut SimRng, (key, ty): (&str, &str), other: &str) -> String {
    let count = rng.pick(&[1, 99]);
    match (ty, rng.roll(3)) {
        ("list", 0) => format!("LTRIM {key} {count} -1"),
        ("list", 1) => format!("RPOP {key} {count}"),
        ("list", _) => format!("LMOVE {key} {other} LEFT RIGHT"),
        ("set", 0) => format!("SMOVE {key} {other} f"),
        ("set", _) => format!("SREM {key} f g x0 x1 x2"),
        ("zset", 0) => format!("ZREMRANGEBYRANK {key} 0 {}", count - 1),
        ("zset", _) => format!("ZPOPMIN {key} {count}"),
        ("hash", _) => format!("HDEL {key} f g x0 x1 x2"),
        ("stream", _) => format!("XTRIM {key} MAXLEN {}", rng.roll(2)),
        _ => format!("GETDEL {key}"),
    }
}
