//! The size limit of a namespace, and when it is in force.

use crate::ids::ClusterId;
use serde::{Deserialize, Serialize};
use std::num::NonZeroU64;

/// A namespace's size limit in one cluster, and whether it is in force.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct SizeLimit {
    /// The most compressed bytes that one copy of the namespace may have.
    pub max_bytes: NonZeroU64,
    /// Commands that add data are refused. Set by PD.
    #[serde(default)]
    pub exceeded: bool,
    /// While the limit is exceeded, a cut-off peer that garbage collection waits for. Set by PD.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub waits_for: Option<ClusterId>,
}

impl SizeLimit {
    /// The lowest limit. A smaller number is probably missing its unit.
    pub const BYTES_MIN: u64 = 1 << 20;
    /// Status warns from this share of the limit.
    pub const WARN_PERCENT: u8 = 80;
    /// An exceeded limit stays in force until the size is below this share of it.
    pub const RESUME_PERCENT: u8 = 95;

    /// A limit that is not exceeded, or why there can be none of this size.
    pub fn new(max_bytes: u64) -> Result<SizeLimit, String> {
        match NonZeroU64::new(max_bytes).filter(|bytes| bytes.get() >= SizeLimit::BYTES_MIN) {
            Some(max_bytes) => Ok(SizeLimit { max_bytes, exceeded: false, waits_for: None }),
            None => Err(format!(
                "a size limit of {max_bytes} bytes is below the minimum of 1MiB: give a size with \
                 its unit, such as 50GiB, or `none` for no limit"
            )),
        }
    }

    /// This share of the limit, in bytes.
    pub fn share(self, percent: u8) -> u64 {
        let bytes = u128::from(self.max_bytes.get()) * u128::from(percent) / 100;
        u64::try_from(bytes).unwrap_or(u64::MAX)
    }

    /// Whether the limit is exceeded once the namespace has this size.
    pub fn is_exceeded_at(self, bytes: u64) -> bool {
        match self.exceeded {
            true => bytes >= self.share(SizeLimit::RESUME_PERCENT),
            false => bytes > self.max_bytes.get(),
        }
    }
}
