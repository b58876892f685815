//! A blocking Redis client that reconnects and repeats idempotent work.

use crate::rdb::value::{DiskFile, Value};
use bytes::Bytes;
use flotilla_client::blocking::{
    Connection, Endpoint, Error, Profile, REPLY_LIMITS, Result, SilenceCheck, is_transient,
};
use flotilla_client::resp::{self, Pipeline};
use flotilla_protocol::resp::Reply;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

pub(crate) const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// How often the same part of a large key is sent again after `-TRYAGAIN`.
pub(crate) const RESENDS_MAX: usize = 8;
/// One attempt to copy a large key may take longer than the whole timeout.
const ATTEMPTS_MIN: usize = 5;
/// The attempts of an impatient client. The first may only find that an idle connection was closed.
const IMPATIENT_ATTEMPTS: usize = 2;
/// A larger DUMP payload goes to a temporary file.
const PAYLOAD_IN_MEMORY_MAX: u64 = 128 << 10;

pub(crate) const SOURCE: Profile = Profile {
    name: "source",
    reply_limits: REPLY_LIMITS,
    redirect_advice: "; the slot has moved during the import: when the cluster is stable, copy it \
                      again with --restart --flush (with --merge: --restart)",
    password_flag: "--from-password-file",
};
pub(crate) const TARGET: Profile =
    Profile { name: "target", password_flag: "--to-password-file", ..SOURCE };

/// The reply to DUMP.
pub(crate) enum Dumped {
    Missing,
    Value(Value),
    Refused(Bytes),
}

impl Dumped {
    /// Reads the reply to DUMP. A large payload goes to a nameless file in `dir`.
    pub(crate) fn read(connection: &mut Connection, dir: &Path) -> Result<Dumped> {
        let line = connection.line()?;
        let value = match resp::bulk_length(&line).filter(|len| *len > PAYLOAD_IN_MEMORY_MAX) {
            Some(len) => {
                let mut file = DiskFile::temporary(dir)?;
                connection.io(|input| resp::copy_bulk(input, len, &mut file.0))?;
                Value::of_payload(std::sync::Arc::new(file), len)
            }
            None => match connection.io(|input| resp::finish_reply(input, &line, REPLY_LIMITS))? {
                Reply::Bulk(payload) => {
                    let len = payload.len() as u64;
                    Value::of_payload(std::sync::Arc::new(payload), len)
                }
                Reply::Error(line) if is_transient(&line) => {
                    return Err(connection.refusal("DUMP", &line));
                }
                Reply::Error(line) => return Ok(Dumped::Refused(line)),
                _ => return Ok(Dumped::Missing),
            },
        };
        let invalid =
            |error| Error::Failed(format!("{} sent a bad payload: {error}", connection.peer));
        value.map(Dumped::Value).map_err(invalid)
    }
}

fn check_history(connection: &mut Connection, (id, offset): &(String, u64)) -> Result<()> {
    let info = connection.call(&[b"INFO", b"replication"])?;
    let field = |name| resp::info_field(&info, name).unwrap_or_default();
    if field("master_replid") == *id
        || field("master_replid2") == *id
            && field("second_repl_offset").parse().is_ok_and(|next: u64| next > *offset)
    {
        return Ok(());
    }
    // A server learns its ID from the data that it loads, and refuses PING until then.
    connection.call(&[b"PING"])?;
    Err(history_lost(&connection.peer))
}

/// The source's data does not continue what the target has copied.
pub(crate) fn history_lost(peer: &str) -> Error {
    Error::Failed(format!(
        "{peer} has restarted or was replaced, and may have lost data. The target keeps its keys, \
         and may be the only copy: see the differences with --compare-only. If the source is \
         right, --restart --flush copies it over the target's keys"
    ))
}

/// What [`Client::retry`] does about a server that is unavailable.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Patience {
    /// It waits up to the timeout.
    Waits,
    /// It fails at once, because the caller has other work.
    GivesUp,
    /// The same, and it has done so.
    GaveUp,
}

pub(crate) type Guard = Box<dyn Fn(&mut Connection) -> Result<()> + Send>;

/// A connection to any of some equivalent servers, which is opened when it is needed.
pub(crate) struct Client {
    profile: Profile,
    endpoints: Vec<Endpoint>,
    next: usize,
    timeout: Duration,
    /// The name that its connections have in CLIENT LIST.
    name: String,
    /// The replication ID that a server must have, or continue from this offset or a later one. A
    /// source that has restarted empty would otherwise report every key as deleted.
    pub(crate) history: Option<(String, u64)>,
    /// Checks each new connection before anything else is sent.
    pub(crate) guard: Guard,
    /// Runs before work is repeated. An error ends the wait for the server.
    pub(crate) outage_check: Option<SilenceCheck>,
    /// Selected instead of any database.
    pub(crate) namespace: Option<String>,
    pub(crate) patience: Patience,
    connection: Option<Connection>,
}

