//! Digests of values, which do not depend on encodings or on the order of members.

use crate::rdb::value::Value;
use bytes::Bytes;
use flotilla_client::blocking::{Connection, Result, is_transient, shown};
use flotilla_client::resp::{items, text};
use flotilla_eval::{RdbGroup, RdbItem, RdbStreamEnd};
use flotilla_protocol::resp::Reply;
use std::hash::{DefaultHasher, Hash, Hasher};

/// The elements asked for at once. The number halves while the reply would be too large.
const PAGE_ELEMENTS: usize = 1024;

pub(crate) fn hash_of(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

/// The sum of the hashes of a value's items.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Digest {
    /// Hash fields that expire by this time are left out, since one side may have dropped them.
    horizon_ms: u64,
    sum: u64,
    items: u64,
}

impl Digest {
    /// The digest of a missing key.
    pub(crate) fn new(horizon_ms: u64) -> Digest {
        Digest { horizon_ms, sum: 0, items: 0 }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.items == 0
    }

    pub(crate) fn of(key: &[u8], value: &Value, horizon_ms: u64) -> Result<Digest> {
        let mut digest = Digest::new(horizon_ms);
        value.walk(key, |item| {
            digest.add(item);
            Ok(())
        })?;
        Ok(digest)
    }

    fn add(&mut self, item: RdbItem) {
        let kind = std::mem::discriminant(&item);
        let hash = match item {
            RdbItem::String(bytes) | RdbItem::Member(bytes) => hash_of((kind, bytes)),
            RdbItem::ListElement(bytes) => hash_of((kind, self.items, bytes)),
            // Adding zero turns a negative zero into the positive one that the target stores.
            RdbItem::Scored(name, score) => hash_of((kind, name, (score + 0.0).to_bits())),
            RdbItem::Field(_, _, Some(ms)) if ms <= self.horizon_ms => return,
            RdbItem::Field(name, value, expires_ms) => hash_of((kind, name, value, expires_ms)),
            RdbItem::Entry(id, words) => hash_of((kind, id, words)),
            // Redis does not replicate every change of idle times, delivery counts and consumers
            // without pending entries, so they are not compared.
            RdbItem::StreamEnd(mut end) => {
                end.groups_payload.clear();
                end.groups.sort_by(|one, other| one.name.cmp(&other.name));
                hash_of((kind, end))
            }
        };
        self.sum = self.sum.wrapping_add(hash);
        self.items += 1;
    }

    /// Reads a key of the target page by page, because DUMP refuses large ones.
    pub(crate) fn read(target: &mut Connection, key: &[u8], horizon_ms: u64) -> Result<Digest> {
        let mut digest = Digest::new(horizon_ms);
        read_in_pages(target, key, &mut |item| digest.add(item))?;
        Ok(digest)
    }
}

/// Passes on the items of a key in Flotilla.
pub(crate) fn read_in_pages(
    target: &mut Connection,
    key: &[u8],
    each: &mut dyn FnMut(RdbItem),
) -> Result<()> {
    let ty = text(&target.call(&[b"TYPE", key])?);
    let mut pages = Pages { target, key, size: PAGE_ELEMENTS, each };
    match &ty[..] {
        b"none" => {}
        b"string" => pages.string()?,
        b"list" => pages.list()?,
        b"set" => pages.scan(b"SSCAN")?,
        b"zset" => pages.scan(b"ZSCAN")?,
        b"hash" => pages.scan(b"HSCAN")?,
        b"stream" => pages.stream()?,
        _ => return Err(pages.target.unexpected("TYPE")),
    }
    Ok(())
}

struct Pages<'a> {
    target: &'a mut Connection,
    key: &'a [u8],
    size: usize,
    each: &'a mut dyn FnMut(RdbItem),
}

/// The value of a name in a flat array of names and values.
fn field<'r>(pairs: &'r Reply, name: &str) -> &'r Reply {
    let found = items(pairs).as_chunks().0.iter().find(|[key, _]| text(key) == name);
    found.map_or(&Reply::Null, |[_, value]| value)
}

