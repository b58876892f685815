//! Server: rows of the command table. The parent module explains the fields.

macro_rules! rows { ($($collected:tt)*) => { table! { $($collected)* Server {
    Monitor = 209 {
        name: "monitor", arity: 1, flags: ALWAYS.and(Flags::ADMIN).and(Flags::NOSCRIPT),
        place: Connection, split: No, keys: NONE,
        complexity: "O(N) of N monitors, for each command", between_clusters: SERVER,
        summary: "Streams the commands of this node's clients, without passwords.",
    }
    Acl = 227 {
        name: "acl", arity: -2, flags: Flags::NONE,
        place: Connection, split: No, keys: NONE,
        complexity: "O(N) of N users",
        between_clusters: "users reach other clusters only with `follow_definitions`",
        summary: "Users and their rights.",
    }
    Command = 234 {
        name: "command", arity: -1, flags: ALWAYS,
        place: Connection, split: No, keys: NONE,
        complexity: "O(N) of N commands", between_clusters: SERVER,
        summary: "Lists the commands: the same as COMMAND INFO.",
    }
    Time = 235 {
        name: "time", arity: 1, flags: ALWAYS_FAST,
        place: Connection, split: No, keys: NONE,
        complexity: "O(1)", between_clusters: SERVER,
        summary: "This node's clock, in seconds and microseconds; it is read to a millisecond.",
    }
    Info = 236 {
        name: "info", arity: -1, flags: ALWAYS,
        place: Connection, split: No, keys: NONE,
        complexity: "O(1)", between_clusters: SERVER,
        syntax: "[section]...",
        summary: "Facts and counters of this node, by section.",
    }
    Config = 237 {
        name: "config", arity: -2, flags: Flags::NONE,
        place: Connection, split: No, keys: NONE,
        complexity: "O(N) of N settings", between_clusters: SERVER,
        summary: "Settings of this node.",
    }
    Slowlog = 238 {
        name: "slowlog", arity: -2, flags: Flags::NONE,
        place: Connection, split: No, keys: NONE,
        complexity: "O(N) of N entries", between_clusters: SERVER,
        summary: "The slow commands of this node's clients.",
    }
    Latency = 239 {
        name: "latency", arity: -2, flags: Flags::NONE,
        place: Connection, split: No, keys: NONE,
        complexity: "O(N) of N samples or commands", between_clusters: SERVER,
        summary: "Latency spikes and histograms of this node's commands.",
    }
    Memory = 240 {
        name: "memory", arity: -2, flags: READ.and(Flags::LEVEL_2),
        place: Group, split: No, keys: SECOND, access: [INSPECTS],
        complexity: "O(1); USAGE O(N) of N samples", between_clusters: LOCAL,
        summary: "The size of a key, and this node's memory.",
    }
    Module = 241 {
        name: "module", arity: -2, flags: Flags::NONE,
        place: Connection, split: No, keys: NONE,
        complexity: "O(1)", between_clusters: SERVER,
        summary: "Modules, of which there are none.",
    }
    Role = 242 {
        name: "role", arity: 1, flags: ALWAYS_FAST.and(Flags::NOSCRIPT),
        place: Connection, split: No, keys: NONE,
        complexity: "O(N) of N groups", between_clusters: SERVER,
        summary: "On the plain port `master`, or `slave` outside the namespace's home; on the \
            cluster port, the role that CLUSTER NODES shows.",
    }
    Save = 246 {
        name: "save", arity: 1, flags: SAVES.and(Flags::NO_MULTI),
        place: Connection, split: No, keys: NONE,
        complexity: "O(1)", between_clusters: SERVER,
        summary: "Succeeds at once, because every acknowledged write is on disk already. It writes \
            no RDB file.",
    }
    BgSave = 247 {
        name: "bgsave", arity: -1, flags: SAVES,
        place: Connection, split: No, keys: NONE,
        complexity: "O(1)", between_clusters: SERVER,
        syntax: "[SCHEDULE]",
        summary: "The same as SAVE.",
    }
    LastSave = 248 {
        name: "lastsave", arity: 1, flags: ALWAYS_FAST,
        place: Connection, split: No, keys: NONE,
        complexity: "O(1)", between_clusters: SERVER,
        summary: "The time up to which acknowledged writes are on disk, which is now.",
    }
    Lolwut = 249 {
        name: "lolwut", arity: -1, flags: READ_FAST,
        place: Connection, split: No, keys: NONE,
        complexity: "O(1)", between_clusters: SERVER,
        syntax: "[VERSION version]",
        summary: "The version, without a drawing.",
    }
    Flotilla = 251 {
        name: "flotilla", arity: -2, flags: READ, origin: Extension,
        place: EveryGroup, split: No, keys: NONE,
        complexity: "O(N) of N conflicts remembered by each group",
        between_clusters: "depends on the subcommand",
        summary: "Flotilla's own subcommands.",
    }
    Cluster = 252 {
        name: "cluster", arity: -2, flags: Flags::NONE,
        place: Connection, split: No, keys: NONE,
        complexity: "O(N) of N nodes", between_clusters: SERVER,
        summary: "Which nodes serve the slots of the namespace (cluster port).",
    }
}}}}

pub(super) use rows;
