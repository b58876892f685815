//! `flotilla demo --bind`, which opens the clients' ports and the dashboards to other machines.
//!
//! The processes still advertise 127.0.0.1, which is right for ports that a container publishes under
//! the same numbers. Internal ports stay on loopback.

use crate::serve::node::bind::move_to;
use flotilla_topology::api::NodeAddresses;
use serde_json::{Value, json};
use std::net::{IpAddr, Ipv4Addr};

/// Parses the flag. The processes reach each other at 127.0.0.1, so the address must include that.
pub fn parse(text: &str) -> Result<IpAddr, String> {
    match text.parse::<IpAddr>() {
        Ok(ip) if ip == Ipv4Addr::UNSPECIFIED || ip == Ipv4Addr::LOCALHOST => Ok(ip),
        _ => Err("the demo listens on 127.0.0.1, or with 0.0.0.0 on all addresses".to_owned()),
    }
}

/// What an open demo says before it starts.
pub const WARNING: &str = "warning: this demo is open: anyone who reaches this machine can read and \
                           change its data, without a password";

/// Moves an address in a configuration to all interfaces.
pub fn open(address: &mut Value) {
    if let Value::String(address) = address {
        move_to(Ipv4Addr::UNSPECIFIED.into(), address);
    }
}

/// Opens the ports in a node's configuration. Its Sentinel and forwarding ports follow `resp`.
pub fn open_node(config: &mut Value, advertised: &NodeAddresses) {
    config["advertise"] = json!(advertised);
    for key in ["resp", "cluster_resp", "api"] {
        config["listen"].get_mut(key).into_iter().for_each(open);
    }
}

/// Where a client on this machine reaches a listener.
pub fn local(address: &str) -> String {
    address.replace("0.0.0.0:", "127.0.0.1:")
}
