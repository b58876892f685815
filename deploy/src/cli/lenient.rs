//! Lets every flag take its value as the configuration files do.

use clap::builder::{PathBufValueParser, TypedValueParser};
use clap::{Arg, Command};
use flotilla_base::config::expand_home;
use std::any::TypeId;
use std::path::PathBuf;

/// Makes all choices ignore case, and all paths expand a `~` that the shell has left, as it does in
/// `--dir=~/data`.
pub fn everywhere(command: Command) -> Command {
    command.mut_args(argument).mut_subcommands(everywhere)
}

fn argument(argument: Arg) -> Arg {
    if argument.get_value_parser().type_id() == TypeId::of::<PathBuf>() {
        argument.value_parser(PathBufValueParser::new().map(expand_home))
    } else if argument.get_action().takes_values() && !argument.get_possible_values().is_empty() {
        argument.ignore_case(true)
    } else {
        argument
    }
}
