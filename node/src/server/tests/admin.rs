//! The commands that administration tools use.

use super::*;

async fn server() -> (Server, SocketAddr) {
    let (server, plain, _) = start(Fake::new(), ServerConfig::default()).await;
    (server, plain)
}

/// Waits until the reply to a request contains `text`.
async fn until_reply(address: SocketAddr, request: &[u8], text: &str) {
    let wait = async {
        while !talk(address, request).await.contains(text) {
            tokio::time::sleep(Duration::from_millis(2)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, wait).await.expect(text);
}

/// A client that the server has registered.
async fn connected(address: SocketAddr) -> Client {
    let mut client = Client::connect(address).await;
    client.send(b"PING\r\n").await;
    client.expect("+PONG\r\n").await;
    client
}

#[tokio::test]
async fn the_slow_log_has_every_kind_of_command_and_no_password() {
    let (_server, plain) = server().await;
    let script = "CONFIG SET slowlog-log-slower-than 0\r\nCLIENT SETNAME tool\r\nSET a 1\r\n\
                  GET a\r\nAUTH me hunter2\r\nMULTI\r\nSET queued 1\r\nEXEC\r\n";
    talk(plain, script.as_bytes()).await;
    let log = talk(plain, b"SLOWLOG GET -1\r\n").await;
    let at = |text: &str| log.find(text).unwrap_or_else(|| panic!("no {text} in {log}"));
    assert!(at("queued") < at("GET\r\n$1\r\na") && at("GET") < at("SET\r\n$1\r\na"), "{log}");
    assert!(at("AUTH") < at("(redacted)") && at("tool") > 0);
    assert!(!log.contains("hunter2") && !log.contains("EXEC"), "{log}");
    let script = b"CONFIG SET slowlog-max-len 2\r\nSLOWLOG LEN\r\n\
                   CONFIG SET slowlog-log-slower-than -1\r\nSLOWLOG RESET\r\nSLOWLOG LEN\r\n";
    assert_eq!(talk(plain, script).await, "+OK\r\n:2\r\n+OK\r\n+OK\r\n:0\r\n");
}

#[tokio::test]
async fn a_stalled_command_is_a_latency_spike() {
    let fake = Fake::build(0, Some(map()));
    let (_server, plain, _) = start(fake.clone(), ServerConfig::default()).await;
    talk(plain, b"CONFIG SET latency-monitor-threshold 30\r\n").await;
    let mut client = Client::connect(plain).await;
    client.send(b"SET stalled 1\r\n").await;
    until("the command has begun", || fake.begun.load(Ordering::Relaxed) == 1).await;
    tokio::time::sleep(Duration::from_millis(40)).await;
    fake.gate.add_permits(1);
    client.expect("+OK\r\n").await;
    let history = talk(plain, b"LATENCY HISTORY command\r\n").await;
    let ms = history.lines().skip(3).step_by(3).map(|line| line[1..].parse::<u64>().unwrap());
    assert!(ms.max().unwrap() >= 40, "{history}");
    for (request, text) in [
        ("LATENCY LATEST", "$7\r\ncommand\r\n"),
        ("LATENCY GRAPH command", "command - high "),
        ("LATENCY DOCTOR", "command: "),
        ("LATENCY HISTOGRAM set", "$3\r\nset\r\n*4\r\n$5\r\ncalls\r\n:1\r\n"),
        ("SLOWLOG GET", "stalled"),
        ("INFO latencystats", "latency_percentiles_usec_set:p50="),
        ("LATENCY RESET other command", ":1\r\n"),
    ] {
        let reply = talk(plain, format!("{request}\r\n").as_bytes()).await;
        assert!(reply.contains(text), "{request}: {reply}");
    }
}

#[tokio::test]
async fn refused_commands_count_as_rejected_calls() {
    let config = ServerConfig { requirepass: Some("pw".into()), ..ServerConfig::default() };
    let (_server, plain, _) = start(Fake::new(), config).await;
    let info = talk(plain, b"GET a\r\nAUTH pw\r\nGET\r\nNOPE\r\nINFO commandstats\r\n").await;
    assert!(info.contains("cmdstat_get:calls=0,usec=0,usec_per_call=0.00,rejected_calls=2,"));
    assert_eq!(info.matches("rejected_calls=0").count(), 1, "{info}");
}

#[tokio::test]
async fn config_set_changes_all_settings_or_none() {
    let (_server, plain) = server().await;
    for wrong in ["timeout x", "maxmemory 1", "maxclients 10001", "nothing 1"] {
        let script =
            format!("CONFIG SET slowlog-max-len 5 {wrong}\r\nCONFIG GET slowlog-max-len\r\n");
        let replies = talk(plain, script.as_bytes()).await;
        assert!(replies.starts_with("-ERR") && replies.ends_with("128\r\n"), "{replies}");
    }
    let mut only = connected(plain).await;
    only.send(b"CONFIG SET slowlog-max-len 5 maxclients 1\r\nCONFIG GET slowlog-max-len\r\n").await;
    only.expect("+OK\r\n*2\r\n$15\r\nslowlog-max-len\r\n$1\r\n5\r\n").await;
    Client::connect(plain).await.expect("-ERR max number of clients reached\r\n").await;
}

#[tokio::test]
async fn requirepass_sets_the_password_of_the_default_user() {
    let (_server, plain) = server().await;
    assert!(talk(plain, b"CONFIG SET timeout 5 requirepass pw\r\n").await.contains("set alone"));
    assert_eq!(talk(plain, b"CONFIG SET requirepass pw\r\nPING\r\n").await, "+OK\r\n+PONG\r\n");
    assert!(talk(plain, b"PING\r\n").await.starts_with("-NOAUTH"));
    assert_eq!(talk(plain, b"AUTH pw\r\nCONFIG SET requirepass \"\"\r\n").await, "+OK\r\n+OK\r\n");
    assert_eq!(talk(plain, b"PING\r\n").await, "+PONG\r\n");
}

#[tokio::test]
async fn a_timeout_closes_idle_clients_but_not_blocked_ones() {
    let (_server, plain) = server().await;
    let mut blocked = connected(plain).await;
    blocked.send(b"BLPOP k 0\r\n").await;
    until_reply(plain, b"CLIENT LIST\r\n", "flags=b").await;
    let mut idle = connected(plain).await;
    talk(plain, b"CONFIG SET timeout 1\r\n").await;
    idle.expect_end().await;
    assert_eq!(talk(plain, b"CLIENT UNBLOCK 1\r\n").await, ":1\r\n");
}

#[tokio::test]
async fn kill_closes_idle_blocked_and_stalled_clients() {
    let (server, plain) = server().await;
    let (mut idle, mut blocked) = (connected(plain).await, connected(plain).await);
    let mut stalled = connected(plain).await;
    blocked.send(b"BLPOP k 0\r\n").await;
    stalled.send(&request(&["SET", "big", &"v".repeat(1 << 20)])).await;
    stalled.send("GET big\r\n".repeat(64).as_bytes()).await;
    until_reply(plain, b"CLIENT LIST\r\n", "flags=b").await;
    let by_address =
        format!("CLIENT KILL {0}\r\nCLIENT KILL {0}\r\n", idle.0.local_addr().unwrap());
    assert_eq!(talk(plain, by_address.as_bytes()).await, "+OK\r\n-ERR No such client\r\n");
    idle.expect_end().await;
    let none =
        b"CLIENT KILL TYPE pubsub\r\nCLIENT KILL ID 2 MAXAGE 9999\r\nCLIENT KILL LADDR x\r\n";
    assert_eq!(talk(plain, none).await, ":0\r\n".repeat(3));
    let by_id = format!("CLIENT KILL ID 2 TYPE normal LADDR {plain}\r\nCLIENT KILL ID 3\r\n");
    assert_eq!(talk(plain, by_id.as_bytes()).await, ":1\r\n:1\r\n");
    blocked.expect_end().await;
    until("the client that never reads is gone too", || server.clients() == 0).await;
    assert_eq!(talk(plain, b"CLIENT KILL SKIPME no\r\nPING\r\n").await, ":1\r\n");
}

#[tokio::test]
async fn kill_finds_clients_by_their_user() {
    let (_server, plain) = server().await;
    let (mut worker, mut other) = (connected(plain).await, connected(plain).await);
    worker.send(b"ACL SETUSER worker on >pw +@all\r\nAUTH worker pw\r\n").await;
    worker.expect("+OK\r\n+OK\r\n").await;
    other.send(b"CLIENT KILL USER worker\r\nPING\r\n").await;
    other.expect(":1\r\n+PONG\r\n").await;
    worker.expect_end().await;
}

#[tokio::test]
async fn a_write_pause_holds_writes_and_queued_transactions_but_no_reads() {
    let (_server, plain) = server().await;
    let (mut writer, mut queuer) = (connected(plain).await, connected(plain).await);
    queuer.send(b"MULTI\r\nSET b 1\r\n").await;
    queuer.expect("+OK\r\n+QUEUED\r\n").await;
    assert_eq!(talk(plain, b"CLIENT PAUSE 600000 WRITE\r\n").await, "+OK\r\n");
    writer.send(b"GET a\r\nSET a 1\r\nGET a\r\n").await;
    writer.expect("$-1\r\n").await;
    queuer.send(b"EXEC\r\n").await;
    until_reply(plain, b"INFO clients\r\n", "blocked_clients:2").await;
    assert_eq!(talk(plain, b"GET a\r\nGET b\r\nCLIENT UNPAUSE\r\n").await, "$-1\r\n$-1\r\n+OK\r\n");
    writer.expect("+OK\r\n$1\r\n1\r\n").await;
    queuer.expect("*1\r\n+OK\r\n").await;
}

#[tokio::test]
async fn a_full_pause_ends_by_itself_and_is_not_shortened_by_another() {
    let (_server, plain) = server().await;
    let (mut client, began) = (connected(plain).await, std::time::Instant::now());
    client.send(b"CLIENT PAUSE 200 WRITE\r\nCLIENT PAUSE 50\r\nPING\r\nSET a 1\r\n").await;
    client.expect("+OK\r\n+OK\r\n+PONG\r\n").await;
    assert!(began.elapsed() >= Duration::from_millis(50));
    client.expect("+OK\r\n").await;
    assert!(began.elapsed() >= Duration::from_millis(200));
}

#[tokio::test]
async fn wait_for_missing_replicas_blocks_until_its_timeout_or_an_unblock() {
    let (_server, plain) = server().await;
    let mut client = connected(plain).await;
    client.send(b"WAIT 0 0\r\nWAIT 1 10\r\nWAITAOF 1 0 0\r\nWAIT 1 0\r\n").await;
    client.expect(":0\r\n:0\r\n*2\r\n:1\r\n:0\r\n").await;
    until_reply(plain, b"CLIENT UNBLOCK 1\r\n", ":1").await;
    client.expect(":0\r\n").await;
}

#[tokio::test]
async fn a_client_that_sends_all_of_an_oversized_value_reads_which_limit_it_broke() {
    let (_server, plain) = server().await;
    let reply = talk(plain, &request(&["SET", "v", &"v".repeat(40 << 20)])).await;
    assert!(reply.ends_with("41943040 bytes is above limits.value_bytes_max (16777216)\r\n"));
}
