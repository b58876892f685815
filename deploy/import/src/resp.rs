//! The client's side of RESP2: encodes commands, and reads replies.

use bytes::Bytes;
use flotilla_base::integer::parse_integer;
use flotilla_protocol::resp::{COMMAND_REPLY_BYTES_MAX, Reply};
use std::io::{self, BufRead, Read, Write};

const LINE_BYTES_MAX: u64 = 64 << 10;
const DEPTH_MAX: usize = 8;
/// The memory of one reply. The target refuses to send much more.
const REPLY_BYTES_MAX: usize = 2 * COMMAND_REPLY_BYTES_MAX;

/// Encoded commands that are sent together.
#[derive(Debug, Default)]
pub(crate) struct Pipeline {
    pub(crate) bytes: Vec<u8>,
    pub(crate) commands: usize,
    /// Where each command starts in `bytes`.
    starts: Vec<usize>,
}

impl Pipeline {
    pub(crate) fn of(args: &[&[u8]]) -> Pipeline {
        let mut pipeline = Pipeline::default();
        pipeline.push(args);
        pipeline
    }

    pub(crate) fn push(&mut self, args: &[&[u8]]) {
        self.push_with(args, &[]);
    }

    /// Adds the command whose arguments are `first` and then `rest`.
    pub(crate) fn push_with(&mut self, first: &[&[u8]], rest: &[Bytes]) {
        self.starts.push(self.bytes.len());
        self.header('*', first.len() + rest.len());
        for arg in first.iter().copied().chain(rest.iter().map(|arg| &arg[..])) {
            self.header('$', arg.len());
            self.bytes.extend_from_slice(arg);
            self.bytes.extend_from_slice(b"\r\n");
        }
        self.commands += 1;
    }

    /// The commands from number `first` on, which must exist.
    pub(crate) fn tail(&self, first: usize) -> Pipeline {
        let offset = self.starts[first];
        let starts: Vec<usize> = self.starts[first..].iter().map(|start| start - offset).collect();
        Pipeline { bytes: self.bytes[offset..].to_vec(), commands: starts.len(), starts }
    }

    fn header(&mut self, kind: char, count: usize) {
        write!(self.bytes, "{kind}{count}\r\n").expect("a vector accepts every write");
    }
}

fn invalid(what: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("the reply is not valid RESP2: {what}"))
}

/// Reads a line, and returns it without its line break.
pub(crate) fn read_line(input: &mut impl BufRead) -> io::Result<Vec<u8>> {
    let mut line = Vec::new();
    input.take(LINE_BYTES_MAX).read_until(b'\n', &mut line)?;
    if line.pop_if(|last| *last == b'\n').is_none() {
        return Err(match line.len() as u64 {
            LINE_BYTES_MAX => invalid("a line is too long"),
            _ => io::Error::new(io::ErrorKind::UnexpectedEof, "the connection was closed"),
        });
    }
    line.pop_if(|last| *last == b'\r');
    Ok(line)
}

/// The length in the first line of a bulk string.
pub(crate) fn bulk_length(line: &[u8]) -> Option<u64> {
    u64::try_from(parse_integer(line.strip_prefix(b"$")?)?).ok()
}

/// Copies exactly `len` bytes.
pub(crate) fn copy_exact(input: &mut impl Read, len: u64, out: &mut impl Write) -> io::Result<()> {
    match io::copy(&mut input.take(len), out)? == len {
        true => Ok(()),
        false => Err(io::ErrorKind::UnexpectedEof.into()),
    }
}

pub(crate) fn read_reply(input: &mut impl BufRead) -> io::Result<Reply> {
    let line = read_line(input)?;
    finish_reply(input, &line)
}

/// Reads the rest of the reply that starts with `line`.
pub(crate) fn finish_reply(input: &mut impl BufRead, line: &[u8]) -> io::Result<Reply> {
    let mut bytes_left = REPLY_BYTES_MAX;
    read_nested(input, line, DEPTH_MAX, &mut bytes_left)
}

fn read_nested(
    input: &mut impl BufRead,
    line: &[u8],
    depth_left: usize,
    bytes_left: &mut usize,
) -> io::Result<Reply> {
    let (kind, rest) = line.split_first().ok_or_else(|| invalid("an empty line"))?;
    let number = || parse_integer(rest).ok_or_else(|| invalid("a bad number"));
    let mut spend = |bytes: usize| {
        *bytes_left = bytes_left.checked_sub(bytes).ok_or_else(|| invalid("it is too large"))?;
        Ok::<_, io::Error>(())
    };
    spend(size_of::<Reply>() + rest.len())?;
    Ok(match kind {
        b'+' => Reply::Simple(Bytes::copy_from_slice(rest)),
        b'-' => Reply::Error(Bytes::copy_from_slice(rest)),
        b':' => Reply::Int(number()?),
        b'$' => {
            let Ok(len) = usize::try_from(number()?) else { return Ok(Reply::Null) };
            spend(len)?;
            let mut bytes = Vec::with_capacity(len.min(LINE_BYTES_MAX as usize));
            copy_exact(input, len as u64, &mut bytes)?;
            input.read_exact(&mut [0; 2])?;
            Reply::Bulk(bytes.into())
        }
        b'*' => {
            let Ok(count) = usize::try_from(number()?) else { return Ok(Reply::NullArray) };
            let depth_left = depth_left.checked_sub(1).ok_or_else(|| invalid("deep nesting"))?;
            let item = |_| {
                let line = read_line(input)?;
                read_nested(input, &line, depth_left, bytes_left)
            };
            Reply::Array((0..count).map(item).collect::<io::Result<_>>()?)
        }
        _ => return Err(invalid("an unknown type")),
    })
}

/// The elements of an array; none for any other reply.
pub(crate) fn items(reply: &Reply) -> &[Reply] {
    if let Reply::Array(items) = reply { items } else { &[] }
}

/// The bytes of a string; none for any other reply.
pub(crate) fn text(reply: &Reply) -> Bytes {
    if let Reply::Bulk(bytes) | Reply::Simple(bytes) = reply { bytes.clone() } else { Bytes::new() }
}

/// The value of a field in the reply of INFO.
pub(crate) fn info_field(info: &Reply, name: &str) -> Option<String> {
    let info = text(info);
    let info = String::from_utf8_lossy(&info);
    info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':')).map(str::to_owned)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: prop::test_runner::RngSeed::Fixed(1),
            ..ProptestConfig::default()
        })]

        #[test]
        fn an_encoded_command_is_read_back_and_a_part_of_it_is_not(
            args in prop::collection::vec(any::<Vec<u8>>().prop_map(Bytes::from), 1..6),
            cut: prop::sample::Index,
        ) {
            let mut pipeline = Pipeline::default();
            pipeline.push_with(&[], &args);
            prop_assert_eq!(read_reply(&mut &pipeline.bytes[..]).unwrap(), Reply::bulks(args));
            let mut part = &pipeline.bytes[..cut.index(pipeline.bytes.len())];
            prop_assert!(read_reply(&mut part).is_err());
        }
    }

    #[test]
    fn oversized_replies_are_refused_before_memory_is_taken() {
        for reply in ["$9000000000\r\n", &"*1\r\n".repeat(DEPTH_MAX + 1), &"+".repeat(70_000)] {
            let error = read_reply(&mut reply.as_bytes()).unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::InvalidData);
        }
    }
}
