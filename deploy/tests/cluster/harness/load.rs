//! Clients that keep working, each in a thread, while a test does something else.

use super::{ensure, eventually};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::JoinHandle;

/// Runs clients until it is stopped or dropped. Each returns a `T`. Their panics fail the test.
#[must_use]
pub struct Load<T = ()> {
    control: Control,
    threads: Vec<JoinHandle<T>>,
}

impl<T: Send + 'static> Load<T> {
    /// Calls `work` for each client. It must return when its [`Rounds`] end.
    pub fn start<C: Send + 'static>(
        clients: impl IntoIterator<Item = C>,
        work: impl Fn(C, Rounds) -> T + Clone + Send + 'static,
    ) -> Load<T> {
        let mut control = Control::default();
        let threads = Vec::from_iter(clients.into_iter().map(|client| {
            let (work, rounds) = (work.clone(), control.add_client());
            std::thread::spawn(move || work(client, rounds))
        }));
        Load { control, threads }
    }

    /// Runs clients that borrow from the test for as long as `steps` takes. Returns their results.
    pub fn during<C: Send>(
        clients: impl IntoIterator<Item = C>,
        work: impl Fn(C, Rounds) -> T + Sync,
        steps: impl FnOnce(),
    ) -> Vec<T> {
        std::thread::scope(|scope| {
            // A panic drops this too, or the scope would wait for the clients forever.
            let mut control = Control::default();
            let threads = Vec::from_iter(clients.into_iter().map(|client| {
                let (work, rounds) = (&work, control.add_client());
                scope.spawn(move || work(client, rounds))
            }));
            steps();
            control.stop();
            threads.into_iter().map(|thread| thread.join().expect("no client fails")).collect()
        })
    }

    /// The rounds that each client has finished.
    pub fn finished(&self) -> Vec<u64> {
        self.control.finished.iter().map(|count| count.load(Ordering::SeqCst)).collect()
    }

    /// Waits until every client has finished so many more rounds.
    pub fn advance(&self, rounds: u64) {
        let before = self.finished();
        eventually(&format!("each client finishes {rounds} rounds more than {before:?}"), || {
            let now = self.finished();
            ensure(now.iter().zip(&before).all(|(now, before)| *now >= before + rounds), now)
        });
    }

    /// Lets the clients finish their rounds, and returns their results in order.
    pub fn stop(mut self) -> Vec<T> {
        self.join()
    }
}

impl<T> Load<T> {
    fn join(&mut self) -> Vec<T> {
        self.control.stop();
        self.threads.drain(..).map(|thread| thread.join().expect("no client fails")).collect()
    }
}

impl<T> Drop for Load<T> {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            self.join();
        }
    }
}

/// Counts from 0 until the load is stopped.
pub struct Rounds {
    next: u64,
    stopped: Arc<AtomicBool>,
    finished: Arc<AtomicU64>,
}

impl Iterator for Rounds {
    type Item = u64;

    fn next(&mut self) -> Option<u64> {
        let round = self.next;
        self.finished.store(round, Ordering::SeqCst);
        if self.stopped.load(Ordering::SeqCst) {
            return None;
        }
        self.next += 1;
        Some(round)
    }
}

/// The test's side of all [`Rounds`]. Dropping it ends them.
#[derive(Default)]
struct Control {
    stopped: Arc<AtomicBool>,
    finished: Vec<Arc<AtomicU64>>,
}

impl Control {
    fn add_client(&mut self) -> Rounds {
        let finished = Arc::<AtomicU64>::default();
        self.finished.push(finished.clone());
        Rounds { next: 0, stopped: self.stopped.clone(), finished }
    }

    fn stop(&self) {
        self.stopped.store(true, Ordering::SeqCst);
    }
}

impl Drop for Control {
    fn drop(&mut self) {
        self.stop();
    }
}

#[test]
#[should_panic(expected = "no client fails")]
fn a_failed_client_fails_a_test_that_only_drops_its_load() {
    let _load: Load = Load::start([()], |(), _| panic!("a wrong reply"));
}

#[test]
#[should_panic(expected = "a failed step")]
fn a_failed_test_does_not_wait_for_its_clients_forever() {
    Load::during([()], |(), rounds| rounds.count(), || panic!("a failed step"));
}
