//! The nodes' Sentinel ports. A datacenter's 100 ports are all assigned, so these lie beside the
//! ports of the HTTP API, in the range that Linux gives to outgoing connections.
//!
//! Clients keep these addresses, so a restarted node needs its ports back. The demo therefore
//! keeps a socket bound to each port, without listening. The kernel then assigns the port to no
//! other socket, `SO_REUSEADDR` lets the node listen on it, and a dead node refuses connections.

use super::layout::{Layout, Node};
use anyhow::Context;
use flotilla_node::config::ApiConfig;
use std::net::{Ipv4Addr, SocketAddr};
use tokio::net::TcpSocket;

/// Gives each node that needs them a Sentinel port, which is its usual one or else a free one, and
/// a free replica port. The ports are reserved until the sockets are dropped.
pub fn reserve(layout: &mut Layout) -> anyhow::Result<Vec<TcpSocket>> {
    let mut sockets = Vec::new();
    if !layout.options.sentinel {
        return Ok(sockets);
    }
    let nodes = layout.clusters.iter_mut().flat_map(|cluster| &mut cluster.nodes);
    let mut nodes: Vec<&mut Node> = nodes.filter(|node| node.sentinel.is_none()).collect();
    // The usual ports come first, so that a free port is never that of a later node.
    let bound: Vec<Option<TcpSocket>> = nodes.iter().map(|node| bind(usual(node)?).ok()).collect();
    for (node, socket) in nodes.iter_mut().zip(bound) {
        let free = || {
            bind((Ipv4Addr::LOCALHOST, 0).into())
                .with_context(|| format!("no free Sentinel port for {}", node.name))
        };
        let (sentinel, replica) = (socket.map_or_else(free, Ok)?, free()?);
        node.sentinel = Some(sentinel.local_addr()?);
        node.replica_port = replica.local_addr()?.port();
        sockets.extend([sentinel, replica]);
    }
    Ok(sockets)
}

/// As far above the cluster port as the HTTP API is above the plain port, so the two never collide.
fn usual(node: &Node) -> Option<SocketAddr> {
    let cluster_port = node.at.cluster_resp.parse::<SocketAddr>().ok()?.port();
    ApiConfig::beside(cluster_port).listen?.parse().ok()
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
    use super::super::layout::{ClusterOptions, DemoSpec};
    use super::super::routes::Routes;
    use super::*;
    use std::net::{TcpListener, TcpStream};
    use std::time::Duration;

    fn layout(port: u16, on: bool) -> Layout {
        let options =
            ClusterOptions { sentinel: on, cluster_follows_home: on, ..ClusterOptions::default() };
        Layout::new(&DemoSpec { port, options, ..DemoSpec::default() }).unwrap()
    }

    fn first(layout: &Layout) -> &Node {
        &layout.clusters[0].nodes[0]
    }

    #[test]
    fn a_reserved_port_admits_its_node_and_a_taken_one_is_replaced() {
        assert_eq!(usual(first(&layout(7000, true))).unwrap().port(), 37_020);
        let (mut one, mut other) = (layout(4000, true), layout(4000, true));
        let _reserved = reserve(&mut one).unwrap();
        let address = first(&one).sentinel.unwrap();
        assert!(TcpStream::connect(address).is_err());
        let _node = TcpListener::bind(address).unwrap();
        assert_eq!(reserve(&mut other).unwrap().len(), 12);
        assert_ne!(first(&other).sentinel.unwrap(), address);

        one.add_node("east").unwrap();
        assert_eq!(reserve(&mut one).unwrap().len(), 2);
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
            assert_eq!(table.contains_key("cluster_follows_home"), on);
        }
    }
}
