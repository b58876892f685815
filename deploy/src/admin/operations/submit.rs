//! Sends requests to PD's scheduler, and follows the operations that they start.
//!
//! The operation lives in PD. Interrupting the command does not stop it, and repeating the command
//! follows it again.

use super::settle::settle;
use super::{POLL_INTERVAL, SILENCE_MAX};
use crate::admin::find::Known;
use crate::admin::hints::Hints;
use crate::admin::pds::Operator;
use crate::dry_run;
use crate::exit::{self, Exit};
use crate::progress::Progress;
use crate::serve;
use clap::Args;
use flotilla_procedures::clusters::Pds;
use flotilla_topology::api::{
    Operation, OperationKind, OperationState, PdRequest, PdResponse, ScheduleRequest,
};
use flotilla_topology::units::parse_duration;
use serde::Serialize;
use std::collections::BTreeMap;
use std::process::ExitCode;
use std::time::{Duration, Instant};

/// The flags of every command that starts or stops an operation.
#[derive(Debug, Args)]
pub struct Submission {
    /// Return once PD has recorded the request, without waiting for its operation.
    #[arg(long)]
    no_wait: bool,
    /// Stop waiting after this long, with exit code 5. The operation goes on. Default: no limit.
    #[arg(long, value_parser = parse_duration, conflicts_with = "no_wait")]
    timeout: Option<Duration>,
    /// Print as JSON.
    #[arg(long)]
    pub json: bool,
    #[command(flatten)]
    pub operator: Operator,
}

/// Sends a request, prints PD's plan, and waits for the operation.
pub fn submit(how: &Submission, request: ScheduleRequest) -> anyhow::Result<ExitCode> {
    let mut submitted = Submitted::new(how);
    let result = submitted.schedule((&how.operator, ""), [request]);
    submitted.finish(result)
}

/// The answers to the requests of one command.
pub struct Submitted<'a> {
    how: &'a Submission,
    began: Instant,
    /// `None` until a PD has answered.
    changed: Option<bool>,
    plan: Vec<String>,
    operations: Vec<Followed>,
    /// An operation was started, and its state is unknown.
    is_unobserved: bool,
}

/// Each cluster numbers its operations by itself.
#[derive(Serialize)]
struct Followed {
    cluster: String,
    #[serde(flatten)]
    operation: Operation,
}

