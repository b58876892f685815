//! The command line: its subcommands, and the function that runs each.

mod help;
mod lenient;
#[cfg(all(test, feature = "lab"))]
mod reference;
#[cfg(test)]
pub mod siblings;

use crate::admin::operations;
use crate::admin::regions::home;
use crate::admin::regions::{census, lag, link, verify};
use crate::admin::{backup, export, restore};
use crate::admin::{cert, events, member, namespace, report, status, top, topology, user};
#[cfg(feature = "lab")]
use crate::lab::{bench, chaos, fuzz, simulate};
use crate::logging::{Kind, LogArgs};
use crate::serve::{node, pd, syncer, witness};
use crate::{demo, exit};
use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
use std::process::ExitCode;

/// A Redis-protocol store that spans datacenters.
///
/// To try it, run `flotilla demo`, which starts several datacenters on this machine.
///
/// Linked clusters all accept writes to a namespace, unless it has a home: the one cluster that
/// accepts its writes, while the others keep read-only copies. Set it with `flotilla namespace
/// home`.
#[derive(Debug, Parser)]
#[command(name = "flotilla", version, max_term_width = 100, after_help = EXIT_CODES)]
pub struct Cli {
    #[command(flatten)]
    pub log: LogArgs,
    #[command(subcommand)]
    pub command: Command,
    /// The output is the text of a dry run.
    #[arg(skip)]
    pub is_dry_run: bool,
}

const EXIT_CODES: &str = "\
Exit codes: 0 success, or the answer is yes; 1 failure, or the answer is no; 2 usage error;
3 cannot connect; 5 timeout; 6 still converging, or partly unreachable; 7 interrupted;
8 finished, but skipped what it listed.";

