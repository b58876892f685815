//! Numbered databases, flushing and transfers on a full standalone node.

use super::against_redis::Redis;
use super::blocking::TestNode;
use super::*;

impl Client {
    /// Checks the replies to commands, each written on one line with spaces for line ends.
    pub(super) async fn answers(&mut self, steps: &[(&str, &str)]) {
        for (line, expected) in steps {
            let reply = self.ask(line).await.trim_end().replace("\r\n", " ");
            assert!(reply.starts_with(expected), "{line}: {reply}");
        }
    }

    pub(super) async fn in_database(address: SocketAddr, number: u8) -> Client {
        let mut client = Client::connect(address).await;
        client.answers(&[(&format!("SELECT {number}"), "+OK"), ("DEL ready", ":0")]).await;
        client
    }

    async fn number(&mut self, line: &str) -> i64 {
        let reply = self.ask(line).await;
        let last = reply.lines().last().unwrap_or_default();
        if last == "$-1" { 0 } else { last.trim_start_matches(':').parse().expect(&reply) }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_new_directory_has_16_separate_databases_that_take_any_keys() {
    let standalone = TestNode::with_partitions(None).await;
    for number in [0, 1, 15] {
        let mut client = Client::in_database(standalone.plain, number).await;
        let steps = [
            ("MULTI", "+OK"),
            ("SETNX a 1", "+QUEUED"),
            ("RPUSH b x", "+QUEUED"),
            ("EXEC", "*2 :1 :1"),
            ("BLMOVE b c LEFT LEFT 1", "$1 x"),
            ("EXPIRE a 100", ":1"),
            ("SELECT 16", "-ERR DB index is out of range"),
        ];
        client.answers(&steps).await;
    }
    let mut client = Client::connect(standalone.plain).await;
    let info = client.ask("INFO keyspace").await;
    let lines: Vec<_> = info.lines().filter_map(|line| line.split_once(",avg_ttl=")).collect();
    let counts: Vec<_> = lines.iter().map(|(counts, _)| *counts).collect();
    assert_eq!(counts, ["db0:keys=2,expires=1", "db1:keys=2,expires=1", "db15:keys=2,expires=1"]);
    assert!(lines.iter().all(|(_, ttl)| (1..=100_000).contains(&ttl.parse::<u32>().unwrap())));
    client.answers(&[("FLUSHDB", "+OK"), ("SELECT 1", "+OK"), ("DBSIZE", ":2")]).await;
    client.answers(&[("FLUSHALL ASYNC", "+OK")]).await;
    assert!(!client.ask("INFO keyspace").await.contains("keys="));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_flush_of_partitions_breaks_watches_empties_caches_and_keeps_clients_blocked() {
    let standalone = TestNode::start().await;
    let mut client = Client::in_database(standalone.plain, 0).await;
    let mut other = Client::connect(standalone.plain).await;
    let mut blocked = Client::connect(standalone.plain).await;
    blocked.send(b"BLPOP queue 0\r\n").await;
    client.until_waiting(1).await;
    // The second size is deleted as ranges.
    for size in [10, 3000] {
        let members: String = (0..size).map(|member| format!(" {member} {member}")).collect();
        client.answers(&[(&format!("ZADD z{members}"), ":"), ("MSET a 1 b 1 c 1", "+OK")]).await;
        other.answers(&[("GET a", "$1 1"), ("ZRANK z 5", ":5"), ("WATCH z", "+OK")]).await;
        client.answers(&[("FLUSHDB", "+OK"), ("DBSIZE", ":0"), ("GET a", "$-1")]).await;
        other.answers(&[("MULTI", "+OK"), ("ZADD z 1 x", "+QUEUED"), ("EXEC", "*-1")]).await;
        client
            .answers(&[("ZADD z 9 y", ":1"), ("ZRANGE z 0 -1", "*1 $1 y"), ("DEL z", ":1")])
            .await;
    }
    client.answers(&[("RPUSH queue job", ":1")]).await;
    assert_eq!(blocked.reply().await, "*2\r\n$5\r\nqueue\r\n$3\r\njob\r\n");
}

#[tokio::test(flavor = "multi_thread")]
async fn moves_lose_no_concurrent_increment() {
    const INCREMENTS: i64 = 300;
    let standalone = TestNode::with_partitions(None).await;
    let mut writer = Client::in_database(standalone.plain, 0).await;
    let mut mover = Client::in_database(standalone.plain, 0).await;
    let mut taker = Client::in_database(standalone.plain, 1).await;
    let writes = tokio::spawn(async move {
        for round in 0..INCREMENTS {
            writer.number("INCR n").await;
            // Pauses of different lengths let some attempts succeed and others fail.
            for _ in 0..round % 7 {
                writer.ask("DEL other").await;
            }
        }
    });
    let mut taken = 0;
    while !writes.is_finished() {
        let reply = mover.ask("MOVE n 1").await;
        let moved = taker.number("GETDEL n").await;
        assert_eq!(reply == ":1\r\n", moved > 0, "{reply}");
        taken += moved;
    }
    writes.await.unwrap();
    assert_eq!(taken + mover.number("GET n").await, INCREMENTS);
}

#[tokio::test(flavor = "multi_thread")]
async fn migrate_moves_keys_to_redis_and_back_into_the_right_database() {
    let standalone = TestNode::with_partitions(None).await;
    let redis = Redis::start(&["--requirepass", "secret"]).await;
    let mut ours = Client::in_database(standalone.plain, 1).await;
    let mut theirs = Client::connect(redis.address).await;
    theirs.answers(&[("AUTH secret", "+OK"), ("SELECT 2", "+OK"), ("SET taken 0", "+OK")]).await;
    let to = |rest: &str| format!("MIGRATE 127.0.0.1 {} {rest}", redis.address.port());
    let refused = "-ERR Target instance replied with error: ";
    let steps = [
        ("SET a 1 EX 100", "+OK"),
        ("HSET h f v", ":1"),
        ("SET taken 1", "+OK"),
        (&to("missing 2 9000"), "+NOKEY"),
        (&to("a 2 9000"), &format!("{refused}NOAUTH")),
        (&to("a 99 9000 AUTH secret"), &format!("{refused}ERR DB index is out of range")),
        (&to("\"\" 2 9000 AUTH secret KEYS a taken missing h"), &format!("{refused}BUSYKEY")),
        ("KEYS *", "*1 $5 taken"),
        (&to("taken 2 9000 COPY REPLACE AUTH2 default secret"), "+OK"),
        ("GET taken", "$1 1"),
    ];
    ours.answers(&steps).await;
    theirs.answers(&[("MGET a taken", "*2 $1 1 $1 1"), ("HGET h f", "$1 v")]).await;
    assert!((1..=100).contains(&theirs.number("TTL a").await));
    let back = format!("MIGRATE 127.0.0.1 {} h 1 9000", standalone.plain.port());
    theirs.answers(&[(&back, "+OK"), ("EXISTS h", ":0")]).await;
    ours.answers(&[("HGET h f", "$1 v"), ("SELECT 0", "+OK"), ("DBSIZE", ":0")]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn migrate_keeps_the_key_if_the_target_is_silent() {
    let standalone = TestNode::with_partitions(None).await;
    let silent = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let migrate = format!("MIGRATE 127.0.0.1 {} k 0 50", silent.local_addr().unwrap().port());
    let mut client = Client::in_database(standalone.plain, 0).await;
    client.answers(&[("SET k v", "+OK"), (&migrate, "-IOERR"), ("GET k", "$1 v")]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn streams_and_field_expiries_move_and_a_large_flush_ends_a_group_read() {
    let standalone = TestNode::with_partitions(None).await;
    let mut client = Client::in_database(standalone.plain, 1).await;
    let pairs: String = (0..3000).map(|key| format!(" {key} v")).collect();
    let steps = [
        ("XADD s 1-1 f v", "$3 1-1"),
        ("XGROUP CREATE s g $", "+OK"),
        ("HSETEX h PXAT 9999999999999 FIELDS 1 f v", ":1"),
        ("MOVE s 0", ":1"),
        ("MOVE h 0", ":1"),
        ("SELECT 0", "+OK"),
        ("XLEN s", ":1"),
        ("HPEXPIRETIME h FIELDS 1 f", "*1 :9999999999999"),
        ("EVAL \"return redis.call('flushdb', 'FROM', '')\" 0", "-ERR syntax error"),
        (&format!("MSET{pairs}"), "+OK"),
    ];
    client.answers(&steps).await;
    let mut reader = Client::connect(standalone.plain).await;
    reader.send(b"XREADGROUP GROUP g c BLOCK 0 STREAMS s >\r\n").await;
    client.until_waiting(1).await;
    client.answers(&[("FLUSHDB", "+OK")]).await;
    assert!(reader.reply().await.starts_with('-'));
}
