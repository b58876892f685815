//! Pipelined transactions and scripts share the wait of `--wait-regions`.

use crate::harness::{Demo, busy, eventually};
use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

const ROUND_TRIP: Duration = Duration::from_millis(300);
const COUNT: u32 = 30;

/// Sends inline commands in one write. Returns the replies as words, and the time to the first.
fn pipeline(address: &str, commands: &str) -> (String, Duration) {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
    let began = Instant::now();
    stream.write_all(format!("{commands}QUIT;").replace(';', "\r\n").as_bytes()).unwrap();
    stream.peek(&mut [0]).unwrap();
    let first = began.elapsed();
    let mut replies = String::new();
    stream.read_to_string(&mut replies).unwrap();
    (replies.strip_suffix("+OK\r\n").expect("QUIT is answered").replace("\r\n", " "), first)
}

/// Repeats `commands`, which increment `n`, in one pipeline. `#` in `reply` stands for the count.
/// A loaded machine may be slow or make the home stop waiting, so the timing gets several tries.
fn shares_the_wait(demo: &Demo, address: &str, commands: &str, reply: &str) {
    let wanted: String = (1..=COUNT).map(|n| reply.replace('#', &n.to_string())).collect();
    eventually(&format!("{commands} shares the wait at {address}"), || {
        demo.redis("east", 0).try_call(&["SET", "n", "0"])?;
        let began = Instant::now();
        let (replies, first) = pipeline(address, &commands.repeat(COUNT as usize));
        let all = began.elapsed();
        if replies.contains("-UNKNOWN") || replies.contains("-TRYAGAIN") {
            return Err(replies);
        }
        assert_eq!(replies, wanted);
        let copy = demo.redis("west", 0).call(&["GET", "n"]);
        let has_waited = first >= ROUND_TRIP && copy == COUNT.to_string();
        match has_waited && all < ROUND_TRIP * COUNT / 2 {
            true => Ok(()),
            false => Err(format!("replies came from {first:?} to {all:?}, and west had {copy}")),
        }
    });
}

#[test]
fn pipelined_transactions_and_scripts_share_the_wait_at_every_node() {
    let _machine = busy();
    let rtt = format!("{}ms", ROUND_TRIP.as_millis());
    let demo = Demo::start(&["--nodes", "3", "--partitions", "1", "--witness", "--rtt", &rtt]);
    demo.automate(&["--wait-regions", "1"]);
    demo.is_protected("east");
    // One node leads the only group, and the others forward to it.
    let east = demo.cluster("east");
    for node in east["nodes"].as_array().unwrap() {
        let address = node["resp"].as_str().unwrap();
        for (commands, reply) in [
            ("MULTI;INCR n;EXEC;", "+OK +QUEUED *1 :# "),
            ("WATCH n;MULTI;INCR n;EXEC;", "+OK +OK +QUEUED *1 :# "),
            ("TXN IF n EXISTS THEN 2 INCR n;", "*2 :1 *1 :# "),
            ("EVAL \"return redis.call('INCR', KEYS[1])\" 1 n;", ":# "),
        ] {
            shares_the_wait(&demo, address, commands, reply);
        }
        // A watch and a read both see a write whose reply is still held.
        let commands = "WATCH n;TXN IF n EXISTS THEN 3 SET n a;MULTI;SET n b;EXEC;GET n;";
        assert_eq!(pipeline(address, commands).0, "+OK *2 :1 *1 +OK +OK +QUEUED *-1 $1 a ");
    }
    demo.stop();
}
