//! Demos that several tests use, one after the other.
//!
//! An idle demo costs as much in 20 s as its start. So it runs only while a test uses it or waits for
//! it, and all its tests run under one reservation.

use super::machine::Reservation;
use super::{Demo, light, words};
use parking_lot::{Mutex, MutexGuard};
use std::ops::Deref;
use std::sync::atomic::{AtomicUsize, Ordering};

/// One region of three nodes.
pub static ONE_REGION: SharedDemo = SharedDemo::new("--datacenters east");
/// Two linked regions of three nodes.
pub static TWO_REGIONS: SharedDemo = SharedDemo::new("--rtt 20ms");

/// A demo for light tests that inject no fault and change no setting.
pub struct SharedDemo {
    args: &'static str,
    /// The tests that use it or wait for it.
    users: AtomicUsize,
    running: Mutex<Option<(Demo, Reservation)>>,
}

impl SharedDemo {
    const fn new(args: &'static str) -> SharedDemo {
        SharedDemo { args, users: AtomicUsize::new(0), running: Mutex::new(None) }
    }

    /// Waits for the test's turn. The demo then has no keys. The test takes no reservation itself.
    pub fn take(&'static self) -> Turn {
        self.users.fetch_add(1, Ordering::SeqCst);
        let mut turn = Turn { users: &self.users, running: self.running.lock() };
        if turn.running.is_some() {
            turn.empty();
        } else {
            let reservation = light();
            *turn.running = Some((Demo::start(&words(self.args)), reservation));
        }
        turn
    }
}

/// A test's sole use of a shared demo.
pub struct Turn {
    users: &'static AtomicUsize,
    running: MutexGuard<'static, Option<(Demo, Reservation)>>,
}

impl Turn {
    fn empty(&self) {
        self.redis("east", 0).becomes(&["FLUSHALL"], "OK");
        for cluster in self.read_state()["clusters"].as_array().expect("clusters") {
            self.redis(cluster["name"].as_str().expect("a name"), 0).becomes(&["DBSIZE"], "0");
        }
    }
}

impl Deref for Turn {
    type Target = Demo;

    fn deref(&self) -> &Demo {
        &self.running.as_ref().expect("it runs until the turn ends").0
    }
}

impl Drop for Turn {
    /// The last test stops the demo, and fails if any process has crashed. A failed test shows the
    /// logs, and leaves a new demo to the next one.
    fn drop(&mut self) {
        let is_last = self.users.fetch_sub(1, Ordering::SeqCst) == 1;
        if std::thread::panicking() {
            *self.running = None;
        } else if let Some((demo, _reservation)) = self.running.take_if(|_| is_last) {
            demo.stop();
        }
    }
}
