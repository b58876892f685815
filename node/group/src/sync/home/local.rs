//! The part of a group's home state that no other cluster sees. The row exists from format level 3.

use crate::sync::rollback_detection::{Gap, put_gaps, take_gaps};
use bytes::Bytes;
use flotilla_base::codec::{DecodeError, Decoder, Encoder, unseal};
use flotilla_failover::policy::Guard;
use flotilla_model::view::View;
use flotilla_model::{Parts, keys};
use flotilla_topology::ids::{ClusterId, Incarnation};
use flotilla_topology::stamp::Hlc;
use std::collections::BTreeSet;
use std::io;

const VERSION: u8 = 1;
/// Of a row that ends with `closed_at`.
const VERSION_CLOSED: u8 = 2;
/// Like [`VERSION_CLOSED`], with `is_handed_over` set.
const VERSION_HANDED_OVER: u8 = 3;
/// Of a row that ends with `closed_at` and all later fields.
const VERSION_LOSS: u8 = 4;
/// The way to wait of a guard with `--alone-after`, whose value follows. Needs format level 5.
const WAITS_FOR_A_TIME: u8 = 3;
/// Maximum number of other clusters. Cluster ids are 1 to 255.
const CLUSTERS_MAX: usize = 254;

/// The value of the row.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LocalRow {
    /// The other homes that the group has confirmed since it was last open. `None` unless it has
    /// been open in this incarnation.
    pub successors: Option<BTreeSet<ClusterId>>,
    /// When the group found that it needs a rewind, in milliseconds since 1970; 0 if it needs none.
    pub cut_off_ms: u64,
    /// What the group lost in cold starts up to this time has been dealt with.
    pub trusted_at: Hlc,
    /// A rewind has been ordered, and has not finished.
    pub rewinding: bool,
    /// The cluster whose rows replace the group's, once one has begun to send them.
    pub source: Option<ClusterId>,
    /// The intervals of the group's own writes that rewinds have undone, oldest first.
    pub undone: Vec<Gap>,
    /// The policy of automatic failover that the group obeys.
    pub guard: Guard,
    /// When the group last closed as a home under `--wait-regions`, or zero. Needs format level 5.
    pub closed_at: Hlc,
    /// This standby has had all that clusters other than the home wrote before the assignment.
    /// A cluster that joins or returns later does not change that. Needs format level 5.
    pub is_handed_over: bool,
    /// The group went on without rows that it had lost, and a fenced cluster may still have them.
    /// That cluster must not take them for deleted. Needs format level 6.
    pub has_accepted_loss: bool,
    /// That was once so. A removed cluster that is added again may still have the rows.
    pub had_accepted_loss: bool,
    /// The group was restored from an older copy, and so cannot tell which of its writes from before
    /// this incarnation a failback has undone. 0 if it can. Needs format level 6.
    pub remembers_from: Incarnation,
}

pub(super) fn put_guard(out: &mut Encoder, guard: &Guard) {
    out.put_varint(guard.version);
    out.put_bool(guard.automatic);
    // Before format level 4 this is a flag, so an earlier release refuses a strict guard.
    match guard.alone_after_ms {
        None => out.put_u8(u8::from(guard.waits) + u8::from(guard.waits && guard.strict)),
        Some(ms) => {
            out.put_u8(WAITS_FOR_A_TIME);
            out.put_varint(ms);
        }
    }
    out.put_varint(guard.voters.len() as u64);
    guard.voters.iter().for_each(|voter| out.put_cluster(*voter));
}

pub(super) fn take_guard(from: &mut Decoder<'_>) -> Result<Guard, DecodeError> {
    let (version, automatic) = (from.varint()?, from.bool()?);
    let unknown = from.error("a way to wait for peers (0 to 3)");
    let (waits, strict, alone_after_ms) = match from.u8()? {
        way @ 0..=2 => (way > 0, way == 2, None),
        WAITS_FOR_A_TIME => (true, false, Some(from.varint()?)),
        _ => return Err(unknown),
    };
    let voters = (0..from.count(CLUSTERS_MAX + 1, 1)?).map(|_| from.cluster());
    let voters = voters.collect::<Result<_, _>>()?;
    Ok(Guard { version, automatic, waits, strict, alone_after_ms, voters })
}

impl LocalRow {
    pub(crate) fn encode(&self) -> Bytes {
        let mut out = Encoder::new();
        let version = match (self.is_handed_over, self.closed_at != Hlc::ZERO) {
            _ if self.has_accepted_loss || self.had_accepted_loss => VERSION_LOSS,
            _ if self.remembers_from.0 > 0 => VERSION_LOSS,
            (true, _) => VERSION_HANDED_OVER,
            (false, true) => VERSION_CLOSED,
            (false, false) => VERSION,
        };
        out.put_u8(version);
        out.put_option(self.successors.as_ref(), |out, all| {
            out.put_varint(all.len() as u64);
            all.iter().for_each(|cluster| out.put_cluster(*cluster));
        });
        out.put_varint(self.cut_off_ms);
        out.put_hlc(self.trusted_at);
        out.put_bool(self.rewinding);
        out.put_option(self.source, Encoder::put_cluster);
        put_gaps(&mut out, &self.undone);
        put_guard(&mut out, &self.guard);
        if version >= VERSION_CLOSED {
            out.put_hlc(self.closed_at);
        }
        if version == VERSION_LOSS {
            out.put_bool(self.is_handed_over);
            out.put_bool(self.has_accepted_loss);
            out.put_varint(self.remembers_from.0.into());
            out.put_bool(self.had_accepted_loss);
        }
        out.seal(0);
        out.into_bytes()
    }

