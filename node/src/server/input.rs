//! A client's input buffer: holds unconsumed bytes, grows with the requests, and reports its memory
//! use.

use super::memory::{Budget, Charge, FREE_BYTES};
use bytes::BytesMut;
use std::sync::Arc;

/// Room made for a read at first; it doubles while reads fill it.
pub(super) const READ_BYTES_MIN: usize = 16 * 1024;
/// Room made for a read at most, and bytes of one read.
pub(super) const READ_BYTES_MAX: usize = 256 * 1024;
/// How much more than clients may hold may be promised to large requests: what nothing was written to takes no
/// memory, but a system that does not overcommit counts it.
pub(super) const PROMISED_TIMES: usize = 4;

/// A client's input buffer.
pub(super) struct Input {
    pub(super) buffer: BytesMut,
    /// Bytes at the buffer's end that nothing was written to since they were had.
    untouched: usize,
    /// As large may the memory be that the buffer is a part of: requests were taken off its front.
    whole: usize,
    promised: Charge,
    read_bytes: usize,
}

impl Input {
    /// An empty one. What its buffer will still need comes off a budget of its own.
    pub(super) fn new(promised: Arc<Budget>) -> Input {
        let (buffer, promised) = (BytesMut::new(), Charge::new(promised));
        Input { buffer, untouched: 0, whole: 0, promised, read_bytes: READ_BYTES_MIN }
    }

    /// What it takes of the machine's memory.
    pub(super) fn held(&self) -> usize {
        self.buffer.capacity().saturating_sub(self.untouched)
    }

    /// Lets go of a large buffer if next to nothing is in it: an idle connection holds none.
    pub(super) fn shrink(&mut self) {
        if self.buffer.is_empty() && self.buffer.capacity() > READ_BYTES_MIN {
            self.clear();
        } else if self.whole > FREE_BYTES && self.buffer.len() < READ_BYTES_MIN {
            let left = BytesMut::from(&self.buffer[..]);
            self.clear();
            self.buffer = left;
        }
    }

    /// Forgets what is there.
    pub(super) fn clear(&mut self) {
        self.buffer = BytesMut::new();
        self.whole = 0;
        self.promise(0);
    }

    /// Makes room for the next read, on the way to `needed` bytes if that is known and not 0.
    pub(super) fn make_room(&mut self, needed: usize) {
        let len = self.buffer.len();
        if len < FREE_BYTES {
            self.buffer.reserve(self.read_bytes);
            self.promise(0);
        } else if let Some(more) = growth(len, self.buffer.capacity() - len, needed) {
            let more = if self.promised.set(more) { more } else { more.min(len / 2) };
            let mut larger = BytesMut::with_capacity(len + more);
            larger.extend_from_slice(&self.buffer);
            self.buffer = larger;
            self.untouched = self.buffer.capacity() - len;
            self.whole = 0;
        }
        self.whole = self.whole.max(self.buffer.capacity());
    }

    /// The same for a client that has not said who it is: its requests are small, and the memory for them never passes
    /// what each connection may hold.
    pub(super) fn make_little_room(&mut self) {
        let len = self.buffer.len();
        if self.buffer.capacity() - len < READ_BYTES_MIN / 2 {
            let mut next = BytesMut::with_capacity(len + READ_BYTES_MIN);
            next.extend_from_slice(&self.buffer);
            self.clear();
            self.buffer = next;
        }
        self.whole = self.whole.max(self.buffer.capacity());
    }

    /// Takes note that so many bytes were read into the buffer.
    pub(super) fn received(&mut self, bytes: usize) {
        if self.untouched > 0 {
            self.promise(self.untouched.saturating_sub(bytes));
        }
        self.read_bytes = match bytes >= self.read_bytes {
            true => (self.read_bytes * 2).min(READ_BYTES_MAX),
            false => READ_BYTES_MIN,
        };
    }

    /// So much is still untouched: less than before.
    fn promise(&mut self, untouched: usize) {
        self.untouched = untouched;
        let _ = self.promised.set(untouched);
    }
}

/// By how much a buffer of `len` bytes and `free` ones grows that must come to hold `needed`: by all of that, and
/// by half of what has come at least. So next to nothing is copied of one large value, and little of many small
/// ones; and of a hundred clients who send large values at once none leaves smaller buffers behind.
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

    /// Has an input take a request of `total` bytes that tells of its arguments one by one; the most that it held,
    /// and what was copied.
    fn take(input: &mut Input, argument: usize, total: usize) -> (usize, usize) {
        let (mut held, mut copied) = (0, 0);
        let piece = vec![b'x'; READ_BYTES_MAX];
        while input.buffer.len() < total {
            let (len, capacity) = (input.buffer.len(), input.buffer.capacity());
            input.make_room((len / argument + 1) * argument);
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
    fn a_large_value_is_hardly_copied_and_takes_what_has_come() {
        let promised = Budget::new(VALUE);
        let mut input = Input::new(promised.clone());
        let (held, copied) = take(&mut input, VALUE, VALUE / 2);
        assert!(held <= VALUE / 2 + READ_BYTES_MAX, "{held}");
        assert!(copied < VALUE / 16, "{copied}");
        assert!(promised.used() > 0);
        take(&mut input, VALUE, VALUE);
        assert_eq!((input.buffer.capacity(), input.held(), promised.used()), (VALUE, VALUE, 0));
    }

    #[test]
    fn without_a_promise_it_grows_by_half() {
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
    fn a_stranger_never_holds_more_than_each_may() {
        let mut input = Input::new(Budget::new(0));
        for _ in 0..100 {
            // Most of a request, and then the whole of it and the first byte of the next one.
            while input.buffer.len() < UNAUTHENTICATED_REQUEST_MAX {
                input.shrink();
                input.make_little_room();
                let free = input.buffer.capacity() - input.buffer.len();
                assert!(free > 0);
                input.buffer.extend_from_slice(&vec![b'x'; free.min(5000)]);
                input.received(free.min(5000));
                assert!(
                    input.whole.max(input.held()) <= UNAUTHENTICATED_REQUEST_MAX + READ_BYTES_MIN
                );
            }
            drop(input.buffer.split_to(input.buffer.len() - 1));
        }
        const { assert!(UNAUTHENTICATED_REQUEST_MAX + READ_BYTES_MIN < FREE_BYTES) };
    }

    #[test]
    fn an_idle_one_holds_no_large_buffer() {
        let promised = Budget::new(VALUE);
        let mut input = Input::new(promised.clone());
        take(&mut input, VALUE, VALUE / 2);
        input.shrink();
        assert!(input.held() > 0, "something is in it");
        input.buffer.clear();
        input.shrink();
        assert_eq!((input.held(), promised.used()), (0, 0));
        // The first bytes of a next request are in the same memory.
        take(&mut input, VALUE, VALUE);
        drop(input.buffer.split_to(VALUE - 3));
        assert!(input.whole >= VALUE);
        input.shrink();
        assert_eq!((&input.buffer[..], input.whole, promised.used()), (&b"xxx"[..], 0, 0));
        assert!(input.buffer.capacity() < 1024);
    }
}
