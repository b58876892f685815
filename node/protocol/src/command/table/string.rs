//! Strings: rows of the command table. The parent module explains the fields.

macro_rules! rows { ($($collected:tt)*) => { table! { $($collected)* String {
    Get = 0 {
        name: "get", arity: 2, flags: READ_FAST,
        place: Group, split: No, keys: ONE, access: [READS],
        complexity: "O(1)", between_clusters: LOCAL,
        syntax: "key",
        summary: "The value of a key.",
    }
    Set = 1 {
        name: "set", arity: -3, flags: GROW,
        place: Group, split: No, keys: ONE, access: [REPLACES], events: StringSet,
        complexity: "O(1)", between_clusters: LATER,
        syntax: "key value [NX | XX | IFEQ old-value | IFNE old-value] [GET] [EX seconds | PX \
            milliseconds | EXAT unix-seconds | PXAT unix-milliseconds | KEEPTTL]",
        summary: "Sets a key to a value, with NX, XX, IFEQ, IFNE, GET, KEEPTTL and the expiry \
            options; whatever the key held before is gone.",
    }
    Mget = 2 {
        name: "mget", arity: -2, flags: READ_FAST,
        place: Group, split: Values, keys: ALL, access: [READS],
        complexity: "O(N) of N keys", between_clusters: LOCAL,
        syntax: "key...",
        summary: "The values of several keys.",
    }
    Mset = 3 {
        name: "mset", arity: -3, flags: GROW,
        place: Group, split: Pairs, keys: PAIRS, access: [REPLACES], events: StringSetEach,
        complexity: "O(N) of N keys", between_clusters: LATER,
        syntax: "(key value)...",
        summary: "Sets several keys.",
    }
    GetSet = 4 {
        name: "getset", arity: 3, flags: GROW_FAST,
        place: Group, split: No, keys: ONE, access: [MODIFIES], events: StringSet,
        complexity: "O(1)", between_clusters: LATER,
        syntax: "key value",
        summary: "Sets a key and returns its old value.",
    }
    GetDel = 5 {
        name: "getdel", arity: 2, flags: WRITE_FAST,
        place: Group, split: No, keys: ONE, access: [POPS], events: Deleted,
        complexity: "O(1)", between_clusters: REMOVES_KEY,
        syntax: "key",
        summary: "Returns the value of a key and deletes the key.",
    }
    GetEx = 6 {
        name: "getex", arity: -2, flags: WRITE_FAST,
        place: Group, split: No, keys: ONE, access: [MODIFIES], events: Expiry,
        complexity: "O(1)", between_clusters: EXPIRY,
        syntax: "key [EX seconds | PX milliseconds | EXAT unix-seconds | PXAT unix-milliseconds | \
            PERSIST]",
        summary: "Returns the value of a key and changes its expiry.",
    }
    SetNx = 7 {
        name: "setnx", arity: 3, flags: GROW_FAST,
        place: Group, split: No, keys: ONE, access: [CREATES], events: StringSet,
        complexity: "O(1)", between_clusters: CONDITION,
        syntax: "key value",
        summary: "Sets a key that does not exist.",
    }
    SetEx = 8 {
        name: "setex", arity: 4, flags: GROW,
        place: Group, split: No, keys: ONE, access: [REPLACES], events: StringSet,
        complexity: "O(1)", between_clusters: LATER,
        syntax: "key seconds value",
        summary: "Sets a key that expires after so many seconds.",
    }
    PsetEx = 9 {
        name: "psetex", arity: 4, flags: GROW,
        place: Group, split: No, keys: ONE, access: [REPLACES], events: StringSet,
        complexity: "O(1)", between_clusters: LATER,
        syntax: "key milliseconds value",
        summary: "Sets a key that expires after so many milliseconds.",
    }
    Append = 10 {
        name: "append", arity: 3, flags: GROW_FAST,
        place: Group, split: No, keys: ONE, access: [INSERTS], events: WrittenAlways("append"),
        complexity: "O(1)", between_clusters: WHOLE,
        syntax: "key value",
        summary: "Appends to a value.",
    }
    StrLen = 11 {
        name: "strlen", arity: 2, flags: READ_FAST,
        place: Group, split: No, keys: ONE, access: [INSPECTS],
        complexity: "O(1)", between_clusters: LOCAL,
        syntax: "key",
        summary: "The length of a value.",
    }
    Incr = 12 {
        name: "incr", arity: 2, flags: GROW_FAST,
        place: Group, split: No, keys: ONE, access: [MODIFIES], events: Written("incrby"),
        complexity: "O(1)", between_clusters: ADDS,
        syntax: "key",
        summary: "Adds one to an integer.",
    }
    Decr = 13 {
        name: "decr", arity: 2, flags: GROW_FAST,
        place: Group, split: No, keys: ONE, access: [MODIFIES], events: Written("incrby"),
        complexity: "O(1)", between_clusters: ADDS,
        syntax: "key",
        summary: "Subtracts one from an integer.",
    }
    IncrBy = 14 {
        name: "incrby", arity: 3, flags: GROW_FAST,
        place: Group, split: No, keys: ONE, access: [MODIFIES], events: Written("incrby"),
        complexity: "O(1)", between_clusters: ADDS,
        syntax: "key amount",
        summary: "Adds to an integer.",
    }
    DecrBy = 15 {
        name: "decrby", arity: 3, flags: GROW_FAST,
        place: Group, split: No, keys: ONE, access: [MODIFIES], events: Written("incrby"),
        complexity: "O(1)", between_clusters: ADDS,
        syntax: "key amount",
        summary: "Subtracts from an integer.",
    }
    IncrByFloat = 16 {
        name: "incrbyfloat", arity: 3, flags: GROW_FAST,
        place: Group, split: No, keys: ONE, access: [MODIFIES], events: Written("incrbyfloat"),
        complexity: "O(1)", between_clusters: ADDS,
        syntax: "key amount",
        summary: "Adds to a float.",
    }
    GetRange = 17 {
        name: "getrange", arity: 4, flags: READ,
        place: Group, split: No, keys: ONE, access: [READS],
        complexity: "O(N) of N bytes", between_clusters: LOCAL,
        syntax: "key first last",
        summary: "Part of a value.",
    }
    Substr = 18 {
        name: "substr", arity: 4, flags: READ,
        place: Group, split: No, keys: ONE, access: [READS],
        complexity: "O(N) of N bytes", between_clusters: LOCAL,
        syntax: "key first last",
        summary: "Part of a value; the old name of GETRANGE.",
    }
    SetRange = 19 {
        name: "setrange", arity: 4, flags: GROW,
        place: Group, split: No, keys: ONE, access: [UPDATES], events: Written("setrange"),
        complexity: "O(N) of the value's N bytes", between_clusters: WHOLE,
        syntax: "key offset value",
        summary: "Writes over part of a value, padding it with zeros if it is shorter.",
    }
    Lcs = 20 {
        name: "lcs", arity: -3, flags: READ,
        place: Group, split: No, keys: TWO, access: [READS],
        complexity: "O(N*M) of values of N and M bytes, which may be 16785409 at most",
        between_clusters: LOCAL,
        syntax: "key key [LEN] [IDX] [MINMATCHLEN length] [WITHMATCHLEN]",
        summary: "The longest common subsequence of two values, with LEN, IDX, MINMATCHLEN, \
            WITHMATCHLEN; refused if (N+1)*(M+1) is above 16785409.",
    }
    MsetNx = 21 {
        name: "msetnx", arity: -3, flags: GROW,
        place: Group, split: No, keys: PAIRS, access: [CREATES], events: StringSetEach,
        complexity: "O(N) of N keys",
        between_clusters: "the condition holds in this cluster only; the later write wins, key by \
            key",
        syntax: "(key value)...",
        summary: "Sets several keys of one slot, if none of them exists.",
    }
    Cas = 22 {
        name: "cas", arity: -4, flags: GROW_FAST, origin: Extension,
        place: Group, split: No, keys: ONE, access: [MODIFIES], events: StringSet,
        complexity: "O(1)", between_clusters: CONDITION,
        syntax: "key old-value new-value [EX seconds | PX milliseconds | EXAT unix-seconds | PXAT \
            unix-milliseconds]",
        summary: "CAS key old new [EX s, PX ms, EXAT s or PXAT ms]: sets a key that holds the old \
            value; 1 done, 0 it holds another, -1 no key.",
    }
    Cad = 23 {
        name: "cad", arity: 3, flags: WRITE_FAST, origin: Extension,
        place: Group, split: No, keys: ONE, access: [POPS], events: Deleted,
        complexity: "O(1)", between_clusters: REMOVES_IF,
        syntax: "key value",
        summary: "CAD key value: deletes a key that holds the value; 1 done, 0 it holds another, \
            -1 no key.",
    }
    DelIfEq = 24 {
        name: "delifeq", arity: 3, flags: WRITE_FAST, origin: Extension,
        place: Group, split: No, keys: ONE, access: [POPS], events: Deleted,
        complexity: "O(1)", between_clusters: REMOVES_IF,
        syntax: "key value",
        summary: "DELIFEQ key value: deletes a key that holds the value; 1 done, else 0.",
    }
    DelEx = 25 {
        name: "delex", arity: -2, flags: WRITE_FAST, origin: Redis(8, 4),
        place: Group, split: No, keys: ONE, access: [DELETES], events: Deleted,
        complexity: "O(1)", between_clusters: REMOVES_IF,
        syntax: "key [IFEQ value | IFNE value]",
        summary: "DELEX key [IFEQ or IFNE value]: deletes a key if its value is, or is not, this \
            one; 1 done, else 0.",
    }
    MsetNx as MsetEx = 254 {
        name: "msetex", arity: -4, flags: GROW_MOVABLE.and(Flags::LEVEL_4), origin: Redis(8, 4),
        place: Group, split: No, keys: COUNTED_PAIRS, access: [REPLACES], events: StringSetEachEx,
        complexity: "O(N) of N keys", between_clusters: CONDITION,
        syntax: "numkeys (key value)... [NX | XX] [EX seconds | PX milliseconds | EXAT \
            unix-seconds | PXAT unix-milliseconds | KEEPTTL]",
        summary: "Sets several keys of one slot with one expiry, all or none, with NX, XX, KEEPTTL.",
    }
}}}}

pub(super) use rows;
