//! Incremental request parser for arrays of bulk strings and inline commands.
//!
//! The caller owns the buffer; the reader keeps its position within the first request in it.
//! Invariants:
//! * No byte is scanned twice, and the result does not depend on how the request is split into
//!   packets.
//! * Every length is checked against [`Limits`] when it is declared, before the data arrives.
//!   Nothing is preallocated from a declared length: memory use follows the bytes received.
//! * After an error the reader returns only that error, since later bytes cannot be interpreted.
//!
//! Error texts match Redis; replies add the limit that a request exceeded. Arguments are slices
//! of the read buffer; copy one that is kept for long, because it keeps the whole buffer alive.

use super::inline;
use super::reply::Reply;
use bytes::{Bytes, BytesMut};
use std::borrow::Cow;

/// Arguments of a connection that has not authenticated: HELLO with all its options needs 7.
const UNAUTHENTICATED_ARGS_MAX: usize = 10;
/// Bytes of an argument of a connection that has not authenticated.
const UNAUTHENTICATED_BULK_MAX: usize = 16 * 1024;
/// Bytes of a whole request of such a connection: thousands of them may stay unfinished.
pub const UNAUTHENTICATED_REQUEST_MAX: usize = 24 * 1024;
/// Positions in a request are kept in 32 bits, at 8 bytes per argument.
const REQUEST_BYTES_CEILING: usize = u32::MAX as usize;
/// The initial capacity for argument positions. It grows as arguments arrive.
const SPANS_RESERVED: usize = 8;

/// The size limits of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Limits {
    /// Arguments of a request, the command's name included.
    pub args: usize,
    /// Bytes of an argument.
    pub bulk_bytes: usize,
    /// Bytes of an inline command, or of a line that carries a length.
    pub line_bytes: usize,
    /// Bytes of a whole request.
    pub request_bytes: usize,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits {
            args: 1_048_576,
            bulk_bytes: 512 * 1024 * 1024,
            line_bytes: 64 * 1024,
            request_bytes: 1024 * 1024 * 1024,
        }
    }
}

/// A malformed or oversized request. The connection replies with the error, then closes.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("Protocol error: {}", String::from_utf8_lossy(.text))]
pub struct ProtocolError {
    text: Cow<'static, [u8]>,
    /// The limit that a well-formed request exceeded, in words.
    limit: Option<String>,
}

impl ProtocolError {
    fn new(text: &'static str) -> ProtocolError {
        ProtocolError { text: Cow::Borrowed(text.as_bytes()), limit: None }
    }

    fn too_large(text: &'static str, limit: String) -> ProtocolError {
        ProtocolError { limit: Some(limit), ..ProtocolError::new(text) }
    }

    /// Whether the request was only too large. Its client is probably still sending it.
    pub fn is_too_large(&self) -> bool {
        self.limit.is_some()
    }