    pub(crate) fn decode(value: &[u8]) -> Result<LocalRow, DecodeError> {
        let mut from = Decoder::new(unseal(value)?);
        let version = value.first().copied().unwrap_or(VERSION).clamp(VERSION, VERSION_LOSS);
        from.version(version)?;
        let row = LocalRow {
            successors: from.option(|from| {
                (0..from.count(CLUSTERS_MAX, 1)?).map(|_| from.cluster()).collect()
            })?,
            cut_off_ms: from.varint()?,
            trusted_at: from.hlc()?,
            rewinding: from.bool()?,
            source: from.option(Decoder::cluster)?,
            undone: take_gaps(&mut from)?,
            guard: take_guard(&mut from)?,
            closed_at: if version >= VERSION_CLOSED { from.hlc()? } else { Hlc::ZERO },
            is_handed_over: match version {
                VERSION_LOSS => from.bool()?,
                _ => version == VERSION_HANDED_OVER,
            },
            has_accepted_loss: version == VERSION_LOSS && from.bool()?,
            remembers_from: Incarnation(if version == VERSION_LOSS { from.varint32()? } else { 0 }),
            had_accepted_loss: version == VERSION_LOSS && from.bool()?,
        };
        from.finish()?;
        Ok(row)
    }

    /// The row of a group, or the default if it has none.
    pub fn read(view: &View<'_>) -> io::Result<LocalRow> {
        let row = view.get(&keys::single(keys::HOME_LOCAL))?;
        let known = row.map(|value| LocalRow::decode(&value)).transpose();
        Ok(known.map_err(io::Error::other)?.unwrap_or_default())
    }

    pub(crate) fn write(&self, view: &mut View<'_>) {
        view.put(keys::single(keys::HOME_LOCAL), self.encode(), Parts::NONE);
    }

    /// Whether the group's copy must not be written or shipped until it has been rewound.
    pub fn is_cut_off(&self) -> bool {
        self.cut_off_ms != 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_row_has_these_bytes() {
        let row = LocalRow {
            successors: Some([ClusterId(2)].into()),
            cut_off_ms: 9,
            trusted_at: Hlc(1),
            rewinding: true,
            source: Some(ClusterId(3)),
            undone: Vec::new(),
            closed_at: Hlc::ZERO,
            is_handed_over: false,
            has_accepted_loss: false,
            had_accepted_loss: false,
            remembers_from: Incarnation(0),
            guard: Guard {
                version: 7,
                automatic: true,
                waits: false,
                strict: false,
                alone_after_ms: None,
                voters: [ClusterId(4)].into(),
            },
        };
        let bytes = row.encode();
        let fields = [1, 1, 1, 2, 9, 0, 0, 0, 0, 0, 0, 0, 1, 1, 1, 3, 0, 7, 1, 0, 1, 4];
        assert_eq!(unseal(&bytes).unwrap(), fields);
        assert_eq!(LocalRow::decode(&bytes).unwrap(), row);
        assert!((0..bytes.len()).all(|end| LocalRow::decode(&bytes[..end]).is_err()));

        let mut timed = row.clone();
        (timed.guard.waits, timed.guard.alone_after_ms) = (true, Some(2_000));
        assert!(unseal(&timed.encode()).unwrap().ends_with(&[7, 1, 3, 0xd0, 0x0f, 1, 4]));
        assert_eq!(LocalRow::decode(&timed.encode()).unwrap(), timed);

        let strict = LocalRow { guard: Guard { waits: true, strict: true, ..row.guard }, ..row };
        assert!(unseal(&strict.encode()).unwrap().ends_with(&[7, 1, 2, 1, 4]));
        assert_eq!(LocalRow::decode(&strict.encode()).unwrap(), strict);

        let closed = LocalRow { closed_at: Hlc(6), ..strict };
        let bytes = closed.encode();
        assert!(bytes[0] == 2 && unseal(&bytes).unwrap().ends_with(&[4, 0, 0, 0, 0, 0, 0, 0, 6]));
        assert_eq!(LocalRow::decode(&bytes).unwrap(), closed);

        let handed_over = LocalRow { is_handed_over: true, ..closed };
        assert_eq!(handed_over.encode()[0], 3);
        assert_eq!(LocalRow::decode(&handed_over.encode()).unwrap(), handed_over);

        let lossy =
            LocalRow { has_accepted_loss: true, remembers_from: Incarnation(3), ..handed_over };
        let bytes = lossy.encode();
        assert!(bytes[0] == 4 && unseal(&bytes).unwrap().ends_with(&[0, 6, 1, 1, 3, 0]));
        assert_eq!(LocalRow::decode(&bytes).unwrap(), lossy);
    }
}
