//! Which saved writes are known not to have been acknowledged. Each such record says so itself, so
//! the fact survives a copy or a filter of the file.
//!
//! After a lossless takeover, the survivor's watermarks cover every write that the old home has
//! acknowledged. A cold start can end that on either side: the survivor may have been wiped,
//! restored or repaired, and the old home may have forgotten its policy.
//!
//! It stays unknown whether a write was acknowledged:
//! * after `flotilla failover`, without `--wait-regions 1`, or below format level 5,
//! * if the old home had fenced a cluster, was given `--manual --force`, or made the write after a
//!   restart that the survivor never heard of,
//! * if the survivor may have lost data: all replicas of a group have restarted since it last heard
//!   from the old home, it was force-recovered, or it has fenced another cluster.

use flotilla_group::sync::full::import_request::SyncSnapshotMeta;
use flotilla_group::sync::rollback_detection::Gap;
use flotilla_topology::stamp::Hlc;

/// What clients were told about the writes of a file.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, serde::Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Acknowledged {
    /// No write was acknowledged.
    None,
    /// Some may have been.
    #[default]
    Unknown,
}

impl Acknowledged {
    pub(super) fn of(unacknowledged: u64, records: u64) -> Acknowledged {
        if records > 0 && unacknowledged == records { Self::None } else { Self::Unknown }
    }

    /// What an operator should do with such a file.
    pub fn advice(self, file: &str) -> String {
        match self {
            Acknowledged::None => format!(
                "no saved write was acknowledged, so the takeover lost nothing: {file} is only \
                 for inspection, and can be deleted"
            ),
            Acknowledged::Unknown => format!(
                "it is unknown which of them were acknowledged: check with --dry-run, restore them \
                 with `flotilla cut-off apply {file}`, and keep the file unless that succeeds \
                 with no key skipped"
            ),
        }
    }
}

/// Up to when the writes of a returning group that a survivor's group lacks were not acknowledged.
/// Each group comes with its cold starts. `started` is the survivor's last one before the takeover.
pub(super) fn unacknowledged_until(
    (returning, our_gaps): (&SyncSnapshotMeta, &[Gap]),
    (survivor, their_gaps): (&SyncSnapshotMeta, &[Gap]),
    started: Hlc,
) -> Option<Hlc> {
    let source = (returning.origin, returning.group);
    let heard = survivor.heard.iter().find(|it| (it.origin, it.group) == source)?;
    bound(our_gaps, heard.closed.hlc, their_gaps, started)
}

fn bound(our_gaps: &[Gap], heard: Hlc, their_gaps: &[Gap], started: Hlc) -> Option<Hlc> {
    let unheard = our_gaps.iter().filter(|gap| gap.before > heard).map(|gap| gap.after);
    let has_kept_running = their_gaps.iter().all(|gap| gap.before <= started);
    has_kept_running.then(|| unheard.min().unwrap_or(Hlc(u64::MAX)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cold_start_on_either_side_limits_what_is_known() {
        let gap = |after, before| Gap { after: Hlc(after), before: Hlc(before) };
        let until = |ours: &[Gap], theirs: &[Gap]| bound(ours, Hlc(50), theirs, Hlc(9));
        let first = gap(0, 9);
        assert_eq!(until(&[first], &[first]), Some(Hlc(u64::MAX)));
        assert_eq!(until(&[first, gap(60, 90)], &[first]), Some(Hlc(60)), "the home was killed");
        assert_eq!(until(&[gap(0, 90)], &[first]), Some(Hlc::ZERO), "the home was wiped");
        assert_eq!(until(&[first], &[first, gap(70, 80)]), None, "the survivor was stopped");
        assert_eq!(until(&[first], &[gap(0, 80)]), None, "the survivor was created again");
    }

    #[test]
    fn a_file_is_unacknowledged_only_if_every_record_says_so() {
        let dir = tempfile::tempdir().unwrap();
        let of = |lines: &[&str]| {
            let path = dir.path().join("saved.jsonl");
            std::fs::write(&path, lines.join("\n")).unwrap();
            Acknowledged::of_file(&path)
        };
        let plain = r#"{"namespace":"n","key":"k","timestamp":"5.0@1","op":"delete"}"#;
        let marked = plain.replace('}', r#","acknowledged":false}"#);
        assert_eq!(of(&[&marked, &marked]), Acknowledged::None);
        assert_eq!(of(&[]), Acknowledged::Unknown);
        for other in [plain, "damaged", &marked.replace("false", "true")] {
            assert_eq!(of(&[&marked, other]), Acknowledged::Unknown, "{other}");
        }
    }
}
