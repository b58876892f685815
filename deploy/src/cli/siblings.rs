//! Walks the subcommands, and checks that similar ones take the same flags.

use super::Cli;
use crate::dry_run;
use clap::{Command, CommandFactory};

/// The words and the definition of every subcommand that can run.
pub fn runnable(parent: &Command) -> Vec<(String, &Command)> {
    let mut all = Vec::new();
    for command in parent.get_subcommands() {
        let name = command.get_name();
        all.extend((!command.is_subcommand_required_set()).then(|| (name.to_owned(), command)));
        all.extend(runnable(command).into_iter().map(|(rest, it)| (format!("{name} {rest}"), it)));
    }
    all
}

fn has(command: &Command, flag: &str) -> bool {
    command.get_arguments().any(|argument| argument.get_long() == Some(flag))
}

/// The subcommands that `is_sibling` selects, and that lack a flag.
fn lacking(flag: &str, is_sibling: impl Fn(&str, &Command) -> bool) -> Vec<String> {
    let cli = Cli::command();
    let all = runnable(&cli).into_iter();
    all.filter(|(words, it)| is_sibling(words, it) && !has(it, flag)).map(|it| it.0).collect()
}

#[test]
fn what_reads_from_pds_takes_a_cluster_unless_it_compares_clusters() {
    assert_eq!(lacking("cluster", |_, it| has(it, "pd")), ["verify", "census"]);
}

#[test]
fn what_changes_a_namespace_takes_all_clusters_unless_it_is_local_or_deletes() {
    let lacking =
        lacking("all-clusters", |words, it| words.starts_with("namespace ") && has(it, "pd-rpc"));
    let expected = ["end-loading", "drop", "snapshot", "purge-log"];
    assert_eq!(lacking, expected.map(|name| format!("namespace {name}")));
}

#[test]
fn every_dry_run_is_announced_unless_it_prints_json() {
    let (cli, mut silent) = (Cli::command(), Vec::new());
    for (words, command) in runnable(&cli).into_iter().filter(|(_, it)| has(it, "dry-run")) {
        let is_announced = |flags: &str| {
            let line = format!("flotilla {words} {flags}");
            let matches = Cli::command().ignore_errors(true).get_matches_from(line.split(' '));
            dry_run::is_requested(&matches)
        };
        assert!(!is_announced("--log warn"), "{words}");
        assert!(!has(command, "json") || !is_announced("--dry-run --json"), "{words}");
        silent.extend((!is_announced("--dry-run")).then(|| words.clone()));
    }
    let refusing = ["namespace create", "user list", "user set", "user delete", "user reset"];
    assert_eq!(silent, refusing);
}
