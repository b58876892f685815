//! A few keys of each database, which `spot_check` looks for in the target.

use crate::rdb::value::Record;
use bytes::Bytes;
use flotilla_base::clock::wall_ms;
use percent_encoding::{NON_ALPHANUMERIC, percent_decode_str, percent_encode};
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The keys that are remembered of each database, and the longest name among them.
const SAMPLES_MAX: usize = 16;
const NAME_BYTES_MAX: usize = 256;
/// A key that expires sooner says nothing by its absence.
pub(crate) const LIFETIME_MIN_MS: u64 = 60_000;
/// The expiry of a key that has none.
pub(crate) const NEVER: u64 = u64::MAX;

/// Some keys of each source database: their percent-encoded names, and until when they last.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Samples(BTreeMap<u32, BTreeMap<String, u64>>);

impl Samples {
    pub(crate) fn insert(&mut self, db: u32, key: &[u8], lasts_until_ms: u64) {
        let keys = self.0.entry(db).or_default();
        if keys.len() < SAMPLES_MAX && key.len() <= NAME_BYTES_MAX {
            keys.insert(percent_encode(key, NON_ALPHANUMERIC).to_string(), lasts_until_ms);
        }
    }

    /// Keeps the first keys that last. They are copied first, so any later flush removes them all.
    pub(crate) fn add(&mut self, db: u32, records: &[Record]) {
        let soon_ms = wall_ms() + LIFETIME_MIN_MS;
        for record in records.iter().filter(|record| !record.shape.has_field_expiry) {
            let expires_ms = record.expires_ms.unwrap_or(NEVER);
            if expires_ms > soon_ms {
                self.insert(db, &record.key, expires_ms);
            }
        }
    }

    /// The keys of each database that are not about to expire.
    pub(crate) fn lasting(&self) -> impl Iterator<Item = (u32, Vec<Bytes>)> {
        let soon_ms = wall_ms() + LIFETIME_MIN_MS;
        self.0.iter().map(move |(db, keys)| {
            let lasting = keys.iter().filter(|(_, until_ms)| **until_ms > soon_ms);
            (
                *db,
                lasting.map(|(name, _)| Vec::from_iter(percent_decode_str(name)).into()).collect(),
            )
        })
    }
}
