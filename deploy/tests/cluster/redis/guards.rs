//! Guards that must fail closed: lost rights, lost files, open ports and foreign hosts.

use crate::harness::{
    Demo, Node, Redis, Server, TIMEOUT, eventually, flotilla, free_ports, light, output_text, show,
    succeeds, words,
};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;

const ALL_RIGHTS: &str = "ACL SETUSER u reset on nopass ~* &* +@all";

/// A node with an HTTP API, and the connection of its administrator.
struct Administered {
    server: Node,
    api: String,
    admin: Redis,
}

impl Administered {
    fn start(flags: &[&str]) -> Administered {
        const HOST: &str = "127.0.0.2";
        let api_port = free_ports(1).to_string();
        let server = Node::with(&[&["--api-port", &api_port], flags].concat()).host(HOST).ready();
        let mut admin = server.redis();
        admin.becomes(&["SET", "k", "v"], "OK");
        Administered { server, api: format!("{HOST}:{api_port}"), admin }
    }

    fn call(&mut self, line: &str) -> String {
        self.admin.call(&words(line))
    }

    /// A connection of the user `u`, which gets these rules.
    fn user(&mut self, rules: &str) -> Redis {
        self.call(&format!("ACL SETUSER u reset on nopass {rules}"));
        let mut user = self.server.redis();
        user.call(&["AUTH", "u", "x"]);
        user
    }

    /// Sends commands as `u`, and returns the lines of their replies.
    fn send(&self, lines: &str) -> impl Iterator<Item = String> + use<> {
        let stream = connect(&self.server.address, &format!("AUTH u x\r\n{lines}\r\n"));
        BufReader::new(stream).lines().map(Result::unwrap).skip(1)
    }

    fn await_text(&mut self, line: &str, part: &str) {
        eventually(part, || contains(self.call(line), part));
    }
}

fn contains(text: String, part: &str) -> Result<(), String> {
    if text.contains(part) { Ok(()) } else { Err(text) }
}

/// The text of a reply or an error.
fn reply(redis: &mut Redis, line: &str) -> String {
    show(&redis.send(&words(line)).unwrap())
}

fn connect(address: &str, request: &str) -> TcpStream {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    stream.write_all(request.as_bytes()).unwrap();
    stream
}

/// Sends a request as `u`.
fn post(address: &str, path: &str, body: &str) -> TcpStream {
    let headers = "Authorization: Basic dTp4\r\nContent-Type: application/json";
    let length = body.len();
    connect(
        address,
        &format!("POST {path} HTTP/1.0\r\n{headers}\r\nContent-Length: {length}\r\n\r\n{body}"),
    )
}

fn status_of(mut response: TcpStream) -> u16 {
    let mut start = [0; "HTTP/1.0 200".len()];
    response.read_exact(&mut start).unwrap();
    String::from_utf8_lossy(&start[9..]).parse().unwrap()
}

#[test]
fn a_blocked_client_that_loses_a_right_gets_nothing() {
    let _machine = light();
    let mut node = Administered::start(&[]);
    let commands = [
        "BLPOP l 0",
        "BRPOP l 0",
        "BLMPOP 0 1 l LEFT",
        "BLMOVE l to LEFT LEFT 0",
        "BRPOPLPUSH l to 0",
        "BZPOPMIN z 0",
        "BZPOPMAX z 0",
        "BZMPOP 0 1 z MIN",
        "XREAD BLOCK 0 STREAMS s $",
        "XREADGROUP GROUP g c BLOCK 0 STREAMS s >",
    ];
    for loss in ["resetkeys", "namespaces=1", "-@all"] {
        node.call(ALL_RIGHTS);
        node.call("XGROUP CREATE s g $ MKSTREAM");
        let blocked = commands.map(|command| node.send(command));
        node.await_text("INFO clients", "blocked_clients:10");
        for line in
            [&format!("ACL SETUSER u {loss}"), "RPUSH l job", "ZADD z 1 job", "XADD s * a b"]
        {
            node.call(line);
        }
        for (command, mut lines) in commands.iter().zip(blocked) {
            assert_eq!(contains(lines.next().unwrap(), "-NOPERM"), Ok(()), "{loss}: {command}");
        }
        assert_eq!(node.call("XPENDING s g - + 1"), "");
        assert_eq!(node.call("DEL l z s"), "3");
    }
    node.call(ALL_RIGHTS);
    let mut unaffected = node.send("BLPOP l 0");
    node.await_text("INFO clients", "blocked_clients:1\r");
    node.call("ACL SETUSER u -get");
    node.call("RPUSH l job");
    assert_eq!(unaffected.nth(4).unwrap(), "job");
}

