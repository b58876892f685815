//! Decides what `namespace apply` does, and what it only reports. No I/O.
//!
//! * Nothing changes while a cluster is silent or fenced: it may have data, or a later home.
//! * A new namespace is created at its home first. So a home that lacks it has lost it, and gets no
//!   empty copy.
//! * A further copy follows those that exist, which may have been split or moved since.
//! * The voters keep a record after `--manual`. Only a namespace without one gets a policy.

use super::PARTITIONS_DEFAULT;
use flotilla_failover::status::NamespaceStatus;
use flotilla_procedures::clusters::Snapshot;
use flotilla_topology::Site;
use flotilla_topology::api::{ClusterMap, MaxSize, NamespaceInfo, NamespaceSpec};
use flotilla_topology::database::database_number;
use flotilla_topology::features::Feature;
use flotilla_topology::file::namespace::{Failover, Namespace};
use flotilla_topology::ids::ClusterId;
use flotilla_topology::inheritance::model_copy;
use flotilla_topology::policy::{NamespaceOptions, PublishScope, SizeLimit};
use flotilla_topology::units::format_size;

/// What the clusters of the file report.
#[derive(Default)]
pub struct Observed {
    pub snapshot: Snapshot,
    /// The failover records of all of them.
    pub policies: Vec<NamespaceStatus>,
}

#[derive(Debug, Default)]
pub struct Plan {
    pub steps: Vec<Step>,
    /// What exists and is not as declared, each with its remedy.
    pub differences: Vec<String>,
    /// Why something cannot be checked or created now.
    pub blocked: Vec<String>,
}

#[derive(Debug)]
pub struct Step {
    pub namespace: String,
    pub cluster: ClusterId,
    pub action: Action,
}

#[derive(Debug)]
pub enum Action {
    Create {
        spec: NamespaceSpec,
        options: NamespaceOptions,
        home: Option<String>,
    },
    /// Gives a database its first home. PD creates databases without one.
    AssignHome,
    Automate(Failover),
    Update(Setting),
}

/// A declared value that can be changed, and changed back.
#[derive(Debug, Clone, Copy)]
pub enum Setting {
    Colocated(bool),
    Publish(PublishScope),
    MaxSize(MaxSize),
}

/// What a run may change.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    /// It adds the missing copies of existing namespaces.
    Copies,
    /// It also creates namespaces, and gives them their first home and policy.
    Missing,
    /// It also sets each [`Setting`] as declared.
    Settings,
}

impl Step {
    pub fn describe(&self, cluster: &str) -> String {
        let name = &self.namespace;
        match &self.action {
            Action::Create { spec, options, home } => format!(
                "create `{name}` in `{cluster}`: partitions {}{}{}",
                spec.partitions,
                home.as_ref().map_or(String::new(), |home| format!(", home {home}")),
                if options.from_peers { ", from peers" } else { "" }
            ),
            Action::Update(setting) => {
                let key = match setting {
                    Setting::Colocated(_) => "colocated",
                    Setting::Publish(_) => "publish",
                    Setting::MaxSize(_) => "max_size",
                };
                format!("set {key} of `{name}` in `{cluster}` as declared")
            }
            Action::AssignHome => format!("make `{cluster}` the home of `{name}`"),
            Action::Automate(policy) => {
                format!("set the policy of `{name}` in `{cluster}`: {}", policy.flags())
            }
        }
    }
}

