//! Sources, targets and data for the import tests, and a comparison that shares no code with the
//! importer's.

use crate::harness::{
    FAR, Load, Process, Redis, RedisServer, Server, binary, eventually, output_text, show,
};
use flotilla_chaos::resp::Value;
use serde_json::Value as Json;
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::time::Duration;

/// A number from the environment, for running a large test small.
pub fn size(variable: &str, default: usize) -> usize {
    std::env::var(variable).map_or(default, |text| text.parse().expect("a number"))
}

/// A new directory in `dir`.
pub fn folder(dir: &Path, name: &str) -> PathBuf {
    std::fs::create_dir(dir.join(name)).unwrap();
    dir.join(name)
}

/// Commands in RESP. A line's words are separated by spaces.
pub fn encode(lines: impl IntoIterator<Item = String>) -> Vec<u8> {
    let mut out = Vec::new();
    for line in lines {
        write!(out, "*{}\r\n", line.split(' ').count()).unwrap();
        line.split(' ').for_each(|word| write!(out, "${}\r\n{word}\r\n", word.len()).unwrap());
    }
    out
}

/// Sends commands to a Redis as one pipeline. None of them may fail.
pub fn pipe(address: &str, lines: impl IntoIterator<Item = String>) {
    let mut socket = TcpStream::connect(address).unwrap();
    socket.write_all(&encode(lines.into_iter().chain(["ECHO end-of-pipe".to_owned()]))).unwrap();
    for line in BufReader::new(socket).split(b'\n') {
        let line = String::from_utf8_lossy(&line.unwrap()).into_owned();
        assert!(!line.starts_with("-ERR") && !line.starts_with("-WRONGTYPE"), "{line}");
        if line.starts_with("end-of-pipe") {
            return;
        }
    }
    panic!("{address} closed the connection");
}

/// The command that creates key `n` of a mix of all types.
pub fn mixed_key(n: usize) -> String {
    match n % 10 {
        0..=3 => format!("SET k{n} value-{n:032}"),
        4 => format!("SET k{n} {n} PXAT {}", FAR + n as u64),
        5 => format!("HSET k{n} name n{n} visits {n} city paris"),
        6 => format!("RPUSH k{n} a b {n}"),
        7 => format!("SADD k{n} 1 2 m{n}"),
        8 => format!("ZADD k{n} 1.5 a {n} b"),
        _ => format!("XADD k{n} 1-{n} event e{n}"),
    }
}

/// Every type in its compact and its general encoding, and large keys with `large` elements.
pub fn every_type(large: usize) -> Vec<String> {
    let fixed = [
        "SET empty ",
        "SET number -12345",
        "SET zero\0byte\u{e9} v",
        "SETBIT bits 4000000 1",
        "PFADD visitors a b c",
        "SADD integers 1 2 70000",
        "ZADD scores -inf low inf high 0.1 tenth 1e300 huge",
        "GEOADD places 2.35 48.85 paris",
        "XADD events 1-1 a 1",
        "XADD events 2-1 a 2 b 3",
        "XADD events 3-1 a 3",
        "XGROUP CREATE events mailers 0",
        "XREADGROUP GROUP mailers ann COUNT 2 STREAMS events >",
        "XDEL events 1-1",
        "XGROUP CREATE idle nobody $ MKSTREAM",
        "ZADD big:zset -inf low 1e300 huge",
    ];
    let mut lines: Vec<String> = fixed.map(str::to_owned).into();
    lines.push(format!("SET compressed {}", "abc".repeat(500)));
    for (prefix, count) in [("mid", 600), ("big", large)] {
        for n in 0..count {
            lines.push(format!("RPUSH {prefix}:list element-{n}"));
            lines.push(format!("SADD {prefix}:set member-{n}"));
            lines.push(format!("HSET {prefix}:hash field-{n} {n}"));
            lines.push(format!("ZADD {prefix}:zset {n}.25 member-{n}"));
            lines.push(format!("XADD {prefix}:stream {}-0 n {n}", n + 1));
        }
    }
    let rest = [
        "XGROUP CREATE big:stream workers 0",
        "XREADGROUP GROUP workers bob COUNT 5 STREAMS big:stream >",
        "XDEL big:stream 2-0",
        &format!("PEXPIREAT big:set {FAR}"),
        &format!("PEXPIREAT mid:hash {FAR}"),
        "SELECT 5",
        "SET elsewhere 5",
        "SELECT 0",
    ];
    lines.extend(rest.map(str::to_owned));
    lines
}

