//! Builds the status page's data: every cluster that this PD knows, the links between them in both
//! directions, and a one-sentence health summary. No I/O.

use crate::state::summary;
use flotilla_topology::api::{LinkState, PeerLink, Standing, Status};
use flotilla_topology::ids::{ClusterId, GroupId, ReplicaId};
use flotilla_topology::regions::{Crisis, CrisisKind, NextStep, Regions, Severity, Summary};
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};

/// Everything that the page shows.
#[derive(Debug, Clone, Serialize)]
pub struct Overview {
    /// The PD that says so.
    pub pd: String,
    /// The overall health summary.
    pub verdict: Verdict,
    /// The three answers; `None` unless this PD leads.
    pub summary: Option<Summary>,
    /// What an operator must act on, the most urgent first.
    pub crises: Vec<Crisis>,
    /// This cluster first, then its peers.
    pub clusters: Vec<ClusterView>,
    /// Links between any two of them.
    pub links: Vec<LinkView>,
}

impl Overview {
    /// Turns a healthy verdict and summary into warnings if a link lags by more than the RPO.
    pub fn check_rpo(&mut self, rpo_seconds: Option<f64>) {
        let worst = self.links.iter().max_by(|a, b| a.lag_seconds.total_cmp(&b.lag_seconds));
        let late = worst.zip(rpo_seconds).filter(|(link, rpo)| link.lag_seconds > *rpo);
        let Some((link, rpo)) = late else { return };
        if let Some(answers) = &mut self.summary
            && answers.step == NextStep::Nothing
        {
            answers.step = NextStep::Repair;
            answers.next.level = Severity::Warn;
            answers.next.text = format!(
                "The link from `{}` to `{}` lags by more than the RPO. If the lag does not fall, \
                 give the link more bandwidth, or slow the writers.",
                link.from, link.to
            );
        }
        if self.verdict.level == Level::Ok {
            let (lag, rpo) = (duration(link.lag_seconds), duration(rpo));
            let sentence = format!("{}→{} lags by {lag}: the RPO is {rpo}.", link.from, link.to);
            self.verdict = Verdict { level: Level::Warn, sentence };
        }
    }
}

/// Overall health.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Verdict {
    /// For colour and symbol.
    pub level: Level,
    /// The summary that the page shows.
    pub sentence: String,
}

/// How much of a person's attention is needed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Level {
    /// Healthy.
    Ok,
    /// Degraded: still serving, or recovering by itself.
    Warn,
    /// Something is not serving.
    Bad,
}

/// A cluster as seen from here.
#[derive(Debug, Clone, Serialize)]
pub struct ClusterView {
    /// Cluster id.
    pub id: ClusterId,
    /// Cluster name.
    pub name: String,
    /// Whether it is the one that this PD serves.
    pub here: bool,
    /// Whether this PD knows whom to ask how it stands.
    pub asked: bool,
    /// How old `status` is, in seconds.
    pub age_seconds: f64,
    /// Why there is no status, or none of now; one line that says what to do.
    pub error: Option<String>,
    /// What its PD says.
    pub status: Option<Status>,
    /// The node that leads each group.
    pub leaders: BTreeMap<GroupId, String>,
    /// Groups that nobody leads.
    pub leaderless: Vec<GroupId>,
    /// Processes not heard of, `node n1`.
    pub silent: Vec<String>,
}

impl ClusterView {
    /// Its status, unless its PD has stopped answering since.
    pub fn current(&self) -> Option<&Status> {
        self.status.as_ref().filter(|_| self.error.is_none())
    }
}

