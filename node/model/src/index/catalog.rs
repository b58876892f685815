//! The definitions of a group's indexes.
//!
//! Format 1: a version byte, the revision, and for each index its id and definition. A definition
//! is its name, its key prefixes and its attributes. An attribute is its field, its name, a flag
//! byte and, for a tag, the separator.

use bytes::Bytes;
use flotilla_base::codec::{DecodeError, Decoder, Encoder};

/// Indexes of one namespace.
pub const INDEXES_MAX: usize = 32;
/// Attributes of one index.
pub const ATTRIBUTES_MAX: usize = 64;
/// Key prefixes of one index.
pub const PREFIXES_MAX: usize = 32;
/// Bytes of a prefix, and of the name of an index, field or attribute.
pub const NAME_BYTES_MAX: usize = 256;
/// The first this many searchable attributes are also indexed in pairs. The number of pairs, and so
/// the cost of a write, grows with its square. Stored rows depend on it.
const PAIRED_ATTRIBUTES: usize = 5;

const VERSION: u8 = 1;

const TAG: u8 = 1;
const CASE_SENSITIVE: u8 = 2;
const SORTABLE: u8 = 4;
const SEARCHABLE: u8 = 8;

/// How the value of a field is read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    /// As a floating-point number.
    Numeric,
    /// As a list of tags.
    Tag {
        /// The byte between two tags.
        separator: u8,
        /// Whether upper and lower case differ.
        case_sensitive: bool,
    },
}

/// One indexed hash field.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Attribute {
    /// The field's name in the hash.
    pub field: Bytes,
    /// Its name in queries.
    pub name: Bytes,
    /// How its value is read.
    pub kind: Kind,
    /// Whether it was declared `SORTABLE`. Every attribute can be sorted by.
    pub sortable: bool,
    /// False after `NOINDEX`: it has no entries, and serves only for sorting.
    pub searchable: bool,
}

/// What `FT.CREATE` declared.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Definition {
    /// The index's name.
    pub name: Bytes,
    /// It covers the hashes whose keys start with one of these.
    pub prefixes: Vec<Bytes>,
    /// The schema. Rows refer to an attribute by its position.
    pub attributes: Vec<Attribute>,
}

/// An index of a group.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Index {
    /// Its number in row keys. It is used again once the index has been dropped.
    pub id: u8,
    /// What it covers.
    pub definition: Definition,
}

/// All indexes of a group.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Catalog {
    /// Rises with each change in the namespace's first group, whose catalog the others copy.
    pub revision: u64,
    /// The indexes, in the order of their creation.
    pub indexes: Vec<Index>,
}

impl Attribute {
    fn encode(&self, out: &mut Encoder) {
        out.put_bytes(&self.field);
        out.put_bytes(&self.name);
        let flag = |flag, on| if on { flag } else { 0 };
        let flags = flag(SORTABLE, self.sortable) | flag(SEARCHABLE, self.searchable);
        match self.kind {
            Kind::Numeric => out.put_u8(flags),
            Kind::Tag { separator, case_sensitive } => {
                out.put_u8(flags | TAG | flag(CASE_SENSITIVE, case_sensitive));
                out.put_u8(separator);
            }
        }
    }

    fn decode(input: &mut Decoder<'_>) -> Result<Attribute, DecodeError> {
        let (field, name) = (input.bytes(NAME_BYTES_MAX)?, input.bytes(NAME_BYTES_MAX)?);
        let unknown = input.error("flags of an attribute that this release knows");
        let flags = input.u8()?;
        let kind = match flags & !(SORTABLE | SEARCHABLE) {
            0 => Kind::Numeric,
            rest if rest & !CASE_SENSITIVE == TAG => {
                Kind::Tag { separator: input.u8()?, case_sensitive: rest != TAG }
            }
            _ => return Err(unknown),
        };
        let (sortable, searchable) = (flags & SORTABLE != 0, flags & SEARCHABLE != 0);
        Ok(Attribute { field, name, kind, sortable, searchable })
    }
}

impl Definition {
    /// Whether a hash with this key belongs to the index.
    pub fn covers(&self, key: &[u8]) -> bool {
        self.prefixes.iter().any(|prefix| key.starts_with(prefix))
    }

    /// The position of the attribute with this name.
    pub fn position(&self, name: &[u8]) -> Option<u8> {
        self.attributes.iter().position(|it| it.name == name).map(|position| position as u8)
    }

