//! The reference semantics of stream commands, with an encoding of the elements of its own.
//!
//! An entry is an element named by its ID. Each cluster has one more element, its metadata, which
//! holds the last ID that it added, the highest ID that it deleted, and how many entries it added.

use super::local::{Answer, Evaluation, Writer, error, reply_only};
use super::plain::{Kind, Seen, Text, integer};
use std::collections::BTreeMap;

const META: u8 = 1;
const ENTRY: u8 = 6;

/// Milliseconds and a sequence number.
type Id = (u64, u64);

fn parse(word: &[u8]) -> Id {
    let word = String::from_utf8_lossy(word);
    let (ms, seq) = word.split_once('-').expect("the simulator gives whole IDs");
    (ms.parse().expect("a number"), seq.parse().expect("a number"))
}

fn text((ms, seq): Id) -> String {
    format!("{ms}-{seq}")
}

fn name((ms, seq): Id) -> Text {
    [&[ENTRY][..], &ms.to_be_bytes(), &seq.to_be_bytes()].concat()
}

#[derive(Debug, Clone, Copy, Default)]
struct ClusterMeta {
    last: Id,
    deleted: Id,
    /// Never negative here, since the simulator does not use ENTRIESADDED.
    added: u64,
}

impl ClusterMeta {
    /// Five varints, of which the last is signed.
    fn encode(self) -> Text {
        let mut out = vec![META];
        for mut number in [self.last.0, self.last.1, self.deleted.0, self.deleted.1, 2 * self.added]
        {
            while number >= 128 {
                out.push(number as u8 | 128);
                number /= 128;
            }
            out.push(number as u8);
        }
        out
    }

    fn decode(value: &[u8]) -> ClusterMeta {
        let number =
            |bytes: &[u8]| bytes.iter().rev().fold(0, |n, byte| n * 128 + u64::from(byte % 128));
        let all: Vec<u64> = value[1..].split_inclusive(|byte| *byte < 128).map(number).collect();
        ClusterMeta { last: (all[0], all[1]), deleted: (all[2], all[3]), added: all[4] / 2 }
    }
}

/// A visible stream.
struct Stream {
    entries: BTreeMap<Id, Text>,
    metas: BTreeMap<Text, ClusterMeta>,
}

impl Stream {
    fn of(seen: &Seen) -> Stream {
        let of_kind = |kind| seen.values.iter().filter(move |(name, _)| name[0] == kind);
        let number = |bytes: &[u8]| u64::from_be_bytes(bytes.try_into().expect("eight bytes"));
        let id = |name: &Text| (number(&name[1..9]), number(&name[9..]));
        Stream {
            entries: of_kind(ENTRY).map(|(name, value)| (id(name), value.clone())).collect(),
            metas: of_kind(META)
                .map(|(name, value)| (name.clone(), ClusterMeta::decode(value)))
                .collect(),
        }
    }

    fn last(&self) -> Id {
        let marked = self.metas.values().map(|meta| meta.last);
        marked.chain(self.entries.keys().copied()).max().unwrap_or_default()
    }

    fn deleted(&self) -> Id {
        self.metas.values().map(|meta| meta.deleted).max().unwrap_or_default()
    }
}

/// What commands show of a stream: its entries, its length and its two IDs.
pub fn lines(seen: &Seen) -> Vec<String> {
    let stream = Stream::of(seen);
    // A value is its kind, then a field of one byte and the field's value, each after its length.
    let entry = |(id, value): (&Id, &Text)| {
        format!("{} {} {}", text(*id), char::from(value[2]), String::from_utf8_lossy(&value[4..]))
    };
    let entries: Vec<String> = stream.entries.iter().map(entry).collect();
    let ids = format!("{} {}", text(stream.last()), text(stream.deleted()));
    vec!["stream".to_owned(), entries.join(" "), entries.len().to_string(), ids]
}

/// One command on a stream.
struct Edit<'a> {
    w: Writer<'a>,
    stream: Stream,
    own_name: Text,
    own: ClusterMeta,
}

