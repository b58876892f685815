//! HyperLogLogs: rows of the command table. The parent module explains the fields.

macro_rules! rows { ($($collected:tt)*) => { table! { $($collected)* HyperLogLog {
    PfAdd = 92 {
        name: "pfadd", arity: -2, flags: GROW_FAST,
        place: Group, split: No, keys: ONE, access: [INSERTS], events: WrittenIfCounted("pfadd"),
        complexity: "O(1)", between_clusters: BY_REGISTER,
        syntax: "key [member]...",
        summary: "Adds elements to a HyperLogLog; one that changes nothing writes nothing.",
    }
    PfCount = 93 {
        name: "pfcount", arity: -2, flags: READ,
        place: Group, split: No, keys: ALL, access: [CACHES],
        complexity: "O(N) of N keys, 256 MiB at most", between_clusters: LOCAL,
        syntax: "key...",
        summary: "The approximate number of distinct elements added to keys of one slot.",
    }
    PfMerge = 94 {
        name: "pfmerge", arity: -2, flags: GROW,
        place: Group, split: No, keys: ALL, access: [MERGES, READS], events: WrittenAlways("pfadd"),
        complexity: "O(N) of N keys, 256 MiB at most", between_clusters: BY_REGISTER,
        syntax: "destination [source]...",
        summary: "Adds HyperLogLogs to another one of their slot.",
    }
}}}}

pub(super) use rows;
