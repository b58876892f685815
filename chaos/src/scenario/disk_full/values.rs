//! The large values that fill the disks, and the small ones that are read all the while.

use crate::checkers::exactly_once::DISK_FULL;
use crate::resp::{Client, RespError, Value};
use crate::workload::{Bulk, text};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;
use tokio::task::JoinHandle;

/// Bytes of each value that fills.
pub(super) const VALUE_BYTES: usize = 64 << 10;
/// How long a command may take.
pub(super) const TIMEOUT: Duration = Duration::from_secs(15);
/// The number of small values, which probably covers all groups.
pub(super) const SMALL_KEYS: u64 = 32;
/// The pause between two reads through one node.
const READ_PAUSE: Duration = Duration::from_millis(20);

/// The outcome of a write.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum WriteOutcome {
    Done,
    /// Refused because a disk is nearly full, with the error text.
    Full(String),
    /// Refused because another cluster is the home.
    NotHome,
    /// Any other failure, including an unknown outcome.
    Other(String),
}

impl WriteOutcome {
    pub(super) fn of(reply: Result<Value, RespError>) -> WriteOutcome {
        match reply {
            Ok(Value::Error(error)) => match String::from_utf8_lossy(&error).into_owned() {
                line if line.starts_with(DISK_FULL) => WriteOutcome::Full(line),
                line if line.starts_with("READONLY") => WriteOutcome::NotHome,
                line => WriteOutcome::Other(line),
            },
            Ok(_) => WriteOutcome::Done,
            Err(error) => WriteOutcome::Other(error.to_string()),
        }
    }
}

/// Writes large values, each once, and remembers what each key must hold.
pub(super) struct Filler {
    prefix: String,
    next: AtomicU64,
    /// True for an acknowledged value, and false for one that was refused or deleted.
    expected: Mutex<BTreeMap<u64, bool>>,
}

impl Filler {
    pub(super) fn new(prefix: String) -> Filler {
        Filler { prefix, next: AtomicU64::new(0), expected: Mutex::default() }
    }

    fn key(&self, number: u64) -> String {
        format!("{}:{number}", self.prefix)
    }

    pub(super) async fn write(&self, client: &mut Client) -> WriteOutcome {
        let number = self.next.fetch_add(1, Relaxed);
        let value = text(number, VALUE_BYTES);
        let outcome = WriteOutcome::of(client.call(&["SET", &self.key(number), &value]).await);
        if !matches!(outcome, WriteOutcome::Other(_)) {
            self.expected.lock().insert(number, outcome == WriteOutcome::Done);
        }
        outcome
    }

    /// Deletes values with one command.
    pub(super) async fn delete(&self, client: &mut Client, numbers: &[u64]) -> WriteOutcome {
        let keys = numbers.iter().map(|number| self.key(*number));
        let command: Vec<String> = std::iter::once("DEL".to_owned()).chain(keys).collect();
        let outcome = WriteOutcome::of(client.call(&command).await);
        let mut expected = self.expected.lock();
        match outcome {
            WriteOutcome::Done => expected.extend(numbers.iter().map(|number| (*number, false))),
            WriteOutcome::Other(_) => expected.retain(|number, _| !numbers.contains(number)),
            WriteOutcome::Full(_) | WriteOutcome::NotHome => {}
        }
        outcome
    }

    /// The acknowledged values that have not been deleted.
    pub(super) fn stored(&self) -> Vec<u64> {
        self.expected.lock().iter().filter(|(_, is)| **is).map(|(number, _)| *number).collect()
    }

    pub(super) fn stored_bytes(&self) -> u64 {
        (self.stored().len() * VALUE_BYTES) as u64
    }

