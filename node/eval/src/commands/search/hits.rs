//! Keeps the first matches of a search in the order of its reply.
//!
//! The order is by sort term, with hashes that have none last, and then by key. It does not depend
//! on how a cluster is partitioned.

use super::options::Search;
use bytes::Bytes;
use flotilla_protocol::resp::{COMMAND_REPLY_BYTES_MAX, Reply};
use std::cmp::Ordering;

/// Hits beyond twice the wanted number from which the surplus is dropped.
const SLACK: usize = 64;

/// A hash that matches.
#[derive(Debug)]
pub(super) struct Hit {
    pub(super) key: Bytes,
    pub(super) sort_term: Option<Bytes>,
    /// Its fields, or null.
    pub(super) content: Reply,
}

impl Hit {
    /// A hit whose fields are not loaded.
    pub(super) fn new(key: Bytes, sort_term: Option<Bytes>) -> Hit {
        Hit { key, sort_term, content: Reply::Null }
    }

    fn bytes(&self) -> usize {
        let sort_term = self.sort_term.as_ref().map_or(0, Bytes::len);
        size_of::<Hit>() + self.key.len() + sort_term + self.content.size()
    }

    /// The form in a group's answer.
    pub(super) fn into_reply(self) -> Reply {
        Reply::Array(vec![Reply::Bulk(self.key), Reply::bulk_or_null(self.sort_term), self.content])
    }

    /// Reads what [`Hit::into_reply`] made.
    pub(super) fn from_reply(reply: Reply) -> Option<Hit> {
        let Reply::Array(parts) = reply else { return None };
        match <[Reply; 3]>::try_from(parts).ok()? {
            [Reply::Bulk(key), Reply::Null, content] => Some(Hit { key, sort_term: None, content }),
            [Reply::Bulk(key), Reply::Bulk(term), content] => {
                Some(Hit { key, sort_term: Some(term), content })
            }
            _ => None,
        }
    }
}

#[derive(Debug)]
pub(super) struct Hits {
    hits: Vec<Hit>,
    bytes: usize,
    wanted: usize,
    descending: bool,
}

impl Hits {
    pub(super) fn new(search: &Search) -> Hits {
        Hits { hits: Vec::new(), bytes: 0, wanted: search.wanted(), descending: search.descending }
    }

    /// Adds a hit. The error is the reply if the wanted ones are too large.
    pub(super) fn add(&mut self, hit: Hit) -> Result<(), Reply> {
        self.bytes += hit.bytes();
        self.hits.push(hit);
        if self.hits.len() >= 2 * self.wanted + SLACK || self.bytes > 2 * COMMAND_REPLY_BYTES_MAX {
            self.trim();
            if self.bytes > COMMAND_REPLY_BYTES_MAX {
                return Err(Reply::too_large());
            }
        }
        Ok(())
    }

    /// The wanted hits, in order.
    pub(super) fn finish(mut self) -> Vec<Hit> {
        self.trim();
        self.hits
    }

    fn trim(&mut self) {
        let descending = self.descending;
        self.hits.sort_by(|one, other| {
            let by_term = match (&one.sort_term, &other.sort_term) {
                (Some(one), Some(other)) if descending => other.cmp(one),
                (Some(one), Some(other)) => one.cmp(other),
                (Some(_), None) => Ordering::Less,
                (None, Some(_)) => Ordering::Greater,
                (None, None) => Ordering::Equal,
            };
            by_term.then_with(|| one.key.cmp(&other.key))
        });
        self.hits.truncate(self.wanted);
        self.bytes = self.hits.iter().map(Hit::bytes).sum();
    }
}
