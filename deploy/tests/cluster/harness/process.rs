//! Child processes and signals.

use super::{binary, eventually};
use super::{crashes, machine};
use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};

/// Last lines of each log that a failed test shows, and characters of each.
const SHOWN_LINES: usize = 12;
const SHOWN_WIDTH: usize = 240;

/// Sends a signal, and waits for `-STOP` to take effect. The exit after `-TERM` or `-KILL` counts
/// as planned.
pub fn signal(name: &str, pid: u64) {
    if matches!(name, "-TERM" | "-KILL") {
        crashes::plan_exit(pid);
    }
    let status = Command::new("kill").args([name, &pid.to_string()]).status().expect("kill runs");
    assert!(status.success(), "kill {name} {pid}: {status}");
    if name == "-STOP" {
        // Until one thread has handled the signal, the others go on.
        eventually("every thread has stopped", || {
            let threads = std::fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten();
            let stats = threads.flatten().flat_map(|it| std::fs::read(it.path().join("stat")));
            let mut stats = stats.map(|stat| String::from_utf8_lossy(&stat).into_owned());
            let runs = |stat: &String| {
                stat.rsplit_once(") ").is_some_and(|(_, rest)| !rest.starts_with(['T', 'Z', 'X']))
            };
            stats.find(runs).map_or(Ok(()), Err)
        });
    }
}

/// Whether the process with this pid runs.
pub fn runs(pid: u64) -> bool {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    // A zombie has exited, but has not been reaped yet.
    stat.rsplit_once(')').is_some_and(|(_, rest)| !rest.trim_start().starts_with('Z'))
}

/// The first number in the line of a file under `/proc/PID` that starts with `name`.
pub fn proc_number(pid: u64, file: &str, name: &str) -> usize {
    let text = std::fs::read_to_string(format!("/proc/{pid}/{file}")).expect("the process runs");
    let rest = text.lines().find_map(|line| line.strip_prefix(name)).expect(name);
    rest.split_whitespace().next().and_then(|number| number.parse().ok()).expect("a number")
}

/// The CPU seconds of a process and of the children that it has reaped. Linux counts hundredths.
fn cpu_seconds(pid: u64) -> Option<f64> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    let times = stat.rsplit_once(") ")?.1.split(' ').skip(11).take(4);
    times.map(|ticks| Some(ticks.parse::<f64>().ok()? / 100.0)).sum()
}

/// The most memory that a process has had resident. Linux only estimates it, so it can fall a little.
pub fn peak_mib(pid: u64) -> usize {
    proc_number(pid, "status", "VmHWM:") >> 10
}

/// A child process that does not outlive the test.
pub struct Process {
    command: Command,
    child: Child,
    /// Where its output goes.
    pub log: PathBuf,
    /// The log, which stays readable if the test removes its directory first.
    log_file: std::fs::File,
    /// True for a server, until the test has seen its exit or killed it.
    must_run: bool,
    /// The child's CPU seconds that are counted, until it is reaped.
    counted: Option<f64>,
}

impl Process {
    /// Starts `flotilla` with its output in a file.
    pub fn start(args: &[&str], log: &Path) -> Process {
        Process::start_program(Path::new(binary()), args, log)
    }

    /// The same with another binary.
    pub fn start_program(program: &Path, args: &[&str], log: &Path) -> Process {
        Process::spawn(Command::new(program), args, log)
    }

    /// Starts `flotilla` through a command that replaces itself with its further arguments.
    pub fn start_under(wrapper: &[&str], args: &[&str], log: &Path) -> Process {
        let words = [wrapper, &[binary()]].concat();
        let mut command = Command::new(words[0]);
        command.args(&words[1..]);
        Process::spawn(command, args, log)
    }

    fn spawn(mut command: Command, args: &[&str], log: &Path) -> Process {
        let open = || std::fs::File::options().create(true).append(true).open(log);
        let child = command
            .args(args)
            .stdin(Stdio::null())
            .stdout(open().expect("log opens"))
            .stderr(open().expect("log opens"))
            .spawn()
            .unwrap_or_else(|error| panic!("cannot start {command:?}: {error}"));
        let must_run = matches!(args, ["node" | "pd" | "syncer" | "witness" | "demo", ..]);
        let log_file = std::fs::File::open(log).expect("log opens");
        Process { command, child, log: log.to_owned(), log_file, must_run, counted: Some(0.0) }
    }

    /// Kills a server if it still runs, and starts the same command again with the same log.
    pub fn restart(&mut self) {
        self.kill();
        self.child = self.command.spawn().expect("the server starts again");
        (self.must_run, self.counted) = (true, Some(0.0));
    }

    /// The process id.
    pub fn pid(&self) -> u64 {
        u64::from(self.child.id())
    }

    /// Its output so far.
    pub fn output(&self) -> String {
        let mut text = String::new();
        let file = std::fs::File::open(&self.log);
        let _ = file.and_then(|mut file| file.read_to_string(&mut text));
        text
    }

    /// Its exit status, if it has exited.
    pub fn ended(&mut self) -> Option<ExitStatus> {
        if let Some(before) = self.counted {
            let now = cpu_seconds(self.pid()).unwrap_or(before);
            machine::count_cpu(now - before);
            self.counted = Some(now);
        }
        let status = self.child.try_wait().expect("a child can be waited for");
        self.counted = self.counted.filter(|_| status.is_none());
        self.must_run &= status.is_none();
        if let Some(status) = status.filter(|_| !std::thread::panicking()) {
            assert!(!crashes::is_crash(&status.to_string()), "{status}: {}", self.output());
        }
        status
    }

    /// Sends SIGTERM, and waits for the exit status.
    pub fn terminate(&mut self) -> ExitStatus {
        signal("-TERM", self.pid());
        self.wait()
    }

    /// Waits for the exit status.
    pub fn wait(&mut self) -> ExitStatus {
        eventually("the process exits", || self.ended().ok_or_else(|| self.output()))
    }

    /// Sends SIGKILL, and waits for the exit.
    pub fn kill(&mut self) {
        let must_run = !crashes::take_planned_exit(self.pid()) && self.must_run;
        let unplanned = self.ended().filter(|_| must_run && !std::thread::panicking());
        let _ = self.child.kill();
        let _ = self.child.wait();
        (self.must_run, self.counted) = (false, None);
        assert_eq!(unplanned, None, "a server has exited: {}", self.output());
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
        if std::thread::panicking() {
            return show_end_of(&self.log);
        }
        let mut output = Vec::new();
        self.log_file.read_to_end(&mut output).expect("the log is readable");
        assert_eq!(crashes::panic_in(&output), None, "{}", self.log.display());
    }
}

pub(super) fn show_end_of(log: &Path) {
    let text = std::fs::read(log).unwrap_or_default();
    let text = String::from_utf8_lossy(&text);
    let lines: Vec<&str> = text.lines().rev().take(SHOWN_LINES).collect();
    eprintln!("--- {}", log.file_name().unwrap_or_default().to_string_lossy());
    for line in lines.iter().rev() {
        eprintln!("{}", line.chars().take(SHOWN_WIDTH).collect::<String>());
    }
}
