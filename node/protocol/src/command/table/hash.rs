//! Hashes: rows of the command table. The parent module explains the fields.

macro_rules! rows { ($($collected:tt)*) => { table! { $($collected)* Hash {
    Hset = 57 {
        name: "hset", arity: -4, flags: GROW_FAST,
        place: Group, split: No, keys: ONE, access: [UPDATES], events: Written("hset"),
        complexity: "O(N) of N fields", between_clusters: LATER_FIELD,
        syntax: "key (field value)...",
        summary: "Sets fields of a hash.",
    }
    HsetNx = 58 {
        name: "hsetnx", arity: 4, flags: GROW_FAST,
        place: Group, split: No, keys: ONE, access: [INSERTS], events: WrittenIfCounted("hset"),
        complexity: "O(1)", between_clusters: CONDITION,
        syntax: "key field value",
        summary: "Sets a field that does not exist.",
    }
    HmSet = 59 {
        name: "hmset", arity: -4, flags: GROW_FAST,
        place: Group, split: No, keys: ONE, access: [UPDATES], events: Written("hset"),
        complexity: "O(N) of N fields", between_clusters: LATER_FIELD,
        syntax: "key (field value)...",
        summary: "Sets fields of a hash; the old name of HSET.",
    }
    Hget = 60 {
        name: "hget", arity: 3, flags: READ_FAST,
        place: Group, split: No, keys: ONE, access: [READS],
        complexity: "O(1)", between_clusters: LOCAL,
        syntax: "key field",
        summary: "The value of a field.",
    }
    HmGet = 61 {
        name: "hmget", arity: -3, flags: READ_FAST,
        place: Group, split: No, keys: ONE, access: [READS],
        complexity: "O(N) of N fields", between_clusters: LOCAL,
        syntax: "key field...",
        summary: "The values of several fields.",
    }
    HgetAll = 62 {
        name: "hgetall", arity: 2, flags: READ,
        place: Group, split: No, keys: ONE, access: [READS],
        complexity: "O(N) of N fields", between_clusters: LOCAL,
        syntax: "key",
        summary: "All fields and values.",
    }
    Hdel = 63 {
        name: "hdel", arity: -3, flags: WRITE_FAST,
        place: Group, split: No, keys: ONE, access: [REMOVES], events: Removed("hdel"),
        complexity: "O(N) of N fields", between_clusters: REMOVES,
        syntax: "key field...",
        summary: "Deletes fields.",
    }
    Hlen = 64 {
        name: "hlen", arity: 2, flags: READ_FAST,
        place: Group, split: No, keys: ONE, access: [INSPECTS],
        complexity: "O(1)", between_clusters: LOCAL,
        syntax: "key",
        summary: "How many fields a hash has.",
    }
    Hexists = 65 {
        name: "hexists", arity: 3, flags: READ_FAST,
        place: Group, split: No, keys: ONE, access: [INSPECTS],
        complexity: "O(1)", between_clusters: LOCAL,
        syntax: "key field",
        summary: "Whether a field exists.",
    }
    HincrBy = 66 {
        name: "hincrby", arity: 4, flags: GROW_FAST,
        place: Group, split: No, keys: ONE, access: [MODIFIES], events: Written("hincrby"),
        complexity: "O(1)", between_clusters: ADDS,
        syntax: "key field amount",
        summary: "Adds to an integer in a field.",
    }
    Hkeys = 67 {
        name: "hkeys", arity: 2, flags: READ,
        place: Group, split: No, keys: ONE, access: [READS],
        complexity: "O(N) of N fields", between_clusters: LOCAL,
        syntax: "key",
        summary: "All fields.",
    }
    Hvals = 68 {
        name: "hvals", arity: 2, flags: READ,
        place: Group, split: No, keys: ONE, access: [READS],
        complexity: "O(N) of N fields", between_clusters: LOCAL,
        syntax: "key",
        summary: "All values.",
    }
    HstrLen = 69 {
        name: "hstrlen", arity: 3, flags: READ_FAST,
        place: Group, split: No, keys: ONE, access: [INSPECTS],
        complexity: "O(1)", between_clusters: LOCAL,
        syntax: "key field",
        summary: "The length of a field's value.",
    }
    HrandField = 70 {
        name: "hrandfield", arity: -2, flags: READ,
        place: Group, split: No, keys: ONE, access: [READS],
        complexity: "O(N) of N fields", between_clusters: LOCAL,
        syntax: "key [count [WITHVALUES]]",
        summary: "Random fields, with a count and WITHVALUES.",
    }
    Hscan = 71 {
        name: "hscan", arity: -3, flags: READ,
        place: Group, split: No, keys: ONE, access: [READS],
        complexity: "O(N) of N fields per call, in at most about 64 calls", between_clusters: LOCAL,
        syntax: "key cursor [MATCH pattern] [COUNT count] [NOVALUES]",
        summary: "Iterates over all fields and values, with MATCH and COUNT; up to 1024 fields \
            come at once.",
    }
    HincrByFloat = 72 {
        name: "hincrbyfloat", arity: 4, flags: GROW_FAST,
        place: Group, split: No, keys: ONE, access: [MODIFIES], events: Written("hincrbyfloat"),
        complexity: "O(1)", between_clusters: ADDS,
        syntax: "key field amount",
        summary: "Adds to a float in a field.",
    }
    Hexpire = 73 {
        name: "hexpire", arity: -6, flags: FIELD_EXPIRE, origin: Redis(7, 4),
        place: Group, split: No, keys: ONE, access: [UPDATES], events: FieldExpiry,
        complexity: "O(N) of N fields", between_clusters: FIELD_EXPIRY,
        syntax: "key seconds [NX | XX | GT | LT] FIELDS count field...",
        summary: "Sets fields to expire after a number of seconds, with NX, XX, GT and LT.",
    }
    HpExpire = 74 {
        name: "hpexpire", arity: -6, flags: FIELD_EXPIRE, origin: Redis(7, 4),
        place: Group, split: No, keys: ONE, access: [UPDATES], events: FieldExpiry,
        complexity: "O(N) of N fields", between_clusters: FIELD_EXPIRY,
        syntax: "key milliseconds [NX | XX | GT | LT] FIELDS count field...",
        summary: "Sets fields to expire after a number of milliseconds, with NX, XX, GT and LT.",
    }
    HexpireAt = 75 {
        name: "hexpireat", arity: -6, flags: FIELD_EXPIRE, origin: Redis(7, 4),
        place: Group, split: No, keys: ONE, access: [UPDATES], events: FieldExpiry,
        complexity: "O(N) of N fields", between_clusters: FIELD_EXPIRY,
        syntax: "key unix-seconds [NX | XX | GT | LT] FIELDS count field...",
        summary: "Sets fields to expire at a Unix time in seconds, with NX, XX, GT and LT.",
    }
    HpExpireAt = 76 {
        name: "hpexpireat", arity: -6, flags: FIELD_EXPIRE, origin: Redis(7, 4),
        place: Group, split: No, keys: ONE, access: [UPDATES], events: FieldExpiry,
        complexity: "O(N) of N fields", between_clusters: FIELD_EXPIRY,
        syntax: "key unix-milliseconds [NX | XX | GT | LT] FIELDS count field...",
        summary: "Sets fields to expire at a Unix time in milliseconds, with NX, XX, GT and LT.",
    }
    Httl = 77 {
        name: "httl", arity: -5, flags: FIELD_READ, origin: Redis(7, 4),
        place: Group, split: No, keys: ONE, access: [READS],
        complexity: "O(N) of N fields", between_clusters: LOCAL,
        syntax: "key FIELDS count field...",
        summary: "The seconds until fields expire.",
    }
    HpTtl = 78 {
        name: "hpttl", arity: -5, flags: FIELD_READ, origin: Redis(7, 4),
        place: Group, split: No, keys: ONE, access: [READS],
        complexity: "O(N) of N fields", between_clusters: LOCAL,
        syntax: "key FIELDS count field...",
        summary: "The milliseconds until fields expire.",
    }
    HexpireTime = 79 {
        name: "hexpiretime", arity: -5, flags: FIELD_READ, origin: Redis(7, 4),
        place: Group, split: No, keys: ONE, access: [READS],
        complexity: "O(N) of N fields", between_clusters: LOCAL,
        syntax: "key FIELDS count field...",
        summary: "The Unix times in seconds at which fields expire.",
    }
    HpExpireTime = 80 {
        name: "hpexpiretime", arity: -5, flags: FIELD_READ, origin: Redis(7, 4),
        place: Group, split: No, keys: ONE, access: [READS],
        complexity: "O(N) of N fields", between_clusters: LOCAL,
        syntax: "key FIELDS count field...",
        summary: "The Unix times in milliseconds at which fields expire.",
    }
    Hpersist = 81 {
        name: "hpersist", arity: -5, flags: FIELD_WRITE, origin: Redis(7, 4),
        place: Group, split: No, keys: ONE, access: [UPDATES], events: Changed("hpersist"),
        complexity: "O(N) of N fields", between_clusters: FIELD_EXPIRY,
        syntax: "key FIELDS count field...",
        summary: "Removes the expiry of fields.",
    }
    HgetEx = 82 {
        name: "hgetex", arity: -5, flags: FIELD_EXPIRE, origin: Redis(8, 0),
        place: Group, split: No, keys: ONE, access: [MODIFIES], events: FieldGetEx,
        complexity: "O(N) of N fields", between_clusters: FIELD_EXPIRY,
        syntax: "key [EX seconds | PX milliseconds | EXAT unix-seconds | PXAT unix-milliseconds | \
            PERSIST] FIELDS count field...",
        summary: "Returns the values of fields and changes their expiry.",
    }
    HsetEx = 83 {
        name: "hsetex", arity: -6, flags: FIELD_GROW, origin: Redis(8, 0),
        place: Group, split: No, keys: ONE, access: [UPDATES], events: FieldSetEx,
        complexity: "O(N) of N fields", between_clusters: FIELD_EXPIRY,
        syntax: "key [FNX | FXX] [EX seconds | PX milliseconds | EXAT unix-seconds | PXAT \
            unix-milliseconds | KEEPTTL] FIELDS count (field value)...",
        summary: "Sets fields and their expiry, with FNX, FXX and KEEPTTL.",
    }
    HgetDel = 84 {
        name: "hgetdel", arity: -5, flags: FIELD_WRITE, origin: Redis(8, 0),
        place: Group, split: No, keys: ONE, access: [POPS], events: Removed("hdel"),
        complexity: "O(N) of N fields", between_clusters: REMOVES,
        syntax: "key FIELDS count field...",
        summary: "Returns the values of fields and deletes them.",
    }
}}}}

pub(super) use rows;
