//! The answer to RPC kind `PENALTY`, with which nodes probe each other.
//!
//! Format: the penalty in 8 bytes, which is all that releases before 0.5.0 send and read. Then a
//! version, the disk's level, 1 if space is scarce, and 4 bytes for each absent group.
//!
//! Version 2 is sent only if a gate is closed, from format level 6. Before the groups it has a list
//! of gates, each with its name and a list of namespaces.

use super::{DiskState, RoutingTable};
use bytes::Bytes;
use flotilla_base::codec::{DecodeError, Decoder, Encoder};
use flotilla_topology::api::ClosedGates;
use flotilla_topology::features::Feature;
use flotilla_topology::ids::{GroupId, NamespaceId};
use flotilla_topology::policy::DiskLevel;
use std::sync::atomic::Ordering;

const VERSION: u8 = 1;
const VERSION_WITH_GATES: u8 = 2;
const GATES_MAX: usize = 64;
const GATE_NAME_BYTES_MAX: usize = 64;

/// What a node says about itself.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct ProbeAnswer {
    /// How badly it serves clients: see `/serving`.
    pub(crate) penalty: u64,
    /// `None` from releases before 0.5.0.
    pub(crate) disk: Option<DiskState>,
    /// The gates that are closed in the groups that it leads.
    pub(crate) gates: ClosedGates,
}

impl ProbeAnswer {
    fn encode(&self) -> Bytes {
        let mut out = Encoder::new();
        out.put_u64(self.penalty);
        if let Some(disk) = &self.disk {
            let version = if self.gates.is_empty() { VERSION } else { VERSION_WITH_GATES };
            for byte in [version, disk.level as u8, disk.is_scarce.into()] {
                out.put_u8(byte);
            }
            if version == VERSION_WITH_GATES {
                out.put_varint(self.gates.len() as u64);
                for (name, namespaces) in &self.gates {
                    out.put_text(name);
                    out.put_varint(namespaces.len() as u64);
                    namespaces.iter().for_each(|id| out.put_u32(id.0));
                }
            }
            disk.absent.iter().for_each(|group| out.put_u32(group.0));
        }
        out.into_bytes()
    }

    pub(crate) fn decode(payload: &Bytes) -> Result<ProbeAnswer, DecodeError> {
        let mut input = Decoder::new(payload);
        let penalty = input.u64()?;
        if input.is_empty() {
            return Ok(ProbeAnswer { penalty, ..ProbeAnswer::default() });
        }
        let (unknown, version) = (input.error("version 1 or 2"), input.u8()?);
        if !matches!(version, VERSION | VERSION_WITH_GATES) {
            return Err(unknown);
        }
        let (level, is_scarce) = (input.u8()?, input.u8()?);
        if level > DiskLevel::Exhausted as u8 || is_scarce > 1 {
            return Err(input.error("the level of a disk, and 0 or 1"));
        }
        let (level, is_scarce) = (DiskLevel::from_number(level), is_scarce == 1);
        let mut disk = DiskState { level, is_scarce, ..DiskState::default() };
        let mut gates = ClosedGates::new();
        if version == VERSION_WITH_GATES {
            for _ in 0..input.count(GATES_MAX, 2)? {
                let name = input.text(GATE_NAME_BYTES_MAX)?.to_owned();
                let ids = (0..input.count(usize::MAX, 4)?).map(|_| input.u32().map(NamespaceId));
                gates.insert(name, ids.collect::<Result<_, _>>()?);
            }
        }
        while !input.is_empty() {
            let group = GroupId(input.u32()?);
            if disk.absent.last() >= Some(&group) {
                return Err(input.error("groups in ascending order"));
            }
            disk.absent.insert(group);
        }
        Ok(ProbeAnswer { penalty, disk: Some(disk), gates })
    }
}

impl RoutingTable {
    /// This node's answer to a probe.
    pub(crate) fn probe_answer(&self) -> Bytes {
        let penalty = self.penalty.load(Ordering::Relaxed);
        let mut gates = self.leader_gates.of(&self.node);
        if !self.level().has(Feature::GateReports) {
            gates.clear();
        }
        ProbeAnswer { penalty, disk: Some(self.disks().own.clone()), gates }.encode()
    }
}

#[cfg(any(test, feature = "lab"))]
fn sample() -> ProbeAnswer {
    let absent = [GroupId(2), GroupId(258)].into();
    let disk = DiskState { level: DiskLevel::BelowHalf, is_scarce: true, is_silent: false, absent };
    ProbeAnswer { penalty: 3, disk: Some(disk), gates: ClosedGates::new() }
}

#[cfg(any(test, feature = "lab"))]
fn sample_with_gates() -> ProbeAnswer {
    ProbeAnswer { gates: [("split".to_owned(), vec![NamespaceId(7)])].into(), ..sample() }
}

/// The fuzz target of the answer.
#[cfg(feature = "lab")]
pub fn fuzz_target() -> flotilla_base::fuzz::Target {
    let samples = vec![sample(), sample_with_gates(), ProbeAnswer::default()];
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
        assert_eq!(
            decode(&golden[..8]),
            Some(ProbeAnswer { penalty: 3, ..ProbeAnswer::default() })
        );
        assert_eq!(decode(&golden[..18]), None);
        let gates =
            [&golden[..8], &[2, 2, 1, 1, 5], b"split", &[1, 0, 0, 0, 7], &golden[11..]].concat();
        assert_eq!(sample_with_gates().encode(), gates[..]);
        assert_eq!(decode(&gates), Some(sample_with_gates()));
    }
}
