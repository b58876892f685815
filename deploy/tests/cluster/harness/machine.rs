//! Divides the machine's processors and ports among the tests that run at the same time.
//!
//! `make` gives every test a thread, so these reservations decide which tests run together.
//!
//! Each pair of cores runs one busy test and two light ones. A third light test borrows the busy
//! slot while no busy test waits. `FLOTILLA_TEST_SLOTS=BUSY,LIGHT` sets other numbers.

use parking_lot::{Condvar, Mutex};
use std::cell::Cell;
use std::collections::HashSet;
use std::io::Write;
use std::ops::Range;
use std::sync::LazyLock;
use std::time::{Instant, SystemTime};

/// The load that two cores can take without spurious elections.
const PER_PAIR: Slots = Slots { busy: 1, light: 2 };
/// More cores add no slots, because all tests share one disk and [`PORTS`].
const PAIRS_MAX: usize = 4;
/// Below the ports that Linux gives to outgoing connections.
const PORTS: Range<u16> = 10_000..31_000;
/// Gets a line for each reservation: test, kind, Unix time of its start, seconds, and the CPU seconds
/// of its servers. A demo's servers count only if it is stopped.
const TIMES_FILE: &str = concat!(env!("CARGO_TARGET_TMPDIR"), "/test-times.tsv");

static MACHINE: LazyLock<Mutex<Machine>> = LazyLock::new(|| Mutex::new(Machine::new(all_slots())));
static CHANGED: Condvar = Condvar::new();
thread_local!(static CPU_SECONDS: Cell<f64> = const { Cell::new(0.0) });

#[derive(Debug, Clone, Copy, PartialEq)]
struct Slots {
    busy: usize,
    light: usize,
}

