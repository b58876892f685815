//! S3's error replies, from a mock on loopback.

use super::archive::wait_until_restorable;
use super::sources::exits_with;
use crate::harness::{Node, Process, binary, eventually, json, light, moment, path, refused};
use parking_lot::Mutex;
use std::collections::{BTreeMap, VecDeque};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::{Command, Output};
use std::sync::Arc;
use std::time::{Duration, Instant};

/// A status and an error code. Status 0 closes the connection without a reply.
type Fault = (u16, &'static str);

#[derive(Default)]
struct Bucket {
    objects: BTreeMap<String, Vec<u8>>,
    /// Each fault answers one request whose first line starts with its text.
    faults: VecDeque<(&'static str, Fault)>,
    /// It answers all requests.
    outage: Option<Fault>,
    writes: Vec<Instant>,
}

impl Bucket {
    fn answer(&mut self, head: &str, body: Vec<u8>) -> (u16, Vec<u8>) {
        let error = |(status, code): Fault| {
            (status, format!("<Error><Code>{code}</Code></Error>").into_bytes())
        };
        let next = self.faults.iter().position(|(start, _)| head.starts_with(start));
        if let Some(fault) = self.outage.or_else(|| Some(self.faults.remove(next?)?.1)) {
            return error(fault);
        }
        let target = head.split(' ').nth(1).unwrap_or_default();
        if head.starts_with("put") {
            self.objects.insert(target.to_owned(), body);
            self.writes.push(Instant::now());
            (200, Vec::new())
        } else if target.contains("list-type") {
            (200, b"<ListBucketResult></ListBucketResult>".to_vec())
        } else {
            self.objects.get(target).map_or(error((404, "NoSuchKey")), |it| (200, it.clone()))
        }
    }
}

fn serve(bucket: &Mutex<Bucket>, mut socket: &TcpStream) -> io::Result<()> {
    let (mut input, mut head) = (BufReader::new(socket), String::new());
    while input.read_line(&mut head)? > 2 {}
    head.make_ascii_lowercase();
    let length = head.lines().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    let mut body = vec![0; length.unwrap_or(0)];
    input.read_exact(&mut body)?;
    let (status @ 1.., body) = bucket.lock().answer(&head, body) else { return Ok(()) };
    let fixed = "connection: close\r\netag: \"1\"\r\nlast-modified: Sun, 01 Mar 2026 00:00:00 GMT";
    let head = format!("HTTP/1.1 {status} X\r\n{fixed}\r\ncontent-length: {}\r\n\r\n", body.len());
    socket.write_all(&[head.into_bytes(), body].concat())
}

struct Mock {
    bucket: Arc<Mutex<Bucket>>,
    endpoint: String,
    node: Node,
}

impl Mock {
    fn start() -> Mock {
        let (listener, bucket) =
            (TcpListener::bind("127.0.0.1:0").unwrap(), Arc::new(Mutex::default()));
        let endpoint = format!("AWS_ENDPOINT_URL=http://{}", listener.local_addr().unwrap());
        let served = bucket.clone();
        std::thread::spawn(move || {
            listener.incoming().flatten().for_each(|it| drop(serve(&served, &it)))
        });
        let node = Node::ready();
        node.database("0").call(&["SET", "k", "v"]);
        Mock { bucket, endpoint, node }
    }

    /// The arguments of `env` for a backup that knows only the mock and static keys.
    fn arguments<'a>(&'a self, line: &'a str) -> Vec<&'a str> {
        let variables = ["-i", &self.endpoint, "AWS_ACCESS_KEY_ID=a", "AWS_SECRET_ACCESS_KEY=b"];
        let command = [binary(), "backup", "--json", "--node", &self.node.address];
        variables.into_iter().chain(command).chain(line.split(' ')).collect()
    }

    fn backup(&self, line: &str) -> Output {
        Command::new("env").args(self.arguments(line)).output().unwrap()
    }
}

#[test]
fn transient_errors_are_retried_and_the_others_are_explained() {
    let _machine = light();
    let s3 = Mock::start();
    s3.bucket.lock().faults.extend([
        ("get /b/one/archive", (500, "InternalError")),
        ("get /b/one/archive", (503, "SlowDown")),
        ("get /b/one/manifest", (429, "TooManyRequests")),
        ("put /b/one/rows", (400, "RequestTimeout")),
        ("put /b/one/rows", (400, "IncompleteBody")),
        ("put /b/one/rows", (409, "OperationAborted")),
        ("put /b/one/manifest", (409, "ConditionalRequestConflict")),
        ("put /b/one/manifest", (0, "")),
        ("get /b?", (400, "RequestTimeout")),
    ]);
    assert_eq!(json(s3.backup("--out s3://b/one --verify"))["verified"], true);
    assert_eq!(s3.bucket.lock().faults, []);
    for (fault, line, why) in [
        ((403, "AccessDenied"), "--out s3://b/two", "s3:ListBucket"),
        ((404, "NoSuchBucket"), "--list s3://b/two", "the bucket does not exist"),
    ] {
        s3.bucket.lock().faults.push_back(("get", fault));
        refused(s3.backup(line), why);
    }

    let arguments = s3.arguments("--out s3://b/log --follow --interval 100ms --max-lag 4s");
    let log = path(&s3.node.dir, "archiver");
    let mut archiver = Process::start_program(Path::new("env"), &arguments, log.as_ref());
    wait_until_restorable(|| s3.backup("--list s3://b/log"), moment());
    eventually("an idle archive is written only when its holds move", || {
        let writes = s3.bucket.lock().writes.clone();
        let pauses = Vec::from_iter(writes.windows(2).rev().take(2).map(|it| it[1] - it[0]));
        pauses.iter().all(|it| it.as_secs() >= 1).then_some(()).ok_or(format!("{pauses:?}"))
    });
    s3.bucket.lock().outage = Some((400, "ExpiredToken"));
    exits_with(&mut archiver, "have expired");
}

#[test]
#[ignore = "slow: run by make test-extra"]
fn a_backup_outlasts_forty_seconds_of_throttling() {
    let _machine = light();
    let s3 = Mock::start();
    let bucket = s3.bucket.clone();
    bucket.lock().outage = Some((503, "SlowDown"));
    std::thread::spawn(move || {
        std::thread::sleep(Duration::from_secs(40));
        bucket.lock().outage = None;
    });
    assert_eq!(json(s3.backup("--out s3://b/one --verify"))["verified"], true);
}
