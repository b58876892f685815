//! Namespaces and their Raft groups: creation, replica placement, options, sync, and deletion.
//!
//! Sync is only ever switched on, and PD remembers whether a namespace was created with it. PD
//! publishes the request and assigns syncers, and each group's leader switches through its own log.

use super::durable::{GroupRecord, NamespaceRecord};
use super::members::check_name;
use super::{Bootstrap, Done, Refusal, State, refuse};
use flotilla_topology::api::{NamespaceInfo, NamespaceSpec, ReplicaInfo};
use flotilla_topology::database::{DEFAULT_NAMESPACE, join_names};
use flotilla_topology::features::Feature;
use flotilla_topology::ids::{GroupId, NamespaceId, ReplicaId};
use flotilla_topology::placement::{GroupLeader, Host, place, ready, spread_leaders};
use flotilla_topology::policy::{Expiration, NamespaceOptions, PublishScope};
use flotilla_topology::slot::SlotRange;
use std::collections::BTreeMap;

/// Groups of one namespace.
pub const PARTITIONS_MAX: u32 = 1_024;

/// Groups of a cluster. Each costs every one of its nodes a timer, a task and some memory.
#[doc(hidden)]
pub const GROUPS_MAX: usize = 2_048;

/// Namespaces of a cluster.
pub const NAMESPACES_MAX: usize = 256;

/// Namespaces that a refusal names at most.
const NAMED_MAX: usize = 32;

/// How a synced namespace gets a number of partitions that no split can give it.
const REGION_BY_REGION: &str =
    "change its partitions region by region with --from-peers, as in docs/operate/growing.md";

impl State {
    /// Creates a namespace. A request without `options` accepts whichever an existing one has,
    /// and one without a size limit accepts any limit.
    pub(super) fn create_namespace(
        &mut self,
        spec: NamespaceSpec,
        mut options: Option<NamespaceOptions>,
    ) -> Result<NamespaceInfo, Refusal> {
        check_spec(&spec)?;
        if let Some(limit) = options.as_mut().and_then(|it| it.size_limit.as_mut()) {
            *limit = self.checked_size_limit(&spec.name, limit.max_bytes.get())?;
        }
        self.check_options(&spec, options.unwrap_or_default())?;
        let mut existing = self.durable.namespaces.values().map(|record| &record.info);
        if let Some(existing) = existing.find(|info| info.spec.name == spec.name) {
            self.check_not_staging(existing)?;
            options.map_or(Ok(()), |options| check_fixed_options(existing, options))?;
            if existing.spec == spec {
                let others = existing.options.of_level_two();
                if options.is_some_and(|options| options.of_level_two() != others) {
                    refuse!(
                        "namespace `{0}` exists with other options: change them with `flotilla \
                         namespace colocate {0}` or `flotilla namespace publish {0}`",
                        spec.name
                    );
                }
                let max_bytes = |it: NamespaceOptions| it.size_limit.map(|it| it.max_bytes);
                let wanted = options.and_then(max_bytes);
                if wanted.is_some() && wanted != max_bytes(existing.options) {
                    refuse!(
                        "namespace `{0}` exists without this size limit: set it with `flotilla \
                         namespace alter {0} --max-size SIZE`",
                        spec.name
                    );
                }
                return Ok(existing.clone());
            }
            let has = &existing.spec;
            if *has == (NamespaceSpec { synced: !spec.synced, ..spec.clone() }) {
                match has.synced {
                    true => refuse!(
                        "namespace `{}` exists and is synced: sync cannot be disabled, because \
                         other clusters have its data",
                        has.name
                    ),
                    false => refuse!(
                        "namespace `{0}` exists and is not synced: enable sync with \
                         `flotilla namespace sync {0}`",
                        has.name
                    ),
                }
            }
            refuse!(
                "namespace `{0}` exists with {1} partitions, {2} replicas, synced = {3}: use the \
                 same settings, choose another name, or {4}",
                has.name,
                has.partitions,
                has.replicas,
                has.synced,
                how_to_change(has, &spec)
            );
        }
        if options.is_some_and(|options| options.from_peers) {
            self.check_from_peers(&spec)?;
        }
        if spec.name == "0" {
            refuse!("a namespace cannot be named `0`: SELECT 0 chooses `{DEFAULT_NAMESPACE}`");
        }
        self.check_group_limits(spec.partitions)?;
        self.check_no_foreign_replicas()?;
        let placed = self.place_groups(&spec)?;
        Ok(self.write_namespace(spec, options.unwrap_or_default(), placed))
    }

