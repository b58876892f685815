//! Clients on the forwarding port, one for each region and namespace.
//!
//! Each write increments a new key, whose value thus says how often it was applied. The client then
//! reads the key on its region's plain port. Both connections stay open across moves of the home.
//! These writes have a history of their own, because the region that acknowledges one need not be
//! its writer. `check` has the rules.

mod check;

pub(super) use check::Attempts;

use super::check::ADVICE_WORKS;
use super::clients::TAGS;
use super::names::Name;
use super::{Drill, retry};
use crate::resp::{Client, Value};
use anyhow::{Context, Result, bail, ensure};
use check::{Attempt, Outcome};
use std::collections::BTreeSet;
use std::time::Duration;

/// Longer than a node tries to send a write, and then waits for the answer and its arrival.
const REPLY_TIMEOUT: Duration = Duration::from_secs(30);
/// Longer than the 30 s for which a node sends nothing after a write has failed to arrive.
const RESUME_TIME_MAX: Duration = Duration::from_secs(45);
/// A slower read proves nothing, because its region may have been rewound meanwhile.
const READ_TIME_MAX: Duration = Duration::from_secs(1);
const WRITE_PAUSE: Duration = Duration::from_millis(150);
const SCRIPT: &str = "return redis.call('INCR', KEYS[1])";

/// Two connections to one process. A wipe or a restore ends both.
struct Session {
    region: Name,
    namespace: Name,
    forwarding: Client,
    plain: Client,
    /// The plain port named another home when it was last asked.
    is_standby: bool,
    /// Its reply then, which changes when the home moves.
    role: Option<String>,
}

impl Session {
    async fn refresh_role(&mut self) -> Result<()> {
        let reply = self.plain.call(&["DEL", "never-written"]).await?;
        self.role = reply.text();
        self.is_standby = Outcome::of(&[reply]) == Outcome::ReadOnly;
        Ok(())
    }
}

/// A command, a transaction or a script.
fn increment(key: &str, number: usize) -> Vec<Vec<&str>> {
    match number % 3 {
        0 => vec![vec!["INCR", key]],
        1 => vec![vec!["MULTI"], vec!["INCR", key], vec!["EXEC"]],
        _ => vec![vec!["EVAL", SCRIPT, "1", key]],
    }
}

/// How often a key was incremented, from the reply to `GET`.
fn times_applied(reply: &Value) -> Option<i64> {
    match reply {
        Value::Nil => Some(0),
        Value::Bulk(_) => reply.text()?.parse().ok(),
        _ => None,
    }
}

