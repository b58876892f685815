//! Sets: rows of the command table. The parent module explains the fields.

macro_rules! rows { ($($collected:tt)*) => { table! { $($collected)* Set {
    Sadd = 127 {
        name: "sadd", arity: -3, flags: GROW_FAST,
        place: Group, split: No, keys: ONE, access: [INSERTS], events: WrittenIfCounted("sadd"),
        complexity: "O(N) of N members", between_clusters: ADD_WINS,
        syntax: "key member...",
        summary: "Adds members to a set.",
    }
    Srem = 128 {
        name: "srem", arity: -3, flags: WRITE_FAST,
        place: Group, split: No, keys: ONE, access: [REMOVES], events: Removed("srem"),
        complexity: "O(N) of N members", between_clusters: REMOVES_MEMBER,
        syntax: "key member...",
        summary: "Removes members from a set.",
    }
    Smembers = 129 {
        name: "smembers", arity: 2, flags: READ,
        place: Group, split: No, keys: ONE, access: [READS],
        complexity: "O(N) of N members", between_clusters: LOCAL,
        syntax: "key",
        summary: "All members.",
    }
    SisMember = 130 {
        name: "sismember", arity: 3, flags: READ_FAST,
        place: Group, split: No, keys: ONE, access: [INSPECTS],
        complexity: "O(1)", between_clusters: LOCAL,
        syntax: "key member",
        summary: "Whether a member is in a set.",
    }
    SmisMember = 131 {
        name: "smismember", arity: -3, flags: READ_FAST,
        place: Group, split: No, keys: ONE, access: [READS],
        complexity: "O(N) of N members", between_clusters: LOCAL,
        syntax: "key member...",
        summary: "Which members are in a set.",
    }
    Scard = 132 {
        name: "scard", arity: 2, flags: READ_FAST,
        place: Group, split: No, keys: ONE, access: [INSPECTS],
        complexity: "O(1)", between_clusters: LOCAL,
        syntax: "key",
        summary: "How many members a set has.",
    }
    Smove = 133 {
        name: "smove", arity: 4, flags: WRITE_FAST,
        place: Group, split: No, keys: TWO, access: [POPS, INSERTS], events: SetMove,
        complexity: "O(1)",
        between_clusters: "a removal and an add: the later write wins in each set, so a member may \
            end in both or in none if two clusters move it",
        syntax: "source destination member",
        summary: "Moves a member from one set to another.",
    }
    Spop = 134 {
        name: "spop", arity: -2, flags: WRITE_FAST,
        place: Group, split: No, keys: ONE, access: [POPS], events: Removed("spop"),
        complexity: "O(N) of N popped", between_clusters: POPS,
        syntax: "key [count]",
        summary: "Removes random members and returns them.",
    }
    SrandMember = 135 {
        name: "srandmember", arity: -2, flags: READ,
        place: Group, split: No, keys: ONE, access: [READS],
        complexity: "O(N) of N returned", between_clusters: LOCAL,
        syntax: "key [count]",
        summary: "Random members.",
    }
    Sscan = 136 {
        name: "sscan", arity: -3, flags: READ,
        place: Group, split: No, keys: ONE, access: [READS],
        complexity: "O(N) of N members per call, in at most about 64 calls",
        between_clusters: LOCAL,
        syntax: "key cursor [MATCH pattern] [COUNT count]",
        summary: "Iterates over all members, with MATCH and COUNT; up to 1024 members come at \
            once.",
    }
    Sinter = 137 {
        name: "sinter", arity: -2, flags: READ,
        place: Group, split: No, keys: ALL, access: [READS],
        complexity: "O(N) of N members in all sets", between_clusters: LOCAL,
        syntax: "key...",
        summary: "Members that are in all sets.",
    }
    SinterCard = 138 {
        name: "sintercard", arity: -3, flags: READ_MOVABLE,
        place: Group, split: No, keys: COUNTED, access: [READS],
        complexity: "O(N) of N members in all sets", between_clusters: LOCAL,
        syntax: "numkeys key... [LIMIT limit]",
        summary: "How many members are in all sets, up to a LIMIT.",
    }
    SinterStore = 139 {
        name: "sinterstore", arity: -3, flags: GROW,
        place: Group, split: No, keys: ALL, access: [UPDATES, READS], events: Stored("sinterstore"),
        complexity: "O(N) of N members in all sets", between_clusters: STORES,
        syntax: "destination key...",
        summary: "Stores what SINTER returns.",
    }
    Sunion = 140 {
        name: "sunion", arity: -2, flags: READ,
        place: Group, split: No, keys: ALL, access: [READS],
        complexity: "O(N) of N members in all sets", between_clusters: LOCAL,
        syntax: "key...",
        summary: "Members that are in any of the sets.",
    }
    SunionStore = 141 {
        name: "sunionstore", arity: -3, flags: GROW,
        place: Group, split: No, keys: ALL, access: [REPLACES, READS],
        events: Stored("sunionstore"),
        complexity: "O(N) of N members in all sets", between_clusters: STORES,
        syntax: "destination key...",
        summary: "Stores what SUNION returns.",
    }
    Sdiff = 142 {
        name: "sdiff", arity: -2, flags: READ,
        place: Group, split: No, keys: ALL, access: [READS],
        complexity: "O(N) of N members in all sets", between_clusters: LOCAL,
        syntax: "key...",
        summary: "Members of the first set that are in none of the others.",
    }
    SdiffStore = 143 {
        name: "sdiffstore", arity: -3, flags: GROW,
        place: Group, split: No, keys: ALL, access: [REPLACES, READS], events: Stored("sdiffstore"),
        complexity: "O(N) of N members in all sets", between_clusters: STORES,
        syntax: "destination key...",
        summary: "Stores what SDIFF returns.",
    }
}}}}

pub(super) use rows;
