//! A lone write is acknowledged only after at least two nodes have synced it.

use crate::harness::{Demo, alone, ensure, eventually, runs, skip};
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::time::{SystemTime, UNIX_EPOCH};

/// Traces the syncs of one process. The constructors return `None`, and say that the test is skipped,
/// if the kernel forbids that, as Yama does for an ordinary user.
pub struct Trace {
    pid: u64,
    strace: Child,
    file: PathBuf,
}

impl Trace {
    fn attach(pid: u64, file: PathBuf) -> Option<Trace> {
        Trace::attach_with(pid, file, &[])
    }

    /// No sync of the process returns until the result is dropped, as with a hung disk.
    pub fn hang(pid: u64, file: PathBuf) -> Option<Trace> {
        Trace::attach_with(pid, file, &["-e", "inject=fsync,fdatasync,pwrite64:delay_enter=600s"])
    }

    fn attach_with(pid: u64, file: PathBuf, options: &[&str]) -> Option<Trace> {
        let skip = |refusal| skip(format!("all of it; run it as root, or allow ptrace: {refusal}"));
        Trace::try_attach(pid, file, options).map_err(skip).ok()
    }

    /// The error is the line in which strace reports the kernel's refusal.
    fn try_attach(pid: u64, file: PathBuf, options: &[&str]) -> Result<Trace, String> {
        let errors = file.with_extension("errors");
        let strace = Command::new("strace")
            .args(options)
            // With `-z` each call is one line, whatever other threads do meanwhile.
            .args([
                "-f",
                "-z",
                "-ttt",
                "-T",
                "-e",
                "trace=fsync,fdatasync,pwrite64",
                "-p",
                &pid.to_string(),
            ])
            .arg("-o")
            .arg(&file)
            .env("LC_ALL", "C")
            .stderr(std::fs::File::create(&errors).unwrap())
            .spawn()
            .expect("strace is installed by `make setup-test`");
        let trace = Trace { pid, strace, file };
        let refusal = eventually("strace is attached", || {
            let said = std::fs::read_to_string(&errors).unwrap();
            if let Some(line) = said.lines().find(|line| line.contains("Operation not permitted")) {
                return Ok(Some(line.to_owned()));
            }
            // Every thread is traced once the tracer of the last one is known.
            let tasks = format!("/proc/{pid}/task");
            let traced = std::fs::read_dir(&tasks).map_err(|error| error.to_string())?;
            let traced = traced.flatten().all(|task| is_traced(&task.path()));
            if traced { Ok(None) } else { Err(format!("some threads are not traced: {said}")) }
        });
        refusal.map_or(Ok(trace), Err)
    }

    /// Times, in seconds, at which a sync ended well.
    fn ends(&self) -> Vec<f64> {
        let text = std::fs::read_to_string(&self.file).unwrap_or_default();
        text.lines().filter_map(|line| end_of_sync(line, |fd| self.syncs_writes(fd))).collect()
    }

    /// Whether the kernel says that a file was opened with `O_DSYNC`.
    fn syncs_writes(&self, fd: &str) -> bool {
        const O_DSYNC: u32 = 0o10000;
        let info =
            std::fs::read_to_string(format!("/proc/{}/fdinfo/{fd}", self.pid)).unwrap_or_default();
        let flags = info.lines().find_map(|line| line.strip_prefix("flags:"));
        flags.is_some_and(|flags| u32::from_str_radix(flags.trim(), 8).unwrap() & O_DSYNC != 0)
    }
}

impl Drop for Trace {
    fn drop(&mut self) {
        let _ = self.strace.kill();
        let _ = self.strace.wait();
    }
}

fn is_traced(task: &Path) -> bool {
    let status = std::fs::read_to_string(task.join("status")).unwrap_or_default();
    status.lines().any(|line| line.starts_with("TracerPid:") && !line.ends_with("\t0"))
}

/// `1234 1700000000.000001 fdatasync(7) = 0 <0.001234>`, or a write to a file that syncs each.
fn end_of_sync(line: &str, syncs_writes: impl Fn(&str) -> bool) -> Option<f64> {
    let mut words = line.split_whitespace();
    let begun: f64 = words.nth(1)?.parse().ok()?;
    let (call, fd) = words.next()?.trim_end_matches(',').split_once('(')?;
    let (result, took) = line.rsplit_once("= ")?.1.split_once(" <")?;
    let took: f64 = took.trim_end_matches('>').parse().ok()?;
    let synced = result.parse::<u64>().is_ok() && (call != "pwrite64" || syncs_writes(fd));
    synced.then_some(begun + took)
}

fn now() -> f64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs_f64()
}

#[test]
fn a_lone_write_is_synced_on_two_nodes_before_its_reply() {
    let _machine = alone();
    let demo = Demo::start(&["--datacenters", "east"]);
    let temp = tempfile::tempdir().unwrap();
    let traces: Option<Vec<Trace>> = ["east-n1", "east-n2", "east-n3"]
        .iter()
        .map(|name| Trace::attach(demo.pid(name), temp.path().join(name)))
        .collect();
    let Some(traces) = traces else { return demo.stop() };
    let mut redis = demo.redis("east", 0);
    redis.call(&["SET", "warm", "up"]);
    for n in 0..5 {
        let begun = now();
        assert_eq!(redis.call(&["SET", "lone", &n.to_string()]), "OK");
        let replied = now();
        eventually("two nodes have synced before the reply", || {
            // strace writes its lines soon after; what counts is the time in them.
            let within = |end: &f64| (begun..=replied).contains(end);
            let synced = traces.iter().filter(|trace| trace.ends().iter().any(within)).count();
            if synced >= 2 { Ok(()) } else { Err(format!("only {synced} did, write {n}")) }
        });
    }
    drop(traces);
    demo.stop();
}

#[test]
fn the_kernels_refusal_to_trace_is_reported() {
    // Nobody may trace a zombie, and the error is the same as Yama's.
    let mut zombie = Command::new("true").spawn().unwrap();
    let (pid, temp) = (zombie.id().into(), tempfile::tempdir().unwrap());
    eventually("it has exited", || ensure(!runs(pid), pid));
    let refusal = Trace::try_attach(pid, temp.path().join("trace"), &[]).err();
    assert!(refusal.as_ref().is_some_and(|it| it.contains("ptrace")), "{refusal:?}");
    zombie.wait().unwrap();
}

#[test]
fn lines_of_strace_are_understood() {
    let end_of_sync = |line| end_of_sync(line, |fd| fd == "8");
    assert_eq!(end_of_sync("12 100.5 fdatasync(7) = 0 <0.25>"), Some(100.75));
    assert_eq!(
        end_of_sync(r#"12 100.5 pwrite64(8, "= "..., 4096, 0) = 4096 <0.25>"#),
        Some(100.75)
    );
    assert_eq!(end_of_sync(r#"12 100.5 pwrite64(7, "= "..., 4096, 0) = 4096 <0.25>"#), None);
    assert_eq!(end_of_sync("12 100.5 fdatasync(7 <unfinished ...>"), None);
    assert_eq!(end_of_sync("12 100.5 fdatasync(7) = -1 EIO (x) <0.25>"), None);
}