pub fn plan(site: &Site, observed: &Observed, scope: Scope) -> Plan {
    let only_copies = scope == Scope::Copies;
    let mut plan = Plan { blocked: obstacles(site, &observed.snapshot), ..Plan::default() };
    let may_change = plan.blocked.is_empty();
    for declared in &site.namespaces {
        let maps = observed.snapshot.statuses.values().map(|status| &status.map);
        let copies = maps.filter_map(|map| Some((map, map.namespace_named(&declared.name)?)));
        let entry = Entry { site, observed, declared, copies: copies.collect() };
        for (map, info) in &entry.copies {
            for (line, setting) in copy_differences(declared, map, info) {
                match setting.filter(|_| may_change && scope == Scope::Settings) {
                    Some(it) => plan.steps.push(entry.step(map.cluster, Action::Update(it))),
                    None => plan.differences.push(line),
                }
            }
        }
        plan.differences.extend(entry.home_difference());
        plan.differences.extend(entry.policy_difference());
        if !may_change || (only_copies && entry.copies.is_empty()) {
            continue;
        }
        match entry.creations() {
            Ok(steps) if only_copies => plan.steps.extend(steps),
            Ok(steps) => plan.steps.extend(steps.into_iter().chain(entry.home_steps())),
            Err(why) => plan.blocked.push(format!("`{}` is not created: {why}", declared.name)),
        }
    }
    // The other steps wait for links, which a missing copy holds up.
    plan.steps.sort_by_key(|step| !matches!(step.action, Action::Create { .. }));
    plan
}

fn obstacles(site: &Site, snapshot: &Snapshot) -> Vec<String> {
    let (clusters, mut found) = (&site.topology.clusters, Vec::new());
    for cluster in clusters {
        let name = &cluster.name;
        let silence = snapshot.silent.get(&cluster.id);
        found.extend(silence.map(|why| format!("`{name}` does not answer ({why})")));
        let Some(status) = snapshot.statuses.get(&cluster.id) else { continue };
        if status.map.namespaces.is_empty() {
            found.push(format!("`{name}` has not created its databases yet"));
        }
        for other in clusters.iter().filter(|other| other.id != cluster.id) {
            match status.map.peer(other.id) {
                Some(peer) if peer.counts() => {}
                Some(_) => found.push(format!("`{name}` has fenced `{}`", other.name)),
                None => found.push(format!("`{name}` has no link to `{}`", other.name)),
            }
        }
        for peer in &status.map.peers {
            if peer.counts() && site.topology.cluster(peer.id).is_none() {
                found.push(format!("the file lacks `{}`, a peer of `{name}`", peer.name));
            }
        }
    }
    found.iter().map(|why| format!("{why}, so nothing is created: see `flotilla status`")).collect()
}

/// One declared namespace, and what exists of it.
struct Entry<'a> {
    site: &'a Site,
    observed: &'a Observed,
    declared: &'a Namespace,
    copies: Vec<(&'a ClusterMap, &'a NamespaceInfo)>,
}

