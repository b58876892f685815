//! The data types.

pub mod list;
pub mod sorted_set;
pub mod stream;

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

impl Type {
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

    /// Whether values are stored in element rows.
    pub fn has_elements(self) -> bool {
        self != Type::String
    }

    /// Whether elements are listed in the order index.
    pub fn has_order(self) -> bool {
        matches!(self, Type::List | Type::SortedSet | Type::Stream)
    }

    /// The type's number in rows.
    pub fn number(self) -> u8 {
        self as u8
    }

    /// The reply to TYPE.
    pub fn name(self) -> &'static str {
        match self {
            Type::String => "string",
            Type::Hash => "hash",
            Type::List => "list",
            Type::Set => "set",
            Type::SortedSet => "zset",
            Type::Stream => "stream",
        }
    }
}