    /// Refuses one more namespace with so many groups, if the cluster would have too many.
    pub(super) fn check_group_limits(&self, partitions: u32) -> Result<(), Refusal> {
        let groups = self.durable.groups.len() + partitions as usize;
        if groups > GROUPS_MAX || self.durable.namespaces.len() >= NAMESPACES_MAX {
            refuse!(
                "a cluster can have at most {GROUPS_MAX} groups and {NAMESPACES_MAX} namespaces: \
                 use fewer partitions, or drop a namespace (`flotilla namespace drop NAME`)"
            );
        }
        Ok(())
    }

    fn check_options(
        &self,
        spec: &NamespaceSpec,
        options: NamespaceOptions,
    ) -> Result<(), Refusal> {
        let NamespaceSpec { name, partitions, .. } = spec;
        if !options.is_default()
            && let Err(missing) = self.map.require(Feature::NamespaceOptions)
        {
            refuse!("the options of namespace `{name}` need {missing}");
        }
        if options.colocated && *partitions != 1 {
            refuse!(
                "namespace `{name}` cannot be colocated with {partitions} partitions: a colocated \
                 namespace has one"
            );
        }
        if spec.synced {
            check_may_sync(name, options)?;
        }
        Ok(())
    }

    pub(super) fn find_namespace(&self, name: &str) -> Result<NamespaceInfo, Refusal> {
        check_name("namespace", name)?;
        let all = self.durable.namespaces.values().map(|record| &record.info);
        if let Some(info) = all.clone().find(|info| info.spec.name == name) {
            self.check_not_staging(info)?;
            return Ok(info.clone());
        }
        let all = all.filter(|info| !info.is_staging());
        let known = join_names(all.map(|info| info.spec.name.as_str()).take(NAMED_MAX));
        refuse!("there is no namespace `{name}`; known namespaces: {known}");
    }

    /// Changes the given options of a namespace, or describes what that would do.
    pub(super) fn configure_namespace(
        &mut self,
        name: &str,
        (colocated, publish): (Option<bool>, Option<PublishScope>),
        dry_run: bool,
    ) -> Result<Done, Refusal> {
        let info = self.find_namespace(name)?;
        let mut options = info.options;
        options.colocated = colocated.unwrap_or(options.colocated);
        options.publish = publish.unwrap_or(options.publish);
        self.check_options(&info.spec, options)?;
        let colocates = options.colocated && !info.options.colocated;
        if colocates {
            self.check_not_splitting(&info)?;
        }
        if colocates && !self.map.policy(info.id).allows(Feature::Colocation) {
            refuse!(
                "colocating the synced namespace `{name}` would stop its links: upgrade every \
                 linked cluster to format level 2 first"
            );
        }
        if !dry_run && options != info.options {
            let record = self.durable_mut().namespaces.get_mut(&info.id);
            record.expect("it was found just above").info.options = options;
        }
        let mut lines = what_options_mean(&info, options, dry_run);
        if colocated == Some(false) && (dry_run || info.options.colocated) {
            lines.extend(self.mixed_slots_lines(&info));
        }
        Ok(Done::Plan { lines, done: !dry_run })
    }

    /// Refuses to allocate ids while a node uses some that this PD never allocated.
    pub(super) fn check_no_foreign_replicas(&self) -> Result<(), Refusal> {
        for (name, node) in &self.live.nodes {
            if let Some(foreign) = &node.foreign {
                refuse!(
                    "node `{name}` hosts replica {} of group {}, which this PD never allocated: \
                     PD's store was lost or is an old copy. Restore the current store",
                    foreign.replica,
                    foreign.group
                );
            }
        }
        Ok(())
    }

