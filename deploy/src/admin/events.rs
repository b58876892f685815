//! `flotilla events`: prints one timeline of all regions.

use crate::admin::nodes;
use crate::admin::pds::Reader;
use crate::admin::period::parse_period;
use crate::admin::table::columns;
use crate::{exit, serve};
use clap::Args;
use flotilla_base::clock::wall_ms;
use flotilla_base::time::{format_time, parse_time};
use flotilla_net::transport::kinds;
use flotilla_procedures::clusters::Pds;
use flotilla_topology::api::{ClusterEvent, Event, EventKind, EventsRequest};
use futures::future::join_all;
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};
use std::process::ExitCode;

/// What `flotilla events` takes.
#[derive(Debug, Args)]
pub struct EventsArgs {
    #[command(flatten)]
    place: Reader,
    /// List events from this time on: an age such as 30min or 7d, or a time with its zone.
    #[arg(long, value_name = "TIME", default_value = "24h", value_parser = parse_since)]
    since: u64,
    /// List only these kinds: takeover, lease, operator, client or state.
    #[arg(long, value_delimiter = ',', value_parser = EventKind::parse)]
    kind: Vec<EventKind>,
    /// Print as JSON.
    #[arg(long)]
    json: bool,
}

/// Parses an age or a time into seconds since 1970.
fn parse_since(text: &str) -> Result<u64, String> {
    let age = parse_period(text).map(|age| (wall_ms() / 1000).saturating_sub(age.as_secs()));
    age.or_else(|_| parse_time(text).map(|ms| ms / 1000))
        .map_err(|error| format!("{error}, or an age such as 30min, 12h or 7d"))
}

/// The events that the PDs know.
pub struct Timeline {
    /// The oldest first.
    pub events: Vec<ClusterEvent>,
    /// One line for each cluster of which no PD has answered.
    pub silent: Vec<String>,
}

impl Timeline {
    /// Asks every PD, because each may have events that another has lost or not copied yet.
    pub async fn read(clusters: &[(String, Pds)], since: u64) -> anyhow::Result<Timeline> {
        let request = &EventsRequest::Read { since };
        let mut asked = Vec::new();
        for (name, pds) in clusters {
            let pds = pds.client()?.connections();
            asked.push(async move {
                let read = |pd| nodes::read::<Vec<ClusterEvent>>(pd, kinds::PD_EVENTS, request);
                (name, join_all(pds.iter().map(read)).await)
            });
        }
        let (mut events, mut silent) = (Vec::new(), Vec::new());
        for (name, answers) in join_all(asked).await {
            if answers.iter().all(Result::is_err) {
                let why = answers.iter().find_map(|it| it.as_ref().err().map(exit::in_a_line));
                let why = why.unwrap_or_else(|| "the state file lists no PD".to_owned());
                silent.push(format!("{name}: its latest events may be missing: {why}"));
            }
            let all = answers.into_iter().flatten().flatten();
            events.extend(all.map(|event| (event.cluster != *name, event)));
        }
        // A copy in another cluster has the times of that cluster's clock.
        events.sort_by_key(|(is_copy, _)| *is_copy);
        Ok(Timeline { events: merged(events.into_iter().map(|(_, event)| event)), silent })
    }

    pub fn text(&self) -> String {
        let row = |ClusterEvent { cluster, event }: &ClusterEvent| {
            let time = format_time(event.at * 1000).replace(".000Z", "Z");
            [time, cluster.clone(), event.kind.word().to_owned(), sentence(event)]
        };
        columns(&Vec::from_iter(self.events.iter().map(row)))
    }

    pub fn json(&self) -> Value {
        let one = |ClusterEvent { cluster, event }: &ClusterEvent| {
            let Event { at, level, text, kind, result, caller, .. } = event;
            json!({
                "at": at, "cluster": cluster, "kind": kind, "level": level, "text": text,
                "result": result, "caller": caller,
            })
        };
        json!({ "events": Value::from_iter(self.events.iter().map(one)), "silent": self.silent })
    }
}

/// Keeps the first copy of each event, and sorts them by time.
fn merged(all: impl Iterator<Item = ClusterEvent>) -> Vec<ClusterEvent> {
    let (mut unique, mut alike) = (Vec::<ClusterEvent>::new(), BTreeMap::<_, Vec<usize>>::new());
    for ClusterEvent { cluster, event } in all {
        let (cluster, event) = (cluster.replace(char::is_control, "?"), event.cleaned());
        let key = (cluster.clone(), if event.id > 0 { event.id } else { event.at });
        let known = alike.entry(key).or_default();
        if !known.iter().any(|at| event.is_copy_of(&unique[*at].event)) {
            known.push(unique.len());
            unique.push(ClusterEvent { cluster, event });
        }
    }
    // A PD of an earlier release keeps only the time and the text of its copy.
    let summary = |it: &ClusterEvent| (it.cluster.clone(), it.event.at, it.event.text.clone());
    let lasting = BTreeSet::from_iter(unique.iter().filter(|it| it.event.id > 0).map(summary));
    unique.retain(|it| it.event.id > 0 || !lasting.contains(&summary(it)));
    unique.sort_by_key(|it| it.event.order());
    unique
}

/// The text of an event, with the result and the caller of a call.
fn sentence(event: &Event) -> String {
    let (Some(caller), Some(result)) = (&event.caller, event.result) else {
        return event.text.clone();
    };
    let parts = [("by", &caller.name), ("from", &caller.address), ("at", &caller.node)];
    let parts = parts.iter().filter(|(_, value)| !value.is_empty());
    let who = String::from_iter(parts.map(|(word, value)| format!(" {word} {value}")));
    let detail = if caller.detail.is_empty() { "".into() } else { format!(": {}", caller.detail) };
    format!("{} [{},{who}{detail}]", event.text, result.word())
}

/// Runs `flotilla events`.
pub fn run(args: &EventsArgs) -> anyhow::Result<ExitCode> {
    let (clusters, only) = (args.place.all()?, args.place.selected()?.map(|one| one.name));
    let mut timeline = serve::block_on(Timeline::read(&clusters, args.since))?;
    timeline.events.retain(|ClusterEvent { cluster, event }| {
        only.as_ref().is_none_or(|only| only == cluster)
            && (args.kind.is_empty() || args.kind.contains(&event.kind))
    });
    timeline
        .silent
        .retain(|line| only.as_ref().is_none_or(|it| line.starts_with(&format!("{it}: "))));
    match args.json {
        true => println!("{:#}", timeline.json()),
        false if timeline.events.is_empty() && timeline.silent.is_empty() => {
            println!("no events since {}", format_time(args.since * 1000))
        }
        false => print!("{}", timeline.text()),
    }
    Ok(super::find::code_for(&timeline.silent, true))
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_topology::api::{EventCaller, EventLevel};

    #[test]
    fn an_event_is_listed_once_whichever_clocks_and_releases_have_copied_it() {
        let own =
            Event::of_call(EventKind::Operator, 7_001, "Drop.".into(), EventCaller::default());
        let (mut skewed, stripped) = (own.clone(), Event::new(7, EventLevel::Info, "Drop.".into()));
        skewed.at += 60;
        let of_east = |event| ClusterEvent { cluster: "east".to_owned(), event };
        assert_eq!(
            merged([own.clone(), skewed, stripped].into_iter().map(of_east)),
            [of_east(own)]
        );
    }
}
