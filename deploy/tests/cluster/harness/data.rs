//! Writes test data in bulk.

use super::Redis;
use flotilla_chaos::resp::{Client, Value};
use std::ops::Range;
use std::time::Duration;

/// A time in the year 2096, in milliseconds.
pub const FAR: u64 = 4_000_000_000_000;

/// A value that does not compress.
pub fn noise(bytes: usize) -> Vec<u8> {
    let mut value = vec![0; bytes];
    rand::fill(&mut value[..]);
    value
}

/// Sets the keys `k:N` to incompressible values.
pub fn fill(redis: &mut Redis, numbers: Range<usize>, bytes: usize) {
    for numbers in Vec::from_iter(numbers).chunks(500) {
        let pair = |number: &usize| [format!("k:{number}").into_bytes(), noise(bytes)];
        let words: Vec<_> =
            [b"MSET".to_vec()].into_iter().chain(numbers.iter().flat_map(pair)).collect();
        assert_eq!(redis.send(&words).expect("a reply").text().as_deref(), Some("OK"));
    }
}

/// Sends one command for each number, in pipelines. All must succeed.
pub fn pipeline(
    address: &str,
    namespace: &str,
    numbers: Range<u64>,
    command: impl Fn(u64) -> Vec<Vec<u8>>,
) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(async {
        let mut client = Client::connect(address, Duration::from_secs(60)).await.unwrap();
        assert_eq!(client.call(&["SELECT", namespace]).await.unwrap().text().unwrap(), "OK");
        for first in numbers.clone().step_by(1000) {
            let commands: Vec<_> = (first..numbers.end.min(first + 1000)).map(&command).collect();
            let replies = client.pipeline::<_, Vec<u8>>(&commands).await.unwrap();
            assert_eq!(replies.iter().find(|reply| matches!(reply, Value::Error(_))), None);
        }
    });
}
