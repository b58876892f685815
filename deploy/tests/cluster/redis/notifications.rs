//! Keyspace notifications: the same as those of a real Redis, and through other nodes and clusters.

use crate::harness::{Connection, Demo, Node, Redis, light};
use crate::redis::oracle::servers::Release;

/// Commands whose events Redis 7.0 knows, separated by line ends and semicolons.
const COMMANDS: &str = "
SET s 1; SET s 2 EX 100; SET s 3 KEEPTTL; SET s 4 NX; SETEX s 100 5; PSETEX s 100000 5; SETNX t 1
SETNX t 2; GETSET t 3; MSET a 1 b 2 a 3; MSETNX a 1 c 2; APPEND a x; INCR n; DECRBY n 2; INCR a
INCRBYFLOAT n 0.5; SETRANGE r 2 x; GETEX s PERSIST; GETEX s PERSIST; GETEX s EX 100; GETEX s
GETEX s EXAT 1; GETDEL t; GETDEL t; DEL a b a none; UNLINK r; SETBIT bits 7 1; SETBIT bits 7 1
BITFIELD bits SET u8 0 9; BITFIELD bits GET u8 0; BITOP NOT not bits; BITOP OR not none
PFADD hll a; PFADD hll a; PFMERGE merged hll; EXPIRE n 100; EXPIRE n 50 GT; PERSIST n; PERSIST n
RENAME n m; RENAME m m; RENAMENX m bits; COPY m n; COPY m n; COPY m n REPLACE; RENAME m n
COPY n n DB 1; MOVE n 2; MOVE none 2; EXPIRE bits -1
HSET h a 1; HSETNX h a 2; HSETNX h b 2; HMSET h a 1; HINCRBY h a 1; HINCRBYFLOAT h a 1; HDEL h x
HDEL h a; HDEL h b
LPUSH l a b c d e f; RPUSH l g; LPUSHX none a; RPUSHX l h; LPOP l; RPOP l; LSET l 0 x
LINSERT l BEFORE x y; LINSERT l BEFORE none y; LREM l 0 y; LREM l 0 y; LTRIM l 0 -1; LTRIM l 0 4
LMOVE l k LEFT RIGHT; RPOPLPUSH k k; RPOPLPUSH k l; BLPOP none l 0; LMPOP 2 none l RIGHT
SORT l ALPHA STORE sorted; SORT none STORE sorted; BLMOVE l k RIGHT LEFT 0; LTRIM l 1 0; BRPOP k 0
SADD x a b c; SADD x a; SREM x none; SREM x a; SMOVE x y b; SADD x b; SMOVE x y b; SMOVE x x c
SUNIONSTORE u x y; SDIFFSTORE u x y; SINTERSTORE u x y; SINTERSTORE u x y; SPOP x; SMOVE y x b
ZADD z 1 a 2 b 3 c 4 d 5 e 6 f 7 g 8 h; ZADD z 1 a; ZADD z 0 a; ZADD z NX 9 a; ZADD z INCR 1 a
ZINCRBY z 0 a; ZINCRBY z 0.5 a; ZREM z none; ZREM z a; ZREMRANGEBYSCORE z 2 2; ZREMRANGEBYRANK z 0 0
ZREMRANGEBYSCORE z 90 99; ZUNIONSTORE v 1 z; ZINTERSTORE v 1 z; ZDIFFSTORE v 1 z
ZRANGESTORE v z 0 0; ZREMRANGEBYLEX v - +; ZPOPMIN z; ZPOPMAX z; BZPOPMIN none z 0
ZMPOP 1 z MAX COUNT 9
GEOADD g 13 38 p; GEOADD g 13 38 p; GEORADIUS g 13 38 1 km; GEORADIUS g 13 38 1 km STORE near
GEOSEARCHSTORE near g FROMMEMBER p BYRADIUS 1 km; GEORADIUS g 0 0 1 km STORE near
XADD st 1-1 f v; XADD st 2-1 f v; XADD st MAXLEN 2 3-1 f v; XADD none NOMKSTREAM * f v
XGROUP CREATE st g 0; XGROUP CREATE made g $ MKSTREAM; XGROUP CREATECONSUMER st g a
XGROUP CREATECONSUMER st g a; XREADGROUP GROUP g b STREAMS st >; XREADGROUP GROUP g b STREAMS st >
XCLAIM st g c 0 2-1; XAUTOCLAIM st g d 0 0; XACK st g 2-1; XGROUP SETID st g 0
XGROUP DELCONSUMER st g a; XGROUP DELCONSUMER st g a; XGROUP DESTROY st g; XGROUP DESTROY st g
XDEL st 9-9; XDEL st 2-1; XTRIM st MAXLEN 5; XTRIM st MAXLEN 0; XSETID st 9-9
MULTI; SET q 1; LPUSH q a; DEL q; EXEC; EVAL return(redis.call('incr','q')) 0
SELECT 3; SET q 1; FLUSHALL
CONFIG SET notify-keyspace-events Kl; SET q 1; RPUSH l a; CONFIG GET notify-keyspace-events
CONFIG SET notify-keyspace-events Kq; CONFIG SET notify-keyspace-events xgE; CONFIG GET notify-*
";

