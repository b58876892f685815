//! Hash field expiry in the simulator: random commands, and a check of the local indexes.

use super::group::MemoryRows;
use super::oracle::dump;
use super::rng::SimRng;
use super::world::{Broken, Step, World};
use bytes::Bytes;
use flotilla_model::keys::fields::{self, FieldIndex};
use flotilla_model::keys::{self, RowKey};
use flotilla_model::{ExpiringFields, decode_element, decode_head};
use std::collections::{BTreeMap, BTreeSet};

/// Whether the history of this seed uses field expiry: two in seven do.
pub fn is_used_by(seed: u64) -> bool {
    matches!(seed % 7, 1 | 2)
}

/// A random command on `key`. Most expiries pass within the history, and some are in the past for
/// a leader whose clock is ahead.
pub fn command(rng: &mut SimRng, key: &str, now_ms: u64) -> String {
    let spread = rng.pick(&[4, 8, 8, 40]);
    let (ms, value) = (now_ms + 1 + rng.roll(spread) as u64, rng.roll(40));
    let (names, pairs) = match rng.pick(&["f", "f", "f", "g", "both"]) {
        "both" => ("2 f g".to_owned(), format!("2 f {value} g {value}")),
        field => (format!("1 {field}"), format!("1 {field} {value}")),
    };
    match rng.roll(12) {
        0..=2 => format!("HPEXPIREAT {key} {ms} FIELDS {names}"),
        3 => {
            let condition = rng.pick(&["NX", "XX", "GT", "LT"]);
            format!("HPEXPIREAT {key} {ms} {condition} FIELDS {names}")
        }
        4 => format!("HPERSIST {key} FIELDS {names}"),
        5..=7 => format!("HSETEX {key} PXAT {ms} FIELDS {pairs}"),
        8 => format!("HSETEX {key} {} PXAT {ms} FIELDS {pairs}", rng.pick(&["FNX", "FXX"])),
        9 => format!("HSETEX {key} KEEPTTL FIELDS {pairs}"),
        10 if rng.chance(70) => format!("HGETEX {key} PXAT {ms} FIELDS {names}"),
        10 => format!("HGETEX {key} PERSIST FIELDS {names}"),
        _ => format!("HGETDEL {key} FIELDS {names}"),
    }
}

/// The expiries of a hash with these names and values, as `name@time` words, if it has any.
pub fn inspect(ask: &mut dyn FnMut(&str) -> String, key: &str, pairs: &str) -> Option<String> {
    let names: Vec<&str> = pairs.split(' ').step_by(2).collect();
    let times = ask(&format!("HPEXPIRETIME {key} FIELDS {} {}", names.len(), names.join(" ")));
    let expiring = names.iter().zip(times.split(' ')).filter(|(_, ms)| *ms != "-1");
    let words: Vec<String> = expiring.map(|(name, ms)| format!("{name}@{ms}")).collect();
    (!words.is_empty()).then(|| words.join(" "))
}

/// Derives both indexes and each key's summary from the element rows, and compares.
fn indexes_match(rows: &MemoryRows) -> bool {
    const READABLE: &str = "rows of the simulation are readable";
    let mut wanted: BTreeSet<Bytes> = BTreeSet::new();
    let (mut stored, mut derived) = (BTreeMap::new(), BTreeMap::<_, ExpiringFields>::new());
    for (row, value) in rows {
        match keys::decode(row).expect(READABLE) {
            RowKey::Head { slot, key } => {
                let expiring = decode_head(value).expect(READABLE).expiring;
                stored.extend((expiring.count != 0).then_some(((slot, key), expiring)));
            }
            RowKey::Element { slot, key, name, .. } => {
                let ms = decode_element(value).expect(READABLE).expires_ms();
                if ms != 0 {
                    wanted.insert(FieldIndex::of(slot, &key).row(ms, &name));
                    let first = ExpiringFields { count: 0, earliest_ms: ms, locked: false };
                    let summary = derived.entry((slot, key)).or_insert(first);
                    summary.count += 1;
                    summary.earliest_ms = summary.earliest_ms.min(ms);
                }
            }
            _ => {}
        }
    }
    wanted.extend(derived.iter().map(|((slot, key), of)| fields::due(of.earliest_ms, *slot, key)));
    let found = rows.keys().filter(|row| matches!(row[0], keys::FIELD_EXPIRY | keys::FIELD_DUE));
    stored == derived && found.eq(&wanted)
}

impl World {
    /// In every group, the indexes of field expiry match the stored fields.
    pub fn check_field_indexes(&self) -> Step {
        let mut groups = self.clusters.iter().flatten();
        let Some(group) = groups.find(|group| !indexes_match(&group.state.rows)) else {
            return Ok(());
        };
        let what = format!("group {}:\n{}", group.context.group, dump(&group.state.rows));
        Err(Broken { invariant: "field_index", what })
    }
}
