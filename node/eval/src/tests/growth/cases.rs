//! The cases. Live elements are numbered from 200000. `<middle>` and `<last>` stand for two of them,
//! `<half>` for half their count, and `<dump>` for the reply to `DUMP k`.

use super::data::History::{Deleted, Rebuilt, Removed, Synced, Unsynced};
use super::data::Shape;
use super::{Exception, Suite};

const SIZE: usize = 200;
/// Scans and draws read keys of up to 1,024 elements whole.
const ABOVE_A_PAGE: usize = 1100;

/// Commands that this crate does not execute as a client sends them.
pub(super) const NOT_MEASURED: &[&str] = &[
    // The leader runs scripts, which cost as much as their commands.
    "EVAL; EVAL_RO; EVALSHA; EVALSHA_RO; FCALL; FCALL_RO; FUNCTION",
    // The router composes these of commands that have cases.
    "MOVE; MIGRATE; FLUSHALL",
    // The router turns these into internal calls.
    "FT.CREATE; FT.DROPINDEX; FT.INFO; FT._LIST; FT.SEARCH",
];

pub(super) const SUITES: &[Suite] = &[
    Suite {
        shape: Shape::Keys,
        size: SIZE,
        constant: "GET k; SET k v; MGET k p:1; MSET k v new v; MSETNX new v;
            MSETEX 2 k v new v EX 100; GETSET k v; GETDEL k; GETEX k EX 100; SETNX new v;
            SETEX k 100 v; PSETEX k 100 v; INCR k; DECR k; INCRBY k 2; DECRBY k 2;
            INCRBYFLOAT k 0.5; LCS p:1 p:2; CAS k 1 2; CAD k 1; DELIFEQ k 1; DELEX k; DEL k;
            TOUCH k; PEXPIRE k 100; EXPIREAT k 100; PEXPIREAT k 100000; EXPIRETIME k;
            PEXPIRETIME k; TTL k; PTTL k; PERSIST k; RENAME k new; PFADD sketch c; PFCOUNT sketch;
            PFMERGE new sketch; PUBLISH channel v; SPUBLISH channel v; SCAN 0; KEYS {p}*;
            FLOTILLA RANGE {p}; FLOTILLA CLEAN PREFIX {p} DRYRUN CURSOR 0",
        linear: "KEYS *; FLUSHDB FROM <empty>",
        exceptions: &[
            Exception {
                cases: "DBSIZE",
                after: &[Unsynced, Synced, Removed],
                reason: "Expiries and merges change the number of keys",
            },
            Exception {
                cases: "FLOTILLA RANGE p:; FLOTILLA CLEAN PREFIX p: DRYRUN CURSOR 0",
                after: &[Unsynced, Synced, Removed],
                reason: "Keys are ordered by slot first",
            },
            Exception {
                cases: "KEYS *; RANDOMKEY; FLUSHDB FROM <empty>",
                after: &[Removed],
                reason: "A deleted key keeps its row",
            },
        ],
    },
    Suite {
        shape: Shape::KeysInFewSlots,
        size: SIZE,
        constant: "SCAN 0; FLOTILLA RANGE p:; FLOTILLA CLEAN PREFIX p: DRYRUN CURSOR 0",
        linear: "",
        exceptions: &[],
    },
    Suite {
        shape: Shape::LargeString,
        size: SIZE,
        constant: "STRLEN k; EXPIRE k 100; APPEND k v; GETRANGE k 5000 5100; SUBSTR k -9 -1;
            SETRANGE k 5000 v; SETBIT k 50000 1; GETBIT k 50000; BITCOUNT k 5000 5100; BITPOS k 1;
            BITFIELD k INCRBY u8 800 1; BITFIELD_RO k GET u8 800; MEMORY USAGE k",
        linear: "GET k; BITCOUNT k; BITOP NOT new k; COPY k new",
        exceptions: &[Exception {
            cases: "DEL k; SET k v",
            after: &[Unsynced, Synced],
            reason: "Each chunk is a row",
        }],
    },
    Suite {
        shape: Shape::Hash,
        size: SIZE,
        constant: "EXISTS k; TYPE k; EXPIRE k 100; UNLINK k; SET k v; MEMORY USAGE k; HSET k new 1;
            HSETNX k new 1; HMSET k <middle> 2; HGET k <middle>; HMGET k <middle> <last>;
            HDEL k <middle>; HLEN k; HEXISTS k <middle>; HINCRBY k <middle> 1;
            HINCRBYFLOAT k <middle> 0.5; HSTRLEN k <middle>",
        linear: "HGETALL k; HKEYS k; HVALS k; DUMP k; COPY k new; RESTORE new 0 <dump>;
            RESTORE-ASKING k 0 <dump> REPLACE",
        exceptions: &[Exception {
            cases: "RENAME k new; RENAMENX k new",
            after: &[Unsynced, Synced, Rebuilt],
            reason: "Every row holds the name of its key",
        }],
    },
    Suite {
        shape: Shape::Hash,
        size: ABOVE_A_PAGE,
        constant: "HRANDFIELD k; HRANDFIELD k 3; OBJECT ENCODING k",
        linear: "",
        exceptions: &[Exception {
            cases: "HSCAN k 0",
            after: &[Removed, Deleted, Rebuilt],
            reason: "A page visits tombstones too",
        }],
    },
    Suite {
        shape: Shape::ExpiringHash,
        size: SIZE,
        constant: "EXISTS k; TYPE k; EXPIRE k 100; UNLINK k; SET k v; MEMORY USAGE k; HLEN k;
            HDEL k 200000; HSETEX k EX 100 FIELDS 1 new 1; HEXPIRE k 100 FIELDS 1 <middle>;
            HPEXPIRE k 100 FIELDS 1 <middle>; HEXPIREAT k 100 FIELDS 1 <middle>;
            HPEXPIREAT k 100000 FIELDS 1 <middle>; HTTL k FIELDS 1 <middle>;
            HPTTL k FIELDS 1 <middle>; HEXPIRETIME k FIELDS 1 <middle>;
            HPEXPIRETIME k FIELDS 1 <middle>; HPERSIST k FIELDS 1 <middle>;
            HGETEX k EX 100 FIELDS 1 <middle>; HGETDEL k FIELDS 1 <middle>",
        linear: "HGETALL k; DUMP k; COPY k new",
        exceptions: &[],
    },
    Suite {
        shape: Shape::ExpiredHash,
        size: SIZE,
        constant: "EXISTS k; HGET k kept; HSET k new 1; HDEL k kept",
        linear: "",
        exceptions: &[
            Exception {
                cases: "HLEN k",
                after: &[Synced],
                reason: "Another cluster's write can keep a field alive",
            },
            Exception {
                cases: "HGETALL k; HRANDFIELD k",
                after: &[Unsynced, Synced],
                reason: "Expired fields are still stored",
            },
        ],
    },
    Suite {
        shape: Shape::Set,
        size: SIZE,
        constant: "EXISTS k; TYPE k; EXPIRE k 100; UNLINK k; SET k v; MEMORY USAGE k; SADD k new;
            SREM k <middle>; SISMEMBER k <middle>; SMISMEMBER k <middle> new; SCARD k;
            SMOVE k few <middle>; SINTER k few; SINTERCARD 2 k few; SINTERCARD 2 k k LIMIT 2;
            SINTERSTORE new k few; SDIFF few k; SDIFFSTORE new few k",
        linear: "SMEMBERS k; SUNION k few; SUNIONSTORE new k few; SDIFF k few; SORT k",
        exceptions: &[],
    },
    Suite {
        shape: Shape::Set,
        size: ABOVE_A_PAGE,
        constant: "SRANDMEMBER k; SRANDMEMBER k -3; SPOP k; SPOP k 3",
        linear: "",
        exceptions: &[Exception {
            cases: "SSCAN k 0",
            after: &[Removed, Deleted, Rebuilt],
            reason: "A page visits tombstones too",
        }],
    },
    Suite {
        shape: Shape::List,
        size: SIZE,
        constant: "EXISTS k; TYPE k; EXPIRE k 100; UNLINK k; SET k v; MEMORY USAGE k; LPUSH k v;
            RPUSH k v; LPUSHX k v; RPUSHX k v; LPOP k; RPOP k 2; LMPOP 1 k LEFT;
            LMOVE k k LEFT RIGHT; RPOPLPUSH k new; BLPOP k 0; BRPOP k 0; BLMPOP 0 1 k RIGHT;
            BLMOVE k new LEFT LEFT 0; BRPOPLPUSH k new 0; LLEN k; LINDEX k 0; LINDEX k -1;
            LSET k -1 v; LRANGE k 0 9; LRANGE k -10 -1; LPOS k 200001; LPOS k <last> RANK -1;
            LINSERT k AFTER 200001 v; LREM k 1 200001; LREM k -1 <last>; LTRIM k 1 -2",
        linear: "LRANGE k 0 -1; LINDEX k <half>; LSET k <half> v; LPOS k <last>;
            LINSERT k BEFORE <last> v; LREM k 0 <middle>; LTRIM k 0 <half>; SORT_RO k; DUMP k",
        exceptions: &[],
    },
    Suite {
        shape: Shape::SortedSet,
        size: SIZE,
        constant: "EXISTS k; TYPE k; EXPIRE k 100; UNLINK k; SET k v; MEMORY USAGE k;
            ZADD k <middle> new; ZINCRBY k 5 <middle>; ZREM k <middle>; ZCARD k; ZSCORE k <middle>;
            ZMSCORE k <middle> new; ZRANK k 200001; ZREVRANK k <last>; ZRANGE k 0 9;
            ZRANK k <middle>; ZREVRANK k <middle>; ZCOUNT k -inf <middle>; ZRANGE k <half> <half>;
            ZRANGE k -10 -1; ZREVRANGE k 0 9; ZRANGEBYSCORE k <middle> +inf LIMIT 0 3;
            ZREVRANGEBYSCORE k <middle> -inf LIMIT 0 3; ZRANGESTORE new k 0 2;
            ZREMRANGEBYRANK k -2 -1; ZREMRANGEBYSCORE k -inf 200001; ZPOPMIN k; ZPOPMAX k;
            ZMPOP 1 k MIN; BZPOPMIN k 0; BZPOPMAX k 0; BZMPOP 0 1 k MAX; ZINTER 2 k few;
            ZINTERSTORE new 2 k few; ZINTERCARD 2 k few; ZDIFF 2 few k; ZDIFFSTORE new 2 few k",
        linear: "ZRANGE k 0 -1; ZUNION 2 k few; ZUNIONSTORE new 2 k few;
            ZRANGEBYSCORE k -inf +inf LIMIT <half> 1",
        exceptions: &[],
    },
    Suite {
        shape: Shape::SortedSet,
        size: ABOVE_A_PAGE,
        constant: "ZRANDMEMBER k -5",
        linear: "",
        exceptions: &[Exception {
            cases: "ZSCAN k 0",
            after: &[Removed, Deleted, Rebuilt],
            reason: "A page visits tombstones too",
        }],
    },
    Suite {
        shape: Shape::LexicalSet,
        size: SIZE,
        constant: "ZLEXCOUNT k - +;
            ZRANGEBYLEX k [200050 + LIMIT 0 3; ZREVRANGEBYLEX k + - LIMIT 0 3;
            ZREMRANGEBYLEX k - [200001",
        linear: "",
        exceptions: &[],
    },
    Suite {
        shape: Shape::Geo,
        size: SIZE,
        constant: "GEOADD k 5 5 new; GEOPOS k <middle>; GEOHASH k <middle>;
            GEODIST k <middle> <last>; GEOSEARCH k FROMLONLAT 10 10 BYBOX 2 2 km;
            GEOSEARCHSTORE new k FROMMEMBER <middle> BYRADIUS 1 km; GEORADIUS k 10 10 1 km;
            GEORADIUS_RO k 10 10 1 km; GEORADIUSBYMEMBER k <middle> 1 km;
            GEORADIUSBYMEMBER_RO k <middle> 1 km",
        linear: "",
        exceptions: &[],
    },
    Suite {
        shape: Shape::Stream,
        size: SIZE,
        constant: "EXISTS k; TYPE k; EXPIRE k 100; UNLINK k; SET k v; MEMORY USAGE k; XADD k * f v;
            XADD k MINID 200002 * f v; XRANGE k - + COUNT 3; XREVRANGE k + - COUNT 3; XLEN k;
            XDEL k <middle>; XDELEX k IDS 1 <middle>; XDELEX k DELREF IDS 1 <middle>;
            XDELEX k ACKED IDS 1 <middle>; XACKDEL k g IDS 1 <middle>;
            XACKDEL k g ACKED IDS 1 <middle>; XTRIM k MINID 200002; XSETID k 900000-0;
            XREAD COUNT 3 STREAMS k 0; XREADGROUP GROUP g c COUNT 1 STREAMS k >;
            XREADGROUP GROUP g c COUNT 3 STREAMS k 0; XGROUP CREATE k new $; XGROUP SETID k g 0;
            XGROUP CREATECONSUMER k g new; XACK k g <middle>; XPENDING k g - + 3;
            XPENDING k g - + 3 c; XCLAIM k g d 0 <middle>; XAUTOCLAIM k g d 0 0 COUNT 3;
            XINFO STREAM k",
        linear: "XRANGE k - +; XTRIM k MAXLEN 1; XGROUP DESTROY k g; XGROUP DELCONSUMER k g c;
            DUMP k",
        exceptions: &[
            Exception {
                cases: "XPENDING k g; XPENDING k g - + 3 d; XINFO GROUPS k; XINFO CONSUMERS k g;
                XINFO STREAM k FULL; XREADGROUP GROUP g d STREAMS k 0; XGROUP DELCONSUMER k g d",
                after: &[Synced, Rebuilt],
                reason: "Counts and lists per consumer would not survive a merge",
            },
            Exception {
                cases: "XREADGROUP GROUP g c COUNT 1 CLAIM 0 STREAMS k >",
                after: &[Unsynced, Synced, Rebuilt],
                reason: "No index orders them by idle time",
            },
        ],
    },
];
