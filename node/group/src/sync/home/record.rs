//! The stored and shipped forms of a group's home.

use crate::sync::cursor::SourceGroup;
use bytes::Bytes;
use flotilla_base::codec::{DecodeError, Decoder, Encoder, unseal};
use flotilla_model::view::View;
use flotilla_model::{Parts, keys};
use flotilla_topology::api::Home;
use flotilla_topology::ids::{ClusterId, Incarnation};
use flotilla_topology::stamp::Stamp;
use std::collections::{BTreeMap, BTreeSet};
use std::io;

const VERSION: u8 = 1;
/// The first byte of a shipped statement, where other effects have their kind.
const EFFECT_KIND: u8 = 4;
/// Maximum number of other clusters. Cluster ids are 1 to 255.
const CLUSTERS_MAX: usize = 254;
const NAME_BYTES_MAX: usize = 256;

type Decoded<T> = Result<T, DecodeError>;

/// A group's promise that it has adopted an assignment, and accepts no write under an earlier one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Statement {
    /// The assignment.
    pub home: Home,
    /// The name of the home cluster, for error replies.
    pub name: String,
}

impl Statement {
    /// Whether the body of a shipped effect is a statement.
    pub fn is_one(body: &[u8]) -> bool {
        body.first() == Some(&EFFECT_KIND)
    }

    /// The body of the effect, which is also the value of the receiver's row.
    pub fn encode(&self) -> Bytes {
        let mut out = Encoder::new();
        out.put_u8(EFFECT_KIND);
        self.put(&mut out);
        out.into_bytes()
    }

    /// Reads what [`Statement::encode`] wrote.
    pub fn decode(body: &[u8]) -> Decoded<Statement> {
        let mut input = Decoder::new(body);
        let other = input.error("a home statement");
        if input.u8()? != EFFECT_KIND {
            return Err(other);
        }
        let statement = Statement::take(&mut input)?;
        input.finish()?;
        Ok(statement)
    }

    /// Appends the statement to a message.
    pub fn put(&self, out: &mut Encoder) {
        out.put_u8(VERSION);
        out.put_varint(self.home.epoch);
        out.put_cluster(self.home.cluster);
        out.put_text(&self.name);
    }

    /// Reads what [`Statement::put`] wrote.
    pub fn take(from: &mut Decoder<'_>) -> Decoded<Statement> {
        from.version(VERSION)?;
        let home = Home { epoch: from.varint()?, cluster: from.cluster()? };
        Ok(Statement { home, name: from.text(NAME_BYTES_MAX)?.to_owned() })
    }

    /// The last statement of a group of another cluster.
    pub(super) fn read(view: &View<'_>, source: SourceGroup) -> io::Result<Option<Statement>> {
        let row = view.get(&keys::home_statement(source.0, source.1))?;
        row.map(|value| Statement::decode(&value)).transpose().map_err(io::Error::other)
    }

    pub(super) fn write(&self, view: &mut View<'_>, source: SourceGroup) {
        view.put(keys::home_statement(source.0, source.1), self.encode(), Parts::NONE);
    }
}

/// What a group knows about its home. A sync snapshot carries a copy.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HomeRow {
    /// The greatest assignment that the group has seen.
    pub statement: Statement,
    /// The incarnation in which the group last opened under that assignment, or a later one up to
    /// which it stays open.
    pub open_in: Option<Incarnation>,
    /// The incarnation in which `cut_off` and `judged` were found.
    pub incarnation: Incarnation,
    /// Clusters whose data is refused until it has been rewound, each with the time at which
    /// that was found, in milliseconds since 1970.
    pub cut_off: BTreeMap<ClusterId, u64>,
    /// The fenced clusters that have been checked against this assignment.
    pub judged: BTreeSet<ClusterId>,
    /// The group holds nothing that was cut off up to this time. Zero until it has been vetted.
    pub discarded_ms: u64,
    /// The entry that last deleted the group's data, or zero. Earlier entries are never shipped.
    pub discarded_by: Stamp,
}

impl HomeRow {
    pub(crate) fn new(statement: Statement, incarnation: Incarnation) -> HomeRow {
        HomeRow {
            statement,
            open_in: None,
            incarnation,
            cut_off: BTreeMap::new(),
            judged: BTreeSet::new(),
            discarded_ms: 0,
            discarded_by: Stamp::ZERO,
        }
    }