/// The same for hash field expiry.
const FIELD_COMMANDS: &str = "
HSETEX h EX 100 FIELDS 2 a 1 b 2; HSETEX h KEEPTTL FIELDS 1 a 1; HSETEX h FIELDS 2 c 1 d 1
HSETEX h FNX FIELDS 1 c 1; HEXPIRE h 200 FIELDS 1 a; HEXPIRE h 200 NX FIELDS 1 a
HPERSIST h FIELDS 1 a; HPERSIST h FIELDS 1 a; HGETEX h EX 100 FIELDS 1 a; HGETEX h PERSIST FIELDS 1 a
HGETEX h PERSIST FIELDS 1 a; HGETEX h FIELDS 1 a; HGETEX h EX 0 FIELDS 1 a; HEXPIRE h 0 FIELDS 1 b
HSETEX h EX 0 FIELDS 1 c 1; HGETDEL h FIELDS 1 d
";

/// The same for the commands of Redis 8.2 and 8.4.
const LATER_COMMANDS: &str = "
MSETEX 2 a 1 b 2 EX 100; MSETEX 2 a 1 a 2 KEEPTTL; MSETEX 2 a 1 c 2 NX; MSETEX 1 c 1
XADD s 1 f v; XADD s 2 f v; XGROUP CREATE s g 0; XREADGROUP GROUP g c CLAIM 0 STREAMS s >
XDELEX s ACKED IDS 1 1; XDELEX s IDS 1 1; XACKDEL s g IDS 1 1; XACKDEL s g IDS 1 2
";

/// Each command with its events, and last the events of a key that expires.
fn transcript(address: &str, commands: &str) -> Vec<String> {
    Redis::new(address).becomes(&["CONFIG", "SET", "notify-keyspace-events", "KEAn"], "OK");
    let mut client = Connection::new(address);
    let mut listener = Connection::subscribed(address, "PSUBSCRIBE __key*");
    let commands = commands.split([';', '\n']).map(str::trim).filter(|line| !line.is_empty());
    let mut run = |line: &str| {
        let words = line.split(' ').map(|word| format!("\"{word}\""));
        let reply = client.call(&words.collect::<Vec<_>>().join(" "));
        let reply = if line.starts_with("CONFIG") { reply } else { String::new() };
        let mut events = listener.pushes();
        if line.starts_with("MOVE") {
            events.sort(); // two databases have no common order
        }
        format!("{line}: {reply} {}", events.join(", ").replace("pmessage __key* ", ""))
    };
    let mut lines: Vec<String> = commands.map(&mut run).collect();
    run("CONFIG SET notify-keyspace-events Ex");
    assert_eq!(client.call("SET brief v PX 20"), "OK");
    lines.push(listener.frame());
    lines
}

fn events_match(release: &Release, commands: &str) {
    let _machine = light();
    let temp = tempfile::tempdir().unwrap();
    let redis = release.start(temp.path(), &[]);
    let node = Node::ready();
    let theirs = transcript(&redis.address, commands);
    let ours = transcript(&node.address, commands);
    assert!(theirs.last().unwrap().ends_with("__:expired brief"), "{theirs:?}");
    let different = ours.iter().zip(&theirs).filter(|(ours, theirs)| ours != theirs);
    let different: Vec<_> = different.map(|(a, b)| format!("ours:  {a}\nRedis: {b}")).collect();
    assert!(different.is_empty(), "\n{}", different.join("\n"));
}

#[test]
fn keyspace_events_are_those_of_redis() {
    events_match(&Release::installed(), COMMANDS);
}

#[test]
#[ignore = "needs Redis 8: run by make test-extra"]
fn events_of_field_expiry_are_those_of_redis_8() {
    events_match(&Release::redis8(), FIELD_COMMANDS);
}

#[test]
#[ignore = "needs Redis 8: run by make test-extra"]
fn events_of_later_commands_are_those_of_redis_8() {
    events_match(&Release::redis8(), LATER_COMMANDS);
}

#[test]
fn each_cluster_reports_merged_writes_and_expiry_through_any_node() {
    let _machine = light();
    let demo = Demo::start(&["--rtt", "10ms"]);
    demo.redis("west", 0).becomes(&["CONFIG", "SET", "notify-keyspace-events", "E$x"], "OK");
    let setting =
        |cluster| demo.redis(cluster, 1).call(&["CONFIG", "GET", "notify-keyspace-events"]);
    assert_eq!(setting("west"), "notify-keyspace-events $xE");
    assert_eq!(setting("east"), "notify-keyspace-events ");
    let west = demo.cluster("west");
    let address = west["nodes"][2]["resp"].as_str().expect("an address");
    let mut listener = Connection::subscribed(address, "PSUBSCRIBE __keyevent@0__:*");
    let mut hears = |event: &str| assert!(listener.frame().ends_with(event), "{event}");

    demo.redis("east", 0).call(&["SET", "session", "v"]);
    hears(":set session");
    demo.redis("west", 1).call(&["PEXPIRE", "session", "50"]);
    hears(":expired session");
    demo.stop();
}
