//! The keys of a PD's file that are newer than [`Config`]. Programs build that struct with
//! literals, so it cannot get more fields.

use super::Config;
use flotilla_net::hosts::is_loopback;
use flotilla_topology::lenient;
use serde::Deserialize;

/// Further settings of a PD. Field names are top-level keys of its file.
#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Options {
    /// Names that requests for the dashboard and its JSON may have in their `Host` header, besides
    /// IP addresses, `localhost` and the hosts of this PD's own addresses. `*` allows any.
    #[serde(deserialize_with = "lenient::list")]
    pub http_hosts: Vec<String>,
    /// Replicate function libraries, indexes and users with the peers that have this option too.
    pub follow_definitions: bool,
}

impl Options {
    pub(super) const KEYS: [&str; 2] = ["http_hosts", "follow_definitions"];

    /// Whether the dashboard refuses foreign host names. Other machines may know a port by any
    /// name, so a port that is not on loopback is checked only if `http_hosts` lists the names.
    pub fn checks_hosts(&self, config: &Config) -> bool {
        !self.http_hosts.is_empty() || is_loopback(&config.listen.http)
    }
}
