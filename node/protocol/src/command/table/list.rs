//! Lists: rows of the command table. The parent module explains the fields.

macro_rules! rows { ($($collected:tt)*) => { table! { $($collected)* List {
    Lpush = 105 {
        name: "lpush", arity: -3, flags: GROW_FAST,
        place: Group, split: No, keys: ONE, access: [INSERTS], events: Written("lpush"),
        complexity: "O(N) of N elements given", between_clusters: PUSHES,
        syntax: "key element...",
        summary: "Puts elements before the first of a list.",
    }
    Rpush = 106 {
        name: "rpush", arity: -3, flags: GROW_FAST,
        place: Group, split: No, keys: ONE, access: [INSERTS], events: Written("rpush"),
        complexity: "O(N) of N elements given", between_clusters: PUSHES,
        syntax: "key element...",
        summary: "Puts elements after the last of a list.",
    }
    LpushX = 107 {
        name: "lpushx", arity: -3, flags: GROW_FAST,
        place: Group, split: No, keys: ONE, access: [INSERTS], events: Written("lpush"),
        complexity: "O(N) of N elements given", between_clusters: PUSHES_IF,
        syntax: "key element...",
        summary: "LPUSH, if the list exists.",
    }
    RpushX = 108 {
        name: "rpushx", arity: -3, flags: GROW_FAST,
        place: Group, split: No, keys: ONE, access: [INSERTS], events: Written("rpush"),
        complexity: "O(N) of N elements given", between_clusters: PUSHES_IF,
        syntax: "key element...",
        summary: "RPUSH, if the list exists.",
    }
    Lpop = 109 {
        name: "lpop", arity: -2, flags: WRITE_FAST,
        place: Group, split: No, keys: ONE, access: [POPS], events: Popped("lpop"),
        complexity: "O(N) of N popped", between_clusters: POPS_ELEMENT,
        syntax: "key [count]",
        summary: "Removes elements from the left end and returns them.",
    }
    Rpop = 110 {
        name: "rpop", arity: -2, flags: WRITE_FAST,
        place: Group, split: No, keys: ONE, access: [POPS], events: Popped("rpop"),
        complexity: "O(N) of N popped", between_clusters: POPS_ELEMENT,
        syntax: "key [count]",
        summary: "Removes elements from the right end and returns them.",
    }
    Lmpop = 111 {
        name: "lmpop", arity: -4, flags: WRITE_MOVABLE,
        place: Group, split: No, keys: COUNTED, access: [POPS], events: ListMultiPop,
        complexity: "O(K+N) of K keys and N popped", between_clusters: POPS_ELEMENT,
        syntax: "numkeys key... (LEFT | RIGHT) [COUNT count]",
        summary: "Removes elements from an end of the first of the keys that is not empty.",
    }
    Lmove = 112 {
        name: "lmove", arity: 5, flags: GROW,
        place: Group, split: No, keys: TWO, access: [POPS, INSERTS], events: ListMove,
        complexity: "O(1)", between_clusters: MOVES_ELEMENT,
        syntax: "source destination (LEFT | RIGHT) (LEFT | RIGHT)",
        summary: "Moves an element from an end of a list to an end of the same or another one.",
    }
    RpopLpush = 113 {
        name: "rpoplpush", arity: 3, flags: GROW,
        place: Group, split: No, keys: TWO, access: [POPS, INSERTS], events: ListMove,
        complexity: "O(1)", between_clusters: MOVES_ELEMENT,
        syntax: "source destination",
        summary: "LMOVE from the right end to the left one; its old name.",
    }
    BlPop = 114 {
        name: "blpop", arity: -3, flags: WAIT,
        place: Group, split: No, keys: BUT_LAST, access: [POPS], events: Popped("lpop"),
        complexity: "O(K) of K keys", between_clusters: POPS_ELEMENT,
        syntax: "key... seconds",
        summary: "Removes an element from the left end of the first of the keys that is not empty; \
            waits for one, for so many seconds, 0 for no timeout.",
    }
    BrPop = 115 {
        name: "brpop", arity: -3, flags: WAIT,
        place: Group, split: No, keys: BUT_LAST, access: [POPS], events: Popped("rpop"),
        complexity: "O(K) of K keys", between_clusters: POPS_ELEMENT,
        syntax: "key... seconds",
        summary: "Removes an element from the right end of the first of the keys that is not \
            empty; waits for one, for so many seconds, 0 for no timeout.",
    }
    BlmPop = 116 {
        name: "blmpop", arity: -5, flags: WAIT_MOVABLE,
        place: Group, split: No, keys: COUNTED_SECOND, access: [POPS], events: ListMultiPop,
        complexity: "O(K+N) of K keys and N popped", between_clusters: POPS_ELEMENT,
        syntax: "seconds numkeys key... (LEFT | RIGHT) [COUNT count]",
        summary: "LMPOP; waits for an element, for so many seconds, 0 for no timeout.",
    }
    BlMove = 117 {
        name: "blmove", arity: 6, flags: WAIT_GROW,
        place: Group, split: No, keys: TWO, access: [POPS, INSERTS], events: ListMove,
        complexity: "O(1)", between_clusters: MOVES_ELEMENT,
        syntax: "source destination (LEFT | RIGHT) (LEFT | RIGHT) seconds",
        summary: "LMOVE; waits for an element, for so many seconds, 0 for no timeout.",
    }
    BrpopLpush = 118 {
        name: "brpoplpush", arity: 4, flags: WAIT_GROW,
        place: Group, split: No, keys: TWO, access: [POPS, INSERTS], events: ListMove,
        complexity: "O(1)", between_clusters: MOVES_ELEMENT,
        syntax: "source destination seconds",
        summary: "BLMOVE from the right end to the left one; its old name.",
    }
    Llen = 119 {
        name: "llen", arity: 2, flags: READ_FAST,
        place: Group, split: No, keys: ONE, access: [INSPECTS],
        complexity: "O(1)", between_clusters: LOCAL,
        syntax: "key",
        summary: "How many elements a list has.",
    }
    Lindex = 120 {
        name: "lindex", arity: 3, flags: READ,
        place: Group, split: No, keys: ONE, access: [READS],
        complexity: RANK, between_clusters: LOCAL,
        syntax: "key index",
        summary: "The element of an index.",
    }
    Lrange = 121 {
        name: "lrange", arity: 4, flags: READ,
        place: Group, split: No, keys: ONE, access: [READS],
        complexity: RANGE, between_clusters: LOCAL,
        syntax: "key first last",
        summary: "Elements between two indexes.",
    }
    Lpos = 122 {
        name: "lpos", arity: -3, flags: READ,
        place: Group, split: No, keys: ONE, access: [READS],
        complexity: "O(N) of N elements", between_clusters: LOCAL,
        syntax: "key element [RANK rank] [COUNT count] [MAXLEN length]",
        summary: "The indexes of a value, with RANK, COUNT and MAXLEN.",
    }
    Lset = 123 {
        name: "lset", arity: 4, flags: GROW,
        place: Group, split: No, keys: ONE, access: [UPDATES], events: Written("lset"),
        complexity: RANK,
        between_clusters: "element by element: the later value wins, and a removal wins against \
            any value",
        syntax: "key index element",
        summary: "Sets the element of an index.",
    }
    Linsert = 124 {
        name: "linsert", arity: 5, flags: GROW,
        place: Group, split: No, keys: ONE, access: [INSERTS], events: Written("linsert"),
        complexity: "O(N) of N elements up to the pivot", between_clusters: PUSHES,
        syntax: "key (BEFORE | AFTER) pivot element",
        summary: "Puts an element before or after the first that has a value.",
    }
    Lrem = 125 {
        name: "lrem", arity: 4, flags: WRITE,
        place: Group, split: No, keys: ONE, access: [REMOVES], events: Removed("lrem"),
        complexity: "O(N) of N elements", between_clusters: REMOVES_ELEMENT,
        syntax: "key count element",
        summary: "Removes elements that have a value.",
    }
    Ltrim = 126 {
        name: "ltrim", arity: 4, flags: WRITE,
        place: Group, split: No, keys: ONE, access: [REMOVES], events: ListTrim,
        complexity: "O(log(N)+M) of N elements, M of them removed",
        between_clusters: REMOVES_ELEMENT,
        syntax: "key first last",
        summary: "Removes all elements but those between two indexes.",
    }
}}}}

pub(super) use rows;
