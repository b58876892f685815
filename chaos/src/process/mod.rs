//! Runs named child processes and injects process faults. Shared by the demo and the scenarios.
//!
//! The `Runner` owns its processes. Each has a keeper thread that spawns it, waits for it to exit
//! and reaps it.
//!
//! Invariants:
//! * No process outlives the runner. The runner kills them when it is dropped, and the kernel does
//!   if the runner's process dies for any reason. (The parent-death signal is tied to the spawning
//!   thread, which is why the keeper lives as long as its process.)
//! * A process is never restarted automatically. Its death is reported once, unless it was
//!   requested.
//! * A signal reaches only the intended process: reaping and signalling take the same lock, so the
//!   PID cannot have been reused.
//! * Ctrl-C at a terminal does not reach the processes, which have their own process group: the
//!   runner decides when they stop.

mod os;
mod ports;

#[cfg(test)]
pub(crate) mod tests;

pub use ports::{HeldPort, PortTaken};

use flotilla_net::http_client;
use os::Signal;
use parking_lot::Mutex;
use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs::OpenOptions;
use std::io;
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::path::PathBuf;
use std::process::{Command, ExitStatus, Stdio};
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::{mpsc, watch};

/// Deaths that wait to be reported. More processes than this do not fit on one machine.
const DEATHS_MAX: usize = 1024;
/// How often a starting process is asked whether it is ready.
const HEALTH_PERIOD: Duration = Duration::from_millis(20);
/// How long a process may take to answer that.
const HEALTH_TIMEOUT: Duration = Duration::from_secs(1);
/// A killed process is gone after this, or the machine is in trouble.
const KILL_TIMEOUT: Duration = Duration::from_secs(20);

/// How to start a process.
#[derive(Debug, Clone)]
pub struct Plan {
    /// Unique name, used in messages and to address it.
    pub name: String,
    /// Path of the executable.
    pub program: PathBuf,
    /// Its arguments.
    pub args: Vec<OsString>,
    /// Environment variables besides the inherited ones.
    pub env: Vec<(OsString, OsString)>,
    /// Where its output goes; a restart appends.
    pub log: PathBuf,
    /// `host:port` whose `/health` answers with success when it is ready.
    pub health: Option<String>,
}

/// The state of a process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum State {
    /// It runs, or is stopped by SIGSTOP.
    Running {
        /// Process ID.
        pid: u32,
    },
    /// The process has exited.
    Ended {
        /// Its former process ID.
        pid: u32,
        /// Exit status.
        status: ExitStatus,
    },
}

/// An unexpected process exit.
#[derive(Debug, Clone)]
pub struct Death {
    /// Process name.
    pub name: String,
    /// Its former process ID.
    pub pid: u32,
    /// Exit status.
    pub status: ExitStatus,
    /// Its log file.
    pub log: PathBuf,
}

impl std::fmt::Display for Death {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Death { name, pid, status, log } = self;
        write!(f, "{name} (pid {pid}) died: {status}; its log is {}", log.display())
    }
}

/// Why a process could not be started or signalled.
#[derive(Debug, thiserror::Error)]
pub enum ProcessError {
    /// There is none of that name.
    #[error("unknown process `{name}`; known processes: {known}")]
    NoSuchProcess {
        /// The name asked for.
        name: String,
        /// Names of all known processes.
        known: String,
    },
    /// It must end before it can be started again.
    #[error("{name} is already running (pid {pid})")]
    Running {
        /// Process name.
        name: String,
        /// Process ID.
        pid: u32,
    },
    /// The operation needs a running process.
    #[error("{name} is not running ({status}); its log is {}", .log.display())]
    Ended {
        /// Process name.
        name: String,
        /// Exit status.
        status: ExitStatus,
        /// Its log file.
        log: PathBuf,
    },
    /// It runs, but does not answer.
    #[error("{name} is not ready after {patience:?} ({last}); its log is {}", .log.display())]
    NotReady {
        /// Process name.
        name: String,
        /// How long it was waited for.
        patience: Duration,
        /// What it answered last.
        last: String,
        /// Its log file.
        log: PathBuf,
    },
    /// A system call failed.
    #[error("{what} {name}: {cause}")]
    System {
        /// The operation that failed.
        what: &'static str,
        /// Process name.
        name: String,
        /// The OS error.
        cause: io::Error,
    },
}

/// Owns processes. Clones are handles of the same runner.
#[derive(Clone)]
pub struct Runner {
    shared: Arc<Shared>,
}

struct Shared {
    processes: Mutex<BTreeMap<String, Arc<Process>>>,
    deaths: mpsc::Sender<Death>,
}