    /// Chooses the nodes and the preferred leader of each new group.
    fn place_groups(&self, spec: &NamespaceSpec) -> Result<Vec<Placed>, Refusal> {
        let mut hosts = self.hosts();
        // A node without room tends to have the fewest replicas. Rank it behind any count.
        for host in &mut hosts {
            host.replicas += GROUPS_MAX * self.disk_shortage(&host.name);
        }
        let replicas = usize::from(spec.replicas);
        let refusal = |reason: &dyn std::fmt::Display| {
            Refusal(format!("namespace `{}` cannot be placed: {reason}", spec.name))
        };
        ready(&hosts, &self.settings.datacenters, replicas).map_err(|e| refusal(&e))?;
        let placed = place(&hosts, replicas, spec.partitions as usize).map_err(|e| refusal(&e))?;

        let first = self.durable.counters.group;
        let known = self.durable.groups.values().map(|group| GroupLeader {
            group: group.id,
            voters: group.replicas.iter().map(|replica| replica.node.clone()).collect(),
            preferred: Some(group.preferred_leader.clone()),
        });
        let new = (first..).zip(&placed).map(|(id, nodes)| GroupLeader {
            group: GroupId(id),
            voters: nodes.clone(),
            preferred: None,
        });
        // The leaders of existing groups count towards the balance, but creating a namespace does
        // not move them.
        let leaders = spread_leaders(&hosts, &known.chain(new).collect::<Vec<_>>());
        let with_leader = |(id, nodes): (u32, Vec<String>)| {
            let leader = leaders.get(&GroupId(id)).or_else(|| nodes.first()).cloned();
            Placed { leader: leader.expect("a group has one replica at least"), nodes }
        };
        Ok((first..).zip(placed).map(with_leader).collect())
    }

    /// All nodes as placement sees them, plus a dead placeholder for each configured datacenter
    /// without nodes, so that it counts for the spread rule.
    pub(super) fn hosts(&self) -> Vec<Host> {
        let mut carried: BTreeMap<&str, usize> = BTreeMap::new();
        for replica in self.durable.groups.values().flat_map(|group| &group.replicas) {
            *carried.entry(replica.node.as_str()).or_default() += 1;
        }
        let nodes = self.durable.nodes.values().map(|node| &node.info);
        let empty = self.settings.datacenters.iter().filter(|datacenter| {
            !self.durable.nodes.values().any(|node| node.info.datacenter == **datacenter)
        });
        nodes
            .map(|info| Host {
                name: info.name.clone(),
                datacenter: info.datacenter.clone(),
                alive: self.live.shown.nodes.contains(&info.name)
                    && !self.schedule().rules.drained.contains(&info.name),
                replicas: carried.get(info.name.as_str()).copied().unwrap_or(0),
            })
            .chain(empty.map(|datacenter| Host {
                name: String::new(),
                datacenter: datacenter.clone(),
                alive: false,
                replicas: 0,
            }))
            .collect()
    }

    pub(super) fn write_namespace(
        &mut self,
        spec: NamespaceSpec,
        options: NamespaceOptions,
        placed: Vec<Placed>,
    ) -> NamespaceInfo {
        let durable = self.durable_mut();
        let counters = &mut durable.counters;
        let info =
            NamespaceInfo { id: NamespaceId(counters.namespace), spec, switched: false, options };
        counters.namespace += 1;
        if info.spec.name == DEFAULT_NAMESPACE {
            counters.bootstrapped = true;
        }
        let first_group = GroupId(counters.group);
        for (index, placed) in placed.into_iter().enumerate() {
            let id = GroupId(counters.group);
            counters.group += 1;
            let mut birth = Vec::with_capacity(placed.nodes.len());
            for node in placed.nodes {
                birth.push(ReplicaInfo { id: ReplicaId(counters.replica), node });
                counters.replica += 1;
            }
            let group = GroupRecord {
                id,
                namespace: info.id,
                slots: SlotRange::partition(index as u32, info.spec.partitions),
                replicas: birth.clone(),
                former: Vec::new(),
                birth,
                preferred_leader: placed.leader,
                forced: None,
                tenure: None,
                tenures: 0,
            };
            let twin = durable.groups.insert(id, group);
            assert!(twin.is_none(), "a group id must not be allocated twice");
        }
        let record = NamespaceRecord {
            info: info.clone(),
            first_group,
            home: None,
            forced_policy: None,
            split_home: None,
            former_groups: Vec::new(),
        };
        durable.namespaces.insert(info.id, record);
        info
    }

