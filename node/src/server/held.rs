//! The replies of batches that are executed, but wait for a peer cluster or behind such a batch.

use super::batch::Answer;
use bytes::BytesMut;
use futures::future::BoxFuture;
use std::collections::VecDeque;
use std::task::{Context, Poll};

/// With more unsent replies than this, a connection starts no batch until it has written them.
const HELD_BYTES_MAX: usize = 1 << 20;
/// What a batch counts as besides its replies. It limits a connection to 1,024 held batches.
const BATCH_OVERHEAD_BYTES: usize = 1024;

/// Batches of replies in the order of their requests, each with its size.
#[derive(Default)]
pub(super) struct HeldReplies {
    batches: VecDeque<(usize, BoxFuture<'static, Vec<Answer>>)>,
    bytes: usize,
}

impl HeldReplies {
    #[inline]
    pub(super) fn is_empty(&self) -> bool {
        self.batches.is_empty()
    }

    #[inline]
    pub(super) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether this many further bytes may be held.
    pub(super) fn has_room(&self, bytes: usize) -> bool {
        self.bytes + bytes + BATCH_OVERHEAD_BYTES <= HELD_BYTES_MAX
    }

    /// Adds replies of this size, which `released` yields once they are final.
    pub(super) fn push(&mut self, bytes: usize, released: BoxFuture<'static, Vec<Answer>>) {
        self.bytes += bytes + BATCH_OVERHEAD_BYTES;
        self.batches.push_back((bytes + BATCH_OVERHEAD_BYTES, released));
    }

    /// Encodes the batches up to the first that is not released. Ready once none is left.
    pub(super) fn poll_encode(&mut self, cx: &mut Context<'_>, output: &mut BytesMut) -> Poll<()> {
        while let Some((bytes, released)) = self.batches.front_mut() {
            for answer in std::task::ready!(released.as_mut().poll(cx)) {
                answer.encode(output);
            }
            self.bytes -= *bytes;
            self.batches.pop_front();
        }
        Poll::Ready(())
    }
}
