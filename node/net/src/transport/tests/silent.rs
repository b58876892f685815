//! A peer that accepts connections and says nothing, like a paused process or a cut relay.

use super::*;
use tokio::net::{TcpListener, TcpStream};

#[tokio::test]
async fn only_a_configured_address_that_never_answered_may_be_the_wrong_port() {
    let (authority, probe) = (authority(), Arc::new(Probe::default()));
    let tls = node(&authority, "a");
    let server = Server::bind("127.0.0.1:0", &tls, nodes_of_1, probe).await.unwrap();
    let relay = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = relay.local_addr().unwrap().to_string();
    let call = |cluster: u8, name: Option<&str>| {
        let (cluster, name) = (ClusterId(cluster), name.map(str::to_owned));
        let client = Client::new(addr.clone(), &tls, Expect { cluster, role: Role::Node, name });
        client.call(Class::Control, ECHO, Bytes::new(), DEADLINE)
    };
    // The relay forwards only its first connection.
    let first = call(1, None);
    let (mut near, _) = relay.accept().await.unwrap();
    let mut far = TcpStream::connect(server.local_addr()).await.unwrap();
    tokio::spawn(async move { tokio::io::copy_bidirectional(&mut near, &mut far).await });
    first.await.unwrap();

    // No test reaches cluster 200, whichever had this port before.
    let (answered, named, unknown) =
        tokio::join!(call(1, None), call(200, Some("a")), call(200, None));
    let [answered, named, unknown] =
        [answered, named, unknown].map(|it| it.unwrap_err().without_address(&addr));
    assert_eq!(answered, "not delivered: the handshake timed out");
    assert_eq!(named, answered);
    assert_eq!(unknown, format!("{answered}: is this an `rpc` port?"));
}
