//! Streams: rows of the command table. The parent module explains the fields.

macro_rules! rows { ($($collected:tt)*) => { table! { $($collected)* Stream {
    Xadd = 170 {
        name: "xadd", arity: -5, flags: GROW_FAST.and(Flags::SHIPS_LEVEL_2),
        place: Group, split: No, keys: ONE, access: [UPDATES], events: StreamAdd,
        complexity: "O(1), and the cost of XTRIM if it trims",
        between_clusters: "entries are united and generated IDs never collide; of two equal \
            explicit IDs the later write wins",
        syntax: "key [NOMKSTREAM] [KEEPREF | DELREF | ACKED] [(MAXLEN | MINID) [= | ~] threshold \
            [LIMIT count]] (* | id) (field value)...",
        summary: "Appends an entry to a stream, and trims it if MAXLEN or MINID is given.",
    }
    Xrange = 171 {
        name: "xrange", arity: -4, flags: READ.and(Flags::LEVEL_2),
        place: Group, split: No, keys: ONE, access: [READS],
        complexity: "O(N) of N entries returned", between_clusters: LOCAL,
        syntax: "key first-id last-id [COUNT count]",
        summary: "The entries in a range of IDs.",
    }
    XrevRange = 172 {
        name: "xrevrange", arity: -4, flags: READ.and(Flags::LEVEL_2),
        place: Group, split: No, keys: ONE, access: [READS],
        complexity: "O(N) of N entries returned", between_clusters: LOCAL,
        syntax: "key last-id first-id [COUNT count]",
        summary: "The entries in a range of IDs, the newest first.",
    }
    Xlen = 173 {
        name: "xlen", arity: 2, flags: READ_FAST.and(Flags::LEVEL_2),
        place: Group, split: No, keys: ONE, access: [INSPECTS],
        complexity: "O(1)", between_clusters: LOCAL,
        syntax: "key",
        summary: "The number of entries in a stream.",
    }
    Xdel = 174 {
        name: "xdel", arity: -3, flags: WRITE_FAST.and(Flags::SHIPS_LEVEL_2),
        place: Group, split: No, keys: ONE, access: [REMOVES], events: ChangedIfCounted("xdel"),
        complexity: "O(1) for each ID", between_clusters: REMOVES_ENTRIES,
        syntax: "key id...",
        summary: "Removes entries by ID.",
    }
    Xtrim = 175 {
        name: "xtrim", arity: -4, flags: WRITE.and(Flags::SHIPS_LEVEL_2),
        place: Group, split: No, keys: ONE, access: [REMOVES], events: ChangedIfCounted("xtrim"),
        complexity: "O(N) of N entries removed; with MINID, DELREF or ACKED also of the groups \
            and the entries that they keep",
        between_clusters: REMOVES_ENTRIES,
        syntax: "key (MAXLEN | MINID) [= | ~] threshold [LIMIT count] [KEEPREF | DELREF | ACKED]",
        summary: "Removes the oldest entries, by MAXLEN or MINID.",
    }
    XsetId = 176 {
        name: "xsetid", arity: -3, flags: GROW_FAST.and(Flags::SHIPS_LEVEL_2),
        place: Group, split: No, keys: ONE, access: [UPDATES], events: Changed("xsetid"),
        complexity: "O(1)",
        between_clusters: "the highest ID of any cluster counts, so it cannot lower one that \
            another cluster has recorded",
        syntax: "key last-id [ENTRIESADDED count] [MAXDELETEDID id]",
        summary: "Sets a stream's last ID and counters.",
    }
    Xread = 177 {
        name: "xread", arity: -4, flags: READ_MOVABLE.and(Flags::BLOCKING).and(Flags::LEVEL_2),
        place: Group, split: No, keys: STREAMS, access: [READS],
        complexity: "O(N) of N entries returned",
        between_clusters: "misses an entry from another cluster that arrives below an ID it has \
            passed: write a stream in one cluster only",
        syntax: "[COUNT count] [BLOCK milliseconds] STREAMS key... id...",
        summary: "The entries after given IDs in one or more streams; with BLOCK it waits for one.",
    }
    XreadGroup = 178 {
        name: "xreadgroup", arity: -7, flags: WAIT_MOVABLE.and(Flags::LEVEL_2),
        place: Group, split: No, keys: STREAMS, access: [READS], events: NewConsumer,
        complexity: "O(N) of N entries returned", between_clusters: AT_LEAST_ONCE,
        syntax: "GROUP group consumer [COUNT count] [BLOCK milliseconds] [CLAIM \
            idle-milliseconds] [NOACK] STREAMS key... id...",
        summary: "Delivers a group's new entries to a consumer, or its pending ones again; with \
            BLOCK it waits for one.",
    }
    Xgroup = 179 {
        name: "xgroup", arity: -2, flags: GROW.and(Flags::SHIPS_LEVEL_2),
        place: Group, split: No, keys: SECOND, access: [INSERTS], events: ConsumerGroup,
        complexity: "O(1); DELCONSUMER O(N) of N pending entries",
        between_clusters: "concurrent CREATE and SETID skip only the entries that all of them skip",
        summary: "Creates and removes consumer groups and consumers.",
    }
    Xack = 180 {
        name: "xack", arity: -4, flags: WRITE_FAST.and(Flags::LEVEL_2),
        place: Group, split: No, keys: ONE, access: [UPDATES], events: Silent,
        complexity: "O(1) for each ID", between_clusters: AT_LEAST_ONCE,
        syntax: "key group id...",
        summary: "Acknowledges pending entries of a consumer group.",
    }
    Xpending = 181 {
        name: "xpending", arity: -3, flags: READ.and(Flags::LEVEL_2),
        place: Group, split: No, keys: ONE, access: [READS],
        complexity: "O(N) of N pending entries examined, or of N consumers for the summary",
        between_clusters: LOCAL,
        syntax: "key group [[IDLE milliseconds] first-id last-id count [consumer]]",
        summary: "The pending entries of a consumer group.",
    }
    Xclaim = 182 {
        name: "xclaim", arity: -6, flags: WRITE_FAST.and(Flags::LEVEL_2),
        place: Group, split: No, keys: ONE, access: [MODIFIES], events: NewConsumer,
        complexity: "O(1) for each ID", between_clusters: AT_LEAST_ONCE,
        syntax: "key group consumer idle-milliseconds id... [IDLE milliseconds] [TIME \
            unix-milliseconds] [RETRYCOUNT count] [FORCE] [JUSTID] [LASTID id]",
        summary: "Moves pending entries to a consumer, by ID.",
    }
    XautoClaim = 183 {
        name: "xautoclaim", arity: -6, flags: WRITE_FAST.and(Flags::LEVEL_2),
        place: Group, split: No, keys: ONE, access: [POPS], events: NewConsumer,
        complexity: "O(COUNT)", between_clusters: AT_LEAST_ONCE,
        syntax: "key group consumer idle-milliseconds first-id [COUNT count] [JUSTID]",
        summary: "Moves idle pending entries to a consumer, and returns a cursor.",
    }
    Xinfo = 184 {
        name: "xinfo", arity: -2, flags: READ.and(Flags::LEVEL_2),
        place: Group, split: No, keys: SECOND, access: [READS],
        complexity: "O(N) of N groups, consumers and entries listed", between_clusters: LOCAL,
        summary: "Describes a stream, its groups or a group's consumers.",
    }
    Xdel as XdelEx = 255 {
        name: "xdelex", arity: -5, flags: STREAM_DELETE, origin: Redis(8, 2),
        place: Group, split: No, keys: ONE, access: [REMOVES], events: StreamDelete,
        complexity: "O(1) for each ID; with DELREF or ACKED O(N) of N groups",
        between_clusters: REMOVES_ENTRIES,
        syntax: "key [KEEPREF | DELREF | ACKED] IDS count id...",
        summary: "Removes entries by ID, with KEEPREF, DELREF or ACKED for consumer groups.",
    }
    Xdel as XackDel = 256 {
        name: "xackdel", arity: -6, flags: STREAM_DELETE, origin: Redis(8, 2),
        place: Group, split: No, keys: ONE, access: [UPDATES_AND_REMOVES], events: StreamDelete,
        complexity: "O(1) for each ID; with DELREF or ACKED O(N) of N groups",
        between_clusters: REMOVES_ENTRIES,
        syntax: "key group [KEEPREF | DELREF | ACKED] IDS count id...",
        summary: "Acknowledges pending entries, and removes them as XDELEX does.",
    }
}}}}

pub(super) use rows;
