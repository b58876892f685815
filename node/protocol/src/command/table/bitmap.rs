//! Bitmaps: rows of the command table. The parent module explains the fields.

macro_rules! rows { ($($collected:tt)*) => { table! { $($collected)* Bitmap {
    SetBit = 85 {
        name: "setbit", arity: 4, flags: GROW,
        place: Group, split: No, keys: ONE, access: [MODIFIES], events: Bits,
        complexity: "O(N) of the value's N bytes", between_clusters: WHOLE,
        syntax: "key offset bit",
        summary: "Sets or clears a bit; returns what it was.",
    }
    GetBit = 86 {
        name: "getbit", arity: 3, flags: READ_FAST,
        place: Group, split: No, keys: ONE, access: [READS],
        complexity: "O(1)", between_clusters: LOCAL,
        syntax: "key offset",
        summary: "A bit.",
    }
    BitCount = 87 {
        name: "bitcount", arity: -2, flags: READ,
        place: Group, split: No, keys: ONE, access: [READS],
        complexity: "O(N) of N bytes", between_clusters: LOCAL,
        syntax: "key [start end [BYTE | BIT]]",
        summary: "How many bits are set, in all or in a range of BYTEs or BITs.",
    }
    BitPos = 88 {
        name: "bitpos", arity: -3, flags: READ,
        place: Group, split: No, keys: ONE, access: [READS],
        complexity: "O(N) of N bytes", between_clusters: LOCAL,
        syntax: "key bit [start [end [BYTE | BIT]]]",
        summary: "The first bit that is set or not, in all or in a range of BYTEs or BITs.",
    }
    BitOp = 89 {
        name: "bitop", arity: -4, flags: GROW,
        place: Group, split: No, keys: FROM_SECOND, access: [REPLACES, READS],
        events: Stored("set"),
        complexity: "O(N) of N bytes, 256 MiB at most", between_clusters: WHOLE,
        syntax: "(AND | OR | XOR | NOT) destination key...",
        summary: "Writes AND, OR, XOR or NOT of values to another key of their slot.",
    }
    BitField = 90 {
        name: "bitfield", arity: -2, flags: GROW,
        place: Group, split: No, keys: ONE, access: [MODIFIES], events: Bits,
        complexity: "O(N) of the value's N bytes", between_clusters: WHOLE,
        syntax: "key [GET type offset | SET type offset value | INCRBY type offset amount | \
            OVERFLOW (WRAP | SAT | FAIL)]...",
        summary: "GET, SET and INCRBY of integers of 1 to 64 bits anywhere in a value, with \
            OVERFLOW.",
    }
    BitFieldRo = 91 {
        name: "bitfield_ro", arity: -2, flags: READ_FAST,
        place: Group, split: No, keys: ONE, access: [READS],
        complexity: "O(1)", between_clusters: LOCAL,
        syntax: "key [GET type offset]...",
        summary: "GET of integers of 1 to 64 bits anywhere in a value.",
    }
}}}}

pub(super) use rows;