#[test]
fn rights_are_checked_again_after_a_pause_and_a_stalled_pipeline() {
    let _machine = light();
    let mut node = Administered::start(&[]);
    node.call(ALL_RIGHTS);
    node.call("CLIENT PAUSE 600000 WRITE");
    let (mut paused, request) =
        (node.send("GETDEL k"), post(&node.api, "/delete", r#"{"key":"k"}"#));
    node.await_text("CLIENT LIST", "cmd=getdel");
    node.await_text("CLIENT LIST", "cmd=del");
    node.call("ACL SETUSER u resetkeys");
    node.call("CLIENT UNPAUSE");
    contains(paused.next().unwrap(), "-NOPERM").unwrap();
    assert_eq!((status_of(request), node.call("GET k")), (403, "v".to_owned()));

    node.call(ALL_RIGHTS);
    node.call("SETRANGE large 1000000 x");
    let mut stalled = node.send(&format!("{}GET k\r\nQUIT", "GET large\r\n".repeat(200)));
    assert_eq!(stalled.next().unwrap(), "$1000001");
    node.call("ACL SETUSER u resetkeys");
    node.call("SET k later");
    assert!(stalled.all(|line| line != "later"));
}

#[test]
fn indexes_need_rights_to_their_prefixes_and_report_what_they_do() {
    let _machine = light();
    let mut node = Administered::start(&[]);
    node.call("FT.CREATE b PREFIX 1 b: SCHEMA t TAG");
    for rules in ["%R~* +@all", "~a:* +@search (~* +get)", "~a:* +@read +@write"] {
        let mut user = node.user(rules);
        for line in [
            "FT.DROPINDEX b",
            "FT.CREATE i SCHEMA t TAG",
            "FT.CREATE i PREFIX 2 a: b: SCHEMA t TAG",
        ] {
            assert_eq!(contains(reply(&mut user, line), "NOPERM"), Ok(()), "{rules}: {line}");
        }
    }
    let mut user = node.user("~a:* +@search +ft.aggregate -@json");
    assert_eq!(reply(&mut user, "FT.CREATE a PREFIX 1 a: SCHEMA t TAG"), "OK");
    assert_eq!(reply(&mut user, "FT.DROPINDEX a"), "OK");
    contains(reply(&mut node.admin, "ACL SETUSER u -ft.serach"), "Unknown command").unwrap();

    node.call("HSET b:1 t ΟΔΟΣ");
    node.call("HSET b:2 t οδος,οδοσ");
    for tag in ["οδος", "ΟΔΟΣ", "οδοσ", "οδος*"] {
        assert_eq!(node.call(&format!("FT.SEARCH b @t:{{{tag}}} NOCONTENT")), "2 b:1 b:2", "{tag}");
    }
    node.call("FT.CREATE star PREFIX 1 * SCHEMA t TAG");
    contains(node.call("FT.INFO star"), "not a pattern").unwrap();

    node.call(ALL_RIGHTS);
    node.call("CONFIG SET notify-keyspace-events Eg");
    let mut events = node.send("SUBSCRIBE __keyevent@0__:del");
    assert!(events.any(|line| line == ":1"));
    node.call("FT.DROPINDEX b DD");
    let mut deleted: Vec<_> = events.filter(|line| line.starts_with("b:")).take(2).collect();
    deleted.sort();
    assert_eq!(deleted, ["b:1", "b:2"]);
}

#[test]
fn a_limited_user_stays_within_its_databases_and_categories() {
    let _machine = light();
    let mut node = Administered::start(&[]);
    let mut user = node.user("~* +@all namespaces=4,5 default-namespace=4");
    for (line, wanted) in [
        ("SELECT 5", "OK"),
        ("SET m 1", "OK"),
        ("COPY m c DB 0", "1"),
        ("MOVE m 0", "1"),
        ("SELECT 0", "OK"),
        ("MULTI", "OK"),
        ("COPY m d DB 0", "QUEUED"),
        ("EXEC", "1"),
        ("MGET m c d", "1 1 1"),
    ] {
        assert_eq!(reply(&mut user, line), wanted, "{line}");
    }
    node.await_text("INFO keyspace", "db4:");
    let counts = reply(&mut user, "INFO keyspace");
    assert!(counts.contains("db4:") && !counts.contains("db0:"), "{counts}");
    for (id, wanted) in [(node.call("CLIENT ID"), "NOPERM"), (reply(&mut user, "CLIENT ID"), "OK")]
    {
        contains(reply(&mut user, &format!("CLIENT TRACKING ON REDIRECT {id}")), wanted).unwrap();
    }
    for (rules, may) in [("+@write", false), ("+@all -@write", false), ("+@admin", true)] {
        node.user(&format!("~* {rules}"));
        assert_eq!(node.call("ACL DRYRUN u FLOTILLA RESTORE x") == "OK", may, "{rules}");
    }
    // The migration guide warns of this.
    node.user("~* +@all -flushdb -flushall");
    assert_eq!(node.call("ACL DRYRUN u FLOTILLA CLEAN ALLKEYS"), "OK");
    node.user("~* +@all -flushdb -flushall -flotilla|clean");
    assert_ne!(node.call("ACL DRYRUN u FLOTILLA CLEAN ALLKEYS"), "OK");
    node.call(ALL_RIGHTS);
    for (value, status) in [("\"false\"", 400), ("null", 200)] {
        let body = format!(
            r#"{{"conditions":[{{"key":"k","op":"exists","value":{value}}}],"if_then":[]}}"#
        );
        assert_eq!(status_of(post(&node.api, "/txn", &body)), status);
    }
}

#[test]
fn files_and_logs_keep_secrets_and_a_node_without_its_users_does_not_start() {
    let _machine = light();
    let mut node = Administered::start(&["--log", "debug"]);
    node.call("CONFIG SET slowlog-log-slower-than 0");
    for line in [
        "CONFIG SET tls-client-key-file-pass s3cret",
        "ACL DRYRUN default AUTH s3cret",
        "ACL SETUSR >s3cret",
        "COMMAND GETKEYS AUTH s3cret",
    ] {
        reply(&mut node.admin, line);
    }
    let slow = node.call("SLOWLOG GET");
    assert_eq!((slow.matches("(redacted)").count(), slow.contains("s3cret")), (4, false), "{slow}");
    (0..100).for_each(|_| drop(node.call("INCR n")));
    node.call("ACL SETUSER default >s3cret");
    node.server.process.kill();
    assert!(node.server.process.output().len() < 100_000);

    let dir = node.server.dir.path().join("data");
    for path in dir.read_dir().unwrap().map(|entry| entry.unwrap().path()).chain([dir.clone()]) {
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o077, 0, "{path:?}");
    }
    std::fs::remove_file(dir.join("users.json")).unwrap();
    let process = &mut node.server.process;
    process.restart();
    assert!(!process.wait().success());
    contains(process.output(), "flotilla user reset --yes --dir").unwrap();
    succeeds(&["user", "reset", "--yes", "--dir", dir.to_str().unwrap()]);
    process.restart();
    node.server.redis().becomes(&["GET", "n"], "100");
}

/// The steps of the manual's Kubernetes page.
#[test]
fn clients_are_admitted_throughout_a_change_of_the_password_file() {
    let _machine = light();
    let (temp, port) = (tempfile::tempdir().unwrap(), free_ports(3));
    let [dir, file] = ["data", "secret"].map(|name| temp.path().join(name).display().to_string());
    let address = format!("127.0.0.1:{port}");
    let start = |password: &str| {
        std::fs::write(&file, password).unwrap();
        let node = Node::with(&["--requirepass-file", &file]).data(&dir).port(port).spawn();
        let mut admin = node.redis();
        admin.becomes(&["AUTH", password], "OK");
        (node, admin)
    };
    let admitted = || ["OLD", "NEW"].map(|it| Redis::new(&address).try_call(&["AUTH", it]).is_ok());
    let (mut node, mut admin) = start("OLD");
    assert_eq!(reply(&mut admin, "ACL SETUSER default >OLD >NEW"), "OK");
    assert_eq!(admitted(), [true, true]);
    node.process.kill();
    let (_node, mut admin) = start("NEW");
    assert_eq!(admitted(), [true, true]);
    assert_eq!(reply(&mut admin, "ACL SETUSER default resetpass requirepass"), "OK");
    assert_eq!(admitted(), [false, true]);
}

#[test]
fn an_open_node_is_reported_and_pd_refuses_foreign_hosts() {
    const WARNING: &str = "remote clients need no password";
    let _machine = light();
    let demo = Demo::start(&["--datacenters", "east", "--nodes", "1", "--partitions", "1"]);
    let pd = demo.cluster("east")["pd"][0]["http"].as_str().unwrap().to_owned();
    let get = |path: &str, host: &str| {
        status_of(connect(&pd, &format!("GET {path} HTTP/1.0\r\nHost: {host}\r\n\r\n")))
    };
    for path in ["/", "/api/v1/map", "/api/v1/status"] {
        assert_eq!([get(path, "pd.example"), get(path, "localhost:1")], [403, 200], "{path}");
    }
    assert_eq!(get("/metrics", "pd.example"), 200);
    let pd_file = demo.config("east-pd");
    let mut unset: toml::Table = std::fs::read_to_string(&pd_file).unwrap().parse().unwrap();
    unset.remove("http_hosts");
    let restart_pd = |line: &str| {
        std::fs::write(&pd_file, format!("{line}\n{unset}")).unwrap();
        demo.ctl(&["kill", "east-pd"]);
        demo.ctl(&["restart", "east-pd"]);
    };
    // A reverse proxy in front of a port on loopback passes its own name.
    restart_pd("");
    eventually("PD answers", || {
        let output = demo.tool(&["status"]);
        if output.status.success() { Ok(()) } else { Err(output_text(&output)) }
    });
    assert_eq!(get("/api/v1/status", "dashboard.example"), 200);
    contains(demo.log("east-pd"), "DNS rebinding").unwrap();
    restart_pd("http_hosts = ['pd.example']");

    let file = demo.config("east-n1");
    let mut config: toml::Table = std::fs::read_to_string(&file).unwrap().parse().unwrap();
    // Any name but `localhost` counts as remote, although this one resolves to loopback.
    config["listen"]
        .as_table_mut()
        .unwrap()
        .insert("api".into(), format!("127.1:{}", free_ports(1)).into());
    for is_protected in [true, false] {
        std::fs::write(&file, format!("protected_mode = {is_protected}\n{config}")).unwrap();
        let check = flotilla(&["config", "check", file.to_str().unwrap()]);
        assert!(check.status.success(), "{}", output_text(&check));
        assert_eq!(output_text(&check).contains(WARNING), !is_protected);
    }
    demo.ctl(&["kill", "east-n1"]);
    demo.ctl(&["restart", "east-n1"]);
    let status = || output_text(&demo.tool(&["status"]));
    eventually("status warns", || contains(status(), WARNING));
    contains(demo.log("east-n1"), WARNING).unwrap();
    assert_eq!([get("/", "pd.example"), get("/", "other.example")], [200, 403]);
    demo.redis("east", 0).becomes(&["ACL", "SETUSER", "default", ">secret"], "OK");
    eventually("the warning ends", || match status() {
        text if text.contains(WARNING) => Err(text),
        _ => Ok(()),
    });
}
