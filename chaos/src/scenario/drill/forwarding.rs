//! Clients on the forwarding port: a patient one for each region and namespace, and for each region
//! one that resends like redis-py and one whose connection is shared.
//!
//! Each write increments a new key, whose value thus says how often it was applied. The client then
//! reads the key in its region. Its connections stay open across moves of the home.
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
use std::time::{Duration, Instant};
use tokio::time::{sleep, timeout};

/// Longer than a node tries to send a write, and then waits for the answer and its arrival.
const REPLY_TIMEOUT: Duration = Duration::from_secs(30);
/// Longer than the 30 s for which a node sends nothing after a write has failed to arrive.
const RESUME_TIME_MAX: Duration = Duration::from_secs(45);
/// A slower read proves nothing, because its region may have been rewound meanwhile.
const READ_TIME_MAX: Duration = Duration::from_secs(1);
/// The timeout of default redis-py, and how often it then sends a command again.
const RESEND_AFTER: Duration = Duration::from_secs(5);
const RESENDS_MAX: usize = 3;
/// A node that takes longer for a `PING` is frozen or starved, and may miss its own deadlines.
const PING_TIME_MAX: Duration = Duration::from_millis(100);
const WRITE_PAUSE: Duration = Duration::from_millis(150);
const SCRIPT: &str = "return redis.call('INCR', KEYS[1])";

/// How a client behaves.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Habit {
    Patient,
    /// After its timeout, it sends the write again on a new connection.
    Resending,
    /// Its read travels between two writes, as on a connection that a whole program shares.
    Shared,
}

/// Two connections to one process. A wipe or a restore ends both.
struct Session {
    region: Name,
    namespace: Name,
    habit: Habit,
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

/// A command, a transaction or a script. Only the node's `reply_deadline_ms` limits a script, so a
/// client that resends has none.
fn increment(key: &str, number: usize, habit: Habit) -> Vec<Vec<&str>> {
    match number % 3 {
        1 => vec![vec!["MULTI"], vec!["INCR", key], vec!["EXEC"]],
        2 if habit != Habit::Resending => vec![vec!["EVAL", SCRIPT, "1", key]],
        _ => vec![vec!["INCR", key]],
    }
}

/// Returns once a node has been slow to answer.
async fn stalls(address: &str) {
    let Ok(mut client) = Client::connect(address, PING_TIME_MAX).await else { return };
    loop {
        let began = Instant::now();
        sleep(PING_TIME_MAX).await;
        if client.call(&["PING"]).await.is_err() || began.elapsed() > 2 * PING_TIME_MAX {
            return;
        }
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

    /// The region, namespace and habit of each client.
    pub(super) fn forwarding_clients(&self) -> impl Iterator<Item = (Name, Name, Habit)> {
        let first = self.plan.namespaces[0];
        let others = [Habit::Resending, Habit::Shared].into_iter().flat_map(move |habit| {
            self.plan.regions.iter().map(move |region| (*region, first, habit))
        });
        self.copies().map(|(region, namespace)| (region, namespace, Habit::Patient)).chain(others)
    }

    async fn connect_forwarding(&self, region: Name, namespace: Name) -> Result<Client> {
        let address = self.forwarding_address(region).context("no forwarding port")?;
        let mut forwarding = Client::connect(&address, REPLY_TIMEOUT).await?;
        let reply = forwarding.call(&["SELECT", namespace]).await?;
        ensure!(matches!(reply, Value::Simple(_)), "SELECT {namespace} in {region}: {reply:?}");
        Ok(forwarding)
    }

    async fn open_session(
        &self,
        (region, namespace, habit): (Name, Name, Habit),
    ) -> Result<Session> {
        let plain = self.connect(region, namespace).await?;
        let forwarding = self.connect_forwarding(region, namespace).await?;
        let mut session =
            Session { region, namespace, habit, forwarding, plain, is_standby: false, role: None };
        session.refresh_role().await?;
        Ok(session)
    }

    /// Tries to write until the future is dropped, and logs each change of the outcome.
    pub(super) async fn keep_forwarding(&self, client: (Name, Name, Habit)) {
        let (region, namespace, habit) = client;
        let (mut open, mut last) = (None, String::new());
        loop {
            self.await_quiet(false).await;
            let attempt = async {
                let mut session = match open.take() {
                    Some(session) => session,
                    None => self.open_session(client).await?,
                };
                let error = self.forward(&mut session).await?;
                open = Some(session);
                anyhow::Ok(error.unwrap_or_else(|| "accepted".into()))
            };
            let outcome = attempt.await.unwrap_or_else(|error| error.to_string());
            if outcome != last {
                self.log(format!(
                    "  forwarding port of {region} {namespace}, {habit:?}: {outcome}"
                ));
                last = outcome;
            }
            sleep(WRITE_PAUSE).await;
        }
    }

    /// Sends a write as redis-py does. It stops resending where the manual allows a repeat: its own
    /// node has stalled, or without `forwarding_wait` it is the home or waits for a takeover.
    async fn send_impatiently(
        &self,
        session: &mut Session,
        write: &[Vec<&str>],
    ) -> Result<Vec<Value>> {
        let Session { region, namespace, is_standby, .. } = *session;
        let awaits_takeovers =
            self.plan.automatic == Some(true) && !self.world.has_forwarding_options();
        let address = self.forwarding_address(region).context("no forwarding port")?;
        for _ in 0..=RESENDS_MAX {
            let mut has_stalled = false;
            let watch = async {
                stalls(&address).await;
                has_stalled = true;
                std::future::pending().await
            };
            tokio::select! {
                sent = timeout(RESEND_AFTER, session.forwarding.pipeline(write)) => {
                    if let Ok(replies) = sent {
                        return Ok(replies?);
                    }
                }
                never = watch => never,
            }
            if has_stalled || !is_standby || awaits_takeovers {
                break;
            }
            session.forwarding = self.connect_forwarding(region, namespace).await?;
        }
        bail!("no reply within {RESEND_AFTER:?}")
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

        let (mut write, mut between) = (increment(&key, number, session.habit), None);
        let replies = match session.habit {
            Habit::Patient => session.forwarding.pipeline(&write).await?,
            Habit::Resending => self.send_impatiently(session, &write).await?,
            Habit::Shared => {
                write.extend([vec!["GET", &key], vec!["DEL", "never-written"]]);
                let mut replies = session.forwarding.pipeline(&write).await?;
                let rest = replies.split_off(write.len() - 2);
                // A read that was answered later proves nothing: see `READ_TIME_MAX`.
                between = times_applied(&rest[0]).filter(|_| matches!(rest[1], Value::Int(_)));
                replies
            }
        };
        (attempt.outcome, attempt.write.at) = (Outcome::of(&replies), self.now());
        attempt.is_held = !self.world.has_forwarding_options();
        attempt.outlived_home = was_standby && self.plan.automatic == Some(true);
        record(&attempt);
        let mut read = times_applied(&session.plain.call(&["GET", key.as_str()]).await?);
        attempt.is_held |= read == Some(1);
        if !attempt.is_held && attempt.is_acknowledged() {
            read = times_applied(&session.forwarding.call(&["GET", key.as_str()]).await?);
        }
        if self.now() - attempt.write.at <= READ_TIME_MAX {
            attempt.read_back = between.filter(|times| *times != 1).or(read);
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
        let mut session = self.open_session((region, namespace, Habit::Patient)).await?;
        match self.forward(&mut session).await? {
            Some(error) => bail!(error),
            None => Ok(()),
        }
    }
}
