//! The answer to RPC kind `PENALTY`, with which nodes probe each other.
//!
//! Format: the penalty in 8 bytes, which is all that releases before 0.5.0 send and read. Then a
//! version, the disk's level, 1 if space is scarce, and 4 bytes for each absent group.

use super::{DiskState, RoutingTable};
use bytes::Bytes;
use flotilla_base::codec::{DecodeError, Decoder, Encoder};
use flotilla_topology::ids::GroupId;
use flotilla_topology::policy::DiskLevel;
use std::sync::atomic::Ordering;

const VERSION: u8 = 1;

/// What a node says about itself.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct ProbeAnswer {
    /// How badly it serves clients: see `/serving`.
    pub(crate) penalty: u64,
    /// `None` from releases before 0.5.0.
    pub(crate) disk: Option<DiskState>,
}

impl ProbeAnswer {
    fn encode(&self) -> Bytes {
        let mut out = Encoder::new();
        out.put_u64(self.penalty);
        if let Some(disk) = &self.disk {
            for byte in [VERSION, disk.level as u8, disk.is_scarce.into()] {
                out.put_u8(byte);
            }
            disk.absent.iter().for_each(|group| out.put_u32(group.0));
        }
        out.into_bytes()
    }

    pub(crate) fn decode(payload: &Bytes) -> Result<ProbeAnswer, DecodeError> {
        let mut input = Decoder::new(payload);
        let penalty = input.u64()?;
        if input.is_empty() {
            return Ok(ProbeAnswer { penalty, disk: None });
        }
        input.version(VERSION)?;
        let (level, is_scarce) = (input.u8()?, input.u8()?);
        if level > DiskLevel::Exhausted as u8 || is_scarce > 1 {
            return Err(input.error("the level of a disk, and 0 or 1"));
        }
        let (level, is_scarce) = (DiskLevel::from_number(level), is_scarce == 1);
        let mut disk = DiskState { level, is_scarce, ..DiskState::default() };
        while !input.is_empty() {
            let group = GroupId(input.u32()?);
            if disk.absent.last() >= Some(&group) {
                return Err(input.error("groups in ascending order"));
            }
            disk.absent.insert(group);
        }
        Ok(ProbeAnswer { penalty, disk: Some(disk) })
    }
}

impl RoutingTable {
    /// This node's answer to a probe.
    pub(crate) fn probe_answer(&self) -> Bytes {
        let penalty = self.penalty.load(Ordering::Relaxed);
        ProbeAnswer { penalty, disk: Some(self.disks().own.clone()) }.encode()
    }
}

#[cfg(any(test, feature = "lab"))]
fn sample() -> ProbeAnswer {
    let absent = [GroupId(2), GroupId(258)].into();
    let disk = DiskState { level: DiskLevel::BelowHalf, is_scarce: true, is_silent: false, absent };
    ProbeAnswer { penalty: 3, disk: Some(disk) }
}

/// The fuzz target of the answer.
#[cfg(feature = "lab")]
pub fn fuzz_target() -> flotilla_base::fuzz::Target {
    let samples = vec![sample(), ProbeAnswer::default()];
    flotilla_base::fuzz::Target::new(
        "probe-answer",
        samples,
        ProbeAnswer::decode,
        ProbeAnswer::encode,
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_has_fixed_bytes_that_begin_with_those_of_earlier_releases() {
        let golden = [0, 0, 0, 0, 0, 0, 0, 3, 1, 2, 1, 0, 0, 0, 2, 0, 0, 1, 2];
        assert_eq!(sample().encode(), golden[..]);
        let decode = |bytes: &[u8]| ProbeAnswer::decode(&Bytes::copy_from_slice(bytes)).ok();
        assert_eq!(decode(&golden), Some(sample()));
        assert_eq!(decode(&golden[..8]), Some(ProbeAnswer { penalty: 3, disk: None }));
        assert_eq!(decode(&golden[..18]), None);
    }
}
