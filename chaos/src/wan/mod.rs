//! A user-space WAN emulator: relays TCP and UDP between datacenters on one machine.
//!
//! The `Relay` owns one `Lane` per ordered pair of datacenters (`east` to `west` and `west` to
//! `east` are separate lanes), and one listening socket per forwarded target. A process is given
//! the relay's address instead of the target's; what it sends goes over its datacenter's lane, and
//! replies use the opposite lane.
//!
//! Invariants:
//! * Without jitter and reordering a lane is FIFO, even when its delay is reduced. A TCP connection
//!   always preserves order.
//! * TCP never loses a byte. A cut holds bytes back and makes new connections hang, like a network
//!   partition; after healing they flow again. UDP drops datagrams according to the loss rate, the
//!   bandwidth limit and cuts, and is subject to the other impairments of a `Path`.
//! * Every queue is bounded: when one is full, UDP drops and TCP applies backpressure.
//! * A settings change applies immediately to everything sent afterwards.
//!
//! A one-way cut stops only the data in that direction. A real network would also lose the
//! acknowledgements for the other direction, whose sender would stall after one window of data; a
//! relay that terminates TCP cannot reproduce that. Nor does TCP's congestion control see loss, and
//! the kernel accepts a connection before the relay has forwarded it.
//!
//! Routing and process management are elsewhere: in the demo and in `process`.

mod alarm;
mod lane;
mod shaper;

mod tcp;
mod udp;

#[cfg(test)]
mod tests;

pub use lane::Traffic;
pub use shaper::Path;
// Paths of release 0.1.0.
#[doc(hidden)]
pub use flotilla_topology::units::{UnitError, parse_duration, parse_rate, parse_share};

use alarm::Alarm;
use lane::Lane;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;
use tokio_util::sync::{CancellationToken, DropGuard};

/// The emulated network. Clones are handles of the same network; it stops with the last of them.
#[derive(Clone)]
pub struct Relay {
    shared: Arc<Shared>,
}

struct Shared {
    alarm: Alarm,
    seed: u64,
    lanes: Mutex<BTreeMap<(String, String), Arc<Lane>>>,
    stop: CancellationToken,
    _stop_on_drop: DropGuard,
}

impl Relay {
    /// A network without delay, loss, limits or cuts. The seed decides what happens to which
    /// datagram.
    pub fn new(seed: u64) -> io::Result<Relay> {
        let stop = CancellationToken::new();
        let shared = Shared {
            alarm: Alarm::start()?,
            seed,
            lanes: Mutex::default(),
            _stop_on_drop: stop.clone().drop_guard(),
            stop,
        };
        Ok(Relay { shared: Arc::new(shared) })
    }

    /// Carries TCP connections from datacenter `from` to `target`, which is in `to`. Returns the
    /// address that processes in `from` must dial. Must be called inside a tokio runtime.
    pub async fn forward_tcp(
        &self,
        from: &str,
        to: &str,
        target: SocketAddr,
    ) -> io::Result<SocketAddr> {
        if from == to {
            return Ok(target);
        }
        let listener = tokio::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await?;
        let address = listener.local_addr()?;
        let road = tcp::Road {
            out: self.lane(from, to),
            back: self.lane(to, from),
            target,
            alarm: self.shared.alarm.clone(),
        };
        let stop = self.shared.stop.clone();
        tokio::spawn(tcp::serve(listener, road, stop));
        Ok(address)
    }

    /// Carries UDP datagrams from datacenter `from` to `target`, which is in `to`, and the answers
    /// back. Returns the address that processes in `from` must send to. Must be called inside a
    /// tokio runtime.
    pub async fn forward_udp(
        &self,
        from: &str,
        to: &str,
        target: SocketAddr,
    ) -> io::Result<SocketAddr> {
        if from == to {
            return Ok(target);
        }
        let (out, back) = (self.lane(from, to), self.lane(to, from));
        let forward = udp::Forward::bind(out, back, target).await?;
        let address = forward.local_addr()?;
        let stop = self.shared.stop.clone();
        tokio::spawn(async move { stop.run_until_cancelled(forward.serve()).await });
        Ok(address)
    }

    /// The settings of the path from one datacenter to another.
    pub fn path(&self, from: &str, to: &str) -> Path {
        self.lane(from, to).path()
    }

    /// Changes the settings of one direction; they hold for what is sent from now on.
    pub fn update(&self, from: &str, to: &str, change: impl FnOnce(&mut Path)) {
        self.lane(from, to).update(change);
    }

    /// Changes the settings of both directions between two datacenters.
    pub fn update_both(&self, a: &str, b: &str, change: impl Fn(&mut Path)) {
        self.update(a, b, &change);
        self.update(b, a, &change);
    }

    /// Sets the round trip time between two datacenters: half of it in each direction.
    pub fn set_rtt(&self, a: &str, b: &str, rtt: Duration) {
        self.update_both(a, b, |path| path.delay = rtt / 2);
    }

    /// Drops traffic in one direction (TCP: holds it back) until `heal`.
    pub fn cut(&self, from: &str, to: &str) {
        self.update(from, to, |path| path.cut = true);
    }

    /// Lifts all cuts. Everything else stays as it is.
    pub fn heal(&self) {
        for lane in self.all_lanes() {
            lane.update(|path| path.cut = false);
        }
    }

    /// All directions that were ever used or set, with their settings and what they carried.
    pub fn lanes(&self) -> Vec<(String, String, Path, Traffic)> {
        let lanes = self.shared.lanes.lock();
        lanes
            .iter()
            .map(|((from, to), lane)| (from.clone(), to.clone(), lane.path(), lane.traffic()))
            .collect()
    }

    /// What one direction carried and dropped so far.
    pub fn traffic(&self, from: &str, to: &str) -> Traffic {
        self.lane(from, to).traffic()
    }

    fn lane(&self, from: &str, to: &str) -> Arc<Lane> {
        let mut lanes = self.shared.lanes.lock();
        let number = lanes.len() as u64;
        let lane = lanes.entry((from.to_owned(), to.to_owned())).or_insert_with(|| {
            Arc::new(Lane::new(
                self.shared.seed.wrapping_add(number),
                self.shared.alarm.clone(),
                self.shared.stop.clone(),
            ))
        });
        lane.clone()
    }

    fn all_lanes(&self) -> Vec<Arc<Lane>> {
        self.shared.lanes.lock().values().cloned().collect()
    }
}
