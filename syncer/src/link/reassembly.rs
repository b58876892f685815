//! Puts the bytes of a QUIC stream in order.
//!
//! quinn can do that itself, but closes the whole connection when one stream has more than 1024
//! gaps. A window above 2 MiB reaches that number whenever a burst overflows a queue on the path.
//! So the pieces are taken from quinn as they arrive, and wait for the missing ones here.
//!
//! Pieces stay in quinn while a stream's reader waits for its consumer. If a thousand scattered
//! packets are lost in the round trip in which it stops reading, the link still has to reconnect.

use super::LinkError;
use bytes::{Buf, Bytes};
use quinn::{RecvStream, VarInt};
use std::collections::BTreeMap;

/// The most memory that may wait behind a gap: twice what a group has in flight. Above it the
/// stream fails, and its sender opens a new one.
const EARLY_BYTES_MAX: usize = 64 << 20;
/// What a waiting piece costs besides its bytes.
const PIECE_OVERHEAD: usize = 64;

/// The receiving half of a stream.
pub(super) struct OrderedStream {
    stream: RecvStream,
    pieces: Pieces,
}

impl OrderedStream {
    pub fn new(stream: RecvStream) -> OrderedStream {
        OrderedStream { stream, pieces: Pieces::default() }
    }

    /// Fills `to`.
    pub async fn read_exact(&mut self, to: &mut [u8]) -> Result<(), LinkError> {
        let mut filled = 0;
        while filled < to.len() {
            filled += self.read(&mut to[filled..]).await?;
        }
        Ok(())
    }

    /// Puts back the bytes that were read last.
    pub fn unread(&mut self, bytes: &[u8]) {
        self.pieces.ready = [bytes, &self.pieces.ready[..]].concat().into();
    }

    /// Discards the rest of the stream, and tells its sender why.
    pub fn stop(mut self, code: VarInt) {
        let _ = self.stream.stop(code); // fails only once the stream is gone
    }

    /// Reads at least one byte into `to`, which must not be empty. The stream's end is an error.
    pub async fn read(&mut self, to: &mut [u8]) -> Result<usize, LinkError> {
        loop {
            let count = self.pieces.take(to);
            if count > 0 {
                return Ok(count);
            }
            let chunk = self.stream.read_chunk(usize::MAX, false).await.map_err(LinkError::lost)?;
            let chunk = chunk.ok_or_else(|| LinkError::lost("the stream has ended"))?;
            self.pieces.add(chunk.offset, chunk.bytes)?;
        }
    }
}

/// The received bytes that were not read yet.
#[derive(Default)]
struct Pieces {
    /// The bytes that are read next.
    ready: Bytes,
    /// The offset in the stream at which `ready` ends.
    end: u64,
    /// The other pieces, by offset.
    early: BTreeMap<u64, Bytes>,
    early_bytes: usize,
}

impl Pieces {
    fn add(&mut self, offset: u64, piece: Bytes) -> Result<(), LinkError> {
        if self.ready.is_empty() && offset <= self.end {
            self.make_ready(offset, piece);
        } else if self.early.get(&offset).is_none_or(|known| known.len() < piece.len()) {
            // A copy, because the piece would keep the buffer of several packets allocated.
            let replaced = self.early.insert(offset, Bytes::copy_from_slice(&piece));
            self.early_bytes += piece.len() + PIECE_OVERHEAD;
            self.early_bytes -= replaced.map_or(0, |known| known.len() + PIECE_OVERHEAD);
        }
        if self.early_bytes > EARLY_BYTES_MAX {
            let what = format!("more than {EARLY_BYTES_MAX} bytes wait for a lost packet");
            return Err(LinkError::Lost(what));
        }
        Ok(())
    }

    /// Continues with a piece that starts at or before `end`, less the bytes that it repeats.
    fn make_ready(&mut self, offset: u64, mut piece: Bytes) {
        piece.advance((self.end - offset).min(piece.len() as u64) as usize);
        self.end += piece.len() as u64;
        self.ready = piece;
    }

    /// Moves the next bytes into `to` and returns their number, which is 0 at a gap.
    fn take(&mut self, to: &mut [u8]) -> usize {
        while self.ready.is_empty()
            && let Some(first) = self.early.first_entry().filter(|first| *first.key() <= self.end)
        {
            let (offset, piece) = first.remove_entry();
            self.early_bytes -= piece.len() + PIECE_OVERHEAD;
            self.make_ready(offset, piece);
        }
        let count = to.len().min(self.ready.len());
        self.ready.copy_to_slice(&mut to[..count]);
        count
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand::rngs::StdRng;
    use rand::seq::SliceRandom;
    use rand::{RngExt, SeedableRng};

    #[test]
    fn shuffled_and_overlapping_pieces_give_the_stream() {
        for seed in 0..200 {
            let mut rng = StdRng::seed_from_u64(seed);
            let stream: Bytes = (0..5000).map(|_| rng.random::<u8>()).collect();
            let (mut ranges, mut end) = (Vec::new(), 0usize);
            while end < stream.len() {
                let start =
                    end.saturating_sub(rng.random_range(0..2) * rng.random_range(0..90usize));
                end = stream.len().min(end + rng.random_range(1..60usize));
                ranges.push(start..end);
            }
            ranges.shuffle(&mut rng);
            let (mut pieces, mut read, mut buffer) = (Pieces::default(), Vec::new(), [0; 25]);
            for range in ranges {
                pieces.add(range.start as u64, stream.slice(range)).unwrap();
                while let count @ 1.. = pieces.take(&mut buffer) {
                    read.extend_from_slice(&buffer[..count]);
                }
            }
            assert_eq!((&read[..], pieces.early_bytes), (&stream[..], 0), "seed {seed}");
        }
    }

    #[test]
    fn the_bytes_behind_a_gap_are_limited() {
        let (mut pieces, piece) = (Pieces::default(), Bytes::from(vec![0; 1 << 20]));
        let failed = (1..100u64).find(|number| pieces.add(number << 20, piece.clone()).is_err());
        assert_eq!(failed, Some(EARLY_BYTES_MAX as u64 >> 20));
    }
}