fn words(reply: Result<Value, String>) -> Vec<String> {
    let Ok(Value::Array(items)) = reply else { panic!("not an array: {reply:?}") };
    items.iter().map(show).collect()
}

/// A key's type, expiry and contents, read with ordinary commands.
fn contents(server: &mut Redis, key: &str, field_expiry: bool) -> Vec<String> {
    let ty = server.call(&["TYPE", key]);
    let mut all = match &*ty {
        "string" => vec![format!("{:?}", server.try_call(&["GET", key]))],
        "list" => words(server.try_call(&["LRANGE", key, "0", "-1"])),
        "set" => words(server.try_call(&["SMEMBERS", key])),
        "zset" => {
            let flat = words(server.try_call(&["ZRANGE", key, "0", "-1", "WITHSCORES"]));
            let score = |text: &str| text.parse::<f64>().unwrap();
            flat.chunks(2).map(|pair| format!("{} {}", pair[0], score(&pair[1]))).collect()
        }
        "hash" => {
            let flat = words(server.try_call(&["HGETALL", key]));
            let count = (flat.len() / 2).to_string();
            let mut args = vec!["HPEXPIRETIME", key, "FIELDS", &count];
            args.extend(flat.iter().step_by(2).map(String::as_str));
            let times = if field_expiry { words(server.try_call(&args)) } else { Vec::new() };
            flat.chunks(2)
                .enumerate()
                .map(|(n, pair)| format!("{pair:?} {:?}", times.get(n)))
                .collect()
        }
        "stream" => {
            let mut all = words(server.try_call(&["XRANGE", key, "-", "+"]));
            for group in words(server.try_call(&["XINFO", "GROUPS", key])) {
                let group: Vec<&str> = group.split(' ').take(8).collect();
                all.push(group.join(" "));
                for pending in
                    words(server.try_call(&["XPENDING", key, group[1], "-", "+", "99999"]))
                {
                    let parts: Vec<&str> = pending.split(' ').collect();
                    all.push(format!("{} {} {}", parts[0], parts[1], parts[3]));
                }
            }
            all
        }
        _ => Vec::new(),
    };
    if ty == "set" || ty == "hash" {
        all.sort();
    }
    all.extend([ty, server.call(&["PEXPIRETIME", key])]);
    all
}

/// Checks that both have as many keys, and that the source's keys that match are the same.
pub fn assert_same((source, target): (&mut Redis, &mut Redis), pattern: &str, field_expiry: bool) {
    assert_eq!(source.call(&["DBSIZE"]), target.call(&["DBSIZE"]));
    assert_same_keys((source, target), pattern, field_expiry);
}

/// The same for a target that has other keys too.
pub fn assert_same_keys(
    (source, target): (&mut Redis, &mut Redis),
    pattern: &str,
    field_expiry: bool,
) {
    let keys = words(source.try_call(&["KEYS", pattern]));
    assert!(!keys.is_empty(), "no key matches {pattern}");
    for key in keys {
        let (ours, theirs) =
            (contents(source, &key, field_expiry), contents(target, &key, field_expiry));
        let first = ours.iter().zip(&theirs).find(|(ours, theirs)| ours != theirs);
        assert!(ours == theirs, "{key}: {} and {} items, {first:?}", ours.len(), theirs.len());
    }
}

/// Runs `flotilla import` in a directory.
pub fn import(dir: &Path, args: &[&str]) -> Output {
    import_with(dir, args, &[])
}

pub fn import_with(dir: &Path, args: &[&str], variables: &[(&str, &str)]) -> Output {
    let mut command = Command::new(binary());
    command.arg("import").args(args).envs(variables.iter().copied());
    command.current_dir(dir).stdin(Stdio::null()).output().expect("flotilla starts")
}

