//! Secondary indexes: rows of the command table. The parent module explains the fields.

macro_rules! rows { ($($collected:tt)*) => { table! { $($collected)* Search {
    FtCreate = 218 {
        name: "ft.create", arity: -2, flags: GROW.and(INDEXES), origin: Extension,
        place: EveryGroup, split: No, keys: NONE, events: Silent,
        complexity: "O(groups), then O(N) of N keys in the background",
        between_clusters: OWN_INDEXES,
        syntax: "index [ON HASH] [PREFIX count prefix...] SCHEMA (field [AS name] (TAG \
            [SEPARATOR character] [CASESENSITIVE] | NUMERIC) [SORTABLE] [NOINDEX])...",
        summary: "Creates a secondary index on TAG and NUMERIC fields of hashes.",
    }
    FtDropIndex = 219 {
        name: "ft.dropindex", arity: -2, flags: WRITE.and(INDEXES), origin: Extension,
        place: EveryGroup, split: No, keys: NONE, events: Silent,
        complexity: "O(groups); with DD O(N) of N keys",
        between_clusters: "other clusters drop the index only with `follow_definitions`; DD \
            deletes the hashes as DEL does",
        syntax: "index [DD]",
        summary: "Drops an index, and with DD its hashes.",
    }
    FtInfo = 220 {
        name: "ft.info", arity: 2, flags: READ.and(INDEXES), origin: Extension,
        place: EveryGroup, split: No, keys: NONE,
        complexity: "O(groups)", between_clusters: OWN_INDEXES,
        syntax: "index",
        summary: "The definition and size of an index, and how much of it is built.",
    }
    FtList = 221 {
        name: "ft._list", arity: 1, flags: READ.and(INDEXES), origin: Extension,
        place: EveryGroup, split: No, keys: NONE,
        complexity: "O(N) of N indexes", between_clusters: OWN_INDEXES,
        summary: "The names of the namespace's indexes.",
    }
    FtSearch = 222 {
        name: "ft.search", arity: -3, flags: READ.and(INDEXES), origin: Extension,
        place: EveryGroup, split: No, keys: NONE,
        complexity: "O(N) of N matches for one or two fields; otherwise of N candidates",
        between_clusters: LOCAL,
        syntax: "index query [NOCONTENT] [FILTER field min max]... [INKEYS count name...] [RETURN \
            count field...] [SORTBY field [ASC | DESC]] [LIMIT offset count] [PARAMS count (name \
            value)...]",
        summary: "The hashes that match a query on tags and numeric ranges, with SORTBY, LIMIT, \
            RETURN, NOCONTENT, FILTER, INKEYS and PARAMS.",
    }
}}}}

pub(super) use rows;
