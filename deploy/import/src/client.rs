//! A blocking Redis client that reconnects and repeats idempotent work.

use crate::endpoint::{Endpoint, SilenceCheck};
use crate::error::{Error, Result, shown};
use crate::value::{DiskFile, Value};
use bytes::Bytes;
use flotilla_client::resp::{self, Pipeline, ReplyLimits};
use flotilla_protocol::resp::{COMMAND_REPLY_BYTES_MAX, Reply};
use rustls::pki_types::ServerName;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Longer than a node waits for a slow leader, so that the importer does not repeat a write that is
/// still in flight.
pub(crate) const REPLY_TIMEOUT: Duration = Duration::from_secs(90);
/// How often a [`SilenceCheck`] runs while a reply is awaited.
const SILENCE_CHECK_INTERVAL: Duration = Duration::from_secs(1);
pub(crate) const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// How often the same part of a large key is sent again after `-TRYAGAIN`.
pub(crate) const RESENDS_MAX: usize = 8;
/// One attempt to copy a large key may take longer than the whole timeout.
const ATTEMPTS_MIN: usize = 5;
/// The attempts of an impatient client. The first may only find that an idle connection was closed.
const IMPATIENT_ATTEMPTS: usize = 2;
const READ_BUFFER_BYTES: usize = 64 << 10;
/// The memory of one reply. The target refuses to send much more.
const REPLY_BYTES_MAX: usize = 2 * COMMAND_REPLY_BYTES_MAX;
pub(crate) const REPLY_LIMITS: ReplyLimits = ReplyLimits {
    line_bytes: 64 << 10,
    bulk_bytes: REPLY_BYTES_MAX,
    depth: 8,
    total_bytes: REPLY_BYTES_MAX,
};
/// A larger DUMP payload goes to a temporary file.
const PAYLOAD_IN_MEMORY_MAX: u64 = 128 << 10;
/// The keys asked for in one SCAN.
const SCAN_COUNT: &[u8] = b"1000";
/// Errors after which the same command may succeed.
const TRANSIENT: [&[u8]; 8] = [
    b"UNKNOWN ",
    b"TRYAGAIN ",
    b"LOADING ",
    b"NOREPLICAS ",
    b"BUSY ",
    b"MASTERDOWN ",
    b"NOMASTERLINK ",
    b"CLUSTERDOWN ",
];

trait Stream: Read + Write + Send {}
impl<S: Read + Write + Send> Stream for S {}

/// An authenticated connection.
pub(crate) struct Connection {
    stream: BufReader<Box<dyn Stream>>,
    socket: TcpStream,
    /// The server, as in "the source host:6379".
    pub(crate) peer: String,
    selected: String,
    silence_check: Option<SilenceCheck>,
    reply_timeout: Duration,
}

/// Waits for input up to a timeout, unless the check fails first.
struct CheckedInput<'a>(&'a mut BufReader<Box<dyn Stream>>, &'a SilenceCheck, Duration);

impl BufRead for CheckedInput<'_> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        let mut waited = Duration::ZERO;
        while let Err(error) = self.0.fill_buf() {
            waited += SILENCE_CHECK_INTERVAL;
            if error.kind() != io::ErrorKind::WouldBlock || waited >= self.2 {
                return Err(error);
            }
            (self.1)().map_err(io::Error::other)?;
        }
        Ok(self.0.buffer())
    }

    fn consume(&mut self, bytes: usize) {
        self.0.consume(bytes);
    }
}

impl Read for CheckedInput<'_> {
    fn read(&mut self, out: &mut [u8]) -> io::Result<usize> {
        let bytes = self.fill_buf()?.read(out)?;
        self.consume(bytes);
        Ok(bytes)
    }
}

/// The reply to DUMP.
pub(crate) enum Dumped {
    Missing,
    Value(Value),
    Refused(Bytes),
}