fn all_slots() -> Slots {
    if let Ok(text) = std::env::var("FLOTILLA_TEST_SLOTS") {
        return match Vec::from_iter(text.split(',').map(str::parse))[..] {
            [Ok(busy @ 1..), Ok(light)] => Slots { busy, light },
            _ => panic!("FLOTILLA_TEST_SLOTS must be BUSY,LIGHT, such as 1,2, not {text}"),
        };
    }
    let cores = std::thread::available_parallelism().map_or(1, usize::from);
    let pairs = (cores / 2).clamp(1, PAIRS_MAX);
    Slots { busy: pairs * PER_PAIR.busy, light: pairs * PER_PAIR.light }
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Kind {
    Alone,
    Busy,
    Light,
}

struct Machine {
    all: Slots,
    free: Slots,
    busy_waiting: usize,
}

impl Machine {
    fn new(all: Slots) -> Machine {
        Machine { all, free: all, busy_waiting: 0 }
    }

    /// Takes the slots for a test, unless it must wait.
    fn take(&mut self, kind: Kind) -> Option<Slots> {
        let may_borrow = self.free.light == 0 && self.busy_waiting == 0;
        let slots = match kind {
            Kind::Alone => self.all,
            Kind::Light if !may_borrow => Slots { busy: 0, light: 1 },
            Kind::Light | Kind::Busy => Slots { busy: 1, light: 0 },
        };
        self.free = Slots {
            busy: self.free.busy.checked_sub(slots.busy)?,
            light: self.free.light.checked_sub(slots.light)?,
        };
        Some(slots)
    }
}

/// A test's part of the machine, until it is dropped.
#[must_use]
pub struct Reservation {
    kind: Kind,
    slots: Slots,
    since: Instant,
}

/// For a test that checks how long something takes, or needs all processors.
pub fn alone() -> Reservation {
    reserve(Kind::Alone)
}

/// For a test that generates load. Only light tests share its pair of cores.
pub fn busy() -> Reservation {
    reserve(Kind::Busy)
}

/// For a test that mostly waits.
pub fn light() -> Reservation {
    reserve(Kind::Light)
}

fn reserve(kind: Kind) -> Reservation {
    let mut machine = MACHINE.lock();
    machine.busy_waiting += usize::from(kind == Kind::Busy);
    let slots = loop {
        match machine.take(kind) {
            Some(slots) => break slots,
            None => CHANGED.wait(&mut machine),
        }
    };
    machine.busy_waiting -= usize::from(kind == Kind::Busy);
    CHANGED.notify_all();
    Reservation { kind, slots, since: Instant::now() }
}

/// Adds to the CPU time of the test on this thread.
pub(super) fn count_cpu(seconds: f64) {
    CPU_SECONDS.set(CPU_SECONDS.get() + seconds);
}

impl Reservation {
    /// The test runner's own time would include the wait for the reservation.
    fn record_time(&self) -> std::io::Result<()> {
        let seconds = self.since.elapsed().as_secs_f64();
        let start = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs_f64() - seconds;
        let thread = std::thread::current();
        let test = thread.name().unwrap_or_default();
        let cpu = CPU_SECONDS.take();
        let line = format!("{test}\t{:?}\t{start:.1}\t{seconds:.1}\t{cpu:.1}\n", self.kind);
        let mut file = std::fs::File::options().create(true).append(true).open(TIMES_FILE)?;
        file.write_all(line.as_bytes())
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        if let Err(error) = self.record_time() {
            eprintln!("cannot write {TIMES_FILE}: {error}");
        }
        let mut machine = MACHINE.lock();
        machine.free.busy += self.slots.busy;
        machine.free.light += self.slots.light;
        CHANGED.notify_all();
    }
}

/// The first of `count` free ports. Ranges are handed out in rotation, so no test gets the ports of
/// a server that another test has stopped and will start again.
pub fn free_ports(count: u16) -> u16 {
    static NEXT: LazyLock<Mutex<u16>> = LazyLock::new(|| Mutex::new(rand::random_range(PORTS)));
    let (mut next, used) = (NEXT.lock(), used_ports());
    for _ in PORTS.step_by(count.into()) {
        let first = if *next + count > PORTS.end { PORTS.start } else { *next };
        *next = first + count;
        if (first..*next).all(|port| !used.contains(&port)) {
            return first;
        }
    }
    panic!("no {count} consecutive ports in {PORTS:?} are free");
}

/// The local ports of all sockets. Binding a port to try it would not do: a child that another test
/// spawns at that moment holds a copy of the socket until it has called `exec`.
fn used_ports() -> HashSet<u16> {
    let tables = ["tcp", "tcp6", "udp", "udp6"].map(|it| format!("/proc/net/{it}"));
    // A kernel without IPv6 lacks two of them.
    let tables = tables.map(|path| std::fs::read_to_string(path).unwrap_or_default());
    let port = |socket: &str| {
        let (_, port) = socket.split_whitespace().nth(1)?.split_once(':')?;
        u16::from_str_radix(port, 16).ok()
    };
    tables.iter().flat_map(|table| table.lines().filter_map(port)).collect()
}

#[test]
fn the_ports_of_tcp_and_udp_sockets_are_in_use() {
    let tcp = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let udp = std::net::UdpSocket::bind("127.0.0.1:0").unwrap();
    for address in [tcp.local_addr(), udp.local_addr()] {
        assert!(used_ports().contains(&address.unwrap().port()));
    }
}

#[test]
fn a_light_test_borrows_the_busy_slot_only_while_no_busy_test_waits() {
    let mut machine = Machine::new(Slots { busy: 1, light: 1 });
    assert_eq!(machine.take(Kind::Light), Some(Slots { busy: 0, light: 1 }));
    assert_eq!(machine.take(Kind::Alone), None);
    machine.busy_waiting = 1;
    assert_eq!(machine.take(Kind::Light), None);
    machine.busy_waiting = 0;
    assert_eq!(machine.take(Kind::Light), Some(Slots { busy: 1, light: 0 }));
    assert_eq!([Kind::Busy, Kind::Light].map(|kind| machine.take(kind)), [None, None]);
}
