//! Namespaces that were created with `--from-peers`, and answer `-LOADING` until they are whole.
//!
//! That depends on the peers' status, so the replication of definitions finds it out. The option is
//! set only at creation: a copy that has served never goes back.

use super::{Done, Refusal, State, refuse};
use crate::state::problems::Problems;
use flotilla_topology::api::NamespaceSpec;
use flotilla_topology::database::join_names;
use flotilla_topology::features::Feature;
use flotilla_topology::ids::NamespaceId;
use std::collections::BTreeMap;
use std::sync::Arc;

/// News of the loading copies.
#[derive(Debug, Clone)]
pub enum NewCopyInput {
    /// What each one waits for, for the status.
    Waits(BTreeMap<NamespaceId, String>),
    /// This one is whole.
    Filled(NamespaceId),
    /// An operator accepts one as it is.
    EndLoading { name: String, dry_run: bool },
}

impl State {
    /// Refuses a new namespace that no peer could ever fill.
    pub(super) fn check_from_peers(&self, spec: &NamespaceSpec) -> Result<(), Refusal> {
        let name = &spec.name;
        if let Err(missing) = self.durable.level().require(Feature::NewCopies) {
            refuse!("--from-peers needs {missing}");
        }
        if !spec.synced {
            refuse!("namespace `{name}` must be synced for its peers to fill it");
        }
        if !self.durable.present_peers().any(|peer| peer.counts()) {
            refuse!("this cluster has no live peer that could fill namespace `{name}`");
        }
        Ok(())
    }

    pub(super) fn take_new_copy(&mut self, input: NewCopyInput) -> Result<Done, Refusal> {
        if let Some(reason) = self.behind() {
            return Ok(Done::Behind(reason));
        }
        match input {
            NewCopyInput::Waits(waits) => self.live.new_copy_waits = Arc::new(waits),
            NewCopyInput::Filled(namespace) => self.clear_from_peers(namespace),
            NewCopyInput::EndLoading { name, dry_run } => return self.end_loading(&name, dry_run),
        }
        Ok(Done::Plain)
    }

    fn end_loading(&mut self, name: &str, dry_run: bool) -> Result<Done, Refusal> {
        let info = self.find_namespace(name)?;
        let line = match info.options.from_peers {
            false => format!("namespace `{name}` does not wait for its peers: nothing changes"),
            true => format!(
                "namespace `{name}` serves the keys that have arrived, and counts as a whole copy: \
                 reads may miss keys, and a write may replace a value that only a peer has"
            ),
        };
        if !dry_run {
            self.clear_from_peers(info.id);
        }
        Ok(Done::Plan { lines: vec![line], done: !dry_run })
    }

    fn clear_from_peers(&mut self, namespace: NamespaceId) {
        if let Some(record) = self.durable_mut().namespaces.get_mut(&namespace) {
            record.info.options.from_peers = false;
        }
    }

    pub(super) fn new_copy_problems(&self, lines: &mut Problems) {
        let mut by_cause: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        for info in self.map.namespaces.iter().filter(|info| info.options.from_peers) {
            let cause = self.live.new_copy_waits.get(&info.id);
            let cause = cause.map_or("it waits for its peers", String::as_str);
            by_cause.entry(cause).or_default().push(&info.spec.name);
        }
        for (cause, names) in by_cause {
            lines.push(format!(
                "the new copy of `{}` answers LOADING until it is whole: {cause}. Only if the \
                 missing data is lost for good, run `flotilla namespace end-loading {} --yes`",
                join_names(names.iter().copied()),
                names.join(" ")
            ));
        }
    }
}