fn connect(endpoint: &Endpoint) -> io::Result<(TcpStream, Box<dyn Stream>)> {
    let mut socket = Err(io::Error::other("the name has no address"));
    for address in (endpoint.host.as_str(), endpoint.port).to_socket_addrs()? {
        socket = socket.or_else(|_| TcpStream::connect_timeout(&address, CONNECT_TIMEOUT));
    }
    let mut socket = socket?;
    socket.set_nodelay(true)?;
    socket.set_read_timeout(Some(CONNECT_TIMEOUT))?;
    socket.set_write_timeout(Some(REPLY_TIMEOUT))?;
    let handle = socket.try_clone()?;
    let stream: Box<dyn Stream> = match &endpoint.tls {
        None => Box::new(socket),
        Some(config) => {
            let name = ServerName::try_from(endpoint.host.clone()).map_err(io::Error::other)?;
            let mut tls =
                rustls::ClientConnection::new(config.clone(), name).map_err(io::Error::other)?;
            tls.complete_io(&mut socket)?;
            Box::new(rustls::StreamOwned::new(tls, socket))
        }
    };
    let is_checked = endpoint.silence_check.is_some();
    handle.set_read_timeout(Some(if is_checked {
        SILENCE_CHECK_INTERVAL
    } else {
        REPLY_TIMEOUT
    }))?;
    Ok((handle, stream))
}

fn broken(peer: &str, error: &io::Error) -> Error {
    if let Some(of_check) = error.get_ref().and_then(|inner| inner.downcast_ref::<Error>()) {
        return of_check.clone();
    }
    match error.kind() {
        // A refused certificate, another protocol or a full local disk does not get better.
        io::ErrorKind::InvalidData | io::ErrorKind::StorageFull => {
            Error::Failed(format!("{peer}: {error}"))
        }
        io::ErrorKind::WouldBlock => Error::Unavailable(format!("{peer} does not answer")),
        _ => Error::Unavailable(format!("{peer}: {error}")),
    }
}

impl Connection {
    /// Connects and logs in. `role` is "source" or "target".
    pub(crate) fn open(role: &str, endpoint: &Endpoint) -> Result<Connection> {
        let peer = format!("the {role} {endpoint}");
        let silence_check = endpoint.silence_check.clone();
        let (socket, stream) = connect(endpoint).map_err(|error| {
            let of_check = silence_check.as_ref().and_then(|check| check().err());
            of_check.unwrap_or_else(|| broken(&peer, &error))
        })?;
        let stream = BufReader::with_capacity(READ_BUFFER_BYTES, stream);
        let mut connection = Connection {
            stream,
            socket,
            peer,
            selected: "0".to_owned(),
            silence_check,
            reply_timeout: REPLY_TIMEOUT,
        };
        let Some(password) = &endpoint.password else { return Ok(connection) };
        connection.send(&Pipeline::login(endpoint.user.as_deref(), password))?;
        match connection.reply()? {
            Reply::Error(line) if is_transient(&line) => Err(connection.refusal("AUTH", &line)),
            // The reply may quote the password, so it is not shown.
            Reply::Error(_) => Err(Error::Failed(format!(
                "{} refused the user name or the password",
                connection.peer
            ))),
            _ => Ok(connection),
        }
    }

    /// Does I/O on the connection, and names the server in its error.
    pub(crate) fn io<T>(
        &mut self,
        work: impl FnOnce(&mut &mut dyn BufRead) -> io::Result<T>,
    ) -> Result<T> {
        let mut input: &mut dyn BufRead = match &self.silence_check {
            Some(check) => &mut CheckedInput(&mut self.stream, check, self.reply_timeout),
            None => &mut self.stream,
        };
        work(&mut input).map_err(|error| broken(&self.peer, &error))
    }

    /// From now on, a read fails after this much silence.
    pub(crate) fn set_read_timeout(&mut self, timeout: Duration) -> Result<()> {
        self.silence_check = None;
        self.socket.set_read_timeout(Some(timeout)).map_err(|error| broken(&self.peer, &error))
    }

    /// Does `work` with this much more time for each reply.
    pub(crate) fn with_extra_time<T>(
        &mut self,
        extra: Duration,
        work: impl FnOnce(&mut Connection) -> Result<T>,
    ) -> Result<T> {
        self.set_reply_timeout(REPLY_TIMEOUT + extra)?;
        let done = work(self)?;
        self.set_reply_timeout(REPLY_TIMEOUT).map(|()| done)
    }

