//! What the clients of a standalone node see around a large command.

use super::Client;
use super::blocking::TestNode;
use std::time::{Duration, Instant};

/// Above the size from which a command proceeds in steps.
const ELEMENTS: usize = 5000;

#[tokio::test]
async fn a_blocking_read_of_the_history_waits_for_a_large_command() {
    let node = TestNode::with_partitions(Some(1)).await;
    let (mut copier, mut reader) =
        (Client::connect(node.plain).await, Client::connect(node.plain).await);
    for first in (0..ELEMENTS).step_by(500) {
        let adds = (first..first + 500).map(|number| format!("XADD x {number}-1 f v\r\n"));
        reader.send(String::from_iter(adds).as_bytes()).await;
        for _ in 0..500 {
            assert!(reader.reply().await.starts_with('$'));
        }
    }
    reader.ask("XGROUP CREATE x g 4998-1").await;
    let pending = reader.ask("XREADGROUP GROUP g block STREAMS x >").await;
    assert!(pending.contains("4999-1"), "{pending}");
    copier.send(b"COPY x {x}copy\r\n").await;
    let reading = async {
        loop {
            let line = "XREADGROUP GROUP g block BLOCK 1 NOACK COUNT 5 STREAMS x 0";
            assert_eq!(reader.ask(line).await, pending);
            if reader.ask("EXISTS {x}copy").await == ":1\r\n" {
                return;
            }
        }
    };
    assert_eq!(tokio::join!(copier.reply(), reading).0, ":1\r\n");
}

#[tokio::test]
async fn a_large_command_goes_on_after_its_reply_deadline() {
    /// The leader has abandoned a command by then, unless its node goes on with it.
    const RETRY_AFTER: Duration = Duration::from_secs(10);
    let node = TestNode::with(|config| {
        (config.partitions, config.reply_deadline_ms) = (Some(1), 100);
    });
    let node = node.await;
    let mut client = Client::connect(node.plain).await;
    for first in (0..ELEMENTS).step_by(100) {
        let members = String::from_iter((first..first + 100).map(|number| format!(" {number}")));
        while client.ask(&format!("SADD {{k}}a{members}")).await.starts_with('-') {}
    }
    let line = format!("ZUNIONSTORE {{k}}b 64{}", " {k}a".repeat(64));
    // On a busy machine the deadline can pass before the command has begun.
    for _ in 0..10 {
        let (reply, answered) = (client.ask(&line).await, Instant::now());
        while !reply.starts_with("-TRYAGAIN") && answered.elapsed() < RETRY_AFTER {
            if client.ask("ZCARD {k}b").await == format!(":{ELEMENTS}\r\n") {
                return;
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }
    panic!("the command has not got done");
}
