//! Lists the ports of one server, and finds those that collide, without binding or resolving
//! anything.

use super::Report;
use std::net::{IpAddr, SocketAddr};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Collision {
    Never,
    /// It depends on the machine. A name may have an address for each listener, and `[::]` leaves
    /// IPv4 free under `net.ipv6.bindv6only`.
    Likely,
    Certain,
}

/// A port that a server opens.
#[derive(Debug, Clone)]
pub struct Listener {
    /// The key that sets it.
    pub key: String,
    pub address: String,
    pub is_udp: bool,
}

impl Report {
    pub(super) fn listens(&mut self, key: &str, address: &str, is_udp: bool) {
        let listener = Listener { key: key.to_owned(), address: address.to_owned(), is_udp };
        self.listeners.extend(fixed_port(address).map(|_| listener));
    }

    /// Reports each pair of these keys and TCP addresses that cannot both be bound.
    fn distinct_ports(&mut self, listeners: &[(&str, &str)]) {
        for (index, (key, address)) in listeners.iter().enumerate() {
            self.listens(key, address, false);
            for (other_key, other) in &listeners[index + 1..] {
                let both = format!("{key} ({address}) and {other_key} ({other}) use the same port");
                match collision(address, other) {
                    Collision::Never => {}
                    Collision::Likely => self.warnings.push(format!(
                        "{both}, which fails where their hosts share an address: change one"
                    )),
                    Collision::Certain => self.problems.push(format!("{both}: change one")),
                }
            }
        }
    }

    /// Checks the TCP ports of a PD, a syncer or a witness.
    pub(super) fn rpc_and_http_ports(&mut self, rpc: &str, http: &str) {
        self.distinct_ports(&[("listen.rpc", rpc), ("listen.http", http)]);
    }

    /// Checks every port that a node opens.
    pub(super) fn node_ports(&mut self, settings: &flotilla_node::Settings) {
        let (config, options) = (&settings.config, &settings.options);
        let listen = &config.listen;
        let beside = |address: &str, port: Option<u16>| match (address.rsplit_once(':'), port) {
            (Some((host, _)), Some(port)) => format!("{host}:{port}"),
            _ => String::new(),
        };
        self.distinct_ports(&[
            ("listen.resp", &listen.resp),
            ("listen.cluster_resp", &listen.cluster_resp),
            ("listen.rpc", &listen.rpc),
            ("listen.http", &listen.http),
            // `api.port_fallback` does not help, because the API binds first.
            ("listen.api", config.api.listen.as_deref().unwrap_or_default()),
            ("replica_port", &beside(&listen.cluster_resp, config.replica_port)),
            ("sentinel_port", &beside(&listen.resp, options.sentinel_port)),
            ("sentinel_replica_port", &beside(&listen.resp, options.sentinel_replica_port)),
            ("forwarding_port", &beside(&listen.resp, options.forwarding_port)),
        ]);
    }
}

/// `None` if the port is closed (an empty address) or chosen by the system (0).
fn fixed_port(address: &str) -> Option<u16> {
    address.rsplit_once(':')?.1.parse::<u16>().ok().filter(|port| *port != 0)
}

fn collision(a: &str, b: &str) -> Collision {
    if fixed_port(a).is_none() || fixed_port(a) != fixed_port(b) {
        return Collision::Never;
    }
    covers(a, b).max(covers(b, a))
}

/// Whether a listener at `a` also takes `b`, which has the same port.
fn covers(a: &str, b: &str) -> Collision {
    let parse = |text: &str| {
        let mut address = text.parse::<SocketAddr>().ok()?;
        address.set_ip(address.ip().to_canonical());
        Some(address)
    };
    let may_be_b = |ip: IpAddr| {
        ip.is_unspecified() || (ip.is_loopback() && b.to_lowercase().starts_with("localhost:"))
    };
    match (parse(a), parse(b)) {
        (Some(a), Some(b)) if a == b => Collision::Certain,
        (Some(a), Some(b)) if a.ip().is_unspecified() => match (a.is_ipv6(), b.is_ipv6()) {
            (true, false) => Collision::Likely,
            (false, true) => Collision::Never,
            _ => Collision::Certain,
        },
        (Some(a), None) if may_be_b(a.ip()) => Collision::Likely,
        (None, None) if a.eq_ignore_ascii_case(b) => Collision::Likely,
        _ => Collision::Never,
    }
}

#[cfg(test)]
mod tests {
    use super::Collision::{Certain, Likely, Never};
    use super::*;

    #[test]
    fn only_what_fails_on_every_machine_is_certain() {
        for (a, b, expected) in [
            ("10.0.0.1:1", "10.0.0.1:1", Certain),
            ("0.0.0.0:1", "10.0.0.1:1", Certain),
            ("[::]:1", "[::1]:1", Certain),
            ("[::ffff:10.0.0.1]:1", "10.0.0.1:1", Certain),
            ("[::]:1", "0.0.0.0:1", Likely),
            ("db:1", "DB:1", Likely),
            ("db:1", "0.0.0.0:1", Likely),
            ("localhost:1", "127.0.0.1:1", Likely),
            ("inner:1", "outer:1", Never),
            ("10.0.0.1:1", "10.0.0.2:1", Never),
            ("0.0.0.0:1", "[::1]:1", Never),
            ("[fe80::1%1]:1", "[fe80::1%2]:1", Never),
            ("0.0.0.0:1", "0.0.0.0:2", Never),
            ("0.0.0.0:0", "0.0.0.0:0", Never),
            ("", "", Never),
        ] {
            assert_eq!([collision(a, b), collision(b, a)], [expected; 2], "{a} {b}");
        }
    }
}