impl Cli {
    /// Parses the arguments of this process. Prints help or a usage error and exits if need be.
    pub fn from_arguments() -> Cli {
        let command = || lenient::everywhere(Cli::command());
        // Formatting the help of all commands takes longer than most of them.
        let with_help = |_| help::grouped(command()).get_matches();
        let matches = command().try_get_matches().unwrap_or_else(with_help);
        let cli = Cli::from_arg_matches(&matches).unwrap_or_else(|error| error.exit());
        Cli { is_dry_run: crate::dry_run::is_requested(&matches), ..cli }
    }
}

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Run a storage node.
    Node(node::NodeArgs),
    /// Run a placement driver (PD).
    Pd(pd::PdArgs),
    /// Run a syncer, which replicates to and from other clusters.
    Syncer(syncer::SyncerArgs),
    /// Run a witness, which votes in automatic failovers and holds no data.
    Witness(witness::WitnessArgs),
    /// Show the members, namespaces, links and problems of clusters.
    ///
    /// It also shows sizes, notes, the progress of snapshots and full syncs, and any crisis. Exit
    /// code 0 means that no cluster has a problem.
    Status(status::StatusArgs),
    /// Show the replication lag of each link.
    ///
    /// It shows the state, the current lag, p50 and p99 of the last minute, the backlog and the
    /// safe times. Exit code 0 means that all links are live.
    Lag(lag::LagArgs),
    /// Show the hottest keys, clients, users and commands, and the slowest requests.
    ///
    /// In a terminal it refreshes every two seconds until Ctrl-C. Rates are estimated from samples.
    /// Exit code 3 means that a cluster or a node did not answer.
    Top(top::TopArgs),
    /// List what has happened in all regions, and who has changed what.
    ///
    /// Each PD has the events of all regions, so one that answers is enough. Exit code 3 means that
    /// a cluster did not answer, and its latest events may be missing.
    Events(events::EventsArgs),
    /// Write an archive with the status, events, settings, versions and metrics, for a bug report.
    ///
    /// It holds no password and no stored value, but names of users and addresses. Exit code 8
    /// means that it lacks the parts that it lists.
    Report(report::ReportArgs),
    /// Follow the remedies of `status` until all regions are healthy.
    ///
    /// It brings back clusters that were cut off, wiped, restored or fenced, and moves no home.
    /// Before a step that can lose an acknowledged write, such as a failover, it stops and names
    /// the choice. That, and a step that changes nothing, end it with exit code 1.
    Recover(crate::admin::regions::recover::RecoverArgs),
    /// List, pause, rewind, fully sync, fence, add and remove links, and rejoin a cluster.
    Link(link::LinkArgs),
    /// List, drain, replace and remove nodes and other members.
    Member(member::MemberArgs),
    /// List, create, alter, split and drop namespaces, and set their replication, homes and
    /// automatic failover.
    Namespace(namespace::NamespaceArgs),
    /// Show, pause and cancel moves of replicas and leaders.
    ///
    /// It lists PD's active operations and the last 32 finished ones. The state is `running`,
    /// `rolling back`, `done`, `cancelled` or `failed`. A step changes the replicas or the leader
    /// of one group, and the total is an estimate until the operation ends.
    Operations(operations::OperationsArgs),
    /// Move the home of namespaces to another cluster, without losing a write.
    Switchover(home::SwitchoverArgs),
    /// Move the home of namespaces away from a lost cluster, and fence that cluster.
    Failover(home::FailoverArgs),
    /// Bring a cluster back after a failover, and return its namespaces to it.
    ///
    /// It saves the writes that were cut off, rewinds the old home and switches back.
    Failback(home::FailbackArgs),
    /// Apply the writes that a failover cut off and a failback saved.
    CutOff(crate::admin::regions::cut_off::CutOffArgs),
    /// List, set and delete the ACL users of Redis clients.
    User(user::UserArgs),
    /// Compare the functions, indexes and users of clusters, and resolve conflicts.
    Definitions(crate::admin::regions::definitions::DefinitionsArgs),
    /// Delete keys by prefix, key range or time range.
    Clean(Box<crate::admin::clean::CleanArgs>),
    /// Take a backup, write a continuous archive, or verify either.
    Backup(Box<backup::BackupArgs>),
    /// Restore a backup, or an archive up to a time.
    Restore(Box<restore::RestoreArgs>),
    /// Write a namespace and its changes as JSON Lines or Parquet, or an RDB file for Redis.
    ///
    /// JSON Lines and Parquet come with DuckDB views.
    Export(Box<export::ExportArgs>),
    /// Check that clusters hold the same data.
    ///
    /// It prints the first keys of slots that differ. Exit code 0 means that the clusters are
    /// equal.
    Verify(verify::VerifyArgs),
    /// Count live rows and rows that await garbage collection.
    ///
    /// It scans every replica of the synced namespaces, and counts visible keys and elements and
    /// each kind of garbage for each node. Exit code 0 means that no garbage remains.
    Census(census::CensusArgs),
    /// Copy the data of a running Redis, Valkey or Flotilla, or of an RDB file.
    Import(Box<crate::admin::import::ImportArgs>),
    /// Create and inspect certificates.
    Cert(cert::CertArgs),
    /// Check a configuration file, and show the values in effect.
    Config(crate::admin::config::ConfigArgs),
    /// Check this machine before the first start.
    Host(crate::admin::host::HostArgs),
    /// Check a topology file, or render it into configuration, certificates and an inventory.
    Topology(topology::TopologyArgs),
    /// Print the completion script for a shell.
    Completions(help::CompletionsArgs),
    /// Write the man pages.
    Man(help::ManArgs),
    /// Run several datacenters on this machine.
    Demo(demo::DemoArgs),
    /// Send a command to a running demo, such as a fault to inject.
    DemoCtl(demo::CtlArgs),
    #[command(flatten)]
    Lab(Lab),
}

#[cfg(feature = "lab")]
#[derive(Debug, Subcommand)]
pub enum Lab {
    /// Inject faults into real clusters, and check what clients saw.
    Chaos(Box<chaos::ChaosArgs>),
    /// Run the deterministic replication simulator.
    Simulate(simulate::SimulateArgs),
    /// Feed corrupted input to every decoder.
    Fuzz(fuzz::FuzzArgs),
    /// Benchmark Flotilla against Redis, Kvrocks, etcd and others.
    Bench(Box<bench::BenchArgs>),
}