    /// Encodes the row value.
    pub fn encode(&self) -> Bytes {
        let mut out = Encoder::new();
        self.put(&mut out);
        out.seal(0);
        out.into_bytes()
    }

    /// Reads a row value.
    pub fn decode(value: &[u8]) -> Decoded<HomeRow> {
        let mut input = Decoder::new(unseal(value)?);
        let row = HomeRow::take(&mut input)?;
        input.finish()?;
        Ok(row)
    }

    pub(crate) fn put(&self, out: &mut Encoder) {
        self.statement.put(out);
        out.put_option(self.open_in, |out, incarnation| out.put_varint(incarnation.0.into()));
        out.put_varint(self.incarnation.0.into());
        out.put_varint(self.cut_off.len() as u64);
        for (cluster, at_ms) in &self.cut_off {
            out.put_cluster(*cluster);
            out.put_varint(*at_ms);
        }
        out.put_varint(self.judged.len() as u64);
        self.judged.iter().for_each(|cluster| out.put_cluster(*cluster));
        out.put_varint(self.discarded_ms);
        out.put_stamp(self.discarded_by);
    }

    pub(crate) fn take(from: &mut Decoder<'_>) -> Decoded<HomeRow> {
        let statement = Statement::take(from)?;
        let open_in = from.option(|from| from.varint32().map(Incarnation))?;
        let mut row = HomeRow { open_in, ..HomeRow::new(statement, Incarnation(from.varint32()?)) };
        for _ in 0..from.count(CLUSTERS_MAX, 2)? {
            row.cut_off.insert(from.cluster()?, from.varint()?);
        }
        for _ in 0..from.count(CLUSTERS_MAX, 1)? {
            row.judged.insert(from.cluster()?);
        }
        row.discarded_ms = from.varint()?;
        row.discarded_by = from.stamp()?;
        Ok(row)
    }

    /// The row of a group; `None` if every cluster accepts writes.
    pub fn read(view: &View<'_>) -> io::Result<Option<HomeRow>> {
        let row = view.get(&keys::single(keys::HOME))?;
        row.map(|value| HomeRow::decode(&value)).transpose().map_err(io::Error::other)
    }

    /// The syncer ships the statement of every version of this row.
    pub(super) fn write(&self, view: &mut View<'_>) {
        view.put(keys::single(keys::HOME), self.encode(), Parts::NONE);
    }

    /// Whether the group accepts writes in this incarnation of its cluster.
    pub fn is_open(&self, incarnation: Incarnation) -> bool {
        self.open_in >= Some(incarnation)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn statement() -> Statement {
        Statement { home: Home { epoch: 300, cluster: ClusterId(2) }, name: "west".into() }
    }

    #[test]
    fn a_statement_and_a_row_have_these_bytes() {
        assert_eq!(&statement().encode()[..], b"\x04\x01\xac\x02\x02\x04west");
        let mut row = HomeRow::new(statement(), Incarnation(3));
        (row.open_in, row.discarded_ms) = (Some(Incarnation(3)), 7);
        row.cut_off.insert(ClusterId(1), 9);
        row.judged.insert(ClusterId(1));
        let bytes = row.encode();
        let fields = b"\x01\xac\x02\x02\x04west\x01\x03\x03\x01\x01\x09\x01\x01\x07";
        assert_eq!(unseal(&bytes).unwrap(), [&fields[..], &[0; 9]].concat());
        assert_eq!(HomeRow::decode(&bytes).unwrap(), row);
        assert!((0..bytes.len()).all(|end| HomeRow::decode(&bytes[..end]).is_err()));
    }

    proptest! {
        #[test]
        fn any_statement_is_read_back(epoch: u64, cluster in 1u8.., name in ".{0,64}") {
            let statement = Statement { home: Home { epoch, cluster: ClusterId(cluster) }, name };
            prop_assert_eq!(Statement::decode(&statement.encode()).unwrap(), statement);
        }

        #[test]
        fn garbage_is_refused_without_a_panic(bytes: Vec<u8>) {
            let _ = Statement::decode(&[&[EFFECT_KIND, VERSION], &bytes[..]].concat());
            let _ = HomeRow::take(&mut Decoder::new(&[&[VERSION], &bytes[..]].concat()));
        }
    }
}