/// A link between two clusters, over all its groups. Numbers are of the sending side.
#[derive(Debug, Clone, PartialEq, Default, Serialize)]
pub struct LinkView {
    /// Name of the sending cluster.
    pub from: String,
    /// Name of the receiving cluster.
    pub to: String,
    /// The worst of its groups, with `live` and `catching-up` told apart by the lag; `None` when no
    /// group reports.
    pub state: Option<LinkState>,
    /// What was seen last in the worst group, or why nobody tells.
    pub detail: String,
    /// Groups that report.
    pub groups: usize,
    /// Groups that should: those of synced namespaces.
    pub groups_wanted: usize,
    /// Groups in the worst state.
    pub affected: usize,
    /// Age of the oldest client write that the receiver lacks; `None` if that is unknown.
    pub current_lag_seconds: Option<f64>,
    /// The same among the groups for which it is known, so a lower bound if it is unknown.
    pub lag_seconds: f64,
    /// The group with that lag.
    pub lag_group: Option<GroupId>,
    /// Largest median over groups, in seconds.
    pub lag_p50_seconds: Option<f64>,
    /// Largest 99th percentile over groups, in seconds.
    pub lag_p99_seconds: Option<f64>,
    /// Sum over groups.
    pub backlog_entries: u64,
    /// Sum over groups.
    pub backlog_bytes: u64,
    /// Round trip time by the topology file.
    pub rtt_ms: Option<f64>,
    /// What the receiving cluster counts for at the sending one; `None` when nobody tells.
    pub standing: Option<Standing>,
    /// Shortest over groups: seconds until a backlog exceeds its budget. `None` when none grows.
    pub runway_seconds: Option<f64>,
    /// Smallest over groups that merge: the share that is done.
    pub merge_done: Option<f64>,
    /// Sum over groups: slots that both clusters hold differently although nothing is under way.
    pub different_slots: u64,
    /// Sum over groups: slots that the last anti-entropy pass could not decide.
    pub undecided_slots: u64,
    /// Largest over groups: how long ago all of its slots had been compared. `None` while one of them
    /// was not compared yet.
    pub audit_age_seconds: Option<f64>,
}

impl LinkView {
    /// Whether it is known that there is nothing to send.
    fn is_idle(&self) -> bool {
        self.standing.is_some() && self.groups_wanted == 0 && self.groups == 0
    }
}

/// What is known of a cluster before it is looked into.
pub struct Source {
    /// Cluster id.
    pub id: ClusterId,
    /// Cluster name.
    pub name: String,
    /// Whether an address of its PD is known.
    pub asked: bool,
    /// How old `status` is, in seconds.
    pub age_seconds: f64,
    /// Why there is no status, or none of now.
    pub error: Option<String>,
    /// What its PD says.
    pub status: Option<Status>,
}

/// Puts it together; the first source is the cluster that this PD serves.
pub fn overview(pd: &str, sources: Vec<Source>) -> Overview {
    let clusters: Vec<ClusterView> =
        sources.into_iter().enumerate().map(|(n, source)| look_into(source, n == 0)).collect();
    let mut links = Vec::new();
    for from in &clusters {
        for to in clusters.iter().filter(|to| to.id != from.id) {
            links.extend(link_between(from, to));
        }
    }
    let regions = Regions::of(clusters.iter().filter_map(ClusterView::current));
    let crises = regions.crises();
    let silent = clusters.iter().filter(|it| it.asked && it.current().is_none());
    let silent = Vec::from_iter(silent.map(|it| it.name.clone()));
    let summary = clusters.first().and_then(ClusterView::current).map(|_| regions.summary(&silent));
    drop(regions);
    let verdict = verdict(&clusters, &links, crises.first());
    Overview { pd: pd.to_owned(), verdict, summary, crises, clusters, links }
}

fn look_into(source: Source, here: bool) -> ClusterView {
    let (mut leaders, mut leaderless, mut silent) = (BTreeMap::new(), Vec::new(), Vec::new());
    if let Some(status) = &source.status {
        let map = &status.map;
        leaders = leaders_of(status);
        let groups = map.groups.iter().map(|group| group.id);
        leaderless = match &status.health {
            Some(health) => health.leaderless.clone(),
            None => groups.filter(|group| !leaders.contains_key(group)).collect(),
        };
        let nodes = map.nodes.iter().filter(|node| !node.alive);
        silent.extend(nodes.map(|node| format!("node {}", node.name)));
        let syncers = map.syncers.iter().filter(|syncer| !syncer.alive);
        silent.extend(syncers.map(|syncer| format!("syncer {}", syncer.name)));
    }
    ClusterView {
        id: source.id,
        name: source.name,
        here,
        asked: source.asked,
        age_seconds: source.age_seconds,
        error: source.error,
        status: source.status,
        leaders,
        leaderless,
        silent,
    }
}

