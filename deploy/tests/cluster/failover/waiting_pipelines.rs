//! Pipelined transactions and scripts, and the writes of a shared connection, share the wait of
//! `--wait-regions`.

use crate::harness::{Demo, busy, ensure, eventually};
use std::io::{BufRead, BufReader, Read, Write};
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

/// Sends increments at intervals on one connection, as the threads of one program do. Returns each
/// reply with its latency. The connection is half-closed after the last.
fn share(address: &str, count: u32, interval: Duration) -> Vec<(String, Duration)> {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_nodelay(true).unwrap();
    stream.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
    let lines = BufReader::new(stream.try_clone().unwrap()).lines();
    let reader =
        std::thread::spawn(|| Vec::from_iter(lines.map(|it| (it.unwrap(), Instant::now()))));
    let send = |_| {
        let sent = Instant::now();
        stream.write_all(b"INCR n\r\n").unwrap();
        std::thread::sleep(interval);
        sent
    };
    let sent = Vec::from_iter((0..count).map(send));
    stream.shutdown(std::net::Shutdown::Write).unwrap();
    let replies = reader.join().unwrap();
    assert_eq!(replies.len(), sent.len(), "{replies:?}");
    replies.into_iter().zip(sent).map(|((reply, at), sent)| (reply, at - sent)).collect()
}

/// Without overlap a write also waits for the batch before it, which is half a round trip on
/// average. The control is a write on a connection of its own.
fn overlaps(demo: &Demo, address: &str) {
    eventually(&format!("a shared connection overlaps at {address}"), || {
        let began = Instant::now();
        demo.redis("east", 0).try_call(&["SET", "n", "0"])?;
        let alone = began.elapsed();
        let (replies, mut latencies): (Vec<_>, Vec<_>) =
            share(address, 2 * COUNT, ROUND_TRIP / 10).into_iter().unzip();
        if let Some(error) = replies.iter().find(|reply| reply.starts_with('-')) {
            return Err(error.clone());
        }
        assert_eq!(replies, Vec::from_iter((1..=2 * COUNT).map(|n| format!(":{n}"))));
        latencies.sort();
        let (least, median) = (latencies[0], latencies[COUNT as usize]);
        match least >= ROUND_TRIP && median < alone.min(ROUND_TRIP * 5 / 4) + ROUND_TRIP / 6 {
            true => Ok(()),
            false => Err(format!("at least {least:?}, median {median:?}, alone {alone:?}")),
        }
    });
}

#[test]
#[ignore = "slow: run by make test-extra"]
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
            ("MULTI;INCR n;EXEC;INCRBY n 0;STRLEN none;", "+OK +QUEUED *1 :# :# :0 "),
            ("WATCH n;MULTI;INCR n;EXEC;", "+OK +OK +QUEUED *1 :# "),
            ("TXN IF n EXISTS THEN 2 INCR n;", "*2 :1 *1 :# "),
            ("EVAL \"return redis.call('INCR', KEYS[1])\" 1 n;", ":# "),
        ] {
            shares_the_wait(&demo, address, commands, reply);
        }
        overlaps(&demo, address);
        // A watch and a read both see a write whose reply is still held.
        let commands = "WATCH n;TXN IF n EXISTS THEN 3 SET n a;MULTI;SET n b;EXEC;GET n;";
        assert_eq!(pipeline(address, commands).0, "+OK *2 :1 *1 +OK +OK +QUEUED *-1 $1 a ");
    }
    demo.stop();
}

#[test]
fn a_job_is_queued_only_once_its_data_in_another_group_is_confirmed() {
    let _machine = busy();
    let rtt = format!("{}ms", ROUND_TRIP.as_millis());
    let demo = Demo::start(&["--nodes", "1", "--partitions", "2", "--witness", "--rtt", &rtt]);
    demo.automate(&["--wait-regions", "1"]);
    demo.is_protected("east");
    let address = demo.address("east", 0, "resp");
    // `a` and `b` are in two groups. The second write waits only if it is in the other one.
    for (write, round_trips) in [
        ("SET {a}job v", 2..u32::MAX),
        ("EVAL return(redis.call(ARGV[1],KEYS[1],1)) 1 {a}job SET", 2..u32::MAX),
        ("SET {b}job v", 1..2),
    ] {
        let commands = format!("{write};MULTI;RPUSH {{b}}jobs 1;LPOP {{b}}jobs;EXEC;");
        eventually(&format!("{commands} takes {round_trips:?} round trips"), || {
            let began = Instant::now();
            let (replies, _) = pipeline(&address, &commands);
            let took = began.elapsed().div_duration_f64(ROUND_TRIP) as u32;
            let is_right = replies == "+OK +OK +QUEUED +QUEUED *2 :1 $1 1 ";
            ensure(is_right && round_trips.contains(&took), format!("{replies} after {took}"))
        });
    }
    demo.stop();
}
