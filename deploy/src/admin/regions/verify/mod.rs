//! `flotilla verify`: checks that clusters hold the same data.
//!
//! Each round asks every group of every cluster, at the same group time, for its slot digests, the
//! highest HLC timestamp of its own writes, and its version vector. Two clusters are comparable
//! when each one's vector covers the other's writes. Rounds repeat until all clusters are equal, a
//! difference persists while nothing is written, or the timeout expires. For slots that differ, the
//! first differing keys are fetched and printed.
//!
//! Exit codes: 0 equal; 1 different; 6 still converging, unreachable, or only one cluster to query.

pub mod ask;
mod compare;
mod keys;
mod scope;

pub use keys::DifferentKey;
pub use scope::Scope;

use crate::admin::find::{self, ClusterArgs, ClusterReport, Known};
use crate::{exit, serve};
use anyhow::Context;
use ask::{Content, DigestClient};
use clap::Args;
use compare::Comparison;
use flotilla_base::clock;
use flotilla_net::tls::{Tls, TlsFiles};
use flotilla_topology::ids::ClusterId;
use flotilla_topology::slot::{Slot, SlotRange};
use flotilla_topology::units::parse_duration;
use serde::Serialize;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

/// Pause between rounds: what is under way needs a round trip, and groups must not be busy with
/// digests only.
const ROUND_PAUSE: Duration = Duration::from_millis(300);
/// Slots named in a line.
const SLOTS_NAMED_MAX: usize = 10;

/// What `flotilla verify` takes.
#[derive(Debug, Args)]
pub struct VerifyArgs {
    #[command(flatten)]
    place: ClusterArgs,
    /// CA certificate. Not needed with a state file.
    #[arg(long, requires = "cert")]
    ca: Option<PathBuf>,
    /// Certificate with role `client`; repeat, with --key, for each cluster.
    #[arg(long, requires = "ca")]
    cert: Vec<PathBuf>,
    /// Private key for each --cert, in the same order.
    #[arg(long, requires = "cert")]
    key: Vec<PathBuf>,
    /// Compare this namespace only.
    #[arg(long, value_name = "NAME", value_parser = crate::admin::backup::access::namespace)]
    namespace: Option<String>,
    /// Compare these slots only: A-B, or one slot.
    #[arg(long, value_name = "A-B", value_parser = scope::parse_slots)]
    slots: Option<SlotRange>,
    /// How long to wait for in-flight writes to replicate.
    #[arg(long, default_value = "30s", value_parser = parse_duration)]
    timeout: Duration,
    /// Print the result as JSON.
    #[arg(long)]
    json: bool,
}

/// The result of a verification.
#[derive(Debug, Clone, Serialize)]
pub struct Report {
    /// The worst verdict of any pair.
    pub verdict: Verdict,
    /// One-line description for the user.
    pub detail: String,
    /// Every pair of clusters and namespace.
    pub pairs: Vec<Pair>,
    /// How long it took.
    pub seconds: f64,
}

/// Two clusters and a namespace.
#[derive(Debug, Clone, PartialEq, Serialize)]
pub struct Pair {
    /// Name of the one cluster.
    pub a: String,
    /// Name of the other.
    pub b: String,
    /// Name of the namespace.
    pub namespace: String,
    pub verdict: Verdict,
    /// One-line description for the user.
    pub detail: String,
    /// Slots that differ.
    pub slots: Vec<Slot>,
    /// The first keys that differ, in the first of these slots.
    pub first_keys: Vec<DifferentKey>,
    /// Keys in each of the two.
    pub keys: [u64; 2],
}

/// The answer, from best to worst.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Verdict {
    /// Both hold the same.
    Equal,
    /// Something is under way, somebody cannot be asked, or there is only one to ask.
    Moving,
    /// Nothing is under way, and they differ.
    Different,
}

impl Verdict {
    fn code(self) -> u8 {
        match self {
            Verdict::Equal => 0,
            Verdict::Different => exit::FAILED,
            Verdict::Moving => exit::MOVING,
        }
    }
}

/// Runs `flotilla verify`.
pub fn run(args: VerifyArgs) -> anyhow::Result<ExitCode> {
    let known = args.place.clusters()?;
    let given = certificates(&args)?;
    let slots = args.slots.unwrap_or(SlotRange::ALL);
    let scope = Scope { namespace: args.namespace.clone(), slots };
    let report = serve::block_on(async {
        // Refused at once; whoever cannot be asked now is waited for below.
        if let Ok(reports) = find::ask_all(known.clone()).await.all() {
            scope.check(reports.iter().map(|one| &one.status.map))?;
            reports
                .iter()
                .filter(|_| reports.len() > 1)
                .try_for_each(|one| files_for(one, &given).map(drop))?;
        }
        Ok(verify(&known, &given, &scope, args.timeout).await)
    })?;
    if args.json {
        println!("{}", serde_json::to_string_pretty(&report)?);
    } else {
        for pair in &report.pairs {
            println!("{} {} {}: {}", pair.a, pair.b, pair.namespace, pair.detail);
        }
        println!("{}", report.detail);
    }
    Ok(ExitCode::from(report.verdict.code()))
}

