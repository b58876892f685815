//! Runs `flotilla` commands, logs them, and checks `success_is_whole`.

use super::Drill;
use super::check::{Period, SUCCESS_IS_WHOLE};
use super::names::{HOMELESS, JOBS};
use anyhow::{Context, Result, ensure};
use serde_json::Value as Json;
use std::future::pending;
use std::process::{Output, Stdio};
use std::time::Duration;
use tokio::io::AsyncReadExt;

pub(super) const REFUSED: i32 = 1;
const CANNOT_CONNECT: i32 = 3;
pub(super) const TIMED_OUT: i32 = 5;
const NO_ANSWER_YET: i32 = 6;
/// The `--timeout` of the commands that wait.
const TIMEOUT: &str = "20s";
/// A rejoin that times out with these words loses its progress, so the same timeout may never do.
const ADVISES_LONGER: &str = "again with a longer --timeout";
const LONGER_TIMEOUT: &str = "45s";
/// `recover` may take several steps, and waits for a steady status before each.
const RECOVER_TIMEOUT: &str = "30s";
pub(super) const RECOVER: &str = "recover --yes";
/// A command that runs for longer has ignored its timeout.
const RUN_TIME_MAX: Duration = Duration::from_secs(60);
const OUTPUT_BYTES_MAX: u64 = 16 << 20;
/// How long nodes may serve a namespace after PD has dropped it.
const DROP_DELAY: Duration = Duration::from_secs(2);

pub(super) fn word_after<'a>(line: &'a str, word: &str) -> Option<&'a str> {
    line.split(' ').skip_while(|it| *it != word).nth(1)
}

fn moves_homes(line: &str) -> bool {
    ["switchover", "failover", "failback"].iter().any(|name| line.starts_with(name))
}