#[cfg(not(feature = "lab"))]
#[derive(Debug, Subcommand)]
pub enum Lab {
    /// Not in this build: needs the Cargo feature `lab`.
    Chaos(Ignored),
    /// Not in this build: needs the Cargo feature `lab`.
    Simulate(Ignored),
    /// Not in this build: needs the Cargo feature `lab`.
    Fuzz(Ignored),
    /// Not in this build: needs the Cargo feature `lab`.
    Bench(Ignored),
}

/// Accepts any arguments, so that the error names the missing feature and not an unknown flag.
#[cfg(not(feature = "lab"))]
#[derive(Debug, clap::Args)]
pub struct Ignored {
    #[arg(hide = true, trailing_var_arg = true, allow_hyphen_values = true)]
    words: Vec<std::ffi::OsString>,
}

impl Command {
    pub fn kind(&self) -> Kind {
        match self {
            Command::Node(_) | Command::Pd(_) | Command::Syncer(_) | Command::Witness(_) => {
                Kind::Server
            }
            Command::Backup(args) if args.follow => Kind::Server,
            Command::Export(args) if args.follow => Kind::Server,
            _ => Kind::Command,
        }
    }

    pub fn run(self) -> anyhow::Result<ExitCode> {
        match self {
            Command::Node(args) => node::run(args, crate::admin::regions::outlook::before_repair),
            Command::Pd(args) => pd::run(args),
            Command::Syncer(args) => syncer::run(args),
            Command::Witness(args) => witness::run(args),
            Command::Status(args) => status::run(args),
            Command::Lag(args) => lag::run(args),
            Command::Top(args) => top::run(&args),
            Command::Events(args) => events::run(&args),
            Command::Report(args) => report::run(&args),
            Command::Recover(args) => crate::admin::regions::recover::run(&args),
            Command::Link(args) => link::run(args),
            Command::Member(args) => member::run(args),
            Command::Namespace(args) => namespace::run(args),
            Command::Operations(args) => operations::run(args),
            Command::Switchover(args) => home::switchover(args),
            Command::Failover(args) => home::failover(args),
            Command::Failback(args) => home::failback(args),
            Command::CutOff(args) => crate::admin::regions::cut_off::run(&args),
            Command::User(args) => user::run(args),
            Command::Definitions(args) => crate::admin::regions::definitions::run(args),
            Command::Clean(args) => crate::admin::clean::run(&args),
            Command::Backup(args) => backup::run(*args),
            Command::Restore(args) => restore::run(*args),
            Command::Export(args) => export::run(*args),
            Command::Verify(args) => verify::run(args),
            Command::Census(args) => census::run(args),
            Command::Import(args) => crate::admin::import::run(&args),
            // Every error of `cert` comes from its arguments.
            Command::Cert(args) => cert::run(args).map_err(exit::Exit::usage_chain),
            Command::Config(args) => crate::admin::config::run(args),
            Command::Host(args) => crate::admin::host::run(args),
            Command::Topology(args) => topology::run(args),
            Command::Completions(args) => help::completions(&args, Cli::command()),
            Command::Man(args) => help::man(&args, Cli::command()),
            Command::Demo(args) => demo::run(args),
            Command::DemoCtl(args) => demo::control(args),
            Command::Lab(lab) => lab.run(),
        }
    }
}

impl Lab {
    #[cfg(feature = "lab")]
    fn run(self) -> anyhow::Result<ExitCode> {
        eprintln!("{}", crate::build_kind::describe());
        match self {
            Lab::Chaos(args) => chaos::run(*args),
            Lab::Simulate(args) => simulate::run(args),
            Lab::Fuzz(args) => fuzz::run(args),
            Lab::Bench(args) => bench::run(*args),
        }
    }

    #[cfg(not(feature = "lab"))]
    fn run(self) -> anyhow::Result<ExitCode> {
        Err(exit::Exit::usage(
            "chaos, simulate, fuzz and bench need the Cargo feature `lab`, which this build lacks: \
             build from source with `make build` or `cargo install`",
        ))
    }
}
