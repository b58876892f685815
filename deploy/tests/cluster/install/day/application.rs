//! The checked application: one client on the forwarding port of each node.
//!
//! A client appends 0, 1, 2 and so on to its own list, and sends no write twice. After each, it
//! reads its last acknowledged one. Wrong replies fail the test at its end, which lists all.

use super::deployment::NODES;
use super::phase::{Access, Phase};
use crate::harness::{Demo, Load, Redis, Rounds, TIMEOUT, ensure, eventually, show};
use flotilla_chaos::checkers::exactly_once::{self, Outcome};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};

/// Appends the odd numbers, and counts them in a second key.
const SCRIPT: &str = "redis.call('INCR', KEYS[2]) return redis.call('RPUSH', KEYS[1], ARGV[1])";
const PAUSE: Duration = Duration::from_millis(30);
/// So many rounds without an error count as progress.
const PROGRESS_ROUNDS: usize = 4;

#[derive(Default)]
pub struct Application {
    clients: Vec<Arc<Client>>,
    loads: Vec<Load>,
    phase: Arc<Mutex<Phase>>,
}

impl Application {
    /// Starts the clients of a region.
    pub fn start_in(&mut self, demo: &Demo, region: &str) {
        for index in 0..NODES {
            let client = Arc::new(Client {
                node: format!("{region}-n{}", index + 1),
                phase: self.phase.clone(),
                record: Mutex::default(),
            });
            self.clients.push(client.clone());
            // The node's own deadlines must pass first.
            let redis = Redis::with_timeout(&demo.address(region, index, "forwarding"), TIMEOUT);
            self.loads.push(Load::start([redis], move |redis, rounds| client.run(redis, rounds)));
        }
    }

    /// Runs a phase, waits for progress on every running node, and prints the time taken.
    pub fn during<T>(&mut self, phase: Phase, steps: impl FnOnce(&mut Application) -> T) -> T {
        let began = Instant::now();
        *self.phase.lock().unwrap() = phase;
        let result = steps(self);
        self.advance(|node| phase.leaves_running(node));
        println!("{phase:?}: {:.1?}", began.elapsed());
        result
    }

    /// Waits until the clients of the chosen nodes make progress.
    pub fn advance(&self, is_chosen: impl Fn(&str) -> bool) {
        let chosen = self.clients.iter().filter(|client| is_chosen(&client.node));
        let before = Vec::from_iter(chosen.map(|client| (client, client.record().good_rounds)));
        for (client, rounds) in before {
            eventually(&format!("the client of {} makes progress", client.node), || {
                let record = client.record();
                ensure(record.good_rounds >= rounds + PROGRESS_ROUNDS, &record.errors)
            });
        }
    }

    /// Waits until a node refuses its client's writes.
    pub fn await_refusal(&self, node: &str) {
        let client = self.clients.iter().find(|client| client.node == node).expect("a client");
        eventually(&format!("{node} refuses a write"), || {
            let last = client.record().outcomes.last().copied();
            ensure(last == Some(Outcome::Refused), last)
        });
    }

    pub fn stop(&mut self) {
        self.loads.clear();
    }

    /// The number of keys that it writes.
    pub fn keys(&self) -> usize {
        self.clients.iter().map(|client| client.keys().len()).sum()
    }

    /// Checks a region's data against the outcome of every write.
    pub fn check_data(&self, redis: &mut Redis) {
        for client in &self.clients {
            let [list, count] = client.keys();
            let text = redis.call(&["LRANGE", &list, "0", "-1"]);
            let found: Vec<usize> = text.split_whitespace().map(|it| it.parse().unwrap()).collect();
            assert_eq!(exactly_once::check(&client.record().outcomes, &found), Ok(()), "{list}");
            let scripts = found.iter().filter(|number| uses_script(**number)).count();
            assert_eq!(redis.call(&["GET", &count]), scripts.to_string(), "{count}");
        }
    }

    /// Checks that no read was stale, and that each error is one that its phase allows.
    pub fn check_replies(&self) {
        let mut wrong = Vec::new();
        for client in &self.clients {
            let (node, record) = (&client.node, client.record());
            println!(
                "{node}: {} of {} rounds succeeded",
                record.good_rounds,
                record.outcomes.len()
            );
            for ((phase, access, error), count) in &record.errors {
                let line = format!("{phase:?}, {access:?} at {node}, {count} times: {error}");
                println!("{line}");
                if !phase.allows(node, *access, error) {
                    wrong.push(line);
                }
            }
        }
        assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    }
}

struct Client {
    node: String,
    phase: Arc<Mutex<Phase>>,
    record: Mutex<Record>,
}

/// What a client has seen.
#[derive(Default)]
struct Record {
    outcomes: Vec<Outcome>,
    /// How often each error or stale read has occurred.
    errors: BTreeMap<(Phase, Access, String), usize>,
    good_rounds: usize,
}

impl Client {
    fn keys(&self) -> [String; 2] {
        ["list", "count"].map(|name| format!("{{{}}}:{name}", self.node))
    }

    fn record(&self) -> MutexGuard<'_, Record> {
        self.record.lock().unwrap()
    }

    fn run(&self, mut redis: Redis, rounds: Rounds) {
        let mut acknowledged = None;
        for round in rounds {
            std::thread::sleep(PAUSE);
            let number = round as usize;
            let outcome = self.append(&mut redis, number);
            self.record().outcomes.push(outcome);
            if let Outcome::Acknowledged(index) = outcome {
                acknowledged = Some((index, number));
            }
            let Some((index, last)) = acknowledged else { continue };
            match self.read_back(&mut redis, index, last) {
                Ok(()) => self.record().good_rounds += usize::from(last == number),
                Err(error) => self.handle_error(&mut redis, Access::Read, error),
            }
        }
    }

    fn append(&self, redis: &mut Redis, number: usize) -> Outcome {
        let ([list, count], element) = (self.keys(), number.to_string());
        let reply = if uses_script(number) {
            redis.try_call(&["EVAL", SCRIPT, "2", &list, &count, &element])
        } else {
            redis.try_call(&["RPUSH", &list, &element])
        };
        match reply {
            Ok(length) => Outcome::Acknowledged(show(&length).parse::<usize>().unwrap() - 1),
            Err(error) => {
                let outcome = Outcome::of_error(&error);
                self.handle_error(redis, Access::Write, error);
                outcome
            }
        }
    }

    fn read_back(&self, redis: &mut Redis, index: usize, number: usize) -> Result<(), String> {
        let [list, _] = self.keys();
        let found = show(&redis.try_call(&["LINDEX", &list, &index.to_string()])?);
        ensure(found.parse::<usize>() == Ok(number), format!("read {found} after writing {number}"))
    }

    fn handle_error(&self, redis: &mut Redis, access: Access, error: String) {
        // As redis-py does. The port would close this connection at its next write.
        if error.starts_with("LOADING ") {
            redis.disconnect();
        }
        let phase = *self.phase.lock().unwrap();
        *self.record().errors.entry((phase, access, error)).or_default() += 1;
    }
}

fn uses_script(number: usize) -> bool {
    !number.is_multiple_of(2)
}
