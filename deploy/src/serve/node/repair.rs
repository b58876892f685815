//! `flotilla node repair`: salvages the damaged data directory of a stopped node.

use crate::exit::Exit;
use clap::{Args, Subcommand};
use flotilla_node::config::{Config, Settings};
use std::path::PathBuf;
use std::process::ExitCode;

/// The subcommands of `flotilla node`.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Check the data of a stopped node, and show what a repair would drop.
    ///
    /// A cluster rebuilds damaged replicas by itself. This is for a standalone node, and for groups
    /// that have too few intact replicas.
    Repair(RepairArgs),
}

#[derive(Debug, Args)]
pub struct RepairArgs {
    /// Configuration file of a cluster member.
    #[arg(long, required_unless_present = "dir", conflicts_with_all = ["dir", "standalone"])]
    config: Option<PathBuf>,
    /// Data directory of a standalone node.
    #[arg(long)]
    dir: Option<PathBuf>,
    /// Implied by --dir; accepted so that the node's own arguments can be reused.
    #[arg(long, requires = "dir")]
    standalone: bool,
    /// Repair, and drop what cannot be recovered.
    #[arg(long)]
    yes: bool,
}

pub fn run(Command::Repair(args): Command) -> anyhow::Result<ExitCode> {
    let (config, standalone) = match (args.config, args.dir) {
        (Some(file), _) => (Settings::load(&file).map_err(Exit::usage)?.config, false),
        (None, Some(dir)) => (Config::standalone(dir, 0), true),
        (None, None) => return Err(Exit::usage("pass --config or --dir")),
    };
    let repair = flotilla_node::repair(&config, standalone, args.yes).map_err(super::explain)?;
    for line in &repair.lines {
        println!("{line}");
    }
    if repair.is_pending {
        println!("nothing was changed: run the same command with --yes to repair");
    }
    Ok(ExitCode::SUCCESS)
}
