//! Archives, exports and unfinished restores in the status. Groups store them, and their leaders
//! report them.

use crate::state::State;
use crate::state::problems::Problems;
use flotilla_topology::api::{ArchiveStatus, NodeReport, RESTORE_PROBLEM_PREFIX};
use std::collections::BTreeSet;

/// Until an idle group has an entry of a new format level: an archiver moves its hold every 10 s.
/// The rest is for the map to reach the node, and for the age of its report.
const FIRST_ENTRY_SECONDS: f64 = 15.0;

/// The least time for which PD remembers that the format level has risen.
const LEVEL_RISE_KEPT_MS: u64 = 60_000;

impl State {
    fn node_reports(&self) -> impl Iterator<Item = &NodeReport> {
        self.live.shown.nodes.iter().filter_map(|name| self.report_of(name))
    }

    pub(in crate::state) fn archives(&self) -> Vec<ArchiveStatus> {
        ArchiveStatus::combine(self.node_reports().flat_map(|report| report.archives.clone()))
    }

    pub(super) fn archive_notices(&self, lines: &mut Vec<String>) {
        lines.extend(self.archives().iter().filter(|it| problem(it).is_none()).map(notice));
    }

    pub(in crate::state) fn archive_problems(&self, lines: &mut Problems) {
        lines.extend(self.archives().iter().filter_map(problem));
    }

    /// An archiver of an earlier release stalls when the level rises. It would take a swap for a
    /// drop, and release the log that it has not read. Reports name neither an archive's release
    /// nor its namespaces, so every late one counts. An exporter keeps its hold and loses nothing.
    pub(in crate::state) fn late_archive_refusal(&self) -> Option<String> {
        let cause = |it: &ArchiveStatus| match is_late(it) {
            true => problem(it),
            false => self.behind_level_rise(it),
        };
        let cause = self.archives().iter().filter(|it| !it.export).find_map(cause)?;
        Some(format!(
            "{cause}; with --force the split goes ahead, and a running archiver of an earlier \
             release loses the writes that it has not read"
        ))
    }

    /// Stops doubting the archivers once every group has reported them for a while after the rise.
    pub(in crate::state) fn forget_level_rise(&mut self) {
        let is_old = |ms: u64| self.live.now_ms >= ms + LEVEL_RISE_KEPT_MS;
        if self.live.level_raised_ms.is_some_and(is_old)
            && self.leaderless().is_empty()
            && self.archives().iter().all(|it| it.export || self.behind_level_rise(it).is_none())
        {
            self.live.level_raised_ms = None;
            self.durable_mut().schedule.level_has_risen = false;
        }
    }

    /// An archiver has shown that it reads a new level once it is past the latest time at which it
    /// could have stalled. That includes one `--interval`, which is at most half of `--max-lag`.
    fn behind_level_rise(&self, archive: &ArchiveStatus) -> Option<String> {
        let since_ms = self.live.now_ms.saturating_sub(self.live.level_raised_ms?);
        let read_seconds = since_ms as f64 / 1e3 - archive.lag_seconds;
        let missing = FIRST_ENTRY_SECONDS + archive.lag_max_seconds / 2.0 - read_seconds;
        (missing > 0.0).then(|| {
            format!(
                "the format level has just risen, and {} may not follow it: upgrade its `flotilla \
                 backup --follow` if it is older than the cluster, and try again in about {} s",
                named(archive),
                missing.ceil()
            )
        })
    }

    pub(in crate::state) fn restore_problems(&self, lines: &mut Problems) {
        let groups = self.node_reports().flat_map(|report| &report.restoring);
        let groups = groups.filter_map(|id| self.durable.groups.get(id));
        let namespaces = groups.filter_map(|group| self.durable.namespaces.get(&group.namespace));
        for name in namespaces.map(|it| &it.info.spec.name).collect::<BTreeSet<_>>() {
            lines.push(format!(
                "{RESTORE_PROBLEM_PREFIX}`{name}` has not finished, so keys are missing or answer \
                 LOADING: if `flotilla restore` has stopped, repeat it with the same options, or \
                 end it in this cluster with `flotilla restore --rollback`"
            ));
        }
    }
}

fn is_late(archive: &ArchiveStatus) -> bool {
    archive.lag_seconds > archive.lag_max_seconds
}

fn named(archive: &ArchiveStatus) -> String {
    let kind = if archive.export { "export" } else { "archive" };
    format!("{kind} {} at {:?}", archive.id, archive.location)
}

fn notice(archive: &ArchiveStatus) -> String {
    let state = match archive.needs_base {
        true if archive.export => "is taking a snapshot".to_owned(),
        true => "is taking a base".to_owned(),
        false => format!("is at most {:.0} s behind", archive.lag_seconds.ceil()),
    };
    format!("{} {state}; gaps: {}", named(archive), archive.gaps)
}

fn problem(archive: &ArchiveStatus) -> Option<String> {
    let (command, remedy) = match archive.export {
        true => ("export", "its files are out of date until its new snapshot is complete"),
        false => ("backup", "later writes can be restored once its new base is complete"),
    };
    if is_late(archive) {
        return Some(format!(
            "{} is {:.0} s behind: check its `flotilla {command} --follow` and upgrade it if it \
             is older than the cluster, or end it with `flotilla {command} --release {}`",
            named(archive),
            archive.lag_seconds,
            archive.id
        ));
    }
    let has_gap = archive.needs_base && archive.gaps > 0;
    has_gap.then(|| {
        format!(
            "{} has a gap: {remedy}; upgrade its `flotilla {command} --follow` if that is older \
             than the cluster",
            named(archive)
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_archive_is_a_problem_while_it_is_late_or_lacks_a_base_after_a_gap() {
        let archive = |lag_seconds, gaps, needs_base| ArchiveStatus {
            id: "0a".into(),
            location: "/b\n".into(),
            lag_seconds,
            lag_max_seconds: 120.0,
            gaps,
            needs_base,
            export: false,
        };
        assert_eq!(problem(&archive(9.0, 0, true)), None);
        assert_eq!(problem(&archive(9.0, 1, false)), None);
        assert!(problem(&archive(9.0, 1, true)).unwrap().contains("has a gap"));
        let both = ArchiveStatus::combine([archive(1.0, 0, false), archive(121.0, 0, false)]);
        assert!(problem(&both[0]).unwrap().contains(r#""/b\n" is 121 s behind"#));
        let export = ArchiveStatus { export: true, ..archive(121.0, 0, false) };
        assert!(problem(&export).unwrap().ends_with("`flotilla export --release 0a`"));
    }
}
