//! A bounds-checked reader over the remaining bytes of a payload.

use super::too_large;
use crate::commands::shared::args::Stop;
use crate::limits::WRITE_BYTES_MAX;
use bytes::{Buf, Bytes};
use std::io;
use std::ops::Range;
use std::sync::Arc;

/// Redis' error for every invalid payload.
pub(super) fn bad() -> Stop {
    Stop::error("ERR Bad data format".to_owned())
}

/// How much is read from a source at once.
const WINDOW_BYTES: usize = 256 << 10;

/// Bytes in RDB format that need not fit in memory, such as a file.
pub trait RdbSource: Send + Sync {
    /// Exactly `len` bytes from `position` on.
    fn read_at(&self, position: u64, len: usize) -> io::Result<Bytes>;
}

impl RdbSource for Bytes {
    fn read_at(&self, position: u64, len: usize) -> io::Result<Bytes> {
        let start = usize::try_from(position).unwrap_or(usize::MAX);
        let end = start.checked_add(len).filter(|end| *end <= self.len());
        Ok(self.slice(start..end.ok_or(io::ErrorKind::UnexpectedEof)?))
    }
}

/// The unread bytes. Reads return zero-copy slices of them.
pub(super) struct Input {
    window: Bytes,
    /// Where the bytes after the window are.
    rest: Option<(Arc<dyn RdbSource>, Range<u64>)>,
}

impl Input {
    pub(super) fn new(bytes: Bytes) -> Input {
        Input { window: bytes, rest: None }
    }

    pub(super) fn of_source(source: Arc<dyn RdbSource>, range: Range<u64>) -> Input {
        Input { window: Bytes::new(), rest: Some((source, range)) }
    }

    pub(super) fn left(&self) -> u64 {
        let rest = self.rest.as_ref().map_or(0, |(_, rest)| rest.end.saturating_sub(rest.start));
        self.window.len() as u64 + rest
    }

    /// Moves and enlarges the window so that it holds the next `many` bytes.
    #[cold]
    fn refill(&mut self, many: u64) -> Result<(), Stop> {
        let left = self.left();
        let Some((source, rest)) = self.rest.as_mut().filter(|_| many <= left) else {
            return Err(bad());
        };
        if many > WRITE_BYTES_MAX as u64 {
            return Err(too_large());
        }
        let (start, len) = (rest.end - left, many.max(WINDOW_BYTES as u64).min(left));
        self.window = source.read_at(start, len as usize)?;
        rest.start = start + len;
        Ok(())
    }

    pub(super) fn take(&mut self, many: u64) -> Result<Bytes, Stop> {
        if many > self.window.len() as u64 {
            self.refill(many)?;
        }
        Ok(self.window.split_to(many as usize))
    }

    pub(super) fn array<const N: usize>(&mut self) -> Result<[u8; N], Stop> {
        if N > self.window.len() {
            self.refill(N as u64)?;
        }
        let array = *self.window.first_chunk::<N>().ok_or_else(bad)?;
        self.window.advance(N);
        Ok(array)
    }

    pub(super) fn byte(&mut self) -> Result<u8, Stop> {
        Ok(self.array::<1>()?[0])
    }
}
