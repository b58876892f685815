//! The Sentinel port, over a backend that has no pub/sub.

use super::{Fake, TIMEOUT, talk};
use crate::server::discovery::{Following, Persona};
use crate::server::{ClientPort, Server, ServerConfig};
use flotilla_protocol::command::{Id, TABLE};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

async fn start(backend: Arc<Fake>) -> (Server, SocketAddr) {
    let server = Server::new(backend, ServerConfig::default()).unwrap();
    server.follow_homes(Following { sentinel: true, cluster: false });
    let port = server.listen_as(ClientPort::Plain, Persona::Sentinel, "127.0.0.1:0").await.unwrap();
    (server, port)
}

async fn answers(port: SocketAddr, request: &str, part: &str) {
    let reply = talk(port, format!("{request}\r\n").as_bytes()).await;
    assert!(reply.contains(part), "{request}: {reply}");
}

#[tokio::test]
async fn the_port_presents_itself_as_a_sentinel() {
    let (_server, port) = start(Fake::new()).await;
    let knows_master = async {
        while !talk(port, b"SENTINEL MASTERS\r\n").await.contains("mymaster") {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, knows_master).await.unwrap();
    for (request, part) in [
        ("INFO", "redis_mode:sentinel\r\n"),
        ("INFO sentinel", "master0:name=mymaster,status=ok,address=n1:7000,slaves=0,sentinels=1"),
        ("HELLO 3", "sentinel\r\n$7\r\nmodules"),
        ("ROLE", "*2\r\n$8\r\nsentinel\r\n*3\r\n$8\r\nmymaster"),
        ("SENTINEL MASTER mymaster", "*40\r\n"),
        ("HELLO 3\r\nSENTINEL MASTER 0", "%20\r\n"),
        ("SENTINEL MYID", "$40\r\n"),
        ("SENTINEL MYID x", "-ERR wrong number of arguments for 'sentinel|myid'"),
        ("SENTINEL CKQUORUM default", "+OK 1 usable Sentinels."),
        ("SENTINEL CKQUORUM absent", "-ERR No such master"),
        ("SENTINEL GET-MASTER-ADDR-BY-NAME absent", "*-1\r\n"),
        ("SENTINEL FAILOVER mymaster", "-ERR unknown subcommand"),
        ("COMMAND INFO get", "*1\r\n$-1\r\n"),
        ("PSUBSCRIBE *\r\nPING", ":1\r\n*2\r\n$4\r\npong"),
    ] {
        answers(port, request, part).await;
    }
}

#[tokio::test]
async fn the_port_serves_no_data_and_takes_no_message() {
    let backend = Fake::new();
    let (_server, port) = start(backend.clone()).await;
    let data = TABLE.iter().filter(|spec| spec.keys.has_keys() || spec.is_write());
    let data = data.filter(|spec| spec.id != Id::Publish).map(|spec| spec.name);
    for name in data.chain(["keys", "select", "multi", "monitor", "config"]) {
        answers(port, &format!("{name} k"), "-ERR unknown command").await;
    }
    answers(port, "PUBLISH +switch-master hello", "-ERR Only HELLO messages").await;
    for request in ["CLIENT TRACKING on BCAST", "CLIENT PAUSE 1", "ACL SETUSER a"] {
        answers(port, request, "use the plain port").await;
    }
    assert_eq!(backend.begun.load(Ordering::Relaxed), 0);
}

#[tokio::test]
async fn a_node_without_a_map_calls_no_name_unknown() {
    let (_server, port) = start(Fake::build(0, false)).await;
    answers(port, "SENTINEL GET-MASTER-ADDR-BY-NAME mymaster", "-IDONTKNOW").await;
    answers(port, "SUBSCRIBE +switch-master", ":1\r\n").await;
}

#[tokio::test]
async fn the_right_to_discover_is_all_that_a_user_needs() {
    let (server, port) = start(Fake::new()).await;
    let plain = server.listen(ClientPort::Plain, "127.0.0.1:0").await.unwrap();
    for user in [
        "app on >pw +@connection namespaces=3",
        "other on >pw &* +@all -sentinel",
        "default >secret",
    ] {
        answers(plain, &format!("ACL SETUSER {user}"), "+OK").await;
    }
    for (request, part) in [
        ("PSUBSCRIBE *", ":1\r\n"),
        ("ROLE", "sentinel\r\n*0\r\n"),
        ("INFO", "redis_mode:sentinel\r\nrun_id"),
        ("SENTINEL MYID", "$40\r\n"),
    ] {
        answers(port, request, "-NOAUTH").await;
        answers(port, &format!("AUTH other pw\r\n{request}"), "-NOPERM").await;
        answers(port, &format!("AUTH app pw\r\n{request}"), part).await;
    }
}