/// The node that leads each group by the last heartbeats of live nodes.
fn leaders_of(status: &Status) -> BTreeMap<GroupId, String> {
    let alive: BTreeSet<&str> =
        status.map.nodes.iter().filter(|node| node.alive).map(|node| node.name.as_str()).collect();
    let placed = status.map.groups.iter().flat_map(|group| {
        let replicas = group.replicas.iter().chain(&group.former);
        replicas.map(|replica| ((group.id, replica.id), replica.node.as_str()))
    });
    let placed: BTreeMap<(GroupId, ReplicaId), &str> = placed.collect();
    let leading = status.replicas.iter().filter(|replica| replica.leads);
    leading
        .filter_map(|replica| {
            Some((replica.group, *placed.get(&(replica.group, replica.replica))?))
        })
        .filter(|(_, node)| alive.contains(node))
        .map(|(group, node)| (group, node.to_owned()))
        .collect()
}

/// `None` when `from` has no link to `to`, or when nobody is there to ask about it: what is not known
/// for good is no news.
fn link_between(from: &ClusterView, to: &ClusterView) -> Option<LinkView> {
    if !from.asked {
        return None;
    }
    let Some(status) = &from.status else {
        return Some(LinkView {
            from: from.name.clone(),
            to: to.name.clone(),
            detail: format!("the PD of {} is not responding", from.name),
            ..LinkView::default()
        });
    };
    let link = PeerLink::of(status, status.map.peer(to.id)?);
    let (state, groups) = (link.state_by_lag(), link.groups.len());
    let groups_wanted = status.map.synced_groups().count();
    let detail = match link.worst_groups().max_by_key(|group| group.backlog_entries) {
        Some(worst) => worst.detail.as_str(),
        None if groups_wanted == 0 => "no namespace is synced, so nothing is sent",
        None => "no syncer of the sending cluster reports this link: start one",
    };
    Some(LinkView {
        from: from.name.clone(),
        to: to.name.clone(),
        state,
        detail: detail.to_owned(),
        groups,
        groups_wanted,
        affected: if state == link.worst_state() { link.worst_groups().count() } else { groups },
        current_lag_seconds: link.lag.seconds(),
        lag_seconds: link.lag.at_least,
        lag_group: link.lag.group,
        lag_p50_seconds: link.largest_p50_seconds(),
        lag_p99_seconds: link.largest_p99_seconds(),
        backlog_entries: link.backlog_entries(),
        backlog_bytes: link.backlog_bytes(),
        rtt_ms: link.peer.rtt_ms,
        standing: Some(link.peer.standing),
        runway_seconds: link.runway_seconds(),
        merge_done: link.merge_done(),
        different_slots: link.different_slots(),
        undecided_slots: link.undecided_slots(),
        audit_age_seconds: link.audit_age_seconds(),
    })
}

/// The one sentence: the worst thing that is known, in the words of the page.
fn verdict(clusters: &[ClusterView], links: &[LinkView], crisis: Option<&Crisis>) -> Verdict {
    let say = |level, sentence| Verdict { level, sentence };
    let Some(here) = clusters.first() else {
        return say(Level::Bad, "This PD knows no cluster.".to_owned());
    };
    let Some(status) = &here.status else {
        let why = here.error.as_deref().unwrap_or("wait a moment");
        return say(Level::Warn, format!("This PD is not the leader: {why}."));
    };
    if let Some(crisis) = crisis.filter(|crisis| crisis.kind < CrisisKind::OneCopy) {
        return say(Level::Bad, crisis.text.clone());
    }
    if let Some(cluster) = clusters.iter().find(|cluster| has_lost_store(cluster)) {
        let sentence =
            format!("The PD of {} has lost its store. The nodes keep serving.", cluster.name);
        return say(Level::Warn, sentence);
    }
    if let Some(sentence) = leaderless_sentence(clusters) {
        return say(Level::Bad, sentence);
    }
    if status.map.groups.is_empty() {
        let why = status.problems.first().map_or("create a namespace", String::as_str);
        return say(Level::Warn, format!("{} has no groups yet: {why}.", here.name));
    }
    if let Some(link) = links.iter().max_by_key(|link| link.different_slots)
        && link.different_slots > 0
    {
        return say(Level::Bad, different_sentence(link));
    }
    // Without homes every cluster goes on writing, which the sentences below say.
    let has_homes = !status.homes().is_empty();
    if let Some(crisis) = crisis.filter(|crisis| has_homes || crisis.remedy.command.is_some()) {
        return say(Level::Warn, crisis.text.clone());
    }
    let broken = |link: &&LinkView| link.state.is_some_and(|state| !state.moves());
    let most = links.iter().filter(broken).max_by_key(|link| link.state);
    if let Some(link) = most {
        // What an operator wanted, or what mends itself, is no disaster.
        let mild = link.state.is_some_and(|state| state <= LinkState::Disconnected);
        let level = if mild { Level::Warn } else { Level::Bad };
        let unreachable = unreachable_sentence(clusters, links).filter(|_| mild && !has_homes);
        return say(level, unreachable.unwrap_or_else(|| broken_sentence(link, has_homes)));
    }
    if let Some(cluster) = clusters.iter().find(|cluster| !cluster.silent.is_empty()) {
        let who = cluster.silent.join(", ");
        return say(
            Level::Warn,
            format!("All groups have a leader, but {who} in {} is not responding.", cluster.name),
        );
    }
    // Whatever else PD complains of: the page never looks better than `flotilla status`.
    let first = clusters.iter().find_map(|cluster| Some((cluster, first_problem(cluster)?)));
    if let Some((cluster, problem)) = first {
        return say(Level::Warn, format!("{}: {problem}.", cluster.name));
    }
    links_verdict(clusters, status.map.groups.len(), links)
}