impl Pages<'_> {
    /// Sends `first` and one more argument, which `last` makes from the page size.
    fn page(&mut self, first: &[&[u8]], last: impl Fn(usize) -> usize) -> Result<Reply> {
        loop {
            let last = last(self.size).to_string();
            match self.target.ask(&[first, &[last.as_bytes()]].concat())? {
                Reply::Error(line) if self.size > 1 && !is_transient(&line) => self.size /= 2,
                reply => {
                    return self.target.check(reply, || format!("key \"{}\"", shown(self.key)));
                }
            }
        }
    }

    fn string(&mut self) -> Result<()> {
        if let Reply::Bulk(value) = self.target.call(&[b"GET", self.key])? {
            (self.each)(RdbItem::String(value));
        }
        Ok(())
    }

    fn list(&mut self) -> Result<()> {
        let mut start = 0;
        loop {
            let first = start.to_string();
            let page =
                self.page(&[b"LRANGE", self.key, first.as_bytes()], |size| start + size - 1)?;
            items(&page).iter().for_each(|item| (self.each)(RdbItem::ListElement(text(item))));
            start += items(&page).len();
            if items(&page).len() < self.size {
                return Ok(());
            }
        }
    }

    /// The target returns each element once, unless the key changes meanwhile.
    fn scan(&mut self, command: &[u8]) -> Result<()> {
        let mut cursor = Some(Bytes::from_static(b"0"));
        while let Some(at) = cursor {
            let page = self.page(&[command, self.key, &at, b"COUNT"], |size| size)?;
            let words;
            (cursor, words) = self.target.page(&page)?;
            match command {
                b"SSCAN" => words.into_iter().for_each(|one| (self.each)(RdbItem::Member(one))),
                b"HSCAN" => self.fields(&words)?,
                _ => {
                    for [member, score] in words.as_chunks().0 {
                        let score = String::from_utf8_lossy(score).parse();
                        let score = score.map_err(|_| self.target.unexpected("ZSCAN"))?;
                        (self.each)(RdbItem::Scored(member.clone(), score));
                    }
                }
            }
        }
        Ok(())
    }

    fn fields(&mut self, words: &[Bytes]) -> Result<()> {
        if words.is_empty() {
            return Ok(());
        }
        let count = (words.len() / 2).to_string();
        let mut args = vec![&b"HPEXPIRETIME"[..], self.key, b"FIELDS", count.as_bytes()];
        args.extend(words.iter().step_by(2).map(|name| &name[..]));
        let expiries = self.target.call(&args)?;
        for (pair, expiry) in words.as_chunks::<2>().0.iter().zip(items(&expiries)) {
            let expires_ms = match expiry {
                Reply::Int(-1) => None,
                // -2 is a field that has just expired.
                Reply::Int(ms) => Some(u64::try_from(*ms).unwrap_or(0)),
                _ => return Err(self.target.unexpected("HPEXPIRETIME")),
            };
            (self.each)(RdbItem::Field(pair[0].clone(), pair[1].clone(), expires_ms));
        }
        Ok(())
    }

    fn id(&self, reply: &Reply) -> Result<(u64, u64)> {
        let id = text(reply);
        let parse = |(ms, seq): (&str, &str)| Some((ms.parse().ok()?, seq.parse().ok()?));
        let id = std::str::from_utf8(&id).ok().and_then(|id| id.split_once('-')).and_then(parse);
        id.ok_or_else(|| self.target.unexpected("a stream command"))
    }

    /// Pages through XRANGE or XPENDING, whose rows both start with an ID.
    fn rows(
        &mut self,
        (before, after): (&[&[u8]], &[&[u8]]),
        mut each: impl FnMut(&mut Self, (u64, u64), &Reply),
    ) -> Result<()> {
        let mut start = "-".to_owned();
        loop {
            let page =
                self.page(&[before, &[start.as_bytes(), b"+"], after].concat(), |size| size)?;
            for row in items(&page) {
                let [id, second, ..] = items(row) else {
                    return Err(self.target.unexpected("a stream command"));
                };
                let (ms, seq) = self.id(id)?;
                each(self, (ms, seq), second);
                start = format!("({ms}-{seq}");
            }
            if items(&page).len() < self.size {
                return Ok(());
            }
        }
    }

    fn stream(&mut self) -> Result<()> {
        let key = self.key;
        self.rows((&[b"XRANGE", key], &[b"COUNT"]), |pages, id, words| {
            (pages.each)(RdbItem::Entry(id, items(words).iter().map(text).collect()));
        })?;
        let mut groups = Vec::new();
        for group in items(&self.target.call(&[b"XINFO", b"GROUPS", key])?) {
            let (name, mut pending) = (text(field(group, "name")), Vec::new());
            self.rows((&[b"XPENDING", key, &name], &[]), |_, id, consumer| {
                pending.push((id, text(consumer)));
            })?;
            let last_delivered = self.id(field(group, "last-delivered-id"))?;
            groups.push(RdbGroup { name, last_delivered, pending });
        }
        let info = self.target.call(&[b"XINFO", b"STREAM", key])?;
        let Reply::Int(entries_added) = *field(&info, "entries-added") else {
            return Err(self.target.unexpected("XINFO"));
        };
        let end = RdbStreamEnd {
            last_id: self.id(field(&info, "last-generated-id"))?,
            max_deleted_id: self.id(field(&info, "max-deleted-entry-id"))?,
            entries_added,
            groups,
            groups_payload: Bytes::new(),
        };
        (self.each)(RdbItem::StreamEnd(Box::new(end)));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn digest(items: &[RdbItem]) -> Digest {
        let mut digest = Digest::new(100);
        items.iter().cloned().for_each(|item| digest.add(item));
        digest
    }

    #[test]
    fn order_matters_only_in_lists_and_types_differ() {
        let (a, b) = (|| Bytes::from("a"), || Bytes::from("b"));
        let (member, element) = (RdbItem::Member, RdbItem::ListElement);
        assert_eq!(digest(&[member(a()), member(b())]), digest(&[member(b()), member(a())]));
        assert_ne!(digest(&[element(a()), element(b())]), digest(&[element(b()), element(a())]));
        assert_ne!(digest(&[member(a())]), digest(&[RdbItem::String(a())]));
        let field = |expires_ms| digest(&[RdbItem::Field(a(), b(), expires_ms)]);
        assert!(field(Some(100)).is_empty());
        assert_ne!(field(Some(101)), field(Some(102)));
        assert_ne!(field(Some(101)), field(None));
    }
}
