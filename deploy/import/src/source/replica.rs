//! The replica's side of Redis replication: the handshake, the snapshot and the stream.
//!
//! A shutdown of the source waits for the importer: about a second, or for `shutdown-timeout` while
//! the snapshot is being copied.

use crate::client::{RETRY_PAUSE, SOURCE, history_lost};
use crate::progress::journal::Journal;
use flotilla_client::blocking::{Connection, Endpoint, Error, REPLY_TIMEOUT, Result};
use flotilla_client::resp::{self, Pipeline};
use parking_lot::Mutex;
use std::io::{self, BufRead, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

/// A snapshot of unknown length ends with a random mark of this length.
const MARK_BYTES: usize = 40;
/// How often the source hears from the importer. It is also how soon the receiver stops.
const ACK_INTERVAL: Duration = Duration::from_millis(100);

/// The source's answer to PSYNC.
pub(crate) enum Start {
    /// A snapshot follows, and then the stream after `offset`.
    Full { id: String, offset: u64 },
    /// The stream continues. After a failover of the source it has a new ID.
    Continue { id: Option<String> },
}

/// Reads a line. The source sends empty ones while it prepares a snapshot.
fn next_line(connection: &mut Connection) -> Result<Vec<u8>> {
    loop {
        let line = connection.line()?;
        if !line.is_empty() {
            return Ok(line);
        }
    }
}

/// Connects as a replica that has the stream up to `resume`, or nothing.
pub(crate) fn handshake(
    source: &Endpoint,
    resume: Option<(&str, u64)>,
    snapshot_only: bool,
) -> Result<(Connection, Start)> {
    let mut connection = Connection::open(SOURCE, source)?;
    // A server that does not know one of these refuses it, which does no harm. Valkey sends field
    // expiries only to replicas that announce version 9.
    connection.ask(&[b"REPLCONF", b"capa", b"eof", b"capa", b"psync2"])?;
    connection.ask(&[b"REPLCONF", b"version", b"9.0.0"])?;
    if snapshot_only {
        connection.ask(&[b"REPLCONF", b"rdb-only", b"1"])?;
    }
    let (id, next) = resume.map_or(("?", "-1".into()), |(id, end)| (id, (end + 1).to_string()));
    connection.send(&Pipeline::of(&[b"PSYNC", id.as_bytes(), next.as_bytes()]))?;
    let line = next_line(&mut connection)?;
    if let Some(error) = line.strip_prefix(b"-") {
        return Err(match connection.refusal("PSYNC", error) {
            Error::Failed(why) => Error::Failed(format!(
                "{why}; allow PSYNC and REPLCONF for this user, or stop the source's writers and \
                 import with --scan"
            )),
            other => other,
        });
    }
    let line = String::from_utf8_lossy(&line);
    let start = match line.split(' ').collect::<Vec<_>>()[..] {
        ["+FULLRESYNC", id, offset] => {
            offset.parse().ok().map(|offset| Start::Full { id: id.to_owned(), offset })
        }
        ["+CONTINUE"] => Some(Start::Continue { id: None }),
        ["+CONTINUE", id] => Some(Start::Continue { id: Some(id.to_owned()) }),
        _ => None,
    };
    let start = start.ok_or_else(|| connection.unexpected("PSYNC"))?;
    Ok((connection, start))
}

/// Receives the snapshot that follows [`Start::Full`]. `progress` gets the bytes so far and in all.
pub(crate) fn download(
    connection: &mut Connection,
    out: &mut impl Write,
    progress: impl Fn(u64, Option<u64>),
) -> Result<()> {
    let line = next_line(connection)?;
    let end = match (line.strip_prefix(b"$EOF:"), resp::bulk_length(&line)) {
        (Some(mark), _) if mark.len() == MARK_BYTES => End::Mark(mark),
        (None, Some(len)) => End::After(len),
        _ if line.starts_with(b"-") => return Err(connection.refusal("a snapshot", &line[1..])),
        _ => return Err(connection.unexpected("PSYNC")),
    };
    connection.io(|input| copy_snapshot(input, end, out, progress))
}

#[derive(Clone, Copy)]
enum End<'a> {
    After(u64),
    /// The source sends nothing after the mark until the first acknowledgement.
    Mark(&'a [u8]),
}

fn copy_snapshot(
    input: &mut impl BufRead,
    end: End<'_>,
    out: &mut impl Write,
    progress: impl Fn(u64, Option<u64>),
) -> io::Result<()> {
    let (total, held_back) = match end {
        End::After(len) => (Some(len), 0),
        End::Mark(mark) => (None, mark.len()),
    };
    let (mut tail, mut done) = (Vec::new(), 0);
    while total != Some(done) && !matches!(end, End::Mark(mark) if tail == mark) {
        let bytes = input.fill_buf()?;
        let len = (bytes.len() as u64).min(total.map_or(u64::MAX, |total| total - done)) as usize;
        if len == 0 {
            let why = "the connection was closed before the end of the snapshot";
            return Err(io::Error::new(io::ErrorKind::UnexpectedEof, why));
        }
        tail.extend_from_slice(&bytes[..len]);
        input.consume(len);
        let ready = tail.len().saturating_sub(held_back);
        out.write_all(&tail[..ready])?;
        tail.drain(..ready);
        done += len as u64;
        progress(done, total);
    }
    Ok(())
}

/// Keeps the journal filled from the source. One thread runs it, and another reads the journal.
pub(crate) struct Receiver {
    pub(crate) journal: Journal,
    /// The replication ID of the stream.
    pub(crate) id: Mutex<String>,
    /// The source has the same history, but its backlog no longer reaches back far enough.
    pub(crate) has_gap: AtomicBool,
    /// The source is shutting down, and waits for its replicas to acknowledge everything.
    pub(crate) source_stops: AtomicBool,
    stop: AtomicBool,
    source: Endpoint,
    timeout: Duration,
}

/// A receiver with its thread, which stops when this is dropped.
pub(crate) struct Receiving {
    pub(crate) receiver: Arc<Receiver>,
    thread: Option<JoinHandle<()>>,
}

impl Receiving {
    pub(crate) fn stop(self) -> Arc<Receiver> {
        self.receiver.clone()
    }
}

impl Drop for Receiving {
    fn drop(&mut self) {
        self.receiver.stop.store(true, Ordering::Relaxed);
        // A panic of the thread has been printed already.
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

impl Receiver {
    pub(crate) fn new(
        journal: Journal,
        id: String,
        source: Endpoint,
        timeout: Duration,
    ) -> Receiver {
        let (has_gap, source_stops, stop) = Default::default();
        Receiver { journal, id: Mutex::new(id), has_gap, source_stops, stop, source, timeout }
    }

    pub(crate) fn start(self, connection: Connection) -> Receiving {
        let receiver = Arc::new(self);
        let running = receiver.clone();
        Receiving { receiver, thread: Some(std::thread::spawn(move || running.run(connection))) }
    }

    /// The offset to acknowledge. With the true one, FAILOVER could choose the importer as the new
    /// master, and WAIT would count it as a replica.
    fn acknowledged(&self) -> u64 {
        if self.source_stops.load(Ordering::Relaxed) { self.journal.end() } else { 0 }
    }

    /// Asks the source for the stream after the journal's end.
    pub(crate) fn resume(&self) -> Result<Connection> {
        let (id, end) = (self.id.lock().clone(), self.journal.end());
        match handshake(&self.source, Some((&id, end)), false)? {
            (connection, Start::Continue { id: new }) => {
                *self.id.lock() = new.unwrap_or(id);
                Ok(connection)
            }
            (connection, Start::Full { id: new, .. }) if new != id => {
                Err(history_lost(&connection.peer))
            }
            (connection, Start::Full { .. }) => {
                self.has_gap.store(true, Ordering::Relaxed);
                Err(Error::Failed(format!(
                    "{} no longer has the writes after offset {end}: its repl-backlog-size is \
                     too small",
                    connection.peer
                )))
            }
        }
    }

    /// Runs until `stop` is set, or until it leaves a failure in the journal.
    fn run(&self, first: Connection) {
        let (mut first, mut failing_since) = (Some(first), None);
        while !self.stop.load(Ordering::Relaxed) {
            let connection = first.take().map_or_else(|| self.resume(), Ok);
            let outcome = connection.and_then(|connection| {
                failing_since = None;
                self.receive(connection)
            });
            match outcome {
                Ok(()) => {}
                Err(Error::Unavailable(_))
                    if failing_since.get_or_insert_with(Instant::now).elapsed() < self.timeout =>
                {
                    std::thread::sleep(RETRY_PAUSE);
                }
                Err(error) => return self.journal.fail(error),
            }
        }
    }

    fn receive(&self, mut connection: Connection) -> Result<()> {
        self.source_stops.store(false, Ordering::Relaxed);
        connection.set_read_timeout(ACK_INTERVAL)?;
        let (mut heard, mut acknowledged) = (Instant::now(), None::<Instant>);
        while !self.stop.load(Ordering::Relaxed) {
            if acknowledged.is_none_or(|at| at.elapsed() >= ACK_INTERVAL) {
                let offset = self.acknowledged().to_string();
                connection.send(&Pipeline::of(&[b"REPLCONF", b"ACK", offset.as_bytes()]))?;
                acknowledged = Some(Instant::now());
            }
            connection.io(|input| match input.fill_buf() {
                Ok([]) => Err(io::Error::new(io::ErrorKind::UnexpectedEof, "the stream ended")),
                Ok(bytes) => {
                    let (len, stored) = (bytes.len(), self.journal.append(bytes));
                    input.consume(len);
                    heard = Instant::now();
                    Ok(stored)
                }
                // The source pings its replicas, so a long silence is a dead connection.
                Err(error) if is_timeout(&error) && heard.elapsed() < REPLY_TIMEOUT => Ok(Ok(())),
                Err(error) => Err(error),
            })??;
        }
        Ok(())
    }
}

fn is_timeout(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_ends_at_its_length_or_mark_however_it_is_split() {
        let (snapshot, mark) = ([7u8; 100], [b'm'; MARK_BYTES]);
        let sent = [&snapshot[..], &mark].concat();
        for step in [1, 7, 40, 139, 1000] {
            for end in [End::After(100), End::Mark(&mark)] {
                let copy = |sent: &[u8]| {
                    let (mut input, mut out) = (io::BufReader::with_capacity(step, sent), vec![]);
                    copy_snapshot(&mut input, end, &mut out, |_, _| ()).map(|()| out).ok()
                };
                assert_eq!(copy(&sent).unwrap(), snapshot);
                assert_eq!(copy(&sent[..99]), None);
            }
        }
    }
}