/// What the first problem is, without what to do: the page has the whole line below.
fn first_problem(cluster: &ClusterView) -> Option<&str> {
    cluster.status.as_ref()?.problems.first().map(|line| summary(line))
}

/// Whether the cluster's PD has lost its store. It then sees no members, though all may be serving.
fn has_lost_store(cluster: &ClusterView) -> bool {
    cluster.status.as_ref().is_some_and(|status| status.facts.store_lost)
}

fn leaderless_sentence(clusters: &[ClusterView]) -> Option<String> {
    let cluster = clusters.iter().find(|cluster| !cluster.leaderless.is_empty())?;
    let (count, first) = (cluster.leaderless.len(), cluster.leaderless.first()?);
    let all = cluster.status.as_ref().map_or(count, |status| status.map.groups.len());
    Some(if count == 1 {
        format!("Group {first} of {} has no leader: its writes are blocked.", cluster.name)
    } else {
        format!(
            "{count} of {all} groups of {} have no leader: their writes are blocked.",
            cluster.name
        )
    })
}

fn different_sentence(link: &LinkView) -> String {
    let slots = match link.different_slots {
        1 => "1 slot".to_owned(),
        n => format!("{n} slots"),
    };
    format!("{} and {} differ in {slots}: each serves its own data.", link.from, link.to)
}

/// A cluster whose PD does not answer and to which every known link is down. From here a lost
/// region and a partition look the same.
fn unreachable_sentence(clusters: &[ClusterView], links: &[LinkView]) -> Option<String> {
    let is_unreachable = |cluster: &&ClusterView| {
        let states = links.iter().filter(|it| it.to == cluster.name).filter_map(|it| it.state);
        let states: BTreeSet<LinkState> = states.collect();
        cluster.asked && cluster.current().is_none() && states == [LinkState::Disconnected].into()
    };
    let lost = clusters.iter().filter(is_unreachable).map(|cluster| cluster.name.as_str());
    let lost: Vec<&str> = lost.collect();
    let here = &clusters.first()?.name;
    (!lost.is_empty())
        .then(|| format!("{here} cannot reach {}. Local writes continue.", lost.join(" or ")))
}

