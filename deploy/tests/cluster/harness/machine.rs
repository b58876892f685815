//! Divides the machine's processors and ports among the tests that run at the same time.
//!
//! `make` gives every test a thread, so these reservations decide which tests run together.
//!
//! One busy test and two light ones run at a time. `make test TEST_ARGS=--show-output` prints how
//! long each took.

use flotilla_chaos::process::HeldPort;
use parking_lot::{Condvar, Mutex};
use std::ops::Range;
use std::sync::LazyLock;
use std::time::Instant;

/// The load that two cores can take without spurious elections.
const MACHINE: Slots = Slots { busy: 1, light: 2 };
/// Below the ports that Linux gives to outgoing connections.
const PORTS: Range<u16> = 10_000..31_000;

static FREE: Mutex<Slots> = Mutex::new(MACHINE);
static RETURNED: Condvar = Condvar::new();

#[derive(Debug)]
struct Slots {
    busy: usize,
    light: usize,
}

/// A test's part of the machine, until it is dropped.
#[must_use]
pub struct Reservation {
    slots: Slots,
    since: Instant,
}

/// For a test that checks how long something takes, or needs all processors.
pub fn alone() -> Reservation {
    reserve(MACHINE)
}

/// For a test that generates load. Only light tests run beside it.
pub fn busy() -> Reservation {
    reserve(Slots { busy: 1, light: 0 })
}

/// For a test that mostly waits.
pub fn light() -> Reservation {
    reserve(Slots { busy: 0, light: 1 })
}

fn reserve(slots: Slots) -> Reservation {
    let mut free = FREE.lock();
    RETURNED.wait_while(&mut free, |free| free.busy < slots.busy || free.light < slots.light);
    free.busy -= slots.busy;
    free.light -= slots.light;
    Reservation { slots, since: Instant::now() }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        // The test runner's own time would include the wait for the reservation.
        println!("held {:?} for {:.1?}", self.slots, self.since.elapsed());
        let mut free = FREE.lock();
        free.busy += self.slots.busy;
        free.light += self.slots.light;
        RETURNED.notify_all();
    }
}

/// The first of `count` free ports. Ranges are handed out in rotation, so no test gets the ports of
/// a server that another test has stopped and will start again.
pub fn free_ports(count: u16) -> u16 {
    static NEXT: LazyLock<Mutex<u16>> = LazyLock::new(|| Mutex::new(rand::random_range(PORTS)));
    let mut next = NEXT.lock();
    for _ in PORTS.step_by(count.into()) {
        let first = if *next + count > PORTS.end { PORTS.start } else { *next };
        *next = first + count;
        if (first..*next).all(|port| HeldPort::wanted(port).is_ok()) {
            return first;
        }
    }
    panic!("no {count} consecutive ports in {PORTS:?} are free");
}