/// The report of an import that must exit with `code`.
pub fn report(dir: &Path, args: &[&str], code: i32) -> Json {
    let output = import(dir, &[args, &["--json"]].concat());
    assert_eq!(output.status.code(), Some(code), "{args:?}: {}", output_text(&output));
    serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{}", output_text(&output)))
}

/// The output of an import that must exit with `code` and say `text`.
pub fn refused(dir: &Path, args: &[&str], code: i32, text: &str) -> String {
    let output = import(dir, args);
    let all = output_text(&output);
    assert!(output.status.code() == Some(code) && all.contains(text), "{args:?}: {all}");
    all
}

/// Starts an import that follows, with the directory that the other helpers use.
pub fn follower(dir: &Path, args: &[&str]) -> Process {
    let (state, log) = (dir.join("flotilla-import").display().to_string(), dir.join("import.log"));
    std::fs::write(&log, "").unwrap();
    Process::start(&[&["import", "--follow", "--json", "--dir", &state], args].concat(), &log)
}

/// Waits until the snapshot is copied. That may take any time, as long as it makes progress.
pub fn wait_for_snapshot(importer: &mut Process) {
    let mut output = String::new();
    while !output.contains("following the source") {
        output = eventually("the copy makes progress", || {
            assert!(importer.ended().is_none(), "the importer ended: {}", importer.output());
            Some(importer.output()).filter(|now| *now != output).ok_or_else(|| output.clone())
        });
    }
}

/// Waits until the importer has copied a write that is made now.
pub fn caught_up(importer: &mut Process, source: &RedisServer, target: &str) {
    wait_for_snapshot(importer);
    let mark = source.run("INCR mark");
    let mut target = Redis::new(target);
    eventually("the importer catches up", || {
        assert!(importer.ended().is_none(), "the importer ended: {}", importer.output());
        let copied = target.try_call(&["GET", "mark"]).is_ok_and(|reply| show(&reply) == mark);
        copied.then_some(()).ok_or_else(|| importer.output())
    });
}

/// Waits until the importer has exited with `code`, and printed `text`.
pub fn stops(importer: &mut Process, code: i32, text: &str) {
    let status = importer.wait();
    let output = importer.output();
    assert!(status.code() == Some(code) && output.contains(text), "{status}: {output}");
}

/// Cuts over, and checks that both processes found no difference.
pub fn cut_over(dir: &Path, importer: &mut Process) -> Json {
    let output = import(dir, &["--cutover", "--json"]);
    assert!(output.status.success(), "{}\n{}", output_text(&output), importer.output());
    let status = eventually("the importer exits", || importer.ended().ok_or_else(String::new));
    assert!(status.success(), "{status}: {}", importer.output());
    let report: Json = serde_json::from_slice(&output.stdout).unwrap();
    assert_eq!(report["comparison"]["different"], 0, "{report}");
    report
}

/// Writes to a source that has the first `keys` mixed keys. Most commands are not idempotent.
pub fn start_writer(address: &str, keys: usize) -> Load {
    Load::start([address.to_owned()], move |address, rounds| {
        for n in rounds {
            let at = n as usize * 7919 % (keys / 10) * 10;
            let lines = [
                format!("INCR w:counter{}", n % 7),
                format!("RPUSH big:list pushed-{n}"),
                format!("HINCRBY big:hash field-{} 3", n % 11),
                format!("ZINCRBY big:zset 0.1 member-{}", n % 13),
                format!("XADD big:stream * n {n}"),
                "XREADGROUP GROUP workers bob COUNT 1 STREAMS big:stream >".to_owned(),
                "SPOP big:set".to_owned(),
                format!("APPEND k{at} +"),
                format!("DEL k{}", at + 1),
                format!("LMOVE k{} w:moved{} LEFT RIGHT", at + 6, n % 100),
                format!("MSET w:a{} {n} w:b{} {n}", n % 5, n % 3),
                "MULTI".to_owned(),
                format!("HSET w:session{} user u{n}", n % 9),
                format!("PEXPIREAT w:session{} {FAR}", n % 9),
                "EXEC".to_owned(),
            ];
            pipe(&address, lines);
            std::thread::sleep(Duration::from_millis(10));
        }
    })
}
