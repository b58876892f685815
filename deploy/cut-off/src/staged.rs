//! Writes a collection that is too large for one transaction as one large write of the home: its
//! parts are staged, and one command commits them unless the key has changed since it was read.

use super::edits::{Command, word};
use super::key::{Contents, Item};
use bytes::Bytes;
use flotilla_eval::{RdbItem, RdbParts};
use flotilla_model::Type;
use flotilla_protocol::resp::Reply;
use flotilla_topology::stamp::Hlc;

/// The new value of a key.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Replacement {
    pub(super) contents: Contents,
    /// The time of the last write to the home's key, and the number of its elements.
    pub(super) seen: (Hlc, usize),
}

/// The outcome of staging, which changes no key.
#[derive(Debug)]
pub(super) enum Staging {
    /// This command commits the value. Its reply is null if it does not.
    Ready(Command),
    /// The home cannot take the value in this way.
    Unsupported,
    /// With the node's reply: an error, or null if it has lost the earlier parts.
    Failed(Reply),
}

impl Replacement {
    /// Sends all parts but the last through `call`.
    pub(super) fn stage(
        &self,
        key: &Bytes,
        mut call: impl FnMut(Command) -> anyhow::Result<Reply>,
    ) -> anyhow::Result<Staging> {
        let Contents { ty, items, expires_ms } = &self.contents;
        let restore = |payload: Bytes, step: &str, token: Bytes| {
            let start = [word("RESTORE"), key.clone(), word(expires_ms), payload];
            [start, [word("REPLACE"), word("ABSTTL"), word(step), token]].concat()
        };
        let (mut parts, mut token) = (RdbParts::new(key), Bytes::new());
        for (name, item) in items {
            let Some(item) = rdb_item(*ty, name, item) else { return Ok(Staging::Unsupported) };
            if parts.is_full_for(&item) {
                let Some(payload) = parts.take() else { return Ok(Staging::Unsupported) };
                token = match call(restore(payload, "STAGE", token))? {
                    Reply::Bulk(next) => next,
                    Reply::Error(line) if RdbParts::is_unsupported(&line) => {
                        return Ok(Staging::Unsupported);
                    }
                    reply => return Ok(Staging::Failed(reply)),
                };
            }
            parts.add(item);
        }
        let Some(payload) = parts.take() else { return Ok(Staging::Unsupported) };
        let mut commit = restore(payload, "COMMIT", token);
        commit.extend([word("UNCHANGED"), word(self.seen.0.0), word(self.seen.1)]);
        Ok(Staging::Ready(commit))
    }
}

fn rdb_item(ty: Option<Type>, name: &Bytes, item: &Item) -> Option<RdbItem> {
    let (value, expires_ms) = (item.value.first(), Some(item.expires_ms).filter(|ms| *ms != 0));
    Some(match ty? {
        Type::String => return None,
        Type::List => RdbItem::ListElement(value?.clone()),
        Type::Set => RdbItem::Member(name.clone()),
        Type::SortedSet => {
            RdbItem::Scored(name.clone(), str::from_utf8(value?).ok()?.parse().ok()?)
        }
        Type::Hash => RdbItem::Field(name.clone(), value?.clone(), expires_ms),
        Type::Stream => {
            let (ms, sequence) = str::from_utf8(name).ok()?.split_once('-')?;
            RdbItem::Entry((ms.parse().ok()?, sequence.parse().ok()?), item.value.clone())
        }
    })
}
