//! Sorted sets: rows of the command table. The parent module explains the fields.

macro_rules! rows { ($($collected:tt)*) => { table! { $($collected)* SortedSet {
    Zadd = 144 {
        name: "zadd", arity: -4, flags: GROW_FAST,
        place: Group, split: No, keys: ONE, access: [UPDATES], events: Scores,
        complexity: "O(N*log(M)) of N members given, M in the set", between_clusters: LATER_SCORE,
        syntax: "key [NX | XX] [GT | LT] [CH] [INCR] (score member)...",
        summary: "Adds members with scores to a sorted set, with NX, XX, GT, LT, CH and INCR.",
    }
    ZincrBy = 145 {
        name: "zincrby", arity: 4, flags: GROW_FAST,
        place: Group, split: No, keys: ONE, access: [MODIFIES], events: Scores,
        complexity: "O(log(N))", between_clusters: ADDS,
        syntax: "key amount member",
        summary: "Adds to a member's score.",
    }
    Zrem = 146 {
        name: "zrem", arity: -3, flags: WRITE_FAST,
        place: Group, split: No, keys: ONE, access: [REMOVES], events: Removed("zrem"),
        complexity: "O(N*log(M)) of N members given, M in the set",
        between_clusters: REMOVES_MEMBER,
        syntax: "key member...",
        summary: "Removes members from a sorted set.",
    }
    Zcard = 147 {
        name: "zcard", arity: 2, flags: READ_FAST,
        place: Group, split: No, keys: ONE, access: [INSPECTS],
        complexity: "O(1)", between_clusters: LOCAL,
        syntax: "key",
        summary: "How many members a sorted set has.",
    }
    Zscore = 148 {
        name: "zscore", arity: 3, flags: READ_FAST,
        place: Group, split: No, keys: ONE, access: [READS],
        complexity: "O(1)", between_clusters: LOCAL,
        syntax: "key member",
        summary: "The score of a member.",
    }
    Zmscore = 149 {
        name: "zmscore", arity: -3, flags: READ_FAST,
        place: Group, split: No, keys: ONE, access: [READS],
        complexity: "O(N) of N members given", between_clusters: LOCAL,
        syntax: "key member...",
        summary: "The scores of members.",
    }
    Zrank = 150 {
        name: "zrank", arity: -3, flags: READ_FAST,
        place: Group, split: No, keys: ONE, access: [READS],
        complexity: RANK, between_clusters: LOCAL,
        syntax: "key member [WITHSCORE]",
        summary: "How many members have lower scores, with WITHSCORE.",
    }
    ZrevRank = 151 {
        name: "zrevrank", arity: -3, flags: READ_FAST,
        place: Group, split: No, keys: ONE, access: [READS],
        complexity: RANK, between_clusters: LOCAL,
        syntax: "key member [WITHSCORE]",
        summary: "How many members have higher scores, with WITHSCORE.",
    }
    Zcount = 152 {
        name: "zcount", arity: 4, flags: READ_FAST,
        place: Group, split: No, keys: ONE, access: [READS],
        complexity: RANK, between_clusters: LOCAL,
        syntax: "key min max",
        summary: "How many members have scores in a range.",
    }
    ZlexCount = 153 {
        name: "zlexcount", arity: 4, flags: READ_FAST,
        place: Group, split: No, keys: ONE, access: [READS],
        complexity: RANK, between_clusters: LOCAL,
        syntax: "key min max",
        summary: "How many members have names in a range.",
    }
    Zrange = 154 {
        name: "zrange", arity: -4, flags: READ,
        place: Group, split: No, keys: ONE, access: [READS],
        complexity: RANGE, between_clusters: LOCAL,
        syntax: "key from to [BYSCORE | BYLEX] [REV] [LIMIT offset count] [WITHSCORES]",
        summary: "Members by rank, or with BYSCORE by score, with BYLEX by name; also REV, LIMIT \
            and WITHSCORES.",
    }
    ZrevRange = 155 {
        name: "zrevrange", arity: -4, flags: READ,
        place: Group, split: No, keys: ONE, access: [READS],
        complexity: RANGE, between_clusters: LOCAL,
        syntax: "key first last [WITHSCORES]",
        summary: "Members by rank from the highest score.",
    }
    ZrangeByScore = 156 {
        name: "zrangebyscore", arity: -4, flags: READ,
        place: Group, split: No, keys: ONE, access: [READS],
        complexity: RANGE, between_clusters: LOCAL,
        syntax: "key min max [WITHSCORES] [LIMIT offset count]",
        summary: "Members by score.",
    }
    ZrevRangeByScore = 157 {
        name: "zrevrangebyscore", arity: -4, flags: READ,
        place: Group, split: No, keys: ONE, access: [READS],
        complexity: RANGE, between_clusters: LOCAL,
        syntax: "key max min [WITHSCORES] [LIMIT offset count]",
        summary: "Members by score from the highest.",
    }
    ZrangeByLex = 158 {
        name: "zrangebylex", arity: -4, flags: READ,
        place: Group, split: No, keys: ONE, access: [READS],
        complexity: RANGE, between_clusters: LOCAL,
        syntax: "key min max [LIMIT offset count]",
        summary: "Members of one score by name.",
    }
    ZrevRangeByLex = 159 {
        name: "zrevrangebylex", arity: -4, flags: READ,
        place: Group, split: No, keys: ONE, access: [READS],
        complexity: RANGE, between_clusters: LOCAL,
        syntax: "key max min [LIMIT offset count]",
        summary: "Members of one score by name from the last.",
    }
    ZrangeStore = 160 {
        name: "zrangestore", arity: -5, flags: GROW,
        place: Group, split: No, keys: TWO, access: [REPLACES, READS],
        events: Stored("zrangestore"),
        complexity: RANGE, between_clusters: STORES,
        syntax: "destination source from to [BYSCORE | BYLEX] [REV] [LIMIT offset count]",
        summary: "Stores what ZRANGE returns.",
    }
    ZremRangeByRank = 161 {
        name: "zremrangebyrank", arity: 4, flags: WRITE,
        place: Group, split: No, keys: ONE, access: [REMOVES], events: Removed("zremrangebyrank"),
        complexity: RANGE, between_clusters: REMOVES_MEMBER,
        syntax: "key first last",
        summary: "Removes members by rank.",
    }
    ZremRangeByScore = 162 {
        name: "zremrangebyscore", arity: 4, flags: WRITE,
        place: Group, split: No, keys: ONE, access: [REMOVES], events: Removed("zremrangebyscore"),
        complexity: RANGE, between_clusters: REMOVES_MEMBER,
        syntax: "key min max",
        summary: "Removes members by score.",
    }
    ZremRangeByLex = 163 {
        name: "zremrangebylex", arity: 4, flags: WRITE,
        place: Group, split: No, keys: ONE, access: [REMOVES], events: Removed("zremrangebylex"),
        complexity: RANGE, between_clusters: REMOVES_MEMBER,
        syntax: "key min max",
        summary: "Removes members of one score by name.",
    }
    ZpopMin = 164 {
        name: "zpopmin", arity: -2, flags: WRITE_FAST,
        place: Group, split: No, keys: ONE, access: [POPS], events: Popped("zpopmin"),
        complexity: "O(N*log(M)) of N popped, M in the set", between_clusters: POPS,
        syntax: "key [count]",
        summary: "Removes the members with the lowest scores and returns them.",
    }
    ZpopMax = 165 {
        name: "zpopmax", arity: -2, flags: WRITE_FAST,
        place: Group, split: No, keys: ONE, access: [POPS], events: Popped("zpopmax"),
        complexity: "O(N*log(M)) of N popped, M in the set", between_clusters: POPS,
        syntax: "key [count]",
        summary: "Removes the members with the highest scores and returns them.",
    }
    Zmpop = 166 {
        name: "zmpop", arity: -4, flags: WRITE_MOVABLE,
        place: Group, split: No, keys: COUNTED, access: [POPS], events: ScoreMultiPop,
        complexity: "O(K) of K keys and O(N*log(M)) of N popped, M in the set",
        between_clusters: POPS,
        syntax: "numkeys key... (MIN | MAX) [COUNT count]",
        summary: "Removes members with the lowest or highest scores from the first of the keys \
            that is not empty.",
    }
    BzPopMin = 167 {
        name: "bzpopmin", arity: -3, flags: WAIT_FAST,
        place: Group, split: No, keys: BUT_LAST, access: [POPS], events: Popped("zpopmin"),
        complexity: "O(K+log(N)) of K keys and N members", between_clusters: POPS,
        syntax: "key... seconds",
        summary: "Removes the member with the lowest score of the first of the keys that is not \
            empty; waits for one, for so many seconds, 0 for no timeout.",
    }
    BzPopMax = 168 {
        name: "bzpopmax", arity: -3, flags: WAIT_FAST,
        place: Group, split: No, keys: BUT_LAST, access: [POPS], events: Popped("zpopmax"),
        complexity: "O(K+log(N)) of K keys and N members", between_clusters: POPS,
        syntax: "key... seconds",
        summary: "Removes the member with the highest score of the first of the keys that is not \
            empty; waits for one, for so many seconds, 0 for no timeout.",
    }
    BzmPop = 169 {
        name: "bzmpop", arity: -5, flags: WAIT_MOVABLE,
        place: Group, split: No, keys: COUNTED_SECOND, access: [POPS], events: ScoreMultiPop,
        complexity: "O(K) of K keys and O(N*log(M)) of N popped, M in the set",
        between_clusters: POPS,
        syntax: "seconds numkeys key... (MIN | MAX) [COUNT count]",
        summary: "ZMPOP; waits for a member, for so many seconds, 0 for no timeout.",
    }
    ZrandMember = 185 {
        name: "zrandmember", arity: -2, flags: READ,
        place: Group, split: No, keys: ONE, access: [READS],
        complexity: "O(N) of N returned", between_clusters: LOCAL,
        syntax: "key [count [WITHSCORES]]",
        summary: "Random members, with their scores if WITHSCORES.",
    }
    Zscan = 186 {
        name: "zscan", arity: -3, flags: READ,
        place: Group, split: No, keys: ONE, access: [READS],
        complexity: "O(N) of N members per call, in at most about 64 calls",
        between_clusters: LOCAL,
        syntax: "key cursor [MATCH pattern] [COUNT count]",
        summary: "Iterates over all members and scores, with MATCH and COUNT; up to 1024 members \
            come at once.",
    }
    Zunion = 187 {
        name: "zunion", arity: -3, flags: READ_MOVABLE,
        place: Group, split: No, keys: COUNTED, access: [READS],
        complexity: "O(N*log(N)) of N members in all keys", between_clusters: LOCAL,
        syntax: "numkeys key... [WEIGHTS weight...] [AGGREGATE (SUM | MIN | MAX)] [WITHSCORES]",
        summary: "Members that are in any of the keys, sorted sets or sets, with WEIGHTS, \
            AGGREGATE and WITHSCORES.",
    }
    ZunionStore = 188 {
        name: "zunionstore", arity: -4, flags: GROW_MOVABLE,
        place: Group, split: No, keys: ONE_AND_COUNTED, access: [REPLACES, READS],
        events: Stored("zunionstore"),
        complexity: "O(N*log(N)) of N members in all keys", between_clusters: STORES,
        syntax: "destination numkeys key... [WEIGHTS weight...] [AGGREGATE (SUM | MIN | MAX)]",
        summary: "Stores what ZUNION returns.",
    }
    Zinter = 189 {
        name: "zinter", arity: -3, flags: READ_MOVABLE,
        place: Group, split: No, keys: COUNTED, access: [READS],
        complexity: "O(N*log(N)) of N members in all keys", between_clusters: LOCAL,
        syntax: "numkeys key... [WEIGHTS weight...] [AGGREGATE (SUM | MIN | MAX)] [WITHSCORES]",
        summary: "Members that are in all of the keys, with WEIGHTS, AGGREGATE and WITHSCORES.",
    }
    ZinterStore = 190 {
        name: "zinterstore", arity: -4, flags: GROW_MOVABLE,
        place: Group, split: No, keys: ONE_AND_COUNTED, access: [REPLACES, READS],
        events: Stored("zinterstore"),
        complexity: "O(N*log(N)) of N members in all keys", between_clusters: STORES,
        syntax: "destination numkeys key... [WEIGHTS weight...] [AGGREGATE (SUM | MIN | MAX)]",
        summary: "Stores what ZINTER returns.",
    }
    ZinterCard = 191 {
        name: "zintercard", arity: -3, flags: READ_MOVABLE,
        place: Group, split: No, keys: COUNTED, access: [READS],
        complexity: "O(N) of N members in all keys", between_clusters: LOCAL,
        syntax: "numkeys key... [LIMIT limit]",
        summary: "How many members are in all of the keys, up to a LIMIT.",
    }
    Zdiff = 192 {
        name: "zdiff", arity: -3, flags: READ_MOVABLE,
        place: Group, split: No, keys: COUNTED, access: [READS],
        complexity: "O(N*log(N)) of N members in all keys", between_clusters: LOCAL,
        syntax: "numkeys key... [WITHSCORES]",
        summary: "Members of the first key that are in no other one, with WITHSCORES.",
    }
    ZdiffStore = 193 {
        name: "zdiffstore", arity: -4, flags: GROW_MOVABLE,
        place: Group, split: No, keys: ONE_AND_COUNTED, access: [REPLACES, READS],
        events: Stored("zdiffstore"),
        complexity: "O(N*log(N)) of N members in all keys", between_clusters: STORES,
        syntax: "destination numkeys key...",
        summary: "Stores what ZDIFF returns.",
    }
}}}}

pub(super) use rows;
