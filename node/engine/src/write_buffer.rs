//! The size of RocksDB's write buffers (memtables), which follows the store and its disk.
//!
//! Small buffers insert faster, replay faster after a crash, and need little disk space for their
//! compactions. Large ones rewrite a large store less often. A store therefore starts with small
//! buffers, doubles them as it grows, and halves them again as its disk fills up.
//!
//! Each node shrinks its buffers by a random share, because replicas write the same rows and should
//! not all compact at once.

use crate::tuning::{COMPACTION_SPACE_BUFFERS, SMALL_BYTES_MAX};

/// A buffer is at most this part of the stored data.
const STORE_PARTS: u64 = 8;
/// Larger buffers need free space for this many of their largest compactions. The margin lets the
/// files of larger buffers be compacted before space is short.
const FREE_COMPACTIONS: u64 = 2;
/// The largest fraction by which a node randomly shrinks its buffers.
const JITTER: f64 = 0.25;

/// The range of a store's buffer sizes, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct BufferSizes {
    pub(crate) small: usize,
    pub(crate) large: usize,
}

impl BufferSizes {
    /// Sizes up to `configured`, shrunk by a random amount. Replicas write the same rows, so with
    /// equal buffers they would all compact at once, and every quorum would be slowed.
    pub(crate) fn with_jitter(configured: usize) -> BufferSizes {
        let part = 1.0 - JITTER * rand::random::<f64>();
        let shrunk = |bytes: usize| (bytes as f64 * part) as usize;
        BufferSizes { small: shrunk(configured.min(SMALL_BYTES_MAX)), large: shrunk(configured) }
    }

    /// The size that follows `current`. `room` is the free disk space above the reserve. A size is
    /// kept beyond the point at which it was chosen, so that it does not flap.
    pub(crate) fn next(self, current: usize, stored: u64, room: u64) -> usize {
        current.clamp(self.fitting(stored, room / 4 * 3), self.fitting(stored * 2, room))
    }

    fn fitting(self, stored: u64, room: u64) -> usize {
        let most = (stored / STORE_PARTS).min(room / (FREE_COMPACTIONS * COMPACTION_SPACE_BUFFERS));
        let doublings = (most / self.small as u64).checked_ilog2().unwrap_or(0);
        self.small.saturating_mul(1 << doublings.min(usize::BITS - 1)).min(self.large)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SIZES: BufferSizes = BufferSizes { small: 8 << 20, large: 64 << 20 };

    fn next(current_mib: usize, stored_mib: u64, room_mib: u64) -> usize {
        SIZES.next(current_mib << 20, stored_mib << 20, room_mib << 20) >> 20
    }

    #[test]
    fn buffers_grow_with_the_store_up_to_their_limit() {
        let sizes = [0, 127, 128, 256, 512, 1 << 20].map(|stored| next(8, stored, 1 << 20));
        assert_eq!(sizes, [8, 8, 16, 32, 64, 64]);
        assert_eq!([256, 255, 0].map(|stored| next(64, stored, 1 << 20)), [64, 32, 8]);
    }

    #[test]
    fn buffers_are_small_again_long_before_the_disk_is_full() {
        let sizes = [15_000, 14_000, 7_000, 3_500, 0].map(|room| next(64, 1 << 20, room));
        assert_eq!(sizes, [64, 32, 16, 8, 8]);
        assert_eq!([15_000, 20_000].map(|room| next(32, 1 << 20, room)), [32, 64]);
    }
}