    fn set_reply_timeout(&mut self, timeout: Duration) -> Result<()> {
        self.reply_timeout = timeout;
        if self.silence_check.is_some() { Ok(()) } else { self.set_read_timeout(timeout) }
    }

    pub(crate) fn send(&mut self, pipeline: &Pipeline) -> Result<()> {
        let stream = self.stream.get_mut();
        let sent = stream.write_all(pipeline.bytes()).and_then(|()| stream.flush());
        sent.map_err(|error| broken(&self.peer, &error))
    }

    pub(crate) fn reply(&mut self) -> Result<Reply> {
        self.io(|input| resp::read_reply(input, REPLY_LIMITS))
    }

    /// Reads a line, and returns it without its line break.
    pub(crate) fn line(&mut self) -> Result<Vec<u8>> {
        self.io(|input| resp::read_line(input, REPLY_LIMITS))
    }

    /// Sends a pipeline and reads all its replies, errors included. When it returns them, no
    /// command is left that the server could start later.
    pub(crate) fn exchange(&mut self, pipeline: &Pipeline) -> Result<Vec<Reply>> {
        self.send(pipeline)?;
        (0..pipeline.commands()).map(|_| self.reply()).collect()
    }

    /// One command's reply, which may be an error unless that error is transient.
    pub(crate) fn ask(&mut self, args: &[&[u8]]) -> Result<Reply> {
        self.send(&Pipeline::of(args))?;
        match self.reply()? {
            Reply::Error(line) if is_transient(&line) => Err(self.refusal(&shown(args[0]), &line)),
            reply => Ok(reply),
        }
    }

    /// One command's reply, which must not be an error.
    pub(crate) fn call(&mut self, args: &[&[u8]]) -> Result<Reply> {
        let reply = self.ask(args)?;
        self.check(reply, || shown(args[0]))
    }

    /// Fails if the reply is an error.
    pub(crate) fn check(&self, reply: Reply, what: impl FnOnce() -> String) -> Result<Reply> {
        if let Reply::Error(line) = &reply { Err(self.refusal(&what(), line)) } else { Ok(reply) }
    }

    pub(crate) fn refusal(&self, what: &str, line: &[u8]) -> Error {
        let message = format!("{} refused {what}: {}", self.peer, shown(line));
        if line.starts_with(b"MOVED ") || line.starts_with(b"ASK ") {
            return Error::Failed(format!(
                "{message}; the slot has moved during the import: when the cluster is stable, copy \
                 it again with --restart --flush (with --merge: --restart)"
            ));
        }
        if line.starts_with(b"OOM ") {
            // In full, because the remedy comes last.
            return Error::Failed(format!(
                "{} refused {what}: {}; once it has room, repeat the command to resume",
                self.peer,
                flotilla_base::text::printable(line)
            ));
        }
        if line.starts_with(b"READONLY ") {
            return Error::Moved(message);
        }
        if is_transient(line) { Error::Unavailable(message) } else { Error::Failed(message) }
    }

    fn check_history(&mut self, (id, offset): &(String, u64)) -> Result<()> {
        let info = self.call(&[b"INFO", b"replication"])?;
        let field = |name| resp::info_field(&info, name).unwrap_or_default();
        if field("master_replid") == *id
            || field("master_replid2") == *id
                && field("second_repl_offset").parse().is_ok_and(|next: u64| next > *offset)
        {
            return Ok(());
        }
        // A server learns its ID from the data that it loads, and refuses PING until then.
        self.call(&[b"PING"])?;
        Err(history_lost(&self.peer))
    }

    pub(crate) fn select(&mut self, database: &str) -> Result<()> {
        if self.selected != database {
            let reply = self.ask(&[b"SELECT", database.as_bytes()])?;
            // `ask` has already returned any transient error.
            self.check(reply, || format!("SELECT {}", shown(database.as_bytes())))
                .map_err(|error| Error::SelectRefused(error.to_string()))?;
            database.clone_into(&mut self.selected);
        }
        Ok(())
    }

