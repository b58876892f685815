//! The nodes' Sentinel and forwarding ports. A datacenter's 100 ports are all assigned, so these
//! lie beside the ports of the HTTP API, in the range that Linux gives to outgoing connections.
//!
//! Clients keep these addresses, so a restarted node needs its ports back. The demo therefore
//! keeps a socket bound to each port, without listening. The kernel then assigns the port to no
//! other socket, `SO_REUSEADDR` lets the node listen on it, and a dead node refuses connections.

use super::layout::Layout;
use anyhow::Context;
use flotilla_node::config::ApiConfig;
use std::net::{Ipv4Addr, SocketAddr};
use tokio::net::TcpSocket;

/// Gives each node the ports that it lacks. A Sentinel or forwarding port is the usual one or else
/// a free one, and a replica port is a free one. They are reserved until the sockets are dropped.
pub fn reserve(layout: &mut Layout) -> anyhow::Result<Vec<TcpSocket>> {
    let (mut addresses, mut replica_ports) = (Vec::new(), Vec::new());
    // The usual ports come first, so that a free port is never that of a later node.
    let bind_usual = |beside: &str| bind(usual(beside)?).ok();
    for node in layout.clusters.iter_mut().flat_map(|cluster| &mut cluster.nodes) {
        if layout.options.sentinel && node.sentinel.is_none() {
            addresses.push((&mut node.sentinel, bind_usual(&node.at.cluster_resp)));
            replica_ports.push(&mut node.replica_port);
        }
        if layout.options.forwarding && node.forwarding.is_none() {
            addresses.push((&mut node.forwarding, bind_usual(&node.at.rpc)));
        }
    }
    let free = || bind((Ipv4Addr::LOCALHOST, 0).into()).context("no free port for a node");
    let mut sockets = Vec::new();
    for (address, socket) in addresses {
        let socket = socket.map_or_else(free, Ok)?;
        *address = Some(socket.local_addr()?);
        sockets.push(socket);
    }
    for port in replica_ports {
        let socket = free()?;
        *port = socket.local_addr()?.port();
        sockets.push(socket);
    }
    Ok(sockets)
}

/// As far above an address of the layout as the HTTP API is above the plain port, so none collide.
fn usual(beside: &str) -> Option<SocketAddr> {
    ApiConfig::beside(beside.parse::<SocketAddr>().ok()?.port()).listen?.parse().ok()
}

fn bind(address: SocketAddr) -> std::io::Result<TcpSocket> {
    let socket = TcpSocket::new_v4()?;
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    Ok(socket)
}

#[cfg(test)]
mod tests {
    use super::super::files;
    use super::super::layout::{ClusterOptions, DemoSpec, Node};
    use super::super::routes::Routes;
    use super::*;
    use std::net::{TcpListener, TcpStream};
    use std::time::Duration;

    fn layout(port: u16, on: bool) -> Layout {
        let options = ClusterOptions {
            sentinel: on,
            forwarding: on,
            cluster_follows_home: on,
            ..ClusterOptions::default()
        };
        Layout::new(&DemoSpec { port, options, ..DemoSpec::default() }).unwrap()
    }

    fn first(layout: &Layout) -> &Node {
        &layout.clusters[0].nodes[0]
    }

    #[test]
    fn a_reserved_port_admits_its_node_and_a_taken_one_is_replaced() {
        let at = first(&layout(7000, true)).at.clone();
        assert_eq!(usual(&at.cluster_resp).unwrap().port(), 37_020);
        assert_eq!(usual(&at.rpc).unwrap().port(), 37_040);
        let (mut one, mut other) = (layout(4000, true), layout(4000, true));
        let _reserved = reserve(&mut one).unwrap();
        let address = first(&one).sentinel.unwrap();
        assert!(TcpStream::connect(address).is_err());
        let _node = TcpListener::bind(address).unwrap();
        assert_eq!(reserve(&mut other).unwrap().len(), 18);
        assert_ne!(first(&other).sentinel.unwrap(), address);

        one.add_node("east").unwrap();
        assert_eq!(reserve(&mut one).unwrap().len(), 3);
        assert_eq!(first(&one).sentinel, Some(address));
    }

    /// `chaos` and `bench` may start an earlier release, which refuses these keys.
    #[test]
    fn the_keys_are_written_only_on_request() {
        for on in [false, true] {
            let (dir, mut layout) = (tempfile::tempdir().unwrap(), layout(60_000, on));
            let _reserved = reserve(&mut layout).unwrap();
            files::prepare(dir.path(), &layout).unwrap();
            files::write(dir.path(), &layout, &Routes::default(), Duration::ZERO).unwrap();
            let path = files::config(dir.path(), "east-n1");
            flotilla_node::Settings::load(&path).unwrap();
            let table: toml::Table = std::fs::read_to_string(path).unwrap().parse().unwrap();
            let port = table.get("sentinel_port").and_then(toml::Value::as_integer);
            assert_eq!(port, first(&layout).sentinel.map(|at| i64::from(at.port())));
            assert_eq!(port.is_some_and(|port| port != 0), on);
            let port = table.get("forwarding_port").and_then(toml::Value::as_integer);
            assert_eq!(port, first(&layout).forwarding.map(|at| i64::from(at.port())));
            assert_eq!(port.is_some_and(|port| port != 0), on);
            assert_eq!(table.contains_key("cluster_follows_home"), on);
        }
    }
}
