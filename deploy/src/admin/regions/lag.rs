//! `flotilla lag`: prints the replication lag and the safe time of every link. Exit code 1 when a
//! link is not live.

use crate::admin::find::{ClusterReport, Selection};
use crate::admin::regions::link_summary::{self, LinkSummary};
use crate::admin::status::safe_time;
use crate::admin::table::columns;
use crate::serve::{self, Stop};
use clap::Args;
use std::io::IsTerminal;
use std::process::ExitCode;
use std::time::Duration;

/// Syncers report once a second.
const WATCH_PERIOD: Duration = Duration::from_secs(1);

/// What `flotilla lag` takes.
#[derive(Debug, Args)]
pub struct LagArgs {
    #[command(flatten)]
    place: Selection,
    /// Refresh every second until Ctrl-C.
    #[arg(long)]
    watch: bool,
    /// Print as JSON; with --watch, one array per line.
    #[arg(long)]
    json: bool,
    /// Show the safe time of each namespace instead of the earliest one.
    #[arg(long)]
    namespaces: bool,
}

/// Runs `flotilla lag`.
pub fn run(args: LagArgs) -> anyhow::Result<ExitCode> {
    if args.watch {
        return serve::block_on(watch(&args.place, args.json, args.namespaces));
    }
    let answers = args.place.answers()?;
    let all = summaries(&answers.reports);
    if args.json {
        println!("{}", serde_json::to_string_pretty(&all)?);
    } else if !answers.reports.is_empty() {
        print!("{}{}", table(&all), safe_times(&answers.reports, args.namespaces));
    }
    let live = all.iter().all(LinkSummary::is_live);
    Ok(answers.code(live))
}

async fn watch(place: &Selection, json: bool, namespaces: bool) -> anyhow::Result<ExitCode> {
    let known = place.clusters()?;
    let mut stop = Stop::listen()?;
    let mut tick = tokio::time::interval(WATCH_PERIOD);
    let screen = std::io::stdout().is_terminal() && !json;
    loop {
        tokio::select! {
            _ = stop.asked() => return Ok(ExitCode::SUCCESS),
            _ = tick.tick() => {}
        }
        let answers = place.ask(known.clone()).await?;
        let all = summaries(&answers.reports);
        let mut text = match json {
            true => format!("{}\n", serde_json::to_string(&all)?),
            false => table(&all) + &safe_times(&answers.reports, namespaces),
        };
        for line in &answers.silent {
            // Whoever watches wants to see it come back.
            if json { eprintln!("flotilla: {line}") } else { text += &format!("{line}\n") }
        }
        // Home and erase below: redraws without flicker.
        print!("{}{text}", if screen { "\x1b[H\x1b[J" } else { "" });
    }
}

fn summaries(reports: &[ClusterReport]) -> Vec<LinkSummary> {
    reports.iter().flat_map(|one| link_summary::outgoing(&one.status)).collect()
}

fn safe_times(reports: &[ClusterReport], by_namespace: bool) -> String {
    safe_time::table(reports.iter().map(|one| &one.status.cluster), by_namespace)
}

fn table(all: &[LinkSummary]) -> String {
    if all.is_empty() {
        return "no links: no peer clusters are configured\n".to_owned();
    }
    let mut rows =
        vec![["link", "state", "lag now", "p50", "p99", "entries", "bytes", ""].map(str::to_owned)];
    rows.extend(all.iter().map(|link| {
        [
            format!("{} -> {}", link.from, link.to),
            link.state_word().to_owned(),
            link.lag_shown(),
            link_summary::shown_or_dash(link.lag_p50_seconds),
            link_summary::shown_or_dash(link.lag_p99_seconds),
            link.backlog_shown(),
            link.backlog_bytes.to_string(),
            if link.is_live() { String::new() } else { link.detail.clone() },
        ]
    }));
    columns(&rows)
}
