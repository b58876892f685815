//! Checks of hosts: loopback addresses, and the `Host` header that reveals DNS rebinding.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};

/// Whether a `Host` header has an IP address, `localhost` or one of `hosts`, where `*` is any name.
pub fn is_allowed(host: &str, hosts: &[String]) -> bool {
    let port = host.rsplit_once(':').filter(|(_, port)| port.bytes().all(|b| b.is_ascii_digit()));
    let name = port.map_or(host, |(name, _)| name);
    let bracketed = name.strip_prefix('[').and_then(|rest| rest.strip_suffix(']'));
    let is_name = |allowed: &str| allowed == "*" || name.eq_ignore_ascii_case(allowed);
    name.parse::<Ipv4Addr>().is_ok()
        || bracketed.is_some_and(|address| address.parse::<Ipv6Addr>().is_ok())
        || is_name("localhost")
        || hosts.iter().any(|allowed| is_name(allowed))
}

/// Whether `host:port` is certainly an address that only this machine can reach.
pub fn is_loopback(address: &str) -> bool {
    let by_name = || address.to_ascii_lowercase().starts_with("localhost:");
    address
        .parse::<SocketAddr>()
        .map_or_else(|_| by_name(), |it| it.ip().to_canonical().is_loopback())
}

/// The problems of the list of allowed names under this configuration key.
pub fn problems(key: &str, hosts: &[String]) -> Vec<String> {
    let is_name = |host: &str| host.chars().all(|c| c.is_alphanumeric() || "._-".contains(c));
    let invalid = hosts.iter().filter(|host| *host != "*" && !is_name(host));
    invalid.map(|host| format!("{key} (`{host}`) must be names without a port, or `*`")).collect()
}
