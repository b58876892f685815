//! The RESP2 reply decoder. It does no I/O, so blocking and asynchronous readers share it.

use bytes::Bytes;
use flotilla_base::integer::parse_integer;
use flotilla_protocol::resp::Reply;
use std::io;

/// The limits of one reply. A reply that exceeds one fails before its memory is allocated.
#[derive(Debug, Clone, Copy)]
pub struct ReplyLimits {
    /// The longest line, including its line break.
    pub line_bytes: usize,
    /// The longest bulk string.
    pub bulk_bytes: usize,
    /// How deeply arrays may nest; 0 allows none.
    pub depth: usize,
    /// The memory of the whole decoded reply.
    pub total_bytes: usize,
}

impl ReplyLimits {
    /// Allows a single line or bulk string, and no array.
    pub const fn scalar(line_bytes: usize, bulk_bytes: usize) -> ReplyLimits {
        let total_bytes = size_of::<Reply>() + line_bytes + bulk_bytes;
        ReplyLimits { line_bytes, bulk_bytes, depth: 0, total_bytes }
    }
}

/// What the reader must do next.
pub(super) enum Step {
    /// Pass the next line to [`Decoder::line`].
    Line,
    /// Pass this many bytes to [`Decoder::body`]: a bulk string and its line break.
    Body(usize),
    Done(Reply),
}

/// Decodes one reply.
pub(super) struct Decoder {
    limits: ReplyLimits,
    bytes_left: usize,
    /// The unfinished arrays, outermost first, each with its announced length.
    open: Vec<(Vec<Reply>, usize)>,
}

impl Decoder {
    pub(super) fn new(limits: ReplyLimits) -> Decoder {
        Decoder { limits, bytes_left: limits.total_bytes, open: Vec::new() }
    }

    /// Takes a line as it was read: up to a line feed, the line limit or the end of the input.
    pub(super) fn line(&mut self, read: &[u8]) -> io::Result<Step> {
        check_line_end(read, self.limits)?;
        self.header(without_crlf(read)?)
    }

    /// Takes a line without its line break.
    pub(super) fn header(&mut self, line: &[u8]) -> io::Result<Step> {
        let (kind, rest) = line.split_first().ok_or_else(|| invalid("an empty line"))?;
        let number = || parse_integer(rest).ok_or_else(|| invalid("a bad number"));
        self.spend(size_of::<Reply>() + rest.len())?;
        let value = match kind {
            b'+' => Reply::Simple(Bytes::copy_from_slice(rest)),
            b'-' => Reply::Error(Bytes::copy_from_slice(rest)),
            b':' => Reply::Int(number()?),
            b'$' => match usize::try_from(number()?) {
                Err(_) => Reply::Null,
                Ok(len) if len > self.limits.bulk_bytes => return Err(too_large()),
                Ok(len) => return self.spend(len).map(|()| Step::Body(len + 2)),
            },
            b'*' => match usize::try_from(number()?) {
                Err(_) => Reply::NullArray,
                Ok(_) if self.open.len() >= self.limits.depth => {
                    return Err(invalid("deep nesting"));
                }
                Ok(0) => Reply::Array(Vec::new()),
                Ok(count) => {
                    self.open.push((Vec::new(), count));
                    return Ok(Step::Line);
                }
            },
            _ => return Err(invalid("an unknown type")),
        };
        Ok(self.add(value))
    }

    /// Takes the bytes that were read for `Step::Body(wanted)`.
    pub(super) fn body(&mut self, mut read: Vec<u8>, wanted: usize) -> io::Result<Step> {
        if read.len() < wanted {
            return Err(closed());
        }
        read.truncate(without_crlf(&read)?.len());
        Ok(self.add(Reply::Bulk(read.into())))
    }

    /// Adds a value to the innermost array, and closes every array that this completes.
    fn add(&mut self, mut value: Reply) -> Step {
        while let Some((mut items, count)) = self.open.pop() {
            items.push(value);
            if items.len() < count {
                self.open.push((items, count));
                return Step::Line;
            }
            value = Reply::Array(items);
        }
        Step::Done(value)
    }

    fn spend(&mut self, bytes: usize) -> io::Result<()> {
        self.bytes_left = self.bytes_left.checked_sub(bytes).ok_or_else(too_large)?;
        Ok(())
    }
}

/// Fails if reading a line stopped at the limit or at the end of the input.
pub(super) fn check_line_end(read: &[u8], limits: ReplyLimits) -> io::Result<()> {
    match read.last() {
        Some(b'\n') => Ok(()),
        _ if read.len() >= limits.line_bytes => Err(invalid("a line is too long")),
        _ => Err(closed()),
    }
}

pub(super) fn without_crlf(read: &[u8]) -> io::Result<&[u8]> {
    read.strip_suffix(b"\r\n").ok_or_else(|| invalid("a bad line break"))
}

pub(super) fn closed() -> io::Error {
    io::Error::new(io::ErrorKind::UnexpectedEof, "the connection was closed")
}

fn too_large() -> io::Error {
    invalid("it is too large")
}

fn invalid(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("the reply is not valid RESP2: {what}"))
}