fn broken_sentence(link: &LinkView, has_homes: bool) -> String {
    let what = match link.state {
        Some(LinkState::Paused) => "is paused by an operator",
        Some(LinkState::Fenced) => "is fenced by an operator",
        Some(LinkState::Disconnected) => "is disconnected",
        Some(LinkState::Stalled) => "is stalled",
        Some(LinkState::Parked) => "is parked because of clock skew",
        Some(LinkState::Refused) => "is refused by the receiver",
        Some(LinkState::NeedsMerge) => "needs a full sync",
        Some(LinkState::Live | LinkState::CatchingUp | LinkState::Merging) | None => "is up",
    };
    let groups = if link.affected == link.groups {
        String::new()
    } else {
        format!(" in {} of {} groups", link.affected, link.groups)
    };
    let waits = match link.backlog_entries {
        0 if link.current_lag_seconds.is_none() => "the backlog is unknown".to_owned(),
        0 => "no backlog yet".to_owned(),
        1 => "1 entry in the backlog".to_owned(),
        n => format!("{n} entries in the backlog"),
    };
    let writes = if has_homes { "" } else { ", local writes continue" };
    format!("{}→{} {what}{groups}: {waits}{writes}.", link.from, link.to)
}

/// How it stands when there is no problem.
fn links_verdict(clusters: &[ClusterView], groups: usize, links: &[LinkView]) -> Verdict {
    let say = |level, sentence| Verdict { level, sentence };
    let Some(worst) = links.iter().max_by(|a, b| a.lag_seconds.total_cmp(&b.lag_seconds)) else {
        return say(Level::Ok, format!("All {groups} groups have a leader. No cluster is linked."));
    };
    let group = worst.lag_group.map(|group| format!(", group {group}")).unwrap_or_default();
    let lag = format!("{} {}→{}{group}", duration(worst.lag_seconds), worst.from, worst.to);
    if let Some(link) = links.iter().find(|link| link.state == Some(LinkState::Merging)) {
        let done = link.merge_done.map(|done| format!(", {:.0} %", done * 100.0));
        return say(
            Level::Warn,
            format!(
                "{}→{} is running a full sync{}.",
                link.from,
                link.to,
                done.unwrap_or_default()
            ),
        );
    }
    if let Some(link) = links.iter().find(|link| link.state == Some(LinkState::CatchingUp)) {
        return say(
            Level::Warn,
            format!(
                "{}→{} is catching up, {} {} behind. Worst lag {lag}.",
                link.from,
                link.to,
                link.backlog_entries,
                if link.backlog_entries == 1 { "entry" } else { "entries" }
            ),
        );
    }
    // Of a cluster that does not answer it is not known how many groups should report.
    let unknown = |link: &&LinkView| link.state.is_none() && !link.is_idle();
    if let Some(link) = links.iter().find(unknown) {
        return say(
            Level::Warn,
            format!("The state of {}→{} is unknown: {}.", link.from, link.to, link.detail),
        );
    }
    if let Some(link) = links.iter().find(|link| link.groups < link.groups_wanted) {
        let LinkView { from, to, groups, groups_wanted, .. } = link;
        return say(
            Level::Warn,
            format!("Only {groups} of {groups_wanted} groups report the state of {from}→{to}."),
        );
    }
    if links.iter().all(LinkView::is_idle) {
        let sentence = format!("All {groups} groups have a leader. No namespace is synced.");
        return say(Level::Ok, sentence);
    }
    // Without their PDs only the links from here are seen.
    let whose = match clusters.iter().all(|cluster| cluster.asked) {
        true => String::new(),
        false => format!(" from {}", clusters[0].name),
    };
    if let Some(LinkView { from, to, .. }) =
        links.iter().find(|it| it.current_lag_seconds.is_none())
    {
        return say(
            Level::Ok,
            format!("All links{whose} live. The lag of {from}→{to} is unknown."),
        );
    }
    if worst.lag_seconds == 0.0 {
        return say(Level::Ok, format!("All links{whose} live. No backlog."));
    }
    say(Level::Ok, format!("All links{whose} live. Worst lag {lag}."))
}

/// A duration with two or three digits that matter, rounded as by `seconds` in `page/format.js`.
fn duration(seconds: f64) -> String {
    let tenths = |value: f64| (value * 10.0).round() / 10.0;
    let short = |value: f64| if value < 9.95 { tenths(value) } else { value.round() };
    match seconds {
        s if s < 0.000_95 => "under 1 ms".to_owned(),
        s if s < 0.999_5 => format!("{} ms", short(s * 1000.0)),
        s if s < 59.95 => format!("{} s", tenths(s)),
        s if s < 3_570.0 => format!("{} min", short(s / 60.0)),
        s => format!("{} h", short(s / 3600.0)),
    }
}

#[cfg(test)]
mod tests;
