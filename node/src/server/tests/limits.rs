//! Every resource that a client can grow has a limit, and exceeding it gives an explicit error.

use super::*;
use std::sync::atomic::Ordering;

#[tokio::test]
async fn clients_beyond_the_connection_limit_get_an_error() {
    let config = ServerConfig { clients_max: 2, ..ServerConfig::default() };
    let (server, plain, cluster) = start(Fake::new(), config).await;
    let mut first = Client::connect(plain).await;
    let mut second = Client::connect(cluster).await;
    for client in [&mut first, &mut second] {
        client.send(b"PING\r\n").await;
        client.expect("+PONG\r\n").await;
    }
    for address in [plain, cluster] {
        let mut third = Client::connect(address).await;
        third.expect("-ERR max number of clients reached\r\n").await;
        third.expect_end().await;
    }
    drop(first);
    until("a connection slot is free", || server.clients() == 1).await;
    assert_eq!(talk(plain, b"PING\r\n").await, "+PONG\r\n");
}

#[tokio::test]
async fn oversized_requests_are_refused_by_their_announced_length() {
    let mut config = ServerConfig::default();
    config.limits.bulk_bytes = 1000;
    config.limits.request_bytes = 2000;
    let (_server, plain, _) = start(Fake::new(), config).await;
    let error = "-ERR Protocol error: invalid bulk length: an argument of 1001 bytes is above \
                 limits.value_bytes_max (1000)\r\n";
    assert_eq!(talk(plain, b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$1001\r\n").await, error);
    let value = "v".repeat(1000);
    let fits = request(&["SET", "k", &value]);
    assert_eq!(talk(plain, &fits).await, "+OK\r\n");
    let pair = request(&["MSET", "a", &value, "b", &value]);
    let error =
        "-ERR Protocol error: too big request: a request may have 2000 bytes at most: split it\r\n";
    assert_eq!(talk(plain, &pair).await, error);
}

#[tokio::test]
async fn partly_sent_values_share_one_memory_budget() {
    let mut config = ServerConfig::default();
    config.limits.bulk_bytes = 300_000;
    config.limits.request_bytes = 400_000;
    config.clients_memory_max = 650_000;
    let (_server, plain, _) = start(Fake::new(), config).await;
    let half =
        [b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$300000\r\n".to_vec(), vec![b'v'; 290_000]].concat();
    let mut clients = Vec::new();
    for _ in 0..2 {
        let mut client = Client::connect(plain).await;
        client.send(&half).await;
        clients.push(client);
    }
    // Two hold 290 kB each, 64 kB of them free; a third does not fit any more.
    until_held(plain, 2, 290_000).await;
    let mut third = Client::connect(plain).await;
    let _ = third.0.write_all(&half).await;
    let line = "-ERR this node's clients together have reached clients_memory_max: closing this connection";
    third.expect(&format!("{line}\r\n")).await;
    third.expect_end().await;
    for client in &mut clients {
        client.send(&[&vec![b'v'; 10_000][..], b"\r\n"].concat()).await;
        client.expect("+OK\r\n").await;
    }
}

/// The bytes charged to the clients' memory budget.
async fn held(plain: SocketAddr) -> usize {
    let info = talk(plain, b"AUTH secret\r\nINFO memory\r\n").await;
    let held = info.lines().find_map(|line| line.strip_prefix("mem_clients_normal:"));
    held.unwrap().trim().parse().unwrap()
}

/// Waits until the budget is charged for `wanted` connections that hold `bytes` each.
async fn until_held(plain: SocketAddr, wanted: usize, bytes: usize) {
    let wait = async { while held(plain).await < wanted * (bytes - 64 * 1024) {} };
    tokio::time::timeout(TIMEOUT, wait).await.expect("the server reads what was sent");
}

#[tokio::test]
async fn a_read_beyond_the_output_limit_is_refused_and_the_connection_stays_open() {
    let mut config = ServerConfig { output_bytes_max: 17 << 20, ..ServerConfig::default() };
    config.limits.bulk_bytes = 1 << 20;
    let (server, plain, _) = start(Fake::new(), config).await;
    let value = "v".repeat(1 << 20);
    assert_eq!(talk(plain, &request(&["SET", "k", &value])).await, "+OK\r\n");
    let mget = format!("MGET{}\r\n", " k".repeat(18));
    let error = "-ERR the reply is larger than limits.output_bytes_max: ask for fewer keys or \
                 fields at once\r\n";
    let input = format!("{mget}MULTI\r\n{mget}EXEC\r\nPING\r\n");
    let output = format!("{error}+OK\r\n+QUEUED\r\n{error}+PONG\r\n");
    assert_eq!(talk(plain, input.as_bytes()).await, output);
    let fits = format!("MGET{}\r\n", " k".repeat(15));
    assert_eq!(talk(plain, fits.as_bytes()).await.len(), 5 + 15 * (value.len() + 12));
    until("all clients are disconnected", || server.clients() == 0).await;
}

#[tokio::test]
async fn a_read_waits_until_there_is_memory_for_its_reply() {
    let mut config = ServerConfig::default();
    config.limits.bulk_bytes = 300_000;
    config.limits.request_bytes = 400_000;
    config.clients_memory_max = 650_000;
    let (_server, plain, _) = start(Fake::new(), config).await;
    let value = "v".repeat(290_000);
    assert_eq!(talk(plain, &request(&["SET", "k", &value])).await, "+OK\r\n");
    let half =
        [b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$300000\r\n".to_vec(), vec![b'v'; 290_000]].concat();
    let mut others = [Client::connect(plain).await, Client::connect(plain).await];
    for client in &mut others {
        client.send(&half).await;
    }
    until_held(plain, 2, 290_000).await;
    let output = talk(plain, b"MGET k k k\r\n").await;
    assert!(output.starts_with("-ERR the reply is larger than limits.clients_memory_max"));
    let mut reader = Client::connect(plain).await;
    reader.send(b"PING\r\nGET other\r\nGET k\r\nPING\r\n").await;
    reader.expect("+PONG\r\n$-1\r\n").await;
    assert_eq!(talk(plain, b"GET other\r\n").await, "$-1\r\n", "small replies do not wait");
    drop(others);
    reader.expect(&format!("$290000\r\n{value}\r\n+PONG\r\n")).await;
}

#[tokio::test]
async fn a_pipeline_whose_replies_exceed_the_budget_is_served_in_parts() {
    let mut config = ServerConfig::default();
    config.limits.bulk_bytes = 1 << 20;
    config.limits.request_bytes = 2 << 20;
    config.clients_memory_max = 3 << 20;
    let (_server, plain, _) = start(Fake::new(), config).await;
    let value = "v".repeat(1 << 20);
    assert_eq!(talk(plain, &request(&["SET", "k", &value])).await, "+OK\r\n");
    let output = talk(plain, &b"GET k\r\nGET other\r\nPING\r\n".repeat(12)).await;
    assert!(output == format!("$1048576\r\n{value}\r\n$-1\r\n+PONG\r\n").repeat(12));
}

#[tokio::test]
async fn a_client_that_does_not_read_is_evicted_only_when_another_needs_its_memory() {
    let config = ServerConfig { clients_memory_max: 32 << 20, ..ServerConfig::default() };
    let (server, plain, _) = start(Fake::new(), config).await;
    let value = "v".repeat(16 << 20);
    assert_eq!(talk(plain, &request(&["SET", "k", &value])).await, "+OK\r\n");
    let mut stalled = Client::connect(plain).await;
    stalled.send(&b"GET k\r\n".repeat(8)).await;
    until_held(plain, 1, 16 << 20).await;
    tokio::time::sleep(Duration::from_millis(1300)).await;
    assert!(held(plain).await > 15 << 20, "nothing needs its memory yet");
    assert_eq!(talk(plain, b"GET k\r\n").await.len(), value.len() + 13);
    until("the stalled client is gone", || server.clients() == 0).await;
}

#[tokio::test]
async fn every_client_of_a_burst_beyond_the_limit_gets_the_error() {
    let config = ServerConfig { clients_max: 1, ..ServerConfig::default() };
    let (server, plain, _) = start(Fake::new(), config).await;
    let _first = Client::connect(plain).await;
    until("the client is connected", || server.clients() == 1).await;
    let mut refused = Vec::new();
    for _ in 0..2 * crate::server::REFUSALS_MAX {
        let mut client = Client::connect(plain).await;
        client.expect("-ERR max number of clients reached\r\n").await;
        refused.push(client);
    }
}

/// The replies to a pipeline are not all buffered before the first is written.
#[tokio::test]
async fn large_replies_of_many_commands_are_written_as_they_come() {
    let mut config = ServerConfig { output_bytes_max: 80 << 20, ..ServerConfig::default() };
    config.limits.bulk_bytes = 1 << 20;
    let fake = Fake::new();
    let (_server, plain, _) = start(fake.clone(), config).await;
    let value = "v".repeat(1 << 20);
    assert_eq!(talk(plain, &request(&["SET", "k", &value])).await, "+OK\r\n");
    let many = request(&["GET", "k"]).repeat(150);
    assert_eq!(talk(plain, &many).await.len(), 150 * (value.len() + 12));
    let batches: Vec<usize> = fake.batches.lock().iter().map(|(_, names)| names.len()).collect();
    assert_eq!(
        batches[..3],
        [1, 8, 1],
        "SET, the initial size, then the adapted size: {batches:?}"
    );
    assert_eq!(batches.iter().sum::<usize>(), 151);
}

#[tokio::test]
async fn client_that_never_reads_is_throttled_and_disconnected() {
    let stall = Duration::from_millis(200);
    let config = ServerConfig { output_stall_max: stall, ..ServerConfig::default() };
    let fake = Fake::new();
    let (server, plain, _) = start(fake.clone(), config).await;
    let value = "v".repeat(1 << 20);
    assert_eq!(talk(plain, &request(&["SET", "k", &value])).await, "+OK\r\n");
    let mut stalled = Client::connect(plain).await;
    stalled.send(&request(&["GET", "k"]).repeat(300)).await;
    until("the client is connected", || server.clients() == 1).await;
    until("the stalled client is disconnected", || server.clients() == 0).await;
    let served: usize = fake.batches.lock().iter().map(|(_, names)| names.len()).sum();
    assert!(served < 100, "only a few replies fit the socket: {served}");
}

#[tokio::test]
async fn client_that_floods_without_reading_is_throttled_and_disconnected() {
    let stall = Duration::from_millis(200);
    let mut config = ServerConfig { output_stall_max: stall, ..ServerConfig::default() };
    config.limits.bulk_bytes = 1 << 20;
    config.limits.request_bytes = 2 << 20;
    let fake = Fake::new();
    let (server, plain, _) = start(fake.clone(), config).await;
    assert_eq!(talk(plain, &request(&["SET", "k", &"v".repeat(1 << 20)])).await, "+OK\r\n");
    let mut stalled = Client::connect(plain).await;
    let piece = request(&["GET", "k"]).repeat(1000);
    let flood = async { while stalled.0.write_all(&piece).await.is_ok() {} };
    tokio::time::timeout(TIMEOUT, flood).await.expect("the server closes the connection");
    until("the client is disconnected", || server.clients() == 0).await;
    let served: usize = fake.batches.lock().iter().map(|(_, names)| names.len()).sum();
    assert!(served < 100, "only a few replies fit the socket: {served}");
}

/// Sends requests without reading replies, until the server stops accepting input.
async fn flood(client: &mut Client) {
    let piece = request(&["GET", "k"]).repeat(10_000);
    let mut moves =
        async || tokio::time::timeout(Duration::from_millis(500), client.0.write(&piece)).await;
    while moves().await.is_ok() {}
}

#[tokio::test]
async fn unauthenticated_clients_use_none_of_the_memory_budget() {
    let config = ServerConfig { requirepass: Some("secret".into()), ..ServerConfig::default() };
    let (_server, plain, _) = start(Fake::new(), config).await;
    let mut unauthenticated = Client::connect(plain).await;
    flood(&mut unauthenticated).await;
    assert_eq!(held(plain).await, 0);
    // An incomplete request of nearly the largest size allowed before AUTH.
    let argument = format!("$16000\r\n{}\r\n", "x".repeat(16_000));
    let small = format!("$7900\r\n{}", "x".repeat(7_900));
    let mut silent = Client::connect(plain).await;
    silent.send(format!("*10\r\n{argument}{small}").as_bytes()).await;
    let mut large = Client::connect(plain).await;
    large.send(format!("*10\r\n{}", argument.repeat(9)).as_bytes()).await;
    large.expect("-ERR Protocol error: unauthenticated bulk length\r\n").await;
    assert_eq!(held(plain).await, 0);
    silent.send(b"\r\n$1000000\r\n").await;
    silent.expect("-ERR Protocol error: unauthenticated bulk length\r\n").await;
}

#[tokio::test]
async fn unauthenticated_clients_are_disconnected_after_a_timeout() {
    let config = ServerConfig {
        requirepass: Some("secret".into()),
        stranger_max: Duration::from_millis(300),
        ..ServerConfig::default()
    };
    let (server, plain, _) = start(Fake::new(), config).await;
    let mut known = Client::connect(plain).await;
    known.send(b"AUTH secret\r\n").await;
    known.expect("+OK\r\n").await;
    Client::connect(plain).await.expect_end().await;
    let mut talks = Client::connect(plain).await;
    let talk = async { while talks.0.write_all(b"PING\r\n").await.is_ok() {} };
    tokio::time::timeout(TIMEOUT, talk).await.expect("the server closes the connection");
    until("only the authenticated client is left", || server.clients() == 1).await;
    known.send(b"PING\r\nRESET\r\n").await;
    known.expect("+PONG\r\n+RESET\r\n").await;
    known.expect_end().await;
}

#[tokio::test]
async fn a_throttled_client_resumes_when_memory_is_released() {
    let mut config = ServerConfig { clients_memory_max: 9 << 20, ..ServerConfig::default() };
    config.limits.bulk_bytes = 1 << 20;
    config.limits.request_bytes = 4 << 20;
    let (_server, plain, _) = start(Fake::new(), config).await;
    assert_eq!(talk(plain, &request(&["SET", "k", &"v".repeat(1000)])).await, "+OK\r\n");
    let mut other = Client::connect(plain).await;
    other.send(b"BLPOP q 0\r\n").await;
    other.send(&request(&["SET", "q", &"v".repeat(1 << 20)]).repeat(6)).await;
    until_held(plain, 6, 1 << 20).await;
    let mut client = Client::connect(plain).await;
    flood(&mut client).await;
    drop(other);
    let goes_on = tokio::time::timeout(TIMEOUT, client.0.write(b"GET k\r\n")).await;
    assert!(goes_on.expect("the server resumes reading").is_ok(), "the connection stays open");
}

#[tokio::test]
async fn client_that_stalls_on_a_large_reply_is_disconnected() {
    let stall = Duration::from_millis(200);
    let config = ServerConfig { output_stall_max: stall, ..ServerConfig::default() };
    let (server, plain, _) = start(Fake::new(), config).await;
    let value = "v".repeat(16 << 20);
    assert_eq!(talk(plain, &request(&["SET", "k", &value])).await, "+OK\r\n");
    let mut client = Client::connect(plain).await;
    client.send(&request(&["MGET", "k", "k"])).await;
    until("the client is connected", || server.clients() == 1).await;
    until("the stalled client is disconnected", || server.clients() == 0).await;
}

#[tokio::test]
async fn idle_clients_are_closed_if_a_timeout_is_set() {
    let idle = Duration::from_millis(100);
    let config = ServerConfig { idle_max: idle, ..ServerConfig::default() };
    let (_server, plain, _) = start(Fake::new(), config).await;
    let mut client = Client::connect(plain).await;
    client.send(b"PING\r\n").await;
    client.expect("+PONG\r\n").await;
    client.expect_end().await;
}

#[tokio::test]
async fn shutdown_finishes_commands_in_flight() {
    let fake = Fake::build(0, Some(map()));
    let (server, plain, _) = start(fake.clone(), ServerConfig::default()).await;
    let mut idle = Client::connect(plain).await;
    let mut busy = Client::connect(plain).await;
    busy.send(b"SET a 1\r\n").await;
    until("the command is in flight", || fake.begun.load(Ordering::Relaxed) == 1).await;
    assert_eq!(server.clients(), 2);
    let finish = async {
        idle.expect_end().await;
        fake.gate.add_permits(1);
        busy.expect("+OK\r\n").await;
        busy.expect_end().await;
    };
    tokio::join!(server.shutdown(TIMEOUT, TIMEOUT), finish);
    assert_eq!(server.clients(), 0);
    assert!(TcpStream::connect(plain).await.is_err(), "the port is closed");
}

/// A popped element would be lost with its reply.
#[tokio::test]
async fn shutdown_waits_longer_for_writes_than_for_reads() {
    let grace = Duration::from_millis(50);
    for (line, reply, waits) in [
        ("SET a 1", "+OK\r\n", true),
        ("BLPOP popped 0", "$7\r\nelement\r\n", true),
        ("MULTI\r\nSET a 1\r\nEXEC", "+OK\r\n+QUEUED\r\n*1\r\n+OK\r\n", true),
        ("GET a", "$-1\r\n", false),
    ] {
        let fake = Fake::build(0, Some(map()));
        let (server, plain, _) = start(fake.clone(), ServerConfig::default()).await;
        let mut client = Client::connect(plain).await;
        client.send(format!("{line}\r\n").as_bytes()).await;
        until("the command is in flight", || fake.begun.load(Ordering::Relaxed) == 1).await;
        let mut stopping = std::pin::pin!(server.shutdown(grace, TIMEOUT));
        let stopped = tokio::time::timeout(10 * grace, &mut stopping).await.is_ok();
        assert_eq!(stopped, !waits, "{line}");
        fake.gate.add_permits(1);
        let answered = async {
            client.expect(reply).await;
            client.expect_end().await;
        };
        if waits {
            tokio::join!(stopping, answered);
        } else {
            answered.await;
        }
    }
}
