//! Cluster discovery for CLI commands: from a state file, or from the HTTP addresses of PDs.

use crate::admin::hints::Hints;
use crate::admin::state::StateFile;
use crate::exit::{self, Exit};
use clap::Args;
use flotilla_net::http_client;
use flotilla_net::tls::TlsFiles;
use flotilla_procedures::clusters::Pds;
use flotilla_topology::api::Status;
use flotilla_topology::ids::ClusterId;
use serde::Deserialize;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

/// A PD answers in milliseconds; a machine under load may take longer.
const HTTP_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a status waits for its details from an internal port, which may be firewalled.
const DETAILS_TIMEOUT: Duration = Duration::from_secs(1);

/// Arguments of commands that ask clusters.
#[derive(Debug, Clone, Args)]
#[group(multiple = false)]
pub struct ClusterArgs {
    /// State file that lists the clusters: a demo's, or one like deploy/examples/clusters.json.
    /// Defaults to FLOTILLA_STATE unless --pd is given.
    #[arg(long, value_name = "FILE")]
    state: Option<PathBuf>,
    /// HTTP address (`host:port`) of a PD; repeat for the PDs of one or more clusters.
    #[arg(long, value_name = "ADDR")]
    pd: Vec<String>,
}

/// Arguments of commands that list something of all clusters, or of one.
#[derive(Debug, Clone, Args)]
pub struct Selection {
    #[command(flatten)]
    place: ClusterArgs,
    /// Show only this cluster, by name or id.
    #[arg(long, value_name = "CLUSTER")]
    cluster: Option<String>,
}

impl Selection {
    /// The clusters to ask. With `--pd`, their names are unknown until they have answered.
    pub fn clusters(&self) -> anyhow::Result<Vec<Known>> {
        let mut known = self.place.clusters()?;
        if let Some(at) = known.iter().position(|one| Some(&one.name) == self.cluster.as_ref()) {
            known = vec![known.swap_remove(at)];
        }
        Ok(known)
    }

    /// Asks these clusters, and keeps the answers that are to be shown.
    pub async fn ask(&self, known: Vec<Known>) -> anyhow::Result<Answers> {
        let mut answers = ask_all(known).await;
        answers.check_cluster(self.cluster.as_deref())?;
        match self.place.pd.is_empty() {
            true => answers.keep_only(self.cluster.as_deref()),
            // A silent address may be of any cluster, so it still counts.
            false => answers.reports.retain(|one| one.is_shown(self.cluster.as_deref())),
        }
        Ok(answers)
    }

    /// Asks once.
    pub fn answers(&self) -> anyhow::Result<Answers> {
        crate::serve::block_on(self.ask(self.clusters()?))
    }
}

/// A cluster to ask.
#[derive(Debug, Clone)]
pub struct Known {
    /// What it is called until it has reported its name.
    pub name: String,
    /// `host:port` of the http ports of its PDs; with `--pd` one address each, since it is not
    /// known yet which of them belong together. Empty where they cannot be reached from here.
    pub http: Vec<String>,
    /// The internal ports of its PDs, when the state file names a certificate for them.
    pub rpc: Option<Pds>,
    /// Completes the commands that its problems suggest.
    pub hints: Hints,
}

impl Known {
    /// The certificate for its internal ports.
    pub fn certificate(&self) -> Option<&TlsFiles> {
        self.rpc.as_ref().map(|pds| &pds.certificate)
    }
}

impl ClusterArgs {
    /// For a command that takes only `--state`.
    pub fn of_state(state: Option<PathBuf>) -> ClusterArgs {
        ClusterArgs { state, pd: Vec::new() }
    }

    /// The clusters, as far as they are known without asking anybody.
    pub fn clusters(&self) -> anyhow::Result<Vec<Known>> {
        if !self.pd.is_empty() {
            let known = |addr: &String| {
                let addr = addr.trim_start_matches("http://").trim_end_matches('/').to_owned();
                Known { name: addr.clone(), http: vec![addr], rpc: None, hints: Hints::default() }
            };
            return Ok(self.pd.iter().map(known).collect());
        }
        let Some(file) = StateFile::chosen(self.state.as_ref()) else {
            return Err(Exit::usage(
                "no cluster specified: pass --pd HOST:PORT or --state FILE, or set FLOTILLA_STATE",
            ));
        };
        let file = StateFile::load(&file)?;
        let known = file.clusters.iter().map(|cluster| {
            let mut listed = cluster.listed();
            listed.pds.retain(|address| !address.is_empty());
            let http = cluster.pd.iter().map(|pd| pd.http.clone());
            Known {
                name: cluster.name.clone(),
                http: http.filter(|address| !address.is_empty()).collect(),
                rpc: listed.to_pds().ok(),
                hints: Hints::new(self.state.as_ref(), &file, &cluster.name),
            }
        });
        Ok(known.collect())
    }
}

