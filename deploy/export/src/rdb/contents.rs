//! Turns copied rows into the contents of an RDB file. Blocks on the disk.

use crate::output::Activity;
use bytes::Bytes;
use flotilla_backup::contents::definitions;
use flotilla_backup::replay::Replay;
use flotilla_eval::load::Item;
use flotilla_eval::visible::{Key, Portable, Visible};
use flotilla_eval::{RdbElements, RdbWriter, StreamEncoding};
use flotilla_group::leader::library_code;
use flotilla_model::Type;
use flotilla_topology::ids::GroupId;
use serde::Serialize;
use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

const ENCODING_REMEDY: &str = ": pass --stream-encoding old for Redis 7.0, or --stream-encoding \
    new for Redis 8.8 and Valkey 9.1";

/// A database of the file.
pub(super) struct Database {
    pub(super) number: u8,
    /// Its groups in the order of their slots, with the times of their snapshots.
    pub(super) groups: Vec<(GroupId, u64)>,
}

/// What a file is made from.
pub(super) struct Contents {
    pub(super) rows: Replay,
    pub(super) databases: Vec<Database>,
    pub(super) drop_field_expiry: bool,
    pub(super) stream_encoding: Option<StreamEncoding>,
    pub(super) activity: Arc<Activity>,
}

/// What a file holds.
#[derive(Debug, Clone, Default, Serialize)]
pub struct Written {
    /// Its RDB version.
    pub rdb_version: u16,
    /// The number of keys in each database that has any.
    pub databases: BTreeMap<u8, u64>,
    /// The number of function libraries.
    pub libraries: usize,
    /// The number of index definitions, which the file cannot hold.
    pub indexes_left_out: usize,
}

impl Contents {
    pub(super) fn write(&self, file: &File) -> io::Result<Written> {
        let (mut out, mut written) =
            (RdbWriter::new(file, self.stream_encoding)?, Written::default());
        let mut libraries = Vec::new();
        for Database { number, groups } in &self.databases {
            let Some((first, _)) = groups.first() else { continue };
            let definitions = definitions(&self.rows.rows(*first))?;
            written.indexes_left_out += definitions.indexes.indexes.len();
            let codes: Result<_, _> = definitions.libraries.iter().map(library_code).collect();
            libraries.push((*number, codes.map_err(io::Error::other)?));
        }
        let libraries = shared_libraries(&libraries)?;
        out.libraries(libraries)?;
        for Database { number, groups } in &self.databases {
            out.select(*number)?;
            let keys = groups.iter().map(|group| self.write_group(&mut out, *group));
            written.databases.insert(*number, keys.sum::<io::Result<u64>>()?);
        }
        written.databases.retain(|_, keys| *keys > 0);
        Ok(Written { rdb_version: out.finish()?, libraries: libraries.len(), ..written })
    }

    /// Returns the number of keys.
    fn write_group(
        &self,
        out: &mut RdbWriter<&File>,
        (group, at_ms): (GroupId, u64),
    ) -> io::Result<u64> {
        let (rows, mut keys) = (self.rows.rows(group), 0);
        let visible = Visible::at(&rows, at_ms)?;
        for key in visible.keys() {
            self.check_cancelled()?;
            let key = key?;
            let elements = Portable::of(&visible, &key)?;
            let source = KeySource { contents: self, visible: &visible, key: &key, elements };
            let exists = source.write(out).map_err(|error| {
                let key = String::from_utf8_lossy(&source.key.name);
                let is_ambiguous = error.kind() == io::ErrorKind::InvalidInput;
                let remedy = if is_ambiguous { ENCODING_REMEDY } else { "" };
                io::Error::other(format!("at the key {key:?}: {error}{remedy}"))
            })?;
            keys += u64::from(exists);
            self.activity.records.fetch_add(exists.into(), Relaxed);
        }
        Ok(keys)
    }

    fn check_cancelled(&self) -> io::Result<()> {
        if self.activity.cancelled.load(Relaxed) {
            Err(io::Error::other("stopped"))
        } else {
            Ok(())
        }
    }
}

/// Redis has one set of libraries for all databases, and does not start if names in it clash. They
/// cannot clash if one database has all of the libraries.
fn shared_libraries(databases: &[(u8, Vec<Bytes>)]) -> io::Result<&[Bytes]> {
    let largest = databases.iter().rev().max_by_key(|(_, codes)| codes.len());
    let Some((largest, all)) = largest else { return Ok(&[]) };
    match databases.iter().find(|(_, codes)| codes.iter().any(|code| !all.contains(code))) {
        None => Ok(all),
        Some((other, _)) => Err(io::Error::other(format!(
            "database {other} has a function library that database {largest} lacks or has with \
             other code, and Redis has one set for all databases: load it into database {largest} \
             too, or export each database with --namespace"
        ))),
    }
}

/// One key, and the rows to read it from.
struct KeySource<'a> {
    contents: &'a Contents,
    visible: &'a Visible<'a>,
    key: &'a Key,
    elements: Portable<'a>,
}

impl KeySource<'_> {
    /// Returns whether the key exists.
    fn write(&self, out: &mut RdbWriter<&File>) -> io::Result<bool> {
        let Key { name, ty, head, .. } = self.key;
        let expires_ms = head.deadline(self.visible.at_ms);
        match self.visible.string(self.key)? {
            Some(value) => out.string(name, expires_ms, &value).map(|()| true),
            None if *ty == Type::String => Ok(false),
            None => out.collection(name, expires_ms, *ty, self),
        }
    }
}

impl RdbElements for KeySource<'_> {
    fn under(&self, prefix: &[u8]) -> Box<dyn Iterator<Item = io::Result<Item>> + '_> {
        Box::new(self.elements.under(prefix).map(|item| {
            self.contents.check_cancelled()?;
            if self.contents.drop_field_expiry { Ok(Item { expires_ms: 0, ..item? }) } else { item }
        }))
    }
}
