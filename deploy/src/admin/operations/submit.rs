//! Sends one request to PD's scheduler, and follows the operation that it starts.
//!
//! The operation lives in PD. Interrupting the command does not stop it, and repeating the command
//! follows it again.

use super::settle::settle;
use super::{POLL_INTERVAL, SILENCE_MAX};
use crate::admin::find::Known;
use crate::admin::hints::Hints;
use crate::admin::pds::{self, Operator};
use crate::exit::{self, Exit};
use crate::progress::Progress;
use crate::serve;
use clap::Args;
use flotilla_procedures::clusters::Pds;
use flotilla_topology::api::{
    Operation, OperationKind, OperationState, PdRequest, PdResponse, ScheduleRequest,
};
use flotilla_topology::units::parse_duration;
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
    let (pds, hints) = how.operator.find(None)?;
    let dry_run = how.operator.dry_run;
    let cancels =
        matches!(request, ScheduleRequest::Cancel { .. } | ScheduleRequest::Undrain { .. });
    let request = PdRequest::Schedule { request, dry_run };
    let answer = serve::block_on(pds.call(request));
    let PdResponse::Scheduled { plan } = answer.map_err(|error| hints.complete_error(error))?
    else {
        anyhow::bail!("unexpected response from PD: check that it runs the same version");
    };
    let lines = hints.complete_all(&plan.lines);
    if !how.json {
        pds::print_plan(&lines, !dry_run);
    }
    let follow = |id| serve::block_on(follow(how, &pds, id));
    let operation = plan.operation.map(follow).transpose()?;
    if how.json {
        let report = serde_json::json!({
            "changed": plan.changed, "dry_run": dry_run, "plan": lines, "operation": operation,
        });
        println!("{}", serde_json::to_string_pretty(&report)?);
    }
    let Some(Operation { id, kind, state, detail, .. }) = operation else {
        return Ok(ExitCode::SUCCESS);
    };
    let colon = if detail.is_empty() { "" } else { ": " };
    let line = format!("operation {id} ({kind}) is {}{colon}{detail}", state.word());
    match state {
        _ if state.is_active() && !how.no_wait => return Err(Exit::error(exit::TIMED_OUT, line)),
        OperationState::Cancelled | OperationState::Failed if !cancels => {
            return Err(Exit::error(exit::FAILED, line));
        }
        _ if how.json => {}
        _ => println!("{line}"),
    }
    Ok(ExitCode::SUCCESS)
}

/// The operation once it has ended or the time is up.
async fn follow(how: &Submission, pds: &Pds, id: u64) -> anyhow::Result<Operation> {
    let (began, mut heard, mut progress) = (Instant::now(), Instant::now(), None);
    loop {
        let status = pds.status().await;
        let is_late = how.no_wait || how.timeout.is_some_and(|limit| began.elapsed() >= limit);
        match status {
            Ok(status) => {
                heard = Instant::now();
                let mut all = status.schedule().into_iter().flat_map(|it| &it.operations);
                let Some(operation) = all.find(|operation| operation.id == id) else {
                    anyhow::bail!("PD no longer lists operation {id}: run this command again");
                };
                let copies = !matches!(operation.kind, OperationKind::TransferLeader { .. });
                if copies && !is_late && operation.state == OperationState::Done {
                    let (name, rpc) = (status.map.name.clone(), Some(pds.clone()));
                    let known = Known { name, http: Vec::new(), rpc, hints: Hints::default() };
                    settle(&[known], began, how.timeout).await;
                }
                if is_late || !operation.state.is_active() {
                    return Ok(operation.clone());
                }
                let start = || Progress::start(operation.kind.to_string(), "steps");
                let Operation { done, total, detail, .. } = operation;
                progress.get_or_insert_with(start).update(*done, Some(*total), detail);
            }
            Err(error) if is_late || heard.elapsed() >= SILENCE_MAX => {
                return Err(error.context(format!("operation {id} is recorded, but unobservable")));
            }
            Err(_) => {}
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
