//! Pipelines from a client that reads nothing until it has sent everything, as most clients do.

use super::super::listener::Shared;
use super::super::memory::Charge;
use super::super::session::Session;
use super::super::{connection, listener};
use super::*;
use tokio_util::sync::CancellationToken;

/// Sends all input over a pipe with a tiny buffer, and only then reads.
async fn send_then_read(config: ServerConfig, input: &[u8]) -> String {
    let shared = Arc::new(Shared::new(Fake::new(), config));
    let _permit = listener::ConnectionPermit::take(&shared, ClientPort::Plain).unwrap();
    let entered = shared.clients.enter(ClientPort::Plain, "pipe".into(), "pipe".into());
    let session = Session::new(shared.clone(), entered.record.clone());
    let charge = Charge::new(shared.budget.clone());
    let (mut ours, theirs) = tokio::io::duplex(4096);
    let server = connection::serve(theirs, session, charge, CancellationToken::new());
    let client = async move {
        ours.write_all(input).await.unwrap();
        ours.shutdown().await.unwrap();
        let mut output = Vec::new();
        ours.read_to_end(&mut output).await.unwrap();
        output
    };
    let both = async { tokio::join!(server, client).1 };
    let output = tokio::time::timeout(TIMEOUT, both).await.expect("neither waits for the other");
    assert_eq!(shared.budget.used(), 0);
    String::from_utf8(output).unwrap()
}

/// The server buffers small replies instead of their larger requests.
#[tokio::test]
async fn writes_are_executed_before_their_replies_are_read() {
    const COUNT: usize = 20_000;
    let mut config = ServerConfig::default();
    config.limits.bulk_bytes = 2000;
    config.limits.request_bytes = 4000;
    let input = request(&["SET", "k", &"v".repeat(1000)]).repeat(COUNT);
    let output = send_then_read(config, &input).await;
    assert!(output == "+OK\r\n".repeat(COUNT), "{} bytes", output.len());
}

/// The server buffers small requests instead of their larger replies.
#[tokio::test]
async fn reads_wait_until_their_client_reads() {
    const COUNT: usize = 5000;
    let value = "v".repeat(1000);
    let input = [request(&["SET", "k", &value]), request(&["GET", "k"]).repeat(COUNT)].concat();
    let output = send_then_read(ServerConfig::default(), &input).await;
    let wanted = format!("+OK\r\n{}", format!("$1000\r\n{value}\r\n").repeat(COUNT));
    assert!(output == wanted, "{} bytes", output.len());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_pipeline_may_be_larger_than_all_buffers_of_the_kernel() {
    const COUNT: usize = 50_000;
    let (_server, plain, _) = start(Fake::new(), ServerConfig::default()).await;
    let (key, value) = ("k".repeat(1000), "v".repeat(1000));
    let input = [request(&["SET", &key, &value]), request(&["GET", &key]).repeat(COUNT)].concat();
    let output = talk(plain, &input).await;
    assert_eq!(output.len(), 5 + COUNT * (value.len() + 9));
}

#[tokio::test]
async fn transactions_execute_before_earlier_replies_are_released() {
    // A blocking command makes the batch write its replies before it ends.
    for last in ["PING", "BLPOP queue 0"] {
        let fake = Fake::new();
        let (_server, plain, _) = start(fake.clone(), ServerConfig::default()).await;
        let mut client = Client::connect(plain).await;
        let transactions = "MULTI\r\nSET provisional v\r\nEXEC\r\nGET other\r\n".repeat(3);
        client.send(format!("{transactions}{last}\r\n").as_bytes()).await;
        until("all three are executed", || fake.releases.lock().len() == 3).await;
        let early = tokio::time::timeout(Duration::from_millis(50), client.0.read_u8()).await;
        assert!(early.is_err(), "a reply was sent before its release");
        let releases = std::mem::take(&mut *fake.releases.lock());
        for (release, is_released) in releases.into_iter().zip([true, false, true]) {
            release.send(is_released).unwrap();
        }
        let unknown = "-UNKNOWN outcome: no confirmation arrived in time; this transaction may \
                       have been applied: read before you retry it; with --wait-regions, \
                       trust that read only if WAITDC 1 1000 then returns 1 or more";
        for exec in ["*1\r\n+OK", unknown, "*1\r\n+OK"] {
            client.expect(&format!("+OK\r\n+QUEUED\r\n{exec}\r\n$-1\r\n")).await;
        }
    }
}

#[tokio::test]
async fn a_shared_connection_goes_on_while_its_replies_are_held() {
    const WRITE: &[u8] = b"MULTI\r\nSET provisional v\r\nEXEC\r\n";
    for last in ["PING\r\n", "QUIT\r\n", "CLIENT SETNAME a\r\n", "*x\r\n", ""] {
        let fake = Fake::build(0, Some(map()));
        let (_server, plain, _) = start(fake.clone(), ServerConfig::default()).await;
        let mut client = Client::connect(plain).await;
        client.send(b"SET k v\r\n").await;
        until("the first write has begun", || fake.begun.load(Ordering::Relaxed) == 1).await;
        client.send(WRITE).await;
        tokio::time::sleep(Duration::from_millis(20)).await; // the server's reactor sees it
        fake.gate.add_permits(100);
        client.expect("+OK\r\n").await;
        for count in 1..=3 {
            until("it is executed", || fake.releases.lock().len() == count).await;
            client.send(if count < 3 { WRITE } else { last.as_bytes() }).await;
        }
        client.0.shutdown().await.unwrap();
        let mut releases = std::mem::take(&mut *fake.releases.lock());
        releases.pop().unwrap().send(true).unwrap();
        releases.pop().unwrap().send(false).unwrap();
        let early = tokio::time::timeout(Duration::from_millis(50), client.0.read_u8()).await;
        assert!(early.is_err(), "a reply has overtaken the first");
        releases.pop().unwrap().send(true).unwrap();
        let mut replies = String::new();
        client.0.read_to_string(&mut replies).await.unwrap();
        let codes = replies.lines().filter_map(|line| line.split(' ').next());
        let end = match last.as_bytes().first() {
            Some(b'P') => " +PONG",
            Some(b'*') => " -ERR",
            Some(_) => " +OK",
            None => "",
        };
        assert_eq!(
            Vec::from_iter(codes).join(" "),
            format!("+OK +QUEUED *1 +OK +OK +QUEUED -UNKNOWN +OK +QUEUED *1 +OK{end}")
        );
    }
}
