//! `flotilla topology render`: turns a topology file with hosts into the files of a deployment.
//!
//! ```text
//! DIR/hosts/NAME/     what goes into /etc/flotilla on that host
//! DIR/authority/      the CA, whose key goes nowhere
//! DIR/client/         the command line's certificates, which DIR/clusters.json names
//! DIR/inventory.json  DIR/prometheus-targets.json  DIR/rendered.json
//! ```
//! Nothing is written unless the whole file is valid.
//!
//! A certificate shares its file with its key, so that both are replaced in one step. All files in
//! `hosts/` and `client/`, and the CA's key, have mode 0600. Names, addresses and directories may
//! hold only characters that mean nothing to YAML, Jinja, a shell or systemd. A password is copied
//! as a file, so it can be any line of text. The Prometheus targets have the labels `cluster`,
//! `datacenter`, `host` and `process`.

use super::certificates::{Certificates, Step};
use super::site::{Files, Site, json_file};
use super::{configs, inventory, witnesses};
use crate::exit::Exit;
use clap::Args;
use flotilla_node::config::password_from_file;
use flotilla_topology::check::Check;
use flotilla_topology::file::Problem;
use flotilla_topology::file::deployment::LocalFile;
use flotilla_topology::ids::{Identity, Role};
use flotilla_topology::plan::Deployment;
use serde::Serialize;
use std::collections::BTreeMap;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// The name in the command line's certificates.
const CLIENT: &str = "operator";
/// Largest file that is copied to hosts: these are certificates and passwords.
const COPIED_BYTES_MAX: u64 = 1 << 20;

/// Arguments of `flotilla topology render`.
#[derive(Debug, Args)]
#[command(group = clap::ArgGroup::new("rotation"))]
pub struct RenderArgs {
    /// Path of the TOML topology file.
    file: PathBuf,
    /// Directory for the results. Keep it: it holds the CA.
    #[arg(long, value_name = "DIR")]
    out: PathBuf,
    /// Issue all certificates again, with new keys.
    #[arg(long, group = "rotation")]
    renew: bool,
    /// Take one step in replacing the CA. Install its result on all hosts before the next step.
    #[arg(long, value_name = "STEP", group = "rotation")]
    replace_ca: Option<Step>,
    /// Skip --renew or `--replace-ca add` if the last one had this label.
    #[arg(long, value_name = "LABEL", requires = "rotation")]
    once: Option<String>,
    /// Print what would change without changing anything.
    #[arg(long)]
    dry_run: bool,
    /// Print the result as JSON.
    #[arg(long)]
    json: bool,
}

/// What a run has done, or would do.
#[derive(Debug, Serialize)]
pub struct Report {
    ok: bool,
    pub changed: bool,
    dry_run: bool,
    pub written: Vec<String>,
    pub removed: Vec<String>,
    notes: Vec<String>,
}

/// Runs `flotilla topology render`.
pub fn run(args: &RenderArgs) -> anyhow::Result<ExitCode> {
    let report = match render(args)? {
        Ok(report) => report,
        Err(problems) => {
            let check = Check { ok: false, problems, plan: None };
            return super::report(&check, None, &args.file, args.json);
        }
    };
    if args.json {
        println!("{}", serde_json::to_string_pretty(&report)?);
        return Ok(ExitCode::SUCCESS);
    }
    let verbs = if args.dry_run { ["would write", "would remove"] } else { ["wrote", "removed"] };
    for (verb, names) in verbs.into_iter().zip([&report.written, &report.removed]) {
        names.iter().for_each(|name| println!("{verb} {}", args.out.join(name).display()));
    }
    if !report.changed {
        println!("{} is up to date", args.out.display());
    }
    report.notes.iter().for_each(|note| println!("note: {note}"));
    Ok(ExitCode::SUCCESS)
}

/// Renders the file, unless it has problems.
pub fn render(args: &RenderArgs) -> anyhow::Result<Result<Report, Vec<Problem>>> {
    let deployment = match Deployment::parse(&super::read(&args.file)?) {
        Ok(deployment) => deployment,
        Err(problems) => return Ok(Err(problems.all().to_vec())),
    };
    let mut problems = configs::problems(&deployment);
    let mut files = copied(&deployment, &args.file, &mut problems);
    if !problems.is_empty() {
        return Ok(Err(problems));
    }
    files.extend(generated(&deployment)?);
    let (identities, bundles) = certificate_files(&deployment);

    let mut site = Site::open(&args.out, args.dry_run)?;
    site.refuse_foreign(files.keys().chain(identities.keys()).chain(&bundles))?;
    site.manifest.source = relative(&args.file, &args.out)?;
    let renew = args.renew && is_due(&mut site.manifest.renewal, args.once.as_ref());
    let step = args.replace_ca.filter(|step| {
        *step != Step::Add || is_due(&mut site.manifest.replacement, args.once.as_ref())
    });
    let certificates = Certificates::open(&site, step)?;
    for (name, identity) in identities {
        let pem = match certificates.kept(&site, &name, &identity)?.filter(|_| !renew) {
            Some(pem) => pem,
            None => certificates.issue(identity, deployment.hosts.certificate_days)?,
        };
        files.insert(name, pem);
    }
    files.extend(bundles.into_iter().map(|name| (name, certificates.bundle.clone().into_bytes())));
    let changes = site.apply(&files)?;

    let mut notes: Vec<String> = certificates.event.iter().map(|&it| it.to_owned()).collect();
    if deployment.hosts.password_file.is_none() {
        notes.push("deploy.password_file is not set, so Redis clients may need no password".into());
    }
    if let Some(home) = &deployment.home {
        notes.push(format!(
            "wants.rpo is 0, so only the home of the databases accepts writes: in a new \
             deployment, deploy.yml runs `{}`. `flotilla topology check` prints the guarantee",
            home.command
        ));
    }
    Ok(Ok(Report {
        ok: true,
        changed: !changes.written.is_empty() || !changes.removed.is_empty(),
        dry_run: args.dry_run,
        written: changes.written,
        removed: changes.removed,
        notes,
    }))
}