    /// Reads every key, and returns what is wrong.
    pub(super) async fn check(&self, addresses: &[String]) -> Result<Vec<String>, String> {
        let expected = self.expected.lock().clone();
        let get = |number| vec!["GET".to_owned(), self.key(number)];
        let judge = |number: u64, reply: &Value| match *expected.get(&number)? {
            true if reply.text() != Some(text(number, VALUE_BYTES)) => {
                Some(format!("value {number} was acknowledged but is missing"))
            }
            false if *reply != Value::Nil => {
                Some(format!("value {number} was refused or deleted but is there"))
            }
            _ => None,
        };
        let bulk = Bulk::new(addresses, TIMEOUT).sized(VALUE_BYTES);
        bulk.each(0..self.next.load(Relaxed), get, judge).await
    }
}

/// What the readers share.
#[derive(Default)]
struct Reads {
    /// The addresses of nodes that the scenario has stopped.
    down: BTreeSet<String>,
    /// A region may be rewinding its copy, which cannot be read meanwhile.
    may_load: bool,
    served: u64,
    /// The first failure through each node.
    failed: BTreeMap<String, String>,
}

/// Reads small values through every node that runs, until it is dropped.
pub(super) struct Readers {
    reads: Arc<Mutex<Reads>>,
    tasks: Vec<JoinHandle<()>>,
}

impl Readers {
    /// The keys `PREFIX:0` and so on, up to [`SMALL_KEYS`], must hold `v`.
    pub(super) fn start(addresses: &[String], prefix: &str) -> Readers {
        let reads = Arc::<Mutex<Reads>>::default();
        let start = |address: &String| {
            tokio::spawn(keep_reading(address.clone(), prefix.to_owned(), reads.clone()))
        };
        Readers { tasks: addresses.iter().map(start).collect(), reads }
    }

    /// Sets whether a node must serve reads.
    pub(super) fn expect_up(&self, address: &str, is_up: bool) {
        let down = &mut self.reads.lock().down;
        _ = if is_up { down.remove(address) } else { down.insert(address.to_owned()) };
    }

    /// Sets whether `-LOADING` is an expected reply.
    pub(super) fn allow_loading(&self, may_load: bool) {
        self.reads.lock().may_load = may_load;
    }

    /// The number of reads that were served, and the failures.
    pub(super) fn results(&self) -> (u64, Vec<String>) {
        let reads = self.reads.lock();
        let failed =
            reads.failed.iter().map(|(at, why)| format!("a read through {at} failed: {why}"));
        (reads.served, failed.collect())
    }
}

impl Drop for Readers {
    fn drop(&mut self) {
        self.tasks.iter().for_each(JoinHandle::abort);
    }
}

/// Reads one small value.
pub(super) async fn read(address: &str, prefix: &str, number: u64) -> Result<(), String> {
    let get = async {
        let mut client = Client::connect(address, TIMEOUT).await?;
        client.call(&["GET", &format!("{prefix}:{number}")]).await
    };
    match get.await.map_err(|error| error.to_string())?.text() {
        Some(value) if value == "v" => Ok(()),
        other => Err(other.unwrap_or_else(|| "nil".to_owned())),
    }
}

async fn keep_reading(address: String, prefix: String, reads: Arc<Mutex<Reads>>) {
    for number in (0..SMALL_KEYS).cycle() {
        tokio::time::sleep(READ_PAUSE).await;
        if reads.lock().down.contains(&address) {
            continue;
        }
        let read = read(&address, &prefix, number).await;
        let mut reads = reads.lock();
        match read {
            Ok(()) => reads.served += 1,
            Err(_) if reads.down.contains(&address) => {}
            Err(why) if reads.may_load && why.starts_with("LOADING") => {}
            Err(why) => _ = reads.failed.entry(address.clone()).or_insert(why),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusals_for_lack_of_disk_differ_from_other_failures() {
        let of = |line: &str| WriteOutcome::of(Ok(Value::Error(line.to_owned().into())));
        let full = "ERR the disk is nearly full: writes are refused";
        assert_eq!(of(full), WriteOutcome::Full(full.to_owned()));
        assert_eq!(of("TRYAGAIN no"), WriteOutcome::Other("TRYAGAIN no".to_owned()));
        assert_eq!(WriteOutcome::of(Ok(Value::Int(0))), WriteOutcome::Done);
    }
}
