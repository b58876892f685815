//! The Sentinel port, over a backend that has no pub/sub.

use super::{Fake, TIMEOUT, talk};
use crate::server::discovery::{Following, Persona};
use crate::server::{ClientPort, Server, ServerConfig};
use flotilla_protocol::command::{Id, TABLE};
use flotilla_topology::api::ClusterMap;
use flotilla_topology::ids::ClusterId;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

async fn start(backend: Arc<Fake>) -> (Server, SocketAddr) {
    let server = Server::new(backend, ServerConfig::default()).unwrap();
    server.follow_homes(Following { sentinel: true, ..Following::default() });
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
async fn a_node_calls_no_name_unknown_until_its_cluster_has_databases() {
    for map in [None, Some(ClusterMap::new(ClusterId(1), "east"))] {
        let (_server, port) = start(Fake::build(0, map)).await;
        answers(port, "SENTINEL GET-MASTER-ADDR-BY-NAME mymaster", "-IDONTKNOW").await;
        answers(port, "SENTINEL MASTER mymaster", "-IDONTKNOW").await;
        answers(port, "SUBSCRIBE +switch-master", ":1\r\n").await;
    }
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

#[tokio::test]
async fn the_users_of_redis_sentinels_manual_work() {
    let (server, port) = start(Fake::new()).await;
    let plain = server.listen(ClientPort::Plain, "127.0.0.1:0").await.unwrap();
    answers(plain, "ACL SETUSER other -sentinel|myid", "Unknown command").await;
    for user in [
        "admin ON >admin-password allchannels +@all",
        "sentinel-user ON >user-password -@all +auth +client|getname +client|id +client|setname \
         +command +hello +ping +role +sentinel|get-master-addr-by-name +sentinel|master \
         +sentinel|myid +sentinel|replicas +sentinel|sentinels +sentinel|masters",
        "default off",
    ] {
        answers(plain, &format!("ACL SETUSER {user}"), "+OK").await;
    }
    for (request, part) in [
        ("CLIENT SETNAME me\r\nCLIENT GETNAME", "$2\r\nme"),
        ("CLIENT ID", "+OK\r\n:"),
        ("COMMAND COUNT", "+OK\r\n:"),
        ("HELLO 3", "sentinel"),
        ("PING", "+PONG"),
        ("ROLE", "$8\r\nsentinel"),
        ("SENTINEL GET-MASTER-ADDR-BY-NAME absent", "*-1"),
        ("SENTINEL MASTER absent", "No such master"),
        ("SENTINEL MASTERS", "+OK\r\n*"),
        ("SENTINEL MYID", "$40\r\n"),
        ("SENTINEL REPLICAS absent", "No such master"),
        ("SENTINEL SENTINELS absent", "No such master"),
        ("SUBSCRIBE +switch-master", ":1\r\n"),
    ] {
        answers(port, request, "-NOAUTH").await;
        answers(port, &format!("AUTH sentinel-user user-password\r\n{request}"), part).await;
    }
    let stored = talk(plain, b"AUTH admin admin-password\r\nACL LIST\r\n").await;
    assert!(stored.contains("+sentinel|master ") && !stored.contains("myid"), "{stored}");
}

/// Replays how StackExchange.Redis 2.8 decides what kind of server it has reached.
async fn is_taken_for_a_sentinel(port: SocketAddr) -> bool {
    let replies = talk(port, b"AUTH u p\r\nSENTINEL MASTERS\r\nINFO server\r\n").await;
    replies.starts_with("+OK\r\n*") && !replies.contains("redis_mode:standalone")
}

#[tokio::test]
async fn a_rule_or_an_option_keeps_a_data_port_from_being_taken_for_a_sentinel() {
    for (persona, hides_command, rule, expected) in [
        (Persona::Node, false, "", true),
        (Persona::Node, false, "-sentinel", false),
        (Persona::Node, false, "+info", false),
        (Persona::Node, true, "", false),
        (Persona::Replica, true, "", false),
        (Persona::Forwarding, false, "", false),
        (Persona::Sentinel, true, "", true),
    ] {
        let server = Server::new(Fake::new(), ServerConfig::default()).unwrap();
        server.follow_homes(Following { hides_command, ..Following::default() });
        let plain = server.listen(ClientPort::Plain, "127.0.0.1:0").await.unwrap();
        let port = server.listen_as(ClientPort::Plain, persona, "127.0.0.1:0").await.unwrap();
        answers(plain, &format!("ACL SETUSER u on >p ~* &* +@all -@dangerous {rule}"), "+OK").await;
        assert_eq!(is_taken_for_a_sentinel(port).await, expected, "{persona:?} {rule}");
    }
}