/// What a cluster says of itself, and who it is.
pub struct ClusterReport {
    /// How it was found.
    pub known: Known,
    /// The status that its PD reported.
    pub status: Status,
}

impl ClusterReport {
    /// Whether `--cluster` is absent, or has this cluster's name or id.
    pub fn is_shown(&self, only: Option<&str>) -> bool {
        let map = &self.status.map;
        only.is_none_or(|word| word == map.name || word.parse::<u8>() == Ok(map.cluster.0))
    }

    /// Reads a status with problems again with the certificate, as the HTTP port names no keys.
    pub async fn add_key_names(&mut self) {
        let Known { http, rpc: Some(pds), hints, .. } = &self.known else { return };
        if http.is_empty() || pds.addresses.is_empty() || self.status.problems.is_empty() {
            return;
        }
        let asked = tokio::time::timeout(DETAILS_TIMEOUT, pds.status()).await;
        // Health is left to the first answer, which `status --wait` has confirmed.
        if let Ok(Ok(mut status)) = asked
            && status.map.cluster == self.status.map.cluster
            && !status.problems.is_empty()
        {
            status.problems = hints.complete_all(&status.problems);
            self.status = status;
        }
    }
}

/// The results of querying all clusters.
pub struct Answers {
    /// From those that answer.
    pub reports: Vec<ClusterReport>,
    /// One line for each that does not.
    pub silent: Vec<String>,
}

impl Answers {
    /// All of them, or the first that is missing: exit code 3.
    pub fn all(self) -> anyhow::Result<Vec<ClusterReport>> {
        match self.silent.into_iter().next() {
            Some(line) => Err(Exit::error(exit::CANNOT_CONNECT, line)),
            None => Ok(self.reports),
        }
    }

    /// Fails if `--cluster` names none of the clusters, although all have answered.
    pub fn check_cluster(&self, only: Option<&str>) -> anyhow::Result<()> {
        let may_exist = !self.silent.is_empty() || self.reports.iter().any(|it| it.is_shown(only));
        let Some(name) = only.filter(|_| !may_exist) else { return Ok(()) };
        let names = self.reports.iter().map(|one| one.status.map.name.as_str());
        let names = Vec::from_iter(names).join(", ");
        Err(Exit::usage(format!("there is no cluster `{name}`; known clusters: {names}")))
    }

    /// Drops the other clusters, once the one of `--cluster` has answered.
    pub fn keep_only(&mut self, only: Option<&str>) {
        self.reports.retain(|one| one.is_shown(only));
        if only.is_some() && !self.reports.is_empty() {
            self.silent.clear();
        }
    }

    /// Whether one of the lines in `silent` is about this cluster.
    pub fn is_silent(&self, known: &Known) -> bool {
        self.silent.iter().any(|line| line.starts_with(&format!("{}: ", known.name)))
    }

    /// Tells who is silent; the exit code of a command that did what it could with the rest.
    pub fn code(&self, fine: bool) -> ExitCode {
        code_for(&self.silent, fine)
    }
}

/// As [`Answers::code`], given a line for each process that is silent.
pub fn code_for(silent: &[String], fine: bool) -> ExitCode {
    for line in silent {
        eprintln!("flotilla: {line}");
    }
    match (silent.is_empty(), fine) {
        (false, _) => ExitCode::from(exit::CANNOT_CONNECT),
        (true, false) => ExitCode::from(exit::FAILED),
        (true, true) => ExitCode::SUCCESS,
    }
}

/// Asks all clusters. Several PDs of one cluster count as one: whichever leads answers.
pub async fn ask_all(known: Vec<Known>) -> Answers {
    let answers = futures::future::join_all(known.into_iter().map(|known| async move {
        let status = match &known.rpc {
            Some(pds) if known.http.is_empty() => by_certificate(pds).await,
            _ => status_of(&known.http).await,
        };
        (known, status)
    }));
    gather(answers.await)
}

/// A PD that does not lead is left out when the one that leads its cluster has answered. Else that
/// cluster is silent, whatever others say: its store may have lost its quorum.
fn gather(answers: Vec<(Known, Result<Status, NoStatus>)>) -> Answers {
    let (mut reports, mut silent, mut follow): (Vec<ClusterReport>, Vec<String>, Vec<_>) =
        Default::default();
    let knows =
        |reports: &[ClusterReport], id| reports.iter().any(|one| one.status.map.cluster == id);
    for (known, status) in answers {
        match status {
            Ok(status) if knows(&reports, status.map.cluster) => {}
            Ok(mut status) => {
                status.problems = known.hints.complete_all(&status.problems);
                reports.push(ClusterReport { known, status });
            }
            Err(NoStatus::Follows { cluster, why }) => follow.push((cluster, known.name, why)),
            Err(NoStatus::Unreachable(why)) => silent.push(format!("{}: {why}", known.name)),
        }
    }
    follow.retain(|(cluster, ..)| !cluster.is_some_and(|id| knows(&reports, id)));
    silent.extend(follow.into_iter().map(|(_, name, why)| format!("{name}: {why}")));
    if reports.is_empty() && silent.is_empty() {
        silent.push("no clusters found: check that the state file is complete".to_owned());
    }
    Answers { reports, silent }
}

