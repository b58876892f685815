//! Limits pending handshakes, in total and by source address. Any host can start a handshake, which
//! holds a slot until it completes or is abandoned, and its source address may be spoofed until it
//! is validated. The limits keep both unvalidated sources and any single host from taking all the
//! slots.

use parking_lot::Mutex;
use std::collections::HashMap;
use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;

/// Handshakes under way, from whomever.
pub const HANDSHAKES_MAX: usize = 256;
/// Of these, with addresses that are not proven. Above it a proof is asked for, which costs who comes a
/// round trip, and us nothing to remember.
pub const UNPROVEN_MAX: usize = 64;
/// And with the same proven address. More than one syncer may be behind it.
pub const SAME_ADDRESS_MAX: usize = 16;

const _: () = assert!(UNPROVEN_MAX + SAME_ADDRESS_MAX < HANDSHAKES_MAX);

/// By proven address; those without one together.
type UnderWay = HashMap<Option<IpAddr>, usize>;

/// Counts pending handshakes.
#[derive(Default)]
pub struct Doorstep {
    under_way: Arc<Mutex<UnderWay>>,
}

/// Counts a handshake as long as it lives.
pub struct Handshake {
    under_way: Arc<Mutex<UnderWay>>,
    from: Option<IpAddr>,
}

/// What to do with who comes.
pub enum Reception {
    /// Proceed with the handshake.
    Greet(Handshake),
    /// Have it prove its address.
    Prove,
    /// The limit is reached.
    Refuse,
}

impl Doorstep {
    /// Somebody comes from an address, which may be proven.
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

/// Who has one IPv6 address has a network of them.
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
    fn nobody_takes_the_room_of_all() {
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