/// Certificates from the command line, by cluster.
fn certificates(args: &VerifyArgs) -> anyhow::Result<BTreeMap<ClusterId, TlsFiles>> {
    if args.cert.len() != args.key.len() {
        let line = "pass one --key for each --cert, in the same order";
        return Err(exit::Exit::usage(line));
    }
    let mut found = BTreeMap::new();
    let Some(ca) = &args.ca else { return Ok(found) };
    for (cert, key) in args.cert.iter().zip(&args.key) {
        let files = TlsFiles { ca: ca.clone(), cert: cert.clone(), key: key.clone() };
        let tls = Tls::load(&files).map_err(|error| exit::Exit::usage_chain(error.into()))?;
        found.insert(tls.identity().cluster, files);
    }
    Ok(found)
}

/// Compares clusters until they are equal, or different for good, or the time is over.
pub async fn verify(
    known: &[Known],
    given: &BTreeMap<ClusterId, TlsFiles>,
    scope: &Scope,
    timeout: Duration,
) -> Report {
    let began = Instant::now();
    let mut clients = BTreeMap::new();
    let mut before: Option<Vec<Content>> = None;
    loop {
        let (pairs, contents) = match round(known, given, scope, &mut clients).await {
            Ok(contents) => (compare_all(&contents, before.as_deref()), Some(contents)),
            Err(error) => (Err(format!("{error:#}")), None),
        };
        let over = began.elapsed() >= timeout;
        match pairs {
            Ok(pairs) => {
                let moving = pairs.iter().any(|pair| pair.verdict == Verdict::Moving);
                if !moving || over {
                    let pairs = name_keys(pairs, contents.as_deref(), &clients).await;
                    return report(pairs, contents.as_deref().unwrap_or_default(), began);
                }
            }
            Err(detail) if over => {
                let seconds = began.elapsed().as_secs_f64();
                return Report { verdict: Verdict::Moving, detail, pairs: vec![], seconds };
            }
            Err(_) => {}
        }
        before = contents;
        tokio::time::sleep(ROUND_PAUSE).await;
    }
}

/// Names the first keys of what differs for good. That they cannot be named is said, and changes
/// nothing about the verdict.
async fn name_keys(
    mut pairs: Vec<Pair>,
    contents: Option<&[Content]>,
    clients: &BTreeMap<ClusterId, DigestClient>,
) -> Vec<Pair> {
    let side = |name: &str| {
        let content = contents?.iter().find(|content| content.name == name)?;
        Some((content, clients.get(&content.cluster)?))
    };
    for pair in pairs.iter_mut().filter(|pair| !pair.slots.is_empty()) {
        let (Verdict::Different, Some(a), Some(b)) = (pair.verdict, side(&pair.a), side(&pair.b))
        else {
            continue;
        };
        let slots = &pair.slots[..pair.slots.len().min(SLOTS_NAMED_MAX)];
        match keys::first_keys([a, b], &pair.namespace, slots).await {
            Ok(keys) => {
                pair.detail += &keys::in_words(&keys, [&pair.a, &pair.b]);
                pair.first_keys = keys;
            }
            Err(error) => pair.detail += &format!("; cannot list the keys: {error:#}"),
        }
    }
    pairs
}

fn report(pairs: Vec<Pair>, contents: &[Content], began: Instant) -> Report {
    // Nothing compared is nothing known: it must not pass for equal.
    let verdict = pairs.iter().map(|pair| pair.verdict).max().unwrap_or(Verdict::Moving);
    let detail = match (verdict, contents) {
        (_, [one]) => format!(
            "{} is the only cluster that was queried, so there is nothing to compare: specify a PD \
             of each other cluster",
            one.name
        ),
        (Verdict::Equal, _) => "equal".to_owned(),
        (Verdict::Different, _) => "DIFFERENT".to_owned(),
        (Verdict::Moving, _) => "still converging, or unreachable".to_owned(),
    };
    Report { verdict, detail, pairs, seconds: began.elapsed().as_secs_f64() }
}

/// With what a cluster's nodes are asked.
fn files_for<'f>(
    one: &'f ClusterReport,
    given: &'f BTreeMap<ClusterId, TlsFiles>,
) -> anyhow::Result<&'f TlsFiles> {
    let (id, name) = (one.status.map.cluster, &one.status.map.name);
    let missing = || {
        exit::Exit::usage(format!(
            "cluster {name} (id {id}) requires a certificate with role `client`: pass --ca, --cert \
             and --key, or --state"
        ))
    };
    one.known.certificate().or_else(|| given.get(&id)).ok_or_else(missing)
}

