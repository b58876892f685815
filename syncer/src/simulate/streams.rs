//! Streams in the simulator: random commands, their expected results, and checks of the committed
//! entries that do not rely on the merge rules.

use super::commands::Seen;
use super::group::MemoryRows;
use super::oracle::dump;
use super::rng::SimRng;
use super::world::{Broken, Step, World};
use bytes::Bytes;
use flotilla_model::{Effect, Type, decode_element, decode_head, keys};
use flotilla_topology::slot::Slot;
use flotilla_topology::stamp::Stamp;
use std::collections::BTreeMap;

/// The first byte of an entry's element name.
const ENTRY: u8 = 6;
/// How the value of an entry with a generated ID starts: its field is `g`.
const GENERATED: &[u8] = b"\x06\x01g";

/// Whether the history of this seed uses streams: one in seven does.
pub fn is_used_by(seed: u64) -> bool {
    seed % 7 == 4
}

/// A random command on `key`. Explicit IDs are few and near the present, so they meet each other
/// and generated ones. IDs in the future make all clusters generate within one millisecond.
pub fn command(rng: &mut SimRng, key: &str, now_ms: u64) -> String {
    let value = rng.roll(40);
    let recent = |rng: &mut SimRng| format!("{}-{}", now_ms - rng.roll(6) as u64, rng.roll(4));
    match rng.roll(16) {
        0..=3 => format!("XADD {key} * g {value}"),
        4..=6 => format!("XADD {key} MAXLEN {} * g {value}", rng.roll(4)),
        7 | 8 => format!("XADD {key} {} x {value}", recent(rng)),
        9 => format!("XADD {key} {}-1 x {value}", now_ms / 8 * 8 + 16),
        10..=12 => format!("XDEL {key} {} {} {}", recent(rng), recent(rng), recent(rng)),
        13 => format!("XTRIM {key} MAXLEN {}", rng.roll(3)),
        14 => format!("XTRIM {key} MINID {}", recent(rng)),
        _ => format!("XSETID {key} {}", recent(rng)),
    }
}

/// The last ID and the highest deleted ID of a stream.
pub fn inspect(ask: &mut dyn FnMut(&str) -> String, key: &str) -> String {
    let info = ask(&format!("XINFO STREAM {key}"));
    let after = |field| info.split(' ').skip_while(|word| *word != field).nth(1).unwrap_or("none");
    format!("{} {}", after("last-generated-id"), after("max-deleted-entry-id"))
}

/// The commands that build a stream as it was seen.
pub fn rebuild(key: &str, seen: &Seen) -> Vec<String> {
    let words: Vec<&str> = seen[1].split_whitespace().collect();
    let (last, deleted) = seen[3].split_once(' ').expect("a stream shows two IDs");
    let mut lines = vec![format!("XADD {key} MAXLEN 0 0-1 x x"), format!("XSETID {key} 0-0")];
    lines.extend(words.chunks(3).map(|entry| format!("XADD {key} {}", entry.join(" "))));
    lines.push(format!("XSETID {key} {}-0 MAXDELETEDID {deleted}", u64::MAX));
    lines.push(format!("XSETID {key} {last}"));
    lines
}

/// What a command should leave of a key, given what `unsynced` commands leave. A synced stream
/// differs in its IDs only, which the reference model checks: a generated one ends in the cluster's
/// id, and the last one is the highest of any cluster.
pub fn expected(line: &str, after: &Seen, unsynced: impl FnOnce(&str) -> Seen) -> Seen {
    if !line.starts_with('X') || after[0] != "stream" {
        return unsynced(line);
    }
    let (last, _) = after[3].split_once(' ').expect("a stream shows two IDs");
    let mut want = unsynced(&line.replace('*', last));
    if want[0] == "stream" && !line.starts_with("XADD") {
        let (_, deleted) = want[3].split_once(' ').expect("a stream shows two IDs");
        want[3] = format!("{last} {deleted}");
    }
    want
}

/// A committed write to one entry: its timestamp, and its value unless it is a removal.
type Write = (Stamp, Option<Bytes>);

