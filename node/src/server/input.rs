//! A client's input buffer: holds unconsumed bytes, grows with the requests, and reports its memory
//! use.
//!
//! The buffer for a large request is allocated once, at the size that the client announces, and
//! counts as client memory as it fills. Beyond the limit on announced sizes, a buffer grows by half
//! at a time.

use super::memory::{Budget, Charge, FREE_BYTES};
use bytes::BytesMut;
use std::sync::Arc;

/// The initial read size. It doubles while reads fill it.
pub(super) const READ_BYTES_MIN: usize = 16 * 1024;
/// The largest read size.
pub(super) const READ_BYTES_MAX: usize = 256 * 1024;
/// The limit on capacity reserved for large requests, as a multiple of the clients' memory budget.
/// Untouched pages use no memory, but count on a system that does not overcommit.
pub(super) const RESERVED_FACTOR: usize = 4;

/// A client's input buffer.
pub(super) struct Input {
    pub(super) buffer: BytesMut,
    /// Bytes at the end of the buffer that have not been written since their allocation.
    untouched: usize,
    /// An upper bound on the underlying allocation, including requests split off its front.
    allocated: usize,
    reserved: Charge,
    read_bytes: usize,
}

impl Input {
    /// Creates an empty buffer. Its untouched capacity is charged to the separate budget
    /// `reserved`.
    pub(super) fn new(reserved: Arc<Budget>) -> Input {
        let (buffer, reserved) = (BytesMut::new(), Charge::new(reserved));
        Input { buffer, untouched: 0, allocated: 0, reserved, read_bytes: READ_BYTES_MIN }
    }

    /// The buffer's resident memory.
    pub(super) fn held(&self) -> usize {
        self.buffer.capacity().saturating_sub(self.untouched)
    }

    /// Frees a large buffer that is nearly empty, so that idle connections hold none.
    pub(super) fn shrink(&mut self) {
        if self.buffer.is_empty() && self.buffer.capacity() > READ_BYTES_MIN {
            self.clear();
        } else if self.allocated > FREE_BYTES && self.buffer.len() < READ_BYTES_MIN {
            let left = BytesMut::from(&self.buffer[..]);
            self.clear();
            self.buffer = left;
        }
    }

    /// Discards the contents and frees the buffer.
    pub(super) fn clear(&mut self) {
        self.buffer = BytesMut::new();
        self.allocated = 0;
        self.set_untouched(0);
    }

    /// Reserves space for the next read. `needed` is the length the buffer must reach, or 0 if
    /// unknown.
    pub(super) fn reserve(&mut self, needed: usize) {
        let len = self.buffer.len();
        if len < FREE_BYTES {
            self.buffer.reserve(self.read_bytes);
            self.set_untouched(0);
        } else if let Some(more) = growth(len, self.buffer.capacity() - len, needed) {
            let more = if self.reserved.set(more) { more } else { more.min(len / 2) };
            let mut larger = BytesMut::with_capacity(len + more);
            larger.extend_from_slice(&self.buffer);
            self.buffer = larger;
            self.untouched = self.buffer.capacity() - len;
            self.allocated = 0;
        }
        self.allocated = self.allocated.max(self.buffer.capacity());
    }

    /// Like `reserve`, for an unauthenticated client. Its requests are small, and its buffer
    /// stays below [`FREE_BYTES`].
    pub(super) fn reserve_small(&mut self) {
        let len = self.buffer.len();
        if self.buffer.capacity() - len < READ_BYTES_MIN / 2 {
            let mut next = BytesMut::with_capacity(len + READ_BYTES_MIN);
            next.extend_from_slice(&self.buffer);
            self.clear();
            self.buffer = next;
        }
        self.allocated = self.allocated.max(self.buffer.capacity());
    }

    /// Records that `bytes` were read into the buffer.
    pub(super) fn received(&mut self, bytes: usize) {
        if self.untouched > 0 {
            self.set_untouched(self.untouched.saturating_sub(bytes));
        }
        self.read_bytes = match bytes >= self.read_bytes {
            true => (self.read_bytes * 2).min(READ_BYTES_MAX),
            false => READ_BYTES_MIN,
        };
    }

    /// Lowers the untouched capacity and its charge.
    fn set_untouched(&mut self, untouched: usize) {
        self.untouched = untouched;
        let _ = self.reserved.set(untouched);
    }
}

