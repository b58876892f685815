//! The namespaces that a connection has written to, which `WAITDC` and tokens cover.
//!
//! A write only sets a flag. The flag is attributed to a namespace when the connection leaves it.

use flotilla_protocol::command::{Command, Family, Flags, Id};
use flotilla_topology::database::{DATABASES, database_name};
use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};

/// The namespaces to which a connection has sent writes, whatever their outcomes.
#[derive(Default)]
pub(super) struct Written {
    selected: AtomicBool,
    /// One of those writes is of a kind that only a home accepts.
    needs_home: AtomicBool,
    others: BTreeSet<String>,
}

impl Written {
    /// Records a write to the selected namespace.
    #[inline]
    pub(super) fn note(&self) {
        self.selected.store(true, Ordering::Relaxed);
    }

    /// Must be called before the selected namespace changes.
    pub(super) fn leave(&mut self, namespace: &str) {
        *self.needs_home.get_mut() = false;
        if std::mem::take(self.selected.get_mut()) {
            self.others.insert(namespace.to_owned());
        }
    }

    /// Notes the databases that a command writes besides the selected namespace.
    pub(super) fn note_targets(&mut self, command: &Command) {
        self.others.extend(other_databases(command).into_iter().map(str::to_owned));
    }

    /// Notes whether any of these commands changes keys. A script is assumed to if it declares one.
    #[inline]
    pub(super) fn note_changes<'c>(&self, commands: impl IntoIterator<Item = &'c Command>) {
        let changes_keys = |command: &Command| {
            let flags = command.spec.flags;
            let may_write = command.spec.family == Family::Scripting && !flags.has(Flags::READONLY);
            flags.has(Flags::WRITE) || (may_write && command.first_key().is_some())
        };
        if !self.has_changed_selected() && commands.into_iter().any(changes_keys) {
            self.needs_home.store(true, Ordering::Relaxed);
        }
    }

    /// Whether the connection has changed keys of the selected namespace since it selected it.
    pub(super) fn has_changed_selected(&self) -> bool {
        self.needs_home.load(Ordering::Relaxed)
    }

    /// Whether a namespace was written before the connection selected its present one.
    pub(super) fn includes(&self, namespace: &str) -> bool {
        self.others.contains(namespace)
    }
}

/// The databases that a command may write besides the selected namespace.
pub(crate) fn other_databases(command: &Command) -> Vec<&'static str> {
    let number = |arg: &[u8]| std::str::from_utf8(arg).ok()?.parse::<i64>().ok();
    let numbers: Vec<i64> = match command.spec.id {
        Id::FlushAll => (0..i64::from(DATABASES)).collect(),
        Id::Move => number(&command.args[2]).into_iter().collect(),
        Id::Copy => command.args[3..].iter().filter_map(|arg| number(arg)).collect(),
        _ => Vec::new(),
    };
    numbers.into_iter().filter_map(database_name).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_group::testing::command;

    #[test]
    fn only_commands_that_change_keys_need_the_home() {
        let mut written = Written::default();
        written.note_changes(&["GET k", "PUBLISH c m", "EVAL s 0", "EVAL_RO s 1 k"].map(command));
        for write in ["SET k v", "EVAL s 1 k"] {
            assert!(!written.has_changed_selected());
            written.note_changes(&[command(write)]);
            assert!(written.has_changed_selected());
            written.leave("default");
        }
    }

    #[test]
    fn only_namespaces_that_were_written_are_remembered() {
        let mut written = Written::default();
        written.leave("default");
        written.note();
        written.leave("jobs");
        written.leave("1");
        written.note_targets(&command("MOVE 7 2"));
        written.note_targets(&command("COPY 8 9 REPLACE DB 3"));
        assert_eq!(Vec::from_iter(&written.others), ["2", "3", "jobs"]);
        written.note_targets(&command("FLUSHALL"));
        assert!(written.includes("default") && written.includes("15"));
    }
}