struct Process {
    plan: Plan,
    pid: u32,
    exit: Mutex<ExitState>,
    state: watch::Sender<State>,
}

struct ExitState {
    ended: bool,
    /// Its exit was requested, and so is not reported.
    expected: bool,
}

impl Runner {
    /// An empty runner, and the channel on which it reports unexpected exits.
    pub fn new() -> (Runner, mpsc::Receiver<Death>) {
        let (deaths, reports) = mpsc::channel(DEATHS_MAX);
        let shared = Shared { processes: Mutex::default(), deaths };
        (Runner { shared: Arc::new(shared) }, reports)
    }

    /// Starts a process and returns its PID. Use `ready` to wait until it serves.
    pub fn start(&self, plan: Plan) -> Result<u32, ProcessError> {
        let mut processes = self.shared.processes.lock();
        if let Some(known) = processes.get(&plan.name)
            && let State::Running { pid } = *known.state.borrow()
        {
            return Err(ProcessError::Running { name: plan.name, pid });
        }
        let name = plan.name.clone();
        let process = spawn(plan, self.shared.deaths.clone()).map_err(|cause| {
            ProcessError::System { what: "cannot start", name: name.clone(), cause }
        })?;
        let pid = process.pid;
        processes.insert(name, process);
        Ok(pid)
    }

    /// Restarts a process that has exited for any reason.
    pub fn restart(&self, name: &str) -> Result<u32, ProcessError> {
        let plan = self.process(name)?.plan.clone();
        self.start(plan)
    }

    /// Waits until a process says that it is ready.
    pub async fn ready(&self, name: &str, patience: Duration) -> Result<(), ProcessError> {
        let process = self.process(name)?;
        let Some(address) = process.plan.health.clone() else { return Ok(()) };
        let deadline = Instant::now() + patience;
        loop {
            let last = match http_client::get(&address, "/health", HEALTH_TIMEOUT).await {
                Ok(answer) if answer.is_ok() => return Ok(()),
                Ok(answer) => format!(
                    "{} {}",
                    answer.status,
                    String::from_utf8_lossy(&answer.body[..answer.body.len().min(200)])
                ),
                Err(error) => error.to_string(),
            };
            if let State::Ended { status, .. } = *process.state.borrow() {
                let log = process.plan.log.clone();
                return Err(ProcessError::Ended { name: name.into(), status, log });
            }
            if Instant::now() > deadline {
                let log = process.plan.log.clone();
                return Err(ProcessError::NotReady { name: name.into(), patience, last, log });
            }
            tokio::time::sleep(HEALTH_PERIOD).await;
        }
    }

    /// Kills a process (SIGKILL), and waits for its exit. Unsynced writes survive in the page
    /// cache; `disk::SmallDisk::cut_power` discards those too.
    pub async fn kill(&self, name: &str) -> Result<(), ProcessError> {
        let process = self.process(name)?;
        self.tell(&process, Signal::Kill, true)?;
        ended(&process, KILL_TIMEOUT).await
    }

    /// Asks a process to end (SIGTERM) and waits for it; kills it when it does not end in time.
    pub async fn terminate(&self, name: &str, patience: Duration) -> Result<(), ProcessError> {
        let process = self.process(name)?;
        // A stopped process cannot act on the request.
        self.tell(&process, Signal::Continue, true)?;
        self.tell(&process, Signal::Terminate, true)?;
        if ended(&process, patience).await.is_ok() {
            return Ok(());
        }
        tracing::warn!(process = name, ?patience, "the process did not exit in time; killing it");
        self.tell(&process, Signal::Kill, true)?;
        ended(&process, KILL_TIMEOUT).await
    }

    /// Stops a process in its tracks (SIGSTOP).
    pub fn pause(&self, name: &str) -> Result<(), ProcessError> {
        self.tell(&*self.process(name)?, Signal::Stop, false)
    }

    /// Lets a paused process go on (SIGCONT).
    pub fn resume(&self, name: &str) -> Result<(), ProcessError> {
        self.tell(&*self.process(name)?, Signal::Continue, false)
    }

    /// The state of a process.
    pub fn state(&self, name: &str) -> Result<State, ProcessError> {
        Ok(*self.process(name)?.state.borrow())
    }

    /// The states of all processes, by name.
    pub fn states(&self) -> BTreeMap<String, State> {
        let processes = self.shared.processes.lock();
        processes.iter().map(|(name, process)| (name.clone(), *process.state.borrow())).collect()
    }

    /// How a process was started.
    pub fn plan(&self, name: &str) -> Result<Plan, ProcessError> {
        Ok(self.process(name)?.plan.clone())
    }

