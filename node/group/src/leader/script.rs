//! How a group's leader runs scripts and functions.
//!
//! A script is evaluated into a draft, like a transaction, so it is one entry in the log. Its own
//! error keeps the writes before it, as in Redis. A broken limit drops the draft, and with it the
//! whole transaction that the script may be part of.
//!
//! Each leader has one Lua state, which is made on first use. Heartbeats, lease claims and health
//! reports read Raft's status and the applied state, so they do not wait for a long script.

mod functions;
mod host;
pub(crate) mod libraries;
pub mod versions;

use crate::leader::transaction::{Draft, Drafted};
use crate::leader::{Leader, LeaderClock};
use crate::messages::script::{ScriptCall, wrap_script_error};
use crate::proposer::JobId;
use flotilla_base::threads::cpu_time;
use flotilla_eval::admission::admit;
use flotilla_model::view::{Rows, View};
use flotilla_protocol::acl::Rights;
use flotilla_protocol::command::{Command, Flags, Id};
use flotilla_protocol::resp::Reply;
use flotilla_script::{Digest, Invocation, Sandbox, ScriptFlags, Stop};
use flotilla_topology::api::Cause;
use host::Commands;
use std::io;
use std::time::{Duration, Instant};

/// How long a leader keeps an unused Lua state. A node may lead thousands of groups.
const SANDBOX_IDLE_MAX: Duration = Duration::from_secs(60);

/// How a command of the scripting family ended.
pub(super) enum Ended {
    /// With this reply. Its writes count, even if the reply is an error.
    Replied(Reply),
    /// The same, with an error of the script's own that its sender must not take for a refusal.
    Failed(Reply),
    /// At a limit, with this error. The draft must be dropped.
    Stopped(Reply),
    /// Before it began: the script is not compiled, and its body was left out.
    NeedsBody,
}

/// Compiled code that is ready to run.
struct Program {
    /// The script, or the function's library.
    digest: Digest,
    /// `None` for a script without a shebang.
    flags: Option<ScriptFlags>,
    function: Option<String>,
}

impl Leader {
    /// Evaluates a scripting command of a job into the open entry, and returns the size of its
    /// reply. `None` if it was not applied, because it is postponed or lacks the script's body.
    pub(super) fn script_command(
        &mut self,
        rows: &dyn Rows,
        clock: LeaderClock,
        (job, index): (JobId, usize),
        command: &Command,
    ) -> io::Result<Option<usize>> {
        let Some(drafted) = self.run_script(rows, clock, (job, index), command)? else {
            return Ok(None);
        };
        let bytes = drafted.as_ref().ok().map(Reply::size);
        self.record_drafted((job, index), drafted);
        Ok(bytes)
    }

    /// As [`Leader::script_command`], but leaves recording the reply to the caller. `None` if it
    /// lacks the script's body.
    pub(super) fn run_script(
        &mut self,
        rows: &dyn Rows,
        clock: LeaderClock,
        (job, index): (JobId, usize),
        command: &Command,
    ) -> io::Result<Option<Drafted>> {
        let mut draft = self.begin_draft();
        let reply = match self.script(rows, clock, command, &mut draft)? {
            Ended::Replied(reply) => self.adopt(rows, &mut draft).err().unwrap_or(reply),
            Ended::Failed(error) => {
                self.adopt(rows, &mut draft).err().unwrap_or_else(|| wrap_script_error(error))
            }
            Ended::Stopped(error) => draft.discard(error),
            Ended::NeedsBody => return Ok(None),
        };
        Ok(Some(self.add_draft((job, index), draft, reply)))
    }

    /// Evaluates a scripting command into a draft.
    pub(super) fn script(
        &mut self,
        rows: &dyn Rows,
        clock: LeaderClock,
        command: &Command,
        draft: &mut Draft,
    ) -> io::Result<Ended> {
        // PD copies libraries into a namespace that is loading. Routers refuse those of clients.
        let mut policy = self.policy;
        policy.loading &= command.spec.id != Id::Function;
        let started = admit(&policy, command).and_then(|()| match self.sandbox.take() {
            Some((sandbox, _)) => Ok(sandbox),
            None => Sandbox::new(self.scripts.clone()).map(Box::new),
        });
        let mut sandbox = match started {
            Ok(sandbox) => sandbox,
            Err(reply) => return Ok(Ended::Replied(reply)),
        };
        let began = self.run.now();
        let ended = match command.spec.id {
            Id::Function => self.function(rows, clock, command, draft, &mut sandbox)?,
            _ => self.call(rows, clock, command, draft, &mut sandbox)?,
        };
        let now = self.run.now();
        self.large.add_script_time(now - began);
        self.waits.record(Cause::Script, began, now);
        match ended {
            // Dropping the sandbox frees whatever the script had allocated.
            Ended::Stopped(_) if !draft.is_postponed() => {
                metrics::counter!("flotilla_scripts_stopped_total").increment(1)
            }
            _ => self.sandbox = sandbox.may_be_kept().then_some((sandbox, clock.now)),
        }
        Ok(ended)
    }

