//! `flotilla topology check`: validates a topology file and summarizes the deployment it describes.

use crate::exit::{self, Exit};
use clap::{Args, Subcommand};
use flotilla_topology::check::Check;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

/// What `flotilla topology` takes.
#[derive(Debug, Args)]
pub struct TopologyArgs {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// Validate a topology file. Prints its mode and the reason for it, its clusters and links, and
    /// the effect of each possible failure. Exit code 1 if the file is invalid.
    Check {
        /// Path of the TOML topology file.
        file: PathBuf,
        /// Print the result as JSON.
        #[arg(long)]
        json: bool,
    },
}

/// Runs `flotilla topology`.
pub fn run(args: TopologyArgs) -> anyhow::Result<ExitCode> {
    let Command::Check { file, json } = args.command;
    check(&file, json)
}

fn check(file: &Path, json: bool) -> anyhow::Result<ExitCode> {
    let shown = file.display().to_string();
    let text = flotilla_base::config::read_text(file).map_err(Exit::usage)?;
    let check = Check::of(&text);
    if json {
        println!("{}", serde_json::to_string_pretty(&check)?);
    } else {
        print!("{}", check.text(&shown));
    }
    Ok(if check.ok { ExitCode::SUCCESS } else { ExitCode::from(exit::FAILED) })
}
