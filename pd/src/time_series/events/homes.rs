//! The facts about this cluster's homes that an operator needs after an outage: takeovers, lost
//! leases, and the times in which no other region confirmed writes.

use super::{Fact, Facts, Severity};
use flotilla_base::time::format_time;
use flotilla_topology::api::{EventKind, Status};
use flotilla_topology::database::join_names;
use flotilla_topology::regions::{Regions, Takeover};
use std::collections::BTreeMap;

/// One fact for the namespaces that have left the same home with the same loss.
pub(super) fn takeover_facts(facts: &mut Facts, status: &Status) {
    if status.map.homes.iter().all(|home| home.failed_over_from.is_none()) {
        return;
    }
    let (all, mut alike) = (Regions::of([status]).takeovers(), BTreeMap::<_, Vec<_>>::new());
    // A new PD cannot check its proof of a lossless takeover until every group has reported.
    let is_judged = |it: &&Takeover| {
        status.facts.cold_starts.contains_key(&it.namespace)
            || status.facts.lossless_takeovers.iter().all(|proof| proof.namespace != it.namespace)
    };
    all.iter()
        .filter(is_judged)
        .for_each(|it| alike.entry((&it.from, it.lossless)).or_default().push(it));
    for ((from, lossless), takeovers) in alike {
        let names = join_names(takeovers.iter().map(|it| it.namespace.as_str()));
        let Some(peer) = status.map.peers.iter().find(|peer| peer.name == *from) else { continue };
        let cause = match status.facts.expected_returns.contains(&peer.id) {
            false => "an operator ran a failover".to_owned(),
            true if status.facts.unheard_voters.contains(&peer.id) => {
                format!("`{from}` stopped answering, and its lease ran out")
            }
            true => format!("the nodes of `{from}` stopped renewing its lease"),
        };
        let safe_ms = |takeover: &&Takeover| {
            let namespace = status.map.namespace_named(&takeover.namespace)?;
            status.received_from(peer.id, Some(namespace.id))
        };
        let (level, loss) = match takeovers.iter().map(safe_ms).min().flatten() {
            _ if lossless => (Severity::Warn, "No acknowledged write was lost.".to_owned()),
            safe_ms => {
                let when = safe_ms.map_or("last".into(), |ms| format!("after {}", format_time(ms)));
                let loss = format!(
                    "Writes that `{from}` acknowledged {when} may be missing; its rejoin saves them."
                );
                (Severity::Bad, loss)
            }
        };
        let text =
            format!("`{}` took over `{names}` from `{from}`: {cause}. {loss}", status.map.name);
        let since_ms = takeovers.iter().map(|it| it.at_ms).max();
        let fact = Fact { kind: EventKind::Takeover, since_ms, ..Fact::new(level, text) };
        let state = format!("{names} {since_ms:?}");
        facts.insert(format!("takeover {from} {lossless}"), fact.in_state(&state));
    }
}

pub(super) fn lease_facts(facts: &mut Facts, status: &Status) {
    let (own, known) = (&status.map.name, &status.facts);
    let is_here = |name: &&String| {
        status.map.home_named(name).is_some_and(|it| it.home.cluster == status.map.cluster)
    };
    let mut add = |subject: &str, names: Vec<&String>, trouble: (Severity, &str), end: &str| {
        let names = join_names(names.into_iter().map(String::as_str));
        let fact = match trouble {
            _ if names.is_empty() => Fact::new(Severity::Ok, format!("`{own}` {end}.")),
            (level, what) => {
                let text = format!("The home of `{names}`, `{own}`, {what}.");
                Fact::new(level, text).in_state(&names)
            }
        };
        facts.insert(subject.to_owned(), Fact { kind: EventKind::Lease, ..fact });
    };
    let mut lost = "lacks its lease, and refuses writes".to_owned();
    if let Some(first) = known.lost_leases.iter().find(|it| !it.absent_voters.is_empty()) {
        lost += &format!(": `{}` do not vote", first.absent_voters.join("`, `"));
    }
    add(
        "lease",
        known.lost_leases.iter().map(|it| &it.namespace).collect(),
        (Severity::Bad, &lost),
        "no longer lacks a lease",
    );
    add(
        "alone",
        known.alone.iter().filter(is_here).collect(),
        (Severity::Warn, "is alone: it acknowledges writes that no other region has"),
        "no longer acknowledges writes alone",
    );
    add(
        "unconfirmed",
        known.unconfirmed.iter().collect(),
        (Severity::Bad, "refuses writes, because no other region confirms them"),
        "no longer refuses writes for lack of another region",
    );
}