impl<'a> Submitted<'a> {
    pub fn new(how: &'a Submission) -> Submitted<'a> {
        let (plan, operations) = Default::default();
        Submitted {
            how,
            began: Instant::now(),
            changed: None,
            plan,
            operations,
            is_unobserved: false,
        }
    }

    /// Records a plan, and prints each of its lines after `prefix`.
    pub fn add_plan(&mut self, prefix: &str, changed: bool, lines: &[String]) {
        self.changed = Some(changed || self.changed == Some(true));
        for line in lines.iter().map(|line| format!("{prefix}{line}")) {
            if !self.how.json {
                println!("{line}");
            }
            self.plan.push(line);
        }
    }

    /// Sends requests to one cluster, and then waits for all their operations.
    pub fn schedule(
        &mut self,
        (operator, prefix): (&Operator, &str),
        requests: impl IntoIterator<Item = ScheduleRequest>,
    ) -> anyhow::Result<()> {
        let (pds, hints) = operator.find(None)?;
        let (mut ids, mut cancels) = (Vec::new(), false);
        for request in requests {
            cancels |=
                matches!(request, ScheduleRequest::Cancel { .. } | ScheduleRequest::Undrain { .. });
            let request = PdRequest::Schedule { request, dry_run: operator.dry_run };
            let answer = serve::block_on(pds.call(request));
            let PdResponse::Scheduled { plan } = answer.map_err(|it| hints.complete_error(it))?
            else {
                anyhow::bail!("unexpected response from PD: check that it runs the same version");
            };
            self.add_plan(prefix, plan.changed, &hints.complete_all(&plan.lines));
            ids.extend(plan.operation);
        }
        let operations = serve::block_on(follow(self.how, &pds, &ids, self.began));
        let operations = operations.inspect_err(|_| self.is_unobserved = true)?;
        let (mut code, mut unfinished) = (exit::TIMED_OUT, Vec::new());
        for Operation { id, kind, state, detail, .. } in operations.iter().map(|it| &it.operation) {
            let colon = if detail.is_empty() { "" } else { ": " };
            let line = format!("operation {id} ({kind}) is {}{colon}{detail}", state.word());
            match state {
                _ if state.is_active() && !self.how.no_wait => unfinished.push(line),
                OperationState::Cancelled | OperationState::Failed if !cancels => {
                    code = exit::FAILED;
                    unfinished.insert(0, line);
                }
                _ if self.how.json => {}
                _ => println!("{prefix}{line}"),
            }
        }
        self.operations.extend(operations);
        match &unfinished[..] {
            [] => Ok(()),
            [only] => Err(Exit::error(code, only)),
            [first, rest @ ..] => {
                Err(Exit::error(code, format!("{first}; {} more are not done", rest.len())))
            }
        }
    }

    /// Ends the output with what the PDs have answered, also if `result` is an error.
    pub fn finish(self, result: anyhow::Result<()>) -> anyhow::Result<ExitCode> {
        let dry_run = self.how.operator.dry_run;
        match self.changed.filter(|_| !self.is_unobserved) {
            Some(changed) if self.how.json => {
                let report = serde_json::json!({
                    "changed": changed, "dry_run": dry_run, "plan": self.plan,
                    "operation": self.operations.last().map(|it| &it.operation),
                    "operations": self.operations,
                });
                println!("{report:#}");
            }
            Some(_) if dry_run => dry_run::conclude(),
            _ => {}
        }
        result.map(|()| ExitCode::SUCCESS)
    }
}

/// The operations once all have ended or the time is up. PD lists few finished ones, so each is
/// kept when it has ended.
async fn follow(
    how: &Submission,
    pds: &Pds,
    ids: &[u64],
    began: Instant,
) -> anyhow::Result<Vec<Followed>> {
    let (mut heard, mut progress, mut seen) = (Instant::now(), None, BTreeMap::new());
    let Some(first) = ids.first() else { return Ok(Vec::new()) };
    let is_active = |it: &Operation| it.state.is_active();
    loop {
        let status = pds.status().await;
        let is_late = how.no_wait || how.timeout.is_some_and(|limit| began.elapsed() >= limit);
        match status {
            Ok(status) => {
                heard = Instant::now();
                for id in ids {
                    let mut all = status.schedule().into_iter().flat_map(|it| &it.operations);
                    if let Some(operation) = all.find(|operation| operation.id == *id) {
                        seen.insert(*id, operation.clone());
                    } else if seen.get(id).is_none_or(is_active) {
                        anyhow::bail!("PD no longer lists operation {id}: run this command again");
                    }
                }
                let has_copied = |it: &Operation| {
                    it.state == OperationState::Done
                        && !matches!(it.kind, OperationKind::TransferLeader { .. })
                };
                let Some(active) = seen.values().find(|it| is_active(it)).filter(|_| !is_late)
                else {
                    if !is_late && seen.values().any(has_copied) {
                        let (name, rpc) = (status.map.name.clone(), Some(pds.clone()));
                        let known = Known { name, http: Vec::new(), rpc, hints: Hints::default() };
                        settle(&[known], began, how.timeout).await;
                    }
                    let of = |operation| Followed { cluster: status.map.name.clone(), operation };
                    return Ok(seen.into_values().map(of).collect());
                };
                let name = if ids.len() == 1 { &active.kind.to_string() } else { "operations" };
                let (done, total) =
                    seen.values().fold((0, 0), |(d, t), it| (d + it.done, t + it.total));
                let progress = progress.get_or_insert_with(|| Progress::start(name, "steps"));
                progress.update(done, Some(total), &active.detail);
            }
            Err(error) if is_late || heard.elapsed() >= SILENCE_MAX => {
                return Err(
                    error.context(format!("operation {first} is recorded, but unobservable"))
                );
            }
            Err(_) => {}
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
