//! Random writes of every type to a few keys, so that they overwrite and merge with each other.

use crate::harness::{Load, Redis};
use flotilla_chaos::resp::Value;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};
use std::time::Duration;

/// The pause after each command, which leaves the cores to the servers and the exporters.
const PAUSE: Duration = Duration::from_millis(1);

/// `K` is a key, `W` a word, `N` a small number, `O` an offset in a large string, and `T` a TTL in
/// milliseconds, which passes either during the test or long after it.
const WRITES: [&str; 35] = [
    "SET K W",
    "SET K N PX T",
    "INCRBY K N",
    "APPEND K W",
    "SETRANGE K O W",
    "SETBIT K O 1",
    "DEL K",
    "DEL K",
    "PEXPIRE K T",
    "PERSIST K",
    "RENAME K K",
    "COPY K K REPLACE",
    "HSET K W W W W",
    "HSET K N N",
    "HINCRBY K N N",
    "HDEL K W N",
    "HPEXPIRE K T FIELDS 2 W N",
    "HPERSIST K FIELDS 1 N",
    "RPUSH K W W W",
    "LPUSH K W",
    "LINSERT K BEFORE W W",
    "LSET K 0 W",
    "LPOP K",
    "SADD K W W N",
    "SREM K W",
    "SUNIONSTORE K K K",
    "ZADD K N W -inf W 0.1 N",
    "ZINCRBY K 1e300 W",
    "ZPOPMIN K",
    "XADD K * W W W W",
    "XADD K MAXLEN N * W W",
    "XTRIM K MAXLEN 0",
    "XGROUP CREATE K g 0 MKSTREAM",
    "XREADGROUP GROUP g c STREAMS K >",
    "XGROUP DESTROY K g",
];

const WORDS: [&[u8]; 7] =
    [b"", b"a", b"it's \"quoted\"\\\n", "größe".as_bytes(), b"\0", b"\xff\xfe", b"\\x00"];

fn command(random: &mut StdRng) -> Vec<Vec<u8>> {
    let (line, tag) = (WRITES.choose(random).unwrap(), random.random_range(0..6));
    let word = |word: &str| match word {
        "K" => [format!("{{{tag}}}").as_bytes(), WORDS.choose(random).unwrap()].concat(),
        "W" => WORDS.choose(random).unwrap().to_vec(),
        "N" => random.random_range(1..4).to_string().into(),
        "O" => random.random_range(0..80_000).to_string().into(),
        "T" => [5, 80, 400, 9_000_000].choose(random).unwrap().to_string().into(),
        word => word.into(),
    };
    line.split(' ').map(word).collect()
}

/// Starts one client for each connection. Each returns the number of its commands that succeeded.
pub fn start(connections: Vec<Redis>) -> Load<u64> {
    Load::start((0..).zip(connections), |(seed, mut redis), rounds| {
        let (mut random, mut executed) = (StdRng::seed_from_u64(seed), 0);
        for _ in rounds {
            // Many commands meet a key of another type.
            let reply = redis.send(&command(&mut random)).unwrap();
            executed += u64::from(!matches!(reply, Value::Error(_)));
            std::thread::sleep(PAUSE);
        }
        executed
    })
}
