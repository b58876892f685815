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
    /// State file with which to ask the linked clusters about their copies. Defaults to
    /// FLOTILLA_STATE.
    #[arg(long, value_name = "FILE", conflicts_with = "dir")]
    state: Option<PathBuf>,
}

/// Describes the other clusters' copies of a member's data, given the value of `--state`.
pub type OtherCopies = fn(&Config, Option<&PathBuf>) -> anyhow::Result<Vec<String>>;

pub fn run(Command::Repair(args): Command, other_copies: OtherCopies) -> anyhow::Result<ExitCode> {
    let (config, standalone) = match (args.config, args.dir) {
        (Some(file), _) => (Settings::load(&file).map_err(Exit::usage)?.config, false),
        (None, Some(dir)) => (Config::standalone(dir, 0), true),
        (None, None) => return Err(Exit::usage("pass --config or --dir")),
    };
    let print_other_copies = || {
        if !standalone {
            other_copies(&config, args.state.as_ref())?.iter().for_each(|line| println!("{line}"));
        }
        anyhow::Ok(())
    };
    if args.yes {
        print_other_copies()?;
    }
    let repair = flotilla_node::repair(&config, standalone, args.yes).map_err(super::explain)?;
    if repair.is_pending {
        crate::dry_run::announce();
    }
    for line in &repair.lines {
        println!("{line}");
    }
    if repair.is_pending {
        print_other_copies()?;
        println!("nothing was changed: run the same command with --yes to repair");
    }
    Ok(ExitCode::SUCCESS)
}
