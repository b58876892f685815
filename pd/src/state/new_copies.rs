//! New copies of synced namespaces: the databases that a wiped or added cluster takes from its
//! peers, the replacement of an unused copy, and the copies that answer `-LOADING` until they are
//! whole.
//!
//! The peers' status is needed for that, so the replication of definitions fetches it. A copy gets
//! the option `from_peers` at its creation, or before it is replaced. One that has had data never
//! goes back for longer than that attempt.

use super::{Done, Refusal, State, refuse};
use crate::state::problems::Problems;
use flotilla_topology::api::{CopyStep, MaxSize, NamespaceInfo, NamespaceSpec};
use flotilla_topology::database::join_names;
use flotilla_topology::features::Feature;
use flotilla_topology::ids::NamespaceId;
use flotilla_topology::policy::NamespaceOptions;
use std::collections::BTreeMap;
use std::sync::Arc;

/// How long a new store waits for the first result of asking its peers.
const ASK_PEERS_MS: u64 = 5_000;

/// The databases of the peers whose PDs have answered.
#[derive(Debug, Clone, Default)]
pub struct PeerDatabases {
    /// By name, the copy from which a new one inherits.
    pub models: BTreeMap<String, NamespaceInfo>,
    /// Some peer has replicated with this cluster before, so this one was wiped.
    pub knew_cluster: bool,
}

/// News of the new copies.
#[derive(Debug, Clone)]
pub enum NewCopyInput {
    /// The result of asking the peers.
    Peers(PeerDatabases),
    /// A rejoin or a rebuild changes one.
    Step { name: String, step: CopyStep },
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
            NewCopyInput::Peers(found) => self.live.peer_databases = Some(Arc::new(found)),
            NewCopyInput::Step { name, step } => return self.change_copy(&name, step),
            NewCopyInput::Waits(waits) => self.live.new_copy_waits = Arc::new(waits),
            NewCopyInput::Filled(namespace) => self.set_from_peers(namespace, false),
            NewCopyInput::EndLoading { name, dry_run } => return self.end_loading(&name, dry_run),
        }
        Ok(Done::Plain)
    }

    /// Why a new store must not create its databases yet. A peer that is down does not delay that.
    pub(super) fn awaits_peer_databases(&self) -> Option<String> {
        let is_asking = self.settings.bootstrap.asks_peers && self.live.peer_databases.is_none();
        (is_asking && self.live.now_ms < self.live.began_ms + ASK_PEERS_MS)
            .then(|| "the PDs of the other clusters are being asked for their databases".to_owned())
    }

    /// The settings of a database that is configured like this. In a first deployment they stay, so
    /// that they do not depend on which cluster starts first.
    pub(super) fn like_peers(
        &self,
        spec: NamespaceSpec,
        options: NamespaceOptions,
    ) -> (NamespaceSpec, NamespaceOptions) {
        let peers = self.live.peer_databases.as_ref().filter(|_| spec.synced);
        let peers = peers.filter(|it| it.knew_cluster || options.from_peers);
        let Some(model) = peers.and_then(|it| it.models.get(&spec.name)) else {
            return (spec, options);
        };
        let mut copy = model.new_copy_in_place_of((&spec, options), self.durable.level());
        // A wiped cluster serves before an operator has it rejoin.
        copy.options.from_peers = options.from_peers;
        (copy.spec, copy.options)
    }

    fn change_copy(&mut self, name: &str, step: CopyStep) -> Result<Done, Refusal> {
        if let Err(missing) = self.durable.level().require(Feature::ReplacedCopies) {
            refuse!("changing the copy of `{name:.80}` needs {missing}");
        }
        if self.listens() {
            return Ok(Done::NotYet);
        }
        let info = self.find_namespace(name)?;
        self.check_has_no_split(&info)?;
        match step {
            CopyStep::Adopt { options } => {
                let changes = (Some(options.colocated), Some(options.publish));
                self.configure_namespace(name, changes, false)?;
                if let Some(limit) = options.size_limit {
                    self.set_size_limit(name, MaxSize::Bytes(limit.max_bytes.get()), false)?;
                }
            }
            CopyStep::Close => self.set_from_peers(info.id, true),
            CopyStep::Open { namespace } => self.set_from_peers(namespace, false),
            CopyStep::Replace { partitions, options, epoch } => {
                if !info.options.from_peers || epoch != self.durable.counters.epoch {
                    refuse!("namespace `{name}` may have taken writes since it was checked");
                }
                // The placement is the operator's, and outlives the groups.
                let placement = self.schedule().rules.namespaces.get(name).cloned();
                self.remove_namespace(info.id);
                self.create_namespace(NamespaceSpec { partitions, ..info.spec }, Some(options))?;
                let rules = &mut self.durable_mut().schedule.rules;
                rules.namespaces.extend(placement.map(|it| (name.to_owned(), it)));
            }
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
            self.set_from_peers(info.id, false);
        }
        Ok(Done::Plan { lines: vec![line], done: !dry_run })
    }

    fn set_from_peers(&mut self, namespace: NamespaceId, from_peers: bool) {
        if let Some(record) = self.durable_mut().namespaces.get_mut(&namespace) {
            record.info.options.from_peers = from_peers;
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