    /// The error reply to send before closing.
    pub fn reply(&self) -> Reply {
        let limit = self.limit.as_ref().map_or(String::new(), |limit| format!(": {limit}"));
        Reply::error([b"ERR Protocol error: ", self.text.as_ref(), limit.as_bytes()].concat())
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum State {
    /// At the first byte of a request.
    Start,
    /// `left` arguments remain. `len` is the current one's length, once its header is read.
    Args { left: usize, len: Option<usize> },
}

/// Reads the requests of one connection.
#[derive(Debug)]
pub struct RequestReader {
    limits: Limits,
    authenticated: bool,
    state: State,
    /// The number of bytes of the request parsed so far.
    at: usize,
    /// The offset up to which the buffer was searched for a line break.
    scanned: usize,
    /// Start and end of each argument read so far.
    spans: Vec<(u32, u32)>,
    failed: Option<ProtocolError>,
}

impl RequestReader {
    /// A reader at the start of a connection.
    pub fn new(limits: Limits) -> RequestReader {
        assert!(limits.request_bytes <= REQUEST_BYTES_CEILING, "a request is at most 4 GiB");
        RequestReader {
            limits,
            authenticated: true,
            state: State::Start,
            at: 0,
            scanned: 0,
            spans: Vec::new(),
            failed: None,
        }
    }

    /// Selects the limits: an unauthenticated client may send only small requests.
    pub fn set_authenticated(&mut self, authenticated: bool) {
        self.authenticated = authenticated;
    }

    /// Takes the next request off the buffer's front; `None` when more bytes are needed.
    /// A request has at least one argument; empty lines and empty arrays are skipped.
    pub fn next(&mut self, buffer: &mut BytesMut) -> Result<Option<Vec<Bytes>>, ProtocolError> {
        if let Some(error) = &self.failed {
            return Err(error.clone());
        }
        self.step(buffer).inspect_err(|error| self.failed = Some(error.clone()))
    }

    /// The buffer length that parsing needs to continue, by the lengths declared so far; 0 if
    /// unknown. It is within the limits but comes from the client, so grow the buffer in proportion
    /// to the bytes actually received.
    pub fn needed(&self) -> usize {
        match self.state {
            State::Args { len: Some(len), .. } => self.at + len + 2,
            State::Start | State::Args { len: None, .. } => 0,
        }
    }

    #[cfg(test)]
    pub(super) fn spans_capacity(&self) -> usize {
        self.spans.capacity()
    }

    fn step(&mut self, buffer: &mut BytesMut) -> Result<Option<Vec<Bytes>>, ProtocolError> {
        loop {
            match self.state {
                State::Start => match buffer.first() {
                    None => return Ok(None),
                    Some(b'*') => {
                        let Some(count) = self.count(buffer)? else { return Ok(None) };
                        if count == 0 {
                            let _ = self.take(buffer);
                        } else {
                            self.spans.reserve(count.min(SPANS_RESERVED));
                            self.state = State::Args { left: count, len: None };
                        }
                    }
                    Some(_) => match self.inline(buffer)? {
                        Some(words) if words.is_empty() => {}
                        other => return Ok(other),
                    },
                },
                State::Args { left, len: None } => {
                    let Some(len) = self.bulk_len(buffer)? else { return Ok(None) };
                    self.state = State::Args { left, len: Some(len) };
                }
                State::Args { left, len: Some(len) } => {
                    // The line break after an argument is skipped unread, as Redis does.
                    if buffer.len() < self.at + len + 2 {
                        return Ok(None);
                    }
                    self.spans.push((self.at as u32, (self.at + len) as u32));
                    self.at += len + 2;
                    if left == 1 {
                        return Ok(Some(self.finish(buffer)));
                    }
                    self.state = State::Args { left: left - 1, len: None };
                }
            }
        }
    }

    /// Splits the parsed request off the buffer, and resets the reader for the next one.
    fn take(&mut self, buffer: &mut BytesMut) -> Bytes {
        let request = buffer.split_to(self.at).freeze();
        (self.at, self.scanned, self.state) = (0, 0, State::Start);
        request
    }

    fn finish(&mut self, buffer: &mut BytesMut) -> Vec<Bytes> {
        let request = self.take(buffer);
        let slice = |(from, to)| request.slice(from as usize..to as usize);
        let args = self.spans.drain(..).map(slice).collect();
        self.spans.shrink_to(SPANS_RESERVED); // do not keep a large request's capacity
        args
    }

    /// The number of arguments; 0 when the array is empty or negative.
    fn count(&mut self, buffer: &BytesMut) -> Result<Option<usize>, ProtocolError> {
        let Some(line) = self.length_line(buffer, "too big mbulk count string")? else {
            return Ok(None);
        };
        let invalid = "invalid multibulk length";
        let count = parse_length(&line[1..]).ok_or_else(|| ProtocolError::new(invalid))?;
        let count = usize::try_from(count).unwrap_or(0);
        if count > self.limits.args {
            let max = self.limits.args;
            let limit = format!("{count} arguments are above limits.arguments_max ({max})");
            return Err(ProtocolError::too_large(invalid, limit));
        }
        if !self.authenticated && count > UNAUTHENTICATED_ARGS_MAX {
            return Err(ProtocolError::new("unauthenticated multibulk length"));
        }
        Ok(Some(count))
    }

    /// The length of the next argument.
    fn bulk_len(&mut self, buffer: &BytesMut) -> Result<Option<usize>, ProtocolError> {
        let Some(line) = self.length_line(buffer, "too big bulk count string")? else {
            return Ok(None);
        };
        let first = line.first().copied().unwrap_or(b'\r');
        if first != b'$' {
            let text = [b"expected '$', got '", &[first][..], b"'"].concat();
            return Err(ProtocolError { text: Cow::Owned(text), limit: None });
        }
        let len = parse_length(&line[1..]).and_then(|len| usize::try_from(len).ok());
        let Some(len) = len else { return Err(ProtocolError::new("invalid bulk length")) };
        if len > self.limits.bulk_bytes {
            let max = self.limits.bulk_bytes;
            let limit =
                format!("an argument of {len} bytes is above limits.value_bytes_max ({max})");
            return Err(ProtocolError::too_large("invalid bulk length", limit));
        }
        let too_long =
            len > UNAUTHENTICATED_BULK_MAX || self.at + len + 2 > UNAUTHENTICATED_REQUEST_MAX;
        if !self.authenticated && too_long {
            return Err(ProtocolError::new("unauthenticated bulk length"));
        }
        if self.at + len + 2 > self.limits.request_bytes {
            let max = self.limits.request_bytes;
            let limit = format!("a request may have {max} bytes at most: split it");
            return Err(ProtocolError::too_large("too big request", limit));
        }
        Ok(Some(len))
    }

    /// Returns the line at `at` without its line break, and advances past it.
    fn length_line<'b>(
        &mut self,
        buffer: &'b BytesMut,
        too_big: &'static str,
    ) -> Result<Option<&'b [u8]>, ProtocolError> {
        let start = self.at;
        let Some(end) = self.find(b'\r', buffer, too_big)? else { return Ok(None) };
        if buffer.len() < end + 2 {
            return Ok(None); // the byte after \r is skipped, so it must have arrived
        }
        self.at = end + 2;
        self.scanned = self.at;
        Ok(Some(&buffer[start..end]))
    }

