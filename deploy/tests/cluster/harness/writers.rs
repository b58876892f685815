//! Clients that send each write once, and whose replies are compared with the data afterwards.

use super::{Load, Redis, ensure, eventually, show};
use flotilla_chaos::checkers::exactly_once::{self, Outcome};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

/// Keeps the writers from taking the cores that the clusters need.
const PAUSE: Duration = Duration::from_millis(10);
/// The prefixes of a client's own errors, which it gets while its node is down.
const DISCONNECTED: [&str; 2] = ["cannot connect to ", "outcome unknown: "];

/// An acknowledged write.
#[derive(Debug, Clone, Copy)]
pub struct Ack {
    pub cluster: &'static str,
    pub sent: Instant,
    pub at: Instant,
}

/// Clients that take turns to append to one list and to increment one counter.
pub struct CheckedWriters {
    writes: Arc<Writes>,
    load: Load,
}

impl CheckedWriters {
    /// Starts a client for each connection, which is given with its cluster. The keys begin with
    /// `name`. An error reply fails the test unless it begins with one of `allowed`.
    pub fn start(
        name: &str,
        namespace: Option<&'static str>,
        connections: impl IntoIterator<Item = (&'static str, Redis)>,
        allowed: &'static [&'static str],
    ) -> CheckedWriters {
        let writes = Arc::new(Writes {
            namespace,
            allowed,
            list: Key::new(format!("{name}:list")),
            counter: Key::new(format!("{name}:counter")),
            acks: Mutex::default(),
        });
        let shared = writes.clone();
        let load = Load::start(connections, move |(cluster, mut redis), rounds| {
            for round in rounds {
                std::thread::sleep(PAUSE);
                shared.send(&mut redis, cluster, round.is_multiple_of(2));
            }
        });
        CheckedWriters { writes, load }
    }

    pub fn acks(&self) -> Vec<Ack> {
        self.writes.acks.lock().unwrap().clone()
    }

    /// The first write that a cluster which `is_meant` acknowledges after `since`.
    pub fn next(&self, since: Instant, is_meant: impl Fn(&str) -> bool) -> Ack {
        eventually("a write is acknowledged", || {
            let found = self.acks().into_iter().find(|it| it.at > since && is_meant(it.cluster));
            found.ok_or("none".into())
        })
    }

    /// Waits while writes must go on.
    pub fn continue_for(&self, time: Duration, home: &str) {
        self.next(Instant::now() + time, |cluster| cluster == home);
    }

    /// Waits until so many more writes are acknowledged.
    pub fn advance(&self, writes: usize) {
        let goal = self.acks().len() + writes;
        eventually(&format!("{} has {goal} writes", self.writes.list.name), || {
            let count = self.acks().len();
            ensure(count >= goal, count)
        });
    }

    pub fn stop(self) -> Arc<Writes> {
        self.load.stop();
        self.writes
    }
}

/// The writes of a [`CheckedWriters`], with their outcomes.
#[must_use]
pub struct Writes {
    namespace: Option<&'static str>,
    allowed: &'static [&'static str],
    list: Key,
    counter: Key,
    acks: Mutex<Vec<Ack>>,
}

struct Key {
    name: String,
    outcomes: Mutex<Vec<Outcome>>,
}

impl Key {
    fn new(name: String) -> Key {
        Key { name, outcomes: Mutex::default() }
    }

    /// Numbers a write that is about to be sent.
    fn begin(&self) -> usize {
        let mut outcomes = self.outcomes.lock().unwrap();
        outcomes.push(Outcome::Unknown);
        outcomes.len() - 1
    }
}

impl Writes {
    /// Checks that the data has each acknowledged write once, where its reply said, and no refused
    /// one. Two homes that were open together fail this too.
    pub fn check(&self, redis: &mut Redis) {
        self.check_as(redis, |outcome| outcome);
    }

    /// The same after an accident that may lose acknowledged writes.
    pub fn check_despite_losses(&self, redis: &mut Redis) {
        self.check_as(redis, |outcome| match outcome {
            Outcome::Acknowledged(_) => Outcome::Unknown,
            other => other,
        });
    }

    fn check_as(&self, redis: &mut Redis, promise: fn(Outcome) -> Outcome) {
        let (list, counter) = (&self.list.name, &self.counter.name);
        let (elements, count) = eventually("the keys are read", || {
            self.select(redis)?;
            let elements = redis.try_call(&["LRANGE", list, "0", "-1"])?;
            Ok((show(&elements), show(&redis.try_call(&["GET", counter])?)))
        });
        let number = |text: &str| text.parse::<usize>().expect("a number");
        let promises =
            |key: &Key| Vec::from_iter(key.outcomes.lock().unwrap().iter().copied().map(promise));
        let elements = Vec::from_iter(elements.split_whitespace().map(number));
        let found = exactly_once::check(&promises(&self.list), &elements);
        assert_eq!(found, Ok(()), "{list} at {}", redis.address);
        let found = exactly_once::check_counter(&promises(&self.counter), number(&count));
        assert_eq!(found, Ok(()), "{counter} at {}", redis.address);
    }

    fn select(&self, redis: &mut Redis) -> Result<(), String> {
        self.namespace.map_or(Ok(()), |name| redis.try_call(&["SELECT", name]).map(drop))
    }

    fn send(&self, redis: &mut Redis, cluster: &'static str, appends: bool) {
        // The connection may be a new one.
        if self.select(redis).is_err() {
            return;
        }
        let key = if appends { &self.list } else { &self.counter };
        let (number, sent) = (key.begin(), Instant::now());
        let reply = if appends {
            redis.try_call(&["RPUSH", &key.name, &number.to_string()])
        } else {
            redis.try_call(&["INCR", &key.name])
        };
        let outcome = match reply {
            Ok(count) => {
                self.acks.lock().unwrap().push(Ack { cluster, sent, at: Instant::now() });
                Outcome::Acknowledged(show(&count).parse::<usize>().expect("a count") - 1)
            }
            Err(error) => {
                let mut allowed = self.allowed.iter().chain(&DISCONNECTED);
                assert!(allowed.any(|it| error.starts_with(it)), "{}: {error}", key.name);
                Outcome::of_error(&error)
            }
        };
        key.outcomes.lock().unwrap()[number] = outcome;
    }
}

#[test]
#[should_panic(expected = "was Refused, but is at")]
fn a_refused_write_that_is_in_the_data_fails_a_test() {
    let _machine = super::light();
    let demo = super::Demo::start(&["--datacenters", "east", "--nodes", "1", "--partitions", "1"]);
    let mut redis = demo.redis("east", 0);
    redis.becomes(&["SET", "k", "v"], "OK");
    let writers = CheckedWriters::start("w", None, [("east", demo.redis("east", 0))], &[]);
    writers.advance(4);
    let writes = writers.stop();
    writes.check(&mut redis);
    let refused = writes.list.begin();
    writes.list.outcomes.lock().unwrap()[refused] = Outcome::of_error("TRYAGAIN not applied");
    redis.call(&["RPUSH", "w:list", &refused.to_string()]);
    writes.check_despite_losses(&mut redis);
}