    /// Reads the reply to DUMP. A large payload goes to a nameless file in `dir`.
    pub(crate) fn dumped(&mut self, dir: &Path) -> Result<Dumped> {
        let line = self.line()?;
        let value = match resp::bulk_length(&line).filter(|len| *len > PAYLOAD_IN_MEMORY_MAX) {
            Some(len) => {
                let mut file = DiskFile::temporary(dir)?;
                self.io(|input| resp::copy_bulk(input, len, &mut file.0))?;
                Value::of_payload(std::sync::Arc::new(file), len)
            }
            None => match self.io(|input| resp::finish_reply(input, &line, REPLY_LIMITS))? {
                Reply::Bulk(payload) => {
                    let len = payload.len() as u64;
                    Value::of_payload(std::sync::Arc::new(payload), len)
                }
                Reply::Error(line) if is_transient(&line) => {
                    return Err(self.refusal("DUMP", &line));
                }
                Reply::Error(line) => return Ok(Dumped::Refused(line)),
                _ => return Ok(Dumped::Missing),
            },
        };
        let invalid = |error| Error::Failed(format!("{} sent a bad payload: {error}", self.peer));
        value.map(Dumped::Value).map_err(invalid)
    }

    /// Reads the reply to PEXPIRETIME: `None` for a key without an expiry, or a missing one.
    pub(crate) fn expiry(&mut self) -> Result<Option<u64>> {
        let reply = self.reply()?;
        match self.check(reply, || "PEXPIRETIME".to_owned())? {
            Reply::Int(ms) => Ok(u64::try_from(ms).ok()),
            _ => Ok(None),
        }
    }

    /// One step of SCAN: the next cursor, unless the scan is complete, and some keys.
    pub(crate) fn scan(&mut self, cursor: &[u8]) -> Result<(Option<Bytes>, Vec<Bytes>)> {
        let reply = self.call(&[b"SCAN", cursor, b"COUNT", SCAN_COUNT])?;
        self.page(&reply)
    }

    /// Takes the reply of SCAN or one of its relatives apart.
    pub(crate) fn page(&self, reply: &Reply) -> Result<(Option<Bytes>, Vec<Bytes>)> {
        let [cursor, page] = resp::items(reply) else { return Err(self.unexpected("a scan")) };
        let cursor = Some(resp::text(cursor)).filter(|cursor| cursor != "0");
        Ok((cursor, resp::items(page).iter().map(resp::text).collect()))
    }

    pub(crate) fn unexpected(&self, what: &str) -> Error {
        Error::Failed(format!("{} sent an unexpected reply to {what}", self.peer))
    }
}

/// The source's data does not continue what the target has copied.
pub(crate) fn history_lost(peer: &str) -> Error {
    Error::Failed(format!(
        "{peer} has restarted or was replaced, and may have lost data. The target keeps its keys, \
         and may be the only copy: see the differences with --compare-only. If the source is \
         right, --restart --flush copies it over the target's keys"
    ))
}

pub(crate) fn is_transient(line: &[u8]) -> bool {
    TRANSIENT.iter().any(|prefix| line.starts_with(prefix))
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
    role: &'static str,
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
        role: &'static str,
        endpoints: Vec<Endpoint>,
        timeout: Duration,
        name: &str,
    ) -> Client {
        let name = name.to_owned();
        let (history, namespace, connection) = (None, None, None);
        Client {
            role,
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
                let mut connection = Connection::open(self.role, endpoint)?;
                (self.guard)(&mut connection)?;
                // The name is optional, so a user who may not set it can still import.
                connection.ask(&[b"CLIENT", b"SETNAME", self.name.as_bytes()])?;
                self.history.as_ref().map_or(Ok(()), |id| connection.check_history(id))?;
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
        let selected = self.connection.as_ref().map_or("0", |open| &open.selected).to_owned();
        self.retry(&selected, |connection| connection.check_history(&history))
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
