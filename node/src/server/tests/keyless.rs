//! Commands without keys in transactions and scripts, on a full standalone node.

use super::blocking::TestNode;
use super::*;

/// Queues the commands, and returns the reply to EXEC with spaces for line ends.
async fn exec(client: &mut Client, lines: &[&str]) -> String {
    client.answers(&[("MULTI", "+OK")]).await;
    for line in lines {
        client.answers(&[(*line, "+QUEUED")]).await;
    }
    client.ask("EXEC").await.trim_end().replace("\r\n", " ")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_transaction_in_one_partition_executes_commands_without_keys() {
    let standalone = TestNode::with_partitions(None).await;
    let client = &mut Client::in_database(standalone.plain, 1).await;
    let lines = ["SET old 1", "FLUSHDB", "SET k 1", "DBSIZE", "KEYS *", "SCAN 0", "RANDOMKEY"];
    assert_eq!(exec(client, &lines).await, "*7 +OK +OK +OK :1 *1 $1 k *2 $1 0 *1 $1 k $1 k");
    let lines = ["CLIENT SETNAME me", "INCR k", "CLIENT GETNAME", "WAIT 1 0", "INFO server"];
    let reply = exec(client, &lines).await;
    assert!(reply.starts_with("*5 +OK :2 $2 me :0 $") && reply.contains("run_id:"), "{reply}");
    client.answers(&[("CONFIG SET notify-keyspace-events lK", "+OK")]).await;
    let reply = exec(client, &["CONFIG GET notify-keyspace-events"]).await;
    assert_eq!(reply, "*1 *2 $22 notify-keyspace-events $2 lK");

    // None of these flushes database 1.
    assert_eq!(exec(client, &["SELECT 2", "FLUSHDB", "SELECT 1"]).await, "*3 +OK +OK +OK");
    assert!(exec(client, &["GET k", "SELECT 2", "FLUSHDB"]).await.starts_with("-EXECABORT"));
    client.answers(&[("WATCH k", "+OK"), ("INCR k", ":3")]).await;
    assert_eq!(exec(client, &["CLIENT SETNAME other", "FLUSHDB"]).await, "*-1");
    client.answers(&[("CLIENT GETNAME", "$2 me"), ("GET k", "$1 3")]).await;
    standalone.node.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn several_partitions_refuse_commands_on_all_keys() {
    let standalone = TestNode::start().await;
    let mut client = Client::in_database(standalone.plain, 0).await;
    let steps = [
        ("SET k 1", "+OK"),
        ("MULTI", "+OK"),
        ("FLUSHDB", "-ERR 'flushdb' cannot be part of a transaction"),
        ("EXEC", "-EXECABORT"),
        ("TXN IF k EXISTS THEN 2 DEL k 1 DBSIZE", "-ERR 'dbsize' cannot be part"),
        ("EVAL \"return redis.call('flushdb')\" 1 k", "-ERR "),
        ("GET k", "$1 1"),
    ];
    client.answers(&steps).await;
    standalone.node.shutdown().await;
}

#[tokio::test]
async fn reports_in_a_transaction_stop_at_the_reply_limit() {
    let (_server, plain, _) = start(Fake::new(), ServerConfig::default()).await;
    let reports = "COMMAND\r\n".repeat(1000);
    let input = format!("MULTI\r\n{reports}CLIENT SETNAME me\r\nEXEC\r\n");
    let refusal = flotilla_group::testing::show(&Reply::too_large());
    assert!(talk(plain, input.as_bytes()).await.ends_with(&format!("{refusal}\r\n+OK\r\n")));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_script_selects_its_database_counts_subscribers_and_flushes() {
    let standalone = TestNode::with_partitions(None).await;
    let mut subscriber = Client::in_database(standalone.plain, 0).await;
    subscriber.answers(&[("SUBSCRIBE a", "*3"), ("PSUBSCRIBE *", "*3")]).await;
    for number in [0, 3] {
        let mut client = Client::in_database(standalone.plain, number).await;
        let select = format!("SELECT {number}");
        for (eval, words, expected) in [
            ("EVAL", select.as_str(), "+OK"),
            ("EVAL", "SELECT 1", "-ERR SELECT of another database"),
            ("EVAL", "PUBSUB NUMSUB a b", "*4 $1 a :1 $1 b :0"),
            ("EVAL", "PUBSUB SHARDNUMSUB a", "*2 $1 a :0"),
            ("EVAL", "SET k v", "+OK"),
            ("EVAL_RO", "FLUSHDB", "-ERR Write commands are not allowed"),
            ("EVAL", "DBSIZE", ":1"),
            ("EVAL", "FLUSHDB", "+OK"),
            ("EVAL", "DBSIZE", ":0"),
        ] {
            let line = format!("{eval} \"return redis.call(unpack(ARGV))\" 0 {words}");
            client.answers(&[(line.as_str(), expected)]).await;
        }
    }
    standalone.node.shutdown().await;
}
