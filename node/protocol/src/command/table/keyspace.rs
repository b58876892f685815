//! Keys: rows of the command table. The parent module explains the fields.

macro_rules! rows { ($($collected:tt)*) => { table! { $($collected)* Keyspace {
    Del = 26 {
        name: "del", arity: -2, flags: WRITE,
        place: Group, split: Count, keys: ALL, access: [DELETES], events: Deleted,
        complexity: "O(N) of N keys", between_clusters: REMOVES_KEY,
        syntax: "key...",
        summary: "Deletes keys.",
    }
    Unlink = 27 {
        name: "unlink", arity: -2, flags: WRITE_FAST,
        place: Group, split: Count, keys: ALL, access: [DELETES], events: Deleted,
        complexity: "O(N) of N keys", between_clusters: REMOVES_KEY,
        syntax: "key...",
        summary: "Deletes keys; the same as DEL, which is as quick here.",
    }
    Exists = 28 {
        name: "exists", arity: -2, flags: READ_FAST,
        place: Group, split: Count, keys: ALL, access: [INSPECTS],
        complexity: "O(N) of N keys", between_clusters: LOCAL,
        syntax: "key...",
        summary: "How many of the keys exist.",
    }
    Touch = 29 {
        name: "touch", arity: -2, flags: READ_FAST,
        place: Group, split: Count, keys: ALL, access: [INSPECTS],
        complexity: "O(N) of N keys", between_clusters: LOCAL,
        syntax: "key...",
        summary: "How many of the keys exist; no access times are kept.",
    }
    Type = 30 {
        name: "type", arity: 2, flags: READ_FAST,
        place: Group, split: No, keys: ONE, access: [INSPECTS],
        complexity: "O(1)", between_clusters: LOCAL,
        syntax: "key",
        summary: "The type of a key.",
    }
    Expire = 31 {
        name: "expire", arity: -3, flags: WRITE_FAST,
        place: Group, split: No, keys: ONE, access: [UPDATES], events: Expiry,
        complexity: "O(1)", between_clusters: EXPIRY,
        syntax: "key seconds [NX | XX | GT | LT]",
        summary: "Sets a key to expire after so many seconds, with NX, XX, GT, LT.",
    }
    Pexpire = 32 {
        name: "pexpire", arity: -3, flags: WRITE_FAST,
        place: Group, split: No, keys: ONE, access: [UPDATES], events: Expiry,
        complexity: "O(1)", between_clusters: EXPIRY,
        syntax: "key milliseconds [NX | XX | GT | LT]",
        summary: "Sets a key to expire after so many milliseconds, with NX, XX, GT, LT.",
    }
    ExpireAt = 33 {
        name: "expireat", arity: -3, flags: WRITE_FAST,
        place: Group, split: No, keys: ONE, access: [UPDATES], events: Expiry,
        complexity: "O(1)", between_clusters: EXPIRY,
        syntax: "key unix-seconds [NX | XX | GT | LT]",
        summary: "Sets a key to expire at a Unix time in seconds, with NX, XX, GT, LT.",
    }
    PexpireAt = 34 {
        name: "pexpireat", arity: -3, flags: WRITE_FAST,
        place: Group, split: No, keys: ONE, access: [UPDATES], events: Expiry,
        complexity: "O(1)", between_clusters: EXPIRY,
        syntax: "key unix-milliseconds [NX | XX | GT | LT]",
        summary: "Sets a key to expire at a Unix time in milliseconds, with NX, XX, GT, LT.",
    }
    ExpireTime = 35 {
        name: "expiretime", arity: 2, flags: READ_FAST,
        place: Group, split: No, keys: ONE, access: [READS],
        complexity: "O(1)", between_clusters: LOCAL,
        syntax: "key",
        summary: "When a key expires, as a Unix time in seconds.",
    }
    PexpireTime = 36 {
        name: "pexpiretime", arity: 2, flags: READ_FAST,
        place: Group, split: No, keys: ONE, access: [READS],
        complexity: "O(1)", between_clusters: LOCAL,
        syntax: "key",
        summary: "When a key expires, as a Unix time in milliseconds.",
    }
    Ttl = 37 {
        name: "ttl", arity: 2, flags: READ_FAST,
        place: Group, split: No, keys: ONE, access: [READS],
        complexity: "O(1)", between_clusters: LOCAL,
        syntax: "key",
        summary: "Seconds until a key expires.",
    }
    Pttl = 38 {
        name: "pttl", arity: 2, flags: READ_FAST,
        place: Group, split: No, keys: ONE, access: [READS],
        complexity: "O(1)", between_clusters: LOCAL,
        syntax: "key",
        summary: "Milliseconds until a key expires.",
    }
    Persist = 39 {
        name: "persist", arity: 2, flags: WRITE_FAST,
        place: Group, split: No, keys: ONE, access: [UPDATES], events: Expiry,
        complexity: "O(1)", between_clusters: EXPIRY,
        syntax: "key",
        summary: "Removes the expiry of a key.",
    }
    Scan = 40 {
        name: "scan", arity: -2, flags: READ,
        place: EveryGroup, split: No, keys: NONE,
        complexity: "O(1) per call, O(N) in all", between_clusters: LOCAL,
        syntax: "cursor [MATCH pattern] [COUNT count] [TYPE type]",
        summary: "Iterates over all keys of the namespace, with MATCH, COUNT and TYPE.",
    }
    DbSize = 41 {
        name: "dbsize", arity: 1, flags: READ_FAST,
        place: EveryGroup, split: No, keys: NONE,
        complexity: "O(N) of N keys", between_clusters: LOCAL,
        summary: "How many keys the namespace has.",
    }
    Keys = 42 {
        name: "keys", arity: 2, flags: READ,
        place: EveryGroup, split: No, keys: NONE,
        complexity: "O(N) of N keys", between_clusters: LOCAL,
        syntax: "pattern",
        summary: "All keys that match a pattern, up to 48 MiB of them; each group is read at a \
            different moment.",
    }
    RandomKey = 43 {
        name: "randomkey", arity: 1, flags: READ,
        place: EveryGroup, split: No, keys: NONE,
        complexity: "O(1); O(N) where N keys have expired", between_clusters: LOCAL,
        summary: "A random key; groups are chosen round-robin.",
    }
    Sort = 44 {
        name: "sort", arity: -2, flags: GROW_MOVABLE,
        place: Group, split: No, keys: SORTED, access: [READS, REPLACES], events: Sort,
        complexity: SORT, between_clusters: STORES_LIST,
        syntax: "key [BY pattern] [LIMIT offset count] [GET pattern]... [ASC | DESC] [ALPHA] \
            [STORE destination]",
        summary: "The elements of a list, set or sorted set in order, with BY, LIMIT, GET, ASC, \
            DESC, ALPHA and STORE. With several partitions, a pattern of BY or GET \
            needs the key's hash tag or routing prefix before its `*`.",
    }
    SortRo = 45 {
        name: "sort_ro", arity: -2, flags: READ_MOVABLE,
        place: Group, split: No, keys: ONE, access: [READS],
        complexity: SORT, between_clusters: LOCAL,
        syntax: "key [BY pattern] [LIMIT offset count] [GET pattern]... [ASC | DESC] [ALPHA]",
        summary: "SORT without STORE.",
    }
    Copy = 46 {
        name: "copy", arity: -3, flags: GROW,
        place: Group, split: No, keys: TWO, access: [READS, REPLACES], events: Copy,
        complexity: "O(N) of N elements",
        between_clusters: "the target is overwritten: the later write wins; counters arrive as \
            numbers",
        syntax: "source destination [DB database] [REPLACE]",
        summary: "Copies a key, with REPLACE and DB; at most 16 MiB to another \
            database.",
    }
    Rename = 47 {
        name: "rename", arity: 3, flags: WRITE,
        place: Group, split: No, keys: TWO, access: [POPS, REPLACES], events: Rename,
        complexity: "O(N) of N elements", between_clusters: MOVES,
        syntax: "source destination",
        summary: "Gives a key another name, which rewrites its rows.",
    }
    RenameNx = 48 {
        name: "renamenx", arity: 3, flags: WRITE_FAST,
        place: Group, split: No, keys: TWO, access: [POPS, CREATES], events: Rename,
        complexity: "O(N) of N elements", between_clusters: MOVES,
        syntax: "source destination",
        summary: "RENAME, if the new name is not taken in this cluster.",
    }
    Dump = 49 {
        name: "dump", arity: 2, flags: READ,
        place: Group, split: No, keys: ONE, access: [READS],
        complexity: "O(N) of N elements", between_clusters: LOCAL,
        syntax: "key",
        summary: "The value of a key as bytes that RESTORE takes, here or in Redis 4 and newer; 16 \
            MiB at most.",
    }
    Restore = 50 {
        name: "restore", arity: -4, flags: GROW,
        place: Group, split: No, keys: ONE, access: [REPLACES], events: Restore,
        complexity: "O(N*log(N)) of N elements",
        between_clusters: "the key is overwritten: the later write wins; counters arrive as \
            numbers",
        syntax: "key milliseconds payload [REPLACE] [ABSTTL] [IDLETIME seconds] [FREQ frequency]",
        summary: "Creates a key from a payload of DUMP, made here or in Redis up to 8.8, with \
            REPLACE and ABSTTL; at most 20 MiB, including streams but no module types. IDLETIME \
            and FREQ are checked and change nothing, since nothing is evicted.",
    }
    RestoreAsking = 51 {
        name: "restore-asking", arity: -4, flags: GROW.and(Flags::ASKING).and(Flags::LEVEL_2),
        place: Group, split: No, keys: ONE, access: [REPLACES], events: Restore,
        complexity: "O(N*log(N)) of N elements",
        between_clusters: "the key is overwritten: the later write wins; counters arrive as \
            numbers",
        syntax: "key milliseconds payload [REPLACE] [ABSTTL] [IDLETIME seconds] [FREQ frequency]",
        summary: "RESTORE, as the MIGRATE of a Redis Cluster node sends it.",
    }
    // Its steps, RESTORE and DEL, publish the events.
    Move = 52 {
        name: "move", arity: 3, flags: WRITE_FAST.and(Flags::LEVEL_2),
        place: EveryGroup, split: No, keys: ONE, access: [MODIFIES], events: Silent,
        complexity: "O(N) of N elements",
        between_clusters: "a delete in one database and an overwrite in the other, which arrive \
            separately",
        syntax: "key database",
        summary: "Moves a key of at most 16 MiB to another database; for a moment both have it.",
    }
    // Its DEL step publishes the events.
    Migrate = 53 {
        name: "migrate", arity: -6, flags: WRITE_MOVABLE,
        place: EveryGroup, split: No, keys: MIGRATED, access: [POPS], events: Silent,
        complexity: "O(N) of N elements",
        between_clusters: "the delete is replicated, also to a target that is a linked cluster \
            with the same namespace",
        syntax: "host port key database milliseconds [COPY] [REPLACE] [AUTH password | AUTH2 user \
            password] [KEYS key...]",
        summary: "Sends keys of at most 16 MiB each to another server and deletes them here, with \
            COPY, REPLACE, AUTH, AUTH2 and KEYS.",
    }
    FlushDb = 54 {
        name: "flushdb", arity: -1, flags: WRITE.and(Flags::LEVEL_2),
        place: EveryGroup, split: No, keys: NONE, events: Silent,
        complexity: "O(groups); O(N) of N keys if synced",
        between_clusters: "a DEL of every key that this cluster has, so it empties all clusters; a \
            key that is still on its way survives",
        syntax: "[ASYNC | SYNC]",
        summary: "Deletes all keys of the namespace, and replies when they are gone, also with \
            ASYNC.",
    }
    FlushAll = 55 {
        name: "flushall", arity: -1, flags: WRITE.and(Flags::LEVEL_2),
        place: EveryGroup, split: No, keys: NONE, events: Silent,
        complexity: "that of FLUSHDB in each database", between_clusters: "as FLUSHDB",
        syntax: "[ASYNC | SYNC]",
        summary: "FLUSHDB in the databases 0 to 15, but in no named namespace.",
    }
    Object = 56 {
        name: "object", arity: -2, flags: READ,
        place: Group, split: No, keys: SECOND, access: [INSPECTS],
        complexity: "O(1); ENCODING of a collection O(N) of N elements, 512 at most",
        between_clusters: LOCAL,
        summary: "Metadata of a key's value.",
    }
}}}}

pub(super) use rows;
