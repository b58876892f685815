//! Unauthenticated clients on the WAN-facing port.

use super::*;
use crate::link::CONNECTIONS_MAX;
use std::collections::HashSet;

/// The Initial packets of `count` abandoned connections, each with its own connection id.
async fn first_packets(tls: &Tls, count: usize) -> Vec<Bytes> {
    let hole = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let endpoint =
        transport::endpoint("127.0.0.1:0".parse().unwrap(), tls, MEMORY_DEFAULT).unwrap();
    let config = transport::client_config(tls, Some(10.0), Arc::default()).unwrap();
    let (mut packets, mut seen, mut begun) = (Vec::new(), HashSet::new(), Vec::new());
    let mut buffer = vec![0; 65_536];
    while packets.len() < count {
        let to = hole.local_addr().unwrap();
        begun.push(endpoint.connect_with(config.clone(), to, "flotilla").unwrap());
        loop {
            let (len, _) = hole.recv_from(&mut buffer).await.unwrap();
            // A long header: flags, version, the length of the id, the id.
            if seen.insert(buffer[6..6 + usize::from(buffer[5])].to_vec()) {
                packets.push(Bytes::copy_from_slice(&buffer[..len]));
                break;
            }
        }
    }
    packets
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn abandoned_handshakes_do_not_lock_out_a_peer() {
    let ca = authority();
    let tls = |cluster| ca.tls(identity(cluster, Role::Syncer, "s1")).unwrap();
    let west = listen(&tls(WEST), Arc::new(Sink { knows: EAST, ..Sink::default() }));
    let packets = first_packets(
        &authority().tls(identity(EAST, Role::Syncer, "s1")).unwrap(),
        CONNECTIONS_MAX + 40,
    )
    .await;
    let socket = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let rounds = Arc::new(AtomicUsize::new(0));
    let sent_rounds = Arc::clone(&rounds);
    let flood = tokio::spawn(async move {
        loop {
            for packet in &packets {
                socket.send_to(packet, west).await.unwrap();
            }
            sent_rounds.fetch_add(1, Ordering::SeqCst);
            sleep(Duration::from_millis(100)).await;
        }
    });
    while rounds.load(Ordering::SeqCst) < 3 {
        sleep(Duration::from_millis(10)).await;
    }
    let mut link = dial(&tls(EAST), west, 10.0);
    let linked = tokio::time::timeout(Duration::from_secs(3), up(&mut link)).await;
    flood.abort();
    assert!(linked.is_ok(), "unauthenticated clients have locked the peer out");
}