/// Why there is no status.
#[derive(Debug, Clone, thiserror::Error)]
pub enum NoStatus {
    /// That PD does not lead.
    #[error("{why}")]
    Follows {
        /// Whose PD it is, if it says so.
        cluster: Option<ClusterId>,
        /// Who leads instead, or that nobody does.
        why: String,
    },
    /// No answer, or one that cannot be read.
    #[error("{0}")]
    Unreachable(String),
}

/// What a PD says that does not lead.
#[derive(Debug, Default, Deserialize)]
struct Refusal {
    error: Option<String>,
    cluster: Option<ClusterId>,
}

/// Asks the PDs of one cluster, until one answers.
pub async fn status_of(pds: &[String]) -> Result<Status, NoStatus> {
    let mut last = NoStatus::Unreachable("no PD address is known".to_owned());
    for pd in pds {
        match ask(pd).await {
            Ok(status) => return Ok(status),
            Err(error) => last = error,
        }
    }
    Err(last)
}

/// Asks the PDs of one cluster by their internal ports, which pass a question on to the one that leads.
async fn by_certificate(pds: &Pds) -> Result<Status, NoStatus> {
    pds.status().await.map_err(|error| NoStatus::Unreachable(exit::in_a_line(&error)))
}

async fn ask(pd: &str) -> Result<Status, NoStatus> {
    let unreachable = |why: String| NoStatus::Unreachable(format!("PD at http://{pd}: {why}"));
    let answer = http_client::get(pd, "/api/v1/status", HTTP_TIMEOUT).await.map_err(|error| {
        unreachable(format!("{error}; is it running, and is this its `listen.http` port?"))
    })?;
    if answer.status == 503 {
        return Err(follows(pd, &answer.body));
    }
    if answer.status == 403
        && let Ok(Refusal { error: Some(error), .. }) = serde_json::from_slice(&answer.body)
    {
        return Err(unreachable(error));
    }
    if !answer.is_ok() {
        return Err(unreachable(format!(
            "returned status {}: is this a PD's HTTP port?",
            answer.status
        )));
    }
    serde_json::from_slice(&answer.body)
        .map_err(|error| unreachable(format!("cannot parse the response: {error}")))
}

fn follows(pd: &str, body: &[u8]) -> NoStatus {
    let Refusal { error, cluster } = serde_json::from_slice(body).unwrap_or_default();
    let why = error.unwrap_or_else(|| "not the leader".to_owned());
    NoStatus::Follows { cluster, why: format!("PD at http://{pd}: {why}") }
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_topology::api::ClusterMap;

    fn leads(id: u8) -> Result<Status, NoStatus> {
        let map = ClusterMap::new(ClusterId(id), &format!("c{id}"));
        Ok(flotilla_topology::api::ClusterStatus {
            map,
            replicas: vec![],
            links: vec![],
            problems: vec![],
            health: None,
        }
        .into())
    }

    fn asked(answers: Vec<Result<Status, NoStatus>>) -> (usize, Vec<String>) {
        let known =
            |n| Known { name: format!("pd{n}"), http: vec![], rpc: None, hints: Hints::default() };
        let answers = answers.into_iter().enumerate().map(|(n, answer)| (known(n), answer));
        let Answers { reports, silent } = gather(answers.collect());
        (reports.len(), silent)
    }

    #[test]
    fn a_cluster_of_which_no_pd_leads_is_silent_whoever_else_answers() {
        let body = |id| format!(r#"{{"error": "none does", "cluster": {id}, "name": "c"}}"#);
        let follower = |id: u8| Err(follows("h:1", body(id).as_bytes()));
        assert_eq!(asked(vec![follower(1), leads(1), leads(2), follower(2)]), (2, vec![]));
        let (reports, silent) = asked(vec![leads(1), follower(2), leads(3)]);
        assert_eq!((reports, silent), (2, vec!["pd1: PD at http://h:1: none does".to_owned()]));
        // Who does not say whose PD it is may be of a cluster that nobody else speaks for.
        let nameless = Err(follows("h:1", b"<html>"));
        assert_eq!(asked(vec![leads(1), nameless]).1.len(), 1);
        assert_eq!(asked(vec![]).1.len(), 1);
    }
}