/// What was committed to one key.
#[derive(Default)]
struct Writes {
    entries: BTreeMap<Bytes, Vec<Write>>,
    /// The latest delete or overwrite of the key.
    deleted: Stamp,
    /// The latest write of another type.
    retyped: Stamp,
    /// The latest expiry time that was ever set.
    expires_ms: u64,
}

impl Writes {
    /// Whether anything but a write to the entry itself could have removed it.
    fn may_hide(&self, stamp: Stamp) -> bool {
        stamp <= self.deleted.max(self.retyped) || stamp.hlc.ms() < self.expires_ms
    }
}

/// The committed writes of all clusters, by key.
#[derive(Default)]
pub struct Committed(BTreeMap<Bytes, Writes>);

impl Committed {
    pub fn note(&mut self, effect: &Effect) {
        let writes = self.0.entry(effect.key().clone()).or_default();
        match effect {
            Effect::Head { head, .. } => {
                let other = head.claim.filter(|claim| claim.ty != Type::Stream);
                writes.retyped = writes.retyped.max(other.map_or(Stamp::ZERO, |claim| claim.stamp));
                writes.deleted = writes.deleted.max(head.floor.stamp);
                writes.expires_ms =
                    writes.expires_ms.max(head.expiry.map_or(0, |expiry| expiry.at));
            }
            Effect::Element { ty: Type::Stream, name, element, .. } if name[0] == ENTRY => {
                let write = element.register.iter().map(|it| (it.stamp, it.value.clone()));
                writes.entries.entry(name.clone()).or_default().extend(write);
            }
            Effect::Element { .. } => {}
        }
    }
}

/// The timestamp of an entry, if it is visible.
fn shown(rows: &MemoryRows, key: &[u8], name: &[u8], now_ms: u64) -> Option<Stamp> {
    const READABLE: &str = "rows of the simulation are readable";
    let slot = Slot::of(key);
    let head = decode_head(rows.get(&keys::head(slot, key))?).expect(READABLE);
    let element = rows.get(&keys::element(slot, key, Type::Stream, name))?;
    let stamp = decode_element(element).expect(READABLE).visible_stamp(head.floor_at(now_ms));
    stamp.filter(|_| head.ty() == Some(Type::Stream))
}

impl World {
    /// Once everything has arrived: no two clusters generated the same ID, every entry that nothing
    /// removed is visible everywhere, and no entry that was removed is.
    pub fn check_streams(&self) -> Step {
        for (key, writes) in &self.oracle.streams.0 {
            for (name, all) in &writes.entries {
                let is_generated = |write: &&Write| {
                    write.1.as_ref().is_some_and(|value| value.starts_with(GENERATED))
                };
                let mut clusters = all.iter().filter(is_generated).map(|(stamp, _)| stamp.cluster);
                if clusters.next().is_some_and(|first| clusters.any(|other| other != first)) {
                    let what = format!("two clusters generated {name:?} in {key:?}: {all:?}");
                    return Err(Broken { invariant: "id_collision", what });
                }
                (0..self.clusters.len())
                    .try_for_each(|at| self.check_entry(at, key, name, writes))?;
            }
        }
        Ok(())
    }

    fn check_entry(&self, cluster: usize, key: &Bytes, name: &Bytes, writes: &Writes) -> Step {
        let (slot, all) = (Slot::of(key), &writes.entries[name]);
        let Some((last, value)) = all.iter().max() else { return Ok(()) };
        let rows = &self.clusters[cluster][self.group_of(cluster, slot)].state.rows;
        let invariant = match shown(rows, key, name, self.now_ms) {
            None if value.is_some() && !writes.may_hide(*last) => "entry_lost",
            // A fenced cluster's unseen write can outlive a removal that was collected meanwhile.
            Some(stamp)
                if stamp < writes.deleted.max(*last)
                    && !self.mesh.may_outlive_deletes(slot, stamp) =>
            {
                "entry_back"
            }
            _ => return Ok(()),
        };
        let what = format!("cluster {cluster}, {name:?} of {key:?} after {all:?}:\n{}", dump(rows));
        Err(Broken { invariant, what })
    }
}
