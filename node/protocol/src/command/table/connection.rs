//! Connections: rows of the command table. The parent module explains the fields.

macro_rules! rows { ($($collected:tt)*) => { table! { $($collected)* Connection {
    Ping = 223 {
        name: "ping", arity: -1, flags: Flags::FAST,
        place: Connection, split: No, keys: NONE,
        complexity: "O(1)", between_clusters: NOTHING,
        syntax: "[message]",
        summary: "Answers PONG, or its argument.",
    }
    Echo = 224 {
        name: "echo", arity: 2, flags: ALWAYS_FAST,
        place: Connection, split: No, keys: NONE,
        complexity: "O(1)", between_clusters: NOTHING,
        syntax: "message",
        summary: "Answers its argument.",
    }
    Hello = 225 {
        name: "hello", arity: -1, flags: BEFORE_AUTH,
        place: Connection, split: No, keys: NONE,
        complexity: "O(1)", between_clusters: NOTHING,
        syntax: "[protocol [AUTH user password] [SETNAME name]]",
        summary: "Chooses RESP2 or RESP3, with AUTH and SETNAME; describes the server.",
    }
    Auth = 226 {
        name: "auth", arity: -2, flags: BEFORE_AUTH,
        place: Connection, split: No, keys: NONE,
        complexity: "O(1)", between_clusters: NOTHING,
        syntax: "[user] password",
        summary: "Authenticates as a user, or with a password alone as `default`.",
    }
    Select = 228 {
        name: "select", arity: 2, flags: ALWAYS_FAST,
        place: Connection, split: No, keys: NONE,
        complexity: "O(1)", between_clusters: NOTHING,
        syntax: "namespace",
        summary: "Chooses a database by number or a namespace by name; 0 is `default`.",
    }
    Client = 229 {
        name: "client", arity: -2, flags: Flags::NONE,
        place: Connection, split: No, keys: NONE,
        complexity: "O(1); LIST O(N) of N connections", between_clusters: NOTHING,
        summary: "The connections of this node.",
    }
    Readonly = 230 {
        name: "readonly", arity: 1, flags: ALWAYS_FAST,
        place: Connection, split: No, keys: NONE,
        complexity: "O(1)", between_clusters: NOTHING,
        summary: "Allows reads of replicas that do not lead, and may be 5 seconds behind, or 28 \
            times `raft.rtt_ms` if that is longer (cluster port).",
    }
    Readwrite = 231 {
        name: "readwrite", arity: 1, flags: ALWAYS_FAST,
        place: Connection, split: No, keys: NONE,
        complexity: "O(1)", between_clusters: NOTHING,
        summary: "Reverts READONLY (cluster port).",
    }
    Quit = 232 {
        name: "quit", arity: -1, flags: BEFORE_AUTH,
        place: Connection, split: No, keys: NONE,
        complexity: "O(1)", between_clusters: NOTHING,
        summary: "Closes the connection.",
    }
    Reset = 233 {
        name: "reset", arity: 1, flags: BEFORE_AUTH,
        place: Connection, split: No, keys: NONE,
        complexity: "O(1)", between_clusters: NOTHING,
        summary: "Resets the connection to its initial state.",
    }
    Wait = 243 {
        name: "wait", arity: 3, flags: Flags::NOSCRIPT,
        place: Connection, split: No, keys: NONE,
        complexity: "O(N) of N groups", between_clusters: "counts replicas in this cluster only",
        syntax: "replicas milliseconds",
        summary: "Waits until so many replicas besides the leader have the connection's writes; \
            returns how many do.",
    }
    WaitAof = 244 {
        name: "waitaof", arity: 4, flags: Flags::NOSCRIPT, origin: Redis(7, 2),
        place: Connection, split: No, keys: NONE,
        complexity: "O(N) of N groups", between_clusters: "counts replicas in this cluster only",
        syntax: "local replicas milliseconds",
        summary: "WAIT with a local count, which is always 1: replicas sync their logs before they \
            acknowledge.",
    }
    WaitDc = 245 {
        name: "waitdc", arity: 3, flags: Flags::NOSCRIPT, origin: Extension,
        place: Connection, split: No, keys: NONE,
        complexity: "O(N) of N groups",
        between_clusters: "a confirmed write survives the loss of this cluster",
        syntax: "(count | cluster) milliseconds",
        summary: "Waits until a number of peer clusters, or a named one, have the connection's \
            writes; returns how many do.",
    }
    Sentinel = 253 {
        name: "sentinel", arity: -2, flags: Flags::NONE, origin: Extension,
        place: Connection, split: No, keys: NONE,
        complexity: "O(N) of N groups and nodes",
        between_clusters: "names a node of the home, if the namespace has one",
        summary: "Finds a node that takes writes. A master's name is a namespace, or `mymaster` \
            for database 0.",
    }
    Asking = 250 {
        name: "asking", arity: 1, flags: Flags::FAST,
        place: Connection, split: No, keys: NONE,
        complexity: "O(1)", between_clusters: NOTHING,
        summary: "Changes nothing, because no slot is ever being imported (cluster port).",
    }
}}}}

pub(super) use rows;
