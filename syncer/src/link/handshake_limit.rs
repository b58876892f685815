//! Limits pending handshakes, in total and by source address. Any host can start a handshake, which
//! holds a slot until it completes or is abandoned, and its source address may be spoofed until it
//! is validated. The limits keep both unvalidated sources and any single host from taking all the
//! slots.

use parking_lot::Mutex;
use std::collections::HashMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;

/// Pending handshakes from all sources.
pub const HANDSHAKES_MAX: usize = 256;
/// Pending handshakes from unvalidated addresses. Above this, a QUIC Retry validates the address,
/// which costs the client a round trip and us no state.
pub const UNPROVEN_MAX: usize = 64;
/// Pending handshakes from one validated address, which several syncers may share.
pub const SAME_ADDRESS_MAX: usize = 16;

const _: () = assert!(UNPROVEN_MAX + SAME_ADDRESS_MAX < HANDSHAKES_MAX);

/// Counts by validated address. All unvalidated addresses share the key `None`.
type UnderWay = HashMap<Option<IpAddr>, usize>;

/// Counts pending handshakes.
#[derive(Default)]
pub struct Doorstep {
    under_way: Arc<Mutex<UnderWay>>,
}

/// Counts as a pending handshake until it is dropped.
pub struct Handshake {
    under_way: Arc<Mutex<UnderWay>>,
    from: Option<IpAddr>,
}

/// The decision about an incoming connection.
pub enum Reception {
    /// Proceed with the handshake.
    Greet(Handshake),
    /// Send a QUIC Retry to validate the address.
    Prove,
    /// The limit is reached.
    Refuse,
}

impl Doorstep {
    /// Decides about a connection attempt. `validated` means that its address cannot be spoofed.
    pub fn receive(&self, from: IpAddr, proven: bool) -> Reception {
        let from = proven.then(|| host(from));
        let mut under_way = self.under_way.lock();
        let same = under_way.get(&from).copied().unwrap_or(0);
        let all: usize = under_way.values().sum();
        match from {
            None if same >= UNPROVEN_MAX => return Reception::Prove,
            Some(_) if same >= SAME_ADDRESS_MAX => return Reception::Refuse,
            _ if all >= HANDSHAKES_MAX => return Reception::Refuse,
            _ => {}
        }
        under_way.insert(from, same + 1);
        Reception::Greet(Handshake { under_way: Arc::clone(&self.under_way), from })
    }
}

/// Treats an IPv6 /64 as one host, because a host usually controls the whole prefix.
fn host(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() >> 64 << 64).into(),
        address => address,
    }
}

impl Drop for Handshake {
    fn drop(&mut self) {
        let mut under_way = self.under_way.lock();
        if let Some(same) = under_way.get_mut(&self.from) {
            *same -= 1;
            if *same == 0 {
                under_way.remove(&self.from);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_source_can_take_all_handshake_slots() {
        let doorstep = Doorstep::default();
        let come = |from: &str, proven| doorstep.receive(from.parse().unwrap(), proven);
        let mut inside = Vec::new();
        let mut enter = |from: &str, proven| {
            while let Reception::Greet(handshake) = come(from, proven) {
                inside.push(handshake);
            }
            inside.len()
        };
        assert_eq!(enter("192.0.2.1", false), UNPROVEN_MAX);
        assert!(matches!(come("192.0.2.9", false), Reception::Prove));
        assert_eq!(enter("2001:db8::1", true), UNPROVEN_MAX + SAME_ADDRESS_MAX);
        assert!(matches!(come("2001:db8::ffff:2", true), Reception::Refuse), "the same network");
        for host in 0..=255 {
            enter(&format!("198.51.100.{host}"), true);
        }
        assert_eq!(inside.len(), HANDSHAKES_MAX);
        assert!(matches!(come("203.0.113.1", true), Reception::Refuse));
        inside.clear();
        assert!(doorstep.under_way.lock().is_empty());
    }
}
