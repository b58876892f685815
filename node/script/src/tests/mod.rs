//! Tests of the sandbox, with a host that keeps a few strings.

mod advisories;
mod api;
mod compatibility;
mod limits;
mod memory;
mod parsers;

use crate::pool::Pool;
use crate::{Control, Digest, Host, Invocation, Sandbox, Stop};
use bytes::{Bytes, BytesMut};
use flotilla_protocol::resp::{Protocol, Reply};
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

#[derive(Default)]
struct Strings(HashMap<Bytes, Bytes>);

impl Host for Strings {
    fn call(&mut self, args: Vec<Bytes>) -> Option<Reply> {
        let pair = || vec![(Reply::bulk("m"), Reply::Double(1.5))];
        Some(match &args[0][..] {
            b"set" => {
                self.0.insert(args[1].clone(), args[2].clone());
                Reply::Ok
            }
            b"get" => Reply::bulk_or_null(self.0.get(&args[1]).cloned()),
            b"echo" => Reply::bulks(args[1..].to_vec()),
            b"count" => Reply::Int(args.len() as i64 - 1),
            b"map" => Reply::Map(pair()),
            b"pairs" => Reply::Pairs(pair()),
            b"members" => Reply::Set(vec![Reply::bulk("a")]),
            b"sleep" => {
                std::thread::sleep(Duration::from_millis(20));
                Reply::Ok
            }
            b"abort" => return None,
            _ => Reply::error("WRONG command"),
        })
    }

    fn is_allowed(&mut self, args: Vec<Bytes>) -> Option<bool> {
        (args[0] != "nothing").then(|| args[0] == "get")
    }
}

struct Fixture {
    sandbox: Sandbox,
    control: Arc<Control>,
    pool: &'static Pool,
    host: Strings,
    seed: u64,
    time_max: Duration,
}

impl Fixture {
    /// With a pool of its own, so that tests do not wait for each other.
    fn new() -> Fixture {
        Fixture::in_pool(Box::leak(Box::new(Pool::new())))
    }

    fn in_pool(pool: &'static Pool) -> Fixture {
        let (control, time_max) = (Arc::<Control>::default(), Duration::from_secs(60));
        let sandbox = Sandbox::start(control.clone(), pool).unwrap();
        Fixture { sandbox, control, pool, host: Strings::default(), seed: 1, time_max }
    }

    fn run(&mut self, body: &str, args: &[Bytes]) -> Result<Reply, Stop> {
        let digest = Digest::of(body.as_bytes());
        if !self.sandbox.has(&digest)
            && let Err(reply) = self.sandbox.load_script(digest, body.as_bytes())
        {
            return Ok(reply);
        }
        let keys = &[Bytes::from_static(b"key")];
        let invocation = Invocation { keys, args, seed: self.seed, time_max: self.time_max };
        self.sandbox.run_script(&digest, invocation, &mut self.host)
    }

    /// The reply in RESP3 on one line, with `SHA` in place of the script's digest.
    fn show(&mut self, body: &str) -> String {
        let reply = self.run(body, &[]).unwrap_or_else(|stop| panic!("{body}: {stop:?}"));
        show(&reply).replace(&Digest::of(body.as_bytes()).to_string(), "SHA")
    }

    fn expect(&mut self, cases: &[(&str, &str)]) {
        let mut wrong = Vec::new();
        for (body, wanted) in cases {
            let got = self.show(body);
            if got != *wanted {
                wrong.push(format!("{body}\n   got {got}\nwanted {wanted}"));
            }
        }
        assert!(wrong.is_empty(), "{}", wrong.join("\n\n"));
    }
}

fn show(reply: &Reply) -> String {
    let mut out = BytesMut::new();
    reply.encode(Protocol::Resp3, &mut out);
    let text = String::from_utf8_lossy(&out).into_owned();
    let lines = text.split_terminator("\r\n").filter(|line| !line.starts_with('$'));
    lines.collect::<Vec<_>>().join(" ")
}