    fn find(
        &mut self,
        wanted: u8,
        buffer: &BytesMut,
        too_big: &'static str,
    ) -> Result<Option<usize>, ProtocolError> {
        let from = self.scanned.max(self.at);
        // Lines are usually a few bytes long, too short to repay the setup of a vectorised search.
        let found = buffer[from..].iter().position(|byte| *byte == wanted).map(|at| from + at);
        self.scanned = found.unwrap_or(buffer.len());
        let unauthenticated = !self.authenticated && self.scanned > UNAUTHENTICATED_REQUEST_MAX;
        if unauthenticated || self.scanned - self.at > self.limits.line_bytes {
            return Err(ProtocolError::new(too_big));
        }
        Ok(found)
    }

    fn inline(&mut self, buffer: &mut BytesMut) -> Result<Option<Vec<Bytes>>, ProtocolError> {
        let Some(end) = self.find(b'\n', buffer, "too big inline request")? else {
            return Ok(None);
        };
        self.at = end + 1;
        let request = self.take(buffer);
        let line = &request[..end];
        let line = line.strip_suffix(b"\r").unwrap_or(line);
        match inline::split(line) {
            Some(words) => Ok(Some(words)),
            None => Err(ProtocolError::new("unbalanced quotes in request")),
        }
    }
}

/// Parses a canonical integer: no plus sign, space or leading zero. Counts above `i32::MAX` are
/// invalid, as in Redis.
fn parse_length(digits: &[u8]) -> Option<i64> {
    let (negative, digits) = match digits {
        [b'-', rest @ ..] => (true, rest),
        _ => (false, digits),
    };
    let canonical = match digits {
        [b'0'] => !negative,
        [b'1'..=b'9', ..] => digits.len() <= 19,
        _ => false,
    };
    if !canonical {
        return None;
    }
    let value = digits.iter().try_fold(0i64, |value, digit| {
        let digit = digit.is_ascii_digit().then(|| i64::from(digit - b'0'))?;
        value.checked_mul(10)?.checked_add(digit)
    })?;
    let value = if negative { -value } else { value };
    (value <= i64::from(i32::MAX)).then_some(value)
}
