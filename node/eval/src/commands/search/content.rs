//! Loads the fields of the hashes in a search's page.
//!
//! A scan of a hash's rows seeks in every level of RocksDB, while Bloom filters take a point read
//! straight to its block. The hashes of an index tend to have the same fields, so a small one is
//! first read by the names of the one before it. Its field count shows whether that found them all.

use super::options::Content;
use crate::commands::shared::args::Stop;
use crate::commands::shared::collection::Budget;
use crate::txn::{Key, Txn};
use bytes::Bytes;
use flotilla_model::index::Definition;
use flotilla_protocol::resp::Reply;
use std::collections::BTreeSet;

/// With more fields, one scan is cheaper than their point reads.
const GUESSED_FIELDS_MAX: usize = 12;
/// Wrong guesses after which a page is only scanned.
const WRONG_GUESSES_MAX: usize = 3;

type Fields = Vec<(Reply, Reply)>;

/// Loads the hashes of one page, within the size of a reply.
pub(super) struct Loader<'a> {
    txn: &'a Txn<'a>,
    definition: &'a Definition,
    wanted: &'a Content,
    budget: Budget,
    /// The field names that the next hash is expected to have.
    guess: BTreeSet<Bytes>,
    wrong_guesses: usize,
}

impl<'a> Loader<'a> {
    pub(super) fn new(txn: &'a Txn<'a>, definition: &'a Definition, wanted: &'a Content) -> Self {
        let guess = definition.attributes.iter().map(|it| it.field.clone()).collect();
        Loader { txn, definition, wanted, budget: Budget::reply(), guess, wrong_guesses: 0 }
    }

    /// The wanted fields of a visible hash, or null if none are wanted.
    pub(super) fn load(&mut self, name: &Bytes) -> Result<Reply, Stop> {
        let fields = match self.wanted {
            Content::Nothing => return Ok(Reply::Null),
            Content::All => self.all(&self.txn.load(name)?)?,
            Content::Fields(names) => self.named(&self.txn.load(name)?, names)?,
        };
        Ok(Reply::Map(fields))
    }

    fn charge(&mut self, name: Bytes, value: Bytes) -> Result<(Reply, Reply), Stop> {
        self.budget.take(name.len())?;
        self.budget.take(value.len())?;
        Ok((Reply::Bulk(name), Reply::Bulk(value)))
    }

    fn named(&mut self, key: &Key, names: &[(Bytes, Bytes)]) -> Result<Fields, Stop> {
        let (attributes, mut fields) = (&self.definition.attributes, Vec::new());
        for (name, shown) in names {
            let field = attributes.iter().find(|it| it.name == *name).map_or(name, |it| &it.field);
            if let Some(value) = self.txn.field(key, field)? {
                fields.push(self.charge(shown.clone(), value)?);
            }
        }
        Ok(fields)
    }

    fn all(&mut self, key: &Key) -> Result<Fields, Stop> {
        if let Some(found) = self.guessed(key)? {
            return found.into_iter().map(|(name, value)| self.charge(name, value)).collect();
        }
        let (txn, mut fields) = (self.txn, Vec::new());
        self.guess.clear();
        for field in txn.fields(key) {
            let (name, value) = field?;
            if self.guess.len() <= GUESSED_FIELDS_MAX {
                self.guess.insert(name.clone());
            }
            fields.push(self.charge(name, value)?);
        }
        Ok(fields)
    }

    /// All fields of the hash, if they are exactly the expected ones.
    fn guessed(&mut self, key: &Key) -> Result<Option<Vec<(Bytes, Bytes)>>, Stop> {
        let count = key.head.known_count(self.txn.context.now_ms);
        let is_cheap =
            self.guess.len() <= GUESSED_FIELDS_MAX && self.wrong_guesses < WRONG_GUESSES_MAX;
        if !is_cheap || count != Some(self.guess.len() as u64) {
            return Ok(None);
        }
        let mut found = Vec::with_capacity(self.guess.len());
        for name in &self.guess {
            let Some(value) = self.txn.field(key, name)? else {
                self.wrong_guesses += 1;
                return Ok(None);
            };
            found.push((name.clone(), value));
        }
        Ok(Some(found))
    }
}