impl Client {
    pub(crate) fn new(
        profile: Profile,
        endpoints: Vec<Endpoint>,
        timeout: Duration,
        name: &str,
    ) -> Client {
        let name = name.to_owned();
        let (history, namespace, connection) = (None, None, None);
        Client {
            profile,
            endpoints,
            next: 0,
            timeout,
            name,
            history,
            guard: Box::new(|_: &mut Connection| Ok(())),
            outage_check: None,
            namespace,
            patience: Patience::Waits,
            connection,
        }
    }

    /// Starts at another endpoint, so that several clients spread over them.
    pub(crate) fn starting_at(self, next: usize) -> Client {
        Client { next, ..self }
    }

    /// Does `work` once. Any error drops the connection, which may have unread replies.
    pub(crate) fn attempt<T>(
        &mut self,
        database: &str,
        work: impl FnOnce(&mut Connection) -> Result<T>,
    ) -> Result<T> {
        let mut connection = match self.connection.take() {
            Some(connection) => connection,
            None => {
                let endpoint = &self.endpoints[self.next % self.endpoints.len()];
                self.next += 1;
                let mut connection = Connection::open(self.profile, endpoint)?;
                (self.guard)(&mut connection)?;
                // The name is optional, so a user who may not set it can still import.
                connection.ask(&[b"CLIENT", b"SETNAME", self.name.as_bytes()])?;
                self.history.as_ref().map_or(Ok(()), |id| check_history(&mut connection, id))?;
                connection
            }
        };
        connection.select(self.namespace.as_deref().unwrap_or(database))?;
        let done = work(&mut connection)?;
        self.connection = Some(connection);
        Ok(done)
    }

    /// Repeats `work` while the server is unavailable. Repeating it, also after a part of it has
    /// taken effect, must give the same result.
    pub(crate) fn retry<T>(
        &mut self,
        database: &str,
        mut work: impl FnMut(&mut Connection) -> Result<T>,
    ) -> Result<T> {
        let (mut failing_since, mut attempts) = (None, 0);
        loop {
            attempts += 1;
            match self.attempt(database, &mut work) {
                Err(error @ Error::Unavailable(_)) if self.patience != Patience::Waits => {
                    if attempts >= IMPATIENT_ATTEMPTS {
                        self.patience = Patience::GaveUp;
                        return Err(error);
                    }
                }
                Err(Error::Unavailable(_))
                    if failing_since.get_or_insert_with(Instant::now).elapsed() < self.timeout
                        || attempts < ATTEMPTS_MIN =>
                {
                    self.outage_check.as_ref().map_or(Ok(()), |check| check())?;
                    std::thread::sleep(RETRY_PAUSE);
                }
                outcome => return outcome,
            }
        }
    }

    /// Fails unless the server still has the expected history.
    pub(crate) fn check_history(&mut self) -> Result<()> {
        let Some(history) = self.history.clone() else { return Ok(()) };
        let selected = self.connection.as_ref().map_or("0", Connection::selected).to_owned();
        self.retry(&selected, |connection| check_history(connection, &history))
    }
}

/// The connections of one thread.
pub(crate) struct Worker {
    pub(crate) target: Client,
    /// One for each shard; none if the source is a file.
    pub(crate) sources: Vec<Client>,
    /// The source lacks PEXPIRETIME, so its expiries are computed from PTTL.
    pub(crate) uses_ttl: bool,
    /// Where large payloads are spooled.
    pub(crate) dir: PathBuf,
}

/// The keys whose PTTL is wanted. It is -1 without an expiry, and -2 for a missing key.
pub(crate) fn filter_by_ttl(
    server: &mut Client,
    database: &str,
    keys: Vec<Bytes>,
    wanted: impl Fn(i64) -> bool,
) -> Result<Vec<Bytes>> {
    let mut pipeline = Pipeline::default();
    keys.iter().for_each(|key| pipeline.push(&[b"PTTL", key]));
    let ttls = server.retry(database, |server| {
        let replies = server.exchange(&pipeline)?.into_iter();
        replies.map(|reply| server.check(reply, || "PTTL".to_owned())).collect::<Result<Vec<_>>>()
    })?;
    let kept =
        keys.into_iter().zip(ttls).filter(|(_, ttl)| matches!(ttl, Reply::Int(ms) if wanted(*ms)));
    Ok(kept.map(|(key, _)| key).collect())
}

/// Does the jobs on a thread for each worker, in no particular order.
pub(crate) fn parallel<J: Send, T: Send>(
    workers: &mut [Worker],
    jobs: Vec<J>,
    work: impl Fn(&mut Worker, J) -> Result<T> + Sync,
) -> Result<Vec<T>> {
    let threads = jobs.len();
    let queue = parking_lot::Mutex::new(jobs);
    let drain = |worker: &mut Worker| {
        let mut done = Vec::new();
        loop {
            let Some(job) = queue.lock().pop() else { return Ok(done) };
            done.push(work(worker, job).inspect_err(|_| queue.lock().clear())?);
        }
    };
    std::thread::scope(|scope| {
        let drain = &drain;
        let spawned = workers.iter_mut().take(threads).map(|one| scope.spawn(move || drain(one)));
        let mut all = Vec::new();
        for thread in spawned.collect::<Vec<_>>() {
            let done: Result<Vec<T>> =
                thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic));
            all.extend(done?);
        }
        Ok(all)
    })
}
