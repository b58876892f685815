//! Writes a collection that is too large for one transaction as one large write of the home: its
//! parts are staged, and one command commits them unless the key has changed since it was read.
//!
//! A change of only a field's expiry is missed while a large replacement of its hash is being sent.

use super::key::{Contents, Item};
use bytes::Bytes;
use flotilla_eval::{RdbItem, RdbUpload, UploadCommit, UploadFailure, UploadTarget};
use flotilla_model::Type;
use flotilla_topology::stamp::Hlc;

/// The new value of a key.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Replacement {
    pub(super) contents: Contents,
    /// The time of the last write to the home's key, and the number of its elements.
    pub(super) seen: (Hlc, usize),
}

impl Replacement {
    /// Sends all parts but the last, which changes no key.
    pub(super) fn stage<T: UploadTarget>(
        &self,
        key: &Bytes,
        home: &mut T,
    ) -> Result<Result<UploadCommit, UploadFailure>, T::Error> {
        let Contents { ty, items, expires_ms } = &self.contents;
        let mut upload = RdbUpload::new(key, *expires_ms);
        for (name, item) in items {
            match rdb_item(*ty, name, item) {
                Some(item) => upload.add(item, home)?,
                None => return Ok(Err(UploadFailure::Unsupported)),
            }
        }
        Ok(upload.finish(Some(self.seen)))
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
