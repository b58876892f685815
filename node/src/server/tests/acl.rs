//! Tests of logins and of the checks that connections make.

use super::*;
use crate::users::Users;

const NO_KEY: &str =
    "-NOPERM this user has no permissions to access one of the keys used as arguments\r\n";
const NO_DEFAULT: &str =
    "-NOPERM this user has no permissions to access the 'default' namespace\r\n";

/// A server with the user `app`, and a client that is logged in as it.
async fn with_user(fake: Arc<Fake>, rules: &str) -> (Server, SocketAddr, Client) {
    let (server, plain, _) = start(fake, ServerConfig::default()).await;
    administer(plain, &format!("ACL SETUSER app on >secret {rules}")).await;
    let mut client = Client::connect(plain).await;
    step(&mut client, "AUTH app secret", "+OK\r\n").await;
    (server, plain, client)
}

async fn administer(address: SocketAddr, line: &str) {
    let replies = talk(address, format!("{line}\r\n").as_bytes()).await;
    assert!(!replies.contains('-'), "{line}: {replies}");
}

async fn step(client: &mut Client, lines: &str, replies: &str) {
    client.send(format!("{lines}\r\n").as_bytes()).await;
    client.expect(replies).await;
}

#[tokio::test]
async fn a_change_holds_for_the_next_command_of_an_unrestricted_connection() {
    let (_server, plain, mut client) = with_user(Fake::new(), "~* &* +@all").await;
    step(&mut client, "GET b", "$-1\r\n").await;
    administer(plain, "ACL SETUSER app resetkeys ~a").await;
    step(&mut client, "GET a\r\nGET b", &format!("$-1\r\n{NO_KEY}")).await;
}

#[tokio::test]
async fn exec_checks_the_queued_commands_again() {
    let fake = Fake::new();
    let (_server, plain, mut client) = with_user(fake.clone(), "~* &* +@all").await;
    step(&mut client, "MULTI\r\nSET a 1\r\nSET b 1", "+OK\r\n+QUEUED\r\n+QUEUED\r\n").await;
    administer(plain, "ACL SETUSER app resetkeys ~a").await;
    let aborted = format!("-EXECABORT Transaction discarded because of: {}", &NO_KEY[1..]);
    step(&mut client, "EXEC", &aborted).await;
    assert!(fake.batches.lock().is_empty());
}

#[tokio::test]
async fn txn_needs_rights_for_its_conditions_and_both_branches() {
    let (_server, _, mut client) = with_user(Fake::new(), "~a %W~w +txn +set").await;
    for denied in [
        "TXN IF a EXISTS IF w EQ 1 THEN 3 SET a 1",
        "TXN IF a EXISTS THEN 3 SET b 1",
        "TXN IF a EXISTS THEN 3 SET a 1 ELSE 3 SET b 1",
    ] {
        step(&mut client, denied, NO_KEY).await;
    }
    let no_get = "-NOPERM this user has no permissions to run the 'get' command\r\n";
    step(&mut client, "TXN IF a EXISTS THEN 2 GET a", no_get).await;
    step(&mut client, "TXN IF a EXISTS THEN 3 SET w 1", "*1\r\n+OK\r\n").await;
}

#[tokio::test]
async fn a_user_starts_in_its_default_namespace_and_cannot_leave_its_namespaces() {
    let fake = Fake::new();
    let rules = "~* +@all namespaces=jobs default-namespace=jobs";
    let (_server, plain, mut client) = with_user(fake.clone(), rules).await;
    step(&mut client, "SELECT default\r\nCOPY a b DB default", &NO_DEFAULT.repeat(2)).await;
    step(&mut client, "SET a 1\r\nSELECT 0\r\nGET a", "+OK\r\n+OK\r\n$1\r\n1\r\n").await;
    assert!(fake.batches.lock().iter().all(|(view, _)| view.namespace == NamespaceId(2)));
    // Commands before AUTH in a pipeline stay in the earlier namespace.
    let replies = talk(plain, b"GET a\r\nAUTH app secret\r\nGET a\r\nRESET\r\nGET a\r\n").await;
    assert_eq!(replies, "$-1\r\n+OK\r\n$1\r\n1\r\n+RESET\r\n$-1\r\n");
    administer(plain, "ACL SETUSER app namespaces=other").await;
    let denied = NO_DEFAULT.replace("default", "jobs");
    step(&mut client, "GET a\r\nDBSIZE\r\nPING", &format!("{denied}{denied}+PONG\r\n")).await;
}

#[tokio::test]
async fn connections_of_a_deleted_user_are_closed_even_if_its_name_returns() {
    let (_server, plain, mut client) = with_user(Fake::new(), "+@all").await;
    let own = talk(plain, b"AUTH app secret\r\nACL DELUSER app\r\nPING\r\n").await;
    assert_eq!(own, "+OK\r\n:1\r\n");
    administer(plain, "ACL SETUSER app on nopass +@all").await;
    client.expect_end().await;
}

#[tokio::test]
async fn a_node_that_does_not_know_its_users_serves_no_data() {
    let dir = tempfile::tempdir().unwrap();
    let users = Arc::new(Users::member(dir.path(), None, Some(7)));
    let server = Server::with_users(Fake::new(), ServerConfig::default(), users).unwrap();
    let plain = server.listen(ClientPort::Plain, "127.0.0.1:0").await.unwrap();
    let loading = "-LOADING this node has not received its cluster's ACL users yet, try again\r\n";
    let replies = talk(plain, b"PING\r\nGET a\r\nACL LIST\r\nAUTH app x\r\nCLIENT LIST\r\n").await;
    assert_eq!(replies, format!("+PONG\r\n{}", loading.repeat(4)));
}

#[tokio::test]
async fn protected_mode_admits_remote_clients_only_with_a_password() {
    use crate::server::direct::{Caller, Credentials};
    let mut users = Users::in_memory(None);
    users.protected_mode = true;
    let server = Server::with_users(Fake::new(), ServerConfig::default(), users.into()).unwrap();
    let plain = server.listen(ClientPort::Plain, "127.0.0.1:0").await.unwrap();
    administer(plain, "ACL SETUSER app on >secret\r\nACL SETUSER guest on nopass").await;
    let is_denied = |peer: &str, user: Option<&'static str>| {
        let login = |user: &'static str| Credentials::Password {
            user: user.into(),
            password: "secret".into(),
        };
        let credentials = user.map_or(Credentials::Anonymous, login);
        let caller =
            Caller { credentials, namespace: None, peer: peer.into(), local: String::new() };
        matches!(server.direct().open(&caller), Err(Reply::Error(line)) if line.starts_with(b"DENIED "))
    };
    let logins = [None, Some("default"), Some("guest"), Some("app")];
    assert_eq!(logins.map(|user| is_denied("192.0.2.1:9", user)), [true, true, true, false]);
    for local in ["127.0.0.1:9", "[::1]:9", "[::ffff:127.0.0.1]:9"] {
        assert_eq!(logins.map(|user| is_denied(local, user)), [false; 4], "{local}");
    }
}