/// Whether an action with this label has yet to be done. Records the label as the `last` one.
fn is_due(last: &mut Option<String>, label: Option<&String>) -> bool {
    label.is_none_or(|label| last.replace(label.clone()).as_ref() != Some(label))
}

/// The files that hosts get from beside the topology file.
fn copied(deployment: &Deployment, topology: &Path, problems: &mut Vec<Problem>) -> Files {
    let mut read = |file: &LocalFile, read: fn(&Path) -> Result<Vec<u8>, String>| {
        read(&topology.with_file_name("").join(&file.path)).unwrap_or_else(|message| {
            let remedy = "its path is relative to the topology file".to_owned();
            let problem = Problem { line: file.line, message, remedy };
            if !problems.contains(&problem) {
                problems.push(problem);
            }
            Vec::new()
        })
    };
    let password = deployment.hosts.password_file.as_ref().map(|file| read(file, read_password));
    let mut files = Files::new();
    for host in deployment.hosts.all.iter().filter(|host| !host.processes.is_empty()) {
        if let Some(password) = password.as_ref().filter(|_| host.runs(Role::Node)) {
            files.insert(format!("hosts/{}/password", host.name), password.clone());
        }
        for file in &host.files {
            files.insert(format!("hosts/{}/{}", host.name, file.name()), read(file, read_limited));
        }
    }
    files
}

fn read_password(path: &Path) -> Result<Vec<u8>, String> {
    password_from_file(path).and_then(|_| read_limited(path))
}

fn read_limited(path: &Path) -> Result<Vec<u8>, String> {
    let mut bytes = Vec::new();
    std::fs::File::open(path)
        .and_then(|file| file.take(COPIED_BYTES_MAX + 1).read_to_end(&mut bytes))
        .map_err(|error| format!("cannot read {}: {error}", path.display()))?;
    if bytes.len() as u64 > COPIED_BYTES_MAX {
        return Err(format!("{} is larger than {COPIED_BYTES_MAX} bytes", path.display()));
    }
    Ok(bytes)
}

/// The files that depend only on the topology file.
fn generated(deployment: &Deployment) -> anyhow::Result<Files> {
    let mut files = Files::from([
        ("inventory.json".to_owned(), json_file(&inventory::ansible(deployment))?),
        ("prometheus-targets.json".to_owned(), json_file(&inventory::prometheus(deployment))?),
        ("clusters.json".to_owned(), json_file(&inventory::state(deployment))?),
    ]);
    let mut topology = format!("{}{}", configs::HEADER, deployment.topology.file.to_toml());
    topology.extend(deployment.witnesses.iter().map(|witness| witness.to_toml()));
    for witness in witnesses::hosted(deployment) {
        files.extend(witness.files()?);
    }
    for host in &deployment.hosts.all {
        let mut add = |name: String, text: String| {
            files.insert(format!("hosts/{}/{name}", host.name), text.into_bytes());
        };
        for process in &host.processes {
            let role = process.role.as_str();
            add(format!("{role}.toml"), configs::text(deployment, host, process)?);
            if let Some(text) = configs::drop_in(host, role) {
                add(format!("{role}.conf"), text);
            }
        }
        if host.runs(Role::Pd) {
            add("topology.toml".to_owned(), topology.clone());
        }
    }
    Ok(files)
}

/// The identity of each certificate file, and the names of the CA bundles.
fn certificate_files(deployment: &Deployment) -> (BTreeMap<String, Identity>, Vec<String>) {
    let mut identities = BTreeMap::new();
    let mut bundles = vec![inventory::CLIENT_CA.to_owned()];
    for cluster in &deployment.topology.clusters {
        let identity = Identity { cluster: cluster.id, role: Role::Client, name: CLIENT.into() };
        identities.insert(inventory::client_pem(cluster.id), identity);
    }
    for host in deployment.hosts.all.iter().filter(|host| !host.processes.is_empty()) {
        bundles.push(format!("hosts/{}/ca.pem", host.name));
        for role in host.processes.iter().map(|process| process.role) {
            let identity = Identity { cluster: host.cluster, role, name: host.name.clone() };
            identities.insert(format!("hosts/{}/{}.pem", host.name, role.as_str()), identity);
        }
    }
    for witness in witnesses::hosted(deployment) {
        bundles.push(witness.path("ca.pem"));
        identities.insert(witness.path("witness.pem"), witness.identity());
    }
    (identities, bundles)
}

/// The path of `file` from within `dir`, so that the two can be moved together.
fn relative(file: &Path, dir: &Path) -> anyhow::Result<PathBuf> {
    // The directory does not exist in a first dry run.
    let resolved = |path: &Path| path.canonicalize().or_else(|_| std::path::absolute(path));
    let file = std::path::absolute(file)?;
    let (folder, dir) = (resolved(&file.with_file_name(""))?, resolved(dir)?);
    let shared = folder.components().zip(dir.components()).take_while(|(a, b)| a == b).count();
    let mut path: PathBuf = dir.components().skip(shared).map(|_| "..").collect();
    path.extend(folder.components().skip(shared));
    path.extend(file.file_name());
    if path.to_str().is_none() {
        return Err(Exit::usage(format!("the path {} is not valid UTF-8", file.display())));
    }
    Ok(path)
}
