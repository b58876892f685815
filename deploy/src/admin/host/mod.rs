//! `flotilla host check`: finds what will hurt a server on this machine, before its first start.

mod disk;
mod system;

use crate::exit::{self, Exit};
use crate::serve::report::Listener;
use clap::{Args, Subcommand};
use flotilla_base::config::absolute;
use flotilla_topology::ids::Role;
use serde::Serialize;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// Where the packages and the playbooks keep data.
const DIR_DEFAULT: &str = "/var/lib/flotilla";

/// Arguments of `flotilla host`.
#[derive(Debug, Args)]
pub struct HostArgs {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Check the file system, its sync time and free space, open files, UDP buffers, huge pages,
    /// the clock and the ports. Run it as the servers' user. It changes nothing. Exit code 1 means
    /// a warning, and 8 that something could not be checked.
    Check {
        /// The files of the servers that will run here. Default: a node, a PD and a syncer with the
        /// default ports.
        files: Vec<PathBuf>,
        /// The data directory, if no file is given. Default: /var/lib/flotilla.
        #[arg(long, conflicts_with = "files")]
        dir: Option<PathBuf>,
        /// Print the result as JSON.
        #[arg(long)]
        json: bool,
    },
}

/// What some servers need from their machine.
#[derive(Debug, Default)]
struct Needs {
    /// The data directories, each with the free space below which it is short.
    dirs: Vec<(PathBuf, u64)>,
    listeners: Vec<Listener>,
    has_node: bool,
}

impl Needs {
    fn of_files(files: &[PathBuf]) -> anyhow::Result<Needs> {
        let mut needs = Needs::default();
        for file in files {
            let (role, report) = super::config::server_report(file).map_err(Exit::usage)?;
            let bytes = report.disk_bytes_needed.unwrap_or(disk::STORE_BYTES);
            needs.dirs.extend(report.data_dir.map(|dir| (dir, bytes)));
            needs.listeners.extend(report.listeners);
            needs.has_node |= role == Role::Node;
        }
        Ok(needs)
    }

    fn by_default(dir: &Path) -> Needs {
        let ports = flotilla_topology::file::deployment::Ports::default();
        let tcp = [
            ("resp", ports.resp),
            ("cluster_resp", ports.cluster_resp),
            ("replica", ports.replica),
            ("node_rpc", ports.node_rpc),
            ("node_http", ports.node_http),
            ("pd_rpc", ports.pd_rpc),
            ("pd_http", ports.pd_http),
            ("syncer_rpc", ports.syncer_rpc),
            ("syncer_http", ports.syncer_http),
        ];
        let listener = |(key, port): (&str, u16), is_udp| Listener {
            key: format!("ports.{key}"),
            address: format!("0.0.0.0:{port}"),
            is_udp,
        };
        let tcp = tcp.into_iter().map(|it| listener(it, false));
        let bytes =
            flotilla_node::Config::standalone(dir.to_owned(), ports.resp).disk_bytes_needed();
        Needs {
            dirs: vec![(absolute(dir), bytes)],
            listeners: tcp.chain([listener(("link", ports.link), true)]).collect(),
            has_node: true,
        }
    }

    fn check(&self) -> Vec<Finding> {
        let mut findings = disk::check(&self.dirs);
        if self.has_node {
            findings.extend([system::open_files(), system::huge_pages()]);
        }
        if self.listeners.iter().any(|it| it.is_udp) {
            findings.push(system::udp_buffers());
        }
        findings.push(system::clock());
        findings.extend(system::ports(&self.listeners));
        findings
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
enum CheckResult {
    Ok,
    Warning,
    /// It could not be checked.
    Skipped,
}

#[derive(Debug, Serialize)]
struct Finding {
    check: &'static str,
    result: CheckResult,
    /// What was found, with the remedy for a warning.
    text: String,
}

impl Finding {
    /// A warning if there is a remedy.
    fn new(check: &'static str, found: String, remedy: Option<&str>) -> Finding {
        match remedy {
            None => Finding { check, result: CheckResult::Ok, text: found },
            Some(remedy) => {
                Finding { check, result: CheckResult::Warning, text: format!("{found}: {remedy}") }
            }
        }
    }

    fn skipped(check: &'static str, why: impl std::fmt::Display) -> Finding {
        Finding { check, result: CheckResult::Skipped, text: why.to_string() }
    }
}

/// Runs `flotilla host`.
pub fn run(args: HostArgs) -> anyhow::Result<ExitCode> {
    let Command::Check { files, dir, json } = args.command;
    let needs = match files.is_empty() {
        true => Needs::by_default(dir.as_deref().unwrap_or(Path::new(DIR_DEFAULT))),
        false => Needs::of_files(&files)?,
    };
    let findings = needs.check();
    let has = |result| findings.iter().any(|it| it.result == result);
    let code = match (has(CheckResult::Warning), has(CheckResult::Skipped)) {
        (true, _) => exit::FAILED,
        (false, true) => exit::SKIPPED,
        (false, false) => 0,
    };
    if json {
        println!("{:#}", serde_json::json!({ "ok": code == 0, "checks": findings }));
    } else {
        for Finding { check, result, text } in &findings {
            let (result, text) =
                (format!("{result:?}").to_lowercase(), text.replace(char::is_control, "\u{fffd}"));
            println!("{result:7}  {check:11}  {text}");
        }
    }
    Ok(ExitCode::from(code))
}
