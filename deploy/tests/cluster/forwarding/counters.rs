//! Both regions increment one key by reading and then writing it. A stale read loses an increment.

use super::{REGIONS, connect, pipelined, set_noise};
use crate::harness::{Connection, Demo, Load, ensure, eventually};

/// Written to the counter's partition before each round, to delay its log on a narrow link.
const BALLAST_BYTES: usize = 64 << 10;

/// Increments the key `b` once, and returns its new value.
type Method = fn(&mut Connection) -> u64;

/// What east and west do at the same time, in successive rounds.
const RACES: [[Method; 2]; 5] = [
    [with_watch, with_watch],
    [with_script, with_watch],
    [with_watch, with_script],
    [with_script, with_script],
    [with_lock, with_lock],
];

#[track_caller]
fn number(reply: &str) -> u64 {
    reply.parse().unwrap_or_else(|_| panic!("expected a number, but got {reply}"))
}

fn with_watch(client: &mut Connection) -> u64 {
    eventually("a transaction commits", || {
        assert_eq!(client.call("WATCH b"), "OK");
        let next = number(&client.call("GET b")) + 1;
        match pipelined(client, &format!("MULTI; SET b {next}; EXEC")).as_str() {
            "OK; QUEUED; OK" => Ok(next),
            "OK; QUEUED; nil" => Err("each one is aborted".into()),
            other => panic!("a transaction got {other}"),
        }
    })
}

fn with_script(client: &mut Connection) -> u64 {
    let body = "local n = redis.call('GET', KEYS[1]) + 1 redis.call('SET', KEYS[1], n) return n";
    number(&client.call(&format!("EVAL \"{body}\" 1 b")))
}

/// The lock is the key `a`. Of four partitions, it is in another than the counter.
fn with_lock(client: &mut Connection) -> u64 {
    eventually("the lock is free", || {
        let reply = client.call("SET a held NX");
        assert!(reply == "OK" || reply == "nil", "{reply}");
        ensure(reply == "OK", reply)
    });
    let next = number(&client.call("GET b")) + 1;
    assert_eq!(client.call(&format!("SET b {next}")), "OK");
    assert_eq!(client.call("DEL a"), "1");
    next
}

/// A region's connections to two of its nodes.
struct Pool {
    writer: Connection,
    reader: Connection,
}

impl Pool {
    fn increment(&mut self, method: Method) -> u64 {
        let written = method(&mut self.writer);
        for connection in [&mut self.reader, &mut self.writer] {
            let read = number(&connection.call("GET b"));
            assert!(read >= written, "read {read} after writing {written}");
        }
        written
    }
}

/// Runs the races before, during and after `steps`. The home must start in east. Any error reply
/// fails the test. Each round waits for both regions, or the home would win every race.
pub fn stay_exact_during(demo: &Demo, steps: impl FnOnce()) {
    assert_eq!(connect(demo, "west").call("SET b 0"), "OK");
    let pools = REGIONS.map(|region| Pool {
        writer: connect(demo, region),
        reader: Connection::new(&demo.address(region, 1, "forwarding")),
    });
    let load = Load::start([pools], |[mut east, mut west]: [Pool; 2], rounds| {
        let mut sum = 0_u64;
        for round in rounds {
            let [in_east, in_west] = RACES[round as usize % RACES.len()];
            set_noise(&mut east.writer, "{b}ballast", BALLAST_BYTES);
            let mut values = std::thread::scope(|scope| {
                let rival = scope.spawn(|| west.increment(in_west));
                [east.increment(in_east), rival.join().expect("west increments")]
            });
            values.sort_unstable();
            assert_eq!(values, [sum + 1, sum + 2], "in round {round}");
            sum += 2;
        }
        sum
    });
    load.advance(2 * RACES.len() as u64);
    steps();
    load.advance(RACES.len() as u64);
    let sum = load.stop()[0].to_string();
    for region in REGIONS {
        demo.redis(region, 0).becomes(&["GET", "b"], &sum);
    }
}