    /// Enables sync, or describes what that would do. Each group's leader applies the change when
    /// it sees the map.
    pub(super) fn sync_namespace(&mut self, name: &str, dry_run: bool) -> Result<Done, Refusal> {
        let info = self.find_namespace(name)?;
        if info.spec.synced {
            let lines = vec![format!("namespace `{name}` is already synced: nothing changes")];
            return Ok(Done::Plan { lines, done: !dry_run });
        }
        check_may_sync(name, info.options)?;
        self.check_has_no_split(&info)?;
        let lines = self.what_sync_means(&info);
        if !dry_run {
            let record = self.durable_mut().namespaces.get_mut(&info.id);
            let info = &mut record.expect("it was found just above").info;
            info.spec.synced = true;
            info.switched = true;
        }
        Ok(Done::Plan { lines, done: !dry_run })
    }

    fn what_sync_means(&self, info: &NamespaceInfo) -> Vec<String> {
        let name = &info.spec.name;
        let groups = self.durable.groups.values().filter(|group| group.namespace == info.id);
        let mut lines = vec![format!(
            "sync is enabled in {} groups of namespace `{name}` within seconds, without blocking \
             writes; existing data counts as written at that moment",
            groups.count()
        )];
        let peers: Vec<String> =
            self.durable.present_peers().map(|peer| format!("`{}`", peer.name)).collect();
        lines.push(match peers.is_empty() {
            true => {
                "there is no other cluster yet: each one added with `flotilla link add` gets a \
                 full sync"
                    .to_owned()
            }
            false => format!(
                "each group runs a full sync to {}; a peer refuses the link until it has a synced \
                 namespace `{name}`",
                peers.join(", ")
            ),
        });
        if info.options.colocated {
            lines.push(format!(
                "`{name}` is colocated, so a peer also refuses the link unless its namespace has \
                 one partition"
            ));
        }
        if !info.options.routing.is_key() {
            lines.push(format!(
                "`{name}` is routed by {}, so a peer also refuses the link unless its namespace \
                 was created with {}",
                info.options.routing,
                info.options.routing.flags()
            ));
        }
        lines.push(
            "for a key that exists in several clusters, the cluster that enables sync last wins; \
             hashes are merged field by field"
                .to_owned(),
        );
        lines.push(
            "from then on, deletes leave tombstones until every live cluster has seen them"
                .to_owned(),
        );
        lines.push("this cannot be undone".to_owned());
        lines
    }

    /// A line that names the namespaces which could be synced but are not, if there are any.
    pub(super) fn stays_here(&self) -> Option<String> {
        let unsynced = self.durable.namespaces.values().filter(|record| !record.info.spec.synced);
        let unsynced = unsynced.filter(|record| record.info.options.expiration.is_consistent());
        let unsynced = unsynced.filter(|record| !record.info.is_staging());
        let names: Vec<&str> = unsynced.map(|record| record.info.spec.name.as_str()).collect();
        if names.is_empty() {
            return None;
        }
        let all = join_names(names.iter().copied()).replace(", ", "`, `");
        let names = names.join(" ");
        Some(format!(
            "`{all}` will not be replicated until you run `flotilla namespace sync {names}`"
        ))
    }

