//! Decides what a restore does with a namespace, from the state of its groups. No I/O.

use crate::error::{Error, Result};
use flotilla_base::time::format_time;
use flotilla_group::messages::backup::Progress;
use flotilla_topology::ids::GroupId;
use flotilla_topology::slot::SlotRange;
use serde::Serialize;

/// What a restore does with a namespace.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Action {
    /// Creates and loads it.
    Create,
    /// Loads it. It exists and is empty.
    Load,
    /// Continues an unfinished load.
    Resume,
    /// Nothing: the same state was restored into it before.
    AlreadyRestored,
    /// Nothing: it is empty in the backup, and the target has no usable namespace of its name.
    SkipEmpty,
}

impl Action {
    /// Whether it changes the target.
    pub fn loads(self) -> bool {
        matches!(self, Action::Create | Action::Load | Action::Resume)
    }
}

/// A group of a target.
#[derive(Debug, Clone, Copy)]
pub(super) struct GroupState {
    pub(super) group: GroupId,
    pub(super) slots: SlotRange,
    /// Of its latest restore.
    pub(super) progress: Option<Progress>,
    pub(super) has_keys: bool,
}

/// The action for an existing namespace, and what to lock it with: `wanted`, or the attempt that
/// is resumed.
pub(super) fn decide(wanted: Progress, groups: &[GroupState]) -> Result<(Action, Progress)> {
    let is_same = |it: &Progress| (it.source, it.at_ms) == (wanted.source, wanted.at_ms);
    let mut loading = groups.iter().filter_map(|it| it.progress).filter(|it| it.loading);
    if let Some(first) = loading.next() {
        if is_same(&first) && loading.all(|other| other.attempt == first.attempt) {
            return Ok((Action::Resume, Progress { attempt: first.attempt, ..wanted }));
        }
        return Err(Error::Refused(format!(
            "another restore, of the state at {}, has not finished: repeat that one, or undo it \
             with `flotilla restore --rollback`",
            format_time(first.at_ms)
        )));
    }
    let has_keys = groups.iter().any(|group| group.has_keys);
    let was_restored = groups.iter().all(|group| group.progress.as_ref().is_some_and(is_same));
    let had_keys = groups.iter().any(|group| group.progress.is_some_and(|it| it.batches > 0));
    match (was_restored, has_keys) {
        (true, _) if has_keys || !had_keys => Ok((Action::AlreadyRestored, wanted)),
        (_, false) => Ok((Action::Load, wanted)),
        (_, true) => Err(Error::Refused(
            "it is not empty: --in-place restores into a namespace that has keys".to_owned(),
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_restore_is_resumed_or_skipped_only_if_it_is_the_same() {
        let wanted = Progress { source: 1, at_ms: 2, attempt: 9, ..Progress::default() };
        let done = Progress { attempt: 5, batches: 3, ..wanted };
        let (loading, other) = (Progress { loading: true, ..done }, Progress { at_ms: 3, ..done });
        let decided = |groups: [(Option<Progress>, bool); 2]| {
            let state = |(progress, has_keys)| GroupState {
                group: GroupId(1),
                slots: SlotRange::ALL,
                progress,
                has_keys,
            };
            decide(wanted, &groups.map(state)).ok().map(|(action, it)| (action, it.attempt))
        };
        for (groups, expected) in [
            ([(None, false), (Some(other), false)], Some((Action::Load, 9))),
            ([(None, false), (None, true)], None),
            ([(Some(loading), true), (None, false)], Some((Action::Resume, 5))),
            ([(Some(done), true), (Some(loading), true)], Some((Action::Resume, 5))),
            ([(Some(Progress { loading: true, ..other }), true), (None, false)], None),
            ([(Some(done), true), (Some(done), false)], Some((Action::AlreadyRestored, 9))),
            ([(Some(done), true), (None, false)], None),
            // It was flushed since.
            ([(Some(done), false), (Some(done), false)], Some((Action::Load, 9))),
        ] {
            assert_eq!(decided(groups), expected, "{groups:?}");
        }
    }
}