/// Executes a stream command. `words` follow the key.
pub fn execute(w: Writer<'_>, command: &str, words: &[&[u8]]) -> Evaluation {
    if w.is_other_than(Kind::Stream) {
        return error("WRONGTYPE");
    }
    let (stream, (cluster, incarnation)) = (Stream::of(&w.seen), w.place.counter);
    let own_name = [&[META, cluster][..], &incarnation.to_be_bytes()].concat();
    let own = stream.metas.get(&own_name).copied().unwrap_or_default();
    let edit = Edit { w, stream, own_name, own };
    let count = |word| integer(word).expect("a number") as usize;
    match (command, words) {
        ("XADD", [id, field, value]) => edit.add(id, [field, value], usize::MAX),
        ("XADD", [b"MAXLEN", kept, id, field, value]) => edit.add(id, [field, value], count(kept)),
        ("XTRIM", [b"MAXLEN", kept]) => edit.trim(count(kept)),
        ("XTRIM", [b"MINID", id]) => {
            let kept = edit.stream.entries.range(parse(id)..).count();
            edit.trim(kept)
        }
        ("XDEL", ids) => edit.delete(ids),
        ("XSETID", [id]) => edit.set_id(parse(id)),
        _ => reply_only(Answer::NoRule),
    }
}

impl Edit<'_> {
    fn write_meta(&mut self, meta: ClusterMeta) {
        let creates = !self.w.exists();
        self.w.claim(Kind::Stream, creates);
        self.w.register(Kind::Stream, &self.own_name, Some(meta.encode()));
    }

    /// Removes all but the newest entries, and returns how many it removed.
    fn keep(&mut self, kept: usize) -> usize {
        let old = self.stream.entries.keys().rev().skip(kept);
        old.map(|id| self.w.register(Kind::Stream, &name(*id), None)).count()
    }

    fn add(mut self, id: &[u8], [field, value]: [&[u8]; 2], kept: usize) -> Evaluation {
        let last = self.stream.last();
        let id = if id == b"*" {
            let (ms, cluster) = (last.0.max(self.w.place.now), u64::from(self.w.place.counter.0));
            let mut own = (cluster..).step_by(256).map(|seq| (ms, seq));
            own.find(|id| *id > last).expect("there are enough sequence numbers")
        } else {
            parse(id)
        };
        if id <= last {
            return error("ERR");
        }
        self.write_meta(ClusterMeta { last: id, added: self.own.added + 1, ..self.own });
        let entry = [&[ENTRY, field.len() as u8], field, &[value.len() as u8], value].concat();
        self.w.register(Kind::Stream, &name(id), Some(entry.clone()));
        self.stream.entries.insert(id, entry);
        self.keep(kept);
        self.w.done(Answer::Bulk(text(id).into_bytes()))
    }

    fn trim(mut self, kept: usize) -> Evaluation {
        let removed = self.keep(kept);
        self.w.done(Answer::Int(removed as i64))
    }

    fn delete(mut self, ids: &[&[u8]]) -> Evaluation {
        let mut removed: Vec<Id> = ids.iter().map(|id| parse(id)).collect();
        removed.retain(|id| self.stream.entries.remove(id).is_some());
        removed.iter().for_each(|id| self.w.register(Kind::Stream, &name(*id), None));
        if let Some(&deleted) = removed.iter().max().filter(|id| **id > self.stream.deleted()) {
            self.write_meta(ClusterMeta { deleted, ..self.own });
        }
        self.w.done(Answer::Int(removed.len() as i64))
    }

    fn set_id(mut self, last: Id) -> Evaluation {
        let deleted = self.stream.deleted();
        self.stream.metas.remove(&self.own_name);
        if !self.w.exists() || last < self.stream.last() {
            return error("ERR");
        }
        self.write_meta(ClusterMeta { last, deleted, ..self.own });
        self.w.done(Answer::Ok)
    }
}