impl Drill<'_> {
    /// Runs a command without logging it, and kills it if `interrupt` finishes first.
    pub(super) async fn execute(&self, line: &str, interrupt: impl Future) -> Result<Output> {
        let mut command = tokio::process::Command::new(self.program);
        command.args(line.split(' ')).current_dir(self.dir);
        if !line.starts_with("import") && !line.contains("--state") {
            command.args(["--state", "state.json"]);
        }
        command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = command.kill_on_drop(true).spawn().context("cannot run flotilla")?;
        let mut out = child.stdout.take().context("no pipe")?.take(OUTPUT_BYTES_MAX);
        let mut err = child.stderr.take().context("no pipe")?.take(OUTPUT_BYTES_MAX);
        let (mut stdout, mut stderr) = (Vec::new(), Vec::new());
        let exit = async {
            tokio::select! {
                status = child.wait() => return status,
                result = tokio::time::timeout(RUN_TIME_MAX, interrupt) => if result.is_err() {
                    self.violated(super::SERVES, format!("`{line}` ran for {RUN_TIME_MAX:?}"));
                }
            }
            child.kill().await?;
            child.wait().await
        };
        let (status, ..) =
            tokio::try_join!(exit, out.read_to_end(&mut stdout), err.read_to_end(&mut stderr))?;
        Ok(Output { status, stdout, stderr })
    }

    /// Runs and logs a command. A usage error or a panic is an error.
    pub(super) async fn command(&self, line: &str, interrupt: impl Future) -> Result<Output> {
        let timeout = match self.history.borrow().needs_longer_timeout {
            true => LONGER_TIMEOUT,
            false if line == RECOVER => RECOVER_TIMEOUT,
            false => TIMEOUT,
        };
        self.history.borrow_mut().moved_by_operator |= moves_homes(line) || line == RECOVER;
        let line = match line {
            _ if moves_homes(line) => format!("{line} --timeout {timeout} --json"),
            _ if line.starts_with("link rejoin") || line == RECOVER => {
                format!("{line} --timeout {timeout}")
            }
            _ => line.to_owned(),
        };
        self.log(format!("$ flotilla {line}"));
        let began = self.now();
        let output = self.execute(&line, interrupt).await?;
        let json = serde_json::from_slice::<Json>(&output.stdout);
        let stdout =
            json.map_or(String::from_utf8_lossy(&output.stdout), |it| it.to_string().into());
        let text = String::from_utf8_lossy(&output.stderr) + stdout;
        let quoted: String = text.lines().flat_map(|it| ["\n                | ", it]).collect();
        self.log(format!("{} of `{line}`{quoted}", output.status));
        self.record_namespace_change(&line, began)?;
        self.note_release(&line, &text);
        if line.contains("--timeout") {
            self.history.borrow_mut().needs_longer_timeout = text.contains(ADVISES_LONGER);
        }
        let ordinary = [0, REFUSED, CANNOT_CONNECT, TIMED_OUT, NO_ANSWER_YET];
        let is_ordinary = output.status.code().is_none_or(|code| ordinary.contains(&code));
        ensure!(is_ordinary, "`{line}` ended with {}", output.status);
        Ok(output)
    }

    /// Runs a command with nothing else going on, checks its effect, and returns its exit code.
    pub(super) async fn undisturbed(&self, line: &str) -> Result<i32> {
        let output = self.command(line, pending::<()>()).await?;
        if output.status.success() {
            let effect = self.has_effect(line, &output.stdout).await;
            self.check(SUCCESS_IS_WHOLE, effect.with_context(|| format!("after `{line}`")));
        }
        output.status.code().with_context(|| format!("`{line}` ended with {}", output.status))
    }

    async fn has_effect(&self, line: &str, stdout: &[u8]) -> Result<()> {
        if line == RECOVER {
            for (region, namespace) in self.copies() {
                self.has_preloaded(region, namespace).await?;
            }
        }
        // PD may not have noticed a kill yet, so a target with a dead process proves nothing.
        let target = word_after(line, "--to").or(word_after(line, "rejoin"));
        if let Some(target) = target.filter(|it| self.is_running(it))
            && !line.contains("--namespace")
        {
            // A rejoin creates no namespace, and names those that the target lacks.
            let output = String::from_utf8_lossy(stdout);
            let is_wiped = self.faults.borrow().lack_homeless.contains(target);
            let exists = |it: &&&str| {
                !(output.contains(&format!("no namespace `{it}`")) || is_wiped && **it == HOMELESS)
            };
            for namespace in self.plan.namespaces.iter().filter(exists) {
                self.has_preloaded(target, namespace).await?;
            }
        }
        if moves_homes(line) {
            let result: Json = serde_json::from_slice(stdout)?;
            for moved in result["namespaces"].as_array().into_iter().flatten() {
                let names = moved["to"].as_str().zip(moved["namespace"].as_str());
                let (home, namespace) = names.with_context(|| format!("cannot read {moved}"))?;
                if self.is_running(home) {
                    // A switchover that moves nothing does not wait for a standby either.
                    match line.starts_with("failover") || moved["from"] == moved["to"] {
                        true => self.is_home(home, namespace).await?,
                        false => self.accepts_writes(home, namespace).await?,
                    }
                    self.has_preloaded(home, namespace).await?;
                }
            }
        }
        Ok(())
    }

    /// A drop destroys writes, and a namespace that is created under load has yet to learn its home.
    fn record_namespace_change(&self, line: &str, from: Duration) -> Result<()> {
        let Some(region) = word_after(line, "--cluster") else { return Ok(()) };
        let (region, until) = (self.region(region)?, self.now());
        let period = Period { region, namespace: Some(JOBS), from, until };
        let mut history = self.history.borrow_mut();
        // A later drop excuses nothing more.
        let is_first = history.destroyed.iter().all(|it| it.namespace.is_none());
        if line.starts_with("namespace drop") && is_first {
            let dropped = Period { from: Duration::ZERO, until: until + DROP_DELAY, ..period };
            history.destroyed.push(dropped);
            self.note_lost_writes(dropped);
        } else if line.starts_with("namespace create") && !history.writes.is_empty() {
            history.isolated.push(period);
        }
        Ok(())
    }
}
