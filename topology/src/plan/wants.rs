//! Checks the plan against the requirements in `[wants]`; an unmet requirement is an error.

use super::home::{PlannedHome, Voters};
use super::latency::Distances;
use super::survival::{Fate, Loss, Outcome, outcome};
use crate::file::validate::Draft;
use crate::file::{Cluster, Problem};

/// Checks every want, and returns the home that they need, if any. Latencies are left out while
/// round trip times are not known.
pub(super) fn check(
    draft: &Draft,
    clusters: &[Cluster],
    distances: &Distances,
    problems: &mut Vec<Problem>,
) -> Option<PlannedHome> {
    let mut outcomes: Vec<Outcome> = Loss::all(&draft.file)
        .into_iter()
        .map(|loss| outcome(loss, &draft.file, clusters, distances))
        .collect();
    // A home takes writes away from one cluster, so it is selected only where links fall short.
    let needs_home = draft.file.wants.rpo.is_some_and(|wanted| wanted.ms() == 0.0)
        && rpo(draft, clusters, &outcomes).is_some();
    let voters = Voters::of(&draft.file, &draft.witnesses).filter(|_| needs_home);
    if let Some(voters) = &voters {
        for outcome in &mut outcomes {
            voters.apply(outcome, distances);
        }
    }
    survive(draft, clusters, &outcomes, problems);
    problems.extend(rpo(draft, clusters, &outcomes));
    if draft.times_known {
        write_latency(draft, clusters, &outcomes[0], voters.is_some(), problems);
    }
    voters.and(clusters.first()).map(PlannedHome::at)
}

/// The losses that a word of `survive` means.
fn meant<'a>(word: &'a str, outcomes: &'a [Outcome]) -> impl Iterator<Item = &'a Outcome> {
    outcomes.iter().filter(move |outcome| match &outcome.loss {
        Loss::Nothing => false,
        Loss::Datacenter(name) => word == "datacenter" || word == name,
        Loss::Region(name) => word == "region" || word == name,
        Loss::Link(..) => word == "link",
    })
}

fn survive(draft: &Draft, clusters: &[Cluster], outcomes: &[Outcome], problems: &mut Vec<Problem>) {
    for (word, line) in draft.file.wants.survive.iter().zip(&draft.wants.survive) {
        for outcome in meant(word, outcomes).filter(|outcome| !outcome.survived) {
            problems.push(Problem {
                line: *line,
                message: format!(
                    "the topology would not survive the loss of {} as required: {}",
                    outcome.loss, outcome.summary
                ),
                remedy: remedy(clusters, outcome).to_owned(),
            });
        }
    }
}

fn remedy(clusters: &[Cluster], outcome: &Outcome) -> &'static str {
    // Only a home can fail to survive the loss of a place while some cluster serves.
    let is_served = outcome.clusters.iter().any(|it| it.fate == Fate::Serves);
    if is_served && !matches!(outcome.loss, Loss::Link(..)) {
        return "an rpo of 0 needs a majority of the clusters and witnesses: give each witness a \
                region of its own, or raise rpo";
    }
    let fate_of = |cluster: &Cluster| {
        outcome.clusters.iter().find(|fate| fate.cluster == cluster.name).map(|fate| fate.fate)
    };
    let hurt = clusters.iter().find(|c| fate_of(c) != Some(Fate::Serves));
    match hurt.or(clusters.first()) {
        Some(c) if c.replicas == 1 && c.datacenters.len() > 1 => {
            "one replica does not survive its datacenter: use replicas = 3"
        }
        Some(c) if c.datacenters.len() == 2 => {
            "two datacenters cannot keep a majority when either is lost or they are partitioned: \
             add a third (a small one will do) to the cluster, or give each datacenter a cluster \
             of its own (mode = \"async\")"
        }
        _ => {
            "add an independent datacenter with a cluster of its own (mode = \"async\"), or add \
             two and stretch one cluster over all three"
        }
    }
}

/// The rpo holds for the losses of places that are to be survived, or for each datacenter.
fn rpo(draft: &Draft, clusters: &[Cluster], outcomes: &[Outcome]) -> Option<Problem> {
    let wanted = draft.file.wants.rpo?;
    // While times are not known only what needs none can be told: that nothing may be lost.
    if !draft.times_known && wanted.ms() > 0.0 {
        return None;
    }
    let survive = &draft.file.wants.survive;
    let any = ["datacenter".to_owned()];
    let words = if survive.is_empty() { &any } else { survive.as_slice() };
    let asked: Vec<&Loss> =
        words.iter().flat_map(|word| meant(word, outcomes)).map(|o| &o.loss).collect();
    // What is not survived at all was told where that was asked for.
    let is_reported = |outcome: &Outcome| !survive.is_empty() && !outcome.survived;
    let worst = outcomes
        .iter()
        .filter(|outcome| asked.contains(&&outcome.loss) && !is_reported(outcome))
        .max_by(|a, b| lost_ms(a).total_cmp(&lost_ms(b)));
    let worst = worst.filter(|outcome| lost_ms(outcome) > wanted.ms())?;
    let lost = match worst.rpo_ms {
        _ if !draft.times_known => "writes that were still in flight".to_owned(),
        Some(ms) => format!("about the last {ms:.1} ms of writes"),
        None => "all data stored only there".to_owned(),
    };
    let remedy = match (clusters.len(), wanted.ms() > 0.0, draft.witnesses.is_empty()) {
        (2, true, false) => {
            "links are asynchronous: raise rpo, or write rpo = 0 to select an automatic home, \
             whose writes wait for the other cluster"
        }
        (2, false, true) => {
            "list two clusters and a [[witness]] in a third datacenter, which selects an automatic \
             home; or stretch one cluster with 3 replicas over three datacenters, or raise rpo"
        }
        (2.., true, _) => {
            "links are asynchronous: raise rpo, or stretch one cluster over three datacenters"
        }
        _ => "stretch one cluster with 3 replicas over three datacenters or more, or raise rpo",
    };
    Some(Problem {
        line: draft.wants.rpo,
        message: format!(
            "an rpo of {wanted} cannot be met: the loss of {} loses {lost}",
            worst.loss
        ),
        remedy: remedy.to_owned(),
    })
}

fn lost_ms(outcome: &Outcome) -> f64 {
    outcome.rpo_ms.unwrap_or(f64::INFINITY)
}

fn write_latency(
    draft: &Draft,
    clusters: &[Cluster],
    intact: &Outcome,
    has_home: bool,
    problems: &mut Vec<Problem>,
) {
    let Some(wanted) = draft.file.wants.write_latency else { return };
    for (cluster, fate) in clusters.iter().zip(&intact.clusters) {
        let Some(write) = fate.write else { continue };
        if write.max_ms > wanted.ms() {
            let wide = cluster.datacenters.len() > 1;
            problems.push(Problem {
                line: draft.wants.write_latency,
                message: format!(
                    "a write_latency of {wanted} cannot be met: writes in cluster {} take up to \
                     {:.1} ms",
                    cluster.name, write.max_ms
                ),
                remedy: if has_home {
                    "with an rpo of 0, each write waits for the other cluster: choose nearer \
                     datacenters, or raise write_latency or rpo"
                } else if wide {
                    "give each datacenter a cluster of its own (mode = \"async\"), choose nearer \
                     datacenters, or raise write_latency"
                } else {
                    "a durable majority write within one datacenter takes about that long: raise \
                     write_latency"
                }
                .to_owned(),
            });
        }
    }
}
