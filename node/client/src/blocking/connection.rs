//! Sends commands and reads replies over one socket.

use super::endpoint::{Endpoint, SilenceCheck};
use super::error::{Error, Result, shown};
use crate::resp::{self, Pipeline, ReplyLimits};
use bytes::Bytes;
use flotilla_base::config::BYTE_ORDER_MARK;
use flotilla_eval::UploadTarget;
use flotilla_protocol::resp::{COMMAND_REPLY_BYTES_MAX, Reply};
use rustls::pki_types::ServerName;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::time::{Duration, Instant};

const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// Longer than a node waits for a slow leader, so that a caller does not repeat a write that is
/// still in flight.
pub const REPLY_TIMEOUT: Duration = Duration::from_secs(90);
/// How often a [`SilenceCheck`] runs while a reply is awaited.
const SILENCE_CHECK_INTERVAL: Duration = Duration::from_secs(1);
const READ_BUFFER_BYTES: usize = 64 << 10;
/// The memory of one reply. A node refuses to send much more.
const REPLY_BYTES_MAX: usize = 2 * COMMAND_REPLY_BYTES_MAX;
/// Limits that admit any reply of a node.
pub const REPLY_LIMITS: ReplyLimits = ReplyLimits {
    line_bytes: 64 << 10,
    bulk_bytes: REPLY_BYTES_MAX,
    depth: 8,
    total_bytes: REPLY_BYTES_MAX,
};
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

/// What a server is to the tool that connects to it.
#[derive(Clone, Copy)]
pub struct Profile {
    /// What messages call it, such as "source".
    pub name: &'static str,
    /// The largest reply that is read from it.
    pub reply_limits: ReplyLimits,
    /// Appended to the message about a `-MOVED` or `-ASK` reply.
    pub redirect_advice: &'static str,
    /// The flag that gives its password, for the message about a `-NOAUTH` reply.
    pub password_flag: &'static str,
}

impl Profile {
    /// The plain port of a Flotilla node.
    pub const NODE: Profile = Profile {
        name: "node",
        reply_limits: REPLY_LIMITS,
        redirect_advice: "",
        password_flag: "--password-file",
    };
}