impl Entry<'_> {
    fn step(&self, cluster: ClusterId, action: Action) -> Step {
        Step { namespace: self.declared.name.clone(), cluster, action }
    }

    fn present_home(&self) -> Option<&String> {
        self.observed.snapshot.home(&self.declared.name).map(|home| &home.name)
    }

    /// The home after this run. A named namespace without one may have writers in every cluster.
    fn final_home(&self) -> Option<&String> {
        let is_synced_database = database_number(&self.declared.name).is_some()
            && self.copies.iter().all(|(_, info)| info.spec.synced);
        let gets_one = self.copies.is_empty() || is_synced_database;
        self.present_home().or(self.declared.home.as_ref().filter(|_| gets_one))
    }

    fn policy(&self) -> Option<&NamespaceStatus> {
        let records = self.observed.policies.iter().filter(|it| it.namespace == self.declared.name);
        records.max_by_key(|record| record.version)
    }

    fn creations(&self) -> Result<Vec<Step>, String> {
        let name = &self.declared.name;
        let home = if self.copies.is_empty() { self.final_home() } else { self.present_home() };
        let mut clusters = Vec::from_iter(&self.site.topology.clusters);
        clusters.sort_by_key(|cluster| Some(&cluster.name) != home);
        let mut steps = Vec::new();
        for cluster in clusters {
            let map = &self.observed.snapshot.statuses[&cluster.id].map;
            if map.namespace_named(name).is_some() {
                continue;
            }
            let (mut spec, mut options) = settings(self.declared, cluster.replicas);
            if let Some(source) = self.source(&cluster.name)? {
                let declared_limit = self.declared.max_size.map(|_| options.size_limit);
                NamespaceInfo { spec, options, .. } = source.new_copy(cluster.replicas, map.level);
                options.size_limit = declared_limit.unwrap_or(options.size_limit);
            }
            if options.size_limit.is_some() && !map.allows(Feature::SizeLimits) {
                return Err(format!("max_size needs format level 5: upgrade `{}`", map.name));
            }
            steps
                .push(self.step(cluster.id, Action::Create { spec, options, home: home.cloned() }));
        }
        Ok(steps)
    }

    /// The copy that a new one in `target` follows. `None` if the new one starts empty.
    fn source(&self, target: &str) -> Result<Option<&NamespaceInfo>, String> {
        let is_synced = self.declared.synced || self.copies.iter().any(|(_, it)| it.spec.synced);
        if self.copies.is_empty() || !is_synced {
            return Ok(None);
        }
        let maps = self.copies.iter().map(|(map, _)| *map);
        let Some((map, source)) = model_copy(maps, &self.declared.name) else {
            return Err(format!("no copy can fill `{target}`: each is loading or not synced"));
        };
        if self.present_home().is_some_and(|home| home == target) {
            return Err(format!(
                "its home `{target}` lacks it, and would start empty although `{}` has a copy: \
                 `flotilla status` says how to go on",
                map.name
            ));
        }
        match self.copies.iter().find(|(map, info)| map.split_of(info.id).is_some()) {
            Some((map, _)) => Err(format!("`{}` is splitting it: finish or cancel that", map.name)),
            None => Ok(Some(source)),
        }
    }

    fn home_steps(&self) -> Vec<Step> {
        let mut clusters = self.site.topology.clusters.iter();
        let Some(home) = clusters.find(|it| Some(&it.name) == self.final_home()) else {
            return Vec::new();
        };
        let mut steps = Vec::new();
        if !self.copies.is_empty() && self.present_home().is_none() {
            steps.push(self.step(home.id, Action::AssignHome));
        }
        let is_first = self.copies.is_empty() || self.policy().is_none();
        let policy = self.declared.failover.filter(|policy| policy.automatic && is_first);
        steps.extend(policy.map(|policy| self.step(home.id, Action::Automate(policy))));
        steps
    }

    fn home_difference(&self) -> Option<String> {
        let (name, wanted) = (&self.declared.name, self.declared.home.as_ref()?);
        let has = match self.final_home() {
            Some(home) if home == wanted => return None,
            Some(home) => format!("its home in `{home}`"),
            None => "no home".to_owned(),
        };
        Some(format!("`{name}` has {has}: {}", self.home_remedy(wanted)))
    }

    /// The command names a home. That may be fenced, or a silent cluster may know a later one.
    fn home_remedy(&self, arguments: &str) -> String {
        match obstacles(self.site, &self.observed.snapshot).is_empty() {
            true => format!("run `flotilla namespace home {} {arguments}`", self.declared.name),
            false => "see `flotilla status` first".to_owned(),
        }
    }

    fn policy_difference(&self) -> Option<String> {
        let (wanted, has, home) = (self.declared.failover?, self.policy()?, self.present_home()?);
        let is_met = wanted.automatic == has.automatic
            && wanted.max_loss_ms.is_none_or(|ms| ms == has.max_loss_ms)
            && wanted.wait_regions.is_none_or(|count| count == has.wait_regions)
            && wanted.strict.is_none_or(|strict| strict == has.strict)
            && wanted.alone_after_ms.is_none_or(|ms| Some(ms) == has.alone_after_ms);
        let has = if has.automatic { "another failover policy" } else { "automatic failover off" };
        let (name, arguments) = (&self.declared.name, format!("{home} {}", wanted.flags()));
        (!is_met).then(|| format!("`{name}` has {has}: {}", self.home_remedy(&arguments)))
    }
}

