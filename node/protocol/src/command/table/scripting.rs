//! Scripts and functions: rows of the command table. The parent module explains the fields.

macro_rules! rows { ($($collected:tt)*) => { table! { $($collected)* Scripting {
    Eval = 210 {
        name: "eval", arity: -3, flags: SCRIPT,
        place: Group, split: No, keys: SCRIPT, access: [MODIFIES],
        complexity: "that of the script", between_clusters: SCRIPTED,
        syntax: "script numkeys [key]... [argument]...",
        summary: "Runs a Lua script atomically. It may use keys that it does not declare.",
    }
    EvalRo = 211 {
        name: "eval_ro", arity: -3, flags: SCRIPT_RO,
        place: Group, split: No, keys: SCRIPT, access: [READS],
        complexity: "that of the script", between_clusters: LOCAL,
        syntax: "script numkeys [key]... [argument]...",
        summary: "EVAL for a script that only reads.",
    }
    EvalSha = 212 {
        name: "evalsha", arity: -3, flags: SCRIPT,
        place: Group, split: No, keys: SCRIPT, access: [MODIFIES],
        complexity: "that of the script", between_clusters: SCRIPTED,
        syntax: "digest numkeys [key]... [argument]...",
        summary: "Runs a script that a node of this cluster has cached, by its SHA-1 digest.",
    }
    EvalShaRo = 213 {
        name: "evalsha_ro", arity: -3, flags: SCRIPT_RO,
        place: Group, split: No, keys: SCRIPT, access: [READS],
        complexity: "that of the script", between_clusters: LOCAL,
        syntax: "digest numkeys [key]... [argument]...",
        summary: "EVALSHA for a script that only reads.",
    }
    Fcall = 214 {
        name: "fcall", arity: -3, flags: SCRIPT,
        place: Group, split: No, keys: SCRIPT, access: [MODIFIES],
        complexity: "that of the function", between_clusters: SCRIPTED,
        syntax: "function numkeys [key]... [argument]...",
        summary: "Runs a function of the namespace atomically.",
    }
    FcallRo = 215 {
        name: "fcall_ro", arity: -3, flags: SCRIPT_RO,
        place: Group, split: No, keys: SCRIPT, access: [READS],
        complexity: "that of the function", between_clusters: LOCAL,
        syntax: "function numkeys [key]... [argument]...",
        summary: "FCALL for a function with the flag no-writes.",
    }
    Script = 216 {
        name: "script", arity: -2, flags: Flags::LEVEL_2,
        place: Connection, split: No, keys: NONE,
        complexity: "O(N) of N bytes or digests",
        between_clusters: "each cluster has its own cache",
        summary: "The cache of scripts.",
    }
    Function = 217 {
        name: "function", arity: -2, flags: SCRIPTING,
        place: EveryGroup, split: No, keys: NONE,
        complexity: "O(N) of N bytes in all libraries",
        between_clusters: "libraries reach other clusters only with `follow_definitions`",
        summary: "The function libraries of the namespace.",
    }
}}}}

pub(super) use rows;
