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
pub const UNVALIDATED_MAX: usize = 64;
/// Pending handshakes from one validated address, which several syncers may share.
pub const SAME_ADDRESS_MAX: usize = 16;

const _: () = assert!(UNVALIDATED_MAX + SAME_ADDRESS_MAX < HANDSHAKES_MAX);

/// Counts by validated address. All unvalidated addresses share the key `None`.
type PendingCounts = HashMap<Option<IpAddr>, usize>;

/// Counts pending handshakes.
#[derive(Default)]
pub struct HandshakeLimiter {
    pending: Arc<Mutex<PendingCounts>>,
}

/// Counts as a pending handshake until it is dropped.
pub struct Handshake {
    pending: Arc<Mutex<PendingCounts>>,
    from: Option<IpAddr>,
}

/// The decision about an incoming connection.
pub enum Admission {
    /// Proceed with the handshake.
    Accept(Handshake),
    /// Send a QUIC Retry to validate the address.
    Retry,
    /// The limit is reached.
    Refuse,
}

impl HandshakeLimiter {
    /// Decides about a connection attempt. `validated` means that its address cannot be spoofed.
    pub fn receive(&self, from: IpAddr, validated: bool) -> Admission {
        let from = validated.then(|| host(from));
        let mut pending = self.pending.lock();
        let same = pending.get(&from).copied().unwrap_or(0);
        let all: usize = pending.values().sum();
        match from {
            None if same >= UNVALIDATED_MAX => return Admission::Retry,
            Some(_) if same >= SAME_ADDRESS_MAX => return Admission::Refuse,
            _ if all >= HANDSHAKES_MAX => return Admission::Refuse,
            _ => {}
        }
        pending.insert(from, same + 1);
        Admission::Accept(Handshake { pending: Arc::clone(&self.pending), from })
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
        let mut pending = self.pending.lock();
        if let Some(same) = pending.get_mut(&self.from) {
            *same -= 1;
            if *same == 0 {
                pending.remove(&self.from);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_source_can_take_all_handshake_slots() {
        let limiter = HandshakeLimiter::default();
        let come = |from: &str, validated| limiter.receive(from.parse().unwrap(), validated);
        let mut inside = Vec::new();
        let mut enter = |from: &str, validated| {
            while let Admission::Accept(handshake) = come(from, validated) {
                inside.push(handshake);
            }
            inside.len()
        };
        assert_eq!(enter("192.0.2.1", false), UNVALIDATED_MAX);
        assert!(matches!(come("192.0.2.9", false), Admission::Retry));
        assert_eq!(enter("2001:db8::1", true), UNVALIDATED_MAX + SAME_ADDRESS_MAX);
        assert!(matches!(come("2001:db8::ffff:2", true), Admission::Refuse), "the same network");
        for host in 0..=255 {
            enter(&format!("198.51.100.{host}"), true);
        }
        assert_eq!(inside.len(), HANDSHAKES_MAX);
        assert!(matches!(come("203.0.113.1", true), Admission::Refuse));
        inside.clear();
        assert!(limiter.pending.lock().is_empty());
    }
}