    /// The ordered pairs of attributes that have a list of entries. A tag comes before a number,
    /// so that one tag and a numeric range are adjacent entries. Two numbers have both orders,
    /// because either range may be the narrow one.
    pub fn pairs(&self) -> Vec<(u8, u8)> {
        let searchable = (0u8..).zip(&self.attributes).filter(|(_, it)| it.searchable);
        let paired = searchable.take(PAIRED_ATTRIBUTES);
        let mut pairs = Vec::new();
        for (first, one) in paired.clone() {
            for (second, other) in paired.clone() {
                let is_listed = match (one.kind, other.kind) {
                    (Kind::Tag { .. }, Kind::Tag { .. }) => first < second,
                    (Kind::Tag { .. }, Kind::Numeric) => true,
                    (Kind::Numeric, Kind::Tag { .. }) => false,
                    (Kind::Numeric, Kind::Numeric) => first != second,
                };
                pairs.extend(is_listed.then_some((first, second)));
            }
        }
        pairs
    }

    /// Encodes the definition for other nodes.
    pub fn to_wire(&self) -> Bytes {
        let mut out = Encoder::new();
        out.put_u8(VERSION);
        self.encode(&mut out);
        out.into_bytes()
    }

    /// Reads what [`Definition::to_wire`] wrote.
    pub fn from_wire(bytes: &Bytes) -> Result<Definition, DecodeError> {
        let mut input = Decoder::shared(bytes);
        input.version(VERSION)?;
        let definition = Definition::decode(&mut input)?;
        input.finish()?;
        Ok(definition)
    }

    fn encode(&self, out: &mut Encoder) {
        out.put_bytes(&self.name);
        out.put_varint(self.prefixes.len() as u64);
        self.prefixes.iter().for_each(|prefix| out.put_bytes(prefix));
        out.put_varint(self.attributes.len() as u64);
        self.attributes.iter().for_each(|attribute| attribute.encode(out));
    }

    fn decode(input: &mut Decoder<'_>) -> Result<Definition, DecodeError> {
        let name = input.bytes(NAME_BYTES_MAX)?;
        let prefixes = (0..input.count(PREFIXES_MAX, 1)?).map(|_| input.bytes(NAME_BYTES_MAX));
        let prefixes = prefixes.collect::<Result<_, _>>()?;
        let attributes = (0..input.count(ATTRIBUTES_MAX, 3)?).map(|_| Attribute::decode(input));
        Ok(Definition { name, prefixes, attributes: attributes.collect::<Result<_, _>>()? })
    }
}

impl Catalog {
    /// The catalog's row key: kind 0x71 (definitions), subkind 3.
    pub const ROW: Bytes = Bytes::from_static(&[0x71, 3]);

    /// The index with this name.
    pub fn find(&self, name: &[u8]) -> Option<&Index> {
        self.indexes.iter().find(|index| index.definition.name == name)
    }

    /// An id for a further index, unless there are [`INDEXES_MAX`].
    pub fn free_id(&self) -> Option<u8> {
        (0..INDEXES_MAX as u8).find(|id| self.indexes.iter().all(|index| index.id != *id))
    }

    /// The value of its row.
    pub fn encode(&self) -> Bytes {
        let mut out = Encoder::new();
        out.put_u8(VERSION);
        out.put_varint(self.revision);
        out.put_varint(self.indexes.len() as u64);
        for index in &self.indexes {
            out.put_u8(index.id);
            index.definition.encode(&mut out);
        }
        out.into_bytes()
    }

    /// Reads what [`Catalog::encode`] wrote.
    pub fn decode(bytes: &Bytes) -> Result<Catalog, DecodeError> {
        let mut input = Decoder::shared(bytes);
        input.version(VERSION)?;
        let mut catalog = Catalog { revision: input.varint()?, indexes: Vec::new() };
        for _ in 0..input.count(INDEXES_MAX, 4)? {
            let invalid = input.error("an index with an id of its own");
            let id = input.u8()?;
            if usize::from(id) >= INDEXES_MAX || catalog.indexes.iter().any(|it| it.id == id) {
                return Err(invalid);
            }
            catalog.indexes.push(Index { id, definition: Definition::decode(&mut input)? });
        }
        input.finish()?;
        Ok(catalog)
    }
}
