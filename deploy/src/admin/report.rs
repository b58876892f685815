//! `flotilla report`: writes what a bug report needs into one archive.
//!
//! It takes whatever answers, because it is needed most when something does not.

use crate::admin::events::Timeline;
use crate::admin::pds::Reader;
use crate::admin::{nodes, status};
use crate::exit::{self, Exit};
use crate::serve;
use anyhow::Context;
use clap::Args;
use flate2::Compression;
use flate2::write::GzEncoder;
use flotilla_base::{clock, files};
use flotilla_net::http_client;
use flotilla_net::transport::{Client, kinds};
use flotilla_procedures::clusters::Pds;
use flotilla_topology::api::{ProcessReport, Status, VERSION};
use futures::future::join_all;
use std::path::PathBuf;
use std::process::ExitCode;

/// The folder that the archive unpacks into.
const FOLDER: &str = "flotilla-report";

/// What `flotilla report` takes.
#[derive(Debug, Args)]
pub struct ReportArgs {
    #[command(flatten)]
    place: Reader,
    /// The archive to write. It must not exist.
    #[arg(long, value_name = "FILE", default_value = "flotilla-report.tar.gz")]
    out: PathBuf,
}

/// The path of a file in the archive, and its text or why that is missing.
type Part = (String, anyhow::Result<String>);

/// A name as one part of a path.
fn in_path(name: &str) -> String {
    name.replace(|it: char| !it.is_ascii_alphanumeric() && !"-_.".contains(it), "_")
}

async fn of_process(path: String, process: &Client) -> Vec<Part> {
    match nodes::read(process, kinds::PROCESS_REPORT, &()).await {
        Ok(ProcessReport { settings, metrics }) => {
            vec![
                (format!("{path}.settings"), Ok(settings)),
                (format!("{path}.metrics"), Ok(metrics)),
            ]
        }
        Err(error) => vec![(path, Err(error))],
    }
}

/// A syncer's RPC port admits only nodes.
async fn of_syncer(path: String, http: &str) -> Part {
    let metrics = async {
        let answer = http_client::get(http, "/metrics", nodes::READ_DEADLINE).await;
        let answer = answer.with_context(|| format!("http://{http}"))?;
        anyhow::ensure!(answer.is_ok(), "http://{http} returned status {}", answer.status);
        Ok(String::from_utf8(answer.body)?)
    };
    (format!("{path}.metrics"), metrics.await)
}

fn status_parts(folder: &str, status: &Status) -> [Part; 2] {
    let mut text = String::new();
    let written = status::cluster(&mut text, status, None, &[], &[]);
    [
        (format!("{folder}/status.json"), serde_json::to_string_pretty(status).map_err(Into::into)),
        (format!("{folder}/status.txt"), written.map(|()| text).map_err(Into::into)),
    ]
}

/// The files of a cluster, and a line with the version of each of its members.
async fn of_cluster(name: &str, pds: &Pds) -> anyhow::Result<(Vec<Part>, String)> {
    let (folder, tls, own) = (format!("cluster-{}", in_path(name)), pds.tls()?, pds.client()?);
    let path = |role: &str, name: &str| format!("{folder}/{role}-{}", in_path(name));
    let mut processes =
        Vec::from_iter(own.connections().into_iter().map(|it| (path("pd", it.addr()), it)));
    let (mut parts, mut versions) = (Vec::new(), String::new());
    match pds.status().await {
        Ok(status) => {
            parts.extend(status_parts(&folder, &status));
            for it in status.health.iter().flat_map(|health| &health.versions) {
                versions += &format!("{name} {} {} {}\n", it.role.as_str(), it.name, it.version);
            }
            let map = &status.map;
            let nodes =
                map.nodes.iter().map(|it| (path("node", &it.name), nodes::client(&tls, map, it)));
            processes.extend(nodes);
            let syncers =
                map.syncers.iter().map(|it| of_syncer(path("syncer", &it.name), &it.http));
            parts.extend(join_all(syncers).await);
        }
        Err(error) => parts.push((format!("{folder}/status.json and its members"), Err(error))),
    }
    let asked = processes.iter().map(|(path, process)| of_process(path.clone(), process));
    parts.extend(join_all(asked).await.into_iter().flatten());
    Ok((parts, versions))
}

async fn collect(place: &Reader) -> anyhow::Result<Vec<Part>> {
    let (all, shown) = (place.all()?, place.shown()?);
    let clusters = join_all(shown.iter().map(|(name, pds)| of_cluster(name, pds)));
    let (timeline, clusters) = tokio::join!(Timeline::read(&all, 0), clusters);
    let (timeline, mut parts) = (timeline?, Vec::new());
    let mut versions = format!("command line {VERSION}\n");
    for cluster in clusters {
        let (of_cluster, lines) = cluster?;
        parts.extend(of_cluster);
        versions += &lines;
    }
    if parts.iter().all(|(_, text)| text.is_err()) && timeline.silent.len() == all.len() {
        let why = timeline.silent.join("; ");
        return Err(Exit::error(exit::CANNOT_CONNECT, format!("no PD has answered: {why}")));
    }
    parts.push(("versions.txt".to_owned(), Ok(versions)));
    parts.push(("events.txt".to_owned(), Ok(timeline.text())));
    parts.push(("events.json".to_owned(), Ok(format!("{:#}\n", timeline.json()))));
    let silent = timeline.silent.into_iter();
    parts.extend(silent.map(|line| ("events".to_owned(), Err(anyhow::Error::msg(line)))));
    Ok(parts)
}

fn archive<'p>(files: impl Iterator<Item = (&'p str, &'p str)>) -> std::io::Result<Vec<u8>> {
    let mut archive = tar::Builder::new(GzEncoder::new(Vec::new(), Compression::default()));
    for (path, text) in files {
        let mut header = tar::Header::new_gnu();
        header.set_size(text.len() as u64);
        header.set_mode(0o600);
        header.set_mtime(clock::wall_ms() / 1000);
        archive.append_data(&mut header, format!("{FOLDER}/{path}"), text.as_bytes())?;
    }
    archive.into_inner()?.finish()
}

/// Runs `flotilla report`.
pub fn run(args: &ReportArgs) -> anyhow::Result<ExitCode> {
    let out = args.out.display();
    if args.out.symlink_metadata().is_ok() {
        return Err(Exit::usage(format!("{out} exists: remove it, or pass another --out")));
    }
    let parts = serve::block_on(collect(&args.place))?;
    let line =
        |(path, text): &Part| Some(format!("{path}: {}\n", exit::in_a_line(text.as_ref().err()?)));
    let missing = String::from_iter(parts.iter().filter_map(line));
    let files = parts.iter().filter_map(|(path, text)| Some((&**path, text.as_deref().ok()?)));
    let bytes = archive(files.chain((!missing.is_empty()).then_some(("missing.txt", &*missing))))?;
    files::replace_with_mode(&args.out, &bytes, 0o600)
        .with_context(|| format!("cannot write {out}"))?;
    println!("wrote {out}");
    missing.lines().for_each(|line| eprintln!("flotilla: the report lacks {line}"));
    Ok(ExitCode::from(if missing.is_empty() { 0 } else { exit::SKIPPED }))
}
