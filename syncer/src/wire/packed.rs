//! Compression of a stream's small batches in the context of the batches before them.
//!
//! A batch of a few writes hardly compresses by itself, but it resembles its predecessors. So each
//! stream has one endless zstd frame, which is flushed after every batch. A *packed frame* is a
//! length, the version, a kind, the length of the plain frame, and the next part of that zstd
//! frame. The plain frame keeps its checksum, which therefore also covers the shared context.

use super::{BODY_PLAIN, Batch, Decoded, KIND_BATCH, KIND_PACKED, PACKED_VERSION, frame};
use bytes::Bytes;
use flotilla_base::codec::{Decoder, Encoder};
use std::io;
use tokio::sync::{Semaphore, SemaphorePermit};
use zstd::stream::raw::{self, CParameter, DParameter, InBuffer, Operation, OutBuffer};

/// A batch with more bytes of effects than this compresses well by itself.
const EFFECT_BYTES_MAX: usize = 32 << 10;
/// The longest plain frame: the effects and the largest header.
const PLAIN_BYTES_MAX: usize = EFFECT_BYTES_MAX + (64 << 10);
/// The context is the last 32 KiB of the stream, which takes about 250 KB at each end.
const WINDOW_LOG: u32 = 15;
/// Streams of one process that have a context. Others compress each batch by itself.
const CONTEXTS_MAX: usize = 128;

static CONTEXTS: Semaphore = Semaphore::const_new(CONTEXTS_MAX);

/// The sending end of a stream.
#[derive(Default)]
pub struct Packer(Context);

#[derive(Default)]
enum Context {
    #[default]
    NotYet,
    Open {
        zstd: raw::Encoder<'static>,
        _permit: SemaphorePermit<'static>,
    },
    /// The receiver's context no longer matches.
    Failed,
}

impl Packer {
    /// The packed frame of a batch, length included, unless the batch is to be sent by itself.
    pub fn pack(&mut self, batch: &Batch) -> Option<Bytes> {
        // A stream that only carries ticks is not worth a context.
        let idle = batch.effects.is_empty() && matches!(self.0, Context::NotYet);
        if idle || batch.body_bytes() > EFFECT_BYTES_MAX {
            return None;
        }
        if matches!(self.0, Context::NotYet) {
            let _permit = CONTEXTS.try_acquire().ok()?;
            self.0 = Context::Open { zstd: encoder().ok()?, _permit };
        }
        let Context::Open { zstd, .. } = &mut self.0 else { return None };
        let plain = frame(1, |out| {
            out.put_u8(KIND_BATCH);
            batch.put_with(out, |out, body| {
                out.put_u8(BODY_PLAIN);
                out.put_bytes(body);
            });
        });
        let packed = compress(zstd, &plain[4..]);
        if packed.is_err() {
            self.0 = Context::Failed;
        }
        packed.ok()
    }
}

fn encoder() -> io::Result<raw::Encoder<'static>> {
    let mut zstd = raw::Encoder::new(super::COMPRESS_LEVEL)?;
    zstd.set_parameter(CParameter::WindowLog(WINDOW_LOG))?;
    // The level's own minimum suits large inputs, and misses the short repeats of field names.
    zstd.set_parameter(CParameter::MinMatch(5))?;
    Ok(zstd)
}

fn compress(zstd: &mut raw::Encoder<'_>, plain: &[u8]) -> io::Result<Bytes> {
    let mut header = Encoder::with_capacity(zstd::zstd_safe::compress_bound(plain.len()) + 64);
    header.put_u32(0);
    header.put_u8(PACKED_VERSION);
    header.put_u8(KIND_PACKED);
    header.put_varint(plain.len() as u64);
    let mut frame = header.into_vec();
    let (mut input, start) = (InBuffer::around(plain), frame.len());
    let mut output = OutBuffer::around_pos(&mut frame, start);
    zstd.run(&mut input, &mut output)?;
    if input.pos() < plain.len() || zstd.flush(&mut output)? > 0 {
        return Err(io::Error::other("the compressed frame exceeds its bound"));
    }
    let len = (frame.len() - 4) as u32;
    frame[..4].copy_from_slice(&len.to_be_bytes());
    Ok(Bytes::from(frame))
}

/// The receiving end of a stream. After an error the stream must be closed.
#[derive(Default)]
pub struct Unpacker(Option<raw::Decoder<'static>>);

impl Unpacker {
    /// The plain form of the stream's next frame, both without their length.
    pub fn unpack(&mut self, frame: &Bytes) -> Decoded<Bytes> {
        let Some(rest) = frame.strip_prefix(&[PACKED_VERSION, KIND_PACKED]) else {
            return Ok(frame.clone());
        };
        let mut from = Decoder::new(rest);
        let error = from.error("a packed frame that continues its stream, within its limit");
        let len = usize::try_from(from.varint()?).ok().filter(|len| *len <= PLAIN_BYTES_MAX);
        self.decompress(from.rest(), len.ok_or(error)?).map_err(|_| error)
    }

    fn decompress(&mut self, packed: &[u8], len: usize) -> io::Result<Bytes> {
        let zstd = match &mut self.0 {
            Some(zstd) => zstd,
            none => {
                let mut zstd = raw::Decoder::new()?;
                zstd.set_parameter(DParameter::WindowLogMax(WINDOW_LOG))?;
                none.insert(zstd)
            }
        };
        // The spare byte reveals a frame that is longer than announced.
        let (mut plain, mut input) = (Vec::with_capacity(len + 1), InBuffer::around(packed));
        zstd.run(&mut input, &mut OutBuffer::around(&mut plain))?;
        if input.pos() < packed.len() || plain.len() != len {
            return Err(io::ErrorKind::InvalidData.into());
        }
        Ok(Bytes::from(plain))
    }
}
