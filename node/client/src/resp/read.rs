//! Feeds the decoder from a blocking or an asynchronous stream.

use super::decode::{Decoder, ReplyLimits, Step, check_line_end, closed, without_crlf};
use flotilla_base::integer::parse_integer;
use flotilla_protocol::resp::Reply;
use std::io::{self, BufRead, Read, Write};
use tokio::io::{AsyncBufRead, AsyncBufReadExt, AsyncReadExt};

/// The most memory that is reserved for a bulk string before its bytes arrive.
const RESERVED_BYTES_MAX: usize = 64 << 10;

/// Reads one reply, and nothing after it.
pub fn read_reply(input: &mut impl BufRead, limits: ReplyLimits) -> io::Result<Reply> {
    read_from(Step::Line, Decoder::new(limits), input, limits)
}

/// Reads the rest of a reply whose first line came from [`read_line`].
pub fn finish_reply(
    input: &mut impl BufRead,
    line: &[u8],
    limits: ReplyLimits,
) -> io::Result<Reply> {
    let mut decoder = Decoder::new(limits);
    read_from(decoder.header(line)?, decoder, input, limits)
}

fn read_from(
    mut step: Step,
    mut decoder: Decoder,
    input: &mut impl BufRead,
    limits: ReplyLimits,
) -> io::Result<Reply> {
    loop {
        let mut read = Vec::new();
        step = match step {
            Step::Line => {
                input.take(limits.line_bytes as u64).read_until(b'\n', &mut read)?;
                decoder.line(&read)?
            }
            Step::Body(len) => {
                read.reserve_exact(len.min(RESERVED_BYTES_MAX));
                input.take(len as u64).read_to_end(&mut read)?;
                decoder.body(read, len)?
            }
            Step::Done(reply) => return Ok(reply),
        };
    }
}

/// Like [`read_reply`]. Cancelling it leaves the connection in the middle of a reply.
pub async fn read_reply_async(
    input: &mut (impl AsyncBufRead + Unpin),
    limits: ReplyLimits,
) -> io::Result<Reply> {
    let (mut step, mut decoder) = (Step::Line, Decoder::new(limits));
    loop {
        let mut read = Vec::new();
        step = match step {
            Step::Line => {
                input.take(limits.line_bytes as u64).read_until(b'\n', &mut read).await?;
                decoder.line(&read)?
            }
            Step::Body(len) => {
                read.reserve_exact(len.min(RESERVED_BYTES_MAX));
                input.take(len as u64).read_to_end(&mut read).await?;
                decoder.body(read, len)?
            }
            Step::Done(reply) => return Ok(reply),
        };
    }
}

/// Reads a line, and returns it without its line break. That may be a bare line feed, which Redis
/// sends to a replica as a keepalive.
pub fn read_line(input: &mut impl BufRead, limits: ReplyLimits) -> io::Result<Vec<u8>> {
    let mut line = Vec::new();
    input.take(limits.line_bytes as u64).read_until(b'\n', &mut line)?;
    check_line_end(&line, limits)?;
    line.pop();
    line.pop_if(|last| *last == b'\r');
    Ok(line)
}

/// The length in the first line of a bulk string.
pub fn bulk_length(line: &[u8]) -> Option<u64> {
    u64::try_from(parse_integer(line.strip_prefix(b"$")?)?).ok()
}

/// Streams a bulk string of `len` bytes, whose first line has been read, to `out`.
pub fn copy_bulk(input: &mut impl Read, len: u64, out: &mut impl Write) -> io::Result<()> {
    if io::copy(&mut input.take(len), out)? < len {
        return Err(closed());
    }
    let mut end = [0; 2];
    input.read_exact(&mut end)?;
    without_crlf(&end).map(drop)
}