    /// Asks all processes to end at once, and kills those that do not in time.
    pub async fn stop_all(&self, patience: Duration) {
        let names: Vec<String> = self.shared.processes.lock().keys().cloned().collect();
        let stops = names.iter().map(|name| self.terminate(name, patience));
        for (name, result) in names.iter().zip(futures::future::join_all(stops).await) {
            match result {
                Ok(()) => {
                    // SIGTERM itself ends a process that has not installed its handler yet.
                    if let Ok(State::Ended { status, .. }) = self.state(name)
                        && !status.success()
                        && status.signal() != Some(libc::SIGTERM)
                    {
                        tracing::error!(process = name, %status, "the process did not stop cleanly");
                    }
                }
                Err(ProcessError::Ended { .. }) => {}
                Err(error) => tracing::error!(process = name, %error, "cannot stop the process"),
            }
        }
    }

    fn process(&self, name: &str) -> Result<Arc<Process>, ProcessError> {
        let processes = self.shared.processes.lock();
        processes.get(name).cloned().ok_or_else(|| ProcessError::NoSuchProcess {
            name: name.into(),
            known: processes.keys().cloned().collect::<Vec<_>>().join(", "),
        })
    }

    fn tell(&self, process: &Process, signal: Signal, ends: bool) -> Result<(), ProcessError> {
        let mut exit = process.exit.lock();
        let name = process.plan.name.clone();
        if exit.ended {
            let state = *process.state.borrow();
            let State::Ended { status, .. } = state else { unreachable!("ended, but {state:?}") };
            return Err(ProcessError::Ended { name, status, log: process.plan.log.clone() });
        }
        exit.expected |= ends;
        os::signal(process.pid, signal).map_err(|cause| ProcessError::System {
            what: "cannot signal",
            name,
            cause,
        })
    }
}

impl Drop for Shared {
    fn drop(&mut self) {
        for process in self.processes.get_mut().values() {
            process.kill();
        }
    }
}

impl Process {
    fn kill(&self) {
        let mut exit = self.exit.lock();
        exit.expected = true;
        if !exit.ended {
            // It is our child and not reaped yet, so the signal can only succeed.
            let _ = os::signal(self.pid, Signal::Kill);
        }
    }
}

async fn ended(process: &Process, patience: Duration) -> Result<(), ProcessError> {
    let mut state = process.state.subscribe();
    let end = state.wait_for(|state| matches!(state, State::Ended { .. }));
    match tokio::time::timeout(patience, end).await {
        Ok(_) => Ok(()),
        Err(_) => Err(ProcessError::System {
            what: "timed out waiting for the exit of",
            name: process.plan.name.clone(),
            cause: io::ErrorKind::TimedOut.into(),
        }),
    }
}

/// Starts the keeper, which starts the process.
fn spawn(plan: Plan, deaths: mpsc::Sender<Death>) -> io::Result<Arc<Process>> {
    let log = OpenOptions::new().create(true).append(true).open(&plan.log)?;
    let mut command = Command::new(&plan.program);
    command
        .args(&plan.args)
        .envs(plan.env.iter().map(|(key, value)| (key, value)))
        .stdin(Stdio::null())
        .stdout(log.try_clone()?)
        .stderr(log)
        .process_group(0);
    os::die_with_parent(&mut command);
    let (sender, receiver) = std::sync::mpsc::sync_channel(1);
    let keeper = move || {
        let mut child = match command.spawn() {
            Ok(child) => child,
            Err(error) => return drop(sender.send(Err(error))),
        };
        let pid = child.id();
        let process = Arc::new(Process {
            plan,
            pid,
            exit: Mutex::new(ExitState { ended: false, expected: false }),
            state: watch::Sender::new(State::Running { pid }),
        });
        // The starter waits for this message, so it cannot have gone.
        let _ = sender.send(Ok(process.clone()));
        let waited = os::wait_exited(pid);
        let mut exit = process.exit.lock();
        let status = waited.and_then(|()| child.wait());
        let status = status.expect("a child that was never collected can be waited for");
        exit.ended = true;
        process.state.send_replace(State::Ended { pid, status });
        if !exit.expected {
            let Plan { name, log, .. } = process.plan.clone();
            // The receiver may have been dropped.
            let _ = deaths.try_send(Death { name, pid, status, log });
        }
    };
    std::thread::Builder::new().name("keeper".into()).stack_size(256 << 10).spawn(keeper)?;
    receiver
        .recv()
        .unwrap_or_else(|_| Err(io::Error::other("the process's keeper thread exited early")))
}