impl Drill<'_> {
    /// An older program has no such port.
    pub(super) fn has_forwarding(&self) -> bool {
        self.plan.regions.iter().any(|region| self.forwarding_address(region).is_some())
    }

    pub(super) fn forwarding_address(&self, region: &str) -> Option<String> {
        self.members(region).iter().find_map(|it| self.world.forwarding_address(&it.name))
    }

    async fn open_session(&self, region: Name, namespace: Name) -> Result<Session> {
        let plain = self.connect(region, namespace).await?;
        let address = self.forwarding_address(region).context("no forwarding port")?;
        let mut forwarding = Client::connect(&address, REPLY_TIMEOUT).await?;
        let reply = forwarding.call(&["SELECT", namespace]).await?;
        ensure!(matches!(reply, Value::Simple(_)), "SELECT {namespace} in {region}: {reply:?}");
        let mut session =
            Session { region, namespace, forwarding, plain, is_standby: false, role: None };
        session.refresh_role().await?;
        Ok(session)
    }

    /// Tries to write until the future is dropped, and logs each change of the outcome.
    pub(super) async fn keep_forwarding(&self, region: Name, namespace: Name) {
        let (mut open, mut last) = (None, String::new());
        loop {
            self.await_quiet(false).await;
            let attempt = async {
                let mut session = match open.take() {
                    Some(session) => session,
                    None => self.open_session(region, namespace).await?,
                };
                let error = self.forward(&mut session).await?;
                open = Some(session);
                anyhow::Ok(error.unwrap_or_else(|| "accepted".into()))
            };
            let outcome = attempt.await.unwrap_or_else(|error| error.to_string());
            if outcome != last {
                self.log(format!("  forwarding port of {region} {namespace}: {outcome}"));
                last = outcome;
            }
            tokio::time::sleep(WRITE_PAUSE).await;
        }
    }

    /// Records one write, and returns its error reply, if any. Fails if the session must end.
    async fn forward(&self, session: &mut Session) -> Result<Option<String>> {
        let Session { region, namespace, is_standby: was_standby, .. } = *session;
        let number = self.attempts.borrow().0.len();
        let tag = TAGS[number % TAGS.len()];
        let key = format!("{{{tag}}}:forwarded:{number}");
        // It is recorded first, because this future may be dropped at any time.
        let mut attempt = Attempt::new(region, namespace, tag, &key, self.now());
        self.attempts.borrow_mut().0.push(attempt.clone());
        let record = |attempt: &Attempt| self.attempts.borrow_mut().0[number].clone_from(attempt);

        let replies = session.forwarding.pipeline(&increment(&key, number)).await?;
        (attempt.outcome, attempt.write.at) = (Outcome::of(&replies), self.now());
        attempt.outlived_home = was_standby && self.plan.automatic == Some(true);
        record(&attempt);
        let read = session.plain.call(&["GET", key.as_str()]).await?;
        if self.now() - attempt.write.at <= READ_TIME_MAX {
            attempt.read_back = times_applied(&read);
            record(&attempt);
        }
        let role = session.role.clone();
        session.refresh_role().await?;
        attempt.from_standby = was_standby && session.is_standby;
        attempt.outlived_home &= role != session.role;
        record(&attempt);
        match attempt.outcome {
            Outcome::Acknowledged(_) => Ok(None),
            // A namespace that was dropped must be selected again.
            Outcome::Other => bail!("{replies:?}"),
            _ => Ok(Some(replies.last().and_then(Value::text).unwrap_or_default())),
        }
    }

    /// Checks what the healthy regions hold, given the keys in cut-off files, and that a write
    /// succeeds from each region.
    pub(super) async fn check_forwarding(&self, saved: &BTreeSet<String>) -> Result<()> {
        let mut attempts = self.attempts.borrow().clone();
        for (region, namespace) in self.copies() {
            let own = attempts.0.iter_mut().filter(|it| it.write.namespace == namespace);
            let own: Vec<&mut Attempt> = own.collect();
            let reads: Vec<_> = own.iter().map(|it| ["GET", it.write.key.as_str()]).collect();
            let replies = self.send(region, namespace, &reads).await?;
            for (attempt, reply) in own.into_iter().zip(replies) {
                let times = times_applied(&reply)
                    .with_context(|| format!("{region} has {reply:?} for {attempt:?}"))?;
                attempt.finals.push(times);
                attempt.is_saved = saved.contains(&attempt.write.key);
            }
        }
        let waits = self.plan.automatic == Some(true);
        let lost = attempts.lost(&self.history.borrow(), self.plan.regions, waits);
        self.violations.borrow_mut().extend(lost);
        *self.attempts.borrow_mut() = attempts;
        for (region, namespace) in self.copies() {
            let write = async || {
                self.must_forward(region, namespace).await.map_err(|error| {
                    format!("healthy, but {region} cannot forward in `{namespace}`: {error:#}")
                })
            };
            let resumed = retry(RESUME_TIME_MAX, write).await;
            self.check(ADVICE_WORKS, resumed.map_err(anyhow::Error::msg));
        }
        Ok(())
    }

    async fn must_forward(&self, region: Name, namespace: Name) -> Result<()> {
        let mut session = self.open_session(region, namespace).await?;
        match self.forward(&mut session).await? {
            Some(error) => bail!(error),
            None => Ok(()),
        }
    }
}