/// Asks all clusters, at one time.
async fn round(
    known: &[Known],
    given: &BTreeMap<ClusterId, TlsFiles>,
    scope: &Scope,
    clients: &mut BTreeMap<ClusterId, DigestClient>,
) -> anyhow::Result<Vec<Content>> {
    let reports = find::ask_all(known.to_vec()).await.all()?;
    for one in &reports {
        let id = one.status.map.cluster;
        if reports.len() > 1 && !clients.contains_key(&id) {
            let tls = Tls::load(files_for(one, given)?).with_context(|| {
                format!("cannot load the certificate for {}", one.status.map.name)
            })?;
            clients.insert(id, DigestClient::new(tls));
        }
    }
    let at_ms = clock::wall_ms();
    let asked = reports.iter().map(|one| {
        let client = clients.get(&one.status.map.cluster);
        async move {
            let map = &one.status.map;
            match client {
                Some(client) => client.content(map, scope, at_ms).await,
                None => Ok(Content::empty(map)),
            }
        }
    });
    futures::future::try_join_all(asked).await
}

/// Every pair of clusters, every namespace. A difference counts once it was there in the round
/// before too and nothing was written in between: one side may have been read earlier.
fn compare_all(contents: &[Content], before: Option<&[Content]>) -> Result<Vec<Pair>, String> {
    let mut pairs = Vec::new();
    for (n, a) in contents.iter().enumerate() {
        for b in &contents[n + 1..] {
            let names = a.namespaces.keys().chain(b.namespaces.keys());
            let mut names: Vec<&String> = names.collect();
            names.sort();
            names.dedup();
            for name in names {
                pairs.push(pair(a, b, name, before));
            }
            if a.namespaces.is_empty() && b.namespaces.is_empty() {
                return Err(format!("{} and {} have no synced namespace yet", a.name, b.name));
            }
        }
    }
    Ok(pairs)
}

fn pair(a: &Content, b: &Content, namespace: &str, before: Option<&[Content]>) -> Pair {
    let mut pair = Pair {
        a: a.name.clone(),
        b: b.name.clone(),
        namespace: namespace.to_owned(),
        verdict: Verdict::Moving,
        detail: String::new(),
        slots: vec![],
        first_keys: vec![],
        keys: [0; 2],
    };
    let (Some(in_a), Some(in_b)) = (a.namespaces.get(namespace), b.namespaces.get(namespace))
    else {
        let missing = if a.namespaces.contains_key(namespace) { &b.name } else { &a.name };
        pair.detail = format!("{missing} has no synced namespace of that name: create it");
        pair.verdict = Verdict::Different;
        return pair;
    };
    match compare::compare((a.cluster, in_a), (b.cluster, in_b)) {
        Comparison::NotYet(why) => pair.detail = format!("not comparable yet: {why}"),
        Comparison::Differ { slots, keys } => {
            let same_as_before = before.is_some_and(|before| {
                let still = |now: &Content| {
                    let then = before.iter().find(|then| then.cluster == now.cluster);
                    let then = then.and_then(|then| then.namespaces.get(namespace));
                    then.is_some_and(|then| compare::same(then, &now.namespaces[namespace]))
                };
                still(a) && still(b)
            });
            pair.keys = keys;
            pair.verdict = if same_as_before { Verdict::Different } else { Verdict::Moving };
            pair.detail = differing(&slots, keys);
            pair.slots = slots;
        }
        Comparison::Equal { keys } => {
            pair.verdict = Verdict::Equal;
            pair.keys = [keys; 2];
            pair.detail = format!("equal, {keys} keys");
        }
    }
    pair
}

fn differing(slots: &[Slot], keys: [u64; 2]) -> String {
    let named: Vec<String> = slots.iter().take(SLOTS_NAMED_MAX).map(Slot::to_string).collect();
    let more = slots.len().saturating_sub(SLOTS_NAMED_MAX);
    let more = if more > 0 { format!(" and {more} more") } else { String::new() };
    format!("different in slots {}{more}; {} and {} keys", named.join(", "), keys[0], keys[1])
}

#[cfg(test)]
mod tests {
    use super::*;
    use flotilla_topology::api::ClusterMap;

    #[test]
    fn one_cluster_alone_is_not_called_equal() {
        let east = Content::empty(&ClusterMap::new(ClusterId(1), "east"));
        let report = report(vec![], &[east], Instant::now());
        assert_eq!((report.verdict, report.verdict.code()), (Verdict::Moving, exit::MOVING));
        assert!(report.detail.contains("east is the only cluster"), "{}", report.detail);
    }
}
