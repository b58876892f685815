//! `flotilla namespace apply`: creates the namespaces of a topology file where they are missing.
//!
//! It keeps no state. Each run plans from what the PDs report, so it completes an interrupted one.

mod plan;
#[cfg(test)]
mod tests;

use crate::admin::backup::access;
use crate::admin::hints::Hints;
use crate::admin::pds;
use crate::admin::regions::home::{self, Terminal};
use crate::admin::state::StateFile;
use crate::admin::status::homes;
use crate::exit::{self, Exit};
use crate::serve;
use anyhow::{Context, ensure};
use clap::Args;
use flotilla_client::poll::{Polled, poll_until};
use flotilla_procedures::clusters::{Clusters, POLL_INTERVAL, Snapshot, timed_out};
use flotilla_procedures::report::Report;
use flotilla_procedures::{policy, switchover};
use flotilla_topology::Site;
use flotilla_topology::api::{HomeState, NamespaceSpec, PdRequest};
use flotilla_topology::check::Check;
use flotilla_topology::ids::ClusterId;
use flotilla_topology::policy::NamespaceOptions;
use flotilla_topology::units::parse_duration;
use plan::{Action, Observed, Scope, Setting, Step};
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

/// The partitions of a new namespace, unless it is colocated.
pub const PARTITIONS_DEFAULT: u32 = 8;
/// A database gets no home while a link lags by more, since its writes would pause for as long.
const LAG_MAX: Duration = Duration::from_secs(5);

#[derive(Debug, Args)]
pub struct ApplyArgs {
    /// Path of the TOML topology file.
    file: PathBuf,
    /// Only add the missing copies of namespaces that some cluster has.
    #[arg(long)]
    only_copies: bool,
    /// Also set the size limit, publish scope and colocation of existing namespaces as declared.
    #[arg(long, conflicts_with = "only_copies")]
    update: bool,
    /// Print what would happen without changing anything.
    #[arg(long)]
    dry_run: bool,
    /// Print the result as JSON, and the steps on standard error.
    #[arg(long)]
    json: bool,
    /// Stop waiting after this long, with exit code 5. Run the command again to resume.
    #[arg(long, value_parser = parse_duration, default_value = "600s")]
    timeout: Duration,
    /// State file that lists the PDs and certificates of all clusters. Defaults to FLOTILLA_STATE.
    #[arg(long, value_name = "FILE")]
    state: Option<PathBuf>,
}

/// The request that creates a namespace. A PD of release 0.1.0 knows only that without options.
pub fn creation(spec: NamespaceSpec, options: NamespaceOptions, home: Option<String>) -> PdRequest {
    match home {
        Some(home) => PdRequest::CreateHomeNamespace { spec, options, home },
        None if options.is_default() => PdRequest::CreateNamespace { spec },
        None => PdRequest::CreateNamespaceWithOptions { spec, options },
    }
}

/// Runs `flotilla namespace apply`.
pub fn run(args: &ApplyArgs) -> anyhow::Result<ExitCode> {
    let text = flotilla_base::config::read_text(&args.file).map_err(Exit::usage)?;
    let Ok(site) = Site::parse(&text) else {
        eprint!("{}", Check::of(&text).text(&args.file.display().to_string()));
        return Ok(ExitCode::from(exit::FAILED));
    };
    ensure!(!site.topology.proposed, "the topology file lists no [[cluster]]");
    let clusters = pds::clusters(args.state.as_ref())?;
    for cluster in &site.topology.clusters {
        if clusters.find(&cluster.name)? != cluster.id {
            return Err(Exit::usage(format!("the state file gives `{}` another id", cluster.name)));
        }
        clusters.check_listed(cluster.id)?;
    }
    let file = StateFile::load(&StateFile::chosen(args.state.as_ref()).unwrap_or_default())?;
    let hints = Hints::new(args.state.as_ref(), &file, &site.topology.clusters[0].name);
    serve::block_on(apply(args, &site, &clusters, &hints))
}

