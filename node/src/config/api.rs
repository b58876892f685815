//! The settings of the HTTP API: `listen.api` and the `[api]` table.

use flotilla_topology::lenient;
use serde::Deserialize;
use std::ops::RangeInclusive;

/// A connection needs a file descriptor, and no process has more.
const CONNECTIONS_MAX: usize = 1 << 20;
/// The distance from a node's plain port to its default API port.
const PORT_OFFSET: u16 = 30_000;
/// The ports that Linux gives to outgoing connections by default.
const EPHEMERAL_PORTS: RangeInclusive<u16> = 32_768..=60_999;

/// The settings of the HTTP API.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields, default)]
#[non_exhaustive]
pub struct ApiConfig {
    /// The address to listen on; `None` keeps the API off. [`Config::load`](super::Config::load)
    /// takes it from `listen.api`.
    #[serde(skip)]
    pub listen: Option<String>,
    /// Uses a free port if that of `listen.api` is taken, instead of failing to start.
    /// Default: `false`; `true` in the demo.
    #[serde(deserialize_with = "lenient::flag")]
    pub port_fallback: bool,
    /// Names that a request without TLS may have as its `Host`, besides IP addresses, `localhost`
    /// and the host of `listen.api`. `"*"` allows any, and so allows DNS rebinding. Default: none.
    #[serde(deserialize_with = "lenient::list")]
    pub hosts: Vec<String>,
    /// Open connections to `listen.api`. They also count towards `limits.connections_max`.
    /// Default: 1024.
    #[serde(deserialize_with = "lenient::number")]
    pub connections_max: usize,
}

impl Default for ApiConfig {
    fn default() -> ApiConfig {
        ApiConfig { listen: None, port_fallback: false, hosts: Vec::new(), connections_max: 1024 }
    }
}

impl ApiConfig {
    /// A loopback API for a node that was not asked for one, and whose plain port is `resp_port`.
    ///
    /// It must never take a port that another server on the machine is about to use, such as the
    /// next node's. So its port is among the ephemeral ones, which no server can rely on.
    pub fn beside(resp_port: u16) -> ApiConfig {
        let port = resp_port.checked_add(PORT_OFFSET).filter(|port| EPHEMERAL_PORTS.contains(port));
        let listen = Some(format!("127.0.0.1:{}", port.unwrap_or(0)));
        ApiConfig { listen, port_fallback: true, ..ApiConfig::default() }
    }

    pub(super) fn problems(&self) -> Vec<String> {
        let mut problems = Vec::new();
        if !(1..=CONNECTIONS_MAX).contains(&self.connections_max) {
            problems.push(format!("api.connections_max must be 1 to {CONNECTIONS_MAX}"));
        }
        problems.extend(flotilla_net::hosts::problems("api.hosts", &self.hosts));
        problems
    }
}