/// An authenticated connection. It never reconnects, and sends each command once.
pub struct Connection {
    stream: BufReader<Box<dyn Stream>>,
    socket: TcpStream,
    /// The server, as in "the source host:6379".
    pub peer: String,
    profile: Profile,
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
    /// Connects and logs in.
    pub fn open(profile: Profile, endpoint: &Endpoint) -> Result<Connection> {
        let peer = format!("the {} {endpoint}", profile.name);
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
            profile,
            selected: "0".to_owned(),
            silence_check,
            reply_timeout: REPLY_TIMEOUT,
        };
        let Some(password) = &endpoint.password else { return Ok(connection) };
        // The server decides whether a file's byte order mark is part of the password.
        let unmarked = password.strip_prefix(BYTE_ORDER_MARK.as_bytes());
        for password in unmarked.into_iter().chain([&password[..]]) {
            connection.send(&Pipeline::login(endpoint.user.as_deref(), password))?;
            match connection.reply()? {
                Reply::Error(line) if is_transient(&line) => {
                    return Err(connection.refusal("AUTH", &line));
                }
                // The reply may quote the password, so it is not shown.
                Reply::Error(_) => {}
                _ => return Ok(connection),
            }
        }
        Err(Error::Failed(format!("{} refused the user name or the password", connection.peer)))
    }

    /// Does I/O on the connection, and names the server in its error.
    pub fn io<T>(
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
    pub fn set_read_timeout(&mut self, timeout: Duration) -> Result<()> {
        self.silence_check = None;
        self.socket.set_read_timeout(Some(timeout)).map_err(|error| broken(&self.peer, &error))
    }

    /// Does `work` with this much more time for each reply.
    pub fn with_extra_time<T>(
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

    /// Sends commands without waiting for their replies.
    pub fn send(&mut self, pipeline: &Pipeline) -> Result<()> {
        let stream = self.stream.get_mut();
        let sent = stream.write_all(pipeline.bytes()).and_then(|()| stream.flush());
        sent.map_err(|error| broken(&self.peer, &error))
    }

    /// Reads the next reply, which may be an error.
    pub fn reply(&mut self) -> Result<Reply> {
        let limits = self.profile.reply_limits;
        self.io(|input| resp::read_reply(input, limits))
    }

    /// Reads a line, and returns it without its line break.
    pub fn line(&mut self) -> Result<Vec<u8>> {
        let limits = self.profile.reply_limits;
        self.io(|input| resp::read_line(input, limits))
    }

    /// Sends a pipeline and reads all its replies, errors included. When it returns them, no
    /// command is left that the server could start later.
    pub fn exchange(&mut self, pipeline: &Pipeline) -> Result<Vec<Reply>> {
        self.send(pipeline)?;
        (0..pipeline.commands()).map(|_| self.reply()).collect()
    }

    /// One command's reply, which may be an error unless that error is transient.
    pub fn ask(&mut self, args: &[&[u8]]) -> Result<Reply> {
        self.send(&Pipeline::of(args))?;
        match self.reply()? {
            Reply::Error(line) if is_transient(&line) => Err(self.refusal(&shown(args[0]), &line)),
            reply => Ok(reply),
        }
    }

    /// One command's reply, which must not be an error.
    pub fn call(&mut self, args: &[&[u8]]) -> Result<Reply> {
        let reply = self.ask(args)?;
        self.check(reply, || shown(args[0]))
    }

    /// Fails if the reply is an error.
    pub fn check(&self, reply: Reply, what: impl FnOnce() -> String) -> Result<Reply> {
        if let Reply::Error(line) = &reply { Err(self.refusal(&what(), line)) } else { Ok(reply) }
    }

    /// Classifies the error reply `line` to the request `what`.
    pub fn refusal(&self, what: &str, line: &[u8]) -> Error {
        let message = format!("{} refused {what}: {}", self.peer, shown(line));
        if line.starts_with(b"MOVED ") || line.starts_with(b"ASK ") {
            return Error::Failed(format!("{message}{}", self.profile.redirect_advice));
        }
        if line.starts_with(b"NOAUTH ") {
            let flag = self.profile.password_flag;
            return Error::Failed(format!("{message} Give its password with {flag}"));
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

    /// The database or namespace of the last [`Connection::select`].
    pub fn selected(&self) -> &str {
        &self.selected
    }

    /// Selects a database or a namespace, unless it is selected already.
    pub fn select(&mut self, database: &str) -> Result<()> {
        if self.selected != database {
            let reply = self.ask(&[b"SELECT", database.as_bytes()])?;
            // `ask` has already returned any transient error.
            self.check(reply, || format!("SELECT {}", shown(database.as_bytes())))
                .map_err(|error| Error::SelectRefused(error.to_string()))?;
            database.clone_into(&mut self.selected);
        }
        Ok(())
    }

    /// Reads the reply to PEXPIRETIME: `None` for a key without an expiry, or a missing one.
    pub fn expiry(&mut self) -> Result<Option<u64>> {
        let reply = self.reply()?;
        match self.check(reply, || "PEXPIRETIME".to_owned())? {
            Reply::Int(ms) => Ok(u64::try_from(ms).ok()),
            _ => Ok(None),
        }
    }

    /// One step of SCAN: the next cursor, unless the scan is complete, and some keys.
    pub fn scan(&mut self, cursor: &[u8]) -> Result<(Option<Bytes>, Vec<Bytes>)> {
        let reply = self.call(&[b"SCAN", cursor, b"COUNT", SCAN_COUNT])?;
        self.page(&reply)
    }

    /// Takes the reply of SCAN or one of its relatives apart.
    pub fn page(&self, reply: &Reply) -> Result<(Option<Bytes>, Vec<Bytes>)> {
        let [cursor, page] = resp::items(reply) else { return Err(self.unexpected("a scan")) };
        let cursor = Some(resp::text(cursor)).filter(|cursor| cursor != "0");
        Ok((cursor, resp::items(page).iter().map(resp::text).collect()))
    }

    /// The error for a reply of the wrong shape.
    pub fn unexpected(&self, what: &str) -> Error {
        Error::Failed(format!("{} sent an unexpected reply to {what}", self.peer))
    }
}

impl UploadTarget for Connection {
    type Error = Error;

    fn request(&mut self, command: &[Bytes]) -> Result<Reply> {
        let mut pipeline = Pipeline::default();
        pipeline.push_with(&[], command);
        self.send(&pipeline).and_then(|()| self.reply())
    }

    fn pause(&mut self, length: Duration) -> Instant {
        std::thread::sleep(length);
        Instant::now()
    }
}

/// Whether the same command may succeed after this error reply.
pub fn is_transient(line: &[u8]) -> bool {
    TRANSIENT.iter().any(|prefix| line.starts_with(prefix))
}
