//! The `flotilla` executable: sets up the process, runs a subcommand, and maps its result to an
//! exit code.

// Parts of these two serve only the subcommands in `lab`.
#[cfg_attr(not(feature = "lab"), allow(dead_code))]
mod admin;
mod allocator;
mod ambiguous;
mod build_kind;
mod cli;
#[cfg_attr(not(feature = "lab"), allow(dead_code))]
mod demo;
mod dry_run;
#[cfg(feature = "lab")]
mod lab;
mod logging;
mod progress;
#[cfg(target_env = "gnu")]
mod quota_errors;
mod serve;

use cli::Cli;
use flotilla_client::exit;
use logging::Kind;
use std::process::ExitCode;

/// A server that has lost a thread would still look alive. It aborts instead, so that other
/// replicas take over and its supervisor restarts it.
fn abort_on_panic() {
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        report(panic);
        std::process::abort();
    }));
}

/// Exits silently with the code of SIGPIPE when standard output is closed, as by `head`. The signal
/// itself stays ignored, because it would also end the command when a server closes a connection.
fn exit_on_closed_stdout() {
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        let line = panic.payload().downcast_ref::<String>();
        if line.is_some_and(|line| line.starts_with("failed printing to stdout: Broken pipe")) {
            std::process::exit(exit::BROKEN_PIPE);
        }
        report(panic);
    }));
}

fn main() -> ExitCode {
    let cli = Cli::from_arguments();
    flotilla_script::after_large_call(allocator::release_freed_memory);
    match cli.command.kind() {
        Kind::Server => abort_on_panic(),
        Kind::Command => exit_on_closed_stdout(),
    }
    if cli.is_dry_run {
        dry_run::announce();
    }
    let outcome = logging::start(&cli.log, cli.command.kind()).and_then(|()| cli.command.run());
    outcome.unwrap_or_else(|error| {
        eprintln!("flotilla: {}", exit::in_a_line(&error));
        exit::code_of(&error)
    })
}

/// A subcommand's arguments, parsed from these words if they are valid.
#[cfg(test)]
fn parsed<A: clap::Args>(words: &str) -> Option<A> {
    let command = A::augment_args(clap::Command::new("flotilla").no_binary_name(true));
    A::from_arg_matches(&command.try_get_matches_from(words.split(' ')).ok()?).ok()
}

/// Whether these words are valid arguments.
#[cfg(test)]
fn parses<A: clap::Args>(words: &str) -> bool {
    parsed::<A>(words).is_some()
}
