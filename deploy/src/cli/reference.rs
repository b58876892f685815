//! Generates the subcommands and options of `docs/reference/cli.md` from the texts of `--help`.

use super::Cli;
use super::help::GROUPS;
use crate::admin::{find::ClusterArgs, pds::Operator};
use crate::demo::control::Verb;
use crate::logging::LogArgs;
use clap::builder::StyledStr;
use clap::{Arg, Args, Command, CommandFactory, Subcommand};
use flotilla_base::manual::{assert_current, table};

/// Options that many subcommands take, by their heading. The page lists them once.
fn shared_options() -> [Command; 3] {
    [
        LogArgs::augment_args(Command::new("logging")),
        ClusterArgs::augment_args(Command::new("read-only options")),
        Operator::augment_args(Command::new("cluster options")),
    ]
    .map(built)
}

/// Building a command fills in what clap derives, such as global options and value counts.
fn built(command: Command) -> Command {
    let mut command = command.disable_help_flag(true).disable_help_subcommand(true);
    command.build();
    command
}

/// Clap removes the full stop of a text that has one paragraph.
fn sentence(text: Option<&StyledStr>, owner: &str) -> String {
    let text = text.unwrap_or_else(|| panic!("`{owner}` has no help text")).to_string();
    format!("{}.", text.trim_end_matches('.'))
}

fn description(command: &Command) -> String {
    let about = sentence(command.get_long_about().or(command.get_about()), command.get_name());
    let aliases = Vec::from_iter(command.get_visible_aliases()).join("` or `");
    if aliases.is_empty() { about } else { format!("{about} Also named `{aliases}`.") }
}

fn option_row(option: &Arg) -> [String; 2] {
    let mut meaning = sentence(option.get_long_help().or(option.get_help()), &option.to_string());
    if option.get_action().takes_values() {
        let values = option.get_possible_values();
        let values = values.iter().filter(|value| !value.is_hide_set());
        let values: Vec<String> = values
            .map(|value| match value.get_help() {
                Some(help) => format!("`{}` ({help})", value.get_name()),
                None => format!("`{}`", value.get_name()),
            })
            .collect();
        if !values.is_empty() {
            meaning += &format!(" Values: {}.", values.join(", "));
        }
        let default = option.get_default_values().join(",".as_ref());
        if !default.is_empty() {
            meaning += &format!(" Default: `{}`.", default.display());
        }
    }
    if option.is_required_set() && !option.is_positional() {
        meaning += " Required.";
    }
    [format!("`{option}`"), meaning]
}

fn option_rows(command: &Command) -> Vec<[String; 2]> {
    let flags = command.get_arguments().filter(|option| !option.is_positional());
    let options = command.get_positionals().chain(flags);
    options.filter(|option| !option.is_hide_set()).map(option_row).collect()
}

fn option_table(rows: Vec<[String; 2]>) -> String {
    if rows.is_empty() { String::new() } else { table(["Argument", "Meaning"], rows) + "\n" }
}

/// The sections of a command and of its subcommands.
fn sections(parent: &str, command: &Command) -> String {
    let path = format!("{parent} {}", command.get_name());
    let below: String = command.get_subcommands().map(|one| sections(&path, one)).collect();
    if command.is_subcommand_required_set() {
        return below;
    }
    let (mut about, mut rows) = (description(command), option_rows(command));
    for set in shared_options() {
        let shared = option_rows(&set);
        if shared.iter().all(|[name, _]| rows.iter().any(|[own, _]| own == name)) {
            rows.retain(|row| !shared.contains(row));
            if !set.get_arguments().all(Arg::is_global_set) {
                let name = set.get_name();
                about += &format!(" Takes the [{name}](#{}).", name.replace(' ', "-"));
            }
        }
    }
    format!("### {path}\n\n{about}\n\n{}{below}", option_table(rows))
}

fn overview(cli: &Command) -> String {
    let rows = GROUPS.iter().flat_map(|(purpose, names)| {
        names.iter().enumerate().map(move |(index, name)| {
            let command = cli.find_subcommand(name).expect(name);
            let first = command.get_subcommands().find(|_| command.is_subcommand_required_set());
            let below = first.map(|first| format!("-{}", first.get_name())).unwrap_or_default();
            [
                if index == 0 { purpose.to_string() } else { String::new() },
                format!("[`{name}`](#flotilla-{name}{below})"),
                sentence(command.get_about(), name),
            ]
        })
    });
    table(["Purpose", "Subcommand", "What it does"], rows)
}

/// The commands of the demo's prompt, each followed by its options.
fn prompt() -> String {
    let mut rows = Vec::new();
    for verb in built(Verb::augment_subcommands(Command::new("demo"))).get_subcommands() {
        let name = verb.get_name();
        let arguments: String = verb.get_positionals().map(|one| format!(" {one}")).collect();
        rows.push([format!("`{name}{arguments}`"), description(verb)]);
        for option in verb.get_opts() {
            let [_, meaning] = option_row(option);
            rows.push([format!("`{name} ... {option}`"), meaning]);
        }
    }
    table(["Command", "Effect"], rows)
}

#[test]
fn the_manual_shows_every_subcommand_and_option() {
    let cli = built(Cli::command());
    let mut unlisted: Vec<&Command> = cli.get_subcommands().collect();
    let mut list = |name: &str| {
        let found = unlisted.iter().position(|command| command.get_name() == name);
        let found = found.unwrap_or_else(|| panic!("`{name}` is unknown, or is listed twice"));
        sections("flotilla", unlisted.remove(found))
    };
    assert_current("reference/cli.md", |block| {
        match (block, shared_options().iter().find(|set| set.get_name() == block)) {
            (_, Some(set)) => option_table(option_rows(set)),
            ("overview", _) => overview(&cli),
            ("prompt", _) => prompt(),
            (names, _) => names.split(' ').map(&mut list).collect(),
        }
    });
    let unlisted: Vec<&str> = unlisted.iter().map(|command| command.get_name()).collect();
    assert!(unlisted.is_empty(), "name {unlisted:?} in a generated block of the page");
}