    pub(super) fn drop_namespace(&mut self, name: &str) -> Result<Done, Refusal> {
        check_name("namespace", name)?;
        let found = self.durable.namespaces.values().find(|ns| ns.info.spec.name == name);
        let Some(id) = found.map(|record| record.info.id) else { return Ok(Done::Plain) };
        // Every voter must know first, or a namespace of the same name would inherit the votes.
        if self.is_automatic(name) {
            refuse!(
                "namespace `{name}` fails over automatically: first turn that off with `flotilla \
                 namespace home {name} CLUSTER --manual`"
            );
        }
        self.check_split_allows_drop(id)?;
        if let Some((staging, split)) = self.split_of(id) {
            self.drop_staging(staging, split);
        }
        self.remove_namespace(id);
        Ok(Done::Plain)
    }

    /// Removes a namespace with its groups, whose data the nodes then delete.
    pub(super) fn remove_namespace(&mut self, id: NamespaceId) {
        self.live.splits.remove(&id);
        self.live.swaps.remove(&id);
        self.live.child_sizes.remove(&id);
        let durable = self.durable_mut();
        durable.schedule.spoiled_splits.remove(&id);
        durable.namespaces.remove(&id);
        durable.groups.retain(|_, group| group.namespace != id);
        self.forget_rules();
        let left = self.durable.clone();
        self.live.forget_groups(|group| !left.groups.contains_key(&group));
    }

    /// Creates `default` and the databases once as many nodes are alive as are expected.
    pub(super) fn bootstrap(&mut self) {
        if self.waits_for().is_none() {
            // All or none: `problems` reports a refusal, and every step tries again.
            let mut next = self.clone();
            if next.create_initial_namespaces().is_ok() {
                *self = next;
            }
        }
    }

    pub(super) fn create_initial_namespaces(&mut self) -> Result<(), Refusal> {
        let Bootstrap { partitions, replicas, colocated, databases, routing, expiration, .. } =
            self.settings.bootstrap;
        let synced = self.durable.present_peers().next().is_some();
        let spec = |name: String, partitions| NamespaceSpec { name, partitions, replicas, synced };
        let mut options = NamespaceOptions::COLOCATED;
        options.from_peers = synced && self.settings.bootstrap.from_peers;
        if databases > 1 {
            // Before `default` exists, because that ends the bootstrap.
            self.check_options(&spec("1".to_owned(), 1), options)?;
        }
        let default = spec(DEFAULT_NAMESPACE.to_owned(), partitions);
        let mut own = NamespaceOptions::default();
        (own.colocated, own.routing, own.expiration) = (colocated, routing, expiration);
        own.from_peers = options.from_peers;
        let (default, own) = self.like_peers(default, own);
        self.create_namespace(default, (!own.is_default()).then_some(own))?;
        for name in (1..databases).map(|number| number.to_string()) {
            // An operator may have created it already, with other settings.
            if self.durable.namespaces.values().all(|known| known.info.spec.name != name) {
                let refusal = |Refusal(why)| Refusal(format!("database {name}: {why}"));
                let (spec, options) = self.like_peers(spec(name.clone(), 1), options);
                self.create_namespace(spec, Some(options)).map_err(refusal)?;
            }
        }
        Ok(())
    }

    /// What delays the creation of the namespace `default`: `None` if nothing does, `Some("")` if
    /// it was already created.
    pub(super) fn waits_for(&self) -> Option<String> {
        if self.durable.counters.bootstrapped {
            return Some(String::new());
        }
        let expected = self.settings.bootstrap.nodes;
        let alive = &self.live.shown.nodes;
        if alive.len() < expected {
            let names = alive.iter().map(String::as_str).collect::<Vec<_>>().join(", ");
            return Some(format!(
                "{expected} nodes are expected and {} are alive ({names})",
                alive.len()
            ));
        }
        let replicas = usize::from(self.settings.bootstrap.replicas);
        let unready = ready(&self.hosts(), &self.settings.datacenters, replicas).err();
        let unready = unready.map(|error| error.to_string());
        unready.or_else(|| self.awaits_voters()).or_else(|| self.awaits_peer_databases())
    }
}

/// The placement of one group.
pub(super) struct Placed {
    pub nodes: Vec<String>,
    pub leader: String,
}