/// How much to grow a buffer with `len` used and `free` spare bytes that must hold `needed`: by all
/// that is missing, and by at least half its length. One large value is then hardly copied, many
/// small ones are copied rarely, and concurrent large uploads leave no trail of smaller buffers.
fn growth(len: usize, free: usize, needed: usize) -> Option<usize> {
    let missing = needed.saturating_sub(len);
    let next = if missing == 0 { READ_BYTES_MIN } else { missing.min(READ_BYTES_MIN) };
    (free < next).then(|| missing.max(len / 2))
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_protocol::resp::UNAUTHENTICATED_REQUEST_MAX;

    const VALUE: usize = 16 << 20;

    /// Feeds a request of `total` bytes whose argument lengths become known one by one. Returns the
    /// peak memory and the bytes copied.
    fn take(input: &mut Input, argument: usize, total: usize) -> (usize, usize) {
        let (mut held, mut copied) = (0, 0);
        let piece = vec![b'x'; READ_BYTES_MAX];
        while input.buffer.len() < total {
            let (len, capacity) = (input.buffer.len(), input.buffer.capacity());
            input.reserve((len / argument + 1) * argument);
            if input.buffer.capacity() != capacity {
                copied += len;
            }
            let free = input.buffer.capacity() - len;
            assert!(free > 0);
            let read = free.min(READ_BYTES_MAX).min(total - len);
            input.buffer.extend_from_slice(&piece[..read]);
            input.received(read);
            held = held.max(input.held());
        }
        (held, copied)
    }

    #[test]
    fn a_large_value_is_hardly_copied_and_is_charged_as_it_arrives() {
        let reserved = Budget::new(VALUE);
        let mut input = Input::new(reserved.clone());
        let (held, copied) = take(&mut input, VALUE, VALUE / 2);
        assert!(held <= VALUE / 2 + READ_BYTES_MAX, "{held}");
        assert!(copied < VALUE / 16, "{copied}");
        assert!(reserved.used() > 0);
        take(&mut input, VALUE, VALUE);
        assert_eq!((input.buffer.capacity(), input.held(), reserved.used()), (VALUE, VALUE, 0));
    }

    #[test]
    fn without_a_reservation_the_buffer_grows_by_half() {
        let mut input = Input::new(Budget::new(0));
        let (held, copied) = take(&mut input, VALUE, VALUE);
        assert!(held < VALUE * 3 / 2, "{held}");
        assert!(copied < 3 * VALUE, "{copied}");
    }

    #[test]
    fn many_values_in_a_request_are_copied_a_few_times() {
        let (held, copied) = take(&mut Input::new(Budget::new(VALUE * 4)), 100_000, 4 * VALUE);
        assert!(held <= 4 * VALUE + READ_BYTES_MAX, "{held}");
        assert!(copied < 12 * VALUE, "{copied}");
    }

    #[test]
    fn unauthenticated_input_stays_within_the_free_allowance() {
        let mut input = Input::new(Budget::new(0));
        for _ in 0..100 {
            // Most of a request, and then the whole of it and the first byte of the next one.
            while input.buffer.len() < UNAUTHENTICATED_REQUEST_MAX {
                input.shrink();
                input.reserve_small();
                let free = input.buffer.capacity() - input.buffer.len();
                assert!(free > 0);
                input.buffer.extend_from_slice(&vec![b'x'; free.min(5000)]);
                input.received(free.min(5000));
                assert!(
                    input.allocated.max(input.held())
                        <= UNAUTHENTICATED_REQUEST_MAX + READ_BYTES_MIN
                );
            }
            drop(input.buffer.split_to(input.buffer.len() - 1));
        }
        const { assert!(UNAUTHENTICATED_REQUEST_MAX + READ_BYTES_MIN < FREE_BYTES) };
    }

    #[test]
    fn an_idle_connection_holds_no_large_buffer() {
        let reserved = Budget::new(VALUE);
        let mut input = Input::new(reserved.clone());
        take(&mut input, VALUE, VALUE / 2);
        input.shrink();
        assert!(input.held() > 0, "a buffer with data is kept");
        input.buffer.clear();
        input.shrink();
        assert_eq!((input.held(), reserved.used()), (0, 0));
        // The start of the next request shares the large allocation.
        take(&mut input, VALUE, VALUE);
        drop(input.buffer.split_to(VALUE - 3));
        assert!(input.allocated >= VALUE);
        input.shrink();
        assert_eq!((&input.buffer[..], input.allocated, reserved.used()), (&b"xxx"[..], 0, 0));
        assert!(input.buffer.capacity() < 1024);
    }
}
