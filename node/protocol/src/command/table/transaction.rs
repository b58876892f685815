//! Transactions: rows of the command table. The parent module explains the fields.

macro_rules! rows { ($($collected:tt)*) => { table! { $($collected)* Transaction {
    Multi = 194 {
        name: "multi", arity: 1, flags: SESSION,
        place: Transaction, split: No, keys: NONE,
        complexity: "O(1)", between_clusters: ONE_UNIT,
        summary: "Begins a transaction: commands are queued until EXEC.",
    }
    Exec = 195 {
        name: "exec", arity: 1, flags: ALWAYS.and(Flags::NOSCRIPT).and(Flags::SKIP_SLOWLOG),
        place: Transaction, split: No, keys: NONE,
        complexity: "that of the queued commands", between_clusters: ONE_UNIT,
        summary: "Executes the queued commands, all or nothing, if no watched key was changed. All \
            keys must be in one group, and in one slot if the namespace is synced and not \
            colocated.",
    }
    Discard = 196 {
        name: "discard", arity: 1, flags: SESSION,
        place: Transaction, split: No, keys: NONE,
        complexity: "O(N) of N queued commands", between_clusters: NOTHING,
        summary: "Discards the queued commands and unwatches all keys.",
    }
    Watch = 197 {
        name: "watch", arity: -2, flags: SESSION,
        place: Transaction, split: No, keys: ALL, access: [INSPECTS],
        complexity: "O(1) for each key",
        between_clusters: "notices what this cluster merges, not writes still in flight",
        syntax: "key...",
        summary: "Makes EXEC return nil if one of the keys changes before it.",
    }
    Unwatch = 198 {
        name: "unwatch", arity: 1, flags: SESSION,
        place: Transaction, split: No, keys: NONE,
        complexity: "O(1)", between_clusters: NOTHING,
        summary: "Unwatches all keys.",
    }
    // The commands in it publish their own events.
    Txn = 199 {
        name: "txn", arity: -5, flags: WRITE, origin: Extension,
        place: Transaction, split: No, keys: SECOND, access: [READS], events: Silent,
        complexity: "that of the commands", between_clusters: ONE_UNIT,
        syntax: "(IF key (EXISTS | NOTEXISTS | (EQ | NE | GT | GE | LT | LE) value))... THEN \
            [count word...]... [ELSE [count word...]...]",
        summary: "TXN IF key EXISTS, NOTEXISTS, or EQ, NE, GT, GE, LT or LE value [IF ...] THEN [n \
            command ...] [ELSE [n command ...]]: executes one list of commands or the other, all \
            or nothing. n is the number of words of the command after it.",
    }
}}}}

pub(super) use rows;