/// The command that splits a namespace in every cluster that has it.
pub(super) fn split_command(spec: &NamespaceSpec, partitions: u32) -> String {
    let scope = if spec.synced { " --all-clusters" } else { "" };
    format!("`flotilla namespace split {} --partitions {partitions}{scope}`", spec.name)
}

/// How a namespace gets other partitions or replicas without losing its data.
fn how_to_change(has: &NamespaceSpec, wanted: &NamespaceSpec) -> String {
    let NamespaceSpec { name, partitions, replicas, .. } = wanted;
    if *partitions == has.partitions {
        format!("change it with `flotilla namespace alter {name} --replicas {replicas}`")
    } else if partitions.is_multiple_of(has.partitions) {
        format!("grow it with {}", split_command(has, *partitions))
    } else if has.synced {
        REGION_BY_REGION.to_owned()
    } else {
        format!(
            "grow it to a multiple of {} with `flotilla namespace split {name} --partitions N`",
            has.partitions
        )
    }
}

/// Refuses to change the options that decide how rows are stored.
fn check_fixed_options(existing: &NamespaceInfo, wanted: NamespaceOptions) -> Result<(), Refusal> {
    let (name, has) = (&existing.spec.name, existing.options);
    if (has.routing, has.expiration) != (wanted.routing, wanted.expiration) {
        refuse!(
            "namespace `{name}` exists with {} and --expiration {}, which are fixed at creation: \
             use the same settings, choose another name, or drop it first (`flotilla namespace \
             drop {name}`)",
            has.routing.flags(),
            has.expiration
        );
    }
    Ok(())
}

/// A synced namespace must keep an expired key until every cluster has seen it.
pub(super) fn check_may_sync(name: &str, options: NamespaceOptions) -> Result<(), Refusal> {
    if options.expiration == Expiration::Local {
        refuse!(
            "namespace `{name}` cannot be synced or have a home with local expiration: use a \
             namespace with `--expiration consistent`"
        );
    }
    Ok(())
}

/// The consequences of giving a namespace these options, for the operator.
fn what_options_mean(
    info: &NamespaceInfo,
    options: NamespaceOptions,
    dry_run: bool,
) -> Vec<String> {
    let (name, synced) = (&info.spec.name, info.spec.synced);
    let (is, would) = if dry_run { ("would be", "would ") } else { ("is", "") };
    let mut lines = Vec::new();
    match (info.options.colocated, options.colocated) {
        (false, true) => lines.push(format!(
            "namespace `{name}` {is} colocated: on the plain port, commands, transactions and \
             scripts may use any keys together; a linked cluster refuses its writes unless it has \
             one partition for `{name}`"
        )),
        (true, false) => lines.push(format!(
            "namespace `{name}` {} colocated: {}, keys that are used together {would}need one \
             hash tag",
            if dry_run { "would no longer be" } else { "is no longer" },
            if synced { "from then on" } else { "once it is synced" }
        )),
        _ => {}
    }
    if options.publish != info.options.publish {
        lines.push(match options.publish {
            PublishScope::Local => {
                format!("messages published in `{name}` {would}stay in this cluster")
            }
            PublishScope::Mesh => format!(
                "messages published in `{name}` {would}also reach subscribers in linked clusters, \
                 at most once{}",
                if synced { "" } else { ", when the namespace is synced" }
            ),
        });
    }
    if lines.is_empty() {
        lines.push(format!("namespace `{name}` already has these options: nothing changes"));
    }
    lines
}

pub(super) fn check_spec(spec: &NamespaceSpec) -> Result<(), Refusal> {
    check_name("namespace", &spec.name)?;
    if !(1..=PARTITIONS_MAX).contains(&spec.partitions) {
        refuse!(
            "namespace `{}` cannot have {} partitions: use 1 to {PARTITIONS_MAX}",
            spec.name,
            spec.partitions
        );
    }
    if !matches!(spec.replicas, 1 | 3 | 5) {
        refuse!(
            "namespace `{}` cannot have {} replicas: use 1, 3 or 5; an even number tolerates no \
             more failures than the odd number below it",
            spec.name,
            spec.replicas
        );
    }
    Ok(())
}