fn size_limit(declared: &Namespace) -> Option<SizeLimit> {
    declared.max_size?.limit().ok()?
}

/// The declared settings, with the defaults of `namespace create`, or of PD for a database.
fn settings(declared: &Namespace, replicas: u8) -> (NamespaceSpec, NamespaceOptions) {
    let is_plain_database =
        database_number(&declared.name).is_some() && declared.partitions.is_none();
    let mut options = NamespaceOptions::default();
    options.colocated = declared.colocated.unwrap_or(is_plain_database);
    options.publish = declared.publish.unwrap_or_default();
    options.size_limit = size_limit(declared);
    let default = if options.colocated { 1 } else { PARTITIONS_DEFAULT };
    let (name, partitions) = (declared.name.clone(), declared.partitions.unwrap_or(default));
    (NamespaceSpec { name, partitions, replicas, synced: declared.synced }, options)
}

/// Each difference in words, with the setting that removes it, if there is one.
fn copy_differences(
    declared: &Namespace,
    map: &ClusterMap,
    info: &NamespaceInfo,
) -> Vec<(String, Option<Setting>)> {
    let (name, cluster, partitions) = (&declared.name, &map.name, info.spec.partitions);
    let run = |verb: &str, rest: &str| {
        format!("run `flotilla namespace {verb} {name}{rest} --cluster {cluster}`")
    };
    let edit = || "that cannot be undone, so change the file".to_owned();
    let mut found = Vec::new();
    if let Some(wanted) = declared.partitions.filter(|wanted| *wanted != partitions) {
        let remedy = if wanted < partitions {
            edit()
        } else if !wanted.is_multiple_of(partitions) {
            "a split needs a multiple of that, so change the file".to_owned()
        } else if info.spec.synced {
            // A home refuses to be split by itself.
            format!("run `flotilla namespace split {name} --partitions {wanted} --all-clusters`")
        } else {
            run("split", &format!(" --partitions {wanted}"))
        };
        found.push((format!("partitions = {partitions}: {remedy}"), None));
    }
    if declared.synced != info.spec.synced {
        let remedy = if declared.synced { run("sync", "") } else { edit() };
        found.push((format!("synced = {}: {remedy}", info.spec.synced), None));
    }
    if let Some(wanted) = declared.colocated.filter(|wanted| *wanted != info.options.colocated) {
        let colocate = run("colocate", if wanted { "" } else { " --off" });
        let remedy = if partitions == 1 { colocate } else { edit() };
        let setting = (partitions == 1).then_some(Setting::Colocated(wanted));
        found.push((format!("colocated = {}: {remedy}", info.options.colocated), setting));
    }
    if let Some(wanted) = declared.publish.filter(|wanted| *wanted != info.options.publish) {
        let (has, rest) =
            if wanted == PublishScope::Mesh { ("local", " mesh") } else { ("mesh", " local") };
        found.push((
            format!("publish = {has}: {}", run("publish", rest)),
            Some(Setting::Publish(wanted)),
        ));
    }
    let [wanted, has] = [size_limit(declared), info.options.size_limit]
        .map(|limit| limit.map(|limit| limit.max_bytes.get()));
    if declared.max_size.is_some() && wanted != has {
        let wanted = wanted.map_or("none".to_owned(), |bytes| bytes.to_string());
        let remedy = run("alter", &format!(" --max-size {wanted}"));
        let has = has.map_or("none".to_owned(), format_size);
        found
            .push((format!("max_size = {has}: {remedy}"), declared.max_size.map(Setting::MaxSize)));
    }
    found
        .into_iter()
        .map(|(what, it)| (format!("`{name}` in `{cluster}` has {what}"), it))
        .collect()
}
