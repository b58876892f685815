//! A page of FLOTILLA RANGE: its reply, and the merge of several groups' pages.

use bytes::Bytes;
use flotilla_protocol::resp::Reply;

/// The bytes of a page's keys and values, unless its first key alone has more.
pub(super) const PAGE_BYTES_MAX: usize = 8 << 20;

/// All wanted keys from the start of a range up to [`RangePage::next`].
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RangePage {
    /// The keys in order. Each has its value if that was asked for and the key is a string.
    pub items: Vec<(Bytes, Option<Bytes>)>,
    /// The key after which the next page starts; `None` on the last page. It need not exist.
    pub next: Option<Bytes>,
}

pub(super) fn item_bytes((name, value): &(Bytes, Option<Bytes>)) -> usize {
    name.len() + value.as_ref().map_or(0, Bytes::len)
}

impl RangePage {
    pub(super) fn into_reply(self, with_values: bool) -> Reply {
        let items = self.items.into_iter();
        let pair = |(name, value)| (Reply::Bulk(name), Reply::bulk_or_null(value));
        let items = match with_values {
            true => Reply::Pairs(items.map(pair).collect()),
            false => Reply::Array(items.map(|(name, _)| Reply::Bulk(name)).collect()),
        };
        Reply::Array(vec![Reply::bulk_or_null(self.next), items])
    }

    /// Reads a group's reply to a request with values. An error reply is passed on.
    pub fn from_reply(reply: Reply) -> Result<RangePage, Reply> {
        let malformed = || Reply::error("ERR the group's reply to FLOTILLA RANGE is malformed");
        let bulk = |reply: Reply| if let Reply::Bulk(bytes) = reply { Some(bytes) } else { None };
        let parts = match reply {
            Reply::Array(parts) => parts,
            Reply::Error(_) => return Err(reply),
            _ => return Err(malformed()),
        };
        let Ok([next, Reply::Pairs(pairs)]) = <[Reply; 2]>::try_from(parts) else {
            return Err(malformed());
        };
        let items = pairs.into_iter().map(|(name, value)| Some((bulk(name)?, bulk(value))));
        let items = items.collect::<Option<_>>().ok_or_else(malformed)?;
        Ok(RangePage { items, next: bulk(next) })
    }

    /// Adds another group's ascending page of the same range, and keeps at most `count` keys.
    pub fn merge(&mut self, other: RangePage, count: usize) {
        // Beyond the earlier of the two ends, one group's keys are unknown.
        self.next = self.next.take().into_iter().chain(other.next).min();
        self.items.extend(other.items);
        self.items.retain(|(name, _)| self.next.as_ref().is_none_or(|next| name <= next));
        self.items.sort_by(|(a, _), (b, _)| a.cmp(b));
        let mut bytes = 0;
        let fitting = self.items.iter().take(count).take_while(|item| {
            bytes += item_bytes(item);
            bytes <= PAGE_BYTES_MAX
        });
        let keep = fitting.count().max(1);
        if keep < self.items.len() {
            self.items.truncate(keep);
            self.next = self.items.last().map(|(name, _)| name.clone());
        }
    }
}