    /// Frees a Lua state that has not been used for [`SANDBOX_IDLE_MAX`].
    pub(super) fn drop_idle_sandbox(&mut self, now: Instant) {
        self.sandbox.take_if(|(_, used)| now > *used + SANDBOX_IDLE_MAX);
    }

    fn call(
        &mut self,
        rows: &dyn Rows,
        clock: LeaderClock,
        command: &Command,
        draft: &mut Draft,
        sandbox: &mut Sandbox,
    ) -> io::Result<Ended> {
        // Reading the CPU time is a system call, and only a transaction adds it up.
        let began = draft.is_transaction.then(cpu_time);
        let time_limit = self.scripts.time_limit.duration();
        // A short script can end before it first checks its time.
        if draft.script_time >= time_limit {
            return Ok(Ended::Stopped(Stop::Time.reply(time_limit)));
        }
        let call = match ScriptCall::of(command) {
            Ok(call) => call,
            Err(reply) => return Ok(Ended::Replied(reply)),
        };
        let program = match call.seal.digest {
            Some(digest) if !sandbox.has(&digest) && call.lacks_body(&digest) => {
                return Ok(Ended::NeedsBody);
            }
            Some(digest) => compiled_script(sandbox, digest, call.target),
            None => {
                let view = View::new(rows, &mut self.run.overlay);
                functions::compiled_function(&view, sandbox, call.target)?
            }
        };
        let allowed = program.and_then(|it| Ok((may_write(command, &call, it.flags)?, it)));
        let (may_write, program) = match allowed {
            Ok(allowed) => allowed,
            Err(reply) => return Ok(Ended::Replied(reply)),
        };
        if may_write && self.is_closed_unconfirmed(rows)? {
            return Ok(Ended::Replied(self.gate.refuse()));
        }
        draft.slot = draft.slot.or_else(|| call.keys.first().map(|key| self.policy.slot(key)));
        let invocation = Invocation {
            keys: call.keys,
            args: call.args,
            // No two calls in a group get the same timestamp.
            seed: self.run.next_stamp(clock.wall_ms).hlc.0 ^ u64::from(self.context.group.0) << 48,
            time_max: time_limit.saturating_sub(draft.script_time),
        };
        let caller = &call.seal.caller;
        let rights = (!caller.rights.is_empty()).then(|| Rights::from_wire_cached(&caller.rights));
        let Ok(rights) = rights.transpose() else {
            return Ok(Ended::Replied(Reply::error("ERR the caller's rights cannot be read")));
        };
        self.scripts.name_call(program.digest, program.function.as_deref());
        let (end, mixed) = (None, false);
        let mut host =
            Commands { leader: self, rows, clock, draft, caller, rights, may_write, end, mixed };
        let result = match &program.function {
            Some(name) => sandbox.run_function(&program.digest, name, invocation, &mut host),
            None => sandbox.run_script(&program.digest, invocation, &mut host),
        };
        host.count_mixed(command.spec.name, call.keys);
        let ended = match (host.end, result) {
            (Some(end), _) => Ended::Stopped(end?),
            (None, Ok(error @ Reply::Error(_))) if call.seal.needs_open_home => {
                Ended::Failed(error)
            }
            (None, Ok(reply)) => Ended::Replied(reply),
            (None, Err(stop)) => Ended::Stopped(stop.reply(time_limit)),
        };
        if !sandbox.waited().is_zero() {
            metrics::counter!("flotilla_scripts_waited_total").increment(1);
        }
        if let Some(began) = began {
            // With the wait, so that a transaction of many scripts cannot wait that long for each.
            draft.script_time += cpu_time().saturating_sub(began) + sandbox.waited();
        }
        Ok(ended)
    }
}

fn compiled_script(sandbox: &mut Sandbox, digest: Digest, body: &[u8]) -> Result<Program, Reply> {
    if !sandbox.has(&digest) {
        sandbox.load_script(digest, body)?;
    }
    Ok(Program { digest, flags: sandbox.flags(&digest), function: None })
}

/// Whether a call may write. The error says why its flags do not allow it at all.
fn may_write(
    command: &Command,
    call: &ScriptCall<'_>,
    flags: Option<ScriptFlags>,
) -> Result<bool, Reply> {
    let is_read_only = command.spec.flags.has(Flags::READONLY);
    let Some(flags) = flags else { return Ok(!is_read_only) };
    if flags.has(ScriptFlags::NO_CLUSTER) && call.seal.caller.is_cluster_client {
        return Err(Reply::error("ERR Can not run script on cluster, 'no-cluster' flag is set."));
    }
    let writes = !flags.has(ScriptFlags::NO_WRITES);
    if writes && is_read_only {
        let line = "ERR Can not execute a script with write flag using *_ro command.";
        return Err(Reply::error(line));
    }
    Ok(writes)
}

#[cfg(test)]
mod tests;