async fn apply(
    args: &ApplyArgs,
    site: &Site,
    clusters: &Clusters,
    hints: &Hints,
) -> anyhow::Result<ExitCode> {
    let deadline = Instant::now() + args.timeout;
    let scope = match (args.only_copies, args.update) {
        (true, _) => Scope::Copies,
        (false, false) => Scope::Missing,
        (false, true) => Scope::Settings,
    };
    let plan = plan::plan(site, &observe(site, clusters).await, scope);
    let mut report = Report::new(Terminal { json: args.json }, args.dry_run);
    let differences = hints.complete_all(&plan.differences);
    let blocked = hints.complete_all(&plan.blocked);
    differences.iter().for_each(|line| report.print(&format!("differs: {line}")));
    blocked.iter().for_each(|line| report.print(&format!("blocked: {line}")));
    let mut steps = Vec::new();
    for step in &plan.steps {
        let line = step.describe(&clusters.name(step.cluster));
        report.print(&line);
        if matches!(step.action, Action::Update(Setting::Colocated(false))) {
            // PD names the requests that will be refused.
            let (name, colocated) = (step.namespace.clone(), Some(false));
            let request =
                PdRequest::ConfigureNamespace { name, colocated, publish: None, dry_run: true };
            let (effects, _) = clusters.pds(step.cluster)?.operate(request).await?;
            effects.iter().for_each(|effect| report.print(&format!("  {effect}")));
        }
        if !args.dry_run {
            let done = execute(step, clusters, deadline, &mut report).await;
            done.with_context(|| format!("cannot {line}"))?;
        }
        steps.push(line);
    }
    if args.json {
        let result = serde_json::json!({
            "changed": !steps.is_empty(), "dry_run": args.dry_run, "steps": steps,
            "differences": differences, "blocked": blocked,
        });
        println!("{}", serde_json::to_string_pretty(&result)?);
    } else if args.dry_run {
        crate::dry_run::conclude();
    } else if steps.is_empty() {
        println!("nothing was changed");
    }
    Ok(if blocked.is_empty() { ExitCode::SUCCESS } else { ExitCode::from(exit::MOVING) })
}

async fn observe(site: &Site, clusters: &Clusters) -> Observed {
    let mut snapshot = clusters.ask(site.topology.clusters.iter().map(|it| it.id)).await;
    let mut policies = Vec::new();
    for (id, status) in &snapshot.statuses {
        if !homes::may_have_policies(&status.map) {
            continue;
        }
        let answer = match clusters.pds(*id) {
            Ok(pds) => homes::ask(*id, &pds).await,
            Err(_) => None,
        };
        match answer {
            Some(answer) => policies.extend(answer.namespaces),
            None => drop(snapshot.silent.insert(*id, "no report of its policies".to_owned())),
        }
    }
    Observed { snapshot, policies }
}

async fn execute(
    step: &Step,
    clusters: &Clusters,
    deadline: Instant,
    report: &mut Report,
) -> anyhow::Result<()> {
    let (name, id) = (&step.namespace, step.cluster);
    match &step.action {
        Action::Create { spec, options, home } => {
            clusters.call(id, creation(spec.clone(), *options, home.clone())).await
        }
        Action::Update(setting) => {
            let (colocated, publish) = match *setting {
                Setting::Colocated(colocated) => (Some(colocated), None),
                Setting::Publish(scope) => (None, Some(scope)),
                Setting::MaxSize(size) => {
                    let cluster = access::connect(&clusters.pds(id)?).await?;
                    return cluster
                        .set_size_limit(name, size, false)
                        .await
                        .map(drop)
                        .map_err(access::exit);
                }
            };
            let name = name.clone();
            clusters
                .call(
                    id,
                    PdRequest::ConfigureNamespace { name, colocated, publish, dry_run: false },
                )
                .await
        }
        Action::AssignHome => {
            let checks = switchover::Checks { max_lag: LAG_MAX, force: false };
            let select = |all: &Snapshot| -> anyhow::Result<Vec<String>> {
                let is_free = all.home(name).is_none_or(|known| known.home.cluster == id);
                ensure!(is_free, "it has got another home meanwhile");
                Ok(vec![name.clone()])
            };
            home::switch(clusters, (id, checks, deadline), select, report).await
        }
        Action::Automate(failover) => {
            await_open(clusters, id, name, deadline).await?;
            let wanted = policy::Wanted {
                automatic: true,
                max_loss: failover.max_loss_ms.map(Duration::from_millis),
                wait_regions: failover.wait_regions,
                // A first policy is not strict anyway, and `false` would skip the wait for a standby.
                strict: failover.strict.filter(|strict| *strict),
                alone_after: failover.alone_after_ms.map(Duration::from_millis),
                force: false,
            };
            let changes = policy::prepare(clusters, id, name, wanted).await?;
            policy::apply(clusters, id, changes, deadline, report).await
        }
    }
}

async fn await_open(
    clusters: &Clusters,
    id: ClusterId,
    name: &str,
    deadline: Instant,
) -> anyhow::Result<()> {
    poll_until(deadline, POLL_INTERVAL, async || {
        let status = clusters.status(id).await?;
        Ok(match status.home(name).is_some_and(|home| home.state == HomeState::Open) {
            true => Polled::Ready(()),
            false => Polled::Pending(timed_out("its home accepts no writes yet")),
        })
    })
    .await
}
