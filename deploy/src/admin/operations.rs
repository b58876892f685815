//! `flotilla operations`: lists PD's operations, waits for them, and pauses or cancels them.
//!
//! The list uses the read-only HTTP ports. The subcommands call a PD's RPC port with a client
//! certificate, as `member drain` and `namespace alter` do through [`submit()`].

mod settle;
mod submit;

pub use submit::{Submission, Submitted, submit};

use crate::admin::find::{Answers, Known, Selection};
use crate::admin::table::columns;
use crate::exit::{self, Exit};
use crate::progress::Progress;
use crate::serve;
use clap::{Args, Subcommand};
use flotilla_topology::api::{ClusterStatus, Operation, ScheduleRequest, ScheduleStatus};
use flotilla_topology::ids::GroupId;
use flotilla_topology::units::parse_duration;
use serde::Serialize;
use std::process::ExitCode;
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// A wait ends when no PD has responded for this long. A restart or a failover takes less.
const SILENCE_MAX: Duration = Duration::from_secs(60);

/// What `flotilla operations` takes.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub struct OperationsArgs {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    place: Selection,
    /// Wait until no operation is running or due. A dead node is not due before
    /// `schedule.replace_after`.
    #[arg(long)]
    wait: bool,
    /// Stop waiting after this long, with exit code 5. Default: no limit.
    #[arg(long, value_parser = parse_duration, requires = "wait")]
    timeout: Option<Duration>,
    /// Print as JSON.
    #[arg(long)]
    json: bool,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Start no more automatic moves: no rebalancing, and no replacement of dead nodes.
    Pause(Submission),
    /// Allow automatic moves again.
    Resume(Submission),
    /// Stop an operation and undo its moves in flight. Cancelling an automatic one also pauses
    /// automatic moves.
    Cancel {
        /// The operation's id, as listed.
        id: u64,
        #[command(flatten)]
        submission: Submission,
    },
    /// Make a node the leader of a group, and keep it so.
    ///
    /// The operation waits while the group rebuilds a replica or backs off, and fails if the node
    /// does not lead within 30 s. Cancelling it lets PD choose again.
    TransferLeader {
        /// The group's id.
        group: u32,
        /// A node with a replica of the group.
        #[arg(required_unless_present = "release")]
        node: Option<String>,
        /// Let PD choose the group's leader again.
        #[arg(long, conflicts_with = "node")]
        release: bool,
        #[command(flatten)]
        submission: Submission,
    },
}

/// One cluster's part of the output.
#[derive(Serialize)]
struct Listed {
    cluster: String,
    #[serde(flatten)]
    schedule: ScheduleStatus,
}

/// Runs `flotilla operations`.
pub fn run(args: OperationsArgs) -> anyhow::Result<ExitCode> {
    let Some(command) = args.command else { return list(&args) };
    match command {
        Command::Pause(how) => submit(&how, ScheduleRequest::SetPaused { paused: true }),
        Command::Resume(how) => submit(&how, ScheduleRequest::SetPaused { paused: false }),
        Command::Cancel { id, submission } => {
            submit(&submission, ScheduleRequest::Cancel { operation: id })
        }
        Command::TransferLeader { group, node, release, submission } => {
            let (group, node) = (GroupId(group), node.filter(|_| !release));
            submit(&submission, ScheduleRequest::TransferLeader { group, node })
        }
    }
}

fn list(args: &OperationsArgs) -> anyhow::Result<ExitCode> {
    let answers = serve::block_on(poll(args, &args.place.clusters()?))?;
    let all = listed(&answers);
    if args.json {
        println!("{}", serde_json::to_string_pretty(&all)?);
    } else if !all.is_empty() {
        print!("{}", table(&all));
    }
    if args.wait && answers.silent.is_empty() && !all.iter().all(|one| one.schedule.is_idle()) {
        return Err(Exit::error(exit::TIMED_OUT, "operations are still running or due"));
    }
    Ok(answers.code(true))
}

/// Asks the clusters once, or with `--wait` until they are idle or the time is up.
async fn poll(args: &OperationsArgs, known: &[Known]) -> anyhow::Result<Answers> {
    let progress = args.wait.then(|| Progress::start("operations", "steps"));
    let (began, mut heard) = (Instant::now(), Instant::now());
    loop {
        let answers = args.place.ask(known.to_vec()).await?;
        let Some(progress) = &progress else { return Ok(answers) };
        let all = listed(&answers);
        if answers.silent.is_empty() {
            heard = Instant::now();
            if all.iter().all(|one| one.schedule.is_idle()) {
                settle::settle(known, began, args.timeout).await;
                return Ok(answers);
            }
        }
        if heard.elapsed() >= SILENCE_MAX || args.timeout.is_some_and(|it| began.elapsed() >= it) {
            return Ok(answers);
        }
        let active: Vec<&Operation> = all.iter().flat_map(|one| one.schedule.active()).collect();
        if let Some(first) = active.iter().min_by_key(|it| it.detail.is_empty()) {
            let (done, total) =
                active.iter().fold((0, 0), |(d, t), it| (d + it.done, t + it.total));
            let colon = if first.detail.is_empty() { "" } else { ": " };
            progress.update(done, Some(total), &format!("{}{colon}{}", first.kind, first.detail));
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn listed(answers: &Answers) -> Vec<Listed> {
    let statuses = answers.reports.iter().map(|one| &one.status.cluster);
    let of = |status: &ClusterStatus| Listed {
        cluster: status.map.name.clone(),
        schedule: status.schedule().cloned().unwrap_or_default(),
    };
    statuses.map(of).collect()
}

fn table(all: &[Listed]) -> String {
    let mut rows = vec![["cluster", "id", "operation", "state", "steps", ""].map(str::to_owned)];
    let mut notes = String::new();
    for Listed { cluster, schedule } in all {
        for Operation { id, kind, state, done, total, detail } in &schedule.operations {
            let moves = schedule.moves.iter().filter(|step| step.operation == *id);
            let groups: Vec<String> = moves.map(|step| step.group.to_string()).collect();
            let detail = match groups.is_empty() {
                true => detail.clone(),
                false if detail.is_empty() => format!("moving groups {}", groups.join(", ")),
                false => format!("moving groups {}; {detail}", groups.join(", ")),
            };
            let (state, steps) = (state.word().to_owned(), format!("{done} of {total}"));
            rows.push([cluster.clone(), id.to_string(), kind.to_string(), state, steps, detail]);
        }
        if schedule.paused {
            notes += &format!("automatic moves are paused in cluster `{cluster}`\n");
        }
    }
    let rows = if rows.len() > 1 { columns(&rows) } else { "no operations\n".to_owned() };
    rows + &notes
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parses;

    #[test]
    fn the_list_and_the_subcommands_take_their_own_flags() {
        for good in [
            "--pd h:1 --json",
            "--state s.json --cluster east --wait --timeout 30s",
            "pause --state s.json --dry-run --json",
            "cancel 7 --state s.json --no-wait",
            "transfer-leader 3 n1 --state s.json",
            "transfer-leader 3 --release --state s.json",
        ] {
            assert!(parses::<OperationsArgs>(good), "{good}");
        }
        for bad in ["--timeout 5s", "cancel", "transfer-leader 3", "transfer-leader 3 n1 --release"]
        {
            assert!(!parses::<OperationsArgs>(bad), "{bad}");
        }
    }
}
