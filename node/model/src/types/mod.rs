//! The data types. Each has a file with the rules of its elements: how they are named and ordered,
//! which values are valid, and how clients see them. The join is the same for all types.
//!
//! Other code asks the methods of [`Type`], or matches on it without a wildcard, so that the
//! compiler lists what a new type must decide.

mod hash;
pub mod list;
mod set;
pub mod sorted_set;
pub mod stream;
mod string;

use bytes::Bytes;

/// The Redis type of a key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
#[repr(u8)]
pub enum Type {
    /// One value, in the metadata row or in [`chunks`](crate::chunks).
    String = 1,
    /// Fields, an element each.
    Hash = 2,
    /// Elements that are named by their positions. A removal is
    /// [permanent](crate::Element::remove_for_good).
    List = 3,
    /// Members, an element each, with an empty value.
    Set = 4,
    /// Members, an element each, whose value is the score as a big-endian IEEE 754 double.
    SortedSet = 5,
    /// Entries, counters and consumer groups, an element each. Needs format level 2.
    Stream = 6,
}

/// The value of a string or an element as clients see it. Each tool formats it in its own way.
#[derive(Debug, Clone, PartialEq)]
pub enum ClientValue {
    /// The element is only its name.
    Empty,
    /// Any bytes.
    Bytes(Bytes),
    /// A member's score.
    Score(f64),
    /// Alternating fields and values.
    Fields(Vec<Bytes>),
}

/// Maps an element's name and value to its sort key and its score.
type SortKeyFn = fn(&[u8], &[u8]) -> Option<(Bytes, f64)>;

/// What a type's file states. Each field is explained at the method of [`Type`] with its name.
struct Rules {
    name: &'static str,
    element_label: Option<&'static str>,
    has_positions: bool,
    has_ranks: bool,
    has_counters: bool,
    has_element_expiry: bool,
    sort_key: Option<SortKeyFn>,
    is_valid: fn(&[u8], &Bytes) -> bool,
    client_name: fn(&Bytes) -> Option<Bytes>,
    client_value: fn(&Bytes) -> Option<ClientValue>,
}

impl Type {
    #[inline]
    fn rules(self) -> &'static Rules {
        match self {
            Type::String => &string::RULES,
            Type::Hash => &hash::RULES,
            Type::List => &list::RULES,
            Type::Set => &set::RULES,
            Type::SortedSet => &sorted_set::RULES,
            Type::Stream => &stream::RULES,
        }
    }

    /// All types. Their numbers have no gaps.
    pub fn all() -> impl Iterator<Item = Type> {
        (1..=u8::MAX).map_while(Type::from_number)
    }

    /// The type with this number in rows.
    pub fn from_number(number: u8) -> Option<Type> {
        match number {
            1 => Some(Type::String),
            2 => Some(Type::Hash),
            3 => Some(Type::List),
            4 => Some(Type::Set),
            5 => Some(Type::SortedSet),
            6 => Some(Type::Stream),
            _ => None,
        }
    }

    /// The type's number in rows.
    pub fn number(self) -> u8 {
        self as u8
    }

    /// The reply to TYPE.
    pub fn name(self) -> &'static str {
        self.rules().name
    }

    /// Whether values are stored in element rows.
    pub fn has_elements(self) -> bool {
        self != Type::String
    }

    /// What an element's name is called, if there are elements. Cut-off files store this word.
    pub fn element_label(self) -> Option<&'static str> {
        self.rules().element_label
    }

    /// Whether elements are named by [positions](list::position). A position is never used again,
    /// so a removal is permanent, and a copy of an element gets a new name.
    #[inline]
    pub fn has_positions(self) -> bool {
        self.rules().has_positions
    }

    /// Whether elements are listed in the order index.
    #[inline]
    pub fn has_order(self) -> bool {
        self.rules().sort_key.is_some()
    }

    /// Whether the order index counts its entries in blocks, to find them by rank.
    #[inline]
    pub fn has_ranks(self) -> bool {
        self.rules().has_ranks
    }

    /// Whether a value can be incremented, and so have counter totals.
    pub fn has_counters(self) -> bool {
        self.rules().has_counters
    }

    /// Whether an element can have an expiry of its own.
    pub fn has_element_expiry(self) -> bool {
        self.rules().has_element_expiry
    }

    /// An element's sort key in the order index, and its score or else 0; `None` if it is not
    /// listed there.
    #[inline]
    pub fn sort_key(self, name: &[u8], value: &[u8]) -> Option<(Bytes, f64)> {
        self.rules().sort_key.and_then(|sort_key| sort_key(name, value))
    }

    /// Whether a client could have written this element. Of a stream, that can only be an entry.
    pub fn is_valid(self, name: &[u8], value: &Bytes) -> bool {
        (self.rules().is_valid)(name, value)
    }

    /// An element's name as tools show it; `None` for the counters and consumer groups of a stream.
    pub fn client_name(self, name: &Bytes) -> Option<Bytes> {
        (self.rules().client_name)(name)
    }

    /// Decodes the value of an element that has a [`Type::client_name`]; `None` if it is malformed.
    pub fn client_value(self, value: &Bytes) -> Option<ClientValue> {
        (self.rules().client_value)(value)
    }
}

#[cfg(test)]
mod tests;
